//! On a shard, replaces the actions that belong to another shard, or to this shard's leader.

use crate::client::commands::{self, Action, CommandId};
use crate::client::connection::state::{Context, Request, Routed, slots};
use crate::client::protocol::codec::Protocol;
use crate::kv::{Argv, Error, Shard};

/// Libraries collect at least this much of a pipeline for one write, but may send a longer command by itself.
const BUFFERED_BYTES: usize = 4 << 10;

/// Replaces the action if a shard replies otherwise than an unsharded cluster.
#[inline(never)]
pub(super) fn check_on_shard(
    cx: &mut Context<'_>,
    shard: Shard,
    action: &mut Result<Action, Error>,
    command: Option<CommandId>,
    protocol: Protocol,
    argv: &Argv,
) {
    slots::check(shard, action, command, &cx.session, &cx.service.node);
    match action {
        Ok(Action::Respond(response)) => {
            if let Some(reply) = commands::infos_with_tips(argv) {
                *response = reply.into();
            }
        }
        Ok(valid) if protocol == Protocol::Resp => {
            cx.redirection.observe(valid, &cx.session, cx.service);
            if cx.redirection.is_possible(cx.service)
                && let Some(mut routed) = Routed::of(valid, command, shard)
            {
                let bytes = argv.text.len();
                routed.is_alone =
                    cx.pipeline.is_empty() && cx.input.was_whole_read(bytes) && bytes < BUFFERED_BYTES;
                if let Some(error) = redirect(cx, routed) {
                    *action = Err(error);
                }
            }
        }
        _ => {}
    }
}

/// The `MOVED` for a command of a Cluster client that must move to the leader.
fn redirect(cx: &mut Context<'_>, routed: Routed) -> Option<Error> {
    cx.redirection
        .check(routed, &cx.session, &mut cx.transaction, cx.service)
}

/// `None` unless this is a shard, and the request has a slot and is in RESP.
pub(super) fn routing_of(cx: &Context<'_>, request: &Request) -> Option<Routed> {
    let shard = cx
        .service
        .node
        .shard()
        .filter(|_| request.protocol == Protocol::Resp)?;
    Routed::of(request.action.as_ref().ok()?, request.trace.command_id(), shard)
}

/// Redirects a blocked command, and the request behind it, which would otherwise overtake it.
pub(super) fn redirect_blocked(cx: &mut Context<'_>, routed: Routed) -> Option<Error> {
    let error = redirect(cx, routed)?;
    if let Some(mut request) = cx.input.take_deferred() {
        if let Some(error) = routing_of(cx, &request).and_then(|routed| redirect(cx, routed)) {
            request.action = Err(error);
        }
        cx.input.defer(*request);
    }
    Some(error)
}
