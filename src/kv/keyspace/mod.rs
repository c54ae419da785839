//! The ordered map of keys, with its size, indexes and hash.
//!
//! - `bytes` is the sum of the lengths of all keys and of [`Record::bytes`].
//! - `map` knows the earliest [`Record::deadline`] below each of its nodes, and `expiring` keys have an expiry.
//!   `expiring_bytes` is their part of `bytes`.
//! - `leased` has exactly the keys attached to each lease, and no empty sets.
//! - `sum` is the wrapping sum of all [`Record::weight`]s, so it is updated in O(1) and independent of order.
//!
//! A key takes 72 bytes in a leaf of the map. That includes the key and a string of up to 22 bytes each, or the
//! pointers to longer ones. A full leaf passes entries to a sibling before it splits, so leaves are more than four
//! fifths full. A hash indexes the expiries of its own fields, and its key is due at the first of them.

pub(super) mod changes;
mod collections;
mod fields;
pub(super) mod journal;
pub(super) mod key;
pub(super) mod notify;
pub(super) mod number;
mod record;
mod ropes;
mod stored;

use std::num::NonZeroU64;

use arrayvec::ArrayVec;
use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use xxhash_rust::xxh3::xxh3_64;

use super::{COPIED_MAX_BYTES, LOOKUP_BATCH_SIZE};
use crate::base::defragment::Defragmenter;
use crate::base::limits::LARGE_BYTES;
use crate::base::rng::Rng;
use crate::base::tree::{Deadline, Tree, fetch};
use crate::kv::types::Correction;
use crate::kv::types::value::{Text, string_digest};
use journal::Journal;
use key::Key;
use notify::EventClass;
use number::DbIndex;
use record::weight;
use stored::Stored;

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

/// The size of a key if it has an expiry, and otherwise 0.
#[inline]
fn expiring_bytes(name: &[u8], record: &Record) -> u64 {
    record
        .lifetime()
        .expiry
        .map_or(0, |_| (name.len() + record.bytes()) as u64)
}

