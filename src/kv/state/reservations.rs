//! The elements that are reserved for waiters, at feature level 5.
//!
//! A reservation is a count, and changes no key: the elements stay where they are until the waiter's command runs. It
//! only keeps them from being reserved again, and tells the leader which commands would overtake the waiter.

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};

use crate::kv::codec::fields::Reader;
use crate::kv::codec::{Field, struct_field};
use crate::kv::keyspace::key::Key;
use crate::kv::state::offers::OfferId;
use crate::kv::state::waiter::Queue;
use crate::kv::{DbIndex, Malformed};

/// What a waiter's row says about its reservation.
#[derive(Clone, Debug)]
pub(in crate::kv) struct Reservation {
    pub(in crate::kv) index: u64,
    pub(in crate::kv) key: Bytes,
    /// The most that the waiter's command takes. The key may have fewer.
    pub(in crate::kv) elements: u32,
    /// Only the first reservation of a queue has one.
    pub(in crate::kv) extension: Option<Extension>,
}

/// The expiry of a key before and after it was postponed for the key's reservations.
#[derive(Clone, Copy, Debug)]
pub(in crate::kv) struct Extension {
    pub(in crate::kv) from_ms: u64,
    pub(in crate::kv) to_ms: u64,
}

struct_field!(Reservation: index, key, elements, extension);
struct_field!(Extension: from_ms, to_ms);

/// An index of the reservations in the table of waiters.
#[derive(Clone, Default)]
pub(crate) struct Reservations {
    ids: OrdSet<(Queue, OfferId)>,
    /// The sum of [`Reservation::elements`] for each queue that has a reservation.
    elements: OrdMap<Queue, u64>,
}

impl Reservations {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.elements.is_empty()
    }

    pub(in crate::kv) fn len(&self) -> usize {
        self.ids.len()
    }

    /// The queues with a reservation: those of one key, or of a whole database.
    pub(in crate::kv) fn queues(&self, db: DbIndex, key: Option<Key>) -> impl Iterator<Item = &Queue> {
        let first = Queue::new(db, key.as_ref().map_or(&[], Key::as_slice), b"");
        let queues = self.elements.range(first..).map(|(queue, _)| queue);
        queues.take_while(move |queue| queue.db == db && key.as_ref().is_none_or(|key| queue.key == *key))
    }

    /// The reservations of a queue, oldest first.
    pub(in crate::kv) fn of(&self, queue: &Queue) -> impl Iterator<Item = OfferId> + use<'_> {
        let bound = |index| {
            let id = OfferId {
                index,
                ..OfferId::default()
            };
            (queue.clone(), id)
        };
        self.ids.range(bound(0)..bound(u64::MAX)).map(|(_, id)| *id)
    }

    /// The reservation that precedes this one in its queue.
    pub(super) fn before(&self, queue: Queue, id: OfferId) -> Option<OfferId> {
        let first = (queue.clone(), OfferId::default());
        self.ids.range(first..(queue, id)).next_back().map(|(_, id)| *id)
    }

    pub(in crate::kv) fn elements(&self, queue: &Queue) -> u64 {
        self.elements.get(queue).copied().unwrap_or(0)
    }

    pub(super) fn insert(&mut self, queue: Queue, id: OfferId, elements: u32) {
        *self.elements.entry(queue.clone()).or_insert(0) += u64::from(elements);
        self.ids.insert((queue, id));
    }

    pub(super) fn remove(&mut self, queue: Queue, id: OfferId, elements: u32) {
        self.ids.remove(&(queue.clone(), id));
        match self.elements(&queue) - u64::from(elements) {
            0 => self.elements.remove(&queue),
            left => self.elements.insert(queue, left),
        };
    }
}
