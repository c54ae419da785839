//! Nodes with little memory stay below their container's size, which the kernel enforces where it can.

mod arguments;
mod backlogs;
mod cache;
mod clients;
mod code;
mod connections;
mod dumps;
mod hits;
mod ledger;
mod maxmemory;
mod recency;
mod traces;

use std::process::Command;

use raftline::kv::FeatureLevel;
use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::process::memory_bytes;
use support::tools::raftline;
use support::wait::{SOON, wait_until};
use support::workload::{put, put_eventually};

/// The nodes derive a limit of 200 MiB from it.
const CONTAINER_BYTES: u64 = 250 << 20;

fn start(nodes: u64) -> Cluster {
    start_in(nodes, CONTAINER_BYTES)
}

fn start_in(nodes: u64, container_bytes: u64) -> Cluster {
    start_with_timeout(nodes, container_bytes, "30s")
}

fn start_with_timeout(nodes: u64, container_bytes: u64, request_timeout: &str) -> Cluster {
    let builder = Cluster::builder(nodes).steady().memory_cap(container_bytes);
    let cluster = builder
        .set("limits", &format!("request_timeout = {request_timeout:?}"))
        .start();
    // This needs feature level 4.
    put_eventually(
        &mut cluster.client(cluster.leader()),
        "CONFIG SET databases 16 redeliver-keys q",
    );
    cluster
}

/// Three nodes with the default timeouts, from which the waits for memory derive. Those need the machine to themselves.
fn start_with_defaults(container_bytes: u64) -> Cluster {
    let cluster = Cluster::builder(3).memory_cap(container_bytes).alone().start();
    await_memory_unit(&cluster);
    cluster
}

/// Waits for a feature level at which `maxmemory` counts memory.
fn await_memory_unit(cluster: &Cluster) {
    for id in cluster.ids() {
        wait_until("the feature level", SOON, || {
            let level = cluster.answering(id).feature_level;
            (level >= Some(FeatureLevel::FLOOR.0)).then_some(()).ok_or(level)
        });
    }
}

/// A container that leaves as much memory as 128 MiB do beside the 18 MiB of a release's program.
fn small_container_bytes() -> u64 {
    let cluster = Cluster::start(1);
    put_eventually(&mut cluster.client(1), "SET k v");
    (128 << 20) + memory_bytes(cluster.pid(1), "RssFile:").saturating_sub(18 << 20) / 4 * 5
}

/// Sends the lines in batches. None may fail.
#[track_caller]
fn pipeline(client: &mut Client, lines: impl IntoIterator<Item = String>) {
    let mut lines = lines.into_iter().peekable();
    while lines.peek().is_some() {
        let batch = Vec::from_iter(lines.by_ref().take(200));
        client.send(&batch.join("\n")).unwrap();
        for line in batch {
            let reply = client.receive().unwrap();
            assert!(reply.code().is_none(), "{line:.40}: {reply:?}");
        }
    }
}

fn info_number(client: &mut Client, field: &str) -> u64 {
    let lines = client.call("INFO").unwrap().into_texts();
    let value = lines
        .iter()
        .find_map(|line| line.strip_prefix(field)?.strip_prefix([':', '=']));
    value
        .and_then(|value| value.split(',').next()?.parse().ok())
        .expect(field)
}

fn assert_all_fit(cluster: &Cluster) {
    cluster.whole();
    cluster.assert_within_memory_cap();
}

