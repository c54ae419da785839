//! Serves the waiters at feature level 5: reserves elements for them, and runs the command of one that has accepted.
//!
//! A blocked command takes effect in one entry, [`TakeReserved`], on the keys as they are then. Nothing is ever undone,
//! so the replies of all commands follow from the order of the log, whatever becomes of a waiter or its node.

use std::collections::BTreeSet;
use std::num::NonZeroU64;

use crate::kv::commands::collections::prelude::*;
use crate::kv::commands::waiters::{RETURNED_MIN_TTL_MS, SERVING_MAX_BYTES, serving_budget};
use crate::kv::keyspace::{self, changes::Change};
use crate::kv::ops::budget::LOOKUP_BYTES;
use crate::kv::state::reservations::{Extension, Reservation};
use crate::kv::state::waiter::Queue;
use crate::kv::state::waiters::Row;
use crate::kv::{Blocking, OfferId, Statement, Store, Waiter};

operations! {
    writes {
        // Only a leader proposes it, once the waiter's node has accepted.
        222 => V5("a blocked command") TakeReserved { id: OfferId }
            in Scope::Internal, RETURNS_VALUES | ONLY_REMOVES | UNMETERED;
    }
    reads {}
}

/// The work of reserving in one entry. The nodes serve the remaining waiters with ordinary writes.
const LOOKUPS_MAX: usize = (SERVING_MAX_BYTES / LOOKUP_BYTES) as usize;

impl Db<'_> {
    /// The number of a key's elements that are reserved for commands like this one.
    pub(crate) fn reserved(self, op: &dyn Blocking, key: &[u8]) -> u64 {
        let reservations = self.store().waiters.reservations();
        let taken = (!reservations.is_empty()).then(|| op.consumes()).flatten();
        taken.map_or(0, |taken| {
            reservations.elements(&Queue::new(self.index(), key, &taken.pool.name()))
        })
    }

    /// The first of a command's keys that has an element for it which is not reserved.
    pub(crate) fn first_unreserved(self, op: &dyn Blocking) -> Option<&Bytes> {
        op.sources().iter().find(|key| self.has_unreserved(op, key))
    }

    fn has_unreserved(self, op: &dyn Blocking, key: &[u8]) -> bool {
        let reserved = self.reserved(op, key);
        op.available(self, key, reserved + 1) > reserved
    }
}

impl Store {
    /// Reserves the elements that the current entry has brought. A key that is deleted or overwritten counts too,
    /// because that ends the waits of its consumer groups.
    pub(in crate::kv) fn reserve_changed(&mut self) {
        let (waiters, mut db, mut keys) = (&self.waiters, DbIndex::ZERO, BTreeSet::new());
        for change in self.changes() {
            match change {
                Change::Database(next) => db = *next,
                _ if waiters.all_queues(db, change.key()).next().is_some() => {
                    _ = keys.insert((db, change.key()))
                }
                _ => {}
            }
        }
        let found = keys.into_iter().flat_map(|(db, key)| waiters.all_queues(db, key));
        self.reserve(found.take(LOOKUPS_MAX).cloned().collect());
    }

    /// The same after a waiter's command. Its sources have gained nothing, and a stream may have thousands of queues.
    fn reserve_moved(&mut self, waiter: &Waiter) {
        let op = waiter.op();
        let destination = op.as_ref().and_then(|op| op.destination());
        if let Some(key) = destination.map(|key| keyspace::key::Key::new(key)) {
            self.reserve(self.waiters.all_queues(waiter.db, Some(&key)).cloned().collect());
        }
    }

    /// Reserves elements for new waiters, and passes on those of the reservations that were removed.
    ///
    /// A key keeps its extended TTL unless `restores_expiry` holds for the removed row.
    pub(in crate::kv::commands) fn reserve_after(
        &mut self,
        added: &[Waiter],
        removed: &[std::sync::Arc<Row>],
        restores_expiry: impl Fn(&Row) -> bool,
    ) {
        let freed = removed.iter().filter_map(|row| row.reserved_queue());
        let ready = added.iter().filter(|waiter| waiter.is_ready(self));
        self.reserve(ready.flat_map(Waiter::queues).chain(freed).collect());
        self.end_extensions(removed, restores_expiry);
    }

    /// Turns all reservations into offers, in the entry that raises the level to 6. A later [`TakeReserved`] finds
    /// none.
    pub(in crate::kv) fn replace_reservations(&mut self) {
        let reserved = self.waiters.rows().filter(|row| row.reservation.is_some());
        let reserved: Vec<_> = reserved.cloned().collect();
        reserved
            .iter()
            .for_each(|row| self.waiters.put(&row.waiter, None));
        self.serve_queued(reserved.iter().map(|row| &row.waiter).collect());
        self.end_extensions(&reserved, |_| true);
    }

    /// Passes the extended TTL of each removed reservation to the next one of its queue, or else restores it.
    fn end_extensions(&mut self, removed: &[std::sync::Arc<Row>], restores_expiry: impl Fn(&Row) -> bool) {
        for row in removed {
            let extension = row.reservation.as_ref().and_then(|removed| removed.extension);
            if let Some((queue, extension)) = row.reserved_queue().zip(extension)
                && self.expiry_of(&queue) == Some(extension.to_ms)
                && !self.record_extension(&queue, extension)
                && restores_expiry(row)
            {
                self.db_mut(queue.db)
                    .set_expiry(queue.key.as_slice(), NonZeroU64::new(extension.from_ms));
            }
        }
    }

