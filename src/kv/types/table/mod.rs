//! A map from names to values: the fields of a hash, or the members of a set or sorted set.
//!
//! ```text
//! entry   length of the name: u8, or 255 and u32 │ name │ value
//! ```
//!
//! A table has one of two [forms](super::form). It is always paged while a field has an expiry. Both have
//! the same order. The packed form stores no hashes, so a search of a large set computes those that it compares.

mod bulk;
mod expiry;
mod finder;
mod order;
mod paged;

use std::borrow::Cow;
use std::cmp::Ordering;
use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64;

use super::form::Form;
use super::packed::{self, Layout, Packed};
use super::shared::Shared;
use super::summary::Summary;
use super::{Element, Scored};
use crate::base::defragment::{Defragmenter, Relocate};
use crate::base::sort::sorted;
use order::Order;
use paged::Paged;

const HASH_BYTES: usize = 4;
const LONG_NAME: u8 = u8::MAX;

const _: () = assert!(packed::LEN_MAX <= paged::SMALL_MAX && packed::STRING_MAX_BYTES < LONG_NAME as usize);

/// A name and its value, as a table returns them.
pub(in crate::kv) type Entry<'a> = (Element<'a>, Element<'a>);

/// A name and its value.
pub(in crate::kv) type Pair<'a> = (&'a [u8], &'a [u8]);

#[derive(Clone, Debug)]
pub(in crate::kv) struct Table(Form<Packed, Shared<Paged>>);

impl Default for Table {
    fn default() -> Table {
        Table::empty(Layout::Names)
    }
}

impl Table {
    /// With [`Layout::Scores`], the table keeps an [order].
    pub(super) fn empty(layout: Layout) -> Table {
        Table(Form::Packed(Packed::empty(layout)))
    }

