//! A consumer group: its position, its consumers, and the entries that they have not acknowledged.
//!
//! Times are in log time.

use std::ops::RangeInclusive;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use xxhash_rust::xxh3::xxh3_64;

use super::{StreamId, hash_words};
pub(in crate::kv) use crate::base::limits::GROUP_NAME_MAX_BYTES;
use crate::kv::types::summary::Summary;

/// What each counts towards `max_memory`, besides its name. Snapshots record the total, so these are frozen.
pub(in crate::kv) const GROUP_BYTES: usize = 512;
pub(in crate::kv) const CONSUMER_BYTES: usize = 128;
pub(in crate::kv) const DELIVERY_BYTES: usize = 128;

pub(super) type Name = Arc<[u8]>;

/// Cloning is O(1).
#[derive(Clone, Debug, Default)]
pub(in crate::kv) struct Group {
    /// The ID up to which entries were delivered.
    pub(in crate::kv) last_id: StreamId,
    /// The number of entries that were ever added up to `last_id`, if it is known.
    pub(in crate::kv) entries_read: Option<u64>,
    consumers: OrdMap<Name, Consumer>,
    pending: OrdMap<StreamId, Delivery>,
    /// Of the consumers and the deliveries.
    summary: Summary,
}

#[derive(Clone, Debug, Default)]
pub(in crate::kv) struct Consumer {
    /// When it last tried to read or claim.
    pub(in crate::kv) seen_ms: u64,
    /// When it last received an entry.
    pub(in crate::kv) active_ms: Option<u64>,
    pending: OrdSet<StreamId>,
}

/// The last delivery of a pending entry. The entry itself may have been deleted since.
#[derive(Clone, Debug)]
pub(in crate::kv) struct Delivery {
    pub(in crate::kv) consumer: Name,
    pub(in crate::kv) time_ms: u64,
    /// The number of deliveries so far.
    pub(in crate::kv) count: u64,
}

impl Consumer {
    pub(in crate::kv) fn pending_len(&self) -> usize {
        self.pending.len()
    }

    fn summary(&self, name: &[u8]) -> Summary {
        let [is_active, active_ms] = optional(self.active_ms);
        Summary {
            bytes: CONSUMER_BYTES + name.len(),
            digest: hash_words([xxh3_64(name), self.seen_ms, is_active, active_ms]),
        }
    }
}

impl Delivery {
    fn summary(&self, id: StreamId) -> Summary {
        Summary {
            bytes: DELIVERY_BYTES,
            digest: hash_words([id.ms, id.seq, xxh3_64(&self.consumer), self.time_ms, self.count]),
        }
    }
}

impl Group {
    pub(in crate::kv) fn new(last_id: StreamId, entries_read: Option<u64>) -> Group {
        Group {
            last_id,
            entries_read,
            ..Group::default()
        }
    }

    pub(in crate::kv) fn consumer(&self, name: &[u8]) -> Option<&Consumer> {
        self.consumers.get(name)
    }

    /// In the order of their names.
    pub(in crate::kv) fn consumers(&self) -> impl ExactSizeIterator<Item = (&[u8], &Consumer)> {
        self.consumers.iter().map(|(name, consumer)| (&**name, consumer))
    }

    pub(super) fn last_consumer(&self) -> Option<Name> {
        self.consumers.get_max().map(|(name, _)| name.clone())
    }

    pub(in crate::kv) fn pending_len(&self) -> usize {
        self.pending.len()
    }

    pub(in crate::kv) fn delivery(&self, id: StreamId) -> Option<&Delivery> {
        self.pending.get(&id)
    }

    /// The pending entries in a range of IDs.
    pub(in crate::kv) fn pending(
        &self,
        ids: RangeInclusive<StreamId>,
    ) -> impl DoubleEndedIterator<Item = (StreamId, &Delivery)> {
        let found = (!ids.is_empty()).then(|| self.pending.range(ids));
        found.into_iter().flatten().map(|(id, delivery)| (*id, delivery))
    }

    /// The same for one of its consumers.
    pub(in crate::kv) fn pending_of<'a>(
        &'a self,
        consumer: &'a Consumer,
        ids: RangeInclusive<StreamId>,
    ) -> impl Iterator<Item = (StreamId, &'a Delivery)> {
        let found = (!ids.is_empty()).then(|| consumer.pending.range(ids));
        let found = found.into_iter().flatten();
        found.filter_map(|id| Some((*id, self.delivery(*id)?)))
    }

    /// Creates a consumer or updates its times. An `active_ms` of `None` keeps the old one. Returns whether it is new.
    pub(in crate::kv) fn put_consumer(&mut self, name: &[u8], seen_ms: u64, active_ms: Option<u64>) -> bool {
        if let Some(consumer) = self.consumers.get_mut(name) {
            self.summary -= consumer.summary(name);
            (consumer.seen_ms, consumer.active_ms) = (seen_ms, active_ms.or(consumer.active_ms));
            self.summary += consumer.summary(name);
            return false;
        }
        let consumer = Consumer {
            seen_ms,
            active_ms,
            ..Consumer::default()
        };
        self.summary += consumer.summary(name);
        self.consumers.insert(name.into(), consumer);
        true
    }

    /// Removes a consumer and its pending entries.
    pub(in crate::kv) fn remove_consumer(&mut self, name: &[u8]) {
        if let Some(consumer) = self.consumers.remove(name) {
            self.summary -= consumer.summary(name);
            consumer.pending.iter().for_each(|id| _ = self.acknowledge(*id));
        }
    }

    /// Makes an entry pending for a consumer, which must exist. Returns whether the entry was not pending before.
    pub(in crate::kv) fn assign(&mut self, id: StreamId, consumer: &[u8], time_ms: u64, count: u64) -> bool {
        let Some(name) = self
            .consumers
            .get_key_value(consumer)
            .map(|(name, _)| name.clone())
        else {
            return false;
        };
        let delivery = Delivery {
            consumer: name,
            time_ms,
            count,
        };
        self.summary += delivery.summary(id);
        let old = self.pending.insert(id, delivery);
        if let Some(old) = &old {
            self.summary -= old.summary(id);
            if *old.consumer == *consumer {
                return false;
            }
            self.release(id, &old.consumer);
        }
        if let Some(consumer) = self.consumers.get_mut(consumer) {
            consumer.pending.insert(id);
        }
        old.is_none()
    }

    /// Returns whether the entry was pending.
    pub(in crate::kv) fn acknowledge(&mut self, id: StreamId) -> bool {
        let Some(delivery) = self.pending.remove(&id) else {
            return false;
        };
        self.summary -= delivery.summary(id);
        self.release(id, &delivery.consumer);
        true
    }

    /// Removes an ID from the pending entries of a consumer only.
    fn release(&mut self, id: StreamId, consumer: &[u8]) {
        if let Some(consumer) = self.consumers.get_mut(consumer) {
            consumer.pending.remove(&id);
        }
    }

    /// The number of its consumers and pending entries, plus one for itself.
    pub(in crate::kv) fn elements(&self) -> usize {
        1 + self.consumers.len() + self.pending.len()
    }

    pub(super) fn summary(&self, name: &[u8]) -> Summary {
        let (StreamId { ms, seq }, [is_known, read]) = (self.last_id, optional(self.entries_read));
        Summary {
            bytes: GROUP_BYTES + name.len() + self.summary.bytes,
            digest: hash_words([xxh3_64(name), ms, seq, is_known, read, self.summary.digest]),
        }
    }
}

/// A flag and a number.
pub(super) fn optional(number: Option<u64>) -> [u64; 2] {
    [number.is_some().into(), number.unwrap_or(0)]
}
