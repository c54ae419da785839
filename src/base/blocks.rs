//! A queue stored in fixed-size blocks. A `VecDeque` moves all its elements when it grows or shrinks, which takes about
//! 100 ms for a million entries. This queue never moves elements, and frees memory block by block as they are dropped
//! from the front.

use std::collections::VecDeque;

/// The number of elements in a full block. A block of the log then takes 8 KiB, and lies in one of the allocator's
/// small pages. A larger one would share a page of 512 KiB with data that outlives it, such as the feed history.
const BLOCK: usize = 128;

/// A queue that uses less than two blocks of memory beyond its elements.
///
/// No block is empty. Only the first and the last may have fewer than `BLOCK` elements. Dropping elements from the
/// first block does not move its end.
#[derive(Clone, Debug)]
pub(crate) struct Blocks<T> {
    blocks: VecDeque<VecDeque<T>>,
    /// How many elements of the first block were dropped; less than `BLOCK`.
    dropped: usize,
    len: usize,
}

impl<T> Default for Blocks<T> {
    fn default() -> Blocks<T> {
        Blocks {
            blocks: VecDeque::new(),
            dropped: 0,
            len: 0,
        }
    }
}

impl<T> Blocks<T> {
    /// The number of elements.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Whether the queue is empty.
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the block that holds a position, and the index within that block.
    fn locate(&self, position: usize) -> (usize, usize) {
        let from_start = position.saturating_add(self.dropped);
        let (block, slot) = (from_start / BLOCK, from_start % BLOCK);
        (block, if block == 0 { position } else { slot })
    }

    /// Returns the element at a position, if there is one.
    pub(crate) fn get(&self, position: usize) -> Option<&T> {
        let (block, slot) = self.locate(position);
        self.blocks.get(block)?.get(slot)
    }

    /// The last element.
    pub(crate) fn back(&self) -> Option<&T> {
        self.blocks.back()?.back()
    }

    /// Appends an element.
    #[inline]
    pub(crate) fn push_back(&mut self, element: T) {
        let (block, _) = self.locate(self.len);
        if block == self.blocks.len() {
            self.blocks.push_back(VecDeque::with_capacity(BLOCK));
        }
        if let Some(last) = self.blocks.back_mut() {
            last.push_back(element);
            self.len += 1;
        }
    }

    /// Drops everything from this position on.
    pub(crate) fn truncate(&mut self, len: usize) {
        if len >= self.len {
            return;
        }
        let (block, slot) = self.locate(len);
        self.blocks.truncate(block + 1);
        if let Some(last) = self.blocks.back_mut() {
            last.truncate(slot);
        }
        self.len = len;
        self.drop_empty_end();
    }

    /// Drops up to `count` elements from the front.
    pub(crate) fn drop_front(&mut self, count: usize) {
        let count = count.min(self.len);
        let (block, slot) = self.locate(count);
        self.blocks.drain(..block.min(self.blocks.len()));
        if let Some(first) = self.blocks.front_mut() {
            first.drain(..slot.min(first.len()));
        }
        self.dropped = (self.dropped + count) % BLOCK;
        self.len -= count;
        self.drop_empty_end();
    }

    fn drop_empty_end(&mut self) {
        if self.blocks.back().is_some_and(VecDeque::is_empty) {
            self.blocks.pop_back();
        }
        if self.blocks.is_empty() {
            self.dropped = 0;
        }
    }

    /// Iterates over the elements from this position on.
    #[cfg(test)]
    pub(crate) fn iter_from(&self, position: usize) -> impl Iterator<Item = &T> {
        let (block, slot) = self.locate(position);
        self.blocks
            .range(block.min(self.blocks.len())..)
            .flatten()
            .skip(slot)
    }

    /// Converts up to `count` elements from this position on. Copying block by block is cheaper than iterating.
    pub(crate) fn map_from<U>(
        &self,
        position: usize,
        count: usize,
        convert: impl Fn(&T) -> U + Copy,
    ) -> Vec<U> {
        let mut converted = Vec::with_capacity(count);
        while converted.len() < count {
            let (block, slot) = self.locate(position + converted.len());
            let Some(block) = self.blocks.get(block).filter(|block| slot < block.len()) else {
                break;
            };
            let end = block.len().min(slot + count - converted.len());
            converted.extend(block.range(slot..end).map(convert));
        }
        converted
    }

    /// Returns the position of the first element for which `is_before` is false. All elements for which it is true must
    /// come first.
    pub(crate) fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> usize {
        let whole = |block: &VecDeque<T>| block.back().is_some_and(&is_before);
        let block = self.blocks.partition_point(whole);
        let Some(partly) = self.blocks.get(block) else {
            return self.len;
        };
        let before = (block * BLOCK).saturating_sub(self.dropped);
        before + partly.partition_point(is_before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    fn check(blocks: &Blocks<u64>, model: &VecDeque<u64>, rng: &mut Rng) {
        assert_eq!((blocks.len(), blocks.is_empty()), (model.len(), model.is_empty()));
        assert_eq!(blocks.back(), model.back());
        let position = rng.below(model.len() as u64 + 3) as usize;
        assert_eq!(blocks.get(position), model.get(position));
        assert!(blocks.iter_from(position).eq(model.iter().skip(position)));
        for count in [0, 1, BLOCK, 2 * BLOCK + 1] {
            let expected = model.iter().skip(position).take(count);
            assert!(blocks.map_from(position, count, Clone::clone).iter().eq(expected));
        }
        let value = model.front().unwrap_or(&0) + rng.below(model.len() as u64 + 3);
        assert_eq!(
            blocks.partition_point(|element| *element < value),
            model.partition_point(|element| *element < value)
        );
        assert!(
            blocks
                .blocks
                .iter()
                .all(|block| !block.is_empty() && block.len() <= BLOCK)
        );
        assert!(
            blocks.blocks.len() <= model.len() / BLOCK + 2,
            "nothing empty is kept"
        );
    }

    #[test]
    fn behaves_like_a_queue() {
        for seed in 0..50 {
            let mut rng = Rng::new(seed);
            let (mut blocks, mut model) = (Blocks::default(), VecDeque::new());
            let mut next = 0;
            for _ in 0..300 {
                let count = match rng.below(4) {
                    0 => BLOCK,
                    _ => rng.below(2 * BLOCK as u64) as usize,
                };
                match rng.below(5) {
                    0 => {
                        blocks.drop_front(count);
                        model.drain(..count.min(model.len()));
                    }
                    1 => {
                        let len = model.len().saturating_sub(count);
                        blocks.truncate(len);
                        model.truncate(len);
                    }
                    2 => {
                        blocks.truncate(count);
                        model.truncate(count);
                    }
                    _ => {
                        for _ in 0..count {
                            blocks.push_back(next);
                            model.push_back(next);
                            next += 1;
                        }
                    }
                }
                check(&blocks, &model, &mut rng);
            }
        }
    }

    #[test]
    fn dropped_elements_are_freed_immediately() {
        let element = std::rc::Rc::new(());
        let mut blocks = Blocks::default();
        (0..3 * BLOCK).for_each(|_| blocks.push_back(std::rc::Rc::clone(&element)));
        for dropped in 1..=3 * BLOCK {
            blocks.drop_front(1);
            assert_eq!(std::rc::Rc::strong_count(&element), 3 * BLOCK - dropped + 1);
        }
    }
}
