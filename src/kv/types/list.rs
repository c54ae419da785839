//! The elements of a list, in one of two [forms](super::form).
//!
//! Indexes shift with every push, so the digest cannot include them. It covers the order through the links between
//! neighbours instead, of which a change affects at most two.

use std::ops::Range;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::form::Form;
use super::packed::{self, Edit, Layout, Packed};
use super::shared::Shared;
use super::summary::Summary;
use super::{ELEMENT_BYTES, Element};
use crate::base::defragment::{Defragmenter, Relocate};
use crate::base::sequence::{Builder, Sequence};

/// A link covers this many bytes of both elements, so that a large neighbour does not slow down a change.
const LINK_BYTES: usize = 128;

#[derive(Clone, Debug)]
pub(in crate::kv) struct List(Form<Packed, Shared<Paged>>);

#[derive(Clone, Debug, Default)]
struct Paged {
    items: Sequence,
    summary: Summary,
    /// Whether it has had too many elements for the packed form since the last attempt to pack it.
    was_large: bool,
}

impl Default for List {
    fn default() -> List {
        List(Form::Packed(Packed::empty(Layout::List)))
    }
}

impl List {
    pub(in crate::kv) fn from_elements(elements: &[&[u8]]) -> List {
        List::new(elements.iter().map(|element| Element::from(*element)))
    }

