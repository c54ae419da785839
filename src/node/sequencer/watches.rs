//! Completes the check of a transaction's absent keys, which its connection has begun (`kv::apply::absent`).
//!
//! The leader waits until it has applied its commit index, and an entry of its own term. Its history then has every
//! write that was acknowledged before the transaction arrived, unless there is a newer leader. In that case the entry
//! cannot commit, and the sender resends the write with its marks. So the check needs neither a quorum nor a clock.
//!
//! This saves the read that `EXEC` would otherwise need before it.

use std::sync::Arc;

use crate::kv::Write;
use crate::node::context::Context;
use crate::node::feeds::Feeds;
use crate::raft::Ticks;

/// Limits the search of the history in each millisecond. Once the leader has searched this many events, further
/// transactions wait. The leader searches only the events that the client's node had not applied.
const EVENTS_PER_MS: u64 = 16 << 10;

#[derive(Debug, Default)]
pub(crate) struct Watches {
    searched_at: Ticks,
    /// The events that were searched at that time.
    events: u64,
}

impl Watches {
    /// Checks the write if it needs that, and if the leader can do so now.
    pub(crate) fn try_check(&mut self, cx: &Context, feeds: &Feeds, write: &mut Arc<Write>) {
        if std::mem::replace(&mut self.searched_at, cx.now.ticks) != cx.now.ticks {
            self.events = 0;
        }
        let is_current = cx.has_applied_in_term() && cx.store.applied() >= cx.raft.commit_index().0;
        if is_current && self.events < EVENTS_PER_MS && write.mutation().has_unchecked_watch() {
            let write = Arc::make_mut(write);
            self.events += feeds.with_history(|history| write.check_absent_keys(history));
        }
    }
}