    /// The set that results from inserting these members in order, without their scores. They must differ.
    pub(in crate::kv) fn from_distinct(members: &[Scored<'_>]) -> Table {
        if members.len() <= Layout::Names.max_len() {
            let entries = members.iter().map(|(member, _)| (*member, Element::default()));
            return Table::from_few(Layout::Names, entries.collect());
        }
        Table(Form::Paged(
            Paged::from_distinct(members, |_| Element::default()).into(),
        ))
    }

    /// The same for a sorted set.
    pub(super) fn from_distinct_scored<'a>(members: &[Scored<'a>]) -> Table {
        let entry = |&(member, score): &Scored<'a>| (member, Element::word(score.to_bytes()));
        if members.len() <= packed::LEN_MAX {
            return Table::from_few(Layout::Scores, members.iter().map(entry).collect());
        }
        let mut paged = Paged::from_distinct(members, |score| Element::word(score.to_bytes()));
        paged.order = Order::from_sorted(Table::by_score(members).into_iter().map(entry));
        Table(Form::Paged(paged.into()))
    }

    /// Returns entries in the order of a large table. Those with the same name keep theirs.
    pub(in crate::kv) fn sorted<'a, 'b, T>(entries: &'b [(Element<'a>, T)]) -> Vec<&'b (Element<'a>, T)> {
        let number = |(name, _): &(Element<'a>, T)| (u64::from(Table::hash(name)) << 32) | name.len() as u64;
        sorted(entries, number, |(name, _)| name)
    }

    /// Returns members in the order of a sorted set.
    pub(in crate::kv) fn by_score<'a, 'b>(members: &'b [Scored<'a>]) -> Vec<&'b Scored<'a>> {
        sorted(members, |(_, score)| score.ordinal(), |(member, _)| member)
    }

    /// A large table is sorted by this, then by the length of the name, and then by the name.
    #[inline]
    pub(in crate::kv) fn hash(name: &[u8]) -> u32 {
        xxh3_64(name) as u32
    }

    #[inline]
    pub(in crate::kv) fn len(&self) -> usize {
        match &self.0 {
            Form::Packed(packed) => packed.len(),
            Form::Paged(paged) => paged.items().len(),
        }
    }

    pub(in crate::kv) fn get(&self, name: &[u8]) -> Option<Element<'_>> {
        match &self.0 {
            Form::Packed(packed) => locate(packed, name).1,
            Form::Paged(paged) => paged.get(name).map(Element::from),
        }
    }

    /// Whether a scan returns it whole.
    pub(in crate::kv) fn is_small(&self) -> bool {
        self.len() <= paged::SMALL_MAX
    }

    pub(in crate::kv) fn nth(&self, index: usize) -> Entry<'_> {
        self.range(index..index + 1).next().unwrap_or_default()
    }

    pub(in crate::kv) fn iter(&self) -> impl ExactSizeIterator<Item = Entry<'_>> {
        self.range(0..self.len())
    }

    /// The entries at those of these indexes that exist.
    pub(in crate::kv) fn range(
        &self,
        indexes: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = Entry<'_>> + ExactSizeIterator {
        match &self.0 {
            Form::Packed(packed) => Form::Packed(packed.range(indexes)),
            Form::Paged(paged) => Form::Paged(paged.items().range(indexes).map(paged::entry).map(borrowed)),
        }
    }

    /// Returns the next cursor, which is 0 at the end, and about `count` entries. A small table is returned whole.
    pub(in crate::kv) fn scan(&self, cursor: u64, count: usize) -> (u64, impl Iterator<Item = Entry<'_>>) {
        let rank = |cursor: u64| match (u32::try_from(cursor), &self.0) {
            (Err(_), _) => self.len(),
            (Ok(hash), Form::Packed(packed)) => packed.partition_point(|name| Table::hash(&name) < hash),
            (Ok(hash), Form::Paged(paged)) => paged.items().rank(&hash.to_be_bytes()),
        };
        let hash = |index: usize| match &self.0 {
            Form::Packed(_) => (index < self.len()).then(|| Table::hash(&self.nth(index).0)),
            Form::Paged(paged) => paged.items().get(index).map(paged::stored_hash),
        };
        let mut indexes = 0..self.len();
        if !self.is_small() {
            indexes.start = rank(cursor);
            // A cursor cannot point between names with the same hash.
            let last = hash(indexes.start.saturating_add(count.saturating_sub(1)));
            indexes.end = last.map_or(indexes.end, |last| rank(u64::from(last) + 1));
        }
        (hash(indexes.end).map_or(0, u64::from), self.range(indexes))
    }

    /// Returns whether the name is new. An old entry loses its expiry.
    pub(in crate::kv) fn insert(&mut self, name: &[u8], value: &[u8]) -> bool {
        if self.expiring_len() > 0 {
            self.set_expiry(name, None);
        }
        self.insert_keeping_expiry(name, value)
    }

    /// Returns whether the name is new.
    pub(in crate::kv) fn insert_keeping_expiry(&mut self, name: &[u8], value: &[u8]) -> bool {
        if let Form::Packed(packed) = &self.0
            && packed.layout() == Layout::Names
            && !value.is_empty()
        {
            let pairs = Table::from_few(Layout::Pairs, packed.iter().collect());
            *self = pairs;
        }
        if let Form::Packed(packed) = &self.0 {
            let indexes = match locate(packed, name) {
                (_, Some(old)) if *old == *value => return false,
                (index, old) => index..index + usize::from(old.is_some()),
            };
            if indexes.is_empty() && packed.len() == paged::SMALL_MAX {
                let entries = packed.iter().chain([borrowed((name, value))]);
                let sorted = Table::from_few(packed.layout(), entries.collect());
                *self = sorted;
                return true;
            }
            if self.splice_packed(indexes.clone(), Some((name, value))) {
                return indexes.is_empty();
            }
        }
        self.edit_paged(|paged| paged.insert_if((name, value), |_| true))
    }

    /// Returns whether the name was present.
    pub(in crate::kv) fn remove(&mut self, name: &[u8]) -> bool {
        if let Form::Packed(packed) = &self.0 {
            let (index, Some(_)) = locate(packed, name) else {
                return false;
            };
            if self.splice_packed(index..index + 1, None) {
                return true;
            }
        }
        self.shrink_paged(|paged| {
            paged.expiries.remove(name);
            paged.remove(name)
        })
    }

    /// Its size for `max_memory`.
    pub(super) fn bytes(&self) -> usize {
        match &self.0 {
            Form::Packed(packed) => packed.bytes(),
            Form::Paged(paged) => paged.summary().bytes + paged.expiries.bytes(),
        }
    }

    pub(super) fn digest(&self) -> u64 {
        match &self.0 {
            Form::Packed(packed) => packed_digest(packed),
            Form::Paged(paged) => paged.summary().digest.wrapping_add(paged.expiries.digest()),
        }
    }

    /// The entries as a snapshot stores them, each followed by its expiry if it has one.
    pub(super) fn encoded(&self) -> impl Iterator<Item = Cow<'_, [u8]>> {
        let paged = match &self.0 {
            Form::Packed(packed) => return Form::Packed(packed.iter().map(encode_short).map(Cow::Owned)),
            Form::Paged(paged) => paged,
        };
        let (mut items, mut expiry, has_expiries) = (paged.items().iter(), None, self.expiring_len() > 0);
        Form::Paged(std::iter::from_fn(move || {
            if expiry.is_some() {
                return expiry.take();
            }
            let item = items.next()?;
            if has_expiries {
                expiry = self.encoded_expiry(paged::entry(item).0);
            }
            item.get(HASH_BYTES..).map(Cow::Borrowed)
        }))
    }

    /// Whether the stored hashes are those of the names.
    pub(super) fn has_valid_hashes(&self) -> bool {
        let is_valid = |item: &[u8]| item.starts_with(&Table::hash(paged::entry(item).0).to_be_bytes());
        match &self.0 {
            Form::Packed(_) => true,
            Form::Paged(paged) => paged.items().iter().all(is_valid),
        }
    }

    /// The memory that this version does not share with a newer one.
    pub(super) fn unshared_bytes(&self, newer: &Table) -> usize {
        match (&self.0, &newer.0) {
            (Form::Packed(old), new) => old.unshared_bytes(new.packed()),
            (Form::Paged(old), Form::Paged(new)) => old.unshared_bytes(new, |old, new| {
                old.items().unshared_bytes(new.items())
                    + old.expiries.unshared_bytes(&new.expiries)
                    + old.order.unshared_bytes(&new.order)
            }),
            (Form::Paged(old), Form::Packed(_)) => self.bytes() * (1 + usize::from(old.order.is_present())),
        }
    }

    /// See [`Packed::splice`]. Returns `false` if the table is paged or has to be.
    fn splice_packed(&mut self, indexes: Range<usize>, new: Option<Pair<'_>>) -> bool {
        let Form::Packed(packed) = &mut self.0 else {
            return false;
        };
        let digest = || {
            let kept =
                packed_digest(packed).wrapping_sub(short_summary(packed.range(indexes.clone())).digest);
            kept.wrapping_add(short_summary(new.map(borrowed).into_iter()).digest)
        };
        let changed = packed.splice(indexes.clone(), new, &digest);
        changed.map(|changed| *packed = changed).is_some()
    }

    /// Changes the paged form, to which a packed table is converted first.
    fn edit_paged<R>(&mut self, edit: impl FnOnce(&mut Paged) -> R) -> R {
        let mut paged = match &mut self.0 {
            Form::Packed(packed) => unpack(packed.layout(), packed.iter().collect()),
            Form::Paged(paged) => return edit(paged),
        };
        let result = edit(&mut paged);
        self.0 = Form::Paged(paged.into());
        result
    }

    /// Removes entries from the paged form, and packs the table if that has made it small.
    fn shrink_paged<R>(&mut self, remove: impl FnOnce(&mut Paged) -> R) -> R {
        let result = self.edit_paged(|paged| {
            paged.was_large |= paged.items().len() > packed::LEN_MAX;
            remove(paged)
        });
        if packed::is_far_below_limits(self.len(), self.bytes())
            && let Form::Paged(paged) = &mut self.0
            && std::mem::take(&mut paged.was_large)
        {
            self.pack();
        }
        result
    }

    #[cold]
    fn pack(&mut self) {
        let Form::Paged(paged) = &self.0 else { return };
        let is_short = |(name, value): Entry<'_>| name.len().max(value.len()) <= packed::STRING_MAX_BYTES;
        if self.expiring_len() == 0 && self.iter().all(is_short) {
            let layout = if paged.order.is_present() {
                Layout::Scores
            } else {
                Layout::Names
            };
            let table = Table::from_few(layout, self.iter().collect());
            *self = table;
        }
    }

    pub(super) fn packed(&self) -> Option<&Packed> {
        self.0.packed()
    }
}

