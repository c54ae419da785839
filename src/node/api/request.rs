//! The arguments and the outcomes of tasks.

use std::fmt;

use tokio::sync::mpsc;

use super::stages::Stamp;
use super::status::Status;
use super::views::HeldView;
use crate::kv;
use crate::node::feeds::Feed;
use crate::raft::{Addresses, NodeId};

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
    /// The reply to [`Task::View`]: an O(1) copy of the state.
    View(HeldView),
    /// The reply to [`Task::Feed`].
    Feed(Feed),
    /// The reply to [`Task::Status`].
    Status(Box<Status>),
}

/// The channel for responses. The caller bounds it by limiting its requests in flight.
pub(crate) type Answers = mpsc::UnboundedSender<Answer>;