#[test]
fn results_that_do_not_fit_are_rejected_and_do_not_prevent_a_restart() {
    let mut cluster = start(3);
    let follower = cluster.follower();
    let mut client = cluster.client(follower);
    assert_eq!(client.call("SETBIT k 67108863 1").unwrap(), Reply::Integer(0));
    for step in [
        "BITOP NOT k# k",
        "BITOP NOT same k",
        "SETBIT k# 67108863 1",
        "COPY k k#",
    ] {
        put(&mut client, "MULTI");
        for n in 0..40 {
            let queued = client.call(&step.replace('#', &n.to_string())).unwrap();
            assert_eq!(queued, Reply::text("QUEUED"));
        }
        assert_eq!(client.call("EXEC").unwrap().code(), Some("OOM"), "{step}");
    }
    let reply = client.call("EVAL \"for n = 1, 40 do redis.pcall('BITOP', 'NOT', n, 'k') end\" 0");
    assert_eq!(reply.unwrap().code(), Some("OOM"));
    assert_eq!(client.call("DBSIZE").unwrap(), Reply::Integer(1));
    assert_all_fit(&cluster);
    cluster.kill_9(follower);
    cluster.restart(follower);
    assert_all_fit(&cluster);
}

/// Repeats `line` until it no longer fails, as the process may need a moment to shrink.
fn retry(client: &mut Client, line: &str) -> Reply {
    wait_until("a request to succeed", SOON, || {
        match client.call(line).unwrap() {
            reply if reply.code().is_none() => Ok(reply),
            reply => Err(reply),
        }
    })
}

#[track_caller]
fn assert_lacks_memory(client: &mut Client, line: &str) {
    let reply = format!("{:?}", client.call(line).unwrap());
    assert!(
        reply.contains("limits.max_resident_memory"),
        "{line:.40}: {reply:.200}"
    );
}

/// Runs `HSET` or `ZADD` on the key `k`, with a number and a string of 100 bytes for each element.
fn fill_table(client: &mut Client, command: &str, len: usize) {
    for first in (0..len).step_by(1000) {
        let pairs: String = (first..first + 1000).map(|n| format!(" {n} {n:0100}")).collect();
        retry(client, &format!("{command} k{pairs}"));
    }
}

#[test]
#[ignore = "slow"]
fn copies_of_a_sorted_set_fit_when_they_are_loaded() {
    let mut cluster = start(1);
    let mut client = cluster.client(1);
    fill_table(&mut client, "ZADD", 50_000);
    let copies = (0..)
        .take_while(|n| client.call(&format!("COPY k {n}")).unwrap().code().is_none())
        .count();
    assert!(copies > 10, "{copies}");
    put(&mut client, "RAFT SNAPSHOT");
    cluster.kill_9(1);
    cluster.restart(1);
    assert_all_fit(&cluster);
    assert_eq!(cluster.call(1, "DBSIZE"), Reply::Integer(copies as i64 + 1));
}

#[test]
#[ignore = "slow"]
fn requests_that_would_copy_a_large_hash_are_rejected() {
    let cluster = start(1);
    let mut client = cluster.client(1);
    fill_table(&mut client, "HSET", 1_000_000);
    let fields: String = (0..300_000).map(|n| format!(" {n}")).collect();
    assert_lacks_memory(&mut client, &format!("HDEL k{fields}"));
    let script = "EVAL \"for n = 1, 3e5, 4 do redis.call('HDEL', 'k', n, n + 1, n + 2, n + 3) end\" 0";
    assert_lacks_memory(&mut client, script);
    assert_eq!(retry(&mut client, "HDEL k 1 2 3"), Reply::Integer(3));
    assert_all_fit(&cluster);
}

#[test]
fn many_short_elements_and_a_transaction_with_large_replies_count_against_the_free_memory() {
    let cluster = start(1);
    let mut client = cluster.client(1);
    retry(&mut client, &format!("HSET h f {}", "v".repeat(1 << 20)));
    fill(&mut client, 13_000, 'a');
    for step in ["MULTI", "DEL x", &format!("HMGET h{}", " f".repeat(60))] {
        assert_eq!(client.call(step).unwrap().code(), None);
    }
    assert_lacks_memory(&mut client, "EXEC");
    let members: String = (0..500_000).map(|n| format!(" {n}")).collect();
    assert_eq!(
        retry(&mut client, &format!("SADD s{members}")),
        Reply::Integer(500_000)
    );
    let scored: String = (0..500_000).map(|n| format!(" 1 {n:020}")).collect();
    assert_lacks_memory(&mut client, &format!("ZADD z{scored}"));
    assert_all_fit(&cluster);
}

