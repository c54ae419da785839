//! A majority forgets acknowledged writes, because a member starts from an old copy of its data directory.

use std::fs;

use support::client::Reply;
use support::cluster::Cluster;
use support::files::copy;
use support::membership::{change, wait_for_page};
use support::wait::{SOON, wait_for};
use support::workload::{put, put_eventually};

use crate::backup::tool;

const WRITES: usize = 28;

/// How node 1 spends the time in which the others forget the writes.
#[derive(Clone, Copy, PartialEq)]
enum Absence {
    Killed,
    KilledAfterSnapshot,
    Frozen,
}

fn assert_keeps_and_reports(absence: Absence) {
    let mut cluster = Cluster::builder(3).steady().start().flushed();
    let (dir, old) = (cluster.data_folder(2), cluster.folder().join("old"));
    cluster.make_leader(1);
    cluster.whole();
    // The copy has the term of the writes, so that the next leader does not reuse it.
    cluster.terminate(2);
    copy(&dir, &old);
    cluster.restart(2);
    cluster.whole();
    cluster.terminate(3);
    (0..WRITES).for_each(|n| put(&mut cluster.client(1), &format!("SET key:{n} {n}")));
    if absence == Absence::KilledAfterSnapshot {
        put(&mut cluster.client(1), "RAFT SNAPSHOT");
    }
    let (last, mark) = (cluster.answering(1).last_index, "log/commit-mark.tmp");
    wait_for("the commit mark", SOON, || {
        let mark = fs::read(cluster.data_folder(1).join(mark)).ok()?;
        (u64::from_le_bytes(mark.get(16..24)?.try_into().unwrap()) >= last).then_some(())
    });
    match absence {
        Absence::Frozen => cluster.stop(1),
        _ => cluster.kill_9(1),
    }
    cluster.kill_9(2);
    if absence == Absence::Killed {
        // A start without a leader must not forget what was committed.
        cluster.restart(1);
        cluster.answering(1);
        cluster.terminate(1);
    }
    cluster.wipe(2);
    fs::rename(old, dir).unwrap();
    [2, 3].into_iter().for_each(|id| cluster.restart(id));
    cluster.leader_among(&[2, 3]);
    put_eventually(&mut cluster.client(2), "SET later yes");
    match absence {
        Absence::Frozen => cluster.cont(1),
        _ => cluster.restart(1),
    }

    let kept = cluster.data_folder(1).join("damaged/contradicted-1");
    cluster.told(1, &["recovered: the resync is complete"]);
    wait_for_page(&cluster, 1, kept.to_str().unwrap());
    assert_eq!(cluster.call(1, "KEYS *"), Reply::List(vec![Reply::text("later")]));
    let (code, said) = tool(&["status", "--addr", &cluster.client_address(2).to_string()]);
    assert!(
        code == Some(1) && said.contains("lost acknowledged writes"),
        "{said}"
    );

    // A later quarantine leaves it, and the tools read it.
    change(&cluster, 1, "RAFT REBUILD");
    cluster.ended(1);
    cluster.restart(1);
    cluster.whole();
    wait_for_page(&cluster, 1, kept.to_str().unwrap());
    let file = cluster.folder().join("rescued");
    let [dir, file] = [&kept, &file].map(|path| path.to_str().unwrap());
    let address = cluster.client_address(2).to_string();
    for command in [
        &["backup", "--stale", "--data-dir", dir, file][..],
        &["import", "--addr", &address, file],
    ] {
        let (code, said) = tool(command);
        assert_eq!(code, Some(0), "{said}");
    }
    assert_eq!(cluster.call(3, "KEYS key:*").into_texts().len(), WRITES);
    fs::remove_dir_all(kept).unwrap();
    wait_for_page(&cluster, 1, "all is well");
}

#[test]
fn a_restarted_node_keeps_the_entries_that_its_leader_contradicts() {
    assert_keeps_and_reports(Absence::Killed);
}

#[test]
#[ignore = "slow"]
fn a_node_keeps_the_snapshot_that_its_leader_contradicts() {
    assert_keeps_and_reports(Absence::KilledAfterSnapshot);
}

#[test]
#[ignore = "slow"]
fn a_running_node_keeps_the_entries_that_its_leader_contradicts() {
    assert_keeps_and_reports(Absence::Frozen);
}
