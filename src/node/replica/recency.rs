//! Keeps the [`Recency`](crate::node::memory::Recency) of keys up to date, and exchanges it with the other members.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Replica;
use crate::kv::{Reply, Used, decode_reply};
use crate::node::api::Task;
use crate::node::context::{Host, PeerRequest};
use crate::raft::NodeId;
use crate::transport::CallError;

/// The members whose tables this node has yet to copy.
pub(super) type Copies = BTreeMap<NodeId, Page>;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Page {
    /// With its first segment.
    Wanted(u8),
    /// With the number of the call.
    Requested(u64),
}

impl<C> Replica<C> {
    #[inline]
    pub(super) fn update_recency(&self) {
        let (cx, recency) = (&self.cx, self.reads.feeds().recency());
        if cx.store.has_cache() || recency.is_active() {
            recency.follow(&cx.store, cx.now.ticks, || cx.spare_bytes());
        }
    }

    /// Records the keys that a write or a blocking command uses. Reads and scripts record theirs when they run.
    #[inline(never)]
    pub(super) fn touch_keys(&self, task: &Task, no_touch: bool) {
        let (store, recency) = (&self.cx.store, self.reads.feeds().recency());
        if let Task::Write(write) | Task::Script(write, _) = task {
            write.visit_used_keys(store, no_touch, &mut |db, keys| recency.touch(store, db, keys));
        } else if let Task::Block { db, command, .. } = task {
            recency.touch(store, *db, command.sources().iter().map(Used::Key));
        }
    }

    /// Sends the recent uses to the other members. Nothing depends on their responses.
    pub(super) fn share_uses(&mut self, host: &mut impl Host<CallId = C>) {
        let (cx, recency) = (&mut self.cx, self.reads.feeds().recency());
        let Some(batch) = recency.take_batch(cx.now.ticks) else {
            return;
        };
        let request = PeerRequest::Uses(batch).encode();
        for id in Vec::from_iter(cx.raft.membership().others(cx.raft.id())) {
            cx.call(id, request.clone(), cx.request_deadline(), host);
        }
    }

    /// Requests pages once this node has caught up, because old entries would remove the records of recreated keys.
    #[inline]
    pub(super) fn copy_uses(&mut self, host: &mut impl Host<CallId = C>) {
        let (cx, recency) = (&mut self.cx, self.reads.feeds().recency());
        if !recency.is_active() || !cx.has_applied_in_term() || cx.store.applied() < cx.raft.commit_index().0
        {
            return;
        }
        for (id, page) in &mut self.copies {
            if let Page::Wanted(from) = *page
                && let Some(call) = cx.call(
                    *id,
                    PeerRequest::UsesFrom(from).encode(),
                    cx.request_deadline(),
                    host,
                )
            {
                *page = Page::Requested(call);
            }
        }
    }

    /// Returns whether the call was for a page. Any error ends the copy.
    pub(super) fn on_page(&mut self, call: u64, result: &Result<Bytes, CallError>) -> bool {
        let Some((&id, _)) = self
            .copies
            .iter()
            .find(|(_, page)| **page == Page::Requested(call))
        else {
            return false;
        };
        self.copies.remove(&id);
        if let Ok(Ok(Reply::Value(page))) = result.as_ref().cloned().map(decode_reply)
            && let Some(next) = self.reads.feeds().recency().on_page(&page)
        {
            self.copies.insert(id, Page::Wanted(next));
        }
        true
    }
}
