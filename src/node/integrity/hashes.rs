//! The state's hash at the last few indexes, and what the other nodes say of theirs: two that have applied the same
//! index must have the same state.
//!
//! Once a second the leader names an index, by telling its hash there. Each node, when it has applied that index, tells
//! all others its own. The state that most voters have is taken for the right one, and of two that as many have, the
//! leader's.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::raft::{Index, NodeId};

/// How many indexes are remembered: at 8 bytes each, 32 KiB.
const REMEMBERED_MAX: usize = 4096;

/// The hashes at the last indexes, and the comparison at one of them.
#[derive(Debug, Default)]
pub struct Hashes {
    /// At consecutive indexes, the last one at the back.
    recent: VecDeque<u64>,
    last: Index,
    comparison: Comparison,
}

/// What a comparison says of a node's own state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It is that of a majority, or of the leader, which is another node.
    Right,
    /// Another one is the right one.
    Wrong,
    /// Nobody knows better than this node.
    Open,
}

/// What nodes have said of their states at one index. Bounded by how many nodes there are.
#[derive(Debug, Default)]
struct Comparison {
    index: Index,
    told: BTreeMap<NodeId, u64>,
    /// What came of it was asked for, and nothing was said since.
    is_judged: bool,
}

impl Hashes {
    /// The state after this index has this hash.
    pub fn applied(&mut self, index: Index, hash: u64) {
        if index != self.last.next() {
            self.recent.clear();
        }
        self.last = index;
        self.recent.push_back(hash);
        if self.recent.len() > REMEMBERED_MAX {
            self.recent.pop_front();
        }
    }

    /// Another state has taken the place of this one.
    pub fn jumped_to(&mut self, index: Index, hash: u64) {
        self.recent.clear();
        self.recent.push_back(hash);
        self.last = index;
    }

    /// The hash at this index, unless that is to come or long past.
    pub fn at(&self, index: Index) -> Option<u64> {
        let back = self.last.0.checked_sub(index.0)?;
        let position = (self.recent.len() as u64).checked_sub(back + 1)?;
        self.recent.get(position as usize).copied()
    }

    /// Whether what this node tells belongs to a new comparison, which the leader begins: at a later index, or again
    /// at the same one, if nothing was written since and it asks once more. A node that lags behind would never come to
    /// say anything if each comparison took the place of the one before.
    pub fn is_next(&self, from: NodeId, leader: Option<NodeId>, index: Index) -> bool {
        let Comparison { index: at, told, .. } = &self.comparison;
        let asks_again = index == *at && told.contains_key(&from);
        leader == Some(from) && (index > *at || asks_again) && *at <= self.last
    }

    /// All states are compared at this index from now on.
    pub fn compare_at(&mut self, index: Index) {
        self.comparison = Comparison {
            index,
            ..Comparison::default()
        };
    }

    /// Another node's state has this hash at an index. Heard only if it is the one at which states are compared.
    pub fn told(&mut self, from: NodeId, index: Index, hash: u64) {
        if index == self.comparison.index {
            self.comparison.told.insert(from, hash);
            self.comparison.is_judged = false;
        }
    }

    /// What the others are to be told of this node's state: once in each comparison, when that index is applied.
    pub fn own_news(&mut self, own: NodeId) -> Option<(Index, u64)> {
        let index = self.comparison.index;
        if index > self.last || self.comparison.told.contains_key(&own) {
            return None;
        }
        let hash = self.at(index)?;
        self.told(own, index, hash);
        Some((index, hash))
    }

    /// Whether all voters have said something, and nobody has asked yet what comes of it.
    pub fn is_complete(&self, voters: &BTreeSet<NodeId>) -> bool {
        let comparison = &self.comparison;
        !comparison.is_judged && voters.iter().all(|id| comparison.told.contains_key(id))
    }

