//! Leader election (Raft 5.2, 5.4.1), with pre-vote and the target's side of a transfer (Diss. 3.10, 4.2.3, 9.6).
//!
//! A server first checks with `PreVote` whether it would win, which changes no state. A voter with a live leader grants
//! neither pre-votes nor votes (leader stickiness), unless the leader requested the election.
//!
//! Beyond the paper (`docs/internals/raft.md`): if the leader's kernel closes its connection, the process has
//! exited. Its followers then campaign after a short random delay instead of a full election timeout. A voter that is
//! still connected keeps rejecting them.
//!
//! Further rules, each with its reason:
//!
//! - That random delay is 2–14% of the election timeout. Candidates also retry a split vote after a short one, because
//!   there is no leader to disturb.
//! - A rejected pre-vote carries the voter's term, so that a node with an old term catches up.
//! - A voter with a live leader keeps its term. It makes an exception for that leader itself, so that a restarted one
//!   can be re-elected at once.
//! - Election timers allow for the time that a vote takes to sync, and a voter grants no other pre-vote meanwhile.
//!   Elections therefore finish even if a sync takes longer than the election timeout.
//! - `TimeoutNow` names the leader's last entry, and the recipient campaigns only if its durable log ends there. An
//!   early or late message therefore cannot start a hopeless election.
//! - A voter denies its pre-vote to a non-member that has the same log. The two started with different
//!   `cluster.members`, and the voter could not forward requests to that leader.
//! - A node that is in no membership does not vote, and a learner votes only once its incarnation is bound. Either may
//!   have been wiped after voting.

use std::collections::{BTreeMap, BTreeSet};

use super::journal::{Decision, Denial, LeaderLoss};
use super::message::{Message, RequestVote, TimeoutNow, VoteResponse};
use super::node::{Raft, Role};
use super::quorum::{self, VoteResult};
use super::types::{EntryId, HardState, Index, NodeId, Term, Ticks};

/// Volatile state on candidates.
#[derive(Debug)]
pub(super) struct Candidate {
    /// Whether it is collecting pre-votes or votes.
    pub phase: Phase,
    /// Identifies this election, so that delayed responses from an earlier one are not counted.
    pub round: u64,
    /// The responses so far.
    pub votes: BTreeMap<NodeId, bool>,
    /// Whether a voter that does not doubt has granted its vote.
    pub has_witness: bool,
    /// The recovering voters that do not object to an election without a witness.
    pub consents: BTreeSet<NodeId>,
    /// When the election times out.
    pub deadline: Ticks,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    PreVote,
    Vote,
}

impl Raft {
    /// Draws from `[1x, 2x)` of the election timeout (Raft 5.2). A fresh draw each time prevents repeated split votes.
    pub(super) fn random_election_timeout_ms(&mut self) -> u64 {
        let timeout_ms = self.options.election_timeout_ms;
        timeout_ms + self.rng.below(timeout_ms)
    }

    /// How long a candidate waits for votes. Voters persist their vote first, so with slow disks every vote could
    /// arrive too late. Each undecided election therefore doubles the wait, up to twice the disk stall timeout.
    fn vote_timeout_ms(&mut self) -> u64 {
        let timeout_ms = self.random_election_timeout_ms();
        let max_ms = timeout_ms.max(2 * self.options.disk_stall_timeout_ms);
        (timeout_ms << self.undecided_elections.min(10)).min(max_ms)
    }

    /// A delay long enough for the other voters to notice the same event, randomized to avoid split votes.
    fn random_short_wait_ms(&mut self) -> u64 {
        let unit = self.options.election_timeout_ms / 50;
        unit + self.rng.below(6 * unit + 1)
    }

    pub(super) fn restart_election_timer(&mut self) {
        let timeout_ms = self.random_election_timeout_ms();
        let deadline = self.now.after(timeout_ms);
        match &mut self.role {
            Role::Follower(follower) => follower.election_deadline = deadline,
            Role::Candidate(candidate) => candidate.deadline = deadline,
            Role::Leader(_) => {}
        }
    }

