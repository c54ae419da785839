//! The subcommands stay in their cluster when an address leads to another one.

use std::fs;
use std::process::Command;

use support::client::Reply;
use support::cluster::Cluster;
use support::process::KillOnDrop;
use support::tools::raftline;
use support::wait::{SOON, wait_for};

use super::{exit_code, expect, run, spawn, wait_for_output};

const SKIPPED: &str = "it belongs to another cluster";

/// Kills node `id`, and starts a cluster of one node with the same name on its client address.
fn reuse_address(cluster: &mut Cluster, id: u64) -> KillOnDrop {
    cluster.kill_9(id);
    let server = Command::new(raftline())
        .args(["serve", "--data-dir", "foreign"])
        .current_dir(cluster.folder())
        .env_clear()
        .env("RAFTLINE_CLUSTER__NAME", "test")
        .env("RAFTLINE_STORAGE__SEGMENT_SIZE", "1MiB")
        .env("RAFTLINE_LISTEN__CLIENT", cluster.client_address(id).to_string())
        .env("RAFTLINE_LISTEN__PEER", cluster.admin_address(id).to_string())
        .env("RAFTLINE_LOG__LEVEL", "error")
        .spawn();
    let server = KillOnDrop(server.unwrap());
    wait_for("the other cluster", SOON, || {
        (cluster.call(id, "DBSIZE") == Reply::Integer(0)).then_some(())
    });
    server
}

#[test]
fn a_waiter_does_not_take_the_lock_of_another_cluster() {
    let mut cluster = Cluster::start(3).flushed();
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let third = 6 - leader - follower;
    assert_eq!(cluster.call(leader, "SET job held"), Reply::ok());
    let mut waiter = spawn(&cluster, follower, "raftline lock job -- touch ran");
    wait_for_output(&cluster, "waiting", 1);
    let _foreign = reuse_address(&mut cluster, leader);
    cluster.kill_9(follower);
    let skipped = format!("skipping {}: {SKIPPED}", cluster.client_address(leader));
    wait_for_output(&cluster, &skipped, 1);
    cluster.restart(follower);
    cluster.leader_among(&[follower, third]);
    assert!(!cluster.folder().join("ran").exists());
    assert_eq!(run(&cluster, third, "raftline cli DEL job").1, "1");
    assert_eq!(exit_code(&mut waiter), Some(0));
    assert!(cluster.folder().join("ran").exists());
}

#[test]
fn streams_and_load_stay_out_of_another_cluster() {
    let mut cluster = Cluster::start(3).flushed();
    let (own, other) = (cluster.leader(), cluster.follower());
    let third = 6 - own - other;
    let [a, b, c] = [own, other, third].map(|id| cluster.client_address(id));
    let tools = [
        "cli FEED PREFIX after FROM 1",
        "cli SUBSCRIBE news",
        "bench --rate 50 -c 9 --duration 1m",
    ]
    .map(|tool| {
        spawn(
            &cluster,
            own,
            &format!("env RAFTLINE_ADDR={a},{b},{c} raftline {tool}"),
        )
    });
    wait_for_output(&cluster, "news", 1);
    wait_for("the feed and the load", SOON, || {
        let info = run(&cluster, own, "raftline cli INFO").1;
        (info.contains("change_feeds:1") && info.contains("db0:keys=")).then_some(())
    });
    // Otherwise the load would find the address unused, and settle on the other nodes.
    let bench = tools[2].0.id();
    expect(&cluster, &format!("kill -STOP {bench}"), 0, &[]);
    let _foreign = reuse_address(&mut cluster, other);
    cluster.kill_9(own);
    expect(&cluster, &format!("kill -CONT {bench}"), 0, &[]);
    wait_for_output(&cluster, &format!("skipping {b}: {SKIPPED}"), 3);
    cluster.restart(own);
    assert_eq!(run(&cluster, third, "raftline cli SET after resumed").1, "OK");
    wait_for_output(&cluster, "resumed", 1);
    assert_eq!(cluster.call(other, "DBSIZE"), Reply::Integer(0));
}

#[test]
fn a_node_without_a_quorum_is_not_replaced_by_another_cluster() {
    let timeout = "request_timeout = \"1s\"";
    let mut cluster = Cluster::builder(2).set("limits", timeout).start().flushed();
    let _foreign = reuse_address(&mut cluster, 2);
    let both = format!(
        "--addr {},{}",
        cluster.client_address(1),
        cluster.client_address(2)
    );
    for tool in [
        format!("backup {both} saved"),
        format!("cli {both} --timeout 3s SET k v"),
        format!("bench {both} --warmup 0s --duration 100ms"),
        format!("status {both}"),
    ] {
        expect(&cluster, &format!("raftline {tool}"), 1, &[SKIPPED]);
    }
    assert!(!fs::exists(cluster.folder().join("saved")).unwrap());
    assert_eq!(cluster.call(2, "DBSIZE"), Reply::Integer(0));
}
