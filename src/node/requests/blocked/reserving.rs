//! What the registrar needs only at feature level 5, where a write waits on the leader for the reservations of its
//! keys.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::kv::{DbIndex, OfferId, Target, Waiter, Write};
use crate::node::context::Context;
use crate::raft::Index;

#[derive(Debug, Default)]
pub(super) struct Reserving {
    /// The keys of the waiters that are logged but not applied, each with the latest such entry.
    unapplied: BTreeMap<DbIndex, BTreeMap<Bytes, Index>>,
    /// This node's accepted reservations that are first in their queues at the end of the log.
    pub(super) early: BTreeSet<OfferId>,
}

impl Reserving {
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.unapplied.is_empty() && self.early.is_empty()
    }

    pub(super) fn on_logged<'a>(&mut self, added: impl Iterator<Item = &'a Waiter>, index: Index) {
        for (db, key) in added.flat_map(Waiter::keys) {
            self.unapplied.entry(db).or_default().insert(key.clone(), index);
        }
    }

    pub(super) fn forget_applied(&mut self, cx: &Context) {
        self.unapplied.retain(|_, keys| {
            keys.retain(|_, index| index.0 > cx.store.applied());
            !keys.is_empty()
        });
    }

    pub(super) fn has_waiters_for(&self, cx: &Context, write: &Write) -> bool {
        let is_unapplied = |target: &Target<'_>| match target {
            Target::Key(db, key, _) => self.unapplied.get(db).is_some_and(|keys| keys.contains_key(*key)),
            Target::All => !self.unapplied.is_empty(),
        };
        write
            .targets()
            .any(|target| is_unapplied(&target) || cx.store.waiters().awaits(&target))
    }
}
