//! Three raftline nodes with default settings.

use std::time::Duration;

use support::cluster::Cluster;

use crate::{Subject, resp};

/// Starts the nodes. Unless `rtt` is zero, they reach each other through a relay with that round-trip time.
pub fn cluster(rtt: Duration) -> Cluster {
    let builder = Cluster::builder(3).set("storage", "segment_size = \"64MiB\"");
    if rtt.is_zero() {
        return builder.start();
    }
    let cluster = builder.proxied().start();
    cluster.proxy().set_round_trip(rtt);
    cluster
}

pub fn start(rtt: Duration) -> Subject {
    let cluster = cluster(rtt);
    Subject {
        name: "raftline, 3 nodes",
        run: Box::new(move |load, duration| {
            let id = if load.at_follower {
                cluster.follower()
            } else {
                cluster.leader()
            };
            resp::run(&cluster.client_address(id).to_string(), load, duration)
        }),
    }
}