/// Runs a Lua statement for each `n` from 1 to `count`, in batches. It can call `v` for a string of some length.
fn fill_with(client: &mut Client, count: usize, statement: &str) {
    for first in (1..=count).step_by(count / 200) {
        let (last, v) = (
            first + count / 200 - 1,
            "local function v(len) return string.rep('v', len) end",
        );
        retry(
            client,
            &format!("EVAL \"{v} for n = {first}, {last} do {statement} end\" 0"),
        );
    }
}

/// Starts a transaction with one step for each number, which replaces `#`.
fn queue(client: &mut Client, step: &str, numbers: impl Iterator<Item = usize>) {
    let steps: Vec<_> = numbers.map(|n| step.replace('#', &n.to_string())).collect();
    put(client, "MULTI");
    client.send(&steps.join("\n")).unwrap();
    steps
        .iter()
        .for_each(|_| assert_eq!(client.receive().unwrap(), Reply::text("QUEUED")));
}

#[test]
#[ignore = "slow"]
fn requests_that_would_copy_a_large_list_are_rejected() {
    let cluster = start(1);
    let mut client = cluster.client(1);
    fill_with(&mut client, 120_000, "redis.call('RPUSH', 'k', v(950), 'x')");
    for line in ["LREM k 0 x", "LPOP k 100000", "LRANGE k 0 -1", "DUMP k"] {
        assert_lacks_memory(&mut client, line);
    }
    queue(&mut client, "LSET k # y", (1..240_000).step_by(4));
    assert_lacks_memory(&mut client, "EXEC");
    assert_eq!(retry(&mut client, "RPUSH k job"), Reply::Integer(240_001));
    assert_eq!(client.call("LREM k 0 job").unwrap(), Reply::Integer(1));
    assert_all_fit(&cluster);
}

#[test]
#[ignore = "slow"]
fn a_consumer_without_a_count_drains_a_stream_that_cannot_be_copied() {
    let cluster = start(1);
    let mut client = cluster.client(1);
    fill_with(&mut client, 120_000, "redis.call('XADD', 'k', n, 'f', v(950))");
    let ids: String = (1..120_000).step_by(3).map(|n| format!(" {n}")).collect();
    assert_lacks_memory(&mut client, &format!("XDEL k{ids}"));
    put_eventually(&mut client, "XGROUP CREATE k g 0");
    let mut left = 120_000;
    while left > 0 {
        let reply = client
            .call("XREADGROUP GROUP g c BLOCK 1 NOACK STREAMS k >")
            .unwrap();
        let entries = format!("{reply:?}").matches("-0").count();
        assert!((1..30_000).contains(&entries), "{entries}");
        left -= entries;
    }
    assert_all_fit(&cluster);
}

#[test]
fn a_transaction_that_would_rewrite_all_strings_is_discarded() {
    let cluster = start(1);
    let mut client = cluster.client(1);
    fill_with(&mut client, 16_000, "redis.call('SET', n, v(7000))");
    for step in ["APPEND # x", "RENAME # x#"] {
        queue(&mut client, step, 1..=16_000);
        assert_lacks_memory(&mut client, "EXEC");
    }
    assert_eq!(client.call("STRLEN 1").unwrap(), Reply::Integer(7000));
    assert_all_fit(&cluster);
}

#[test]
#[ignore = "slow"]
fn a_large_value_is_rejected_once_its_copies_do_not_fit() {
    let cluster = start(3);
    let (mut client, value) = (cluster.client(cluster.follower()), "v".repeat(45 << 20));
    put(&mut client, &format!("SET k {value}"));
    fill(&mut client, 6000, 'a');
    assert_lacks_memory(&mut client, &format!("SET other {value}"));
    assert_all_fit(&cluster);
}

