//! Large requests and replies through a proxy: their survival, and the proxy's memory.

use std::thread;

use support::client::Reply;
use support::cluster::{Cluster, Host};
use support::process::{memory_bytes, resident_bytes};
use support::proxy::Proxy;
use support::resp::{self, Connection};
use support::sidecar::Sidecar;
use support::wait::{SOON, wait_for, wait_until};

use super::expect;
use crate::users::ADMINISTRATOR;

fn call(connection: &mut Connection, arguments: &[&str]) -> resp::Reply {
    let bulks = arguments
        .iter()
        .map(|word| format!("${}\r\n{word}\r\n", word.len()));
    let request = format!("*{}\r\n{}", arguments.len(), String::from_iter(bulks));
    connection.send(request.as_bytes()).unwrap();
    connection.receive().unwrap()
}

#[test]
fn a_reply_survives_the_loss_of_its_link_when_half_of_it_has_arrived() {
    let cluster = Cluster::builder(1).users(ADMINISTRATOR, "AUTH root").start();
    let (relay, mut direct) = (Host::reserve().address(0), cluster.client(1));
    expect(&mut direct, "AUTH root", Reply::ok());
    // Without ROLE and CLUSTER, the proxy knows only the way through the relay.
    let user = "ACL SETUSER app on >secret ~* +@all -role -cluster";
    expect(&mut direct, user, Reply::ok());
    let value = "v".repeat(4 << 20);
    expect(&mut direct, &format!("SET large {value}"), Reply::ok());
    let network = Proxy::for_any_protocol(&[(1, relay, cluster.client_address(1))]);
    let proxy = Sidecar::start(&[relay], &[]).ready();
    let mut client = proxy.client();
    expect(&mut client, "AUTH app secret", Reply::ok());
    for (views, read) in [(1, "GET large"), (2, "GETDEL large")] {
        network.change(1, 0, |link| link.bytes_per_second = Some(2 << 20));
        let before = network.sent_bytes(1, 0);
        client.send(&format!("INCR views\n{read}")).unwrap();
        wait_for("half of the reply", SOON, || {
            (network.sent_bytes(1, 0) > before + (2 << 20)).then_some(())
        });
        network.reset(0, 1);
        network.mend_all();
        assert_eq!(client.receive().unwrap(), Reply::Integer(views));
        assert!(client.receive().unwrap() == Reply::text(&value));
        proxy.await_page("/metrics", &format!("resumptions_total {views}\n"));
    }
    expect(&mut client, "GET views", Reply::text("2"));
}

#[test]
fn large_values_take_turns_within_the_limit_and_their_memory_returns() {
    const LIMIT: u64 = 48 << 20;
    let cluster = Cluster::start(1);
    let proxy = Sidecar::start(&cluster.addresses(), &["--max-buffered", "48MiB"]).ready();
    let (pid, value) = (proxy.process.0.id(), "v".repeat(10 << 20));
    expect(&mut proxy.client(), "PING", Reply::text("PONG"));
    let idle = resident_bytes(pid);
    let store_and_load = || {
        let mut client = Connection::tcp(proxy.address).unwrap();
        assert_eq!(
            call(&mut client, &["SET", "k", &value]),
            resp::Reply::Line(b'+', "OK".into())
        );
        assert!(call(&mut client, &["GET", "k"]) == resp::Reply::Bulk(b'$', value.clone().into()));
    };
    thread::scope(|scope| (0..10).for_each(|_| _ = scope.spawn(store_and_load)));
    let growth = memory_bytes(pid, "VmHWM:") - idle;
    assert!(growth < LIMIT + LIMIT / 2, "{growth}");
    wait_until("the memory has returned", SOON, || match resident_bytes(pid) {
        bytes if bytes < idle + LIMIT / 6 => Ok(()),
        bytes => Err((idle, bytes)),
    });
}

#[test]
fn a_proxy_that_is_short_of_memory_streams_large_values() {
    let cluster = Cluster::start(1);
    let proxy = Sidecar::start(&cluster.addresses(), &["--max-buffered", "1MiB"]).ready();
    let (mut client, value) = (proxy.client(), "v".repeat(5 << 20));
    assert_eq!(client.call(&format!("SET k {value}")).unwrap(), Reply::ok());
    assert!(client.call("GET k").unwrap() == Reply::text(value));
}
