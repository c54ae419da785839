//! Quorum arithmetic. Deliberately naive, to rule out off-by-one errors: it tries every value and counts every voter.

use std::collections::{BTreeMap, BTreeSet};

use super::types::{Membership, NodeId};

/// The state of an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VoteResult {
    /// A majority has granted.
    Won,
    /// A majority can no longer be reached.
    Lost,
    /// Not decided.
    Pending,
}

/// Tallies the votes. A joint configuration needs both majorities (Diss. 4.3).
pub(crate) fn vote_result(membership: &Membership, votes: &BTreeMap<NodeId, bool>) -> VoteResult {
    let results = configurations(membership).map(|voters| majority_vote(voters, votes));
    results.fold(VoteResult::Won, |all, one| match (all, one) {
        (VoteResult::Lost, _) | (_, VoteResult::Lost) => VoteResult::Lost,
        (VoteResult::Won, VoteResult::Won) => VoteResult::Won,
        _ => VoteResult::Pending,
    })
}

/// The highest `value` that a majority of the voters has reached, in both configurations if joint. Applied to match
/// indexes, this is the commit rule of Raft 5.3. Returns `None` if there are no voters.
pub(crate) fn majority_value<T: Ord + Copy>(
    membership: &Membership,
    value: impl Fn(NodeId) -> T,
) -> Option<T> {
    let mut least = None;
    for voters in configurations(membership) {
        let reached = voters
            .iter()
            .map(|id| value(*id))
            .filter(|v| 2 * voters.iter().filter(|id| value(**id) >= *v).count() > voters.len())
            .max()?;
        least = Some(least.map_or(reached, |other: T| other.min(reached)));
    }
    least
}

/// The sets of voters of which each must agree: one, or two while joint.
fn configurations(membership: &Membership) -> impl Iterator<Item = &BTreeSet<NodeId>> {
    let outgoing = Some(&membership.outgoing).filter(|voters| !voters.is_empty());
    std::iter::once(&membership.voters).chain(outgoing)
}

fn majority_vote(voters: &BTreeSet<NodeId>, votes: &BTreeMap<NodeId, bool>) -> VoteResult {
    let count = |wanted| voters.iter().filter(|id| votes.get(id) == Some(&wanted)).count();
    if 2 * count(true) > voters.len() {
        VoteResult::Won
    } else if 2 * count(false) >= voters.len() {
        VoteResult::Lost
    } else {
        VoteResult::Pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    fn ids(range: std::ops::Range<u64>) -> BTreeSet<NodeId> {
        range.map(NodeId).collect()
    }

    /// Compares with a sorting implementation for every assignment of four values to up to seven voters.
    #[test]
    fn trap_3_24_majority_value_agrees_with_a_sorting_reference() {
        for n in 1..=7u32 {
            let membership = Membership {
                voters: ids(1..u64::from(n) + 1),
                ..Membership::default()
            };
            for case in 0..4u64.pow(n) {
                let value = |id: NodeId| case / 4u64.pow(id.0 as u32 - 1) % 4;
                let mut sorted: Vec<u64> = membership.voters.iter().map(|id| value(*id)).collect();
                sorted.sort_unstable();
                let reference = sorted[(sorted.len() - 1) / 2];
                assert_eq!(
                    majority_value(&membership, value),
                    Some(reference),
                    "{n} voters, case {case}"
                );
            }
        }
    }

    #[test]
    fn joint_needs_both_majorities() {
        let mut rng = Rng::new(3);
        for _ in 0..20_000 {
            let (a, b) = (1 + rng.below(7), 1 + rng.below(7));
            let start = rng.below(5) + 1;
            let (voters, outgoing) = (ids(1..a + 1), ids(start..start + b));
            let joint = Membership {
                voters: voters.clone(),
                outgoing: outgoing.clone(),
                ..Membership::default()
            };
            let single = |voters: &BTreeSet<NodeId>| Membership {
                voters: voters.clone(),
                ..joint_none()
            };
            let values: Vec<u64> = (0..16).map(|_| rng.below(5)).collect();
            let value = |id: NodeId| values[id.0 as usize];
            let reference =
                majority_value(&single(&voters), value).min(majority_value(&single(&outgoing), value));
            assert_eq!(majority_value(&joint, value), reference);
            let votes = (1..13)
                .filter(|_| rng.one_in(2))
                .map(|i| (NodeId(i), values[i as usize] > 1))
                .collect();
            let both = [
                vote_result(&single(&voters), &votes),
                vote_result(&single(&outgoing), &votes),
            ];
            let reference = if both.contains(&VoteResult::Lost) {
                VoteResult::Lost
            } else if both == [VoteResult::Won; 2] {
                VoteResult::Won
            } else {
                VoteResult::Pending
            };
            assert_eq!(vote_result(&joint, &votes), reference);
        }
    }

    fn joint_none() -> Membership {
        Membership::default()
    }

    #[test]
    fn an_empty_membership_has_no_quorum() {
        assert_eq!(majority_value(&Membership::default(), |_| 1), None);
        assert_eq!(
            vote_result(&Membership::default(), &BTreeMap::new()),
            VoteResult::Lost
        );
    }
}
