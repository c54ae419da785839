//! Decides which nodes are admitted: the members of the latest membership, each with its own incarnation.
//!
//! A server that returns with an empty data directory has lost its votes and acknowledged entries. Under its old id it
//! could vote twice and lose committed entries (Diss. 3.8). A removed server would campaign forever. Both are rejected
//! with an error that gives the remedy.
//!
//! A node rejects a peer only if the peer lacks this node's latest membership. Otherwise a lagging node could reject
//! members that it has not heard of, and the cluster could not form or heal. A node without a membership, which waits
//! to be added, therefore admits all peers. As with votes (Raft 5.4.1), terms are compared first: entries that only a
//! former leader has are no reason to reject the nodes that continued without it.

use super::restored::Restored;
use crate::raft::{Addresses, EntryId, Index, Membership, NodeId, Raft, Term};

/// A membership and its position in the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// The entry that introduced the membership.
    entry: EntryId,
    /// The term of the log's last entry.
    last_log_term: Term,
    membership: Membership,
    /// Kept here so that it always describes the same log as `last_log_term`.
    restored: Option<Restored>,
    /// Whether this node has `cluster.auto_join`, which changes the remedies.
    auto_join: bool,
}

/// What a node states about itself in the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    /// Its node id.
    pub node_id: NodeId,
    /// The random number that identifies its data directory.
    pub incarnation: u64,
    /// The index of the latest membership in its log, or 0 if there is none.
    pub membership_index: Index,
    /// The term of the last entry in its log.
    pub last_log_term: Term,
}

/// Why there is no connection with a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The member rejects this node.
    ByPeer {
        /// The reason that the member gave.
        reason: String,
        /// The member belongs to a cluster in which this node is not a member, or was one with another data directory.
        is_stranger: bool,
    },
    /// The member is unreachable or does not speak the peer protocol; contains the error. Whether it would reject this
    /// node is unknown.
    Unreachable(String),
    /// This node rejects the member because it has a different data directory than before.
    Wiped,
    /// This node rejects the member for the given reason.
    ByUs(String),
}

impl Refusal {
    /// Whether the member belongs to a cluster that does not admit this node, or not yet.
    pub fn is_of_stranger(&self) -> bool {
        matches!(
            self,
            Refusal::ByPeer {
                is_stranger: true,
                ..
            }
        )
    }
}

impl Members {
    /// Wraps the membership that `entry` introduced, in a log whose last entry has `last_log_term`. `entry` is 0@0 if
    /// there is no membership or it comes from the configuration. Every server in `addresses` counts as a member, so a
    /// server that is being removed can stay listed until it learns of that.
    pub fn new(entry: EntryId, last_log_term: Term, membership: Membership) -> Members {
        Members {
            entry,
            last_log_term,
            membership,
            restored: None,
            auto_join: false,
        }
    }

    /// Uses the log position of this server's current membership. `membership` is that membership, possibly extended by
    /// servers that must stay reachable.
    pub fn of(raft: &Raft, membership: Membership) -> Members {
        Members::new(raft.membership_entry(), raft.log().last().term, membership)
    }

    /// Adds what a restored node checks its peers against until it knows its cluster's id.
    pub(crate) fn with_restored(self, restored: Option<Restored>) -> Members {
        Members { restored, ..self }
    }

    pub(crate) fn with_auto_join(self, auto_join: bool) -> Members {
        Members { auto_join, ..self }
    }

    pub(super) fn restored(&self) -> Option<Restored> {
        self.restored
    }

    /// The log index of this membership.
    pub fn index(&self) -> Index {
        self.entry.index
    }

    /// The term of the log's last entry.
    pub fn last_log_term(&self) -> Term {
        self.last_log_term
    }

    /// Iterates over the members and their peer addresses.
    pub fn peers(&self) -> impl Iterator<Item = (NodeId, &str)> {
        let addresses = self.membership.addresses.iter();
        addresses.map(|(id, addresses)| (*id, addresses.peer.as_str()))
    }

    pub(super) fn peer(&self, id: NodeId) -> Option<&str> {
        self.membership
            .addresses
            .get(&id)
            .map(|addresses| addresses.peer.as_str())
    }

    pub(super) fn is_voter(&self, id: NodeId) -> bool {
        self.membership.is_voter(id)
    }

    /// Whether the member's incarnation is recorded.
    pub(super) fn is_bound(&self, id: NodeId) -> bool {
        self.membership.incarnations.contains_key(&id)
    }

