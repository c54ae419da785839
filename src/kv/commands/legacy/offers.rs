//! Serves the waiters at feature level 4, and accepts their offers.
//!
//! The waiter with the lowest rank among all ready queues goes first, and takes from the first of its own keys that is
//! ready. A move can make further queues ready.

use std::collections::BTreeSet;

use crate::kv::commands::prelude::*;
use crate::kv::commands::waiters::serving_budget;
use crate::kv::keyspace::changes::Change;
use crate::kv::keyspace::key::Key;
use crate::kv::state::waiter::{Position, Queue};
use crate::kv::{Blocking, Store, UpdateWaiters, Waiter, WaiterId};

operations! {
    writes {
        221 => V4("the result of a blocked command") AcceptOffer { id: WaiterId }
            in Scope::Internal, RETURNS_VALUES | ONLY_REMOVES;
    }
    reads {}
}

impl Store {
    /// Ends an entry of level 4. `mutation` is that of the entry.
    pub(in crate::kv) fn serve_by_rank(&mut self, mutation: &Mutation) {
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

/// Accepts an offer of level 4. Replies with a null if the offer was undone in the meantime.
impl WriteOp for AcceptOffer {
    fn finds_keys(&self, db: Db<'_>) -> bool {
        db.store().waiters.has_offer(self.id)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let (store, mut reply) = (db.store_mut(), Reply::null_array());
        if store.waiters.offer_of(self.id).is_some() {
            return Ok(reply);
        }
        if let Some(row) = store.waiters.get(self.id).cloned()
            && let Some(offer) = row.offer.as_ref().filter(|_| row.waiter.op().is_some())
        {
            budget.spend(offer.reply.len())?;
            reply = offer.decoded_reply();
            row.accept(store, &reply, budget)?;
        }
        store.waiters.remove(self.id);
        Ok(reply)
    }
}
