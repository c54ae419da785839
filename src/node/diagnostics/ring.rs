//! A bounded history that readers follow by position.

use std::collections::VecDeque;

/// Keeps the latest `MAX` items.
#[derive(Debug)]
pub(crate) struct Ring<T, const MAX: usize> {
    items: VecDeque<T>,
    end: u64,
}

impl<T, const MAX: usize> Default for Ring<T, MAX> {
    fn default() -> Self {
        Ring {
            items: VecDeque::new(),
            end: 0,
        }
    }
}

impl<T, const MAX: usize> Ring<T, MAX> {
    pub(crate) fn push(&mut self, item: T) {
        if self.items.len() == MAX {
            self.items.pop_front();
        }
        self.items.push_back(item);
        self.end += 1;
    }

    /// The number of items ever pushed.
    pub(crate) fn end(&self) -> u64 {
        self.end
    }

    /// At most `count` items, oldest first.
    pub(crate) fn latest(&self, count: usize) -> impl DoubleEndedIterator<Item = &T> {
        self.items.range(self.items.len().saturating_sub(count)..)
    }

    /// The remaining items that were pushed after [`end`](Self::end) returned `position`.
    pub(crate) fn since(&self, position: u64) -> impl Iterator<Item = &T> {
        self.latest(usize::try_from(self.end.saturating_sub(position)).unwrap_or(MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_gets_what_is_left_after_its_position() {
        let mut ring = Ring::<u8, 3>::default();
        (0..5).for_each(|item| ring.push(item));
        for (position, rest) in [(0, &[2, 3, 4][..]), (4, &[4]), (5, &[]), (u64::MAX, &[])] {
            assert!(ring.since(position).eq(rest), "{position}");
        }
    }
}
