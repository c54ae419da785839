//! Checks elections and leases: each leader was elected by a quorum in its own term, no voter breaks a promise that a
//! lease may rely on, and no leader is elected while another holds a lease. This catches every chance of a stale read,
//! which the history would reveal only rarely.

use std::collections::{BTreeMap, BTreeSet};

use raftline::raft::{Envelope, LeaseEnvelope, Message, NodeId, Raft, Term, VoteResponse};

use crate::simulator::node::Node;

/// A voter's promise to a leader not to vote for another node before `until_us`.
struct Promise {
    to: NodeId,
    term: Term,
    until_us: u64,
}

#[derive(Default)]
pub struct Elections {
    /// The maximum clock drift, in parts per million.
    drift_max_ppm: u64,
    /// The terms that a candidate has begun.
    begun: BTreeSet<Term>,
    /// Every vote ever granted, by voter and term.
    votes: BTreeMap<(NodeId, Term), NodeId>,
    /// For each rolled-back node, the term up to which it has forgotten its votes.
    forgotten: BTreeMap<NodeId, Term>,
    /// Elections started by a leadership transfer, by candidate and round.
    handed_over: BTreeSet<(NodeId, u64)>,
    /// Likewise all elections, as opposed to pre-votes.
    rounds: BTreeSet<(NodeId, u64)>,
    /// The terms in which a leader was observed.
    led: BTreeSet<Term>,
    /// The process that used each election number and ReadIndex request ID.
    numbers: BTreeMap<(NodeId, u64), u64>,
    /// When each round of a leader's heartbeats was first sent.
    asked_us: BTreeMap<(NodeId, Term, u64), u64>,
    /// The latest promise of each node.
    promises: BTreeMap<NodeId, Promise>,
}

impl Elections {
    /// Records a term in which an earlier release has led.
    pub fn inherit(&mut self, term: Term) {
        self.begun.insert(term);
    }

    pub fn new(drift_max_ppm: u64) -> Elections {
        Elections {
            drift_max_ppm,
            ..Elections::default()
        }
    }

    /// Allows a rolled-back node to vote again in terms up to `upto`. Such a vote must not elect a leader.
    pub fn forget_votes(&mut self, node: NodeId, upto: Term) {
        self.forgotten.insert(node, upto);
    }

    /// Checks a node after an event.
    pub fn observe(&mut self, node: &Node, nodes: &BTreeMap<u64, Node>, now_us: u64) {
        let Some(process) = &node.process else {
            return;
        };
        let raft = process.machine().raft();
        self.check_term(raft);
        self.release(raft);
        if !raft.is_leader() {
            return;
        }
        if self.led.insert(raft.term()) {
            self.check_votes(raft);
            for other in nodes.values() {
                self.check_lease(other, now_us);
            }
        }
        self.check_lease(node, now_us);
    }

    /// Releases a node's promise once it knows a leader of a later term, whose election implies that the old lease has
    /// ended.
    fn release(&mut self, raft: &Raft) {
        let (id, term) = (raft.id(), raft.term());
        if raft.leader().is_some() && self.promises.get(&id).is_some_and(|promise| promise.term < term) {
            self.promises.remove(&id);
        }
    }

    /// Checks that only a candidate that won a pre-vote starts a new term (Diss. 9.6).
    fn check_term(&mut self, raft: &Raft) {
        if self.begun.contains(&raft.term()) {
            return;
        }
        let hard_state = raft.status().hard_state;
        if hard_state.vote == Some(raft.id()) {
            self.begun.insert(hard_state.term);
        }
        assert!(
            hard_state.term == Term(0) || self.begun.contains(&hard_state.term),
            "terms begin with a candidate: node {} is in term {}, for which nobody asked for votes",
            raft.id(),
            hard_state.term
        );
    }

    /// Checks that the leader got a majority of votes in this term, from both sets in a joint configuration (Raft 5.2).
    fn check_votes(&self, raft: &Raft) {
        let (id, term, membership) = (raft.id(), raft.term(), raft.membership());
        let voted = |voter: &&NodeId| **voter == id || self.votes.get(&(**voter, term)) == Some(&id);
        let is_won = [&membership.voters, &membership.outgoing]
            .into_iter()
            .all(|voters| voters.is_empty() || 2 * voters.iter().filter(voted).count() > voters.len());
        assert!(
            is_won,
            "a leader is elected: node {id} leads term {term}, and no majority of {membership:?} has voted for it"
        );
    }

