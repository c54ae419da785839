//! Checks commits in memory. Few schedules lose an entry, so these are the conditions that keep any from doing so
//! unnoticed.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use raftline::kv;
use raftline::raft::invariants::Invariants;
use raftline::raft::{Entry, EntryId, Index, LeaseEnvelope, Membership, NodeId, Payload, Raft};
use raftline::unstable::commits;

use crate::simulator::checker::is_on_quorum;
use crate::simulator::node::Node;

#[derive(Default)]
pub struct Unsynced {
    /// Whether the run has that mode.
    pub is_allowed: bool,
    /// The last committed entry while it is on no quorum of disks, and the membership that has committed it.
    last: Option<(EntryId, Membership)>,
    /// For a process that has started with its flag set, the last entry that its leader had then.
    needs: BTreeMap<u64, EntryId>,
    /// The lowest index that the gap after the last loss can have.
    gap_min: Index,
    pub commits: u64,
    pub lost: u64,
}

impl Unsynced {
    /// Records a committed entry that is on no quorum of disks.
    pub fn on_committed(&mut self, entry: &Entry, membership: &Membership) {
        let is_write =
            matches!(&entry.payload, Payload::Command(bytes) if kv::decode_control(bytes).is_none());
        assert!(
            self.is_allowed && is_write,
            "durability: entry {} counts as committed and is not durable on a quorum of {membership:?}",
            entry.id
        );
        self.commits += 1;
        self.last = Some((entry.id, membership.clone()));
    }

    pub fn on_loss(&mut self, indexes: &RangeInclusive<Index>, gap_min: Index) {
        self.lost += indexes.end().0 + 1 - indexes.start().0;
        (self.last, self.gap_min) = (None, gap_min);
    }

    /// `leader` is the newest one.
    pub fn on_start(&mut self, node: &Node, leader: Option<&Raft>) {
        self.needs.remove(&node.id);
        if let Some(leader) = leader.filter(|_| node.disk.is_flagged()) {
            self.needs.insert(node.id, leader.log().last());
        }
    }

    pub fn on_send(envelope: &LeaseEnvelope, sender: &Node) {
        if let Some(term) = commits::receipt_term(envelope) {
            assert!(
                sender.disk.is_flagged() && sender.disk.durable().hard_state.term >= term,
                "a receipt follows the flag and the term: node {} sends one in term {term}",
                sender.id
            );
        }
    }

    /// Checks all voters after an iteration of this node. `members` is the committed membership.
    pub fn observe(
        &mut self,
        node: &Node,
        nodes: &BTreeMap<u64, Node>,
        members: &Membership,
        invariants: &Invariants,
    ) {
        if !self.is_allowed {
            return;
        }
        let raft = node.process.as_ref().expect("it had a turn").machine().raft();
        if !node.is_doubting() {
            self.check_witness(node, raft, members);
        }
        self.last
            .take_if(|(id, membership)| is_on_quorum(*id, membership, nodes));
        let Some((id, membership)) = &self.last else {
            return;
        };
        for voter in &membership.voters {
            check_voter(&nodes[&voter.0], *id, membership);
        }
        if let Some(applied) = invariants.committed_at(raft.commit_index())
            && (raft.is_recovering() || !membership.voters.contains(&raft.id()))
        {
            let is_stored = |other: &Node| {
                let has_snapshot = other.disk.durable().snapshot.index >= applied.index;
                other.id != node.id && (has_snapshot || other.holds(applied, membership))
            };
            assert!(
                nodes.values().any(is_stored),
                "only a vote protects an unsynced commit: node {} has none, and applies {applied}",
                node.id
            );
        }
    }

    /// A node that does not doubt has caught up with its leader, and has the padding after a loss.
    fn check_witness(&mut self, node: &Node, raft: &Raft, members: &Membership) {
        if let Some(needed) = self.needs.remove(&node.id) {
            assert!(
                raft.term() != needed.term || raft.log().holds(needed),
                "doubt lasts until the log matches: node {} has up to {}, and its leader had {needed}",
                node.id,
                raft.log().last()
            );
        }
        let may_vote = members.voters.contains(&raft.id()) && !raft.is_recovering() && node.life == 0;
        assert!(
            !may_vote || raft.log().last().index >= self.gap_min,
            "a witness has the gap: node {} has up to {}, and the gap is not before {}",
            node.id,
            raft.log().last(),
            self.gap_min
        );
    }
}

/// A voter has the entry on its disk, or has the flag and either the entry or doubts.
fn check_voter(voter: &Node, id: EntryId, membership: &Membership) {
    let bound = membership.incarnations.get(&NodeId(voter.id));
    let is_wiped = bound.map_or(voter.life > 0, |bound| *bound != voter.incarnation);
    let holds = (voter.process.as_ref()).is_none_or(|process| process.machine().raft().log().holds(id));
    let vouches = voter.disk.is_flagged() && (holds || voter.is_doubting());
    assert!(
        vouches || is_wiped || voter.holds(id, membership),
        "every voter vouches for an unsynced commit: node {} does not for {id}; its disk has {}",
        voter.id,
        voter.disk.durable().describe()
    );
}
