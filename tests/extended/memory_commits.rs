//! `raft.commit_mode = "memory"` with real processes: what crashes lose, and what they do not.

use std::time::Duration;

use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::disk::PausedDisk;
use support::membership::{assert_not_ready, wait_for_page};
use support::wait::{SOON, wait_for, wait_until};
use support::workload::{Writers, meanwhile, put, put_eventually};

use crate::daily::protection::wait_for_metrics;
use crate::stalls::pause_all;

const MEMORY: &str = "commit_mode = \"memory\"";
const DISK: &str = "commit_mode = \"disk\"";
const CLIENTS: usize = 4;

fn start() -> Cluster {
    let builder = Cluster::builder(3).set("raft", MEMORY);
    builder
        .set("raft", "disk_stall_timeout = \"1m\"")
        .start()
        .flushed()
}

fn is_flagged(cluster: &Cluster, id: u64) -> bool {
    cluster.data_folder(id).join("commits-in-memory").exists()
}

/// Needs a load.
fn await_flags(cluster: &Cluster, are_set: bool) {
    wait_for("the flags", SOON, || {
        let agrees = |id: &u64| is_flagged(cluster, *id) == are_set;
        cluster.ids().iter().all(agrees).then_some(())
    });
}

fn await_ready(cluster: &Cluster) {
    for id in cluster.ids() {
        wait_for_page(cluster, id, "all is well");
    }
}

fn revision(cluster: &Cluster, id: u64, key: &str) -> i64 {
    match cluster.call(id, &format!("REV {key}")) {
        Reply::Integer(revision) => revision,
        other => panic!("{other:?}"),
    }
}

/// Pauses all disks, and has `unsynced` acknowledged. The mode allows only 100 ms for that, so it may take attempts.
fn write_without_disks(cluster: &Cluster) -> Option<Vec<PausedDisk>> {
    wait_for("a write that commits in memory", SOON + SOON, || {
        let address = cluster.client_address(cluster.leader());
        wait_for("the flags", SOON, || {
            put_eventually(&mut cluster.client(1), "SET synced yes");
            cluster
                .ids()
                .iter()
                .all(|id| is_flagged(cluster, *id))
                .then_some(())
        });
        cluster.call(1, "WAITAOF 1 2 0");
        let Some(paused) = pause_all(cluster) else {
            return Some(None);
        };
        let mut client = Client::connect(address, Duration::from_secs(1)).unwrap();
        let is_committed = client
            .call("SET unsynced yes")
            .is_ok_and(|reply| reply == Reply::ok());
        is_committed.then_some(Some(paused))
    })
}

/// A traced process ends only once strace has let go of it.
fn kill_before_sync(cluster: &mut Cluster, ids: &[u64], paused: Vec<PausedDisk>) {
    ids.iter().for_each(|id| cluster.begin_to_kill(*id));
    drop(paused);
    for id in ids {
        assert!(!cluster.ended(*id).success());
    }
}

#[test]
fn killing_any_one_or_two_voters_under_load_loses_nothing() {
    let mut cluster = start();
    let writers = Writers::new(&cluster.addresses(), CLIENTS);
    meanwhile(
        CLIENTS,
        |client| writers.write(client),
        || {
            for positions in [&[0][..], &[1], &[0, 1], &[1, 2]] {
                await_ready(&cluster);
                await_flags(&cluster, true);
                writers.wait_for_more(100);
                let leader = cluster.leader();
                let ids = [vec![leader], cluster.ids_without(leader)].concat();
                positions.iter().for_each(|at| cluster.kill_9(ids[*at]));
                positions.iter().for_each(|at| cluster.restart(ids[*at]));
                writers.wait_for_more(100);
            }
        },
    );
    cluster.whole();
    writers.assert_all_there(&cluster, 1);
}

#[test]
fn a_write_that_no_disk_has_survives_on_one_voter() {
    let mut cluster = start();
    let Some(paused) = write_without_disks(&cluster) else {
        return;
    };
    let (leader, survivor) = (cluster.leader(), cluster.follower());
    let other = 6 - leader - survivor;
    assert_eq!(
        cluster.call(survivor, "WAITAOF 1 0 50"),
        Reply::List(vec![Reply::Integer(0); 2])
    );
    kill_before_sync(&mut cluster, &[leader, other], paused);
    cluster.restart(other);
    assert_eq!(cluster.leader(), survivor);
    put_eventually(&mut cluster.client(other), "SET later yes");
    assert_eq!(cluster.call(other, "GET unsynced"), Reply::text("yes"));
}

