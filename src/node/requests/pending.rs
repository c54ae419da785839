//! Pending requests for the leader: proposed here, forwarded to the leader, or parked until there is one.
//!
//! Each request gets exactly one reply, whose claim depends on its state. A parked one was never proposed; a proposed
//! one may be committed until another entry is known to have replaced it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use crate::node::context::{Local, Origin};
use crate::raft::{EntryId, Index, NodeId, Term, Ticks};

/// A request that waits for a leader.
#[derive(Debug)]
pub(crate) struct Parked<C> {
    /// Its position among this node's requests.
    pub sequence: u64,
    pub deadline: Ticks,
    /// An encoded `PeerRequest`.
    pub request: Bytes,
    pub origin: Origin<C>,
}

impl<C> Parked<C> {
    pub(super) fn new(sequence: u64, deadline: Ticks, request: Bytes, origin: Origin<C>) -> Self {
        Parked {
            sequence,
            deadline,
            request,
            origin,
        }
    }
}

/// A request that was forwarded to the leader.
#[derive(Debug)]
pub(crate) struct Forwarded {
    /// The leader and its term.
    pub to: NodeId,
    pub term: Term,
    pub deadline: Ticks,
    /// Kept for a retry, in case it certainly had no effect.
    pub request: Bytes,
    pub local: Local,
}

/// The caller bounds them by `max_pending`.
#[derive(Debug)]
pub(crate) struct PendingWrites<C> {
    /// Sorted by index and term, because a later leader may propose another entry at the same index. Changes occur at
    /// the ends, except for timeouts and for proposals after this node is re-elected.
    proposed: VecDeque<(EntryKey, Origin<C>)>,
    /// By sequence.
    forwarded: BTreeMap<u64, Forwarded>,
    /// By sequence.
    parked: BTreeMap<u64, Parked<C>>,
    /// The deadlines of parked requests, which need not be in sequence order.
    parked_until: BTreeSet<(Ticks, u64)>,
    /// Sorted. Completed requests are skipped when they reach the front.
    deadlines: VecDeque<(Ticks, Waiting)>,
}

/// An `EntryId` in the order of the log.
type EntryKey = (Index, Term);

#[derive(Clone, Copy, Debug)]
enum Waiting {
    /// Writes that share a deadline. Any other write of their term within the span has an earlier one.
    Proposed(Span),
    /// By sequence and term, so that a request that is forwarded again gets its full time.
    Forwarded(u64, Term),
}

/// Entries of one term, from the first to the last.
#[derive(Clone, Copy, Debug)]
struct Span {
    term: Term,
    first: Index,
    last: Index,
}

/// A write that has timed out.
#[derive(Debug)]
pub(crate) enum Overdue<C> {
    /// Its entry may still be committed.
    Proposed(Origin<C>),
    /// The leader may have proposed it.
    Forwarded(u64, Forwarded),
    /// Never proposed.
    Parked(Parked<C>),
}

impl<C> Default for PendingWrites<C> {
    fn default() -> Self {
        PendingWrites {
            proposed: VecDeque::new(),
            forwarded: BTreeMap::new(),
            parked: BTreeMap::new(),
            parked_until: BTreeSet::new(),
            deadlines: VecDeque::new(),
        }
    }
}

impl<C> PendingWrites<C> {
    pub(crate) fn len(&self) -> usize {
        self.proposed.len() + self.forwarded.len() + self.parked.len()
    }

    pub(crate) fn has_parked(&self) -> bool {
        !self.parked.is_empty()
    }

    /// The earliest deadline of a parked request.
    fn first_parked_deadline(&self) -> Option<Ticks> {
        self.parked_until.first().map(|(deadline, _)| *deadline)
    }

