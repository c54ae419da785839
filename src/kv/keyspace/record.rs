//! What is stored under a key, and the replies that are made from it.

use std::num::NonZeroU64;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use triomphe::Arc;

use super::stored::Stored;
use super::{SHARE_FROM_BYTES, hash_words};
use crate::base::defragment::{Defragmenter, Relocate};
use crate::base::tree::Deadline;
use crate::kv::reply::wrong_type;
use crate::kv::types::value::{Flat, Text, Value};
use crate::kv::types::{Collection, Table};
use crate::kv::{COPIED_MAX_BYTES, Error, Reply, ValueType};

/// A key's value and metadata. Only `keyspace` knows its layout.
#[derive(Clone, Debug)]
pub(in crate::kv) struct Record {
    body: Body,
    /// The index of the last write, at least 1.
    pub(super) revision: u64,
    expiry: Option<NonZeroU64>,
}

/// Few keys have a lease, so only those take memory for it.
#[derive(Clone, Debug)]
enum Body {
    Plain(Stored),
    Leased(Arc<(Stored, NonZeroU64)>),
}

impl Body {
    #[inline]
    fn new(value: Stored, lease: Option<NonZeroU64>) -> Body {
        match lease {
            None => Body::Plain(value),
            Some(lease) => Body::Leased(Arc::new((value, lease))),
        }
    }
}

/// A key is removed at its expiry or with its lease, whichever comes first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::kv) struct Lifetime {
    /// Unix time in milliseconds.
    pub(in crate::kv) expiry: Option<NonZeroU64>,
    pub(in crate::kv) lease: Option<NonZeroU64>,
}

impl Lifetime {
    /// A lifetime without a lease.
    pub(in crate::kv) fn until(expiry: Option<NonZeroU64>) -> Lifetime {
        Lifetime { expiry, lease: None }
    }
}

impl Record {
    pub(super) fn new(value: Stored, revision: u64, lifetime: Lifetime) -> Record {
        Record {
            body: Body::new(value, lifetime.lease),
            revision,
            expiry: lifetime.expiry,
        }
    }

    #[inline]
    pub(super) fn value(&self) -> &Stored {
        match &self.body {
            Body::Plain(value) => value,
            Body::Leased(leased) => &leased.0,
        }
    }

    #[inline]
    pub(super) fn value_mut(&mut self) -> &mut Stored {
        match &mut self.body {
            Body::Plain(value) => value,
            Body::Leased(leased) => &mut Arc::make_mut(leased).0,
        }
    }

    pub(in crate::kv) fn kind(&self) -> ValueType {
        self.collection().map_or(ValueType::String, Collection::kind)
    }

