//! Compatibility with release 0.1.0, tested against its real binary: stored data, rolling upgrades and rollbacks.
//!
//! `.ci/release-checks` builds that binary and names it in `RAFTLINE_OLD_BINARY`. Without it these tests are skipped.

mod state;

use std::path::{Path, PathBuf};
use std::process::Command;

use support::client::Reply;
use support::cluster::Cluster;
use support::tools::{raftline, skip};
use support::wait::{SOON, wait_until};
use support::workload::{Writers, meanwhile, put};

use self::state::State;
use crate::membership::change;
use crate::snapshots::{churn, small_log};
use crate::terminal_client::TerminalClient;

const UNPINNED: &str = "[cluster]\n";
const PINNED: &str = "[cluster]\nmax_feature_level = 1\n";

fn old_binary() -> Option<PathBuf> {
    let path = std::env::var_os("RAFTLINE_OLD_BINARY");
    if path.is_none() {
        skip("needs the 0.1.0 binary; run .ci/release-checks");
    }
    path.map(PathBuf::from)
}

/// Runs a subcommand that must succeed, with `path` as its last argument. Returns its output.
fn run(program: &Path, arguments: &[&str], path: &Path) -> Vec<u8> {
    let output = Command::new(program).args(arguments).arg(path).output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    output.stdout
}

fn assert_both_read_the_same(old: &Path, path: &Path) {
    let [before, after]: [serde_json::Value; 2] = [old, &raftline()]
        .map(|program| serde_json::from_slice(&run(program, &["inspect", "--json"], path)).unwrap());
    for (field, value) in before
        .as_object()
        .unwrap()
        .iter()
        .filter(|(field, _)| *field != "notes")
    {
        assert_eq!(&after[field], value, "{field}");
    }
}

fn replace(cluster: &mut Cluster, id: u64, program: &Path) {
    assert!(cluster.terminate(id).0.success());
    cluster.restart_as(id, program);
    cluster.caught_up(id);
}

/// Waits until a command of feature level 2 fails with this remedy. It must never succeed meanwhile.
fn assert_level_held_back(cluster: &Cluster, id: u64, remedy: &str) {
    wait_until(remedy, SOON, || match cluster.call(id, "DELPREFIX written:") {
        Reply::Error { message, .. } if message.contains(remedy) => Ok(()),
        Reply::Error { message, .. } => Err(message),
        reply => panic!("DELPREFIX at feature level 1: {reply:?}"),
    });
}

fn assert_level_rises(cluster: &Cluster) {
    wait_until("feature level 2", SOON, || {
        put(&mut cluster.client(1), "MSET doomed:1 a doomed:2 b");
        match cluster.call(1, "DELPREFIX doomed:") {
            Reply::Integer(2) => Ok(()),
            reply => Err(reply),
        }
    });
}

/// Runs `steps` while clients write, then checks that nothing acknowledged was lost. `steps` is given a function that
/// waits until every kind of client has made progress.
fn under_load(cluster: &mut Cluster, steps: impl FnOnce(&mut Cluster, &dyn Fn())) {
    let writers = Writers::new(&cluster.addresses(), 3);
    let terminals = ["nc", "telnet"].map(|program| TerminalClient::new(program, cluster));
    let progress = || {
        writers.wait_for_more(50);
        terminals.iter().for_each(|terminal| terminal.wait_for_more(10));
    };
    let work = |n: usize| match terminals.get(n) {
        Some(terminal) => terminal.work(),
        None => writers.write(n - terminals.len()),
    };
    meanwhile(5, work, || {
        progress();
        steps(cluster, &progress);
        progress();
    });
    cluster.whole();
    writers.assert_all_there(cluster, 1);
    terminals
        .iter()
        .for_each(|terminal| terminal.assert_all_there(cluster, 1));
    for id in cluster.ids() {
        assert_eq!(cluster.logged(id, &["differs"]), [""; 0]);
        assert_eq!(cluster.logged(id, &["diverged"]), [""; 0]);
    }
}

