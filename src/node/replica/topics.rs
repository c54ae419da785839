//! Sends this node's subscriptions to the leader, one page at a time. See `feeds::shared_topics`.

use bytes::Bytes;

use super::Replica;
use crate::kv::{Code, Reply, decode_reply};
use crate::node::context::{Host, PeerRequest, TopicsUpdate};
use crate::node::feeds::Page;
use crate::raft::{NodeId, Term, Ticks};
use crate::transport::CallError;

/// The pause after a failed call.
const RETRY_MS: u64 = 100;

#[derive(Debug, Default)]
pub(super) struct TopicSharing {
    leader: Option<(Term, NodeId)>,
    pages: u64,
    call: Option<u64>,
    not_before: Ticks,
}

impl<C> Replica<C> {
    /// Call it in each iteration, and before a script is forwarded.
    #[inline]
    pub(super) fn share_topics(&mut self, host: &mut impl Host<CallId = C>) {
        let (cx, own, broker) = (&mut self.cx, &mut self.topics, self.reads.feeds().broker());
        if own.leader != cx.leader_in_term() {
            (own.leader, own.call, own.not_before) = (cx.leader_in_term(), None, Ticks(0));
            broker.share_again();
        }
        if let Some((_, leader)) = own.leader.filter(|_| !cx.raft.is_leader())
            && own.call.is_none()
            && own.not_before <= cx.now.ticks
            && let Some(page) = broker.next_page()
        {
            own.pages += 1;
            let update = TopicsUpdate {
                from: cx.raft.id(),
                sender: self.own_writes.sender(),
                number: own.pages,
                is_first: page.is_first,
                rows: page.rows,
            };
            own.call = cx.call(
                leader,
                PeerRequest::Topics(update).encode(),
                cx.request_deadline(),
                host,
            );
            if own.call.is_none() {
                self.share_topics_later();
            }
        }
    }

    /// Returns whether the call had a page.
    pub(super) fn on_topics_response(&mut self, call: u64, result: &Result<Bytes, CallError>) -> bool {
        let is_own = self.topics.call.take_if(|own| *own == call).is_some();
        if is_own && !matches!(result.as_ref().cloned().map(decode_reply), Ok(Ok(Reply::Ok))) {
            self.share_topics_later();
        }
        is_own
    }

    fn share_topics_later(&mut self) {
        self.topics.not_before = self.cx.now.ticks.after(RETRY_MS);
        self.reads.feeds().broker().share_again();
    }

    pub(super) fn on_topics(&self, update: TopicsUpdate) -> Reply {
        let TopicsUpdate {
            from,
            sender,
            number,
            is_first,
            rows,
        } = update;
        let mut copies = self.reads.feeds().broker().copies();
        match copies.on_page(from, sender, number, Page { is_first, rows }) {
            Some(()) => Reply::Ok,
            None => Reply::error(Code::TryAgain, "the leader has missed a page of subscriptions"),
        }
    }

    pub(super) fn review_topics(&self) {
        let (raft, peers) = (&self.cx.raft, &self.cx.peers);
        let is_silent =
            |id| (raft.is_leader() && raft.membership().contains(id)).then(|| peers.is_silent(id));
        self.reads.feeds().broker().copies().review(is_silent);
    }
}