    /// The index at which states were compared, and what came of it.
    pub fn verdict(
        &mut self,
        own: NodeId,
        leader: Option<NodeId>,
        voters: &BTreeSet<NodeId>,
    ) -> (Index, Verdict) {
        let Comparison {
            index,
            told,
            is_judged,
        } = &mut self.comparison;
        *is_judged = true;
        let Some(ours) = told.get(&own) else {
            return (*index, Verdict::Open);
        };
        let leaders = leader.and_then(|leader| told.get(&leader));
        let of_voters = |hash| voters.iter().filter(|id| told.get(id) == Some(hash)).count();
        let others = told.iter().filter(|(id, _)| **id != own && voters.contains(id));
        let right = others
            .map(|(_, hash)| hash)
            .chain([ours])
            .max_by_key(|hash| (of_voters(hash), Some(*hash) == leaders, Reverse(**hash)));
        let verdict = if right != Some(ours) {
            Verdict::Wrong
        } else if 2 * of_voters(ours) > voters.len() || leader != Some(own) && leaders == Some(ours) {
            Verdict::Right
        } else {
            Verdict::Open
        };
        (*index, verdict)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: NodeId = NodeId(1);

    /// What a node finds of its own state, which hashes to 1, when the others have told these hashes.
    fn verdict(leader: u64, told: &[(u64, u64)]) -> Verdict {
        let mut hashes = Hashes::default();
        hashes.applied(Index(5), 1);
        hashes.compare_at(Index(5));
        assert_eq!(hashes.own_news(OWN), Some((Index(5), 1)));
        assert_eq!(hashes.own_news(OWN), None, "once is enough");
        for (id, hash) in told {
            hashes.told(NodeId(*id), Index(5), *hash);
        }
        let voters = (1..=5).map(NodeId).collect();
        let others = told.iter().filter(|(id, _)| *id <= 5).count();
        assert_eq!(hashes.is_complete(&voters), others == 4);
        let (_, verdict) = hashes.verdict(OWN, Some(NodeId(leader)), &voters);
        assert!(!hashes.is_complete(&voters), "it was asked for");
        verdict
    }

    #[test]
    fn what_most_voters_have_is_right_and_else_what_the_leader_has() {
        assert_eq!(verdict(2, &[]), Verdict::Open);
        assert_eq!(verdict(2, &[(2, 1)]), Verdict::Right);
        assert_eq!(verdict(2, &[(2, 7)]), Verdict::Wrong);
        assert_eq!(verdict(1, &[(2, 7)]), Verdict::Open, "its own word for it");
        assert_eq!(
            verdict(2, &[(2, 7), (3, 1)]),
            Verdict::Open,
            "the leader is wrong, perhaps"
        );
        assert_eq!(verdict(1, &[(2, 7), (3, 7)]), Verdict::Wrong);
        assert_eq!(verdict(2, &[(2, 7), (3, 1), (4, 7), (5, 1)]), Verdict::Right);
        // Learners have no say.
        assert_eq!(verdict(1, &[(2, 1), (6, 7), (7, 7), (8, 7)]), Verdict::Open);
    }

    #[test]
    fn a_node_that_lags_behind_is_waited_for() {
        let mut hashes = Hashes::default();
        hashes.applied(Index(10), 70);
        let leader = NodeId(2);
        assert!(hashes.is_next(leader, Some(leader), Index(12)));
        hashes.compare_at(Index(12));
        hashes.told(leader, Index(12), 84);
        assert!(!hashes.is_next(leader, Some(leader), Index(20)) && hashes.own_news(OWN).is_none());
        hashes.applied(Index(11), 77);
        hashes.applied(Index(12), 84);
        assert_eq!(hashes.own_news(OWN), Some((Index(12), 84)));
        assert!(
            hashes.is_next(leader, Some(leader), Index(20))
                && !hashes.is_next(leader, Some(leader), Index(11))
        );
        assert!(hashes.is_next(leader, Some(leader), Index(12)), "it asks again");
        let other = NodeId(3);
        hashes.told(other, Index(12), 84);
        for index in [12, 20, u64::MAX] {
            let begins = hashes.is_next(other, Some(leader), Index(index));
            assert!(!begins, "it does not lead");
        }
    }

    #[test]
    fn only_the_last_indexes_are_known() {
        let mut hashes = Hashes::default();
        for index in 1..=5000 {
            hashes.applied(Index(index), index * 7);
        }
        assert_eq!(
            (hashes.at(Index(5000)), hashes.at(Index(5001))),
            (Some(35000), None)
        );
        assert_eq!(
            (hashes.at(Index(1000)), hashes.at(Index(904))),
            (Some(7000), None)
        );
        hashes.compare_at(Index(1));
        assert_eq!(hashes.own_news(OWN), None, "too long ago to say");
        hashes.jumped_to(Index(6000), 3);
        assert_eq!((hashes.at(Index(5000)), hashes.at(Index(6000))), (None, Some(3)));
    }
}