    /// Ends the first election timeout now if this server is the only member, because no other can lead.
    pub(crate) fn campaign_if_alone(&mut self) {
        let is_alone = self.membership().has_only(self.options.id);
        if is_alone && let Role::Follower(follower) = &mut self.role {
            follower.election_deadline = self.now;
        }
    }

    pub(super) fn on_election_timeout(&mut self) {
        let id = self.options.id;
        let may_campaign = self.may_vote()
            && !self.is_disk_stalled()
            && !self.has_promised_other(id)
            && self.is_up_to_date(self.log.last())
            // A vote that is still being written belongs to an election in progress, which a new one would abort.
            && self.durability.hard_state_is_durable();
        if may_campaign && self.own_membership().is_some_and(|own| own.is_voter(id)) {
            if let Role::Candidate(Candidate {
                phase: Phase::Vote, ..
            }) = self.role
            {
                self.undecided_elections += 1;
            }
            self.note_leader_loss(|last_heard| LeaderLoss::TimedOut { last_heard });
            self.campaign(Phase::PreVote, false);
        } else {
            self.restart_election_timer();
        }
    }

    /// Reports that the peer's kernel closed or reset a connection. If the peer was the leader, an election starts
    /// early.
    pub fn peer_closed(&mut self, peer: NodeId) {
        let wait_ms = self.random_short_wait_ms();
        let deadline = self.now.after(wait_ms);
        if self.promised_ms() > 0 || self.has_promised_other(self.options.id) {
            return;
        }
        if let Role::Follower(follower) = &mut self.role
            && follower.leader == Some(peer)
        {
            follower.leader = None;
            follower.election_deadline = follower.election_deadline.min(deadline);
            self.note(Decision::LostLeader(peer, LeaderLoss::Disconnected));
            self.reads.retry();
        }
    }

    /// Starts a pre-vote or, in phase `Vote`, an election for the next term.
    fn campaign(&mut self, phase: Phase, leadership_transfer: bool) {
        let round = self.next_number();
        let wait_ms = match phase {
            Phase::PreVote => self.random_election_timeout_ms(),
            Phase::Vote => self.vote_timeout_ms(),
        };
        if phase == Phase::Vote {
            let term = self.hard_state.term.next();
            self.hard_state = HardState {
                term,
                vote: Some(self.options.id),
            };
            self.durability.hard_state_changed();
        }
        if leadership_transfer {
            self.succession.invited = Some((self.hard_state.term, self.options.id));
        }
        let deadline = self.now.after(wait_ms);
        self.role = Role::Candidate(Candidate {
            phase,
            round,
            votes: BTreeMap::new(),
            has_witness: false,
            consents: BTreeSet::new(),
            deadline,
        });
        self.reads.retry();
        tracing::debug!(term = %self.hard_state.term, ?phase, "campaigning");
        self.note(Decision::Campaigned(phase));
        let request = RequestVote {
            round,
            last_log: self.log.last(),
            leadership_transfer,
        };
        let message = match phase {
            Phase::PreVote => Message::PreVote(request),
            Phase::Vote => Message::RequestVote(request),
        };
        let others: Vec<NodeId> = self.memberships.latest().others(self.options.id).collect();
        for peer in others {
            self.send(peer, 0, message.clone());
        }
        self.count_own_vote();
    }

    /// A candidate's vote for itself counts when it is durable; a pre-vote promises nothing.
    pub(super) fn count_own_vote(&mut self) {
        let id = self.options.id;
        let is_witness = !self.is_doubting() && self.memberships.latest().is_voter(id);
        if let Role::Candidate(candidate) = &mut self.role
            && (candidate.phase == Phase::PreVote || self.durability.hard_state_is_durable())
        {
            candidate.votes.insert(id, true);
            candidate.has_witness |= is_witness;
            self.decide_election();
        }
    }

