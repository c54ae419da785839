//! Compatibility: the stored data of every release, and upgrades and rollbacks with the binary of the previous one.
//!
//! `.ci/release-checks` builds that binary, as `raftline-VERSION`, in the directory that `RAFTLINE_RELEASES` names.
//! Without it, only the tests of [`stored`] data run.

mod members;
mod scenes;
mod state;
mod stored;
mod volume;
mod workers;

use std::path::{Path, PathBuf};
use std::process::Command;

use raftline::kv::FeatureLevel;
use serde_json::Value;
use support::client::Reply;
use support::cluster::Cluster;
use support::membership::{assert_not_ready, change, wait_for_page};
use support::snapshots::{churn, small_log};
use support::tools::{raftline, skip};
use support::wait::{SOON, wait_until};
use support::workload::{Writers, meanwhile, put, put_eventually};

use self::state::State;
use self::workers::{IdleWorkers, Queue};
use crate::access::{assert_excluded_without_secret, with_secret};
use crate::backup::tool;
use crate::history::{back_up_until, wait_for_history};
use crate::local_reads::{read_until, with_leases};
use crate::pubsub::subscribe;
use crate::terminal_client::TerminalClient;

struct Release {
    version: &'static str,
    /// The highest level that it supports.
    level: FeatureLevel,
}

/// Defines a module of tests for the stored data of each release.
macro_rules! releases {
    ($($module:ident: $version:literal, $level:ident;)*) => {$(
        mod $module {
            use super::*;

            pub(super) const RELEASE: Release = Release { version: $version, level: FeatureLevel::$level };

            #[test]
            fn stored_data_opens_whole() {
                stored::check(&RELEASE);
            }

            #[test]
            fn any_two_of_three_stored_members_serve_all_the_data() {
                members::check(&RELEASE);
            }
        }
    )*};
}

releases! {
    v0_1_0: "0.1.0", BASE;
    v0_1_1: "0.1.1", V2;
    v0_1_2: "0.1.2", V3;
    v0_1_3: "0.1.3", V4;
    v0_1_4: "0.1.4", V5;
    v0_1_5: "0.1.5", V6;
    v0_1_6: "0.1.6", V7;
    v0_1_7: "0.1.7", V8;
}

/// The only release that this one runs beside.
const PREVIOUS: Release = v0_1_7::RELEASE;

/// `.ci/run quick` builds no released binary, and skips this module by its name.
mod with_binary {
    macro_rules! tests {
        ($($test:ident),*) => {$(
            #[test]
            fn $test() {
                match super::PREVIOUS.binary() {
                    Some(old) => super::$test(old),
                    None => super::skip("needs the released binary; run .ci/release-checks upgrade"),
                }
            }
        )*};
    }

    tests!(
        a_data_directory_and_a_backup_open_whole,
        a_rolling_upgrade_loses_nothing_and_then_excludes_the_old_release,
        members_with_a_secret_upgrade_under_load_and_then_require_it,
        each_release_catches_up_from_a_snapshot_of_the_other,
        a_pinned_cluster_can_be_rolled_back,
        a_leader_keeps_its_lease_reads_during_an_upgrade,
        a_log_rebuilt_during_a_rollback_is_not_mistaken_for_a_truncated_one,
        a_node_serves_nobody_below_the_floor_and_raises_the_level_when_it_leads,
        both_releases_found_a_cluster_under_either_leader,
        an_upgraded_node_asks_for_the_mode_and_stays_ready,
        a_rolling_upgrade_under_load_passes_in_the_other_modes
    );
}

fn members_with_a_secret_upgrade_under_load_and_then_require_it(old: PathBuf) {
    let mut cluster = with_secret(&old);
    cluster.await_level(PREVIOUS.level.0);
    under_load(&mut cluster, |cluster, progress| {
        for id in cluster.ids() {
            replace(cluster, id, &raftline());
            cluster.make_leader(id);
            progress();
        }
        cluster.told(1, &["admits earlier releases"]);
        assert_level_rises(cluster);
    });
    assert_excluded_without_secret(&mut cluster);
}

fn an_upgraded_node_asks_for_the_mode_and_stays_ready(old: PathBuf) {
    let mut cluster = Cluster::builder(3).program(&old).set("redis", "# unset").start();
    cluster.whole();
    replace(&mut cluster, 1, &raftline());
    wait_for_page(&cluster, 1, "PROBLEM: redis.mode is not set here");
    assert!(!cluster.page(1).contains("not ready"));
    // The leader of 0.1.7 does not count for its followers, and its members cannot kill for others.
    cluster.make_leader(2);
    let _subscribers = [1, 2, 3].map(|id| subscribe(cluster.client(id), "SUBSCRIBE news"));
    assert_eq!(cluster.call(1, "PUBLISH news 1"), Reply::Integer(3));
    assert_eq!(
        cluster.call(1, "CLIENT KILL TYPE pubsub").code(),
        Some("UNKNOWNRESULT")
    );
    cluster.reconfigure(1, "# unset", "mode = 'standalone'");
    replace(&mut cluster, 1, &raftline());
    wait_for_page(&cluster, 1, "WARNING: redis.mode differs");
    wait_for_page(&cluster, 1, "all is well");
}

