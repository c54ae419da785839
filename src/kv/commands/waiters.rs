//! The entries that add and remove waiters, and that undo their offers. See `state::waiters`.

use std::num::NonZeroU64;
use std::sync::Arc;

use super::collections::prelude::*;
use crate::base::limits::EXECUTION_MIN_BYTES;
use crate::kv::legacy::rules;
use crate::kv::ops::budget::{LOOKUP_BYTES, WorkLimit};
use crate::kv::state::offers::Offer;
use crate::kv::state::waiters::Row;
use crate::kv::{Blocking, OfferId, REDELIVER_AFTER_MS, Store, WAITER_BYTES, Waiter, WaiterId, decode_reply};

operations! {
    writes {
        // Only a leader proposes it. `evicted` are nodes, all of whose waiters count as cancelled.
        // The elements that it returns were in the state all along.
        220 => V4("an update of the blocked clients") #[derive(Default)] UpdateWaiters {
            evicted: Vec<u64>, cancelled: Vec<WaiterId>, withdrawn: Vec<WaiterId>, added: Vec<Waiter>
        } in Scope::Internal, ONLY_REMOVES | UNMETERED;
    }
    reads {}
}

/// The TTL of a key that would expire during an offer, or that an undone offer creates again. A lock library signals a
/// release through a list that expires soon, and a waiter whose node was paused must still find it.
pub(super) const RETURNED_MIN_TTL_MS: u64 = 2 * REDELIVER_AFTER_MS;

/// The earliest expiry of a key that a return creates, and that had this one. If no node has failed, no client needs
/// more time than the key had.
pub(super) fn min_returned_expiry(time_ms: u64, expiry: u64, has_failed: bool) -> u64 {
    match expiry > time_ms && !has_failed {
        true => 0,
        false => time_ms.saturating_add(RETURNED_MIN_TTL_MS),
    }
}

/// The work that one entry does for waiters: as much as a quick entry may do for itself, or about 10,000 pops. It is
/// part of feature level 4. The nodes serve the remaining waiters with ordinary writes.
pub(super) const SERVING_MAX_BYTES: u64 = 32 << 20;

/// The budget of the commands that one entry runs for waiters.
pub(in crate::kv) fn serving_budget(store: &Store) -> Budget {
    let mut budget = Budget::for_entry(false, WorkLimit::Slice(SERVING_MAX_BYTES, store.level()));
    // The entry has no allocation limit for this, and even a full node must have the memory.
    budget.shorten_deliveries(2 * EXECUTION_MIN_BYTES as u64);
    budget
}

/// What a node tells the leader about its blocked clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct WaiterChanges {
    /// They no longer want an element, so their offers are undone.
    pub(crate) cancelled: Vec<WaiterId>,
    /// They leave their queues, but keep an offer that was already made.
    pub(crate) withdrawn: Vec<WaiterId>,
    pub(crate) arrived: Vec<Arrival>,
    /// Encoded only if there are any, because the entries of feature level 4 lack this field.
    pub(crate) accepted: Vec<OfferId>,
}

/// A waiter that has no rank yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Arrival {
    pub(crate) waiter: Waiter,
    pub(crate) waited_ms: u64,
    /// How long the leader may keep it out of an idle log. `None` means until the next write.
    pub(crate) max_delay_ms: Option<u64>,
}

struct_field!(Arrival: waiter, waited_ms, max_delay_ms);

