//! Values that are larger than a frame's fragments, a snapshot's chunks and the limits of older feature levels.

use std::fs;

use support::client::Reply;
use support::cluster::Cluster;
use support::wait::{SOON, wait_until};
use support::workload::put;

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
    put(&mut cluster.client(leader), "RAFT SNAPSHOT");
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
