//! Sends this node's subscriptions to the leader, one page at a time. See `feeds::shared_topics`.

use bytes::Bytes;

use super::Replica;
use crate::kv::{Code, FeatureLevel, Reply, decode_reply};
use crate::node::context::{Host, Local, PeerRequest, TopicsUpdate};
use crate::node::feeds::Page;
use crate::raft::{NodeId, Term, Ticks};
use crate::transport::CallError;

/// The pause after a failed call.
const RETRY_MS: u64 = 100;

/// Limits the callers that wait while the topics change faster than the leader takes them.
const WAITING_MAX: usize = 16 << 10;

#[derive(Debug, Default)]
pub(super) struct TopicSharing {
    leader: Option<(Term, NodeId)>,
    pages: u64,
    call: Option<u64>,
    not_before: Ticks,
    /// The callers of `Task::ShareTopics`, and those that the call in flight satisfies. Each call ends by its deadline.
    pub(super) waiting: Vec<Local>,
    covered: Vec<Local>,
}

impl<C> Replica<C> {
    /// Call it in each iteration, and before a script is forwarded.
    #[inline]
    pub(super) fn share_topics(&mut self, host: &mut impl Host<CallId = C>) {
        if self.topics.leader != self.cx.leader_in_term() {
            (self.topics.leader, self.topics.call) = (self.cx.leader_in_term(), None);
            self.share_topics_again(0);
            self.review_topics();
        }
        let (cx, own, broker) = (&mut self.cx, &mut self.topics, self.reads.feeds().broker());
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
                self.share_topics_again(RETRY_MS);
            } else if !broker.has_unsent() || own.waiting.len() > WAITING_MAX {
                own.covered.append(&mut own.waiting);
            }
        }
        if self.topics.call.is_none() {
            release(&mut self.topics.waiting);
        }
    }

    /// Returns whether the call had a page.
    pub(super) fn on_topics_response(&mut self, call: u64, result: &Result<Bytes, CallError>) -> bool {
        let is_own = self.topics.call.take_if(|own| *own == call).is_some();
        if is_own && !matches!(result.as_ref().cloned().map(decode_reply), Ok(Ok(Reply::Ok))) {
            self.share_topics_again(RETRY_MS);
        } else if is_own {
            release(&mut self.topics.covered);
        }
        is_own
    }

    fn share_topics_again(&mut self, pause_ms: u64) {
        release(&mut self.topics.covered);
        self.topics.not_before = self.cx.now.ticks.after(pause_ms);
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
        let page = Page { is_first, rows };
        let taken = self
            .reads
            .feeds()
            .broker()
            .copies()
            .on_page(from, sender, number, page);
        self.review_topics();
        match taken {
            Some(()) => Reply::Ok,
            None => Reply::error(Code::TryAgain, "the leader has missed a page of subscriptions"),
        }
    }

    pub(super) fn review_topics(&self) {
        let (raft, peers) = (&self.cx.raft, &self.cx.peers);
        let is_silent =
            |id| (raft.is_leader() && raft.membership().contains(id)).then(|| peers.is_silent(id));
        let mut copies = self.reads.feeds().broker().copies();
        copies.review(is_silent);
        let mut running = raft
            .membership()
            .others(raft.id())
            .filter(|id| !peers.is_silent(*id));
        // Below level 9, a member may confirm a subscription before it has sent it.
        copies.is_complete = raft.is_leader()
            && self.cx.store.level() >= FeatureLevel::V9
            && running.all(|id| copies.has_all_of(id));
    }
}

#[inline]
fn release(callers: &mut Vec<Local>) {
    callers.drain(..).for_each(|caller| caller.reply(Reply::Ok));
}
