//! A node says that it is ready only while it serves, and while another member may fail.

use std::process::Command;
use std::time::{Duration, Instant};

use support::client::Reply;
use support::cluster::Cluster;
use support::membership::{assert_not_ready, wait_for_page};
use support::wait::{SOON, wait_for, wait_until};
use support::workload::put;

fn is_ready(cluster: &Cluster, id: u64) -> bool {
    cluster.readyz(id).starts_with("HTTP/1.1 200")
}

fn wait_until_ready(cluster: &Cluster, id: u64) {
    wait_for("a ready node", 3 * SOON, || is_ready(cluster, id).then_some(()));
}

fn succeeds(args: &[&str]) -> bool {
    let output = Command::new(support::tools::raftline()).args(args).output();
    output.unwrap().status.success()
}

#[test]
fn no_check_passes_while_a_node_replays_its_log() {
    let mut cluster = Cluster::start(3).flushed();
    let (mut client, id) = (cluster.client(cluster.leader()), cluster.follower());
    for batch in 0..10 {
        let members: String = (0..500).map(|n| format!(" {n} {batch}:{n}")).collect();
        assert_eq!(
            client.call(&format!("ZADD z{members}")).unwrap(),
            Reply::Integer(500)
        );
    }
    // The replay takes about as long with any build and machine.
    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(2) {
        client.call("ZUNIONSTORE top 2 z z").unwrap();
    }
    let commit = cluster.whole().commit;
    cluster.kill_9(id);
    cluster.restart(id);
    cluster.answering(id);
    let (address, admin) = (
        cluster.client_address(id).to_string(),
        cluster.admin_address(id).to_string(),
    );
    let checks: [(&str, &(dyn Fn() -> bool + Sync)); 4] = [
        ("STATUS", &|| cluster.page(id).contains("all is well")),
        ("raftline status", &|| succeeds(&["status", "--addr", &address])),
        ("raftline ready", &|| succeeds(&["ready", &admin])),
        ("metrics", &|| {
            cluster.http(id, "/metrics").contains("raftline_ready 1\n")
        }),
    ];
    std::thread::scope(|scope| {
        for (name, check) in checks {
            let cluster = &cluster;
            scope.spawn(move || {
                wait_for(name, 3 * SOON, || check().then_some(()));
                let applied = cluster.answering(id).applied;
                assert!(applied >= commit, "{name} passed at {applied} of {commit}");
            });
        }
    });
}

#[test]
fn a_stopping_node_serves_for_its_stop_delay_and_is_not_ready() {
    // This is longer than the time limit on the rest of a stop.
    let mut cluster = Cluster::builder(2)
        .steady()
        .set("node", "stop_delay = '6s'")
        .start();
    let id = cluster.leader();
    wait_until_ready(&cluster, id);
    let (mut client, started) = (cluster.client(id), Instant::now());
    cluster.begin_to_terminate(id);
    cluster.told(id, &["waiting for clients to move"]);
    let readiness = cluster.readyz(id);
    assert!(
        readiness.starts_with("HTTP/1.1 503") && readiness.contains("shutting down"),
        "{readiness}"
    );
    assert!(cluster.http(id, "/healthz").starts_with("HTTP/1.1 200"));
    put(&mut client, "SET old 1");
    put(&mut cluster.client(id), "SET new 1");
    // The other node has no better successor.
    cluster.begin_to_terminate(3 - id);
    assert!(cluster.ended(id).success());
    assert!(started.elapsed() >= Duration::from_secs(6));
    assert_eq!(
        cluster.log_lines(id, &["raftline::node::runtime::handle", "leadership transfer"]),
        2
    );
}

#[test]
fn leadership_is_not_transferred_to_a_stopping_node() {
    let cluster = Cluster::builder(3)
        .steady()
        .set("node", "stop_delay = '10m'")
        .start();
    let (leader, stopping) = (cluster.leader(), cluster.follower());
    cluster.begin_to_terminate(stopping);
    let names_it = |request: &str| {
        format!("{:?}", cluster.call(leader, request)).contains(&format!("node {stopping} is shutting down"))
    };
    wait_for("the node's report", SOON, || names_it("STATUS").then_some(()));
    assert!(names_it(&format!("RAFT TRANSFER {stopping}")));
    assert_eq!(cluster.leader(), leader);
}

#[test]
fn the_next_volume_can_be_replaced_as_soon_as_a_node_is_ready() {
    let mut cluster = Cluster::builder(3).auto_join().start().flushed();
    put(&mut cluster.client(1), "SET k v");
    (1..=3).for_each(|id| wait_until_ready(&cluster, id));
    for id in 1..=3 {
        cluster.kill_9(id);
        cluster.wipe(id);
        cluster.restart(id);
        cluster.answering(id);
        wait_until_ready(&cluster, id);
    }
    assert_eq!(cluster.call(3, "GET k"), Reply::text("v"));
}

#[test]
fn a_leader_that_cannot_commit_over_a_slow_link_is_not_ready_and_keeps_leases() {
    let cluster = Cluster::builder(3).proxied().start().flushed();
    let leader = cluster.leader();
    let write = format!("SET large {}", "v".repeat(500_000));
    for id in cluster.ids_without(leader) {
        cluster
            .proxy()
            .change(leader, id, |link| link.bytes_per_second = Some(100_000));
    }
    let mut client = cluster.client(leader);
    let Reply::Integer(lease) = client.call("LEASE GRANT 3000").unwrap() else {
        panic!("no lease")
    };
    client.send(&write).unwrap();
    wait_for_page(&cluster, leader, "for a majority to store it");
    assert_not_ready(&cluster, leader, "for a majority to store it");
    client.receive().unwrap();
    cluster.proxy().mend_all();
    wait_until_ready(&cluster, leader);
    wait_until("a renewal", SOON, || {
        match cluster.call(leader, &format!("LEASE KEEPALIVE {lease}")) {
            Reply::Integer(_) => Ok(()),
            other => Err(other),
        }
    });
}
