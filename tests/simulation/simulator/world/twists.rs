//! Rare scenarios that a few runs add to their theme. They use a separate random generator, so that adding one leaves
//! all other runs unchanged.

use raftline::raft::NodeId;
use raftline::unstable::base::rng::Rng;
use raftline::unstable::node::APPLY_WRITTEN_BYTES;

use super::{Event, MS, Mark, World};
use crate::simulator::disk::End;

/// The interval between checks for whether a data directory may be rolled back.
const FOLDERS_US: u64 = 10 * MS;

/// A fault that persists after all others have stopped.
#[derive(Clone, Copy, Debug)]
enum Lasting {
    /// One node is partitioned, and enough others have slow disks that every quorum includes one.
    SlowDisks,
    /// The link between two nodes is partitioned in one or both directions.
    CutLink,
    /// One disk is nearly full.
    FullDisk,
}

pub struct Twists {
    rng: Rng,
    /// One check in this many rolls a data directory back; 0 means never.
    put_back_one_in: u64,
    /// Whether the operator requests rebuilds and removals without checking for a quorum, which the nodes must then do.
    /// Such runs inject no silent data loss, because the nodes could not know of it.
    pub is_careless: bool,
    /// The factor by which pauses between other faults are longer in this run.
    pub quieter: u64,
    /// When the current disk hang ends. Only one disk hangs at a time.
    hangs_until: u64,
    lasting: Option<Lasting>,
    /// Whether clients write a pair of keys in transactions.
    has_pair: bool,
    /// The node whose disk stays full.
    pub full: Option<u64>,
}

impl Twists {
    pub fn new(seed: u64, nodes: u64) -> Twists {
        const SALT: u64 = 16_066 << 48;
        let mut rng = Rng::new(Rng::new(seed ^ SALT).next_u64() ^ nodes);
        let (puts_back, is_careless) = (rng.one_in(20), rng.one_in(20));
        let (is_lasting, has_pair) = (rng.one_in(8), rng.one_in(8));
        let put_back_one_in = [3, 30, 200][rng.below(3) as usize];
        let is_quiet = is_careless && rng.one_in(2);
        let lasting = [Lasting::SlowDisks, Lasting::CutLink, Lasting::FullDisk][rng.below(3) as usize];
        Twists {
            put_back_one_in: if puts_back && !is_careless {
                put_back_one_in
            } else {
                0
            },
            is_careless,
            quieter: if is_quiet { 10 } else { 1 },
            hangs_until: 0,
            lasting: Some(lasting).filter(|_| is_lasting),
            has_pair,
            full: None,
            rng,
        }
    }

    /// Whether a fault persists after the others have stopped.
    pub fn has_lasting(&self) -> bool {
        self.lasting.is_some()
    }

    /// The apply budget per event loop iteration. Runs with a twist use a small one, so that applying stops partway
    /// through the committed entries, and so that some entries are applied in the background.
    /// Simulated backlogs never reach the default, and with minimal size limits entries arrive one at a time anyway.
    pub fn apply_written_bytes(&self) -> u64 {
        let has_none =
            !self.is_careless && !self.has_pair && self.lasting.is_none() && self.put_back_one_in == 0;
        if has_none { APPLY_WRITTEN_BYTES } else { 1 << 10 }
    }

    /// The extra duration of the fault phase. A leader remembers a rebuild permission for 10 s.
    pub fn longer_us(&self) -> u64 {
        if self.is_careless { 10_000 * MS } else { 0 }
    }
}

impl World {
    pub(super) fn begin_twists(&mut self) {
        self.clients.have_pair = self.twists.has_pair;
        if self.twists.put_back_one_in > 0 {
            self.say(Mark::World, |_| "data folders are put back here".into());
            self.at(500 * MS, Event::Folders);
        }
        if self.twists.is_careless {
            self.say(Mark::World, |_| "the operator is careless here".into());
            if self.twists.quieter > 1 {
                self.operator.keep_members();
                self.clients.spare_leader = true;
            }
            self.at(500 * MS, Event::Meddle);
        }
    }

