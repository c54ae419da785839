//! The key changes of the current entry, from which the change feed is made.

use bytes::Bytes;
use triomphe::Arc;

use super::Record;
use super::key::Key;
use super::number::DbIndex;
use crate::base::limits::{ARGUMENTS_MAX, PROCESSED_MAX_BYTES};
use crate::base::rope::Rope;
use crate::base::tree::Tree;
use crate::kv::types::value::Flat;

/// The capacity for changes that is retained between entries.
const KEPT_CAPACITY: usize = 1024;
const KEPT_VALUE_BYTES: usize = 64 << 10;

/// How many changes back [`Changes::merge_last`] looks. It affects allocation limits, so it is part of level 4.
const MERGED_MAX_DISTANCE: usize = 64;

/// From which position, and how many changes back, [`Changes::merge_collections`] looks. Feeds get the same events from
/// every node, so both are part of level 5.
const COLLECTIONS_MERGED_FROM: usize = 1024;
const COLLECTIONS_MAX_DISTANCE: usize = 8;

/// The key changes of the current entry, in order.
#[derive(Clone, Debug, Default)]
pub(in crate::kv) struct Changes {
    pub(in crate::kv) list: Vec<Change>,
    /// The small values, concatenated. Sharing one with the map would cost an allocation.
    pub(in crate::kv) values: Vec<u8>,
    /// The database of the last change.
    db: DbIndex,
    /// How often [`Changes::merge_last`] has dropped a change.
    merges: u64,
}

/// A position in [`Changes`].
#[derive(Clone, Copy, Debug)]
pub(in crate::kv) struct ChangeMark {
    len: usize,
    db: DbIndex,
    merges: u64,
}

#[derive(Clone, Debug)]
pub(in crate::kv) enum Change {
    /// With the length of the value, which is the next one in `values`.
    Set(Key, usize),
    SetLarge(Key, Bytes),
    /// With the memory that the rope does not share with its last version.
    SetRope(Key, Arc<Rope>, usize),
    Collection(Key),
    Delete(Key),
    Expire(Key),
    /// These keys are gone.
    Clear(Tree<Key, Record>),
    /// These keys have arrived from another database.
    Fill(Tree<Key, Record>),
    /// The following changes are in this database. Those before the first such item are in database 0.
    Database(DbIndex),
}

impl Change {
    /// `None` if it concerns a whole database.
    #[inline]
    pub(in crate::kv) fn key(&self) -> Option<&Key> {
        match self {
            Change::Set(key, _) | Change::SetLarge(key, _) | Change::SetRope(key, ..) => Some(key),
            Change::Collection(key) | Change::Delete(key) | Change::Expire(key) => Some(key),
            Change::Clear(_) | Change::Fill(_) | Change::Database(_) => None,
        }
    }
}

impl Changes {
    pub(in crate::kv) fn rope(&mut self, key: Key, rope: Arc<Rope>, new_bytes: usize) {
        self.list.push(Change::SetRope(key, rope, new_bytes));
    }

    /// Sets the database of the next changes.
    #[inline]
    pub(in crate::kv) fn enter(&mut self, db: DbIndex) {
        if self.db != db {
            self.db = db;
            self.list.push(Change::Database(db));
        }
    }

    /// Whether the entry's further values should be shared, because all copies exist until its end.
    #[inline]
    pub(in crate::kv) fn has_copied_enough(&self) -> bool {
        self.values.len() >= KEPT_VALUE_BYTES
    }

    /// Records a new value, by sharing it with the map or else by copying it.
    pub(in crate::kv) fn set(&mut self, key: Key, value: &Bytes, is_shared: bool) {
        let change = if is_shared {
            Change::SetLarge(key, value.clone())
        } else {
            self.values.extend_from_slice(value);
            Change::Set(key, value.len())
        };
        self.list.push(change);
    }

    /// Records a change that keeps the value. Only a tiny value is copied, since a transaction can repeat this 100,000
    /// times.
    pub(in crate::kv) fn keep(&mut self, key: Key, value: Flat<'_>) {
        const TINY_BYTES: usize = 256;
        if value.len() >= TINY_BYTES {
            self.list.push(Change::SetLarge(key, value.to_bytes()));
        } else {
            self.values.extend_from_slice(&value);
            self.list.push(Change::Set(key, value.len()));
        }
    }

