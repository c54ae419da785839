//! Which cluster a proxy follows, and how it finds the leader.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use support::client::{Client, Reply};
use support::cluster::{Cluster, Host};
use support::proxy::Proxy;
use support::sidecar::Sidecar;
use support::wait::{SOON, wait_until};

use super::{exchange, expect, proxy_of};
use crate::users::ADMINISTRATOR;

fn as_administrator(cluster: &Cluster, id: u64) -> Client {
    let mut client = cluster.client(id);
    expect(&mut client, "AUTH root", Reply::ok());
    client
}

/// Three nodes with logins. The user `app` may not see the members.
fn secured() -> Cluster {
    let cluster = Cluster::builder(3)
        .steady()
        .users(ADMINISTRATOR, "AUTH root")
        .start();
    let create = "ACL SETUSER app on >secret ~* +@read +@write";
    expect(
        &mut as_administrator(&cluster, cluster.leader()),
        create,
        Reply::ok(),
    );
    cluster
}

fn transfer(cluster: &Cluster, id: u64) {
    wait_until("a leadership transfer", SOON, || match cluster.leader() {
        leader if leader == id => Ok(()),
        leader => Err(as_administrator(cluster, leader).call(&format!("RAFT TRANSFER {id}"))),
    });
}

/// Passes each connection to the next node, until the tests end.
fn balancer(nodes: Vec<SocketAddr>) -> SocketAddr {
    let address = Host::reserve().address(0);
    let listener = TcpListener::bind(address).unwrap();
    let copy = |from: &TcpStream, to: &TcpStream| {
        let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
        thread::spawn(move || {
            let _ = io::copy(&mut from, &mut to);
            let _ = to.shutdown(Shutdown::Write);
        });
    };
    thread::spawn(move || {
        for (front, node) in listener.incoming().zip(nodes.iter().cycle()) {
            if let (Ok(front), Ok(back)) = (front, TcpStream::connect(node)) {
                copy(&front, &back);
                copy(&back, &front);
            }
        }
    });
    address
}

#[test]
fn a_new_proxy_follows_most_addresses_and_serves_nobody_on_a_tie() {
    let (mut staging, host) = (Cluster::start(1), Host::reserve());
    let production = Cluster::start(1);
    let (wrong, first, second) = (staging.client_address(1), host.address(0), host.address(1));
    let network =
        Proxy::for_any_protocol(&[1, 2].map(|n| (n, host.address(n - 1), production.client_address(1))));
    network.set_round_trip(Duration::from_millis(200));
    let proxy = Sidecar::start(&[wrong, first, second], &[]);
    expect(&mut proxy.client(), "INCR n", Reply::Integer(1));
    proxy.await_log("ignoring a node of another cluster");

    let tied = Sidecar::start(&[wrong, wrong, first], &[]);
    let mut client = tied.client();
    client.send("INCR n").unwrap();
    tied.await_page("/readyz", "several clusters");
    assert_eq!(staging.call(1, "DBSIZE"), Reply::Integer(0));
    staging.kill_9(1);
    assert_eq!(client.receive().unwrap(), Reply::Integer(2));
}

#[test]
fn a_new_cluster_closes_the_old_clients_but_needs_over_half_of_the_addresses() {
    let mut cluster = Cluster::start(1);
    let proxy = proxy_of(&cluster);
    let wary = Sidecar::start(&[cluster.client_address(1), Host::reserve().address(0)], &[]).ready();
    let [mut idle, mut busy] = [(); 2].map(|()| proxy.client());
    expect(&mut idle, "INCR n", Reply::Integer(1));
    expect(&mut busy, "INCR n", Reply::Integer(2));
    cluster.kill_9(1);
    cluster.wipe(1);
    proxy.await_page("/readyz", "reaches no node");
    let mut new = proxy.client();
    busy.send("INCR n").unwrap();
    new.send("INCR n").unwrap();
    cluster.restart(1);

    assert_eq!(new.receive().unwrap(), Reply::Integer(1));
    proxy.await_page("/metrics", "{reason=\"other_cluster\"} 2\n");
    assert!(idle.receive().is_err() && busy.receive().is_err());
    expect(&mut proxy.client(), "INCR n", Reply::Integer(2));
    wary.await_page("/readyz", "another cluster");
}

