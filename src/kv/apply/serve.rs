//! Serves the waiters at the end of an entry, before any later command can reach their elements.
//!
//! `commands::serving` does that from feature level 6, and `commands::legacy` at levels 4 and 5.

use crate::kv::legacy::rules;
use crate::kv::{Mutation, SettleOffer, Store, TakeReserved, UpdateWaiters};

impl Store {
    /// Must end every entry that may have changed a key. `mutation` is that of the entry.
    #[inline]
    pub(in crate::kv) fn serve_waiters(&mut self, mutation: &Mutation) {
        if !self.waiters.is_empty() && !self.is_fenced() {
            self.serve_ready_waiters(mutation);
        }
    }

    #[inline(never)]
    fn serve_ready_waiters(&mut self, mutation: &Mutation) {
        if rules::serves_in_order(self.level()) {
            // These have served the waiters themselves.
            if !mutation.is::<UpdateWaiters>() && !mutation.is::<SettleOffer>() {
                self.serve_changed();
            }
            return;
        }
        if rules::reserves_for_waiters(self.level()) {
            if !mutation.is::<TakeReserved>() {
                self.reserve_changed();
            }
            return;
        }
        self.serve_by_rank(mutation);
    }
}
