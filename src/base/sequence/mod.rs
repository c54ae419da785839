//! A persistent sequence of byte strings, with O(1) clones and O(log n) access, insertion and removal by index.
//!
//! It is a B+ tree that counts the items below each node and packs the items of a leaf into one allocation, at two
//! bytes of overhead each. A caller that keeps the items sorted also gets their ranks in O(log n).
//!
//! The existing containers do not fit. [`Tree`](super::tree::Tree) and `imbl::OrdMap` have no ranks, and bisecting an
//! `imbl::Vector` takes O(log² n). All three also need a slot of 16 bytes or more per string, besides any allocation
//! for its content. Redis 7.0 stores a million 8-byte list elements in 10.1 MB, which only packing can match.

mod block;
mod builder;
mod node;
mod run;

use std::collections::BTreeSet;
use std::ops::Range;

use crate::base::defragment::{Defragmenter, Relocate};
pub(crate) use block::join;
use block::{Block, Item, Packer};
pub(crate) use builder::Builder;
use node::Node;
use run::Run;

#[derive(Clone, Debug, Default)]
pub(crate) struct Sequence {
    root: Node,
}

impl Sequence {
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.root.len()
    }

    pub(crate) fn get(&self, index: usize) -> Option<&[u8]> {
        self.root.find(index).map(|(block, index)| block.item(index))
    }

    /// The number of items below `probe`. The sequence must be sorted.
    pub(crate) fn rank(&self, probe: &[u8]) -> usize {
        self.root.rank(probe).0
    }

    /// Returns the [`rank`](Self::rank) of `probe`, and the item at that index.
    pub(crate) fn search(&self, probe: &[u8]) -> (usize, Option<&[u8]>) {
        let (rank, item) = self.root.rank(probe);
        (rank, item.or_else(|| self.get(rank)))
    }

    pub(crate) fn iter(&self) -> Iter<'_> {
        self.range(0..self.len())
    }

    /// Iterates over the part of `range` that exists.
    #[inline]
    pub(crate) fn range(&self, range: Range<usize>) -> Iter<'_> {
        Iter {
            root: &self.root,
            range: range.start..range.end.min(self.len()),
            run: Run::default(),
            first: 0,
        }
    }

    /// The total length of the items in the part of `range` that exists, in O(1) per block.
    pub(crate) fn content_bytes(&self, range: Range<usize>) -> usize {
        self.root.content_bytes(range)
    }

    pub(crate) fn insert(&mut self, index: usize, item: impl AsRef<[u8]>) {
        let item = match index == 0 || index >= self.len() {
            true => Item::Pushed(Run::one(item.as_ref())),
            false => Item::New(item.as_ref()),
        };
        self.root.splice_root(index, 0, Some(item));
    }

    /// Inserts each item in turn at the front, or else at the back. It changes each block once.
    pub(crate) fn push_all(&mut self, mut items: &[impl AsRef<[u8]>], at_front: bool) {
        let mut packer = Packer::default();
        while let Some(first) = items.first() {
            let index = if at_front { 0 } else { self.len() };
            let end = self.root.find(index.saturating_sub(1));
            let count = match end.map_or(0, |(block, _)| block.fitting(items)) {
                0 => Block::default().fitting(items).max(1),
                count => count,
            };
            let (pushed, rest) = items.split_at(count);
            items = rest;
            if count == 1 {
                self.insert(index, first);
                continue;
            }
            packer.clear();
            match at_front {
                true => pushed.iter().rev().for_each(|item| packer.append(item.as_ref())),
                false => pushed.iter().for_each(|item| packer.append(item.as_ref())),
            }
            self.root.splice_root(index, 0, Some(Item::Pushed(packer.run())));
        }
    }

    pub(crate) fn replace(&mut self, index: usize, item: impl AsRef<[u8]>) {
        self.root.splice_root(index, 1, Some(Item::New(item.as_ref())));
    }

    /// Removes the part of `range` that exists. It drops the nodes within the range whole.
    pub(crate) fn remove(&mut self, range: Range<usize>) {
        let kept = self.len() - self.range(range.clone()).len();
        while self.len() > kept {
            self.root.splice_root(range.start, self.len() - kept, None);
        }
    }

    /// An insertion sort, which leaves a sorted prefix in place and does not copy large ones.
    pub(crate) fn sort(&mut self) {
        let old = self.clone();
        let sorted = 1 + old
            .iter()
            .zip(old.iter().skip(1))
            .take_while(|(item, next)| item <= next)
            .count();
        self.remove(sorted..old.len());
        for (block, index) in (sorted..old.len()).filter_map(|index| old.root.find(index)) {
            let rank = self.rank(block.item(index));
            self.root.splice_root(rank, 0, Some(Item::Of(block, index)));
        }
    }

    /// The size of the blocks that `other` does not share.
    pub(crate) fn unshared_bytes(&self, other: &Sequence) -> usize {
        let shared: BTreeSet<_> = other.blocks().map(<[u8]>::as_ptr).collect();
        self.blocks()
            .filter(|block| !shared.contains(&block.as_ptr()))
            .map(<[u8]>::len)
            .sum()
    }

    fn blocks(&self) -> impl Iterator<Item = &[u8]> {
        let mut index = 0;
        std::iter::from_fn(move || {
            let (block, _) = self.root.find(index)?;
            index += block.len();
            Some(block.data())
        })
    }
}

