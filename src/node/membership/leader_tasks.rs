//! The entries that a leader proposes to record the cluster's id, its members and their incarnations.

use crate::kv::Bootstrap;
use crate::node::context::{Context, Founding, Host, OpenLog};
use crate::raft::{Change, Term, Ticks};

/// The pause after a failure to bind a member to its incarnation.
const BINDING_MS: u64 = 100;

/// The progress of those proposals.
#[derive(Debug, Default)]
pub(crate) struct LeaderTasks {
    /// The term in which this node made sure that the log records the cluster id and the membership.
    founded_in: Option<Term>,
    /// The term in which this node proposed a cluster id.
    named_in: Option<Term>,
    /// No member is bound to its incarnation before this time.
    binding_due: Ticks,
}

impl LeaderTasks {
    /// Call it on a leader that has committed an entry in its term. A requested change takes precedence over binding.
    pub(crate) fn advance(&mut self, cx: &mut Context, is_change_waiting: bool, host: &mut impl Host) {
        self.found_cluster(cx, host);
        if self.founded_in == Some(cx.raft.term()) && !is_change_waiting {
            self.bind_members(cx);
        }
    }

    /// A new cluster gets its identity and its membership as entries of the log.
    fn found_cluster(&mut self, cx: &mut Context, host: &mut impl Host) {
        let term = cx.raft.term();
        if self.founded_in == Some(term) {
            return;
        }
        let is_restored = matches!(cx.founding, Founding::Restored(_));
        if cx.store.cluster_id().is_none() && self.named_in != Some(term) {
            // The time of this entry becomes a restored cluster's first revision.
            if is_restored && !knows_clocks(cx) {
                return;
            }
            let cluster_id = cx.founding.new_id(term, host.mint_cluster_id());
            if OpenLog::interrupting(cx)
                .propose(Bootstrap { cluster_id })
                .is_err()
            {
                return;
            }
            self.named_in = Some(term);
        }
        // The skip to that revision would discard the entry.
        if !is_restored && cx.raft.record_membership().is_ok() {
            self.founded_in = Some(term);
        }
    }

    /// Records one member's incarnation, so that it cannot vote again after coming back with an empty disk.
    fn bind_members(&mut self, cx: &mut Context) {
        let busy = cx.raft.is_transferring() || cx.raft.is_changing();
        if busy || cx.now.ticks < self.binding_due {
            return;
        }
        if let Some((id, incarnation)) = cx.raft.unbound() {
            let bound = cx.raft.change_membership(Change::Bind(id, incarnation));
            tracing::debug!(member = %id, ?bound, "binding the member to its data directory");
            if bound.is_err() {
                self.binding_due = cx.now.ticks.after(BINDING_MS);
            }
        }
    }
}

/// Whether a majority has reported its wall clocks, from which the leader takes cluster time.
fn knows_clocks(cx: &Context) -> bool {
    let has_reported = |id| id == cx.raft.id() || cx.peers.report(id).is_some();
    cx.raft.quorum_value(has_reported) == Some(true)
}
