//! The results that waiters' commands have produced but not yet delivered, and their order on each key.

use bytes::Bytes;
use imbl::OrdSet;

use crate::kv::codec::fields::Reader;
use crate::kv::codec::{Field, struct_field};
use crate::kv::state::waiter::{Queue, WaiterId};
use crate::kv::{DbIndex, Malformed};

/// Identifies an offer or a reservation, so that a late or repeated acceptance cannot take a later one. Those of a
/// queue were made in the order of their IDs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OfferId {
    /// The entry that made it.
    pub(crate) index: u64,
    /// [`Offer::position`], or for a reservation the rank of its waiter.
    pub(in crate::kv) position: u64,
    pub(crate) waiter: WaiterId,
}

/// The result of a waiter's command.
#[derive(Clone, Debug)]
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

/// What feature level 6 adds to an offer.
#[derive(Clone, Debug)]
pub(in crate::kv) struct Terms {
    /// The key that the command moves to.
    pub(in crate::kv) destination: Option<Bytes>,
    /// The entry that brought the element. A waiter that found its element on arrival inherits the highest value of the
    /// offers that it follows, or 0.
    pub(in crate::kv) pushed_at: u64,
    /// Whether its database has been flushed since. Nothing can return then, so it needs no order.
    pub(in crate::kv) is_flushed: bool,
}

struct_field!(OfferId: index, position, waiter);
struct_field!(Offer: index, position, reply, expiry);
struct_field!(Terms: destination, pushed_at, is_flushed);

/// An index of the open offers of level 6, once for each source and destination of their commands.
#[derive(Clone, Default)]
pub(in crate::kv) struct OfferOrder(OrdSet<(Queue, OfferId)>);

impl OfferOrder {
    #[inline]
    pub(in crate::kv) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn insert(&mut self, queue: Queue, id: OfferId) {
        self.0.insert((queue, id));
    }

    pub(super) fn remove(&mut self, queue: Queue, id: OfferId) {
        self.0.remove(&(queue, id));
    }

    pub(super) fn before(&self, queue: Queue, id: OfferId) -> Option<OfferId> {
        let item = (queue, id);
        let (queue, id) = self.0.range::<_, (Queue, OfferId)>(..&item).next_back()?;
        (*queue == item.0).then_some(*id)
    }

    pub(in crate::kv) fn after(&self, queue: Queue, id: OfferId) -> Option<OfferId> {
        let next = OfferId {
            position: id.position.saturating_add(1),
            waiter: WaiterId::default(),
            ..id
        };
        let item = (queue, next);
        let (queue, id) = self.0.get_next(&item)?;
        (*queue == item.0).then_some(*id)
    }

    pub(super) fn last(&self, queue: Queue) -> Option<OfferId> {
        let end = OfferId {
            index: u64::MAX,
            ..OfferId::default()
        };
        self.before(queue, end)
    }

    /// Some offer in this database, or in any.
    pub(super) fn any_in(&self, db: Option<DbIndex>) -> Option<OfferId> {
        let first = Queue::new(db.unwrap_or(DbIndex::ZERO), b"", b"");
        let (queue, id) = self.0.get_next(&(first, OfferId::default()))?;
        db.is_none_or(|db| queue.db == db).then_some(*id)
    }
}
