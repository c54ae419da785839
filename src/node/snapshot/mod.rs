//! Snapshots: when to take them, and how they are written, sent and received.
//!
//! Each node takes its own snapshots. A background thread writes a view of the state in compressed chunks of about 128
//! KiB. The Raft core reads the log only from memory, and the log on disk is read only at startup.
//!
//! A follower that needs dropped entries receives a snapshot, and serves stale reads from its old state meanwhile.
//! After verifying the hash, it switches state, log and membership in one step. Its pending writes that the snapshot
//! covers get `UNKNOWNRESULT`. At 90% of its memory limit, it stops building the new state and only stores the chunks:
//! see `runtime::driver::reload`.
//!
//! A node that knows it has diverged never sends a snapshot, and delays taking one until its log is nearly full.

mod log_budget;
mod policy;
mod skip;
mod stream;
mod upload;

pub(crate) use policy::{Compaction, Conditions, Summary};
pub(crate) use skip::Skip;
pub(crate) use skip::{has_skipped, index_at, seed_state};
pub(super) use stream::Unloaded;
pub use stream::{Filled, Incoming, Outgoing, Stored, write_snapshot};
pub(crate) use stream::{SnapshotError, read_snapshot};
pub(super) use upload::Upload;
