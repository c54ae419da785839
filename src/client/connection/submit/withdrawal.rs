//! Withdraws the writes of a client that has given up waiting for them.
//!
//! Such a library resends the write on a new connection, so a stalled log would collect one copy for each attempt. But
//! a client such as netcat closes as soon as it has sent its requests, and those must be executed. The two differ only
//! in when they close.

use std::time::Duration;

use crate::client::connection::state::Context;

/// A client that closes after waiting for longer than this has given up.
const GAVE_UP_AFTER: Duration = Duration::from_secs(1);

/// Call it when the input ends or fails, before the clock is read again.
///
/// Only the time since the last event counts. The connection has watched its socket throughout, so the end is new.
/// Before that, it may have waited unnoticed, as behind a full pipeline.
#[cold]
pub(crate) fn on_input_ended(cx: &mut Context<'_>) {
    // A blocking command is cancelled in any case.
    if cx.blocked.is_none()
        && cx.pipeline.awaits_replies_to_writes()
        && cx.service.pauses.elapsed(cx.clock.now()) > GAVE_UP_AFTER
    {
        // If the node's queue is full, the writes are executed.
        let _ = cx.service.node.submit_tasks(cx.pipeline.withdrawal());
    }
}
