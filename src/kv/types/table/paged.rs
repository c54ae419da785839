//! A table of any size, held in a [`Sequence`].
//!
//! ```text
//! item    hash of the name u32 │ entry
//! ```
//!
//! A small table keeps insertion order, as in Redis. A larger one is sorted by its items, and so by hash, which makes a
//! hash a scan cursor that is valid on any node and after any change. Colliding names do not degrade lookups.

use arrayvec::ArrayVec;
use xxhash_rust::xxh3::xxh3_64;

use super::expiry::Expiries;
use super::order::Order;
use super::{HASH_BYTES, LONG_NAME, Pair, Table, decode_entry};
use crate::base::defragment::{Defragmenter, Relocate};
use crate::base::sequence::{Builder, Sequence};
use crate::kv::types::Element;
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
    /// See [`Table::from_distinct`].
    pub(super) fn from_distinct<'a, T>(
        entries: &[(Element<'a>, T)],
        value: impl Fn(&T) -> Element<'a>,
    ) -> Paged {
        let (mut items, mut summary) = (Builder::default(), Summary::default());
        let mut push = |(name, other): &(Element<'a>, T)| {
            with_item(name, &value(other), |item| {
                summary += summarize(item);
                items.push(item);
            });
        };
        match entries.len() > SMALL_MAX {
            true => Table::sorted(entries).into_iter().for_each(&mut push),
            false => entries.iter().for_each(&mut push),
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
        with_item(name, &[], |prefix| {
            find(&self.items, prefix).1?.get(prefix.len()..)
        })
    }

    /// The whole entry with this name.
    pub(super) fn get_encoded(&self, name: &[u8]) -> Option<&[u8]> {
        with_item(name, &[], |prefix| find(&self.items, prefix).1?.get(HASH_BYTES..))
    }

    /// The index of a name that is present.
    pub(super) fn index(&self, name: &[u8]) -> usize {
        with_item(name, &[], |prefix| find(&self.items, prefix).0)
    }

    /// Stores the value if the name's old one, or its absence, meets the condition. Returns whether it is added.
    pub(super) fn insert_if(
        &mut self,
        (name, value): Pair<'_>,
        condition: impl FnOnce(Option<&[u8]>) -> bool,
    ) -> bool {
        with_item(name, value, |item| {
            let (index, old) = find(&self.items, item.split_at(item.len() - value.len()).0);
            if !condition(old.map(|old| entry(old).1)) || old == Some(item) {
                return false;
            }
            let is_new = old.is_none();
            if let Some(old) = old {
                self.order.remove(entry(old));
                self.summary -= summarize(old);
                self.items.replace(index, item);
            } else {
                self.items.insert(index, item);
                if self.len() == SMALL_MAX + 1 {
                    self.items.sort();
                }
            }
            self.order.insert((name, value));
            self.summary += summarize(item);
            is_new
        })
    }

    /// Returns whether the name was present.
    pub(super) fn remove(&mut self, name: &[u8]) -> bool {
        let (index, Some(old)) = with_item(name, &[], |prefix| find(&self.items, prefix)) else {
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

    #[inline]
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
    let hash = stored_hash(prefix);
    let matches = |item: &[u8]| stored_hash(item) == hash && item.starts_with(prefix);
    let found = items.iter().enumerate().find(|(_, item)| matches(item));
    found.map_or((items.len(), None), |(index, item)| (index, Some(item)))
}

/// Calls `read` with the item of this entry. That of an empty value is the prefix by which the name is found.
#[inline]
fn with_item<R>(name: &[u8], value: &[u8], read: impl FnOnce(&[u8]) -> R) -> R {
    let short = u8::try_from(name.len()).unwrap_or(LONG_NAME);
    let ([a, b, c, d], [e, f, g, h]) = (Table::hash(name).to_be_bytes(), (name.len() as u32).to_be_bytes());
    match short {
        LONG_NAME => read(&[&[a, b, c, d, short, e, f, g, h], name, value].concat()),
        _ => with_joined([&[a, b, c, d, short], name, value], read),
    }
}

/// Calls `read` with the parts as one string, which is on the stack if it is short.
#[inline]
pub(super) fn with_joined<R, const N: usize>(parts: [&[u8]; N], read: impl FnOnce(&[u8]) -> R) -> R {
    const SHORT_MAX_BYTES: usize = 512;
    let mut short = ArrayVec::<u8, SHORT_MAX_BYTES>::new();
    let fits = parts
        .iter()
        .all(|part| part.is_empty() || short.try_extend_from_slice(part).is_ok());
    let long = if fits { Vec::new() } else { parts.concat() };
    read(if fits { &short } else { &long })
}

/// The hash with which an item starts.
#[inline]
pub(super) fn stored_hash(item: &[u8]) -> u32 {
    item.first_chunk().copied().map_or(0, u32::from_be_bytes)
}

#[inline]
pub(super) fn entry(item: &[u8]) -> Pair<'_> {
    item.get(HASH_BYTES..).and_then(decode_entry).unwrap_or_default()
}

/// What an entry adds to the summary.
pub(super) fn summary_of((name, value): Pair<'_>) -> Summary {
    with_item(name, value, summarize)
}

#[inline]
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
