//! The leader logs the commands of the waiters that have accepted their reservations.
//!
//! The acceptances of different nodes arrive in any order, and each command takes the first element of its key. So an
//! acceptance waits here until the preceding reservation of its queue is taken or has ended.

use std::collections::{BTreeMap, BTreeSet};

use crate::kv::{Mutation, ReservationId, TakeReserved, WaiterId, Write};
use crate::node::cluster::Space;
use crate::node::context::Context;
use crate::node::requests::disk_error;
use crate::raft::{Index, NodeId};

/// Each collection has at most one item for each reservation.
#[derive(Debug, Default)]
pub(super) struct Takings {
    /// Not logged yet.
    accepted: BTreeSet<ReservationId>,
    /// The same for this node's reservations that are first in their queues at the end of the log.
    early: BTreeSet<ReservationId>,
    /// Not applied yet, with the indexes of their entries.
    logged: BTreeMap<ReservationId, Index>,
}

impl Takings {
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.accepted.is_empty() && self.early.is_empty() && self.logged.is_empty()
    }

    pub(super) fn accept(&mut self, cx: &Context, id: ReservationId) {
        if id.index <= cx.raft.log().last().index.0 && !self.logged.contains_key(&id) {
            self.accepted.insert(id);
        }
    }

    pub(super) fn accept_early(&mut self, id: ReservationId) {
        self.early.insert(id);
    }

    /// Whether this waiter's node has done its part.
    pub(super) fn is_accepted(&self, cx: &Context, waiter: WaiterId) -> bool {
        let id = cx.store.waiters().reservation_of(waiter);
        id.is_some_and(|id| self.accepted.contains(&id) || self.logged.contains_key(&id))
    }

    /// Drops the acceptances of the waiters that are about to be removed.
    pub(super) fn forget(&mut self, is_removed: impl Fn(WaiterId) -> bool) {
        self.accepted.retain(|id| !is_removed(id.waiter));
    }

    pub(super) fn advance(&mut self, cx: &mut Context, space: &Space) {
        self.logged.retain(|_, index| index.0 > cx.store.applied());
        for id in self.accepted.union(&self.early).copied().collect::<Vec<_>>() {
            let (waiters, is_applied) = (cx.store.waiters(), id.index <= cx.store.applied());
            let is_void = self.logged.contains_key(&id) || is_applied && !waiters.is_reserved(id);
            let is_taken = |before| self.logged.contains_key(&before);
            let is_next = is_applied && waiters.reservation_before(id.waiter).is_none_or(is_taken);
            if !is_void && (is_next || self.early.contains(&id)) {
                let Some(index) = propose(cx, space, TakeReserved { id }.into()) else {
                    return;
                };
                self.logged.insert(id, index);
                // A follower takes the reply from applying the entry, and must not wait for the next heartbeat.
                cx.raft.announce_commit(NodeId(id.waiter.node), index);
            } else if !is_void {
                continue;
            }
            self.accepted.remove(&id);
            self.early.remove(&id);
        }
    }
}

/// Appends one of the leader's own entries for the waiters. Returns `None` if the log does not take it now.
pub(super) fn propose(cx: &mut Context, space: &Space, mutation: Mutation) -> Option<Index> {
    let write = Write::new(mutation, None);
    let has_space = disk_error(cx, space, &write).is_none();
    let entry = has_space.then(|| cx.encode_write(&write, cx.time_ms(), None))?;
    cx.raft.propose(entry).ok().map(|id| id.index)
}
