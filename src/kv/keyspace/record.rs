//! What is stored under a key, and the replies that are made from it.

use std::num::NonZeroU64;

use bytes::Bytes;

use super::hash_words;
use crate::kv::reply::wrong_type;
use crate::kv::types::Collection;
use crate::kv::types::value::{Structured, Text, Value};
use crate::kv::{COPIED_MAX_BYTES, Error, Reply, ValueType};

/// A key's value and metadata. Only `keyspace` knows its layout.
#[derive(Clone, Debug)]
pub(in crate::kv) struct Record {
    pub(super) value: Value,
    /// The index of the last write, at least 1.
    pub(super) revision: u64,
    pub(super) lifetime: Lifetime,
    /// A hash of key and value, kept so that deleting a large value needs no second pass over it.
    pub(super) digest: u64,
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
    pub(in crate::kv) fn kind(&self) -> ValueType {
        self.value.kind()
    }

    #[inline]
    pub(in crate::kv) fn string(&self) -> Option<Text<'_>> {
        self.value.string()
    }

    /// The bytes that reading the whole value has to copy: the length of a rope, and otherwise 0.
    pub(in crate::kv) fn copied_bytes(&self) -> usize {
        match &self.value {
            Value::Structured(Structured::Rope(rope)) => rope.len(),
            Value::String(_) | Value::Structured(Structured::Collection(_)) => 0,
        }
    }

    #[inline]
    pub(in crate::kv) fn collection(&self) -> Option<&Collection> {
        self.value.collection()
    }

    /// The number of elements, which is 0 for a string.
    pub(in crate::kv) fn elements(&self) -> usize {
        self.value.elements()
    }

    /// The size of the value for `max_memory`.
    #[inline]
    pub(in crate::kv) fn bytes(&self) -> usize {
        self.value.bytes()
    }

    /// The value, to store under another key. It shares its memory with the record.
    pub(in crate::kv) fn to_value(&self) -> Value {
        self.value.clone()
    }

    pub(in crate::kv) fn revision(&self) -> u64 {
        self.revision
    }

    pub(in crate::kv) fn lifetime(&self) -> Lifetime {
        self.lifetime
    }

    /// [`Record::weight`], computed from every byte.
    pub(in crate::kv) fn recompute_weight(&self, key: &[u8]) -> u64 {
        weight(self.value.recompute_digest(key), self.revision, self.lifetime)
    }

    /// The memory of the key and the value that is not shared with the key's newer record.
    pub(in crate::kv) fn unshared_bytes(&self, key: &[u8], newer: Option<&Record>) -> usize {
        let is_unchanged = newer.is_some_and(|new| new.revision == self.revision);
        match self.value.unshared_bytes(newer.map(|new| &new.value)) {
            0 if is_unchanged => 0,
            // A key that was written may have been deleted and allocated again in between.
            value_bytes => key.len() + value_bytes,
        }
    }

    /// Whether the expiry has passed. An overdue lease does not count, since it may still be renewed.
    pub(in crate::kv) fn is_expired(&self, time_ms: u64) -> bool {
        self.lifetime.expiry.is_some_and(|at| at.get() <= time_ms)
    }

    /// Reads from each cache line of the record, to prefetch it.
    pub(super) fn sample(&self) -> u64 {
        self.value.flat().map_or(0, Bytes::len) as u64
            ^ self.revision
            ^ self.digest
            ^ self.lifetime.lease.map_or(0, NonZeroU64::get)
    }

    /// Prefetches the start of the value.
    pub(super) fn sample_value(&self) -> u64 {
        let Some(value) = self.value.flat() else {
            return 0;
        };
        let lines = (0..LINES_MAX).map_while(|line| value.get(line * LINE_BYTES));
        let last = value.last().copied().unwrap_or(0);
        lines.fold(last, |all, byte| all ^ byte).into()
    }

    /// What the key adds to the state's hash.
    pub(in crate::kv) fn weight(&self) -> u64 {
        weight(self.digest, self.revision, self.lifetime)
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
        .map(|record| record.value.string().ok_or_else(wrong_type))
        .transpose()
}

pub(in crate::kv) fn value_or_nil(record: Option<&Record>) -> Reply {
    string_of(record).map_or_else(Reply::Error, |value| {
        value.map(Text::to_bytes).map_or(Reply::Nil, Reply::Value)
    })
}

#[inline]
pub(in crate::kv) fn copy_or_nil(record: Option<&Record>) -> Reply {
    match record.and_then(|record| record.value.flat()) {
        Some(value) if value.len() <= COPIED_MAX_BYTES => Reply::Value(Bytes::copy_from_slice(value)),
        _ => value_or_nil(record),
    }
}
