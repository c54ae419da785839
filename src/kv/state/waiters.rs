//! The blocked clients of all nodes, in one order, and the results that they have not collected yet.
//!
//! The entry that brings an element runs the command of the first waiter, and keeps the result as an *offer*. The
//! waiter's node accepts the offer in a later entry, and only that entry's reply reaches the client. An offer that is
//! not accepted can therefore be undone without delivering anything twice.

use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use xxhash_rust::xxh3::xxh3_64;

use crate::kv::codec::fields::Reader;
use crate::kv::codec::{Field, struct_field};
use crate::kv::keyspace::key::Key;
use crate::kv::state::unconfirmed::POPS_MAX_BYTES;
use crate::kv::{DbIndex, Malformed, Store};

/// The memory overhead of a waiter, and of each of its keys.
pub(crate) const WAITER_BYTES: usize = 128;

/// Identifies one wait in the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WaiterId {
    pub(crate) node: u64,
    /// Differs between the starts of a node.
    pub(crate) process: u64,
    pub(crate) number: u64,
}

impl WaiterId {
    /// The lowest ID of a node.
    pub(crate) fn first_of(node: u64) -> WaiterId {
        WaiterId {
            node,
            ..WaiterId::default()
        }
    }
}

/// A blocked command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Waiter {
    pub(crate) id: WaiterId,
    /// The lowest rank is served first. The leader derives it from the time of arrival.
    pub(crate) rank: u64,
    pub(in crate::kv) db: DbIndex,
    /// See [`Queue::pool`].
    pub(in crate::kv) pool: Bytes,
    /// The keys that it waits for, in the client's order.
    pub(in crate::kv) sources: Vec<Bytes>,
    /// The encoded operation.
    pub(in crate::kv) command: Bytes,
}

/// The result of a waiter's command.
#[derive(Debug)]
pub(in crate::kv) struct Offer {
    /// The entry that ran the command.
    pub(in crate::kv) index: u64,
    /// Its position among the commands that this entry has run for waiters.
    pub(in crate::kv) position: u64,
    /// The encoded reply. A null asks the node to run the command as an ordinary write.
    pub(in crate::kv) reply: Bytes,
    /// The key that the command took from and its expiry, if it had one.
    pub(in crate::kv) expiry: Option<(Bytes, u64)>,
}

struct_field!(WaiterId: node, process, number);
struct_field!(Waiter: id, rank, db, pool, sources, command);
struct_field!(Offer: index, position, reply, expiry);

impl Waiter {
    /// Its approximate size in memory. This decides when the table is full, so it is frozen once released.
    pub(crate) fn bytes(&self) -> usize {
        let of_key = |key: &Bytes| WAITER_BYTES + 2 * key.len() + self.pool.len();
        WAITER_BYTES + self.command.len() + self.sources.iter().map(of_key).sum::<usize>()
    }

    fn positions(&self) -> impl Iterator<Item = (Queue, Position)> {
        let queue = |key: &Bytes| Queue {
            db: self.db,
            key: Key::new(key),
            pool: Key::new(&self.pool),
        };
        self.sources
            .iter()
            .map(move |key| (queue(key), (self.rank, self.id)))
    }
}

/// The waiters that compete for the same elements.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::kv) struct Queue {
    pub(in crate::kv) db: DbIndex,
    pub(in crate::kv) key: Key,
    /// Separates the waiters of a key by the type that they pop from, and by consumer group.
    pool: Key,
}

/// Orders the waiters of all queues.
pub(in crate::kv) type Position = (u64, WaiterId);

/// A row of the table. Its fields are slices of its encoding, which snapshots store and the state hash covers.
#[derive(Debug)]
pub(in crate::kv) struct Row {
    pub(in crate::kv) waiter: Waiter,
    pub(in crate::kv) offer: Option<Offer>,
    encoded: Bytes,
}

impl Row {
    fn bytes(&self) -> u64 {
        (self.waiter.bytes() + self.offer.as_ref().map_or(0, |offer| offer.reply.len())) as u64
    }
}

#[derive(Clone, Default)]
pub(crate) struct Waiters {
    rows: OrdMap<WaiterId, Arc<Row>>,
    /// The rows without an offer, once for each of their keys.
    queues: OrdSet<(Queue, Position)>,
    /// The rows with an offer, by node and then by age.
    offers: OrdSet<(u64, u64, WaiterId)>,
    bytes: u64,
    sum: u64,
    pub(in crate::kv) counts: WaiterCounts,
}

/// Lets a node notice changes. It counts from the creation of the store, and is not replicated.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WaiterCounts {
    pub(crate) offers: u64,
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
        self.get(id).is_some_and(|row| row.offer.is_some())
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
            .filter(|row| row.offer.is_none())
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

    /// Adds or replaces a row. It copies the fields, which may be slices of a large buffer.
    pub(in crate::kv) fn put(&mut self, waiter: &Waiter, offer: Option<Offer>) {
        let mut encoded = Vec::new();
        waiter.encode(&mut encoded);
        offer.encode(&mut encoded);
        let result = self.put_encoded(encoded.into_boxed_slice().into());
        debug_assert!(result.is_ok(), "a row can be decoded");
    }

    /// The same for a row from [`Waiters::encoded`].
    pub(in crate::kv) fn put_encoded(&mut self, encoded: Bytes) -> Result<(), Malformed> {
        let mut reader = Reader::new(encoded.clone());
        let (waiter, offer) = reader.field()?;
        reader.end()?;
        let row = Row {
            waiter,
            offer,
            encoded,
        };
        let id = row.waiter.id;
        self.remove(id);
        match &row.offer {
            Some(offer) => _ = self.offers.insert((id.node, offer.index, id)),
            None => self.queues.extend(row.waiter.positions()),
        }
        self.counts.offers += u64::from(row.offer.is_some());
        self.bytes += row.bytes();
        self.sum = self.sum.wrapping_add(xxh3_64(&row.encoded));
        self.rows.insert(id, Arc::new(row));
        Ok(())
    }

    pub(in crate::kv) fn remove(&mut self, id: WaiterId) -> Option<Arc<Row>> {
        let row = self.rows.remove(&id)?;
        match &row.offer {
            Some(offer) => _ = self.offers.remove(&(id.node, offer.index, id)),
            None => row
                .waiter
                .positions()
                .for_each(|position| _ = self.queues.remove(&position)),
        }
        self.bytes -= row.bytes();
        self.sum = self.sum.wrapping_sub(xxh3_64(&row.encoded));
        Some(row)
    }

    /// Each row as `id │ rank │ database │ pool │ keys │ command │ 0, or 1 and an offer`, in the order of the IDs.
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