fn a_rolling_upgrade_under_load_passes_in_the_other_modes(old: PathBuf) {
    for mode in ["sentinel", "cluster"] {
        let mut cluster = Cluster::builder(3).program(&old).in_mode(mode).start();
        cluster.whole();
        under_load(&mut cluster, |cluster, progress| {
            for id in cluster.ids() {
                replace(cluster, id, &raftline());
                wait_for_page(cluster, id, "all is well");
                progress();
            }
            assert_level_rises(cluster);
        });
    }
}

impl Release {
    fn binary(&self) -> Option<PathBuf> {
        let directory = PathBuf::from(std::env::var_os("RAFTLINE_RELEASES")?);
        Some(directory.join(format!("raftline-{}", self.version)))
    }
}

/// Runs a subcommand that must succeed, with `path` as its last argument. Returns its output.
fn run(program: &Path, arguments: &[&str], path: &Path) -> Vec<u8> {
    let output = Command::new(program).args(arguments).arg(path).output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    output.stdout
}

fn inspect(program: &Path, path: &Path) -> Value {
    serde_json::from_slice(&run(program, &["inspect", "--json"], path)).unwrap()
}

/// Checks that this build finds in `path` all that a release reported.
fn assert_reads_as(path: &Path, before: &Value) {
    let after = inspect(&raftline(), path);
    let fields = before.as_object().unwrap().iter();
    for (field, value) in fields.filter(|(field, _)| *field != "notes") {
        assert_eq!(&after[field], value, "{field} of {}", path.display());
    }
}

fn assert_both_read_the_same(old: &Path, path: &Path) {
    assert_reads_as(path, &inspect(old, path));
}

fn back_up(program: &Path, cluster: &Cluster, file: &Path) {
    run(
        program,
        &["backup", "--addr", &cluster.client_address(1).to_string()],
        file,
    );
}

/// Replaces the data of node 1, which has exited.
fn restore(program: &Path, cluster: &mut Cluster, file: &Path) {
    cluster.wipe(1);
    run(
        program,
        &["restore", file.to_str().unwrap(), "--data-dir"],
        &cluster.data_folder(1),
    );
}

fn replace(cluster: &mut Cluster, id: u64, program: &Path) {
    assert!(cluster.terminate(id).0.success());
    cluster.restart_as(id, program);
    cluster.caught_up(id);
}

fn assert_level_held_back(cluster: &Cluster, id: u64) {
    wait_for_page(cluster, id, &format!("feature level: {}", PREVIOUS.level));
}

fn assert_level_rises(cluster: &Cluster) {
    wait_for_page(cluster, 1, &format!("feature level: {}", FeatureLevel::LATEST));
}

/// Runs `steps` while clients write, then checks that nothing acknowledged was lost. `steps` is given a function that
/// waits until every kind of client has made progress.
fn under_load(cluster: &mut Cluster, steps: impl FnOnce(&mut Cluster, &dyn Fn())) {
    let writers = Writers::new(&cluster.addresses(), 3);
    let terminals = ["nc", "telnet"].map(|program| TerminalClient::new(program, cluster));
    let queues = Queue::all(cluster);
    let progress = || {
        queues.iter().for_each(Queue::wait_for_more);
        writers.wait_for_more(50);
        terminals.iter().for_each(|terminal| terminal.wait_for_more(10));
    };
    let work = |n: usize| match n {
        0..2 => terminals[n].work(),
        2..5 => writers.write(n - 2),
        _ if n.is_multiple_of(2) => queues[(n - 5) / 2].produce(),
        _ => queues[(n - 5) / 2].consume(),
    };
    meanwhile(5 + 2 * queues.len(), work, || {
        progress();
        steps(cluster, &progress);
        progress();
    });
    cluster.whole();
    writers.assert_all_there(cluster, 1);
    queues.iter().for_each(|queue| queue.assert_all_there(cluster));
    terminals
        .iter()
        .for_each(|terminal| terminal.assert_all_there(cluster, 1));
    for id in cluster.ids() {
        assert_eq!(cluster.logged(id, &["differs"]), [""; 0]);
        assert_eq!(cluster.logged(id, &["diverged"]), [""; 0]);
    }
}

