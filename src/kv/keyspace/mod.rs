//! The ordered map of keys, with its size, indexes and hash.
//!
//! - `bytes` is the sum of the lengths of all keys and of [`Value::bytes`].
//! - `expiries` has (expiry, key) for exactly the keys that have an expiry.
//! - `leased` has exactly the keys attached to each lease, and no empty sets.
//! - `sum` is the wrapping sum of all [`Record::weight`]s, so it is updated in O(1) and independent of order.

pub(super) mod changes;
mod collections;
pub(super) mod journal;
pub(super) mod key;
pub(super) mod notify;
pub(super) mod number;
mod record;
mod ropes;

use std::num::NonZeroU64;

use arrayvec::ArrayVec;
use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use xxhash_rust::xxh3::xxh3_64;

use super::LOOKUP_BATCH_SIZE;
use crate::base::tree::{Tree, fetch};
use crate::kv::codec::fields::COPY_BELOW_BYTES;
use crate::kv::types::value::{Structured, Value, string_digest};
use journal::Journal;
use key::Key;
use notify::EventClass;
use number::DbIndex;
use record::weight;

pub(super) use record::{Lifetime, Record, copy_or_nil, string_of, value_or_nil};

/// From this length, the map and the change history share a new value. Copying a shorter one is cheaper.
pub(super) const SHARE_FROM_BYTES: usize = 4 << 10;

/// A hash of a few numbers.
pub(super) fn hash_words<const N: usize>(words: [u64; N]) -> u64 {
    xxh3_64(words.map(u64::to_le_bytes).as_flattened())
}

/// A map of fewer keys is in the processor's caches anyway.
pub(super) const COLD_FROM: usize = 1000;

/// The cost of removing a key, as an equivalent number of written bytes.
const REMOVED_AS_BYTES: u64 = 2048;

/// The map and its counters.
#[derive(Clone, Debug, Default)]
pub(super) struct Keyspace {
    map: Tree<Key, Record>,
    expiries: OrdSet<(NonZeroU64, Key)>,
    leased: OrdMap<NonZeroU64, OrdSet<Key>>,
    bytes: u64,
    sum: u64,
    structured: usize,
    /// The index of the last `SWAPDB`, or 0. It counts as a write of every key, so no key has a lower revision.
    pub(super) swapped_at: u64,
}

impl Keyspace {
    /// A keyspace without the indexes and counters that writes need.
    pub(super) fn for_lookups(map: Tree<Key, Record>, swapped_at: u64) -> Keyspace {
        Keyspace {
            map,
            swapped_at,
            ..Keyspace::default()
        }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Record> {
        self.map.get(&Key::new(key))
    }

    /// Looks up at most [`LOOKUP_BATCH_SIZE`] keys together, so that their cache misses overlap, and prefetches the
    /// values.
    pub(super) fn get_many<'k>(
        &self,
        keys: impl Iterator<Item = &'k Bytes>,
    ) -> ArrayVec<Option<&Record>, LOOKUP_BATCH_SIZE> {
        let keys: ArrayVec<Key, LOOKUP_BATCH_SIZE> =
            keys.take(LOOKUP_BATCH_SIZE).map(|key| Key::new(key)).collect();
        let records = self.map.get_many(&keys);
        if self.map.len() >= COLD_FROM {
            fetch(&records, |record| record.map_or(0, Record::sample));
            fetch(&records, |record| record.map_or(0, Record::sample_value));
        }
        records
    }

    /// The keys attached to this lease, in order.
    pub(super) fn leased(&self, lease: NonZeroU64) -> impl Iterator<Item = &Key> {
        self.leased.get(&lease).into_iter().flatten()
    }

    pub(super) fn leased_len(&self, lease: NonZeroU64) -> usize {
        self.leased.get(&lease).map_or(0, OrdSet::len)
    }

    pub(super) fn next_expiry(&self) -> Option<u64> {
        self.expiries.get_min().map(|(at, _)| at.get())
    }

