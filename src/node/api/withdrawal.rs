//! What connections and their node tell each other about clients that have given up their writes.

use std::ops::Range;

use crate::kv::{Code, Error};
use crate::raft::Ticks;

/// Which writes fail once their client has closed. None does that may already be in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Withdrawal {
    /// Those that repeat the writes of an earlier attempt.
    Resends,
    /// Also those that wait for a leader, or for another write of their connection.
    Waiting,
    /// All, if the node was absent during this time.
    Unseen(Silence),
}

/// A time in which nothing arrived. It is relative to the present, so that its users need no common clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Silence {
    pub start_ago_ms: u64,
    pub end_ago_ms: u64,
}

impl Silence {
    /// A client that closes after a longer wait has given up. One that closes sooner, like netcat, never meant to wait.
    pub(crate) const MIN_MS: u64 = 1000;

    pub(crate) fn at(self, now: Ticks) -> Range<Ticks> {
        Ticks(now.0.saturating_sub(self.start_ago_ms))..Ticks(now.0.saturating_sub(self.end_ago_ms))
    }
}

/// Whether the cluster may have gone on without a node, as of its last iteration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Presence {
    /// Every quorum needs this node, or the operator has turned the check off.
    #[default]
    Exempt,
    Present,
    /// It runs, and has no contact with a quorum.
    CutOff,
    /// Input from its absence may still arrive.
    Returned {
        ago_ms: u64,
    },
}

/// The error for a write that its client gave up during an absence of the node.
pub(crate) fn abandoned_write() -> Error {
    let text = "this write may have waited while the node was paused or unreachable, and its client has closed the \
                connection; nothing was written";
    Error::new(Code::TryAgain, text)
}
