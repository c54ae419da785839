//! The members of a sorted set, indexed by name and by score.

use std::ops::Range;

use super::packed::Layout;
use super::{Element, Entry, Score, Table};
use crate::base::defragment::{Defragmenter, Relocate};

/// A member and its score.
pub(in crate::kv) type Scored<'a> = (Element<'a>, Score);

/// A table that keeps its entries' order by value, and whose values are encoded scores.
#[derive(Clone, Debug)]
pub(in crate::kv) struct SortedSet(Table);

impl Default for SortedSet {
    fn default() -> SortedSet {
        SortedSet(Table::empty(Layout::Scores))
    }
}

impl SortedSet {
    /// The set that results from inserting these members in order. They must differ.
    pub(in crate::kv) fn from_distinct(members: &[Scored<'_>]) -> SortedSet {
        SortedSet(Table::from_distinct_scored(members))
    }

    /// See [`Table::from_few`].
    pub(super) fn from_few(entries: Vec<Entry<'_>>) -> SortedSet {
        SortedSet(Table::from_few(Layout::Scores, entries))
    }

    pub(in crate::kv) fn len(&self) -> usize {
        self.0.len()
    }

    /// The members with their encoded scores.
    pub(in crate::kv) fn table(&self) -> &Table {
        &self.0
    }

    pub(in crate::kv) fn score(&self, member: &[u8]) -> Option<Score> {
        Score::from_bytes(&self.0.get(member)?)
    }

    /// The number of members that sort before this one, which need not be present.
    pub(in crate::kv) fn rank(&self, member: &[u8], score: Score) -> usize {
        self.0.rank((member, &score.to_bytes()))
    }

    /// The score of all members, if they have the same.
    pub(in crate::kv) fn common_score(&self) -> Option<Score> {
        let mut scores = self.range(0..self.len()).map(|(_, score)| score);
        let first = scores.next()?;
        scores
            .next_back()
            .is_none_or(|last| last == first)
            .then_some(first)
    }

    /// The number of members with at most this score.
    pub(in crate::kv) fn rank_after(&self, score: Score) -> usize {
        self.0.rank((&[], &score.upper_bound()))
    }

    pub(in crate::kv) fn range(
        &self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = Scored<'_>> + ExactSizeIterator {
        let entries = self.0.ranked(ranks);
        entries.map(|(member, score)| (member, Score::from_bytes(&score).unwrap_or_default()))
    }

    /// Returns whether the member is new.
    pub(in crate::kv) fn insert(&mut self, member: &[u8], score: Score) -> bool {
        self.0.insert(member, &score.to_bytes())
    }

    /// Inserts each member whose old and new score meet the condition. Returns the number of new members.
    pub(in crate::kv) fn insert_all<'a>(
        &mut self,
        members: impl ExactSizeIterator<Item = (&'a [u8], Score)>,
        mut condition: impl FnMut(Option<Score>, Score) -> bool,
    ) -> usize {
        let entries = members.map(|(member, score)| (Element::from(member), Element::word(score.to_bytes())));
        let mut holds = |old: Option<&[u8]>, new: &[u8]| {
            Score::from_bytes(new).is_some_and(|new| condition(old.and_then(Score::from_bytes), new))
        };
        self.0.insert_all(entries, Some(&mut holds))
    }

    /// Returns how many of the members were present.
    pub(in crate::kv) fn remove_all(
        &mut self,
        members: impl ExactSizeIterator<Item = impl AsRef<[u8]>>,
    ) -> usize {
        self.0.remove_all(members, drop)
    }

    pub(in crate::kv) fn remove_range(&mut self, ranks: Range<usize>) {
        self.0.remove_ranks(ranks);
    }
}

impl Relocate for SortedSet {
    fn relocate(&mut self, pass: &mut Defragmenter) {
        self.0.relocate(pass);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    fn assert_same(left: &SortedSet, right: &SortedSet) {
        assert!(left.range(0..usize::MAX).eq(right.range(0..usize::MAX)) && left.0.iter().eq(right.0.iter()));
        let summary = |set: &SortedSet| (set.0.bytes(), set.0.digest());
        assert_eq!(summary(left), summary(right));
    }

    #[test]
    fn removing_short_members_copies_no_long_ones() {
        let names: Vec<_> = (0..60)
            .map(|n| vec![n; if n < 10 { 1 } else { 10_000 }])
            .collect();
        let before = SortedSet::from_distinct(&Vec::from_iter(
            names.iter().map(|name| (name[..].into(), Score::default())),
        ));
        let mut after = before.clone();
        after.remove_range(0..10);
        assert!(before.0.unshared_bytes(&after.0) < 10_000);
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
            let members: Vec<_> = names
                .iter()
                .map(|name| (Element::from(name.as_bytes()), score()))
                .collect();
            let mut single = SortedSet::default();
            for (member, score) in &members {
                single.insert(member, *score);
            }
            let mut bulk = SortedSet::from_distinct(&members);
            assert_same(&bulk, &single);
            while bulk.len() > 1 {
                let start = rng.below(bulk.len() as u64 / 2) as usize;
                let ranks = start..start + 1 + rng.below(bulk.len() as u64 / 2) as usize;
                for (member, _) in bulk.range(ranks.clone()) {
                    single.0.remove(&member);
                }
                bulk.remove_range(ranks);
                assert_same(&bulk, &single);
            }
        }
    }
}
