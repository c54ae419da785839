//! A hash, list or sorted set of up to 128 short entries, or a set of as many as fit, in one allocation.
//!
//! ```text
//! entries and layout u16 │ size for max_memory u16 │ digest u64 │ order │ tags │ payloads
//! ```
//!
//! An entry is one [`cell`] for its name and, depending on the [`Layout`], one for its value. The entries are in the
//! order of the list, or of the paged table. The tags are apart from the payloads, so an entry is found from either end
//! by adding up a few adjacent bytes. Only a sorted set has an order: the index of each entry, by score and name.
//!
//! A change builds a new allocation of the exact size, and leaves the old one to any clone. That copies no more than a
//! change to the paged form can: one block, or two for a sorted set.

mod cell;
mod edits;
mod rows;

use std::ops::Range;

use arrayvec::ArrayVec;
use triomphe::Arc;

use super::{ELEMENT_BYTES, Element, Entry, Pair};
use crate::base::defragment::{Defragmenter, Relocate};
use crate::base::sequence::join;
pub(super) use cell::STRING_MAX_BYTES;
use cell::{Cell, payload_len};
pub(super) use edits::{Edit, removals, runs};
use rows::Rows;

/// The most entries, except with [`Layout::Names`].
pub(super) const LEN_MAX: usize = 128;

/// With the header and the count of references, this is a block of a sequence.
const COLUMNS_MAX_BYTES: usize = 2048 - size_of::<usize>() - HEADER_BYTES - DIGEST_BYTES;

/// Only its bytes limit a set. A member takes at least two, unless it is empty.
const NAMES_MAX: usize = COLUMNS_MAX_BYTES / 2;

const LAYOUT_BITS: u32 = 2;
const HEADER_BYTES: usize = 4;
const DIGEST_BYTES: usize = 8;

/// A table of up to this many entries stores no digest, which is cheap to compute and would be much of its memory.
const UNDIGESTED_LEN_MAX: usize = 4;

#[cfg(test)]
thread_local! {
    /// Keeps every collection paged, for comparison.
    pub(in crate::kv) static IS_DISABLED: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
    /// How many allocations the changes have built.
    pub(in crate::kv) static COPIES: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    /// Each name is an element, and has no value.
    List,
    /// A table whose values are all empty.
    Names,
    Pairs,
    /// A table whose values are encoded scores.
    Scores,
}

impl Layout {
    const ALL: [Layout; 4] = [Layout::List, Layout::Names, Layout::Pairs, Layout::Scores];

    /// The number of cells in an entry.
    #[inline]
    fn cells(self) -> usize {
        1 + usize::from(matches!(self, Layout::Pairs | Layout::Scores))
    }

    /// The layout that a table needs once it has these entries.
    pub(super) fn for_entries(self, entries: &[Entry<'_>]) -> Layout {
        match self {
            Layout::Names if entries.iter().any(|(_, value)| !value.is_empty()) => Layout::Pairs,
            _ => self,
        }
    }

    pub(super) fn max_len(self) -> usize {
        if self == Layout::Names { NAMES_MAX } else { LEN_MAX }
    }

    /// The most for the order, the tags and the payloads.
    fn max_bytes(self) -> usize {
        COLUMNS_MAX_BYTES * if self == Layout::Scores { 2 } else { 1 }
    }

    fn has_digest(self, len: usize) -> bool {
        self == Layout::List || len > UNDIGESTED_LEN_MAX
    }

    /// Returns `None` if the layout cannot hold the entry.
    fn encode(self, (name, value): Pair<'_>) -> Option<[Cell<'_>; 2]> {
        let value = match self {
            Layout::List | Layout::Names => value.is_empty().then(Cell::default),
            Layout::Pairs => Cell::text(value),
            Layout::Scores => Cell::score(value),
        };
        Some([Cell::text(name)?, value?])
    }
}

/// Whether a paged collection with this length and size for `max_memory` is worth packing. The caller tries that once
/// for each time that the length has exceeded [`LEN_MAX`]. Many removals then pay for the conversion, and adding and
/// removing one long element cannot repeat it.
pub(super) fn is_far_below_limits(len: usize, bytes: usize) -> bool {
    len <= LEN_MAX / 2 && bytes <= COLUMNS_MAX_BYTES / 2
}

#[derive(Clone, Debug)]
pub(super) struct Packed(Arc<[u8]>);

#[derive(Clone, Copy)]
struct Columns<'a> {
    layout: Layout,
    order: &'a [u8],
    tags: &'a [u8],
    payloads: &'a [u8],
}

