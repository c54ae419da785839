//! Runs unmodified Redis libraries and programs against a cluster.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing)]

mod applications;
mod caching;
mod disk_pause;
mod faults;
mod fleet;
mod matrix;
mod peers;
mod shards;
mod tooling;
mod undo;

use std::time::Duration;

use raftline::kv::FeatureLevel;
use support::client::Reply;
use support::cluster::Cluster;
use support::scripts::{Installation, Script};
use support::tools::require_tool;
use support::wait::{SOON, let_pass, wait_for};

support::isolate_environment!();

/// A cluster at the feature level that scripts and collections need.
fn upgraded(cluster: Cluster) -> Cluster {
    cluster.await_level(FeatureLevel::LATEST.0);
    cluster
}

fn run_on_a_follower(name: &'static str) {
    let Some(installation) = Installation::find() else {
        return;
    };
    let cluster = upgraded(Cluster::builder(3).steady().start());
    installation.start(name, &cluster, &[cluster.follower()]).finish();
    cluster.whole();
}

#[test]
fn python_libraries() {
    run_on_a_follower("libraries.py");
}

#[test]
fn node_libraries() {
    run_on_a_follower("libraries.cjs");
}

#[test]
fn laravel() {
    if require_tool("php") {
        run_on_a_follower("laravel.php");
    }
}

#[test]
fn redis_cli_and_traefik() {
    run_on_a_follower("programs.py");
}

#[test]
fn glide_connects_with_any_one_address_and_fails_with_all() {
    let Some(installation) = Installation::find() else {
        return;
    };
    let cluster = upgraded(Cluster::builder(3).steady().start());
    installation
        .start("glide_addresses.py", &cluster, &cluster.ids())
        .finish();
}

/// Waits until the scripts have incremented each counter a few more times.
fn wait_for_progress(cluster: &Cluster, scripts: &mut [Script], counters: &[&str]) {
    let mut client = cluster.client(cluster.leader());
    for counter in counters {
        let mut first = None;
        wait_for(counter, SOON, || {
            scripts.iter_mut().for_each(Script::assert_runs);
            let Reply::Text(count) = client.call(&format!("GET {counter}")).unwrap() else {
                return None;
            };
            let count: u64 = count.parse().unwrap();
            (count > *first.get_or_insert(count) + 3).then_some(())
        });
    }
}

#[test]
fn sentinel_clients_survive_failovers_without_stale_reads() {
    survive_failovers("sentinel", &["redis-py", "ioredis", "node-redis"]);
}

#[test]
fn cluster_clients_survive_failovers_without_stale_reads() {
    survive_failovers("cluster", &["redis-py", "ioredis", "ioredis5", "node-redis"]);
}

fn survive_failovers(mode: &str, counters: &[&str]) {
    let Some(installation) = Installation::find() else {
        return;
    };
    let mut cluster = upgraded(Cluster::builder(3).steady().in_mode(mode).start());
    let mut scripts =
        ["discovery.py", "discovery.cjs"].map(|name| installation.start(name, &cluster, &cluster.ids()));
    for _ in 0..2 {
        wait_for_progress(&cluster, &mut scripts, counters);
        let leader = cluster.leader();
        cluster.kill_9(leader);
        wait_for_progress(&cluster, &mut scripts, counters);
        cluster.restart(leader);
        cluster.caught_up(leader);
    }
    cluster.make_leader(cluster.follower());
    wait_for_progress(&cluster, &mut scripts, counters);
    scripts.into_iter().for_each(Script::finish);
}

/// Runs scripts through two followers, and kills the leader each time that they have made progress.
fn run_while_leaders_are_killed(names: &[&'static str], counters: &[&str], kills: usize) {
    const VICTIM: u64 = 3;
    let Some(installation) = Installation::find() else {
        return;
    };
    let mut cluster = upgraded(
        Cluster::builder(3)
            .set("limits", "request_timeout = \"20s\"")
            .start(),
    );
    cluster.make_leader(VICTIM);
    let start = |&name: &&'static str| installation.start(name, &cluster, &cluster.ids_without(VICTIM));
    let mut scripts: Vec<Script> = names.iter().map(start).collect();
    for _ in 0..kills {
        cluster.make_leader(VICTIM);
        wait_for_progress(&cluster, &mut scripts, counters);
        cluster.kill_9(VICTIM);
        wait_for_progress(&cluster, &mut scripts, counters);
        cluster.restart(VICTIM);
        cluster.caught_up(VICTIM);
    }
    scripts.into_iter().for_each(Script::finish);
}

#[test]
#[ignore = "slow"]
fn a_redis_py_lock_has_one_holder_while_leaders_are_killed() {
    run_while_leaders_are_killed(&["contention.py"], &["sections"], 20);
}

#[test]
fn queues_on_streams_run_each_job_once_while_leaders_are_killed() {
    if require_tool("php") {
        let scripts = ["bullmq.cjs", "taskiq_streams.py", "messenger.php"];
        run_while_leaders_are_killed(&scripts, &["bullmq", "taskiq-ran", "messenger"], 5);
    }
}

#[test]
fn a_celery_worker_survives_a_rolling_restart() {
    let Some(installation) = Installation::find() else {
        return;
    };
    let mut cluster = upgraded(Cluster::start(3));
    let mut scripts = [installation.start("celery_worker.py", &cluster, &[cluster.follower()])];
    wait_for_progress(&cluster, &mut scripts, &["tasks-ran"]);
    for id in cluster.ids() {
        // Between two tasks, the worker waits in BRPOP.
        let_pass(Duration::from_millis(100));
        assert!(cluster.terminate(id).0.success());
        cluster.restart(id);
        cluster.caught_up(id);
        wait_for_progress(&cluster, &mut scripts, &["tasks-ran"]);
    }
    scripts.into_iter().for_each(Script::finish);
}

#[test]
#[ignore = "slow"]
fn sidekiq_with_redelivery_loses_no_job_while_its_node_is_killed() {
    let Some(installation) = Installation::find().filter(|_| require_tool("sidekiq")) else {
        return;
    };
    let builder = Cluster::builder(3)
        .in_mode("sentinel")
        .set("raft", "election_timeout = \"300ms\"");
    let mut cluster = upgraded(builder.start());
    assert_eq!(cluster.call(1, "CONFIG SET redeliver-keys queue:*"), Reply::ok());
    let mut scripts = [installation.start("sidekiq_jobs.rb", &cluster, &cluster.ids())];
    for _ in 0..20 {
        wait_for_progress(&cluster, &mut scripts, &["sidekiq"]);
        let leader = cluster.leader();
        cluster.kill_9(leader);
        cluster.leader();
        cluster.restart(leader);
        cluster.caught_up(leader);
    }
    scripts.into_iter().for_each(Script::finish);
}
