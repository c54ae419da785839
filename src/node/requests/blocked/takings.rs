//! The leader logs the entries that settle accepted offers.
//!
//! The acceptances of different nodes arrive in any order. One waits here until those of the earlier offers on its keys
//! are in the log, so a row of offers settles in one round trip. The nodes repeat their acceptances to a new leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::kv::{Note, OfferId, SettleOffer, Waiter, WaiterId, Write};
use crate::node::cluster::Space;
use crate::node::context::{Context, OpenLog};
use crate::node::requests::disk_error;
use crate::raft::{Index, NodeId};

/// Each collection has at most one item for each offer.
#[derive(Debug, Default)]
pub(super) struct Takings {
    /// Not logged yet.
    accepted: BTreeSet<OfferId>,
    /// For those of them that links have accepted.
    notes: BTreeMap<OfferId, Arc<Note>>,
    /// Not applied yet, with the indexes of their entries and their waiters.
    logged: BTreeMap<OfferId, (Index, Option<Waiter>)>,
}

impl Takings {
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.accepted.is_empty() && self.logged.is_empty()
    }

    pub(super) fn accept(&mut self, cx: &Context, id: OfferId) {
        if id.index <= cx.raft.log().last().index.0 && !self.logged.contains_key(&id) {
            self.accepted.insert(id);
        }
    }

    pub(super) fn accept_with_note(&mut self, cx: &Context, id: OfferId, note: Arc<Note>) {
        self.accept(cx, id);
        if self.accepted.contains(&id) {
            self.notes.insert(id, note);
        }
    }

    /// Whether this waiter's node has done its part.
    pub(super) fn is_accepted(&self, cx: &Context, waiter: WaiterId) -> bool {
        let id = cx.store.waiters().offer_of(waiter);
        id.is_some_and(|id| self.accepted.contains(&id) || self.logged.contains_key(&id))
    }

    /// Drops the acceptances of the waiters that are about to be removed.
    pub(super) fn forget(&mut self, is_removed: impl Fn(WaiterId) -> bool) {
        self.accepted.retain(|id| !is_removed(id.waiter));
        self.notes.retain(|id, _| !is_removed(id.waiter));
    }

    pub(super) fn advance(&mut self, cx: &mut OpenLog, space: &Space) {
        self.logged.retain(|_, (index, waiter)| {
            let is_applied = index.0 <= cx.store.applied();
            if is_applied
                && waiter
                    .as_ref()
                    .is_some_and(|waiter| waiter.leaves_elements(&cx.store))
            {
                // Any node may hold a command behind this offer.
                cx.raft.hasten_commit(*index);
            }
            !is_applied
        });
        for id in self.accepted.clone() {
            let (waiters, is_applied) = (cx.store.waiters(), id.index <= cx.store.applied());
            let note = self.notes.get(&id).cloned();
            let is_unlinked = note
                .as_ref()
                .is_some_and(|note| !cx.links.admits(&cx.raft, note.link));
            let is_void = is_unlinked || self.logged.contains_key(&id) || is_applied && !waiters.is_open(id);
            let is_taken = |before| self.logged.contains_key(&before);
            let is_next = is_applied && waiters.offers_before(id.waiter).all(is_taken);
            if !is_void && is_next {
                let (mutation, waiter) = (SettleOffer { id }.into(), waiters.waiter(id.waiter).cloned());
                let Some(index) = propose(cx, space, &Write::new(mutation, None).with_note(note)) else {
                    return;
                };
                self.logged.insert(id, (index, waiter));
                // A follower takes the reply from applying the entry, and must not wait for the next heartbeat.
                cx.raft.announce_commit(NodeId(id.waiter.node), index);
            } else if !is_void {
                continue;
            }
            self.accepted.remove(&id);
            self.notes.remove(&id);
        }
    }
}

/// Appends one of the leader's own entries for the waiters. Returns `None` if the log does not take it now.
pub(super) fn propose(cx: &mut OpenLog, space: &Space, write: &Write) -> Option<Index> {
    let (has_space, time_ms) = (disk_error(cx, space, write).is_none(), cx.time_ms());
    let entry = has_space.then(|| cx.encode_write(write, time_ms, None))?;
    cx.propose_encoded(entry).ok().map(|id| id.index)
}