    /// The write was appended to the log as this entry.
    pub(crate) fn proposed(&mut self, id: EntryId, deadline: Ticks, origin: Origin<C>) {
        let EntryId { term, index } = id;
        let key = (index, term);
        let position = match self.proposed.back() {
            Some((last, _)) if *last > key => self.first_from(key),
            _ => self.proposed.len(),
        };
        self.proposed.insert(position, (key, origin));
        match self.deadlines.back_mut() {
            // The writes of one iteration share a deadline.
            Some((last, Waiting::Proposed(span)))
                if *last == deadline && span.term == term && span.last < index =>
            {
                span.last = index;
            }
            _ => {
                let (first, last) = (index, index);
                self.note_deadline(deadline, Waiting::Proposed(Span { term, first, last }));
            }
        }
    }

    /// The position of the first write proposed as this entry or a later one.
    fn first_from(&self, key: EntryKey) -> usize {
        match self.proposed.front() {
            Some((first, _)) if *first < key => self.proposed.partition_point(|(other, _)| *other < key),
            _ => 0,
        }
    }

    /// The position of the first pending write in the span.
    fn first_of(&self, span: Span) -> Option<usize> {
        let from = self.first_from((span.first, span.term));
        let waiting = self.proposed.range(from..).map(|(key, _)| key);
        let position = waiting
            .take_while(|(index, _)| *index <= span.last)
            .position(|(_, term)| *term == span.term)?;
        Some(from + position)
    }

    pub(crate) fn forwarded(&mut self, sequence: u64, forwarded: Forwarded) {
        self.note_deadline(forwarded.deadline, Waiting::Forwarded(sequence, forwarded.term));
        self.forwarded.insert(sequence, forwarded);
    }

    /// Makes requests forwarded to nodes other than `leader` time out by `deadline`.
    pub(crate) fn shorten_deadlines(&mut self, leader: NodeId, deadline: Ticks) {
        let position = self.position_of(deadline);
        let later = self.deadlines.split_off(position);
        let others = self
            .forwarded
            .iter()
            .filter(|(_, forwarded)| forwarded.to != leader);
        self.deadlines
            .extend(others.map(|(sequence, other)| (deadline, Waiting::Forwarded(*sequence, other.term))));
        self.deadlines.extend(later);
    }

    pub(crate) fn is_forwarded_to(&self, id: NodeId) -> bool {
        self.forwarded.values().any(|forwarded| forwarded.to == id)
    }

    pub(crate) fn park(&mut self, parked: Parked<C>) {
        self.parked_until.insert((parked.deadline, parked.sequence));
        self.parked.insert(parked.sequence, parked);
    }

    /// Deadlines arrive nearly sorted, because all writes have the same timeout.
    fn note_deadline(&mut self, deadline: Ticks, waiting: Waiting) {
        self.drop_completed();
        if self.deadlines.back().is_none_or(|(last, _)| *last <= deadline) {
            self.deadlines.push_back((deadline, waiting));
        } else {
            self.deadlines
                .insert(self.position_of(deadline), (deadline, waiting));
        }
    }

    fn position_of(&self, deadline: Ticks) -> usize {
        self.deadlines.partition_point(|(other, _)| *other <= deadline)
    }

    fn drop_completed(&mut self) {
        while let Some((_, front)) = self.deadlines.front().copied()
            && !self.waits(front)
        {
            self.deadlines.pop_front();
        }
    }

    fn waits(&self, waiting: Waiting) -> bool {
        match waiting {
            Waiting::Proposed(span) => self.first_of(span).is_some(),
            Waiting::Forwarded(sequence, term) => {
                let forwarded = self.forwarded.get(&sequence);
                forwarded.is_some_and(|forwarded| forwarded.term == term)
            }
        }
    }

    /// The earliest deadline, if it belongs to a proposed write.
    pub(crate) fn first_proposed_deadline(&mut self) -> Option<Ticks> {
        self.drop_completed();
        match self.deadlines.front() {
            Some((deadline, Waiting::Proposed(_))) => Some(*deadline),
            _ => None,
        }
    }

