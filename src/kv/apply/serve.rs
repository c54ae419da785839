//! Serves the waiters at the end of an entry, before any later command can reach their elements.
//!
//! Feature level 6 does that in `commands::serving`, and level 5 only reserves the elements (`commands::reservations`).
//! The order of level 4 is here: the waiter with the lowest rank among all ready queues goes first, and takes from the
//! first of its own keys that is ready. A move can make further queues ready.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::kv::commands::waiters::serving_budget;
use crate::kv::keyspace::changes::Change;
use crate::kv::keyspace::key::Key;
use crate::kv::state::waiter::{Position, Queue};
use crate::kv::{
    Blocking, Budget, DbIndex, Error, FeatureLevel, Mutation, SettleOffer, Store, TakeReserved,
    UpdateWaiters, Waiter,
};

impl Store {
    /// Must end every entry that may have changed a key. `mutation` is that of the entry.
    #[inline]
    pub(in crate::kv) fn serve_waiters(&mut self, mutation: &Mutation) {
        if !self.waiters.is_empty() && !self.is_fenced() {
            self.serve_ready_waiters(mutation);
        }
    }

    #[inline(never)]
    fn serve_ready_waiters(&mut self, mutation: &Mutation) {
        if self.level() >= FeatureLevel::V6 {
            // These have served the waiters themselves.
            if !mutation.is::<UpdateWaiters>() && !mutation.is::<SettleOffer>() {
                self.serve_changed();
            }
            return;
        }
        if self.level() >= FeatureLevel::V5 {
            if !mutation.is::<TakeReserved>() {
                self.reserve_changed();
            }
            return;
        }
        let mut round = Round {
            budget: serving_budget(self),
            heads: BTreeSet::new(),
            executed: 0,
            noticed: 0,
            db: DbIndex::ZERO,
        };
        let added = mutation
            .as_op::<UpdateWaiters>()
            .map_or(&[][..], |update| &update.added);
        // An error only means that the budget is used up.
        let _ = round.run(self, added);
    }
}

/// The serving that ends one entry of level 4.
struct Round {
    budget: Budget,
    /// The queues that may be ready, each with its first waiter.
    heads: BTreeSet<(Position, Queue)>,
    /// The number of commands that have run.
    executed: u64,
    /// How many of the entry's changes were examined, and the database of the last one.
    noticed: usize,
    db: DbIndex,
}

impl Round {
    fn run(&mut self, store: &mut Store, added: &[Waiter]) -> Result<(), Error> {
        let keys = added.iter().filter(|waiter| waiter.is_ready(store));
        let keys = keys.flat_map(|waiter| waiter.sources.iter().map(|key| (waiter.db, Key::new(key))));
        for (db, key) in keys.collect::<BTreeSet<_>>() {
            self.notice(store, db, Some(&key))?;
        }
        self.notice_changes(store, &[])?;
        while let Some(((_, id), queue)) = self.heads.pop_first() {
            // A waiter with several keys may have been served from another queue.
            if let Some(row) = store.waiters.get(id).filter(|row| row.offer.is_none()).cloned() {
                self.budget.lookups(row.waiter.lookups())?;
                let is_ready =
                    |op: &dyn Blocking| op.available(store.db(queue.db), queue.key.as_slice(), 1) > 0;
                let Some(op) = row.waiter.op().filter(|op| is_ready(&**op)) else {
                    continue;
                };
                let offer = store.make_offer(queue.db, &*op, &mut self.budget, &mut self.executed);
                let is_served = offer.is_some();
                store
                    .waiters
                    .put(&row.waiter, Some(offer.unwrap_or_else(|| store.empty_offer(0))));
                if !is_served {
                    // The next waiter must not overtake this one.
                    continue;
                }
                self.notice_changes(store, op.sources())?;
            }
            self.heads
                .extend(store.waiters.head(&queue).map(|head| (head, queue)));
        }
        Ok(())
    }

    /// A key that is deleted or overwritten counts too, because that ends the waits of its consumer groups. The
    /// `sources` of a waiter that was just served have gained nothing.
    fn notice_changes(&mut self, store: &Store, sources: &[Bytes]) -> Result<(), Error> {
        let changes = store.changes().get(self.noticed..).unwrap_or_default();
        self.noticed += changes.len();
        let sources: BTreeSet<&[u8]> = sources.iter().map(|key| &**key).collect();
        let mut awaited = BTreeSet::new();
        for change in changes {
            if let Change::Database(db) = change {
                self.db = *db;
                continue;
            }
            let key = change.key();
            let is_source = key.is_some_and(|key| sources.contains(key.as_slice()));
            if !is_source && store.waiters.queues(self.db, key).next().is_some() {
                awaited.insert((self.db, key));
            }
        }
        awaited
            .into_iter()
            .try_for_each(|(db, key)| self.notice(store, db, key))
    }

    /// Adds the queues of a key, or of a whole database.
    fn notice(&mut self, store: &Store, db: DbIndex, key: Option<&Key>) -> Result<(), Error> {
        for queue in store.waiters.queues(db, key) {
            self.budget.lookups(1)?;
            self.heads
                .extend(store.waiters.head(queue).map(|head| (head, queue.clone())));
        }
        Ok(())
    }
}
