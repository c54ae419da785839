//! Cluster membership as recorded in the log. A membership takes effect when its entry is appended, and is reverted if
//! that entry is replaced (Diss. 4.1).

use std::collections::BTreeSet;

use super::types::{Index, Membership, NodeId, SnapshotHeader};

/// The memberships of the log, oldest first: one that is committed, and those that may still be replaced.
#[derive(Clone, Debug)]
pub(crate) struct Memberships {
    /// Never empty; indexes grow.
    history: Vec<(Index, Membership)>,
    version: u64,
}

impl Memberships {
    /// Begins with the membership at `index`: of the snapshot, or of the bootstrap (index 0).
    pub(crate) fn new(index: Index, membership: Membership) -> Memberships {
        Memberships {
            history: vec![(index, membership)],
            version: 0,
        }
    }

    /// The membership in effect.
    pub(crate) fn latest(&self) -> &Membership {
        // The history is never empty; an empty membership decides nothing and so is safe.
        static NONE: Membership = Membership::NONE;
        self.history.last().map_or(&NONE, |(_, membership)| membership)
    }

    /// The index of the entry that brought the membership in effect; 0 for the bootstrap membership.
    pub(crate) fn latest_index(&self) -> Index {
        self.history.last().map_or(Index(0), |(index, _)| *index)
    }

    /// A counter that changes whenever the membership may have changed, even at the same index.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// The newest membership that includes this server, among the last committed one and all uncommitted ones.
    pub(crate) fn newest_with(&self, id: NodeId, commit_index: Index) -> Option<&Membership> {
        let is_old = |(at, _): &(Index, Membership)| *at <= commit_index;
        let committed = self.history.iter().rposition(is_old).unwrap_or(0);
        let mut newest_first = self.history.iter().skip(committed).rev();
        let found = newest_first.find(|(_, membership)| membership.contains(id));
        found.map(|(_, membership)| membership)
    }

    /// Whether any retained membership up to `index` includes this server.
    pub(crate) fn had(&self, id: NodeId, index: Index) -> bool {
        let mut before = self.history.iter().take_while(|(at, _)| *at <= index);
        before.any(|(_, membership)| membership.contains(id))
    }

    /// The membership in effect at `index` and the index of its entry, if still retained.
    pub(crate) fn at(&self, index: Index) -> Option<(Index, &Membership)> {
        let found = self.history.iter().rev().find(|(at, _)| *at <= index);
        found.map(|(at, membership)| (*at, membership))
    }

    /// Replaces the memberships that a snapshot covers with the snapshot's. Later ones are kept only if the log after
    /// the snapshot is.
    pub(crate) fn install(&mut self, header: &SnapshotHeader, log_stays: bool) {
        self.history
            .retain(|(at, _)| log_stays && *at > header.last.index);
        self.history
            .insert(0, (header.membership_index, header.membership.clone()));
        self.version += 1;
    }

    /// Whether the log or the snapshot names the membership in effect; `false` for the bootstrap membership.
    pub(crate) fn is_recorded(&self) -> bool {
        self.history.last().is_some_and(|(index, _)| *index > Index(0))
    }

    /// Replaces the bootstrap membership, if it is still retained.
    pub(super) fn set_first(&mut self, membership: Membership) {
        if let Some((Index(0), first)) = self.history.first_mut() {
            *first = membership;
            self.version += 1;
        }
    }

    /// Records an appended membership entry.
    pub(crate) fn append(&mut self, index: Index, membership: Membership) {
        self.truncate(index);
        self.history.push((index, membership));
        self.version += 1;
    }

    /// Reverts the memberships from `index` on, after log truncation.
    pub(crate) fn truncate(&mut self, index: Index) {
        while self.history.len() > 1 && self.history.last().is_some_and(|(at, _)| *at >= index) {
            self.history.pop();
            self.version += 1;
        }
    }

