//! What a node is asked to do.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::inspection::Inspection;
use super::linked_wait::LinkedWait;
use super::log_tail::Rescue;
use super::permit::Permit;
use super::request::{Answers, MembershipChange, ReadMode};
use super::split::SplitStep;
use super::stages::Stamp;
use super::withdrawal::{Silence, Withdrawal};
use crate::kv::{Blocking, Confirmation, DbIndex, Error, Mutation, Read, Scan, Statement, User, Write};
use crate::raft::{Index, NodeId};

/// One request. Large variants are behind a pointer, because every request is moved several times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Task {
    /// Shared, because the node keeps it for a retry while it is proposed.
    Write(Arc<Write>),
    Read(Read, DbIndex, User, ReadMode),
    /// A view from which the caller lists the keys of this range.
    Listing(Box<Scan>, DbIndex, ReadMode),
    /// A view for its settings. Without a quorum, it soon shows the applied state, so its reply confirms nothing.
    Settings(DbIndex, ReadMode),
    /// A script that may not write. The node serves it as a read, or as a write if its source is not cached yet.
    Script(Arc<Write>, ReadMode),
    /// A blocking command. `client` identifies the connection.
    Block {
        client: u64,
        db: DbIndex,
        command: Arc<dyn Blocking>,
        permit: Option<Arc<dyn Permit>>,
        link: Option<Arc<LinkedWait>>,
        /// See [`Write::pin`].
        is_pinned: bool,
    },
    /// Ends the wait of a client with an error, or like a timeout. Replies 1 if it was waiting.
    Unblock {
        client: u64,
        error: Option<Error>,
    },
    /// The writes that undo pops whose replies were never sent, oldest pop first. The node retries them itself.
    Return(Vec<Write>),
    /// The replies to these recorded pops have left, or have arrived. The node retries until the log has that.
    Confirm(Box<Confirmation>),
    /// The caller has given up its writes. It has no reply itself.
    Withdraw(Withdrawal),
    /// Replies 1 if the cluster has gone on without this node during that time, or if it cannot find out, and else 0.
    WasAbsent(Silence),
    /// Replies with the number of pops that the node may still have to undo or to confirm.
    CountReturns,
    /// Replies with the index of the last entry in this node's log.
    LogEnd,
    /// `RAFT SYNCTIME`. Forwarded to the leader.
    SyncTime,
    /// For `WAIT`: how many followers have this index. Forwarded to the leader.
    Replication(Index),
    /// For `WAIT`: how many followers this node knows to have applied this index.
    Applied(Index),
    Inspect(Inspection),
    Rescue(Rescue),
    Split(Box<SplitStep>),
    /// Sends a request to the client layer of one other member, or of all. Replies with a list of an ID and a response
    /// for each. The response is nil unless it arrives in time.
    Census(Bytes, Option<NodeId>),
    /// Replies once the leader has the present subscriptions of this node, or has failed to take them.
    ShareTopics,
    /// A consistent view of all keys, for the caller to scan.
    View(DbIndex, ReadMode),
    /// A change feed for the keys with this prefix.
    Feed {
        db: DbIndex,
        prefix: Bytes,
        /// Replays the changes after this revision from this node's history; `None` starts now.
        from: Option<u64>,
        /// The consistency of "now".
        mode: ReadMode,
    },
    /// Transfers leadership to this voter, or to the most up-to-date one. Forwarded to the leader.
    Transfer(Option<NodeId>),
    /// Takes a snapshot of this node's state and compacts the log. Completes when the snapshot is durable.
    Snapshot,
    /// Forwarded to the leader; completes when the change is committed.
    Change(MembershipChange),
    /// Compares the states of all members at one index. Forwarded to the leader.
    Verify,
    /// Marks this node for a resync from the others. The node then exits, and resyncs on its next start.
    Rebuild,
    /// This node's view of itself and its cluster. Completes immediately.
    Status,
}

/// Tasks that arrived together from one caller, in order.
#[derive(Debug)]
pub(crate) struct Tasks {
    /// Each with the ticket that its `Answer` repeats.
    pub(crate) requests: Vec<(u64, Task)>,
    pub(crate) answers: Answers,
    /// The time of submission, if there are writes.
    pub(crate) at: Stamp,
    pub(crate) in_flight: InFlight,
    /// Set if the caller is a tracking client.
    pub(crate) tracked: Option<Box<TrackedReads>>,
}

