//! The blocked clients of all nodes, in one order, and what they have been offered.
//!
//! The entry that brings an element offers it to the first waiter, and the waiter's node accepts in a later entry. Only
//! that entry's reply reaches the client, so a waiter whose node has failed takes nothing.
//!
//! The command runs in the first entry, and is undone if the node does not accept its [`Offer`]. From feature level 6,
//! offers settle in order (`commands::offers`). Level 5 makes a [`Reservation`] instead, and runs the command in the
//! second entry.

use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use xxhash_rust::xxh3::xxh3_64;

use crate::kv::codec::Field;
use crate::kv::codec::fields::Reader;
use crate::kv::keyspace::key::Key;
use crate::kv::state::offers::{Offer, OfferId, OfferOrder, Terms};
use crate::kv::state::reservations::{Reservation, Reservations};
use crate::kv::state::unconfirmed::POPS_MAX_BYTES;
use crate::kv::state::waiter::{Position, Queue, Waiter, WaiterId};
use crate::kv::{DbIndex, Malformed, Store};

/// A row of the table. Its fields are slices of its encoding, which snapshots store and the state hash covers.
#[derive(Debug)]
pub(in crate::kv) struct Row {
    pub(in crate::kv) waiter: Waiter,
    pub(in crate::kv) offer: Option<Offer>,
    /// `None` for an offer of level 4.
    pub(in crate::kv) terms: Option<Terms>,
    pub(in crate::kv) reservation: Option<Reservation>,
    destination: Option<Bytes>,
    encoded: Bytes,
}

impl Row {
    /// Whether it has not been offered anything.
    pub(in crate::kv) fn is_queued(&self) -> bool {
        self.offered_at().is_none()
    }

    pub(in crate::kv) fn reserved_queue(&self) -> Option<Queue> {
        Some(self.waiter.queue(&self.reservation.as_ref()?.key))
    }

    fn reservation_id(&self) -> Option<OfferId> {
        Some(OfferId {
            index: self.reservation.as_ref()?.index,
            position: self.waiter.rank,
            waiter: self.waiter.id,
        })
    }

    /// `None` unless it has an offer of level 6.
    pub(in crate::kv) fn offer_id(&self) -> Option<OfferId> {
        let offer = self.terms.as_ref().and(self.offer.as_ref())?;
        Some(OfferId {
            index: offer.index,
            position: offer.position,
            waiter: self.waiter.id,
        })
    }

    pub(in crate::kv) fn is_flushed(&self) -> bool {
        self.terms.as_ref().is_some_and(|terms| terms.is_flushed)
    }

    /// Its items in [`OfferOrder`].
    pub(in crate::kv) fn ordered(&self) -> impl Iterator<Item = (Queue, OfferId)> {
        let offer = self
            .offer_id()
            .zip(self.terms.as_ref())
            .filter(|_| !self.is_flushed());
        offer.into_iter().flat_map(move |(id, terms)| {
            let keys = self.waiter.sources.iter().chain(&terms.destination);
            keys.map(move |key| (self.waiter.queue(key), id))
        })
    }

    /// Its items in `Waiters::other_keys`.
    fn other_keys(&self) -> impl Iterator<Item = (DbIndex, Key, WaiterId)> {
        let sources = self.waiter.sources.iter().take_while(|_| !self.is_queued());
        let keys = sources.chain(&self.destination);
        keys.map(|key| (self.waiter.db, Key::new(key), self.waiter.id))
    }

    /// Its item in [`Reservations`].
    fn reserved(&self) -> Option<(Queue, OfferId, u32)> {
        let elements = self.reservation.as_ref()?.elements;
        Some((self.reserved_queue()?, self.reservation_id()?, elements))
    }

    /// The index of the entry that made its offer or its reservation.
    fn offered_at(&self) -> Option<u64> {
        let reserved_at = self.reservation.as_ref().map(|reservation| reservation.index);
        reserved_at.or(self.offer.as_ref().map(|offer| offer.index))
    }

