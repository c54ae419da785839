//! The effects of an iteration that the replica does not request itself.

use bytes::Bytes;

use crate::node::context::Host;
use crate::node::membership::JoinAction;
use crate::raft::{Entry, EntryId, NodeId};
use crate::storage::Committed;
use crate::transport::CallId;

/// What an [`Engine`](super::Engine) needs beyond a [`Host`]. No method blocks.
pub trait EngineHost: Host<CallId = CallId> {
    /// Whether the connection that this node has dialed to the peer is open.
    fn is_connected(&self, peer: NodeId) -> bool;

    /// The memory of the compiled scripts, which belong to the process.
    fn code_bytes(&self) -> usize;

    /// Records that this entry is committed, for readers of the history.
    fn mark_committed(&mut self, last: EntryId);

    /// Tells the disk that a leader's snapshot is durable, so that the files that it covers may be removed early.
    fn on_received(&mut self, snapshot: Committed);

    /// Replaces a log that has lost files: with the snapshot that ends at `base`, and the entries after it.
    fn rewrite_log(&mut self, base: EntryId, entries: Vec<Entry>);

    /// Limits the size of the history, if the node is a cache.
    fn bound_history(&mut self, max_bytes: Option<u64>);

    /// Passes another member's request about this node's clients to the client layer, which responds.
    fn census(&mut self, call: CallId, request: Bytes);

    /// Starts an action of `cluster.auto_join`. A [`JoinInput`](super::JoinInput) follows.
    fn join(&mut self, action: JoinAction);
}
