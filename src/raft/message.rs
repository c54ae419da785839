//! The RPCs of the paper and their responses, with the paper's field names.
//!
//! Each response identifies its request, so responses may safely be delayed, duplicated, reordered or delivered from an
//! earlier connection.

use bytes::Bytes;

use super::types::{Entry, EntryId, Index, NodeId, SnapshotHeader, Term};

/// A message with its sender, receiver and term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// The sender's current term (Raft 5.1).
    pub term: Term,
    /// The transport's request ID, which the core only copies into the response. The core's own requests have 0, for
    /// the transport to fill in.
    pub request_id: u64,
    /// The request or response.
    pub message: Message,
}

/// An RPC request or response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Asks whether the receiver would grant a vote in the sender's next term. Changes no state (Diss. 9.6).
    PreVote(RequestVote),
    /// The response to `PreVote`.
    PreVoteResponse(VoteResponse),
    /// RequestVote (Raft 5.2, 5.4.1); the envelope's term is the term voted on.
    RequestVote(RequestVote),
    /// The response to `RequestVote`.
    RequestVoteResponse(VoteResponse),
    /// AppendEntries (Raft 5.3). Heartbeats are separate, and perform no consistency check.
    AppendEntries(AppendEntries),
    /// The response to `AppendEntries`, sent when the entries are durable.
    AppendEntriesResponse(AppendEntriesResponse),
    /// Maintains leadership, and carries the commit index and a ReadIndex round (Diss. 6.4).
    Heartbeat(Heartbeat),
    /// The response to `Heartbeat`.
    HeartbeatResponse(HeartbeatResponse),
    /// InstallSnapshot (Raft figure 13): one chunk of the leader's snapshot.
    InstallSnapshot(InstallSnapshot),
    /// The response to `InstallSnapshot`.
    InstallSnapshotResponse(InstallSnapshotResponse),
    /// Leadership transfer: "start an election now" (Diss. 3.10).
    TimeoutNow(TimeoutNow),
    /// A follower's request for the index that it must apply before serving a read (Diss. 6.4).
    ReadIndex(ReadIndex),
    /// The response to `ReadIndex`.
    ReadIndexResponse(ReadIndexResponse),
}

/// The arguments of `PreVote` and `RequestVote`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestVote {
    /// Identifies the election, so that delayed responses from an earlier one are not counted.
    pub round: u64,
    /// The candidate's last entry: `lastLogIndex`, `lastLogTerm`.
    pub last_log: EntryId,
    /// The leader requested this election, so voters ignore leader stickiness (Diss. 3.10, 4.2.3).
    pub leadership_transfer: bool,
}

/// The response to `PreVote` and `RequestVote`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoteResponse {
    /// The round of the request.
    pub round: u64,
    /// Whether the vote is given.
    pub vote_granted: bool,
}

/// The arguments of `AppendEntries`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendEntries {
    /// Changes with every connection and term, so that the leader can ignore stale responses.
    pub session: u64,
    /// An increasing sequence number, which matches reordered responses to their requests.
    pub sequence: u64,
    /// The entry before `entries`: `prevLogIndex`, `prevLogTerm`.
    pub prev_log: EntryId,
    /// Consecutive entries from `prev_log.index + 1` on; empty in a probe.
    pub entries: Vec<Entry>,
    /// The leader's commit index: `leaderCommit`.
    pub leader_commit: Index,
    /// The latest ReadIndex round when this was sent.
    pub read_round: u64,
}

/// The response to `AppendEntries`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendEntriesResponse {
    /// The session of the request.
    pub session: u64,
    /// The number of the request.
    pub sequence: u64,
    /// The `prev_log.index` of the request.
    pub prev_log_index: Index,
    /// The index of the last entry of the request; `prev_log_index` where it had none.
    pub last_index: Index,
    /// The ReadIndex round of the request.
    pub read_round: u64,
    /// `None` on success: the log is durable up to `last_index`. Otherwise the log lacks `prev_log`, and this tells the
    /// leader where to retry.
    pub conflict: Option<Conflict>,
    /// As in [`HeartbeatResponse`].
    pub recovering: bool,
}

/// A follower's hint after a failed consistency check. It lets the leader skip a whole term per rejection (end of Raft
/// 5.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// The term of the follower's entry at `prev_log.index`; of its last entry, where it has none there.
    pub term: Term,
    /// The first index of that term in the follower's log.
    pub first_index: Index,
    /// The follower's last index, at most `prev_log.index`.
    pub last_index: Index,
}

/// The arguments of `Heartbeat`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// The leader's session with this follower.
    pub session: u64,
    /// The latest ReadIndex round. It only increases, so an old response cannot confirm a newer read.
    pub read_round: u64,
    /// The entry at the leader's commit index, capped at this follower's match index because later entries may differ.
    /// Its term lets a follower detect that it lost writes, and is 0 if the leader has compacted the entry.
    pub leader_commit: EntryId,
}

/// The response to `Heartbeat`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeartbeatResponse {
    /// The session of the request.
    pub session: u64,
    /// The round of the request.
    pub read_round: u64,
    /// The follower lost acknowledged entries and is resyncing. It is excluded from quorums, and its earlier match
    /// index is invalid.
    pub recovering: bool,
    /// How long after this request the follower will not vote for another server, which supports the leader's lease
    /// (Diss. 6.4.1). 0 means no promise.
    pub promised_ms: u64,
}

/// The arguments of `InstallSnapshot`. Chunks are numbered, and their content is opaque to the core.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstallSnapshot {
    /// The leader's session with this follower.
    pub session: u64,
    /// `lastIncludedIndex`, `lastIncludedTerm` and the membership.
    pub header: SnapshotHeader,
    /// The number of the chunk, from 0 on: `offset`.
    pub chunk: u64,
    /// The chunk. The core leaves it empty; the driver fills it in from the snapshot's file.
    pub data: Bytes,
    /// Whether this is the last chunk. Filled in with `data`.
    pub done: bool,
}

