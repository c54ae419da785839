//! A server that starts with its `flag` set *doubts*: it may have lost entries that were committed in memory.
//!
//! 1. It votes and stores entries as usual. It asks its leader for the *last* index, and doubts until its log matches
//!    that far. The commit index is too low, because the receipts of its last process may still count.
//! 2. An election or a pre-vote needs a majority with a *witness*, which is a voter that does not doubt, or else every
//!    voter. A recovering voter cannot vote, so it only *consents*, which does not count toward the majority.
//! 3. A winner without a witness appends as many no-ops as entries may be lost, and then the driver's *gap* command.
//!    Its term starts there, so no index that a client has seen is used again.
//!
//! These rules apply whether or not the server still takes part in commits in memory.
//!
//! # Why it is safe
//!
//! Terms, votes and acknowledgements are durable as ever, so Raft's argument covers the synced index.
//!
//! Take an entry that is committed in memory, and the first later leader without it. That leader has the barriers
//! before the entry and nothing after it, so its voters are those that held the entry. A witness has kept the entry, or
//! has fetched it again from a leader, and would have denied its vote. So there was none, every voter agreed, and none
//! had the entry. No running server has applied it, so none ever rolls back. No clock is involved.
//!
//! The lost indexes are within the limit of the synced index, which the winner has, so rule 3 covers them. Every voter
//! doubts or recovers until it has all of that padding. The next leader therefore has it too, or pads again.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::election::{Candidate, Phase};
use super::message::{LeaseEnvelope, LeaseMessage, MemoryMessage};
use super::node::{Raft, Role};
use super::types::{EntryId, Index, NodeId, Payload, Term, Ticks};

#[derive(Debug, Default)]
pub(super) struct Doubt {
    /// While this server doubts: the ID of its requests for the last index, which no earlier process has used.
    request: Option<u64>,
    next_request_at: Ticks,
    /// The latest vote for each candidate, until the term and the vote are durable.
    votes: BTreeMap<NodeId, LeaseEnvelope>,
    gap: Bytes,
}

impl Raft {
    /// Tells a server that has just started that its flag is set.
    pub(crate) fn begin_doubt(&mut self) {
        self.flag.on_found_set();
        self.doubt.request = Some(self.next_number());
    }

    /// Whether this server may have lost entries that were committed in memory.
    pub(crate) fn is_doubting(&self) -> bool {
        self.doubt.request.is_some()
    }

    /// Sets the command that tells the state machine that committed entries may be lost.
    pub(crate) fn set_gap_command(&mut self, command: Bytes) {
        self.doubt.gap = command;
    }

    pub(super) fn gap_payload(&self) -> Payload {
        Payload::Command(self.doubt.gap.clone())
    }

    /// Sends the votes that have become durable, asks for the last index, and ends the doubt once the log has it.
    pub(super) fn advance_doubt(&mut self) {
        if !self.doubt.votes.is_empty() && self.durability.hard_state_is_durable() {
            let votes = std::mem::take(&mut self.doubt.votes);
            self.lease_messages.extend(votes.into_values());
        }
        let (Some(id), Role::Follower(follower)) = (self.doubt.request, &self.role) else {
            return;
        };
        match (follower.doubts_until, follower.leader) {
            (Some(until), _) if until <= follower.matched => self.end_doubt(),
            (None, Some(leader)) if self.doubt.next_request_at <= self.now => {
                self.doubt.next_request_at = self.now.after(self.options.heartbeat_interval_ms);
                self.send_memory_message(leader, MemoryMessage::AskLastIndex { id });
            }
            _ => {}
        }
    }

    /// The log has every committed entry again, but perhaps only in memory.
    pub(super) fn end_doubt(&mut self) {
        if self.doubt.request.take().is_some() {
            self.flag.keep_until_synced(self.log.last().index);
        }
    }

    pub(super) fn on_last_index_request(&mut self, from: NodeId, id: u64) {
        if self.is_leader() {
            let index = self.log.last().index;
            self.send_memory_message(from, MemoryMessage::LastIndex { id, index });
        }
    }

    pub(super) fn on_last_index(&mut self, from: NodeId, id: u64, index: Index) {
        if let Role::Follower(follower) = &mut self.role
            && follower.leader == Some(from)
            && self.doubt.request == Some(id)
        {
            follower.doubts_until.get_or_insert(index);
        }
    }

    /// Grants a vote or a pre-vote that does not make this server a witness.
    pub(super) fn send_doubting_vote(&mut self, to: NodeId, round: u64) {
        let envelope = LeaseEnvelope {
            from: self.options.id,
            to,
            term: self.hard_state.term,
            message: LeaseMessage::Memory(MemoryMessage::DoubtingVote { round }),
        };
        self.doubt.votes.insert(to, envelope);
    }

    pub(super) fn on_doubting_vote(&mut self, from: NodeId, term: Term, round: u64) {
        if let Some(candidate) = self.candidate_in(term, round) {
            candidate.votes.insert(from, true);
            self.decide_election();
        }
    }

    /// The election that a response from a server in this term belongs to.
    fn candidate_in(&mut self, term: Term, round: u64) -> Option<&mut Candidate> {
        let Role::Candidate(candidate) = &mut self.role else {
            return None;
        };
        let is_current = candidate.phase == Phase::PreVote || term == self.hard_state.term;
        (is_current && round == candidate.round).then_some(candidate)
    }

    /// For a majority without a witness: returns whether every voter has agreed. If not, it asks those that have denied
    /// their vote, because they may be recovering.
    #[cold]
    pub(super) fn seek_unanimity(&mut self) -> bool {
        let Role::Candidate(candidate) = &self.role else {
            return false;
        };
        let membership = self.memberships.latest();
        let voters = membership.voters.union(&membership.outgoing);
        let votes = voters.map(|id| (*id, candidate.votes.get(id).copied()));
        let missing = Vec::from_iter(
            votes.filter(|(id, vote)| *vote != Some(true) && !candidate.consents.contains(id)),
        );
        let (round, last_log) = (candidate.round, self.log.last());
        for (id, _) in missing.iter().filter(|(_, vote)| vote.is_some()) {
            self.send_memory_message(*id, MemoryMessage::AskConsent { round, last_log });
        }
        missing.is_empty()
    }

    /// Only committed entries are a reason to object. This server cannot campaign, so its others would block every
    /// election.
    pub(super) fn on_consent_request(&mut self, from: NodeId, round: u64, last_log: EntryId) {
        let index = self.known_commit_index();
        let term = self.log.term_at(index).unwrap_or_default();
        let has_committed = last_log >= EntryId { term, index };
        if self.is_recovering() && has_committed && self.durability.hard_state_is_durable() {
            // The old index may precede the padding.
            self.renew_recovery_index();
            self.send_memory_message(from, MemoryMessage::Consent { round });
        }
    }

    pub(super) fn on_consent(&mut self, from: NodeId, term: Term, round: u64) {
        if let Some(candidate) = self.candidate_in(term, round)
            && candidate.consents.insert(from)
        {
            self.decide_election();
        }
    }

    /// Fills the indexes of the entries that may be lost. A new leader has just appended its no-op.
    #[cold]
    pub(super) fn append_gap(&mut self) {
        tracing::warn!(
            after = %self.log.last().index.prev(),
            "all voters crashed while writes were committed in memory; any later ones are lost",
        );
        for _ in 1..self.unsynced_max {
            self.append_unchecked(Payload::Noop);
        }
        let index = self.append_unchecked(self.gap_payload()).index;
        self.set_barrier();
        if let Role::Leader(leader) = &mut self.role {
            leader.term_start = index;
        }
    }
}