    /// Iterates over the members' ids.
    pub fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.membership.addresses.keys().copied()
    }

    /// Whether this server is a member.
    pub fn contains(&self, id: NodeId) -> bool {
        self.membership.addresses.contains_key(&id)
    }

    /// Whether the server must be rejected.
    pub fn refuses(&self, claim: &Claim) -> bool {
        self.rejects_non_member(claim) || self.refuses_wiped(claim)
    }

    /// Whether the server lacks the entry with this membership. A log that ends in the entry's term holds what that
    /// term's leader had appended up to some index. A log that ends in a later term holds the entry if it is committed.
    fn is_unknown_to(&self, claim: &Claim) -> bool {
        (claim.last_log_term, claim.membership_index) < (self.entry.term, self.entry.index)
    }

    /// Whether the server has a membership that this node has not seen.
    pub(super) fn is_behind(&self, claim: &Claim) -> bool {
        claim.membership_index != self.entry.index && !self.is_unknown_to(claim)
    }

    /// Whether the server is not a member and lacks this node's membership.
    fn rejects_non_member(&self, claim: &Claim) -> bool {
        self.is_unknown_to(claim) && !self.contains(claim.node_id)
    }

    /// Whether the server is a member with a different data directory, and lacks this node's membership.
    pub(super) fn refuses_wiped(&self, claim: &Claim) -> bool {
        let bound = self.membership.incarnations.get(&claim.node_id);
        self.is_unknown_to(claim) && bound.is_some_and(|bound| *bound != claim.incarnation)
    }

    /// Explains to the operator why the server is rejected. Returns `None` if it is admitted.
    pub(super) fn rejection(&self, claim: &Claim) -> Option<String> {
        let id = claim.node_id;
        if self.auto_join && self.refuses(claim) {
            return Some(format!(
                "node {id} is not a member with this data directory: if it was removed, stop it; with an empty data \
                 directory and cluster.auto_join = true, it joins by itself under the same node.id"
            ));
        }
        if self.refuses_wiped(claim) {
            return Some(format!(
                "node {id} has a different data directory than before, so it has lost its votes and \
                 acknowledged entries and cannot participate: run {} on any other node; it then resyncs and \
                 resumes voting automatically",
                self.add_command(id)
            ));
        }
        if !self.rejects_non_member(claim) {
            return None;
        }
        Some(if claim.membership_index == Index(0) {
            let add = self.add_command(id);
            format!(
                "node {id} is not a member of this cluster: to add it, run {add} on a member; or, to replace \
                 this cluster with a new one, stop all nodes, move all their data directories aside, and \
                 start them again"
            )
        } else {
            format!(
                "node {id} is no longer a member of this cluster because it was removed: stop it; to rejoin, it \
                 needs an empty data directory, cluster.join = true, and a node.id that the cluster has never \
                 had"
            )
        })
    }

    /// The command that adds or readmits the server.
    fn add_command(&self, id: NodeId) -> String {
        match self.membership.addresses.get(&id) {
            Some(Addresses { peer, client }) => format!("'RAFT ADD {id} {peer} {client}'"),
            None => {
                format!("'RAFT ADD {id} PEER CLIENT' with the addresses of its peer port and its client port")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes 1 to 3, of which 3 has no incarnation bound yet.
    fn members(index: u64) -> Members {
        let addresses = |id: u64| Addresses {
            peer: format!("h{id}:7239"),
            client: format!("h{id}:7238"),
        };
        let membership = Membership {
            voters: (1..=3).map(NodeId).collect(),
            addresses: (1..=3).map(|id| (NodeId(id), addresses(id))).collect(),
            incarnations: [(NodeId(1), 11), (NodeId(2), 22)].into(),
            ..Membership::default()
        };
        Members::new(entry(3, index), Term(3), membership)
    }

    fn entry(term: u64, index: u64) -> EntryId {
        EntryId {
            term: Term(term),
            index: Index(index),
        }
    }

    fn claim(id: u64, incarnation: u64, index: u64) -> Claim {
        claim_of_term(3, id, incarnation, index)
    }

    fn claim_of_term(last_log_term: u64, id: u64, incarnation: u64, index: u64) -> Claim {
        Claim {
            node_id: NodeId(id),
            incarnation,
            membership_index: Index(index),
            last_log_term: Term(last_log_term),
        }
    }

    #[test]
    fn trap_3_37_a_wiped_member_is_rejected_with_the_remedy() {
        let reason = members(9).rejection(&claim(2, 23, 0)).unwrap();
        assert!(reason.contains("'RAFT ADD 2 h2:7239 h2:7238'"), "{reason}");
        assert_eq!(
            members(9).rejection(&claim(2, 22, 0)),
            None,
            "its own folder, lagging"
        );
        assert_eq!(
            members(9).rejection(&claim(3, 99, 0)),
            None,
            "no folder is bound yet"
        );
    }

    #[test]
    fn trap_3_5_a_removed_node_is_rejected_with_the_reason() {
        let reason = members(9).rejection(&claim(4, 44, 8)).unwrap();
        assert!(reason.contains("was removed: stop it"), "{reason}");
        assert!(
            reason.contains("a node.id that the cluster has never had"),
            "{reason}"
        );
        let reason = members(9).rejection(&claim(4, 44, 0)).unwrap();
        assert!(
            reason.contains("not a member") && reason.contains("'RAFT ADD 4 "),
            "{reason}"
        );
    }

    #[test]
    fn a_node_without_a_newer_membership_rejects_no_peer() {
        for index in [9, 10] {
            for stranger in [claim(2, 23, index), claim(4, 44, index)] {
                assert!(!members(9).refuses(&stranger) && members(9).rejection(&stranger).is_none());
            }
        }
        assert!(!Members::default().refuses(&claim(2, 23, 0)), "waits to be added");
    }

    #[test]
    fn a_later_term_alone_is_no_newer_membership() {
        for (term, index, is_behind) in [
            (3, 8, false),
            (4, 9, false),
            (2, 10, false),
            (3, 10, true),
            (4, 8, true),
        ] {
            assert_eq!(
                members(9).is_behind(&claim_of_term(term, 2, 22, index)),
                is_behind
            );
        }
    }

    /// Node 1 led in term 2 and appended many entries that no other node has, ending with a membership.
    #[test]
    fn uncommitted_entries_of_a_former_leader_are_no_newer_membership() {
        let (added, disk_of_before) = (claim_of_term(3, 4, 44, 5), claim_of_term(2, 2, 23, 400));
        let mut former = members(400);
        (former.entry.term, former.last_log_term) = (Term(2), Term(2));
        assert!(!former.refuses(&added), "it may lead now");
        assert!(
            members(9).refuses(&disk_of_before),
            "what was committed since is not there"
        );
        assert!(
            members(9).refuses(&claim_of_term(2, 4, 44, 400)),
            "it was removed since"
        );
    }
}
