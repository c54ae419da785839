//! Changes to the keys that hold collections.

use bytes::Bytes;

use super::key::Key;
use super::stored::Stored;
use super::{KeyspaceMut, Lifetime, Record, SHARE_FROM_BYTES};
use crate::kv::keyspace::notify::EventClass;
use crate::kv::types::Collection;
use crate::kv::types::value::Value;

impl KeyspaceMut<'_> {
    /// Writes a value of any type, replacing the key's old value. A long string is not copied, so it must not be a part
    /// of a larger buffer.
    pub(in crate::kv) fn put_value(&mut self, key: &[u8], value: Value, revision: u64, lifetime: Lifetime) {
        match value {
            Value::String(string) if string.len() >= SHARE_FROM_BYTES => {
                self.put_string(key, &string, Bytes::clone, revision, lifetime);
            }
            Value::String(string) => self.put(key, &string, revision, lifetime),
            Value::Rope(rope) => self.put_rope(key, rope, revision, lifetime),
            Value::Collection(collection) => {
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
        collection: Collection,
        revision: u64,
        lifetime: Lifetime,
    ) {
        self.insert_structured(
            key,
            Record::new(Stored::Collection(collection), revision, lifetime),
        );
    }

    /// Inserts a collection or a rope, replacing the key's old value.
    pub(super) fn insert_structured(&mut self, key: &[u8], record: Record) {
        self.keys.sum = self.keys.sum.wrapping_add(record.weight(key));
        self.keys.structured += 1;
        self.keys
            .correction
            .replace(Default::default(), record.value().correction());
        let key = Key::new(key);
        self.take(&key);
        self.keys.insert(key, record);
    }

    /// Runs `edit` on the key's collection, if it has one. `edit` returns its number of changes, and 0 leaves the key's
    /// revision alone. Returns that number, and whether the collection became empty and was removed.
    /// Without a `revision`, the key keeps its own, and no change is recorded.
    pub(in crate::kv) fn edit_collection(
        &mut self,
        name: &[u8],
        revision: Option<u64>,
        edit: impl FnOnce(&mut Collection) -> usize,
    ) -> Option<(usize, bool)> {
        let key = Key::new(name);
        let record = self.keys.map.get_mut(&key)?;
        let (old_weight, old_bytes) = (record.weight(name), record.bytes());
        let old_deadline = record.deadline();
        let Stored::Collection(collection) = record.value_mut() else {
            return None;
        };
        let old_correction = collection.correction();
        let changes = edit(collection);
        self.keys
            .correction
            .replace(old_correction, collection.correction());
        if changes == 0 {
            return Some((0, false));
        }
        record.revision = revision.unwrap_or(record.revision);
        self.keys.sum = self
            .keys
            .sum
            .wrapping_sub(old_weight)
            .wrapping_add(record.weight(name));
        self.keys.bytes = self.keys.bytes - old_bytes as u64 + record.bytes() as u64;
        if record.lifetime().expiry.is_some() {
            self.keys.expiring_bytes = self.keys.expiring_bytes - old_bytes as u64 + record.bytes() as u64;
        }
        let is_empty = record.elements() == 0;
        let deadline = record.deadline();
        self.keys.reschedule(&key, old_deadline, deadline);
        if is_empty {
            self.remove(name);
        } else if revision.is_some() {
            self.journal.changes.collection(key);
        }
        Some((changes, is_empty))
    }
}
