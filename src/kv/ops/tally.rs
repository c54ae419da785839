//! Counts an element once, however often a request writes it. See `apply::carried`.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::kv::DbIndex;

/// The bytes that the last write of each element has added, by a hash of its database, key and name.
#[derive(Default)]
pub(crate) struct Tally {
    added: BTreeMap<u64, i64>,
    key_hash: u64,
}

impl Tally {
    /// Names the key of the elements that follow.
    pub(crate) fn select(&mut self, db: DbIndex, key: &[u8]) {
        self.key_hash = xxh3_64_with_seed(key, db.get().into());
    }

    /// Returns `bytes`, less what an earlier write of this element has added.
    pub(crate) fn count(&mut self, element: &[u8], bytes: i64) -> i64 {
        let hash = xxh3_64_with_seed(element, self.key_hash);
        bytes - self.added.insert(hash, bytes).unwrap_or(0)
    }
}
