//! More load than a cluster can bear.

use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::process::{memory_bytes, raise_file_limit};
use support::wait::{SOON, wait_for};

const REQUESTS: usize = 2000;

/// What comes beyond `max_pending` is refused with BUSY and not done; the rest is done, by the leader that leads.
#[test]
fn excess_requests_are_rejected_and_the_rest_are_executed() {
    let cluster = Cluster::builder(3)
        .steady()
        .set("limits", "max_pending = 50")
        .start();
    let leader = cluster.leader();
    let term = cluster.answering(leader).term;
    // Through a follower as well: its refusals are as good.
    let nodes = [leader, leader, cluster.follower()];
    let mut clients: Vec<Client> = nodes
        .iter()
        .map(|node| Client::connect(cluster.client_address(*node), SOON).unwrap())
        .collect();
    for (at, client) in clients.iter_mut().enumerate() {
        client
            .send(&vec![format!("INCR n{at}"); REQUESTS].join("\n"))
            .unwrap();
    }
    let replies = clients.iter_mut().map(|client| {
        let (mut done, mut busy) = (0, 0);
        for _ in 0..REQUESTS {
            match client.receive().unwrap() {
                Reply::Integer(_) => done += 1,
                Reply::Error { code, .. } if code == "BUSY" => busy += 1,
                other => panic!("{other:?}"),
            }
        }
        (done, busy)
    });
    // Only when nothing waits any more is nobody refused who asks.
    let replies: Vec<(i64, i64)> = replies.collect();
    for (at, (client, (done, busy))) in clients.iter_mut().zip(&replies).enumerate() {
        let counted = client.call(&format!("INCR n{at}")).unwrap();
        assert_eq!(counted, Reply::Integer(done + 1), "{busy} refused");
    }
    let all_done: i64 = replies.iter().map(|(done, _)| done).sum();
    let all_busy: i64 = replies.iter().map(|(_, busy)| busy).sum();
    assert!(
        all_done > 0 && all_busy > 0,
        "{all_done} done, {all_busy} refused"
    );
    let status = cluster.answering(leader);
    assert_eq!((cluster.leader(), status.term), (leader, term));
}

/// Over `max_memory` a write that grows is refused with OOM, on every node; what reads, deletes or makes smaller is
/// done, and INFO and /metrics tell.
#[test]
fn full_memory_rejects_only_growth() {
    const MAX_BYTES: usize = 10_000;
    let cluster = Cluster::builder(3)
        .set("limits", &format!("max_memory = \"{MAX_BYTES}B\""))
        .start();
    let value = "v".repeat(1000);
    let mut client = cluster.client(cluster.follower());
    let refused = (0..MAX_BYTES / value.len())
        .map(|n| client.call(&format!("SET key:{n} {value}")).unwrap())
        .find(|reply| *reply != Reply::ok())
        .expect("the memory is full at some time");
    assert_eq!(refused.code(), Some("OOM"), "{refused:?}");
    for node in cluster.ids() {
        let mut client = cluster.client(node);
        let code =
            |request: &str, client: &mut Client| client.call(request).unwrap().code().map(String::from);
        assert_eq!(
            code(&format!("SET more {value}"), &mut client).as_deref(),
            Some("OOM")
        );
        assert_eq!(client.call("STRLEN key:0").unwrap(), Reply::Integer(1000));
        assert_eq!(client.call("SET key:1 small").unwrap(), Reply::ok());
        assert_eq!(client.call(&format!("SET key:1 {value}")).unwrap(), Reply::ok());
        let memory = info(&mut client, "memory");
        assert!(memory.contains(&format!("maxmemory:{MAX_BYTES}")), "{memory:?}");
        let metrics = cluster.http(node, "/metrics");
        assert!(metrics.contains("client_errors_oom_total "), "{metrics}");
        assert!(
            !metrics.contains("client_errors_oom_total 0"),
            "node {node} has refused something"
        );
    }
    assert_eq!(client.call("DEL key:0 key:2").unwrap(), Reply::Integer(2));
    assert_eq!(client.call(&format!("SET more {value}")).unwrap(), Reply::ok());
}

/// The lines of a section of INFO.
fn info(client: &mut Client, section: &str) -> Vec<String> {
    let Reply::List(lines) = client.call(&format!("INFO {section}")).unwrap() else {
        panic!("a list of lines");
    };
    let text = |line: Reply| match line {
        Reply::Text(text) => text,
        other => panic!("{other:?}"),
    };
    lines.into_iter().map(text).collect()
}

