//! Hashes, lists, sets, sorted sets and streams as persistent values.
//!
//! Replies, sizes and digests depend only on the items and their order, never on the structure or the shape of its
//! tree, which differ on a node that was restored from a snapshot.
//!
//! | Data | Structure |
//! | --- | --- |
//! | A hash, list or sorted set of up to 128 short elements, or a set of up to 2 KiB | One allocation (`packed`) |
//! | A stream | Nodes with the field names stored once and the IDs as deltas (`stream`) |
//! | Other collections | A B+ tree with leaves of about 2 KiB (`base::sequence`) |
//! | From level 3, an edited string over 8 KiB | Blocks of 4 KiB (`base::rope`), copied by a read |
//!
//! A change copies a leaf or block only while a view or the change history holds the old version.

pub(super) mod batch;
mod blocks;
pub(super) mod decimal;
mod element;
mod form;
pub(super) mod geohash;
mod hex_float;
pub(super) mod hyperloglog;
mod item;
mod list;
mod packed;
mod score;
mod shared;
mod sorted_set;
pub(super) mod stream;
mod summary;
mod table;
pub(super) mod value;

use std::borrow::Cow;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::base::defragment::{Defragmenter, Relocate};
use crate::base::limits::VALUE_MAX_BYTES;
use packed::Packed;
use shared::Shared;
use stream::Stream;

pub(super) use element::Element;
pub(crate) use item::Item;
pub(super) use list::{List, ListBuilder};
#[cfg(test)]
pub(super) use packed::{COPIES as PACKED_COPIES, IS_DISABLED as IS_PACKING_DISABLED};
pub(crate) use score::Score;
pub(super) use sorted_set::{Scored, SortedSet};
pub(super) use summary::ELEMENT_BYTES;
pub(super) use table::{Entry, Pair, Table, decode_entry, put_short_entry, short_entry_bytes};

/// The type of a key's value. The discriminants are part of snapshots and of the state hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ValueType {
    String = 0,
    Hash = 1,
    List = 2,
    Set = 3,
    SortedSet = 4,
    Stream = 5,
}

impl ValueType {
    /// In the order of the discriminants.
    pub(crate) const ALL: [ValueType; 6] = [
        Self::String,
        Self::Hash,
        Self::List,
        Self::Set,
        Self::SortedSet,
        Self::Stream,
    ];

    /// The name that `TYPE` returns.
    pub(crate) fn name(self) -> &'static str {
        match self {
            ValueType::String => "string",
            ValueType::Hash => "hash",
            ValueType::List => "list",
            ValueType::Set => "set",
            ValueType::SortedSet => "zset",
            ValueType::Stream => "stream",
        }
    }

    /// Looks up a type by its name, ignoring case.
    pub(crate) fn parse(name: &[u8]) -> Option<ValueType> {
        ValueType::ALL
            .into_iter()
            .find(|kind| name.eq_ignore_ascii_case(kind.name().as_bytes()))
    }
}

/// How the memory of one or more collections differs from their size for `max_memory`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Correction {
    /// See [`Collection::index_bytes`].
    pub(super) index_bytes: u64,
    /// What the packed form takes less than the paged one. It differs between nodes.
    pub(super) saved_bytes: u64,
    /// The part of that in sets of over 128 members, which release 0.1.4 does not pack.
    pub(super) saved_in_large_sets: u64,
}

impl Correction {
    /// Updates a sum in which `new` takes the place of `old`.
    #[inline]
    pub(super) fn replace(&mut self, old: Correction, new: Correction) {
        self.index_bytes = self.index_bytes + new.index_bytes - old.index_bytes;
        self.saved_bytes = self.saved_bytes + new.saved_bytes - old.saved_bytes;
        self.saved_in_large_sets =
            self.saved_in_large_sets + new.saved_in_large_sets - old.saved_in_large_sets;
    }
}

