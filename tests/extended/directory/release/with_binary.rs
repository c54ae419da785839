//! Shards of a release and of this one. The scripts in `.ci` select this module by its path.

use std::path::Path;

use raftline::kv::FeatureLevel;
use support::cluster::Cluster;
use support::tools::{raftline, skip};

use crate::directory::trust::{assert_connected, await_roster};

#[test]
fn shards_find_each_other_throughout_an_upgrade() {
    let Some(releases) = std::env::var_os("RAFTLINE_RELEASES") else {
        return skip("needs the released binaries; run .ci/release-checks upgrade");
    };
    let old = Path::new(&releases).join("raftline-0.1.7");
    let mut shards = Cluster::builder(3).program(&old).start_shards(2);
    for at in [1, 0] {
        shards[at].await_level(FeatureLevel::FLOOR.0);
    }
    for at in [1, 0] {
        for id in 1..=3 {
            shards[at].terminate(id);
            shards[at].restart_as(id, &raftline());
            shards.settled();
            assert_connected(&shards);
        }
        await_roster(&shards[at]);
    }
}
