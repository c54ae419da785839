//! The in-memory suffix of the log.
//!
//! The core never reads the log from disk, so log access cannot fail. `ready` tracks what is durable.
//!
//! Invariants: indexes are consecutive from `base.index + 1`; terms never decrease; a committed entry is never
//! replaced. [`Log::compact`] drops applied entries. [`Log::install`] replaces the entries that a leader's snapshot
//! covers, and any that conflict with it.

use super::message::Conflict;
use super::types::{Entry, EntryId, Index, Payload, Term};
use crate::base::blocks::Blocks;

/// The entries of the log, in memory.
#[derive(Clone, Debug, Default)]
pub struct Log {
    /// The committed entry before the first one held; 0@0 if nothing was compacted.
    base: EntryId,
    held: Blocks<Held>,
    /// `Held::end` at `base`.
    base_end: u64,
    /// The last entry, or `base`, and its `Held::end`. Cached because both are read many times per entry.
    last: EntryId,
    end: u64,
}

/// An entry that is held.
#[derive(Clone, Debug)]
struct Held {
    entry: Entry,
    /// The cumulative size up to and including this entry, so that the size of a range is a subtraction.
    end: u64,
}

/// An AppendEntries would replace a committed entry, which violates Leader Completeness (Raft 5.4.3). None of its
/// entries are appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommittedConflict {
    /// The committed entry.
    pub ours: EntryId,
    /// The conflicting entry.
    pub theirs: EntryId,
}

impl Log {
    /// A log that begins after `base`.
    ///
    /// # Panics
    /// If the entries are not consecutive: recovery has checked them.
    pub fn new(base: EntryId, entries: Vec<Entry>) -> Log {
        Log::after(base, 0, entries)
    }

    /// Like [`Log::new`], where [`Log::end`] is `base_end` at `base`.
    pub(super) fn after(base: EntryId, base_end: u64, entries: Vec<Entry>) -> Log {
        let mut log = Log {
            base,
            base_end,
            last: base,
            end: base_end,
            ..Log::default()
        };
        for entry in entries {
            log.push(entry);
        }
        log
    }

    #[inline]
    fn push(&mut self, entry: Entry) {
        let last = self.last;
        assert!(
            entry.id.index == last.index.next() && entry.id.term >= last.term,
            "entry {} cannot follow {last}",
            entry.id
        );
        self.last = entry.id;
        self.end += entry.size_bytes() as u64;
        self.held.push_back(Held { entry, end: self.end });
    }

    /// Drops the entries from this position on.
    fn truncate(&mut self, position: usize) {
        self.held.truncate(position);
        let back = self.held.back();
        (self.last, self.end) = back.map_or((self.base, self.base_end), |held| (held.entry.id, held.end));
    }

    /// The entry before the first one held.
    pub fn base(&self) -> EntryId {
        self.base
    }

    /// The index of the first entry held, or of the next entry if the log is empty.
    pub fn first_index(&self) -> Index {
        self.base.index.next()
    }

    /// The last entry: `lastLogIndex`, `lastLogTerm`.
    pub fn last(&self) -> EntryId {
        self.last
    }

    fn position(&self, index: Index) -> Option<usize> {
        index
            .0
            .checked_sub(self.base.index.0 + 1)
            .map(|offset| offset as usize)
    }

