//! Runs a replica on real sockets, files, threads and clocks.

mod clock;
mod driver;
mod handle;
mod io;
mod persist;
mod pressure;
mod snapshot_workers;
mod startup;

use std::fmt;
use std::time::Duration;

use crate::node::context;
use crate::node::replica::UnreadableEntry;
use crate::node::snapshot::SnapshotError;
use crate::raft::{self, Membership};
use crate::storage;
use crate::transport;
#[cfg(test)]
pub(crate) use handle::answer_loading;
pub use handle::{Node, Queue, stopping};
pub use persist::persist_batch;
pub use snapshot_workers::yield_to_requests;
pub use startup::{Loaded, open, run, run_with};

/// Everything a node is made of.
#[derive(Debug)]
pub struct Options {
    /// The requests' part.
    pub machine: context::Options,
    /// The core's part; its seed is replaced by a random one.
    pub raft: raft::Options,
    /// The disk's part.
    pub storage: storage::Options,
    /// The peers' part; identity is filled in from the data folder.
    pub transport: transport::Options,
    /// The first membership; what the log says later wins.
    pub membership: Membership,
    /// Called at least this often while the driver is well.
    pub pulse: Option<Pulse>,
}

/// A sign of life of the driver, for a watchdog.
pub struct Pulse {
    /// How often it is called at least.
    pub interval: Duration,
    /// What is called; must not wait.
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
    /// The data folder can't be used.
    #[error(transparent)]
    Open(#[from] storage::OpenError),
    /// The snapshot of the data folder gives no state.
    #[error("cannot load the snapshot in the data directory: {0}")]
    Snapshot(#[from] SnapshotError),
    /// A write to the disk failed.
    #[error("{0}; the node is stopping because the state of its disk is unknown")]
    Disk(String),
    /// RAFT REBUILD was asked for, or the data folder lacks what this node has acknowledged.
    #[error(
        "this node is marked for a rebuild, because of RAFT REBUILD or because its data directory lacks \
         acknowledged entries: restart it (systemd does so automatically) to resync from the other nodes"
    )]
    Rebuild,
    /// The log holds what this version can't read.
    #[error(transparent)]
    Unreadable(#[from] UnreadableEntry),
    /// The operating system refused something.
    #[error("{what}: {error}")]
    System {
        /// What was asked for.
        what: &'static str,
        /// What it said.
        error: std::io::Error,
    },
}