    /// Drops the memberships superseded at `index`, which is committed. No earlier snapshot may be taken afterwards.
    pub(crate) fn commit(&mut self, index: Index) {
        let committed = self.history.iter().rposition(|(at, _)| *at <= index).unwrap_or(0);
        self.history.drain(..committed);
    }
}

impl Membership {
    /// Whether this node is the only member, learners included.
    pub(crate) fn has_only(&self, id: NodeId) -> bool {
        self.addresses.keys().eq([&id])
    }

    /// No servers at all.
    pub const NONE: Membership = Membership {
        voters: std::collections::BTreeSet::new(),
        outgoing: std::collections::BTreeSet::new(),
        learners: std::collections::BTreeSet::new(),
        addresses: std::collections::BTreeMap::new(),
        incarnations: std::collections::BTreeMap::new(),
    };

    /// Whether this server's vote counts.
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.voters.contains(&id) || self.outgoing.contains(&id)
    }

    /// Whether the server is a voter or a learner.
    pub fn contains(&self, id: NodeId) -> bool {
        self.is_voter(id) || self.learners.contains(&id)
    }

    /// Whether the other voters can form a quorum.
    pub fn has_quorum_without(&self, id: NodeId) -> bool {
        let suffice = |voters: &BTreeSet<NodeId>| {
            let others = voters.iter().filter(|voter| **voter != id).count();
            2 * others > voters.len()
        };
        suffice(&self.voters) && (self.outgoing.is_empty() || suffice(&self.outgoing))
    }

    /// Whether this is a transitional joint configuration, C(old,new) (Diss. 4.3).
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// The configuration C(new) that follows this joint one.
    #[must_use]
    pub fn without_outgoing(&self) -> Membership {
        let mut next = self.clone();
        next.outgoing.clear();
        next.forget_strangers();
        next
    }

    /// Drops the addresses and incarnations of non-members.
    pub fn forget_strangers(&mut self) {
        let members = self.clone();
        self.addresses.retain(|id, _| members.contains(*id));
        self.incarnations.retain(|id, _| members.contains(*id));
    }

    /// Whether `next` is a valid successor: voters change one at a time through a joint configuration, and C(old,new)
    /// is followed by C(new) (Diss. 4.3).
    pub fn may_become(&self, next: &Membership) -> bool {
        if self.is_joint() || !next.is_joint() {
            return next.voters == self.voters && !next.is_joint();
        }
        next.outgoing == self.voters && next.voters.symmetric_difference(&self.voters).count() == 1
    }

    /// All members except the given one, ordered by ID.
    pub fn others(&self, than: NodeId) -> impl Iterator<Item = NodeId> + '_ {
        let mut all: Vec<NodeId> = self
            .voters
            .iter()
            .chain(&self.outgoing)
            .chain(&self.learners)
            .copied()
            .collect();
        all.sort_unstable();
        all.dedup();
        all.into_iter().filter(move |id| *id != than)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(ids: &[u64]) -> Membership {
        Membership {
            voters: ids.iter().copied().map(NodeId).collect(),
            ..Membership::default()
        }
    }

    #[test]
    fn trap_3_2_a_membership_takes_effect_on_append_and_reverts_on_truncation() {
        let mut memberships = Memberships::new(Index(0), of(&[1]));
        memberships.append(Index(5), of(&[1, 2]));
        memberships.append(Index(9), of(&[1, 2, 3]));
        assert_eq!(memberships.latest(), &of(&[1, 2, 3]));
        let version = memberships.version();
        memberships.append(Index(9), of(&[1, 2, 4]));
        assert_eq!(memberships.latest(), &of(&[1, 2, 4]));
        assert_ne!(memberships.version(), version, "another one at the same index");
        memberships.truncate(Index(9));
        assert_eq!(memberships.latest(), &of(&[1, 2]));
        memberships.commit(Index(7));
        memberships.truncate(Index(1));
        assert_eq!(memberships.latest(), &of(&[1, 2]), "a committed membership stays");
    }
}