impl WaiterChanges {
    pub(crate) fn write_to(&self, out: &mut Vec<u8>) {
        self.cancelled.encode(out);
        self.withdrawn.encode(out);
        self.arrived.encode(out);
        if !self.accepted.is_empty() {
            self.accepted.encode(out);
        }
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Result<WaiterChanges, Malformed> {
        // A slice would keep the connection's buffer alive for the whole wait.
        let mut reader = Reader::bounded(Bytes::copy_from_slice(bytes));
        let changes = WaiterChanges {
            cancelled: reader.field()?,
            withdrawn: reader.field()?,
            arrived: reader.field()?,
            accepted: if reader.is_empty() {
                Vec::new()
            } else {
                reader.field()?
            },
        };
        reader.end().map(|()| changes)
    }

    /// The approximate size in memory.
    pub(crate) fn bytes(&self) -> usize {
        let arrived: usize = self.arrived.iter().map(|arrival| arrival.waiter.bytes()).sum();
        arrived + WAITER_BYTES * (self.cancelled.len() + self.withdrawn.len())
    }
}

impl Waiter {
    pub(crate) fn new(id: WaiterId, db: DbIndex, op: &dyn Blocking) -> Waiter {
        let mut command = Vec::new();
        op.encode(&mut command);
        Waiter {
            id,
            rank: 0,
            db,
            pool: op.consumes().map(|taken| taken.pool.name()).unwrap_or_default(),
            sources: op.sources().to_vec(),
            command: command.into(),
        }
    }

    /// Whether its command would find something in this state.
    pub(crate) fn is_ready(&self, store: &Store) -> bool {
        self.op()
            .is_some_and(|op| op.first_ready(store.db(self.db)).is_some())
    }

    /// Returns `None` unless the command is a write that blocks.
    pub(in crate::kv) fn op(&self) -> Option<Arc<dyn Blocking>> {
        let reader = &mut Reader::new(self.command.clone());
        let decode = (*super::WRITES.get(usize::from(reader.byte().ok()?))?)?;
        decode(reader).ok()?.blocking()
    }

    /// The key that its command moves to.
    pub(in crate::kv) fn destination(&self) -> Option<Bytes> {
        self.op()?.destination().cloned()
    }

    /// The work of adding or removing it, in lookups.
    pub(in crate::kv) fn lookups(&self) -> usize {
        1 + self.sources.len() + self.bytes() / LOOKUP_BYTES as usize
    }
}

impl Offer {
    fn source_expiry(&self) -> Option<u64> {
        self.expiry.as_ref().map(|(_, at)| *at)
    }

    pub(super) fn decoded_reply(&self) -> Reply {
        decode_reply(self.reply.clone()).unwrap_or_else(|_| Reply::null_array())
    }
}

impl Row {
    /// Completes the offer with this reply, which now goes to the client.
    pub(super) fn accept(&self, store: &mut Store, reply: &Reply, budget: &mut Budget) -> Result<(), Error> {
        let Some((offer, op)) = self.offer.as_ref().zip(self.waiter.op()) else {
            return Ok(());
        };
        budget.is_for_whole_pop = store.delivers_at_least_once();
        op.on_accepted(
            &mut store.db_mut(self.waiter.db),
            reply,
            offer.source_expiry(),
            budget,
        )
    }

    /// The most work of removing it and of undoing its offer, in lookups. An element takes at least two bytes.
    pub(super) fn lookups(&self) -> usize {
        self.waiter.lookups() + self.offer.as_ref().map_or(0, |offer| offer.reply.len())
    }

