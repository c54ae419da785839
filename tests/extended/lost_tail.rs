//! A log whose last writes were zeroed after they had been acknowledged.

use std::fs;

use support::client::Reply;
use support::cluster::Cluster;
use support::wait::{SOON, wait_for};
use support::workload::put;

use crate::backup::tool;

const MARK: &str = "log/end-mark.tmp";

fn count_to_100(cluster: &Cluster, id: u64) {
    let mut client = cluster.client(id);
    (1..=100).for_each(|n| put(&mut client, &format!("SET n {n}")));
}

fn zero_last_sectors(cluster: &Cluster, id: u64, sectors: usize) {
    let path = cluster.data_folder(id).join("log/0000000001.log");
    let mut bytes = fs::read(&path).unwrap();
    let used = bytes.iter().rposition(|byte| *byte != 0).unwrap() / 512 + 1;
    bytes[(used - sectors) * 512..].fill(0);
    fs::write(path, bytes).unwrap();
}

#[test]
fn a_single_node_does_not_start_until_the_loss_is_accepted() {
    for crashes in [false, true] {
        let mut cluster = Cluster::start(1);
        let dir = cluster.data_folder(1);
        count_to_100(&cluster, 1);
        if crashes {
            let last = cluster.answering(1).last_index;
            wait_for("an idle node's end mark", SOON, || {
                let marked =
                    u64::from_le_bytes(fs::read(dir.join(MARK)).unwrap()[24..32].try_into().unwrap());
                (marked >= last).then_some(())
            });
            cluster.kill_9(1);
        } else {
            cluster.terminate(1);
        }
        zero_last_sectors(&cluster, 1, 1);
        let (code, output) = tool(&["inspect", dir.to_str().unwrap()]);
        assert!(
            code == Some(1) && output.contains("the log is corrupt"),
            "{output}"
        );
        cluster.restart(1);
        assert_eq!(cluster.ended(1).code(), Some(1));
        cluster.told(
            1,
            &[
                "the log is corrupt",
                "without its last writes, delete",
                "raftline restore",
                MARK,
            ],
        );
        fs::remove_file(dir.join(MARK)).unwrap();
        cluster.restart(1);
        cluster.leader();
        assert_eq!(cluster.call(1, "GET n"), Reply::text("99"));
    }
}

#[test]
fn a_member_does_not_help_elect_a_leader_that_lacks_the_writes() {
    let mut cluster = Cluster::start(3);
    cluster.whole();
    cluster.terminate(3);
    count_to_100(&cluster, 1);
    cluster.terminate(2);
    cluster.stop(1);
    zero_last_sectors(&cluster, 2, 8);
    cluster.restart(2);
    cluster.restart(3);
    cluster.told(2, &["the log is corrupt", "does not vote"]);
    cluster.answering(3);
    assert_eq!(cluster.call(3, "GET n").code(), Some("CLUSTERDOWN"));
    cluster.cont(1);
    cluster.whole();
    assert_eq!(cluster.call(3, "GET n"), Reply::text("100"));
}
