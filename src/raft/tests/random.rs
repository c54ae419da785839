//! Seeded cluster runs with message loss, duplication and reordering, crashes that lose unsynced writes, slow disks,
//! one-way and two-way partitions, closed connections, leadership transfers and reads. `World` checks safety after
//! every step. When the faults stop, the cluster must recover.
//!
//! A failing run prints its seed; `SEED=…` runs only that seed.

use std::collections::BTreeMap;

use super::super::{Envelope, NodeId};
use super::world::{ELECTION_TIMEOUT_MS, HEARTBEAT_INTERVAL_MS, World};
use crate::base::rng::Rng;

const SEEDS: u64 = 200;
const STEPS: u64 = 800;

#[test]
#[ignore = "slow"]
fn random_runs_of_three_servers_are_safe_and_live() {
    run_seeds(3);
}

#[test]
#[ignore = "slow"]
fn random_runs_of_five_servers_are_safe_and_live() {
    run_seeds(5);
}

#[test]
#[ignore = "slow"]
fn random_runs_with_membership_changes_are_safe_and_live() {
    run(3, |n, seed| Chaos {
        has_operator: true,
        ..Chaos::new(n, seed)
    });
}

fn run_seeds(n: u64) {
    run(n, Chaos::new);
}

fn run(n: u64, chaos: fn(u64, u64) -> Chaos) {
    let number = |name| {
        std::env::var(name)
            .ok()
            .map(|value: String| value.parse().expect("a number"))
    };
    let seeds = match number("SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("SEEDS").unwrap_or(SEEDS),
    };
    let mut installs = BTreeMap::<(bool, bool), u64>::new();
    let all = seeds.end - seeds.start >= SEEDS;
    for seed in seeds {
        match std::panic::catch_unwind(|| chaos(n, seed).run()) {
            Ok(seen) => {
                for (way, count) in seen {
                    *installs.entry(way).or_default() += count;
                }
            }
            Err(panic) => {
                println!("SEED={seed} with {n} servers fails");
                std::panic::resume_unwind(panic);
            }
        }
    }
    let seen = [(false, false), (false, true)].map(|way| installs.contains_key(&way));
    assert!(
        !all || seen == [true, true],
        "snapshots were installed only {installs:?}"
    );
}

struct Chaos {
    world: World,
    rng: Rng,
    n: u64,
    /// One message in this many is lost or duplicated.
    loss: u64,
    /// The server, if any, whose clock is stopped, so that its view of the cluster goes stale.
    slow: Option<u64>,
    /// Delayed messages, which may arrive much later and after restarts.
    late: Vec<Envelope>,
    tickets: u64,
    proposals: u64,
    /// Whether the run includes membership changes and disk losses.
    has_operator: bool,
}

impl Chaos {
    fn new(n: u64, seed: u64) -> Chaos {
        let mut rng = Rng::new(seed);
        let loss = [0, 5, 20, 100][rng.below(4) as usize];
        let mut world = World::new(n, seed);
        if rng.one_in(4) {
            world.max_log_bytes = 600;
        }
        if rng.one_in(2) {
            world.max_append_bytes = 1;
            for id in 1..=n {
                world.crash(id);
                world.restart(id);
            }
        }
        Chaos {
            world,
            rng,
            n,
            loss,
            slow: None,
            late: Vec::new(),
            tickets: 0,
            proposals: 0,
            has_operator: false,
        }
    }

    /// Runs the scenario and returns the number of snapshot installations of each kind.
    fn run(mut self) -> BTreeMap<(bool, bool), u64> {
        for _ in 0..STEPS {
            self.step();
        }
        self.recover();
        self.world.installs
    }

    fn any(&mut self) -> u64 {
        1 + self.rng.below(self.n)
    }

    fn any_up(&mut self) -> Option<u64> {
        let id = self.any();
        self.world.is_up(id).then_some(id)
    }

    fn step(&mut self) {
        if self.has_operator && self.rng.one_in(20) {
            self.world.operate(&mut self.rng);
            self.n = self.world.servers.len() as u64;
        }
        match self.rng.below(100) {
            0..50 => self.network(),
            50..60 => self.time(),
            60..72 => {
                let id = self.any();
                self.world.persist(id);
            }
            72..83 => self.client(),
            83..86 => self.snapshot(),
            86..93 => self.link(),
            93..96 => self.silence(),
            _ => self.process(),
        }
    }

