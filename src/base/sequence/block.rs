//! A leaf of a sequence: consecutive items packed into one allocation, which is changed in place unless it is shared.
//!
//! The items are followed by the 16-bit offsets of all but the first. An item that needs no offset can have any length,
//! so a large item gets a block of its own and is never copied again.

use std::ops::Range;

use arrayvec::ArrayVec;
use triomphe::{Arc, UniqueArc};

use super::run::Run;
use crate::base::defragment::{Defragmenter, Relocate};

/// The reference count that precedes the data.
const HEADER_BYTES: usize = size_of::<usize>();

/// A change moves half of its block, so these limits trade write time for memory.
const MAX_BYTES: usize = 2048 - HEADER_BYTES;
const MAX_ITEMS: usize = 256;

/// A longer item is inserted as a block of its own.
const SMALL_MAX_BYTES: usize = MAX_BYTES / 2;

const CACHE_LINE_BYTES: usize = 64;

#[derive(Clone, Debug, Default)]
pub(super) struct Block {
    /// May be longer than `bytes`.
    buffer: Option<Arc<[u8]>>,
    bytes: u32,
    len: u32,
}

/// What to insert.
#[derive(Clone, Copy)]
pub(super) enum Item<'a> {
    New(&'a [u8]),
    /// The new first or last items of the sequence. They start a block instead of splitting a full one, so several
    /// must [fit](Block::fitting) into an empty one.
    Pushed(Run<'a>),
    /// The item at this index of a block. If it is large, it is shared.
    Of(&'a Block, usize),
}

impl<'a> Item<'a> {
    fn run(self) -> Run<'a> {
        match self {
            Item::New(bytes) => Run::one(bytes),
            Item::Pushed(run) => run,
            Item::Of(block, index) => Run::one(block.item(index)),
        }
    }

    fn to_block(self) -> Block {
        match self {
            Item::New(_) | Item::Pushed(_) => Block::new(self.run()),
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
#[inline]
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
    fn new(run: Run<'_>) -> Block {
        let buffer = match run.len {
            0 => None,
            1 => Some(run.items.into()),
            _ => Some(join([run.items, run.offsets.as_flattened()], run.bytes())),
        };
        Block {
            buffer,
            bytes: run.bytes() as u32,
            len: run.len as u32,
        }
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len as usize
    }

    #[inline]
    pub(super) fn data(&self) -> &[u8] {
        let buffer = self.buffer.as_deref().unwrap_or_default();
        buffer.get(..self.bytes as usize).unwrap_or_default()
    }

    #[inline]
    pub(super) fn run(&self) -> Run<'_> {
        let (data, len) = (self.data(), self.len());
        let (items, offsets) = data.split_at(data.len() - 2 * len.saturating_sub(1));
        let offsets = offsets.as_chunks().0;
        Run { items, offsets, len }
    }

    #[inline]
    pub(super) fn item(&self, index: usize) -> &[u8] {
        self.run().item(index)
    }

    /// How many of the first of these items it has capacity for.
    pub(super) fn fitting(&self, items: &[impl AsRef<[u8]>]) -> usize {
        let mut bytes = self.bytes();
        let fits = |item_bytes: &usize| {
            bytes += item_bytes + 2;
            *item_bytes <= SMALL_MAX_BYTES && bytes <= MAX_BYTES
        };
        let lengths = items.iter().map(|item| item.as_ref().len());
        lengths.take(MAX_ITEMS - self.len()).take_while(fits).count()
    }

    /// The size of the items and their offsets.
    pub(super) fn bytes(&self) -> usize {
        self.bytes as usize
    }

    /// The number of items below `probe` in a sorted block.
    pub(super) fn rank(&self, probe: &[u8]) -> usize {
        // These loads miss the cache together. Those of the search would do so one after the other.
        let lines = self.data().as_chunks::<CACHE_LINE_BYTES>().0.iter();
        let lines = lines.take(MAX_BYTES / CACHE_LINE_BYTES);
        std::hint::black_box(lines.fold(0, |all, line| all ^ line[0]));
        let Run { items, offsets, .. } = self.run();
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
            Block::concat([(self.run(), range), (Run::default(), 0..0)])
        }
    }

    /// Replaces a range with an item or with nothing. Returns the blocks that follow this one if it had to be split.
    pub(super) fn splice(&mut self, range: Range<usize>, item: Option<Item<'_>>) -> Vec<Block> {
        let new = item.map(Item::run).unwrap_or_default();
        let is_large = self.bytes() > MAX_BYTES || new.len == 1 && new.bytes() > SMALL_MAX_BYTES;
        let starts_block = matches!(item, Some(Item::Pushed(_)))
            && (self.len() + new.len > MAX_ITEMS || self.bytes() + new.bytes() + 2 > MAX_BYTES);
        if is_large || starts_block || range.len() == self.len() {
            let kept = |range: Range<usize>| (!range.is_empty()).then(|| self.slice(range));
            let new = item.map(Item::to_block);
            let mut blocks = [kept(0..range.start), new, kept(range.end..self.len())]
                .into_iter()
                .flatten();
            *self = blocks.next().unwrap_or_default();
            return blocks.collect();
        }
        self.edit(range, new);
        if self.bytes as usize <= MAX_BYTES && self.len() <= MAX_ITEMS {
            return Vec::new();
        }
        let middle = self.len() / 2;
        let right = self.slice(middle..self.len());
        *self = self.slice(0..middle);
        vec![right]
    }

    /// Like [`Block::splice`], if some items remain and the result is shorter than `2 * MAX_BYTES`.
    fn edit(&mut self, range: Range<usize>, run: Run<'_>) {
        let (old, new) = (self.run(), run.items);
        let (start, end) = (old.offset(range.start), old.offset(range.end));
        if (range.len(), run.len, new.len()) == (1, 1, end - start)
            && let Some(buffer) = self.buffer.as_mut().and_then(Arc::get_mut)
        {
            return put(buffer, start, new);
        }
        let old = self.run();
        let (old_end, len) = (old.items.len(), old.len - range.len() + run.len);
        let shift = (start + new.len()).wrapping_sub(end) as u16;

        // The offsets of all items, including the first.
        let mut offsets = [[0; 2]; MAX_ITEMS + 2];
        put(offsets.as_flattened_mut(), 2, old.offsets.as_flattened());
        let after = range.start + run.len;
        offsets.copy_within(range.end..old.len, after);
        for offset in offsets.get_mut(after..len).unwrap_or_default() {
            *offset = u16::from_le_bytes(*offset).wrapping_add(shift).to_le_bytes();
        }
        for (index, offset) in (0..run.len).zip(offsets.iter_mut().skip(range.start)) {
            *offset = ((start + run.offset(index)) as u16).to_le_bytes();
        }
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
        fits.then(|| Block::concat([(self.run(), 0..self.len()), (next.run(), 0..next.len())]))
    }

    /// Callers pass less than `2 * MAX_BYTES`, so the offsets fit, and from 1 to `MAX_ITEMS` items.
    fn concat(runs: [(Run<'_>, Range<usize>); 2]) -> Block {
        let (mut offsets, mut bytes) = (ArrayVec::<[u8; 2], MAX_ITEMS>::new(), 0);
        let [first, second] = runs.map(|(run, range)| {
            let (start, items) = (run.offset(range.start), run.span(range.clone()));
            offsets.extend(range.map(|index| ((bytes + run.offset(index) - start) as u16).to_le_bytes()));
            bytes += items.len();
            items
        });
        let stored = offsets.get(1..).unwrap_or_default().as_flattened();
        bytes += stored.len();
        Block {
            buffer: Some(join([first, second, stored], bytes)),
            bytes: bytes as u32,
            len: offsets.len() as u32,
        }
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
    offsets: Vec<[u8; 2]>,
    len: usize,
}

impl Packer {
    /// Returns the items so far if the new one does not fit beside them.
    #[inline(always)]
    pub(super) fn push(&mut self, item: &[u8]) -> Option<Block> {
        let bytes = self.run().bytes() + item.len() + 2;
        let full = (bytes > MAX_BYTES || self.len == MAX_ITEMS).then(|| self.take());
        self.append(item);
        full.flatten()
    }

    /// The item must [fit](Block::fitting).
    #[inline]
    pub(super) fn append(&mut self, item: &[u8]) {
        if self.len > 0 {
            self.offsets.push((self.items.len() as u16).to_le_bytes());
        }
        self.items.extend_from_slice(item);
        self.len += 1;
    }

    #[inline]
    pub(super) fn run(&self) -> Run<'_> {
        Run {
            items: &self.items,
            offsets: &self.offsets,
            len: self.len,
        }
    }

    pub(super) fn clear(&mut self) {
        self.items.clear();
        self.offsets.clear();
        self.len = 0;
    }

    /// Returns the items so far, if there are any.
    pub(super) fn take(&mut self) -> Option<Block> {
        let block = Block::new(self.run());
        self.clear();
        (block.len > 0).then_some(block)
    }
}

impl Relocate for Block {
    fn relocate(&mut self, pass: &mut Defragmenter) {
        self.buffer.iter_mut().for_each(|buffer| buffer.relocate(pass));
    }
}
