//! The connection's part in a blocking command. The node does the waiting; the connection tells it when to give up.

use std::io;
use std::sync::Arc;

use crate::client::acl::recheck::Recheck;
use crate::client::commands::{Action, err};
use crate::client::connection::state::{ABANDONED, Context, Phase, Request, State, Wait};
use crate::client::protocol::codec::Protocol;
use crate::client::protocol::reply::Response;
use crate::kv::Shape;
use crate::node::{Task, stopping};

/// Call it before a request starts that may block, or that follows one which might have.
pub(super) fn begin_wait(cx: &mut Context<'_>, request: &Request) {
    let wait = matches!(request.action, Ok(Action::Block(_))).then(|| Wait {
        protocol: request.protocol,
        recheck: Arc::new(Recheck::new(
            cx.session.access().clone(),
            request.trace.text().clone(),
            cx.database.current(),
        )),
        is_cancelled: false,
        _counted: cx.service.clients.count_blocked(),
    });
    if wait.is_some() {
        cx.wait_end = cx.pipeline.next_ticket() + 1;
    }
    set_wait(cx, wait);
}

fn set_wait(cx: &mut Context<'_>, wait: Option<Wait>) {
    cx.session.client().details().is_blocked = wait.is_some();
    cx.blocked = wait;
}

/// Notices the end of the wait, and cancels it if the connection is about to close or has lost the right to it.
#[inline]
pub(crate) fn supervise_wait(cx: &mut Context<'_>) -> io::Result<()> {
    match cx.blocked {
        Some(_) => supervise_active_wait(cx),
        None => Ok(()),
    }
}

fn supervise_active_wait(cx: &mut Context<'_>) -> io::Result<()> {
    let (Some(wait), phase) = (&cx.blocked, cx.input.phase()) else {
        return Ok(());
    };
    let ready = cx.pipeline.ready(cx.pipeline.first_ticket());
    if ready.is_some() || cx.pipeline.is_empty() {
        if wait.is_cancelled
            && phase == Phase::HalfClosed
            && !ready.is_some_and(|slot| has_element(&slot.state))
        {
            // As in Redis, the requests behind an abandoned wait are not executed.
            cx.input.take_deferred();
            cx.input.stop();
        }
        set_wait(cx, None);
        return Ok(());
    }
    if wait.is_cancelled {
        return Ok(());
    }
    let error = match (phase, wait.protocol) {
        (Phase::Open, _) => match wait.recheck.check() {
            Ok(()) => return Ok(()),
            Err(revoked) => Some(revoked),
        },
        (Phase::Draining, _) => Some(stopping()),
        // `nc -N` still reads, so it gets an element that is already there.
        (Phase::HalfClosed, Protocol::Line) => None,
        _ => Some(err(ABANDONED)),
    };
    let client = cx.session.client();
    // Without its rights the command makes no further attempt, and closing could lose the element of the last one.
    let (is_revoked, client) = (phase == Phase::Open || client.is_leaving(), client.id);
    // Closing the connection cancels the wait too.
    let is_sent = cx.service.node.tell(Task::Unblock { client, error });
    if let Some(wait) = &mut cx.blocked {
        wait.is_cancelled = is_sent || !is_revoked;
    }
    if is_sent || is_revoked || phase == Phase::Draining {
        Ok(())
    } else {
        Err(io::ErrorKind::ConnectionAborted.into())
    }
}

fn has_element(state: &State) -> bool {
    match state {
        State::Ready(Response::Reply(reply)) => {
            matches!(
                reply.shape(),
                Shape::Array(_) | Shape::NestedMap(_) | Shape::Bulk(_)
            )
        }
        state => matches!(state, State::LargeRead(..)),
    }
}
