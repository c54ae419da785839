//! The elements of a list.
//!
//! Indexes shift with every push, so the digest cannot include them. It covers the order through the links between
//! neighbours instead, of which a change affects at most two.

use std::ops::Range;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::summary::Summary;
use crate::base::defragment::{Defragmenter, Relocate};
use crate::base::sequence::{Builder, Iter, Sequence};

/// A link covers this many bytes of both elements, so that a large neighbour does not slow down a change.
const LINK_BYTES: usize = 128;

#[derive(Clone, Debug, Default)]
pub(in crate::kv) struct List {
    items: Sequence,
    summary: Summary,
}

impl List {
    pub(in crate::kv) fn from_elements(elements: &[&[u8]]) -> List {
        let summary = List::default().contribution(0..0, elements.iter().copied());
        let mut items = Builder::default();
        elements.iter().for_each(|element| items.push(element));
        let items = items.finish();
        List { items, summary }
    }

    pub(in crate::kv) fn len(&self) -> usize {
        self.items.len()
    }

    pub(in crate::kv) fn get(&self, index: usize) -> Option<&[u8]> {
        self.items.get(index)
    }

    pub(in crate::kv) fn range(&self, range: Range<usize>) -> Iter<'_> {
        self.items.range(range)
    }

    pub(in crate::kv) fn insert(&mut self, index: usize, element: &[u8]) {
        self.summary += self.contribution(index..index, [element].into_iter());
        self.items.insert(index, element);
    }

    pub(in crate::kv) fn remove(&mut self, range: Range<usize>) {
        self.summary -= self.contribution(range.clone(), self.range(range.clone()));
        self.items.remove(range);
    }

    pub(super) fn parts(&self) -> (&Sequence, Summary) {
        (&self.items, self.summary)
    }

    /// What `elements` add to the summary when they stand between the neighbours of `gap`.
    fn contribution<'a>(&'a self, gap: Range<usize>, elements: impl Iterator<Item = &'a [u8]>) -> Summary {
        let before = gap.start.checked_sub(1).and_then(|index| self.get(index));
        let (mut sum, mut previous) = (Summary::default(), before);
        for element in elements {
            sum += Summary::element(element.len(), xxh3_64(element));
            sum += link(previous.replace(element), element);
        }
        if let Some(after) = self.get(gap.end) {
            sum += link(previous, after);
            sum -= link(before, after);
        }
        sum
    }
}

fn link(previous: Option<&[u8]>, next: &[u8]) -> Summary {
    let hash = |element: &[u8], seed| xxh3_64_with_seed(element.get(..LINK_BYTES).unwrap_or(element), seed);
    let digest = hash(next, previous.map_or(1, |previous| hash(previous, 0)));
    Summary { bytes: 0, digest }
}

impl Relocate for List {
    fn relocate(&mut self, pass: &mut Defragmenter) {
        self.items.relocate(pass);
    }
}
