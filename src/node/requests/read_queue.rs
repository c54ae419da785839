//! Reads that wait until they are linearizable: confirmed by a quorum, and the state applied that far.
//!
//! The queue also orders reads with this node's writes, so that a connection can have both in flight:
//!
//! - A read that follows a write of its connection waits until all earlier writes are complete and applied here.
//! - Every read is served before a write that arrived after it is applied. That needs no confirmation: the write's
//!   entry was created after the read arrived, so it follows everything that was committed by then.
//!
//! A connection's reads keep their order. A read that follows another of its connection waits until the read indexes of
//! all earlier reads are known and applied, even if a lease has given it its own. It may overtake reads that wait only
//! for writes, because the later reads of those connections wait for the writes too.
//!
//! A snapshot can skip the index at which a read must be served. If a write has followed a pending read on any
//! connection, installing one fails the reads that arrived before that write with `TRYAGAIN`. Connections therefore
//! wait at each switch between reading and writing until their node has applied an entry of the current term.

use std::collections::VecDeque;
use std::iter::repeat;
use std::sync::Arc;

use bytes::Bytes;

use crate::kv::{self, DbIndex, User};
use crate::node::context::Local;
use crate::raft::{Index, ReadReady, Ticks};

#[derive(Debug)]
pub(crate) struct Read {
    pub kind: ReadKind,
    pub local: Local,
    /// The number of writes that this node accepted before the read.
    pub position: u64,
    /// Whether the read must see those writes.
    pub follows_writes: bool,
    /// Whether its connection has earlier reads in flight.
    pub follows_reads: bool,
    /// Identifies that connection.
    pub connection: u32,
    /// Whether its read mode is `stale`.
    pub is_stale: bool,
    /// See [`kv::Read::used_keys`].
    pub no_touch: bool,
}

impl Read {
    /// The key whose value is requested.
    pub(crate) fn key(&self) -> Option<&Bytes> {
        match &self.kind {
            ReadKind::Read(kv::Read::Get(get), DbIndex::ZERO, _) => Some(&get.key),
            _ => None,
        }
    }
}

#[derive(Debug)]
pub(crate) enum ReadKind {
    Read(kv::Read, DbIndex, User),
    /// A copy of the state as it is, with keys that may be overdue.
    View(DbIndex),
    /// A view for its settings, with the deadline of the request. That of its batch ends the wait for current ones.
    Settings(DbIndex, Ticks),
    /// A view from which the caller lists the keys of this range.
    Listing(Box<kv::Scan>, DbIndex),
    /// A script that may not write.
    Script(Arc<kv::Write>),
    /// A change feed for a prefix: from now on, or from a revision that this node has not reached.
    Feed(DbIndex, Bytes, Option<u64>),
}

/// How far this node's own writes are complete.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WriteProgress {
    /// All writes below this position have their reply.
    pub completed: u64,
    /// Those that succeeded are either applied here, or in the log up to this index.
    pub acknowledged: Index,
}

/// The pending reads. Those that arrive together are confirmed together. The caller bounds them by `max_pending`.
#[derive(Debug, Default)]
pub(crate) struct ReadQueue {
    /// In the order of arrival. No batch is empty.
    batches: VecDeque<Batch>,
    /// The last ticket that was given out. New reads share the next one.
    tickets: u64,
    needs_ticket: bool,
    /// The highest of these tickets that a quorum has confirmed.
    confirmed: u64,
    /// Whether the last call of [`ReadQueue::take_ready`] left reads that wait for their read index.
    is_held_up: bool,
    /// The length of the newest batch, which predicts the next.
    batch_len: usize,
    /// At or before each deadline that precedes that of an older batch.
    early_deadline: Option<Ticks>,
    len: usize,
}

#[derive(Debug)]
struct Batch {
    conditions: Conditions,
    reads: VecDeque<Read>,
}

