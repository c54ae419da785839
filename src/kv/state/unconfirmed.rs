//! The pops whose replies are not known to have reached their clients, and the settings that say which to record:
//! `redeliver-keys`, and those of `delivery`.
//!
//! The reply to an entry with such pops carries a *receipt*: the entry's index. The client's node settles the receipt
//! in a later entry. If it does not, the leader returns the elements after their deadline.
//!
//! From level 9, the node also says when a reply has left its host. That pop is *sent*, and is forgotten at its
//! deadline. Until then the node can still return it, with the key's expiry, unless a flush has discarded it.
//!
//! The log does not say which node a pop was for. A receipt that is lost in any way is not renewed, so its elements
//! return. Settling an unknown receipt has no effect, so a node retries those writes after any error.

use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdSet;
use xxhash_rust::xxh3::xxh3_64;

use crate::base::glob::Glob;
pub(in crate::kv) use crate::base::limits::PATTERNS_MAX_BYTES;
use crate::base::limits::POPS_MAX;
pub(super) use crate::base::limits::POPS_MAX_BYTES;
use crate::kv::codec::fields::Reader;
use crate::kv::codec::{Field, enum_field};
use crate::kv::keyspace::hash_words;
use crate::kv::state::delivery::Delivery;
use crate::kv::state::timed::{Table, Timed};
use crate::kv::{DbIndex, Malformed, Store, User};

/// How long a pop stays recorded unless its receipt is renewed.
pub(crate) const REDELIVER_AFTER_MS: u64 = 5000;

/// The most receipts of each kind that a node puts into one entry.
pub(crate) const ENTRY_RECEIPTS_MAX: usize = 2048;

/// The memory overhead of a pop.
const POP_BYTES: u64 = 200;

/// What each element counts besides its content, so that the size also bounds the work of returning them.
pub(in crate::kv) const POPPED_ELEMENT_BYTES: u64 = 64;

/// The index of a pop's entry in the upper half, and its position among that entry's pops in the lower half.
pub(in crate::kv) type PopId = u128;

pub(in crate::kv) fn pop_id(index: u64, position: u64) -> PopId {
    u128::from(index) << 64 | u128::from(position)
}

/// The reverse of [`pop_id`].
pub(in crate::kv) fn split_pop_id(id: PopId) -> (u64, u64) {
    ((id >> 64) as u64, id as u64)
}

/// What the log knows about the reply to a pop. Below level 9, it is always open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PopFate {
    Open,
    Sent,
    /// Its elements wait until their key can take them.
    Returning,
}

enum_field!(PopFate, "unknown fate of a pop"; 0 => Open, 1 => Sent, 2 => Returning);

/// What one command removed from one key.
#[derive(Clone, Debug)]
pub(in crate::kv) struct Pop {
    pub(in crate::kv) db: DbIndex,
    pub(in crate::kv) deadline_ms: u64,
    pub(in crate::kv) fate: PopFate,
    /// The number of elements.
    pub(in crate::kv) count: u32,
    /// The key and the elements, as `commands::redelivery` encodes them.
    pub(in crate::kv) encoded: Bytes,
}

impl Timed<PopId> for Pop {
    fn deadline_ms(&self) -> u64 {
        self.deadline_ms
    }

    fn weight(&self, id: &PopId) -> u64 {
        let ((index, position), db) = (split_pop_id(*id), self.db.get().into());
        let content = xxh3_64(&self.encoded).wrapping_add(self.fate as u64);
        hash_words([index, position, db, self.deadline_ms, self.count.into(), content])
    }

    fn owner(&self, _: &PopId) -> &User {
        &User::ANONYMOUS
    }

    fn bytes(&self, _: &PopId) -> u64 {
        POP_BYTES + self.encoded.len() as u64 + POPPED_ELEMENT_BYTES * u64::from(self.count)
    }
}

