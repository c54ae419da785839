//! A short run in which every node has `cluster.auto_join`, and data directories are wiped during and after founding.
//!
//! The usual checks treat all nodes as one cluster, so a second cluster violates them. They start afresh only when no
//! node has a term any more. In a careful run, wipes spare a majority, and every node must become a voter by itself. In
//! a reckless run, any nodes are wiped and only safety is checked.

use std::collections::{BTreeMap, BTreeSet};

use raftline::raft::{Index, NodeId, Term};
use raftline::storage::JoinRecord;
use raftline::unstable::JoinInput;
use raftline::unstable::base::rng::Rng;
use raftline::unstable::node::{JoinAction, MembershipChange};
use raftline::unstable::transport::{Event as Peer, Profile};
use tokio::sync::oneshot;

use super::{Event, Fault, MS, Mark, Readers, Report, SWEEP_US, Theme, World};
use crate::simulator::checker::Checker;
use crate::simulator::elections::Elections;
use crate::simulator::node::{self, Node, Setup};

/// The transport's handshake timeout.
const EXCHANGE_US: u64 = 2000 * MS;
/// Long enough for empty nodes to found a cluster and elect a leader, even if each round waits for a timeout.
const FOUNDING_US: u64 = 8000 * MS;
const RECOVERY_US: u64 = 60_000 * MS;

const FAULTS: [Fault; 16] = [
    Fault::CutOneWay,
    Fault::CutBothWays,
    Fault::Isolate,
    Fault::Halves,
    Fault::Heal,
    Fault::Heal,
    Fault::Heal,
    Fault::Heal,
    Fault::Close,
    Fault::Reset,
    Fault::Pause,
    Fault::Kill,
    Fault::Stop,
    Fault::PowerFailure,
    Fault::Flicker,
    Fault::Blackout,
];

/// A scheduled event of this scenario. Exchanges are identified by number.
pub(super) enum Step {
    /// A request reaches the process that ran when it was sent, if any.
    Request(u64, Option<u64>, Box<Profile>),
    Response(u64, Box<Profile>),
    Timeout(u64),
    /// A write ends, in the data directory with this `life`.
    Stored {
        node: u64,
        boot: u64,
        life: u64,
        record: JoinRecord,
    },
    Wipe,
    Remove,
    Write,
}

#[derive(Clone, Copy)]
struct Exchange {
    from: u64,
    boot: u64,
    to: u64,
    expires_us: u64,
}

/// A data directory whose removal was requested.
struct Removal {
    incarnation: u64,
    is_committed: bool,
}

#[derive(Default)]
pub(super) struct Joins {
    /// The number of initial members; 0 in other scenarios.
    initial: u64,
    is_careful: bool,
    exchanges: BTreeMap<u64, Exchange>,
    /// Whether any node has begun to record a founding.
    has_founder: bool,
    has_wiped: bool,
    /// The nodes that have a term.
    with_data: BTreeSet<u64>,
    /// Since when each incarnation has held a committed membership that names it.
    bound_us: BTreeMap<u64, u64>,
    removals: BTreeMap<u64, Removal>,
}

impl Joins {
    pub(super) fn is_enabled(&self) -> bool {
        self.initial > 0
    }
}

/// Runs the scenario. Panics if a check fails.
pub(super) fn run(seed: u64, trace: bool) -> Report {
    let mut rng = Rng::new(Rng::new(seed.rotate_left(32) ^ 3).next_u64());
    let initial = [1, 2, 3, 3, 3, 3, 3, 3, 3, 5][rng.below(10) as usize];
    let nodes = initial + if initial < 3 { 0 } else { rng.below(3) };
    let mut world = World::new(seed, nodes.max(3), trace);
    world.nodes.retain(|id, _| *id <= nodes);
    let end_us = world.begin_joining(initial, rng.one_in(2));
    world.run_until(end_us);
    world.calm_down();
    if world.joins.is_careful {
        world.await_voters();
        world.maybe_lose_initial_members();
    } else {
        world.wipe_all_but_one();
    }
    Report {
        simulated_us: world.now,
        terms: world.newest_term().0,
        entries: world.checker.invariants.commit_index().0,
        changes: world.checker.memberships.len() - 1,
        installed: world.nodes.values().map(|node| node.disk.installed).sum(),
        digest: world.digest,
        ..Report::default()
    }
}