    /// Checks that a leader with a lease is the latest leader (Diss. 6.4.1). Uses the node's current clock rather than
    /// its last tick, because a node checks its clock before serving a read.
    fn check_lease(&self, node: &Node, now_us: u64) {
        let Some(process) = &node.process else {
            return;
        };
        let raft = process.machine().raft();
        let ticks = node.now(now_us).ticks;
        let holds_lease = raft.lease_until().is_some_and(|until| ticks < until);
        let latest = self.led.last().copied().unwrap_or_default();
        assert!(
            !holds_lease || latest <= raft.term(),
            "a lease excludes others: node {} leads term {} and holds a lease, and term {latest} has a leader",
            node.id,
            raft.term()
        );
    }

    /// Checks an outgoing message from the node's `boot`-th process.
    pub fn on_send(&mut self, envelope: &Envelope, boot: u64, now_us: u64) {
        let (from, to, term) = (envelope.from, envelope.to, envelope.term);
        match &envelope.message {
            Message::PreVote(request) => self.check_number(from, request.round, boot),
            Message::ReadIndex(question) => self.check_number(from, question.id, boot),
            Message::Heartbeat(heartbeat) => {
                let round = (from, term, heartbeat.read_round);
                self.asked_us.entry(round).or_insert(now_us);
            }
            Message::HeartbeatResponse(response) if response.promised_ms > 0 => {
                if let Some(asked_us) = self.asked_us.get(&(to, term, response.read_round)) {
                    // Allow for the millisecond resolution of clocks, and assume the fastest clock.
                    let shown_us = (response.promised_ms - 2) * 1000;
                    let until_us = asked_us + shown_us * 1_000_000 / (1_000_000 + self.drift_max_ppm);
                    self.promises.insert(from, Promise { to, term, until_us });
                }
            }
            Message::RequestVote(request) => {
                self.check_number(from, request.round, boot);
                self.rounds.insert((from, request.round));
                if request.leadership_transfer {
                    self.handed_over.insert((from, request.round));
                }
                self.check_promise(from, from, term, request.round, now_us);
            }
            Message::RequestVoteResponse(response) if response.vote_granted => {
                let voted = *self.votes.entry((from, term)).or_insert(to);
                let has_forgotten = self.forgotten.get(&from).is_some_and(|upto| term <= *upto);
                assert!(
                    voted == to || has_forgotten,
                    "one vote for each term: node {from} votes for {voted} and {to} in term {term}"
                );
                self.check_promise(from, to, term, response.round, now_us);
            }
            _ => {}
        }
    }

    /// The ordinary form of this message, if it is the vote of a server that doubts.
    pub fn vote_in(&self, envelope: &LeaseEnvelope) -> Option<Envelope> {
        let (term, round) = raftline::unstable::commits::doubting_vote(envelope)?;
        let vote_granted = true;
        self.rounds.contains(&(envelope.to, round)).then_some(Envelope {
            from: envelope.from,
            to: envelope.to,
            term,
            request_id: 0,
            message: Message::RequestVoteResponse(VoteResponse { round, vote_granted }),
        })
    }

    /// Checks that a process never reuses a request number of an earlier process, whose responses may still be in
    /// flight.
    fn check_number(&mut self, node: NodeId, number: u64, boot: u64) {
        let first = *self.numbers.entry((node, number)).or_insert(boot);
        assert!(
            first == boot,
            "no number is used twice: process {boot} of node {node} asks under {number}, as process {first} did"
        );
    }

    /// Checks that a voter keeps its promise to a leader across restarts and term changes, unless the election is a
    /// leadership transfer.
    fn check_promise(&self, voter: NodeId, candidate: NodeId, term: Term, round: u64, now_us: u64) {
        let Some(promise) = self.promises.get(&voter) else {
            return;
        };
        let is_broken = promise.to != candidate && term > promise.term && now_us < promise.until_us;
        assert!(
            !is_broken || self.handed_over.contains(&(candidate, round)),
            "a promise is kept: node {voter} votes for {candidate} in term {term}, {} ms before it may, as it has told \
             {}, who leads term {}",
            (promise.until_us.saturating_sub(now_us)) / 1000,
            promise.to,
            promise.term
        );
    }
}
