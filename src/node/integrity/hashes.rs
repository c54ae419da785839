//! The state hashes at recent indexes, and their comparison: nodes at the same index must have the same state.
//!
//! Once a second the leader picks an index by sending its hash there. Each node sends its own hash to all others when
//! it has applied that index. The hash held by the most voters wins, and the leader breaks a tie.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::raft::{Index, NodeId};

/// How many indexes are remembered: at 8 bytes each, 32 KiB.
const REMEMBERED_MAX: usize = 4096;

/// The hashes at the last indexes, and the comparison at one of them.
#[derive(Debug, Default)]
pub(crate) struct Hashes {
    /// At consecutive indexes, the last one at the back.
    recent: VecDeque<u64>,
    last: Index,
    comparison: Comparison,
}

/// The result of a comparison for this node's own state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// It matches a majority, or a leader other than this node.
    Consistent,
    /// Another hash wins.
    Diverged,
    /// There is no evidence either way.
    Undecided,
}

/// The hashes reported for one index. Bounded by the number of nodes.
#[derive(Debug, Default)]
struct Comparison {
    index: Index,
    reported: BTreeMap<NodeId, u64>,
    /// No hash has arrived since the last verdict.
    is_evaluated: bool,
}

impl Hashes {
    pub(crate) fn applied(&mut self, index: Index, hash: u64) {
        if index != self.last.next() {
            self.recent.clear();
        }
        self.last = index;
        self.recent.push_back(hash);
        if self.recent.len() > REMEMBERED_MAX {
            self.recent.pop_front();
        }
    }

    /// A snapshot has replaced the state.
    pub(crate) fn jumped_to(&mut self, index: Index, hash: u64) {
        self.recent.clear();
        self.recent.push_back(hash);
        self.last = index;
    }

    /// The hash at this index, unless it is not applied yet or no longer remembered.
    pub(crate) fn at(&self, index: Index) -> Option<u64> {
        let back = self.last.0.checked_sub(index.0)?;
        let position = (self.recent.len() as u64).checked_sub(back + 1)?;
        self.recent.get(position as usize).copied()
    }

    /// Whether a hash from the leader starts a new comparison, at a later index or again at the same one. A lagging
    /// node first finishes the current comparison, or it would never take part in any.
    pub(crate) fn is_next(&self, from: NodeId, leader: Option<NodeId>, index: Index) -> bool {
        let Comparison {
            index: at, reported, ..
        } = &self.comparison;
        let asks_again = index == *at && reported.contains_key(&from);
        leader == Some(from) && (index > *at || asks_again) && *at <= self.last
    }

    pub(crate) fn compare_at(&mut self, index: Index) {
        self.comparison = Comparison {
            index,
            ..Comparison::default()
        };
    }

    /// Records a node's hash, if it belongs to the current comparison.
    pub(crate) fn reported(&mut self, from: NodeId, index: Index, hash: u64) {
        if index == self.comparison.index {
            self.comparison.reported.insert(from, hash);
            self.comparison.is_evaluated = false;
        }
    }

    /// Returns the hash to send to the peers: once per comparison, when its index is applied.
    pub(crate) fn take_own_hash(&mut self, own: NodeId) -> Option<(Index, u64)> {
        let index = self.comparison.index;
        if index > self.last || self.comparison.reported.contains_key(&own) {
            return None;
        }
        let hash = self.at(index)?;
        self.reported(own, index, hash);
        Some((index, hash))
    }

    /// Whether all voters have reported and the verdict is outstanding.
    pub(crate) fn is_complete(&self, voters: &BTreeSet<NodeId>) -> bool {
        let comparison = &self.comparison;
        !comparison.is_evaluated && voters.iter().all(|id| comparison.reported.contains_key(id))
    }