    /// Drops or delays messages in flight and advances time until a server campaigns. This produces successive leaders
    /// whose logs end differently.
    fn silence(&mut self) {
        let slow = self.world.leader().filter(|_| self.rng.one_in(2));
        self.slow = slow.or(self.slow).filter(|_| !self.rng.one_in(3));
        if let Some(id) = slow.filter(|_| self.rng.one_in(2)) {
            self.world.isolate(id);
        }
        let kept = self.rng.below(1 + self.world.network.len() as u64);
        self.late
            .extend(self.world.network.drain(kept as usize..).take(3));
        self.pass(ELECTION_TIMEOUT_MS + self.rng.clone().below(ELECTION_TIMEOUT_MS));
        for _ in 0..self.rng.below(12 * self.n) {
            self.network();
        }
    }

    fn pass(&mut self, ms: u64) {
        for id in self.world.ids() {
            if self.slow != Some(id) {
                self.world.tick_one(id, ms);
            }
        }
    }

    /// Delivers, drops or duplicates a message, usually one of the first few in flight.
    fn network(&mut self) {
        if self.rng.one_in(20) && !self.late.is_empty() {
            let pick = self.rng.below(self.late.len() as u64) as usize;
            let envelope = self.late.swap_remove(pick);
            return self.world.arrive(envelope);
        }
        let reach = if self.rng.one_in(4) { u64::MAX } else { 3 };
        let pick = self.rng.below(reach.min(self.world.network.len() as u64)) as usize;
        if self.world.network.is_empty() {
            return;
        }
        if self.rng.one_in(self.loss) {
            self.world.network.remove(pick);
        } else if self.rng.one_in(self.loss) {
            let again = self.world.network[pick].clone();
            match self.rng.below(2) {
                0 => self.world.network.push(again),
                _ => self.late.push(again),
            }
        } else {
            self.world.deliver(pick);
        }
    }

    fn time(&mut self) {
        let ms = if self.rng.one_in(8) {
            ELECTION_TIMEOUT_MS
        } else {
            60
        };
        let ms = 1 + self.rng.below(ms);
        if self.rng.one_in(3) {
            let id = self.any();
            self.world.tick_one(id, ms);
        } else {
            self.pass(ms);
        }
    }

    fn client(&mut self) {
        let Some(id) = self.any_up() else { return };
        let leads = |id: &u64| self.world.is_up(*id) && self.world.raft(*id).is_leader();
        let leaders: Vec<u64> = self.world.ids().into_iter().filter(leads).collect();
        let id = match self.rng.below(1 + leaders.len() as u64) as usize {
            0 => id,
            i => leaders[i - 1],
        };
        match self.rng.below(10) {
            0..5 => {
                self.proposals += 1;
                let _ = self.world.propose(id, &format!("command {}", self.proposals));
            }
            5..9 => {
                self.tickets += 1;
                self.world.read(id, self.tickets);
            }
            _ => {
                let target = Some(NodeId(self.any())).filter(|_| self.rng.one_in(2));
                let _ = self.world.with(id, |raft| raft.transfer(target));
            }
        }
    }

    /// Performs a random snapshot action, such as taking one, crashing between writing the file and compacting the log,
    /// or delaying or releasing an installation.
    fn snapshot(&mut self) {
        let Some(id) = self.any_up() else { return };
        let kept = if self.rng.one_in(2) { 0 } else { self.rng.below(12) };
        match self.rng.below(12) {
            0 => {
                self.world.write_snapshot(id);
                self.world.crash(id);
            }
            1 | 2 => self.world.server(id).holds_install = true,
            3..5 => self.world.release_install(id),
            5 => {
                let last = self.world.raft(id).snapshot().last;
                self.world.with(id, |raft| raft.snapshot_lost(last));
            }
            6 => self.lag(id),
            7 => self.world.forget(id, kept),
            _ => self.world.take_snapshot(id, kept),
        }
    }

