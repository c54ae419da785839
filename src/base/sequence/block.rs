//! A leaf of a sequence: consecutive items packed into one allocation, which is changed in place unless it is shared.
//!
//! The items are followed by the 16-bit offsets of all but the first. An item that needs no offset can have any length,
//! so a large item gets a block of its own and is never copied again.

use std::ops::Range;

use crate::base::defragment::{Defragmenter, Relocate};
use triomphe::{Arc, UniqueArc};

/// The reference count that precedes the data.
const HEADER_BYTES: usize = size_of::<usize>();

/// A change moves half of its block, so these limits trade write time for memory.
const MAX_BYTES: usize = 2048 - HEADER_BYTES;
const MAX_ITEMS: usize = 256;

const CACHE_LINE_BYTES: usize = 64;

#[derive(Clone, Debug, Default)]
pub(super) struct Block {
    /// May be longer than `bytes`.
    buffer: Option<Arc<[u8]>>,
    bytes: u32,
    len: u32,
}

/// An item to insert.
#[derive(Clone, Copy)]
pub(super) enum Item<'a> {
    New(&'a [u8]),
    /// The new first or last item of the sequence. It starts a block instead of splitting a full one.
    Pushed(&'a [u8]),
    /// The item at this index of a block. If it is large, it is shared.
    Of(&'a Block, usize),
}

impl<'a> Item<'a> {
    fn bytes(self) -> &'a [u8] {
        match self {
            Item::New(bytes) | Item::Pushed(bytes) => bytes,
            Item::Of(block, index) => block.item(index),
        }
    }

    fn to_block(self) -> Block {
        match self {
            Item::New(bytes) | Item::Pushed(bytes) => Block::new(bytes, 1),
            Item::Of(block, index) => block.slice(index..index + 1),
        }
    }
}

/// Rounds a size up to what the allocator would use anyway: it has four size classes per power of two.
fn capacity_for(bytes: usize) -> usize {
    let total = bytes + HEADER_BYTES;
    total.next_multiple_of(HEADER_BYTES.max((1 << total.ilog2()) / 4)) - HEADER_BYTES
}

/// Copies `from` into `to` at this offset.
fn put(to: &mut [u8], at: usize, from: &[u8]) {
    if let Some(to) = to.get_mut(at..at + from.len()) {
        to.copy_from_slice(from);
    }
}

/// Whether `item` sorts before `probe`. Most differ in their first eight bytes.
#[inline]
fn is_below(item: &[u8], probe: &[u8]) -> bool {
    match (item.first_chunk::<8>(), probe.first_chunk::<8>()) {
        (Some(left), Some(right)) if left != right => u64::from_be_bytes(*left) < u64::from_be_bytes(*right),
        _ => item < probe,
    }
}

impl Block {
    fn new(data: &[u8], len: usize) -> Block {
        Block {
            buffer: (len > 0).then(|| data.into()),
            bytes: data.len() as u32,
            len: len as u32,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.len as usize
    }

    pub(super) fn data(&self) -> &[u8] {
        let buffer = self.buffer.as_deref().unwrap_or_default();
        buffer.get(..self.bytes as usize).unwrap_or_default()
    }

    fn parts(&self) -> (&[u8], &[[u8; 2]]) {
        let data = self.data();
        let (items, offsets) = data.split_at(data.len() - 2 * self.len().saturating_sub(1));
        (items, offsets.as_chunks().0)
    }

    fn offset(&self, index: usize) -> usize {
        let (items, offsets) = self.parts();
        let stored = |at| {
            offsets
                .get(at)
                .map_or(items.len(), |offset| u16::from_le_bytes(*offset).into())
        };
        index.checked_sub(1).map_or(0, stored)
    }

    #[inline]
    pub(super) fn item(&self, index: usize) -> &[u8] {
        let span = self.offset(index)..self.offset(index + 1);
        self.data().get(span).unwrap_or_default()
    }

    /// The size of the items and their offsets.
    pub(super) fn bytes(&self) -> usize {
        self.bytes as usize
    }

    /// The number of items below `probe` in a sorted block.
    pub(super) fn rank(&self, probe: &[u8]) -> usize {
        // These loads miss the cache together. Those of the search would do so one after the other.
        let lines = self.data().iter().take(MAX_BYTES).step_by(CACHE_LINE_BYTES);
        std::hint::black_box(lines.fold(0, |all, byte| all ^ byte));
        let (items, offsets) = self.parts();
        let first_is_below = self.len > 0 && is_below(self.item(0), probe);
        let (mut low, mut size) = (0, offsets.len());
        while size > 0 {
            let half = size / 2;
            let bound = |at| {
                offsets
                    .get(at)
                    .map_or(items.len(), |at| u16::from_le_bytes(*at).into())
            };
            let item = items
                .get(bound(low + half)..bound(low + half + 1))
                .unwrap_or_default();
            low = std::hint::select_unpredictable(is_below(item, probe), low + size - half, low);
            size = half;
        }
        usize::from(first_is_below) + low
    }

    fn slice(&self, range: Range<usize>) -> Block {
        if range.len() == self.len() {
            self.clone()
        } else {
            Block::concat(&[(self, range)])
        }
    }

    /// Replaces a range with an item or with nothing. Returns the blocks that follow this one if it had to be split.
    pub(super) fn splice(&mut self, range: Range<usize>, item: Option<Item<'_>>) -> Vec<Block> {
        let bytes = item.map(Item::bytes);
        let is_large =
            self.bytes as usize > MAX_BYTES || bytes.is_some_and(|bytes| bytes.len() > MAX_BYTES / 2);
        let starts_block = matches!(item, Some(Item::Pushed(bytes))
            if self.len() == MAX_ITEMS || self.bytes as usize + bytes.len() + 2 > MAX_BYTES);
        if is_large || starts_block || range.len() == self.len() {
            let kept = |range: Range<usize>| (!range.is_empty()).then(|| self.slice(range));
            let new = item.map(Item::to_block);
            let mut blocks = [kept(0..range.start), new, kept(range.end..self.len())]
                .into_iter()
                .flatten();
            *self = blocks.next().unwrap_or_default();
            return blocks.collect();
        }
        self.edit(range, bytes);
        if self.bytes as usize <= MAX_BYTES && self.len() <= MAX_ITEMS {
            return Vec::new();
        }
        let middle = self.len() / 2;
        let right = self.slice(middle..self.len());
        *self = self.slice(0..middle);
        vec![right]
    }

    /// Like [`Block::splice`], if some items remain and the result is shorter than `2 * MAX_BYTES`.
    fn edit(&mut self, range: Range<usize>, item: Option<&[u8]>) {
        let (start, end) = (self.offset(range.start), self.offset(range.end));
        if let Some(new) = item.filter(|new| range.len() == 1 && new.len() == end - start)
            && let Some(buffer) = self.buffer.as_mut().and_then(Arc::get_mut)
        {
            return put(buffer, start, new);
        }
        let (old_items, old_offsets) = self.parts();
        let (new, old_end) = (item.unwrap_or_default(), old_items.len());
        let len = self.len() - range.len() + usize::from(item.is_some());
        let shift = (start + new.len()).wrapping_sub(end) as u16;

        // The offsets of all items, including the first.
        let mut offsets = [[0; 2]; MAX_ITEMS + 2];
        put(offsets.as_flattened_mut(), 2, old_offsets.as_flattened());
        let after = range.start + usize::from(item.is_some());
        offsets.copy_within(range.end..self.len(), after);
        for offset in offsets.get_mut(after..len).unwrap_or_default() {
            *offset = u16::from_le_bytes(*offset).wrapping_add(shift).to_le_bytes();
        }
        put(
            offsets.as_flattened_mut(),
            2 * range.start,
            &(start as u16).to_le_bytes(),
        );
        let offsets = offsets.get(1..len).unwrap_or_default().as_flattened();

        let new_end = old_end - (end - start) + new.len();
        let bytes = new_end + offsets.len();
        let fits = |buffer: &&mut [u8]| (bytes..=2 * capacity_for(bytes)).contains(&buffer.len());
        if let Some(buffer) = self.buffer.as_mut().and_then(Arc::get_mut).filter(fits) {
            buffer.copy_within(end..old_end, start + new.len());
            put(buffer, start, new);
            put(buffer, new_end, offsets);
        } else {
            let old = self.data();
            let (before, rest) = (old.get(..start), old.get(end..old_end));
            let parts = [before.unwrap_or_default(), new, rest.unwrap_or_default(), offsets];
            self.buffer = Some(join(parts, capacity_for(bytes)));
        }
        (self.bytes, self.len) = (bytes as u32, len as u32);
    }

    /// Joins two neighbours if the result leaves room to grow.
    pub(super) fn merged(&self, next: &Block) -> Option<Block> {
        let fits = self.bytes as usize + next.bytes as usize <= MAX_BYTES * 3 / 4
            && self.len() + next.len() <= MAX_ITEMS * 3 / 4;
        fits.then(|| Block::concat(&[(self, 0..self.len()), (next, 0..next.len())]))
    }

    /// Callers pass less than `2 * MAX_BYTES`, so the offsets fit.
    fn concat(runs: &[(&Block, Range<usize>)]) -> Block {
        let mut packer = Packer::default();
        for (block, range) in runs {
            range.clone().for_each(|index| packer.append(block.item(index)));
        }
        packer.take().unwrap_or_default()
    }
}

/// The parts in one allocation, padded with zeros.
pub(crate) fn join<const N: usize>(parts: [&[u8]; N], capacity: usize) -> Arc<[u8]> {
    let mut buffer: UniqueArc<[u8]> = std::iter::repeat_n(0, capacity).collect();
    let mut at = 0;
    for part in parts {
        put(&mut buffer, at, part);
        at += part.len();
    }
    buffer.shareable()
}

/// Packs consecutive items into full blocks.
#[derive(Debug, Default)]
pub(super) struct Packer {
    items: Vec<u8>,
    offsets: Vec<u8>,
    len: usize,
}

impl Packer {
    /// Returns the items so far if the new one does not fit beside them.
    pub(super) fn push(&mut self, item: &[u8]) -> Option<Block> {
        let bytes = self.items.len() + self.offsets.len() + item.len() + 2;
        let full = (bytes > MAX_BYTES || self.len == MAX_ITEMS).then(|| self.take());
        self.append(item);
        full.flatten()
    }

    fn append(&mut self, item: &[u8]) {
        if self.len > 0 {
            self.offsets.extend((self.items.len() as u16).to_le_bytes());
        }
        self.items.extend_from_slice(item);
        self.len += 1;
    }

    /// Returns the items so far, if there are any.
    pub(super) fn take(&mut self) -> Option<Block> {
        self.items.append(&mut self.offsets);
        let block = Block::new(&self.items, std::mem::take(&mut self.len));
        self.items.clear();
        (block.len > 0).then_some(block)
    }
}

impl Relocate for Block {
    fn relocate(&mut self, pass: &mut Defragmenter) {
        self.buffer.iter_mut().for_each(|buffer| buffer.relocate(pass));
    }
}