    /// The waiter with the lowest rank among these queues goes first, and gets the first of its own keys that is ready.
    fn reserve(&mut self, mut queues: BTreeSet<Queue>) {
        let head = |store: &Store, queue: Queue| Some((store.waiters.head(&queue)?, queue));
        let mut heads: BTreeSet<_> = queues
            .iter()
            .filter_map(|queue| head(self, queue.clone()))
            .collect();
        let mut lookups = 0;
        while lookups < LOOKUPS_MAX
            && let Some(((_, id), queue)) = heads.pop_first()
        {
            // A waiter with several keys may have been served from another queue.
            if let Some(row) = self.waiters.get(id).filter(|row| row.is_queued()).cloned() {
                lookups += row.waiter.lookups();
                let Some(reservation) = self.reservation_for(&row.waiter, &queue) else {
                    continue;
                };
                queues.insert(row.waiter.queue(&reservation.key));
                self.waiters.put_reserved(&row.waiter, &reservation);
            }
            heads.extend(head(self, queue));
        }
        queues.iter().for_each(|queue| self.extend_expiry(queue));
        self.db_mut(DbIndex::ZERO)
            .count_work((lookups + queues.len()) as u64 * LOOKUP_BYTES);
    }

    /// Returns `None` if this queue has nothing for the waiter.
    fn reservation_for(&self, waiter: &Waiter, queue: &Queue) -> Option<Reservation> {
        let (op, db) = (waiter.op()?, self.db(queue.db));
        db.has_unreserved(&*op, queue.key.as_slice()).then_some(())?;
        Some(Reservation {
            index: self.applied,
            key: db.first_unreserved(&*op)?.clone(),
            elements: u32::try_from(op.consumes()?.count).unwrap_or(u32::MAX).max(1),
            extension: None,
        })
    }

    /// Keeps a key with a reservation from expiring before the waiter, or its successor, can take the element.
    fn extend_expiry(&mut self, queue: &Queue) {
        let to_ms = self.time_ms.saturating_add(RETURNED_MIN_TTL_MS);
        let is_near = |at: &u64| *at < to_ms - RETURNED_MIN_TTL_MS / 2;
        if let Some(from_ms) = self.expiry_of(queue).filter(is_near)
            && self.record_extension(queue, Extension { from_ms, to_ms })
        {
            self.db_mut(queue.db)
                .set_expiry(queue.key.as_slice(), NonZeroU64::new(to_ms));
        }
    }

    /// Returns `false` if the queue has no reservation.
    fn record_extension(&mut self, queue: &Queue, extension: Extension) -> bool {
        let first = self.waiters.reservations().of(queue).next();
        let row = first.and_then(|id| self.waiters.get(id.waiter)).cloned();
        let Some((row, old)) = row.as_ref().and_then(|row| Some((row, row.reservation.clone()?))) else {
            return false;
        };
        // A key whose reservations overlap for long is extended repeatedly.
        let earlier = old.extension.filter(|earlier| earlier.to_ms == extension.from_ms);
        let from_ms = earlier.unwrap_or(extension).from_ms;
        let extension = Some(Extension { from_ms, ..extension });
        self.waiters
            .put_reserved(&row.waiter, &Reservation { extension, ..old });
        true
    }

    fn expiry_of(&self, queue: &Queue) -> Option<u64> {
        let record = self.db(queue.db).get(queue.key.as_slice())?;
        record.lifetime().expiry.map(NonZeroU64::get)
    }

    /// See [`TakeReserved`] for the reply.
    fn run_waiter(&mut self, waiter: &Waiter) -> Option<Reply> {
        let op = waiter.op()?;
        let Statement::Write(write) = op.attempt(Some(op.first_ready(self.db(waiter.db))?)) else {
            return None;
        };
        if self.is_fenced() || self.import().is_some() || write.validation_error(self.size_limits()).is_some()
        {
            return Some(Reply::Ok);
        }
        let budget = &mut serving_budget(self);
        let reply = write.execute(&mut self.db_mut(waiter.db), budget, &User::ANONYMOUS);
        Some(if budget.is_exceeded() { Reply::Ok } else { reply })
    }
}

/// Replies with the result of the waiter's command, or with a null if the reservation or its elements are gone. `OK`
/// asks the node to submit the command as an ordinary write, which passes the leader's admission.
impl WriteOp for TakeReserved {
    fn finds_keys(&self, _: Db<'_>) -> bool {
        true
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let store = db.store_mut();
        let is_open = store.waiters.reservation_of(self.id.waiter) == Some(self.id);
        let Some(row) = is_open.then(|| store.waiters.remove(self.id.waiter)).flatten() else {
            return Ok(Reply::null_array());
        };
        let reply = store.run_waiter(&row.waiter);
        store.reserve_moved(&row.waiter);
        store.reserve_after(&[], &[row], |_| true);
        Ok(reply.unwrap_or_else(Reply::null_array))
    }
}
