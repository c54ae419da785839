//! Snapshots: when to take them, and how they are written, sent and received.

mod log_budget;
mod policy;
mod skip;
mod stream;

pub use policy::{Compaction, Conditions, Summary};
pub use skip::Skip;
pub(crate) use skip::seed_state;
pub(super) use stream::Unloaded;
pub use stream::{Filled, Incoming, Outgoing, SnapshotError, Stored, read_snapshot, write_snapshot};
