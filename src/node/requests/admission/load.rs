//! Rejects requests on arrival while the leader's queues are too long or too old.

use crate::kv::{Code, Reply};
use crate::node::context::Context;
use crate::node::requests::{OwnWrites, Router};
use crate::raft::Ticks;

/// The error for a peer's request if this node cannot take another.
#[inline]
pub(crate) fn capacity_error(cx: &Context, pending: usize) -> Option<Reply> {
    let text = "too many requests are pending on the leader; nothing was done, try again later";
    (pending >= cx.options.max_pending).then(|| Reply::error(Code::Busy, text))
}

/// A leader rejects writes while its oldest one has used half of its timeout. Under overload, every write would
/// otherwise complete too late, and none be acknowledged.
#[inline]
pub(crate) fn overload_error<C>(cx: &Context, own: &OwnWrites, router: &mut Router<C>) -> Option<Reply> {
    let timeout_ms = cx.options.request_timeout_ms;
    let is_late = |deadline: Ticks| deadline <= cx.overdue().after(timeout_ms / 2);
    let is_overloaded = cx.raft.is_leader()
        && (own
            .first_sent_at(cx)
            .is_some_and(|since| is_late(since.after(timeout_ms)))
            || router.first_proposed_deadline().is_some_and(is_late));
    let text = "writes have been queued on the leader for more than half of limits.request_timeout; nothing \
         was done, try again later";
    is_overloaded.then(|| Reply::error(Code::Busy, text))
}
