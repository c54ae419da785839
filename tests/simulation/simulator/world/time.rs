//! Compares log time with true time, in runs whose wall clocks are synchronized.
//!
//! TTLs, leases, sessions and tokens begin at the time of one entry and end at that of a later one. None ends early if
//! log time never gains more on true time, between any two committed entries, than the documented drift allows.
//!
//! These runs also pause the followers and then the leader, so that reports are read late, and restart all nodes soon
//! afterwards. They use a separate random generator, so that all other runs are unchanged.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use raftline::kv;
use raftline::raft::{EntryId, Index, Payload, Term};
use raftline::unstable::base::rng::Rng;
use raftline::unstable::transport::{Event as Peer, Report};

use super::{Event, Fault, MS, Mark, World};
use crate::simulator::node::EPOCH_MS;

/// What a leader change or a restart may take from a TTL: 0.1 s, and the delay of reports in the network.
const STEP_MAX_MS: f64 = 100.0 + USUAL_DELAY_MS as f64;

/// The delay of a report that [`STEP_MAX_MS`] includes.
const USUAL_DELAY_MS: u64 = 150;

/// For about this long, a follower may go by its own monotonic clock instead of the leader's.
const FREE_RUN_MS: f64 = 5000.0;

/// For this long after a pause, a process reads only a part of its backlog in each iteration.
const BACKLOG_US: u64 = MS;

pub struct Timekeeping {
    rng: Rng,
    /// Whether all wall clocks are right, except that one may be far ahead.
    pub is_synchronized: bool,
    /// When each leader's log grew, by term and new last index.
    appended_at: BTreeMap<(Term, Index), u64>,
    /// The log time of the committed state.
    log_ms: u64,
    /// The write at which log time was furthest behind the fastest clock allowed, with its log time and true time.
    slowest: Option<(EntryId, u64, u64)>,
    /// The most by which the network has exceeded the usual delay, by the time at which those reports arrived.
    late_reports: BTreeMap<u64, u64>,
}

impl Timekeeping {
    pub fn new(seed: u64, nodes: u64) -> Timekeeping {
        let mut rng = Rng::new(Rng::new(seed.rotate_left(32) ^ 2).next_u64() ^ nodes);
        Timekeeping {
            is_synchronized: rng.one_in(6),
            appended_at: BTreeMap::new(),
            log_ms: 0,
            slowest: None,
            late_reports: BTreeMap::new(),
            rng,
        }
    }
}

impl World {
    pub(super) fn begin_timekeeping(&mut self) {
        if self.time.is_synchronized {
            self.say(Mark::World, |_| "the wall clocks are synchronized here".into());
            let first = 1000 * MS + self.time.rng.below(4000 * MS);
            self.at(first, Event::PauseFollowers);
        }
    }

    /// Sets a node's wall clock right before its first start.
    pub(super) fn synchronize(&mut self, id: u64) {
        if self.time.is_synchronized && self.nodes[&id].boot == 0 {
            self.node(id).wall_offset_ms = 0;
        }
    }

    /// The followers resume with reports of a leader that has been silent for a while, and elect another.
    pub(super) fn on_pause_followers(&mut self) {
        if self.is_calm {
            return;
        }
        let Some(leader) = self.newest_leader() else {
            return self.at(self.now + 200 * MS, Event::PauseFollowers);
        };
        let (rng, timeout_us) = (&mut self.time.rng, self.setup.election_timeout_ms * MS);
        let (head_us, both_us) = (rng.below(1500 * MS), rng.below(3000 * MS));
        let (alone_us, rest_us) = (2 * timeout_us + rng.below(3 * timeout_us), rng.below(10_000 * MS));
        self.say(Mark::Fault, |_| format!("all nodes but {leader} pause"));
        for id in self.ids().into_iter().filter(|id| *id != leader) {
            self.pause(id, head_us + both_us);
        }
        let end = self.now + head_us + both_us + alone_us;
        self.at(self.now + head_us, Event::Pause(leader, both_us + alone_us));
        self.at(end, Event::Strike(Fault::Blackout, leader));
        self.at(end + 3000 * MS + rest_us, Event::PauseFollowers);
    }