#[test]
fn after_all_voters_are_killed_the_replicas_agree_and_no_revision_repeats() {
    let mut cluster = start();
    let Some(paused) = write_without_disks(&cluster) else {
        return;
    };
    let lost = revision(&cluster, 1, "unsynced");
    kill_before_sync(&mut cluster, &[1, 2, 3], paused);
    cluster.restart(1);
    cluster.restart(2);
    wait_for_page(&cluster, 1, "or else all voters: start node 3,");
    assert_not_ready(&cluster, 1, "crashed while writes were committed in memory");
    assert_eq!(cluster.answering(1).leader, None);
    cluster.stop(2);
    cluster.restart(3);
    wait_for_page(&cluster, 1, "or else all voters: check node 2,");
    cluster.cont(2);
    await_ready(&cluster);
    assert_eq!(cluster.call(2, "GET synced"), Reply::text("yes"));
    put(&mut cluster.client(2), "SET later yes");
    assert!(revision(&cluster, 2, "later") > lost);
    assert!(revision(&cluster, 2, "unsynced") <= lost);
    cluster.whole();
    // The gap is replayed from the log, and is then in the snapshot.
    for request in ["PING", "RAFT SNAPSHOT"] {
        cluster.call(3, request);
        cluster.terminate(3);
        cluster.restart(3);
        cluster.whole();
        assert_eq!(
            cluster.call(3, &format!("FEED PREFIX un FROM {lost}")).code(),
            Some("COMPACTED")
        );
    }
}

#[test]
fn after_a_clean_stop_under_load_a_majority_needs_no_other_voter() {
    let mut cluster = start();
    let writers = Writers::new(&cluster.addresses(), CLIENTS);
    meanwhile(
        CLIENTS,
        |client| writers.write(client),
        || {
            await_flags(&cluster, true);
            writers.wait_for_more(100);
            cluster
                .ids()
                .into_iter()
                .for_each(|id| cluster.begin_to_terminate(id));
            for id in cluster.ids() {
                assert!(cluster.ended(id).success());
                assert!(!is_flagged(&cluster, id), "node {id}");
            }
        },
    );
    cluster.restart(2);
    cluster.restart(3);
    put_eventually(&mut cluster.client(2), "SET later yes");
    writers.assert_all_there(&cluster, 3);
}

#[test]
fn a_rolling_restart_changes_the_mode_in_both_directions_under_load() {
    let mut cluster = Cluster::builder(3).set("raft", DISK).start().flushed();
    let writers = Writers::new(&cluster.addresses(), CLIENTS);
    meanwhile(
        CLIENTS,
        |client| writers.write(client),
        || {
            for (from, to) in [(DISK, MEMORY), (MEMORY, DISK)] {
                for id in cluster.ids() {
                    cluster.reconfigure(id, from, to);
                    assert!(cluster.terminate(id).0.success());
                    cluster.restart(id);
                    await_ready(&cluster);
                    writers.wait_for_more(100);
                    if id == 2 {
                        let node = if to == MEMORY { 2 } else { 3 };
                        wait_for_page(
                            &cluster,
                            node,
                            "WARNING: raft.commit_mode differs between the members",
                        );
                        wait_for_page(&cluster, node, "does not have that setting");
                        await_flags(&cluster, false);
                    }
                }
                await_flags(&cluster, to == MEMORY);
            }
        },
    );
    cluster.whole();
    writers.assert_all_there(&cluster, 1);
}

#[test]
fn status_says_why_writes_wait_for_disks() {
    let mut cluster = start();
    let (leader, follower) = (cluster.leader(), cluster.follower());
    wait_until("a page without warnings", SOON, || match cluster.page(leader) {
        page if page.contains("; commits in memory\n") && !page.contains("WARNING") => Ok(()),
        page => Err(page),
    });
    if let Some(_paused) = PausedDisk::of(cluster.pid(follower)) {
        put(&mut cluster.client(leader), "SET k v");
        wait_for_page(
            &cluster,
            leader,
            &format!("because node {follower} is catching up, or takes over 100 ms"),
        );
    }
    cluster.kill_9(follower);
    wait_for_page(
        &cluster,
        leader,
        &format!("because node {follower} does not respond"),
    );
    wait_for_metrics(&cluster, leader, &["differing_settings 0"]);

    let builder = Cluster::builder(3).set("raft", MEMORY);
    let pinned = builder.set("cluster", "max_feature_level = 8").start().flushed();
    wait_for_page(&pinned, 1, "because the cluster is below feature level 9");
    (0..20).for_each(|_| put(&mut pinned.client(1), "SET k v"));
    assert!(!is_flagged(&pinned, pinned.leader()));
}
