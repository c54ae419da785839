//! The members of a sorted set, indexed by name and by score.

use std::ops::Range;

use super::score::Score;
use super::table::Table;
use crate::base::defragment::{Defragmenter, Relocate};
use crate::base::sequence::{Builder, Sequence};

/// Removing one member by its name costs about as much as passing this many.
const REMOVAL_PASSES: usize = 24;

/// It also costs about as much as copying this many bytes.
const REMOVAL_BYTES: usize = 4096;

/// A member and its score.
pub(in crate::kv) type Scored<'a> = (&'a [u8], Score);

#[derive(Clone, Debug, Default)]
pub(in crate::kv) struct SortedSet {
    scores: Table,
    /// Sorted items of the form `score │ member`.
    order: Sequence,
}

impl SortedSet {
    /// The set that results from inserting these members in order. They must differ.
    pub(in crate::kv) fn from_distinct(mut members: Vec<Scored<'_>>) -> SortedSet {
        let scores = Table::from_distinct(members.iter().map(|(member, score)| (*member, score.to_bytes())));
        members.sort_unstable_by_key(|&(member, score)| (score.to_bytes(), member));
        let mut order = Builder::default();
        members
            .into_iter()
            .for_each(|(member, score)| order.push(&item(member, score)));
        let order = order.finish();
        SortedSet { scores, order }
    }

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
        self.replace(member, self.score(member), score)
    }

    /// Like [`insert`](Self::insert), for a caller that has looked up the member's `old` score.
    pub(in crate::kv) fn replace(&mut self, member: &[u8], old: Option<Score>, score: Score) -> bool {
        self.remove_from_order(member, old);
        let item = item(member, score);
        self.order.insert(self.order.rank(&item), item);
        self.scores.insert(member, &score.to_bytes())
    }

    /// Returns whether the member was present.
    pub(in crate::kv) fn remove(&mut self, member: &[u8]) -> bool {
        self.remove_from_order(member, self.score(member));
        self.scores.remove(member)
    }

    pub(in crate::kv) fn remove_range(&mut self, ranks: Range<usize>) {
        let mut removed = self.order.range(ranks.clone());
        let rebuild_cost = (self.len() / REMOVAL_PASSES).max(self.scores.bytes() / REMOVAL_BYTES);
        if removed.len() <= 1 + rebuild_cost {
            for (member, _) in removed.filter_map(scored) {
                self.scores.remove(member);
            }
        } else if let (Some(first), Some(last)) = (removed.next(), removed.next_back()) {
            let range = first.split_at(Score::BYTES)..=last.split_at(Score::BYTES);
            self.scores
                .remove_where(|(member, score)| range.contains(&(score, member)));
        }
        self.order.remove(ranks);
    }

    fn remove_from_order(&mut self, member: &[u8], score: Option<Score>) {
        if let Some(score) = score {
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

impl Relocate for SortedSet {
    fn relocate(&mut self, pass: &mut Defragmenter) {
        self.scores.relocate(pass);
        self.order.relocate(pass);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    fn assert_same(left: &SortedSet, right: &SortedSet) {
        assert!(left.order.iter().eq(right.order.iter()) && left.scores.iter().eq(right.scores.iter()));
        let summary = |set: &SortedSet| (set.scores.bytes(), set.scores.digest());
        assert_eq!(summary(left), summary(right));
    }

    #[test]
    fn removing_short_members_copies_no_long_ones() {
        let names: Vec<_> = (0..60)
            .map(|n| vec![n; if n < 10 { 1 } else { 10_000 }])
            .collect();
        let before =
            SortedSet::from_distinct(names.iter().map(|name| (&name[..], Score::default())).collect());
        let mut after = before.clone();
        after.remove_range(0..10);
        assert!(before.scores.unshared_bytes(&after.scores) < 10_000);
    }

    /// Released versions change one member at a time, and every node must reach the same order and digest.
    #[test]
    fn changes_in_bulk_equal_changes_of_single_members() {
        for len in [0, 1, 2, 128, 129, 130, 2000] {
            let rng = &mut Rng::new(len);
            let name = |n: u64| {
                format!(
                    "{n}{}",
                    "x".repeat([0, 3, 254, 2500][(n % 23).min(n % 4) as usize])
                )
            };
            let names: Vec<_> = (0..len).rev().map(name).collect();
            let mut score = || Score::new(rng.below(9) as f64 - 4.0).unwrap();
            let members: Vec<_> = names.iter().map(|name| (name.as_bytes(), score())).collect();
            let mut single = SortedSet::default();
            for (member, score) in &members {
                single.insert(member, *score);
            }
            let mut bulk = SortedSet::from_distinct(members);
            assert_same(&bulk, &single);
            while bulk.len() > 1 {
                let start = rng.below(bulk.len() as u64 / 2) as usize;
                let ranks = start..start + 1 + rng.below(bulk.len() as u64 / 2) as usize;
                for (member, _) in bulk.range(ranks.clone()) {
                    single.remove(member);
                }
                bulk.remove_range(ranks);
                assert_same(&bulk, &single);
            }
        }
    }
}
