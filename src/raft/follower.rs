//! Rules for followers (Raft 5.3): accepting or rejecting entries, and advancing the commit index.
//!
//! The commit index can arrive before its entries. A follower therefore remembers the leader's highest one, and commits
//! up to it as entries match.
//!
//! A rejection reports the conflicting term, that term's first index, and the follower's last index, so backtracking
//! takes one round trip per term.

use super::holder::Holding;
use super::journal::Decision;
use super::message::{
    AppendEntries, AppendEntriesResponse, Conflict, Heartbeat, HeartbeatResponse, InstallSnapshotResponse,
    Message, ReadIndexResponse,
};
use super::node::{Raft, Role};
use super::ready::Needs;
use super::types::{Entry, EntryId, Index, NodeId, Payload, Term, Ticks};

/// Volatile state on followers.
#[derive(Debug, Default)]
pub(super) struct Follower {
    /// The leader of the current term, if known.
    pub leader: Option<NodeId>,
    /// When the leader's last message arrived.
    pub last_heard: Ticks,
    /// When to start an election.
    pub election_deadline: Ticks,
    /// The log is known to match the leader's up to here. Later entries may yet be replaced, so the leader's commit
    /// index does not apply to them. Starts at 0 with each leader.
    pub matched: Index,
    /// Session and request ID of this leader's latest snapshot chunk, for the response after installation.
    pub snapshot_request: (u64, u64),
    /// The highest commit index received from this leader. It also applies to matching entries that arrive later.
    pub leader_commit: Index,
    /// Its read lease.
    pub lease: Holding,
    /// The session in which the leader has asked for receipts, or 0, and the index of the last one.
    pub receipt: (u64, Index),
    /// This leader's last index at some time after this server started with its flag set.
    pub doubts_until: Option<Index>,
}

/// Builds the response to a request from an earlier term. It has no session or read round, so it conveys the current
/// term in its envelope and cannot be mistaken for an acknowledgement.
pub(super) fn stale_term_response(request: &Message) -> Option<Message> {
    match request {
        Message::AppendEntries(request) => Some(Message::AppendEntriesResponse(AppendEntriesResponse {
            conflict: Some(Conflict {
                term: Term(0),
                first_index: Index(0),
                last_index: Index(0),
            }),
            session: 0,
            read_round: 0,
            ..response_to(request)
        })),
        Message::Heartbeat(_) => Some(Message::HeartbeatResponse(HeartbeatResponse {
            session: 0,
            read_round: 0,
            recovering: false,
            promised_ms: 0,
        })),
        Message::InstallSnapshot(request) => {
            Some(Message::InstallSnapshotResponse(InstallSnapshotResponse {
                session: 0,
                last: request.header.last,
                next_chunk: 0,
                complete: false,
                installed: false,
                recovering: false,
            }))
        }
        Message::ReadIndex(request) => Some(Message::ReadIndexResponse(ReadIndexResponse {
            id: request.id,
            read_index: None,
        })),
        _ => None,
    }
}

/// Builds a successful response that identifies its request.
fn response_to(request: &AppendEntries) -> AppendEntriesResponse {
    AppendEntriesResponse {
        session: request.session,
        sequence: request.sequence,
        prev_log_index: request.prev_log.index,
        last_index: request
            .entries
            .last()
            .map_or(request.prev_log.index, |entry| entry.id.index),
        read_round: request.read_round,
        conflict: None,
        recovering: false,
    }
}

impl Raft {
    /// Records a message from this term's leader. Returns `false`, and the message must be dropped, if the term already
    /// has another leader: that would violate Election Safety (Raft 5.2).
    pub(super) fn accept_leader(&mut self, from: NodeId) -> bool {
        match &mut self.role {
            Role::Leader(_) => {
                tracing::error!(%from, term = %self.hard_state.term, "another leader in this term; message dropped");
                return false;
            }
            Role::Follower(follower) if follower.leader.is_none_or(|leader| leader == from) => {
                let is_new = follower.leader.is_none();
                follower.leader = Some(from);
                follower.last_heard = self.now;
                if is_new {
                    self.note(Decision::Followed(from));
                    self.reads.retry();
                }
            }
            Role::Follower(follower) => {
                tracing::error!(%from, leader = ?follower.leader, "two leaders in one term; message dropped");
                return false;
            }
            Role::Candidate(_) => self.become_follower(self.hard_state.term, Some(from)),
        }
        (self.undecided_elections, self.vote_written) = (0, None);
        self.restart_election_timer();
        self.renew_promise(from);
        true
    }

