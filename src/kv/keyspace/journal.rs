//! What writes leave behind besides the keys. None of it is part of the replicated state.

use std::ops::AddAssign;

use super::changes::Changes;
use super::notify::{EventFilter, Outbox};
use super::stored::Stored;
use crate::kv::types::value::Value;

/// A removed collection of this size is freed in the background.
const RETIRE_FROM_BYTES: usize = 32 << 10;

/// Keyspace hits and misses. See `apply::lookups`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lookups {
    pub(crate) hits: u64,
    pub(crate) misses: u64,
}

impl Lookups {
    #[inline]
    pub(crate) fn of(is_hit: bool) -> Lookups {
        Lookups {
            hits: is_hit.into(),
            misses: (!is_hit).into(),
        }
    }
}

impl AddAssign for Lookups {
    #[inline]
    fn add_assign(&mut self, other: Lookups) {
        self.hits += other.hits;
        self.misses += other.misses;
    }
}

impl FromIterator<bool> for Lookups {
    fn from_iter<I: IntoIterator<Item = bool>>(results: I) -> Lookups {
        let mut sum = Lookups::default();
        results.into_iter().for_each(|is_hit| sum += Lookups::of(is_hit));
        sum
    }
}

/// The side effects of the current entry, and the counters of all entries so far.
#[derive(Clone, Debug, Default)]
pub(in crate::kv) struct Journal {
    pub(in crate::kv) changes: Changes,
    pub(in crate::kv) outbox: Outbox,
    /// The large collections that the entry has removed.
    pub(in crate::kv) retired: Vec<Value>,
    /// Whether the entry may have put another consumer group in the place of one that has waiters.
    pub(in crate::kv) has_new_groups: bool,
    /// Those of the entry's commands. A script's count where it runs, and not again with its effects.
    pub(in crate::kv) lookups: Lookups,
    /// See [`Store::written_bytes`](crate::kv::Store::written_bytes).
    pub(in crate::kv) written_bytes: u64,
    /// The number of changes that were passed to the feed history.
    pub(in crate::kv) recorded_changes: u64,
    /// The number of keys that have expired.
    pub(in crate::kv) expired: u64,
    /// The number of keys that were evicted from the cache databases.
    pub(in crate::kv) evicted: u64,
    /// The number of times that `FLUSHALL` was applied.
    pub(in crate::kv) flushes: u64,
    /// The number of times that `SCRIPT FLUSH` was applied.
    pub(in crate::kv) script_flushes: u64,
    /// The number of elements that were returned to their keys.
    pub(in crate::kv) redelivered: u64,
}

impl Journal {
    /// Prepares for the next entry.
    #[inline]
    pub(in crate::kv) fn begin_entry(&mut self, events: EventFilter) {
        self.retired.clear();
        self.has_new_groups = false;
        self.lookups = Lookups::default();
        self.changes.forget();
        self.outbox.reset(events);
    }

    /// Accounts for a collection or a rope that has left the map.
    #[cold]
    pub(super) fn retire(&mut self, value: &Stored) {
        if let Stored::Rope(rope) = value {
            // A command that returns the old value has copied it.
            self.written_bytes += rope.len() as u64;
        } else if value.bytes() >= RETIRE_FROM_BYTES {
            self.retired.push(value.to_value());
        }
    }
}
