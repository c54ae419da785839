//! Linearizable reads on any server, using ReadIndex (Diss. 6.4).
//!
//! A server batches its reads into requests to the leader, which may be itself. The leader records its commit index,
//! starts a heartbeat round, and responds once a quorum confirms that round or a later one. This proves that no newer
//! leader had committed anything when the request arrived. A response also serves the server's earlier requests.
//!
//! A follower's request counts as its confirmation, for that request only. With three voters the leader therefore
//! responds at once, without a round. The safety argument is below.
//!
//! Requests and rounds are paced alike: the next one starts when none is in flight, or after a short interval. A fast
//! network therefore gets large batches, and on a slow one a read does not wait for the previous round trip.
//!
//! After a fast round, the next one goes only to the quorum that confirmed it, which halves the messages of a client
//! that sends one read at a time. If that quorum does not confirm it within 2 ms, the leader sends to all followers.
//!
//! Round and request IDs are never reused, so an old response cannot confirm a newer read. Reads have no side effects,
//! so they are retried, across leaders, until the caller cancels them.
//!
//! The interval is 1 ms, plus 1 ms for every eight in flight. If a server's last request took less than 2 ms, its next
//! one waits 3 ms longer, because overlapping them would mainly shrink the batches.
//! `src/node/replica/tests/round_trips.rs` asserts the resulting round trips: among 16 concurrent clients, a read
//! takes at most 1.3 on any of three nodes.
//!
//! # A follower confirms its own reads
//!
//! A read is linearizable if each member of a quorum was still in the leader's term at some time after the read
//! arrived. Terms never decrease, so no later leader had been elected by that arrival, and the leader's commit index
//! covers every write that was complete. The follower was in that term when it sent the request, and the leader when it
//! received it. No clock is involved.
//!
//! - **Another term.** A request carries the term in which it was sent, and the leader accepts only its own.
//! - **Delayed, resent or batched requests.** A request serves only the reads that arrived before its first copy was
//!   sent. It confirms no round, no lease and no read of another node. Nodes do not relay these requests.
//! - **Learners and membership changes.** The quorum is that of a round: the voters of the leader's latest membership,
//!   with both majorities if it is joint.
//! - **A recovering or wiped follower.** It may have forgotten a term, and needs an index that was confirmed without
//!   it. A follower counts only after it has reported, on the current connection, that it is not recovering.
//! - **A new leader.** It responds only after a commit in its term.
//! - **A transfer.** Requests wait for its end. A late `TimeoutNow` is harmless, because the successor needs the vote
//!   of the leader or of the requester.

use std::collections::{BTreeMap, VecDeque};

use super::message::{Message, ReadIndex, ReadIndexResponse};
use super::node::{Raft, Role};
use super::progress::Progress;
use super::quorum;
use super::ready::ReadReady;
use super::types::{Index, NodeId, Ticks};

/// The limit on a server's requests in flight, and on a leader's rounds.
const IN_FLIGHT_MAX: usize = 64;

/// A round trip below this is fast: overlapping requests would save little time, and make batches smaller.
const FAST_MS: u64 = 2;

/// The interval between overlapping requests after a fast round trip. It is 1 ms otherwise.
const FAST_INTERVAL_MS: u64 = 4;

/// This server's own reads. Bounded by the caller's own bound on reads in flight.
#[derive(Debug, Default)]
pub(super) struct Reads {
    /// Tickets for the next request.
    waiting: Vec<u64>,
    /// Oldest first.
    in_flight: VecDeque<PendingRequest>,
    /// Whether a request must be sent even without tickets, to confirm a lease.
    pub needs_request: bool,
    /// How long the last response took.
    pub round_trip_ms: Option<u64>,
}

/// A ReadIndex request in flight.
#[derive(Debug)]
struct PendingRequest {
    id: u64,
    sent_at: Ticks,
    /// When to retry.
    deadline: Ticks,
    tickets: Vec<u64>,
}

impl Reads {
    /// Abandons the requests in flight and queues their reads again.
    pub(crate) fn retry(&mut self) {
        self.waiting
            .extend(self.in_flight.drain(..).flat_map(|request| request.tickets));
    }

