//! Runs the commands of waiters, and records their results as offers.
//!
//! From feature level 6 the order is that of Redis. Keys are served in the order in which they became ready, and the
//! waiters of a key by rank. Each runs its whole command again, so it may take from another of its keys, or fail on one
//! of the wrong type. The destination of a move joins the end of the ready keys.

use std::collections::{BTreeSet, VecDeque};

use super::waiters::serving_budget;
use crate::kv::keyspace::changes::Change;
use crate::kv::keyspace::key::Key;
use crate::kv::legacy::rules;
use crate::kv::state::offers::{Offer, Terms};
use crate::kv::state::waiter::Queue;
use crate::kv::{Blocking, Budget, DbIndex, Error, Reply, Statement, Store, User, Waiter, encode_reply};

impl Store {
    /// Serves the waiters of the keys that the current entry has changed.
    pub(in crate::kv) fn serve_changed(&mut self) {
        let ready = ReadyKeys::changed_in(self);
        if !ready.list.is_empty() {
            Round::run(self, ready, Some(self.applied));
        }
    }

    /// The same for an entry that has put these waiters into their queues, or has undone offers.
    pub(super) fn serve_queued(&mut self, mut waiters: Vec<&Waiter>) {
        if self.is_fenced() {
            return;
        }
        let mut ready = ReadyKeys::default();
        waiters.retain(|waiter| waiter.is_ready(self));
        waiters.sort_by_key(|waiter| waiter.rank);
        let own = waiters
            .iter()
            .flat_map(|waiter| waiter.keys())
            .map(|(db, key)| (db, Key::new(key)));
        own.chain(ReadyKeys::changed_in(self).list)
            .for_each(|(db, key)| ready.push(db, key));
        Round::run(self, ready, None);
    }

    /// Runs a waiter's command. Returns `None`, without a change, if it needs an entry of its own. `executed` counts
    /// the commands of the current entry.
    pub(in crate::kv) fn make_offer(
        &mut self,
        db: DbIndex,
        op: &dyn Blocking,
        budget: &mut Budget,
        executed: &mut u64,
    ) -> Option<Offer> {
        let source = op.first_ready(self.db(db))?;
        let only_key = (!rules::serves_in_order(self.level())).then_some(source);
        let Statement::Write(write) = op.attempt(only_key) else {
            return None;
        };
        let needs_receipt = || self.records_pop(source, write.is_any_pop());
        let is_full = self.waiters.is_full() || self.unconfirmed.is_full() && needs_receipt();
        let is_blocked = is_full || self.import().is_some() || budget.is_exceeded();
        if is_blocked || write.validation_error(self.size_limits()).is_some() {
            return None;
        }
        let expiry = self
            .db(db)
            .get(source)
            .and_then(|record| record.lifetime().expiry);
        // The receipt belongs to the entry that accepts the offer.
        let unconfirmed = std::mem::take(&mut self.unconfirmed);
        let reply = write.execute(&mut self.db_mut(db), budget, &User::ANONYMOUS);
        self.unconfirmed = unconfirmed;
        *executed += 1;
        (!budget.is_exceeded()).then(|| Offer {
            index: self.applied,
            position: *executed,
            reply: encode_reply(&reply),
            expiry: expiry.map(|at| (source.clone(), at.get())),
        })
    }

    /// An offer that asks the node to run the command as an ordinary write.
    pub(in crate::kv) fn empty_offer(&self, position: u64) -> Offer {
        Offer {
            index: self.applied,
            position,
            reply: encode_reply(&Reply::null_array()),
            expiry: None,
        }
    }
}

/// A queue of keys without duplicates.
#[derive(Default)]
struct ReadyKeys {
    list: VecDeque<(DbIndex, Key)>,
    members: BTreeSet<(DbIndex, Key)>,
}

