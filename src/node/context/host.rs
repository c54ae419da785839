//! The replica's interface to the disk and the peers. The simulator has its own implementation.

use bytes::Bytes;

use crate::kv::{Garbage, History, Store, View};
use crate::node::api::Stamp;
use crate::raft::{
    Batch, EntryId, Envelope, Index, InstallSnapshotResponse, LeaseEnvelope, NodeId, SnapshotHeader, Term,
    Ticks,
};
use crate::storage::Committed;
use crate::transport::{Members, Report};

/// Performs the effects of a [`Replica`](crate::node::Replica). No method blocks.
pub trait Host {
    /// Identifies a peer's call, for the response.
    type CallId;

    /// Sends a Raft message; it may be lost.
    fn send(&mut self, envelope: Envelope);

    /// Makes a batch durable, then notifies the replica. At most one is in flight.
    fn persist(&mut self, batch: Batch);

    /// Reads the chunk for an InstallSnapshot: see [`Outgoing`](crate::node::Outgoing).
    /// [`SnapshotEvent::Filled`] follows. May be lost.
    fn send_chunk(&mut self, envelope: Envelope);

    /// Stores the chunk of an InstallSnapshot: see [`Incoming`](crate::node::Incoming).
    /// [`SnapshotEvent::Stored`] follows, and [`SnapshotEvent::Received`] after the last one. May be lost.
    fn store_chunk(&mut self, envelope: Envelope);

    /// Writes a snapshot of this state: see [`write_snapshot`](crate::node::write_snapshot). [`SnapshotEvent::Written`]
    /// follows. One at a time. The feed history is saved with it, for the next start.
    fn take_snapshot(&mut self, header: SnapshotHeader, view: View, history: History);

    /// Registers a snapshot and compacts the log, in order with the batches. [`SnapshotEvent::Adopted`] follows.
    fn adopt_snapshot(&mut self, committed: Committed, drop_upto: EntryId);

    /// Records that the log in memory begins after this applied entry, so that the next start need not keep more.
    fn mark_applied(&mut self, last: EntryId);

    /// Removes the preallocated log segments.
    fn release_spares(&mut self);

    /// Measures free disk space, then notifies the replica.
    fn measure_free_space(&mut self);

    /// Runs a slow script in the background. The replica polls for the result.
    fn run_script(&mut self, job: Box<dyn FnOnce() + Send>);

    /// Like [`Host::run_script`], for a script that writes nothing and so should not delay those that do.
    fn run_read_only_script(&mut self, job: Box<dyn FnOnce() + Send>);

    /// Applies a slow entry in the background. The replica polls for the result, and applies the entry itself if the
    /// job is dropped.
    fn run_entry(&mut self, job: Box<dyn FnOnce() + Send>);

    /// Frees a replaced or flushed state in the background.
    fn discard(&mut self, garbage: Garbage);

    /// Sends a request to a node that is believed to lead in `term`. Returns `false` if it cannot be sent now.
    /// Otherwise exactly one result arrives under `sequence`, unless the replica calls `cancel`.
    #[must_use]
    fn call(&mut self, to: NodeId, term: Term, sequence: u64, request: Bytes, deadline: Ticks) -> bool;

    /// Abandons a call.
    fn cancel(&mut self, sequence: u64);

    /// Ends the connection that carries the calls to a peer, and discards what it has not delivered. Without that, a
    /// cancelled call can still arrive.
    fn abort_connection(&mut self, to: NodeId);

    /// The peer that made a call.
    fn caller_of(&self, call: &Self::CallId) -> NodeId;

    /// Responds to a peer's call.
    fn answer(&mut self, call: Self::CallId, reply: Bytes);

    /// Sends the state hash at an index to all peers.
    fn tell_state_hash(&mut self, index: Index, hash: u64);

    /// Sends this node's report to a peer. It may be lost.
    fn report(&mut self, to: NodeId, report: Report);

    /// Sends a message about a follower's read lease, or about commits in memory. It may be lost.
    fn send_lease(&mut self, envelope: LeaseEnvelope);

    /// Rejects peers whose highest feature level is below this one.
    fn require_level(&mut self, level: u32);

    /// Sets the latest membership of the log, which may be reverted later. The host keeps a connection to every server
    /// in its `addresses`, which may include departing members.
    fn adopt_members(&mut self, members: Members);

    /// Durably marks the data directory to be emptied and resynced on the next start, then notifies the replica.
    fn mark_rebuild(&mut self);

    /// Makes the next resync keep the log and the snapshots. [`Host::mark_rebuild`] follows.
    fn keep_contradicted(&mut self);

    /// Durably records that this node has recovered the entries that it lost, so that it may vote again.
    fn clear_recovering(&mut self);

    /// Durably sets or clears the flag of commits in memory, then notifies the replica. One at a time.
    fn write_flag(&mut self, is_set: bool);

    /// Records the cluster's id.
    fn adopt_cluster_id(&mut self, cluster_id: [u8; 16]);

    /// 128 random bits for the identity of a new cluster.
    fn mint_cluster_id(&mut self) -> [u8; 16];

    /// The current instant, for latency metrics and the time slices of scripts. Unset if the host does not measure.
    fn stamp(&self) -> Stamp;
}

/// The result of background work on a snapshot.
#[derive(Debug)]
pub enum SnapshotEvent {
    /// An InstallSnapshot has its chunk, and is to be sent.
    Filled(Envelope),
    /// A leader's chunk was stored, or was not the expected one.
    Stored {
        /// The leader.
        to: NodeId,
        /// The id of its request.
        request_id: u64,
        /// The response for the leader.
        response: InstallSnapshotResponse,
    },
    /// A leader's snapshot could not be stored, for this reason.
    NotStored(String),
    /// A leader's snapshot is complete.
    Received(Box<Received>),
    /// A snapshot that was being sent is missing or corrupt.
    Lost(EntryId),
    /// Writing this node's own snapshot has finished.
    Written {
        /// The snapshot's header.
        header: SnapshotHeader,
        /// The durable file, or an error message.
        result: Result<Committed, String>,
    },
    /// Storage has registered the snapshot that ends at this entry.
    Adopted(EntryId),
}

/// The clock readings for one event loop iteration.
#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    /// For timeouts: monotonic.
    pub ticks: Ticks,
    /// For entries: milliseconds since 1970-01-01 UTC, and may jump.
    pub wall_ms: u64,
    /// When the iteration began: see [`Host::stamp`].
    pub at: Stamp,
}

/// A complete and durable snapshot from the leader.
#[derive(Debug)]
pub struct Received {
    /// The snapshot's header.
    pub header: SnapshotHeader,
    /// Its file.
    pub committed: Committed,
    /// Its state.
    pub store: Store,
}
