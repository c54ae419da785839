//! The rate at which a node produces large replies while unread ones exceed their share of its memory. It gives prompt
//! clients the time to read, and the node the time to disconnect slow ones.
//!
//! A pause until those replies are read could not replace it: the ledger does not see the replies on their way to a
//! follower, nor those that a connection's thread has yet to receive.
//!
//! Later entries and reads wait behind the reply to a write. A script that changes nothing waits for up to a quarter
//! of the request timeout, with the writes behind it, and a large reply then becomes `BUSY`.

use super::Context;
use super::memory::{BURST_MS, TURNOVER_MS};
use crate::kv::Reply;
use crate::raft::Ticks;

#[derive(Debug, Default)]
pub(crate) struct ReplyRate {
    /// When the rate allows for all replies so far.
    settled_at: Ticks,
}

impl ReplyRate {
    #[inline]
    pub(crate) fn charge(&mut self, cx: &Context, reply: &Reply) {
        self.settled_at = self.settled_at.max(cx.now.ticks).after(cost_ms(cx, reply));
    }

    /// Whether the reply is free, or there is no pause.
    #[inline]
    pub(crate) fn admits(&self, cx: &Context, reply: &Reply) -> bool {
        !self.is_paused(cx) || cost_ms(cx, reply) == 0
    }

    /// Whether replies have used up the rate, also between two pauses.
    #[inline]
    pub(crate) fn is_limiting(&self, cx: &Context) -> bool {
        self.settled_at > cx.now.ticks
    }

    #[inline]
    pub(crate) fn paused_until(&self, cx: &Context) -> Option<Ticks> {
        Some(Ticks(self.settled_at.0.saturating_sub(BURST_MS))).filter(|until| *until > cx.now.ticks)
    }

    #[inline]
    pub(crate) fn is_paused(&self, cx: &Context) -> bool {
        self.paused_until(cx).is_some()
    }
}

/// A reply that takes less than a millisecond at the rate is free.
#[inline]
fn cost_ms(cx: &Context, reply: &Reply) -> u64 {
    let ledger = cx.memory.ledger();
    if !ledger.has_unread_replies() {
        return 0;
    }
    (reply.memory_bytes() as u64 * TURNOVER_MS / ledger.free_bytes().max(1)).min(TURNOVER_MS / 2)
}
