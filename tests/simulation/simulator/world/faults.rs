//! Faults of links, connections, processes, disks and clocks, whether spontaneous or caused by the operator.

use raftline::raft::{Membership, NodeId};
use raftline::unstable::base::rng::Rng;

use super::{Event, MS, Mark, World};
use crate::simulator::disk::{End, LANES, Lane};
use crate::simulator::node::Node;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    CutOneWay,
    CutBothWays,
    Isolate,
    Halves,
    /// Two halves, and one node that reaches both.
    Bridge,
    /// Random links are partitioned, each direction independently.
    Patchy,
    Heal,
    Close,
    PowerFailure,
    Kill,
    Stop,
    Blackout,
    SlowDisk,
    /// The current writes take many seconds longer.
    HungDisk,
    /// One disk thread hangs while the others continue.
    HungLane,
    /// The disk is slow, and the power fails repeatedly just after the node starts.
    Flicker,
    FailingDisk,
    FullDisk,
    /// A node stops, and bits of its log or of a snapshot flip before it restarts.
    Damage,
    /// A node is told to discard its data and resync.
    Rebuild,
    Pause,
    Jump,
    /// A clock runs faster or slower.
    Drift,
    /// The leader is partitioned with a slow clock while the others' clocks are fast, so it still leads after their
    /// timeouts expire. Half of the clients stay with it.
    SlowLeader,
    /// The leader is partitioned and paused until another node may have been elected.
    PausedLeader,
    /// All the leader's connections close as if it had exited, and it may be partitioned. Another node may be elected
    /// immediately.
    Reset,
    /// The leader and one follower, whose disk hangs, are partitioned from all others.
    Pair,
    /// Old messages are replayed, possibly to a restarted process.
    Echo,
    /// A follower is partitioned until the leader has compacted the entries it lacks. The leader then fails during the
    /// snapshot transfer.
    Straggler,
    /// While clients are idle, a follower is partitioned from only the leader and campaigns, and all other followers
    /// restart.
    Rival,
}

const FAULTS: [Fault; 30] = [
    Fault::CutOneWay,
    Fault::CutBothWays,
    Fault::Isolate,
    Fault::Halves,
    Fault::Bridge,
    Fault::Patchy,
    Fault::Heal,
    Fault::Close,
    Fault::PowerFailure,
    Fault::Kill,
    Fault::Stop,
    Fault::Blackout,
    Fault::SlowDisk,
    Fault::HungDisk,
    Fault::HungLane,
    Fault::Flicker,
    Fault::FailingDisk,
    Fault::FullDisk,
    Fault::Damage,
    Fault::Rebuild,
    Fault::Pause,
    Fault::Jump,
    Fault::Drift,
    Fault::SlowLeader,
    Fault::PausedLeader,
    Fault::Reset,
    Fault::Pair,
    Fault::Echo,
    Fault::Straggler,
    Fault::Rival,
];

/// The focus of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Theme {
    Anything,
    /// Leases with the maximum clock drift, and partitioned leaders.
    Clocks,
    /// Slow, hanging and failing disks, and crashes during writes.
    Disks,
    /// Frequent snapshots, and followers that need them.
    Snapshots,
    /// Leaders that do not know yet that they are deposed, and clients that stay with them.
    Leaders,
    /// Long pipelines, and faults that are timed to hit forwarded writes.
    Forwarding,
}

impl Theme {
    pub fn any(rng: &mut Rng) -> Theme {
        match rng.below(14) {
            0..2 => Theme::Clocks,
            2..4 => Theme::Disks,
            4..7 => Theme::Snapshots,
            7 => Theme::Leaders,
            8..10 => Theme::Forwarding,
            _ => Theme::Anything,
        }
    }