    pub(super) fn map(&self) -> &Tree<Key, Record> {
        &self.map
    }

    pub(super) fn len(&self) -> usize {
        self.map.len()
    }

    /// The number of keys that hold collections or ropes.
    pub(super) fn structured_len(&self) -> usize {
        self.structured
    }

    pub(super) fn expiring_len(&self) -> usize {
        self.expiries.len()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn sum(&self) -> u64 {
        self.sum
    }

    fn index_lifetime(&mut self, key: &Key, old: Lifetime, new: Lifetime) {
        if old == new {
            return;
        }
        if old.expiry != new.expiry {
            if let Some(at) = new.expiry {
                self.expiries.insert((at, key.clone()));
            }
            if let Some(at) = old.expiry {
                self.expiries.remove(&(at, key.clone()));
            }
        }
        if old.lease != new.lease {
            if let Some(lease) = old.lease
                && let Some(keys) = self.leased.get_mut(&lease)
            {
                keys.remove(key);
                if keys.is_empty() {
                    self.leased.remove(&lease);
                }
            }
            if let Some(lease) = new.lease {
                self.leased.entry(lease).or_default().insert(key.clone());
            }
        }
    }
}

/// A keyspace, and the journal in which its writes are recorded.
pub(super) struct KeyspaceMut<'a> {
    pub(super) db: DbIndex,
    pub(super) keys: &'a mut Keyspace,
    pub(super) journal: &'a mut Journal,
}

