//! The keys that clients have read since their last change. As in Redis, a name stands for that key in every database.
//!
//! A client that leaves stays listed until the key changes or is evicted, because finding its keys would take a second
//! index.

use std::collections::{BTreeMap, btree_map};
use std::ops::Bound;

use bytes::Bytes;

/// The approximate memory of a key without its name, and of each of its readers.
const KEY_BYTES: usize = 128;
const READER_BYTES: usize = 16;

/// Redis's default for `tracking-table-max-keys`.
const KEYS_DEFAULT: usize = 1_000_000;

#[derive(Debug)]
pub(super) struct Table {
    /// The IDs of each key's readers, sorted.
    readers: BTreeMap<Bytes, Vec<u64>>,
    items: usize,
    key_bytes: usize,
    /// 0 means no limit.
    pub(super) max_keys: usize,
    pub(super) max_bytes: usize,
    /// The last evicted key. Evictions cycle through the keys in order.
    hand: Bytes,
    /// Former tables, which are freed in slices.
    retired: Vec<btree_map::IntoIter<Bytes, Vec<u64>>>,
}

impl Default for Table {
    fn default() -> Table {
        Table {
            readers: BTreeMap::new(),
            items: 0,
            key_bytes: 0,
            max_keys: KEYS_DEFAULT,
            max_bytes: usize::MAX,
            hand: Bytes::new(),
            retired: Vec::new(),
        }
    }
}

impl Table {
    pub(super) fn len(&self) -> usize {
        self.readers.len()
    }

    /// The number of pairs of a key and a reader.
    pub(super) fn items(&self) -> usize {
        self.items
    }

    pub(super) fn bytes(&self) -> usize {
        self.key_bytes + self.items * READER_BYTES
    }

    pub(super) fn insert(&mut self, key: &[u8], reader: u64, is_present: impl Fn(&u64) -> bool) {
        let Some(readers) = self.readers.get_mut(key) else {
            // A slice would keep the request's buffer alive.
            self.readers.insert(Bytes::copy_from_slice(key), vec![reader]);
            self.key_bytes += KEY_BYTES + key.len();
            self.items += 1;
            return;
        };
        if readers.binary_search(&reader).is_ok() {
            return;
        }
        self.items -= readers.len();
        if readers.len() == readers.capacity() {
            readers.retain(is_present);
        }
        readers.insert(readers.partition_point(|other| *other < reader), reader);
        self.items += readers.len();
    }

    /// Returns the key and its readers.
    pub(super) fn remove(&mut self, key: &[u8]) -> Option<(Bytes, Vec<u64>)> {
        let (key, readers) = self.readers.remove_entry(key)?;
        self.key_bytes -= KEY_BYTES + key.len();
        self.items -= readers.len();
        Some((key, readers))
    }

    /// Removes a key if the table exceeds a limit.
    pub(super) fn evict(&mut self) -> Option<(Bytes, Vec<u64>)> {
        if self.bytes() <= self.max_bytes && (self.max_keys == 0 || self.len() <= self.max_keys) {
            return None;
        }
        let after_hand = (Bound::Excluded(&self.hand[..]), Bound::Unbounded);
        let next = self.readers.range::<[u8], _>(after_hand).next();
        let key = next.or(self.readers.first_key_value())?.0.clone();
        self.hand = key.clone();
        self.remove(&key)
    }

    pub(super) fn clear(&mut self) {
        if !self.readers.is_empty() {
            self.retired.push(std::mem::take(&mut self.readers).into_iter());
            (self.items, self.key_bytes) = (0, 0);
        }
    }

    /// Frees up to this number of cleared keys. Returns whether any remain.
    pub(super) fn free(&mut self, mut count: usize) -> bool {
        while count > 0
            && let Some(keys) = self.retired.last_mut()
        {
            match keys.next() {
                Some(_) => count -= 1,
                None => drop(self.retired.pop()),
            }
        }
        !self.retired.is_empty()
    }
}
