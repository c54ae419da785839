//! A table of any size, held in a [`Sequence`].
//!
//! ```text
//! item    hash of the name u32 │ entry
//! ```
//!
//! A small table keeps insertion order, as in Redis. A larger one is sorted by its items, and so by hash, which makes a
//! hash a scan cursor that is valid on any node and after any change. Colliding names do not degrade lookups.

use xxhash_rust::xxh3::xxh3_64;

use super::expiry::Expiries;
use super::order::Order;
use super::{HASH_BYTES, LONG_NAME, Pair, Table, decode_entry};
use crate::base::defragment::{Defragmenter, Relocate};
use crate::base::sequence::{Builder, Sequence};
use crate::kv::types::summary::Summary;

pub(super) const SMALL_MAX: usize = 128;

#[derive(Clone, Debug, Default)]
pub(super) struct Paged {
    items: Sequence,
    summary: Summary,
    /// [`Table`] keeps them consistent with the items.
    pub(super) expiries: Expiries,
    pub(super) order: Order,
    /// Whether it has had too many entries for the packed form since the last attempt to pack it.
    pub(super) was_large: bool,
}

impl Paged {
    /// See [`Table::from_distinct`]. Each entry starts with the hash of its name.
    pub(super) fn from_distinct<V: AsRef<[u8]>>(mut entries: Vec<(u32, &[u8], V)>) -> Paged {
        if entries.len() > SMALL_MAX {
            entries.sort_unstable_by_key(|&(hash, name, _)| (hash, name.len(), name));
        }
        let (mut items, mut summary) = (Builder::default(), Summary::default());
        for (_, name, value) in entries {
            let mut item = prefix(name, value.as_ref().len());
            item.extend_from_slice(value.as_ref());
            summary += summarize(&item);
            items.push(&item);
        }
        let items = items.finish();
        Paged {
            items,
            summary,
            ..Paged::default()
        }
    }

    fn len(&self) -> usize {
        self.items.len()
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<&[u8]> {
        let prefix = prefix(name, 0);
        find(&self.items, &prefix).1?.get(prefix.len()..)
    }

    /// The whole entry with this name.
    pub(super) fn get_encoded(&self, name: &[u8]) -> Option<&[u8]> {
        find(&self.items, &prefix(name, 0)).1?.get(HASH_BYTES..)
    }

    /// The index of a name that is present.
    pub(super) fn index(&self, name: &[u8]) -> usize {
        find(&self.items, &prefix(name, 0)).0
    }

    /// Returns whether the name is new.
    pub(super) fn insert(&mut self, name: &[u8], value: &[u8]) -> bool {
        let mut item = prefix(name, value.len());
        let (index, old) = find(&self.items, &item);
        if let Some(old) = old {
            self.order.remove(entry(old));
        }
        self.order.insert((name, value));
        let old = old.map(summarize);
        item.extend_from_slice(value);
        self.summary += summarize(&item);
        if let Some(old) = old {
            self.summary -= old;
            self.items.replace(index, item);
        } else {
            self.items.insert(index, item);
            if self.len() == SMALL_MAX + 1 {
                self.items.sort();
            }
        }
        old.is_none()
    }

    /// Returns whether the name was present.
    pub(super) fn remove(&mut self, name: &[u8]) -> bool {
        let (index, Some(old)) = find(&self.items, &prefix(name, 0)) else {
            return false;
        };
        self.order.remove(entry(old));
        self.summary -= summarize(old);
        self.items.remove(index..index + 1);
        true
    }

    /// Removes the entries that meet a condition, in one pass over all. Leaves the expiries and the order alone.
    pub(super) fn remove_where(&mut self, is_removed: impl Fn(Pair<'_>) -> bool) {
        let mut kept = Builder::default();
        for item in self.items.iter() {
            if is_removed(entry(item)) {
                self.summary -= summarize(item);
            } else {
                kept.push(item);
            }
        }
        self.items = kept.finish();
    }

    pub(super) fn items(&self) -> &Sequence {
        &self.items
    }

    pub(super) fn summary(&self) -> Summary {
        self.summary
    }
}

/// Returns the index at which the item with this prefix is or belongs, and the item.
fn find<'a>(items: &'a Sequence, prefix: &[u8]) -> (usize, Option<&'a [u8]>) {
    if items.len() > SMALL_MAX {
        let (index, item) = items.search(prefix);
        return (index, item.filter(|item| item.starts_with(prefix)));
    }
    let matches = |item: &[u8]| item.first() == prefix.first() && item.starts_with(prefix);
    let found = items.iter().enumerate().find(|(_, item)| matches(item));
    found.map_or((items.len(), None), |(index, item)| (index, Some(item)))
}

/// The part of an item before its value, with capacity for the value.
fn prefix(name: &[u8], value_bytes: usize) -> Vec<u8> {
    let short = u8::try_from(name.len()).unwrap_or(LONG_NAME);
    let long = (name.len() as u32).to_be_bytes();
    let long = if short == LONG_NAME { long.as_slice() } else { &[] };
    let mut item = Vec::with_capacity(HASH_BYTES + 1 + long.len() + name.len() + value_bytes);
    item.extend(Table::hash(name).to_be_bytes());
    item.push(short);
    item.extend_from_slice(long);
    item.extend_from_slice(name);
    item
}

pub(super) fn entry(item: &[u8]) -> Pair<'_> {
    item.get(HASH_BYTES..).and_then(decode_entry).unwrap_or_default()
}

fn summarize(item: &[u8]) -> Summary {
    let (name, value) = entry(item);
    Summary::element(name.len() + value.len(), xxh3_64(item))
}

impl Relocate for Paged {
    fn relocate(&mut self, pass: &mut Defragmenter) {
        self.items.relocate(pass);
        self.order.relocate(pass);
    }
}