    /// The entry at an index, if it is in memory.
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        Some(&self.held.get(self.position(index)?)?.entry)
    }

    /// The term of the entry at an index; known also for `base`.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            Some(self.base.term)
        } else {
            self.entry(index).map(|e| e.id.term)
        }
    }

    /// Whether the log contains this entry. Compacted entries are committed, so they match by definition.
    pub fn holds(&self, id: EntryId) -> bool {
        id.index < self.base.index || self.term_at(id.index) == Some(id.term)
    }

    /// Appends a leader's own entry and returns its ID.
    pub fn append(&mut self, term: Term, payload: Payload) -> EntryId {
        let id = EntryId {
            term,
            index: self.last().index.next(),
        };
        self.push(Entry { id, payload });
        id
    }

    /// Merges a leader's entries, which must follow an entry in this log (Raft figure 2, AppendEntries steps 3 and 4).
    /// Truncates only at a conflict, so a delayed or duplicate request cannot remove acknowledged entries. Returns the
    /// first index that changed.
    ///
    /// # Errors
    /// If that would replace an entry at or below `commit_index`; the log is then as before.
    pub fn merge(
        &mut self,
        entries: Vec<Entry>,
        commit_index: Index,
    ) -> Result<Option<Index>, CommittedConflict> {
        let held = entries.iter().take_while(|entry| self.holds(entry.id)).count();
        let Some(first) = entries.get(held).map(|entry| entry.id) else {
            return Ok(None);
        };
        if first.index <= commit_index {
            let ours = EntryId {
                term: self.term_at(first.index).unwrap_or_default(),
                index: first.index,
            };
            return Err(CommittedConflict { ours, theirs: first });
        }
        self.truncate(self.position(first.index).unwrap_or(0));
        for entry in entries.into_iter().skip(held) {
            self.push(entry);
        }
        Ok(Some(first.index))
    }

    /// Returns the entries in `from..=to` that fit in `max_bytes`, but at least one if there is any.
    pub fn slice(&self, from: Index, to: Index, max_bytes: usize) -> Vec<Entry> {
        let to = to.min(self.last().index);
        let Some(start) = self.position(from).filter(|_| from <= to) else {
            return Vec::new();
        };
        let limit = self.end(from.prev()).saturating_add(max_bytes as u64);
        let last = if self.end(to) <= limit {
            to
        } else {
            self.last_index_within(limit).max(from)
        };
        let count = (last.0 + 1 - from.0) as usize;
        self.held.map_from(start, count, |held| held.entry.clone())
    }

    /// The size of the entries after `after`, up to `to`, as far as they are held.
    pub fn size_bytes(&self, after: Index, to: Index) -> usize {
        self.end(to).saturating_sub(self.end(after)) as usize
    }

    /// The size of all entries held.
    pub fn size_bytes_held(&self) -> usize {
        self.size_bytes(self.base.index, self.last().index)
    }

    /// The cumulative size up to this index, including compacted entries. The index is clamped to the log.
    pub fn end(&self, index: Index) -> u64 {
        if index >= self.last.index {
            return self.end;
        }
        let held = self.position(index).and_then(|position| self.held.get(position));
        held.map_or(self.base_end, |held| held.end)
    }

    /// The last index with at least `bytes` of entries between it and `to`; `base` if there are fewer.
    pub fn index_before_last_bytes(&self, to: Index, bytes: usize) -> Index {
        let to = to.min(self.last().index);
        let limit = self.end(to).saturating_sub(bytes as u64);
        self.last_index_within(limit)
    }

    /// The last index whose cumulative size is at most `max_bytes`; at least `base`.
    fn last_index_within(&self, max_bytes: u64) -> Index {
        let fits = self.held.partition_point(|held| held.end <= max_bytes);
        Index(self.base.index.0 + fits as u64)
    }

    /// Drops the applied entries up to `upto`. Does nothing if that entry is not in memory.
    pub fn compact(&mut self, upto: Index) {
        let Some(base) = self.entry(upto).map(|entry| entry.id) else {
            return;
        };
        let dropped = self.position(upto.next()).unwrap_or(0);
        self.base_end = self.end(upto);
        self.base = base;
        self.held.drop_front(dropped);
    }

    /// Replaces the log up to `last` with a snapshot. Later entries are retained only if the log contains `last` (Raft
    /// figure 13, steps 6 and 7). Returns whether they were.
    pub fn install(&mut self, last: EntryId) -> bool {
        if self.term_at(last.index) == Some(last.term) {
            self.compact(last.index);
            return true;
        }
        *self = Log::new(last, Vec::new());
        false
    }

    /// Builds the hint for a failed consistency check, which lets the leader backtrack a term at a time.
    pub fn conflict_at(&self, prev_log_index: Index) -> Conflict {
        let last_index = prev_log_index.min(self.last().index);
        let term = self.term_at(last_index).unwrap_or_default();
        // A term may be millions of entries long.
        let first_of_term = self.last_before(|entry| entry.term < term).next();
        Conflict {
            term,
            first_index: first_of_term.min(last_index),
            last_index,
        }
    }

    /// The last index at which this leader's log can agree with a follower that named this conflict.
    ///
    /// The follower holds `conflict.term` from `first_index` to `last_index` and lower terms before; terms
    /// never fall along a log. So they agree either inside that run, where this log has that term too, or
    /// before it.
    pub fn agreement_with(&self, conflict: Conflict) -> Index {
        let last_possible = self.last_before(|entry| entry.term <= conflict.term);
        let index = conflict.last_index.min(last_possible);
        if self.term_at(index) == Some(conflict.term) {
            return index;
        }
        index.min(conflict.first_index.prev())
    }

    /// The last index of the prefix that satisfies the predicate; at least `base`.
    fn last_before(&self, holds: impl Fn(EntryId) -> bool) -> Index {
        let count = self.held.partition_point(|held| holds(held.entry.id));
        Index(self.base.index.0 + count as u64)
    }

    /// How many entries are held.
    pub fn len(&self) -> usize {
        self.held.len()
    }

    /// Whether no entry is held.
    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(first: u64, terms: &[u64]) -> Vec<Entry> {
        let id = |(i, t): (usize, &u64)| EntryId {
            term: Term(*t),
            index: Index(first + i as u64),
        };
        terms
            .iter()
            .enumerate()
            .map(id)
            .map(|id| Entry {
                id,
                payload: Payload::Noop,
            })
            .collect()
    }

    fn log(terms: &[u64]) -> Log {
        Log::new(EntryId::default(), entries(1, terms))
    }

    fn held(log: &Log) -> impl Iterator<Item = &Entry> {
        log.held.iter_from(0).map(|held| &held.entry)
    }

    fn terms(log: &Log) -> Vec<u64> {
        held(log).map(|e| e.id.term.0).collect()
    }

    #[test]
    fn merge_replaces_from_the_first_conflict_only() {
        type Terms = &'static [u64];
        let cases: [(Terms, u64, Terms, Option<u64>, Terms); 6] = [
            (&[1, 1, 2], 1, &[1, 1], None, &[1, 1, 2]),
            (&[1, 1, 2], 2, &[], None, &[1, 1, 2]),
            (&[1, 1, 2], 3, &[2, 2], Some(4), &[1, 1, 2, 2]),
            (&[1, 1, 2, 2], 3, &[3], Some(3), &[1, 1, 3]),
            (&[1, 1, 2, 2], 2, &[1, 2, 3], Some(4), &[1, 1, 2, 3]),
            (&[], 1, &[4], Some(1), &[4]),
        ];
        for (have, first, come, changed, want) in cases {
            let mut log = log(have);
            assert_eq!(log.merge(entries(first, come), Index(0)), Ok(changed.map(Index)));
            assert_eq!(terms(&log), want);
        }
    }

    #[test]
    fn merge_never_replaces_a_committed_entry() {
        let mut log = log(&[1, 1, 2]);
        let rejected = log.merge(entries(2, &[3]), Index(2)).unwrap_err();
        assert_eq!((rejected.ours.term, rejected.theirs.term), (Term(1), Term(3)));
        assert_eq!(terms(&log), [1, 1, 2]);
    }

    #[test]
    fn trap_3_19_entries_covered_by_the_snapshot_match() {
        let base = EntryId {
            term: Term(3),
            index: Index(10),
        };
        let mut log = Log::new(base, entries(11, &[3, 4]));
        assert!(log.holds(EntryId {
            term: Term(1),
            index: Index(5)
        }));
        assert!(log.holds(base));
        assert!(!log.holds(EntryId {
            term: Term(2),
            index: Index(10)
        }));
        assert_eq!(
            log.merge(entries(9, &[2, 3, 3, 4, 4]), Index(10)),
            Ok(Some(Index(13)))
        );
        assert_eq!(terms(&log), [3, 4, 4]);
    }

    #[test]
    fn a_compacted_log_continues_at_the_same_index() {
        let mut log = log(&[1, 1, 2, 3]);
        let size = log.entry(Index(1)).unwrap().size_bytes();
        log.compact(Index(2));
        assert_eq!((terms(&log), log.first_index()), (vec![2, 3], Index(3)));
        assert_eq!(log.term_at(Index(2)), Some(Term(1)), "the base is known");
        assert_eq!(log.term_at(Index(1)), None);
        assert_eq!(log.size_bytes_held(), 2 * size);
        log.compact(Index(2));
        log.compact(Index(9));
        assert_eq!(log.len(), 2, "what is not held is not dropped");
        log.compact(Index(4));
        assert_eq!((log.last().index, log.size_bytes_held()), (Index(4), 0));
        assert_eq!(log.append(Term(3), Payload::Noop).index, Index(5));
        assert_eq!(log.size_bytes_held(), size);
    }

    #[test]
    fn an_installed_snapshot_keeps_only_the_entries_that_follow_it() {
        let last = EntryId {
            term: Term(2),
            index: Index(3),
        };
        let mut held = log(&[1, 1, 2, 2]);
        assert!(held.install(last));
        assert_eq!((terms(&held), held.base()), (vec![2], last));
        for other in [&[1, 1, 1, 3][..], &[1, 1]] {
            let mut other = log(other);
            assert!(!other.install(last));
            assert_eq!((other.len(), other.last()), (0, last));
            assert_eq!(other.size_bytes_held(), 0);
        }
    }

    /// The size of any part is the sum of its entries, whatever was appended, replaced and dropped before.
    #[test]
    fn sizes_are_the_sums_of_entry_sizes() {
        let mut rng = crate::base::rng::Rng::new(7);
        let mut log = Log::default();
        for round in 1..500 {
            let command = Payload::Command(vec![0; rng.below(50) as usize].into());
            log.append(Term(round), command);
            if rng.one_in(9) {
                log.compact(Index(rng.below(log.last().index.0 + 2)));
            }
            if rng.one_in(9) && !log.is_empty() {
                let first = log.first_index().0 + rng.below(log.len() as u64);
                log.merge(entries(first, &[round]), Index(0)).unwrap();
            }
            let (after, to) = (rng.below(round + 3), rng.below(round + 3));
            let part = held(&log).filter(|e| (after + 1..=to).contains(&e.id.index.0));
            let sum: usize = part.map(Entry::size_bytes).sum();
            assert_eq!(log.size_bytes(Index(after), Index(to)), sum, "{after} to {to}");
            assert_eq!(
                log.size_bytes_held(),
                held(&log).map(Entry::size_bytes).sum::<usize>()
            );
        }
    }

    #[test]
    fn slices_hold_at_least_one_entry_and_respect_both_ends() {
        let log = log(&[1, 1, 1, 1]);
        let size = log.entry(Index(1)).unwrap().size_bytes();
        assert_eq!(log.slice(Index(2), Index(9), 0).len(), 1);
        assert_eq!(log.slice(Index(1), Index(9), size * 2).len(), 2);
        assert_eq!(log.slice(Index(1), Index(3), usize::MAX).len(), 3);
        assert_eq!(log.slice(Index(5), Index(9), usize::MAX).len(), 0);
    }

    /// All pairs of logs over three terms and up to five entries: the leader must end at the true point of
    /// agreement, in as many steps as there are terms.
    #[test]
    fn trap_3_21_backtracking_takes_a_step_for_each_term() {
        let logs = all_logs(5, 3);
        for ours in &logs {
            for theirs in logs.iter().filter(|theirs| match_as_logs_do(ours, theirs)) {
                let (leader, follower) = (log(ours), log(theirs));
                let agree = ours.iter().zip(theirs).take_while(|(a, b)| a == b).count() as u64;
                let mut prev = leader.last().index;
                let mut steps = 0;
                let id = |index| EntryId {
                    term: leader.term_at(index).unwrap(),
                    index,
                };
                while !follower.holds(id(prev)) {
                    let next = leader.agreement_with(follower.conflict_at(prev));
                    assert!(next < prev, "no progress: {ours:?} {theirs:?}");
                    prev = next;
                    steps += 1;
                }
                assert!(steps <= 4, "{steps} steps: {ours:?} {theirs:?}");
                assert!(prev.0 <= agree, "{ours:?} {theirs:?}");
                assert!(prev.0 == agree || ours.len() > agree as usize);
            }
        }
    }

    /// Log Matching (Raft 5.3): the same term at an index, the same log up to there.
    fn match_as_logs_do(a: &[u64], b: &[u64]) -> bool {
        let agree = a.iter().zip(b).take_while(|(a, b)| a == b).count();
        a.iter().zip(b).skip(agree).all(|(a, b)| a != b)
    }

    fn all_logs(length: usize, max_term: u64) -> Vec<Vec<u64>> {
        let mut logs = vec![vec![]];
        let mut last = logs.clone();
        for _ in 0..length {
            last = last
                .iter()
                .flat_map(|log: &Vec<u64>| {
                    (log.last().copied().unwrap_or(1)..=max_term).map(|t| [&log[..], &[t]].concat())
                })
                .collect();
            logs.extend(last.clone());
        }
        logs
    }
}
