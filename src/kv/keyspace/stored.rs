//! The forms in which a record holds its value.
//!
//! They exist to save memory, and none is visible in a reply, a size or a digest. Only a rope is part of the replicated
//! state.

use std::ops::Deref;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use triomphe::Arc;

use super::SHARE_FROM_BYTES;
use crate::base::defragment::{Defragmenter, Relocate, size_class};
use crate::base::rope::Rope;
use crate::kv::COPIED_MAX_BYTES;
use crate::kv::types::value::{DigestedBytes, Flat, Text, Value, rope_digest, string_digest};
use crate::kv::types::{Collection, Correction};

/// With its length and the enum's tag, an inline string fills three machine words.
const INLINE_MAX_BYTES: usize = 22;

/// Up to this length, hashing a string again is cheap, so its digest is not stored.
const SHORT_MAX_BYTES: usize = 56;

/// The reference count and the digest.
const MEDIUM_HEADER_BYTES: usize = size_of::<usize>() + size_of::<u64>();

/// A value in three machine words. A stored digest is that of the key and the value.
#[derive(Clone, Debug)]
pub(super) enum Stored {
    Inline(u8, [u8; INLINE_MAX_BYTES]),
    Short(Arc<[u8]>),
    Medium(DigestedBytes),
    /// Shared with the feed history, or of a length that leaves its block no space for a header. With its digest.
    Long(Arc<LongString>, u64),
    Rope(Arc<Rope>),
    Collection(Collection),
}

#[derive(Debug, Default)]
pub(super) struct LongString {
    bytes: Bytes,
    /// See [`Record::estimate`](super::Record::estimate). It fills the allocator's block, and so takes no memory.
    pub(super) estimate: AtomicU64,
}

impl Deref for LongString {
    type Target = Bytes;

    fn deref(&self) -> &Bytes {
        &self.bytes
    }
}

impl Stored {
    /// `shared` is the same string, if it is long and is to be stored without a copy.
    pub(super) fn string(string: &[u8], digest: u64, shared: Option<Bytes>) -> Stored {
        let mut inline = [0; INLINE_MAX_BYTES];
        if let Some(start) = inline.get_mut(..string.len()) {
            start.copy_from_slice(string);
            Stored::Inline(string.len() as u8, inline)
        } else if string.len() <= SHORT_MAX_BYTES {
            Stored::Short(Arc::from(string))
        } else if shared.is_none() && takes_one_block(string.len()) {
            Stored::Medium(Arc::from_header_and_slice(digest, string))
        } else {
            let bytes = shared.unwrap_or_else(|| Bytes::copy_from_slice(string));
            let estimate = AtomicU64::default();
            Stored::Long(Arc::new(LongString { bytes, estimate }), digest)
        }
    }

    /// Reuses the allocation of a string if it is small, unshared and of the same length. That is common, and a new
    /// allocation would rarely be in the CPU cache. Returns `false` if the caller has to replace the value instead.
    #[inline]
    pub(super) fn overwrite(&mut self, string: &[u8], digest: u64) -> bool {
        match self {
            Stored::Short(old) if old.len() == string.len() => {
                Arc::get_mut(old).map(|old| old.copy_from_slice(string)).is_some()
            }
            Stored::Medium(old) if old.slice.len() == string.len() => {
                let Some(old) = Arc::get_mut(old) else {
                    return false;
                };
                old.header = digest;
                old.slice.copy_from_slice(string);
                true
            }
            Stored::Long(old, old_digest) if string.len() < SHARE_FROM_BYTES && old.len() == string.len() => {
                *old_digest = digest;
                Arc::get_mut(old).is_some_and(|old| overwrite_bytes(&mut old.bytes, string))
            }
            _ => false,
        }
    }