    /// The theme's faults. One that is listed twice occurs twice as often.
    fn faults(self) -> &'static [Fault] {
        match self {
            Theme::Anything => &FAULTS,
            Theme::Forwarding => &[Fault::Close, Fault::Kill, Fault::Stop, Fault::Reset],
            Theme::Clocks => &[
                Fault::SlowLeader,
                Fault::SlowLeader,
                Fault::PausedLeader,
                Fault::PausedLeader,
                Fault::PausedLeader,
                Fault::Rival,
                Fault::Rival,
                Fault::Rival,
                Fault::Pause,
                Fault::Drift,
                Fault::Reset,
                Fault::Kill,
                Fault::PowerFailure,
                Fault::Isolate,
                Fault::CutOneWay,
                Fault::CutBothWays,
                Fault::Bridge,
                Fault::Patchy,
            ],
            Theme::Disks => &[
                Fault::PowerFailure,
                Fault::Flicker,
                Fault::Flicker,
                Fault::Flicker,
                Fault::Blackout,
                Fault::Kill,
                Fault::SlowDisk,
                Fault::HungDisk,
                Fault::HungLane,
                Fault::FailingDisk,
                Fault::FullDisk,
                Fault::Damage,
                Fault::Rebuild,
            ],
            Theme::Snapshots => &[
                Fault::Straggler,
                Fault::Straggler,
                Fault::Straggler,
                Fault::HungLane,
                Fault::SlowDisk,
                Fault::Kill,
                Fault::PowerFailure,
                Fault::Reset,
                Fault::Close,
                Fault::Damage,
                Fault::Rebuild,
            ],
            Theme::Leaders => &[
                Fault::Reset,
                Fault::Reset,
                Fault::Reset,
                Fault::PausedLeader,
                Fault::Stop,
                Fault::Kill,
                Fault::Pair,
                Fault::Isolate,
                Fault::Rival,
            ],
        }
    }

    /// The approximate pause between faults, long enough for the theme's slower scenarios to develop.
    pub fn pause_us(self, election_timeout_ms: u64, rng: &mut Rng) -> u64 {
        let timeout_us = election_timeout_ms * MS;
        match self {
            Theme::Anything | Theme::Disks => [100 * MS, 500 * MS, 2000 * MS][rng.below(3) as usize],
            Theme::Leaders => timeout_us,
            Theme::Forwarding => 2000 * MS,
            Theme::Clocks | Theme::Snapshots => [2 * timeout_us, 4 * timeout_us][rng.below(2) as usize],
        }
    }

    /// Chooses the faults of one run, always including `Heal`.
    pub fn some_faults(self, rng: &mut Rng) -> Vec<Fault> {
        let least = if self == Theme::Anything { 1 } else { 3 };
        let chance = least + rng.below(5 - least);
        let is_chosen = |_: &Fault| rng.below(4) < chance;
        let mut faults: Vec<Fault> = self.faults().iter().copied().filter(is_chosen).collect();
        faults.push(Fault::Heal);
        faults
    }
}

impl World {
    pub(super) fn on_fault(&mut self) {
        if self.is_calm {
            return;
        }
        let pause = self.fault_pause_us;
        self.after(pause / 4, 2 * pause, Event::Fault);
        let fault = self.faults[self.rng.below(self.faults.len() as u64) as usize];
        let leader = self.newest_leader();
        let any = self.any_node();
        let id = leader.filter(|_| self.rng.one_in(2)).unwrap_or(any);
        let other = self.any_node();
        self.say(Mark::Fault, |_| {
            format!("FAULT {fault:?}: node {id}, and perhaps {other}")
        });
        self.strike(fault, id, other);
    }

    /// Injects a fault on node `id`. Some faults also involve `other`.
    pub(super) fn strike(&mut self, fault: Fault, id: u64, other: u64) {
        if self.is_calm {
            return;
        }
        let leader = self.newest_leader();
        if fault != Fault::Heal {
            self.note_trouble(self.now);
        }
        match fault {
            Fault::Close => {
                let by = [None, Some(id), Some(other)][self.rng.below(3) as usize];
                self.break_connection(id, other, by);
            }
            Fault::PowerFailure | Fault::Kill | Fault::Stop | Fault::Blackout => self.end_some(fault, id),
            Fault::Flicker => self.flicker(id),
            Fault::SlowDisk | Fault::HungDisk | Fault::HungLane | Fault::FailingDisk | Fault::FullDisk => {
                self.harm_disk(fault, id);
                self.node(other).disk.mend();
            }
            Fault::Damage => self.damage(id),
            Fault::Rebuild => self.rebuild(id),
            Fault::Pause => {
                let pause = self.rng.below(3000) * MS;
                self.pause(id, pause);
            }
            Fault::Jump if self.time.is_synchronized => {}
            Fault::Jump => {
                let sizes = if self.uneven.wrong_clock.is_some() { 2 } else { 3 };
                let most = [200, 20_000, 200_000_000][self.rng.below(sizes) as usize];
                self.node(id).wall_offset_ms += self.rng_between(most);
            }
            Fault::Drift => {
                let ppm = self.rng_between(2 * self.setup.drift_max_ppm);
                self.set_drift(id, ppm);
            }
            Fault::SlowLeader => self.slow_leader(leader.unwrap_or(id)),
            Fault::Reset => self.reset(leader.unwrap_or(id)),
            Fault::Pair => self.pair(leader.unwrap_or(id), other),
            Fault::Echo => self.echo(id),
            Fault::PausedLeader => self.pause_leader(leader.unwrap_or(id)),
            Fault::Straggler => self.outpace(leader.unwrap_or(id), other),
            Fault::Rival => self.rival(leader.unwrap_or(id), other),
            _ => self.change_links(fault, id, other),
        }
    }

