//! A leaf of a sequence: consecutive items packed into one immutable allocation.
//!
//! The items are followed by the 16-bit offsets of all but the first. An item that needs no offset can have any length,
//! so a large item gets a block of its own and is never copied again.

use std::ops::Range;

use bytes::Bytes;

/// A change copies its block, so these limits trade write time for memory.
const MAX_BYTES: usize = 2048;
const MAX_ITEMS: usize = 256;

#[derive(Clone, Debug, Default)]
pub(super) struct Block {
    data: Bytes,
    len: usize,
}

impl Block {
    pub(super) fn single(item: Vec<u8>) -> Block {
        let data = item.into_boxed_slice().into();
        Block { data, len: 1 }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn data(&self) -> &[u8] {
        &self.data
    }

    fn parts(&self) -> (&[u8], &[[u8; 2]]) {
        let (items, offsets) = self
            .data
            .split_at(self.data.len() - 2 * self.len.saturating_sub(1));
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

    fn span(&self, range: &Range<usize>) -> &[u8] {
        self.data
            .get(self.offset(range.start)..self.offset(range.end))
            .unwrap_or_default()
    }

    pub(super) fn item(&self, index: usize) -> &[u8] {
        self.span(&(index..index + 1))
    }

    /// The number of items below `probe` in a sorted block.
    pub(super) fn rank(&self, probe: &[u8]) -> usize {
        let (mut low, mut high) = (0, self.len);
        while low < high {
            let middle = low.midpoint(high);
            if self.item(middle) < probe {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    pub(super) fn slice(&self, range: Range<usize>) -> Block {
        if range.len() == self.len {
            self.clone()
        } else {
            Block::concat(&[(self, range)])
        }
    }

    /// Replaces a range with the items of `new`. Returns the blocks that follow this one if it had to be split.
    pub(super) fn splice(&mut self, range: Range<usize>, new: &Block) -> Vec<Block> {
        let runs = [
            (&*self, 0..range.start),
            (new, 0..new.len),
            (&*self, range.end..self.len),
        ];
        if self.data.len() > MAX_BYTES || new.data.len() > MAX_BYTES / 2 {
            let runs = runs.into_iter().filter(|(_, range)| !range.is_empty());
            let mut blocks = runs.map(|(block, range)| block.slice(range));
            let (first, rest) = (blocks.next(), blocks.collect());
            *self = first.unwrap_or_default();
            return rest;
        }
        *self = Block::concat(&runs);
        if self.data.len() <= MAX_BYTES && self.len <= MAX_ITEMS {
            return Vec::new();
        }
        let right = self.slice(self.len / 2..self.len);
        *self = self.slice(0..self.len / 2);
        vec![right]
    }

    /// Joins two neighbours if the result leaves room to grow.
    pub(super) fn merged(&self, next: &Block) -> Option<Block> {
        let fits = self.data.len() + next.data.len() <= MAX_BYTES * 3 / 4
            && self.len + next.len <= MAX_ITEMS * 3 / 4;
        fits.then(|| Block::concat(&[(self, 0..self.len), (next, 0..next.len)]))
    }

    /// Callers pass less than `2 * MAX_BYTES`, so the offsets fit.
    fn concat(runs: &[(&Block, Range<usize>)]) -> Block {
        let runs = runs.iter().filter(|(_, range)| !range.is_empty());
        let len: usize = runs.clone().map(|(_, range)| range.len()).sum();
        let bytes: usize = runs.clone().map(|(block, range)| block.span(range).len()).sum();
        let mut data = Vec::with_capacity(bytes + 2 * len.saturating_sub(1));
        runs.clone()
            .for_each(|(block, range)| data.extend_from_slice(block.span(range)));
        let mut start = 0u16;
        for (number, (block, range)) in runs.enumerate() {
            if number > 0 {
                data.extend(start.to_le_bytes());
            }
            let shift = start.wrapping_sub(block.offset(range.start) as u16);
            let inner = block
                .parts()
                .1
                .get(range.start..range.end - 1)
                .unwrap_or_default();
            let copied = data.len();
            data.extend_from_slice(inner.as_flattened());
            if shift != 0 {
                for offset in data.split_at_mut(copied).1.as_chunks_mut().0 {
                    *offset = u16::from_le_bytes(*offset).wrapping_add(shift).to_le_bytes();
                }
            }
            start += block.span(range).len() as u16;
        }
        Block {
            data: data.into(),
            len,
        }
    }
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
        if self.len > 0 {
            self.offsets.extend((self.items.len() as u16).to_le_bytes());
        }
        self.items.extend_from_slice(item);
        self.len += 1;
        full.flatten()
    }

    /// Returns the items so far, if there are any.
    pub(super) fn take(&mut self) -> Option<Block> {
        let len = std::mem::take(&mut self.len);
        let data = [self.items.as_slice(), &self.offsets].concat().into();
        self.items.clear();
        self.offsets.clear();
        (len > 0).then_some(Block { data, len })
    }
}
