//! Requests to a node, and their outcomes.

use std::fmt;

use bytes::Bytes;
use tokio::sync::mpsc;

use super::stages::Stamp;
use super::status::Status;
use super::views::HeldView;
use crate::kv;
use crate::node::feeds::Feed;
use crate::raft::{Addresses, NodeId};

/// One request to the node. Requests are submitted in batches: see [`Node::submit`](crate::node::Node::submit).
#[derive(Debug)]
pub struct Request {
    /// A number chosen by the caller, repeated in the [`Answer`].
    pub ticket: u64,
    /// The operation to perform.
    pub operation: Operation,
}

/// The operations of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// A write: proposed here if this node leads, else forwarded to the leader.
    Write(kv::Command),
    /// A read of a few keys.
    Query(kv::Query, ReadMode),
    /// A consistent view of all keys, for the caller to scan.
    View(ReadMode),
    /// A change feed.
    Feed {
        /// Selects the keys with this prefix.
        prefix: Bytes,
        /// Replays the changes after this revision from this node's history; `None` starts now.
        from: Option<u64>,
        /// The consistency of "now".
        mode: ReadMode,
    },
    /// Transfer leadership to this voter, or to the most up-to-date one. Forwarded to the leader.
    Transfer(Option<NodeId>),
    /// Take a snapshot of this node's state and compact the log. Completes when the snapshot is durable.
    Snapshot,
    /// Change the membership. Forwarded to the leader; completes when the change is committed.
    Change(MembershipChange),
    /// Compare the states of all members at one index. Forwarded to the leader.
    Verify,
    /// Mark this node for a resync from the others. The node then exits, and resyncs on its next start.
    Rebuild,
    /// This node's view of itself and its cluster. Completes immediately.
    Status,
}

impl Operation {
    /// Whether it counts against `max_pending`. The others must reach an overloaded node.
    pub fn waits(&self) -> bool {
        !matches!(self, Operation::Status | Operation::Rebuild)
    }

    /// Whether it is a write.
    pub fn is_write(&self) -> bool {
        matches!(self, Operation::Write(_))
    }
}

/// A change of the membership that a client can ask for (Diss. 4).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    /// Adds a server, or readmits one with an empty data directory, as a learner that is promoted automatically.
    Add {
        /// Its node id.
        id: NodeId,
        /// Where it listens.
        addresses: Addresses,
        /// Reply only when it has become a voter.
        voter: bool,
    },
    /// A learner that has caught up becomes a voter.
    Promote(NodeId),
    /// Removes a member.
    Remove(NodeId),
}

impl fmt::Display for MembershipChange {
    /// Formats the change as the command that requests it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MembershipChange::Add { id, addresses, voter } => {
                let voter = if *voter { " VOTER" } else { "" };
                write!(f, "RAFT ADD {id} {} {}{voter}", addresses.peer, addresses.client)
            }
            MembershipChange::Promote(id) => write!(f, "RAFT PROMOTE {id}"),
            MembershipChange::Remove(id) => write!(f, "RAFT REMOVE {id}"),
        }
    }
}

/// How a read is made linearizable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadMode {
    /// ReadIndex: a quorum confirms the leader after the read arrived (Diss. 6.4).
    #[default]
    Quorum,
    /// The leader's lease where it holds one, else as `Quorum` (Diss. 6.4.1).
    Lease,
    /// This node's own state, at once; not linearizable.
    Stale,
}

/// The response to a request. Each request gets exactly one, even if the node stops.
#[derive(Debug)]
pub struct Answer {
    /// The request's number.
    pub ticket: u64,
    /// The result.
    pub outcome: Outcome,
    /// When a write was applied or the leader's reply arrived, which starts its last stage. Otherwise unset.
    pub at: Stamp,
}

/// The result of a request.
#[derive(Debug)]
pub enum Outcome {
    /// A reply to pass on, an error included.
    Reply(kv::Reply),
    /// The reply to [`Operation::View`]: an O(1) copy of the state.
    View(HeldView),
    /// The reply to [`Operation::Feed`].
    Feed(Feed),
    /// The reply to [`Operation::Status`].
    Status(Box<Status>),
}

/// The channel for responses. The caller bounds it by limiting its requests in flight.
pub type Answers = mpsc::UnboundedSender<Answer>;

/// Requests that arrived together from one caller, in order.
#[derive(Debug)]
pub struct Submission {
    /// The requests; for a pipeline, as many as were ready.
    pub requests: Vec<Request>,
    /// The channel for the responses.
    pub answers: Answers,
    /// When it was submitted, if there are writes in it.
    pub at: Stamp,
}

impl Submission {
    /// How many of the requests are writes.
    pub fn writes(&self) -> u64 {
        let writes = self
            .requests
            .iter()
            .filter(|request| request.operation.is_write());
        writes.count() as u64
    }
}