    pub(super) fn on_pre_vote(&mut self, from: NodeId, term: Term, request_id: u64, request: RequestVote) {
        let conditions = [
            (term >= self.hard_state.term, Denial::StaleTerm),
            (self.is_up_to_date(request.last_log), Denial::StaleLog),
            (!self.has_live_leader(from), Denial::LiveLeader),
            (!self.is_disk_stalled(), Denial::DiskStalled),
            (!self.awaits_candidate(from), Denial::AlreadyVoted),
            (self.may_vote(), Denial::Ineligible),
            (self.may_be_member(from, request.last_log), Denial::NonMember),
        ];
        let vote_granted = self.decide_vote(Phase::PreVote, from, &conditions);
        let response = VoteResponse {
            round: request.round,
            vote_granted,
        };
        self.send_vote(from, request_id, response, Message::PreVoteResponse);
    }

    fn send_vote(
        &mut self,
        to: NodeId,
        request_id: u64,
        vote: VoteResponse,
        kind: fn(VoteResponse) -> Message,
    ) {
        match vote.vote_granted && self.is_doubting() {
            true => self.send_doubting_vote(to, vote.round),
            false => self.send(to, request_id, kind(vote)),
        }
    }

    /// Returns whether all conditions for a vote hold, and notes the first that does not.
    fn decide_vote(&mut self, phase: Phase, candidate: NodeId, conditions: &[(bool, Denial)]) -> bool {
        let denial = conditions
            .iter()
            .find(|(holds, _)| !holds)
            .map(|(_, denial)| *denial);
        self.note(Decision::Voted {
            phase,
            candidate,
            denial,
        });
        denial.is_none()
    }

    /// The election restriction (Raft 5.4.1): whether the candidate's log is at least as up-to-date as this one.
    fn is_up_to_date(&self, last_log: EntryId) -> bool {
        if self.is_rejected && last_log.index == Index(0) {
            return false;
        }
        last_log >= self.log.last()
    }

    /// A longer log may have added the candidate. With the same log, only a different initial membership explains an
    /// unknown one. That membership is in no entry, so this server could never reach such a leader.
    fn may_be_member(&self, candidate: NodeId, last_log: EntryId) -> bool {
        last_log != self.log.last() || self.memberships.had(candidate, last_log.index)
    }

    /// Whether this server is the leader, or has heard from a leader other than the candidate within the minimum
    /// election timeout (Diss. 4.2.3).
    fn has_live_leader(&self, candidate: NodeId) -> bool {
        if self.has_promised_other(candidate) {
            return true;
        }
        match &self.role {
            Role::Leader(_) => true,
            Role::Candidate(_) => false,
            Role::Follower(follower) => {
                follower.leader.is_some_and(|leader| leader != candidate)
                    && self.now.since(follower.last_heard) < self.options.election_timeout_ms
            }
        }
    }

    /// Whether this server has just voted for another candidate, which needs time to win. Pre-votes delayed by the disk
    /// are released together with the vote. If granted, they would start rival elections, forever if every quorum
    /// includes a slow disk.
    fn awaits_candidate(&self, candidate: NodeId) -> bool {
        let is_another = |voted_for| voted_for != candidate && voted_for != self.options.id;
        let is_recent = |written| self.now.since(written) < self.options.election_timeout_ms;
        self.hard_state.vote.is_some_and(is_another)
            && (!self.durability.hard_state_is_durable() || self.vote_written.is_some_and(is_recent))
    }

    pub(super) fn on_pre_vote_response(&mut self, from: NodeId, response: VoteResponse) {
        self.on_vote(Phase::PreVote, from, response);
    }

