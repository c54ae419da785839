//! The settings and the margin that protect a cluster's data, for `STATUS`, `raftline status`, metrics and the console.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::base::units::{duration, timestamp};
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
    /// Whether its `raft.commit_mode` is `memory`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub commits_in_memory: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_backup: Option<LastBackup>,
    /// One for each setting that differs between the members or has no effect. They are no problems, and leave the node
    /// ready.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// How many of those are about a difference. Only this node's metrics use it.
    #[serde(skip)]
    pub differing_settings: usize,
}

/// When `raftline backup` last completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastBackup {
    /// In Unix time.
    pub at_ms: u64,
    pub age_ms: u64,
}

impl LastBackup {
    /// The timer runs daily, with a delay of up to an hour. `alerts.yml` has the same figure.
    const OVERDUE_HOURS: u64 = 26;

    pub(crate) fn warning(self) -> Option<String> {
        let hours = LastBackup::OVERDUE_HOURS;
        (self.age_ms > hours * 3_600_000).then(|| {
            format!("no backup has completed for over {hours} hours: check the timer or job that takes them")
        })
    }
}

impl fmt::Display for LastBackup {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let unit_ms = if self.age_ms < 60_000 { 1000 } else { 60_000 };
        let age = duration(Duration::from_millis(self.age_ms / unit_ms * unit_ms));
        write!(out, "last backup: {age} ago, at {}", timestamp(self.at_ms))
    }
}

/// One line, without the last backup and the warnings.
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
        write!(out, "; {} reads", self.read_mode)?;
        match self.commits_in_memory {
            true => write!(out, "; commits in memory"),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_shows_its_age_and_is_overdue_once_a_daily_one_is_missed() {
        for (age_ms, age, is_overdue) in [
            (1999, "1s", false),
            (90_061_000, "1d1h1m", false),
            (97_200_000, "1d3h", true),
        ] {
            let backup = LastBackup { at_ms: 1000, age_ms };
            assert_eq!(
                backup.to_string(),
                format!("last backup: {age} ago, at 1970-01-01T00:00:01.000Z")
            );
            assert_eq!(backup.warning().is_some(), is_overdue);
        }
    }
}
