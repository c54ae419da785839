//! Slows down applying while large replies fill a node that is near its memory limit.
//!
//! Many short transactions can each return megabytes. They are committed by then, so none can be rejected.

use crate::kv::Reply;
use crate::node::cluster::Backlog;
use crate::node::context::{Context, ReplyRate};

#[derive(Debug, Default)]
pub(super) struct ReplyPace {
    pub(super) rate: ReplyRate,
    is_holding: bool,
}

impl ReplyPace {
    /// Replies are free while a longer pause would make writes time out.
    #[inline]
    pub(super) fn charge(&mut self, cx: &Context, backlog: &Backlog, reply: &Reply) {
        if cx.memory.is_tight() && backlog.committed_age_ms(cx) < cx.stall_max_ms().max(cx.timely_ms()) {
            self.rate.charge(cx, reply);
        }
    }

    /// Stops the delivery of entries during a pause, and resumes it afterwards unless a slow entry has started. The
    /// first snapshot of a restored cluster stops the delivery too, but before any client has written.
    #[inline]
    pub(super) fn poll(&mut self, cx: &mut Context, has_slow_entry: bool) {
        let is_paused = self.rate.is_paused(cx);
        if std::mem::replace(&mut self.is_holding, is_paused) || is_paused {
            cx.raft.hold_committed(is_paused || has_slow_entry);
        }
    }
}
