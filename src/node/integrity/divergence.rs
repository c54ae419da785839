//! Runs the periodic comparison of state hashes, and records whether this node has diverged.

use super::hashes::{Hashes, Verdict};
use crate::kv::Code;
use crate::kv::Store;
use crate::node::context::{Context, Host};
use crate::node::feeds::Feeds;
use crate::raft::{Index, NodeId, Ticks};

const HASH_INTERVAL_MS: u64 = 1000;

/// Detects that this node's state differs from the other members'.
#[derive(Debug, Default)]
pub(crate) struct Divergence {
    hashes: Hashes,
    diverged_at: Option<Index>,
    next_hash_at: Ticks,
}

impl Divergence {
    pub(crate) fn starting_from(store: &Store) -> Divergence {
        let mut divergence = Divergence::default();
        if store.applied() > 0 {
            divergence.on_replaced(Index(store.applied()), store.hash());
        }
        divergence
    }

    /// The index at which the state was found to differ, if it still does.
    pub(crate) fn found_at(&self) -> Option<Index> {
        self.diverged_at
    }

    pub(super) fn hash_at(&self, index: Index) -> Option<u64> {
        self.hashes.at(index)
    }

    pub(crate) fn on_applied(&mut self, index: Index, hash: u64) {
        self.hashes.applied(index, hash);
    }

    pub(crate) fn on_replaced(&mut self, index: Index, hash: u64) {
        self.hashes.jumped_to(index, hash);
    }

    pub(crate) fn on_hash(&mut self, cx: &Context, feeds: &Feeds, from: NodeId, index: Index, hash: u64) {
        if self.hashes.is_next(from, cx.raft.leader(), index) {
            self.begin_comparison(cx, feeds, index);
        }
        self.hashes.reported(from, index, hash);
    }

    /// Concludes the previous comparison, because its missing hashes will not arrive any more.
    fn begin_comparison(&mut self, cx: &Context, feeds: &Feeds, index: Index) {
        self.evaluate(cx, feeds);
        self.hashes.compare_at(index);
    }

    /// Sends this node's hash when it is due, and evaluates the comparison when it is complete.
    pub(crate) fn advance(&mut self, cx: &Context, feeds: &Feeds, host: &mut impl Host) {
        if let Some((index, hash)) = self.hashes.take_own_hash(cx.raft.id()) {
            host.tell_state_hash(index, hash);
        }
        if self.hashes.is_complete(&cx.raft.membership().voters) {
            self.evaluate(cx, feeds);
        }
    }

    fn evaluate(&mut self, cx: &Context, feeds: &Feeds) {
        let (own, leader, voters) = (cx.raft.id(), cx.raft.leader(), &cx.raft.membership().voters);
        let (index, verdict) = self.hashes.verdict(own, leader, voters);
        if verdict == Verdict::Diverged && self.diverged_at.is_none() {
            tracing::error!(
                %index,
                "this node's state has diverged from the other nodes at this index, so it has stopped serving \
                 requests; keep a copy of its data directory and log for analysis, then run RAFT REBUILD on it. \
                 If only two nodes could be compared, the leader may be the faulty one: run RAFT VERIFY when \
                 the others are back",
            );
            self.diverged_at = Some(index);
            feeds.redirect(
                Code::ClusterDown,
                "this node's state has diverged from the other nodes",
            );
        } else if verdict == Verdict::Consistent && self.diverged_at.take().is_some() {
            tracing::warn!(%index, "this node's state matches the majority; serving requests again");
        }
    }

    /// On the leader, starts a comparison even if nothing has changed, because a node may have just restarted.
    pub(crate) fn start_if_due(&mut self, cx: &mut Context, feeds: &Feeds) {
        if self.next_hash_at > cx.now.ticks {
            return;
        }
        self.next_hash_at = cx.now.ticks.after(HASH_INTERVAL_MS);
        if self.diverged_at.is_some() {
            // A diverged leader steps down instead: a single remaining peer would trust the leader's hash. The transfer
            // fails only without other voters, and then there is no state to differ from.
            let _ = cx.raft.transfer(None);
        } else {
            self.begin_comparison(cx, feeds, Index(cx.store.applied()));
        }
    }
}
