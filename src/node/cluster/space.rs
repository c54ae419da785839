//! Free disk space, and what the cluster does when it runs low.
//!
//! A node is low on space below `storage.min_free_space`; what remains is its reserve. While the leader and a quorum
//! have space, writes continue, and a follower that is low stops appending when it has used half of its reserve.
//! Otherwise the cluster is read-only: the leader admits only deletes, moves and changes of expiry, and all nodes write
//! those to their reserves. A follower may then catch up, but not into the last quarter.

use std::path::PathBuf;

use crate::kv::{Code, Reply};
use crate::node::context::{Context, Host, list};
use crate::raft::{AppendPolicy, NodeId, Ticks};

/// The time between two measurements while space is low.
const MEASURE_INTERVAL_MS: u64 = 1000;

/// The time between two measurements on an idle node: another process may fill the disk.
const IDLE_INTERVAL_MS: u64 = 30_000;

/// How long lost files remain a problem after they are written again. Whatever deleted them is likely to return.
const LOSS_REPORTED_MS: u64 = 600_000;

/// The problem to report if the data directory was removed, and cannot be written again.
const GONE: &str = "the data directory of this node was removed and cannot be written again, so the node does not \
     acknowledge writes; fix the error in its log, and it continues; or, if the other nodes form a majority, \
     restart it and readmit it with RAFT ADD; otherwise it may hold the last copy of the keys: keep it running and \
     save them with raftline backup, or, if that finds no quorum, read them after READ stale";

/// Files that were deleted or truncated under the node.
#[derive(Debug)]
struct Loss {
    /// The first that was noticed.
    path: PathBuf,
    restored_at: Option<Ticks>,
}

impl Loss {
    fn problem(&self, now: Ticks) -> Option<String> {
        let state = match self.restored_at {
            None => "is writing its data again, and writes wait for that",
            Some(at) if now.since(at) < LOSS_REPORTED_MS => {
                "has written its data again, but the history may be shorter"
            }
            Some(_) => return None,
        };
        Some(format!(
            "files of this node were deleted or truncated while it ran, such as {}; it {state}: exclude the data \
             directory from whatever cleans up files",
            self.path.display()
        ))
    }
}

/// What is known about free space.
#[derive(Debug)]
pub(crate) struct Space {
    /// The latest measurement.
    free_bytes: u64,
    size_bytes: Option<u64>,
    /// The data directory was removed, and cannot be written again.
    is_gone: bool,
    loss: Option<Loss>,
    measured: Ticks,
    /// The most that was free since space became low; 0 while it is not.
    reserve_bytes: u64,
    /// On the leader of a read-only cluster, the voters that are low on space. Empty otherwise.
    blocking: Vec<NodeId>,
}

impl Space {
    /// Assumes that there is space: the host measures it before anything is written.
    pub(crate) fn new(now: Ticks) -> Space {
        Space {
            free_bytes: u64::MAX,
            size_bytes: None,
            is_gone: false,
            loss: None,
            measured: now,
            reserve_bytes: 0,
            blocking: Vec::new(),
        }
    }

    pub(crate) fn has_used_half_of_reserve(&self) -> bool {
        self.free_bytes < self.reserve_bytes / 2
    }

    pub(crate) fn free_bytes(&self) -> u64 {
        self.free_bytes
    }

    pub(crate) fn size_bytes(&self) -> Option<u64> {
        self.size_bytes
    }

    pub(crate) fn set_size_bytes(&mut self, bytes: u64) {
        self.size_bytes = Some(bytes);
    }

    /// Whether this node is low on space.
    pub(crate) fn is_low(&self, cx: &Context) -> bool {
        self.is_gone || self.free_bytes < cx.options.min_free_space_bytes
    }

    /// Whether this node leads and rejects writes for lack of space.
    pub(crate) fn is_read_only(&self, cx: &Context) -> bool {
        !self.blocking.is_empty() && cx.raft.is_leader()
    }