    /// Returns the index of the comparison and its result.
    pub(crate) fn verdict(
        &mut self,
        own: NodeId,
        leader: Option<NodeId>,
        voters: &BTreeSet<NodeId>,
    ) -> (Index, Verdict) {
        let Comparison {
            index,
            reported,
            is_evaluated,
        } = &mut self.comparison;
        *is_evaluated = true;
        let Some(ours) = reported.get(&own) else {
            return (*index, Verdict::Undecided);
        };
        let leaders = leader.and_then(|leader| reported.get(&leader));
        let of_voters = |hash| voters.iter().filter(|id| reported.get(id) == Some(hash)).count();
        let others = reported
            .iter()
            .filter(|(id, _)| **id != own && voters.contains(id));
        let right = others
            .map(|(_, hash)| hash)
            .chain([ours])
            .max_by_key(|hash| (of_voters(hash), Some(*hash) == leaders, Reverse(**hash)));
        let verdict = if right != Some(ours) {
            Verdict::Diverged
        } else if 2 * of_voters(ours) > voters.len() || leader != Some(own) && leaders == Some(ours) {
            Verdict::Consistent
        } else {
            Verdict::Undecided
        };
        (*index, verdict)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: NodeId = NodeId(1);

    /// What a node finds of its own state, which hashes to 1, when the others have told these hashes.
    fn verdict(leader: u64, reported: &[(u64, u64)]) -> Verdict {
        let mut hashes = Hashes::default();
        hashes.applied(Index(5), 1);
        hashes.compare_at(Index(5));
        assert_eq!(hashes.take_own_hash(OWN), Some((Index(5), 1)));
        assert_eq!(hashes.take_own_hash(OWN), None, "once is enough");
        for (id, hash) in reported {
            hashes.reported(NodeId(*id), Index(5), *hash);
        }
        let voters = (1..=5).map(NodeId).collect();
        let others = reported.iter().filter(|(id, _)| *id <= 5).count();
        assert_eq!(hashes.is_complete(&voters), others == 4);
        let (_, verdict) = hashes.verdict(OWN, Some(NodeId(leader)), &voters);
        assert!(!hashes.is_complete(&voters), "it was asked for");
        verdict
    }

    #[test]
    fn the_majority_of_voters_decides_and_otherwise_the_leader() {
        assert_eq!(verdict(2, &[]), Verdict::Undecided);
        assert_eq!(verdict(2, &[(2, 1)]), Verdict::Consistent);
        assert_eq!(verdict(2, &[(2, 7)]), Verdict::Diverged);
        assert_eq!(verdict(1, &[(2, 7)]), Verdict::Undecided, "its own word for it");
        assert_eq!(
            verdict(2, &[(2, 7), (3, 1)]),
            Verdict::Undecided,
            "the leader is wrong, perhaps"
        );
        assert_eq!(verdict(1, &[(2, 7), (3, 7)]), Verdict::Diverged);
        assert_eq!(verdict(2, &[(2, 7), (3, 1), (4, 7), (5, 1)]), Verdict::Consistent);
        // Learners have no say.
        assert_eq!(verdict(1, &[(2, 1), (6, 7), (7, 7), (8, 7)]), Verdict::Undecided);
    }

    #[test]
    fn a_comparison_waits_for_a_lagging_node() {
        let mut hashes = Hashes::default();
        hashes.applied(Index(10), 70);
        let leader = NodeId(2);
        assert!(hashes.is_next(leader, Some(leader), Index(12)));
        hashes.compare_at(Index(12));
        hashes.reported(leader, Index(12), 84);
        assert!(!hashes.is_next(leader, Some(leader), Index(20)) && hashes.take_own_hash(OWN).is_none());
        hashes.applied(Index(11), 77);
        hashes.applied(Index(12), 84);
        assert_eq!(hashes.take_own_hash(OWN), Some((Index(12), 84)));
        assert!(
            hashes.is_next(leader, Some(leader), Index(20))
                && !hashes.is_next(leader, Some(leader), Index(11))
        );
        assert!(hashes.is_next(leader, Some(leader), Index(12)), "it asks again");
        let other = NodeId(3);
        hashes.reported(other, Index(12), 84);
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
        assert_eq!(hashes.take_own_hash(OWN), None, "too long ago to say");
        hashes.jumped_to(Index(6000), 3);
        assert_eq!((hashes.at(Index(5000)), hashes.at(Index(6000))), (None, Some(3)));
    }
}
