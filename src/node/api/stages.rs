//! Where the time of a write goes: how long each of its stages takes, for the metrics, INFO stages and
//! `raftline bench --stages`.
//!
//! ```text
//! read     submitted   proposed                              committed   applied      written
//!   | decode  |  queue    |  commit                             |   apply   |  reply     |
//!                         |  append      | fsync     |  (here)  |
//!                         |  replicate      |        (the others)
//! ```
//!
//! Five stages follow one another and are the whole time of a write at a server that leads. Within `commit` two things
//! go on at once: this node's disk (`append`, then `fsync`) and the others (`replicate`); an entry is committed when
//! enough of both are done. A follower that passes a write on has `forward` in place of `commit` and `apply`, which are
//! the leader's. What a node writes on its own account (expiry, membership) is in none of them, and a write that waits
//! for a leader, or is refused, only in those that it has been through.
//!
//! The clock is not read for each write but for each read of a socket, submission, turn of the driver, batch of the
//! disk and flush of answers; writes that share these share their times.

use std::collections::VecDeque;
use std::time::Instant;

use crate::base::histogram::{Distribution, Histogram};
use crate::raft::{EntryId, Index, Term};

/// A moment of the monotonic clock. The default is none at all: what begins there is not measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamp(Option<Instant>);

impl Stamp {
    /// This moment.
    pub fn now() -> Stamp {
        Stamp(Some(Instant::now()))
    }

    /// The nanoseconds from this moment to a later one; 0 to an earlier one, `None` where one of both is none.
    fn until(self, later: Stamp) -> Option<u64> {
        let took = later.0?.saturating_duration_since(self.0?);
        Some(u64::try_from(took.as_nanos()).unwrap_or(u64::MAX))
    }
}

impl From<Instant> for Stamp {
    fn from(moment: Instant) -> Stamp {
        Stamp(Some(moment))
    }
}

/// A part of the time that a write takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// From the read of the socket that brought it until it is handed to the driver.
    Decode,
    /// Until the turn of the driver that takes it begins.
    Queue,
    /// On a follower: from passing it on until the turn that takes the leader's answer.
    Forward,
    /// On the leader: from the turn that proposes it until its entry is known to be committed.
    Commit,
    /// Of `Commit`: until the disk begins to write the batch that holds its entry.
    Append,
    /// Of `Commit`, behind `Append`: until this batch is written and durable on this node.
    Fsync,
    /// Of `Commit`, beside `Append` and `Fsync`: from its proposal until so many others have told that it is durable
    /// there that they and this node are a majority.
    Replicate,
    /// On the leader, behind `Commit`: until all that was committed with it is applied, and the answers given.
    Apply,
    /// From there, or from the leader's answer, until its own is written to the client's socket.
    Reply,
}

impl Stage {
    /// All of them, in their order.
    pub const ALL: [Stage; 9] = [
        Stage::Decode,
        Stage::Queue,
        Stage::Forward,
        Stage::Commit,
        Stage::Append,
        Stage::Fsync,
        Stage::Replicate,
        Stage::Apply,
        Stage::Reply,
    ];

    /// Its name, in small letters.
    pub fn name(self) -> &'static str {
        match self {
            Stage::Decode => "decode",
            Stage::Queue => "queue",
            Stage::Forward => "forward",
            Stage::Commit => "commit",
            Stage::Append => "append",
            Stage::Fsync => "fsync",
            Stage::Replicate => "replicate",
            Stage::Apply => "apply",
            Stage::Reply => "reply",
        }
    }

    /// Whether it goes on within [`Stage::Commit`].
    pub fn is_within_commit(self) -> bool {
        matches!(self, Stage::Append | Stage::Fsync | Stage::Replicate)
    }
}

/// How long the stages of this node's writes took, in nanoseconds. All begin empty.
#[derive(Debug, Default)]
pub struct Stages {
    /// In the order of [`Stage::ALL`].
    histograms: [Histogram; Stage::ALL.len()],
}