/// The order of a large table.
fn sort_key(name: Element<'_>) -> (u32, usize, Element<'_>) {
    (Table::hash(&name), name.len(), name)
}

/// The index at which a name is or belongs, and its value.
#[inline]
fn locate<'a>(packed: &'a Packed, name: &[u8]) -> (usize, Option<Element<'a>>) {
    if packed.len() <= paged::SMALL_MAX {
        return packed
            .find(name)
            .map_or((packed.len(), None), |(index, value)| (index, Some(value)));
    }
    locate_by_hash(packed, name)
}

/// The same in a large set. Hashes are uniform, so a few interpolations mostly find the name. It then bisects.
fn locate_by_hash<'a>(packed: &'a Packed, name: &[u8]) -> (usize, Option<Element<'a>>) {
    const INTERPOLATIONS_MAX: usize = 8;
    let (key, mut rows, mut steps) = (sort_key(name.into()), packed.iter(), 0);
    let (hash, mut indexes, mut hashes) = (u64::from(key.0), 0..packed.len(), 0..1_u64 << u32::BITS);
    while !indexes.is_empty() {
        let offset = match steps < INTERPOLATIONS_MAX {
            true => ((hash - hashes.start) * indexes.len() as u64 / (hashes.end - hashes.start)) as usize,
            false => indexes.len() / 2,
        };
        let index = indexes.start + offset;
        let Some((own, value)) = rows.read(index) else {
            break;
        };
        let own = sort_key(own);
        match own.cmp(&key) {
            Ordering::Less => (indexes.start, hashes.start) = (index + 1, own.0.into()),
            Ordering::Equal => return (index, Some(value)),
            Ordering::Greater => (indexes.end, hashes.end) = (index, u64::from(own.0) + 1),
        }
        steps += 1;
    }
    (indexes.start, None)
}

