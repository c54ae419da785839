//! The value of a key.

use bytes::Bytes;
use triomphe::Arc;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::base::rope::Rope;
use crate::kv::types::{Collection, ValueType};

#[derive(Clone, Debug)]
pub(in crate::kv) enum Value {
    String(Bytes),
    /// Nested, because `Bytes` has a spare bit pattern for only one other variant.
    Structured(Structured),
}

#[derive(Clone, Debug)]
pub(in crate::kv) enum Structured {
    /// A long string that was written in parts, from feature level 3. Its digest differs from that of the same bytes in
    /// one piece, so the choice between the two is part of the replicated state.
    Rope(Arc<Rope>),
    Collection(Arc<Collection>),
}

// String keys do not pay for the other types.
const _: () = assert!(size_of::<Value>() == size_of::<Bytes>());

/// A stored string, however it is held.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Text<'a> {
    Flat(&'a Bytes),
    Rope(&'a Arc<Rope>),
}

impl<'a> Text<'a> {
    pub(crate) fn len(self) -> usize {
        match self {
            Text::Flat(string) => string.len(),
            Text::Rope(rope) => rope.len(),
        }
    }

    /// The string, if it is in one piece. Every short one is.
    pub(crate) fn flat(self) -> Option<&'a Bytes> {
        match self {
            Text::Flat(string) => Some(string),
            Text::Rope(_) => None,
        }
    }

    /// Shares a flat string, and copies a rope.
    pub(crate) fn to_bytes(self) -> Bytes {
        match self {
            Text::Flat(string) => string.clone(),
            Text::Rope(rope) => rope.to_bytes(),
        }
    }

    pub(in crate::kv) fn equals(self, other: &[u8]) -> bool {
        match self {
            Text::Flat(string) => string == other,
            Text::Rope(rope) => rope.equals(other),
        }
    }
}

impl Value {
    pub(in crate::kv) fn kind(&self) -> ValueType {
        self.collection().map_or(ValueType::String, Collection::kind)
    }

    #[inline]
    pub(in crate::kv) fn string(&self) -> Option<Text<'_>> {
        match self {
            Value::String(string) => Some(Text::Flat(string)),
            Value::Structured(Structured::Rope(rope)) => Some(Text::Rope(rope)),
            Value::Structured(Structured::Collection(_)) => None,
        }
    }

    /// See [`Text::flat`].
    #[inline]
    pub(in crate::kv) fn flat(&self) -> Option<&Bytes> {
        match self {
            Value::String(string) => Some(string),
            Value::Structured(_) => None,
        }
    }

    #[inline]
    pub(in crate::kv) fn collection(&self) -> Option<&Collection> {
        match self {
            Value::String(_) | Value::Structured(Structured::Rope(_)) => None,
            Value::Structured(Structured::Collection(collection)) => Some(collection),
        }
    }

    /// The number of elements, which is 0 for a string.
    pub(in crate::kv) fn elements(&self) -> usize {
        self.collection().map_or(0, Collection::len)
    }

    /// Its size for `max_memory`.
    #[inline]
    pub(in crate::kv) fn bytes(&self) -> usize {
        match self {
            Value::String(string) => string.len(),
            Value::Structured(Structured::Rope(rope)) => rope.len(),
            Value::Structured(Structured::Collection(collection)) => collection.bytes(),
        }
    }

    /// The digest of the key and this value, computed from every byte.
    pub(in crate::kv) fn recompute_digest(&self, key: &[u8]) -> u64 {
        match self {
            Value::String(string) => string_digest(key, string),
            Value::Structured(Structured::Rope(rope)) => rope_digest(key, &Rope::new(&rope.to_bytes())),
            Value::Structured(Structured::Collection(collection)) => {
                collection.rebuilt().map_or(0, |copy| copy.digest(key))
            }
        }
    }

    /// The memory that this value does not share with the key's newer value.
    pub(in crate::kv) fn unshared_bytes(&self, newer: Option<&Value>) -> usize {
        match (self, newer) {
            (Value::String(old), Some(Value::String(new))) if old.as_ptr() == new.as_ptr() => 0,
            (
                Value::Structured(Structured::Collection(old)),
                Some(Value::Structured(Structured::Collection(new))),
            ) if Arc::ptr_eq(old, new) => 0,
            (
                Value::Structured(Structured::Collection(old)),
                Some(Value::Structured(Structured::Collection(new))),
            ) => old.unshared_bytes(new),
            (Value::Structured(Structured::Rope(old)), Some(Value::Structured(Structured::Rope(new)))) => {
                old.unshared_bytes(new)
            }
            _ => self.bytes(),
        }
    }
}

pub(in crate::kv) fn rope_digest(key: &[u8], rope: &Rope) -> u64 {
    xxh3_64_with_seed(key, rope.digest())
}

/// Hashes key and value separately, so that moving a byte from one to the other changes the result.
pub(in crate::kv) fn string_digest(key: &[u8], value: &[u8]) -> u64 {
    xxh3_64_with_seed(value, xxh3_64(key))
}