#[derive(Debug, PartialEq, Eq)]
struct Conditions {
    deadline: Ticks,
    /// Set until a quorum has confirmed the reads.
    ticket: Option<u64>,
    /// Set until the earlier writes are complete.
    awaits_writes: bool,
    /// Whether the reads may be served before earlier ones. Set only if those wait, because it splits batches.
    overtakes: bool,
    /// The index that must be applied before the reads are served.
    index: Index,
}

impl Batch {
    /// Returns whether the read index is known and applied.
    fn poll(&mut self, applied: Index, writes: WriteProgress) -> bool {
        let needs = &mut self.conditions;
        if needs.awaits_writes
            && self
                .reads
                .back()
                .is_some_and(|last| last.position <= writes.completed)
        {
            needs.awaits_writes = false;
            needs.index = needs.index.max(writes.acknowledged);
        }
        needs.ticket.is_none() && needs.index <= applied
    }
}

impl ReadQueue {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Adds a read. Without a read index, a quorum must confirm it.
    #[inline]
    pub(crate) fn push(&mut self, read: Read, read_index: Option<Index>, deadline: Ticks) {
        self.needs_ticket |= read_index.is_none();
        let conditions = Conditions {
            deadline,
            ticket: read_index.is_none().then_some(self.tickets + 1),
            awaits_writes: read.follows_writes,
            overtakes: read_index.is_some() && !read.follows_reads && (self.is_held_up || self.needs_ticket),
            index: read_index.unwrap_or_default(),
        };
        self.push_with(read, conditions);
    }

    /// Adds a read that needs no read index, and whose connection has no earlier read that waits for one.
    pub(crate) fn push_confirmed(&mut self, read: Read, deadline: Ticks) {
        let conditions = Conditions {
            deadline,
            ticket: None,
            awaits_writes: read.follows_writes,
            overtakes: true,
            index: Index(0),
        };
        self.push_with(read, conditions);
    }

    #[inline]
    fn push_with(&mut self, read: Read, conditions: Conditions) {
        let deadline = conditions.deadline;
        self.len += 1;
        match self.batches.back_mut() {
            Some(last) if last.conditions == conditions => last.reads.push_back(read),
            last => {
                if last.is_some_and(|last| deadline < last.conditions.deadline)
                    || self.early_deadline.is_some()
                {
                    self.early_deadline = Some(self.early_deadline.map_or(deadline, |at| at.min(deadline)));
                }
                let mut reads = VecDeque::with_capacity(std::mem::take(&mut self.batch_len));
                reads.push_back(read);
                self.batches.push_back(Batch { conditions, reads });
            }
        }
        self.batch_len += 1;
    }

    /// Returns the ticket to confirm for the reads that arrived since the last call.
    pub(crate) fn take_ticket(&mut self) -> Option<u64> {
        std::mem::take(&mut self.needs_ticket).then(|| {
            self.tickets += 1;
            self.tickets
        })
    }

    /// Returns the next ticket, and has it confirmed even if no read needs it.
    pub(crate) fn request_ticket(&mut self) -> u64 {
        self.needs_ticket = true;
        self.tickets + 1
    }

    pub(crate) fn needs_ticket(&self) -> bool {
        self.needs_ticket
    }

    pub(crate) fn confirmed_ticket(&self) -> u64 {
        self.confirmed
    }

    pub(crate) fn confirmed(&mut self, ready: ReadReady) {
        if ready.ticket <= self.tickets {
            self.confirmed = self.confirmed.max(ready.ticket);
        }
        let all = self.batches.iter_mut().map(|batch| &mut batch.conditions);
        for needs in all.take_while(|needs| needs.ticket <= Some(ready.ticket)) {
            if needs.ticket.take_if(|ticket| *ticket == ready.ticket).is_some() {
                needs.index = needs.index.max(ready.read_index);
            }
        }
    }