/// What the requests of a tracking client read.
#[derive(Debug)]
pub(crate) struct TrackedReads {
    /// The ID of the client's registration.
    pub(crate) client: u64,
    /// The keys to track, by ticket. Every request that reads without blocking has an entry, even if it is empty.
    pub(crate) keys: BTreeMap<u64, Vec<Bytes>>,
}

/// The caller's earlier requests that a new one must not overtake.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct InFlight {
    pub(crate) reads: bool,
    /// Includes reads that wait for writes.
    pub(crate) writes: bool,
    /// Identifies the caller. Callers that share a number may wait for each other's reads.
    pub(crate) connection: u32,
    /// Whether the caller has sent `CLIENT NO-TOUCH ON`.
    pub(crate) no_touch: bool,
    /// Set if the node has served all of the caller's earlier requests that needed a confirmation, and the last one was
    /// a read in this mode that started after the new requests had reached the caller.
    pub(crate) confirmed: Option<ReadMode>,
}

impl InFlight {
    /// Whether the applied state is current enough for a linearizable read in this mode.
    #[inline]
    pub(crate) fn confirms(&self, mode: ReadMode) -> bool {
        matches!(
            (self.confirmed, mode),
            (Some(ReadMode::Quorum), ReadMode::Quorum) | (Some(_), ReadMode::Lease)
        )
    }
}

impl Task {
    /// A read whose reply shows that the local state is current.
    pub(crate) fn barrier(mode: ReadMode) -> Task {
        Task::Read(Read::Barrier, DbIndex::ZERO, User::ANONYMOUS, mode)
    }

    /// `mode` applies if the write is a script that may not write.
    #[inline]
    pub(crate) fn for_write(write: Write, mode: ReadMode) -> Task {
        match write.mutation().is_read_only_script() && write.retry_id().is_none() {
            true => Task::Script(Arc::new(write), mode),
            false => write.into(),
        }
    }

    /// Applies [`Write::pin`] to a task that can change data. `pins_readers` includes the waits that only read.
    #[inline(never)]
    pub(crate) fn pin(&mut self, pins_readers: bool) {
        let only_reads = |write: &Write| match write.mutation() {
            Mutation::Transaction { steps, .. } => steps.iter().all(|step| match step {
                Statement::Read(_) => true,
                Statement::Write(step) => step.selects().is_some(),
            }),
            _ => false,
        };
        match self {
            Task::Write(write) if !only_reads(write) => Arc::make_mut(write).pin(),
            Task::Block {
                command, is_pinned, ..
            } => *is_pinned = pins_readers || command.consumes().is_some(),
            _ => {}
        }
    }

    /// Whether it counts against `max_pending`. The others must reach an overloaded node.
    pub(crate) fn waits(&self) -> bool {
        match self {
            Task::Write(_) | Task::Read(..) | Task::Script(..) | Task::SyncTime | Task::Replication(_) => {
                true
            }
            Task::Applied(_) | Task::Inspect(_) | Task::Rescue(_) | Task::Split(_) | Task::Census(..) => {
                false
            }
            Task::View(..)
            | Task::Feed { .. }
            | Task::Transfer(_)
            | Task::Snapshot
            | Task::Change(_)
            | Task::Verify => true,
            Task::Status | Task::Rebuild => false,
            Task::Block { .. } | Task::Listing(..) | Task::Settings(..) => true,
            Task::Unblock { .. }
            | Task::Return(_)
            | Task::Confirm(_)
            | Task::CountReturns
            | Task::LogEnd
            | Task::ShareTopics
            | Task::Withdraw(_)
            | Task::WasAbsent(_) => false,
        }
    }

    pub(crate) fn is_write(&self) -> bool {
        matches!(self, Task::Write(_))
    }
}

impl From<Write> for Task {
    #[inline]
    fn from(write: Write) -> Task {
        Task::Write(Arc::new(write))
    }
}

impl Tasks {
    /// Tasks from a caller that has no earlier ones in flight.
    pub(crate) fn new(requests: Vec<(u64, Task)>, answers: Answers, at: Stamp) -> Tasks {
        Tasks {
            requests,
            answers,
            at,
            in_flight: InFlight::default(),
            tracked: None,
        }
    }

    pub(crate) fn writes(&self) -> u64 {
        self.requests.iter().filter(|(_, task)| task.is_write()).count() as u64
    }

    pub(crate) fn asks_for_status(&self) -> bool {
        self.requests.iter().any(|(_, task)| matches!(task, Task::Status))
    }
}