    /// When to send a request for the waiting reads, if there are any and the limit allows it.
    fn next_request_at(&self) -> Option<Ticks> {
        if self.waiting.is_empty() && !self.needs_request {
            return None;
        }
        let last = self.in_flight.back().map(|request| request.sent_at);
        let is_fast = self.round_trip_ms.is_some_and(|ms| ms < FAST_MS);
        next_start(
            self.in_flight.len(),
            last,
            if is_fast { FAST_INTERVAL_MS } else { 1 },
        )
    }
}

/// When another request or round may start, given the number in flight and the start of the last one. The interval
/// grows with their number, so that [`IN_FLIGHT_MAX`] of them span a round trip of almost 300 ms.
fn next_start(in_flight: usize, last: Option<Ticks>, base_ms: u64) -> Option<Ticks> {
    let interval_ms = base_ms + in_flight as u64 / 8;
    (in_flight < IN_FLIGHT_MAX).then(|| last.map_or(Ticks(0), |last| last.after(interval_ms)))
}

/// ReadIndex on the leader.
#[derive(Debug)]
pub(super) struct Rounds {
    /// The last round started.
    latest: u64,
    /// Each server's latest request that is waiting for a round.
    queued: BTreeMap<NodeId, ReadRequest>,
    /// Rounds in flight, oldest first.
    pending: VecDeque<Round>,
    /// When to send to all followers, because the round in flight has gone only to a quorum.
    pub broadcast_due: Option<Ticks>,
}

#[derive(Debug)]
struct Round {
    number: u64,
    started_at: Ticks,
    read_index: Index,
    requests: BTreeMap<NodeId, ReadRequest>,
}

#[derive(Clone, Copy, Debug)]
struct ReadRequest {
    request_id: u64,
    id: u64,
}

impl Rounds {
    /// Creates a new leader's state, with round numbers above `latest`.
    pub(crate) fn starting_after(latest: u64) -> Rounds {
        Rounds {
            latest,
            queued: BTreeMap::new(),
            pending: VecDeque::new(),
            broadcast_due: None,
        }
    }

    pub(crate) fn latest(&self) -> u64 {
        self.latest
    }

    /// When to start a round for the queued requests, if there are any and the limit allows it.
    fn next_round_at(&self) -> Option<Ticks> {
        let last = self.pending.back().map(|round| round.started_at);
        next_start(self.pending.len(), last, 1).filter(|_| !self.queued.is_empty())
    }

    /// Starts a round without requests. Responses to it also confirm earlier rounds.
    pub(crate) fn start_next(&mut self) {
        self.latest += 1;
    }
}

impl Raft {
    /// Requests a read index. [`ready`](Raft::ready) delivers it with this ticket, even across leader changes, unless
    /// [`forget_reads_below`](Raft::forget_reads_below) cancels it.
    pub fn read(&mut self, ticket: u64) {
        self.reads.waiting.push(ticket);
    }

    /// Cancels the reads with lower tickets.
    pub fn forget_reads_below(&mut self, ticket: u64) {
        self.reads.waiting.retain(|waiting| *waiting >= ticket);
        for in_flight in &mut self.reads.in_flight {
            in_flight.tickets.retain(|waiting| *waiting >= ticket);
        }
    }

    /// When a request or a round must be started or repeated.
    pub(super) fn read_deadline(&self) -> Option<Ticks> {
        let round = match &self.role {
            Role::Leader(leader) => leader.rounds.next_round_at(),
            Role::Follower(_) | Role::Candidate(_) => None,
        };
        // One that is already due is waiting for something other than time.
        let starts = self
            .reads
            .next_request_at()
            .into_iter()
            .chain(round)
            .filter(|at| *at > self.now);
        starts
            .chain(self.reads.in_flight.back().map(|request| request.deadline))
            .min()
    }