#[test]
fn transactions_that_read_one_value_share_it() {
    let (cluster, value) = (start(1), "v".repeat(8 << 20));
    retry(&mut cluster.client(1), &format!("HSET h f {value}"));
    let mut clients: Vec<_> = (0..30).map(|_| cluster.client(1)).collect();
    for client in &mut clients {
        queue(client, "HGET h f", 0..1);
        client.send("EXEC").unwrap();
        assert_eq!(client.receive_count().unwrap(), 1);
    }
    let value = Reply::text(value);
    // The node disconnects a client that waits for its turn for 30 seconds, so all read at once.
    std::thread::scope(|scope| {
        for client in &mut clients {
            scope.spawn(|| assert!(client.receive().unwrap() == value));
        }
    });
    assert_all_fit(&cluster);
}

#[test]
fn a_worker_takes_and_finishes_jobs_at_the_resident_limit() {
    let cluster = start(1);
    let (mut client, push) = (
        cluster.client(1),
        format!("RPUSH wait{}", format!(" {}", "j".repeat(10_000)).repeat(20)),
    );
    let error = (0..2000).find_map(|_| client.call(&push).unwrap().code().map(String::from));
    assert_eq!(error.as_deref(), Some("OOM"));
    for script in [
        "redis.call('RPOPLPUSH', 'wait', 'active') return redis.call('SET', 'lock', 'me', 'PX', 9000)",
        "redis.call('DEL', 'active', 'lock') return redis.call('SET', 'result', 'done')",
    ] {
        put(&mut client, &format!("EVAL \"{script}\" 0"));
    }
    assert_all_fit(&cluster);
}

#[test]
#[ignore = "slow"]
fn overwritten_values_do_not_fill_the_memory() {
    let mut cluster = start(1);
    let (mut client, value) = (cluster.client(1), "v".repeat(16 << 20));
    for n in 0..20 {
        put(&mut client, &format!("SET large {value}"));
        put(&mut client, &format!("SET small:{n} v"));
    }
    assert_all_fit(&cluster);
    cluster.kill_9(1);
    cluster.restart(1);
    assert_all_fit(&cluster);
}

/// Writes values of 10 kB that start with this letter.
fn fill(client: &mut Client, keys: usize, letter: char) {
    let value = "v".repeat(10_000);
    for first in (0..keys).step_by(50) {
        let pairs: String = (first..first + 50)
            .map(|n| format!(" key:{n} {letter}{value}"))
            .collect();
        put_eventually(client, &format!("MSET{pairs}"));
    }
}

#[test]
#[ignore = "slow"]
fn a_follower_that_is_over_half_full_catches_up_from_a_snapshot() {
    let mut cluster = start(3);
    let (mut client, follower) = (cluster.client(cluster.leader()), cluster.follower());
    fill(&mut client, 11_500, 'a');
    cluster.whole();
    cluster.kill_9(follower);
    fill(&mut client, 5000, 'b');
    put(&mut client, "RAFT SNAPSHOT");
    cluster.restart(follower);
    assert_all_fit(&cluster);
    assert_ne!(cluster.logged(follower, &["dropping the local state"]), [""; 0]);
    cluster.kill_9(follower);
    cluster.restart(follower);
    assert_all_fit(&cluster);
    assert_eq!(cluster.call(follower, "GETRANGE key:4999 0 0"), Reply::text("b"));
    assert_eq!(cluster.call(follower, "DBSIZE"), Reply::Integer(11_500));
}

#[test]
fn overwrites_during_a_snapshot_do_not_fill_the_memory() {
    let cluster = start(1);
    let (mut client, mut operator) = (cluster.client(1), cluster.client(1));
    fill(&mut client, 13_000, 'a');
    operator.send("RAFT SNAPSHOT").unwrap();
    fill(&mut client, 13_000, 'b');
    assert_all_fit(&cluster);
}

