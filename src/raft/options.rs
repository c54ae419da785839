//! Timeouts and size limits of one server.

use super::progress::Window;
use super::types::NodeId;

/// The configuration of one server. [`Options::new`] provides defaults.
#[derive(Clone, Debug)]
pub struct Options {
    /// This server.
    pub id: NodeId,
    /// The minimum election timeout. Each timeout is drawn from `[1x, 2x)` of it (Raft 5.2).
    pub election_timeout_ms: u64,
    /// The time between heartbeats; well below the election timeout.
    pub heartbeat_interval_ms: u64,
    /// Maximum size of the entries in one AppendEntries. A single entry may exceed it.
    pub max_append_bytes: usize,
    /// Maximum size of the entries in one disk write. A single entry may exceed it.
    pub max_batch_bytes: usize,
    /// Flow control per follower.
    pub window: Window,
    /// Maximum size of uncommitted entries. A leader rejects proposals beyond it, which bounds memory without a quorum.
    pub max_uncommitted_bytes: usize,
    /// Maximum size of the committed entries in one [`Ready`](super::Ready). A single entry may exceed it.
    pub max_apply_bytes: usize,
    /// Seeds the timeouts and the IDs of elections, sessions and requests. It must differ on every start, so that IDs
    /// are not reused.
    pub seed: u64,
    /// Whether this server supports leases (Diss. 6.4.1) by withholding its vote for an election timeout after hearing
    /// from its leader, and after starting. It then never starts an election early.
    pub promises_lease: bool,
    /// How much faster one clock may run than another. Leases are shortened by this percentage.
    pub max_clock_drift_percent: u64,
    /// If a disk write takes this long, a leader steps down, and the server does not campaign until the write
    /// completes. A write gets another millisecond for each 8 KiB. 0 disables the check.
    pub disk_stall_timeout_ms: u64,
    /// Maximum size of the committed log, in memory or after the newest snapshot. Beyond it, leaders reject proposals
    /// and followers reject entries, so it must allow for slow snapshots. Uncommitted entries count only toward
    /// `max_uncommitted_bytes`: no snapshot can free them, and a log full of them could never commit.
    pub max_log_bytes: usize,
}

impl Options {
    /// Returns defaults suited to a local network. `seed` must differ between servers and between restarts.
    pub fn new(id: NodeId, seed: u64) -> Options {
        Options {
            id,
            election_timeout_ms: 500,
            heartbeat_interval_ms: 50,
            max_append_bytes: 256 << 10,
            max_batch_bytes: 1 << 20,
            window: Window {
                max_requests: 256,
                max_bytes: 8 << 20,
                gather_bytes: 64 << 10,
            },
            max_uncommitted_bytes: 64 << 20,
            max_apply_bytes: 256 << 10,
            seed,
            promises_lease: false,
            max_clock_drift_percent: 20,
            disk_stall_timeout_ms: 2000,
            max_log_bytes: 1 << 30,
        }
    }
}