    /// A random value between `-range / 2` and `range / 2`.
    fn rng_between(&mut self, range: u64) -> i64 {
        self.rng.below(range + 1) as i64 - (range / 2) as i64
    }

    fn change_links(&mut self, fault: Fault, id: u64, other: u64) {
        let all = self.ids();
        let pairs = all.iter().flat_map(|a| all.iter().map(move |b| (*a, *b)));
        let side = self.rng.next_u64();
        let is_left = |id: u64| side >> id & 1 == 0;
        match fault {
            Fault::CutOneWay => self.network.cut(id, other),
            Fault::CutBothWays => {
                self.network.cut(id, other);
                self.network.cut(other, id);
            }
            Fault::Isolate => self.cut_off(id),
            Fault::Halves | Fault::Bridge => {
                let is_bridge = |node: u64| fault == Fault::Bridge && node == id;
                for (a, b) in pairs {
                    if is_left(a) != is_left(b) && !is_bridge(a) && !is_bridge(b) {
                        self.network.cut(a, b);
                    }
                }
            }
            Fault::Patchy => {
                if self.rng.one_in(2) {
                    self.network.heal();
                }
                let one_in = 2 + self.rng.below(4);
                for (a, b) in pairs {
                    if self.rng.one_in(one_in) {
                        self.network.cut(a, b);
                    }
                }
            }
            _ => self.network.heal(),
        }
    }

    /// Drops the node's incoming traffic, its outgoing traffic, or both.
    fn cut_off(&mut self, id: u64) {
        let (hears, speaks) =
            [(false, false), (false, false), (true, false), (false, true)][self.rng.below(4) as usize];
        for peer in self.ids().into_iter().filter(|peer| *peer != id) {
            if !speaks {
                self.network.cut(id, peer);
            }
            if !hears {
                self.network.cut(peer, id);
            }
        }
    }

    pub(super) fn pause(&mut self, id: u64, pause: u64) {
        let until = self.now + pause;
        self.note_trouble(until);
        let node = self.node(id);
        node.paused_until = node.paused_until.max(until);
    }

    /// Ends a pause early.
    pub(super) fn resume(&mut self, id: u64) {
        let now = self.now;
        let node = self.node(id);
        if let Some(process) = node.process.as_mut().filter(|_| node.paused_until > now) {
            process.serve_at = now;
        }
        node.paused_until = now;
        self.wake(id, now);
    }

    /// Ends the hangs of a disk early.
    pub(super) fn release_disk(&mut self, id: u64) {
        let now = self.now;
        let dues = self.node(id).disk.hurry(now);
        self.expect_disk(id, dues);
    }

    /// Partitions these nodes from all others.
    pub(super) fn isolate(&mut self, ids: &[u64]) {
        for other in self.ids().into_iter().filter(|other| !ids.contains(other)) {
            for id in ids {
                self.network.cut(*id, other);
                self.network.cut(other, *id);
            }
        }
    }

    /// Pauses and partitions the leader. On resuming, it handles the messages that arrived before the partition.
    fn pause_leader(&mut self, id: u64) {
        let timeout_us = self.setup.election_timeout_ms * MS;
        let pause = self.rng.below(3 * timeout_us);
        self.pause(id, pause);
        if self.rng.one_in(2) {
            self.cut_off(id);
        } else {
            self.after(0, timeout_us / 5, Event::Strike(Fault::Isolate, id));
        }
        self.clients.gather(id);
        self.after(pause, pause + 2 * timeout_us, Event::Heal);
    }

    fn outpace(&mut self, leader: u64, follower: u64) {
        if leader == follower {
            return;
        }
        self.isolate(&[follower]);
        let timeout_us = self.setup.election_timeout_ms * MS;
        let away_us = timeout_us + self.rng.below(3 * timeout_us);
        self.order(leader, "RAFT SNAPSHOT", (away_us / 2, away_us));
        self.at(self.now + away_us, Event::Strike(Fault::Heal, follower));
        let (jobs, hang_us) = (self.rng.below(4), 2 * timeout_us + self.rng.below(4 * timeout_us));
        if self.rng.one_in(2) {
            self.node(follower).disk.hang_after(Lane::Chunks, jobs, hang_us);
        } else {
            // The next leader's log may overtake the snapshot meanwhile.
            self.node(follower).disk.hang_at_last_chunk(hang_us);
        }
        let fault =
            [Fault::Kill, Fault::PowerFailure, Fault::Reset, Fault::Isolate][self.rng.below(4) as usize];
        self.after(
            away_us + 50 * MS,
            away_us + 800 * MS,
            Event::Strike(fault, leader),
        );
    }

