//! Values that are larger than a frame's fragments, a snapshot's chunks and the limits of older feature levels.

use std::fs;

use raftline::kv::FeatureLevel;
use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::membership::wait_for_page;
use support::wait::{SOON, wait_until};
use support::workload::{put, put_eventually};

use crate::backup::tool;

const LEN: usize = 5 << 20;

/// Compares without printing megabytes.
#[track_caller]
fn assert_reads(cluster: &Cluster, id: u64, request: &str, expected: &str) {
    let reply = cluster.call(id, request);
    assert!(
        reply == Reply::text(expected),
        "{request}: {:.200}",
        format!("{reply:?}")
    );
}

#[test]
fn large_values_survive_forwarding_a_snapshot_a_restart_and_an_export() {
    let builder = Cluster::builder(3)
        .steady()
        .set("limits", "request_timeout = \"30s\"");
    let mut cluster = builder.start();
    let (leader, follower) = (cluster.leader(), cluster.follower());
    wait_until("the highest feature level", SOON, || {
        match cluster.call(follower, "SET \"\" empty") {
            reply if reply == Reply::ok() => Ok(()),
            reply => Err(reply),
        }
    });
    let value = "0123456789abcdef".repeat(LEN / 16);
    let mut client = cluster.client(follower);
    put(&mut client, &format!("SET string {value}"));
    let script =
        "redis.call('HSET', 'hash', 'f', redis.call('GET', 'string')) return redis.call('HGET', 'hash', 'f')";
    assert_reads(&cluster, follower, &format!("EVAL \"{script}\" 0"), &value);
    assert_eq!(
        client.call("APPEND string !").unwrap(),
        Reply::Integer(LEN as i64 + 1)
    );
    assert_reads(&cluster, follower, "GETRANGE string -3 -1", "ef!");
    assert_reads(&cluster, follower, "GETRANGE string 0 -2", &value);
    assert_reads(&cluster, follower, "GET string", &format!("{value}!"));
    put_eventually(&mut cluster.client(leader), "RAFT SNAPSHOT");
    cluster.kill_9(leader);
    cluster.restart(leader);
    cluster.whole();

    let (file, address) = (
        cluster.folder().join("keys"),
        cluster.client_address(follower).to_string(),
    );
    let transfer = |name| {
        let (code, said) = tool(&[name, "--addr", &address, file.to_str().unwrap()]);
        assert!(code == Some(0) && said.contains("3 keys"), "{said}");
    };
    transfer("export");
    assert!(fs::metadata(&file).unwrap().len() > 2 * LEN as u64);
    put(&mut cluster.client(follower), "FLUSHALL");
    transfer("import");
    assert_reads(&cluster, leader, "GET string", &format!("{value}!"));
    assert_reads(&cluster, leader, "HGET hash f", &value);
    assert_reads(&cluster, leader, "GET \"\"", "empty");
}

#[test]
fn reads_of_very_many_keys_work_up_to_the_limit_on_replies() {
    let cluster = Cluster::start(1).flushed();
    let mut client = cluster.client(1);
    assert_eq!(
        client.call(&format!("MSET a 1 b {}", "x".repeat(4000))).unwrap(),
        Reply::ok()
    );
    let mut call =
        |command: &str, key: &str| client.call(&format!("{command}{}", key.repeat(140_000))).unwrap();
    assert_eq!(call("EXISTS absent", " a"), Reply::Integer(140_000));
    assert_eq!(call("MGET", " a"), Reply::List(vec![Reply::text("1"); 140_000]));
    assert_eq!(call("MGET", " b").code(), Some("ERR"));
    assert_eq!(call("WATCH", " a"), Reply::ok());
    assert_eq!(call("WATCH", " a b").code(), Some("ERR"));
}

/// Runs requests that are separated by semicolons, with `key` in place of `@`. Returns the last reply.
fn with_key(client: &mut Client, key: &str, requests: &str) -> Reply {
    let replies = requests
        .split("; ")
        .map(|request| client.call(&request.replace('@', key)).unwrap());
    Vec::from_iter(replies).pop().unwrap()
}