/// The map and its counters.
#[derive(Clone, Debug, Default)]
pub(super) struct Keyspace {
    map: Tree<Key, Record>,
    expiring: usize,
    expiring_bytes: u64,
    leased: OrdMap<NonZeroU64, OrdSet<Key>>,
    bytes: u64,
    /// The sum over all collections.
    correction: Correction,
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
        self.map.earliest_deadline().time().map(NonZeroU64::get)
    }

    /// The keys that expire or have a field that does, earliest first.
    pub(super) fn by_expiry(&self) -> impl Iterator<Item = (Deadline, &Key, &Record)> {
        self.map.by_deadline(Record::deadline)
    }

    /// Visits the keys from this one on that are due at this time, or have a field that is, while `visit` returns
    /// `true`. Each comes with its deadline. Returns whether it has visited all of them.
    pub(super) fn visit_due(
        &self,
        from: &[u8],
        time_ms: u64,
        mut visit: impl FnMut(&[u8], u64) -> bool,
    ) -> bool {
        let mut visit = |key: &Key, record: &Record| {
            visit(
                key.as_slice(),
                record.deadline().time().map_or(0, NonZeroU64::get),
            )
        };
        let until = Deadline::new(NonZeroU64::new(time_ms));
        time_ms == 0
            || self
                .map
                .visit_due(&Key::new(from), until, Record::deadline, &mut visit)
    }

    pub(super) fn map(&self) -> &Tree<Key, Record> {
        &self.map
    }

    /// A random key, which with `is_expiring` has a TTL or a field with one.
    pub(super) fn sample(&self, rng: &mut Rng, is_expiring: bool) -> Option<(&Key, &Record)> {
        match is_expiring {
            true => self.map.sample_scheduled(rng, Record::deadline),
            false => self.map.sample(rng),
        }
    }

    /// See [`Tree::relocate`].
    pub(super) fn defragment(&mut self, pass: &mut Defragmenter, from: &mut Option<Key>) -> bool {
        self.map.relocate(pass, from)
    }

    pub(super) fn len(&self) -> usize {
        self.map.len()
    }

    /// The number of keys that hold collections or ropes.
    pub(super) fn structured_len(&self) -> usize {
        self.structured
    }

    pub(super) fn expiring_len(&self) -> usize {
        self.expiring
    }

    pub(super) fn expiring_bytes(&self) -> u64 {
        self.expiring_bytes
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn correction(&self) -> Correction {
        self.correction
    }

    pub(super) fn sum(&self) -> u64 {
        self.sum
    }

    /// Must follow a change to a record whose deadline was `old`.
    fn reschedule(&mut self, key: &Key, old: Deadline, new: Deadline) {
        if old != new {
            self.map.reschedule(key, old, new, Record::deadline);
        }
    }

    /// Inserts a key that is absent. The caller accounts for its weight.
    fn insert(&mut self, key: Key, record: Record) {
        self.bytes += (key.as_slice().len() + record.bytes()) as u64;
        self.expiring_bytes += expiring_bytes(key.as_slice(), &record);
        self.index_lifetime(&key, Lifetime::default(), record.lifetime());
        self.map.insert_scheduled(key, record, Record::deadline);
    }

    fn index_lifetime(&mut self, key: &Key, old: Lifetime, new: Lifetime) {
        self.expiring = self.expiring + usize::from(new.expiry.is_some()) - usize::from(old.expiry.is_some());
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
        self.put_string(key, value, compact, revision, lifetime);
    }

    /// `to_shared` returns a handle to the value that keeps nothing else alive.
    #[inline]
    fn put_string(
        &mut self,
        key: &[u8],
        value: &Bytes,
        to_shared: fn(&Bytes) -> Bytes,
        revision: u64,
        lifetime: Lifetime,
    ) {
        let key = Key::new(key);
        let is_long = |len| len >= SHARE_FROM_BYTES || self.journal.changes.has_copied_enough();
        let shared = (value.len() > COPIED_MAX_BYTES && is_long(value.len())).then(|| to_shared(value));
        let recorded = shared.as_ref().unwrap_or(value);
        self.journal.changes.set(key.clone(), recorded, shared.is_some());
        self.insert_string(key, value, shared, revision, lifetime);
    }

    /// Inserts a key from a snapshot, without recording a change or retaining the chunk's buffer.
    pub(super) fn restore(&mut self, key: &[u8], value: &Bytes, revision: u64, lifetime: Lifetime) {
        let shared = (value.len() >= LARGE_BYTES && value.is_unique()).then(|| value.clone());
        self.insert_string(Key::new(key), value, shared, revision, lifetime);
    }

    /// `shared` is as for [`Stored::string`].
    fn insert_string(
        &mut self,
        key: Key,
        value: &Bytes,
        shared: Option<Bytes>,
        revision: u64,
        lifetime: Lifetime,
    ) {
        let name = key.as_slice();
        let digest = string_digest(name, value);
        self.keys.sum = self.keys.sum.wrapping_add(weight(digest, revision, lifetime));
        self.journal.written_bytes += value.len() as u64;
        let Some(record) = self.keys.map.get_mut(&key) else {
            self.journal.outbox.notify(self.db, EventClass::New, "new", name);
            let record = Record::new(Stored::string(value, digest, shared), revision, lifetime);
            return self.keys.insert(key, record);
        };
        self.keys.sum = self.keys.sum.wrapping_sub(record.weight(name));
        let (old_lifetime, old_deadline) = (record.lifetime(), record.deadline());
        let old_expiring_bytes = expiring_bytes(name, record);
        record.revision = revision;
        let stored = record.value_mut();
        if stored.overwrite(value, digest) {
            if old_lifetime == lifetime {
                return;
            }
        } else {
            self.keys.bytes = self.keys.bytes + value.len() as u64 - stored.bytes() as u64;
            let old = std::mem::replace(stored, Stored::string(value, digest, shared));
            if old.is_structured() {
                self.keys.structured -= 1;
                self.keys
                    .correction
                    .replace(old.correction(), Correction::default());
                self.journal.retire(&old);
            }
        }
        record.set_lifetime(lifetime);
        self.keys.expiring_bytes =
            self.keys.expiring_bytes - old_expiring_bytes + expiring_bytes(name, record);
        self.keys
            .reschedule(&key, old_deadline, Deadline::new(lifetime.expiry));
        self.keys.index_lifetime(&key, old_lifetime, lifetime);
    }

    /// Sets the expiry of an existing key, keeping its lease.
    pub(super) fn set_expiry(&mut self, name: &[u8], revision: u64, expiry: Option<NonZeroU64>) {
        let key = Key::new(name);
        let Some(record) = self.keys.map.get_mut(&key) else {
            return;
        };
        let (digest, old_lifetime, old_deadline) =
            (record.value().digest(name), record.lifetime(), record.deadline());
        let lifetime = Lifetime {
            expiry,
            ..old_lifetime
        };
        self.keys.sum = self
            .keys
            .sum
            .wrapping_sub(weight(digest, record.revision, old_lifetime));
        self.keys.sum = self.keys.sum.wrapping_add(weight(digest, revision, lifetime));
        self.keys.expiring_bytes -= expiring_bytes(name, record);
        record.set_lifetime(lifetime);
        self.keys.expiring_bytes += expiring_bytes(name, record);
        record.revision = revision;
        match record.string() {
            Some(Text::Flat(value)) => self.journal.changes.keep(key.clone(), value),
            Some(Text::Rope(rope)) => self.journal.changes.rope(key.clone(), rope.clone(), 0),
            None => self.journal.changes.collection(key.clone()),
        }
        let deadline = record.deadline();
        self.keys.reschedule(&key, old_deadline, deadline);
        self.keys.index_lifetime(&key, old_lifetime, lifetime);
    }

    /// Removes a key and returns its record.
    pub(super) fn remove(&mut self, key: &[u8]) -> Option<Record> {
        let key = Key::new(key);
        let record = self.take(&key)?;
        self.journal.changes.delete(key);
        Some(record)
    }

    /// Removes an expired key, or one whose lease has ended.
    pub(super) fn expire(&mut self, name: &[u8], time_ms: u64) {
        let key = Key::new(name);
        let Some(record) = self.take(&key) else { return };
        self.journal.changes.expire(key);
        let outbox = &mut self.journal.outbox;
        if record.hash().is_some() && !record.is_key_due(time_ms) {
            // As in Redis, the key is deleted because it has lost its last field.
            outbox.notify(self.db, EventClass::Hash, "hexpired", name);
            outbox.notify(self.db, EventClass::Generic, "del", name);
        } else {
            self.journal.expired += 1;
            outbox.notify(self.db, EventClass::Expired, "expired", name);
        }
    }

    /// Removes and returns all keys.
    pub(super) fn clear(&mut self) -> Keyspace {
        self.journal.changes.clear(self.keys.map.clone());
        std::mem::take(self.keys)
    }

    fn take(&mut self, key: &Key) -> Option<Record> {
        let old = self.keys.map.remove_scheduled(key, Record::deadline)?;
        self.keys.sum = self.keys.sum.wrapping_sub(old.weight(key.as_slice()));
        self.keys.bytes -= (key.as_slice().len() + old.bytes()) as u64;
        self.keys.expiring_bytes -= expiring_bytes(key.as_slice(), &old);
        if old.value().is_structured() {
            self.keys.structured -= 1;
            self.keys
                .correction
                .replace(old.value().correction(), Correction::default());
            self.journal.retire(old.value());
        }
        self.journal.written_bytes += REMOVED_AS_BYTES;
        self.keys.index_lifetime(key, old.lifetime(), Lifetime::default());
        Some(old)
    }

    /// Finds the first key by (deadline, key) that is due at this time, and removes it or the first of its fields.
    /// Returns the cost in keys, which is 0 if nothing is due. One field can take it beyond `limit`.
    pub(super) fn remove_first_due(&mut self, limit: usize, revision: u64, time_ms: u64) -> usize {
        if self.keys.next_expiry().is_none_or(|at| at > time_ms) {
            return 0;
        }
        let Some((key, record)) = self.keys.map.first_due(Record::deadline) else {
            return 0;
        };
        let key = key.clone();
        if !record.is_expired(time_ms) {
            return self.expire_first_fields(key.as_slice(), limit, revision, time_ms);
        }
        self.expire(key.as_slice(), time_ms);
        1
    }
}

