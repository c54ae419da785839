//! The memory that a key would take, for a tool that has the data but no store.
//!
//! It builds each value as a node would, and adds the allocator's rounding to what [`Store::footprint`] counts. A long
//! value is estimated in parts, so that only one of them is in memory.
//!
//! [`Store::footprint`]: super::store::Store::footprint

use super::store::footprint;
use crate::base::defragment::size_class;
use crate::kv::types::batch::Batch;
use crate::kv::types::stream::{CONSUMER_BYTES, DELIVERY_BYTES, GROUP_BYTES, STREAM_BYTES};
use crate::kv::types::{Collection, Item, ValueType};

/// The count of references and the digest.
const HEADER_BYTES: usize = 16;

/// The memory of a part of a value.
#[derive(Default)]
pub(crate) struct MemoryEstimate {
    /// The first items of the collection.
    batch: Batch,
    collection: Option<Collection>,
    other_bytes: usize,
}

impl MemoryEstimate {
    /// The memory of a key besides its value.
    pub(crate) fn of_key(key: &[u8], kind: ValueType) -> u64 {
        let empty = if kind == ValueType::Stream {
            STREAM_BYTES
        } else {
            0
        };
        footprint(1, 0) + (string_bytes(key) + empty) as u64
    }

    /// Adds an item. A part need not contain the group of a consumer or a pending entry.
    pub(crate) fn add(&mut self, item: &Item<'_>) {
        if self.collection.is_none() {
            if self.batch.push(item) {
                return;
            }
            self.collection = self.batch.take().or_else(|| Collection::empty(item.kind()));
        }
        match (&mut self.collection, item) {
            (_, Item::String(string)) => self.other_bytes += string_bytes(string),
            (Some(Collection::List(list)), Item::ListElement(element)) => list.insert(list.len(), element),
            (Some(Collection::Set(set)), Item::SetMember(member)) => _ = set.insert(member, &[]),
            (Some(Collection::SortedSet(set)), Item::ScoredMember(member, score)) => {
                set.insert(member, *score);
            }
            (Some(Collection::Hash(hash)), Item::Field(name, value, expiry)) => {
                hash.insert(name, value);
                if expiry.is_some() {
                    hash.set_expiry(name, Some(1));
                }
            }
            (Some(Collection::Stream(stream)), Item::Entry(id, fields)) => _ = stream.append(*id, fields),
            (_, Item::Group(name, ..)) => self.other_bytes += GROUP_BYTES + name.len(),
            (_, Item::Consumer(_, name, ..)) => self.other_bytes += CONSUMER_BYTES + name.len(),
            (_, Item::Pending(..)) => self.other_bytes += DELIVERY_BYTES,
            _ => {}
        }
    }

    pub(crate) fn bytes(mut self) -> u64 {
        let of_collection = |collection: &Collection| {
            let bytes = collection.bytes() + collection.index_bytes();
            match collection {
                Collection::Stream(_) => bytes.saturating_sub(STREAM_BYTES),
                _ if collection.is_packed() => {
                    size_class(bytes - collection.correction().saved_bytes as usize)
                }
                _ => bytes,
            }
        };
        let collection = self.collection.or_else(|| self.batch.take());
        (collection.as_ref().map_or(0, of_collection) + self.other_bytes) as u64
    }
}

/// The allocation of a name or a string, unless the tree holds it inline.
fn string_bytes(string: &[u8]) -> usize {
    match footprint(1, string.len() as u64) > footprint(1, 0) {
        true => size_class(string.len())
            .max(string.len() + HEADER_BYTES)
            .next_multiple_of(HEADER_BYTES),
        false => 0,
    }
}
