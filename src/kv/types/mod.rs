//! Hashes, lists, sets, sorted sets and streams as persistent values.
//!
//! All but streams are built on [`Sequence`]. Replies, sizes and digests depend only on the items and their order,
//! never on the shape of the tree, which differs on a node that was restored from a snapshot.

mod blocks;
pub(super) mod decimal;
pub(super) mod geohash;
pub(super) mod hyperloglog;
mod list;
mod score;
mod sorted_set;
pub(super) mod stream;
mod summary;
mod table;
pub(super) mod value;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::base::sequence::Sequence;
use crate::base::sizes::VALUE_MAX_BYTES;
use stream::Stream;
use summary::Summary;

pub(super) use list::List;
pub(crate) use score::Score;
pub(super) use sorted_set::{Scored, SortedSet};
pub(super) use summary::ELEMENT_BYTES;
pub(super) use table::{Entry, Table};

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

/// A value with elements. Cloning is O(1). The keyspace never holds an empty one.
#[derive(Clone, Debug)]
pub(super) enum Collection {
    Hash(Table),
    List(List),
    /// All values are empty.
    Set(Table),
    SortedSet(SortedSet),
    /// Its counters are an element, so it is not empty even without entries.
    Stream(Box<Stream>),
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
            ValueType::Stream => Some(Collection::Stream(Box::default())),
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

    /// The elements, unless it is a stream.
    fn items(&self) -> Option<&Sequence> {
        match self {
            Collection::Hash(table) | Collection::Set(table) => Some(table.parts().0),
            Collection::List(list) => Some(list.parts().0),
            Collection::SortedSet(set) => Some(set.table().parts().0),
            Collection::Stream(_) => None,
        }
    }

    #[inline]
    fn summary(&self) -> Summary {
        match self {
            Collection::Hash(table) | Collection::Set(table) => table.parts().1,
            Collection::List(list) => list.parts().1,
            Collection::SortedSet(set) => set.table().parts().1,
            Collection::Stream(stream) => stream.summary(),
        }
    }

    pub(super) fn len(&self) -> usize {
        match self {
            Collection::Stream(stream) => stream.elements(),
            _ => self.items().map_or(0, Sequence::len),
        }
    }

    /// Its size for `max_memory`.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Collection::Stream(stream) => stream.bytes(),
            _ => self.summary().bytes,
        }
    }

    /// A hash of the key, the type and the elements, in O(1).
    pub(super) fn digest(&self, key: &[u8]) -> u64 {
        xxh3_64_with_seed(key, self.summary().digest.wrapping_add(self.kind() as u64))
    }

    /// The number of elements that a snapshot stores.
    pub(super) fn encoded_len(&self) -> usize {
        self.stream().map_or(self.len(), Stream::parts_len)
    }

    /// The elements as a snapshot stores them. Those of a stream are [`Stream::parts`] instead.
    pub(super) fn encoded(&self) -> impl Iterator<Item = &[u8]> {
        let skipped = if self.kind() == ValueType::List {
            0
        } else {
            table::HASH_BYTES
        };
        let items = self.items().into_iter().flat_map(Sequence::iter);
        items.filter_map(move |item| item.get(skipped..))
    }

    /// Appends an element of [`Collection::encoded`]. Returns `false` if it is malformed or a duplicate.
    pub(super) fn push_encoded(&mut self, element: &[u8]) -> bool {
        let entry = table::decode_entry(element)
            .filter(|(name, value)| name.len().max(value.len()) <= VALUE_MAX_BYTES);
        match (self, entry) {
            (Collection::List(list), _) => {
                list.insert(list.len(), element);
                element.len() <= VALUE_MAX_BYTES
            }
            (Collection::Stream(stream), _) => stream.push_part(element),
            (_, None) => false,
            (Collection::Hash(table), Some((name, value))) => table.insert(name, value),
            (Collection::Set(table), Some((name, value))) => value.is_empty() && table.insert(name, value),
            (Collection::SortedSet(set), Some((name, value))) => {
                Score::from_bytes(value).is_some_and(|score| set.insert(name, score))
            }
        }
    }

    /// A copy whose size and digest are computed from the elements, or `None` if they are corrupt.
    pub(super) fn rebuilt(&self) -> Option<Collection> {
        if let Some(stream) = self.stream() {
            return stream.rebuilt().map(|copy| Collection::Stream(Box::new(copy)));
        }
        let mut copy = Collection::empty(self.kind())?;
        let is_valid = self.encoded().all(|element| copy.push_encoded(element));
        let is_same = self
            .sequences()
            .zip(copy.sequences())
            .all(|(old, new)| old.iter().eq(new.iter()));
        (is_valid && is_same).then_some(copy)
    }

    /// The memory that this version does not share with a newer one.
    pub(super) fn unshared_bytes(&self, newer: &Collection) -> usize {
        match (self.stream(), newer.stream()) {
            (Some(old), Some(new)) => return old.unshared_bytes(new),
            (None, None) => {}
            _ => return self.bytes(),
        }
        self.sequences()
            .zip(newer.sequences())
            .map(|(old, new)| old.unshared_bytes(new))
            .sum()
    }

    fn sequences(&self) -> impl Iterator<Item = &Sequence> {
        let order = if let Collection::SortedSet(set) = self {
            Some(set.order())
        } else {
            None
        };
        self.items().into_iter().chain(order)
    }
}
