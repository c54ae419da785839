//! Removes the fields of hashes that are due.

use super::notify::EventClass;
use super::{KeyspaceMut, REMOVED_AS_BYTES, Record};
use crate::kv::types::Collection;

/// Removing a field takes as long as removing this many keys. Like [`BYTES_PER_KEY`], it decides which fields an entry
/// removes, and so is frozen once released.
const KEYS_PER_FIELD: usize = 4;

/// A field is also hashed, and this many of its bytes count as another key.
const BYTES_PER_KEY: usize = 4096;

impl KeyspaceMut<'_> {
    /// Removes those of these fields that are due. The hash must have a field that is not.
    pub(in crate::kv) fn expire_fields(
        &mut self,
        key: &[u8],
        names: impl Iterator<Item = impl AsRef<[u8]>>,
        revision: u64,
        time_ms: u64,
    ) {
        let edit = |collection: &mut Collection| match collection {
            Collection::Hash(hash) => names
                .filter(|name| hash.is_due(name.as_ref(), time_ms) && hash.remove(name.as_ref()))
                .count(),
            _ => 0,
        };
        if let Some((1.., _)) = self.edit_collection(key, Some(revision), edit) {
            self.journal
                .outbox
                .notify(self.db, EventClass::Hash, "hexpired", key);
        }
    }

    /// Removes the first fields that are due, until that has cost as much as removing `limit` keys. Returns the cost.
    pub(super) fn expire_first_fields(
        &mut self,
        key: &[u8],
        limit: usize,
        revision: u64,
        time_ms: u64,
    ) -> usize {
        let (mut names, mut cost) = (Vec::new(), 0);
        let hash = self.keys.get(key).and_then(Record::hash);
        for (name, value) in hash.into_iter().flat_map(|hash| hash.due(time_ms)) {
            names.push(name.to_vec());
            cost += KEYS_PER_FIELD + (name.len() + value.len()) / BYTES_PER_KEY;
            if cost >= limit {
                break;
            }
        }
        self.expire_fields(key, names.iter(), revision, time_ms);
        self.journal.written_bytes += cost as u64 * REMOVED_AS_BYTES;
        cost
    }
}