    /// Removes the caller of this entry, and those of other entries up to its index, which can never be committed.
    pub(crate) fn applied(&mut self, id: EntryId) -> (Option<Origin<C>>, Vec<Origin<C>>) {
        let (mut own, mut replaced) = (None, Vec::new());
        while self
            .proposed
            .front()
            .is_some_and(|(first, _)| first.0 <= id.index)
            && let Some(((index, term), origin)) = self.proposed.pop_front()
        {
            if index == id.index && term == id.term && own.is_none() {
                own = Some(origin);
            } else {
                replaced.push(origin);
            }
        }
        (own, replaced)
    }

    /// Removes the callers of the entries that a snapshot covers. Their outcome will never be known.
    pub(crate) fn covered(&mut self, index: Index) -> Vec<Origin<C>> {
        let count = self.proposed.partition_point(|(key, _)| key.0 <= index);
        self.proposed.drain(..count).map(|(_, origin)| origin).collect()
    }

    pub(crate) fn take_forwarded(&mut self, sequence: u64) -> Option<Forwarded> {
        self.forwarded.remove(&sequence)
    }

    /// The requests that are parked, in order.
    pub(crate) fn take_parked(&mut self) -> impl Iterator<Item = Parked<C>> + use<C> {
        self.parked_until.clear();
        std::mem::take(&mut self.parked).into_values()
    }

    pub(crate) fn deadline(&self) -> Option<Ticks> {
        let waiting = self.deadlines.front().map(|(deadline, _)| *deadline);
        waiting.into_iter().chain(self.first_parked_deadline()).min()
    }

    pub(crate) fn take_overdue(&mut self, now: Ticks) -> Option<Overdue<C>> {
        if let Some((deadline, sequence)) = self.parked_until.first().copied()
            && deadline <= now
        {
            self.parked_until.pop_first();
            let parked = self.parked.remove(&sequence)?;
            return Some(Overdue::Parked(parked));
        }
        self.drop_completed();
        let (_, waiting) = *self.deadlines.front().filter(|(deadline, _)| *deadline <= now)?;
        match waiting {
            // Others may have the same deadline.
            Waiting::Proposed(span) => {
                let (_, origin) = self.proposed.remove(self.first_of(span)?)?;
                Some(Overdue::Proposed(origin))
            }
            Waiting::Forwarded(sequence, _) => {
                self.deadlines.pop_front();
                let forwarded = self.forwarded.remove(&sequence);
                forwarded.map(|forwarded| Overdue::Forwarded(sequence, forwarded))
            }
        }
    }

