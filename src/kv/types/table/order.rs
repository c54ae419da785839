//! The order of a sorted set's table: by value, which is an encoded score, and then by name.

use std::ops::Range;

use super::paged::{Paged, with_joined};
use super::{Entry, Form, Pair, Table, borrowed};
use crate::base::defragment::{Defragmenter, Relocate};
use crate::base::sequence::{Builder, Sequence};
use crate::kv::types::Score;
use crate::kv::types::shared::Shared;

/// Removing one member by its name costs about as much as passing this many.
const REMOVAL_PASSES: usize = 24;

/// It also costs about as much as copying this many bytes.
const REMOVAL_BYTES: usize = 4096;

/// The order of a paged table: sorted items of the form `score │ name`. That of a hash or set is absent, takes one
/// word and ignores changes.
#[derive(Clone, Debug, Default)]
pub(super) struct Order(Option<Shared<Sequence>>);

impl Order {
    pub(super) fn from_sorted<'a>(entries: impl Iterator<Item = Entry<'a>>) -> Order {
        let mut items = Builder::default();
        entries.for_each(|(name, score)| with_item((&name, &score), |item| items.push(item)));
        Order(Some(items.finish().into()))
    }

    pub(super) fn is_present(&self) -> bool {
        self.0.is_some()
    }

    pub(super) fn insert(&mut self, entry: Pair<'_>) {
        if let Some(items) = self.0.as_deref_mut() {
            with_item(entry, |item| items.insert(items.rank(item), item));
        }
    }

    /// The entry must be present.
    pub(super) fn remove(&mut self, entry: Pair<'_>) {
        if let Some(items) = self.0.as_deref_mut() {
            let rank = with_item(entry, |item| items.rank(item));
            items.remove(rank..rank + 1);
        }
    }

    pub(super) fn unshared_bytes(&self, newer: &Order) -> usize {
        let both = self.0.as_ref().zip(newer.0.as_ref());
        both.map_or(0, |(old, new)| old.unshared_bytes(new, Sequence::unshared_bytes))
    }

    fn items(&self) -> &Sequence {
        static EMPTY: std::sync::LazyLock<Sequence> = std::sync::LazyLock::new(Sequence::default);
        self.0.as_deref().unwrap_or_else(|| &EMPTY)
    }
}

impl Table {
    /// The number of entries that sort before this one, which need not be present.
    pub(in crate::kv::types) fn rank(&self, entry: Pair<'_>) -> usize {
        match &self.0 {
            Form::Packed(packed) => packed.rank(entry),
            Form::Paged(paged) => with_item(entry, |item| paged.order.items().rank(item)),
        }
    }

    /// The entries with those of these ranks that exist.
    pub(in crate::kv::types) fn ranked(
        &self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = Entry<'_>> + ExactSizeIterator {
        match &self.0 {
            Form::Packed(packed) => Form::Packed(packed.ranked(ranks)),
            Form::Paged(paged) => Form::Paged(paged.order.items().range(ranks).map(entry).map(borrowed)),
        }
    }

    /// Removes the entries with those of these ranks that exist.
    pub(in crate::kv::types) fn remove_ranks(&mut self, mut ranks: Range<usize>) {
        ranks.end = ranks.end.min(self.len());
        match self.packed() {
            _ if ranks.is_empty() => {}
            Some(packed) => self.remove_indexes(packed.indexes_of_ranks(ranks)),
            None => self.shrink_paged(|paged| paged.remove_ranks(ranks)),
        }
    }
}

impl Paged {
    fn remove_ranks(&mut self, ranks: Range<usize>) {
        // The range is removed from the order as a whole, so the removals from the table must not see the order.
        let Some(mut items) = self.order.0.take() else {
            return;
        };
        let mut removed = items.range(ranks.clone());
        let rebuild_cost = (items.len() / REMOVAL_PASSES).max(self.summary().bytes / REMOVAL_BYTES);
        if removed.len() <= 1 + rebuild_cost {
            for (name, _) in removed.map(entry) {
                self.remove(name);
            }
        } else if let (Some(first), Some(last)) = (removed.next(), removed.next_back()) {
            let range = first.split_at(Score::BYTES)..=last.split_at(Score::BYTES);
            self.remove_where(|(name, score)| range.contains(&(score, name)));
        }
        items.remove(ranks);
        self.order.0 = Some(items);
    }
}

#[inline]
fn with_item<R>((name, score): Pair<'_>, read: impl FnOnce(&[u8]) -> R) -> R {
    with_joined([score, name], read)
}

#[inline]
fn entry(item: &[u8]) -> Pair<'_> {
    let (score, name) = item.split_at_checked(Score::BYTES).unwrap_or_default();
    (name, score)
}

impl Relocate for Order {
    fn relocate(&mut self, pass: &mut Defragmenter) {
        self.0.iter_mut().for_each(|items| items.relocate(pass));
    }
}