/// A value with elements. Cloning is O(1). The keyspace never holds an empty one.
///
/// It is stored in the key's record, so a variant of more than two machine words must be [`Shared`].
#[derive(Clone, Debug)]
#[repr(u8)] // leaves the bytes after the tag to a record's inline string
pub(super) enum Collection {
    Hash(Table),
    List(List),
    /// All values are empty.
    Set(Table),
    SortedSet(SortedSet),
    /// Its counters are an element, so it is not empty even without entries.
    Stream(Shared<Stream>),
}

impl Collection {
    /// The maximum length of an encoded element: a name, its length and a value.
    pub(super) const ENCODED_MAX_BYTES: usize = 2 * VALUE_MAX_BYTES + 5;

    /// Returns `None` for the string type.
    pub(super) fn empty(kind: ValueType) -> Option<Collection> {
        match kind {
            ValueType::String => None,
            ValueType::Hash => Some(Collection::Hash(Table::default())),
            ValueType::List => Some(Collection::List(List::default())),
            ValueType::Set => Some(Collection::Set(Table::default())),
            ValueType::SortedSet => Some(Collection::SortedSet(SortedSet::default())),
            ValueType::Stream => Some(Collection::Stream(Shared::default())),
        }
    }

    pub(super) fn kind(&self) -> ValueType {
        match self {
            Collection::Hash(_) => ValueType::Hash,
            Collection::List(_) => ValueType::List,
            Collection::Set(_) => ValueType::Set,
            Collection::SortedSet(_) => ValueType::SortedSet,
            Collection::Stream(_) => ValueType::Stream,
        }
    }

    pub(super) fn stream(&self) -> Option<&Stream> {
        match self {
            Collection::Stream(stream) => Some(stream),
            _ => None,
        }
    }

    pub(super) fn len(&self) -> usize {
        match self {
            Collection::Hash(table) | Collection::Set(table) => table.len(),
            Collection::List(list) => list.len(),
            Collection::SortedSet(set) => set.len(),
            Collection::Stream(stream) => stream.elements(),
        }
    }