    /// Requests a rebuild or a removal. Sometimes the disk of the node to be rebuilt hangs, so that the next request
    /// arrives after the leader has permitted the rebuild but before the directory is marked.
    pub(super) fn on_meddle(&mut self) {
        if self.is_calm {
            return;
        }
        let ids = self.ids();
        let rng = &mut self.twists.rng;
        let id = ids[rng.below(ids.len() as u64) as usize];
        let (removes, hangs) = (rng.one_in(20), rng.one_in(2));
        // The hang outlasts the leader's memory of the permission.
        let (pause_us, hang_us) = (rng.below(1500 * MS), (10_000 + rng.below(10_000)) * MS);
        self.at(self.now + pause_us, Event::Meddle);
        if self.twists.quieter > 1 {
            self.network.heal();
        } else if removes {
            return self.ask_to_remove(id);
        }
        self.ask_to_rebuild(id);
        let is_other = self.newest_leader().is_some_and(|leader| leader != id);
        if hangs && is_other && self.boot(id).is_some() && self.twists.hangs_until <= self.now {
            self.twists.hangs_until = self.now + hang_us;
            let dues = self.node(id).disk.hang(hang_us);
            self.expect_disk(id, dues);
        }
    }

    /// Ends the disk hang of a node whose rebuild was rejected.
    pub(super) fn on_rebuild_refused(&mut self, id: u64) {
        let now = self.now;
        let disk = &mut self.node(id).disk;
        disk.was_asked_to_rebuild = false;
        let dues = disk.hurry(now);
        self.expect_disk(id, dues);
        self.twists.hangs_until = now;
    }

    /// Keeps a copy of each disk and occasionally rolls one back. This models a disk that lied about syncing, or an
    /// operator who restored the node from a backup.
    pub(super) fn on_folders(&mut self) {
        if self.is_calm {
            return;
        }
        self.at(self.now + FOLDERS_US, Event::Folders);
        for id in self.ids() {
            // Roll back soon after a suffix was replaced, while the old and the new log have the same length.
            let disk = &self.nodes[&id].disk;
            let (is_telling, keeps_copy) = (disk.has_telling_copy(), disk.keeps_copy());
            let one_in = if is_telling {
                3
            } else {
                self.twists.put_back_one_in
            };
            let rng = &mut self.twists.rng;
            let (puts_back, is_old, batches) = (rng.one_in(one_in), rng.one_in(200), rng.below(50));
            if puts_back && self.may_put_back(id) {
                self.put_back(id);
            } else if is_old || !keeps_copy {
                self.node(id).disk.keep_copy_after(batches);
            }
        }
    }

    /// Whether rolling this voter back loses nothing before it is detected. Its last acknowledged entry must be of its
    /// latest term and on a majority of the voters without it. Every future leader then has the entry, and a second
    /// vote in that term cannot elect another node. No commit in memory may rest on it either.
    fn may_put_back(&self, id: u64) -> bool {
        let disk = &self.nodes[&id].disk;
        let last = disk.durable().last();
        disk.has_copy()
            && !disk.may_be_flagged()
            && last.term == disk.durable().hard_state.term
            && self.bears_loss_of(id)
            && self.memberships_in_force().all(|membership| {
                let has_it = |voter: &&NodeId| {
                    let holds = self.nodes[&voter.0].disk.durable().holds(last);
                    voter.0 != id && holds && !self.has_lost(**voter, membership)
                };
                let (voters, own) = (&membership.voters, NodeId(id));
                voters.contains(&own)
                    && !self.has_lost(own, membership)
                    && 2 * voters.iter().filter(has_it).count() > voters.len()
            })
    }

    fn put_back(&mut self, id: u64) {
        let acknowledged = self.nodes[&id].disk.durable().clone();
        self.note_loss();
        if self.boot(id).is_some() {
            let end = if self.twists.rng.one_in(2) {
                End::PowerFailed
            } else {
                End::Killed
            };
            self.end(id, end);
            self.after(0, 20 * MS, Event::Start(id));
        }
        self.checker
            .elections
            .forget_votes(NodeId(id), acknowledged.hard_state.term);
        let disk = &mut self.nodes.get_mut(&id).expect("a node").disk;
        disk.put_back(acknowledged, &mut self.twists.rng);
        self.say(Mark::Fault, |world| {
            let held = world.nodes[&id].disk.durable().describe();
            format!("the data folder of node {id} is put back to {held}")
        });
    }

