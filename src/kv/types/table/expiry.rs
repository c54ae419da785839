//! The expiries of a hash's fields, in log time.
//!
//! A field is due once its expiry is at or before the store's time. It then counts as absent, but stays in the table
//! until an entry removes it, so commands read a hash through the methods here that take a time.
//!
//! Expiries are part of the digest. Each copies its field's name twice, so they also count towards `max_memory`.

use std::borrow::Cow;

use xxhash_rust::xxh3::xxh3_64;

use super::paged::with_joined;
use super::{Entry, Form, Table, encode_short};
use crate::base::sequence::Sequence;
use crate::kv::types::shared::Shared;
use crate::kv::types::{ELEMENT_BYTES, Element};

/// The expiries of a table. It takes one word while no field has any.
#[derive(Clone, Debug, Default)]
pub(super) struct Expiries(Option<Shared<Indexes>>);

/// Never empty. Times are big-endian, so that they sort as bytes.
#[derive(Clone, Debug, Default)]
struct Indexes {
    by_name: Table,
    /// Sorted items of the form `time │ name`.
    by_time: Sequence,
}

impl Expiries {
    #[inline]
    pub(super) fn remove(&mut self, name: &[u8]) {
        let Some(indexes) = &mut self.0 else { return };
        let Some(time_ms) = indexes.get(name) else { return };
        if indexes.by_name.len() == 1 {
            self.0 = None;
        } else {
            indexes.by_name.remove(name);
            indexes.remove_by_time(time_ms, name);
        }
    }

    fn set(&mut self, name: &[u8], time_ms: u64) {
        let indexes = &mut **self.0.get_or_insert_default();
        let (entry, mut old_ms) = ((Element::from(name), Element::word(time_ms.to_be_bytes())), None);
        let mut note_old = |old: Option<&[u8]>, _: &[u8]| {
            old_ms = old.and_then(time);
            true
        };
        indexes
            .by_name
            .insert_all([entry].into_iter(), Some(&mut note_old));
        match old_ms {
            Some(old_ms) if old_ms == time_ms => return,
            Some(old_ms) => indexes.remove_by_time(old_ms, name),
            None => {}
        }
        let by_time = &mut indexes.by_time;
        with_item(time_ms, name, |item| by_time.insert(by_time.rank(item), item));
    }

    /// What they add to the table's size: [`Table::expiry_bytes`] for each.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.0.as_deref().map_or(0, |indexes| 2 * indexes.by_name.bytes())
    }

    /// What they add to the table's digest.
    #[inline]
    pub(super) fn digest(&self) -> u64 {
        let digest = |indexes: &Indexes| xxh3_64(&indexes.by_name.digest().to_le_bytes());
        self.0.as_deref().map_or(0, digest)
    }

    pub(super) fn unshared_bytes(&self, newer: &Expiries) -> usize {
        match (&self.0, &newer.0) {
            (None, _) => 0,
            (Some(_), None) => self.bytes(),
            (Some(old), Some(new)) => old.unshared_bytes(new, |old, new| {
                old.by_name.unshared_bytes(&new.by_name) + old.by_time.unshared_bytes(&new.by_time)
            }),
        }
    }
}

impl Indexes {
    fn get(&self, name: &[u8]) -> Option<u64> {
        time(&self.by_name.get(name)?)
    }

    fn remove_by_time(&mut self, time_ms: u64, name: &[u8]) {
        let rank = with_item(time_ms, name, |item| self.by_time.rank(item));
        self.by_time.remove(rank..rank + 1);
    }

    fn first_expiry(&self) -> Option<u64> {
        time(self.by_time.get(0)?)
    }

    fn due_len(&self, time_ms: u64) -> usize {
        match time_ms.checked_add(1) {
            _ if self.first_expiry() > Some(time_ms) => 0,
            Some(next_ms) => self.by_time.rank(&next_ms.to_be_bytes()),
            None => self.by_time.len(),
        }
    }
}

impl Table {
    /// What the expiry of this field adds to the size of a table.
    pub(in crate::kv) fn expiry_bytes(name: &[u8]) -> usize {
        2 * (ELEMENT_BYTES + name.len() + size_of::<u64>())
    }

    /// The expiry of a field, even if it is due.
    #[inline]
    pub(in crate::kv) fn expiry(&self, name: &[u8]) -> Option<u64> {
        self.indexes()?.get(name)
    }

    /// The expiry, or its absence, of a field that exists and is not due.
    pub(in crate::kv) fn expiry_at(&self, name: &[u8], time_ms: u64) -> Option<Option<u64>> {
        match self.expiry(name) {
            Some(at_ms) => (at_ms > time_ms).then_some(Some(at_ms)),
            None => self.get(name).map(|_| None),
        }
    }

    /// Sets or removes the expiry of a field that must be present. A time must not be 0.
    pub(in crate::kv) fn set_expiry(&mut self, name: &[u8], time_ms: Option<u64>) {
        match (time_ms, &mut self.0) {
            (Some(time_ms), _) => self.edit_paged(|paged| paged.expiries.set(name, time_ms)),
            (None, Form::Paged(paged)) => paged.expiries.remove(name),
            (None, Form::Packed(_)) => {}
        }
    }

