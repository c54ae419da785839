//! The members of a sorted set, indexed by name and by score.

use std::ops::Range;

use super::score::Score;
use super::table::Table;
use crate::base::sequence::Sequence;

/// A member and its score.
pub(in crate::kv) type Scored<'a> = (&'a [u8], Score);

#[derive(Clone, Debug, Default)]
pub(in crate::kv) struct SortedSet {
    scores: Table,
    /// Sorted items of the form `score │ member`.
    order: Sequence,
}

impl SortedSet {
    pub(in crate::kv) fn len(&self) -> usize {
        self.order.len()
    }

    /// The members with their encoded scores.
    pub(in crate::kv) fn table(&self) -> &Table {
        &self.scores
    }

    pub(super) fn order(&self) -> &Sequence {
        &self.order
    }

    pub(in crate::kv) fn score(&self, member: &[u8]) -> Option<Score> {
        self.scores.get(member).and_then(Score::from_bytes)
    }

    /// The number of members that sort before this one, which need not be present.
    pub(in crate::kv) fn rank(&self, member: &[u8], score: Score) -> usize {
        self.order.rank(&item(member, score))
    }

    /// The number of members with at most this score.
    pub(in crate::kv) fn rank_after(&self, score: Score) -> usize {
        self.order.rank(&score.upper_bound())
    }

    pub(in crate::kv) fn range(&self, ranks: Range<usize>) -> impl DoubleEndedIterator<Item = Scored<'_>> {
        self.order.range(ranks).filter_map(scored)
    }

    /// Returns whether the member is new.
    pub(in crate::kv) fn insert(&mut self, member: &[u8], score: Score) -> bool {
        self.remove_from_order(member);
        let item = item(member, score);
        self.order.insert(self.order.rank(&item), item);
        self.scores.insert(member, &score.to_bytes())
    }

    /// Returns whether the member was present.
    pub(in crate::kv) fn remove(&mut self, member: &[u8]) -> bool {
        self.remove_from_order(member);
        self.scores.remove(member)
    }

    pub(in crate::kv) fn remove_range(&mut self, ranks: Range<usize>) {
        for (member, _) in self.order.range(ranks.clone()).filter_map(scored) {
            self.scores.remove(member);
        }
        self.order.remove(ranks);
    }

    fn remove_from_order(&mut self, member: &[u8]) {
        if let Some(score) = self.score(member) {
            let rank = self.rank(member, score);
            self.order.remove(rank..rank + 1);
        }
    }
}

fn item(member: &[u8], score: Score) -> Vec<u8> {
    [&score.to_bytes(), member].concat()
}

fn scored(item: &[u8]) -> Option<Scored<'_>> {
    let (score, member) = item.split_at_checked(Score::BYTES)?;
    Some((member, Score::from_bytes(score)?))
}
