//! Changes to the keys whose strings are held as ropes.

use bytes::Bytes;
use triomphe::Arc;

use super::key::Key;
use super::notify::EventClass;
use super::stored::Stored;
use super::{KeyspaceMut, Lifetime, Record};
use crate::base::rope::{Rope, WRITE_OVERHEAD_BYTES};
use crate::kv::types::value::Text;

impl KeyspaceMut<'_> {
    /// Overwrites or extends parts of the key's string, which becomes a rope. The key must be absent or hold a string.
    pub(in crate::kv) fn write_rope(&mut self, name: &[u8], parts: &[(usize, Bytes)], revision: u64) {
        let (mut rope, mut new_bytes) = match self.keys.get(name).and_then(Record::string) {
            Some(Text::Rope(rope)) => (Rope::clone(rope), 0),
            Some(Text::Flat(string)) => (Rope::new(&string.to_bytes()), string.len()),
            None => (Rope::default(), 0),
        };
        for (offset, data) in parts {
            new_bytes += offset.saturating_sub(rope.len()) + data.len() + WRITE_OVERHEAD_BYTES;
            rope.write(*offset, data);
        }
        self.journal.written_bytes += new_bytes as u64;
        let (key, rope) = (Key::new(name), Arc::new(rope));
        let Some(record) = self.keys.map.get_mut(&key) else {
            return self.put_rope(name, rope, revision, Lifetime::default());
        };
        self.keys.sum = self.keys.sum.wrapping_sub(record.weight(name));
        let growth = (rope.len() - record.bytes()) as u64;
        self.keys.bytes += growth;
        self.keys.expiring_bytes += record.lifetime().expiry.map_or(0, |_| growth);
        self.keys.structured += usize::from(!record.value().is_structured());
        record.revision = revision;
        *record.value_mut() = Stored::Rope(rope.clone());
        self.keys.sum = self.keys.sum.wrapping_add(record.weight(name));
        self.journal.changes.rope(key, rope, new_bytes);
    }

    pub(super) fn put_rope(&mut self, name: &[u8], rope: Arc<Rope>, revision: u64, lifetime: Lifetime) {
        if self.keys.get(name).is_none() {
            self.journal.outbox.notify(self.db, EventClass::New, "new", name);
        }
        self.journal
            .changes
            .rope(Key::new(name), rope.clone(), rope.len());
        self.insert_rope(name, rope, revision, lifetime);
    }

    /// Writes a rope without recording a change.
    pub(in crate::kv) fn insert_rope(
        &mut self,
        name: &[u8],
        rope: Arc<Rope>,
        revision: u64,
        lifetime: Lifetime,
    ) {
        self.insert_structured(name, Record::new(Stored::Rope(rope), revision, lifetime));
    }
}