impl Packed {
    pub(super) fn empty(layout: Layout) -> Packed {
        let mut data = [0; HEADER_BYTES + DIGEST_BYTES];
        data[0] = layout as u8;
        let len = HEADER_BYTES + DIGEST_BYTES * usize::from(layout.has_digest(0));
        Packed(data.split_at(len).0.into())
    }

    #[inline]
    fn from_parts<const N: usize>(parts: [&[u8]; N], bytes: usize) -> Packed {
        #[cfg(test)]
        COPIES.set(COPIES.get() + 1);
        Packed(join(parts, bytes))
    }

    #[inline]
    fn header(&self) -> [u8; HEADER_BYTES] {
        self.0.first_chunk().copied().unwrap_or_default()
    }

    #[inline]
    pub(super) fn layout(&self) -> Layout {
        let layout = Layout::ALL.get(usize::from(self.header()[0] % (1 << LAYOUT_BITS)));
        layout.copied().unwrap_or(Layout::List)
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        let [shape @ .., _, _] = self.header();
        (u16::from_le_bytes(shape) >> LAYOUT_BITS).into()
    }

    /// Its size for `max_memory`.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        let [_, _, bytes @ ..] = self.header();
        u16::from_le_bytes(bytes).into()
    }

    /// What the last [`Packed::splice`] was given, unless this is a table of very few entries.
    pub(super) fn digest(&self) -> Option<u64> {
        let digest = self.0.get(HEADER_BYTES..)?.first_chunk()?;
        (self.layout().has_digest(self.len())).then(|| u64::from_le_bytes(*digest))
    }

    #[inline]
    fn columns(&self) -> Columns<'_> {
        let (layout, len) = (self.layout(), self.len());
        let start = HEADER_BYTES + DIGEST_BYTES * usize::from(layout.has_digest(len));
        let (_, rest) = self.0.split_at(start);
        let (order, rest) = rest.split_at(if layout == Layout::Scores { len } else { 0 });
        let (tags, payloads) = rest.split_at(len * layout.cells());
        Columns {
            layout,
            order,
            tags,
            payloads,
        }
    }

    /// The entries at those of these indexes that exist.
    #[inline]
    pub(super) fn range(&self, indexes: Range<usize>) -> Rows<'_> {
        Rows::new(self.columns(), indexes.start..indexes.end.min(self.len()), false)
    }

    pub(super) fn iter(&self) -> Rows<'_> {
        self.range(0..self.len())
    }

    /// The entries of a sorted set with those of these ranks that exist.
    pub(super) fn ranked(&self, ranks: Range<usize>) -> Rows<'_> {
        Rows::new(self.columns(), ranks.start..ranks.end.min(self.len()), true)
    }

    /// The indexes of the entries of a sorted set that have these ranks, which must exist.
    pub(super) fn indexes_of_ranks(&self, ranks: Range<usize>) -> Vec<usize> {
        let indexes = self.columns().order.get(ranks).unwrap_or_default();
        indexes.iter().copied().map(usize::from).collect()
    }

    /// The index of the first name that fails the test. All later ones must fail it too.
    pub(super) fn partition_point(&self, is_before: impl Fn(Element<'_>) -> bool) -> usize {
        let (mut rows, mut low, mut high) = (self.iter(), 0, self.len());
        while low < high {
            let middle = usize::midpoint(low, high);
            match rows.read(middle).is_some_and(|(name, _)| is_before(name)) {
                true => low = middle + 1,
                false => high = middle,
            }
        }
        low
    }

    /// The number of entries of a sorted set that sort before this one.
    pub(super) fn rank(&self, (name, value): Pair<'_>) -> usize {
        let ordinal = |score: &[u8]| score.first_chunk().copied().map(u64::from_be_bytes);
        let (mut rows, probe) = (self.iter(), (ordinal(value), name));
        self.columns().order.partition_point(|index| {
            let entry = rows.read(usize::from(*index));
            entry.is_some_and(|(name, score)| (ordinal(&score), &*name) < probe)
        })
    }

    /// The index of the first entry with this name, and its value.
    pub(super) fn find(&self, name: &[u8]) -> Option<(usize, Element<'_>)> {
        let (columns, wanted) = (self.columns(), Cell::text(name)?);
        let (payload, is_pair, mut end) = (wanted.payload(), columns.layout.cells() == 2, 0);
        for (at, tag) in columns.tags.iter().enumerate() {
            end += payload_len(*tag);
            if *tag != wanted.tag || is_pair && at % 2 == 1 {
                continue;
            }
            let own = columns.payloads.get(end - payload.len()..end)?;
            // Names of the same length mostly differ at their end.
            if own.last() == payload.last() && own == payload {
                return Some((at >> u8::from(is_pair), columns.value(at, end)?));
            }
        }
        None
    }

    /// Replaces the entries at these indexes, which must exist, with one entry or none. A sorted set can only append,
    /// replace or remove one entry. `digest` computes the new digest from the old entries.
    ///
    /// Returns `None` if the result does not fit.
    pub(super) fn splice(
        &self,
        indexes: Range<usize>,
        new: Option<Pair<'_>>,
        digest: &dyn Fn() -> u64,
    ) -> Option<Packed> {
        #[cfg(test)]
        if IS_DISABLED.get() {
            return None;
        }
        let (old, added) = (self.columns(), usize::from(new.is_some()));
        let (layout, len) = (old.layout, self.len() - indexes.len() + added);
        let [name, value] = new.map_or(Some(Default::default()), |new| layout.encode(new))?;
        let mut rows = self.range(indexes.clone());
        let start = rows.seek(indexes.start);
        let removed_bytes: usize = rows.by_ref().map(entry_bytes).sum();
        let end = rows.seek(indexes.end);
        let added_bytes = new.map_or(0, |(name, value)| entry_bytes((name.into(), value.into())));

        let order = match layout {
            Layout::Scores => self.new_order(indexes, new)?,
            _ => ArrayVec::new(),
        };
        let digest = layout.has_digest(len).then(|| digest().to_le_bytes());
        let tags = [name.tag, value.tag];
        let parts: [&[u8]; 10] = [
            &header(layout, len, self.bytes() - removed_bytes + added_bytes),
            digest.as_ref().map_or(&[], |digest| digest),
            &order,
            old.tags.get(..start.0)?,
            tags.get(..added * layout.cells())?,
            old.tags.get(end.0..)?,
            old.payloads.get(..start.1)?,
            name.payload(),
            value.payload(),
            old.payloads.get(end.1..)?,
        ];
        let [header, digest, columns @ ..] = parts;
        let bytes: usize = columns.iter().map(|part| part.len()).sum();
        let fits = len <= layout.max_len() && bytes <= layout.max_bytes();
        fits.then(|| Packed::from_parts(parts, header.len() + digest.len() + bytes))
    }

    /// The order of a sorted set after [`Packed::splice`].
    fn new_order(&self, indexes: Range<usize>, new: Option<Pair<'_>>) -> Option<ArrayVec<u8, LEN_MAX>> {
        let mut order = ArrayVec::new();
        order.try_extend_from_slice(self.columns().order).ok()?;
        let (index, mut rank) = (indexes.start as u8, new.map(|new| self.rank(new)));
        if !indexes.is_empty() {
            let old_rank = order.iter().position(|other| *other == index)?;
            order.remove(old_rank);
            rank = rank.map(|rank| rank - usize::from(old_rank < rank));
        }
        match rank {
            Some(rank) => order.try_insert(rank, index).ok()?,
            None => order
                .iter_mut()
                .for_each(|other| *other -= u8::from(*other > index)),
        }
        Some(order)
    }

    /// The size of its allocation.
    #[inline]
    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<usize>() + self.0.len()
    }

    /// The memory that this version does not share with a newer one.
    pub(super) fn unshared_bytes(&self, newer: Option<&Packed>) -> usize {
        match newer {
            Some(newer) if Arc::ptr_eq(&self.0, &newer.0) => 0,
            _ => self.0.len(),
        }
    }
}

impl<'a> Columns<'a> {
    /// The value that follows the name whose tag has this index, and whose payload ends at this offset.
    #[inline]
    fn value(&self, name_at: usize, offset: usize) -> Option<Element<'a>> {
        if self.layout.cells() == 1 {
            return Some(Element::default());
        }
        let tag = *self.tags.get(name_at + 1)?;
        let payload = self.payloads.get(offset..offset + payload_len(tag))?;
        Some(match self.layout {
            Layout::Scores => cell::score(tag, payload),
            _ => cell::text(tag, payload),
        })
    }
}

fn header(layout: Layout, len: usize, size: usize) -> [u8; HEADER_BYTES] {
    (((size as u32) << u16::BITS) | ((len as u32) << LAYOUT_BITS) | layout as u32).to_le_bytes()
}

fn entry_bytes((name, value): Entry<'_>) -> usize {
    name.len() + value.len() + ELEMENT_BYTES
}

impl Relocate for Packed {
    fn relocate(&mut self, pass: &mut Defragmenter) {
        self.0.relocate(pass);
    }
}
