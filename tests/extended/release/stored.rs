//! Opens the data that each release wrote, which is stored in `tests/releases/VERSION/`.
//!
//! | File | Contents |
//! | --- | --- |
//! | `data/` | The directory of a killed node, with every kind of state in its snapshot, log and any history |
//! | `backup` | A backup of that node |
//! | `expected.json` | What the release's `inspect` said of both, and the release's replies to some reads |
//! | Other directories | The same for each of the [`scenes`](super::scenes) |
//!
//! The stored leases, sessions and tokens expire once a node starts, so only the state hash of `inspect` covers them.
//! If a release has no directory yet, the test records one with that release's binary. Never record it again.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Map, Value, json};
use support::cluster::Cluster;
use support::files::copy;
use support::snapshots::{churn, small_log};
use support::tools::raftline;
use support::workload::put;

use super::{Release, State, assert_level_rises, assert_reads_as, back_up, inspect, restore, run};
use crate::history::wait_for_history;

pub fn check(release: &Release) {
    let stored = directory_of(release);
    if !stored.join("data").exists() {
        record(release, &stored);
        panic!(
            "recorded {}: commit it, and run this test again",
            stored.display()
        );
    }
    let mut cluster = Cluster::start(1);
    let expected = install(&stored, &mut cluster);
    let assert_rebuilds = |cluster: &Cluster| {
        if let Some(history) = expected.get("history") {
            let earlier = rebuild(&raftline(), cluster, &history["revision"].to_string());
            assert_reads_as(&earlier, &history["backup"]);
            fs::remove_file(earlier).unwrap();
        }
    };
    assert_rebuilds(&cluster);
    assert_serves(&mut cluster, &expected["replies"]);
    restore(&raftline(), &mut cluster, &stored.join("backup"));
    assert_serves(&mut cluster, &expected["replies"]);
}

pub fn directory_of(release: &Release) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/releases")
        .join(release.version)
}

/// Gives node 1 the stored data directory, and checks that it and the backup read as they did. Returns `expected.json`.
pub fn install(stored: &Path, cluster: &mut Cluster) -> Value {
    let expected: Value = serde_json::from_slice(&fs::read(stored.join("expected.json")).unwrap()).unwrap();
    cluster.kill_9(1);
    cluster.wipe(1);
    let data = cluster.data_folder(1);
    copy(&stored.join("data"), &data);
    assert_reads_as(&data, &expected["data"]);
    assert_reads_as(&stored.join("backup"), &expected["backup"]);
    expected
}

/// Starts node 1, checks its replies and kills it.
fn assert_serves(cluster: &mut Cluster, replies: &Value) {
    cluster.restart(1);
    cluster.leader();
    assert_level_rises(cluster);
    for (line, expected) in replies.as_object().unwrap() {
        assert_eq!(&format!("{:?}", cluster.call(1, line)), expected, "{line}");
    }
    cluster.kill_9(1);
}

fn record(release: &Release, into: &Path) {
    let old = release
        .binary()
        .expect("recording needs the released binary; run .ci/release-checks upgrade");
    let mut cluster = small_log(1).program(&old).start();
    let history = record_history(&cluster, &old);
    let in_snapshot = State::write(&cluster, "snapshot");
    put(&mut cluster.client(1), "RAFT SNAPSHOT");
    let in_log = State::write(&cluster, "log");
    let (data, backup) = (cluster.data_folder(1), into.join("backup"));
    fs::create_dir_all(into).unwrap();
    back_up(&old, &cluster, &backup);
    cluster.kill_9(1);
    copy(&data, &into.join("data"));

    let replies: Map<String, Value> = (in_snapshot.lasting.into_iter().chain(in_log.lasting))
        .map(|(line, reply)| (line, format!("{reply:?}").into()))
        .collect();
    let (data, backup) = (inspect(&old, &data), inspect(&old, &backup));
    let expected = json!({ "data": data, "backup": backup, "history": history, "replies": replies });
    fs::write(into.join("expected.json"), format!("{expected:#}\n")).unwrap();
}

/// Writes a state that only the history still has. Returns its revision, and what the release rebuilds for it.
fn record_history(cluster: &Cluster, old: &Path) -> Value {
    State::write(cluster, "history");
    let revision = cluster.whole().last_index;
    put(&mut cluster.client(1), "FLUSHALL");
    for _ in 0..2 {
        churn(cluster, 1, 70, 1000);
        put(&mut cluster.client(1), "RAFT SNAPSHOT");
    }
    put(&mut cluster.client(1), "FLUSHALL");
    wait_for_history(cluster, 1);
    json!({ "revision": revision, "backup": inspect(old, &rebuild(old, cluster, &revision.to_string())) })
}

/// Returns a backup of node 1's state at an earlier revision.
fn rebuild(program: &Path, cluster: &Cluster, revision: &str) -> PathBuf {
    let (data, file) = (cluster.data_folder(1), cluster.folder().join("earlier"));
    run(
        program,
        &[
            "backup",
            "--data-dir",
            data.to_str().unwrap(),
            "--until",
            revision,
        ],
        &file,
    );
    file
}