    pub(super) fn on_append_entries(&mut self, from: NodeId, request_id: u64, request: AppendEntries) {
        if !self.accept_leader(from) {
            return;
        }
        let response = AppendEntriesResponse {
            recovering: self.is_recovering(),
            ..response_to(&request)
        };
        let matches = self.log.holds(request.prev_log);
        if (!matches || request.prev_log.index < self.known_commit_index())
            && self.notice_contradicting_entries(&request)
        {
            return;
        }
        if !matches {
            let conflict = Some(self.log.conflict_at(request.prev_log.index));
            let rejected = AppendEntriesResponse { conflict, ..response };
            self.send(from, request_id, Message::AppendEntriesResponse(rejected));
            return;
        }
        if self.is_full_for(&request) {
            // Use only the commit index. Without a response, the leader resends the entries.
            self.learn_commit_index(request.prev_log.index, request.leader_commit);
            return;
        }
        if !self.append_entries(request.entries) {
            return;
        }
        self.learn_commit_index(response.last_index, request.leader_commit);
        let envelope = self.envelope(from, request_id, Message::AppendEntriesResponse(response));
        let needs = Needs::Log(response.last_index);
        self.durability.send_when_durable(needs, envelope);
    }

    /// Whether the log lacks capacity for these entries. Duplicates need none, and entries that replace others are
    /// always accepted, or a full log could never be repaired.
    fn is_full_for(&self, request: &AppendEntries) -> bool {
        let (entries, last_index) = (&request.entries, self.log.last().index);
        (self.are_appends_paused || !self.append_policy.allows(request) || self.log_is_full())
            && entries.last().is_some_and(|entry| entry.id.index > last_index)
            && entries
                .iter()
                .all(|entry| entry.id.index > last_index || self.log.holds(entry.id))
    }

    fn append_entries(&mut self, entries: Vec<Entry>) -> bool {
        let last = self.log.last().index;
        match self.log.merge(entries, self.known_commit_index()) {
            Err(conflict) => {
                tracing::error!(
                    ours = %conflict.ours, theirs = %conflict.theirs,
                    "the leader would replace a committed entry; its message was dropped",
                );
                return false;
            }
            Ok(None) => {}
            Ok(Some(changed)) => {
                if changed <= last {
                    self.note(Decision::Truncated { first: changed, last });
                }
                self.durability.log_changed_from(changed);
                self.memberships.truncate(changed);
                self.note_memberships(changed);
            }
        }
        true
    }

    fn note_memberships(&mut self, from: Index) {
        let mut index = from;
        while let Some(entry) = self.log.entry(index) {
            if let Payload::Membership(membership) = &entry.payload {
                self.memberships.append(index, (**membership).clone());
            }
            index = index.next();
        }
    }

    /// Advances the commit index, given that the log matches the leader's up to `matched`.
    pub(super) fn learn_commit_index(&mut self, matched: Index, leader_commit: Index) {
        if let Role::Follower(follower) = &mut self.role {
            follower.matched = follower.matched.max(matched);
            follower.leader_commit = follower.leader_commit.max(leader_commit);
            let known = follower.matched.min(follower.leader_commit);
            self.commit_to(known);
        }
    }

    pub(super) fn on_heartbeat(&mut self, from: NodeId, request_id: u64, request: Heartbeat) {
        if !self.accept_leader(from) {
            return;
        }
        let named = request.leader_commit;
        if self.notice_contradiction(named) {
            return;
        }
        self.notice_lost_entries(named);
        // If the log has the named entry, it matches up to there (Raft 5.3). This restores `matched` after a restart or
        // a failed election.
        let matched = match self.log.holds(named) {
            true => named.index,
            false => Index(0),
        };
        self.learn_commit_index(matched, named.index);
        let response = HeartbeatResponse {
            session: request.session,
            read_round: request.read_round,
            recovering: self.is_recovering(),
            promised_ms: self.promised_ms(),
        };
        self.send(from, request_id, Message::HeartbeatResponse(response));
    }

    /// Advances the commit index to an entry that is known to be committed. Only an entry of the current term is
    /// certain to be in the current leader's log.
    pub(crate) fn learn_committed(&mut self, id: EntryId) {
        if id.term == self.hard_state.term {
            self.learn_commit_index(Index(0), id.index);
        }
    }

    /// Advances the commit index from a ReadIndex response, or from the notice of a commit in memory.
    pub(super) fn learn_read_index(&mut self, from: NodeId, read_index: Index) {
        if matches!(&self.role, Role::Follower(follower) if follower.leader == Some(from)) {
            self.learn_commit_index(Index(0), read_index);
        }
    }
}
