//! The last phase of a seed with `raft.commit_mode = "memory"`: a new cluster with slow disks, whose voters crash under
//! load. Most often all of them do so within one sync, and again while the next leader replicates its padding.
//!
//! `raft::invariants` decides which entries may be lost. In the end, every node must have exactly the other
//! acknowledged writes. One that `WAITAOF` has confirmed must be on a quorum of disks at once.

use raftline::kv::Reply;
use raftline::raft::EntryId;
use raftline::unstable::base::rng::Rng;

use super::{MS, Mark, Report, World};
use crate::simulator::checker::is_on_quorum;
use crate::simulator::connection::Pending;
use crate::simulator::disk::End;
use crate::simulator::node::{Leases, Setup};

const ROUNDS: usize = 3;

struct Blackouts {
    world: World,
    rng: Rng,
    last_value: u64,
    /// The writes in flight with their nodes and values, and the `WAITAOF`s with the entries that they follow.
    writes: Vec<(u64, u64, Pending)>,
    waits: Vec<(EntryId, Pending)>,
    acknowledged: Vec<(u64, EntryId)>,
}

pub(super) fn run(seed: u64, nodes: u64, trace: bool) -> Report {
    let mut rng = Rng::new(Rng::new(seed ^ u64::from_le_bytes(*b"blackout")).next_u64());
    let mut setup = Setup {
        is_tight: rng.one_in(4),
        has_small_batches: rng.one_in(4),
        leases: [Leases::Nobody, Leases::Nobody, Leases::All][rng.below(3) as usize],
        snapshot_log_bytes: [u64::MAX, 1000][rng.below(2) as usize],
        ..Setup::as_released()
    };
    setup.commit_in_memory(&mut rng);
    let mut run = Blackouts {
        world: World::without_faults(seed, nodes, setup, trace),
        rng,
        last_value: 0,
        writes: Vec::new(),
        waits: Vec::new(),
        acknowledged: Vec::new(),
    };
    run.world.allow_slow_entries(false);
    run.world
        .say(Mark::World, |world| format!("blackouts: {:?}", world.setup));
    (0..ROUNDS).for_each(|_| run.round());
    run.check_keys();
    Report {
        simulated_us: run.world.now,
        unsynced_commits: run.world.checker.unsynced.commits,
        lost_entries: run.world.checker.unsynced.lost,
        digest: run.world.digest,
        ..Report::default()
    }
}

impl Blackouts {
    fn round(&mut self) {
        let sync_us = [2, 10, 30][self.rng.below(3) as usize] * MS;
        for id in self.world.ids() {
            self.world.node(id).disk.log_latency_us = Some((sync_us / 2, sync_us));
        }
        self.write_for(4 * sync_us + 20 * MS);
        self.crash_some();
        if self.rng.one_in(3) {
            let term = self.world.newest_term();
            self.run_until("a leader is elected", |world| {
                world.newest_leader().is_some() && world.newest_term() >= term
            });
            let pause_us = self.rng.below(3 * sync_us);
            self.write_for(pause_us);
            self.crash_some();
        }
        self.run_until("all voters recover", |world| {
            let is_whole = |id: &u64| {
                let node = &world.nodes[id];
                world.has_settled(*id) && !node.is_doubting() && !node.disk.is_impaired()
            };
            world.newest_leader().is_some() && world.ids().iter().all(is_whole)
        });
    }

    /// Crashes voters at about the same time, or one after the other while the first restart.
    fn crash_some(&mut self) {
        let mut ids = self.world.ids();
        let spared = [0, 0, 0, 1, ids.len() / 2][self.rng.below(5) as usize];
        let pause_max_us = [1, 1, 2 * MS, 150 * MS][self.rng.below(4) as usize];
        while ids.len() > spared {
            let id = ids.swap_remove(self.rng.below(ids.len() as u64) as usize);
            if self.world.boot(id).is_none() {
                continue;
            }
            self.world.say(Mark::Fault, |_| format!("node {id} crashes"));
            self.world
                .end(id, [End::PowerFailed, End::Killed][self.rng.below(2) as usize]);
            if self.rng.one_in(8) && !self.world.nodes.values().any(|node| node.disk.is_impaired()) {
                self.world
                    .say(Mark::Fault, |_| format!("node {id} loses its log"));
                self.world.node(id).disk.discard();
            }
            let pause_us = self.rng.below(pause_max_us);
            self.write_for(pause_us);
        }
    }

    fn write_for(&mut self, us: u64) {
        let end = self.world.now + us;
        self.collect();
        while self.world.now < end {
            let id = self.world.any_node();
            self.last_value += 1;
            let pending = self.world.submit(id, format!("SET b/{0} {0}", self.last_value));
            self.writes.push((id, self.last_value, pending));
            let pause_us = 100 + self.rng.below(us / 10 + MS);
            self.world.run_until(end.min(self.world.now + pause_us));
            self.collect();
        }
    }

    fn run_until(&mut self, what: &str, has_happened: impl Fn(&World) -> bool) {
        let end = self.world.now + self.world.revival_us();
        while !has_happened(&self.world) {
            assert!(
                self.world.now < end,
                "liveness: after the crashes, it is not so that {what}"
            );
            self.world.run_until(self.world.now + 5 * MS);
            self.collect();
        }
    }

    /// Handles the replies that have arrived. A loss takes an election, which is much slower than that.
    fn collect(&mut self) {
        let world = &mut self.world;
        for (node, value, pending) in self.writes.extract_if(.., |(.., pending)| !pending.is_waiting()) {
            if pending.reply() == Some(Reply::Ok) {
                let index = world.checker.index_of(value);
                let id = index.and_then(|index| world.checker.invariants.committed_at(index));
                let id = id.unwrap_or_else(|| panic!("acknowledged writes are committed: not {value}"));
                self.acknowledged.push((value, id));
                if value.is_multiple_of(4) {
                    self.waits.push((id, world.submit(node, "WAITAOF 1 0 0")));
                }
            }
        }
        for (id, pending) in self.waits.extract_if(.., |(_, pending)| !pending.is_waiting()) {
            let is_confirmed =
                matches!(pending.reply(), Some(Reply::List(copies)) if copies[0] == Reply::Integer(1));
            // The node may have restarted between the two requests, which a client would notice.
            let is_kept = world.checker.invariants.committed_at(id.index) == Some(id);
            assert!(
                !is_confirmed || !is_kept || is_on_quorum(id, world.checker.membership(), &world.nodes),
                "WAITAOF confirms only synced writes: not {id}"
            );
        }
    }

    fn check_keys(&mut self) {
        let world = &mut self.world;
        for (id, writes) in world.ids().into_iter().cycle().zip(self.acknowledged.chunks(16)) {
            let keys = Vec::from_iter(writes.iter().map(|(value, _)| format!("b/{value}")));
            let expected = writes.iter().map(|(value, entry)| {
                match world.checker.invariants.committed_at(entry.index) == Some(*entry) {
                    true => Reply::Value(value.to_string().into()),
                    false => Reply::Nil,
                }
            });
            let expected = Reply::List(Vec::from_iter(expected));
            let found = world.call_node(id, format!("MGET {}", keys.join(" ")));
            assert!(
                found.as_ref() == Some(&expected),
                "only the lost writes are missing: node {id} has {found:?} instead of {expected:?}"
            );
        }
    }
}
