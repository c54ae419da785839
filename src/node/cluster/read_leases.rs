//! Records the hold time of read leases in the log, and decides whether this node promises to withhold its vote.
//!
//! Any member may become the leader and must then wait for the leases of its predecessors, whatever its own
//! configuration says. A leader therefore grants leases only with the hold time that the log has.

use crate::kv::Control;
use crate::node::context::{Context, Founding, OpenLog};

/// Call it regularly.
pub(crate) fn review_read_leases(cx: &mut Context) {
    // The leader's own lease needs promises only until the log has a hold time, or if its quorum is far away.
    let report = cx.raft.leader().and_then(|leader| cx.peers.report(leader));
    let is_needed = cx.read_lease_hold_ms() == 0 || report.is_some_and(|report| report.needs_promises);
    cx.raft.waive_promises(!is_needed);
    if !cx.raft.is_leader() {
        return;
    }
    let wanted_ms = cx.raft.configured_hold_ms();
    if cx.logged_hold_ms() == wanted_ms {
        if cx.store.read_lease_hold_ms() == wanted_ms {
            cx.raft.grant_leases(wanted_ms, cx.options.lease_distance_ms);
        }
    } else if may_change_hold(cx) {
        // The next review retries.
        let _ = OpenLog::interrupting(cx).propose_control(&Control::SetReadLease { hold_ms: wanted_ms });
    }
}

/// A commit in this term shows that the leases of earlier terms have ended, so the hold time may become shorter. A
/// restored cluster discards the entries before its first snapshot, and the state of a fenced shard is final.
fn may_change_hold(cx: &Context) -> bool {
    cx.has_applied_in_term() && !matches!(cx.founding, Founding::Restored(_)) && !cx.store.is_fenced()
}