    pub(crate) fn take_all(&mut self) -> Vec<Overdue<C>> {
        let proposed = std::mem::take(&mut self.proposed)
            .into_iter()
            .map(|(_, origin)| Overdue::Proposed(origin));
        let forwarded = std::mem::take(&mut self.forwarded)
            .into_iter()
            .map(|(n, waiting)| Overdue::Forwarded(n, waiting));
        let parked = self.take_parked().map(Overdue::Parked);
        proposed.chain(forwarded).chain(parked).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(index: u64, term: u64) -> EntryId {
        EntryId {
            term: Term(term),
            index: Index(index),
        }
    }

    fn remotes(origins: Vec<Origin<u32>>) -> Vec<u32> {
        let number = |origin| if let Origin::Remote(n) = origin { n } else { 0 };
        origins.into_iter().map(number).collect()
    }

    #[test]
    fn an_applied_entry_resolves_its_write_and_displaces_others_at_its_index() {
        let mut pending = PendingWrites::default();
        for (n, id) in [id(5, 1), id(6, 1), id(6, 3), id(7, 3)].into_iter().enumerate() {
            pending.proposed(id, Ticks(10), Origin::Remote(n as u32));
        }
        let (own, replaced) = pending.applied(id(5, 2));
        assert!(own.is_none());
        assert_eq!(remotes(replaced), [0]);
        let (own, replaced) = pending.applied(id(6, 3));
        assert_eq!(
            (remotes(own.into_iter().collect()), remotes(replaced)),
            (vec![2], vec![1])
        );
        assert_eq!(pending.len(), 1);
    }

    #[test]
    fn a_snapshot_covers_the_writes_up_to_its_index() {
        let mut pending = PendingWrites::default();
        for (n, id) in [id(5, 1), id(6, 3), id(7, 1)].into_iter().enumerate() {
            pending.proposed(id, Ticks(10), Origin::Remote(n as u32));
        }
        assert_eq!(remotes(pending.covered(Index(6))), [0, 1]);
        assert_eq!(pending.len(), 1);
    }

    #[test]
    fn overdue_writes_expire_on_time_even_if_registered_out_of_order() {
        let mut pending = PendingWrites::default();
        pending.proposed(id(1, 1), Ticks(10), Origin::Remote(1));
        pending.proposed(id(2, 1), Ticks(30), Origin::Remote(2));
        pending.proposed(id(3, 1), Ticks(20), Origin::Remote(3));
        // RAFT ADD … VOTER may take longer than the write behind it.
        for (sequence, deadline, n) in [(1, 60, 5), (2, 5, 4)] {
            pending.park(Parked {
                sequence,
                deadline: Ticks(deadline),
                request: Bytes::new(),
                origin: Origin::Remote(n),
            });
        }
        assert_eq!(pending.deadline(), Some(Ticks(5)));
        let mut overdue = Vec::new();
        while let Some(next) = pending.take_overdue(Ticks(20)) {
            match next {
                Overdue::Proposed(Origin::Remote(n))
                | Overdue::Parked(Parked {
                    origin: Origin::Remote(n),
                    ..
                }) => {
                    overdue.push(n);
                }
                other => panic!("{other:?}"),
            }
        }
        assert_eq!(overdue, [4, 1, 3]);
        assert_eq!(pending.len(), 2);
    }

    /// This node has led in terms 1 and 3; its entries 6 and 7 of term 1 were replaced by another leader's, and it
    /// proposed its own in their place.
    #[test]
    fn only_writes_with_the_same_deadline_expire_together() {
        let mut pending = PendingWrites::default();
        let proposed = [
            (5, 1, 10),
            (6, 1, 10),
            (7, 1, 10),
            (6, 3, 20),
            (7, 3, 20),
            (8, 3, 20),
        ];
        for (n, (index, term, deadline)) in proposed.into_iter().enumerate() {
            pending.proposed(id(index, term), Ticks(deadline), Origin::Remote(n as u32));
        }
        assert!(pending.applied(id(5, 1)).0.is_some());
        let mut given_up_at = |now| {
            let overdue = std::iter::from_fn(|| pending.take_overdue(Ticks(now)));
            let origins = overdue.map(|overdue| match overdue {
                Overdue::Proposed(origin) => origin,
                other => panic!("{other:?}"),
            });
            remotes(origins.collect())
        };
        assert_eq!(given_up_at(9), [0; 0]);
        assert_eq!(given_up_at(19), [1, 2]);
        assert_eq!(given_up_at(20), [3, 4, 5]);
        assert_eq!((pending.len(), pending.deadline()), (0, None));
    }

    #[test]
    fn the_first_proposed_write_is_the_oldest_that_waits() {
        let mut pending = PendingWrites::default();
        assert_eq!(pending.first_proposed_deadline(), None);
        pending.proposed(id(1, 1), Ticks(10), Origin::Remote(1));
        pending.proposed(id(2, 1), Ticks(20), Origin::Remote(2));
        assert_eq!(pending.first_proposed_deadline(), Some(Ticks(10)));
        pending.applied(id(1, 1));
        assert_eq!(pending.first_proposed_deadline(), Some(Ticks(20)));
        pending.applied(id(2, 1));
        assert_eq!(pending.first_proposed_deadline(), None);
    }

    #[test]
    fn parked_writes_keep_their_order_when_one_is_requeued() {
        let mut pending: PendingWrites<u32> = PendingWrites::default();
        for sequence in [2, 3, 1] {
            let origin = Origin::Remote(sequence as u32);
            pending.park(Parked {
                sequence,
                deadline: Ticks(5),
                request: Bytes::new(),
                origin,
            });
        }
        let request: Vec<u64> = pending.take_parked().map(|parked| parked.sequence).collect();
        assert_eq!(request, [1, 2, 3]);
    }
}
