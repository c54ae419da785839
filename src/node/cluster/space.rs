//! Free disk space, and what the cluster does when it runs low.
//!
//! A node is low on space below `storage.min_free_space`; what remains is its reserve. While the leader and a quorum
//! have space, writes continue, and a follower that is low stops appending when it has used half of its reserve.
//! Otherwise the cluster is read-only: the leader admits only deletes and lease renewals, and all nodes write those to
//! their reserves. A follower may then catch up, but not into the last quarter.

use crate::kv::{Code, Command, Reply, Write};
use crate::node::context::host::Host;
use crate::node::membership::roster::list;
use crate::node::replica::Machine;
use crate::raft::{AppendPolicy, NodeId, Ticks};

/// The time between two measurements while space is low.
const MEASURE_INTERVAL_MS: u64 = 1000;

/// The time between two measurements on an idle node: another process may fill the disk.
const IDLE_INTERVAL_MS: u64 = 30_000;

/// What a node says whose data directory was removed.
const GONE: &str = "the data directory of this node was removed, so it no longer acknowledges writes; if the \
     other nodes form a majority, restart it and readmit it with RAFT ADD; otherwise it may hold the last copy \
     of the keys, which you can still read after READ stale";

/// What is known about free space.
#[derive(Debug)]
pub(in crate::node) struct Space {
    /// The latest measurement.
    pub(in crate::node) free_bytes: u64,
    /// The data directory was removed.
    pub(in crate::node) is_gone: bool,
    measured: Ticks,
    /// The most that was free since space became low; 0 while it is not.
    reserve_bytes: u64,
    /// On the leader of a read-only cluster, the voters that are low on space. Empty otherwise.
    blocking: Vec<NodeId>,
}

impl Space {
    /// Assumes that there is space: the host measures it before anything is written.
    pub(in crate::node) fn new(now: Ticks) -> Space {
        Space {
            free_bytes: u64::MAX,
            is_gone: false,
            measured: now,
            reserve_bytes: 0,
            blocking: Vec::new(),
        }
    }

    pub(in crate::node) fn has_used_half_of_reserve(&self) -> bool {
        self.free_bytes < self.reserve_bytes / 2
    }
}

impl<C> Machine<C> {
    /// Whether this node is low on space.
    pub(in crate::node) fn lacks_space(&self) -> bool {
        self.space.is_gone || self.space.free_bytes < self.options.min_free_space_bytes
    }

    /// Whether this node is low on space, or snapshots fail and its log is nearly full. The end of the log is a reserve
    /// too: after enough deletes a snapshot may succeed.
    pub(in crate::node) fn needs_space(&self) -> bool {
        self.lacks_space() || (self.compaction.failure().is_some() && self.raft.log_is_nearly_full())
    }

    /// Whether this node leads and rejects writes for lack of space.
    pub(in crate::node) fn is_read_only(&self) -> bool {
        !self.space.blocking.is_empty() && self.raft.is_leader()
    }

    /// The data directory was removed. The process keeps running, because it may hold the last copy of the state.
    pub fn on_folder_gone(&mut self) {
        if !std::mem::replace(&mut self.space.is_gone, true) {
            tracing::error!("{GONE}");
        }
    }

    /// Records a measurement of free space.
    pub fn on_free_space(&mut self, bytes: u64, host: &mut impl Host<CallId = C>) {
        let lacked_space = self.lacks_space();
        self.space.free_bytes = bytes;
        match (lacked_space, self.lacks_space()) {
            (false, false) => return,
            (false, true) => {
                tracing::warn!(
                    free_bytes = bytes,
                    "free disk space is below storage.min_free_space"
                );
                self.space.reserve_bytes = bytes;
                host.release_spares();
            }
            (true, true) => self.space.reserve_bytes = self.space.reserve_bytes.max(bytes),
            (true, false) => {
                tracing::info!(free_bytes = bytes, "free disk space is sufficient again");
                self.space.reserve_bytes = 0;
                // If a snapshot is still due, the next attempt shows whether it fits.
                if !self.snapshot_is_due() {
                    self.compaction.has_room_again();
                }
            }
        }
        self.health.review_now();
        self.watch_health(host);
    }

    /// When free space is measured next, unless a write measures it earlier.
    pub(in crate::node) fn space_deadline(&self) -> Ticks {
        let interval_ms = match self.lacks_space() {
            true => MEASURE_INTERVAL_MS,
            false => IDLE_INTERVAL_MS,
        };
        self.space.measured.after(interval_ms)
    }

