//! How far a request in the pipeline has come: it waits for the node, has work left for the front of the pipeline, or
//! is ready to be written.

use bytes::Bytes;

use super::local::Resumed;
use super::receivers::Receivers;
use super::transaction::{Part, QueuedCommands};
use crate::client::acl::auth::Access;
use crate::client::commands::{Local, ViewRead, err};
use crate::client::protocol::reply::Response;
use crate::kv::{DbIndex, Describe, Read, Reply};
use crate::node::{Feed, HeldView};

/// A request in the pipeline. Views are read, and feeds start, when the request reaches the front.
pub(crate) enum State {
    Waiting(Continuation),
    Ready(Response),
    Deferred(Box<Deferred>),
    Slice(Box<Slice>),
    Feed(Feed, Box<Access>),
    View(HeldView, Box<ViewRead>),
    LargeRead(HeldView, Box<Read>),
}

/// The reply to GETRANGE, with the value that it keeps alive, which is what counts as pinned.
pub(crate) struct Slice {
    pub(crate) part: Bytes,
    pub(crate) value: Bytes,
}

/// An EXEC in flight.
pub(crate) struct Execution {
    /// The replies to merge with those of the transaction's steps.
    pub(crate) parts: Vec<(usize, Part)>,
    pub(crate) commands: QueuedCommands,
}

/// What to do with the node's outcome. Large variants are boxed, because many of these are queued and moved.
pub(crate) enum Continuation {
    Write,
    /// A write that returns values, such as GETSET.
    Exchange,
    /// A script that may not write. The node may serve it as a read or as a write, so it counts as both.
    ReadOnlyScript,
    Exec(Box<Execution>),
    /// Remember the revisions of these keys.
    Watch(DbIndex, Vec<Bytes>),
    Read,
    /// Reply with the substring between these offsets.
    Slice(i64, i64),
    Describe(Box<Describe>),
    /// Start a feed under the permissions that were checked for the request.
    Feed(Box<Access>),
    /// Reply with this number of receivers.
    Publish(usize),
    /// Complete the count after the commit, because one chunk of work was not enough or it includes other members.
    PublishUncounted(Box<Receivers>),
    /// Not submitted to the node.
    Deferred(Box<Deferred>),
    Block,
    View(Box<ViewRead>),
    Local(Box<Local>),
}

impl Continuation {
    pub(crate) fn is_write(&self) -> bool {
        matches!(
            self,
            Self::Write
                | Self::Block
                | Self::Publish(_)
                | Self::PublishUncounted(_)
                | Self::Exchange
                | Self::ReadOnlyScript
                | Self::Exec(_)
        )
    }

    pub(crate) fn is_exchange(&self) -> bool {
        matches!(self, Self::Exchange | Self::ReadOnlyScript | Self::Exec(_))
    }

    pub(crate) fn is_read(&self) -> bool {
        !self.is_write() || matches!(self, Self::ReadOnlyScript)
    }
}

/// Work for the front of the pipeline, because it may take long, or take further requests to the node.
pub(crate) enum Deferred {
    Local(Resumed),
    /// A committed PUBLISH whose receivers have yet to be counted.
    Publish(Receivers),
    /// The replies of a committed transaction whose commands such as INFO have yet to run, or whose receivers
    /// have yet to be counted.
    Exec(Vec<Reply>, Vec<(usize, Part)>),
}

impl Deferred {
    pub(crate) fn memory_bytes(&self) -> usize {
        match self {
            Deferred::Exec(replies, _) => replies.iter().map(Reply::memory_bytes).sum(),
            Deferred::Local(_) | Deferred::Publish(_) => 0,
        }
    }
}

pub(crate) fn wrong_outcome() -> Response {
    err("internal error: the node returned the wrong kind of reply").into()
}