    /// Removes the reads that may be served from the state at `applied`.
    pub(crate) fn take_ready(&mut self, applied: Index, writes: WriteProgress) -> VecDeque<Read> {
        let mut ready = VecDeque::new();
        let mut are_current = true;
        self.batches.retain_mut(|batch| {
            let is_current = batch.poll(applied, writes);
            are_current &= is_current;
            let needs = &batch.conditions;
            let is_ready = (are_current || is_current && needs.overtakes) && !needs.awaits_writes;
            if is_ready && ready.is_empty() {
                ready = std::mem::take(&mut batch.reads);
            } else if is_ready {
                ready.append(&mut batch.reads);
            } else {
                // The predicted length may have been far too high, and the batch may wait long.
                batch.reads.shrink_to(4 * batch.reads.len());
            }
            !is_ready
        });
        self.is_held_up = !are_current;
        self.len -= ready.len();
        ready
    }

    /// Removes the oldest read, if it arrived before the write at this position.
    #[inline]
    pub(crate) fn pop_before(&mut self, position: u64) -> Option<Read> {
        let reads = &mut self.batches.front_mut()?.reads;
        if reads.front()?.position > position {
            return None;
        }
        let read = reads.pop_front();
        if reads.is_empty() {
            self.batches.pop_front();
        }
        self.len -= 1;
        read
    }

    /// The reads that [`ReadQueue::pop_before`] would remove.
    pub(crate) fn before(&self, position: u64) -> impl Iterator<Item = &Read> {
        let reads = self.batches.iter().flat_map(|batch| &batch.reads);
        reads.take_while(move |read| read.position <= position)
    }

    /// The deadline of the read that has been here longest.
    pub(crate) fn oldest_deadline(&self) -> Option<Ticks> {
        let oldest = self.batches.front()?;
        Some(match oldest.reads.front()?.kind {
            ReadKind::Settings(_, deadline) => deadline,
            _ => oldest.conditions.deadline,
        })
    }

    /// No read times out before this.
    #[inline]
    pub(crate) fn deadline(&self) -> Option<Ticks> {
        let oldest = self.batches.front()?.conditions.deadline;
        Some(self.early_deadline.map_or(oldest, |early| early.min(oldest)))
    }

    /// Removes the reads that have timed out, each with whether it had its read index. Also returns the lowest ticket
    /// that is still needed.
    pub(crate) fn take_overdue(&mut self, now: Ticks) -> (Vec<(Read, bool)>, u64) {
        let is_overdue = |batch: &Batch| batch.conditions.deadline <= now;
        let overdue: VecDeque<_> = if self.early_deadline.is_none() {
            self.batches
                .drain(..self.batches.partition_point(is_overdue))
                .collect()
        } else {
            let (overdue, rest) = self.batches.drain(..).partition(is_overdue);
            self.batches = rest;
            let deadlines = self.batches.iter().map(|batch| batch.conditions.deadline);
            self.early_deadline = deadlines.clone().min().filter(|_| !deadlines.is_sorted());
            overdue
        };
        let overdue: Vec<_> = overdue
            .into_iter()
            .flat_map(|batch| {
                batch
                    .reads
                    .into_iter()
                    .zip(repeat(batch.conditions.ticket.is_none()))
            })
            .collect();
        self.len -= overdue.len();
        let needed = self.batches.iter().find_map(|batch| batch.conditions.ticket);
        (overdue, needed.unwrap_or(self.tickets + 1))
    }