    /// In a few runs, keeps one fault after the others stop and checks that the cluster still serves. The fault hits
    /// the leader more often than not.
    pub(super) fn suffer(&mut self) {
        let Some(lasting) = self.twists.lasting else {
            return;
        };
        // Let followers catch up first, which would take too long with a slow disk.
        self.settle();
        let voters: Vec<u64> = (self.checker.membership().voters.iter().map(|id| id.0)).collect();
        let rng = &mut self.twists.rng;
        let (is_leader, place) = (rng.one_in(2), rng.below(voters.len() as u64) as usize);
        let leader = self.newest_leader().filter(|id| is_leader && voters.contains(id));
        let id = leader.unwrap_or(voters[place]);
        if !self.bears_loss_of(id) {
            return;
        }
        self.say(Mark::Fault, |_| format!("this stays: {lasting:?}, of node {id}"));
        // Stop the clients' transfer requests, which would keep changing the leader.
        let spared_leader = std::mem::replace(&mut self.clients.spare_leader, true);
        match lasting {
            Lasting::SlowDisks => self.suffer_slow_disks(id, &voters),
            Lasting::CutLink => self.suffer_cut_link(id, &voters),
            Lasting::FullDisk => {
                self.twists.full = Some(id);
                let (node, rng) = (self.nodes.get_mut(&id).expect("a node"), &mut self.twists.rng);
                node.disk.fill(rng);
                self.settle();
                self.serve_without(&[id], self.revival_us());
                self.node(id).disk.mend();
                self.twists.full = None;
            }
        }
        self.clients.spare_leader = spared_leader;
    }

    /// Waits for requests in flight to finish, so that they do not mask the lasting fault.
    fn settle(&mut self) {
        let timeout_us = self.setup.election_timeout_ms * MS;
        self.run_until(self.now + 2000 * MS + 2 * timeout_us);
    }

    /// Checks that the cluster elects a leader and commits even when writes take longer than an election timeout.
    fn suffer_slow_disks(&mut self, away: u64, voters: &[u64]) {
        let membership = self.checker.membership();
        let is_able = |id: &&u64| **id != away && !self.has_lost(NodeId(**id), membership);
        let able: Vec<u64> = voters.iter().filter(is_able).copied().collect();
        // The fast nodes are one short of a majority.
        let slow = &able[voters.len() / 2..];
        let timeout_us = self.setup.election_timeout_ms * MS;
        // A write that takes over two seconds counts as a disk stall.
        let pace = ((2 * timeout_us).min(1000 * MS), (4 * timeout_us).min(1800 * MS));
        for id in slow {
            self.node(*id).disk.log_latency_us = Some(pace);
        }
        self.send_away(away);
        let before = self.checker.writes;
        // A voter that has just started may still be behind, and a small batch can hold a single entry.
        let held = slow.iter().map(|id| self.nodes[id].disk.durable().last().index.0);
        let committed = self.checker.invariants.commit_index().0;
        let lacking = match self.setup.is_tight || self.setup.has_small_batches {
            true => committed.saturating_sub(held.min().unwrap_or(committed)),
            false => 0,
        };
        let bound = self.revival_us() + (20 + lacking) * pace.1;
        let end = self.now + bound;
        while self.checker.writes < before + 10 {
            assert!(
                self.now < end,
                "liveness: {} ms after most faults have stopped, only {} writes are committed; node {away} is away \
                 from {voters:?}, and the disks of {slow:?} are slow",
                bound / MS,
                self.checker.writes - before
            );
            self.run_until(self.now + 50 * MS);
        }
        for id in slow {
            self.node(*id).disk.log_latency_us = None;
        }
        self.come_back();
    }

    fn suffer_cut_link(&mut self, id: u64, voters: &[u64]) {
        let others: Vec<u64> = voters.iter().filter(|other| **other != id).copied().collect();
        let rng = &mut self.twists.rng;
        let other = others[rng.below(others.len() as u64) as usize];
        let ways = rng.below(3);
        if !self.bears_loss_of(other) {
            return;
        }
        if ways != 0 {
            self.network.cut(id, other);
        }
        if ways != 1 {
            self.network.cut(other, id);
        }
        self.settle();
        self.serve_without(&[id, other], self.revival_us());
        self.network.heal();
    }
}
