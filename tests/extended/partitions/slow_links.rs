//! Large values and snapshots cross a slow link once, and cause no election.

use raftline::unstable::base::rng::Rng;
use support::client::Reply;
use support::cluster::Cluster;
use support::snapshots::{churn, small_log};
use support::wait::{SOON, wait_for};
use support::workload::put;

/// A value of this size takes three election timeouts. The proxy buffers all of it, so no heartbeat overtakes it.
const VALUE_BYTES: u32 = 600_000;
const BYTES_PER_SECOND: u32 = 200_000;
const ELECTION_TIMEOUT: &str = "election_timeout = \"1s\"";

/// Random letters, which a snapshot can hardly compress.
fn large_value() -> String {
    let mut rng = Rng::new(5);
    (0..VALUE_BYTES)
        .map(|_| char::from(b'(' + rng.below(52) as u8))
        .collect()
}

fn throttle(cluster: &Cluster, from: u64, to: u64, rate: u32) {
    cluster
        .proxy()
        .change(from, to, |link| link.bytes_per_second = Some(rate));
}

fn assert_one_copy(bytes: u64) {
    let copies = bytes as f64 / f64::from(VALUE_BYTES);
    assert!((0.7..1.2).contains(&copies), "{copies} copies");
}

#[test]
fn a_forwarded_write_and_its_entry_cross_each_link_once() {
    let builder = Cluster::builder(3).proxied().set("raft", ELECTION_TIMEOUT);
    // The write arrives before it expires, and its entry does not.
    let cluster = builder.set("limits", "request_timeout = \"5s\"").start();
    let (term, leader, value) = (cluster.whole().term, cluster.leader(), large_value());
    let followers = cluster.ids_without(leader);
    let links = [
        (followers[0], leader),
        (leader, followers[0]),
        (leader, followers[1]),
    ];
    for (from, to) in links {
        throttle(&cluster, from, to, BYTES_PER_SECOND);
    }
    let reply = cluster.call(followers[0], &format!("SET large {value}"));
    assert_eq!(reply.code(), Some("UNKNOWNRESULT"));
    for id in cluster.ids() {
        wait_for("the value", SOON, || {
            (cluster.call(id, "STRLEN large") == Reply::Integer(VALUE_BYTES.into())).then_some(())
        });
    }
    for (from, to) in links {
        assert_one_copy(cluster.proxy().sent_bytes(from, to));
    }
    assert_eq!(cluster.whole().term, term);
}

#[test]
fn a_snapshot_crosses_once_although_a_chunk_outlasts_the_election_timeout() {
    let mut cluster = small_log(3).proxied().set("raft", ELECTION_TIMEOUT).start();
    cluster.whole();
    let (leader, behind) = (cluster.leader(), cluster.follower());
    cluster.kill_9(behind);
    put(
        &mut cluster.client(leader),
        &format!("SET large {}", large_value()),
    );
    churn(&cluster, leader, 200, 100);
    assert_eq!(cluster.call(leader, "RAFT SNAPSHOT"), Reply::ok());
    throttle(&cluster, leader, behind, BYTES_PER_SECOND / 2);
    cluster.restart(behind);
    cluster.told(behind, &["replacing the local state with the leader's snapshot"]);
    assert_one_copy(cluster.proxy().sent_bytes(leader, behind));
}