    /// See [`Text::flat`].
    #[inline]
    pub(super) fn flat(&self) -> Option<Flat<'_>> {
        match self {
            Stored::Inline(length, bytes) => bytes.get(..usize::from(*length)).map(Flat::Short),
            Stored::Short(string) => Some(Flat::Short(string)),
            Stored::Medium(string) => Some(Flat::Medium(string)),
            Stored::Long(string, _) => Some(Flat::Long(&string.bytes)),
            Stored::Rope(_) | Stored::Collection(_) => None,
        }
    }

    #[inline]
    pub(super) fn text(&self) -> Option<Text<'_>> {
        match self {
            Stored::Rope(rope) => Some(Text::Rope(rope)),
            _ => self.flat().map(Text::Flat),
        }
    }

    #[inline]
    pub(super) fn collection(&self) -> Option<&Collection> {
        match self {
            Stored::Collection(collection) => Some(collection),
            _ => None,
        }
    }

    /// Whether it is a rope or a collection.
    #[inline]
    pub(super) fn is_structured(&self) -> bool {
        matches!(self, Stored::Rope(_) | Stored::Collection(_))
    }

    /// Its size for `max_memory`.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        match self {
            Stored::Inline(length, _) => usize::from(*length),
            Stored::Short(string) => string.len(),
            Stored::Medium(string) => string.slice.len(),
            Stored::Long(string, _) => string.len(),
            Stored::Rope(rope) => rope.len(),
            Stored::Collection(collection) => collection.bytes(),
        }
    }

    pub(super) fn correction(&self) -> Correction {
        self.collection().map(Collection::correction).unwrap_or_default()
    }

    pub(super) fn to_value(&self) -> Value {
        match self {
            Stored::Rope(rope) => Value::Rope(rope.clone()),
            Stored::Collection(collection) => Value::Collection(collection.clone()),
            _ => Value::String(self.flat().map(Flat::to_bytes).unwrap_or_default()),
        }
    }

    /// The digest of the key and this value. The time does not depend on the size of the value.
    #[inline]
    pub(super) fn digest(&self, key: &[u8]) -> u64 {
        match self {
            Stored::Medium(string) => string.header,
            Stored::Long(_, digest) => *digest,
            Stored::Rope(rope) => rope_digest(key, rope),
            Stored::Collection(collection) => collection.digest(key),
            Stored::Inline(..) | Stored::Short(_) => self.flat_digest(key),
        }
    }

    /// [`Stored::digest`], computed from every byte.
    pub(super) fn recompute_digest(&self, key: &[u8]) -> u64 {
        match self {
            Stored::Rope(rope) => rope_digest(key, &Rope::new(&rope.to_bytes())),
            Stored::Collection(collection) => collection.rebuilt().map_or(0, |copy| copy.digest(key)),
            _ => self.flat_digest(key),
        }
    }

    fn flat_digest(&self, key: &[u8]) -> u64 {
        self.flat().map_or(0, |string| string_digest(key, &string))
    }

    /// The memory that this value does not share with the key's newer value.
    pub(super) fn unshared_bytes(&self, newer: Option<&Stored>) -> usize {
        let address = |value: &Stored| value.flat().map(|string| string.as_ptr());
        match (self, newer) {
            (Stored::Inline(..), _) => 0,
            (Stored::Collection(old), Some(Stored::Collection(new))) => old.unshared_bytes(new),
            (Stored::Rope(old), Some(Stored::Rope(new))) => old.unshared_bytes(new),
            (old, Some(new)) if !old.is_structured() && address(old) == address(new) => 0,
            _ => self.bytes(),
        }
    }
}

/// Whether a string is stored in one block with its header. That saves the 48 to 80 bytes of a [`Bytes`], unless the
/// header needs the allocator's next size, as it does for a string of 1024 bytes.
fn takes_one_block(len: usize) -> bool {
    len <= COPIED_MAX_BYTES || len < SHARE_FROM_BYTES && MEDIUM_HEADER_BYTES + len <= size_class(len)
}

/// Returns `false` if `old` is shared.
fn overwrite_bytes(old: &mut Bytes, string: &[u8]) -> bool {
    match std::mem::take(old).try_into_mut() {
        Ok(mut buffer) => {
            buffer.copy_from_slice(string);
            *old = buffer.freeze();
            true
        }
        Err(shared) => {
            *old = shared;
            false
        }
    }
}

impl Relocate for Stored {
    fn relocate(&mut self, pass: &mut Defragmenter) {
        match self {
            Stored::Short(string) => string.relocate(pass),
            Stored::Medium(string) => {
                let bytes = MEDIUM_HEADER_BYTES + string.slice.len();
                if string.is_unique() && pass.wants(string.slice.as_ptr().addr(), bytes) {
                    *string = Arc::from_header_and_slice(string.header, &string.slice);
                }
            }
            Stored::Long(string, _) => {
                if let Some(LongString { bytes: string, .. }) = pass.visit(string)
                    && string.is_unique()
                    && pass.wants(string.as_ptr().addr(), string.len())
                {
                    *string = Bytes::copy_from_slice(string);
                }
            }
            Stored::Collection(collection) => collection.relocate(pass),
            Stored::Inline(..) | Stored::Rope(_) => {}
        }
    }
}