    fn bytes(&self) -> u64 {
        (self.waiter.bytes() + self.offer.as_ref().map_or(0, |offer| offer.reply.len())) as u64
    }
}

#[derive(Clone, Default)]
pub(crate) struct Waiters {
    rows: OrdMap<WaiterId, Arc<Row>>,
    /// The rows without an offer or a reservation, once for each of their keys.
    queues: OrdSet<(Queue, Position)>,
    /// The other rows, by node and then by age.
    offers: OrdSet<(u64, u64, WaiterId)>,
    /// The keys that a row can change, unless `queues` has them.
    other_keys: OrdSet<(DbIndex, Key, WaiterId)>,
    order: OfferOrder,
    reservations: Reservations,
    bytes: u64,
    sum: u64,
    pub(in crate::kv) counts: WaiterCounts,
}

/// Lets a node notice changes. It counts from the creation of the store, and is not replicated.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WaiterCounts {
    pub(crate) offers: u64,
    /// The changes that the nodes of the affected waiters have not asked for.
    pub(crate) evictions: u64,
    /// The waiters that found the table full.
    pub(crate) rejections: u64,
}

impl Store {
    #[inline]
    pub(crate) fn waiters(&self) -> &Waiters {
        &self.waiters
    }
}

impl Waiters {
    pub(in crate::kv) fn bytes(&self) -> u64 {
        self.bytes
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub(crate) fn counts(&self) -> WaiterCounts {
        self.counts
    }

    pub(crate) fn contains(&self, id: WaiterId) -> bool {
        self.rows.contains_key(&id)
    }

    pub(crate) fn has_offer(&self, id: WaiterId) -> bool {
        self.get(id).is_some_and(|row| !row.is_queued())
    }

    #[inline]
    pub(crate) fn reservations(&self) -> &Reservations {
        &self.reservations
    }

    pub(crate) fn reservation_of(&self, id: WaiterId) -> Option<OfferId> {
        self.get(id)?.reservation_id()
    }

    #[inline]
    pub(in crate::kv) fn order(&self) -> &OfferOrder {
        &self.order
    }

    /// The waiter's reservation or offer. An offer of level 4 has no ID.
    pub(crate) fn offer_of(&self, id: WaiterId) -> Option<OfferId> {
        let row = self.get(id)?;
        row.offer_id().or_else(|| row.reservation_id())
    }

    pub(crate) fn is_open(&self, id: OfferId) -> bool {
        self.offer_of(id.waiter) == Some(id)
    }

    pub(crate) fn waiter(&self, id: WaiterId) -> Option<&Waiter> {
        self.get(id).map(|row| &row.waiter)
    }

    /// The offers or the reservation that directly precede this waiter's, and must settle first.
    pub(crate) fn offers_before(&self, id: WaiterId) -> impl Iterator<Item = OfferId> {
        self.get(id).into_iter().flat_map(move |row| {
            let reservation = row
                .reserved()
                .and_then(|(queue, id, _)| self.reservations.before(queue, id));
            let offers = row
                .ordered()
                .filter_map(move |(queue, id)| self.order.before(queue, id));
            offers.chain(reservation)
        })
    }

    /// The terms of the latest open offer of a queue.
    pub(in crate::kv) fn last_terms(&self, queue: Queue) -> Option<&Terms> {
        self.get(self.order.last(queue)?.waiter)?.terms.as_ref()
    }

    /// Keeps the offered elements of one database, or of all, from returning. Their waiters can still accept them.
    pub(in crate::kv) fn flush(&mut self, db: Option<DbIndex>) {
        while let Some(row) = self.order.any_in(db).and_then(|id| self.get(id.waiter)).cloned()
            && let Some((offer, mut terms)) = row.offer.clone().zip(row.terms.clone())
        {
            terms.is_flushed = true;
            self.put_offered(&row.waiter, offer, &terms);
        }
    }

    pub(in crate::kv) fn rows(&self) -> impl Iterator<Item = &Arc<Row>> {
        self.rows.values()
    }

    /// Whether serving a waiter, or undoing its offer, can change this key.
    pub(in crate::kv) fn involves(&self, db: DbIndex, key: &[u8]) -> bool {
        if self.is_empty() {
            return false;
        }
        let first = (db, Key::new(key), WaiterId::default());
        let other = self.other_keys.get_next(&first);
        other.is_some_and(|other| other.0 == db && other.1 == first.1)
            || self.queues(db, Some(&first.1)).next().is_some()
    }

    pub(crate) fn offers_len(&self) -> usize {
        self.offers.len()
    }

    /// The lowest ID from this one on.
    pub(crate) fn first_from(&self, id: WaiterId) -> Option<WaiterId> {
        self.rows.get_next(&id).map(|(id, _)| *id)
    }

    /// A node's waiters, with or without an offer.
    pub(crate) fn of_node(&self, node: u64) -> impl Iterator<Item = WaiterId> {
        let ids = self.rows.range(WaiterId::first_of(node)..).map(|(id, _)| *id);
        ids.take_while(move |id| id.node == node)
    }

    /// The offers to a node's waiters with the indexes of their entries, oldest first.
    pub(crate) fn offers_to(&self, node: u64) -> impl DoubleEndedIterator<Item = (u64, WaiterId)> {
        let offers = self
            .offers
            .range((node, 0, WaiterId::default())..(node, u64::MAX, WaiterId::default()));
        offers.map(|(_, index, id)| (*index, *id))
    }

    pub(in crate::kv) fn get(&self, id: WaiterId) -> Option<&Arc<Row>> {
        self.rows.get(&id)
    }

    /// The waiters without an offer.
    pub(in crate::kv) fn queued(&self) -> impl Iterator<Item = &Waiter> {
        self.rows
            .values()
            .filter(|row| row.is_queued())
            .map(|row| &row.waiter)
    }

    /// The table has the same capacity as that of the unconfirmed pops. The last row may exceed it.
    pub(in crate::kv) fn is_full(&self) -> bool {
        self.bytes >= POPS_MAX_BYTES
    }

    /// The first waiter of a queue.
    pub(in crate::kv) fn head(&self, queue: &Queue) -> Option<Position> {
        let (found, position) = self.queues.get_next(&(queue.clone(), Position::default()))?;
        (found == queue).then_some(*position)
    }

    /// The waiter that follows this position in a queue.
    pub(in crate::kv) fn behind(&self, queue: &Queue, position: Position) -> Option<Position> {
        let mut later = self.queues.range((queue.clone(), position)..);
        let (found, next) = later.find(|(found, next)| found != queue || *next != position)?;
        (found == queue).then_some(*next)
    }

    /// The queues of one key, or of a whole database.
    pub(in crate::kv) fn queues<'a>(
        &'a self,
        db: DbIndex,
        key: Option<&'a Key>,
    ) -> impl Iterator<Item = &'a Queue> {
        let first_from = move |from: Key, pool: &[u8]| {
            let start = Queue {
                db,
                key: from,
                pool: Key::new(pool),
            };
            let (queue, _) = self.queues.get_next(&(start, Position::default()))?;
            (queue.db == db && key.is_none_or(|key| queue.key == *key)).then_some(queue)
        };
        let first = first_from(key.cloned().unwrap_or_else(|| Key::new(b"")), b"");
        std::iter::successors(first, move |last| {
            first_from(last.key.clone(), &[last.pool.as_slice(), &[0]].concat())
        })
    }

    /// The same, and those that have a reservation. A queue may appear twice.
    pub(in crate::kv) fn all_queues<'a>(
        &'a self,
        db: DbIndex,
        key: Option<&'a Key>,
    ) -> impl Iterator<Item = &'a Queue> {
        self.queues(db, key)
            .chain(self.reservations.queues(db, key.cloned()))
    }

    /// Adds or replaces a row. It copies the fields, which may be slices of a large buffer.
    pub(in crate::kv) fn put(&mut self, waiter: &Waiter, offer: Option<Offer>) {
        let mut encoded = Vec::new();
        waiter.encode(&mut encoded);
        offer.encode(&mut encoded);
        self.put_valid(encoded);
    }

    /// The same for a row with an offer of level 6.
    pub(in crate::kv) fn put_offered(&mut self, waiter: &Waiter, offer: Offer, terms: &Terms) {
        let mut encoded = Vec::new();
        waiter.encode(&mut encoded);
        Some(offer).encode(&mut encoded);
        terms.encode(&mut encoded);
        self.put_valid(encoded);
    }

    /// The same for a row with a reservation.
    pub(in crate::kv) fn put_reserved(&mut self, waiter: &Waiter, reservation: &Reservation) {
        let mut encoded = Vec::new();
        waiter.encode(&mut encoded);
        None::<Offer>.encode(&mut encoded);
        reservation.encode(&mut encoded);
        self.put_valid(encoded);
    }

    fn put_valid(&mut self, encoded: Vec<u8>) {
        let result = self.put_encoded(encoded.into_boxed_slice().into());
        debug_assert!(result.is_ok(), "a row can be decoded");
    }

    /// The same for a row from [`Waiters::encoded`].
    pub(in crate::kv) fn put_encoded(&mut self, encoded: Bytes) -> Result<(), Malformed> {
        let mut reader = Reader::new(encoded.clone());
        let (waiter, offer): (Waiter, Option<Offer>) = reader.field()?;
        let has_terms = offer.is_some() && !reader.is_empty();
        let terms: Option<Terms> = has_terms.then(|| reader.field()).transpose()?;
        let has_more = offer.is_none() && !reader.is_empty();
        let reservation: Option<Reservation> = has_more.then(|| reader.field()).transpose()?;
        if reservation
            .as_ref()
            .is_some_and(|reservation| reservation.elements == 0)
        {
            return Err(reader.malformed("a reservation has no elements"));
        }
        reader.end()?;
        let row = Row {
            destination: waiter.destination(),
            waiter,
            offer,
            terms,
            reservation,
            encoded,
        };
        let id = row.waiter.id;
        self.remove(id);
        match row.offered_at() {
            Some(index) => _ = self.offers.insert((id.node, index, id)),
            None => self.queues.extend(row.waiter.positions()),
        }
        if let Some((queue, id, elements)) = row.reserved() {
            self.reservations.insert(queue, id, elements);
        }
        row.ordered().for_each(|(queue, id)| self.order.insert(queue, id));
        self.other_keys.extend(row.other_keys());
        self.counts.offers += u64::from(!row.is_queued());
        self.bytes += row.bytes();
        self.sum = self.sum.wrapping_add(xxh3_64(&row.encoded));
        self.rows.insert(id, Arc::new(row));
        Ok(())
    }

    pub(in crate::kv) fn remove(&mut self, id: WaiterId) -> Option<Arc<Row>> {
        let row = self.rows.remove(&id)?;
        if let Some((queue, id, elements)) = row.reserved() {
            self.reservations.remove(queue, id, elements);
        }
        match row.offered_at() {
            Some(index) => _ = self.offers.remove(&(id.node, index, id)),
            None => row
                .waiter
                .positions()
                .for_each(|position| _ = self.queues.remove(&position)),
        }
        row.ordered().for_each(|(queue, id)| self.order.remove(queue, id));
        row.other_keys().for_each(|key| _ = self.other_keys.remove(&key));
        self.bytes -= row.bytes();
        self.sum = self.sum.wrapping_sub(xxh3_64(&row.encoded));
        Some(row)
    }

    /// Each row as `id │ rank │ database │ pool │ keys │ command │ 0, or 1 and an offer`, in the order of the IDs.
    /// A reservation may follow the 0, and terms may follow the offer.
    pub(in crate::kv) fn encoded(&self) -> impl Iterator<Item = &[u8]> + Send {
        self.rows.values().map(|row| &*row.encoded)
    }

    /// The contribution to the state hash.
    #[inline]
    pub(in crate::kv) fn sum(&self) -> u64 {
        self.sum
    }

    pub(in crate::kv) fn recompute_sum(&self) -> u64 {
        self.encoded().map(xxh3_64).fold(0, u64::wrapping_add)
    }
}
