//! A kind of run in which all clients use a proxy and never retry, while links, nodes and the proxy itself fail.
//!
//! `applications` checks every reply. It accepts an error or a close only from a node whose journal has a recent gap.
//! Here every restart leaves one, as does an installed snapshot.

mod applications;
mod pipelines;

use raftline::kv::Reply;
use raftline::unstable::base::rng::Rng;
use raftline::unstable::node::ReadMode;

use super::{Event, MS, Mark, Report, World};
use crate::simulator::disk::End;
use crate::simulator::node::{Leases, Setup};
use crate::simulator::proxy::{Proxy, Upstream};
use crate::simulator::request::Request;
use applications::Applications;

const FAULTS: usize = 8;
/// The time for an election, for idle clients to resume, and for recorded pops to return.
const RECOVERY_MAX_US: u64 = 50_000 * MS;

struct Run {
    world: World,
    applications: Applications,
}

pub(super) fn run(seed: u64, trace: bool) -> Report {
    let mut rng = Rng::new(Rng::new(seed ^ u64::from_le_bytes(*b"proxying")).next_u64());
    let mut setup = Setup {
        is_at_least_once: !rng.one_in(4),
        has_small_batches: rng.one_in(3),
        snapshot_log_bytes: [u64::MAX, u64::MAX, 10_000][rng.below(3) as usize],
        ..Setup::as_released()
    };
    if rng.one_in(3) {
        (setup.leases, setup.read_mode) = (Leases::All, ReadMode::Lease);
    }
    let mut world = World::without_faults(seed, [3, 3, 3, 5][rng.below(4) as usize], setup, trace);
    world.say(Mark::World, |world| format!("{:?}", world.setup));
    world.set_delivery();
    assert_eq!(
        world.call_node(1, "XGROUP CREATE stream group $ MKSTREAM"),
        Some(Reply::Ok)
    );
    world.proxy().splits_frames = rng.one_in(2);
    let mut run = Run {
        world,
        applications: Applications::new(rng),
    };
    for _ in 0..FAULTS {
        run.pass(5, 80);
        run.inject();
    }
    run.finish()
}

impl World {
    /// Starts the proxy, unless it runs.
    pub(super) fn proxy(&mut self) -> &mut Proxy {
        if self.proxy.is_none() {
            self.at(self.now, Event::Proxy);
        }
        self.proxy.get_or_insert_default()
    }

    pub(super) fn on_proxy(&mut self) {
        self.proxy
            .as_mut()
            .expect("it runs")
            .step(&self.nodes, self.now / MS, &mut self.rng);
        self.after(100, 2 * MS, Event::Proxy);
    }
}

impl Run {
    fn pass(&mut self, least_ms: u64, most_ms: u64) {
        let end = self.world.now + (least_ms + self.world.rng.below(1 + most_ms - least_ms)) * MS;
        while self.world.now < end {
            self.applications.step(&mut self.world);
            self.world.run_until(self.world.now + 2 * MS);
        }
    }

    fn say(&mut self, what: &str) {
        self.world.say(Mark::Fault, |_| what.into());
        self.world.note_trouble(self.world.now);
    }

    fn for_links(&mut self, change: impl Fn(&mut Upstream, &mut Rng)) {
        let clients = self
            .world
            .proxy
            .iter_mut()
            .flat_map(|proxy| proxy.clients.values_mut());
        clients
            .filter_map(|client| client.link.as_mut())
            .for_each(|link| change(link, &mut self.world.rng));
    }

    /// Drops replies while commits continue, and then strikes.
    fn inject(&mut self) {
        self.say("some links stall");
        self.for_links(|link, rng| (link.holds_output, link.holds_input) = (rng.one_in(2), rng.one_in(8)));
        self.world.proxy().holds_abandoned = self.world.rng.one_in(2);
        self.pass(0, 40);
        match (self.world.rng.below(16), self.world.newest_leader()) {
            (0, _) => {
                self.say("the proxy is killed");
                self.applications.on_proxy_killed(&mut self.world);
            }
            (1, _) => {
                self.say("a client leaves");
                self.applications.dismiss_one(&mut self.world);
            }
            (2..=9, Some(leader)) => self.fail_over(leader),
            _ => {}
        }
        // The later rounds strike during resumptions.
        for _ in 0..=self.world.rng.below(4) {
            self.say("some links break");
            self.for_links(|link, rng| {
                link.is_broken |= link.holds_input || link.holds_output || rng.one_in(3)
            });
            self.pass(2, 20);
        }
        self.say("the abandoned links end");
        self.world.proxy().holds_abandoned = false;
    }

    fn fail_over(&mut self, leader: u64) {
        // Some followers lack the last entries.
        for id in self.world.ids() {
            if id != leader && self.world.rng.one_in(3) {
                self.world.network.cut(leader, id);
            }
        }
        self.pass(0, 20);
        let kinds = [
            "crashes",
            "loses power",
            "stops",
            "freezes",
            "is cut off",
            "hands over",
        ];
        let (kind, term) = (kinds[self.world.rng.below(6) as usize], self.world.newest_term());
        self.say(&format!("node {leader} {kind}"));
        let world = &mut self.world;
        world.network.heal();
        match kind {
            _ if world.boot(leader).is_none() => {}
            "crashes" => world.end(leader, End::Killed),
            "loses power" => world.end(leader, End::PowerFailed),
            "stops" => world.begin_to_stop(leader),
            "freezes" => world.pause(leader, 2000 * MS),
            "is cut off" => world.isolate(&[leader]),
            _ => _ = world.submit(leader, Request::transfer(None)),
        }
        if world.rng.one_in(3) {
            world.proxy().unreachable.insert(leader);
        }
        let end = self.world.now + [100, 2000, 2000][self.world.rng.below(3) as usize] * MS;
        while self.world.now < end && self.world.newest_term() == term {
            self.pass(2, 10);
        }
        self.pass(0, 60);
        self.say(&format!("node {leader} is back"));
        self.world.network.heal();
        self.world.resume(leader);
        self.world.proxy().unreachable.clear();
        self.world.on_start(leader);
    }

    fn finish(mut self) -> Report {
        self.say("the applications stop");
        self.applications.is_stopping = true;
        let end = self.world.now + RECOVERY_MAX_US;
        while let Err(problem) = self.applications.check_finished(&self.world) {
            assert!(self.world.now < end, "{problem}");
            self.pass(20, 20);
        }
        Report {
            simulated_us: self.world.now,
            done: self.applications.done,
            unknown: self.applications.doubts,
            resumptions: self.world.proxy().resumptions,
            terms: self.world.newest_term().0,
            entries: self.world.readers.store().applied(),
            installed: self.world.nodes.values().map(|node| node.disk.installed).sum(),
            returns: self.world.readers.returns.count(),
            is_latest: true,
            is_at_least_once: self.world.setup.is_at_least_once,
            digest: self.world.digest,
            ..Report::default()
        }
    }
}
