//! Chooses the cluster to follow, from what the given addresses announce.
//!
//! An address can lead to another cluster by mistake, as when a pod's address is reused, or on purpose, after a
//! restore. Only their number tells these apart. Addresses that the proxy has learned have no say.

use std::cmp::Reverse;
use std::collections::BTreeMap;

pub(super) type ClusterId = [u8; 16];

/// What one address says, or several together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Vote {
    /// Its first lookup or watch has neither succeeded nor failed.
    Pending,
    /// It has failed, or its node has no cluster yet.
    Silent,
    /// Several clusters have the most votes.
    Tie,
    For(ClusterId),
}

/// How votes are counted.
#[derive(Clone, Copy)]
pub(super) enum Rule {
    /// For a first cluster: the most votes, once the pending ones cannot change that.
    Plurality,
    /// To leave a cluster: over half of all, so that a silent address counts for the present one.
    Majority,
}

impl Rule {
    pub(super) fn count(self, votes: impl Iterator<Item = Vote>) -> Vote {
        let (mut clusters, mut pending, mut ties, mut all) = (BTreeMap::<ClusterId, usize>::new(), 0, 0, 0);
        for vote in votes {
            all += 1;
            match vote {
                Vote::For(id) => *clusters.entry(id).or_default() += 1,
                Vote::Pending => pending += 1,
                Vote::Tie => ties += 1,
                Vote::Silent => {}
            }
        }
        let mut ranking = Vec::from_iter(clusters);
        ranking.sort_by_key(|(_, count)| Reverse(*count));
        let second = ranking.get(1).map_or(0, |(_, count)| *count);
        match (self, ranking.first()) {
            (Rule::Majority, Some(&(id, count))) if 2 * count > all => Vote::For(id),
            (Rule::Majority, _) => Vote::Silent,
            (Rule::Plurality, Some(&(id, count))) if count > second + pending => Vote::For(id),
            (Rule::Plurality, _) if pending > 0 => Vote::Pending,
            (Rule::Plurality, None) if ties == 0 => Vote::Silent,
            (Rule::Plurality, _) => Vote::Tie,
        }
    }

    /// The one vote of a name, whose IP addresses are grouped by family. Nodes often listen in only one family, so the
    /// silence of the other must not count.
    pub(super) fn count_name<K>(self, families: &[Vec<K>], vote: impl Fn(&K) -> Vote) -> Vote {
        let votes = Vec::from_iter(families.iter().map(|family| self.count(family.iter().map(&vote))));
        let has_answer = votes.iter().any(|vote| matches!(vote, Vote::For(_)));
        Rule::Plurality.count(
            votes
                .into_iter()
                .filter(|vote| !has_answer || *vote != Vote::Pending),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vote(letter: &u8) -> Vote {
        match letter {
            b'?' => Vote::Pending,
            b'-' => Vote::Silent,
            b'=' => Vote::Tie,
            id => Vote::For([*id; 16]),
        }
    }

    #[test]
    fn a_first_cluster_needs_the_most_votes_and_a_change_over_half() {
        for (votes, first, change) in [
            ("a??", b'?', b'-'),
            ("aa?", b'a', b'a'),
            ("a-?", b'?', b'-'),
            ("a--", b'a', b'-'),
            ("ba?", b'?', b'-'),
            ("ba-", b'=', b'-'),
            ("baa", b'a', b'a'),
            ("aabc-", b'a', b'-'),
            ("aa--", b'a', b'-'),
            ("---", b'-', b'-'),
            ("=--", b'=', b'-'),
        ] {
            let count = |rule: Rule| rule.count(votes.as_bytes().iter().map(vote));
            assert_eq!(
                (count(Rule::Plurality), count(Rule::Majority)),
                (vote(&first), vote(&change)),
                "{votes}"
            );
        }
    }

    #[test]
    fn a_name_counts_its_addresses_within_each_family() {
        for (families, first, change) in [
            (["a", "-"], b'a', b'a'),
            (["a", "?"], b'a', b'a'),
            (["a--", ""], b'a', b'-'),
            (["aab", "---"], b'a', b'a'),
            (["a??", "-"], b'?', b'-'),
            (["a", "b"], b'=', b'='),
            (["", ""], b'-', b'-'),
        ] {
            let count = |rule: Rule| rule.count_name(&families.map(Vec::from), vote);
            assert_eq!(
                (count(Rule::Plurality), count(Rule::Majority)),
                (vote(&first), vote(&change)),
                "{families:?}"
            );
        }
    }
}
