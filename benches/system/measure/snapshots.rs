//! The disk traffic of a growing state, and catch-up over a link with a delay.

use std::time::{Duration, Instant};

use raftline::unstable::base::rng::Rng;
use support::client::Reply;
use support::cluster::Cluster;
use support::process::{memory_bytes, written_bytes};
use support::wait::wait_for;
use support::workload::write_all;

use crate::{builder, median};

const MB: u64 = 1_000_000;
const DEADLINE: Duration = Duration::from_secs(120);

/// A SET whose value LZ4 cannot compress.
fn insert(key: u64, value_bytes: u64, rng: &mut Rng) -> String {
    let value: String = (0..value_bytes)
        .map(|_| char::from(b'A' + rng.below(26) as u8))
        .collect();
    format!("SET key:{key} {value}")
}

pub fn amplification() {
    fill("16MiB", 40 * MB);
    fill("16MiB", 400 * MB);
}

pub fn amplification_4gb() {
    fill("256MiB", 4000 * MB);
}

/// One client inserts values of 10 kB into one node.
fn fill(snapshot_log_bytes: &str, total_bytes: u64) {
    const VALUE_BYTES: u64 = 10_000;
    let setting = format!("snapshot_log_bytes = {snapshot_log_bytes:?}");
    let mut cluster = builder(1).set("storage", &setting).start();
    let (mut client, mut rng) = (cluster.client(1), Rng::new(1));
    let keys = total_bytes / VALUE_BYTES;
    for phase in ["inserting", "overwriting"] {
        let before = written_bytes(cluster.pid(1));
        let replies = (0..keys).map(|key| client.call(&insert(key, VALUE_BYTES, &mut rng)).unwrap());
        let rejected = replies.filter(|reply| *reply != Reply::ok()).count();
        let ratio = (written_bytes(cluster.pid(1)) - before) as f64 / total_bytes as f64;
        println!(
            "{setting}, {phase} {} MB: {ratio:.2} disk bytes per byte, {rejected} rejected",
            total_bytes / MB
        );
    }
    let applied = cluster.answering(1).applied;
    cluster.kill_9(1);
    let start = Instant::now();
    cluster.restart(1);
    wait_for_index(&cluster, 1, applied);
    let peak = memory_bytes(cluster.pid(1), "VmHWM");
    println!("  restart: {:.1?}, peak memory {} MB", start.elapsed(), peak / MB);
}

fn wait_for_index(cluster: &Cluster, id: u64, index: u64) {
    wait_for("the node to catch up", DEADLINE, || {
        cluster.status(id).filter(|status| status.applied >= index)
    });
}

pub fn distance() {
    for (source, by_snapshot) in [("log", false), ("snapshot", true)] {
        let rounds =
            [(); 3].map(|()| [0, 20].map(|ms| catch_up_rate(by_snapshot, Duration::from_millis(ms))));
        let [near, far] = [0, 1].map(|n| median(&rounds.map(|round| round[n])));
        println!(
            "catch-up by {source}: {near:.0} MB/s at 0 ms, {far:.0} MB/s at 20 ms, ratio {:.2}",
            far / near
        );
    }
}

/// The MB/s at which a restarted follower receives the values that it missed. Both rates include the relay's cost.
fn catch_up_rate(by_snapshot: bool, rtt: Duration) -> f64 {
    const VALUE_BYTES: u64 = 1000;
    const TOTAL_BYTES: u64 = 150 * MB;
    let retained = if by_snapshot { "256MiB" } else { "4GiB" };
    let mut cluster = builder(3)
        .set("storage", &format!("snapshot_log_bytes = {retained:?}"))
        .proxied()
        .start();
    let (leader, follower) = (cluster.leader(), cluster.follower());
    cluster.whole();
    cluster.kill_9(follower);
    let mut rng = Rng::new(1);
    let inserts = (0..TOTAL_BYTES / VALUE_BYTES).map(|key| insert(key, VALUE_BYTES, &mut rng));
    write_all(&mut cluster.client(leader), inserts);
    if by_snapshot {
        assert_eq!(cluster.call(leader, "RAFT SNAPSHOT"), Reply::ok());
    }
    let commit = cluster.answering(leader).commit;
    cluster.proxy().set_round_trip(rtt);
    cluster.restart(follower);
    wait_for("contact with the leader", DEADLINE, || {
        cluster.status(follower)?.leader
    });
    let start = Instant::now();
    wait_for_index(&cluster, follower, commit);
    let seconds = start.elapsed().as_secs_f64();
    assert_eq!(cluster.answering(follower).snapshot_index > 0, by_snapshot);
    (TOTAL_BYTES / MB) as f64 / seconds
}