/// The value of `redeliver-keys` or `delivery-except`, unless it is empty.
#[derive(Debug)]
pub(in crate::kv) struct Patterns {
    pub(in crate::kv) text: Bytes,
    globs: Vec<Glob>,
}

/// The text has more than [`PATTERNS_MAX_BYTES`].
#[derive(Debug)]
pub(in crate::kv) struct TooLong;

impl Patterns {
    /// Takes patterns that are separated by white space.
    pub(in crate::kv) fn parse(text: &[u8]) -> Result<Option<Arc<Patterns>>, TooLong> {
        if text.len() > PATTERNS_MAX_BYTES {
            return Err(TooLong);
        }
        let parts = text.split(u8::is_ascii_whitespace);
        let parts: Vec<&[u8]> = parts.filter(|part| !part.is_empty()).collect();
        let patterns = (!parts.is_empty()).then(|| Patterns {
            text: parts.join(&b' ').into(),
            globs: parts.iter().copied().map(Glob::new).collect(),
        });
        Ok(patterns.map(Arc::new))
    }

    pub(in crate::kv) fn text_of(patterns: Option<&Arc<Patterns>>) -> Bytes {
        patterns.map(|patterns| patterns.text.clone()).unwrap_or_default()
    }

    pub(in crate::kv) fn matches(&self, key: &[u8]) -> bool {
        self.globs.iter().any(|glob| glob.matches(key))
    }

    /// What they add to the state's hash.
    pub(in crate::kv) fn weight(&self) -> u64 {
        hash_words([u64::from_le_bytes(*b"patterns"), xxh3_64(&self.text)])
    }
}

#[derive(Clone, Default)]
pub(in crate::kv) struct Unconfirmed {
    patterns: Option<Arc<Patterns>>,
    delivery: Delivery,
    /// What the two add to the state's hash.
    settings_weight: u64,
    pops: Table<PopId, Pop>,
    /// Lets `FLUSHDB` find its pops without visiting the others.
    by_database: OrdSet<(DbIndex, PopId)>,
}

impl Unconfirmed {
    #[inline]
    pub(in crate::kv) fn patterns(&self) -> Option<&Arc<Patterns>> {
        self.patterns.as_ref()
    }

    /// Sets `redeliver-keys`. Returns `false`, without a change, if the patterns are too long.
    pub(in crate::kv) fn set_patterns(&mut self, text: &[u8]) -> bool {
        let Ok(patterns) = Patterns::parse(text) else {
            return false;
        };
        self.patterns = patterns;
        self.weigh_settings();
        true
    }

    #[inline]
    pub(in crate::kv) fn delivery(&self) -> &Delivery {
        &self.delivery
    }

    pub(in crate::kv) fn set_delivery(&mut self, delivery: Delivery) {
        self.delivery = delivery;
        self.weigh_settings();
    }

    fn weigh_settings(&mut self) {
        let of_patterns = self.patterns.as_deref().map_or(0, Patterns::weight);
        self.settings_weight = of_patterns.wrapping_add(self.delivery.weight());
    }

    pub(in crate::kv) fn pops(&self) -> &Table<PopId, Pop> {
        &self.pops
    }

    pub(in crate::kv) fn is_full(&self) -> bool {
        self.pops.len() >= POPS_MAX || self.pops.bytes() >= POPS_MAX_BYTES
    }

    /// Whether the entry at this index, which must be the latest, has recorded a pop.
    #[inline]
    pub(in crate::kv) fn has_pops_of_latest(&self, index: u64) -> bool {
        self.pops.len() > 0 && self.pops.last() >= Some(&pop_id(index, 0))
    }

    /// Records a pop of the entry at this index, which must be the latest.
    pub(in crate::kv) fn push(&mut self, index: u64, pop: Pop) {
        let next = self.pops.last().map_or(0, |last| last + 1);
        self.insert(next.max(pop_id(index, 0)), pop);
    }

