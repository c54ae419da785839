//! A table of a few short entries in one allocation, each preceded by one byte with its length.
//!
//! It stores no count, size, digest or hash: with so few entries they are cheap to compute, and would take as much
//! memory as the entries do.

use arrayvec::ArrayVec;
use triomphe::Arc;
use xxhash_rust::xxh3::xxh3_64;

use super::{Entry, HASH_BYTES, Table, decode_entry};
use crate::base::defragment::{Defragmenter, Relocate};
use crate::kv::types::ELEMENT_BYTES;

const ENTRIES_MAX: usize = 8;

/// Every length then fits in a byte, and no name is long.
const MAX_BYTES: usize = 256;

/// The lengths of an entry and of its name.
const LENGTH_BYTES: usize = 2;

#[derive(Clone, Debug)]
pub(super) struct Packed(Arc<[u8]>);

impl Default for Packed {
    fn default() -> Packed {
        Packed(Arc::from([].as_slice()))
    }
}

impl Packed {
    /// Returns `None` if the entries do not fit.
    pub(super) fn new<'a>(entries: impl Iterator<Item = Entry<'a>>) -> Option<Packed> {
        let mut bytes = ArrayVec::<u8, MAX_BYTES>::new();
        for (index, (name, value)) in entries.enumerate() {
            if index == ENTRIES_MAX {
                return None;
            }
            let lengths = [u8::try_from(1 + name.len() + value.len()).ok()?, name.len() as u8];
            for part in [lengths.as_slice(), name, value] {
                bytes.try_extend_from_slice(part).ok()?;
            }
        }
        Some(Packed(Arc::from(bytes.as_slice())))
    }

    pub(super) fn len(&self) -> usize {
        self.encoded().count()
    }

    pub(super) fn encoded(&self) -> Encoded<'_> {
        Encoded(&self.0)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Entry<'_>> {
        self.encoded().filter_map(decode_entry)
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<&[u8]> {
        self.iter().find(|(own, _)| *own == name).map(|(_, value)| value)
    }

    /// Returns whether the name is new, or `None` if the entry does not fit.
    pub(super) fn insert(&mut self, name: &[u8], value: &[u8]) -> Option<bool> {
        let (new, is_new) = ((name, value), self.get(name).is_none());
        let entries = self.iter().map(|old| if old.0 == name { new } else { old });
        *self = Packed::new(entries.chain(is_new.then_some(new)))?;
        Some(is_new)
    }

    pub(super) fn remove_where(&mut self, is_removed: impl Fn(Entry<'_>) -> bool) {
        // Fewer entries always fit.
        if let Some(kept) = Packed::new(self.iter().filter(|entry| !is_removed(*entry))) {
            *self = kept;
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.len() + self.len() * (ELEMENT_BYTES - LENGTH_BYTES)
    }

    /// Equals the digest of a paged table with the same entries.
    pub(super) fn digest(&self) -> u64 {
        let (mut item, mut sum) = (ArrayVec::<u8, { HASH_BYTES + MAX_BYTES }>::new(), 0u64);
        for encoded in self.encoded() {
            let (name, _) = decode_entry(encoded).unwrap_or_default();
            item.clear();
            item.extend(Table::hash(name).to_be_bytes());
            if item.try_extend_from_slice(encoded).is_ok() {
                sum = sum.wrapping_add(xxh3_64(&item));
            }
        }
        sum
    }

    pub(super) fn is_shared_with(&self, other: &Packed) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// The encoded entries.
#[derive(Clone, Debug)]
pub(super) struct Encoded<'a>(&'a [u8]);

impl<'a> Iterator for Encoded<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let (length, rest) = self.0.split_first()?;
        let (entry, rest) = rest.split_at_checked(usize::from(*length))?;
        self.0 = rest;
        Some(entry)
    }
}

impl Relocate for Packed {
    fn relocate(&mut self, pass: &mut Defragmenter) {
        self.0.relocate(pass);
    }
}
