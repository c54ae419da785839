//! Withdraws the writes of a client that has given up waiting for them.
//!
//! Such a library resends the write on a new connection, so a stalled log would collect one copy for each attempt. But
//! a client such as netcat closes as soon as it has sent its requests, and those must be executed. The two differ only
//! in when they close.

use tokio::time::Instant;

use crate::client::connection::state::{Check, Context, GAVE_UP_AFTER, LaterWrites};
use crate::node::Withdrawal;

/// Call it when a read finds the end of the input or fails, before the clock is read again.
///
/// Only the time since the last event counts. The connection has watched its socket throughout, so the end is new.
#[cold]
pub(crate) fn on_input_ended(cx: &mut Context<'_>) {
    if !cx.contact.has_ended && cx.service.pauses.elapsed(cx.clock.now()) > GAVE_UP_AFTER {
        withdraw(cx, Withdrawal::Waiting);
    }
    on_closed(cx);
}

/// The same for an end behind requests that cannot start yet, the last of which arrived at `last_input`.
#[cold]
pub(crate) fn on_end_ahead(cx: &mut Context<'_>, last_input: Instant) {
    if cx.service.pauses.elapsed(last_input.max(cx.clock.now())) > GAVE_UP_AFTER {
        cx.contact.later_writes = LaterWrites::FollowEarlier;
        withdraw(cx, Withdrawal::Resends);
    }
    on_closed(cx);
}

/// Call it however the connection learns of the close, which may have waited through an absence of the node.
#[cold]
pub(crate) fn on_closed(cx: &mut Context<'_>) {
    cx.contact.on_input(cx.service, Instant::now(), false);
    if !std::mem::replace(&mut cx.contact.has_ended, true)
        && let Some(suspicion) = &mut cx.contact.suspicion
    {
        // For the writes that have not started.
        suspicion.check = Check::Due;
        let silence = suspicion.silence();
        withdraw(cx, Withdrawal::Unseen(silence));
    }
}

fn withdraw(cx: &mut Context<'_>, withdrawal: Withdrawal) {
    // A blocking command is cancelled in any case.
    if cx.blocked.is_none() && cx.pipeline.awaits_replies_to_writes() {
        // If the node's queue is full, the writes are executed.
        let _ = cx.service.node.submit_tasks(cx.pipeline.withdrawal(withdrawal));
    }
}