    /// Drops a recent string that the last change replaces. A transaction that edits a few strings many times then
    /// keeps only their last versions in memory.
    pub(in crate::kv) fn merge_last(&mut self) {
        let Some((Change::Set(key, _) | Change::SetLarge(key, _) | Change::SetRope(key, ..), earlier)) =
            self.list.split_last()
        else {
            return;
        };
        let is_unrelated = |change: &Change| change.key().is_some_and(|other| other != key);
        let mut recent = earlier.iter().enumerate().rev().take(MERGED_MAX_DISTANCE);
        let (at, unshared) = match recent.find(|(_, change)| !is_unrelated(change)) {
            Some((at, Change::Set(_, length))) => {
                let copied = |change: &Change| {
                    if let Change::Set(_, length) = change {
                        *length
                    } else {
                        0
                    }
                };
                let start = self.values.len() - self.list.iter().skip(at).map(copied).sum::<usize>();
                self.values.drain(start..start + length);
                (at, 0)
            }
            Some((at, Change::SetLarge(..))) => (at, 0),
            Some((at, Change::SetRope(_, _, new_bytes))) => (at, *new_bytes),
            _ => return,
        };
        self.list.remove(at);
        self.merges += 1;
        if let Some(Change::SetRope(_, rope, new_bytes)) = self.list.last_mut() {
            *new_bytes = (*new_bytes + unshared).min(rope.len().max(*new_bytes));
        }
    }

    /// Lets each change of a collection from this position on replace a recent one of the same key. A loop over the
    /// jobs of a queue then leaves one change of the queue. With `keeps_first`, the earlier change stays instead,
    /// because waiters are served in that order. The loop then leaves one for every few jobs.
    #[inline]
    pub(in crate::kv) fn merge_collections(&mut self, from: usize, keeps_first: bool) {
        let mut at = from.max(COLLECTIONS_MERGED_FROM);
        while at < self.list.len() {
            match self.replaced_by(at) {
                Some(earlier) => drop(self.list.remove(if keeps_first { at } else { earlier })),
                None => at += 1,
            }
        }
    }

    fn replaced_by(&self, at: usize) -> Option<usize> {
        let (Change::Collection(key), earlier) = self.list.get(..=at)?.split_last()? else {
            return None;
        };
        let mut recent = earlier.iter().enumerate().rev().take(COLLECTIONS_MAX_DISTANCE);
        let (at, change) = recent.find(|(_, change)| change.key().is_none_or(|other| other == key))?;
        matches!(change, Change::Collection(_)).then_some(at)
    }

    /// The key holds a collection that was created or changed. The elements are not recorded.
    pub(in crate::kv) fn collection(&mut self, key: Key) {
        self.list.push(Change::Collection(key));
    }

    pub(in crate::kv) fn delete(&mut self, key: Key) {
        self.list.push(Change::Delete(key));
    }

    pub(in crate::kv) fn expire(&mut self, key: Key) {
        self.list.push(Change::Expire(key));
    }

    pub(in crate::kv) fn clear(&mut self, keys: Tree<Key, Record>) {
        self.list.push(Change::Clear(keys));
    }

    pub(in crate::kv) fn fill(&mut self, keys: Tree<Key, Record>) {
        self.list.push(Change::Fill(keys));
    }

    pub(in crate::kv) fn is_empty(&self) -> bool {
        self.list
            .iter()
            .all(|change| matches!(change, Change::Database(_)))
    }

    #[inline]
    pub(in crate::kv) fn mark(&self) -> ChangeMark {
        ChangeMark {
            len: self.list.len(),
            db: self.db,
            merges: self.merges,
        }
    }

    /// Whether a key has changed since the mark.
    #[inline]
    pub(in crate::kv) fn has_any_since(&self, mark: ChangeMark) -> bool {
        let mut later = self.list.iter().skip(mark.len);
        self.merges != mark.merges || later.any(|change| !matches!(change, Change::Database(_)))
    }

    /// Returns to a mark since which no key has changed.
    pub(in crate::kv) fn rewind(&mut self, mark: ChangeMark) {
        self.list.truncate(mark.len);
        self.db = mark.db;
    }

    /// Whether copying them into the feed history would stall the event loop.
    #[inline]
    pub(in crate::kv) fn are_oversized(&self) -> bool {
        let key_bytes = |change: &Change| change.key().map_or(0, |key| key.as_slice().len());
        self.list.len() > KEPT_CAPACITY
            && (self.list.len() > 2 * ARGUMENTS_MAX
                || self.values.len() + self.list.iter().map(key_bytes).sum::<usize>() > PROCESSED_MAX_BYTES)
    }

    /// Discards the unrecorded changes.
    pub(in crate::kv) fn forget(&mut self) {
        self.db = DbIndex::ZERO;
        self.list.clear();
        self.list.shrink_to(KEPT_CAPACITY);
        self.values.clear();
        self.values.shrink_to(KEPT_VALUE_BYTES);
    }
}
