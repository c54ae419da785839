//! In Sentinel mode, fails a connection's first `HELLO` on a node that is loading, cut off or about to exit.
//!
//! Some libraries ask only the first sentinel that completes their handshake, and all move on from one that fails it.
//! `PING` fails in an outage for the same reason. No reply to `SENTINEL` serves all libraries: some raise any error,
//! some never return to a sentinel that has closed, and those that poll would abandon the real leader for a guess.

use std::time::Duration;

use tokio::time::sleep;

use crate::client::commands::login::TOOL_HANDSHAKE;
use crate::client::commands::{Action, ConnectionAction};
use crate::client::connection::state::Context;
use crate::client::protocol::codec::Protocol;
use crate::client::service::Service;
use crate::kv::{Code, Error, Reply};
use crate::node::{Outcome, ReadMode, Task};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) fn is_unchecked(cx: &Context<'_>, action: &ConnectionAction) -> bool {
    matches!(action, ConnectionAction::Hello { .. }) && !cx.session.has_greeted && cx.follows_sentinels()
}

/// Checks the deferred request if it needs that, and returns whether it did.
pub(super) async fn check_deferred(cx: &mut Context<'_>) -> bool {
    let is_due = !cx.session.has_greeted && cx.follows_sentinels();
    // The tools send their handshake together with HELLO.
    let is_exempt = !is_due || cx.session.mode() == ReadMode::Stale || cx.input.ends_with(TOOL_HANDSHAKE);
    let Some(request) = cx.input.deferred_mut().filter(|_| is_due) else {
        return false;
    };
    if !matches!(
        request.action,
        Ok(Action::Connection(ConnectionAction::Hello { .. }))
    ) {
        return false;
    }
    cx.session.has_greeted = true;
    let (service, limit) = (cx.service, cx.service.options.request_timeout);
    if !is_exempt
        && request.protocol == Protocol::Resp
        && let Some(Err(error)) = Box::pin(service.pauses.timeout(limit, await_leader(service))).await
    {
        request.action = Err(error);
    }
    cx.clock.on_written();
    true
}

async fn await_leader(service: &Service) -> Result<(), Error> {
    // Any task fails while the node loads its data.
    if let Some(Outcome::Reply(Reply::Error(error))) = service.node.ask(Task::LogEnd).await {
        return Err(error);
    }
    let availability = service.node.availability();
    while !availability.is_out_of_service() {
        // The clients that it has just disconnected would otherwise choose it as their sentinel, and then lose it.
        if service.node.has_begun_to_stop() && !availability.leads() {
            return Err(Error::new(Code::ReadOnly, Error::STOPPING));
        }
        if availability.has_leader() {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(Error::new(
        Code::ClusterDown,
        "this node cannot serve; ask another node",
    ))
}