impl World {
    /// Returns when the faults should stop.
    fn begin_joining(&mut self, initial: u64, is_careful: bool) -> u64 {
        self.joins = Joins {
            initial,
            is_careful,
            ..Joins::default()
        };
        self.setup = Setup {
            election_timeout_ms: 1000,
            request_timeout_ms: 1000,
            drift_max_ppm: 0,
            ..Setup::any(Theme::Leaders, &mut self.rng)
        };
        (self.time.is_synchronized, self.uneven.wrong_clock) = (false, None);
        (self.faults, self.fault_pause_us) = (FAULTS.into(), (300 + self.rng.below(1200)) * MS);
        self.forget_cluster();
        self.say(Mark::World, |world| {
            let (setup, style) = (&world.setup, &world.network.style);
            format!("{initial} initial members, careful: {is_careful}: {setup:?}, {style:?}")
        });
        for id in self.ids() {
            let mut node = Node::new(id, &self.setup, node::first_membership(initial), &mut self.rng);
            node.joins_automatically = true;
            self.nodes.insert(id, node);
            self.set_disk_pace(id, (100, 2 * MS));
            self.after(
                0,
                if id <= initial { 500 * MS } else { 6000 * MS },
                Event::Start(id),
            );
        }
        // Without faults, the founders are known after 3 s, and there is a leader after 5 s.
        let first_us = (2000 + self.rng.below(4500)) * MS;
        self.at(first_us, Event::Fault);
        self.after(first_us, first_us + 1500 * MS, Event::Join(Step::Wipe));
        self.after(first_us, first_us + 4000 * MS, Event::Join(Step::Remove));
        self.at(4000 * MS, Event::Join(Step::Write));
        self.at(SWEEP_US, Event::Sweep);
        first_us + (2000 + self.rng.below(4000)) * MS
    }

    fn forget_cluster(&mut self) {
        self.checker = Checker::new(node::first_membership(self.joins.initial), Elections::new(0));
        self.readers = Readers::new(0);
    }

    pub(super) fn on_join_step(&mut self, step: Step) {
        match step {
            Step::Request(number, boot, profile) => self.on_join_request(number, boot, *profile),
            Step::Response(number, profile) => {
                let exchange = self.joins.exchanges.get(&number);
                if exchange.is_some_and(|exchange| !self.network.is_cut(exchange.to, exchange.from)) {
                    self.end_exchange(number, Ok(profile));
                }
            }
            Step::Timeout(number) => self.end_exchange(number, Err("timed out".into())),
            Step::Stored {
                node,
                boot,
                life,
                record,
            } => self.on_join_stored(node, boot, life, record),
            Step::Wipe | Step::Remove | Step::Write if self.is_calm => {}
            Step::Wipe => self.wipe_some(),
            Step::Remove => self.remove_one(),
            Step::Write => self.write_to_leader(),
        }
    }

    // --- exchanges and records

    pub(super) fn perform_join(&mut self, from: u64, action: JoinAction) {
        let Node { boot, life, .. } = self.nodes[&from];
        match action {
            JoinAction::Exchange(address, profile) => {
                let to = address[1..].split_once('-').and_then(|(id, _)| id.parse().ok());
                let (to, expires_us) = (to.expect("an address of the simulation"), self.now + EXCHANGE_US);
                let number = self.scheduled;
                let exchange = Exchange {
                    from,
                    boot,
                    to,
                    expires_us,
                };
                self.joins.exchanges.insert(number, exchange);
                self.at(expires_us, Event::Join(Step::Timeout(number)));
                self.send_join(Step::Request(number, self.boot(to), profile));
            }
            JoinAction::Store(record) => {
                self.joins.has_founder = true;
                let stored = Step::Stored {
                    node: from,
                    boot,
                    life,
                    record,
                };
                let most_us = if self.rng.one_in(4) { 300 * MS } else { 5 * MS };
                self.after(100, most_us, Event::Join(stored));
            }
        }
    }