    pub(in crate::kv) fn insert(&mut self, id: PopId, pop: Pop) {
        self.by_database.insert((pop.db, id));
        self.pops.put(id, pop);
    }

    pub(in crate::kv) fn remove(&mut self, id: PopId) -> Option<Pop> {
        let pop = self.pops.remove(&id)?;
        self.by_database.remove(&(pop.db, id));
        Some(pop)
    }

    pub(in crate::kv) fn mark_sent(&mut self, id: PopId) {
        self.pops.update(&id, |pop| pop.fate = PopFate::Sent);
    }

    /// The pops of a receipt.
    pub(in crate::kv) fn of_receipt(&self, receipt: u64) -> impl Iterator<Item = (PopId, &Pop)> {
        let later = self.pops.map().iter_from(&pop_id(receipt, 0));
        later
            .map(|(id, pop)| (*id, pop))
            .take_while(move |(id, _)| split_pop_id(*id).0 == receipt)
    }

    /// Forgets the pops of a database.
    pub(in crate::kv) fn flush(&mut self, db: DbIndex) {
        let own = self.by_database.range((db, 0)..=(db, PopId::MAX));
        for id in own.map(|(_, id)| *id).collect::<Vec<_>>() {
            self.remove(id);
        }
    }

    pub(in crate::kv) fn flush_all(&mut self) {
        (self.pops, self.by_database) = Default::default();
    }

    /// The contribution to the state hash.
    #[inline]
    pub(in crate::kv) fn sum(&self) -> u64 {
        self.pops.sum().wrapping_add(self.settings_weight)
    }
}

/// For `INFO` and the metrics.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RedeliveryCounts {
    pub(crate) unconfirmed_pops: u64,
    pub(crate) unconfirmed_bytes: u64,
    /// The elements that were returned since this store was created.
    pub(crate) redelivered: u64,
}

impl Store {
    pub(crate) fn redelivery_counts(&self) -> RedeliveryCounts {
        RedeliveryCounts {
            unconfirmed_pops: self.unconfirmed.pops.len() as u64,
            unconfirmed_bytes: self.unconfirmed.pops.bytes(),
            redelivered: self.journal.redelivered,
        }
    }

    /// Whether a pop from this key needs a record. `is_whole` says that it is a whole command.
    pub(in crate::kv) fn records_pop(&self, key: &[u8], is_whole: bool) -> bool {
        let unconfirmed = &self.unconfirmed;
        unconfirmed
            .patterns()
            .is_some_and(|patterns| patterns.matches(key))
            || is_whole && self.delivers_at_least_once() && !unconfirmed.delivery.excepts(key)
    }

    /// The fate and the deadline of a receipt's first pop. `None` once it is settled.
    pub(crate) fn receipt(&self, receipt: u64) -> Option<(PopFate, u64)> {
        let (_, pop) = self.unconfirmed.of_receipt(receipt).next()?;
        Some((pop.fate, pop.deadline_ms))
    }

    /// The pops whose elements may still return to their keys, including those that level 4 has offered to waiters.
    pub(crate) fn revocable_pops(&self) -> usize {
        self.unconfirmed.pops.len() + self.waiters.offers_len() - self.waiters.reservations().len()
    }

    pub(in crate::kv) fn count_redelivered(&mut self, elements: usize) {
        self.journal.redelivered += elements as u64;
    }

    /// The earliest deadline of a recorded pop, in log time. It may have passed.
    #[inline]
    pub(crate) fn next_redelivery(&self) -> Option<u64> {
        let pops = &self.unconfirmed.pops;
        (pops.len() > 0).then(|| pops.next_deadline())?
    }
}

#[cfg(test)]
impl Unconfirmed {
    /// Simulates memory use up to the limit.
    pub(in crate::kv) fn fill(&mut self) {
        self.pops.fill(POPS_MAX_BYTES - self.pops.bytes());
    }
}
