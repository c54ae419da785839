//! The value of a key.

use bytes::Bytes;
use triomphe::Arc;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::kv::types::{Collection, ValueType};

#[derive(Clone, Debug)]
pub(in crate::kv) enum Value {
    String(Bytes),
    Collection(Arc<Collection>),
}

// String keys do not pay for the other types.
const _: () = assert!(size_of::<Value>() == size_of::<Bytes>());

impl Value {
    pub(in crate::kv) fn kind(&self) -> ValueType {
        self.collection().map_or(ValueType::String, Collection::kind)
    }

    #[inline]
    pub(in crate::kv) fn string(&self) -> Option<&Bytes> {
        match self {
            Value::String(string) => Some(string),
            Value::Collection(_) => None,
        }
    }

    #[inline]
    pub(in crate::kv) fn collection(&self) -> Option<&Collection> {
        match self {
            Value::String(_) => None,
            Value::Collection(collection) => Some(collection),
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
            Value::Collection(collection) => collection.bytes(),
        }
    }

    /// The digest of the key and this value, computed from every byte.
    pub(in crate::kv) fn recompute_digest(&self, key: &[u8]) -> u64 {
        match self {
            Value::String(string) => string_digest(key, string),
            Value::Collection(collection) => collection.rebuilt().map_or(0, |copy| copy.digest(key)),
        }
    }

    /// The memory that this value does not share with the key's newer value.
    pub(in crate::kv) fn unshared_bytes(&self, newer: Option<&Value>) -> usize {
        match (self, newer) {
            (Value::String(old), Some(Value::String(new))) if old.as_ptr() == new.as_ptr() => 0,
            (Value::Collection(old), Some(Value::Collection(new))) if Arc::ptr_eq(old, new) => 0,
            (Value::Collection(old), Some(Value::Collection(new))) => old.unshared_bytes(new),
            _ => self.bytes(),
        }
    }
}

/// Hashes key and value separately, so that moving a byte from one to the other changes the result.
pub(in crate::kv) fn string_digest(key: &[u8], value: &[u8]) -> u64 {
    xxh3_64_with_seed(value, xxh3_64(key))
}