impl InstallSnapshot {
    /// The size charged against limits: the data and the members' addresses.
    pub fn size_bytes(&self) -> usize {
        let addresses = self.header.membership.addresses.values();
        self.data.len()
            + addresses
                .map(|a| 64 + a.peer.len() + a.client.len())
                .sum::<usize>()
    }
}

/// The response to `InstallSnapshot`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InstallSnapshotResponse {
    /// The session of the request.
    pub session: u64,
    /// The snapshot's last entry.
    pub last: EntryId,
    /// The next chunk that the follower expects. All earlier ones are stored, so an interrupted transfer resumes here.
    pub next_chunk: u64,
    /// All chunks are stored, and only installation remains.
    pub complete: bool,
    /// The follower has everything up to `last`, durably.
    pub installed: bool,
    /// As in [`HeartbeatResponse`]; valid only with `installed`.
    pub recovering: bool,
}

/// The arguments of `TimeoutNow`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeoutNow {
    /// The leader's last entry. The receiver campaigns only if it holds this entry durably.
    pub last_log: EntryId,
}

/// The arguments of `ReadIndex`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadIndex {
    /// Identifies the request; unique within the follower's process.
    pub id: u64,
    /// As in [`HeartbeatResponse`]. A recovering server needs an index confirmed without it, so the leader must know
    /// before responding.
    pub recovering: bool,
}

/// The response to `ReadIndex`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadIndexResponse {
    /// The ID of the request.
    pub id: u64,
    /// The index to apply before serving the reads; `None` if the responder is not the leader.
    pub read_index: Option<Index>,
}

/// A message about read leases or commits in memory, with its sender, receiver and term. It may be lost, delayed or
/// duplicated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseEnvelope {
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    pub(crate) term: Term,
    pub(crate) message: LeaseMessage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaseMessage {
    /// A follower asks for a lease. The ID is unique within its process.
    Request { id: u64 },
    /// For `hold_ms` after the request arrived, the leader commits nothing after `last_index` without a receipt.
    Grant {
        id: u64,
        last_index: Index,
        hold_ms: u64,
        /// Whether `hold_ms` is 0 because the follower is too far away.
        is_distant: bool,
    },
    /// The follower's log in memory matches the leader's up to this index.
    Receipt { index: Index },
    /// It concerns commits in memory, and only shares the envelope.
    Memory(MemoryMessage),
}

/// See `receipts` and `doubt`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemoryMessage {
    /// The leader wants receipts for the next second.
    AskReceipts {
        session: u64,
    },
    /// The follower's flag is set, and its log in memory matches the leader's up to this index.
    Receipt {
        session: u64,
        index: Index,
    },
    /// The leader's commit index.
    Commit {
        index: Index,
    },
    /// A follower that doubts asks for the end of the leader's log.
    AskLastIndex {
        id: u64,
    },
    LastIndex {
        id: u64,
        index: Index,
    },
    /// Takes the place of a granted vote or pre-vote, if the voter doubts.
    DoubtingVote {
        round: u64,
    },
    /// A candidate without a witness asks a voter that has denied its vote.
    AskConsent {
        round: u64,
        last_log: EntryId,
    },
    /// The voter is recovering, and does not object.
    Consent {
        round: u64,
    },
}

impl LeaseMessage {
    /// Whether it travels like a request, on the connection that its sender has dialed. That keeps it in order with the
    /// related Raft messages.
    pub(crate) fn is_dialed(&self) -> bool {
        use MemoryMessage::{AskConsent, AskReceipts, Commit, LastIndex};
        matches!(
            self,
            LeaseMessage::Grant { .. }
                | LeaseMessage::Memory(
                    AskReceipts { .. } | Commit { .. } | LastIndex { .. } | AskConsent { .. }
                )
        )
    }
}

impl Message {
    /// Whether this is a request. A response returns on the connection that carried its request.
    pub fn is_request(&self) -> bool {
        match self {
            Message::PreVote(_)
            | Message::RequestVote(_)
            | Message::AppendEntries(_)
            | Message::Heartbeat(_)
            | Message::InstallSnapshot(_)
            | Message::TimeoutNow(_)
            | Message::ReadIndex(_) => true,
            Message::PreVoteResponse(_)
            | Message::RequestVoteResponse(_)
            | Message::AppendEntriesResponse(_)
            | Message::HeartbeatResponse(_)
            | Message::InstallSnapshotResponse(_)
            | Message::ReadIndexResponse(_) => false,
        }
    }

    /// The message's name, for logs and metrics.
    pub fn name(&self) -> &'static str {
        match self {
            Message::PreVote(_) => "PreVote",
            Message::PreVoteResponse(_) => "PreVoteResponse",
            Message::RequestVote(_) => "RequestVote",
            Message::RequestVoteResponse(_) => "RequestVoteResponse",
            Message::AppendEntries(_) => "AppendEntries",
            Message::AppendEntriesResponse(_) => "AppendEntriesResponse",
            Message::Heartbeat(_) => "Heartbeat",
            Message::HeartbeatResponse(_) => "HeartbeatResponse",
            Message::InstallSnapshot(_) => "InstallSnapshot",
            Message::InstallSnapshotResponse(_) => "InstallSnapshotResponse",
            Message::TimeoutNow(_) => "TimeoutNow",
            Message::ReadIndex(_) => "ReadIndex",
            Message::ReadIndexResponse(_) => "ReadIndexResponse",
        }
    }
}