    fn rival(&mut self, leader: u64, rival: u64) {
        let timeout_us = self.setup.election_timeout_ms * MS;
        // Writes in flight finish first, so that the rival's log is up to date.
        self.after(0, timeout_us / 2, Event::Cut(leader, rival));
        let hides_leader = self.rng.one_in(2);
        let end_us = timeout_us + self.rng.below(2 * timeout_us);
        for other in self.ids() {
            if other != leader && other != rival {
                self.after(end_us, end_us + 20 * MS, Event::Strike(Fault::Flicker, other));
                if hides_leader {
                    // A heartbeat would renew the promise that the restart must preserve.
                    self.at(self.now + end_us, Event::Cut(leader, other));
                }
            }
        }
        self.lull_until = self.now + 4 * timeout_us;
        self.after(3 * timeout_us, 4 * timeout_us, Event::Heal);
    }

    fn flicker(&mut self, id: u64) {
        // What waits for a slow disk is written in large batches.
        let most_us = [2, 20, 100][self.rng.below(3) as usize] * MS;
        self.end_some(Fault::PowerFailure, id);
        self.set_disk_pace(id, (100, most_us));
        self.after(0, 20 * MS, Event::Start(id));
        if !self.rng.one_in(4) {
            self.after(20 * MS, 300 * MS, Event::Strike(Fault::Flicker, id));
        }
    }

    pub(super) fn set_drift(&mut self, id: u64, ppm: i64) {
        let now = self.now;
        self.node(id).set_drift(now, ppm);
        // Its timers may now fire sooner.
        self.wake_soon(id);
    }

    fn slow_leader(&mut self, id: u64) {
        let ppm = self.setup.drift_max_ppm as i64;
        for node in self.ids() {
            self.set_drift(node, if node == id { -ppm } else { ppm });
        }
        self.cut_off(id);
        self.clients.gather(id);
        let timeout_us = self.setup.election_timeout_ms * MS;
        self.after(timeout_us, 5 * timeout_us, Event::Heal);
    }

    /// Heals all partitions. The leader may fail at the same moment, forcing an election between diverged logs.
    pub(super) fn on_heal(&mut self) {
        self.network.heal();
        let leader = self.newest_leader();
        let fault = [Fault::Kill, Fault::PowerFailure, Fault::Reset, Fault::Heal][self.rng.below(4) as usize];
        if let Some(id) = leader.filter(|_| !self.is_calm) {
            self.say(Mark::Fault, |_| {
                format!("the links are back, and {fault:?}: node {id}")
            });
            match fault {
                Fault::Reset => self.reset(id),
                Fault::Heal => {}
                _ => self.end_some(fault, id),
            }
        }
    }

    pub(super) fn newest_leader(&self) -> Option<u64> {
        let leaders = self.nodes.values().filter(|node| node.is_leader());
        let term = |node: &&Node| {
            node.process
                .as_ref()
                .map(|process| process.machine().raft().term())
        };
        leaders.max_by_key(term).map(|node| node.id)
    }

    fn reset(&mut self, id: u64) {
        for peer in self.ids().into_iter().filter(|peer| *peer != id) {
            self.break_connection(id, peer, Some(id));
            self.break_connection(peer, id, Some(id));
        }
        if self.rng.one_in(2) {
            self.cut_off(id);
            self.clients.gather(id);
            let timeout_us = self.setup.election_timeout_ms * MS;
            self.after(timeout_us / 2, 3 * timeout_us, Event::Heal);
        }
    }

    /// Makes the follower receive the next leader's entries before those of this leader are durable.
    fn pair(&mut self, leader: u64, follower: u64) {
        self.isolate(&[leader, follower]);
        self.clients.gather(leader);
        let timeout_us = self.setup.election_timeout_ms * MS;
        let hang_us = 2 * timeout_us + self.rng.below(3 * timeout_us);
        if self.boot(follower).is_some() {
            let dues = self.node(follower).disk.hang(hang_us);
            self.expect_disk(follower, dues);
        }
        self.after(timeout_us, 3 * timeout_us, Event::Heal);
    }

    /// Replays old messages to a node. Only runs that allow duplicates have any.
    fn echo(&mut self, to: u64) {
        if self.rng.one_in(2) {
            self.end_some(Fault::Kill, to);
        }
        for packet in self.network.said_to(to) {
            if self.rng.one_in(2) {
                self.after(0, 3000 * MS, Event::Arrive(Box::new(packet)));
            }
        }
    }

