//! What the cluster shows of its proxies and their clients.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use serde_json::{Value, json};
use support::client::Reply;
use support::cluster::Cluster;
use support::sidecar::Sidecar;
use support::wait::{SOON, wait_until};
use support::workload::put;

use super::run;
use super::status::wait_for_status;

/// Waits until the proxies in `status` have these numbers of clients, and reach these nodes.
fn wait_for_proxies(cluster: &Cluster, id: u64, expected: &Value) -> Value {
    wait_until("the proxies", SOON, || {
        let text = run(cluster, id, "raftline status --json").1;
        let listed = serde_json::from_str::<Value>(&text).unwrap_or_default()["proxies"]["listed"].take();
        let rows = listed.as_array().into_iter().flatten();
        let found = Value::from_iter(rows.map(|proxy| json!([proxy["clients"], proxy["nodes"]])));
        (found == *expected).then_some(listed).ok_or(text)
    })
}

#[test]
fn status_lists_the_proxies_and_the_admin_port_names_no_host() {
    let mut cluster = Cluster::start(3).flushed();
    let first = Sidecar::start(&cluster.addresses(), &[]).ready();
    let mut clients = [first.client(), first.client()];
    clients.iter_mut().for_each(|client| put(client, "SET k v"));
    wait_for_proxies(&cluster, 1, &json!([[2, [1, 2, 3]]]));
    let second = Sidecar::start(&cluster.addresses(), &[]).ready();
    let listed = wait_for_proxies(&cluster, 2, &json!([[2, [1, 2, 3]], [0, [1, 2, 3]]]));

    let (id, host) = (listed[0]["id"].as_str().unwrap(), run(&cluster, 1, "uname -n").1);
    let details =
        json!({"address": "127.0.0.1", "claimed_host": host, "claimed_version": env!("CARGO_PKG_VERSION")});
    assert_eq!(listed[0]["details"], details);
    wait_for_status(
        &cluster,
        0,
        &[&format!("\nproxy {id}  127.0.0.1  {host}"), "is healthy"],
    );
    for path in ["/cluster", "/member"] {
        let page = cluster.http(1, path);
        assert!(
            page.contains(id) && !page.contains("details") && !page.contains("claimed"),
            "{page}"
        );
    }
    assert!(cluster.http(1, "/metrics").contains("\nraftline_proxies 2\n"));

    drop(second);
    let leader = cluster.leader();
    let others = cluster.ids_without(leader);
    cluster.kill_9(leader);
    assert_eq!(
        wait_for_proxies(&cluster, others[0], &json!([[2, others]]))[0]["id"],
        id
    );
}

#[test]
fn the_address_that_a_proxy_claims_for_a_client_is_shown_and_selects_nothing() {
    let cluster = Cluster::start(3).flushed();
    let (proxy, leader) = (
        Sidecar::start(&cluster.addresses(), &[]).ready(),
        cluster.leader(),
    );
    put(
        &mut cluster.client(leader),
        "CONFIG SET slowlog-log-slower-than 0",
    );
    let stream = TcpStream::connect(proxy.address).unwrap();
    stream.set_read_timeout(Some(SOON)).unwrap();
    let (own, mut replies) = (stream.local_addr().unwrap(), BufReader::new(&stream).lines());
    let mut call = |line: &str| {
        writeln!(&stream, "{line}").unwrap();
        replies.next().unwrap().unwrap()
    };
    assert_eq!(call("FLUSHALL"), "+OK");

    let claim = format!(" claimed-addr={own}");
    for (id, command) in [(cluster.follower(), "CLIENT LIST"), (leader, "SLOWLOG GET 100")] {
        wait_until(command, SOON, || {
            let text = format!("{:?}", cluster.call(id, command));
            let is_shown = text.contains(&claim) && !text.contains(&format!(" addr={own}"));
            is_shown.then_some(()).ok_or(text)
        });
    }
    wait_until("the audit log", SOON, || {
        let lines = cluster.logged(leader, &["administrative command", "FLUSHALL", "claimed_address"]);
        (lines.iter().any(|line| line.contains(&own.to_string())))
            .then_some(())
            .ok_or(lines)
    });
    assert_eq!(
        cluster.call(leader, &format!("CLIENT KILL ADDR {own}")),
        Reply::Integer(0)
    );
    assert_eq!(call("INCR n"), ":1");
}