    /// Whether a log write is waiting for space, or can never complete.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.is_gone || self.free_bytes == 0
    }

    pub(crate) fn is_gone(&self) -> bool {
        self.is_gone
    }

    pub(crate) fn mark_gone(&mut self) {
        if !std::mem::replace(&mut self.is_gone, true) {
            tracing::error!("{GONE}");
        }
    }

    pub(crate) fn on_files_lost(&mut self, path: PathBuf, now: Ticks) {
        let restored_at = None;
        if let Some(problem) = self.loss.insert(Loss { path, restored_at }).problem(now) {
            tracing::error!("{problem}");
        }
    }

    pub(crate) fn on_files_restored(&mut self, now: Ticks) {
        tracing::warn!("the lost files are written again, and the data directory is complete");
        self.is_gone = false;
        if let Some(loss) = &mut self.loss {
            loss.restored_at = Some(now);
        }
    }

    /// Whether lost files have yet to be written again.
    pub(crate) fn lacks_files(&self) -> bool {
        self.loss.as_ref().is_some_and(|loss| loss.restored_at.is_none())
    }

    /// Records a measurement of free space.
    pub(crate) fn record(&mut self, cx: &Context, bytes: u64, host: &mut impl Host) {
        let lacked_space = self.is_low(cx);
        self.free_bytes = bytes;
        match (lacked_space, self.is_low(cx)) {
            (false, false) => {}
            (false, true) => {
                tracing::warn!(
                    free_bytes = bytes,
                    "free disk space is below storage.min_free_space"
                );
                self.reserve_bytes = bytes;
                host.release_spares();
            }
            (true, true) => self.reserve_bytes = self.reserve_bytes.max(bytes),
            (true, false) => {
                tracing::info!(free_bytes = bytes, "free disk space is sufficient again");
                self.reserve_bytes = 0;
            }
        }
    }

    /// When free space is measured next, unless a write measures it earlier.
    pub(crate) fn deadline(&self, cx: &Context) -> Ticks {
        let interval_ms = match self.is_low(cx) {
            true => MEASURE_INTERVAL_MS,
            false => IDLE_INTERVAL_MS,
        };
        self.measured.after(interval_ms)
    }

    pub(crate) fn measure_if_due(&mut self, cx: &Context, host: &mut impl Host) {
        if self.deadline(cx) <= cx.now.ticks {
            self.measured = cx.now.ticks;
            host.measure_free_space();
        }
    }

    /// Decides whether the leader admits writes, and whether a follower appends.
    pub(crate) fn review(&mut self, cx: &mut Context, needs_space: bool) {
        self.blocking = blocking_voters(cx, needs_space);
        let policy = match leader_is_read_only(cx) {
            _ if cx.raft.is_leader() || !self.has_used_half_of_reserve() => AppendPolicy::All,
            false => AppendPolicy::Paused,
            true if self.free_bytes < self.reserve_bytes / 4 => AppendPolicy::NoBacklog,
            true => AppendPolicy::All,
        };
        cx.raft.set_append_policy(policy);
    }

    /// Whether the leader, or a member that it needs for a quorum, has used half of its reserve.
    pub(crate) fn is_reserve_depleted(&self, cx: &Context) -> bool {
        let has_reserve = |id: NodeId| {
            let is_depleted = cx.peers.report(id).is_some_and(|report| report.reserve_depleted);
            id == cx.raft.id() || (cx.raft.is_active(id) && !is_depleted)
        };
        self.has_used_half_of_reserve() || !cx.raft.has_quorum(has_reserve)
    }

    /// The error for the writes that the leader of a read-only cluster rejects, and any node without a data directory.
    pub(crate) fn error(&self) -> Reply {
        if self.is_gone {
            return Reply::error(Code::ReadOnly, GONE);
        }
        let text = format!(
            "free disk space on {} is less than storage.min_free_space, or snapshots fail there; nothing was \
             written; delete keys or add space",
            list(self.blocking.iter())
        );
        Reply::error(Code::ReadOnly, text)
    }

    pub(crate) fn problems(&self, cx: &Context, problems: &mut Vec<String>) {
        if self.is_gone {
            // It counts as low on space, but the remedies for that would not help.
            return problems.push(GONE.into());
        }
        problems.extend(self.loss.as_ref().and_then(|loss| loss.problem(cx.now.ticks)));
        if self.is_low(cx) {
            let remedy = match cx.raft.append_policy() == AppendPolicy::Paused {
                true => "this node has stopped appending and is falling behind; add disk space",
                false => "add disk space, or delete keys until a snapshot of the rest fits in the free space",
            };
            let other = match self.free_bytes {
                0 => "; if the disk has free space, it has no free inodes (see df -i), or a quota is reached",
                _ => "",
            };
            problems.push(format!(
                "{} bytes are free on the disk, less than storage.min_free_space ({}): {remedy}{other}",
                self.free_bytes, cx.options.min_free_space_bytes
            ));
        }
        if self.is_read_only(cx) || leader_is_read_only(cx) {
            problems.push(
                "the cluster is read-only because too few voters have disk space: reads, deletes and moves \
                 continue, and lease renewals until half of the reserve is used; delete keys or add space"
                    .into(),
            );
        }
    }
}

fn leader_is_read_only(cx: &Context) -> bool {
    let report = cx.raft.leader().and_then(|leader| cx.peers.report(leader));
    report.is_some_and(|report| report.read_only)
}

fn blocking_voters(cx: &Context, needs_space: bool) -> Vec<NodeId> {
    let own = cx.raft.id();
    let report = |id: NodeId| cx.peers.report(id).copied().unwrap_or_default();
    let is_low = |id: NodeId| {
        if id == own {
            needs_space
        } else {
            report(id).low_on_space
        }
    };
    let can_append =
        |id: NodeId| id == own || (cx.raft.is_active(id) && !is_low(id) && !report(id).disk_stalled);
    if !cx.raft.is_leader() || (!is_low(own) && cx.raft.has_quorum(can_append)) {
        return Vec::new();
    }
    let membership = cx.raft.membership();
    membership
        .voters
        .union(&membership.outgoing)
        .copied()
        .filter(|id| is_low(*id))
        .collect()
}
