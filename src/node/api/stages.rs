//! Write latency by stage, for the metrics, INFO stages and `raftline bench --stages`.
//!
//! ```text
//! read     submitted   proposed                              committed   applied      written
//!   | decode  |  queue    |  commit                             |   apply   |  reply     |
//!                         |  append      | fsync     |  (here)  |
//!                         |  replicate      |        (the others)
//! ```
//!
//! On the leader, five consecutive stages make up the whole latency. Within `commit`, the local disk (`append`, then
//! `fsync`) and the followers (`replicate`) work in parallel. A follower records `forward` in place of `commit` and
//! `apply`. Internal entries (expiry, membership) are not measured, and a parked or rejected write counts only in the
//! stages that it has completed. A write that the leader holds back, or whose script runs on a worker, also has the
//! stage `admission` before `commit`.
//!
//! The clock is read once per socket read, submission, event loop iteration, disk batch and flush, not per write.

use std::collections::VecDeque;
use std::time::Instant;

use crate::base::histogram::{Distribution, Histogram};
use crate::raft::{EntryId, Index, Term};

/// An instant of the monotonic clock. The default is unset: a stage that starts there is not measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamp(Option<Instant>);

impl Stamp {
    /// The current instant.
    pub fn now() -> Stamp {
        Stamp(Some(Instant::now()))
    }

    /// `None` if it is unset, in which case no clock is read.
    pub(in crate::node) fn elapsed_micros(self) -> Option<u64> {
        Some(self.0?.elapsed().as_micros() as u64)
    }

    /// The nanoseconds until `later`: 0 if that is earlier, `None` if either is unset.
    pub(in crate::node) fn until(self, later: Stamp) -> Option<u64> {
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
    /// From the socket read until the write is submitted to the driver.
    Decode,
    /// Until the start of the event loop iteration that takes it.
    Queue,
    /// On a follower: from forwarding it until the iteration that receives the leader's reply.
    Forward,
    /// On the leader: from the iteration that proposes it until its entry is known to be committed.
    Commit,
    /// Within `Commit`: until the disk starts to write the batch that holds its entry.
    Append,
    /// Within `Commit`, after `Append`: until that batch is durable on this node.
    Fsync,
    /// Within `Commit`: from the proposal until enough followers acknowledge it to form a majority with this node.
    Replicate,
    /// On the leader, after `Commit`: until all entries committed with it are applied and their replies queued.
    Apply,
    /// After `Apply` or `Forward`: until the reply is written to the client's socket.
    Reply,
    /// On the leader, before `Commit`: the wait of a write that it did not propose at once.
    Admission,
}

impl Stage {
    /// All stages, in order.
    pub const ALL: [Stage; 10] = [
        Stage::Decode,
        Stage::Queue,
        Stage::Forward,
        Stage::Commit,
        Stage::Append,
        Stage::Fsync,
        Stage::Replicate,
        Stage::Apply,
        Stage::Reply,
        Stage::Admission,
    ];

    /// The name in lower case.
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
            Stage::Admission => "admission",
        }
    }

    /// Whether the stage is part of [`Stage::Commit`].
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
    /// Does nothing for a write that has not waited.
    #[inline]
    pub(in crate::node) fn record_admission(&self, from: Stamp, to: Stamp) {
        if from != to {
            self.record_n(Stage::Admission, from, to, 1);
        }
    }

    /// Records that `n` writes spent this interval in a stage.
    pub fn record_n(&self, stage: Stage, from: Stamp, to: Stamp, n: u64) {
        if let (Some(histogram), Some(took)) = (self.histograms.get(stage as usize), from.until(to)) {
            histogram.record_n(took, n);
        }
    }

    pub(in crate::node) fn read_one(&self, stage: Stage) -> Distribution {
        self.histograms
            .get(stage as usize)
            .map(Histogram::read)
            .unwrap_or_default()
    }

    /// What was recorded so far, in the order of [`Stage::ALL`].
    pub fn read(&self) -> impl Iterator<Item = (Stage, Distribution)> {
        Stage::ALL
            .into_iter()
            .zip(self.histograms.iter().map(Histogram::read))
    }
}

/// The maximum number of runs tracked. If the disk or the followers lag further, some writes are not measured.
const RUNS_MAX: usize = 16_384;

/// The proposed client writes that have not completed one particular stage.
#[derive(Debug, Default)]
struct Runs(VecDeque<Run>);

/// Consecutive entries that were proposed in one iteration.
#[derive(Clone, Copy, Debug)]
struct Run {
    first: Index,
    last: Index,
    at: Stamp,
}

impl Runs {
    /// Adds an entry. Indexes must increase.
    fn push(&mut self, index: Index, at: Stamp) {
        let has_capacity = self.0.len() < RUNS_MAX;
        match self.0.back_mut() {
            Some(run) if run.at == at && run.last.next() == index => run.last = index,
            _ if has_capacity => self.0.push_back(Run {
                first: index,
                last: index,
                at,
            }),
            _ => {}
        }
    }