    /// Drops messages to this server while the others continue and the leader compacts the entries it needs. Its disk
    /// and its snapshot installation may be delayed while a leader with a different log takes over.
    fn lag(&mut self, id: u64) {
        self.end_faults();
        let leads = |world: &World| {
            let leader = world.leader()?;
            world.raft(leader).has_committed_in_term().then_some(leader)
        };
        for _ in 0..60 {
            if leads(&self.world).is_none() {
                self.world.tick(ELECTION_TIMEOUT_MS / 10);
                self.world.settle();
            }
        }
        let Some(leader) = leads(&self.world).filter(|leader| *leader != id) else {
            return;
        };
        self.world.server(id).holds_install = self.rng.one_in(2);
        self.world.server(id).disk.is_held = self.rng.one_in(2);
        for _ in 0..1 + self.rng.below(4) {
            let _ = self.world.propose(leader, "more");
            self.world.network.retain(|envelope| envelope.to.0 != id);
            self.world.settle_without(id);
        }
        self.world.take_snapshot(leader, 0);
        self.world.connect(leader, id);
        self.burst();
        let next = self.any();
        if self.rng.one_in(2) && next != id && self.world.is_up(next) {
            let _ = self.world.with(leader, |raft| raft.transfer(Some(NodeId(next))));
            self.burst();
        }
        self.world.release_install(id);
    }

    fn link(&mut self) {
        let (a, b) = (self.any(), self.any());
        match self.rng.below(10) {
            _ if a == b => {}
            0..2 => self.world.cut(a, b),
            2 => {
                self.world.cut(a, b);
                self.world.cut(b, a);
            }
            3 => self.world.isolate(a),
            4..7 => self.world.heal(),
            7..9 => self.world.connect(a, b),
            _ if self.world.is_up(a) => self.world.closed(a, b),
            _ => {}
        }
    }

    fn process(&mut self) {
        let id = self.any();
        match (self.world.is_up(id), self.rng.below(6)) {
            (true, 0) => self.world.crash(id),
            (true, 1) => self.world.crash_after_write(id),
            (true, 2 | 3) => self.world.server(id).disk.is_held = true,
            (true, _) => self.world.release_disk(id),
            (false, _) => self.world.restart(id),
        }
    }

    /// Delivers many messages in a short time.
    fn burst(&mut self) {
        for _ in 0..self.rng.below(150) {
            if self.rng.one_in(30) {
                self.pass(HEARTBEAT_INTERVAL_MS);
            }
            self.network();
        }
    }

    /// Stops the faults. Within ten election timeouts there must be a leader, its proposals must commit everywhere, and
    /// every read must complete.
    fn recover(&mut self) {
        self.end_faults();
        self.idle(6 * ELECTION_TIMEOUT_MS);
        self.repair_members();
        let leader = self.world.leader().expect("no leader");
        let members = self.world.raft(leader).status().membership.clone();
        let members: Vec<u64> = members.voters.iter().map(|id| id.0).collect();
        let all = self.world.raft(leader).status().last_log.index.0;
        for id in members.clone() {
            assert_eq!(
                self.world.commit_index(id),
                all,
                "server {id} does not learn what is committed"
            );
            self.tickets += 1;
            self.world.read(id, self.tickets);
        }
        self.world.settle();
        for id in members.clone() {
            assert!(
                self.world.reads.iter().any(|read| read.0 == id),
                "server {id} can't read"
            );
        }
        let entry = self
            .world
            .propose(leader, "the end")
            .expect("the leader takes no proposal");
        self.idle(4 * ELECTION_TIMEOUT_MS);
        for id in members {
            assert_eq!(
                self.world.commit_index(id),
                entry.index.0,
                "server {id} does not commit"
            );
            assert_eq!(self.world.server(id).applied.len() as u64, entry.index.0);
        }
        assert_eq!(self.world.invariants.commit_index(), entry.index);
    }

    /// Waits until all membership changes are complete and all members are healthy.
    fn repair_members(&mut self) {
        for _ in 0..1000 {
            if !self.has_operator || self.world.repair_members() {
                return self.idle(2 * ELECTION_TIMEOUT_MS);
            }
            self.idle(HEARTBEAT_INTERVAL_MS);
        }
        let leader = self.world.leader().map(|id| self.world.raft(id).status());
        panic!("a change does not come to its end: {leader:?}");
    }

    fn end_faults(&mut self) {
        self.world.heal();
        for id in self.world.ids() {
            if !self.world.is_up(id) {
                self.world.restart(id);
            }
            self.world.release_disk(id);
            self.world.release_install(id);
        }
        self.world.settle();
    }

    fn idle(&mut self, ms: u64) {
        for _ in 0..ms / 10 {
            self.world.tick(10);
            self.world.settle();
            self.world.take_needed_snapshots();
        }
    }
}
