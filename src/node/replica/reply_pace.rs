//! Slows down applying while large replies fill a node that is near its memory limit.
//!
//! Many short transactions can each return megabytes. They are committed by then, so none can be rejected. The pause
//! gives prompt clients the time to read, and the node the time to disconnect slow ones.

use crate::kv::Reply;
use crate::node::cluster::Backlog;
use crate::node::context::Context;
use crate::raft::Ticks;

/// Replies may take half of the free memory in this time.
const PERIOD_MS: u64 = 250;

/// How far applying may run ahead of that rate.
const BURST_MS: u64 = PERIOD_MS / 2;

#[derive(Debug, Default)]
pub(super) struct ReplyPace {
    /// When the rate allows for all replies so far.
    settled_at: Ticks,
    is_holding: bool,
}

impl ReplyPace {
    /// A reply that takes less than a millisecond at that rate is free. So are all while a longer pause would make
    /// writes time out.
    #[inline]
    pub(super) fn charge(&mut self, cx: &Context, backlog: &Backlog, reply: &Reply) {
        if cx.memory.is_near_limit() && backlog.committed_age_ms(cx) < cx.stall_max_ms().max(cx.timely_ms()) {
            let ms = reply.memory_bytes() as u64 * PERIOD_MS / cx.own_allowance().allocation_bytes.max(1);
            self.settled_at = self.settled_at.max(cx.now.ticks).after(ms.min(PERIOD_MS));
        }
    }

    /// Stops the delivery of entries during a pause, and resumes it afterwards unless a slow entry has started. The
    /// first snapshot of a restored cluster stops the delivery too, but before any client has written.
    #[inline]
    pub(super) fn poll(&mut self, cx: &mut Context, has_slow_entry: bool) {
        let is_paused = self.paused_until(cx).is_some();
        if std::mem::replace(&mut self.is_holding, is_paused) || is_paused {
            cx.raft.hold_committed(is_paused || has_slow_entry);
        }
    }

    /// Whether replies have used up the rate, also between two pauses.
    #[inline]
    pub(super) fn is_limiting(&self, cx: &Context) -> bool {
        self.settled_at > cx.now.ticks
    }

    #[inline]
    pub(super) fn paused_until(&self, cx: &Context) -> Option<Ticks> {
        Some(Ticks(self.settled_at.0.saturating_sub(BURST_MS))).filter(|until| *until > cx.now.ticks)
    }
}
