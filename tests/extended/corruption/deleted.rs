//! Files that are deleted or truncated under running nodes.

use std::process::Command;

use support::client::Reply;
use support::cluster::Cluster;
use support::membership::wait_for_page;
use support::snapshots::{churn, small_log};
use support::wait::{SOON, wait_for};
use support::workload::{Writers, meanwhile, put, put_eventually, write_all};

const RESTORED: &str = "the lost files are written again";

/// Shell commands, in which `$0` is the data directory.
const CLEANUPS: [&str; 6] = [
    "find $0 -name '*.log' -delete",
    "find $0 -name '*.log' -exec truncate -s 0 {} +",
    "rm $0/snapshots/*",
    "rm $0/raftline.identity",
    "rm $0/lock $0/log/*.tmp",
    "rm -r $0",
];

/// A cleanup fails if the node creates or renames a file meanwhile.
fn clean_up(cluster: &Cluster, id: u64, cleanup: &str) {
    wait_for(cleanup, SOON, || {
        let status = Command::new("sh")
            .args(["-c", cleanup])
            .arg(cluster.data_folder(id))
            .status();
        status.unwrap().success().then_some(())
    });
}

fn write_keys(cluster: &Cluster, numbers: std::ops::Range<usize>) {
    write_all(
        &mut cluster.client(1),
        numbers.map(|n| format!("SET key:{n} {n}")),
    );
}

#[test]
#[ignore = "slow"]
fn an_idle_node_notices_each_kind_of_loss_and_writes_its_data_again() {
    let mut cluster = small_log(1).start();
    for (round, cleanup) in CLEANUPS.into_iter().enumerate() {
        put(&mut cluster.client(1), "FLUSHALL");
        write_keys(&cluster, 0..100);
        churn(&cluster, 1, 400, 1000);
        put(&mut cluster.client(1), "RAFT SNAPSHOT");
        write_keys(&cluster, 100..200);
        let before = cluster.whole();
        clean_up(&cluster, 1, cleanup);
        wait_for(cleanup, SOON, || {
            (cluster.log_lines(1, &[RESTORED]) > round).then_some(())
        });
        wait_for_page(
            &cluster,
            1,
            "PROBLEM: files of this node were deleted or truncated",
        );
        cluster.kill_9(1);
        cluster.restart(1);
        cluster.leader();
        assert_eq!(cluster.call(1, "DBSIZE"), Reply::Integer(250), "{cleanup}");
        assert_eq!(cluster.answering(1).term, before.term + 1, "{cleanup}");
    }
}

#[test]
fn no_write_is_acknowledged_into_a_deleted_or_truncated_log() {
    for cleanup in &CLEANUPS[..2] {
        let mut cluster = Cluster::start(1);
        write_keys(&cluster, 0..100);
        clean_up(&cluster, 1, cleanup);
        put(&mut cluster.client(1), "SET last 1");
        cluster.kill_9(1);
        cluster.restart(1);
        cluster.leader();
        assert_eq!(cluster.call(1, "DBSIZE"), Reply::Integer(101), "{cleanup}");
    }
}

#[test]
fn a_node_whose_directory_is_moved_acknowledges_nothing_until_it_is_back() {
    let cluster = Cluster::start(1);
    write_keys(&cluster, 0..100);
    clean_up(&cluster, 1, "mv $0 $0.moved");
    cluster.told(1, &["it was moved or unmounted"]);
    assert_eq!(cluster.call(1, "SET last 1").code(), Some("READONLY"));
    assert!(!cluster.data_folder(1).exists());
    clean_up(&cluster, 1, "mv $0.moved $0");
    put_eventually(&mut cluster.client(1), "SET last 1");
}

#[test]
fn a_stop_right_after_the_deletion_writes_the_data_again() {
    let mut cluster = Cluster::start(1);
    write_keys(&cluster, 0..100);
    clean_up(&cluster, 1, "rm -r $0");
    assert!(cluster.terminate(1).0.success());
    cluster.restart(1);
    cluster.leader();
    assert_eq!(cluster.call(1, "DBSIZE"), Reply::Integer(100));
}

#[test]
fn three_nodes_lose_no_write_when_all_lose_their_files_under_load() {
    let mut cluster = small_log(3).start();
    let writers = Writers::new(&cluster.addresses(), 4);
    let lose_files = || {
        for cleanup in [CLEANUPS[0], "rm -r $0"] {
            writers.wait_for_more(100);
            let before = Vec::from_iter(
                cluster
                    .ids()
                    .into_iter()
                    .map(|id| (id, cluster.log_lines(id, &[RESTORED]))),
            );
            cluster
                .ids()
                .into_iter()
                .for_each(|id| clean_up(&cluster, id, cleanup));
            wait_for("complete directories", SOON, || {
                before
                    .iter()
                    .all(|(id, count)| cluster.log_lines(*id, &[RESTORED]) > *count)
                    .then_some(())
            });
        }
        writers.wait_for_more(100);
    };
    meanwhile(4, |client| writers.write(client), lose_files);
    cluster.ids().into_iter().for_each(|id| cluster.kill_9(id));
    cluster.ids().into_iter().for_each(|id| cluster.restart(id));
    put_eventually(&mut cluster.client(cluster.leader()), "SET last 1");
    cluster.whole();
    for id in cluster.ids() {
        writers.assert_all_there(&cluster, id);
        assert_eq!(cluster.log_lines(id, &["resyncing"]), 0);
    }
}
