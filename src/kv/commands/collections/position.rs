//! Ends and index ranges of lists and sorted sets.

use std::ops::Range;

use crate::kv::commands::prelude::*;

/// `LEFT` or `RIGHT` in a list, `MIN` or `MAX` in a sorted set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Front,
    Back,
}

enum_field!(End, "unknown end of a collection"; 0 => Front, 1 => Back);

impl End {
    pub(in crate::kv::commands) fn choose<T>(self, front: T, back: T) -> T {
        if self == End::Front { front } else { back }
    }

    /// The part of a range that remains after skipping `skip` indexes at this end and taking up to `count`.
    pub(in crate::kv::commands) fn window(
        self,
        range: Range<usize>,
        skip: usize,
        count: usize,
    ) -> Range<usize> {
        let near = skip.min(range.len());
        let far = near.saturating_add(count).min(range.len());
        self.choose(
            range.start + near..range.start + far,
            range.end - far..range.end - near,
        )
    }

    /// Iterates from this end.
    pub(in crate::kv::commands) fn iterate<I: DoubleEndedIterator>(self, items: I) -> FromEnd<I> {
        FromEnd(self, items)
    }
}

/// See [`End::iterate`].
pub(in crate::kv::commands) struct FromEnd<I>(End, I);

impl<I: DoubleEndedIterator> Iterator for FromEnd<I> {
    type Item = I::Item;

    #[inline]
    fn next(&mut self) -> Option<I::Item> {
        match self.0 {
            End::Front => self.1.next(),
            End::Back => self.1.next_back(),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.1.size_hint()
    }
}

impl<I: DoubleEndedIterator + ExactSizeIterator> ExactSizeIterator for FromEnd<I> {}

/// Converts Redis's inclusive indexes, which count from the back if negative.
pub(in crate::kv::commands) fn index_range(start: i64, stop: i64, len: usize) -> Range<usize> {
    let len = len as i64;
    let absolute = |index: i64| if index < 0 { index + len } else { index };
    let start = absolute(start).clamp(0, len);
    start as usize..absolute(stop).saturating_add(1).clamp(start, len) as usize
}

/// Converts a count. A negative one means no limit.
pub(in crate::kv::commands) fn to_usize(count: impl TryInto<usize>) -> usize {
    count.try_into().unwrap_or(usize::MAX)
}
