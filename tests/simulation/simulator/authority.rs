//! Checks the nodes' view of leadership against the messages that were actually sent.
//!
//! A wrong view rarely leads to a stale read, because that also takes an election at the right moment.

use std::collections::BTreeMap;

use raftline::raft::{
    AppendEntriesResponse, Envelope, HeartbeatResponse, LeaseEnvelope, Membership, Message, NodeId, Raft,
    Term,
};
use raftline::unstable::commits;

use crate::simulator::host::CallId;
use crate::simulator::node::Node;

/// The first bytes of a write stream's messages.
const APPLIED: u8 = 70;
const SCRIPT: u8 = 73;
const LONE_SCRIPT: u8 = 74;
const EXPIRING: u8 = 75;

/// The first byte of a request, not counting the time at which it expires.
pub fn kind_of(request: &[u8]) -> Option<u8> {
    request
        .get(if request.first() == Some(&EXPIRING) { 9 } else { 0 })
        .copied()
}

#[derive(Default)]
pub struct Authority {
    /// When each node sent its first leader message of a term.
    leaders: BTreeMap<(Term, NodeId), u64>,
    /// When a follower that was not recovering last responded, by follower and leader.
    responded_us: BTreeMap<(NodeId, NodeId), u64>,
    /// The same for its last receipt, which can commit a script that reads, but promises no lease.
    receipt_us: BTreeMap<(NodeId, NodeId), u64>,
    /// The boot in which each node last responded without recovering.
    intact_in: BTreeMap<u64, u64>,
    /// The first copy of each ReadIndex request, by sender and ID.
    reads: BTreeMap<(NodeId, u64), Request>,
    /// The forwarded writes that may need no entry, by sender, connection and sequence number.
    calls: BTreeMap<(u64, u64, u64), Request>,
    /// Each node's membership, and when it last changed.
    memberships: BTreeMap<NodeId, (Membership, u64)>,
    /// Since when a leader should have begun to retire.
    removed_us: BTreeMap<NodeId, u64>,
}

#[derive(Clone, Copy)]
struct Request {
    sent_us: u64,
    /// The sender and its term, unless it was recovering.
    supporter: Option<(NodeId, Term)>,
}

impl Authority {
    pub fn on_send(&mut self, envelope: &Envelope, sender: &Node, now_us: u64) {
        let (from, to) = (envelope.from, envelope.to);
        match &envelope.message {
            Message::AppendEntries(_) | Message::Heartbeat(_) | Message::InstallSnapshot(_) => {
                self.leaders.entry((envelope.term, from)).or_insert(now_us);
            }
            Message::AppendEntriesResponse(AppendEntriesResponse {
                recovering: false,
                session: 1..,
                ..
            })
            | Message::HeartbeatResponse(HeartbeatResponse {
                recovering: false,
                session: 1..,
                ..
            }) => {
                self.intact_in.insert(from.0, sender.boot);
                self.responded_us.insert((from, to), now_us);
            }
            // It can be the first sign of a recovery's end, after which the follower's earlier messages count.
            Message::InstallSnapshotResponse(response) if response.installed && !response.recovering => {
                self.responded_us.insert((from, to), now_us);
            }
            Message::ReadIndex(request) => {
                self.reads.entry((from, request.id)).or_insert(Request {
                    sent_us: now_us,
                    supporter: (!request.recovering).then_some((from, envelope.term)),
                });
            }
            Message::ReadIndexResponse(response) if response.read_index.is_some() => {
                let raft = sender.process.as_ref().expect("it sends").machine().raft();
                self.check_read(raft, self.reads[&(to, response.id)]);
            }
            _ => {}
        }
    }

    pub fn on_lease_message(&mut self, envelope: &LeaseEnvelope, now_us: u64) {
        if commits::receipt_term(envelope).is_some() {
            self.receipt_us.insert((envelope.from, envelope.to), now_us);
        }
    }

    pub fn on_call(
        &mut self,
        sender: &Node,
        (connection, sequence): (u64, u64),
        term: Term,
        request: &[u8],
        now_us: u64,
    ) {
        if let (Some(process), Some(SCRIPT | LONE_SCRIPT)) = (&sender.process, kind_of(request)) {
            // A node that finds its directory rolled back while it runs counts until the leader hears of that.
            let counts = !process.machine().raft().is_recovering()
                || self.intact_in.get(&sender.id) == Some(&sender.boot);
            let request = Request {
                sent_us: now_us,
                supporter: counts.then_some((NodeId(sender.id), term)),
            };
            self.calls.insert((sender.id, connection, sequence), request);
        }
    }