#[test]
fn a_data_directory_and_a_backup_open_whole() {
    let Some(old) = old_binary() else { return };
    let mut cluster = Cluster::builder(1).program(&old).start();
    let in_snapshot = State::write(&cluster, "snapshot");
    put(&mut cluster.client(1), "RAFT SNAPSHOT");
    let in_log = State::write(&cluster, "log");
    let (dir, backup) = (cluster.data_folder(1), cluster.folder().join("backup"));
    run(
        &old,
        &["backup", "--addr", &cluster.client_address(1).to_string()],
        &backup,
    );
    cluster.kill_9(1);
    assert_both_read_the_same(&old, &dir);
    assert_both_read_the_same(&old, &backup);
    for restored_by in [None, Some(raftline()), Some(old)] {
        if let Some(program) = restored_by {
            cluster.wipe(1);
            run(
                &program,
                &["restore", backup.to_str().unwrap(), "--data-dir"],
                &dir,
            );
        }
        cluster.restart_as(1, &raftline());
        assert_level_rises(&cluster);
        in_snapshot.check(&cluster);
        in_log.check(&cluster);
        cluster.kill_9(1);
    }
}

#[test]
fn a_rolling_upgrade_loses_nothing_and_then_excludes_the_old_release() {
    let Some(old) = old_binary() else { return };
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
                assert_level_held_back(cluster, id, "upgrade node 3");
                change(cluster, id, "RAFT VERIFY");
            }
        }
        replace(cluster, 3, &raftline());
        assert_level_rises(cluster);
    });
    state.check(&cluster);

    put(&mut cluster.client(3), "RAFT SNAPSHOT");
    cluster.terminate(3);
    cluster.restart_as(3, &old);
    // It cannot read its own data any more. With a copy from before the upgrade, its peers reject it.
    assert_eq!(cluster.ended(3).code(), Some(1));
    cluster.told(3, &["newer version"]);
    cluster.wipe(3);
    std::fs::rename(copy, dir).unwrap();
    cluster.restart(3);
    for id in [1, 3] {
        cluster.told(id, &["feature level 2", "upgrade node 3"]);
    }
    put(&mut cluster.client(1), "SET still available");
    assert_eq!(cluster.answering(3).leader, None);
}

#[test]
fn each_release_catches_up_from_a_snapshot_of_the_other() {
    let Some(old) = old_binary() else { return };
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

#[test]
fn a_pinned_cluster_can_be_rolled_back() {
    let Some(old) = old_binary() else { return };
    let mut cluster = small_log(3).program(&old).start();
    cluster.whole();
    for id in cluster.ids() {
        cluster.reconfigure(id, UNPINNED, PINNED);
        replace(&mut cluster, id, &raftline());
    }
    assert_level_held_back(&cluster, 1, "cluster.max_feature_level");
    let state = State::write(&cluster, "new");
    put(&mut cluster.client(1), "RAFT SNAPSHOT");
    let backup = cluster.folder().join("backup");
    run(
        &raftline(),
        &["backup", "--addr", &cluster.client_address(1).to_string()],
        &backup,
    );
    assert_both_read_the_same(&old, &backup);
    under_load(&mut cluster, |cluster, progress| {
        for id in cluster.ids() {
            cluster.reconfigure(id, PINNED, UNPINNED);
            replace(cluster, id, &old);
            progress();
        }
    });
    state.check(&cluster);
    assert!(
        cluster
            .ids()
            .iter()
            .all(|id| !cluster.data_folder(*id).join("damaged").exists())
    );
}

/// A rebuild restarts the batch numbers that the end mark refers to.
#[test]
fn a_log_rebuilt_during_a_rollback_is_not_mistaken_for_a_truncated_one() {
    let Some(old) = old_binary() else { return };
    let mut cluster = Cluster::builder(3).program(&old).start();
    cluster.whole();
    replace(&mut cluster, 1, &raftline());
    (0..100).for_each(|n| put(&mut cluster.client(1), &format!("SET n {n}")));
    replace(&mut cluster, 1, &old);
    cluster.make_leader(2);
    change(&cluster, 1, "RAFT REBUILD");
    cluster.ended(1);
    cluster.restart(1);
    cluster.whole();
    cluster.terminate(1);
    assert_both_read_the_same(&old, &cluster.data_folder(1));
}