    /// Its size for `max_memory`.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Collection::Hash(table) | Collection::Set(table) => table.bytes(),
            Collection::List(list) => list.summary().bytes,
            Collection::SortedSet(set) => set.table().bytes(),
            Collection::Stream(stream) => stream.bytes(),
        }
    }

    /// The memory that the paged form takes beyond [`Collection::bytes`]: a sorted set holds each member twice. Budgets
    /// count it, so it is the same in either form.
    pub(super) fn index_bytes(&self) -> usize {
        match self {
            Collection::SortedSet(set) => set.table().bytes(),
            _ => 0,
        }
    }

    /// A hash of the key, the type and the elements, in O(1).
    pub(super) fn digest(&self, key: &[u8]) -> u64 {
        let elements = match self {
            Collection::Hash(table) | Collection::Set(table) => table.digest(),
            Collection::List(list) => list.summary().digest,
            Collection::SortedSet(set) => set.table().digest(),
            Collection::Stream(stream) => stream.summary().digest,
        };
        xxh3_64_with_seed(key, elements.wrapping_add(self.kind() as u64))
    }

    /// The number of elements that a snapshot stores.
    pub(super) fn encoded_len(&self) -> usize {
        match self {
            Collection::Hash(hash) => hash.len() + hash.expiring_len(),
            Collection::Stream(stream) => stream.parts_len(),
            _ => self.len(),
        }
    }

    /// The elements as a snapshot stores them. Those of a stream are [`Stream::parts`] instead.
    pub(super) fn encoded(&self) -> impl Iterator<Item = Cow<'_, [u8]>> {
        let (entries, elements) = match self {
            Collection::Hash(table) | Collection::Set(table) => (Some(table.encoded()), None),
            Collection::List(list) => (None, Some(list.range(0..list.len()).map(Element::to_cow))),
            Collection::SortedSet(set) => (Some(set.table().encoded()), None),
            Collection::Stream(_) => (None, None),
        };
        entries
            .into_iter()
            .flatten()
            .chain(elements.into_iter().flatten())
    }

    /// Appends an element of [`Collection::encoded`]. Returns `false` if it is malformed or a duplicate.
    pub(super) fn push_encoded(&mut self, element: &[u8]) -> bool {
        let entry =
            decode_entry(element).filter(|(name, value)| name.len().max(value.len()) <= VALUE_MAX_BYTES);
        match (self, entry) {
            (Collection::List(list), _) => {
                let end = list.len();
                list.insert(end, element);
                element.len() <= VALUE_MAX_BYTES
            }
            (Collection::Stream(stream), _) => stream.push_part(element),
            (_, None) => false,
            (Collection::Hash(table), Some((name, value))) => table.push_field_or_expiry(name, value),
            (Collection::Set(table), Some((name, value))) => value.is_empty() && table.insert(name, value),
            (Collection::SortedSet(set), Some((name, value))) => {
                Score::from_bytes(value).is_some_and(|score| set.insert(name, score))
            }
        }
    }

    /// A copy whose size and digest are computed from the elements, or `None` if they are corrupt.
    pub(super) fn rebuilt(&self) -> Option<Collection> {
        if let Some(stream) = self.stream() {
            return stream.rebuilt().map(|copy| Collection::Stream(copy.into()));
        }
        let mut copy = Collection::empty(self.kind())?;
        let is_valid = self.encoded().all(|element| copy.push_encoded(&element));
        let has_same_indexes = match (self, &copy) {
            (Collection::Hash(old), Collection::Hash(new)) => old.has_valid_hashes() && old.expires_like(new),
            (Collection::Set(table), _) => table.has_valid_hashes(),
            (Collection::SortedSet(old), Collection::SortedSet(new)) => {
                old.table().has_valid_hashes() && old.range(0..usize::MAX).eq(new.range(0..usize::MAX))
            }
            _ => true,
        };
        (is_valid && has_same_indexes && self.encoded().eq(copy.encoded())).then_some(copy)
    }

    /// The memory that this version does not share with a newer one.
    pub(super) fn unshared_bytes(&self, newer: &Collection) -> usize {
        match (self, newer) {
            (Collection::Hash(old), Collection::Hash(new)) | (Collection::Set(old), Collection::Set(new)) => {
                old.unshared_bytes(new)
            }
            (Collection::List(old), Collection::List(new)) => old.unshared_bytes(new),
            (Collection::SortedSet(old), Collection::SortedSet(new)) => {
                old.table().unshared_bytes(new.table())
            }
            (Collection::Stream(old), Collection::Stream(new)) => {
                old.unshared_bytes(new, Stream::unshared_bytes)
            }
            _ => self.bytes(),
        }
    }

    /// The result differs between nodes, so only an estimate may depend on it.
    pub(super) fn is_packed(&self) -> bool {
        self.packed().is_some()
    }

    /// How its memory differs from [`Collection::bytes`].
    #[inline]
    pub(super) fn correction(&self) -> Correction {
        let index_bytes = self.index_bytes();
        let saved = |packed: &Packed| (packed.bytes() + index_bytes).saturating_sub(packed.memory_bytes());
        let large_set = self.packed().filter(|packed| packed.len() > packed::LEN_MAX);
        Correction {
            index_bytes: index_bytes as u64,
            saved_bytes: self.packed().map_or(0, saved) as u64,
            saved_in_large_sets: large_set.map_or(0, saved) as u64,
        }
    }

    #[inline]
    fn packed(&self) -> Option<&Packed> {
        match self {
            Collection::Hash(table) | Collection::Set(table) => table.packed(),
            Collection::List(list) => list.packed(),
            Collection::SortedSet(set) => set.table().packed(),
            Collection::Stream(_) => None,
        }
    }
}

impl Relocate for Collection {
    fn relocate(&mut self, pass: &mut Defragmenter) {
        /// A step cannot end within a collection. Larger ones and streams mostly free their blocks in order.
        const VISITED_MAX_BYTES: usize = 4 << 20;
        if self.bytes() > VISITED_MAX_BYTES {
            return;
        }
        match self {
            Collection::Hash(table) | Collection::Set(table) => table.relocate(pass),
            Collection::List(list) => list.relocate(pass),
            Collection::SortedSet(set) => set.relocate(pass),
            Collection::Stream(_) => {}
        }
    }
}
