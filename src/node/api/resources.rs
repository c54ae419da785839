//! How full a node is: what it uses, against its limits.

use serde::{Deserialize, Serialize};

use super::proxies::Proxies;

/// `None` stands for no limit, or for a value that is not known. Other releases may send fewer fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Resources {
    /// What counts against `limits.max_resident_memory`.
    pub memory_bytes: Option<u64>,
    pub memory_limit_bytes: Option<u64>,
    pub memory: Option<MemoryReport>,
    /// What counts against `maxmemory` or `limits.max_memory`.
    pub data_bytes: u64,
    pub data_limit_bytes: Option<u64>,
    /// By how much the state can grow until `limits.max_resident_memory` rejects writes.
    #[serde(skip)]
    pub headroom_bytes: Option<u64>,
    /// The latest measurement, by which the node decides whether it is low on space.
    pub disk_free_bytes: Option<u64>,
    pub disk_total_bytes: Option<u64>,
    /// `storage.min_free_space`.
    pub disk_reserve_bytes: u64,
    /// The applied entries that the newest snapshot does not cover.
    #[serde(skip)]
    pub log_bytes: u64,
    pub leases: u64,
    /// For how long each reason has delayed writes on this node.
    #[serde(skip)]
    pub write_delay_ms: Vec<(&'static str, u64)>,
    /// On a leader, the nodes that keep accepting the elements for their blocked clients late.
    #[serde(skip)]
    pub slow_to_accept: Vec<u64>,
    /// How the reads in lease mode were served since the start: `local`, or the reason for a fallback.
    pub lease_reads: Vec<(String, u64)>,

    // The replica knows the fields above. The process that runs it adds the rest.
    pub clients: Option<u64>,
    pub clients_limit: Option<u64>,
    /// A view of the cluster moves them to its own list.
    #[serde(skip_serializing_if = "Proxies::is_empty")]
    pub proxies: Proxies,
    pub open_files: Option<u64>,
    pub open_files_limit: Option<u64>,
    /// Since the process started.
    pub cpu_seconds: Option<f64>,
    /// The Unix time at which the first certificate of either port expires.
    pub certificate_expires_ms: Option<u64>,
    /// The recent past that the next two fields cover.
    pub window_ms: u64,
    /// Rounded up to a power of two; `None` without reads.
    pub read_p99_us: Option<u64>,
    /// The most frequent first.
    pub busiest: Vec<CommandCalls>,
}

/// What the memory is used for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct MemoryReport {
    pub state: String,
    /// The name and size of each account, of the overhead and of the gaps.
    pub parts: Vec<(String, u64)>,
    /// Why the leader has recently delayed writes.
    pub write_delay: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CommandCalls {
    /// A name from the command table, and never a client's text.
    pub command: String,
    pub calls: u64,
}
