//! Reads the entries of a packed collection.

use std::ops::Range;

use super::Columns;
use super::cell::{self, payload_len};
use crate::kv::types::Entry;

/// The entries in a range of indexes or of ranks.
pub(in crate::kv::types) struct Rows<'a> {
    columns: Columns<'a>,
    range: Range<usize>,
    is_ranked: bool,
    /// The index of a tag and the offset of its payload, from which the next entry is sought.
    cursor: (usize, usize),
}

impl<'a> Rows<'a> {
    #[inline]
    pub(super) fn new(columns: Columns<'a>, range: Range<usize>, is_ranked: bool) -> Rows<'a> {
        Rows {
            columns,
            range,
            is_ranked,
            cursor: (0, 0),
        }
    }

    /// Returns the index of an entry's first tag and the offset of its payload.
    #[inline]
    pub(super) fn seek(&mut self, index: usize) -> (usize, usize) {
        let to = index * self.columns.layout.cells();
        if to != self.cursor.0 {
            self.move_cursor(to);
        }
        self.cursor
    }

    /// Adds up the lengths from the cursor or from the end, whichever is nearer.
    fn move_cursor(&mut self, to: usize) {
        let Columns { tags, payloads, .. } = self.columns;
        let (from, offset) = match to.abs_diff(self.cursor.0) <= to.abs_diff(tags.len()) {
            true => self.cursor,
            false => (tags.len(), payloads.len()),
        };
        let passed = tags.get(from.min(to)..from.max(to)).unwrap_or_default();
        // A narrow sum lets the processor add more lengths at once.
        let bytes = usize::from(passed.iter().map(|tag| payload_len(*tag) as u16).sum::<u16>());
        self.cursor = (to, if from < to { offset + bytes } else { offset - bytes });
    }

    /// The entry at an index or a rank.
    #[inline]
    pub(in crate::kv::types) fn read(&mut self, position: usize) -> Option<Entry<'a>> {
        let index = match self.is_ranked {
            true => usize::from(*self.columns.order.get(position)?),
            false => position,
        };
        let (at, offset) = self.seek(index);
        let tag = *self.columns.tags.get(at)?;
        let end = offset + payload_len(tag);
        let name = cell::text(tag, self.columns.payloads.get(offset..end)?);
        self.cursor = match self.columns.layout.cells() {
            1 => (at + 1, end),
            _ => (at + 2, end + payload_len(*self.columns.tags.get(at + 1)?)),
        };
        Some((name, self.columns.value(at, end)?))
    }
}

impl<'a> Iterator for Rows<'a> {
    type Item = Entry<'a>;

    #[inline]
    fn next(&mut self) -> Option<Entry<'a>> {
        self.range.next().and_then(|position| self.read(position))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.range.size_hint()
    }
}

impl DoubleEndedIterator for Rows<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        self.range.next_back().and_then(|position| self.read(position))
    }
}

impl ExactSizeIterator for Rows<'_> {}
