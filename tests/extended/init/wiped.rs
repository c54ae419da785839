//! Nodes from `raftline init` that lose their data directories never found a second cluster.

use super::{CLI, Deployment};

/// Takes a lock, wipes two of three nodes, and recovers from the third.
fn a_wiped_majority_waits_for_a_restore(mut it: Deployment) {
    it.start_all(&[1, 2, 3]);
    it.wait_for(&format!("{CLI} SET lock me"), "OK");
    // Each round lets the leader record another member's data directory.
    for node in ["$N1", "$N2", "$N3"] {
        it.wait_for(&format!("{CLI} --addr {node} SET lock me"), "OK");
    }
    it.wait_for(&format!("{CLI} --addr $N3 GET lock"), "me");
    it.kill_all();
    it.sh(0, "rm -r data-1 data-2");
    it.start_all(&[1, 2]);
    it.wait_for(&format!("{CLI} STATUS"), "waiting until all initial members");
    let error = it.sh(1, ". prod/admin.env; raftline cli --timeout 7s SET lock you NX");
    assert!(error.contains("CLUSTERDOWN"), "{error}");

    it.start(3);
    it.wait_for(&format!("{CLI} --addr $N3 STATUS"), "raftline backup --stale");
    let output = it.sh(0, ". prod/admin.env; raftline backup --stale rescued");
    assert!(
        output.contains("no data") && output.contains("lost nodes cannot start"),
        "{output}"
    );
    it.kill_all();
    it.sh(1, "raftline restore rescued --data-dir data-3");
    it.sh(
        0,
        "mv data-3 old; for id in 1 2 3; do raftline restore - --data-dir data-$id <rescued; done",
    );
    it.start_all(&[1, 2, 3]);
    it.wait_for(". prod/admin.env; raftline status", "is healthy");
    assert_eq!(it.sh(0, &format!("{CLI} GET lock")), "me");
}

impl Deployment {
    pub(super) fn start_all(&mut self, ids: &[u64]) {
        for id in ids {
            self.start(*id);
        }
    }
}

#[test]
#[ignore = "slow"]
fn two_of_three_bundles_do_not_found_a_cluster() {
    let it = Deployment::new();
    it.sh(
        0,
        "raftline init --dir prod $N1 $N2 $N3; grep -x 'auto_join = true' prod/node-1/raftline.toml",
    );
    it.sh(
        0,
        "RAFTLINE_CLUSTER__JOIN=true raftline check-config prod/node-1/raftline.toml",
    );
    a_wiped_majority_waits_for_a_restore(it);
}

#[test]
#[ignore = "slow"]
fn two_of_three_bundles_without_auto_join_do_not_found_a_cluster() {
    let it = Deployment::new();
    it.sh(
        0,
        "raftline init --dir prod $N1 $N2 $N3; sed -i 's/^auto_join/found_unanimously/' prod/*/raftline.toml",
    );
    a_wiped_majority_waits_for_a_restore(it);
}

#[test]
fn a_node_that_started_alone_does_not_found_a_cluster_beside_a_later_member() {
    let mut it = Deployment::new();
    it.sh(
        0,
        "raftline init --dir prod $N1; raftline init --dir prod --add $N2",
    );
    it.start_all(&[1, 2]);
    // Without a leader, `RAFT ADD` has only the request timeout for the promotion.
    it.wait_for(&format!("{CLI} SET lock me"), "OK");
    it.sh(0, &format!("{CLI} RAFT ADD 2 $P2 $N2 VOTER"));
    it.nodes[0].kill().unwrap();
    it.nodes[0].wait().unwrap();
    it.sh(0, "rm -r data-1");
    it.start(1);
    it.wait_for(&format!("{CLI} STATUS"), "does not found a new cluster");
}