#[test]
#[ignore = "slow"]
fn a_cache_stays_within_the_resident_limit() {
    let cluster = start(1);
    let mut client = cluster.client(1);
    put(&mut client, "SET lock me");
    put(&mut client, "CONFIG SET cache-databases 1");
    put(&mut client, "SELECT 1");
    fill(&mut client, 24_000, 'a');
    let size = client.call("DBSIZE").unwrap();
    assert!(matches!(size, Reply::Integer(3000..20_000)), "{size:?}");
    assert_eq!(cluster.call(1, "GET lock"), Reply::text("me"));
    assert_all_fit(&cluster);
}

#[test]
fn a_cache_gives_way_to_a_queue_also_under_a_new_leader() {
    let builder = Cluster::builder(3).steady().set("limits", "max_memory = \"1MB\"");
    let mut cluster = builder.set("limits", "request_timeout = \"60s\"").start();
    let (leader, follower, value) = (cluster.leader(), cluster.follower(), "v".repeat(1000));
    let (mut cache, mut queue) = (cluster.client(follower), cluster.client(follower));
    put_eventually(&mut cache, "CONFIG SET cache-databases \"2 1\"");
    assert_eq!(
        cache.call("CONFIG GET cache-*").unwrap().into_texts(),
        ["cache-databases", "1 2"]
    );
    put(&mut cache, "SELECT 1");
    let sets: Vec<String> = (0..3000).map(|n| format!("SET {n} {value}")).collect();
    cache.send(&sets.join("\n")).unwrap();
    sets.iter()
        .for_each(|_| assert_eq!(cache.receive().unwrap(), Reply::ok()));

    cluster.kill_9(leader);
    cluster.restart(leader);
    cluster.whole();
    let mut push = |jobs: usize| {
        queue
            .call(&format!("RPUSH jobs{}", format!(" {value}").repeat(jobs)))
            .unwrap()
    };
    assert_eq!(push(1100).code(), Some("OOM"));
    assert!(
        matches!(cache.call("DBSIZE").unwrap(), Reply::Integer(800..)),
        "no eviction could have helped"
    );
    assert_eq!([500, 480].map(&mut push), [500, 980].map(Reply::Integer));
    assert_eq!(push(100).code(), Some("OOM"));
    assert!(info_number(&mut cache, "evicted_keys") > 2980);
    put(&mut cache, "SET lock me");
    put(&mut cache, "SET other v");
    assert_eq!(cache.call("GET lock").unwrap(), Reply::text("me"));
    cluster.whole();
}

#[test]
#[ignore = "slow"]
fn a_deletion_is_undone_in_the_container_of_a_node_that_fills_most_of_it() {
    let cluster = start(1);
    let mut client = cluster.client(1);
    fill(&mut client, 14_000, 'a');
    put_eventually(&mut client, "SET lost found");
    let Reply::Integer(revision) = retry(&mut client, "REV lost") else {
        panic!("no revision")
    };
    assert_eq!(retry(&mut client, "DEL lost"), Reply::Integer(1));
    let (data, address) = (cluster.data_folder(1), cluster.client_address(1).to_string());
    for arguments in [
        [
            "backup",
            "--until",
            &revision.to_string(),
            "--data-dir",
            data.to_str().unwrap(),
        ],
        ["import", "--prefix", "lost", "--addr", &address],
    ] {
        let tool = Command::new(raftline());
        let mut tool = cluster.cgroup(1).map(|group| group.wrap(&tool)).unwrap_or(tool);
        tool.args(arguments).arg(cluster.folder().join("before.raftline"));
        let output = tool.env("TMPDIR", env!("CARGO_TARGET_TMPDIR")).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    assert_eq!(retry(&mut client, "GET lost"), Reply::text("found"));
    assert_all_fit(&cluster);
}
