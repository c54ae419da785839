//! The state of a connection that a proxy relays. `src/proxy/mod.rs` has the rules, of which this module implements 4
//! and 5.
//!
//! The pipeline's tickets continue from link to link, so a ticket is also the *number* of its request.

mod pipe;
mod resent;
mod saved;
mod unacknowledged;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::{Arc, OnceLock};
use std::task::Poll;

use tokio::time::Instant;

use crate::kv::{LinkId, Reply};
use crate::wire::link::Checkpoint;
pub(crate) use pipe::{Pipe, Transport};
pub(crate) use resent::{Class, Resent, in_doubt, is_external};
pub(crate) use saved::{Saved, TOPIC_KINDS};
pub(crate) use unacknowledged::Unacknowledged;

pub(crate) struct Link {
    pub(crate) id: LinkId,
    pub(crate) pipe: Pipe,
    /// Where this link's input starts in the client's bytes.
    pub(crate) start: u64,
    /// The point after the last request that has started.
    pub(crate) point: Point,
    /// The point before each request from number `first_point` on. Bounded by the pipeline.
    pub(crate) points: VecDeque<Point>,
    pub(crate) first_point: u64,
    /// The class of the request that is starting.
    pub(crate) class: Class,
    pub(crate) resent: Resent,
    pub(crate) unacknowledged: Unacknowledged,
    pub(crate) saved: Saved,
    /// The latest blocking command.
    pub(crate) wait: Option<WaitSoFar>,
    /// What the proxy would resume from.
    pub(crate) last: Checkpoint,
    /// When the next checkpoint is due without any output.
    pub(crate) due_at: Option<Instant>,
    /// The digest of the members that the proxy knows, and of those that the current user may not see.
    pub(crate) members: u64,
    pub(crate) hidden_members: Option<u64>,
}

/// A place between two requests.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Point {
    pub(crate) offset: u64,
    /// The number and the offset of the request with which another link would start: the next, or an open `MULTI`.
    pub(crate) kept: (u64, u64),
    /// Whether that transaction has failed.
    pub(crate) has_failed: bool,
    /// Whether a new decoder would misread the input from there.
    pub(crate) cannot_resume: bool,
    /// The applied index before the next request first started, if that was on this link, and otherwise 0.
    pub(crate) floor: u64,
}

/// What a blocking command takes to the next link.
pub(crate) struct WaitSoFar {
    pub(crate) number: u64,
    /// It had waited for this many milliseconds at this time.
    pub(crate) waited: (u64, Instant),
    /// Whether the node resolves some of its arguments, as `$` of `XREAD`, and the result.
    pub(crate) needs_anchor: bool,
    pub(crate) anchor: Arc<OnceLock<Reply>>,
}

impl WaitSoFar {
    pub(crate) fn is_resolving(&self) -> bool {
        self.needs_anchor && self.anchor.get().is_none()
    }

    pub(crate) fn waited_ms(&self) -> u64 {
        let (ms, at) = self.waited;
        ms.saturating_add(at.elapsed().as_millis() as u64)
    }
}

impl Link {
    /// Waits until the proxy has acknowledged what the deferred request needs. Cancel safe.
    pub(crate) fn acknowledged(link: Option<&Link>) -> impl Future<Output = ()> {
        poll_fn(move |_| {
            let Some((link, awaited)) = link.and_then(|link| Some((link, link.unacknowledged.awaited?)))
            else {
                return Poll::Pending;
            };
            let mut pipe = link.pipe.lock();
            if awaited <= pipe.acknowledged {
                return Poll::Ready(());
            }
            if awaited <= link.last.answered {
                pipe.ask();
            }
            Poll::Pending
        })
    }

    /// Whether an earlier link may have received the request that starts next.
    pub(crate) fn is_resending(&self) -> bool {
        self.point.offset < self.resent.sent
    }

    /// The point before the request that starts next, given the applied index.
    pub(crate) fn next_point(&self, applied: u64) -> Point {
        Point {
            floor: if self.is_resending() { 0 } else { applied },
            ..self.point
        }
    }
}