    /// Records the delay of a report that arrives, read or not, and traces its clocks relative to true time.
    pub(super) fn note_report(&mut self, from: u64, to: u64, report: &Report) {
        let true_ms = EPOCH_MS + self.now / MS;
        let late_ms = true_ms.saturating_sub(report.wall_ms + USUAL_DELAY_MS);
        if self.time.is_synchronized && report.log_time_ms.is_some() && late_ms > 0 {
            let most_ms = self.time.late_reports.entry(self.now).or_default();
            *most_ms = late_ms.max(*most_ms);
        }
        let ahead = |ms: u64| ms.cast_signed() - true_ms.cast_signed();
        self.say(Mark::Message, |_| {
            let (wall, log) = (ahead(report.wall_ms), report.log_time_ms.map(ahead));
            format!("node {from} reports to {to}: wall clock {wall:+} ms, log time {log:+?} ms")
        });
    }

    /// Removes the inputs that a process which has just resumed reads only in a later iteration, after its timers.
    pub(super) fn take_unread(&mut self, id: u64) -> Vec<Peer> {
        let node = self.nodes.get_mut(&id).expect("a node");
        if !self.time.is_synchronized || self.now >= node.paused_until + BACKLOG_US {
            return Vec::new();
        }
        let inputs = &mut node.process.as_mut().expect("it runs").inputs.events;
        inputs.split_off(self.time.rng.below(inputs.len() as u64 + 1) as usize)
    }

    /// Checks the entries that a node is the first to see committed. Call it after each iteration.
    pub(super) fn check_log_time(&mut self, id: u64, committed: RangeInclusive<Index>) {
        if !self.time.is_synchronized {
            return;
        }
        let raft = self.nodes[&id]
            .process
            .as_ref()
            .expect("it runs")
            .machine()
            .raft();
        let last = raft.log().last();
        if raft.is_leader() {
            self.time
                .appended_at
                .entry((last.term, last.index))
                .or_insert(self.now);
        }
        // The clock of a sole voter is a majority.
        let is_promised = !self
            .uneven
            .wrong_clock
            .is_some_and(|id| self.has_been_sole_voter(id));
        let drift = self.setup.drift_max_ppm as f64 / 1e6;
        let gain_ms =
            |log_ms: u64, true_us: u64| log_ms as f64 - 1.01 * (1.0 + drift) * true_us as f64 / 1000.0;
        let time = &mut self.time;
        for entry in
            (committed.start().0..=committed.end().0).filter_map(|index| raft.log().entry(Index(index)))
        {
            let Payload::Command(bytes) = &entry.payload else {
                continue;
            };
            let (stamp_ms, content) = kv::LogEntry::decode(bytes.clone()).expect("an entry that can be read");
            time.log_ms = time.log_ms.max(stamp_ms);
            let mut appended = time.appended_at.range((entry.id.term, entry.id.index)..);
            let Some((_, &at_us)) = appended.next().filter(|((term, _), _)| *term == entry.id.term) else {
                continue;
            };
            let mut gained_ms = f64::MIN;
            if let Some((first, first_ms, first_us)) = time.slowest.filter(|_| is_promised) {
                let (log_ms, true_us) = (time.log_ms - first_ms, at_us.saturating_sub(first_us));
                gained_ms = gain_ms(log_ms, true_us);
                let recent = first_us.saturating_sub(FREE_RUN_MS as u64 * MS)..=first_us;
                let late_ms = time.late_reports.range(recent).map(|(_, ms)| *ms).max();
                assert!(
                    gained_ms <= STEP_MAX_MS + late_ms.unwrap_or(0) as f64 + 2.0 * drift * FREE_RUN_MS,
                    "nothing expires early: a TTL of {log_ms} ms that begins with entry {first} ends with entry {} \
                     after {} ms",
                    entry.id,
                    true_us / MS
                );
            }
            if gained_ms < 0.0 && content.command().is_some() {
                time.slowest = is_promised.then_some((entry.id, time.log_ms, at_us));
            }
        }
    }
}