    pub(super) fn send_join(&mut self, step: Step) {
        let is_late = !self.is_calm && self.rng.one_in(40);
        let delay_us = self.network.delay_us(&mut self.rng);
        self.after(
            delay_us,
            delay_us + u64::from(is_late) * EXCHANGE_US,
            Event::Join(step),
        );
    }

    fn on_join_request(&mut self, number: u64, boot: Option<u64>, profile: Profile) {
        let Some(&Exchange {
            from, to, expires_us, ..
        }) = self.joins.exchanges.get(&number)
        else {
            return;
        };
        if self.network.is_cut(from, to) || self.network.is_cut(to, from) {
            return;
        }
        if boot.is_some_and(|boot| self.is_running(to, boot)) {
            let (responder, response) = oneshot::channel();
            let process = self.node(to).process.as_mut().expect("it runs");
            process.exchanges.push((number, expires_us, response));
            self.join_input(to, JoinInput::Request(profile, responder));
        } else if !self.rng.one_in(4) {
            self.end_exchange(number, Err("connection refused".into()));
        }
    }

    fn join_input(&mut self, id: u64, input: JoinInput) {
        if let Some(process) = &mut self.node(id).process {
            process.inputs.joins.push(input);
            self.wake_soon(id);
        }
    }

    fn end_exchange(&mut self, number: u64, result: Result<Box<Profile>, String>) {
        if let Some(Exchange { from, boot, to, .. }) = self.joins.exchanges.remove(&number)
            && self.is_running(from, boot)
        {
            self.say(Mark::Message, |_| {
                format!("node {from} hears from {to}: {result:?}")
            });
            let result = result.map(|profile| *profile);
            self.join_input(from, JoinInput::Response(node::addresses(to, 0).peer, result));
        }
    }

    /// A write that a crash has interrupted may have taken effect.
    fn on_join_stored(&mut self, id: u64, boot: u64, life: u64, record: JoinRecord) {
        let is_same = (self.nodes[&id].boot, self.nodes[&id].life) == (boot, life);
        if is_same && (self.is_running(id, boot) || self.rng.one_in(2)) {
            self.say(Mark::Process, |_| format!("node {id} stores {record:?}"));
            self.node(id).join_record = Some(record.clone());
            self.join_input(id, JoinInput::Stored(record));
        }
    }

    // --- checks

    /// Call it after each event loop iteration.
    pub(super) fn observe_joining(&mut self, id: u64) {
        let node = &self.nodes[&id];
        let raft = node.process.as_ref().expect("it had a turn").machine().raft();
        let entry = raft.membership_entry();
        let is_bound = raft.membership().incarnations.get(&NodeId(id)) == Some(&node.incarnation);
        if is_bound
            && (Index(1)..=raft.commit_index()).contains(&entry.index)
            && node.disk.durable().holds(entry)
        {
            self.joins.bound_us.entry(node.incarnation).or_insert(self.now);
        }
        let has_data = raft.term() > Term(0);
        // A leader may remind a new data directory of what an unbound predecessor has acknowledged. It then resyncs.
        if node.life > 0 && raft.is_recovering() {
            self.node(id).disk.was_asked_to_rebuild = true;
        }
        self.set_has_data(id, has_data);
        for (id, removal) in &mut self.joins.removals {
            let bound = self.checker.membership().incarnations.get(&NodeId(*id));
            let is_member = bound == Some(&removal.incarnation);
            assert!(
                !(is_member && removal.is_committed),
                "a removed member stays out: node {id} is back with its old data directory"
            );
            removal.is_committed = !is_member;
        }
    }