    /// Sends a request for the waiting reads and, on the leader, starts a round for the queued requests.
    pub(super) fn flush_reads(&mut self) {
        self.request_read_index();
        let is_ready = self.may_choose_read_index();
        let commit_index = self.commit_index;
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        let is_due = leader.rounds.next_round_at().is_some_and(|at| at <= self.now);
        if is_ready && is_due {
            leader.start_round(self.now);
            let rounds = &mut leader.rounds;
            let requests = std::mem::take(&mut rounds.queued);
            rounds.pending.push_back(Round {
                number: rounds.latest,
                started_at: self.now,
                read_index: commit_index,
                requests,
            });
            self.send_round();
        }
    }

    /// Sends the round that has just started.
    fn send_round(&mut self) {
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        let is_prompt = |progress: &Progress| progress.confirms_reads;
        let will_confirm = |id| id == self.options.id || leader.quorum_progress(id).is_some_and(is_prompt);
        let has_quorum = quorum::majority_value(self.memberships.latest(), will_confirm) == Some(true);
        if has_quorum && leader.rounds.pending.len() == 1 {
            leader.rounds.broadcast_due = Some(self.now.after(FAST_MS));
            self.send_heartbeats(is_prompt);
            self.confirm_reads();
        } else {
            self.broadcast_heartbeat();
        }
    }

    fn request_read_index(&mut self) {
        if self.reads.next_request_at().is_none_or(|at| at > self.now) {
            return;
        }
        let Some(leader) = self.leader() else {
            return;
        };
        let id = self.next_number();
        self.reads.needs_request = false;
        let deadline = self.now.after(self.options.election_timeout_ms / 2);
        self.reads.in_flight.push_back(PendingRequest {
            id,
            sent_at: self.now,
            deadline,
            tickets: std::mem::take(&mut self.reads.waiting),
        });
        self.send_read_request(leader, id);
    }

    fn send_read_request(&mut self, leader: NodeId, id: u64) {
        if leader == self.options.id {
            self.queue_read_request(leader, ReadRequest { request_id: 0, id });
        } else {
            let recovering = self.is_recovering();
            self.send(leader, 0, Message::ReadIndex(ReadIndex { id, recovering }));
        }
    }

    /// Resends the latest request if it is overdue. It keeps its ID, so that a slow response still counts.
    pub(super) fn retry_reads(&mut self) {
        let next = self.now.after(self.options.election_timeout_ms / 2);
        let overdue = self
            .reads
            .in_flight
            .back_mut()
            .filter(|in_flight| in_flight.deadline <= self.now);
        let Some(in_flight) = overdue else { return };
        in_flight.deadline = next;
        let id = in_flight.id;
        if let Some(leader) = self.leader() {
            self.send_read_request(leader, id);
        }
    }

    pub(super) fn on_read_index(&mut self, from: NodeId, request_id: u64, request: ReadIndex) {
        if matches!(self.role, Role::Leader(_)) {
            self.note_recovering(from, request.recovering);
            let id = request.id;
            let request = ReadRequest { request_id, id };
            if self.is_confirmed_by_request(from) {
                self.respond_to_read(from, request, self.commit_index);
            } else {
                self.queue_read_request(from, request);
            }
        } else {
            let response = ReadIndexResponse {
                id: request.id,
                read_index: None,
            };
            self.send(from, request_id, Message::ReadIndexResponse(response));
        }
    }

    /// Whether a request that this peer sent in the current term proves, without a round, that no newer leader had been
    /// elected by then. That serves only the reads which the peer had received before.
    pub(crate) fn is_confirmed_by_request(&self, requester: NodeId) -> bool {
        self.may_choose_read_index() && self.has_quorum_with(requester, None)
    }

    /// Requests wait until the leader has committed in its term and so knows the commit index. They also wait during a
    /// transfer, when it may already have been replaced.
    fn may_choose_read_index(&self) -> bool {
        self.has_committed_in_term() && !self.is_transferring()
    }

    /// Whether this leader, the requester and the servers that have confirmed `round` are a quorum.
    fn has_quorum_with(&self, requester: NodeId, round: Option<u64>) -> bool {
        let Role::Leader(leader) = &self.role else {
            return false;
        };
        let counts = leader
            .quorum_progress(requester)
            .is_some_and(|progress| progress.is_intact);
        let confirms = |id| {
            id == self.options.id
                || id == requester && counts
                || round.is_some_and(|round| round <= leader.confirmed_round(id))
        };
        quorum::majority_value(self.memberships.latest(), confirms) == Some(true)
    }

