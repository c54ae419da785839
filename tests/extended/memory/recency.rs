//! The keys that are in use outlast the others, and `OBJECT` reports their use.

use std::ops::Range;

use raftline::kv::FeatureLevel;
use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::wait::{SOON, let_pass, wait_for};
use support::workload::{put, put_eventually};

use super::{info_number, pipeline};

const HOT_KEYS: usize = 200;

/// Returns a client of a follower.
fn start(policy: &str) -> (Cluster, Client) {
    let cluster = Cluster::start(3);
    cluster.await_level(FeatureLevel::LATEST.0);
    let mut client = cluster.client(cluster.follower());
    put(&mut client, &format!("CONFIG SET maxmemory-policy {policy}"));
    (cluster, client)
}

fn write(client: &mut Client, prefix: &str, numbers: Range<usize>) {
    let value = "v".repeat(1000);
    pipeline(
        client,
        numbers.map(|n| format!("SET {prefix}:{n} {value} EX 3600")),
    );
}

fn read(client: &mut Client, prefix: &str, numbers: Range<usize>) {
    pipeline(client, numbers.map(|n| format!("GET {prefix}:{n}")));
}

fn integer(client: &mut Client, line: &str) -> i64 {
    match client.call(line).unwrap() {
        Reply::Integer(number) => number,
        other => panic!("{line}: {other:?}"),
    }
}

/// The hot keys are the first that are written, and the only ones that are read.
fn fill(client: &mut Client, pages: usize) {
    write(client, "hot", 0..HOT_KEYS);
    write(client, "page", 0..pages);
    read(client, "hot", 0..HOT_KEYS);
}

/// Sets `maxmemory` to this part of what is used.
fn limit_to(client: &mut Client, percent: u64) {
    let bytes = info_number(client, "used_memory") * percent / 100;
    put_eventually(client, &format!("CONFIG SET maxmemory {bytes}"));
}

/// Lets the last reads reach the other nodes, which no command shows under LRU. They are sent within 20 ms.
fn await_batch() {
    let_pass(std::time::Duration::from_millis(200));
}

#[track_caller]
fn assert_hot_keys_outlast(client: &mut Client, evictions: u64) {
    wait_for("the evictions", SOON, || {
        (info_number(client, "evicted_keys") >= evictions).then_some(())
    });
    let keys: String = (0..HOT_KEYS).map(|n| format!(" hot:{n}")).collect();
    assert_eq!(integer(client, &format!("EXISTS{keys}")), HOT_KEYS as i64);
}

#[test]
fn locks_among_persistent_keys_outlast_old_pages() {
    let (_cluster, mut client) = start("volatile-lru");
    let orders = |part| String::from_iter((0..500).map(|n| format!(" order:{} v", part * 500 + n)));
    for part in 0..100 {
        put(&mut client, &format!("MSET{}", orders(part)));
    }
    write(&mut client, "cache", 0..2000);
    limit_to(&mut client, 100);
    for round in 50..70 {
        let locks = Vec::from_iter((0..50).map(|n| format!("order:{}:lock", n * 997 + round)));
        pipeline(
            &mut client,
            locks.iter().map(|lock| format!("SET {lock} owner NX EX 60")),
        );
        write(&mut client, "cache", round * 40..round * 40 + 40);
        assert_eq!(integer(&mut client, &format!("DEL {}", locks.join(" "))), 50);
    }
    assert!(info_number(&mut client, "evicted_keys") > 700);
}

#[test]
fn reads_outlast_a_smaller_limit() {
    let (_cluster, mut client) = start("allkeys-lru");
    fill(&mut client, 20_000);
    await_batch();
    for (percent, evictions) in [(19, 16_200), (50, 18_000)] {
        limit_to(&mut client, percent);
        assert_hot_keys_outlast(&mut client, evictions);
        read(&mut client, "page", 19_999..20_000);
        await_batch();
    }
}

fn assert_reads_outlast_restarts(cluster: &mut Cluster, restarted: &[u64]) {
    let mut client = cluster.client(3);
    put_eventually(&mut client, "CONFIG SET maxmemory-policy allkeys-lru");
    fill(&mut client, 2000);
    await_batch();
    for id in restarted {
        cluster.terminate(*id);
        cluster.restart(*id);
        cluster.whole();
    }
    cluster.make_leader(restarted[0]);
    let mut client = cluster.client(restarted[0]);
    limit_to(&mut client, 100);
    write(&mut client, "page", 2000..2600);
    assert_hot_keys_outlast(&mut client, 400);
}

