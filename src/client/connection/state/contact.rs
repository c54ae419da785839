//! When a connection last had contact with its client, and whether its input may have waited unseen.
//!
//! A socket does not tell how old its input is. After an absence of the node, a request and the close of a client that
//! gave up long ago arrive together, like those of netcat. So input is *suspect* if it follows a silence during which
//! the node may have been absent. That ends once the client has been seen to wait, or has all its replies and goes on.

use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

use crate::client::service::Service;
use crate::kv::{Code, Error};
use crate::node::{Presence, Silence};

/// A client that closes after waiting for longer than this has given up.
pub(crate) const GAVE_UP_AFTER: Duration = Duration::from_millis(Silence::MIN_MS);

pub(crate) struct Contact {
    /// The last read, or the last start of buffered requests.
    heard_at: Instant,
    /// The node's last reply.
    replied_at: Instant,
    pub(crate) suspicion: Option<Box<Suspicion>>,
    /// Whether the end of the input has arrived, perhaps behind requests that have not started.
    pub(crate) has_ended: bool,
    pub(crate) later_writes: LaterWrites,
}

pub(crate) struct Suspicion {
    silence: Range<Instant>,
    pub(crate) check: Check,
}

/// How far the connection is in finding out whether the client still waits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Check {
    /// No write has needed it yet.
    Due,
    /// The deferred request needs it.
    Wanted,
    /// Writes have started, and wait in the node. A close still withdraws them.
    LeftToNode,
}

/// What happens to the RESP writes that have not started, if their client wants replies.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LaterWrites {
    Run,
    /// The client has given up. They run unless the node drops the earlier ones.
    FollowEarlier,
    /// It has dropped those.
    Withdrawn,
    /// The client gave up during an absence of the node.
    Abandoned,
}

impl Contact {
    /// The client has sent nothing before `since`.
    pub(crate) fn new(since: Instant) -> Contact {
        Contact {
            heard_at: since,
            replied_at: since,
            suspicion: None,
            has_ended: false,
            later_writes: LaterWrites::Run,
        }
    }

    /// Call it for each read, and before buffered requests start. `is_new` is set for input that was not there yet
    /// when all earlier requests had their replies.
    #[inline]
    pub(crate) fn on_input(&mut self, service: &Service, now: Instant, is_new: bool) {
        if is_new {
            self.suspicion = None;
        }
        if now > self.heard_at {
            if now - self.heard_at > GAVE_UP_AFTER && !self.has_ended {
                self.on_silence(service, now, is_new);
            }
            self.heard_at = now;
        }
    }

    #[cold]
    fn on_silence(&mut self, service: &Service, now: Instant, is_new: bool) {
        // Just after a pause, a socket can look empty because the runtime has not polled it yet.
        let start = match is_new && !service.pauses.had_just_ended(self.replied_at) {
            true => self.heard_at.max(self.replied_at),
            false => self.heard_at,
        };
        let present_for = match service.node.published().presence() {
            Presence::Exempt => return,
            Presence::CutOff => Duration::ZERO,
            _ if service.pauses.had_just_ended(now) => Duration::ZERO,
            Presence::Returned { ago_ms } => Duration::from_millis(ago_ms),
            Presence::Present => return,
        };
        if now - start > present_for + GAVE_UP_AFTER {
            let start = self
                .suspicion
                .as_ref()
                .map_or(start, |earlier| earlier.silence.start);
            self.suspicion = Some(Box::new(Suspicion {
                silence: start..now,
                check: Check::Due,
            }));
        }
    }

    /// Call it when replies arrive from the node.
    #[inline]
    pub(crate) fn on_replies(&mut self, now: Instant) {
        self.replied_at = now;
        self.suspicion
            .take_if(|suspicion| suspicion.check == Check::LeftToNode);
    }

    /// Call it for each temporary error among them.
    pub(crate) fn on_failure(&mut self, error: &Error) {
        if self.later_writes == LaterWrites::FollowEarlier && error.code == Code::ClusterDown {
            self.later_writes = LaterWrites::Withdrawn;
        }
    }

    pub(crate) fn wants_check(&self) -> bool {
        self.suspicion
            .as_ref()
            .is_some_and(|suspicion| suspicion.check == Check::Wanted)
    }
}

impl Suspicion {
    pub(crate) fn silence(&self) -> Silence {
        Silence {
            start_ago_ms: self.silence.start.elapsed().as_millis() as u64,
            end_ago_ms: self.silence.end.elapsed().as_millis() as u64,
        }
    }
}
