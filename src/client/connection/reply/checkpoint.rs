//! Tells a proxy from where another link can continue. Only then does it pass the output on to its client.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;

use super::invalidations::put_invalidations;
use super::writer::Writer;
use crate::client::commands::DumpOptions;
use crate::client::connection::state::link::{Link, Point, WaitSoFar};
use crate::client::connection::state::{Context, Phase};
use crate::kv::encode_reply;
use crate::node::Invalidation;
use crate::wire::link::{CHANGE_MAX_BYTES, Checkpoint, Members, ToProxy, WINDOW_BYTES};
use crate::wire::link_state::{Position, Value};

/// A client that waits or listens gets a checkpoint this often, which keeps it within the other nodes' journals.
const INTERVAL: Duration = Duration::from_secs(1);

/// The pause after a checkpoint could not be sent, or was incomplete.
const RETRY: Duration = Duration::from_millis(10);

/// The output after which the next reply starts a new batch.
const BATCH_BYTES: usize = 256 << 10;

/// The next link's first frame must have room for it.
const POSITION_MAX_BYTES: usize = WINDOW_BYTES / 2;

impl<S: AsyncRead + AsyncWrite + Unpin> Writer<'_, S> {
    /// Empties the cache of a tracking client after replies from the journal, whose keys this node does not track.
    pub(crate) async fn invalidate_recovered(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if let Some((link, tracking)) = cx.link.as_deref().zip(cx.tracking.as_deref())
            && link.last.answered < link.resent.records_end.min(cx.pipeline.first_ticket())
        {
            tracking.registration.queue().push(Invalidation::All);
            put_invalidations(cx);
            self.flush(cx).await?;
        }
        Ok(())
    }
}

/// Whether a batch of replies must end here, because the proxy holds all of it until its checkpoint.
#[inline]
pub(super) fn needs_checkpoint(cx: &Context<'_>) -> bool {
    (cx.link.as_ref()).is_some_and(|link| link.pipe.lock().held_bytes >= BATCH_BYTES)
}

/// Sends a checkpoint if anything has changed. Call it between replies.
#[inline(never)]
pub(crate) fn put_checkpoint(cx: &mut Context<'_>) {
    if cx.pipeline.is_empty() {
        cx.save_state();
    }
    let Some(mut link) = cx.link.take() else { return };
    let (answered, applied) = (
        cx.pipeline.first_ticket(),
        cx.service.node.links().journal().applied(),
    );
    let passed = answered - std::mem::replace(&mut link.first_point, answered);
    link.points.drain(..link.points.len().min(passed as usize));
    let point = link
        .points
        .front()
        .copied()
        .unwrap_or_else(|| link.next_point(applied));
    let cannot_resume = point.cannot_resume || link.saved.is_incomplete || is_bound_to_node(cx);
    let is_due = link.due_at.is_some_and(|at| at <= Instant::now());
    let (has_output, is_full) = {
        let pipe = link.pipe.lock();
        (pipe.held_bytes > 0, pipe.is_full())
    };
    let has_news = has_output || answered > link.last.answered || cannot_resume && !link.last.cannot_resume;
    let wait = link.wait.as_ref().filter(|wait| wait.number == answered);
    let is_resolving = wait.is_some_and(WaitSoFar::is_resolving);
    if answered < link.last.answered || !cx.output.unsent().is_empty() || is_full && !has_news {
        link.due_at = Some(Instant::now() + RETRY);
    } else if has_news || is_due {
        link.last = checkpoint(
            cx,
            &link,
            Point {
                cannot_resume,
                ..point
            },
            is_due,
        );
        let members = new_members(cx, &mut link);
        let wants_acknowledgement = cx.service.node.links().journal().is_crowded();
        send(&mut link, point.kept.0, members, wants_acknowledgement);
        let is_waiting = cx.subscriber.is_some() || cx.blocked.is_some() && !cx.pipeline.is_empty();
        let kept = link.due_at.filter(|_| !is_due);
        // The next link must not resolve the arguments of a wait again.
        let pause = if is_resolving { RETRY } else { INTERVAL };
        link.due_at = is_waiting.then(|| kept.unwrap_or_else(|| Instant::now() + pause));
    }

    cx.link = Some(link);
}

/// Whether the connection has a state that no other link can restore.
fn is_bound_to_node(cx: &Context<'_>) -> bool {
    cx.input.phase() == Phase::Closing && cx.pipeline.is_empty()
        || cx.database.is_ambiguous()
        || cx.push.is_active()
        || cx.session.is_monitor()
        || cx.session.dump_options != DumpOptions::default()
        || cx.session.client().is_redirect_target()
        || cx
            .tracking
            .as_ref()
            .is_some_and(|own| own.options.redirect.is_some())
}

fn checkpoint(cx: &mut Context<'_>, link: &Link, point: Point, is_periodic: bool) -> Checkpoint {
    let (answered, journal) = (cx.pipeline.first_ticket(), cx.service.node.links().journal());
    let wait = link.wait.as_ref().filter(|wait| wait.number == answered);
    let position = Position {
        queued: answered.saturating_sub(point.kept.0),
        has_failed: point.has_failed,
        waited_ms: wait.map(WaitSoFar::waited_ms),
        anchor: wait
            .and_then(|wait| wait.anchor.get())
            .map(encode_reply)
            .unwrap_or_default(),
        received: cx
            .subscriber
            .as_mut()
            .and_then(|own| own.received(journal.applied())),
        seen: if cx.service.options.commits_in_memory {
            journal.applied()
        } else {
            0
        },
    };
    let position = Some(position.to_bytes()).filter(|bytes| bytes.len() <= POSITION_MAX_BYTES);
    let floor = link.last.floor.max(point.floor);
    Checkpoint {
        answered,
        offset: point.offset,
        kept: point.kept.1,
        floor: if is_periodic {
            journal.raise_floor(link.id, answered, floor)
        } else {
            floor
        },
        is_listening: cx.subscriber.is_some() || cx.tracking.is_some(),
        has_pops: cx.deliveries.awaits_receipts(),
        cannot_resume: point.cannot_resume || position.is_none(),
        position: position.unwrap_or_default(),
    }
}

/// The members' addresses, if the proxy lacks them and this client could ask for them.
fn new_members(cx: &Context<'_>, link: &mut Link) -> Option<Box<Members>> {
    let members = cx
        .service
        .node
        .links()
        .members_unless(link.hidden_members.unwrap_or(link.members))?;
    link.hidden_members = (!cx.session.access().may_see_members()).then_some(members.digest);
    link.hidden_members.is_none().then(|| {
        link.members = members.digest;
        members
    })
}

/// Sends the link's last checkpoint, with the state in which the request with this number starts.
fn send(link: &mut Link, number: u64, members: Option<Box<Members>>, wants_acknowledgement: bool) {
    let (mut pipe, mut frame, mut bytes) = (link.pipe.lock(), ToProxy::default(), 0);
    while let Some(change) = link.saved.pop(number) {
        link.saved.is_incomplete |= change.bytes() > CHANGE_MAX_BYTES;
        if bytes >= CHANGE_MAX_BYTES {
            pipe.send(&std::mem::take(&mut frame));
            bytes = 0;
        }
        if !link.saved.is_incomplete {
            bytes += change.bytes();
            frame.changes.push(change);
        }
    }
    link.last.cannot_resume |= link.saved.is_incomplete;
    (frame.checkpoint, frame.members) = (Some(link.last.clone()), members);
    frame.asks = wants_acknowledgement && pipe.acknowledged < pipe.recorded_end.min(link.last.answered);
    pipe.send(&frame);
    pipe.held_bytes = 0;
}
