//! Changes to the keys that hold collections.

use triomphe::Arc;

use super::key::Key;
use super::{Keyspace, Lifetime, Record};
use crate::kv::keyspace::notify::EventClass;
use crate::kv::types::Collection;
use crate::kv::types::value::Value;

/// A removed collection of this size is freed in the background.
const RETIRE_FROM_BYTES: usize = 32 << 10;

impl Keyspace {
    /// Writes a value of any type, replacing the key's old value.
    pub(in crate::kv) fn put_value(&mut self, key: &[u8], value: Value, revision: u64, lifetime: Lifetime) {
        match value {
            Value::String(string) => self.put(key, &string, revision, lifetime),
            Value::Collection(collection) => {
                if self.get(key).is_none() {
                    self.outbox.notify(EventClass::New, "new", key);
                }
                self.changes.collection(Key::new(key));
                self.insert_collection(key, collection, revision, lifetime);
            }
        }
    }

    /// Writes a collection without recording a change.
    pub(in crate::kv) fn insert_collection(
        &mut self,
        key: &[u8],
        collection: Arc<Collection>,
        revision: u64,
        lifetime: Lifetime,
    ) {
        let record = Record {
            digest: collection.digest(key),
            value: Value::Collection(collection),
            revision,
            lifetime,
        };
        self.sum = self.sum.wrapping_add(record.weight());
        self.bytes += (key.len() + record.value.bytes()) as u64;
        self.collections += 1;
        let key = Key::new(key);
        self.take(&key);
        self.index_lifetime(&key, Lifetime::default(), lifetime);
        self.map.insert(key, record);
    }

    /// Runs `edit` on the key's collection, if it has one. `edit` returns its number of changes, and 0 leaves the key's
    /// revision alone. Returns that number, and whether the collection became empty and was removed.
    pub(in crate::kv) fn edit_collection(
        &mut self,
        name: &[u8],
        revision: u64,
        edit: impl FnOnce(&mut Collection) -> usize,
    ) -> Option<(usize, bool)> {
        let key = Key::new(name);
        let record = self.map.get_mut(&key)?;
        let (old_weight, old_bytes) = (record.weight(), record.value.bytes());
        let Value::Collection(collection) = &mut record.value else {
            return None;
        };
        let changes = edit(Arc::make_mut(collection));
        if changes == 0 {
            return Some((0, false));
        }
        (record.digest, record.revision) = (collection.digest(name), revision);
        self.sum = self.sum.wrapping_sub(old_weight).wrapping_add(record.weight());
        self.bytes = self.bytes - old_bytes as u64 + record.value.bytes() as u64;
        let is_empty = record.value.elements() == 0;
        if is_empty {
            self.remove(name);
        } else {
            self.changes.collection(key);
        }
        Some((changes, is_empty))
    }

    /// Accounts for a collection that has left the map.
    #[cold]
    pub(super) fn retire(&mut self, collection: Arc<Collection>) {
        self.collections -= 1;
        if collection.bytes() >= RETIRE_FROM_BYTES {
            self.retired.push(Value::Collection(collection));
        }
    }

    /// The large collections that the current entry has removed.
    pub(in crate::kv) fn retired(&mut self) -> &mut Vec<Value> {
        &mut self.retired
    }

    pub(in crate::kv) fn has_retired(&self) -> bool {
        !self.retired.is_empty()
    }

    /// The number of keys that hold collections.
    pub(in crate::kv) fn collections_len(&self) -> usize {
        self.collections
    }

    /// Adds work on collections to [`Keyspace::written_bytes`].
    pub(in crate::kv) fn count_work(&mut self, bytes: u64) {
        self.written_bytes += bytes;
    }
}
