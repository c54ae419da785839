//! Client-side caching in stock libraries.

use crate::upgraded;
use support::cluster::Cluster;
use support::scripts::Installation;

#[test]
fn caches_on_a_follower_follow_the_writes_through_every_node() {
    let Some(installation) = Installation::find() else {
        return;
    };
    let cluster = upgraded(Cluster::builder(3).steady().start());
    let follower = cluster.follower();
    let ids = [vec![follower], cluster.ids_without(follower)].concat();
    for name in ["caching.py", "caching.cjs"] {
        installation.start(name, &cluster, &ids).finish();
    }
}