    pub(crate) fn take_all(&mut self) -> Vec<Read> {
        let (all, _) = self.take_overdue(Ticks(u64::MAX));
        all.into_iter().map(|(read, _)| read).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc;

    fn read(position: u64, follows_writes: bool) -> Read {
        let (answers, _) = mpsc::unbounded_channel();
        Read {
            kind: ReadKind::View(DbIndex::ZERO),
            local: Local { answers, ticket: 0 },
            position,
            follows_writes,
            follows_reads: true,
            connection: 0,
            is_stale: false,
            no_touch: false,
        }
    }

    fn positions(reads: impl IntoIterator<Item = Read>) -> Vec<u64> {
        reads.into_iter().map(|read| read.position).collect()
    }

    #[test]
    fn a_batch_waits_for_its_confirmation_and_for_the_state() {
        let (mut queue, writes) = (ReadQueue::default(), WriteProgress::default());
        let ready = |ticket| ReadReady {
            ticket,
            read_index: Index(5),
        };
        queue.push(read(1, false), None, Ticks(10));
        queue.push(read(2, false), None, Ticks(10));
        let first = queue.take_ticket().unwrap();
        assert_eq!(queue.take_ticket(), None);
        queue.push(read(3, false), None, Ticks(20));
        let second = queue.take_ticket().unwrap();
        assert!(queue.take_ready(Index(9), writes).is_empty());
        queue.confirmed(ready(second));
        let (overdue, needed) = queue.take_overdue(Ticks(10));
        let overdue = overdue.into_iter().map(|(read, _)| read);
        assert_eq!(
            (positions(overdue), needed, queue.len()),
            (vec![1, 2], second + 1, 1)
        );
        assert!(queue.take_ready(Index(4), writes).is_empty());
        assert_eq!(positions(queue.take_ready(Index(5), writes)), [3]);
        queue.confirmed(ready(first));
        assert!(queue.take_ready(Index(9), writes).is_empty());
    }

    #[test]
    fn a_read_does_not_overtake_one_that_waits_for_its_read_index() {
        let (mut queue, writes) = (ReadQueue::default(), WriteProgress::default());
        queue.push(read(1, false), None, Ticks(10));
        let ticket = queue.take_ticket().unwrap();
        queue.push(read(2, false), Some(Index(5)), Ticks(10));
        assert!(queue.take_ready(Index(5), writes).is_empty());
        let read_index = Index(6);
        queue.confirmed(ReadReady { ticket, read_index });
        assert!(queue.take_ready(Index(5), writes).is_empty());
        assert_eq!(positions(queue.take_ready(Index(6), writes)), [1, 2]);
    }

    #[test]
    fn a_read_overtakes_one_that_waits_for_the_writes_of_another_connection() {
        let mut queue = ReadQueue::default();
        queue.push(read(1, true), Some(Index(5)), Ticks(10));
        queue.push(read(2, false), Some(Index(5)), Ticks(10));
        assert_eq!(
            positions(queue.take_ready(Index(5), WriteProgress::default())),
            [2]
        );
    }

    #[test]
    fn confirmed_reads_overtake_those_of_other_connections() {
        let mut queue = ReadQueue::default();
        queue.push(read(1, false), None, Ticks(10));
        (2..=3).for_each(|position| queue.push_confirmed(read(position, false), Ticks(10)));
        let ready = queue.take_ready(Index(5), WriteProgress::default());
        assert_eq!((positions(ready), queue.len()), (vec![2, 3], 1));
    }

    #[test]
    fn a_waiting_read_does_not_keep_the_capacity_of_a_large_batch() {
        let mut queue = ReadQueue::default();
        (0..1000).for_each(|_| queue.push(read(0, false), Some(Index(0)), Ticks(10)));
        queue.push(read(0, false), None, Ticks(10));
        assert_eq!(queue.take_ready(Index(0), WriteProgress::default()).len(), 1000);
        assert!(queue.batches[0].reads.capacity() <= 4);
    }

    #[test]
    fn a_read_waits_for_earlier_writes_and_not_for_later_ones() {
        let mut queue = ReadQueue::default();
        let writes = |completed, index| WriteProgress {
            completed,
            acknowledged: Index(index),
        };
        queue.push(read(1, true), Some(Index(0)), Ticks(10));
        assert!(queue.pop_before(0).is_none());
        assert!(queue.take_ready(Index(5), writes(0, 0)).is_empty());
        assert!(queue.take_ready(Index(5), writes(1, 6)).is_empty());
        assert_eq!(positions(queue.take_ready(Index(6), writes(2, 7))), [1]);
    }
}