impl Stages {
    /// So many writes were in this stage from one moment to another.
    pub fn record_n(&self, stage: Stage, from: Stamp, to: Stamp, n: u64) {
        if let (Some(histogram), Some(took)) = (self.histograms.get(stage as usize), from.until(to)) {
            histogram.record_n(took, n);
        }
    }

    /// What was recorded so far, in the order of [`Stage::ALL`].
    pub fn read(&self) -> impl Iterator<Item = (Stage, Distribution)> {
        Stage::ALL
            .into_iter()
            .zip(self.histograms.iter().map(Histogram::read))
    }
}

/// How many turns' proposals are followed at a time. A leader whose disk or followers are so far behind measures those
/// that come next in part only.
const RUNS_MAX: usize = 16_384;

/// The clients' writes that a leader has proposed and that are not through one of their stages.
#[derive(Debug, Default)]
struct Runs(VecDeque<Run>);

/// Entries that follow one another and were proposed in one turn.
#[derive(Clone, Copy, Debug)]
struct Run {
    first: Index,
    last: Index,
    at: Stamp,
}

impl Runs {
    /// A write was proposed as this entry, which follows those before.
    fn push(&mut self, index: Index, at: Stamp) {
        let has_room = self.0.len() < RUNS_MAX;
        match self.0.back_mut() {
            Some(run) if run.at == at && run.last.next() == index => run.last = index,
            _ if has_room => self.0.push_back(Run {
                first: index,
                last: index,
                at,
            }),
            _ => {}
        }
    }

    /// Takes those up to this index out, with when they were proposed and how many they are.
    fn take_upto(&mut self, upto: Index, mut each: impl FnMut(Stamp, u64)) {
        while let Some(run) = self.0.front_mut().filter(|run| run.first <= upto) {
            let last = run.last.min(upto);
            each(run.at, last.0 - run.first.0 + 1);
            if last == run.last {
                self.0.pop_front();
            } else {
                run.first = last.next();
            }
        }
    }
}

/// The writes that a leader has under way, by the stages that they are not through. Bounded by [`RUNS_MAX`].
#[derive(Debug, Default)]
pub struct WriteTimings {
    /// The term in which this node has proposed them. What another leader does with its entries is not ours to tell.
    term: Term,
    to_persist: Runs,
    to_replicate: Runs,
    to_commit: Runs,
    /// The last entry of the batch that is with the disk.
    handed: Index,
}

impl WriteTimings {
    /// A client's write was proposed as this entry, in the turn that began at `at`; of no interest where nobody
    /// measures.
    pub fn proposed(&mut self, id: EntryId, at: Stamp) {
        if at == Stamp::default() {
            return;
        }
        if self.term != id.term {
            *self = WriteTimings {
                term: id.term,
                ..WriteTimings::default()
            };
        }
        for runs in [&mut self.to_persist, &mut self.to_replicate, &mut self.to_commit] {
            runs.push(id.index, at);
        }
    }

    /// The disk is given a batch that ends with this entry.
    pub fn handed(&mut self, last: Index) {
        self.handed = last;
    }

    /// The disk has worked on that batch from `began` to `ended`.
    pub fn persisted(&mut self, began: Stamp, ended: Stamp, stages: &Stages) {
        self.to_persist.take_upto(self.handed, |at, n| {
            stages.record_n(Stage::Append, at, began, n);
            stages.record_n(Stage::Fsync, began, ended, n);
        });
    }

    /// Enough others have everything up to this entry.
    pub fn replicated(&mut self, upto: Index, at: Stamp, stages: &Stages) {
        self.to_replicate
            .take_upto(upto, |since, n| stages.record_n(Stage::Replicate, since, at, n));
    }

    /// Everything up to this entry is committed; how many of the writes that is.
    pub fn committed(&mut self, upto: Index, at: Stamp, stages: &Stages) -> u64 {
        let mut count = 0;
        self.to_commit.take_upto(upto, |since, n| {
            stages.record_n(Stage::Commit, since, at, n);
            count += n;
        });
        count
    }

