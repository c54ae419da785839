//! Which requests must wait for earlier ones, or keep later ones waiting.

use super::greeting;
use crate::base::limits::LARGE_BYTES;
use crate::client::commands::tracking::TrackingAction;
use crate::client::commands::{Action, BackupKind, ConnectionAction, TransactionAction, ViewRead};
use crate::client::connection::state::{Context, Request, local, select};

/// Whether the request must neither overlap with earlier nor with later ones, whose meaning it can change. A large
/// one needs an admission of its own.
#[inline]
pub(super) fn needs_exclusion(cx: &Context<'_>, request: &Request) -> bool {
    match &request.action {
        Ok(Action::Block(_)) => true,
        Ok(Action::View(read)) if matches!(**read, ViewRead::Backup(BackupKind::Dump)) => true,
        // The node can close instead of rejecting it only if no later request has run.
        Ok(Action::Write(_) | Action::Retryable(..) | Action::Transaction(TransactionAction::Exec(_)))
            if cx.follows_sentinels() && !cx.service.node.availability().leads() =>
        {
            true
        }
        Ok(Action::Local(command)) if local::is_exclusive(command, cx.service) => true,
        Ok(Action::Transaction(_)) => {
            cx.transaction.has_deferred()
                || (cx.transaction.is_open() && cx.database.depends_on_exec())
                || cx.transaction.memory_bytes() > LARGE_BYTES
        }
        Ok(Action::Connection(ConnectionAction::Tracking(TrackingAction::Switch(_)))) => true,
        Ok(Action::Connection(ConnectionAction::Hello { .. } | ConnectionAction::Reset))
            if cx.tracking.is_some() =>
        {
            true
        }
        Ok(Action::Connection(_)) => cx.subscriber.is_some(),
        _ => request.bytes > LARGE_BYTES,
    }
}

/// Whether the action conflicts with a request in flight, or must be prepared first.
#[inline]
pub(super) fn must_wait(cx: &Context<'_>, action: &Action) -> bool {
    cx.pipeline.blocks(action)
        || match action {
            Action::Connection(action) => needs_preparation(cx, action),
            Action::Transaction(TransactionAction::Exec(_)) => cx.transaction.watches_absent_keys(),
            _ => action.is_unmeasured(),
        }
        || (cx.pipeline.conflicts_with(action, cx.push.is_active()) && !cx.transaction.queues(action))
}

/// Whether it is a HELLO or a login that must be prepared, a SELECT that the leader must confirm, or turns tracking on.
fn needs_preparation(cx: &Context<'_>, action: &ConnectionAction) -> bool {
    select::needs_check(action, &cx.service.node)
        || greeting::is_unchecked(cx, action)
        || matches!(action, ConnectionAction::Tracking(TrackingAction::Switch(switch)) if switch.needs_sync())
        || action
            .login()
            .is_some_and(|login| cx.service.users.needs_preparation(login))
}