/// Without a quorum each request is answered after `request_timeout`: what was proposed, that it may have been done;
/// the rest, that it was not. A stale read is answered as ever.
#[test]
fn without_a_quorum_every_client_gets_a_reply_in_time() {
    let mut cluster = Cluster::builder(3)
        .set("limits", "request_timeout = \"500ms\"")
        .set("raft", "election_timeout = \"2s\"")
        .start();
    let leader = cluster.leader();
    let mut client = cluster.client(leader);
    assert_eq!(client.call("SET a 1").unwrap(), Reply::ok());
    for id in cluster.ids_without(leader) {
        cluster.stop(id);
    }
    // It leads for a while yet, so the first write may be in the log. Later it knows no leader.
    let first = client.call("SET a 2").unwrap();
    assert!(
        matches!(first.code(), Some("UNKNOWNRESULT" | "CLUSTERDOWN")),
        "{first:?}"
    );
    wait_for("a node that knows no leader", SOON, || {
        (cluster.status(leader)?.leader.is_none()).then_some(())
    });
    for request in ["SET a 3", "GET a", "INCR a", "MSET a 3 b 3"] {
        let reply = client.call(request).unwrap();
        assert_eq!(reply.code(), Some("CLUSTERDOWN"), "{request}: {reply:?}");
    }
    assert_eq!(client.call("READ stale").unwrap(), Reply::ok());
    assert_eq!(client.call("GET a").unwrap(), Reply::text("1"));
    for id in cluster.ids_without(leader) {
        cluster.cont(id);
    }
    // What may have been done is done now, or never will be; what was said not to be done was not.
    let after = cluster.call(cluster.leader(), "MGET a b");
    let a = if first.code() == Some("UNKNOWNRESULT") {
        ["1", "2"]
    } else {
        ["1", "1"]
    };
    let expected = a.map(|a| Reply::List(vec![Reply::text(a), Reply::Nothing]));
    assert!(expected.contains(&after), "{first:?}, then {after:?}");
}

/// A connection that asks nothing for `idle_timeout` is closed, one that asks is not.
#[test]
fn idle_clients_are_disconnected() {
    let cluster = Cluster::builder(1).set("limits", "idle_timeout = \"2s\"").start();
    let address = cluster.client_address(1);
    let mut idle = Client::connect(address, SOON).unwrap();
    let mut asks = Client::connect(address, SOON).unwrap();
    assert_eq!(idle.call("PING").unwrap(), Reply::text("PONG"));
    wait_for("an idle connection that is closed", SOON, || {
        assert_eq!(asks.call("PING").unwrap(), Reply::text("PONG"));
        let closed = info(&mut asks, "clients").contains(&"connected_clients:1".into());
        closed.then_some(())
    });
    let end = idle.receive().unwrap_err();
    assert_eq!(end.kind(), std::io::ErrorKind::UnexpectedEof);
}

/// One client more than `max_connections` is told so. The node raises its own limit of open files for the others.
#[test]
fn a_client_over_the_limit_gets_an_error() {
    const CLIENTS: usize = 600;
    let count = CLIENTS.min(raise_file_limit() as usize / 2);
    let cluster = Cluster::builder(1)
        .set("limits", &format!("max_connections = {count}"))
        .soft_file_limit(256)
        .start();
    let address = cluster.client_address(1);
    let connect = || Client::connect(address, SOON).unwrap();
    let mut clients: Vec<Client> = Vec::new();
    wait_for("as many clients as may be", SOON, || {
        // One that the harness had may not be gone yet.
        let mut client = connect();
        if client
            .call("PING")
            .is_ok_and(|reply| reply == Reply::text("PONG"))
        {
            clients.push(client);
        }
        (clients.len() == count).then_some(())
    });
    let refused = connect().receive().unwrap();
    assert_eq!(refused.code(), Some("ERR"), "{refused:?}");
    assert!(
        format!("{refused:?}").contains("max number of clients reached"),
        "{refused:?}"
    );
    for client in &mut clients {
        assert_eq!(client.call("PING").unwrap(), Reply::text("PONG"));
    }
    clients.pop();
    wait_for("a place for another client", SOON, || {
        let reply = connect().call("PING").ok()?;
        (reply == Reply::text("PONG")).then_some(())
    });
}

/// One of 2 MiB is cleared in one go by the thread that touches it first: readers waited 137 ms for a node that took
/// much memory at once.
#[test]
fn a_node_takes_memory_in_small_pages() {
    let cluster = Cluster::start(1);
    assert_eq!(memory_bytes(cluster.pid(1), "THP_enabled:"), 0);
}