fn a_data_directory_and_a_backup_open_whole(old: PathBuf) {
    let mut cluster = Cluster::builder(1).program(&old).start();
    let in_snapshot = State::write(&cluster, "snapshot");
    put(&mut cluster.client(1), "RAFT SNAPSHOT");
    let in_log = State::write(&cluster, "log");
    let (dir, backup) = (cluster.data_folder(1), cluster.folder().join("backup"));
    back_up(&old, &cluster, &backup);
    cluster.kill_9(1);
    assert_both_read_the_same(&old, &dir);
    assert_both_read_the_same(&old, &backup);
    for restored_by in [None, Some(raftline()), Some(old)] {
        if let Some(program) = restored_by {
            restore(&program, &mut cluster, &backup);
        }
        cluster.restart_as(1, &raftline());
        assert_level_rises(&cluster);
        in_snapshot.check(&cluster);
        in_log.check(&cluster);
        cluster.kill_9(1);
    }
}

fn a_rolling_upgrade_loses_nothing_and_then_excludes_the_old_release(old: PathBuf) {
    let mut cluster = small_log(3).program(&old).start();
    let state = State::write(&cluster, "old");
    let (dir, copy) = (cluster.data_folder(3), cluster.folder().join("before-upgrade"));
    cluster.whole();
    cluster.terminate(3);
    run(Path::new("cp"), &["-a", dir.to_str().unwrap()], &copy);
    cluster.restart(3);
    cluster.whole();
    under_load(&mut cluster, |cluster, progress| {
        for id in [1, 2] {
            replace(cluster, id, &raftline());
            for leader in [id, 3] {
                cluster.make_leader(leader);
                progress();
                change(cluster, id, "RAFT VERIFY");
                assert_level_held_back(cluster, id);
            }
        }
        let idle = IdleWorkers::block(cluster, &[1, 2]);
        replace(cluster, 3, &raftline());
        assert_level_rises(cluster);
        idle.assert_served(cluster);
    });
    state.check(&cluster);

    put_eventually(&mut cluster.client(3), "RAFT SNAPSHOT");
    cluster.terminate(3);
    cluster.restart_as(3, &old);
    // It cannot read its own data any more. With a copy from before the upgrade, its peers reject it.
    assert_eq!(cluster.ended(3).code(), Some(1));
    cluster.told(3, &["upgrade raftline"]);
    cluster.wipe(3);
    std::fs::rename(copy, dir).unwrap();
    cluster.restart(3);
    for id in [1, 3] {
        cluster.told(
            id,
            &[
                &format!("feature level {}", FeatureLevel::LATEST),
                "upgrade node 3",
            ],
        );
    }
    put(&mut cluster.client(1), "SET still available");
    assert_eq!(cluster.answering(3).leader, None);
}

fn each_release_catches_up_from_a_snapshot_of_the_other(old: PathBuf) {
    let mut cluster = small_log(3).program(&old).start();
    cluster.whole();
    replace(&mut cluster, 1, &raftline());
    let state = State::write(&cluster, "mixed");
    for (leader, follower) in [(1, 2), (2, 1)] {
        cluster.make_leader(leader);
        let last = cluster.whole().last_index;
        cluster.terminate(follower);
        wait_until("a log that the follower cannot catch up from", SOON, || {
            churn(&cluster, leader, 100, 1000);
            let status = cluster.answering(leader);
            if status.first_index > last + 100 {
                Ok(())
            } else {
                Err(status.first_index)
            }
        });
        cluster.restart(follower);
        cluster.told(follower, &["snapshot installed"]);
        cluster.whole();
    }
    state.check(&cluster);
}

fn a_leader_keeps_its_lease_reads_during_an_upgrade(old: PathBuf) {
    let mut cluster = with_leases(3).program(&old).start();
    cluster.whole();
    for id in [1, 2] {
        replace(&mut cluster, id, &raftline());
        cluster.make_leader(id);
        read_until(&cluster, id, "GET key", "local");
    }
    // A follower of either release gets a lease.
    for id in [1, 3] {
        read_until(&cluster, id, "GET key", "local");
    }
    replace(&mut cluster, 3, &raftline());
    for id in cluster.ids() {
        read_until(&cluster, id, "GET key", "local");
    }
}