    fn set_has_data(&mut self, id: u64, has_data: bool) {
        if has_data {
            self.joins.with_data.insert(id);
        } else if self.joins.with_data.remove(&id) && self.joins.with_data.is_empty() {
            self.say(Mark::World, |_| "nothing is left of the cluster".into());
            self.forget_cluster();
        }
    }

    /// Whether the committed membership has the node's current data directory as a voter.
    fn is_intact_voter(&self, id: u64) -> bool {
        let membership = self.checker.membership();
        membership.voters.contains(&NodeId(id))
            && membership.incarnations.get(&NodeId(id)) == Some(&self.nodes[&id].incarnation)
    }

    fn was_told_to_leave(&self, id: u64) -> bool {
        let removal = self.joins.removals.get(&id);
        removal.is_some_and(|removal| removal.incarnation == self.nodes[&id].incarnation)
    }

    /// Whether there are at least `count` voters, none is leaving, and no member is lost. A lost learner counts,
    /// because its promotion may be in flight.
    fn has_steady_voters(&self, count: usize) -> bool {
        let membership = self.checker.membership();
        let is_steady = |id: &NodeId| self.is_intact_voter(id.0) && !self.was_told_to_leave(id.0);
        let is_present = |(id, bound): (&NodeId, &u64)| self.nodes[&id.0].incarnation == *bound;
        !membership.is_joint()
            && membership.voters.len() >= count
            && membership.incarnations.iter().all(is_present)
            && membership.voters.iter().all(is_steady)
    }

    /// Checks that every node becomes a voter and follows a leader, unless it was removed.
    fn await_voters(&mut self) {
        let end = self.now + RECOVERY_US;
        loop {
            let has_joined = |node: &Node| {
                let follows = node
                    .process
                    .as_ref()
                    .and_then(|process| process.machine().raft().leader());
                self.was_told_to_leave(node.id) || (self.is_intact_voter(node.id) && follows.is_some())
            };
            let late = self.nodes.values().filter(|node| !has_joined(node));
            let late: Vec<u64> = late.map(|node| node.id).collect();
            if late.is_empty() && !self.checker.membership().is_joint() {
                return;
            }
            assert!(
                self.now < end,
                "liveness: nodes {late:?} do not join by themselves; committed is {:?}",
                self.checker.membership()
            );
            self.run_until(self.now + 100 * MS);
        }
    }

    // --- the operator

    fn write_to_leader(&mut self) {
        self.after(100 * MS, 800 * MS, Event::Join(Step::Write));
        let Some(leader) = self.newest_leader() else {
            return;
        };
        self.submit(leader, format!("SET k {}", self.now));
    }

    fn wipe_some(&mut self) {
        self.after(100 * MS, 3000 * MS, Event::Join(Step::Wipe));
        let (victim, is_many) = (self.any_node(), self.rng.one_in(3));
        for id in self.ids().into_iter().rev() {
            if (id == victim || (is_many && self.rng.one_in(2))) && self.may_wipe(id) {
                self.wipe_volume(id);
            }
        }
    }

    fn may_wipe(&self, id: u64) -> bool {
        let joins = &self.joins;
        if joins.is_careful {
            let is_first = !joins.has_wiped && joins.initial >= 3;
            let is_leaving = self.was_told_to_leave(id) && !joins.removals[&id].is_committed;
            if is_leaving || !(is_first || !joins.has_founder || self.has_steady_voters(3)) {
                return false;
            }
        }
        // If only later members have data, they prevent a second cluster only while they can reach an initial one.
        let keeps_data =
            |other: u64| other != id && self.nodes[&other].disk.durable().hard_state.term > Term(0);
        id > joins.initial
            || joins.with_data.iter().all(|other| *other <= joins.initial)
            || (1..=joins.initial).any(keeps_data)
    }

