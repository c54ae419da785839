//! Reads and writes bit fields of a string. It copies only the blocks that it changes, and stores them in one write.

use std::collections::BTreeMap;

use crate::base::rope::BLOCK_BYTES;
use crate::kv::commands::collections::prelude::*;

/// The position of up to 64 bits. The highest comes first.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bits {
    pub(super) offset: u64,
    pub(super) width: u32,
}

impl Bits {
    /// The bytes that hold them: at most nine.
    pub(super) fn bytes(self) -> Range<usize> {
        let end = self.offset.saturating_add(self.width.into());
        to_usize(self.offset / 8)..to_usize(end.div_ceil(8))
    }

    /// The number of bits that follow them in their last byte.
    fn shift(self) -> u64 {
        7 - self.offset.wrapping_add(u64::from(self.width) + 7) % 8
    }

    fn mask(self) -> u128 {
        ((1 << self.width) - 1) << self.shift()
    }
}

pub(super) struct Editor<'a> {
    old: Option<Text<'a>>,
    len: usize,
    /// The changed blocks, by index.
    blocks: BTreeMap<usize, Vec<u8>>,
}

impl<'a> Editor<'a> {
    /// Pads the string with zeros to at least `min_len` bytes.
    pub(super) fn new(old: Option<Text<'a>>, min_len: usize) -> Editor<'a> {
        let old_len = old.map_or(0, Text::len);
        let mut editor = Editor {
            old,
            len: old_len.max(min_len),
            blocks: BTreeMap::new(),
        };
        if min_len > old_len {
            editor.set_byte(min_len - 1, 0);
        }
        editor
    }

    /// Bits beyond the end are 0.
    pub(super) fn get(&self, bits: Bits) -> u64 {
        ((self.window(bits) & bits.mask()) >> bits.shift()) as u64
    }

    /// Stores the low bits of `value`. They must lie within the string.
    pub(super) fn set(&mut self, bits: Bits, value: u64) {
        let old = self.window(bits);
        let new = (old & !bits.mask()) | ((u128::from(value) << bits.shift()) & bits.mask());
        if new != old {
            for (at, byte) in bits.bytes().rev().zip(new.to_le_bytes()) {
                self.set_byte(at, byte);
            }
        }
    }

    /// The changed blocks with their offsets, in order.
    pub(super) fn finish(self) -> Vec<(usize, Bytes)> {
        let blocks = self.blocks.into_iter();
        blocks
            .map(|(index, block)| (index * BLOCK_BYTES, block.into()))
            .collect()
    }

    fn window(&self, bits: Bits) -> u128 {
        bits.bytes()
            .fold(0, |window, at| (window << 8) | u128::from(self.byte(at)))
    }

    fn old_block(&self, index: usize) -> &'a [u8] {
        self.old.map(|old| old.block(index)).unwrap_or_default()
    }

    fn byte(&self, at: usize) -> u8 {
        let index = at / BLOCK_BYTES;
        let block = self
            .blocks
            .get(&index)
            .map_or_else(|| self.old_block(index), Vec::as_slice);
        block.get(at % BLOCK_BYTES).copied().unwrap_or(0)
    }

    fn set_byte(&mut self, at: usize, value: u8) {
        let index = at / BLOCK_BYTES;
        let (old, len) = (
            self.old_block(index),
            BLOCK_BYTES.min(self.len - index * BLOCK_BYTES),
        );
        let block = self.blocks.entry(index).or_insert_with(|| {
            let mut block = Vec::with_capacity(len);
            block.extend_from_slice(old);
            block.resize(len, 0);
            block
        });
        if let Some(byte) = block.get_mut(at % BLOCK_BYTES) {
            *byte = value;
        }
    }
}