fn unpack(layout: Layout, mut entries: Vec<Entry<'_>>) -> Paged {
    let mut paged = Paged::from_distinct(&entries, |value| *value);
    if layout == Layout::Scores {
        entries.sort_unstable_by_key(|&(name, score)| (score, name));
        paged.order = Order::from_sorted(entries.into_iter());
    }
    paged
}

fn packed_digest(packed: &Packed) -> u64 {
    packed
        .digest()
        .unwrap_or_else(|| short_summary(packed.iter()).digest)
}

/// What these entries of a packed table would add to the summary of a paged one.
fn short_summary<'a>(entries: impl Iterator<Item = Entry<'a>>) -> Summary {
    let mut sum = Summary::default();
    entries.for_each(|(name, value)| sum += paged::summary_of((&name, &value)));
    sum
}

/// Encodes an entry of a packed table, whose name is never long.
#[inline]
pub(in crate::kv) fn put_short_entry(out: &mut Vec<u8>, (name, value): Entry<'_>) {
    out.push(name.len() as u8);
    out.extend_from_slice(&name);
    out.extend_from_slice(&value);
}

/// The length of that encoding.
#[inline]
pub(in crate::kv) fn short_entry_bytes((name, value): Entry<'_>) -> usize {
    1 + name.len() + value.len()
}

fn encode_short(entry: Entry<'_>) -> Vec<u8> {
    let mut out = Vec::with_capacity(short_entry_bytes(entry));
    put_short_entry(&mut out, entry);
    out
}

#[inline]
fn borrowed((name, value): Pair<'_>) -> Entry<'_> {
    (name.into(), value.into())
}

#[inline]
pub(in crate::kv) fn decode_entry(encoded: &[u8]) -> Option<Pair<'_>> {
    match encoded.split_first()? {
        (&LONG_NAME, rest) => {
            let (length, rest) = rest.split_first_chunk()?;
            rest.split_at_checked(u32::from_be_bytes(*length) as usize)
        }
        (&length, rest) => rest.split_at_checked(length.into()),
    }
}

impl Relocate for Table {
    fn relocate(&mut self, pass: &mut Defragmenter) {
        self.0.relocate(pass);
    }
}