    pub(in crate::node) fn watch_space(&mut self, host: &mut impl Host<CallId = C>) {
        if self.space_deadline() <= self.now.ticks {
            self.space.measured = self.now.ticks;
            host.measure_free_space();
        }
    }

    /// Decides whether the leader admits writes, and whether a follower appends.
    pub(in crate::node) fn review_space(&mut self) {
        self.space.blocking = self.blocking_voters();
        let policy = match self.leader_is_read_only() {
            _ if self.raft.is_leader() || !self.space.has_used_half_of_reserve() => AppendPolicy::All,
            false => AppendPolicy::Paused,
            true if self.space.free_bytes < self.space.reserve_bytes / 4 => AppendPolicy::NoBacklog,
            true => AppendPolicy::All,
        };
        self.raft.set_append_policy(policy);
        self.shortcut_backlogs();
    }

    fn leader_is_read_only(&self) -> bool {
        let report = self.raft.leader().and_then(|leader| self.peers.report(leader));
        report.is_some_and(|report| report.read_only)
    }

    fn blocking_voters(&self) -> Vec<NodeId> {
        let own = self.raft.id();
        let report = |id: NodeId| self.peers.report(id).copied().unwrap_or_default();
        let is_low = |id: NodeId| {
            if id == own {
                self.needs_space()
            } else {
                report(id).low_on_space
            }
        };
        let can_append =
            |id: NodeId| id == own || (self.raft.is_active(id) && !is_low(id) && !report(id).disk_stalled);
        if !self.raft.is_leader() || (!is_low(own) && self.raft.quorum_value(can_append) == Some(true)) {
            return Vec::new();
        }
        let membership = self.raft.membership();
        membership
            .voters
            .union(&membership.outgoing)
            .copied()
            .filter(|id| is_low(*id))
            .collect()
    }

    /// Whether the leader, or a member that it needs for a quorum, has used half of its reserve.
    fn is_reserve_depleted(&self) -> bool {
        let has_reserve = |id: NodeId| {
            let is_depleted = self
                .peers
                .report(id)
                .is_some_and(|report| report.reserve_depleted);
            id == self.raft.id() || (self.raft.is_active(id) && !is_depleted)
        };
        self.space.has_used_half_of_reserve() || self.raft.quorum_value(has_reserve) != Some(true)
    }

    /// The error for a write that there is no space for. A follower leaves that decision to the leader, and a leader
    /// that is transferring leadership leaves it to its successor.
    pub(in crate::node) fn no_room_for(&self, write: &Write) -> Option<Reply> {
        let is_read_only = self.is_read_only() && !self.raft.is_transferring();
        if !self.space.is_gone && !is_read_only {
            return None;
        }
        let mutation = write.mutation();
        let is_admitted = match mutation.base() {
            // What is left is kept for elections and for the deletes that end the shortage.
            _ if !self.space.is_gone && self.is_reserve_depleted() => {
                mutation.only_removes() && mutation.finds_keys(&self.store)
            }
            // The holder of a lock must be able to keep it.
            Some(Command::RenewLease { .. }) => true,
            _ if mutation.only_reads() => true,
            _ => !self.space.is_gone && mutation.only_removes(),
        };
        if is_admitted {
            return None;
        }
        if self.space.is_gone {
            return Some(Reply::error(Code::ReadOnly, GONE));
        }
        let text = format!(
            "free disk space on {} is less than storage.min_free_space, or snapshots fail there; nothing was \
             written; delete keys or add space",
            list(self.space.blocking.iter())
        );
        Some(Reply::error(Code::ReadOnly, text))
    }

    pub(in crate::node) fn space_problems(&self, problems: &mut Vec<String>) {
        if self.space.is_gone {
            problems.push(GONE.into());
        } else if self.lacks_space() {
            let remedy = match self.raft.append_policy() == AppendPolicy::Paused {
                true => "this node has stopped appending and is falling behind; add disk space",
                false => "add disk space, or delete keys until a snapshot of the rest fits in the free space",
            };
            problems.push(format!(
                "{} bytes are free on the disk, less than storage.min_free_space ({}): {remedy}",
                self.space.free_bytes, self.options.min_free_space_bytes
            ));
        }
        if self.is_read_only() || self.leader_is_read_only() {
            problems.push(
                "the cluster is read-only because too few voters have disk space: reads, deletes and lease renewals \
                 continue; delete keys or add space"
                    .into(),
            );
        }
    }
}
