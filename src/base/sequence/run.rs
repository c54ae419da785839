//! Borrowed consecutive items, in the layout of a [block](super::block).

use std::ops::Range;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Run<'a> {
    pub(super) items: &'a [u8],
    /// Of all items but the first.
    pub(super) offsets: &'a [[u8; 2]],
    pub(super) len: usize,
}

impl<'a> Run<'a> {
    pub(super) fn one(item: &'a [u8]) -> Run<'a> {
        Run {
            items: item,
            offsets: &[],
            len: 1,
        }
    }

    /// The size of the items and their offsets.
    pub(super) fn bytes(self) -> usize {
        self.items.len() + size_of_val(self.offsets)
    }

    /// Where an item starts, or where the last one ends.
    #[inline]
    pub(super) fn offset(self, index: usize) -> usize {
        match self.offsets.get(index.wrapping_sub(1)) {
            Some(offset) => u16::from_le_bytes(*offset).into(),
            None if index == 0 => 0,
            None => self.items.len(),
        }
    }

    #[inline]
    pub(super) fn item(self, index: usize) -> &'a [u8] {
        self.span(index..index + 1)
    }

    /// The items at these indexes, as one string.
    #[inline]
    pub(super) fn span(self, indexes: Range<usize>) -> &'a [u8] {
        let span = self.offset(indexes.start)..self.offset(indexes.end);
        self.items.get(span).unwrap_or_default()
    }
}
