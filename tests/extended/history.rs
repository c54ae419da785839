//! The history: backing up an earlier state of a running node, and undoing a deletion with it.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use support::client::Reply;
use support::cluster::{Cgroup, Cluster};
use support::datasets::{call, connect};
use support::membership::wait_for_page;
use support::snapshots::{churn, small_log};
use support::tools::raftline;
use support::wait::{SOON, wait_until};
use support::workload::{Writers, meanwhile, put, put_eventually};

use crate::backup::tool;

fn backup_file(cluster: &Cluster) -> String {
    cluster.folder().join("until.raftline").display().to_string()
}

pub fn back_up_until(cluster: &Cluster, id: u64, until: &str) -> (Option<i32>, String) {
    let (dir, file) = (
        cluster.data_folder(id).display().to_string(),
        backup_file(cluster),
    );
    tool(&["backup", "--data-dir", &dir, "--until", until, &file])
}

fn history_files(cluster: &Cluster, id: u64) -> Vec<PathBuf> {
    let files = fs::read_dir(cluster.data_folder(id).join("history"));
    files
        .into_iter()
        .flatten()
        .map(|file| file.unwrap().path())
        .collect()
}

/// Waits until a segment is in the history.
pub fn wait_for_history(cluster: &Cluster, id: u64) {
    wait_until("a segment in the history", SOON, || {
        let files = history_files(cluster, id);
        let has_segment = files
            .iter()
            .any(|path| path.extension().is_some_and(|kind| kind == "log"));
        if has_segment { Ok(()) } else { Err(files) }
    });
}

fn revision_of(cluster: &Cluster, key: &str) -> String {
    match cluster.call(cluster.leader(), &format!("REV {key}")) {
        Reply::Integer(revision) => revision.to_string(),
        reply => panic!("REV {key}: {reply:?}"),
    }
}

#[test]
fn a_flushall_is_undone_after_a_snapshot_without_stopping_a_node() {
    let cluster = small_log(3).start();
    let leader = cluster.leader();
    cluster.whole();
    let (mut client, address) = (cluster.client(leader), cluster.client_address(leader).to_string());
    put(&mut client, "SET early 1");
    assert_eq!(
        tool(&["backup", "--addr", &address, &backup_file(&cluster)]).0,
        Some(0)
    );
    put(&mut client, "SET changed old");
    put(&mut client, "SET late 2");
    let revision = revision_of(&cluster, "late");
    put(&mut client, "FLUSHALL");
    put(&mut client, "SET changed new");
    churn(&cluster, leader, 200, 1000);
    put_eventually(&mut client, "RAFT SNAPSHOT");
    wait_for_history(&cluster, leader);
    wait_for_page(&cluster, leader, "history: from revision 1,");

    let writers = Writers::new(&cluster.addresses(), 2);
    let undo = || {
        let (code, said) = back_up_until(&cluster, leader, &revision);
        assert!(code == Some(0) && said.contains(": 3 keys as of"), "{said}");
        let (code, said) = tool(&["import", "--addr", &address, &backup_file(&cluster)]);
        assert!(
            code == Some(1) && said.contains("--overwrite): 'changed'"),
            "{said}"
        );
    };
    meanwhile(2, |n| writers.write(n), undo);
    for (key, value) in [("early", "1"), ("late", "2"), ("changed", "new")] {
        assert_eq!(client.call(&format!("GET {key}")).unwrap(), Reply::text(value));
    }
    assert_eq!(client.call("EXISTS churned:49").unwrap(), Reply::Integer(1));
    writers.assert_all_there(&cluster, leader);
    cluster.assert_all_run();
}

#[test]
fn the_latest_write_is_reached_while_the_log_is_compacted() {
    let cluster = small_log(1).start();
    cluster.leader();
    let writers = Writers::new(&cluster.addresses(), 2);
    let back_up = || {
        for _ in 0..5 {
            writers.wait_for_more(100);
            put_eventually(&mut cluster.client(1), "SET probe 1");
            let revision = revision_of(&cluster, "probe");
            let (code, said) = back_up_until(&cluster, 1, &revision);
            assert!(
                code == Some(0) && said.contains(&format!("entry {revision},")),
                "{said}"
            );
            put_eventually(&mut cluster.client(1), "RAFT SNAPSHOT");
        }
    };
    meanwhile(2, |n| writers.write(n), back_up);
    let (code, said) = back_up_until(&cluster, 1, "2h");
    assert!(code == Some(1) && said.contains("the earliest point"), "{said}");
}

#[test]
fn a_node_starts_with_a_corrupt_history_and_removes_it_when_it_is_turned_off() {
    let mut cluster = small_log(1).start();
    cluster.leader();
    churn(&cluster, 1, 300, 1000);
    wait_for_history(&cluster, 1);
    cluster.kill_9(1);
    for path in history_files(&cluster, 1) {
        fs::write(path, "corrupt").unwrap();
    }
    cluster.restart(1);
    assert_eq!(cluster.whole().keys, 50);
    churn(&cluster, 1, 300, 1000);
    wait_for_history(&cluster, 1);
    cluster.kill_9(1);
    cluster.reconfigure(1, "[storage]\n", "[storage]\nhistory = 0\n");
    cluster.restart(1);
    wait_for_page(&cluster, 1, "history: none");
    wait_until("an empty history", SOON, || match history_files(&cluster, 1) {
        files if files.is_empty() => Ok(()),
        files => Err(files),
    });
}

#[test]
#[ignore = "slow"]
fn a_state_that_exceeds_the_memory_is_rebuilt_on_disk_or_rejected() {
    let Some(cap) = Cgroup::create_or_skip(96 << 20) else {
        return;
    };
    let cluster = Cluster::start(1);
    let mut client = cluster.client(cluster.leader());
    put(&mut client, "SET first 1");
    let (connection, value) = (&mut connect(cluster.client_address(1)), vec![7; 1 << 20]);
    for n in 0..128 {
        call(connection, &[b"SET", n.to_string().as_bytes(), &value]);
    }
    let revision = revision_of(&cluster, "127");
    assert_eq!(back_up_until(&cluster, 1, &revision).0, Some(0));
    let back_up = |temporary: &str, code, text: &str| {
        let mut command = cap.wrap(&Command::new(raftline()));
        command.args(["backup", "-", "--until", &revision, "--data-dir"]);
        let output = command
            .arg(cluster.data_folder(1))
            .env("TMPDIR", temporary)
            .output()
            .unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(code) && said.contains(text),
            "{}: {said}",
            output.status
        );
        output.stdout
    };
    let on_disk = back_up(env!("CARGO_TARGET_TMPDIR"), 0, "memory is short");
    assert!(on_disk == fs::read(backup_file(&cluster)).unwrap());
    assert!(back_up("/dev/shm", 1, "TMPDIR is not on a disk").is_empty());
}
