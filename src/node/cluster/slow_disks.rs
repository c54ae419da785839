//! Tells a slow disk, which requests wait for, from a failure, which they do not.
//!
//! A node waits while it hears a leader, and its own disk or the leader's log is slow. A leader without a quorum steps
//! down, so a node that is cut off does not wait.
//!
//! A follower excuses its own disk for only one request timeout if the others commit without it. Its reads then fail,
//! which moves its clients to a node that works.

use super::Space;
use crate::base::limits::{DISK_WAIT_MAX_MS, SLOW_WRITE_MS};
use crate::node::context::Context;
use crate::raft::NodeId;

/// What this node reports: whether its disk is slow or, on a leader, whether every quorum includes a slow one.
pub(crate) fn has_slow_log(cx: &Context, space: &Space) -> bool {
    // A disk that is full, or has hung for longer than any request waits, needs an operator.
    let is_slow =
        (SLOW_WRITE_MS..DISK_WAIT_MAX_MS).contains(&cx.raft.disk_busy_ms()) && !space.is_exhausted();
    let is_alive = |id| id == cx.raft.id() || cx.raft.is_active(id);
    is_slow
        || cx.raft.is_leader()
            && !cx.raft.has_quorum(|id| is_alive(id) && !reports_slow_log(cx, id))
            && cx.raft.has_quorum(is_alive)
}

/// Decides whether this node's requests wait for disks.
pub(crate) fn review_disks(cx: &mut Context, space: &Space) {
    let is_left_behind = !cx.raft.is_leader() && cx.raft.disk_busy_ms() >= cx.options.request_timeout_ms;
    let is_delayed = |leader| has_slow_log(cx, space) && !is_left_behind || reports_slow_log(cx, leader);
    // A learner, or a follower with a stalled disk, starts no election, so it keeps a leader that is silent.
    let is_recent = |at| cx.now.ticks.since(at) < 2 * cx.raft.election_timeout_ms();
    cx.set_waits_for_disk(
        cx.raft.leader().is_some_and(is_delayed) && cx.raft.last_contact().is_some_and(is_recent),
    );
}

fn reports_slow_log(cx: &Context, id: NodeId) -> bool {
    cx.peers.report(id).is_some_and(|report| report.slow_log)
}
