//! Decides who executes an action: the connection itself, or the node.

use super::link::recover;
use super::tasks::{block_task, read_task, route_write};
use super::transaction::route_transaction;
use crate::client::commands::{Action, BackupKind, ConnectionAction, Local, RetryId, ViewRead};
use crate::client::connection::state::{Context, Continuation, Deferred, Phase, Trace, local, slots};
use crate::client::protocol::codec::Protocol;
use crate::client::protocol::reply::Response;
use crate::client::scan;
use crate::kv::{self, Code, Error, Get, Reply};
use crate::node::{Outcome, ReadMode, Rescue, Task, stopping};

/// [`route`], with the check of a change for all shards that completes on this node.
#[inline]
pub(super) fn route_change(
    cx: &mut Context<'_>,
    action: Action,
    protocol: Protocol,
    trace: &Trace,
) -> Result<Continuation, Response> {
    let mut routed = route(cx, action, protocol, trace);
    if let Err(response) = &mut routed {
        slots::check_change(response, trace, &cx.session, &cx.service.node);
    }
    routed
}

/// Adds the action's task to the batch. `Err` is an immediate reply, which need not be an error.
#[inline]
fn route(
    cx: &mut Context<'_>,
    action: Action,
    protocol: Protocol,
    trace: &Trace,
) -> Result<Continuation, Response> {
    let (mode, db) = (cx.session.mode(), cx.database.current());
    let (continuation, mut task) = match action {
        Action::Respond(response) => return Err(response),
        Action::Invalid(invalid) => return Err(invalid.error.into()),
        Action::Unfeed => return Err(Reply::Ok.into()),
        Action::Connection(ConnectionAction::Select(selection)) => {
            return Err(cx.database.select(selection));
        }
        Action::Connection(action) => return Err(cx.update_session(action, protocol)),
        Action::Local(command) => match local::task(&command, cx.service, &cx.session, db, mode)? {
            Some(task) => (Continuation::Local(Box::new(command)), task),
            None => return start_local(cx, command),
        },
        Action::Transaction(action) => route_transaction(cx, action)?,
        Action::Write(write) => route_write(cx, RetryId::None, write),
        Action::Retryable(id, write) => route_write(cx, id, *write),
        Action::Block(command) => (Continuation::Block, block_task(cx, command)),
        Action::Operate(task) => (Continuation::Write, task),
        Action::Read(read) => match read.as_op::<kv::Slice>().filter(|slice| !slice.is_short()) {
            Some(kv::Slice { key, start, end }) => {
                let whole = Get { key: key.clone() }.into();
                (Continuation::Slice(*start, *end), read_task(cx, whole, mode))
            }
            None => (Continuation::Read, read_task(cx, read, mode)),
        },
        Action::Describe(describe) => {
            let task = read_task(cx, describe.clone().into(), mode);
            (Continuation::Describe(Box::new(describe)), task)
        }
        Action::View(read) => {
            let task = match scan::extent(&cx.service.cursors, &read) {
                Some(range) => Task::Listing(Box::new(range), db, mode),
                None if matches!(*read, ViewRead::Backup(BackupKind::Stale)) => Task::Rescue(Rescue::State),
                // Tools compute writes from a backup, so it must not depend on a lease's clock.
                None => Task::View(db, ReadMode::Quorum),
            };
            (Continuation::View(read), task)
        }
        #[rustfmt::skip]
        Action::Feed { prefix, from } => {
            (Continuation::Feed(Box::new(cx.session.access().clone())), Task::Feed { db, prefix, from, mode })
        },
    };
    if cx.link.is_some() && recover(cx, &mut task, &continuation) {
        return Ok(continuation);
    }
    if let Some(error) = admission_error(cx, &task) {
        return Err(on_not_admitted(cx, continuation, error));
    }
    pin(cx, &mut task, protocol, trace);
    add_task(cx, task, &continuation);
    Ok(continuation)
}

/// Keeps the write of a client that would resend it to a new leader from being forwarded there.
#[inline]
fn pin(cx: &Context<'_>, task: &mut Task, protocol: Protocol, trace: &Trace) {
    if trace.pinned.is_some() {
        task.pin(!cx.session.accepts_replica());
    } else if cx.follows_sentinels() && protocol == Protocol::Resp && !is_administration(trace) {
        task.pin(false);
    }
}

/// Operators and libraries send these to replicas too.
fn is_administration(trace: &Trace) -> bool {
    matches!(
        trace.command_name(),
        Some("ACL" | "CONFIG" | "FUNCTION" | "RAFT" | "SCRIPT")
    )
}

#[inline]
fn add_task(cx: &mut Context<'_>, task: Task, continuation: &Continuation) {
    let may_pop = continuation.is_exchange() || matches!(continuation, Continuation::Block);
    if may_pop && cx.session.wants_reply() {
        cx.deliveries
            .on_task(cx.pipeline.next_ticket(), &task, cx.clock.now());
    }
    cx.pipeline.add_task(task, continuation);
}

/// Starts a command that has no task.
fn start_local(cx: &mut Context<'_>, command: Local) -> Result<Continuation, Response> {
    cx.publish_stats();
    let resumed = local::resume(command, None, cx.service);
    Ok(Continuation::Deferred(Box::new(Deferred::Local(resumed?))))
}

#[inline]
fn admission_error(cx: &Context<'_>, task: &Task) -> Option<Error> {
    if cx.input.phase() == Phase::Draining {
        Some(stopping())
    } else if !task.waits() {
        None
    } else if cx.clock.is_late(cx.service) {
        Some(too_late())
    } else {
        cx.service.node.refuses().then(busy)
    }
}

#[cold]
fn on_not_admitted(cx: &mut Context<'_>, continuation: Continuation, error: Error) -> Response {
    match continuation {
        Continuation::Watch(db, keys) => cx.transaction.on_watched(db, keys, Reply::Error(error), None),
        Continuation::Local(command) => local::reject(&command, error, cx.service),
        Continuation::Exec(_) => {
            cx.database.on_exec_outcome(&Outcome::Reply(error.clone().into()));
            error.into()
        }
        _ => error.into(),
    }
}

pub(super) fn busy() -> Error {
    let text = "too many requests are waiting; nothing was done, try again later";
    Error::new(Code::Busy, text)
}

/// The request timeout also covers the wait behind earlier requests, unless those keep succeeding.
fn too_late() -> Error {
    let text =
        "the requests before this one took longer than limits.request_timeout; nothing was done, try again";
    Error::new(Code::TryAgain, text)
}
