//! The third stage: gives each request a slot in the pipeline. The request is executed at once, queued in the
//! transaction, or becomes a task of the batch that the node gets next.

mod feed;
mod link;
mod listening;
mod route;
mod tasks;
mod transaction;
mod withdrawal;

use super::state::{Context, Continuation, Deferred, ReplySize, Request, Slot, State, Trace, Tracking};
use crate::client::protocol::codec::Protocol;
use crate::client::protocol::reply::{Encoding, Response};
use crate::kv::{Error, Reply};
use crate::node::{Answer, Outcome, Stage, Stamp, stopping};
use feed::{conflicts_with_resp2_feed, feed_is_active};
pub(super) use link::{after_linked, before_linked};
pub(super) use listening::Listening;
use route::{busy, route_change};
use transaction::{queue, reject};
pub(super) use withdrawal::{on_closed, on_end_ahead, on_input_ended};

#[inline]
pub(super) fn begin_batch(cx: &mut Context<'_>) {
    let free_bytes = cx.memory.reservation.available_bytes();
    cx.pipeline
        .begin_batch(cx.service.node.orders_pipelines(), free_bytes);
}

/// Appends a request to the pipeline, either complete or with a task for the node. Returns whether the
/// connection must yield before it starts another.
#[inline]
pub(super) fn start(cx: &mut Context<'_>, mut request: Request) -> bool {
    if cx.follows_slots() {
        redirect(cx, &mut request);
    }
    let mut bytes = request.in_flight_bytes();
    let (is_valid, arguments, mut trace) = (request.action.is_ok(), request.arguments, request.trace);
    trace.shorten(arguments);
    let ends_feed = request.action.as_ref().is_ok_and(feed::ends_feed);
    // In RESP2 a client cannot distinguish a list from an event.
    let has_resp2_feed = cx.push.is_active()
        && Encoding::of(request.protocol, cx.session.resp3()) == Encoding::Resp2
        && !(ends_feed || cx.pipeline.will_end_feed());
    let transaction_bytes = cx.transaction.memory_bytes();
    let started = match request.action {
        Err(error) => Err(reject(cx, error, &trace, arguments).into()),
        Ok(action) if has_resp2_feed && conflicts_with_resp2_feed(&action) => {
            cx.transaction.on_rejected_for_feed(&action);
            Err(feed_is_active().into())
        }
        Ok(action) if cx.transaction.queues(&action) => {
            Err(queue(cx, action, request.bytes, arguments, &mut trace))
        }
        Ok(action) => route_change(cx, action, request.protocol, &trace),
    };
    let begins_feed = matches!(started, Ok(Continuation::Feed(_)));
    let ends_feed = ends_feed && !matches!(started, Err(Response::Reply(Reply::Error(_))));
    let (state, must_yield) = match started {
        Ok(Continuation::Deferred(deferred)) => defer(cx, deferred, &mut trace),
        Ok(next @ (Continuation::Exec(_) | Continuation::Publish(_) | Continuation::PublishUncounted(_))) => {
            bytes += if next.is_exchange() { transaction_bytes } else { 0 };
            (State::Waiting(next), cx.quantum.is_spent())
        }
        Ok(next) => (State::Waiting(next), false),
        Err(mut response) => {
            if has_resp2_feed && response.is_list() && !cx.session.resp3() {
                response = feed_is_active().into();
            }
            finish_local(cx, &mut trace, response.error(), is_valid);
            bytes = response.bytes();
            (State::Ready(response), cx.quantum.is_spent())
        }
    };
    cx.pipeline.push(Slot {
        // HELLO replies in the version that it selected.
        encoding: Encoding::of(request.protocol, cx.session.resp3()),
        is_silent: cx.session.is_silent(),
        bytes,
        reply_size: ReplySize::of(&state),
        state,
        begins_feed,
        ends_feed,
        done_at: Stamp::default(),
        trace,
    });
    must_yield
}

/// Replaces the action of a Cluster client that belongs to the leader, or marks it to be pinned.
#[inline(never)]
fn redirect(cx: &mut Context<'_>, request: &mut Request) {
    if let (Ok(action), Protocol::Resp) = (&request.action, request.protocol) {
        match cx.redirection.check(
            action,
            &request.trace,
            &cx.session,
            &mut cx.transaction,
            &cx.service.node,
        ) {
            Ok(pinned) => request.trace.pinned = pinned,
            Err(moved) => request.action = Err(moved),
        }
    }
}

/// PUBSUB and the cluster's CLIENT LIST may take long. They run at the front of the pipeline, where they can yield.
fn defer(cx: &mut Context<'_>, deferred: Box<Deferred>, trace: &mut Trace) -> (State, bool) {
    finish_local(cx, trace, None, true);
    (State::Deferred(deferred), false)
}

/// Accounts for a request that needs no node. It is charged the time since the previous request.
fn finish_local(cx: &mut Context<'_>, trace: &mut Trace, error: Option<&Error>, is_valid: bool) {
    let (before, now) = (cx.clock.now(), cx.clock.tick());
    cx.quantum.on_request(now - before);
    trace.finish(cx.service, cx.session.client(), &mut cx.clock, error, is_valid);
}

/// Submits the batch. If the node does not take it, returns the replies to its requests.
pub(super) fn end_batch(cx: &mut Context<'_>) -> Result<(), Vec<Answer>> {
    cx.rounds.start(&cx.service.node);
    // This is taken even if no request has reached the batch.
    let tracked = cx.tracking.as_deref_mut().map(Tracking::take_batch);
    let Some(mut batch) = cx.pipeline.take_batch() else {
        return Ok(());
    };
    batch.tracked = tracked;
    batch.in_flight.no_touch = cx.session.no_touch;
    batch.in_flight.confirmed = cx.confirmation.mode();
    match cx.input.is_empty() {
        true => cx.confirmation.end(),
        false => cx.confirmation.on_batch(&mut batch, cx.input.has_deferred()),
    }
    let node = &cx.service.node;
    let (stages, writes) = (node.stages(), batch.writes());
    if writes > 0 {
        batch.at = Stamp::now();
        stages.record_n(Stage::Decode, cx.clock.last_read(), batch.at, writes);
    }
    node.submit_tasks(batch).map_err(|rejected| {
        let error = if node.is_stopped() { stopping() } else { busy() };
        let reject = |(ticket, _)| {
            let (outcome, at) = (Outcome::Reply(Reply::Error(error.clone())), Stamp::default());
            Answer { ticket, outcome, at }
        };
        rejected.requests.into_iter().map(reject).collect()
    })
}
