//! Real full disks: writes get READONLY, reads and deletes continue, and no node exits.

use raftline::unstable::base::rng::Rng;
use support::client::Reply;
use support::cluster::Cluster;
use support::membership::wait_for_page;
use support::wait::{SOON, wait_until};
use support::workload::{put, put_eventually};

use crate::tmpfs::Tmpfs;

const DISK_MIB: u64 = 24;
const VALUE_BYTES: usize = 100_000;
/// More than fits on a disk.
const KEYS: u64 = 300;

/// Starts a cluster led by node 1, with small disks under the given nodes. `None` if the test must be skipped.
fn start(nodes: u64, small: &[u64], reserve: &str) -> Option<(Cluster, Vec<Tmpfs>)> {
    if !Tmpfs::is_available() {
        return None;
    }
    let mut cluster = Cluster::builder(nodes)
        .set("storage", "segment_size = \"1MiB\"")
        .set("storage", "snapshot_log_bytes = \"4MiB\"")
        .set("storage", &format!("min_free_space = \"{reserve}\""))
        .start();
    cluster.whole();
    let disks = small
        .iter()
        .map(|id| Tmpfs::under(&mut cluster, *id, DISK_MIB))
        .collect();
    cluster.make_leader(1);
    put(&mut cluster.client(1), "SET kept value");
    Some((cluster, disks))
}

/// A SET of a value that does not compress.
fn large_set(n: u64, bytes: usize) -> String {
    let mut rng = Rng::new(n);
    let value: String = (0..bytes / 16)
        .map(|_| format!("{:016x}", rng.next_u64()))
        .collect();
    format!("SET large:{n} {value}")
}

/// Writes until READONLY persists: a running snapshot causes it briefly, too.
fn write_until_readonly(cluster: &Cluster) {
    let (mut client, mut written, mut rejected) = (cluster.client(1), 0, 0);
    wait_until("READONLY", SOON + SOON, || {
        let reply = client.call(&large_set(written, VALUE_BYTES)).unwrap();
        match reply.code() {
            Some("READONLY") => rejected += 1,
            _ => (written, rejected) = (written + 1, 0),
        }
        assert!(written < KEYS, "accepted more than fits on the disks");
        if rejected == 100 { Ok(()) } else { Err(reply) }
    });
}

fn assert_reads(cluster: &Cluster, id: u64) {
    wait_until("a read", SOON, || match cluster.call(id, "GET kept") {
        reply if reply == Reply::text("value") => Ok(()),
        reply => Err(reply),
    });
}

fn assert_flushall_frees(cluster: &Cluster, disks: &[Tmpfs]) {
    assert_eq!(cluster.call(1, "FLUSHALL"), Reply::ok());
    wait_until("nearly empty disks", SOON, || {
        let used: Vec<u64> = disks.iter().map(Tmpfs::used_mib).collect();
        if used.iter().all(|mib| *mib < DISK_MIB / 3) {
            Ok(())
        } else {
            Err(used)
        }
    });
    put_eventually(&mut cluster.client(1), "SET writes again");
    assert_eq!(cluster.whole().keys, 1);
}

#[test]
fn a_majority_without_space_makes_the_cluster_read_only() {
    let Some((mut cluster, disks)) = start(3, &[2, 3], "8MiB") else {
        return;
    };
    write_until_readonly(&cluster);
    for id in [2, 3, 1] {
        cluster.assert_all_run();
        cluster.kill_9(id);
        cluster.restart(id);
        assert_reads(&cluster, id);
    }
    assert_flushall_frees(&cluster, &disks);
}

#[test]
fn a_single_follower_without_space_falls_behind_and_recovers() {
    let Some((cluster, disks)) = start(3, &[3], "8MiB") else {
        return;
    };
    let mut client = cluster.client(1);
    (0..KEYS).for_each(|n| put_eventually(&mut client, &large_set(n, VALUE_BYTES)));
    wait_until("a leader that names the follower", SOON, || {
        let page = cluster.page(cluster.leader());
        let names = |line: &str| {
            ["PROBLEM", "node 3", "space"]
                .iter()
                .all(|part| line.contains(part))
        };
        if page.lines().any(names) {
            Ok(())
        } else {
            Err(page)
        }
    });
    assert!(cluster.answering(3).keys < KEYS);
    assert_flushall_frees(&cluster, &disks);
}

#[test]
fn a_disk_filled_by_keys_is_emptied_by_deleting_them() {
    for reserve in ["8MiB", "0"] {
        let Some((mut cluster, disks)) = start(1, &[1], reserve) else {
            return;
        };
        write_until_readonly(&cluster);
        assert!(cluster.terminate(1).0.success());
        cluster.restart(1);
        assert_reads(&cluster, 1);
        assert_eq!(cluster.call(1, "DEL large:0"), Reply::Integer(1));
        assert_flushall_frees(&cluster, &disks);
    }
}

#[test]
fn a_node_starts_on_a_completely_full_disk_and_can_free_its_share() {
    let Some((mut cluster, disks)) = start(1, &[1], "0") else {
        return;
    };
    (0..60).for_each(|n| put_eventually(&mut cluster.client(1), &large_set(n, VALUE_BYTES)));
    for _ in 0..3 {
        cluster.kill_9(1);
        disks[0].fill();
        cluster.restart(1);
        assert_reads(&cluster, 1);
    }
    disks[0].fill();
    assert_eq!(cluster.call(1, "FLUSHALL"), Reply::ok());
    put_eventually(&mut cluster.client(1), "SET writes again");
}

#[test]
fn a_write_waits_when_another_process_fills_the_disk() {
    let Some((mut cluster, disks)) = start(1, &[1], "0") else {
        return;
    };
    let mut client = cluster.client(1);
    // Too large for a spare segment. The node may notice the full disk first and reject it; then try again.
    let set = large_set(0, 1_040_000);
    wait_until("a write that is waiting", SOON, || {
        put_eventually(&mut client, "SET kept value");
        disks[0].fill();
        match client.call(&set).unwrap() {
            reply if reply.code() == Some("UNKNOWNRESULT") => Ok(()),
            reply => {
                disks[0].free();
                Err(reply)
            }
        }
    });
    cluster.told(1, &["a write is waiting until space is freed"]);
    wait_for_page(&cluster, 1, "PROBLEM");
    assert_reads(&cluster, 1);
    assert_eq!(client.call("SET a b").unwrap().code(), Some("READONLY"));
    disks[0].free();
    put_eventually(&mut client, "SET writes again");
    cluster.kill_9(1);
    cluster.restart(1);
    assert_reads(&cluster, 1);
    assert_eq!(cluster.call(1, "STRLEN large:0"), Reply::Integer(1_040_000));
}