#[test]
fn reads_outlast_a_rolling_restart() {
    assert_reads_outlast_restarts(&mut start("allkeys-lru").0, &[1, 2, 3]);
}

#[test]
fn reads_outlast_lookups_of_absent_keys() {
    let (_cluster, mut client) = start("allkeys-lru");
    fill(&mut client, 2000);
    await_batch();
    limit_to(&mut client, 100);
    for round in 20..30 {
        let absent = |n| String::from_iter((0..40).map(|m| format!(" absent:{round}:{n}:{m}")));
        pipeline(&mut client, (0..100).map(|n| format!("MGET{}", absent(n))));
        read(&mut client, "absent", round * 1000..round * 1000 + 1000);
        write(&mut client, "page", round * 100..round * 100 + 80);
    }
    assert_hot_keys_outlast(&mut client, 700);
}

#[test]
fn under_lfu_keys_that_are_often_read_or_written_outlast_a_scan() {
    let (cluster, mut client) = start("allkeys-lfu");
    fill(&mut client, 1500);
    // A minute may begin, which takes one from each count.
    let keys = |numbers: Range<usize>, value| String::from_iter(numbers.map(|n| format!(" hot:{n}{value}")));
    for line in [
        format!("MGET{}", keys(0..100, "")),
        format!("MSET{}", keys(100..HOT_KEYS, " v")),
    ] {
        (0..25).for_each(|_| pipeline(&mut client, vec![line.clone(); 10]));
    }
    let mut leader = cluster.client(cluster.leader());
    wait_for("the count to reach the leader", SOON, || {
        (integer(&mut leader, "OBJECT FREQ hot:199") > 6).then_some(())
    });
    assert!((4..=5).contains(&integer(&mut leader, "OBJECT FREQ page:0")));
    limit_to(&mut client, 100);
    write(&mut client, "page", 1500..6000);
    assert_hot_keys_outlast(&mut client, 4000);
}

#[test]
fn the_idle_time_covers_all_nodes_also_in_transactions_and_scripts() {
    let (cluster, mut client) = start("noeviction");
    let mut other = cluster.client(cluster.leader());
    pipeline(&mut client, ["SELECT 1", "MSET idle v read v"].map(String::from));
    put(&mut other, "SELECT 1");
    wait_for("time to pass", SOON, || {
        (integer(&mut client, "OBJECT IDLETIME idle") >= 4).then_some(())
    });
    assert!(
        integer(
            &mut client,
            "EVAL \"return redis.call('OBJECT', 'IDLETIME', KEYS[1])\" 1 idle"
        ) >= 2
    );
    other.call("GET read").unwrap();
    wait_for("the read to count", SOON, || {
        let lines = [
            "SELECT 0",
            "MULTI",
            "SELECT 1",
            "OBJECT IDLETIME idle",
            "OBJECT IDLETIME read",
        ];
        pipeline(&mut client, lines.map(String::from));
        let Reply::List(replies) = client.call("EXEC").unwrap() else {
            panic!("EXEC returns a list")
        };
        matches!(replies[..], [_, Reply::Integer(idle), Reply::Integer(read)] if idle >= read + 3)
            .then_some(())
    });
    cluster.whole();
}

#[test]
fn no_touch_leaves_the_idle_time_running_until_it_ends() {
    let (_cluster, mut client) = start("allkeys-lru");
    put(&mut client, "MSET idle v before v touched v after v reset v");
    wait_for("time to pass", SOON, || {
        (integer(&mut client, "OBJECT IDLETIME idle") >= 3).then_some(())
    });
    let lines = "GET before; CLIENT NO-TOUCH ON; GET idle; STRLEN idle; MULTI; GET idle; EXEC; TOUCH touched; \
                 CLIENT NO-TOUCH OFF; GET after; CLIENT NO-TOUCH ON; RESET; GET reset";
    pipeline(&mut client, lines.split("; ").map(String::from));
    for key in ["before", "touched", "after", "reset"] {
        let seconds = integer(&mut client, &format!("OBJECT IDLETIME {key}"));
        assert!(
            integer(&mut client, "OBJECT IDLETIME idle") >= seconds + 2,
            "{key}"
        );
    }
}
