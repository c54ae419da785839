//! Tells the links whether this node serves them.

use super::Replica;
use crate::node::links::{Leadership, Links};
use crate::node::requests::unavailable;
use crate::wire::link::Standing;

impl<C> Replica<C> {
    /// Starts with these links. Call it after [`Replica::with_feeds`].
    pub(in crate::node) fn with_links(mut self, links: Links) -> Replica<C> {
        let applied = self.cx.store.applied();
        if links.journal().applied() != applied {
            links.journal().skip_to(applied);
            self.reads.feeds().broker().skip_to(applied);
        }
        self.cx.links = links;
        self
    }

    /// Closes all links if the leadership has changed, and ends the waits of those that have closed.
    #[inline]
    pub(super) fn follow_links(&mut self) {
        let cx = &self.cx;
        let standing = if cx.store.shard().is_some() || cx.options.slots.is_some() {
            Standing::InShard
        } else if !cx.raft.is_leader()
            || !cx.has_applied_in_term()
            // After a loss, the term's first entries precede the gap.
            || cx.store.applied() < cx.raft.term_start().0
            || cx.is_below_floor()
            || unavailable(cx, self.is_diverged()).is_some()
        {
            Standing::Follows
        } else {
            Standing::Leads
        };
        let leadership = Leadership {
            cluster_id: cx.store.cluster_id(),
            term: cx.raft.term().0,
            standing,
        };
        for serial in cx.links.follow(leadership, &cx.raft) {
            self.blocked.on_link_closed(serial);
        }
    }

    /// Closes all links, so that none gets the errors of a node that stops.
    pub(super) fn stop_links(&self) {
        self.cx.links.follow(Leadership::default(), &self.cx.raft);
    }
}