fn a_pinned_cluster_can_be_rolled_back(old: PathBuf) {
    let mut cluster = small_log(3).program(&old).start();
    cluster.whole();
    let (unpinned, pinned) = (
        "[cluster]\n",
        format!("[cluster]\nmax_feature_level = {}\n", PREVIOUS.level),
    );
    for id in cluster.ids() {
        cluster.reconfigure(id, unpinned, &pinned);
        replace(&mut cluster, id, &raftline());
    }
    assert_level_held_back(&cluster, 1);
    let state = State::write(&cluster, "new");
    put_eventually(&mut cluster.client(1), "RAFT SNAPSHOT");
    let backup = cluster.folder().join("backup");
    back_up(&raftline(), &cluster, &backup);
    assert_both_read_the_same(&old, &backup);
    churn(&cluster, 1, 300, 1000);
    put_eventually(&mut cluster.client(1), "RAFT SNAPSHOT");
    wait_for_history(&cluster, 1);
    under_load(&mut cluster, |cluster, progress| {
        assert_level_held_back(cluster, 1);
        for id in cluster.ids() {
            cluster.reconfigure(id, &pinned, unpinned);
            replace(cluster, id, &old);
            progress();
        }
    });
    state.check(&cluster);
    churn(&cluster, 1, 300, 1000);
    put_eventually(&mut cluster.client(1), "RAFT SNAPSHOT");
    cluster.reconfigure(1, unpinned, &pinned);
    replace(&mut cluster, 1, &raftline());
    wait_until("a history without a gap", SOON, || {
        match back_up_until(&cluster, 1, "10") {
            (Some(0), _) => Ok(()),
            other => Err(other),
        }
    });
    assert!(
        cluster
            .ids()
            .iter()
            .all(|id| !cluster.data_folder(*id).join("damaged").exists())
    );
}

/// A rebuild restarts the batch numbers that the end mark refers to.
fn a_log_rebuilt_during_a_rollback_is_not_mistaken_for_a_truncated_one(old: PathBuf) {
    let mut cluster = Cluster::builder(3).program(&old).start();
    cluster.whole();
    replace(&mut cluster, 1, &raftline());
    (0..100).for_each(|n| put_eventually(&mut cluster.client(1), &format!("SET n {n}")));
    replace(&mut cluster, 1, &old);
    cluster.make_leader(2);
    change(&cluster, 1, "RAFT REBUILD");
    cluster.ended(1);
    cluster.restart(1);
    cluster.whole();
    cluster.terminate(1);
    assert_both_read_the_same(&old, &cluster.data_folder(1));
}

fn a_node_serves_nobody_below_the_floor_and_raises_the_level_when_it_leads(old: PathBuf) {
    let pin = "max_feature_level = 3";
    let mut cluster = Cluster::builder(3)
        .steady()
        .set("cluster", pin)
        .program(&old)
        .start();
    cluster.await_level(3);
    put(&mut cluster.client(1), "MSET a 1 b 2");
    put(&mut cluster.client(1), "FLUSHALL");
    put(&mut cluster.client(1), "SET c 3");
    cluster.make_leader(2);
    cluster.reconfigure(1, pin, "");
    replace(&mut cluster, 1, &raftline());

    assert_not_ready(&cluster, 1, "run RAFT TRANSFER 1");
    let mut clients = ["SET d 4", "GET c", "BLPOP jobs 1"].map(|request| {
        let mut client = cluster.client(1);
        client.send(request).unwrap();
        client
    });
    for client in &mut clients {
        let reply = client.receive().unwrap();
        assert!(format!("{reply:?}").contains("feature level"), "{reply:?}");
    }
    let (address, file) = (
        cluster.client_address(1).to_string(),
        cluster.folder().join("stale"),
    );
    run(&raftline(), &["backup", "--stale", "--addr", &address], &file);
    assert_eq!(inspect(&old, &file)["keys"], 1);
    assert_eq!(cluster.call(3, "GET d"), Reply::Nothing);

    assert_eq!(cluster.call(1, "RAFT TRANSFER 1"), Reply::ok());
    put(&mut cluster.client(1), "SET d 4");
    cluster.await_level(FeatureLevel::FLOOR.0);
    let (code, said) = tool(&["undo", "last", "--yes", "--addr", &address]);
    assert_eq!(code, Some(0), "{said}");
    assert_eq!(cluster.call(3, "MGET a b c d").into_texts(), ["1", "2", "3", "4"]);
    cluster.whole();
}

fn both_releases_found_a_cluster_under_either_leader(old: PathBuf) {
    let mut cluster = Cluster::builder(3).program(&old).start();
    // A node with so long a timeout does not campaign first.
    let (usual, patient) = ("[cluster]\n", "[raft]\nelection_timeout = \"20s\"\n[cluster]\n");
    for (leader, follower) in [(1, 2), (2, 1)] {
        for id in cluster.ids() {
            cluster.kill_9(id);
            cluster.wipe(id);
        }
        cluster.reconfigure(follower, usual, patient);
        cluster.restart_as(1, &raftline());
        cluster.restart(2);
        assert_eq!(cluster.leader(), leader);
        cluster.restart(3);
        cluster.await_level(PREVIOUS.level.0);
        for id in cluster.ids() {
            assert_eq!(
                cluster.call(id, &format!("HSET members {id} up")),
                Reply::Integer(1)
            );
        }
        assert_eq!(cluster.call(1, "HLEN members"), Reply::Integer(3));
        cluster.reconfigure(follower, patient, usual);
    }
}
