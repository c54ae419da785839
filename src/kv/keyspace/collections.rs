//! Changes to the keys that hold collections.

use triomphe::Arc;

use super::key::Key;
use super::{KeyspaceMut, Lifetime, Record};
use crate::kv::keyspace::notify::EventClass;
use crate::kv::types::Collection;
use crate::kv::types::value::{Structured, Value};

/// A removed collection of this size is freed in the background.
const RETIRE_FROM_BYTES: usize = 32 << 10;

impl KeyspaceMut<'_> {
    /// Writes a value of any type, replacing the key's old value.
    pub(in crate::kv) fn put_value(&mut self, key: &[u8], value: Value, revision: u64, lifetime: Lifetime) {
        match value {
            Value::String(string) => self.put(key, &string, revision, lifetime),
            Value::Structured(Structured::Rope(rope)) => self.put_rope(key, rope, revision, lifetime),
            Value::Structured(Structured::Collection(collection)) => {
                if self.keys.get(key).is_none() {
                    self.journal.outbox.notify(self.db, EventClass::New, "new", key);
                }
                self.journal.changes.collection(Key::new(key));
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
            value: Value::Structured(Structured::Collection(collection)),
            revision,
            lifetime,
        };
        self.insert_structured(key, record);
    }

    /// Inserts a collection or a rope, replacing the key's old value.
    pub(super) fn insert_structured(&mut self, key: &[u8], record: Record) {
        self.keys.sum = self.keys.sum.wrapping_add(record.weight());
        self.keys.bytes += (key.len() + record.value.bytes()) as u64;
        self.keys.structured += 1;
        let key = Key::new(key);
        self.take(&key);
        self.keys
            .index_lifetime(&key, Lifetime::default(), record.lifetime);
        self.keys.map.insert(key, record);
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
        let record = self.keys.map.get_mut(&key)?;
        let (old_weight, old_bytes) = (record.weight(), record.value.bytes());
        let Value::Structured(Structured::Collection(collection)) = &mut record.value else {
            return None;
        };
        let changes = edit(Arc::make_mut(collection));
        if changes == 0 {
            return Some((0, false));
        }
        (record.digest, record.revision) = (collection.digest(name), revision);
        self.keys.sum = self
            .keys
            .sum
            .wrapping_sub(old_weight)
            .wrapping_add(record.weight());
        self.keys.bytes = self.keys.bytes - old_bytes as u64 + record.value.bytes() as u64;
        let is_empty = record.value.elements() == 0;
        if is_empty {
            self.remove(name);
        } else {
            self.journal.changes.collection(key);
        }
        Some((changes, is_empty))
    }

    /// Accounts for a collection or a rope that has left the map.
    #[cold]
    pub(super) fn retire(&mut self, value: &Value) {
        self.keys.structured -= 1;
        if let Value::Structured(Structured::Rope(rope)) = value {
            // A command that returns the old value has copied it.
            self.journal.written_bytes += rope.len() as u64;
        } else if value.bytes() >= RETIRE_FROM_BYTES {
            self.journal.retired.push(value.clone());
        }
    }
}
