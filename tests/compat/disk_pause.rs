//! Job queues with default settings work through a backlog while disks pause for five seconds.
//!
//! Each `backlog_*` program enqueues `JOBS` jobs, and then runs a worker until it is killed. A job takes a moment, and
//! appends its number to the file `DONE`.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::process::Stdio;
use std::time::Duration;

use support::cluster::Cluster;
use support::datasets::{Product, Server};
use support::disk::PausedDisk;
use support::process::KillOnDrop;
use support::scripts::Installation;
use support::tools::require_tool;
use support::wait::{SOON, let_pass, wait_until};
use tempfile::NamedTempFile;

const JOBS: usize = 60;
const PAUSE: Duration = Duration::from_secs(5);

/// Panics if a job or the worker is lost. Returns `None` if the test is skipped.
fn work_through_pause(program: &[&str], server: &str, address: SocketAddr, pids: &[u32]) -> Option<()> {
    let done = NamedTempFile::new().unwrap();
    let mut command = Installation::find()?.command(program[0]);
    command
        .args(&program[1..])
        .env("NODES", address.to_string())
        .env("JOBS", JOBS.to_string())
        .env("DONE", done.path());
    let mut worker = KillOnDrop(command.stdout(Stdio::null()).spawn().unwrap());
    let mut await_jobs = |wanted: usize| {
        wait_until(&format!("{wanted} jobs on {server}"), 2 * SOON, || {
            let count = fs::read_to_string(&done)
                .unwrap()
                .lines()
                .collect::<BTreeSet<_>>()
                .len();
            assert_eq!(
                worker.0.try_wait().unwrap(),
                None,
                "the worker on {server} exited after {count} jobs"
            );
            if count >= wanted { Ok(count) } else { Err(count) }
        })
    };
    await_jobs(JOBS / 10);
    let paused: Vec<PausedDisk> = pids
        .iter()
        .map(|pid| PausedDisk::of(*pid))
        .collect::<Option<_>>()?;
    assert!(
        await_jobs(0) < JOBS,
        "the backlog on {server} ended before the pause"
    );
    let_pass(PAUSE);
    drop(paused);
    await_jobs(JOBS);
    Some(())
}

/// Runs the program on Valkey, on one node, and on the leader and a follower of three.
fn compare(program: &[&str]) -> Option<()> {
    let valkey = Server::start(
        Product::Valkey,
        &["--appendonly", "yes", "--appendfsync", "always"],
    )?;
    work_through_pause(program, "Valkey", valkey.address(), &[valkey.pid()])?;
    let cases = [
        ("one node", 1, true, true),
        ("a leader", 3, true, true),
        ("a follower", 3, false, true),
        ("a leader that pauses alone", 3, true, false),
        ("a follower that pauses alone", 3, false, false),
    ];
    for (server, nodes, leads, pauses_all) in cases {
        let cluster = Cluster::start(nodes).flushed();
        let id = if leads {
            cluster.leader()
        } else {
            cluster.follower()
        };
        let paused = if pauses_all { cluster.ids() } else { vec![id] };
        let pids: Vec<u32> = paused.iter().map(|id| cluster.pid(*id)).collect();
        work_through_pause(program, server, cluster.client_address(id), &pids)?;
    }
    Some(())
}

#[test]
#[ignore = "slow"]
fn bullmq_5() {
    compare(&["backlog_bullmq.cjs", "bullmq5"]);
}

#[test]
#[ignore = "slow"]
fn bullmq_6() {
    compare(&["backlog_bullmq.cjs", "bullmq"]);
}

#[test]
#[ignore = "slow"]
fn sidekiq() {
    if require_tool("sidekiq") {
        compare(&["backlog_sidekiq.rb"]);
    }
}

#[test]
#[ignore = "slow"]
fn celery() {
    compare(&["backlog_celery.py"]);
}

#[test]
#[ignore = "slow"]
fn rq() {
    compare(&["backlog_rq.py"]);
}

#[test]
#[ignore = "slow"]
fn laravel() {
    if require_tool("php") {
        compare(&["backlog_laravel.php"]);
    }
}
