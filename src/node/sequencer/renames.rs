//! Decides whether the applied state shows how much memory a write will take.
//!
//! The leader estimates what a write copies from the sizes of the collections at its keys. An entry in flight can put a
//! much larger collection at such a key, so the write waits until that entry is applied.

use crate::base::limits::EXECUTION_MIN_BYTES;
use crate::kv::{Mutation, Write};
use crate::node::context::Context;
use crate::raft::EntryId;

/// Every node has the memory for a few copies of less.
const LARGE_BYTES: u64 = EXECUTION_MIN_BYTES as u64 / 4;

/// The proposed writes with `RENAME`, `MOVE` or `SWAPDB`, since the last time at which all were applied.
#[derive(Debug, Default)]
pub(crate) struct Renames {
    last: EntryId,
    bytes: u64,
}

impl Renames {
    #[inline]
    pub(crate) fn record(&mut self, cx: &Context, entry: EntryId, write: &Write) {
        if matches!(write.mutation(), Mutation::Set(_)) {
            return;
        }
        if let bytes @ 1.. = write.db(&cx.store).renamed_bytes(write.mutation(), LARGE_BYTES) {
            self.bytes = self.bytes_in_flight(cx) + bytes;
            self.last = entry;
        }
    }

    /// Whether the write has to wait for its estimate. The entries of an earlier leader may have renamed anything.
    /// A script sees the entries in flight.
    #[inline]
    pub(crate) fn hide_size(&self, cx: &Context, write: &Write) -> bool {
        let may_not_fit = |bytes| !cx.has_applied_in_term() || bytes < write.db(&cx.store).most_copied();
        (self.bytes_in_flight(cx) >= LARGE_BYTES || !cx.has_applied_in_term())
            && cx.allocation_bytes().is_some_and(may_not_fit)
            && !write.mutation().is_base()
            && !write.mutation().needs_evaluation()
            && !write.db(&cx.store).copies_little(write.mutation())
    }

    #[inline]
    fn bytes_in_flight(&self, cx: &Context) -> u64 {
        let Renames { last, bytes } = *self;
        let is_in_flight = last.index.0 > cx.store.applied() && last.term == cx.raft.term();
        if is_in_flight { bytes } else { 0 }
    }
}
