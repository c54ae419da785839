//! Limits the time that the event loop spends on reading collections.
//!
//! A read that exceeds its small budget gets a view instead of a reply, and its connection runs it on another thread.

use crate::base::limits::{INLINE_MIN_WORK, INLINE_REPLY_MAX_BYTES, INLINE_WORK};
use crate::kv::{Budget, Db, Read, Reply, User};

/// The work of all reads in one iteration of the event loop. After that, each gets [`INLINE_MIN_WORK`].
const ITERATION_WORK: usize = 32 << 20;

/// The most keys of `MGET` or `EXISTS`, whose lookups no budget counts.
const KEYS_MAX: usize = 128 << 10;

#[derive(Debug, Default)]
pub(super) struct InlineReads {
    /// What remains for this iteration.
    work: usize,
    /// Seeds the random picks.
    count: u64,
}

impl InlineReads {
    /// The work includes the size of the replies, so it is also limited to a quarter of the free memory.
    pub(super) fn begin_iteration(&mut self, allocation_bytes: u64) {
        self.work = (allocation_bytes / 2).clamp(INLINE_WORK as u64, ITERATION_WORK as u64) as usize;
    }

    /// Returns `None` if the read is too large.
    pub(super) fn read(&mut self, db: Db<'_>, read: &Read, user: &User, now_ms: u64) -> Option<Reply> {
        if read.unmetered_keys() > KEYS_MAX {
            return None;
        }
        let work = if self.work > 0 {
            INLINE_WORK
        } else {
            INLINE_MIN_WORK
        };
        self.count += 1;
        let mut budget = Budget::new(work, INLINE_REPLY_MAX_BYTES, self.count);
        let reply = db.read_within(read, user, now_ms, &mut budget);
        self.work = self.work.saturating_sub(budget.work_done() as usize);
        (!budget.is_exceeded()).then_some(reply)
    }
}
