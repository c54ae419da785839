//! Collects the first entries of a collection, because inserting each into the packed form would copy all the others.

use super::packed::{Layout, STRING_MAX_BYTES};
use super::{Collection, Element, Item, List, Pair, Score, SortedSet, Table, ValueType, decode_entry};

/// Holds as many short entries as the packed form can.
#[derive(Debug, Default)]
pub(in crate::kv) struct Batch {
    kind: Option<ValueType>,
    text: Vec<u8>,
    /// Of each name and value.
    lengths: Vec<(usize, usize)>,
    /// Of the names, unless they are the elements of a list.
    hashes: Vec<u32>,
}

impl Batch {
    /// Returns `false` if it cannot hold the item, or may have its name already. The caller then takes the collection,
    /// and inserts this item and all later ones there.
    pub(in crate::kv) fn push(&mut self, item: &Item<'_>) -> bool {
        let encoded;
        let (name, value): Pair<'_> = match item {
            Item::ListElement(name) | Item::SetMember(name) => (name, &[]),
            Item::Field(name, value, None) => (name, value),
            Item::ScoredMember(name, score) => {
                encoded = score.to_bytes();
                (name, &encoded)
            }
            _ => return false,
        };
        let kind = item.kind();
        let layout = if kind == ValueType::Set {
            Layout::Names
        } else {
            Layout::Pairs
        };
        if self.lengths.len() >= layout.max_len() || name.len().max(value.len()) > STRING_MAX_BYTES {
            return false;
        }
        let hash = (kind != ValueType::List).then(|| Table::hash(name));
        if *self.kind.get_or_insert(kind) != kind || hash.is_some_and(|hash| self.hashes.contains(&hash)) {
            return false;
        }
        self.text.extend_from_slice(name);
        self.text.extend_from_slice(value);
        self.lengths.push((name.len(), value.len()));
        self.hashes.extend(hash);
        true
    }

    /// The same for an element of [`Collection::encoded`]. A field's expiry repeats its name, and so ends the batch.
    pub(in crate::kv) fn push_encoded(&mut self, kind: ValueType, element: &[u8]) -> bool {
        let item = match (kind, decode_entry(element)) {
            (ValueType::List, _) => Some(Item::ListElement(element.into())),
            (ValueType::Set, Some((name, []))) => Some(Item::SetMember(name.into())),
            (ValueType::Hash, Some((name, value))) => Some(Item::Field(name.into(), value.into(), None)),
            (ValueType::SortedSet, Some((name, score))) => {
                Score::from_bytes(score).map(|score| Item::ScoredMember(name.into(), score))
            }
            _ => None,
        };
        item.is_some_and(|item| self.push(&item))
    }

    /// Empties it. Returns what inserting its items in order gives, if it has any.
    pub(in crate::kv) fn take(&mut self) -> Option<Collection> {
        let (kind, mut rest) = (self.kind.take()?, self.text.as_slice());
        let mut next = |length| Element::from(rest.split_off(..length).unwrap_or_default());
        let entries = Vec::from_iter(
            self.lengths
                .drain(..)
                .map(|(name, value)| (next(name), next(value))),
        );
        let collection = match kind {
            ValueType::List => Collection::List(List::new(entries.iter().map(|(element, _)| *element))),
            ValueType::Set => Collection::Set(Table::from_few(Layout::Names, entries)),
            ValueType::Hash => Collection::Hash(Table::from_few(Layout::Names, entries)),
            ValueType::SortedSet => Collection::SortedSet(SortedSet::from_few(entries)),
            ValueType::String | ValueType::Stream => return None,
        };
        self.text.clear();
        self.hashes.clear();
        Some(collection)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;
    use crate::kv::types::packed::LEN_MAX;

    #[test]
    #[ignore = "slow"]
    fn a_batch_equals_its_insertions_and_rejects_a_repeated_name() {
        let (mut rng, mut batch) = (Rng::new(1), Batch::default());
        for round in 0..4 * LEN_MAX {
            let (len, width) = (1 + round / 4, 1 + rng.below(40));
            let mut item = |number: usize| {
                let padding = "x".repeat(rng.below(width) as usize);
                let name = format!("{}{padding}", number * 7919 % 1000).into_bytes().into();
                let score = Score::parse(["-0", "7", "-1.5", "inf"][rng.below(4) as usize].as_bytes());
                match round % 4 {
                    0 => Item::ListElement(name),
                    1 => Item::SetMember(name),
                    2 => Item::Field(name, padding.into_bytes().into(), None),
                    _ => Item::ScoredMember(name, score.unwrap()),
                }
            };
            assert!((0..len).all(|number| batch.push(&item(number))));
            let built = batch.take().unwrap();
            let inserted = built.rebuilt().unwrap();
            let describe = |it: &Collection| (it.len(), it.bytes(), it.digest(b"k"), it.is_packed());
            assert_eq!((built.len(), describe(&built)), (len, describe(&inserted)));
            let repeated = item(0);
            assert!(batch.push(&repeated) && batch.push(&item(1)));
            assert_eq!(batch.push(&repeated), repeated.kind() == ValueType::List);
            assert!(batch.take().is_some() && batch.take().is_none());
        }
    }
}
