//! Submits the syncs and pops of blocked clients like the requests of any other client, and
//! passes their registrations to the leader.

use super::Replica;
use crate::kv::{Mutation, SettleOffer, UpdateWaiters};
use crate::node::api::{Task, Tasks};
use crate::node::context::{Host, Local, PeerRequest, Service};
use crate::node::feeds::Freshness;
use crate::node::requests::unavailable;

impl<C> Replica<C> {
    /// The number of keys that clients wait for, and of those for which consumers of a group wait.
    pub(in crate::node) fn blocking_keys(&self) -> (usize, usize) {
        self.blocked.key_counts()
    }

    /// Whether the applied state records a pop, or an offer to a waiter. For tests only.
    pub fn has_unconfirmed_pops(&self) -> bool {
        self.cx.store.next_redelivery().is_some() || self.cx.store.waiters().offers_len() > 0
    }

    /// Ends the feeds, subscriptions and blocking commands of a node that is out of date.
    pub(super) fn end_stale_listeners(&mut self) {
        let stale = self.reads.end_stale_feeds(&mut self.cx, !self.blocked.is_idle());
        if let Some(reason) = stale.or((self.cx.service == Service::Ended).then_some(Freshness::NO_QUORUM)) {
            self.blocked.fail_stale(reason);
        }
    }

    /// Returns whether it submitted anything, which needs another iteration.
    pub(super) fn advance_blocked(&mut self, host: &mut impl Host<CallId = C>) -> bool {
        self.registrar.follow(&self.cx);
        if self.blocked.is_idle() && self.registrar.is_idle(&self.cx) {
            return false;
        }
        if let Some(error) = unavailable(&self.cx, self.is_diverged()) {
            self.blocked.fail_all(&error);
        }
        self.blocked.follow(self.cx.leader_in_term());
        self.blocked
            .advance(&self.cx.store, self.reads.feeds(), self.cx.now.ticks);
        self.blocked.time_out_acceptances(&self.cx);
        let mut has_submitted = self.submit_for_blocked(host);
        for (offer, note) in self.blocked.take_linked_acceptances() {
            self.registrar.accept_for_link(&self.cx, offer, note);
        }
        if !self.cx.is_below_floor()
            && let Some((changes, local)) = self.blocked.take_changes(self.cx.now.ticks)
        {
            match self.capacity_error() {
                Some(error) => local.reply(error),
                None => self.submit_to_leader(&PeerRequest::Waiters(changes), local, host),
            }
            has_submitted = true;
        }
        if let Some(mut log) = self.scripts.open_log(&mut self.cx) {
            let is_connected = |node| self.roster.is_connected(node);
            self.registrar.advance(&mut log, &self.space, is_connected);
        }
        has_submitted
    }

    /// Call it after each entry. Returns the blocked client of this node that gets the reply.
    #[inline]
    pub(super) fn blocked_caller(&mut self, mutation: Option<&Mutation>) -> Option<Local> {
        let mutation = mutation.filter(|_| self.blocked.follows_entries())?;
        if let Some(update) = mutation.as_op::<UpdateWaiters>() {
            self.blocked.on_added(&self.cx.store, &update.added);
        }
        let id = mutation.as_op::<SettleOffer>()?.id;
        self.blocked.on_taken(&self.cx.store, id)
    }

    /// Logs the waiters that arrived before the next write or transfer, unless that would restart a running script.
    #[inline]
    pub(super) fn log_waiters(&mut self) {
        self.registrar.follow(&self.cx);
        if self.registrar.has_deferred()
            && let Some(mut log) = self.scripts.open_log(&mut self.cx)
        {
            self.registrar.flush(&mut log, &self.space);
        }
    }

    /// Serves the blocked reads that the last entry has made ready.
    #[inline]
    pub(super) fn wake_readers(&mut self, host: &mut impl Host<CallId = C>) {
        if self.blocked.has_readers() {
            let reads = self.blocked.wake_readers(&self.cx.store, self.reads.feeds());
            self.submit_each(reads, host);
        }
    }

    /// Returns whether there was anything to submit.
    pub(super) fn submit_for_blocked(&mut self, host: &mut impl Host<CallId = C>) -> bool {
        let requests = self.blocked.take_tasks();
        let has_requests = !requests.is_empty();
        self.submit_each(requests, host);
        has_requests
    }

    /// One submission each, because they belong to different clients and need no order among them.
    fn submit_each(&mut self, requests: Vec<(u64, Task)>, host: &mut impl Host<CallId = C>) {
        for request in requests {
            let tasks = Tasks::new(vec![request], self.blocked.answers(), self.cx.now.at);
            self.submit_tasks(tasks, host);
        }
    }
}
