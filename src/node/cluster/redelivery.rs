//! The leader's part in redelivery: it returns the elements of pops whose receipts no node has settled in time.
//!
//! It first renews those of a proxy's clients, whose next link may still deliver them from the journal.

use super::outage::Outages;
use crate::kv::{ENTRY_RECEIPTS_MAX, ReturnOverdue, SettleReceipts};
use crate::node::context::{Context, OpenLog};
use crate::raft::{Term, Ticks};

/// How long the first overdue pop waits for others, and the minimum time between two entries. The pops that one crash
/// interrupts then return together, which keeps their order.
const BATCH_MS: u64 = 250;

#[derive(Debug, Default)]
pub(crate) struct Redelivery {
    /// The term in which this node last served as the leader.
    term: Option<Term>,
    /// When the next entry may be proposed.
    not_before: Ticks,
    /// Set during an outage, which does not count towards a grace period.
    paused_at: Option<Ticks>,
    /// The pops that are due up to this log time have had their grace period.
    graced_ms: u64,
}

impl Redelivery {
    #[inline]
    pub(crate) fn advance(&mut self, cx: &mut OpenLog, outages: &Outages) {
        if !cx.raft.has_committed_in_term() {
            return;
        }
        let Some(grace_ms) = outages.grace_ms() else {
            return self.on_outage(cx);
        };
        if !self.is_serving(cx) {
            self.resume(cx, grace_ms);
        }
        if self.deadline(cx).is_some_and(|at| at <= cx.now.ticks) {
            self.not_before = cx.now.ticks.after(BATCH_MS);
            let linked = cx.links.journal().renew_pops(&cx.store, cx.time_ms());
            let renew = |receipts: &[u64]| {
                let renewed = receipts.to_vec();
                cx.propose(SettleReceipts {
                    renewed,
                    ..SettleReceipts::default()
                })
                .is_ok()
            };
            // After a failure, the pops are still overdue at the next attempt.
            if linked.chunks(ENTRY_RECEIPTS_MAX).all(renew) {
                let _ = cx.propose(ReturnOverdue {});
            }
        }
    }

    pub(crate) fn on_outage(&mut self, cx: &Context) {
        self.paused_at.get_or_insert(cx.now.ticks);
    }

    fn is_serving(&self, cx: &Context) -> bool {
        self.term == Some(cx.raft.term()) && self.paused_at.is_none()
    }

    /// Starts a grace period after an outage, unless the oldest pop has had one from this leader.
    fn resume(&mut self, cx: &Context, grace_ms: u64) {
        let (term, now) = (cx.raft.term(), cx.now.ticks);
        let left_ms = self.not_before.since(self.paused_at.take().unwrap_or(now));
        let is_graced = self.term.replace(term) == Some(term)
            && cx
                .store
                .next_redelivery()
                .is_some_and(|due_ms| due_ms <= self.graced_ms);
        if is_graced {
            self.not_before = now.after(left_ms);
        } else {
            self.not_before = now.after(grace_ms);
            self.graced_ms = cx.time_ms().saturating_add(grace_ms);
        }
    }

    /// When the leader next proposes [`ReturnOverdue`].
    #[inline]
    pub(crate) fn deadline(&self, cx: &Context) -> Option<Ticks> {
        let due_ms = cx.store.next_redelivery()?.saturating_add(BATCH_MS);
        let at = cx.now.ticks.after(due_ms.saturating_sub(cx.time_ms()));
        let is_ready = cx.raft.has_committed_in_term() && self.is_serving(cx);
        is_ready.then_some(at.max(self.not_before))
    }
}
