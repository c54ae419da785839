//! Shards of a release and of this one. The scripts in `.ci` select this module by its path.

use std::path::Path;

use support::cluster::Cluster;
use support::tools::{raftline, skip};

use crate::directory::trust::{assert_connected, await_roster};

#[test]
#[ignore = "slow"]
fn shards_find_each_other_throughout_an_upgrade_from_0_1_3() {
    upgrade_shards("0.1.3", &[[0, 1], [1, 0]]);
}

#[test]
#[ignore = "slow"]
fn shards_find_each_other_throughout_an_upgrade_from_0_1_4() {
    upgrade_shards("0.1.4", &[[1, 0]]);
}

#[test]
#[ignore = "slow"]
fn shards_find_each_other_throughout_an_upgrade_from_0_1_5() {
    upgrade_shards("0.1.5", &[[1, 0]]);
}

#[test]
fn shards_find_each_other_throughout_an_upgrade_from_0_1_7() {
    upgrade_shards("0.1.7", &[[1, 0]]);
}

fn upgrade_shards(version: &str, orders: &[[usize; 2]]) {
    let Some(releases) = std::env::var_os("RAFTLINE_RELEASES") else {
        return skip("needs the released binaries; run .ci/release-checks upgrade");
    };
    let old = Path::new(&releases).join(format!("raftline-{version}"));
    for &order in orders {
        let mut shards = Cluster::builder(3).program(&old).start_shards(2);
        for at in order {
            for id in 1..=3 {
                shards[at].terminate(id);
                shards[at].restart_as(id, &raftline());
                shards.settled();
                assert_connected(&shards);
            }
            await_roster(&shards[at]);
        }
    }
}