    /// Drops them all unless this node, now in this term, still leads in that of theirs.
    pub fn keep_if(&mut self, leads: bool, term: Term) {
        let is_kept = leads && self.term == term;
        if !is_kept && !self.is_empty() {
            *self = WriteTimings::default();
        }
    }

    fn is_empty(&self) -> bool {
        self.to_persist.0.is_empty() && self.to_replicate.0.is_empty() && self.to_commit.0.is_empty()
    }

    /// Whether it is of interest how far the others are.
    pub fn awaits_others(&self) -> bool {
        !self.to_replicate.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;
    use std::time::Duration;

    use super::*;

    /// So many nanoseconds after a moment that is the same for all.
    fn at(ns: u64) -> Stamp {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        Stamp(Some(*START + Duration::from_nanos(ns)))
    }

    fn id(term: u64, index: u64) -> EntryId {
        EntryId {
            term: Term(term),
            index: Index(index),
        }
    }

    /// Name, count and sum of the stages that were seen.
    fn seen(stages: &Stages) -> Vec<(&'static str, u64, u64)> {
        let read = stages.read().filter(|(_, distribution)| distribution.count() > 0);
        read.map(|(stage, distribution)| (stage.name(), distribution.count(), distribution.sum()))
            .collect()
    }

    #[test]
    fn each_write_is_in_each_stage_once() {
        let (stages, mut under_way) = (Stages::default(), WriteTimings::default());
        // 5 and 6 in one turn, 8 in the next one; 7 is nobody's write.
        for (index, ns) in [(5, 100), (6, 100), (8, 120)] {
            under_way.proposed(id(2, index), at(ns));
        }
        under_way.handed(Index(7));
        under_way.replicated(Index(5), at(150), &stages);
        under_way.persisted(at(110), at(160), &stages);
        assert_eq!(under_way.committed(Index(5), at(170), &stages), 1);
        assert_eq!(
            seen(&stages),
            [
                ("commit", 1, 70),
                ("append", 2, 20),
                ("fsync", 2, 100),
                ("replicate", 1, 50)
            ]
        );
        under_way.handed(Index(8));
        under_way.persisted(at(165), at(185), &stages);
        under_way.replicated(Index(u64::MAX), at(180), &stages);
        assert_eq!(under_way.committed(Index(9), at(190), &stages), 2);
        assert_eq!(
            seen(&stages),
            [
                ("commit", 3, 70 + 90 + 70),
                ("append", 3, 20 + 45),
                ("fsync", 3, 100 + 20),
                ("replicate", 3, 50 + 80 + 60)
            ]
        );
        assert!(under_way.is_empty());
    }

    #[test]
    fn what_was_proposed_in_an_earlier_term_is_forgotten() {
        let (stages, mut under_way) = (Stages::default(), WriteTimings::default());
        under_way.proposed(id(1, 5), at(100));
        under_way.proposed(id(3, 5), at(200));
        assert_eq!(under_way.committed(Index(5), at(210), &stages), 1);
        assert_eq!(seen(&stages), [("commit", 1, 10)]);
        under_way.keep_if(true, Term(3));
        assert!(!under_way.is_empty());
        under_way.keep_if(false, Term(3));
        assert!(under_way.is_empty());
    }

    #[test]
    fn what_is_followed_is_bounded() {
        let mut runs = Runs::default();
        for index in 0..2 * RUNS_MAX as u64 {
            runs.push(Index(index), at(index + 1));
        }
        let mut taken = 0;
        runs.take_upto(Index(u64::MAX - 1), |_, n| taken += n);
        assert_eq!(taken, RUNS_MAX as u64);
    }

    #[test]
    fn time_that_goes_back_is_none_and_what_never_began_is_not_measured() {
        let stages = Stages::default();
        stages.record_n(Stage::Reply, at(9), at(7), 2);
        stages.record_n(Stage::Queue, Stamp::default(), at(7), 2);
        assert_eq!(seen(&stages), [("reply", 2, 0)]);
        assert!(
            Stage::ALL
                .iter()
                .enumerate()
                .all(|(at, stage)| *stage as usize == at)
        );
    }
}