    pub(super) fn undo(
        &self,
        store: &mut Store,
        has_evictions: bool,
        budget: &mut Budget,
    ) -> Result<(), Error> {
        let (Some(offer), Some(op), false) = (&self.offer, self.waiter.op(), self.is_flushed()) else {
            return Ok(());
        };
        let has_failed = has_evictions || self.terms.is_none();
        let min_expiry = min_returned_expiry(store.time_ms, offer.source_expiry().unwrap_or(0), has_failed);
        let db = &mut store.db_mut(self.waiter.db);
        let lost_expiry = offer.expiry.as_ref().filter(|(key, _)| db.get(key).is_none());
        op.undo(db, offer.decoded_reply(), budget)?;
        if let Some((key, expiry)) = lost_expiry.filter(|(key, _)| db.get(key).is_some()) {
            db.set_expiry(key, NonZeroU64::new(min_expiry.max(*expiry)));
        }
        Ok(())
    }
}

impl Store {
    /// Removes the waiting moves, so that their nodes check their rights and register them again. Except at level 5,
    /// a move shows its element to other clients before its offer is accepted.
    pub(super) fn evict_waiting_moves(&mut self) {
        if rules::reserves_for_waiters(self.level()) {
            return;
        }
        let is_move = |op: Arc<dyn Blocking>| op.destination().is_some();
        let moves = self
            .waiters
            .queued()
            .filter(|waiter| waiter.op().is_some_and(is_move));
        for id in moves.map(|waiter| waiter.id).collect::<Vec<_>>() {
            self.waiters.remove(id);
            self.waiters.counts.evictions += 1;
        }
    }
}

impl UpdateWaiters {
    /// Returns the removed rows that had a reservation or an offer.
    fn remove(&self, store: &mut Store, budget: &mut Budget) -> Result<Vec<Arc<Row>>, Error> {
        let waiters = &mut store.waiters;
        waiters.counts.evictions += self.evicted.len() as u64;
        let withdrawn = self.withdrawn.iter().filter(|id| !waiters.has_offer(**id));
        let evicted = self.evicted.iter().flat_map(|node| waiters.of_node(*node));
        let ids: Vec<WaiterId> = withdrawn.chain(&self.cancelled).copied().chain(evicted).collect();
        let mut removed = Vec::new();
        for row in ids.into_iter().filter_map(|id| waiters.remove(id)) {
            budget.check_slice(row.lookups())?;
            removed.extend((!row.is_queued()).then_some(row));
        }
        Ok(removed)
    }

    pub(crate) fn undoes_offer(&self, store: &Store) -> bool {
        let waiters = &store.waiters;
        self.cancelled.iter().any(|id| waiters.has_offer(*id))
            || self
                .evicted
                .iter()
                .any(|node| waiters.offers_to(*node).next().is_some())
    }
}

/// Only an attempt, whose state is discarded, can run out of budget.
impl WriteOp for UpdateWaiters {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE.with_reach(u64::MAX)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let store = db.store_mut();
        let work = self.added.iter().map(Waiter::lookups).sum();
        budget.check_slice(work)?;
        let removed = self.remove(store, budget)?;
        let undone = store.undo_offers(&removed, !self.evicted.is_empty(), budget)?;
        for waiter in &self.added {
            store.waiters.counts.rejections += u64::from(store.waiters.is_full());
            let has_capacity = !store.waiters.is_full() && store.check_database(waiter.db).is_ok();
            if let Some(op) = waiter
                .op()
                .filter(|_| has_capacity && !store.waiters.contains(waiter.id))
            {
                op.on_arrival(&mut store.db_mut(waiter.db));
                store.waiters.put(waiter, None);
            }
        }
        if rules::serves_in_order(store.level()) {
            undone.serve_again(store, &self.added);
        } else if rules::reserves_for_waiters(store.level()) && !store.is_fenced() {
            // The waiter of an evicted node may only be paused, and then still needs the key.
            let is_cancelled = |row: &Row| !self.evicted.contains(&row.waiter.id.node);
            store.reserve_after(&self.added, &removed, is_cancelled);
        }
        Ok(Reply::Ok)
    }

    /// Undoing a move searches its destination, so the work of an offer is unknown.
    fn reach_in(&self, db: Db<'_>, _: bool) -> Option<u64> {
        let ids = self.cancelled.iter().chain(&self.withdrawn);
        let rows = ids.filter_map(|id| db.store().waiters.get(*id));
        (self.evicted.is_empty() && !self.undoes_offer(db.store()))
            .then(|| rows.map(|row| row.waiter.lookups() as u64).sum())
    }

    /// Whether it only removes waiters, or undoes an offer.
    fn finds_keys(&self, db: Db<'_>) -> bool {
        self.added.is_empty() || self.undoes_offer(db.store())
    }
}