    fn queue_read_request(&mut self, from: NodeId, request: ReadRequest) {
        if let Role::Leader(leader) = &mut self.role {
            leader.rounds.queued.insert(from, request);
        }
    }

    /// Responds to the requests of all rounds that a quorum has confirmed. A server confirms a round by responding to a
    /// message sent after the round began.
    pub(super) fn confirm_reads(&mut self) {
        self.extend_lease();
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        if leader.rounds.pending.is_empty() {
            return;
        }
        let (id, latest) = (self.options.id, leader.rounds.latest);
        let confirmed_by = |peer| {
            if peer == id {
                latest
            } else {
                leader.confirmed_round(peer)
            }
        };
        let confirmed = quorum::majority_value(self.memberships.latest(), confirmed_by).unwrap_or(0);
        let done = leader
            .rounds
            .pending
            .iter()
            .take_while(|round| round.number <= confirmed)
            .count();
        let rounds: Vec<Round> = leader.rounds.pending.drain(..done).collect();
        if let Some(last) = rounds.last() {
            let is_fast = self.now.since(last.started_at) < FAST_MS;
            leader.rounds.broadcast_due = None;
            for (peer, progress) in &mut leader.progress {
                progress.confirms_reads = is_fast
                    && progress.read_round >= last.number
                    && self.memberships.latest().is_voter(*peer);
            }
        }
        for round in rounds {
            for (peer, request) in round.requests {
                self.respond_to_read(peer, request, round.read_index);
            }
        }
        self.confirm_with_requesters();
    }

    /// Responds to the requests whose round lacks only the confirmation of the requester.
    fn confirm_with_requesters(&mut self) {
        let Role::Leader(leader) = &self.role else {
            return;
        };
        let mut confirmed = Vec::new();
        for (at, round) in leader.rounds.pending.iter().enumerate() {
            for peer in round.requests.keys().filter(|peer| **peer != self.options.id) {
                if self.has_quorum_with(*peer, Some(round.number)) {
                    confirmed.push((at, *peer, round.read_index));
                }
            }
        }
        for (at, peer, read_index) in confirmed {
            if let Role::Leader(leader) = &mut self.role
                && let Some(round) = leader.rounds.pending.get_mut(at)
                && let Some(request) = round.requests.remove(&peer)
            {
                self.respond_to_read(peer, request, read_index);
            }
        }
    }

    fn respond_to_read(&mut self, peer: NodeId, request: ReadRequest, read_index: Index) {
        if peer == self.options.id {
            self.reads_confirmed(request.id, read_index);
        } else {
            let response = ReadIndexResponse {
                id: request.id,
                read_index: Some(read_index),
            };
            self.send(peer, request.request_id, Message::ReadIndexResponse(response));
        }
    }

    pub(super) fn on_read_index_response(&mut self, from: NodeId, response: ReadIndexResponse) {
        // No index means that the peer is not the leader. The request is retried on timeout or on a leader change.
        if let Some(read_index) = response.read_index {
            self.learn_read_index(from, read_index);
            self.reads_confirmed(response.id, read_index);
        }
    }

    fn reads_confirmed(&mut self, id: u64, read_index: Index) {
        if let Some(last) = self.reads.in_flight.iter().position(|request| request.id == id) {
            let sent_at = self.reads.in_flight.get(last).map(|request| request.sent_at);
            self.reads.round_trip_ms = sent_at.map(|at| self.now.since(at));
            if let Role::Follower(follower) = &mut self.role {
                follower.lease.on_confirmed(id);
            }
            let served = self.reads.in_flight.drain(..=last);
            let tickets = served.flat_map(|request| request.tickets).collect();
            let tickets = self.take_recovery_ticket(tickets, read_index);
            let confirmed = tickets.into_iter().map(|ticket| ReadReady { ticket, read_index });
            self.ready_reads.extend(confirmed);
        }
    }
}
