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
mod order;
mod paged;

use std::borrow::Cow;
use std::ops::Range;

use arrayvec::ArrayVec;
use xxhash_rust::xxh3::xxh3_64;

use super::form::Form;
use super::packed::{self, Layout, Packed};
use super::shared::Shared;
use super::summary::Summary;
use super::{Element, Scored};
use crate::base::defragment::{Defragmenter, Relocate};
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

    /// The set that results from inserting these members in order. They must differ.
    pub(in crate::kv) fn from_distinct<'a>(members: impl ExactSizeIterator<Item = &'a [u8]>) -> Table {
        if members.len() <= Layout::Names.max_len() {
            return Table::from_few(
                Layout::Names,
                members.map(|member| borrowed((member, &[]))).collect(),
            );
        }
        let entries = members.map(|member| (Table::hash(member), member, []));
        Table(Form::Paged(Paged::from_distinct(entries.collect()).into()))
    }

    /// The same for a sorted set.
    pub(super) fn from_distinct_scored<'a>(mut members: Vec<Scored<'a>>) -> Table {
        let entry = |&(member, score): &Scored<'a>| (member, Element::word(score.to_bytes()));
        if members.len() <= packed::LEN_MAX {
            return Table::from_few(Layout::Scores, members.iter().map(entry).collect());
        }
        let entries = members
            .iter()
            .map(|(member, score)| (Table::hash(member), &**member, score.to_bytes()));
        let mut paged = Paged::from_distinct(entries.collect());
        members.sort_unstable_by_key(|&(member, score)| (score, member));
        paged.order = Order::from_sorted(members.iter().map(entry));
        Table(Form::Paged(paged.into()))
    }

    /// A large table is sorted by this, then by the length of the name, and then by the name.
    pub(in crate::kv) fn hash(name: &[u8]) -> u32 {
        xxh3_64(name) as u32
    }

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

    /// [`Table::get`] for about `count` names. A large packed set is decoded once if the searches would decode more.
    pub(in crate::kv) fn getter<'a>(&'a self, count: usize) -> impl Fn(&[u8]) -> Option<Element<'a>> {
        let pays = matches!(self.0, Form::Packed(_))
            && !self.is_small()
            && count > self.len() / self.len().ilog2() as usize;
        let decoded = pays.then(|| Vec::from_iter(self.iter().map(|entry| (Table::hash(&entry.0), entry))));
        move |name| {
            let Some(decoded) = &decoded else {
                return self.get(name);
            };
            let hash = Table::hash(name);
            let rest = decoded
                .iter()
                .skip(decoded.partition_point(|(own, _)| *own < hash));
            let mut candidates = rest.take_while(|(own, _)| *own == hash);
            candidates.find_map(|(_, (own, value))| (**own == *name).then_some(*value))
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

    fn range(&self, indexes: Range<usize>) -> impl ExactSizeIterator<Item = Entry<'_>> {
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
            Form::Paged(paged) => Some(u32::from_be_bytes(*paged.items().get(index)?.first_chunk()?)),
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
        self.edit_paged(|paged| paged.insert(name, value))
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
    let key = sort_key(name.into());
    let index = packed.partition_point(|own| sort_key(own) < key);
    let found = packed.range(index..index + 1).find(|(own, _)| **own == *name);
    (index, found.map(|(_, value)| value))
}

fn unpack(layout: Layout, mut entries: Vec<Entry<'_>>) -> Paged {
    let hashed = entries
        .iter()
        .map(|(name, value)| (Table::hash(name), &**name, *value));
    let mut paged = Paged::from_distinct(hashed.collect());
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
    let (mut item, mut sum) = (
        ArrayVec::<u8, { HASH_BYTES + 1 + 2 * packed::STRING_MAX_BYTES }>::new(),
        Summary::default(),
    );
    for (name, value) in entries {
        let [a, b, c, d] = Table::hash(&name).to_be_bytes();
        let parts: [&[u8]; 3] = [&[a, b, c, d, name.len() as u8], &name, &value];
        item.clear();
        if parts.iter().all(|part| item.try_extend_from_slice(part).is_ok()) {
            sum += Summary::element(name.len() + value.len(), xxh3_64(&item));
        }
    }
    sum
}

/// Encodes an entry of a packed table, whose name is never long.
fn encode_short((name, value): Entry<'_>) -> Vec<u8> {
    [&[name.len() as u8], &*name, &*value].concat()
}

fn borrowed((name, value): Pair<'_>) -> Entry<'_> {
    (name.into(), value.into())
}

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
