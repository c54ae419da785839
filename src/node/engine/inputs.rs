//! Everything that can happen to a node.

use std::path::PathBuf;

use tokio::sync::oneshot;

use crate::node::api::{Stamp, Tasks};
use crate::node::context::SnapshotEvent;
use crate::node::memory::Limit;
use crate::raft::{EntryId, LeaseMessage, MemoryMessage, Message};
use crate::storage::{HistoryExtent, JoinRecord};
use crate::transport::{Event, Profile};

/// What has happened since the last iteration. [`Engine::step`](super::Engine::step) takes it in this order.
#[derive(Debug, Default)]
pub struct Inputs {
    /// The resident bytes of the process, if they were just measured, and their limit.
    pub(crate) memory: Option<(u64, Limit)>,
    /// From the disk thread.
    pub done: Vec<Done>,
    /// From the threads that write, send and receive snapshots.
    pub snapshots: Vec<SnapshotEvent>,
    /// From the transport.
    pub events: Vec<Event>,
    /// For `cluster.auto_join`.
    pub joins: Vec<JoinInput>,
    /// From connections and other holders of a handle.
    pub(crate) submissions: Vec<Tasks>,
}

/// What the disk thread has done.
#[derive(Debug, PartialEq, Eq)]
pub enum Done {
    /// The batch is durable.
    Persisted {
        /// When the disk thread began the batch.
        began: Stamp,
        /// When it had finished.
        ended: Stamp,
    },
    /// The snapshot is registered and the log compacted.
    Adopted(EntryId),
    /// The free bytes on the disk; 0 while a write is waiting for space.
    FreeSpace(u64),
    /// The size of the disk, which can be changed while the node runs.
    DiskSize(u64),
    /// How far back the history reaches.
    History(HistoryExtent),
    /// This file, and maybe others, was deleted or truncated. No batch is persisted until [`Done::FilesRestored`].
    FilesLost(PathBuf),
    /// The lost files need a new snapshot, and then a new log. This repeats until they are written.
    NeedsSnapshot,
    /// The lost files cannot be written at the moment, for this reason.
    DirectoryGone(String),
    /// The data directory is complete again.
    FilesRestored,
    /// The data directory is marked for a resync on the next start.
    MarkedRebuild,
    /// The flag of commits in memory is durable as requested.
    FlagWritten,
    /// A write failed. The process must exit, because a retried fsync can report success for lost pages.
    Failed(String),
}

/// A request from a node with `cluster.auto_join`, or the result of a [`JoinAction`](crate::node::JoinAction).
#[derive(Debug)]
pub enum JoinInput {
    /// The other node's profile, and where the response goes.
    Request(Profile, oneshot::Sender<Profile>),
    /// The result of the exchange with this address.
    Response(String, Result<Profile, String>),
    /// The record is durable.
    Stored(JoinRecord),
}

impl Inputs {
    /// Whether there are acknowledgements from the disk or from followers, and nothing else.
    pub(super) fn are_acknowledgements(&self) -> bool {
        let is_response = |event: &Event| match event {
            Event::Raft(envelope) => matches!(
                envelope.message,
                Message::AppendEntriesResponse(_) | Message::HeartbeatResponse(_)
            ),
            Event::Lease(envelope) => matches!(
                envelope.message,
                LeaseMessage::Receipt { .. } | LeaseMessage::Memory(MemoryMessage::Receipt { .. })
            ),
            _ => false,
        };
        self.submissions.is_empty()
            && self.snapshots.is_empty()
            && self.joins.is_empty()
            && self.done.len() + self.events.len() > 0
            && self
                .done
                .iter()
                .all(|done| matches!(done, Done::Persisted { .. }))
            && self.events.iter().all(is_response)
    }
}
