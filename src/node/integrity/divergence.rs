//! Runs the periodic comparison of state hashes, and records whether this node has diverged.

use super::hashes::{Hashes, Verdict};
use crate::kv::Code;
use crate::node::context::{Context, Host};
use crate::node::feeds::Feeds;
use crate::raft::{Index, NodeId, Ticks};

const HASH_INTERVAL_MS: u64 = 1000;

/// Detects that this node's state differs from the other members'.
#[derive(Debug, Default)]
pub struct Divergence {
    hashes: Hashes,
    diverged_at: Option<Index>,
    next_hash_at: Ticks,
}

impl Divergence {
    /// The index at which the state was found to differ, if it still does.
    pub fn found_at(&self) -> Option<Index> {
        self.diverged_at
    }

    pub(super) fn hash_at(&self, index: Index) -> Option<u64> {
        self.hashes.at(index)
    }

    pub fn on_applied(&mut self, index: Index, hash: u64) {
        self.hashes.applied(index, hash);
    }

    pub fn on_replaced(&mut self, index: Index, hash: u64) {
        self.hashes.jumped_to(index, hash);
    }

    /// Another node says what its state hashes to at an index.
    pub fn on_hash(&mut self, cx: &Context, feeds: &Feeds, from: NodeId, index: Index, hash: u64) {
        if self.hashes.is_next(from, cx.raft.leader(), index) {
            self.begin_comparison(cx, feeds, index);
        }
        self.hashes.told(from, index, hash);
    }

    /// Who has said nothing of the index before does not do so any more.
    fn begin_comparison(&mut self, cx: &Context, feeds: &Feeds, index: Index) {
        self.evaluate(cx, feeds);
        self.hashes.compare_at(index);
    }

    /// Tells the others what they want to know of the state here, and sees whether it is theirs.
    pub fn advance(&mut self, cx: &Context, feeds: &Feeds, host: &mut impl Host) {
        if let Some((index, hash)) = self.hashes.own_news(cx.raft.id()) {
            host.tell_state_hash(index, hash);
        }
        if self.hashes.is_complete(&cx.raft.membership().voters) {
            self.evaluate(cx, feeds);
        }
    }

    fn evaluate(&mut self, cx: &Context, feeds: &Feeds) {
        let (own, leader, voters) = (cx.raft.id(), cx.raft.leader(), &cx.raft.membership().voters);
        let (index, verdict) = self.hashes.verdict(own, leader, voters);
        if verdict == Verdict::Wrong && self.diverged_at.is_none() {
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
        } else if verdict == Verdict::Right && self.diverged_at.take().is_some() {
            tracing::warn!(%index, "this node's state matches the majority; serving requests again");
        }
    }

    /// Names an index at which all states are compared. Also where nothing has changed: a node that has just started
    /// has not been compared yet. One whose state is known to differ lets another one lead.
    pub fn start_if_due(&mut self, cx: &mut Context, feeds: &Feeds) {
        if self.next_hash_at > cx.now.ticks {
            return;
        }
        self.next_hash_at = cx.now.ticks.after(HASH_INTERVAL_MS);
        if self.diverged_at.is_some() {
            // And asks nobody: where only one other is left, that one would take the leader's word for it. Without any
            // other voter there is nobody to differ from either.
            let _ = cx.raft.transfer(None);
        } else {
            self.begin_comparison(cx, feeds, Index(cx.store.applied()));
        }
    }
}