    pub fn on_answer(&mut self, leader: &Node, call: CallId, response: &[u8]) {
        let request = self.calls.remove(&(call.caller, call.connection, call.sequence));
        if let (Some(request), Some(process), [APPLIED, ..]) = (request, &leader.process, response) {
            self.check_read(process.machine().raft(), request);
        }
    }

    /// A node has replied to a script that reads. If it has led since the request, it needed a quorum like any read,
    /// whether or not the script took an entry.
    pub fn on_script_read(&self, raft: &Raft, requested_us: u64) {
        let elected_us = self.leaders.get(&(raft.term(), raft.id()));
        if elected_us.is_some_and(|elected_us| *elected_us < requested_us) {
            self.check_read(
                raft,
                Request {
                    sent_us: requested_us,
                    supporter: None,
                },
            );
        }
    }

    /// A read index needs responses that a quorum sent after it was requested (Diss. 6.4). The request itself stands
    /// for a response of its sender.
    fn check_read(&self, raft: &Raft, Request { sent_us, supporter }: Request) {
        // The quorum may have been that of the previous membership.
        let is_unchanged = |(membership, since_us): &(Membership, u64)| {
            membership == raft.membership() && *since_us < sent_us
        };
        let may_have_changed =
            || !raft.is_leader() || !self.memberships.get(&raft.id()).is_some_and(is_unchanged);
        let confirms = |voter: NodeId, responded_us: u64| {
            let receipt_us = self.receipt_us.get(&(voter, raft.id())).copied().unwrap_or(0);
            responded_us.max(receipt_us) >= sent_us || supporter == Some((voter, raft.term()))
        };
        assert!(
            self.has_quorum(raft, confirms) || may_have_changed(),
            "a quorum confirms each read: none has responded to node {} since {sent_us} us",
            raft.id()
        );
    }

    pub fn observe(&mut self, node: &Node, nodes: &BTreeMap<u64, Node>, drift_max_ppm: u64, now_us: u64) {
        let raft = node.process.as_ref().expect("it had a turn").machine().raft();
        let known = self.memberships.entry(raft.id()).or_default();
        if known.0 != *raft.membership() {
            *known = (raft.membership().clone(), now_us);
        }
        self.check_retirement(raft, now_us);
        if let Some(leader) = raft.leader().filter(|_| !raft.is_leader()) {
            assert!(
                self.leaders.contains_key(&(raft.term(), leader)),
                "a node follows the leader of its term: node {} follows {leader} in term {}",
                node.id,
                raft.term()
            );
        }
        let ticks = node.now(now_us).ticks;
        if let Some(until) = raft.lease_until().filter(|until| ticks < *until) {
            // The leader's clock may be the slowest from now on, and those of the voters the fastest.
            let ends_us = now_us + (until.0 - ticks.0 - 1) * 1_000_000_000 / (1_000_000 - drift_max_ppm);
            let promised_us =
                |voter: NodeId| nodes[&voter.0].promised_ms() * 1_000_000_000 / (1_000_000 + drift_max_ppm);
            assert!(
                self.has_quorum(raft, |voter, responded_us| responded_us + promised_us(voter)
                    >= ends_us),
                "promises outlast the lease: that of node {} may last until {ends_us} us",
                node.id
            );
        }
    }

    /// A leader gives way once a membership in which it does not vote is committed (Diss. 4.2.2).
    fn check_retirement(&mut self, raft: &Raft, now_us: u64) {
        let id = raft.id();
        let stays = raft.has_committed_in_term() && !raft.is_transferring();
        let is_committed = || raft.status().membership_index <= raft.status().commit_index;
        if stays && !raft.membership().is_voter(id) && is_committed() {
            let since_us = *self.removed_us.entry(id).or_insert(now_us);
            assert!(
                now_us - since_us < 1_000_000,
                "a removed leader retires: node {id} has led without a vote since {since_us} us"
            );
        } else {
            self.removed_us.remove(&id);
        }
    }

    /// Whether the leader and the voters whose last response `counts` are a quorum.
    fn has_quorum(&self, leader: &Raft, counts: impl Fn(NodeId, u64) -> bool) -> bool {
        let (id, membership) = (leader.id(), leader.membership());
        let supports = |voter: &&NodeId| {
            **voter == id
                || self
                    .responded_us
                    .get(&(**voter, id))
                    .is_some_and(|at| counts(**voter, *at))
        };
        [&membership.voters, &membership.outgoing]
            .into_iter()
            .all(|voters| voters.is_empty() || 2 * voters.iter().filter(supports).count() > voters.len())
    }
}
