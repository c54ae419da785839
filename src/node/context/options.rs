//! A replica's configuration.

use crate::raft::Addresses;

/// How a node treats its requests.
#[derive(Clone, Debug)]
pub struct Options {
    /// `cluster.name` of the configuration.
    pub cluster_name: String,
    /// The cluster's identity as the data folder has it; `None` before there was one.
    pub cluster_id: Option<[u8; 16]>,
    /// This data folder's random number.
    pub incarnation: u64,
    /// Where others reach this node, as far as its configuration says.
    pub addresses: Addresses,
    /// How long a request may take before it gets an error.
    pub request_timeout_ms: u64,
    /// How many requests may wait for their outcome.
    pub max_pending: usize,
    /// Bytes of keys and values beyond which writes that grow are refused; 0 is no bound.
    pub max_memory_bytes: u64,
    /// Free bytes on the disk below which writes are refused.
    pub min_free_space_bytes: u64,
    /// Whether the log is synced to the disk before anything is said of it.
    pub fsync: bool,
    /// How long RAFT SNAPSHOT may wait until it is written: a large state on a slow disk takes minutes.
    pub snapshot_timeout_ms: u64,
    /// Bytes of the log behind the last snapshot beyond which the next one is taken at the latest.
    pub snapshot_log_bytes: u64,
    /// After so many bytes of values, applying stops for this turn. See [`APPLY_WRITTEN_BYTES`].
    pub apply_written_bytes: u64,
}

/// Further settings of a node. Unlike [`Options`], this type can gain fields.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Settings {
    /// `cluster.max_feature_level`: while this node is a member, the leader does not raise the level above it.
    pub max_feature_level: Option<u32>,
}

/// What is applied in one turn as a rule: some milliseconds of work.
pub const APPLY_WRITTEN_BYTES: u64 = 8 << 20;
