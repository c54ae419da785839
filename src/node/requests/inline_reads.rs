//! Limits the time that the event loop spends on reading collections.
//!
//! A read that exceeds its small budget gets a view instead of a reply, and its connection runs it on another thread.

use crate::base::limits::{INLINE_MIN_WORK, INLINE_REPLY_MAX_BYTES, INLINE_WORK};
use crate::kv::{Budget, Db, Read, Reply, User};

/// The work of all reads in one iteration of the event loop. After that, each gets [`INLINE_MIN_WORK`].
const ITERATION_WORK: usize = 32 << 20;

/// The work of one read while that lasts: about 4,000 lookups, or 30,000 short elements of a reply.
const READ_WORK: usize = 4 << 20;

/// A connection reserves [`INLINE_REPLY_MAX_BYTES`] for a read. The replies of an iteration may together exceed that by
/// this much, and by this part of the memory for an allocation.
const SURPLUS_MAX_BYTES: u64 = 8 << 20;
const SURPLUS_ONE_IN: u64 = 512;

/// The most that one reply takes of that.
const READ_SURPLUS_MAX_BYTES: usize = 1 << 20;

/// The most keys of `MGET` or `EXISTS`, whose lookups no budget counts.
const KEYS_MAX: usize = 128 << 10;

#[derive(Debug, Default)]
pub(super) struct InlineReads {
    /// What remains for this iteration.
    work: usize,
    surplus_bytes: usize,
    /// Seeds the random picks.
    count: u64,
}

impl InlineReads {
    /// The work includes the size of the replies, so it is also limited to a quarter of the free memory.
    pub(super) fn begin_iteration(&mut self, allocation_bytes: u64) {
        self.work = (allocation_bytes / 2).clamp(INLINE_WORK as u64, ITERATION_WORK as u64) as usize;
        self.surplus_bytes = (allocation_bytes / SURPLUS_ONE_IN).min(SURPLUS_MAX_BYTES) as usize;
    }

    /// Returns `None` if the read is too large.
    pub(super) fn read(&mut self, db: Db<'_>, read: &Read, user: &User, now_ms: u64) -> Option<Reply> {
        if read.unmetered_keys() > KEYS_MAX {
            return None;
        }
        let work = match self.work {
            0 => INLINE_MIN_WORK,
            left => left.clamp(INLINE_WORK, READ_WORK),
        };
        let surplus_bytes = self.surplus_bytes.min(READ_SURPLUS_MAX_BYTES);
        self.count += 1;
        let mut budget = Budget::for_trial(work, INLINE_REPLY_MAX_BYTES + surplus_bytes, self.count);
        let reply = db.read_within(read, user, now_ms, &mut budget);
        self.work = self.work.saturating_sub(budget.work_done() as usize);
        self.surplus_bytes -= surplus_bytes.saturating_sub(budget.reply_left());
        (!budget.is_exceeded()).then_some(reply)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{Argv, DbIndex, Mutation, Statement, Store, Write};

    #[test]
    fn longer_replies_than_a_connection_reserves_take_a_small_part_of_the_free_memory() {
        let mut store = Store::at_latest_level();
        let push = format!("RPUSH l{}", " 12345678".repeat(4096));
        store.apply_write(1, 0, &Write::new(Mutation::parse(&push), None));
        let mut reads = InlineReads::default();
        let mut served = |allocation_bytes: u64, last: &'static str| {
            let argv: Argv = ["LRANGE", "l", "0", last]
                .map(bytes::Bytes::from)
                .into_iter()
                .collect();
            let Some(Ok(Statement::Read(read))) = Statement::parse(&argv) else {
                panic!("LRANGE is a read");
            };
            reads.begin_iteration(allocation_bytes);
            let replies = (0..10).map(|_| reads.read(store.db(DbIndex::ZERO), &read, &User::ANONYMOUS, 0));
            replies.flatten().count()
        };
        // The whole list counts 128 KiB, of which 32 are reserved.
        assert_eq!(
            [1 << 20, 100 << 20, 1 << 30].map(|bytes| served(bytes, "-1")),
            [0, 2, 10]
        );
        assert_eq!(served(16 << 20, "999"), 10);
    }
}
