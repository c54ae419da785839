//! The value of a key.

use std::ops::Deref;

use bytes::Bytes;
use triomphe::{Arc, HeaderSlice};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::base::rope::Rope;
use crate::kv::types::Collection;

/// A value outside its record.
#[derive(Clone, Debug)]
pub(in crate::kv) enum Value {
    String(Bytes),
    /// A long string that was written in parts, from feature level 3. Its digest differs from that of the same bytes in
    /// one piece, so the choice between the two is part of the replicated state.
    Rope(Arc<Rope>),
    Collection(Collection),
}

impl Value {
    /// Its size for `max_memory`.
    pub(in crate::kv) fn bytes(&self) -> usize {
        match self {
            Value::String(string) => string.len(),
            Value::Rope(rope) => rope.len(),
            Value::Collection(collection) => collection.bytes(),
        }
    }
}

/// A digest and a string in one allocation.
pub(crate) type DigestedBytes = Arc<HeaderSlice<u64, [u8]>>;

/// A stored string, however it is held.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Text<'a> {
    Flat(Flat<'a>),
    Rope(&'a Arc<Rope>),
}

/// A stored string in one piece.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Flat<'a> {
    Short(&'a [u8]),
    Medium(&'a DigestedBytes),
    Long(&'a Bytes),
}

impl<'a> Flat<'a> {
    #[inline]
    pub(crate) fn as_slice(self) -> &'a [u8] {
        match self {
            Flat::Short(string) => string,
            Flat::Medium(string) => &string.slice,
            Flat::Long(string) => string,
        }
    }

    /// Copies only a short string, so a reply that repeats a value takes little memory.
    pub(crate) fn to_bytes(self) -> Bytes {
        struct Owner(DigestedBytes);
        impl AsRef<[u8]> for Owner {
            fn as_ref(&self) -> &[u8] {
                &self.0.slice
            }
        }
        match self {
            Flat::Short(string) => Bytes::copy_from_slice(string),
            Flat::Medium(string) => Bytes::from_owner(Owner(string.clone())),
            Flat::Long(string) => string.clone(),
        }
    }
}

impl Deref for Flat<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        self.as_slice()
    }
}

impl<'a> Text<'a> {
    pub(crate) fn len(self) -> usize {
        match self {
            Text::Flat(string) => string.len(),
            Text::Rope(rope) => rope.len(),
        }
    }

    /// The string, if it is in one piece. Every short one is.
    pub(crate) fn flat(self) -> Option<&'a [u8]> {
        match self {
            Text::Flat(string) => Some(string.as_slice()),
            Text::Rope(_) => None,
        }
    }

    /// Copies a rope. See also [`Flat::to_bytes`].
    pub(crate) fn to_bytes(self) -> Bytes {
        match self {
            Text::Flat(string) => string.to_bytes(),
            Text::Rope(rope) => rope.to_bytes(),
        }
    }

    pub(in crate::kv) fn equals(self, other: &[u8]) -> bool {
        match self {
            Text::Flat(string) => *string == *other,
            Text::Rope(rope) => rope.equals(other),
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
