//! Libraries that count their peers.

use crate::upgraded;
use support::cluster::Cluster;
use support::scripts::Installation;

#[test]
fn socket_io_and_bullmq_find_their_peers_on_other_nodes() {
    let Some(installation) = Installation::find() else {
        return;
    };
    let cluster = upgraded(Cluster::builder(3).steady().start());
    installation.start("peers.cjs", &cluster, &[1, 2]).finish();
}
