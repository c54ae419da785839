//! Starts a cluster whose clocks are right, and in which no fault happens by itself.

use raftline::kv::FeatureLevel;

use super::{Event, MS, SWEEP_US, Versions, World};
use crate::simulator::elections::Elections;
use crate::simulator::node::{self, Node, Setup};
use crate::simulator::request::Request;

impl World {
    /// Returns an idle cluster that node 1 leads.
    pub(super) fn without_faults(seed: u64, nodes: u64, setup: Setup, trace: bool) -> World {
        let mut world = World::new(seed, nodes, trace);
        world.setup = setup.clone();
        (world.checker.unsynced.is_allowed, world.outlives_loss) = (setup.unsynced_max.is_some(), true);
        world.checker.elections = Elections::new(setup.drift_max_ppm);
        (world.time.is_synchronized, world.uneven.wrong_clock) = (true, None);
        world.uneven.versions = Versions::Latest;
        for id in world.ids() {
            let node = Node::new(id, &setup, node::first_membership(nodes), &mut world.rng);
            world.nodes.insert(id, node);
            world.at(0, Event::Start(id));
        }
        world.calm_down();
        let network = &mut world.network;
        (network.may_stall, network.times_out, network.style.is_tcp) = (false, false, true);
        world.at(SWEEP_US, Event::Sweep);
        while !world.nodes[&1].is_leader() || world.readers.store().level() < FeatureLevel::LATEST {
            assert!(world.now < 60_000 * MS, "liveness: the cluster does not start");
            world.run_until(world.now + 500 * MS);
            world.call_node(1, Request::transfer(Some(1)));
        }
        world.run_until(world.now + 1000 * MS);
        world
    }
}
