//! Reads a stored string in blocks, without copying a rope.

use std::borrow::Cow;
use std::ops::Range;

use super::value::Text;
use crate::base::rope::BLOCK_BYTES;

impl<'a> Text<'a> {
    /// The bytes from `index * BLOCK_BYTES`. The block is short or empty at the end of the string.
    pub(in crate::kv) fn block(self, index: usize) -> &'a [u8] {
        match self {
            Text::Flat(string) => string
                .as_slice()
                .chunks(BLOCK_BYTES)
                .nth(index)
                .unwrap_or_default(),
            Text::Rope(rope) => rope.block(index),
        }
    }

    /// The part of `range` that exists, split at the same offsets however the string is held.
    pub(in crate::kv) fn parts(self, range: Range<usize>) -> impl Iterator<Item = &'a [u8]> {
        let end = range.end.min(self.len());
        (range.start / BLOCK_BYTES..end.div_ceil(BLOCK_BYTES)).map(move |index| {
            let start = index * BLOCK_BYTES;
            let within = range.start.saturating_sub(start)..BLOCK_BYTES.min(end - start);
            self.block(index).get(within).unwrap_or_default()
        })
    }

    /// Up to `len` bytes from the start, in one piece.
    pub(in crate::kv) fn prefix(self, len: usize) -> Cow<'a, [u8]> {
        match self {
            Text::Flat(string) => {
                Cow::Borrowed(string.as_slice().get(..len.min(string.len())).unwrap_or_default())
            }
            Text::Rope(rope) => Cow::Owned(rope.copy(0..len).into()),
        }
    }
}
