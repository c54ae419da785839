//! The cluster and the faults that `matrix` and `applications` share.

use std::time::Duration;

use crate::upgraded;
use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::disk::PausedDisk;
use support::wait::{SOON, let_pass, wait_for};

/// Outlasts `limits.request_timeout` twice, so that a node without a leader gives up its clients in every mode.
const OUTAGE: Duration = Duration::from_secs(10);

/// Three nodes with this `redis.mode`. Node 1 leads and is the clients' first address, which is their worst case.
pub fn cluster_in(mode: &str) -> Cluster {
    let builder = Cluster::builder(3).in_mode(mode);
    let cluster = upgraded(builder.proxied().alone().start());
    cluster.make_leader(1);
    cluster
}

/// What happens to one node.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    Killed,
    /// By `SIGTERM`.
    Stopped,
    /// From its peers. Clients still reach it.
    CutOff,
    Frozen,
}

impl Fault {
    /// Returns when the other nodes have a leader, and a node that is cut off knows that it has none.
    pub fn inject(self, cluster: &mut Cluster, id: u64) {
        match self {
            Fault::Killed => cluster.kill_9(id),
            Fault::Stopped => assert!(cluster.terminate(id).0.success()),
            Fault::CutOff => {
                cluster.proxy().set_cut(id, cluster.ids_without(id), true);
                wait_for("the node to lose its leader", SOON, || {
                    cluster.status(id).filter(|status| status.leader.is_none())
                });
            }
            Fault::Frozen => cluster.stop(id),
        }
        cluster.leader_among(&cluster.ids_without(id));
    }

    /// Returns when the node has caught up.
    pub fn heal(self, cluster: &mut Cluster, id: u64) {
        match self {
            Fault::Killed | Fault::Stopped => cluster.restart(id),
            Fault::CutOff => cluster.proxy().set_cut(id, cluster.ids_without(id), false),
            Fault::Frozen => cluster.cont(id),
        }
        cluster.caught_up(id);
    }
}

/// Cuts every node off from the others for a while. Clients reach all of them throughout.
pub fn lose_quorum(cluster: &Cluster) {
    for id in cluster.ids() {
        cluster.proxy().set_cut(id, cluster.ids_without(id), true);
    }
    let_pass(OUTAGE);
    cluster.proxy().mend_all();
}

/// Restarts a node, which then loads its data until the result is dropped. Returns `None` if the test is skipped.
pub fn keep_loading(cluster: &mut Cluster, id: u64) -> Option<PausedDisk> {
    // The node can finish before it is stopped, so this may take another attempt.
    wait_for("a node that is loading", SOON, || {
        cluster.kill_9(id);
        cluster.restart(id);
        cluster.stop(id);
        let disk = PausedDisk::of(cluster.pid(id));
        cluster.cont(id);
        let reply = wait_for("a reply", SOON, || {
            Client::connect(cluster.client_address(id), SOON)
                .ok()?
                .call("GET key")
                .ok()
        });
        let is_loading = matches!(reply, Reply::Error { code, .. } if code == "LOADING");
        (is_loading || disk.is_none()).then_some(disk)
    })
}