impl KeyspaceMut<'_> {
    /// Inserts or overwrites a key.
    pub(super) fn put(&mut self, key: &[u8], value: &Bytes, revision: u64, lifetime: Lifetime) {
        let key = Key::new(key);
        let shared = (value.len() >= SHARE_FROM_BYTES).then(|| compact(value));
        let recorded = shared.as_ref().unwrap_or(value);
        self.journal.changes.set(key.clone(), recorded, shared.is_some());
        let own = |value: &Bytes| shared.unwrap_or_else(|| compact(value));
        self.insert_string(key, value, own, revision, lifetime);
    }

    /// Inserts a key from a snapshot, without recording a change or retaining the chunk's buffer.
    pub(super) fn restore(&mut self, key: &[u8], value: &Bytes, revision: u64, lifetime: Lifetime) {
        let own = |value: &Bytes| {
            if value.len() >= COPY_BELOW_BYTES && value.is_unique() {
                value.clone()
            } else {
                Bytes::copy_from_slice(value)
            }
        };
        self.insert_string(Key::new(key), value, own, revision, lifetime);
    }

    /// `own` converts the value into the one to store.
    fn insert_string(
        &mut self,
        key: Key,
        value: &Bytes,
        own: impl FnOnce(&Bytes) -> Bytes,
        revision: u64,
        lifetime: Lifetime,
    ) {
        let digest = string_digest(key.as_slice(), value);
        self.keys.sum = self.keys.sum.wrapping_add(weight(digest, revision, lifetime));
        self.keys.bytes += value.len() as u64;
        self.journal.written_bytes += value.len() as u64;
        let old_lifetime = match self.keys.map.get_mut(&key) {
            Some(slot) => {
                self.keys.sum = self.keys.sum.wrapping_sub(slot.weight());
                self.keys.bytes -= slot.value.bytes() as u64;
                let old_lifetime = std::mem::replace(&mut slot.lifetime, lifetime);
                (slot.revision, slot.digest) = (revision, digest);
                match &mut slot.value {
                    Value::String(old) => {
                        *old = overwrite(std::mem::take(old), value).unwrap_or_else(|| own(value))
                    }
                    Value::Structured(_) => {
                        let old = std::mem::replace(&mut slot.value, Value::String(own(value)));
                        self.retire(&old);
                    }
                }
                old_lifetime
            }
            None => {
                self.keys.bytes += key.as_slice().len() as u64;
                let record = Record {
                    value: Value::String(own(value)),
                    revision,
                    lifetime,
                    digest,
                };
                self.keys.map.insert(key.clone(), record);
                self.journal
                    .outbox
                    .notify(self.db, EventClass::New, "new", key.as_slice());
                Lifetime::default()
            }
        };
        self.keys.index_lifetime(&key, old_lifetime, lifetime);
    }

    /// Sets the expiry of an existing key, keeping its lease.
    pub(super) fn set_expiry(&mut self, key: &[u8], revision: u64, expiry: Option<NonZeroU64>) {
        let key = Key::new(key);
        let Some(record) = self.keys.map.get_mut(&key) else {
            return;
        };
        self.keys.sum = self.keys.sum.wrapping_sub(record.weight());
        let old_lifetime = record.lifetime;
        let lifetime = Lifetime {
            expiry,
            ..old_lifetime
        };
        (record.lifetime, record.revision) = (lifetime, revision);
        self.keys.sum = self.keys.sum.wrapping_add(record.weight());
        match &record.value {
            Value::String(value) => self.journal.changes.keep(key.clone(), value),
            Value::Structured(Structured::Rope(rope)) => {
                self.journal.changes.rope(key.clone(), rope.clone(), 0)
            }
            Value::Structured(Structured::Collection(_)) => self.journal.changes.collection(key.clone()),
        }
        self.keys.index_lifetime(&key, old_lifetime, lifetime);
    }

    /// Removes a key and returns its value.
    pub(super) fn remove(&mut self, key: &[u8]) -> Option<Value> {
        let key = Key::new(key);
        let value = self.take(&key)?;
        self.journal.changes.delete(key);
        Some(value)
    }

    /// Removes an expired key.
    pub(super) fn expire(&mut self, key: &[u8]) {
        let key = Key::new(key);
        if self.take(&key).is_some() {
            self.journal.expired += 1;
            self.journal
                .outbox
                .notify(self.db, EventClass::Expired, "expired", key.as_slice());
            self.journal.changes.expire(key);
        }
    }

    /// Removes and returns all keys.
    pub(super) fn clear(&mut self) -> Keyspace {
        self.journal.changes.clear(self.keys.map.clone());
        std::mem::take(self.keys)
    }

    fn take(&mut self, key: &Key) -> Option<Value> {
        let old = self.keys.map.remove(key)?;
        self.keys.sum = self.keys.sum.wrapping_sub(old.weight());
        self.keys.bytes -= (key.as_slice().len() + old.value.bytes()) as u64;
        if old.value.flat().is_none() {
            self.retire(&old.value);
        }
        self.journal.written_bytes += REMOVED_AS_BYTES;
        self.keys.index_lifetime(key, old.lifetime, Lifetime::default());
        Some(old.value)
    }

    /// Removes the first key by (expiry, key) whose expiry is at or before this time.
    pub(super) fn remove_first_due(&mut self, time_ms: u64) -> bool {
        match self.keys.expiries.get_min() {
            Some((at, key)) if at.get() <= time_ms => {
                let key = key.clone();
                self.expire(key.as_slice());
                true
            }
            _ => false,
        }
    }
}

/// Reuses the old value's allocation if it is short, unshared and of the same length. That is common, and a new
/// allocation would rarely be in the CPU cache.
fn overwrite(old: Bytes, value: &Bytes) -> Option<Bytes> {
    if old.len() != value.len() || value.len() >= SHARE_FROM_BYTES {
        return None;
    }
    let mut buffer = old.try_into_mut().ok()?;
    buffer.copy_from_slice(value);
    Some(buffer.freeze())
}

fn compact(value: &Bytes) -> Bytes {
    if value.len() < COPY_BELOW_BYTES {
        Bytes::copy_from_slice(value)
    } else {
        value.clone()
    }
}