impl ReadyKeys {
    fn changed_in(store: &Store) -> ReadyKeys {
        let (mut ready, mut db, mut replaced) = (ReadyKeys::default(), DbIndex::ZERO, BTreeSet::new());
        for change in store.changes() {
            match (change, change.key()) {
                (Change::Database(next), _) => db = *next,
                (_, Some(key)) => {
                    // A key that is deleted or overwritten ends the waits of its consumer groups.
                    let is_woken =
                        |queue: &Queue| matches!(change, Change::Collection(_)) || queue.is_of_group();
                    if store.waiters.queues(db, Some(key)).any(is_woken) {
                        ready.push(db, key.clone());
                    }
                }
                (_, None) => _ = replaced.insert(db),
            }
        }
        for queue in replaced.into_iter().flat_map(|db| store.waiters.queues(db, None)) {
            ready.push(queue.db, queue.key.clone());
        }
        ready
    }

    fn push(&mut self, db: DbIndex, key: Key) {
        if self.members.insert((db, key.clone())) {
            self.list.push_back((db, key));
        }
    }

    fn pop(&mut self) -> Option<(DbIndex, Key)> {
        self.list.pop_front().inspect(|key| _ = self.members.remove(key))
    }
}

/// The serving that ends one entry.
struct Round {
    ready: ReadyKeys,
    budget: Budget,
    executed: u64,
    /// `None` if the entry has brought waiters rather than elements.
    pushed_at: Option<u64>,
}

impl Round {
    /// Stops when the budget is used up. The nodes serve the remaining waiters with ordinary writes.
    fn run(store: &mut Store, ready: ReadyKeys, pushed_at: Option<u64>) {
        let mut round = Round {
            ready,
            budget: serving_budget(store),
            executed: 0,
            pushed_at,
        };
        while let Some((db, key)) = round.ready.pop() {
            if round.serve_key(store, db, &key).is_err() {
                break;
            }
        }
    }

    fn serve_key(&mut self, store: &mut Store, db: DbIndex, key: &Key) -> Result<(), Error> {
        let mut heads = BTreeSet::new();
        for queue in store.waiters.queues(db, Some(key)) {
            self.budget.lookups(1)?;
            heads.extend(store.waiters.head(queue).map(|head| (head, queue.clone())));
        }
        while let Some((position @ (_, id), queue)) = heads.pop_first()
            && let Some(row) = store.waiters.get(id).cloned()
        {
            self.budget.lookups(row.waiter.lookups())?;
            let Some(op) = row.waiter.op() else {
                continue;
            };
            // Any change of its stream makes a consumer try all its keys. A pop needs an element in this one.
            let is_ready = match queue.is_of_group() && self.pushed_at.is_some() {
                true => op.first_ready(store.db(db)).is_some(),
                false => op.available(store.db(db), key.as_slice(), 1) > 0,
            };
            let continues = match is_ready {
                true => self.serve_waiter(store, &row.waiter, &*op),
                // The command finds nothing, but creates its consumer in a group that was replaced.
                false => queue.is_of_group() && store.has_new_groups() && self.rejoin_group(store, db, &*op),
            };
            if continues {
                heads.extend(store.waiters.behind(&queue, position).map(|next| (next, queue)));
            }
        }
        Ok(())
    }

    /// Runs a group read that has no ready key. Returns whether it has.
    fn rejoin_group(&mut self, store: &mut Store, db: DbIndex, op: &dyn Blocking) -> bool {
        let may_run = store.import().is_none() && op.first_ready(store.db(db)).is_none();
        if may_run && let Statement::Write(read) = op.attempt(None) {
            read.execute(&mut store.db_mut(db), &mut self.budget, &User::ANONYMOUS);
        }
        may_run
    }

    /// Returns `false` if the command needs an entry of its own, which the next waiter must not overtake.
    fn serve_waiter(&mut self, store: &mut Store, waiter: &Waiter, op: &dyn Blocking) -> bool {
        let inherited = || store.db(waiter.db).last_offered_push(op);
        let terms = Terms {
            destination: op.destination().cloned(),
            pushed_at: self.pushed_at.or_else(inherited).unwrap_or(0),
            is_flushed: false,
        };
        let Some(offer) = store.make_offer(waiter.db, op, &mut self.budget, &mut self.executed) else {
            self.executed += 1;
            store
                .waiters
                .put_offered(waiter, store.empty_offer(self.executed), &terms);
            return false;
        };
        store.waiters.put_offered(waiter, offer, &terms);
        if let Some(key) = terms.destination.filter(|key| !waiter.sources.contains(key)) {
            self.ready.push(waiter.db, Key::new(&key));
        }
        true
    }
}