    /// Removes the writes up to an index, passing the proposal time and size of each run to `each`.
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

/// The leader's writes in flight, by the stages that they have yet to complete. Bounded by [`RUNS_MAX`].
#[derive(Debug, Default)]
pub(crate) struct WriteTimings {
    /// The term in which they were proposed. Progress under another leader is not measured.
    term: Term,
    to_persist: Runs,
    to_replicate: Runs,
    to_commit: Runs,
    /// The last entry of the batch that is being persisted.
    persisting: Index,
}

impl WriteTimings {
    /// Tracks a client write proposed in the iteration that started at `at`, unless that is unset.
    pub(crate) fn proposed(&mut self, id: EntryId, at: Stamp) {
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

    pub(crate) fn persisting(&mut self, last: Index) {
        self.persisting = last;
    }

    /// The disk has worked on that batch from `began` to `ended`.
    pub(crate) fn persisted(&mut self, began: Stamp, ended: Stamp, stages: &Stages) {
        self.to_persist.take_upto(self.persisting, |at, n| {
            stages.record_n(Stage::Append, at, began, n);
            stages.record_n(Stage::Fsync, began, ended, n);
        });
    }

    /// Enough followers have acknowledged the entries up to this index.
    pub(crate) fn replicated(&mut self, upto: Index, at: Stamp, stages: &Stages) {
        self.to_replicate
            .take_upto(upto, |since, n| stages.record_n(Stage::Replicate, since, at, n));
    }

    /// Records the commit of the entries up to this index. Returns the number of tracked writes among them.
    pub(crate) fn committed(&mut self, upto: Index, at: Stamp, stages: &Stages) -> u64 {
        let mut count = 0;
        self.to_commit.take_upto(upto, |since, n| {
            stages.record_n(Stage::Commit, since, at, n);
            count += n;
        });
        count
    }

    /// Forgets all writes unless this node still leads in the term that proposed them.
    pub(crate) fn keep_if(&mut self, leads: bool, term: Term) {
        let is_kept = leads && self.term == term;
        if !is_kept && !self.is_empty() {
            *self = WriteTimings::default();
        }
    }

    fn is_empty(&self) -> bool {
        self.to_persist.0.is_empty() && self.to_replicate.0.is_empty() && self.to_commit.0.is_empty()
    }

    pub(crate) fn awaits_replication(&self) -> bool {
        !self.to_replicate.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;
    use std::time::Duration;

    use super::*;

    /// The time `ns` nanoseconds after a fixed start.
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

    /// The name, count and sum of each stage that has samples.
    fn seen(stages: &Stages) -> Vec<(&'static str, u64, u64)> {
        let read = stages.read().filter(|(_, distribution)| distribution.count() > 0);
        read.map(|(stage, distribution)| (stage.name(), distribution.count(), distribution.sum()))
            .collect()
    }

    #[test]
    fn each_write_is_counted_once_in_each_stage() {
        let (stages, mut in_flight) = (Stages::default(), WriteTimings::default());
        // Entries 5 and 6 are proposed in one iteration and 8 in the next; 7 is not a client write.
        for (index, ns) in [(5, 100), (6, 100), (8, 120)] {
            in_flight.proposed(id(2, index), at(ns));
        }
        in_flight.persisting(Index(7));
        in_flight.replicated(Index(5), at(150), &stages);
        in_flight.persisted(at(110), at(160), &stages);
        assert_eq!(in_flight.committed(Index(5), at(170), &stages), 1);
        assert_eq!(
            seen(&stages),
            [
                ("commit", 1, 70),
                ("append", 2, 20),
                ("fsync", 2, 100),
                ("replicate", 1, 50)
            ]
        );
        in_flight.persisting(Index(8));
        in_flight.persisted(at(165), at(185), &stages);
        in_flight.replicated(Index(u64::MAX), at(180), &stages);
        assert_eq!(in_flight.committed(Index(9), at(190), &stages), 2);
        assert_eq!(
            seen(&stages),
            [
                ("commit", 3, 70 + 90 + 70),
                ("append", 3, 20 + 45),
                ("fsync", 3, 100 + 20),
                ("replicate", 3, 50 + 80 + 60)
            ]
        );
        assert!(in_flight.is_empty());
    }

    #[test]
    fn proposals_of_an_earlier_term_are_forgotten() {
        let (stages, mut in_flight) = (Stages::default(), WriteTimings::default());
        in_flight.proposed(id(1, 5), at(100));
        in_flight.proposed(id(3, 5), at(200));
        assert_eq!(in_flight.committed(Index(5), at(210), &stages), 1);
        assert_eq!(seen(&stages), [("commit", 1, 10)]);
        in_flight.keep_if(true, Term(3));
        assert!(!in_flight.is_empty());
        in_flight.keep_if(false, Term(3));
        assert!(in_flight.is_empty());
    }

    #[test]
    fn tracked_writes_are_bounded() {
        let mut runs = Runs::default();
        for index in 0..2 * RUNS_MAX as u64 {
            runs.push(Index(index), at(index + 1));
        }
        let mut taken = 0;
        runs.take_upto(Index(u64::MAX - 1), |_, n| taken += n);
        assert_eq!(taken, RUNS_MAX as u64);
    }

    #[test]
    fn a_negative_duration_is_zero_and_an_unstarted_stage_is_not_measured() {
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
