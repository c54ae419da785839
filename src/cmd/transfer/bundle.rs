//! Collects small keys for one `IMPORT KEYS`, which costs a node far less than commands for each of them.

use anyhow::Result;
use bytes::Bytes;

use super::compare::Digest;
use super::rdb_writer::put_plain;
use super::record::Record;
use crate::cmd::remote::{Request, request};

/// Added to the size of each key and item, so that a batch also has a bounded number of them.
const KEY_OVERHEAD: usize = 64;
const ITEM_OVERHEAD: usize = 8;

/// The keys of a bundle, in order.
pub(super) type Bundled = Vec<(Bytes, Digest)>;

#[derive(Default)]
pub(super) struct Bundle {
    keys: Bundled,
    values: Vec<u8>,
}

impl Bundle {
    pub(super) fn last_key(&self) -> Option<&Bytes> {
        self.keys.last().map(|(key, _)| key)
    }

    /// Returns the key's weight in a batch.
    pub(super) fn add(&mut self, record: Record, digest: Digest) -> Result<usize> {
        let start = self.values.len();
        put_plain(&mut self.values, &record, None).inspect_err(|_| self.values.truncate(start))?;
        let overhead = KEY_OVERHEAD + record.key.len() + ITEM_OVERHEAD * record.items.len();
        self.keys.push((record.key, digest));
        Ok(self.values.len() - start + overhead)
    }

    /// The reply lists the positions of the keys that exist and stay.
    pub(super) fn into_request(self, overwrite: bool) -> (Request, Bundled) {
        let mut request = request![
            "IMPORT",
            "KEYS",
            if overwrite { "REPLACE" } else { "NX" },
            self.values
        ];
        request.extend(self.keys.iter().map(|(key, _)| key.clone()));
        (request, self.keys)
    }
}
