//! Decides whether and how much a connection reads, within the shared budgets, and drops the input that exceeds them.

use tokio::time::{Instant, sleep};

use crate::base::limits::{ALLOWANCE_BYTES, LARGE_BYTES, READ_AHEAD_MAX_BYTES};
use crate::client::commands::{self, err};
use crate::client::connection::state::{Context, Phase, Request, Trace};
use crate::client::service::Service;
use crate::client::service::budget::{Overdraft, TURN};
use crate::kv::Error;
use crate::node::MemoryState;

/// How much input is buffered behind a blocking command.
const BUFFERED_MAX_BYTES: usize = 1 << 20;

/// A blocked connection keeps reading, to notice a disconnection.
#[inline]
pub(crate) fn accepts_input(cx: &Context<'_>) -> bool {
    cx.input.phase() == Phase::Open
        && (cx.pipeline.has_capacity() && !cx.input.has_deferred() || reads_while_blocked(cx))
}

fn reads_while_blocked(cx: &Context<'_>) -> bool {
    cx.blocked.is_some() && cx.input.buffered_bytes() < BUFFERED_MAX_BYTES
}

/// Sizes the buffers for the next read, and returns how many bytes it may take.
#[inline]
pub(crate) fn prepare_read(cx: &mut Context<'_>, accepts_input: bool) -> usize {
    let (node, is_idle) = (&cx.service.node, cx.pipeline.is_empty());
    if cx.may_shrink() && node.ledger().has_excess_buffers() {
        cx.shrink();
    }
    let bytes = accepts_input.then(|| may_read(cx, cx.input.read_size(node.piece_bytes())));
    match bytes {
        Some(0) if is_idle => cx.input.compact(),
        _ => cx.input.reserve(bytes.unwrap_or(0), is_idle),
    }
    if cx.may_shrink() && cx.buffers_bytes() as u64 > cx.memory.buffers.bytes() {
        cx.on_grown();
    }
    bytes.unwrap_or(0)
}

/// Caps a read of `wanted` bytes to what the budgets allow.
#[inline]
fn may_read(cx: &Context<'_>, wanted: usize) -> usize {
    // The overdraft is for one request.
    let is_idle = cx.pipeline.is_empty();
    match &cx.memory.large {
        None if cx.memory.share.overdraft.is_none() => cx.memory.share.may_read(wanted, false),
        // What arrives of the next request has to fit into the allowance.
        None => cx.memory.share.may_read(
            wanted.min(ALLOWANCE_BYTES),
            is_idle && !cx.service.budget.is_over(),
        ),
        Some(large) => large.may_read(wanted, is_idle),
    }
}

/// Waits until a starved connection may read again. Returns the overdraft if it was granted.
pub(crate) async fn capacity(service: &Service, is_large: bool, is_idle: bool) -> Option<Overdraft> {
    let budget = if is_large {
        &service.large_requests
    } else {
        &service.budget
    };
    if !is_large && budget.is_over() {
        budget.available().await;
    } else if is_idle {
        let must_wait = || budget.is_over() || service.node.ledger().state() == MemoryState::Critical;
        return Some(Box::pin(budget.overdraft(must_wait)).await);
    } else {
        sleep(TURN).await;
    }
    None
}

/// Accounts for input, and returns the current time.
#[inline]
pub(crate) fn on_read(cx: &mut Context<'_>, bytes: usize, arrival: Option<Instant>) -> Instant {
    let now = cx.clock.on_read(arrival);
    cx.quantum.on_input(bytes);
    cx.service.counters.on_read(bytes);
    cx.session.client().on_read(bytes, now);
    cx.input.on_read(bytes);
    cx.confirmation.end();
    now
}

/// Whether the request that is arriving has outgrown the free memory.
#[inline]
pub(crate) fn receives_too_much(cx: &Context<'_>) -> bool {
    cx.memory.large.is_some()
        && cx.blocked.is_none()
        && cx.input.arriving_bytes() > cx.service.node.ledger().request_max_bytes()
}

/// Replaces the request that is arriving with this error. A large one is skipped; otherwise input stops.
pub(crate) fn drop_incomplete(cx: &mut Context<'_>, error: Error) -> Request {
    let now = cx.clock.now();
    cx.input.set_starved(false);
    let is_large = cx.blocked.is_none() && cx.input.buffered_bytes() > LARGE_BYTES;
    match is_large.then(|| cx.input.skip_incomplete()).flatten() {
        Some(skipped) => Request {
            arguments: 2,
            trace: Trace::new(commands::lookup(&skipped.name), Default::default(), now),
            ..Request::invalid(skipped.protocol, error, now)
        },
        None => Request::invalid(cx.input.abandon(), error, now),
    }
}

/// Ends the input at the first request that was discarded, and returns the error in its place.
#[cold]
pub(crate) fn drop_overflow(cx: &mut Context<'_>) -> Request {
    let text = format!(
        "the client sent a pipeline without reading its replies, and a node holds at most {} MiB of one, or what \
         is free of limits.max_resident_memory; this and all later requests were not run, and the connection \
         closes: send shorter pipelines",
        READ_AHEAD_MAX_BYTES >> 20
    );
    tracing::warn!(client = cx.session.client().id, "{text}");
    Request::invalid(cx.input.abandon(), err(text), cx.clock.now())
}