fn start_with_long_keys(nodes: u64) -> Cluster {
    let cluster = Cluster::builder(nodes)
        .steady()
        .set("limits", "request_timeout = \"30s\"")
        .start();
    for id in cluster.ids() {
        wait_for_page(&cluster, id, &format!("feature level: {}", FeatureLevel::LATEST));
    }
    cluster
}

#[test]
fn the_longest_keys_reach_waiters_subscribers_scans_snapshots_and_files() {
    let (mut cluster, stem) = (start_with_long_keys(3), "k".repeat((64 << 10) - 1));
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let [mut client, mut waiter, mut subscriber, mut feed] = [follower; 4].map(|id| cluster.client(id));
    let mut call = |requests: &str| with_key(&mut client, &stem, requests);
    let names = |reply: Reply| format!("{reply:?}").matches(&stem).count();
    call("CONFIG SET notify-keyspace-events KA");
    subscriber
        .call(&format!("SUBSCRIBE __keyspace@0__:{stem}l"))
        .unwrap();
    assert_eq!(with_key(&mut feed, &stem, "FEED PREFIX @l").code(), None);
    waiter.send(&format!("BLPOP {stem}absent {stem}l 0")).unwrap();
    assert_eq!(call("WATCH @l; MULTI; RPUSH @l a b; SET @s v; EXEC").code(), None);
    for receiver in [&mut waiter, &mut subscriber, &mut feed] {
        assert_eq!(names(receiver.receive().unwrap()), 1);
    }
    assert_eq!(
        call("EVAL \"redis.call('XADD', KEYS[1], 1, 'f', 'v')\" 1 @x").code(),
        None
    );
    for listing in [
        "KEYS @*",
        "SCAN 0 MATCH @*",
        "MULTI; KEYS @*; EXEC",
        "MULTI; SCAN 0 MATCH @*; EXEC",
    ] {
        assert_eq!(names(call(listing)), 3, "{listing}");
    }
    let (file, address) = (
        cluster.folder().join("keys"),
        cluster.client_address(follower).to_string(),
    );
    for save in [&["export"][..], &["export", "--format", "rdb"], &["backup"]] {
        let transfer = |command: &[&str]| {
            let (code, said) = tool(&[command, &["--addr", &address, file.to_str().unwrap()]].concat());
            assert!(code == Some(0) && said.contains("3 keys"), "{command:?}: {said}");
        };
        transfer(save);
        assert_eq!(call("DELPREFIX @"), Reply::Integer(3));
        transfer(&["import"]);
    }
    put_eventually(&mut cluster.client(leader), "RAFT SNAPSHOT");
    cluster.kill_9(leader);
    cluster.restart(leader);
    assert_eq!(cluster.whole().keys, 3);
    assert_reads(&cluster, leader, &format!("LPOP {stem}l"), "b");
}

#[test]
fn a_key_over_the_limit_is_absent_in_transactions_and_scripts() {
    let (cluster, key) = (start_with_long_keys(1), "k".repeat((64 << 10) + 1));
    let mut client = cluster.client(1);
    let mut call = |requests: &str| with_key(&mut client, &key, requests);
    let script = "EVAL \"return redis.call('DEL', 'a', KEYS[1])\" 1 @";
    for delete in ["DEL a @", script] {
        assert_eq!(call(&format!("SET a 1; {delete}")), Reply::Integer(1));
        let rejected = call(&format!("SET a 1; MULTI; {delete}; SET @ v; EXEC"));
        assert!(
            format!("{rejected:?}").contains("a key can have at most"),
            "{rejected:?}"
        );
        let replies = call(&format!("WATCH @; MULTI; EXISTS a @; {delete}; EXEC"));
        assert_eq!(replies, Reply::List(vec![Reply::Integer(1); 2]));
    }
}

#[test]
fn a_slow_match_continues_across_the_chunks_of_a_scan() {
    let (cluster, stem) = (start_with_long_keys(1), "k".repeat(60_000));
    let requests = "MSET @a 1 @b 1 @ka 1 z 1; KEYS *kkkkkkkkkkkka";
    let keys = with_key(&mut cluster.client(1), &stem, requests).into_texts();
    assert!(keys == [format!("{stem}a"), format!("{stem}ka")]);
}