    pub(super) fn new<'a>(mut elements: impl ExactSizeIterator<Item = Element<'a>> + Clone) -> List {
        let mut list = List::default();
        if !list.insert_packed(0, elements.clone()) {
            let summary = list.contribution(0..0, elements.clone());
            list.0 = Form::Paged(Paged::new(&mut elements, summary).into());
        }
        list
    }

    #[inline]
    pub(in crate::kv) fn len(&self) -> usize {
        match &self.0 {
            Form::Packed(packed) => packed.len(),
            Form::Paged(paged) => paged.items.len(),
        }
    }

    fn get(&self, index: usize) -> Option<Element<'_>> {
        match &self.0 {
            Form::Packed(packed) => packed.range(index..index + 1).next().map(|(element, _)| element),
            Form::Paged(paged) => paged.items.get(index).map(Element::from),
        }
    }

    /// Iterates over the part of `range` that exists.
    pub(in crate::kv) fn range(
        &self,
        range: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = Element<'_>> + ExactSizeIterator {
        match &self.0 {
            Form::Packed(packed) => Form::Packed(packed.range(range).map(|(element, _)| element)),
            Form::Paged(paged) => Form::Paged(paged.items.range(range).map(Element::from)),
        }
    }

    /// The total length of the elements in the part of `range` that exists.
    pub(in crate::kv) fn content_bytes(&self, range: Range<usize>) -> usize {
        match &self.0 {
            Form::Packed(_) => self.range(range).map(Element::len).sum(),
            Form::Paged(paged) if range.len() <= self.len() / 2 => paged.items.content_bytes(range),
            Form::Paged(paged) => {
                let others =
                    [0..range.start, range.end..self.len()].map(|range| paged.items.content_bytes(range));
                paged.summary.bytes - self.len() * ELEMENT_BYTES - others.iter().sum::<usize>()
            }
        }
    }

    /// The index must be at most the length.
    pub(in crate::kv) fn insert(&mut self, index: usize, element: &[u8]) {
        let mut summary = self.summary();
        summary += self.contribution(index..index, [element.into()].into_iter());
        self.splice(index..index, Some(element), summary);
    }

    /// Inserts each element in turn at the front, or else at the back.
    pub(in crate::kv) fn push_all(&mut self, pushed: &[impl AsRef<[u8]>], at_front: bool) {
        let index = if at_front { 0 } else { self.len() };
        let elements = pushed.iter().map(|element| Element::from(element.as_ref()));
        if pushed.len() <= 1 {
            return elements.for_each(|element| self.insert(index, &element));
        }
        let fits = match at_front {
            true => self.insert_packed(index, elements.clone().rev()),
            false => self.insert_packed(index, elements.clone()),
        };
        if fits {
            return;
        }
        self.unpack();
        let added = match at_front {
            true => self.contribution(index..index, elements.rev()),
            false => self.contribution(index..index, elements),
        };
        if let Form::Paged(paged) = &mut self.0 {
            let paged = &mut **paged;
            paged.items.push_all(pushed, at_front);
            paged.summary += added;
        }
    }

    /// The index must exist.
    pub(in crate::kv) fn replace(&mut self, index: usize, element: &[u8]) {
        let (range, mut summary) = (index..index + 1, self.summary());
        summary -= self.contribution(range.clone(), self.range(range.clone()));
        summary += self.contribution(range.clone(), [element.into()].into_iter());
        self.splice(range, Some(element), summary);
    }

    /// Returns `false`, and changes nothing, if the list is paged or has to be.
    fn insert_packed<'a>(
        &mut self,
        index: usize,
        elements: impl ExactSizeIterator<Item = Element<'a>> + Clone,
    ) -> bool {
        let Some(packed) = self
            .packed()
            .filter(|_| self.len() + elements.len() <= packed::LEN_MAX)
        else {
            return false;
        };
        let edit = |element: Element<'a>| -> Edit<'a> { (index..index, Some((element, Element::default()))) };
        let changed = packed.splice_all(&Vec::from_iter(elements.clone().map(edit)), &|| {
            let mut summary = self.summary();
            summary += self.contribution(index..index, elements.clone());
            summary
        });
        changed.map(|changed| self.0 = Form::Packed(changed)).is_some()
    }

    /// The indexes must exist and ascend.
    pub(in crate::kv) fn remove_all(&mut self, indexes: &[usize]) {
        let changed = self.packed().filter(|_| indexes.len() > 1).and_then(|packed| {
            let (edits, mut summary) = (packed::removals(indexes), self.summary());
            for (run, _) in &edits {
                summary -= self.contribution(run.clone(), self.range(run.clone()));
            }
            packed.splice_all(&edits, &|| summary)
        });
        match changed {
            Some(changed) => self.0 = Form::Packed(changed),
            None => packed::runs(indexes).rev().for_each(|run| self.remove(run)),
        }
    }

    /// Removes all but this range, which must exist. It hashes the removed elements, or the kept ones if fewer.
    pub(in crate::kv) fn trim(&mut self, kept: Range<usize>) {
        let removed = [kept.end..self.len(), 0..kept.start];
        let size = || self.content_bytes(kept.clone()) + kept.len() * ELEMENT_BYTES;
        if 2 * kept.len() >= self.len() || 2 * size() >= self.summary().bytes {
            return removed.into_iter().for_each(|range| self.remove(range));
        }
        let summary = Chain::default().extended(self.range(kept)).summary;
        for range in removed.into_iter().filter(|range| !range.is_empty()) {
            self.splice(range, None, summary);
        }
        self.pack_if_shrunk();
    }

    /// Removes the part of `range` that exists.
    pub(in crate::kv) fn remove(&mut self, range: Range<usize>) {
        let range = range.start..range.end.min(self.len());
        if range.is_empty() {
            return;
        }
        let mut summary = self.summary();
        summary -= self.contribution(range.clone(), self.range(range.clone()));
        self.splice(range, None, summary);
        self.pack_if_shrunk();
    }

    fn pack_if_shrunk(&mut self) {
        if packed::is_far_below_limits(self.len(), self.summary().bytes)
            && let Form::Paged(paged) = &mut self.0
            && std::mem::take(&mut paged.was_large)
        {
            self.pack();
        }
    }

    /// Replaces a range with nothing, or up to one element with a new one. `summary` is that of the result.
    fn splice(&mut self, range: Range<usize>, new: Option<&[u8]>, summary: Summary) {
        if let Form::Packed(packed) = &self.0 {
            let entry = new.map(|element| (element, [].as_slice()));
            match packed.splice(range.clone(), entry, &|| summary.digest) {
                Some(changed) => self.0 = Form::Packed(changed),
                None => self.unpack(),
            }
        }
        if let Form::Paged(paged) = &mut self.0 {
            let paged = &mut **paged;
            paged.was_large |= paged.items.len() > packed::LEN_MAX;
            match new {
                Some(element) if range.is_empty() => paged.items.insert(range.start, element),
                Some(element) => paged.items.replace(range.start, element),
                None => paged.items.remove(range),
            }
            paged.summary = summary;
        }
    }

    fn unpack(&mut self) {
        if self.packed().is_some() {
            let paged = Paged::new(&mut self.range(0..self.len()), self.summary());
            self.0 = Form::Paged(paged.into());
        }
    }

    #[cold]
    fn pack(&mut self) {
        let elements = || self.range(0..self.len());
        if elements().all(|element| element.len() <= packed::STRING_MAX_BYTES) {
            let list = List::new(Vec::from_iter(elements()).into_iter());
            *self = list;
        }
    }

    pub(super) fn summary(&self) -> Summary {
        match &self.0 {
            Form::Packed(packed) => Summary {
                bytes: packed.bytes(),
                digest: packed.digest().unwrap_or_default(),
            },
            Form::Paged(paged) => paged.summary,
        }
    }

    /// The memory that this version does not share with a newer one.
    pub(super) fn unshared_bytes(&self, newer: &List) -> usize {
        match (&self.0, &newer.0) {
            (Form::Packed(old), new) => old.unshared_bytes(new.packed()),
            (Form::Paged(old), Form::Paged(new)) => {
                old.unshared_bytes(new, |old, new| old.items.unshared_bytes(&new.items))
            }
            (Form::Paged(old), Form::Packed(_)) => old.summary.bytes,
        }
    }

    /// What `elements` add to the summary when they stand between the neighbours of `gap`.
    fn contribution<'a>(&self, gap: Range<usize>, elements: impl Iterator<Item = Element<'a>>) -> Summary {
        let before = gap.start.checked_sub(1).and_then(|index| self.get(index));
        let start = before.map_or_else(Chain::default, |before| Chain::after(&before));
        let Chain { mut summary, seed } = start.extended(elements);
        if let Some(after) = self.get(gap.end) {
            summary += link(seed, &after);
            summary -= link(start.seed, &after);
        }
        summary
    }

    pub(super) fn packed(&self) -> Option<&Packed> {
        self.0.packed()
    }
}

