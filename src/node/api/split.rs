//! The requests of `raftline split` that a node serves by itself, without a leader.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::base::slot::SlotRange;
use crate::transport::ClusterId;

/// The numbers identify an upload, so that two runs of the tool cannot mix their chunks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SplitStep {
    /// The [`SplitInfo`], as JSON.
    Info,
    /// Starts an upload, in place of any other.
    Begin(u64),
    /// The next chunk of a backup.
    Chunk(u64, Bytes),
    /// Verifies the backup. Replies with the number of keys in this node's slots, their memory and their size.
    Verify(u64),
    /// Makes the verified copy this node's state. Replies once it is durable.
    Install(u64),
    Discard(u64),
}

impl SplitStep {
    /// How many steps of an upload may wait for their replies.
    pub(crate) const PENDING_MAX: usize = 8;
    /// The error for a step of any upload but the current one. `raftline split` matches on it.
    pub(crate) const REPLACED: &str = "this upload has ended, or another has replaced it; nothing was done";
}

/// What a node of the old shard or of a new one says about itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SplitInfo {
    pub(crate) cluster: String,
    /// `None` until the cluster accepts writes.
    pub(crate) cluster_id: Option<ClusterId>,
    /// Those of the state, or else the configured ones.
    pub(crate) slots: Option<SlotRange>,
    /// The client addresses, in the order of the node IDs.
    pub(crate) members: Vec<String>,
    pub(crate) level: u32,
    pub(crate) allowed_level: u32,
    /// `shard.await_split`.
    pub(crate) awaits_split: bool,
    /// Why it cannot take part in the founding of a new shard now.
    pub(crate) obstacle: Option<String>,
    /// The cluster whose split the state records: this one, or the one that it was copied from.
    pub(crate) source: Option<ClusterId>,
    /// The parts of that split, with the addresses of their receivers.
    pub(crate) parts: Vec<(SlotRange, String)>,
    pub(crate) is_complete: bool,
    /// What a copy may take. `None` is no limit.
    pub(crate) memory_bytes: Option<u64>,
    pub(crate) data_bytes: Option<u64>,
    pub(crate) disk_bytes: u64,
    /// The shards of its deployment, including its own.
    pub(crate) shards: Vec<KnownShard>,
    /// The shards that its seeds have led to while it was waiting, and why the last seed that failed did so.
    pub(crate) reached: Vec<ClusterId>,
    pub(crate) seed_error: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct KnownShard {
    pub(crate) id: ClusterId,
    pub(crate) slots: SlotRange,
    pub(crate) is_fenced: bool,
    pub(crate) members: Vec<String>,
}
