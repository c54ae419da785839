//! The entries that a node holds but has not applied, for a backup without a quorum.
//!
//! A follower learns of a commit after the client does, and a restarted node has forgotten most commits. Any entry in
//! the log may therefore have been acknowledged.

use tokio::sync::SemaphorePermit;

use crate::kv::{Code, Error, Store};
use crate::raft::Payload;

/// A request that a node serves from its own log, without a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rescue {
    /// The term and index of the last entry, and the commit index.
    Position,
    /// A view with a [`LogTail`].
    State,
    /// The same for a save, of which only one runs at a time. Without `has_tail`, the tail has no entries.
    Copy { has_tail: bool },
}

/// A state and the entries that follow it.
pub(crate) struct LogTail {
    pub(in crate::node) store: Store,
    pub(in crate::node) entries: Vec<Payload>,
    pub(in crate::node) _permit: Option<SemaphorePermit<'static>>,
}

impl LogTail {
    /// Applies the entries to this copy of the state. Too slow for the event loop.
    pub(super) fn apply(mut self) -> Result<Store, Error> {
        for (index, payload) in (self.store.applied() + 1..).zip(self.entries) {
            let Payload::Command(command) = payload else {
                self.store.advance(index);
                continue;
            };
            self.store.replay(index, command).map_err(|error| {
                Error::new(Code::Err, format!("cannot decode log entry {index}: {error}"))
            })?;
        }
        Ok(self.store)
    }
}