impl Paged {
    fn new(elements: &mut dyn Iterator<Item = Element<'_>>, summary: Summary) -> Paged {
        let mut items = Builder::default();
        elements.for_each(|element| items.push(&element));
        let items = items.finish();
        Paged {
            items,
            summary,
            was_large: false,
        }
    }
}

/// Builds a list that is too large for the packed form, without searching its pages for each element.
#[derive(Default)]
pub(in crate::kv) struct ListBuilder {
    items: Builder,
    chain: Chain,
}

impl ListBuilder {
    #[inline]
    pub(in crate::kv) fn push(&mut self, element: &[u8]) {
        self.items.push(element);
        self.chain.push(element);
    }

    pub(in crate::kv) fn finish(self) -> List {
        let paged = Paged {
            items: self.items.finish(),
            summary: self.chain.summary,
            was_large: false,
        };
        List(Form::Paged(paged.into()))
    }
}

/// The summary of consecutive elements, each with the link that leads to it.
#[derive(Clone, Copy)]
struct Chain {
    summary: Summary,
    /// For the next link: the hash of what it covers of the last element.
    seed: u64,
}

impl Default for Chain {
    /// At the front of a list.
    fn default() -> Chain {
        Chain {
            summary: Summary::default(),
            seed: 1,
        }
    }
}

impl Chain {
    fn after(element: &[u8]) -> Chain {
        Chain {
            summary: Summary::default(),
            seed: xxh3_64(linked_part(element)),
        }
    }

    /// As a call, it would keep the summary in memory.
    #[inline(always)]
    fn push(&mut self, element: &[u8]) {
        let hash = xxh3_64(element);
        self.summary += Summary::element(element.len(), hash);
        self.summary += link(self.seed, element);
        self.seed = match element.len() {
            ..=LINK_BYTES => hash,
            _ => Chain::after(element).seed,
        };
    }

    fn extended<'a>(mut self, elements: impl Iterator<Item = Element<'a>>) -> Chain {
        elements.for_each(|element| self.push(&element));
        self
    }
}

#[inline]
fn linked_part(element: &[u8]) -> &[u8] {
    element.get(..LINK_BYTES).unwrap_or(element)
}

#[inline]
fn link(seed: u64, next: &[u8]) -> Summary {
    let digest = xxh3_64_with_seed(linked_part(next), seed);
    Summary { bytes: 0, digest }
}

impl Relocate for List {
    fn relocate(&mut self, pass: &mut Defragmenter) {
        self.0.relocate(pass);
    }
}

impl Relocate for Paged {
    fn relocate(&mut self, pass: &mut Defragmenter) {
        self.items.relocate(pass);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    /// The summary as released versions define it.
    fn expected(elements: &[Vec<u8>]) -> Summary {
        let hash = |element: &[u8], seed| xxh3_64_with_seed(&element[..element.len().min(128)], seed);
        let mut summary = Summary::default();
        for (index, element) in elements.iter().enumerate() {
            let seed = index.checked_sub(1).map_or(1, |index| hash(&elements[index], 0));
            summary += Summary::element(element.len(), xxh3_64(element).wrapping_add(hash(element, seed)));
        }
        summary
    }

    #[test]
    fn changes_in_bulk_keep_the_summary_of_the_elements() {
        for lengths in [0..4, 126..131, 0..1500] {
            let (rng, mut list, mut model) =
                (&mut Rng::new(lengths.end), List::default(), Vec::<Vec<u8>>::new());
            for step in 0..100 {
                let count = 1 << rng.below(9);
                let mut element = |_| {
                    let len = lengths.start + rng.below(lengths.end - lengths.start);
                    vec![b'0' + rng.below(20) as u8; len as usize]
                };
                let new = Vec::from_iter((0..count).map(&mut element));
                let mut ends = [0; 2].map(|_| rng.below(model.len() as u64 + 1) as usize);
                ends.sort_unstable();
                let [start, end] = ends;
                let bytes: usize = model[start..end].iter().map(Vec::len).sum();
                assert_eq!(list.content_bytes(start..end), bytes);
                match step % 5 {
                    0 => {
                        list.push_all(&new, false);
                        model.extend(new);
                    }
                    1 => {
                        list.push_all(&new, true);
                        model.splice(0..0, new.into_iter().rev());
                    }
                    2 if start < end => {
                        list.replace(start, &new[0]);
                        model[start] = new[0].clone();
                    }
                    3 => {
                        let indexes = Vec::from_iter((start..end).filter(|_| rng.one_in(2)));
                        list.remove_all(&indexes);
                        indexes.iter().rev().for_each(|index| drop(model.remove(*index)));
                    }
                    _ => {
                        list.trim(start..end);
                        model = model[start..end].to_vec();
                    }
                }
                assert!(
                    list.range(0..usize::MAX)
                        .map(|element| element.to_vec())
                        .eq(model.clone())
                );
                assert_eq!(list.summary(), expected(&model), "step {step}");
            }
        }
    }
}
