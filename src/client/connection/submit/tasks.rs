//! Builds the tasks for the node, with the connection's database, user and options.

use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;

use crate::client::commands::RetryId;
use crate::client::connection::state::{Context, Continuation, Receivers, linearizable};
use crate::kv::{Blocking, Dedup, Mutation, Read, Scope, User, Write};
use crate::node::{Permit, ReadMode, Task};

#[inline]
pub(super) fn read_task(cx: &Context<'_>, read: Read, mode: ReadMode) -> Task {
    let user = if read.is_listing() {
        cx.session.access().store_user().clone()
    } else {
        User::ANONYMOUS
    };
    Task::Read(read, cx.database.current(), user, mode)
}

#[inline]
pub(super) fn write_task(cx: &Context<'_>, retry_id: RetryId, mut mutation: Mutation) -> Task {
    if let Some(script) = mutation.first_script_mut() {
        script.grants = cx.session.access().grants();
        // A retry would get the report from the cached reply.
        if retry_id == RetryId::None {
            script.reporting.keys = cx.tracking.as_deref().is_some_and(|own| !own.options.bcast);
            script.reporting.commands = cx.service.monitors.is_active();
        }
        if cx.database.is_doubtful() {
            mutation.mark_select_rejected();
        }
    }
    let dedup = match retry_id {
        RetryId::None => None,
        RetryId::Once(token) => Some(Dedup::Once {
            token,
            window_ms: cx.service.options.once_window.as_millis() as u64,
        }),
        RetryId::Seq { session, n } => Some(Dedup::Seq { session, n }),
    };
    let write = Write::new(mutation, dedup)
        .in_database(cx.database.current())
        .by(cx.session.access().store_user());
    Task::for_write(write, linearizable(cx.session.mode()))
}

pub(super) fn block_task(cx: &Context<'_>, command: Arc<dyn Blocking>) -> Task {
    Task::Block {
        client: cx.session.client().id,
        db: cx.database.current(),
        command,
        permit: cx
            .blocked
            .as_ref()
            .map(|wait| Arc::clone(&wait.recheck) as Arc<dyn Permit>),
        link: None,
        is_pinned: false,
    }
}

#[inline]
pub(super) fn route_write(
    cx: &mut Context<'_>,
    retry_id: RetryId,
    mutation: Mutation,
) -> (Continuation, Task) {
    (continuation_of(cx, &mutation), write_task(cx, retry_id, mutation))
}

fn continuation_of(cx: &mut Context<'_>, mutation: &Mutation) -> Continuation {
    if !matches!(mutation, Mutation::Set(_))
        && let Scope::Channel { name, is_sharded, .. } = mutation.scope()
    {
        return count_subscribers(cx, name, is_sharded);
    }
    match mutation.returns_values() {
        true if mutation.is_read_only_script() => Continuation::ReadOnlyScript,
        true => Continuation::Exchange,
        false => Continuation::Write,
    }
}

/// Counts the receivers of a message, as far as that takes no waiting.
fn count_subscribers(cx: &mut Context<'_>, channel: &Bytes, is_sharded: bool) -> Continuation {
    let (broker, mut receivers) = (
        cx.service.node.broker(),
        Receivers::new(channel.clone(), is_sharded),
    );
    let mut own = broker.receivers(channel, is_sharded);
    if let Poll::Ready(count) = own.advance() {
        receivers.count = Some(count);
    }
    cx.quantum.on_steps(own.steps());
    if cx.service.counts_all_subscribers(cx.session.client()) {
        receivers.include_others();
        receivers.join(&mut cx.rounds, broker);
    }
    match receivers.total() {
        Some(count) => Continuation::Publish(count),
        None => Continuation::PublishUncounted(Box::new(receivers)),
    }
}
