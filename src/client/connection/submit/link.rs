//! Starts the requests of a proxy's client: gives each write its note, and looks up those that were sent before.

use std::sync::Arc;
use std::time::Duration;

use crate::client::commands::Local;
use crate::client::connection::state::link::{Class, Link, Point, WaitSoFar, in_doubt, is_external};
use crate::client::connection::state::{Context, Continuation, Part, Request, State, Step};
use crate::kv::{CarriedRead, Error, Note, NotedRequest};
use crate::node::{LinkedWait, Outcome, Task};
use crate::wire::link::{Doubt, ToProxy};

/// When the proxy first hears that a command is blocked. On a busy queue, an element comes first.
const WAIT_CHECKPOINT_AFTER: Duration = Duration::from_millis(10);

#[inline(never)]
pub(crate) fn before_linked(cx: &mut Context<'_>, request: &mut Request) {
    cx.save_state();
    let Some(link) = cx.link.as_deref_mut() else {
        return;
    };
    link.points
        .push_back(link.next_point(cx.service.node.links().journal().applied()));
    link.class = Class::of(request, &cx.transaction);
    if link.class == Class::External && link.is_resending() {
        request.action = Err(report(link, Doubt::Administration));
    }
}

#[inline(never)]
pub(crate) fn after_linked(cx: &mut Context<'_>) {
    let next = cx.pipeline.next_ticket();
    let (Some(link), Some(slot)) = (cx.link.as_deref_mut(), cx.pipeline.last_mut()) else {
        return;
    };
    let (number, is_queued) = (next - 1, cx.transaction.is_open());
    if number < link.last.answered {
        // The client has the reply, and the request only rebuilds its transaction.
        slot.is_silent = true;
        if !is_queued {
            // MULTI is no longer allowed, and the steps must not run by themselves.
            cx.input.discard();
        } else if link.point.has_failed {
            cx.transaction.fail();
        }
    } else if matches!(link.class, Class::Query | Class::External) {
        link.unacknowledged.add_unrecorded(number);
    } else if link.is_resending()
        && link.class != Class::Connection
        && !is_queued
        && let State::Ready(response) = &mut slot.state
        && response.error().is_some()
        && let Some(doubt) = link.resent.doubt_on_error(number)
    {
        *response = report(link, doubt).into();
    }
    let offset = link.start + cx.input.decoded_bytes();
    link.point = Point {
        offset,
        kept: if is_queued {
            link.point.kept
        } else {
            (next, offset)
        },
        has_failed: cx.transaction.has_failed(),
        cannot_resume: cx.input.codec().has_state() || is_queued && link.point.cannot_resume,
        floor: 0,
    };
}

/// Completes a request that must not run again, and returns `true`. Otherwise prepares its task for the node.
#[inline(never)]
pub(super) fn recover(cx: &mut Context<'_>, task: &mut Task, continuation: &Continuation) -> bool {
    let Some(link) = cx.link.as_deref_mut() else {
        return false;
    };
    let number = cx.pipeline.next_ticket();
    let is_recorded = match link.class {
        Class::Write => matches!(task, Task::Write(_)),
        // The task of GETRANGE reads the whole string.
        Class::Read => !matches!(continuation, Continuation::Slice(..)),
        class => class == Class::Wait,
    };
    if local_steps(continuation).next().is_some() {
        link.unacknowledged.add_unrecorded(number);
    }
    if link.is_resending() && !local_steps(continuation).all(is_repeatable) {
        let error = report(link, Doubt::Administration);
        cx.pipeline
            .add_outcome(Outcome::Reply(error.into()), continuation);
        return true;
    }
    if is_recorded
        && link.is_resending()
        && let Some(outcome) = link.resent.outcome(number, &cx.service.node)
    {
        let mut outcome = outcome.unwrap_or_else(|doubt| Outcome::Reply(report(link, doubt).into()));
        if let Outcome::Reply(reply) = &mut outcome {
            cx.deliveries.on_recovered(number, task, reply);
        }
        cx.pipeline.add_outcome(outcome, continuation);
        return true;
    }
    prepare(cx, task, is_recorded);
    false
}

/// Gives a write or a wait its note, and keeps a read for the next note.
fn prepare(cx: &mut Context<'_>, task: &mut Task, is_recorded: bool) {
    let Some(link) = cx.link.as_deref_mut() else {
        return;
    };
    let (number, mut pipe) = (cx.pipeline.next_ticket(), link.pipe.lock());
    let acknowledged = pipe.acknowledged;
    if is_recorded && !matches!(task, Task::Read(..)) {
        pipe.recorded_end = pipe.recorded_end.max(number + 1);
    }
    drop(pipe);
    let (earlier, request) = (&mut link.unacknowledged, |is_wait| NotedRequest {
        number,
        acknowledged,
        is_wait,
    });
    match task {
        Task::Read(read, db, ..) if is_recorded => {
            let bytes = (link.start + cx.input.decoded_bytes()).saturating_sub(link.point.offset);
            earlier.add_read(number, bytes as usize, acknowledged, || {
                CarriedRead::new(number, *db, read)
            });
        }
        Task::Write(write) if is_recorded => {
            let may_skip_log = earlier.may_skip_log(number, acknowledged, cx.input.is_empty());
            let note = Note::new(
                link.id,
                request(false),
                earlier.take_reads(acknowledged),
                may_skip_log,
            );
            Arc::make_mut(write).set_note(note);
        }
        Task::Block {
            command,
            link: shared,
            ..
        } => {
            earlier.add_unrecorded(number);
            let (resumed, now) = (
                link.wait.take().filter(|wait| wait.number == number),
                cx.clock.now(),
            );
            let wait = link.wait.insert(resumed.unwrap_or_else(|| WaitSoFar {
                number,
                waited: (0, now),
                needs_anchor: false,
                anchor: Arc::default(),
            }));
            if let Some(anchored) = wait.anchor.get().and_then(|reply| command.anchored(reply)) {
                *command = anchored;
            }
            wait.needs_anchor = command.anchor().is_some();
            *shared = Some(Arc::new(LinkedWait {
                note: Arc::new(Note::new(link.id, request(true), [], true)),
                waited_ms: wait.waited_ms(),
                anchor: Arc::clone(&wait.anchor),
            }));
            link.due_at = Some(now + WAIT_CHECKPOINT_AFTER);
        }
        _ => earlier.add_unrecorded(number),
    }
}

/// The steps of a transaction that follow its commit, and so are not in its record.
fn local_steps(continuation: &Continuation) -> impl Iterator<Item = &Local> {
    let parts = match continuation {
        Continuation::Exec(execution) => execution.parts.as_slice(),
        _ => &[],
    };
    parts.iter().filter_map(|(_, part)| {
        let Part::Step(step) = part else { return None };
        let Step::Local(command) = &**step else {
            return None;
        };
        Some(command)
    })
}

/// A subscription would miss the messages since the commit.
fn is_repeatable(step: &Local) -> bool {
    !is_external(step) && !matches!(step, Local::Subscription(_))
}

/// Has the proxy count a doubt about the request that is starting, and returns its error.
#[cold]
fn report(link: &Link, doubt: Doubt) -> Error {
    link.pipe.lock().send(&ToProxy {
        doubt: Some(doubt.into()),
        ..ToProxy::default()
    });
    in_doubt(doubt, link.class)
}
