//! Libraries that count their peers, in standalone mode.

use crate::upgraded;
use support::cluster::Cluster;
use support::scripts::Installation;

#[test]
fn socket_io_and_bullmq_find_their_peers_on_other_nodes() {
    let Some(installation) = Installation::find() else {
        return;
    };
    let builder = Cluster::builder(3).steady().set("redis", "mode = \"standalone\"");
    let cluster = upgraded(builder.start());
    installation.start("peers.cjs", &cluster, &[1, 2]).finish();
}
