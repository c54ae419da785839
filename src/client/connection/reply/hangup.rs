//! Decides when a client gets a closed connection instead of an error.
//!
//! Redis libraries recover from a lost connection: they ask the sentinels again, resubscribe and resend. An error reply
//! goes to the application instead, and one that was not requested breaks their parsers. So a node that stops, or
//! cannot serve, closes a RESP connection where it would explain that in the line protocol. Because the library
//! resends, that is safe only if no write without a reply may have been executed.
//!
//! A recorded pop does not count as such a write, because its elements return. Job libraries take `UNKNOWNRESULT` for a
//! bug and end their workers. So a node that is cut off closes a connection whose only pending writes are recorded
//! pops, without waiting for their timeout.
//!
//! In Sentinel mode, a node that does not lead closes at the first write that it has not appended. `READONLY` would
//! reach the application, and holding the write would stall a library that never asks the sentinels again.

use std::sync::Arc;
use std::time::Duration;

use crate::base::words::nonzero;
use crate::client::commands::{err, flag};
use crate::client::connection::state::unsent_pops::give_back;
use crate::client::connection::state::{ABANDONED, Context, Phase, Slot, State, Trace, slots};
use crate::client::protocol::reply::{Encoding, Response};
use crate::kv::{Code, Error};
use crate::node::{Invalidation, Task, Withdrawal, is_stopping};

/// A connection counts as new for this long after its first request could have timed out.
const NEW_MARGIN: Duration = Duration::from_secs(1);

/// Whether the client is told why the node ends its connection.
pub(super) fn gets_reasons(cx: &Context<'_>, encoding: Encoding) -> bool {
    encoding == Encoding::Line || cx.session.is_tool()
}

/// Whether the client must not get this reply, which belongs to the request that has just left the pipeline.
#[inline]
pub(super) fn withholds(cx: &Context<'_>, slot: &Slot, response: &Response) -> bool {
    // A client that wants no replies would never learn that a follower drops all its writes.
    response
        .error()
        .filter(|error| !slot.is_silent || error.is_not_master())
        .is_some_and(|error| must_hang_up(cx, slot.encoding, error, &slot.trace))
}

#[cold]
fn must_hang_up(cx: &Context<'_>, encoding: Encoding, error: &Error, trace: &Trace) -> bool {
    let is_native = cx.push.is_active() || matches!(trace.command_name(), Some("FEED" | "RAFT"));
    if is_native || gets_reasons(cx, encoding) {
        return false;
    }
    // The library would reconnect to the same proxy, and resend a write that may have run.
    if cx.link.is_some() && error.code != Code::NoAuth && error.text != ABANDONED {
        return false;
    }
    if error.is_not_master() || error.code == Code::Loading && is_for_sentinel(cx, trace) {
        return !cx.may_have_written();
    }
    // Redis accepts these in every state, so libraries expect no error. redis-rs ignores it, and waits forever.
    let subscribes = matches!(
        trace.command_name(),
        Some("SUBSCRIBE" | "PSUBSCRIBE" | "SSUBSCRIBE")
    );
    let availability = cx.service.node.availability();
    let is_ending = is_stopping(error) || cx.input.phase() == Phase::Draining;
    let is_out = || availability.is_outage(cx.service.pauses.elapsed(trace.start()));
    let is_recorded = cx.deliveries.is_recorded(cx.pipeline.first_ticket() - 1);
    let may_resend = match error.code {
        // A node that is cut off cannot tell which shards are down.
        Code::ClusterDown if slots::blames_other_shard(error) => availability.is_out_of_service(),
        Code::ClusterDown | Code::TryAgain => true,
        Code::Loading => subscribes,
        // Any other write that may have committed would be executed twice.
        Code::UnknownResult => is_recorded || cx.wait_end == cx.pipeline.first_ticket(),
        // The user of a blocked client was deleted.
        Code::NoAuth => cx.wait_end == cx.pipeline.first_ticket(),
        _ => is_stopping(error) || error.text == ABANDONED,
    };
    let may_block = trace.command().is_some_and(|spec| spec.has(flag::BLOCKING));
    let is_outage =
        error.code == Code::ClusterDown && is_out() && (cx.follows_sentinels() || !may_be_a_person(cx));
    let is_better = may_block || subscribes || is_ending || is_outage || is_recorded && is_out();
    // The client would resend a later write, or lose the element that it popped.
    may_resend && is_better && !cx.may_have_written()
}