/// A large value arrives in a frame of its own. On a follower, any other is a part of a receive buffer, and would keep
/// all of it alive.
fn compact(value: &Bytes) -> Bytes {
    if value.len() < LARGE_BYTES {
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
            assert_eq!(
                record.weight(key.as_slice()),
                record.recompute_weight(key.as_slice())
            );
            KeyspaceMut {
                db: DbIndex::ZERO,
                keys: &mut again,
                journal,
            }
            .put_value(
                key.as_slice(),
                record.to_value(),
                record.revision,
                record.lifetime(),
            );
        }
        assert_eq!((self.bytes, self.correction), (again.bytes, again.correction));
        assert_eq!((self.sum, self.structured), (again.sum, again.structured));
        assert_eq!(
            (self.expiring, self.expiring_bytes),
            (again.expiring, again.expiring_bytes)
        );
        self.map.check_deadlines(Record::deadline);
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
        let entry = Bytes::from(vec![7; 2 << 20]);
        let mut keys = Keyspace::default();
        writer(&mut keys, &mut Journal::default()).put(
            b"small",
            &entry.slice(..70_000),
            1,
            Lifetime::default(),
        );
        assert!(entry.is_unique());
        writer(&mut keys, &mut Journal::default()).put(
            b"large",
            &entry.slice(..1 << 20),
            2,
            Lifetime::default(),
        );
        assert!(!entry.is_unique());
        keys.check();
    }

    #[test]
    fn a_record_takes_five_machine_words() {
        assert_eq!(size_of::<Record>(), 40);
    }

    /// The first and the last length of each form of string.
    const LENGTHS: [usize; 11] = [0, 22, 23, 56, 57, 512, 513, 1008, 1009, 4095, 4096];

    fn put_repeated(keys: &mut Keyspace, byte: u8, length: usize, lifetime: Lifetime) {
        writer(keys, &mut Journal::default()).put(b"k", &vec![byte; length].into(), 1, lifetime);
        keys.check();
    }

    fn stored(keys: &Keyspace) -> Text<'_> {
        keys.get(b"k").unwrap().string().unwrap()
    }

    #[test]
    fn a_value_of_a_few_kilobytes_takes_one_block_unless_that_would_be_larger() {
        for (length, blocks) in [(513, 1), (1000, 1), (1024, 2), (2000, 1), (4080, 1), (4081, 2)] {
            let value = vec![1; length];
            let mut stored = None;
            let counted = allocation_counter::measure(|| stored = Some(Stored::string(&value, 0, None)));
            assert_eq!(counted.count_current, blocks, "{length}");
        }
    }

    #[test]
    fn a_value_is_overwritten_in_place_only_if_it_is_not_shared() {
        for (length, lease) in LENGTHS.into_iter().flat_map(|length| [(length, 0), (length, 7)]) {
            let (mut keys, lease) = (Keyspace::default(), NonZeroU64::new(lease));
            let lifetime = Lifetime { expiry: None, lease };
            put_repeated(&mut keys, 1, length, lifetime);
            let reply = stored(&keys).to_bytes();
            put_repeated(&mut keys, 2, length, lifetime);
            let before = keys.clone();
            put_repeated(&mut keys, 3, length, lifetime);
            assert!(reply == vec![1; length] && stored(&before).equals(&vec![2; length]));
            before.check();
            let address = stored(&keys).flat().unwrap().as_ptr();
            put_repeated(&mut keys, 4, length, lifetime);
            assert!(stored(&keys).equals(&vec![4; length]));
            assert_eq!(
                stored(&keys).flat().unwrap().as_ptr() == address,
                length < SHARE_FROM_BYTES
            );
        }
    }

    #[test]
    fn every_form_of_string_replaces_every_other_with_the_same_digest() {
        let (mut keys, mut step) = (Keyspace::default(), 0);
        for length in LENGTHS
            .iter()
            .flat_map(|old| LENGTHS.iter().flat_map(move |new| [*old, *new]))
        {
            step += 1;
            let (expiry, lease) = (NonZeroU64::new(step % 5), NonZeroU64::new(step % 3));
            let lifetime = Lifetime { expiry, lease };
            put_repeated(&mut keys, 9, length, lifetime);
            assert_eq!(
                keys.sum(),
                weight(string_digest(b"k", &vec![9; length]), 1, lifetime)
            );
            assert_eq!(keys.next_expiry(), expiry.map(NonZeroU64::get));
        }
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