    #[inline]
    pub(in crate::kv) fn string(&self) -> Option<Text<'_>> {
        self.value().text()
    }

    /// Where `PFCOUNT` keeps its result for a long string, which never changes in place. It is 0 until then, and no
    /// part of the replicated state.
    pub(in crate::kv) fn estimate(&self) -> Option<&AtomicU64> {
        match self.value() {
            Stored::Long(string, _) if string.len() >= SHARE_FROM_BYTES => Some(&string.estimate),
            _ => None,
        }
    }

    /// The bytes that reading the whole value has to copy: the length of a rope, and otherwise 0.
    pub(in crate::kv) fn copied_bytes(&self) -> usize {
        match self.value() {
            Stored::Rope(rope) => rope.len(),
            _ => 0,
        }
    }

    #[inline]
    pub(in crate::kv) fn collection(&self) -> Option<&Collection> {
        self.value().collection()
    }

    /// The number of elements, which is 0 for a string.
    pub(in crate::kv) fn elements(&self) -> usize {
        self.collection().map_or(0, Collection::len)
    }

    /// The size of the value for `max_memory`.
    #[inline]
    pub(in crate::kv) fn bytes(&self) -> usize {
        self.value().bytes()
    }

    /// The value, to store under another key. It shares its memory with the record.
    pub(in crate::kv) fn to_value(&self) -> Value {
        self.value().to_value()
    }

    pub(in crate::kv) fn revision(&self) -> u64 {
        self.revision
    }

    #[inline]
    pub(in crate::kv) fn lifetime(&self) -> Lifetime {
        let lease = match &self.body {
            Body::Plain(_) => None,
            Body::Leased(leased) => Some(leased.1),
        };
        let expiry = self.expiry;
        Lifetime { expiry, lease }
    }

    pub(super) fn set_lifetime(&mut self, lifetime: Lifetime) {
        if lifetime.lease != self.lifetime().lease {
            self.body = Body::new(self.value().clone(), lifetime.lease);
        }
        self.expiry = lifetime.expiry;
    }

    #[inline]
    pub(in crate::kv) fn hash(&self) -> Option<&Table> {
        match self.value() {
            Stored::Collection(Collection::Hash(hash)) => Some(hash),
            _ => None,
        }
    }

    /// When the key or the first of its fields is due for removal.
    #[inline]
    pub(super) fn deadline(&self) -> Deadline {
        let field = self
            .hash()
            .and_then(Table::first_expiry)
            .and_then(NonZeroU64::new);
        Deadline::new(self.expiry).min(Deadline::new(field))
    }

    /// [`Record::weight`], computed from every byte.
    pub(in crate::kv) fn recompute_weight(&self, key: &[u8]) -> u64 {
        weight(self.value().recompute_digest(key), self.revision, self.lifetime())
    }

    /// The memory of the key and the value that is not shared with the key's newer record.
    pub(in crate::kv) fn unshared_bytes(&self, key: &[u8], newer: Option<&Record>) -> usize {
        let is_unchanged = newer.is_some_and(|new| new.revision == self.revision);
        match self.value().unshared_bytes(newer.map(Record::value)) {
            0 if is_unchanged => 0,
            // A key that was written may have been deleted and allocated again in between.
            value_bytes => key.len() + value_bytes,
        }
    }

    /// Whether the expiry has passed, or that of every field. An overdue lease does not count, since it may still be
    /// renewed.
    #[inline]
    pub(in crate::kv) fn is_expired(&self, time_ms: u64) -> bool {
        self.is_key_due(time_ms) || self.hash().is_some_and(|hash| hash.is_all_due(time_ms))
    }

    /// Whether the key or any of its fields is due.
    pub(in crate::kv) fn has_due_part(&self, time_ms: u64) -> bool {
        self.deadline().time().is_some_and(|at| at.get() <= time_ms)
    }

    #[inline]
    pub(super) fn is_key_due(&self, time_ms: u64) -> bool {
        self.expiry.is_some_and(|at| at.get() <= time_ms)
    }

    /// Reads from each cache line of the record, to prefetch it.
    pub(super) fn sample(&self) -> u64 {
        self.value().flat().map_or(0, |value| value.len()) as u64
            ^ self.revision
            ^ self.expiry.map_or(0, NonZeroU64::get)
    }

    /// Prefetches the start of the value.
    pub(super) fn sample_value(&self) -> u64 {
        let Some(value) = self.value().flat().map(Flat::as_slice) else {
            return 0;
        };
        let lines = (0..LINES_MAX).map_while(|line| value.get(line * LINE_BYTES));
        let last = value.last().copied().unwrap_or(0);
        lines.fold(last, |all, byte| all ^ byte).into()
    }

    /// What the key adds to the state's hash.
    #[inline]
    pub(in crate::kv) fn weight(&self, key: &[u8]) -> u64 {
        weight(self.value().digest(key), self.revision, self.lifetime())
    }
}

pub(super) fn weight(digest: u64, revision: u64, lifetime: Lifetime) -> u64 {
    let expiry = lifetime.expiry.map_or(0, NonZeroU64::get);
    match lifetime.lease {
        None => hash_words([digest, revision, expiry]),
        Some(lease) => hash_words([digest, revision, expiry, lease.get()]),
    }
}

/// The size of a cache line, and the lines prefetched per value. The hardware prefetches the rest.
const LINE_BYTES: usize = 64;
const LINES_MAX: usize = 8;

/// The string in a record, or `WRONGTYPE`.
pub(in crate::kv) fn string_of(record: Option<&Record>) -> Result<Option<Text<'_>>, Error> {
    record
        .map(|record| record.string().ok_or_else(wrong_type))
        .transpose()
}

pub(in crate::kv) fn value_or_nil(record: Option<&Record>) -> Reply {
    string_of(record).map_or_else(Reply::Error, |value| {
        value.map(Text::to_bytes).map_or(Reply::Nil, Reply::Value)
    })
}

#[inline]
pub(in crate::kv) fn copy_or_nil(record: Option<&Record>) -> Reply {
    match record.and_then(|record| record.value().flat()) {
        Some(value) if value.len() <= COPIED_MAX_BYTES => Reply::Value(Bytes::copy_from_slice(&value)),
        _ => value_or_nil(record),
    }
}

impl Relocate for Record {
    fn relocate(&mut self, pass: &mut Defragmenter) {
        if let Body::Plain(value) = &mut self.body {
            value.relocate(pass);
        }
    }
}
