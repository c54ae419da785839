//! Compatibility with each release, tested against its real binary: stored data, rolling upgrades and rollbacks.
//!
//! `.ci/release-checks` builds the binaries, as `raftline-VERSION`, in the directory that `RAFTLINE_RELEASES` names.
//! Without them, only the tests of [`stored`] data run.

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
use support::membership::{change, wait_for_page};
use support::snapshots::{churn, small_log};
use support::tools::{raftline, skip};
use support::wait::{SOON, wait_until};
use support::workload::{Writers, meanwhile, put, put_eventually};

use self::state::{State, exceed_limit};
use self::workers::{IdleWorkers, Queue};
use crate::history::{back_up_until, wait_for_history};
use crate::local_reads::{read_until, with_leases};
use crate::terminal_client::TerminalClient;

struct Release {
    version: &'static str,
    /// The highest level that it supports.
    level: FeatureLevel,
    /// Part of its error for data of a higher level.
    too_new: &'static str,
}

/// Defines a module of tests for each release. Its attributes go to the tests that run its binary.
macro_rules! releases {
    ($($(#[$speed:meta])? $module:ident: $version:literal, $level:ident, $too_new:literal;)*) => {$(
        mod $module {
            use super::*;

            pub(super) const RELEASE: Release =
                Release { version: $version, level: FeatureLevel::$level, too_new: $too_new };

            #[test]
            fn stored_data_opens_whole() {
                stored::check(&RELEASE);
            }

            #[test]
            fn any_two_of_three_stored_members_serve_all_the_data() {
                members::check(&RELEASE);
            }

            releases!(
                @with_binary [$(#[$speed])?]
                a_data_directory_and_a_backup_open_whole,
                a_rolling_upgrade_loses_nothing_and_then_excludes_the_old_release,
                each_release_catches_up_from_a_snapshot_of_the_other,
                a_pinned_cluster_can_be_rolled_back,
                a_leader_keeps_its_lease_reads_during_an_upgrade,
                an_old_leader_serves_the_commands_on_database_0,
                a_log_rebuilt_during_a_rollback_is_not_mistaken_for_a_truncated_one
            );
        }
    )*};
    (@with_binary $attributes:tt $($test:ident),*) => {
        mod with_binary { $(releases!(@test $attributes $test);)* }
    };
    (@test [$($attributes:tt)*] $test:ident) => {
        #[test]
        $($attributes)*
        fn $test() {
            match super::RELEASE.binary() {
                Some(old) => super::$test(&super::RELEASE, old),
                None => super::skip("needs the released binaries; run .ci/release-checks upgrade"),
            }
        }
    };
}

releases! {
    #[ignore = "slow"] v0_1_0: "0.1.0", BASE, "newer version";
    #[ignore = "slow"] v0_1_1: "0.1.1", V2, "upgrade raftline";
    #[ignore = "slow"] v0_1_2: "0.1.2", V3, "upgrade raftline";
    #[ignore = "slow"] v0_1_3: "0.1.3", V4, "upgrade raftline";
    #[ignore = "slow"] v0_1_4: "0.1.4", V5, "upgrade raftline";
    #[ignore = "slow"] v0_1_5: "0.1.5", V6, "upgrade raftline";
    #[ignore = "slow"] v0_1_6: "0.1.6", V7, "upgrade raftline";
    v0_1_7: "0.1.7", V8, "upgrade raftline";
}

mod with_binary {
    use super::*;
    use crate::access::{assert_excluded_without_secret, with_secret};

    #[test]
    fn members_with_a_secret_upgrade_under_load_and_then_require_it() {
        let Some(old) = v0_1_7::RELEASE.binary() else {
            return skip("needs the released binaries; run .ci/release-checks upgrade");
        };
        let mut cluster = with_secret(&old);
        cluster.await_level(FeatureLevel::V8.0);
        under_load(&mut cluster, &v0_1_7::RELEASE, |cluster, progress| {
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

/// Checks that the cluster stays at the release's level. At level 1, a command of level 2 must fail with this remedy.
fn assert_level_held_back(cluster: &Cluster, id: u64, release: &Release, remedy: &str) {
    if release.level == FeatureLevel::BASE {
        wait_until(remedy, SOON, || match cluster.call(id, "DELPREFIX written:") {
            Reply::Error { message, .. } if message.contains(remedy) => Ok(()),
            Reply::Error { message, .. } => Err(message),
            reply => panic!("DELPREFIX at feature level 1: {reply:?}"),
        });
    }
    wait_for_page(cluster, id, &format!("feature level: {}", release.level));
    let reply = cluster.call(id, "SET \"\" empty");
    assert_eq!(
        reply.code().is_some(),
        release.level < FeatureLevel::V3,
        "the empty key at level {}: {reply:?}",
        release.level
    );
    exceed_limit(cluster, id, "held:", release.level);
}

fn assert_level_rises(cluster: &Cluster) {
    wait_for_page(cluster, 1, &format!("feature level: {}", FeatureLevel::LATEST));
    wait_until("a command of feature level 2", SOON, || {
        put_eventually(&mut cluster.client(1), "MSET doomed:1 a doomed:2 b");
        match cluster.call(1, "DELPREFIX doomed:") {
            Reply::Integer(2) => Ok(()),
            reply => Err(reply),
        }
    });
}

/// Runs `steps` while clients write, then checks that nothing acknowledged was lost. `steps` is given a function that
/// waits until every kind of client has made progress.
fn under_load(cluster: &mut Cluster, release: &Release, steps: impl FnOnce(&mut Cluster, &dyn Fn())) {
    let writers = Writers::new(&cluster.addresses(), 3);
    let terminals = ["nc", "telnet"].map(|program| TerminalClient::new(program, cluster));
    let queues = Queue::all(cluster, release.level);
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

fn a_data_directory_and_a_backup_open_whole(release: &Release, old: PathBuf) {
    let mut cluster = Cluster::builder(1).program(&old).start();
    let in_snapshot = State::write(&cluster, "snapshot", release.level);
    put(&mut cluster.client(1), "RAFT SNAPSHOT");
    let in_log = State::write(&cluster, "log", release.level);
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

fn a_rolling_upgrade_loses_nothing_and_then_excludes_the_old_release(release: &Release, old: PathBuf) {
    let mut cluster = small_log(3).program(&old).start();
    let state = State::write(&cluster, "old", release.level);
    let (dir, copy) = (cluster.data_folder(3), cluster.folder().join("before-upgrade"));
    cluster.whole();
    cluster.terminate(3);
    run(Path::new("cp"), &["-a", dir.to_str().unwrap()], &copy);
    cluster.restart(3);
    cluster.whole();
    under_load(&mut cluster, release, |cluster, progress| {
        for id in [1, 2] {
            replace(cluster, id, &raftline());
            for leader in [id, 3] {
                cluster.make_leader(leader);
                progress();
                change(cluster, id, "RAFT VERIFY");
                assert_level_held_back(cluster, id, release, "upgrade node 3");
            }
        }
        let idle = (release.level >= FeatureLevel::V4).then(|| IdleWorkers::block(cluster, &[1, 2]));
        replace(cluster, 3, &raftline());
        assert_level_rises(cluster);
        idle.into_iter().for_each(|idle| idle.assert_served(cluster));
    });
    state.check(&cluster);

    put_eventually(&mut cluster.client(3), "RAFT SNAPSHOT");
    cluster.terminate(3);
    cluster.restart_as(3, &old);
    // It cannot read its own data any more. With a copy from before the upgrade, its peers reject it.
    assert_eq!(cluster.ended(3).code(), Some(1));
    cluster.told(3, &[release.too_new]);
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

fn each_release_catches_up_from_a_snapshot_of_the_other(release: &Release, old: PathBuf) {
    let mut cluster = small_log(3).program(&old).start();
    cluster.whole();
    replace(&mut cluster, 1, &raftline());
    let state = State::write(&cluster, "mixed", release.level);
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

fn an_old_leader_serves_the_commands_on_database_0(release: &Release, old: PathBuf) {
    let mut cluster = Cluster::builder(3).steady().program(&old).start();
    cluster.whole();
    let (code, said) = crate::backup::tool(&["undo", "--addr", &cluster.client_address(1).to_string()]);
    assert_eq!(
        code == Some(1) && said.contains("a later release than 0.1.3"),
        release.level < FeatureLevel::V5,
        "{said}"
    );
    replace(&mut cluster, 1, &raftline());
    cluster.make_leader(2);

    let mut client = cluster.client(1);
    put(&mut client, "SET a 1");
    assert_eq!(client.call("COPY a b DB 0").unwrap(), Reply::Integer(1));
    if release.level < FeatureLevel::V3 {
        for request in ["SELECT 1", "MOVE a 1"] {
            let reply = format!("{:?}", client.call(request).unwrap());
            assert!(reply.contains("upgrade node 2"), "{reply}");
        }
        assert_eq!(client.call("FLUSHDB").unwrap().code(), Some("ERR"));
    }
    assert_eq!(client.call("FLUSHALL").unwrap(), Reply::ok());
    assert_eq!(client.call("DBSIZE").unwrap(), Reply::Integer(0));
}

fn a_leader_keeps_its_lease_reads_during_an_upgrade(release: &Release, old: PathBuf) {
    let mut cluster = with_leases(3).program(&old).start();
    cluster.whole();
    for id in [1, 2] {
        replace(&mut cluster, id, &raftline());
        cluster.make_leader(id);
        read_until(&cluster, id, "GET key", "local");
    }
    if release.level < FeatureLevel::V7 {
        read_until(&cluster, 1, "GET key", "disabled");
    } else {
        // A follower of either release gets a lease.
        for id in [1, 3] {
            read_until(&cluster, id, "GET key", "local");
        }
    }
    replace(&mut cluster, 3, &raftline());
    for id in cluster.ids() {
        read_until(&cluster, id, "GET key", "local");
    }
}

fn a_pinned_cluster_can_be_rolled_back(release: &Release, old: PathBuf) {
    let mut cluster = small_log(3).program(&old).start();
    cluster.whole();
    let (unpinned, pinned) = (
        "[cluster]\n",
        format!("[cluster]\nmax_feature_level = {}\n", release.level),
    );
    for id in cluster.ids() {
        cluster.reconfigure(id, unpinned, &pinned);
        replace(&mut cluster, id, &raftline());
    }
    assert_level_held_back(&cluster, 1, release, "cluster.max_feature_level");
    let state = State::write(&cluster, "new", release.level);
    put_eventually(&mut cluster.client(1), "RAFT SNAPSHOT");
    let backup = cluster.folder().join("backup");
    back_up(&raftline(), &cluster, &backup);
    assert_both_read_the_same(&old, &backup);
    churn(&cluster, 1, 300, 1000);
    put_eventually(&mut cluster.client(1), "RAFT SNAPSHOT");
    wait_for_history(&cluster, 1);
    under_load(&mut cluster, release, |cluster, progress| {
        assert_level_held_back(cluster, 1, release, "cluster.max_feature_level");
        for id in cluster.ids() {
            cluster.reconfigure(id, &pinned, unpinned);
            replace(cluster, id, &old);
            progress();
        }
    });
    state.check(&cluster);
    // A release without history has dropped segments that this history lacks.
    churn(&cluster, 1, 300, 1000);
    put_eventually(&mut cluster.client(1), "RAFT SNAPSHOT");
    cluster.reconfigure(1, unpinned, &pinned);
    replace(&mut cluster, 1, &raftline());
    let keeps_history = release.level >= FeatureLevel::V3;
    wait_until("a history without a gap", SOON, || {
        match back_up_until(&cluster, 1, "10") {
            (Some(0), _) if keeps_history => Ok(()),
            (Some(1), said) if !keeps_history && said.contains("the earliest point") => Ok(()),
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
fn a_log_rebuilt_during_a_rollback_is_not_mistaken_for_a_truncated_one(_: &Release, old: PathBuf) {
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
