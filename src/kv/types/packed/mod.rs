//! A hash, list, set or sorted set of up to 128 short entries, in one allocation.
//!
//! ```text
//! layout u8 │ entries u8 │ size for max_memory u16 │ digest u64 │ order │ tags │ payloads
//! ```
//!
//! An entry is one [`cell`] for its name and, depending on the [`Layout`], one for its value. The entries are in the
//! order of the list, or of the paged table. The tags are apart from the payloads, so an entry is found from either end
//! by adding up a few adjacent bytes. Only a sorted set has an order: the index of each entry, by score and name.
//!
//! A change builds a new allocation of the exact size, and leaves the old one to any clone. That copies no more than a
//! change to the paged form can: one block, or two for a sorted set.

mod cell;
mod rows;

use std::ops::Range;

use arrayvec::ArrayVec;
use triomphe::Arc;

use super::{ELEMENT_BYTES, Element, Entry, Pair};
use crate::base::defragment::{Defragmenter, Relocate};
use crate::base::sequence::join;
pub(super) use cell::STRING_MAX_BYTES;
use cell::{Cell, payload_len};
use rows::Rows;

/// The most entries. A larger table is sorted by hash, which the packed form does not store.
pub(super) const LEN_MAX: usize = 128;

/// With the header and the count of references, this is a block of a sequence.
const COLUMNS_MAX_BYTES: usize = 2048 - size_of::<usize>() - HEADER_BYTES - DIGEST_BYTES;

const HEADER_BYTES: usize = 4;
const DIGEST_BYTES: usize = 8;

/// A table of up to this many entries stores no digest, which is cheap to compute and would be much of its memory.
const UNDIGESTED_LEN_MAX: usize = 4;

#[cfg(test)]
thread_local! {
    /// Keeps every collection paged, for comparison.
    pub(in crate::kv) static IS_DISABLED: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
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
    fn cells(self) -> usize {
        1 + usize::from(matches!(self, Layout::Pairs | Layout::Scores))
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

    /// What appending each entry with [`Packed::splice`] gives.
    pub(super) fn from_pairs(layout: Layout, pairs: &[Pair<'_>], digest: &dyn Fn() -> u64) -> Option<Packed> {
        let len = Some(pairs.len()).filter(|len| *len <= LEN_MAX)?;
        let mut order = ArrayVec::<u8, LEN_MAX>::new();
        if layout == Layout::Scores {
            order.extend(0..len as u8);
            order.sort_unstable_by_key(|index| {
                pairs.get(usize::from(*index)).map(|(name, score)| (score, name))
            });
        }
        let mut tags = ArrayVec::<u8, { 2 * LEN_MAX }>::new();
        let (mut payloads, mut size) = (Vec::with_capacity(layout.max_bytes()), 0);
        for &(name, value) in pairs {
            size += entry_bytes((name.into(), value.into()));
            for cell in layout.encode((name, value))?.iter().take(layout.cells()) {
                tags.push(cell.tag);
                payloads.extend_from_slice(cell.payload());
            }
        }
        let bytes =
            Some(order.len() + tags.len() + payloads.len()).filter(|bytes| *bytes <= layout.max_bytes())?;
        let [low, high] = (size as u16).to_le_bytes();
        let digest = layout.has_digest(len).then(|| digest().to_le_bytes());
        let digest: &[u8] = digest.as_ref().map_or(&[], |digest| digest);
        let parts: [&[u8]; 5] = [
            &[layout as u8, len as u8, low, high],
            digest,
            &order,
            &tags,
            &payloads,
        ];
        Some(Packed(join(parts, HEADER_BYTES + digest.len() + bytes)))
    }

    #[inline]
    fn header(&self) -> [u8; HEADER_BYTES] {
        self.0.first_chunk().copied().unwrap_or_default()
    }

    #[inline]
    pub(super) fn layout(&self) -> Layout {
        let layout = Layout::ALL.get(usize::from(self.header()[0]));
        layout.copied().unwrap_or(Layout::List)
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.header()[1].into()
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

    /// The index of the entry of a sorted set that has this rank.
    pub(super) fn index_of_rank(&self, rank: usize) -> Option<usize> {
        self.columns().order.get(rank).copied().map(usize::from)
    }

    /// The number of entries of a sorted set that sort before this one.
    pub(super) fn rank(&self, (name, value): Pair<'_>) -> usize {
        let mut rows = self.iter();
        self.columns().order.partition_point(|index| {
            let entry = rows.read(usize::from(*index));
            entry.is_some_and(|own| (&*own.1, &*own.0) < (value, name))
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
        let [low, high] = ((self.bytes() - removed_bytes + added_bytes) as u16).to_le_bytes();

        let order = match layout {
            Layout::Scores => self.new_order(indexes, new)?,
            _ => ArrayVec::new(),
        };
        let digest = layout.has_digest(len).then(|| digest().to_le_bytes());
        let tags = [name.tag, value.tag];
        let parts: [&[u8]; 10] = [
            &[layout as u8, len as u8, low, high],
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
        let fits = len <= LEN_MAX && bytes <= layout.max_bytes();
        fits.then(|| Packed(join(parts, header.len() + digest.len() + bytes)))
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

fn entry_bytes((name, value): Entry<'_>) -> usize {
    name.len() + value.len() + ELEMENT_BYTES
}

impl Relocate for Packed {
    fn relocate(&mut self, pass: &mut Defragmenter) {
        self.0.relocate(pass);
    }
}
