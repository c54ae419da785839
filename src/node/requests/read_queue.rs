//! Reads that wait until they are linearizable: confirmed by a quorum, and the state applied that far.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::kv::{self, Query, User};
use crate::node::context::Local;
use crate::raft::{Index, ReadReady, Ticks};

#[derive(Debug)]
pub struct Read {
    pub kind: ReadKind,
    pub local: Local,
}

impl Read {
    /// The key whose value is requested.
    pub fn key(&self) -> Option<&Bytes> {
        match &self.kind {
            ReadKind::Read(kv::Read::Base(Query::Get(key)), _) => Some(key),
            _ => None,
        }
    }
}

#[derive(Debug)]
pub enum ReadKind {
    Read(kv::Read, User),
    View,
    /// A change feed for a prefix: from now on, or from a revision that this node has not reached.
    Feed(Bytes, Option<u64>),
}

/// The pending reads. Those that arrive together are confirmed together. The caller bounds them by `max_pending`.
#[derive(Debug, Default)]
pub struct ReadQueue {
    unbatched: Vec<Read>,
    batches: VecDeque<Batch>,
    tickets: u64,
    len: usize,
}

/// The ticket of batches that no quorum has to confirm.
const LEASED: u64 = 0;

#[derive(Debug)]
struct Batch {
    ticket: u64,
    deadline: Ticks,
    reads: Vec<Read>,
    /// The index that must be applied before the reads are served, once it is confirmed.
    read_index: Option<Index>,
}

impl ReadQueue {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn push(&mut self, read: Read) {
        self.unbatched.push(read);
        self.len += 1;
    }

    /// Adds a read whose read index comes from the leader's lease.
    pub fn push_confirmed(&mut self, read: Read, read_index: Index, deadline: Ticks) {
        self.len += 1;
        match self.batches.back_mut() {
            Some(last) if last.ticket == LEASED && last.read_index == Some(read_index) => {
                last.reads.push(read)
            }
            _ => self.batches.push_back(Batch {
                ticket: LEASED,
                deadline,
                reads: vec![read],
                read_index: Some(read_index),
            }),
        }
    }

    /// Turns the new reads into a batch, and returns the ticket to confirm.
    pub fn start_batch(&mut self, deadline: Ticks) -> Option<u64> {
        if self.unbatched.is_empty() {
            return None;
        }
        self.tickets += 1;
        // The next batch is likely to have the same size.
        let next = Vec::with_capacity(self.unbatched.len());
        let reads = std::mem::replace(&mut self.unbatched, next);
        self.batches.push_back(Batch {
            ticket: self.tickets,
            deadline,
            reads,
            read_index: None,
        });
        Some(self.tickets)
    }

    pub fn confirmed(&mut self, ready: ReadReady) {
        if let Some(batch) = self.batches.iter_mut().find(|batch| batch.ticket == ready.ticket) {
            batch.read_index = Some(ready.read_index);
        }
    }

    /// Removes the reads whose read index is applied.
    pub fn take_ready(&mut self, applied: Index) -> Vec<Read> {
        let mut ready = Vec::new();
        self.batches.retain_mut(|batch| {
            let is_ready = batch.read_index.is_some_and(|index| index <= applied);
            if is_ready && ready.is_empty() {
                ready = std::mem::take(&mut batch.reads);
            } else if is_ready {
                ready.append(&mut batch.reads);
            }
            !is_ready
        });
        self.emptied(ready)
    }

    pub fn deadline(&self) -> Option<Ticks> {
        self.batches.front().map(|batch| batch.deadline)
    }

    /// Removes the reads that have timed out. Also returns the lowest ticket that is still needed.
    pub fn take_overdue(&mut self, now: Ticks) -> (Vec<Read>, u64) {
        let count = self
            .batches
            .iter()
            .take_while(|batch| batch.deadline <= now)
            .count();
        let overdue = self
            .batches
            .drain(..count)
            .flat_map(|batch| batch.reads)
            .collect();
        let needed = self
            .batches
            .iter()
            .find(|batch| batch.ticket != LEASED)
            .map_or(self.tickets + 1, |batch| batch.ticket);
        (self.emptied(overdue), needed)
    }

    pub fn take_all(&mut self) -> Vec<Read> {
        let batches = std::mem::take(&mut self.batches)
            .into_iter()
            .flat_map(|batch| batch.reads);
        let all = batches.chain(std::mem::take(&mut self.unbatched)).collect();
        self.emptied(all)
    }

    fn emptied(&mut self, reads: Vec<Read>) -> Vec<Read> {
        self.len -= reads.len();
        reads
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc;

    fn read(ticket: u64) -> Read {
        let (answers, _) = mpsc::unbounded_channel();
        Read {
            kind: ReadKind::View,
            local: Local { answers, ticket },
        }
    }

    fn tickets(reads: Vec<Read>) -> Vec<u64> {
        reads.into_iter().map(|read| read.local.ticket).collect()
    }

    #[test]
    fn a_batch_waits_for_its_confirmation_and_for_the_state() {
        let mut queue = ReadQueue::default();
        queue.push(read(1));
        queue.push(read(2));
        let first = queue.start_batch(Ticks(10)).unwrap();
        assert_eq!(queue.start_batch(Ticks(10)), None);
        queue.push(read(3));
        let second = queue.start_batch(Ticks(20)).unwrap();
        assert!(queue.take_ready(Index(9)).is_empty());
        queue.confirmed(ReadReady {
            ticket: second,
            read_index: Index(5),
        });
        assert!(queue.take_ready(Index(4)).is_empty());
        assert_eq!(tickets(queue.take_ready(Index(5))), [3]);
        let (overdue, needed) = queue.take_overdue(Ticks(10));
        assert_eq!(
            (tickets(overdue), needed, queue.len()),
            (vec![1, 2], second + 1, 0)
        );
        queue.confirmed(ReadReady {
            ticket: first,
            read_index: Index(5),
        });
        assert!(queue.take_ready(Index(9)).is_empty());
    }
}