/// The items in a range of indexes.
#[derive(Clone, Debug)]
pub(crate) struct Iter<'a> {
    root: &'a Node,
    range: Range<usize>,
    /// The block that was read last, and the index of its first item.
    run: Run<'a>,
    first: usize,
}

impl<'a> Iter<'a> {
    #[inline]
    fn read(&mut self, index: usize) -> Option<&'a [u8]> {
        if index.wrapping_sub(self.first) >= self.run.len {
            let (block, within) = self.root.find(index)?;
            (self.run, self.first) = (block.run(), index - within);
        }
        Some(self.run.item(index - self.first))
    }
}

impl<'a> Iterator for Iter<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        self.range.next().and_then(|index| self.read(index))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.range.size_hint()
    }
}

impl DoubleEndedIterator for Iter<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        self.range.next_back().and_then(|index| self.read(index))
    }
}

impl ExactSizeIterator for Iter<'_> {}

impl Relocate for Sequence {
    fn relocate(&mut self, pass: &mut Defragmenter) {
        self.root.relocate(pass);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    fn below(rng: &mut Rng, bound: usize) -> usize {
        rng.below(bound as u64) as usize
    }

    fn any_item(rng: &mut Rng, longest: usize) -> Vec<u8> {
        let length = if rng.one_in(500) {
            70_000
        } else {
            below(rng, longest)
        };
        let mut item = vec![rng.below(3) as u8; length];
        item.iter_mut()
            .rev()
            .take(2)
            .for_each(|byte| *byte = rng.below(256) as u8);
        item
    }

    #[test]
    #[ignore = "slow"]
    fn behaves_like_a_vector_and_leaves_clones_unchanged() {
        for longest in [2, 20, 300, 3000] {
            let rng = &mut Rng::new(longest as u64);
            let (mut sequence, mut model, mut clones) = (Sequence::default(), Vec::new(), Vec::new());
            for step in 0..6000 {
                let at = [0, model.len(), below(rng, model.len())][below(rng, 3)];
                let item = any_item(rng, longest);
                if step > 4000 || rng.one_in(30) {
                    let end = at + below(rng, 12);
                    sequence.remove(at..end);
                    model.drain(at..end.min(model.len()));
                } else if at < model.len() && rng.one_in(5) {
                    sequence.replace(at, item.clone());
                    model[at] = item;
                } else {
                    sequence.insert(at, item.clone());
                    model.insert(at, item);
                }
                assert_eq!(sequence.get(at), model.get(at).map(Vec::as_slice));
                if step % 700 == 0 {
                    clones.push((sequence.clone(), model.clone()));
                }
            }
            for (mut sequence, mut model) in clones {
                assert!(sequence.iter().rev().eq(model.iter().rev()));
                sequence.sort();
                model.sort();
                assert!(sequence.iter().eq(&model));
                for probe in model.iter().chain([&any_item(rng, longest)]) {
                    let rank = model.partition_point(|item| item < probe);
                    assert_eq!(sequence.search(probe), (rank, model.get(rank).map(Vec::as_slice)));
                }
            }
        }
    }

    #[test]
    fn a_built_sequence_has_its_items_and_can_be_changed() {
        for (len, longest) in [(0, 1), (1, 1), (300, 1), (9000, 20), (1100, 3000)] {
            let rng = &mut Rng::new(len);
            let mut model: Vec<_> = (0..len).map(|_| any_item(rng, longest)).collect();
            let mut builder = Builder::default();
            model.iter().for_each(|item| builder.push(item));
            let mut sequence = builder.finish();
            assert!(sequence.iter().eq(&model));
            for _ in 0..300 {
                let (at, item) = (below(rng, model.len() + 1), any_item(rng, longest));
                sequence.insert(at, item.clone());
                model.insert(at, item);
                let at = below(rng, model.len());
                let range = at..model.len().min(at + below(rng, 8));
                sequence.remove(range.clone());
                model.drain(range);
            }
            assert!(sequence.iter().eq(&model));
        }
    }

    #[test]
    fn pushes_and_removals_of_many_items_equal_those_of_a_vector() {
        for longest in [1, 20, 300, 1500] {
            let rng = &mut Rng::new(longest as u64);
            let (mut sequence, mut model) = (Sequence::default(), Vec::new());
            for step in 0..60 {
                let (before, old) = (sequence.clone(), model.clone());
                let count = 1 << below(rng, 12);
                let (start, at_front) = (below(rng, model.len() + 1), rng.one_in(2));
                let range = start..model.len().min(start + 4 * count);
                let bytes: usize = model[range.clone()].iter().map(Vec::len).sum();
                assert_eq!(sequence.content_bytes(start..start + 4 * count), bytes);
                if step % 3 == 2 {
                    sequence.remove(range.clone());
                    model.drain(range);
                } else {
                    let mut items = Vec::from_iter((0..count).map(|_| any_item(rng, longest)));
                    sequence.push_all(&items, at_front);
                    let at = if at_front { 0 } else { model.len() };
                    items[..if at_front { count } else { 0 }].reverse();
                    model.splice(at..at, items);
                }
                assert!(sequence.iter().eq(&model) && before.iter().eq(&old));
            }
            sequence.remove(0..usize::MAX);
            assert_eq!(sequence.blocks().count(), 0);
        }
    }

    #[test]
    fn pushing_a_few_items_at_a_time_fills_the_blocks() {
        for at_front in [false, true] {
            let mut sequence = Sequence::default();
            (0..100).for_each(|_| sequence.push_all(&[[7; 100]; 11], at_front));
            assert_eq!(sequence.blocks().count(), 1100 / 20);
        }
    }

    #[test]
    fn sorting_after_an_append_copies_at_most_two_blocks() {
        let mut sequence = Sequence::default();
        (0..128)
            .chain([7])
            .for_each(|n| sequence.insert(sequence.len(), vec![n; 500]));
        let before = sequence.clone();
        sequence.sort();
        assert!(sequence.iter().is_sorted());
        assert!(before.unshared_bytes(&sequence) <= 2 * 2048);
    }

    #[test]
    fn a_change_copies_one_block_and_sparse_blocks_are_merged() {
        let mut sequence = Sequence::default();
        (0..10_000u64).for_each(|n| sequence.insert(0, n.to_be_bytes()));
        let before = sequence.clone();
        sequence.replace(5000, []);
        assert!((1..=2048).contains(&before.unshared_bytes(&sequence)));
        (0..1000).for_each(|n| sequence.remove(n..n + 9));
        assert!(sequence.blocks().count() < 20);
    }
}
