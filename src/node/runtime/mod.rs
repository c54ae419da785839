//! Runs an engine on real sockets, files, threads and clocks.

mod census;
mod clock;
mod driver;
mod faults;
mod handle;
mod io;
mod joining;
mod memory;
mod peer_password;
mod persist;
mod replay;
mod shards;
mod snapshot_workers;
mod startup;
mod thread_share;
mod worker;

use std::fmt;
use std::time::Duration;

use crate::node::context;
use crate::node::replica::UnreadableEntry;
use crate::node::snapshot::SnapshotError;
use crate::raft::{self, Membership};
use crate::storage;
use crate::transport;
pub(crate) use census::CensusCall;
pub(crate) use faults::Faults;
pub(crate) use handle::is_stopping;
#[cfg(test)]
pub(crate) use handle::reply_loading;
pub(crate) use handle::stopping;
pub use handle::{Node, Queue};
pub use persist::persist_batch;
pub(crate) use shards::{announce_leader, link_shards};
pub use snapshot_workers::yield_to_requests;
pub use startup::Loaded;
pub(crate) use startup::run;

/// The options of all parts of a node.
#[derive(Debug)]
pub(crate) struct Options {
    /// For the replica.
    pub machine: context::Options,
    /// For the Raft core; the seed is replaced by a random one.
    pub raft: raft::Options,
    /// For storage.
    pub storage: storage::Options,
    /// For the transport; the identity is filled in from the data directory.
    pub transport: transport::Options,
    /// The initial membership, until the log has one.
    pub membership: Membership,
    /// Called periodically while the event loop runs.
    pub pulse: Option<Pulse>,
}

/// The event loop's heartbeat, for a watchdog.
pub(crate) struct Pulse {
    /// The maximum time between two calls.
    pub interval: Duration,
    /// The callback, which must not block.
    pub beat: Box<dyn FnMut() + Send>,
}

impl fmt::Debug for Pulse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pulse")
            .field("interval", &self.interval)
            .finish_non_exhaustive()
    }
}

/// Why a node ended.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Open(#[from] storage::OpenError),
    /// The snapshot in the data directory cannot be loaded.
    #[error("cannot load the snapshot in the data directory: {0}")]
    Snapshot(#[from] SnapshotError),
    /// A write to the disk failed.
    #[error("{0}; the node is stopping because the state of its disk is unknown")]
    Disk(String),
    /// RAFT REBUILD was requested, the data directory lacks what this node has acknowledged, or a leader has
    /// contradicted it.
    #[error(
        "this node is marked for a rebuild, because of RAFT REBUILD or because its log and the leader's disagree \
         on acknowledged entries: restart it (systemd does so automatically) to resync from the other nodes"
    )]
    Rebuild,
    /// The log holds an entry that this version cannot decode.
    #[error(transparent)]
    Unreadable(#[from] UnreadableEntry),
    /// A system call failed.
    #[error("{what}: {error}")]
    System {
        /// The attempted action.
        what: &'static str,
        /// The cause.
        error: std::io::Error,
    },
}