    pub(super) fn on_request_vote(
        &mut self,
        from: NodeId,
        term: Term,
        request_id: u64,
        request: RequestVote,
    ) {
        let is_sticky = !request.leadership_transfer && self.has_live_leader(from);
        if term > self.hard_state.term && !is_sticky {
            self.become_follower(term, None);
        }
        let HardState { term: current, vote } = self.hard_state;
        if request.leadership_transfer && term == current {
            self.succession.invited = Some((term, from));
        }
        let conditions = [
            (!is_sticky, Denial::LiveLeader),
            (term == current, Denial::StaleTerm),
            (self.may_vote(), Denial::Ineligible),
            (
                vote.is_none_or(|voted_for| voted_for == from),
                Denial::AlreadyVoted,
            ),
            (self.is_up_to_date(request.last_log), Denial::StaleLog),
        ];
        let vote_granted = self.decide_vote(Phase::Vote, from, &conditions);
        if vote_granted && vote.is_none() {
            self.hard_state.vote = Some(from);
            self.durability.hard_state_changed();
            if matches!(self.role, Role::Candidate(_)) {
                self.become_follower(current, None);
            }
            self.restart_election_timer();
        }
        let response = VoteResponse {
            round: request.round,
            vote_granted,
        };
        self.send_vote(from, request_id, response, Message::RequestVoteResponse);
    }

    pub(super) fn on_vote_response(&mut self, from: NodeId, response: VoteResponse) {
        self.on_vote(Phase::Vote, from, response);
    }

    fn on_vote(&mut self, phase: Phase, from: NodeId, response: VoteResponse) {
        if let Role::Candidate(candidate) = &mut self.role
            && candidate.phase == phase
            && candidate.round == response.round
        {
            candidate.votes.insert(from, response.vote_granted);
            candidate.has_witness |= response.vote_granted && self.memberships.latest().is_voter(from);
            self.decide_election();
        }
    }

    pub(super) fn decide_election(&mut self) {
        let Role::Candidate(candidate) = &self.role else {
            return;
        };
        let (phase, has_witness) = (candidate.phase, candidate.has_witness);
        let granted = candidate.votes.iter().filter(|(_, granted)| **granted);
        let voters = granted.map(|(id, _)| *id).collect();
        let result = quorum::vote_result(self.memberships.latest(), &candidate.votes);
        if result == VoteResult::Won && !has_witness && !self.seek_unanimity() {
            return;
        }
        match (result, phase) {
            (VoteResult::Pending, _) => {}
            (VoteResult::Won, Phase::PreVote) => self.campaign(Phase::Vote, false),
            (VoteResult::Won, Phase::Vote) => {
                self.note(Decision::Elected { voters });
                self.become_leader(has_witness);
            }
            // The others have a live leader or more up-to-date logs.
            (VoteResult::Lost, Phase::PreVote) => {
                self.note(Decision::Defeated(phase));
                self.become_follower(self.hard_state.term, None);
            }
            // The pre-vote succeeded, so there is no leader and the vote was split. Retry after a short random delay
            // instead of a full election timeout.
            (VoteResult::Lost, Phase::Vote) => {
                self.note(Decision::Defeated(phase));
                let wait_ms = self.random_short_wait_ms();
                let deadline = self.now.after(wait_ms);
                self.become_follower(self.hard_state.term, None);
                if let Role::Follower(follower) = &mut self.role {
                    follower.election_deadline = deadline;
                }
            }
        }
    }

    /// Leadership transfer (Diss. 3.10): campaigns at once, bypassing pre-vote and stickiness. The leader appends
    /// nothing during a transfer, so a request that does not name this log's last entry is stale and is ignored. A
    /// server that does not know itself to be a voter ignores it too.
    pub(super) fn on_timeout_now(&mut self, from: NodeId, request: TimeoutNow) {
        let Role::Follower(follower) = &self.role else {
            return;
        };
        let holds =
            self.log.last() == request.last_log && self.durability.log_durable() >= request.last_log.index;
        let holds = holds && !self.is_disk_stalled() && self.may_vote();
        if follower.leader == Some(from) && holds && self.memberships.latest().is_voter(self.options.id) {
            self.note(Decision::LostLeader(from, LeaderLoss::Transferred));
            self.campaign(Phase::Vote, true);
        }
    }

    /// Responds with the current term, so that the sender steps down or retries (Raft 5.1). Without a response, it
    /// might never learn of that term.
    pub(super) fn reject_stale_request(&mut self, to: NodeId, request_id: u64, outdated: &Message) {
        if let Some(response) = super::follower::stale_term_response(outdated) {
            self.send(to, request_id, response);
        }
    }
}
