//! Collects the first entries of a collection, because inserting each into the packed form would copy all the others.

use super::packed::{LEN_MAX, Layout, STRING_MAX_BYTES};
use super::{Collection, Item, List, Pair, SortedSet, Table, ValueType};

/// Holds as many short entries as the packed form can.
#[derive(Default)]
pub(in crate::kv) struct Batch {
    kind: Option<ValueType>,
    text: Vec<u8>,
    /// Of each name and value.
    lengths: Vec<(usize, usize)>,
}

impl Batch {
    pub(in crate::kv) fn is_empty(&self) -> bool {
        self.lengths.is_empty()
    }

    /// Returns `false` if it cannot hold the item. All items must be of one type.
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
        let fits = self.lengths.len() < LEN_MAX && name.len().max(value.len()) <= STRING_MAX_BYTES;
        if fits {
            self.kind = Some(item.kind());
            self.text.extend_from_slice(name);
            self.text.extend_from_slice(value);
            self.lengths.push((name.len(), value.len()));
        }
        fits
    }

    /// Empties it. Returns what inserting its items in order gives, or `None` if a name occurs twice.
    pub(in crate::kv) fn take(&mut self) -> Option<Collection> {
        let mut rest = self.text.as_slice();
        let mut next = |length| rest.split_off(..length).unwrap_or_default();
        let pairs = Vec::from_iter(
            self.lengths
                .drain(..)
                .map(|(name, value)| (next(name), next(value))),
        );
        let has_values = pairs.iter().any(|(_, value)| !value.is_empty());
        let table = || Table::from_pairs(if has_values { Layout::Pairs } else { Layout::Names }, &pairs);
        let collection = match self.kind.take()? {
            ValueType::List => Some(Collection::List(List::from_pairs(&pairs))),
            ValueType::Set => table().map(Collection::Set),
            ValueType::Hash => table().map(Collection::Hash),
            ValueType::SortedSet => SortedSet::from_pairs(&pairs).map(Collection::SortedSet),
            ValueType::String | ValueType::Stream => None,
        };
        self.text.clear();
        collection
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;
    use crate::kv::Score;

    #[test]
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
            assert!(batch.push(&repeated) && batch.push(&item(1)) && batch.push(&repeated));
            assert_eq!(batch.take().is_some(), repeated.kind() == ValueType::List);
        }
    }
}
