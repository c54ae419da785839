//! Three times the load that a cluster can bear.

use std::process::Command;

use serde_json::Value;
use support::bench::Load;
use support::cluster::Cluster;
use support::tools::raftline;

use crate::{cluster, median};

const CONNECTIONS: &str = "256";
const TIMES: f64 = 3.0;

/// The processors that nodes and load have, by `taskset` of util-linux: three times the load takes three
/// times the processor time, and would take it from the nodes.
const NODES_ON: &str = "0";
const LOAD_ON: &str = "1";

/// The best that a closed loop of 256 connections 16 deep gets from the leader, and then an open loop of three times as
/// much: what is still answered, how soon the rest is refused, and who leads. Latencies count from when a request was
/// due, so they have what waits in the sockets.
pub fn overload() {
    const ROUNDS: usize = 3;
    let cluster = cluster();
    for id in cluster.ids() {
        let pid = cluster.pid(id).to_string();
        let pinned = Command::new("taskset").args(["-acp", NODES_ON, &pid]).output();
        assert!(
            pinned.is_ok_and(|pinned| pinned.status.success()),
            "taskset is needed"
        );
    }
    let leader = cluster.leader();
    let term = cluster.status(leader).unwrap().term;
    println!(
        "writes/s to the leader, {CONNECTIONS} connections, closed loop and then {TIMES} times as much:"
    );
    println!(
        "{:>8} {:>8} {:>8} {:>6} {:>14} {:>14} {:>10}",
        "best", "offered", "done", "ratio", "done p50 ms", "refused p99 ms", "load's CPU"
    );
    let ratios: Vec<f64> = (0..ROUNDS).map(|_| round(&cluster, leader)).collect();
    let status = cluster.status(leader).unwrap();
    assert_eq!(
        (cluster.leader(), status.term),
        (leader, term),
        "the leader changed meanwhile"
    );
    println!(
        "the leader is the same, in the same term; ratio, median: {:.2}",
        median(&ratios)
    );
}

fn round(cluster: &Cluster, leader: u64) -> f64 {
    let best = bench(cluster, leader, "--pipeline 16")["rate"].as_f64().unwrap();
    let offered = (TIMES * best) as u64;
    let outcome = bench(cluster, leader, &format!("--rate {offered}"));
    let number = |path: &str| outcome.pointer(path).and_then(Value::as_f64).unwrap_or(f64::NAN);
    let done = number("/rate");
    println!(
        "{best:>8.0} {offered:>8} {done:>8.0} {:>6.2} {:>14.0} {:>14.0} {:>8.0} %",
        done / best,
        number("/write_latency/p50") / 1e3,
        number("/error_latency/p99") / 1e3,
        number("/cpu_percent"),
    );
    for (code, error) in outcome["errors"].as_object().unwrap() {
        println!("{:>8} {code}, such as: {}", error["count"], error["first"]);
    }
    done / best
}

/// Runs a load on its own CPU against node `id`, and returns the report.
fn bench(cluster: &Cluster, id: u64, arguments: &str) -> Value {
    let mut pinned = Command::new("taskset");
    pinned.args(["-c", LOAD_ON]).arg(raftline());
    let arguments = format!("--connections {CONNECTIONS} --warmup 3s --duration 8s {arguments}");
    Load::start_with(pinned, cluster.client_address(id), &arguments)
        .end()
        .0
}
