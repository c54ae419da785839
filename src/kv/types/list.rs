//! The elements of a list, in one of two [forms](super::form).
//!
//! Indexes shift with every push, so the digest cannot include them. It covers the order through the links between
//! neighbours instead, of which a change affects at most two.

use std::ops::Range;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::Element;
use super::form::Form;
use super::packed::{self, Edit, Layout, Packed};
use super::shared::Shared;
use super::summary::Summary;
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

    /// The index must be at most the length.
    pub(in crate::kv) fn insert(&mut self, index: usize, element: &[u8]) {
        let mut summary = self.summary();
        summary += self.contribution(index..index, [element.into()].into_iter());
        self.splice(index..index, Some(element), summary);
    }

    /// Inserts each element in turn at the front, or else at the back.
    pub(in crate::kv) fn push_all(&mut self, elements: &[impl AsRef<[u8]>], at_front: bool) {
        let elements = elements.iter().map(|element| Element::from(element.as_ref()));
        if elements.len() > 1 {
            let fits = match at_front {
                true => self.insert_packed(0, elements.clone().rev()),
                false => self.insert_packed(self.len(), elements.clone()),
            };
            if fits {
                return;
            }
            self.unpack();
        }
        elements.for_each(|element| self.insert(if at_front { 0 } else { self.len() }, &element));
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
            None => indexes
                .iter()
                .rev()
                .for_each(|&index| self.remove(index..index + 1)),
        }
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
        if packed::is_far_below_limits(self.len(), summary.bytes)
            && let Form::Paged(paged) = &mut self.0
            && std::mem::take(&mut paged.was_large)
        {
            self.pack();
        }
    }

    /// Inserts an element at the start of the range, or else removes the range. `summary` is that of the result.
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
                Some(element) => paged.items.insert(range.start, element),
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
        let (mut sum, mut previous) = (Summary::default(), before);
        for element in elements {
            sum += Summary::element(element.len(), xxh3_64(&element));
            sum += link(previous.replace(element).as_deref(), &element);
        }
        if let Some(after) = self.get(gap.end) {
            sum += link(previous.as_deref(), &after);
            sum -= link(before.as_deref(), &after);
        }
        sum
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
    summary: Summary,
    /// What a link covers of the last element.
    last: Option<Vec<u8>>,
}

impl ListBuilder {
    pub(in crate::kv) fn push(&mut self, element: &[u8]) {
        self.items.push(element);
        self.summary += Summary::element(element.len(), xxh3_64(element));
        self.summary += link(self.last.as_deref(), element);
        let covered: &[u8] = element.get(..LINK_BYTES).unwrap_or(element);
        covered.clone_into(self.last.get_or_insert_default());
    }

    pub(in crate::kv) fn finish(self) -> List {
        let paged = Paged {
            items: self.items.finish(),
            summary: self.summary,
            was_large: false,
        };
        List(Form::Paged(paged.into()))
    }
}

fn link(previous: Option<&[u8]>, next: &[u8]) -> Summary {
    let hash = |element: &[u8], seed| xxh3_64_with_seed(element.get(..LINK_BYTES).unwrap_or(element), seed);
    let digest = hash(next, previous.map_or(1, |previous| hash(previous, 0)));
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