    fn harm_disk(&mut self, fault: Fault, id: u64) {
        if self.boot(id).is_none() {
            return;
        }
        let hang_most_ms = [1000, 5000, 20_000][self.rng.below(3) as usize];
        let hang_us = self.rng.below(hang_most_ms) * MS;
        let most_us = [2, 50, 500, 3000][self.rng.below(4) as usize] * MS;
        let (node, rng) = (self.nodes.get_mut(&id).expect("a node"), &mut self.rng);
        match fault {
            Fault::SlowDisk => node.disk.latency_us = (100, most_us),
            Fault::FailingDisk => node.disk.fail_soon(rng),
            Fault::FullDisk => node.disk.fill(rng),
            Fault::HungLane => {
                let lane = LANES[rng.below(LANES.len() as u64) as usize];
                node.disk.hang_after(lane, rng.below(4), hang_us);
            }
            _ => {
                let dues = node.disk.hang(hang_us);
                self.expect_disk(id, dues);
            }
        }
    }

    /// Whether, if this node loses its data, a quorum of every possibly effective membership still has all that it
    /// acknowledged.
    pub(super) fn bears_loss_of(&self, id: u64) -> bool {
        self.is_quiet()
            && self.memberships_in_force().all(|membership| {
                let lacks = |voter: &&NodeId| voter.0 == id || self.has_lost(**voter, membership);
                // A learner may be promoted at any moment.
                let becomes = usize::from(membership.learners.contains(&NodeId(id)));
                let lacking = membership.voters.iter().filter(lacks).count() + becomes;
                !membership.is_joint()
                    && (membership.voters.is_empty() || 2 * lacking < membership.voters.len() + becomes)
            })
    }

    /// Every membership that may be in effect: the latest committed one, and that of each node's current or last
    /// process.
    pub(super) fn memberships_in_force(&self) -> impl Iterator<Item = &Membership> {
        let latest = self.nodes.values().map(|node| match &node.process {
            Some(process) => process.machine().raft().membership(),
            None => &node.knew,
        });
        std::iter::once(self.checker.membership()).chain(latest)
    }

    /// Whether this voter lacks what it acknowledged, or will.
    pub(super) fn has_lost(&self, voter: NodeId, membership: &Membership) -> bool {
        let node = &self.nodes[&voter.0];
        let bound = membership.incarnations.get(&voter);
        let is_wiped = bound.map_or(node.life > 0, |bound| *bound != node.incarnation);
        is_wiped || node.disk.is_impaired()
    }

    fn damage(&mut self, id: u64) {
        let node = &self.nodes[&id];
        // A corrupt node that finds no peers in its log uses its configuration. A node that has not completed its first
        // start has no identity, and fails to start whatever peers it has.
        let may_be_repaired =
            node.bootstrap.voters.len() >= 2 && node.incarnation != 0 && !self.twists.is_careless;
        if !may_be_repaired || node.is_retired || !self.bears_loss_of(id) {
            return;
        }
        self.note_loss();
        let end = if self.rng.one_in(2) {
            End::PowerFailed
        } else {
            End::Killed
        };
        self.end(id, end);
        for _ in 0..1 + self.rng.below(3) {
            let (node, rng) = (self.nodes.get_mut(&id).expect("a node"), &mut self.rng);
            if let Some((path, at)) = node.disk.flip_bit(rng) {
                self.say(Mark::Fault, |_| {
                    format!("a bit flips in byte {at} of {}", path.display())
                });
            }
        }
    }

    fn rebuild(&mut self, id: u64) {
        if self.twists.is_careless {
            return self.ask_to_rebuild(id);
        }
        if self.boot(id).is_none() || !self.bears_loss_of(id) {
            return;
        }
        self.note_loss();
        self.node(id).disk.was_asked_to_rebuild = true;
        self.order(id, "RAFT REBUILD", (50, 2 * MS));
    }

    fn end_some(&mut self, fault: Fault, id: u64) {
        let ids: Vec<u64> = match fault {
            Fault::Blackout => self.nodes.keys().copied().collect(),
            _ => vec![id],
        };
        let end = match fault {
            Fault::PowerFailure | Fault::Blackout => End::PowerFailed,
            _ => End::Killed,
        };
        for id in ids {
            if self.boot(id).is_none() {
                continue;
            }
            match fault {
                Fault::Stop => self.begin_to_stop(id),
                _ => self.end(id, end),
            }
        }
    }
}
