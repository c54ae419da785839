//! Recovery of a server that has lost acknowledged entries.
//!
//! Entries may have been committed on the strength of its acknowledgement. Until it has resynced, it neither votes nor
//! campaigns, and its responses exclude it from quorums. It requests a read index, which the leader confirms without
//! it, and has recovered once its log durably matches up to that index. It must still have its term and vote: a server
//! that lost those is a new incarnation (Diss. 3.8, `reconfigure`).
//!
//! At the first sign of recovery, the leader resets the follower's progress and session, so that delayed
//! acknowledgements from the old process are ignored. The ReadIndex request itself is such a sign, so this happens
//! before the leader chooses the index.

use super::node::{Raft, Role};
use super::types::{EntryId, Index, Membership, NodeId, Term};

/// The read ticket reserved for recovery. Callers' tickets never reach it.
const TICKET: u64 = u64::MAX;

/// What a recovering server waits for.
#[derive(Debug, Default)]
pub(super) struct Recovering {
    /// The index to resync up to; `None` until a leader provides it.
    until: Option<Index>,
}

impl Raft {
    /// Whether this server may lack what it once acknowledged.
    pub fn is_recovering(&self) -> bool {
        self.recovering.is_some()
    }

    /// Whether this server may vote: it has lost nothing, and it is in its own membership, at least as a learner with a
    /// recorded incarnation. Promotion requires that much. A server without it may be a wiped member, asked by a
    /// candidate that is unaware of the wipe or counts it as an outgoing voter.
    pub(super) fn may_vote(&self) -> bool {
        !self.is_recovering()
            && self
                .own_membership()
                .is_some_and(|own| self.matches_incarnation(own))
    }

    /// Whether this server counts toward every majority that the cluster may need. A promotion gives it that only once
    /// the entry that ends the joint configuration is committed.
    pub(crate) fn is_established_voter(&self) -> bool {
        let id = self.options.id;
        [self.committed_membership(), self.memberships.latest()]
            .into_iter()
            .all(|membership| {
                membership.voters.contains(&id)
                    && (!membership.is_joint() || membership.outgoing.contains(&id))
                    && self.matches_incarnation(membership)
            })
    }

    /// The newest membership that includes this server and may still be in effect. A leader may be the only server with
    /// the entry that removes it. Until that entry is committed, an election may need its vote or its log, so the
    /// previous membership applies (Diss. 4.2.2).
    pub(super) fn own_membership(&self) -> Option<&Membership> {
        self.memberships.newest_with(self.options.id, self.commit_index)
    }

    /// Whether the membership refers to this incarnation. A server that rejoins after a wipe or removal replays old
    /// memberships in which its ID was a voter. Voting on that basis could elect a candidate that lacks committed
    /// entries.
    fn matches_incarnation(&self, membership: &Membership) -> bool {
        let id = self.options.id;
        match membership.incarnations.get(&id) {
            Some(bound) => self.incarnation == 0 || *bound == self.incarnation,
            None => !membership.learners.contains(&id),
        }
    }

    pub(super) fn begin_recovery(&mut self) {
        if self.is_recovering() {
            self.read(TICKET);
        }
    }

    /// Forgets the index to resync up to, and requests another.
    pub(super) fn renew_recovery_index(&mut self) {
        if let Some(recovering) = &mut self.recovering
            && recovering.until.take().is_some()
        {
            self.begin_recovery();
        }
    }

    /// A heartbeat names only an entry that this server acknowledged in the current term. If the log lacks it, the data
    /// directory was rolled back, and other persistent state may be lost too.
    pub(super) fn notice_lost_entries(&mut self, acknowledged: EntryId) {
        let is_held = match acknowledged.term {
            Term(0) => acknowledged.index <= self.log.last().index,
            _ => self.log.holds(acknowledged),
        };
        if !is_held {
            self.has_lost(acknowledged.index);
        }
    }

    /// Likewise for an unknown term, which must have been durable here before anything was acknowledged in it.
    pub(super) fn notice_lost_term(&mut self, acknowledged: Index) {
        if acknowledged > Index(0) {
            self.has_lost(acknowledged);
        }
    }

    /// Enters recovery even if the others seem to have no quorum without this server. Its membership may be stale too,
    /// and its vote could elect a candidate that lacks the same entry.
    fn has_lost(&mut self, acknowledged: Index) {
        if !self.is_recovering() {
            tracing::error!(
                %acknowledged, last = %self.log.last(),
                "this node is missing entries that it acknowledged: its data directory was rolled back, or its \
                 disk lost writes. It will resync, and does not vote until that completes",
            );
            self.recovering = Some(Recovering::default());
            self.has_lost_entries = true;
            self.begin_recovery();
        }
    }

    /// Handles and removes the recovery ticket, if it is among these confirmed tickets.
    pub(super) fn take_recovery_ticket(&mut self, mut tickets: Vec<u64>, read_index: Index) -> Vec<u64> {
        if let Some(recovering) = self.recovering.as_mut()
            && tickets.contains(&TICKET)
        {
            tickets.retain(|ticket| *ticket != TICKET);
            recovering.until = Some(read_index);
        }
        tickets
    }

    /// Ends recovery if the resync is complete, and returns whether it did.
    pub(super) fn end_recovery(&mut self) -> bool {
        let until = self.recovering.as_ref().and_then(|recovering| recovering.until);
        let held = self.commit_index.min(self.durability.log_durable());
        if until.is_none_or(|until| held < until) || !self.spend_vote() {
            return false;
        }
        tracing::info!(index = %held, "recovered: the resync is complete");
        self.recovering = None;
        true
    }

    /// This term's vote may have been lost, so records one for the leader or this server. Returns whether the vote is
    /// durable.
    fn spend_vote(&mut self) -> bool {
        if self.hard_state.vote.is_none() {
            self.hard_state.vote = self.leader().or(Some(self.options.id));
            self.durability.hard_state_changed();
        }
        self.durability.hard_state_is_durable()
    }

    /// Updates whether a follower counts toward quorums, from a response in its current session.
    pub(super) fn update_recovery_status(&mut self, from: NodeId, session: u64, is_recovering: bool) {
        let counts = !is_recovering && !self.has_other_incarnation(from);
        if let Role::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress.get_mut(&from)
            && progress.session == session
        {
            progress.is_intact = counts;
            if !counts {
                self.note_recovering(from, true);
            } else {
                leader.reconfiguration.recovering.remove(&from);
            }
        }
    }

    /// Whether the peer connected with an incarnation other than the recorded one, and so lacks the member's votes and
    /// log. It was admitted under a membership that has since been replaced.
    pub(super) fn has_other_incarnation(&self, peer: NodeId) -> bool {
        let bound = self.memberships.latest().incarnations.get(&peer);
        let incarnation = self.peer_incarnations.get(&peer);
        bound.is_some_and(|bound| incarnation.is_some_and(|incarnation| incarnation != bound))
    }

    /// Resets a follower's progress when it first reports that it is recovering.
    pub(super) fn note_recovering(&mut self, from: NodeId, is_recovering: bool) {
        if let Role::Leader(leader) = &mut self.role
            && is_recovering
            && leader.progress.contains_key(&from)
            && leader.reconfiguration.recovering.insert(from)
        {
            tracing::warn!(peer = %from, "member lost acknowledged entries and does not count toward a quorum \
                 until it has resynced");
            self.renew_progress(from);
        }
    }
}