    fn wipe_volume(&mut self, id: u64) {
        self.say(Mark::Fault, |_| {
            format!("the data directory of node {id} is wiped")
        });
        // A leader may still count what an earlier directory has acknowledged.
        let bound = self.checker.membership().incarnations.get(&NodeId(id)).copied();
        let earlier = self
            .node(id)
            .lost
            .take_if(|(incarnation, _)| Some(*incarnation) == bound);
        self.replace_disk(id, node::first_membership(self.joins.initial));
        if earlier.is_some() {
            self.node(id).lost = earlier;
        }
        // As in the network, the messages of a wiped directory are lost with it.
        for process in self.nodes.values_mut().filter_map(|node| node.process.as_mut()) {
            let is_lost = |input: &Peer| matches!(input, Peer::Raft(sent) if sent.from.0 == id);
            process.inputs.events.retain(|input| !is_lost(input));
        }
        self.joins.has_wiped = true;
        self.set_has_data(id, false);
        self.after(0, 200 * MS, Event::Start(id));
    }

    /// Removes a voter whose earlier requests to join have expired.
    fn remove_one(&mut self) {
        let id = self.any_node();
        let bound_us = self.joins.bound_us.get(&self.nodes[&id].incarnation);
        let is_settled =
            bound_us.is_some_and(|since| since + EXCHANGE_US < self.now) && self.is_intact_voter(id);
        if self.joins.is_careful && is_settled && self.has_steady_voters(4) {
            self.request_removal(id);
        } else {
            self.after(100 * MS, 500 * MS, Event::Join(Step::Remove));
        }
    }

    fn request_removal(&mut self, id: u64) {
        let Some(leader) = self.newest_leader() else {
            return;
        };
        self.say(Mark::Fault, |_| format!("the operator removes node {id}"));
        let removal = Removal {
            incarnation: self.nodes[&id].incarnation,
            is_committed: false,
        };
        self.joins.removals.insert(id, removal);
        let change = MembershipChange::Remove(NodeId(id));
        self.order(leader, &change, (50, MS));
    }

    /// Wipes all initial members at once while later ones hold the cluster. If they were removed first, they rejoin.
    fn maybe_lose_initial_members(&mut self) {
        let initial = 1..=self.joins.initial;
        let survives = |id: u64| !initial.contains(&id) && !self.was_told_to_leave(id);
        if !self.ids().into_iter().any(survives) || self.rng.one_in(2) {
            return;
        }
        self.run_until(self.now + 1000 * MS);
        let (removes, end) = (self.rng.one_in(2), self.now + RECOVERY_US);
        for id in initial.clone().filter(|_| removes) {
            while self.checker.membership().contains(NodeId(id)) {
                assert!(self.now < end, "liveness: node {id} cannot be removed");
                self.request_removal(id);
                self.run_until(self.now + 300 * MS);
            }
        }
        // A removal that is still pending would hit the new data directory.
        self.run_until(self.now + u64::from(removes) * 2 * self.setup.request_timeout_ms * MS);
        initial.clone().for_each(|id| self.wipe_volume(id));
        if self.rng.one_in(3) {
            // Their names resolve only after a while, and then for all nodes at once.
            initial.for_each(|id| self.send_away(id));
            self.run_until(self.now + 4000 * MS);
            self.come_back();
        }
        if removes {
            self.await_voters();
        } else {
            self.run_until(self.now + FOUNDING_US);
        }
    }

    /// Hides the last initial member with data from the empty ones. If there is none, they must found a cluster.
    fn wipe_all_but_one(&mut self) {
        let has_data = |id: &u64| self.nodes[id].disk.durable().hard_state.term > Term(0);
        let keeper = (1..=self.joins.initial)
            .find(has_data)
            .filter(|_| !self.rng.one_in(4));
        if let Some(keeper) = keeper {
            self.send_away(keeper);
        }
        for id in self.ids().into_iter().filter(|id| Some(*id) != keeper) {
            self.wipe_volume(id);
        }
        if keeper.is_none() {
            return self.await_voters();
        }
        self.run_until(self.now + FOUNDING_US);
        self.come_back();
        self.run_until(self.now + 1500 * MS);
    }
}
