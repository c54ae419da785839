//! Decides whether the applied state shows how much memory a write will take.
//!
//! The leader estimates what a write copies from the sizes of the collections at its keys. An entry in flight can put a
//! much larger collection at such a key, so the write waits until that entry is applied.

use super::Context;
use crate::base::limits::EXECUTION_MIN_BYTES;
use crate::kv::{Mutation, Write};
use crate::raft::EntryId;

/// Every node has the memory for a few copies of less.
const LARGE_BYTES: u64 = EXECUTION_MIN_BYTES as u64 / 4;

/// The proposed writes with `RENAME`, `MOVE` or `SWAPDB`, since the last time at which all were applied.
#[derive(Debug, Default)]
pub struct Renames {
    last: EntryId,
    bytes: u64,
}

impl Context {
    #[inline]
    pub fn record_renames(&mut self, entry: EntryId, write: &Write) {
        if matches!(write.mutation(), Mutation::Set(_)) {
            return;
        }
        if let bytes @ 1.. = write.db(&self.store).renamed_bytes(write.mutation(), LARGE_BYTES) {
            self.renames.bytes = self.renamed_bytes() + bytes;
            self.renames.last = entry;
        }
    }

    /// Whether the write has to wait for its estimate. The entries of an earlier leader may have renamed anything.
    /// A script sees the entries in flight.
    #[inline]
    pub fn awaits_renames(&self, write: &Write) -> bool {
        let may_not_fit = |bytes| !self.has_applied_in_term() || bytes < write.db(&self.store).most_copied();
        (self.renamed_bytes() >= LARGE_BYTES || !self.has_applied_in_term())
            && self.allocation_bytes().is_some_and(may_not_fit)
            && !write.mutation().is_base()
            && !write.mutation().needs_evaluation()
            && !write.db(&self.store).copies_little(write.mutation())
    }

    #[inline]
    fn renamed_bytes(&self) -> u64 {
        let Renames { last, bytes } = self.renames;
        let is_in_flight = last.index.0 > self.store.applied() && last.term == self.raft.term();
        if is_in_flight { bytes } else { 0 }
    }
}
