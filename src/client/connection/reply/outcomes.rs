//! Completes the slots of the pipeline with the node's outcomes, which arrive in any order.

use std::sync::Arc;

use bytes::Bytes;

use crate::base::limits::INLINE_REPLY_MAX_BYTES;
use crate::client::connection::state::{
    Context, Continuation, Deferred, Execution, Slice, State, Trace, Tracking, Transaction, local, slots,
    with_parts, wrong_outcome,
};
use crate::client::protocol::reply::Response;
use crate::client::service::Service;
use crate::kv::{Budget, Code, Error, Get, History, Read, Reply};
use crate::node::{Answer, HeldView, Outcome, Report, Stamp};

/// Completes the requests whose outcomes the pipeline has received.
#[inline]
pub(crate) fn complete_received(cx: &mut Context<'_>) {
    let mut received = std::mem::take(cx.pipeline.received());
    received.drain(..).for_each(|answer| complete(cx, answer));
    *cx.pipeline.received() = received;
}

pub(crate) fn complete(cx: &mut Context<'_>, mut answer: Answer) {
    if let Outcome::Reply(Reply::Error(error)) = &mut answer.outcome {
        slots::add_owner(error, &cx.service.node);
    }
    cx.confirmation.on_answer(&answer);
    let mut was_blocked = false;
    let (ticket, at) = (answer.ticket, answer.at);
    let resume = |next: Continuation, trace: &Trace| {
        was_blocked = matches!(next, Continuation::Block);
        if (was_blocked || next.is_exchange())
            && let Outcome::Reply(reply) = &mut answer.outcome
        {
            cx.deliveries.on_reply(ticket, reply, cx.clock.now());
            if !was_blocked {
                take_report(cx.service, cx.tracking.as_deref_mut(), ticket, reply);
            }
        }
        if let Continuation::Exec(_) = next {
            cx.database.on_exec_outcome(&answer.outcome);
        }
        let mut state = state_after(next, answer.outcome, cx.service, &mut cx.transaction);
        if let State::Ready(response) = &mut state {
            slots::check_change(response, trace, &cx.session, &cx.service.node);
        }
        state
    };
    if let Some((trace, response)) = cx.pipeline.complete(ticket, at, resume) {
        let error = response.and_then(Response::error);
        if was_blocked {
            trace.restart(cx.clock.now());
        }
        if was_blocked || error.is_none_or(|error| is_result(error, at)) {
            cx.clock.on_progress();
        } else if let Some(error) = error.filter(|error| is_temporary(error)) {
            cx.contact.on_failure(error);
            cx.clock.on_failure();
        }
        trace.finish(cx.service, cx.session.client(), &mut cx.clock, error, true);
    }
}

/// Passes what a script has done to the monitors and the tracking state.
fn take_report(service: &Service, tracking: Option<&mut Tracking>, ticket: u64, reply: &mut Reply) {
    let report = Report::detach(reply);
    for (db, argv) in report.iter().flat_map(|report| &report.commands) {
        service.monitors.show(argv, *db, "lua", service.node.unix_time());
    }
    if let Some(tracking) = tracking {
        tracking.on_script_reply(ticket, reply, report, &service.node);
    }
}

/// Whether the error is the result of a write that was committed, which a slow disk may have delayed.
fn is_result(error: &Error, at: Stamp) -> bool {
    at != Stamp::default() && !is_temporary(error)
}

/// Whether the error depends on the state of the cluster, and not on the request or the data.
fn is_temporary(error: &Error) -> bool {
    use Code::{Busy, ClusterDown, ReadOnly, TryAgain, UnknownResult};
    matches!(
        error.code,
        Busy | ClusterDown | ReadOnly | TryAgain | UnknownResult
    )
}

#[inline]
fn state_after(
    next: Continuation,
    outcome: Outcome,
    service: &Arc<Service>,
    transaction: &mut Transaction,
) -> State {
    match (next, outcome) {
        (Continuation::View(read), Outcome::View(view)) => State::View(view, read),
        (Continuation::Feed(access), Outcome::Feed(feed)) => State::Feed(feed, access),
        (Continuation::Publish(receivers), Outcome::Reply(Reply::Integer(_))) => {
            State::Ready(Reply::Integer(receivers as i64).into())
        }
        (Continuation::PublishUncounted(receivers), Outcome::Reply(Reply::Integer(_))) => {
            State::Deferred(Box::new(Deferred::Publish(*receivers)))
        }
        (Continuation::Local(command), outcome) => match local::resume(*command, Some(outcome), service) {
            Ok(resumed) => State::Deferred(Box::new(Deferred::Local(resumed))),
            Err(response) => State::Ready(response),
        },
        (Continuation::Describe(describe), Outcome::Reply(reply)) => {
            State::Ready(describe.finish(reply).into())
        }
        (Continuation::Read | Continuation::Block, Outcome::View(view)) => large_read(view),
        (Continuation::Slice(start, end), Outcome::View(view)) => sliced_view(view, start, end),
        (Continuation::Exec(exec), Outcome::Reply(reply)) => executed(service, reply, *exec),
        (Continuation::Exec(exec), Outcome::Status(_)) => executed(service, Reply::List(vec![]), *exec),
        (Continuation::Watch(db, keys), Outcome::Reply(reply)) => {
            let next_event = service.node.with_history(History::end);
            State::Ready(transaction.on_watched(db, keys, reply, next_event))
        }
        (Continuation::Slice(start, end), Outcome::Reply(reply)) => sliced(reply, start, end),
        (_, Outcome::Reply(reply)) => State::Ready(reply.into()),
        _ => State::Ready(wrong_outcome()),
    }
}

/// The node returned a view because the read is large.
fn large_read(view: HeldView) -> State {
    match view.read().cloned() {
        Some(read) => State::LargeRead(view, Box::new(read)),
        None => State::Ready(wrong_outcome()),
    }
}

/// GETRANGE on a string that is too long to be copied whole.
fn sliced_view(view: HeldView, start: i64, end: i64) -> State {
    let Some(Read::Get(Get { key })) = view.read().cloned() else {
        return State::Ready(wrong_outcome());
    };
    let read = Read::from(crate::kv::Slice { key, start, end });
    let mut budget = Budget::new(usize::MAX, INLINE_REPLY_MAX_BYTES, 0);
    let reply = view.read_keys(&read, &mut budget);
    match budget.is_exceeded() {
        true => State::LargeRead(view, Box::new(read)),
        false => State::Ready(reply.into()),
    }
}

fn executed(service: &Service, reply: Reply, Execution { parts, commands }: Execution) -> State {
    if let Reply::List(replies) = &reply {
        commands.count(service, replies);
        for step in replies {
            if let Reply::Error(error) = step {
                service.counters.on_error(error);
            }
        }
    }
    match reply {
        Reply::List(replies) if parts.iter().any(|(_, part)| part.is_deferred()) => {
            State::Deferred(Box::new(Deferred::Exec(replies, parts)))
        }
        reply => State::Ready(with_parts(reply, parts, service.node.unix_time())),
    }
}

/// Turns the reply to a GET into that of GETRANGE.
fn sliced(reply: Reply, start: i64, end: i64) -> State {
    match reply {
        Reply::Value(value) => {
            let part = crate::kv::slice(value.clone(), start, end);
            State::Slice(Box::new(Slice { part, value }))
        }
        Reply::Nil => State::Ready(Reply::Value(Bytes::new()).into()),
        error => State::Ready(error.into()),
    }
}
