//! Three raftline nodes with default settings.

use std::path::Path;
use std::time::Duration;

use support::cluster::{Builder, Cluster};

use crate::{Subject, resp};

pub fn builder() -> Builder {
    Cluster::builder(3).set("storage", "segment_size = \"64MiB\"")
}

/// Starts the nodes. Unless `rtt` is zero, they reach each other through a relay with that round-trip time.
pub fn with_round_trip(builder: Builder, rtt: Duration) -> Cluster {
    if rtt.is_zero() {
        return builder.start();
    }
    let cluster = builder.proxied().start();
    cluster.proxy().set_round_trip(rtt);
    cluster
}

pub fn start(rtt: Duration) -> Subject {
    subject("raftline, 3 nodes", with_round_trip(builder(), rtt))
}

/// Starts the nodes from another build of raftline.
pub fn start_baseline(program: &Path) -> Subject {
    subject("baseline, 3 nodes", builder().program(program).start())
}

fn subject(name: &'static str, cluster: Cluster) -> Subject {
    Subject {
        name,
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