/// Closes the connection of a worker that another node may serve. Call it while this node is cut off.
#[cold]
pub(crate) fn release_worker(cx: &mut Context<'_>) {
    let is_library = cx
        .pipeline
        .next_encoding()
        .is_some_and(|encoding| !gets_reasons(cx, encoding));
    if is_library
        && cx.link.is_none()
        && !cx.push.is_active()
        && cx.pipeline.has_pending_write()
        && cx
            .pipeline
            .pending_writes()
            .all(|ticket| cx.deliveries.is_recorded(ticket))
        && !cx.may_have_written()
    {
        tracing::debug!(client = %cx.session.client().address, "disconnecting a worker: this node has no leader");
        return_pops_from(cx, cx.pipeline.first_ticket());
        hang_up(cx);
    }
}

/// A sentinel has no data to load, so libraries do not ask the next one after `LOADING`. The other modes
/// send that error all the same, because Predis forgets for good each sentinel that closes, and all may be loading.
fn is_for_sentinel(cx: &Context<'_>, trace: &Trace) -> bool {
    cx.follows_sentinels() && matches!(trace.command_name(), Some("SENTINEL" | "HELLO" | "AUTH"))
}

/// Whether this may be a single command from `redis-cli`, whose user needs the error.
fn may_be_a_person(cx: &Context<'_>) -> bool {
    let details = cx.session.client().details();
    let is_listening = cx.subscriber.is_some() || details.tracking.is_some() || details.is_monitor;
    let is_new = cx.clock.opened().elapsed().saturating_sub(NEW_MARGIN) < cx.service.options.request_timeout;
    is_new && details.library_name.is_empty() && !is_listening
}

/// Drops the request whose reply is withheld, and all later ones. The connection closes once the earlier replies
/// are sent.
///
/// Returns false if later writes are pending, which the node may still commit. The request then returns to the
/// pipeline, and no other starts, until their outcomes decide between the error and closing. Those that are still on
/// this node are withdrawn, because their timeouts would add to that of the request.
#[cold]
pub(super) fn try_hang_up(cx: &mut Context<'_>, slot: Slot) -> bool {
    if cx.pipeline.has_pending_write() {
        cx.pipeline.put_back(slot);
        if !cx.pipeline.is_exclusive && cx.pipeline.awaits_replies_to_writes() {
            // If the node's queue is full, the writes time out instead.
            let _ = (cx.service.node).submit_tasks(cx.pipeline.withdrawal(Withdrawal::Waiting));
        }
        cx.pipeline.is_exclusive = true;
        return false;
    }
    if let State::Ready(response) = &slot.state
        && let Some(error) = response.error()
    {
        log_withheld(cx, error);
    }
    hang_up(cx);
    true
}

/// Returns the elements of the pops from `ticket` on, as soon as the node has answered them.
pub(super) fn return_pops_from(cx: &mut Context<'_>, ticket: u64) {
    let mut pops = cx.deliveries.take_pops();
    pops.retain(|pop| pop.ticket >= ticket);
    if pops.is_empty() {
        return;
    }
    let (node, mut inbox) = (&cx.service.node, cx.pipeline.take_inbox());
    let (client, error) = (cx.session.client().id, Some(err(ABANDONED)));
    if cx.blocked.is_some() && !node.tell(Task::Unblock { client, error }) {
        // This cancels the wait too.
        inbox.close();
    }
    cx.service
        .unsent_pops
        .spawn(give_back(pops, inbox, Arc::clone(cx.service)));
}

fn hang_up(cx: &mut Context<'_>) {
    cx.pipeline.abort();
    cx.input.discard();
    if let Some(tracking) = &cx.tracking {
        // A client that redirects invalidations may not watch this connection.
        tracking.registration.queue().push(Invalidation::All);
    }
}

/// Logs a reason that the client does not get. Those that concern the whole node are logged elsewhere.
pub(super) fn log_withheld(cx: &Context<'_>, error: &Error) {
    let client = &cx.session.client().address;
    match error.code {
        _ if error.is_not_master() => {
            if let Some(suppressed) = cx.service.misdirected_log.allow() {
                tracing::info!(
                    %client,
                    suppressed = nonzero(suppressed),
                    "disconnecting a client that writes to a follower: with redis.mode = sentinel, it must ask the \
                     sentinels for the master, or use the proxy"
                );
            }
        }
        Code::Busy | Code::NoPerm | Code::NoAuth => {
            tracing::info!(%client, %error, "disconnecting a client")
        }
        _ => tracing::debug!(%client, %error, "disconnecting a client"),
    }
}