#[test]
fn one_follower_suffices_with_a_login_that_may_not_see_the_members() {
    let cluster = secured();
    let others = cluster.ids_without(cluster.leader());
    let proxy = Sidecar::start(&[cluster.client_address(others[0])], &[]);
    let mut stranger = proxy.client();
    stranger.send("AUTH app guess").unwrap();
    cluster.told(others[0], &["login failed", "app"]);
    proxy.await_page("/readyz", "none of the nodes");

    let mut client = proxy.client();
    expect(&mut client, "AUTH app secret\nINCR n", Reply::ok());
    assert_eq!(client.receive().unwrap(), Reply::Integer(1));
    assert_eq!(stranger.receive().unwrap().code(), Some("WRONGPASS"));
    // The login is now only in the connection's state.
    transfer(&cluster, others[1]);
    expect(&mut client, "INCR n", Reply::Integer(2));
}

#[test]
fn a_follower_names_no_member_without_a_login() {
    let cluster = secured();
    let (follower, host) = (
        cluster.client_address(cluster.follower()),
        cluster.client_address(1).ip(),
    );
    let mut watch = TcpStream::connect(follower).unwrap();
    watch.write_all(b"\0link 1\n\0\0\0\x02\x08\x01").unwrap();
    let receive = |stream: &mut TcpStream| {
        let mut length = [0; 4];
        stream.read_exact(&mut length).ok()?;
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        stream.read_exact(&mut frame).ok().map(|()| frame)
    };
    let names_a_member = |frame: &[u8]| String::from_utf8_lossy(frame).contains(&host.to_string());
    let announcement = receive(&mut watch).unwrap();
    assert!(!names_a_member(&announcement));

    // A `Referral` with one field.
    let referral = |tag: u8, value: &[u8]| {
        let length = value.len() as u8;
        [
            &[0, 0, 0, length + 4, 15 << 3 | 2, length + 2, tag << 3 | 2, length],
            value,
        ]
        .concat()
    };
    let first = |cluster_id| [b"\0link 1\n".as_slice(), &referral(1, cluster_id)].concat();
    assert_eq!(exchange(follower, &first(&[7; 16])), b"");
    for (input, is_valid) in [
        ("ROLE\n", false),
        ("HELLO 3\n", false),
        ("AUTH app guess\nAUTH app secret\n", false),
        ("PING\nHELLO 3 AUTH app secret\nSET k v\n", true),
    ] {
        let mut stream = TcpStream::connect(follower).unwrap();
        stream.write_all(&first(&announcement[4..20])).unwrap();
        assert_eq!(receive(&mut stream), Some(Vec::new()));
        stream.write_all(&referral(3, input.as_bytes())).unwrap();
        let named = receive(&mut stream).map(|frame| names_a_member(&frame));
        assert_eq!(named, is_valid.then_some(true), "{input}");
    }
    let mut administrator = as_administrator(&cluster, cluster.follower());
    expect(&mut administrator, "DBSIZE", Reply::Integer(0));
    let denials = administrator.call("ACL LOG").unwrap();
    assert!(format!("{denials:?}").contains("app"), "{denials:?}");
}

#[test]
fn one_load_balancer_suffices_with_logins() {
    let cluster = secured();
    let address = balancer(cluster.addresses());
    let proxies = [(); 6].map(|()| Sidecar::start(&[address], &[]));
    // No client has logged in yet, so they know no other address.
    let proxies = proxies.map(Sidecar::ready);
    let mut clients = proxies.each_ref().map(Sidecar::client);
    for (count, client) in (1..).zip(&mut clients) {
        expect(client, "AUTH app secret", Reply::ok());
        expect(client, "INCR n", Reply::Integer(count));
    }
    transfer(&cluster, cluster.follower());
    for (count, client) in (7..).zip(&mut clients) {
        expect(client, "INCR n", Reply::Integer(count));
    }
}

#[test]
fn a_load_balancer_is_dialed_again_after_a_node_that_knows_no_leader() {
    let mut cluster = Cluster::start(1);
    let outsider = cluster.join();
    let address = balancer(vec![cluster.client_address(outsider), cluster.client_address(1)]);
    expect(
        &mut Sidecar::start(&[address], &[]).client(),
        "INCR n",
        Reply::Integer(1),
    );
}
