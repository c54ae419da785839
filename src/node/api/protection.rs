//! The settings and the margin that protect a cluster's data, for `STATUS`, `raftline status`, metrics and the console.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::base::words::counted;

/// As one node knows them. Other releases may send fewer fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Protection {
    /// How many more voters can fail before the quorum is lost.
    pub failures_tolerated: u64,
    pub delivery: String,
    /// `maxmemory-policy` in the databases that evict; `None` if none does.
    pub eviction_policy: Option<String>,
    /// The databases to which that policy is confined. Without any, it applies to all.
    pub cache_databases: Vec<u16>,
    /// This node's `raft.read_mode`.
    pub read_mode: String,
    /// One for each setting that differs between the members. They are no problems, and leave the node ready.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// One line, without the warnings.
impl fmt::Display for Protection {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.failures_tolerated {
            0 => write!(out, "tolerates no failure")?,
            count => write!(out, "tolerates {}", counted(count, "failure"))?,
        }
        write!(out, "; delivery {}; ", self.delivery)?;
        let numbers = Vec::from_iter(self.cache_databases.iter().map(u16::to_string)).join(", ");
        match (&self.eviction_policy, self.cache_databases.len()) {
            (None, _) => write!(out, "evicts nothing")?,
            (Some(policy), 0) => write!(out, "evicts from every database ({policy})")?,
            (Some(policy), 1) => write!(out, "evicts from database {numbers} ({policy})")?,
            (Some(policy), _) => write!(out, "evicts from databases {numbers} ({policy})")?,
        }
        write!(out, "; {} reads", self.read_mode)
    }
}