#[cfg(test)]
impl Keyspace {
    /// Recomputes and checks the counters and indexes.
    pub(super) fn check(&self) {
        let (mut again, journal) = (Keyspace::default(), &mut Journal::default());
        for (key, record) in &self.map {
            assert_eq!(record.digest, record.value.recompute_digest(key.as_slice()));
            KeyspaceMut {
                db: DbIndex::ZERO,
                keys: &mut again,
                journal,
            }
            .put_value(
                key.as_slice(),
                record.value.clone(),
                record.revision,
                record.lifetime,
            );
        }
        assert_eq!(self.bytes, again.bytes);
        assert_eq!((self.sum, self.structured), (again.sum, again.structured));
        assert_eq!(self.expiries, again.expiries);
        assert_eq!(self.leased, again.leased);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writer<'a>(keys: &'a mut Keyspace, journal: &'a mut Journal) -> KeyspaceMut<'a> {
        KeyspaceMut {
            db: DbIndex::ZERO,
            keys,
            journal,
        }
    }

    #[test]
    fn a_small_value_does_not_keep_its_entry_alive() {
        let entry = Bytes::from(vec![7; 1 << 20]);
        let mut keys = Keyspace::default();
        writer(&mut keys, &mut Journal::default()).put(b"small", &entry.slice(..100), 1, Lifetime::default());
        assert!(entry.is_unique());
        writer(&mut keys, &mut Journal::default()).put(
            b"large",
            &entry.slice(..100_000),
            2,
            Lifetime::default(),
        );
        assert!(!entry.is_unique());
        keys.check();
    }

    #[test]
    fn a_shared_value_is_not_overwritten_in_place() {
        let mut keys = Keyspace::default();
        let mut put = |value: &'static str, revision| {
            let _before = keys.clone();
            writer(&mut keys, &mut Journal::default()).put(
                b"k",
                &Bytes::from(value),
                revision,
                Lifetime::default(),
            );
            keys.get(b"k").map(|record| record.value.flat().unwrap().clone())
        };
        let read = [put("one", 1), put("two", 2), put("six", 3)];
        assert_eq!(read, ["one", "two", "six"].map(|value| Some(value.into())));
        drop(read);
        let (before, address) = (
            keys.clone(),
            keys.get(b"k").map(|record| record.value.flat().unwrap().as_ptr()),
        );
        writer(&mut keys, &mut Journal::default()).put(b"k", &Bytes::from("ten"), 4, Lifetime::default());
        assert_eq!(
            before.get(b"k").map(|record| &record.value.flat().unwrap()[..]),
            Some(&b"six"[..])
        );
        drop(before);
        writer(&mut keys, &mut Journal::default()).put(b"k", &Bytes::from("one"), 5, Lifetime::default());
        let now = keys.get(b"k").map(|record| record.value.flat().unwrap().as_ptr());
        writer(&mut keys, &mut Journal::default()).put(b"k", &Bytes::from("two"), 6, Lifetime::default());
        assert_eq!(
            keys.get(b"k").map(|record| record.value.flat().unwrap().as_ptr()),
            now
        );
        assert_ne!(now, address);
        keys.check();
    }

    #[test]
    fn every_field_of_a_record_affects_the_hash() {
        let mut sums = Vec::new();
        let (stays, nine) = (Lifetime::default(), NonZeroU64::new(9));
        let lease = Lifetime { lease: nine, ..stays };
        for (key, value, revision, lifetime) in [
            ("ab", "c", 1, stays),
            ("a", "bc", 1, stays),
            ("ab", "d", 1, stays),
            ("ab", "c", 2, stays),
            ("ab", "c", 1, Lifetime::until(nine)),
            ("ab", "c", 1, lease),
            ("ab", "c", 9, stays),
        ] {
            let mut keys = Keyspace::default();
            writer(&mut keys, &mut Journal::default()).put(
                key.as_bytes(),
                &Bytes::from(value),
                revision,
                lifetime,
            );
            keys.check();
            sums.push(keys.sum());
            writer(&mut keys, &mut Journal::default()).remove(key.as_bytes());
            assert_eq!((keys.sum(), keys.bytes(), keys.expiring_len()), (0, 0, 0));
            assert_eq!(keys.leased.len(), 0);
        }
        sums.sort_unstable();
        sums.dedup();
        assert_eq!(sums.len(), 7);
    }
}