    /// The number of fields that have an expiry.
    #[inline]
    pub(in crate::kv) fn expiring_len(&self) -> usize {
        self.indexes().map_or(0, |indexes| indexes.by_time.len())
    }

    #[inline]
    pub(in crate::kv) fn first_expiry(&self) -> Option<u64> {
        self.indexes()?.first_expiry()
    }

    #[inline]
    pub(in crate::kv) fn is_due(&self, name: &[u8], time_ms: u64) -> bool {
        // Mostly no field is due, which saves the search.
        let is_due = |at_ms| at_ms <= time_ms;
        self.first_expiry().is_some_and(is_due) && self.expiry(name).is_some_and(is_due)
    }

    /// The value of a field that is not due.
    #[inline]
    pub(in crate::kv) fn get_at(&self, name: &[u8], time_ms: u64) -> Option<Element<'_>> {
        self.get(name).filter(|_| !self.is_due(name, time_ms))
    }

    /// The number of fields that are due.
    #[inline]
    pub(in crate::kv) fn due_len(&self, time_ms: u64) -> usize {
        self.indexes().map_or(0, |indexes| indexes.due_len(time_ms))
    }

    /// Whether it has fields, and all of them are due.
    #[inline]
    pub(in crate::kv) fn is_all_due(&self, time_ms: u64) -> bool {
        self.indexes().is_some_and(|indexes| {
            indexes.by_time.len() == self.len() && indexes.due_len(time_ms) == self.len()
        })
    }

    /// The fields that are due, by (expiry, name).
    pub(in crate::kv) fn due(&self, time_ms: u64) -> impl Iterator<Item = Entry<'_>> {
        let items = self
            .indexes()
            .map(|indexes| indexes.by_time.range(0..indexes.due_len(time_ms)));
        let names = items
            .into_iter()
            .flatten()
            .filter_map(|item| item.get(size_of::<u64>()..));
        names.map(|name| (name.into(), self.get(name).unwrap_or_default()))
    }

    /// The name of the field with the `nth` earliest expiry.
    pub(in crate::kv) fn name_by_expiry(&self, nth: usize) -> &[u8] {
        let item = self.indexes().and_then(|indexes| indexes.by_time.get(nth));
        item.and_then(|item| item.get(size_of::<u64>()..))
            .unwrap_or_default()
    }

    /// The name of the `nth` field that has an expiry.
    pub(in crate::kv) fn expiring_name(&self, nth: usize) -> Element<'_> {
        self.indexes()
            .map(|indexes| indexes.by_name.nth(nth).0)
            .unwrap_or_default()
    }

    /// Whether [`Table::expiring_name`] is certain to follow the table's order.
    pub(in crate::kv) fn has_ordered_expiries(&self) -> bool {
        self.indexes().is_some_and(|indexes| !indexes.by_name.is_small())
    }

    /// The index in the table of a field that has an expiry.
    pub(in crate::kv) fn expiring_index(&self, name: &[u8]) -> usize {
        match &self.0 {
            Form::Paged(paged) => paged.index(name),
            Form::Packed(_) => self.len(),
        }
    }

    /// A field's expiry as a snapshot stores it: an entry whose value is the time.
    pub(super) fn encoded_expiry(&self, name: &[u8]) -> Option<Cow<'_, [u8]>> {
        match &self.indexes()?.by_name.0 {
            Form::Packed(packed) => Some(encode_short((name.into(), packed.find(name)?.1)).into()),
            Form::Paged(paged) => paged.get_encoded(name).map(Cow::Borrowed),
        }
    }

    /// Adds an element of a hash's snapshot: a field, or the expiry of one that came earlier. Returns `false` if the
    /// expiry is malformed or a duplicate.
    pub(in crate::kv::types) fn push_field_or_expiry(&mut self, name: &[u8], value: &[u8]) -> bool {
        if self.get(name).is_none() {
            return self.insert_keeping_expiry(name, value);
        }
        let time_ms = value.try_into().map_or(0, u64::from_be_bytes);
        let is_valid = time_ms > 0 && self.expiry(name).is_none();
        if is_valid {
            self.set_expiry(name, Some(time_ms));
        }
        is_valid
    }

    /// Whether both have the same fields in the index by time.
    pub(in crate::kv::types) fn expires_like(&self, other: &Table) -> bool {
        let [own, other] = [self, other].map(|table| {
            table
                .indexes()
                .into_iter()
                .flat_map(|indexes| indexes.by_time.iter())
        });
        own.eq(other)
    }

    #[inline]
    fn indexes(&self) -> Option<&Indexes> {
        match &self.0 {
            Form::Packed(_) => None,
            Form::Paged(paged) => paged.expiries.0.as_deref(),
        }
    }
}

fn with_item<R>(time_ms: u64, name: &[u8], read: impl FnOnce(&[u8]) -> R) -> R {
    with_joined([&time_ms.to_be_bytes(), name], read)
}

/// The time with which a value or an item starts.
fn time(bytes: &[u8]) -> Option<u64> {
    bytes.first_chunk().copied().map(u64::from_be_bytes)
}
