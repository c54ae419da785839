//! Delivers each write exactly once and in order, across leader changes and lost connections.
//!
//! A node sends its clients' writes in a *stream*, which is bound to one leader and one term. The leader may be the
//! node itself. It appends a stream's writes in order and without gaps, and tags each forwarded entry with its sender.
//! The sender takes the reply from the leader's response or from applying the entry, whichever comes first.
//!
//! A stream ends at a known place in the log: at the first entry of a later term, or where the leader closed it on
//! request. Once the sender has applied the log that far, a write that it has not seen can never be committed, so it
//! sends the write again in a new stream.
//!
//! | Event | The stream ends |
//! | --- | --- |
//! | The leader changes | At the first entry of a later term |
//! | The connection is lost | At the index that the leader reports when the sender asks it to close the stream |
//! | The leader returns all remaining writes, as in a leadership transfer or after an `expiry` | At once |
//!
//! The sender requests a read index, so it usually learns before the next heartbeat that the end is committed. Two
//! kinds of write are not sent again:
//!
//! - A write that an installed snapshot may contain gets `UNKNOWNRESULT`.
//! - A write whose rejection was lost gets `TRYAGAIN` if a later write has taken effect.
//!
//! A node numbers its clients' writes by arrival, and they take effect in the order of these *positions* or not at
//! all. The sender and the position in an entry do not affect the state. A leader remembers 4,096 senders.
//!
//! Two kinds of write change data only on their own node, while it leads, because their clients resend them to the
//! next leader: those of a proxy's link, and those that are *pinned* in Sentinel or Cluster mode.

mod expiry;
mod inbound;
mod message;
mod outbound;
mod own;
mod parked;
mod returns;

pub(crate) use inbound::InboundStreams;
pub(crate) use message::{Header, StreamRequest, StreamResponse, WriteKind};
pub(crate) use own::OwnWrites;
pub(crate) use parked::ParkedWrites;

use std::sync::Arc;

use crate::kv::{OriginTag, Write};
use crate::node::api::Stamp;
use crate::node::context::Context;
use crate::raft::{Term, Ticks};

/// A write that has reached the leader.
#[derive(Debug)]
pub(crate) struct Proposal<C> {
    pub write: Arc<Write>,
    /// When it began to wait. The deadline does not show that if a large write has extended it.
    pub received_at: Ticks,
    /// The same for the write stages.
    pub since: Stamp,
    pub deadline: Ticks,
    pub kind: WriteKind,
    /// What the leader has evicted for it. That counts as free for this write, although no sample shows it yet.
    pub evicted_bytes: u64,
    pub proposer: Proposer<C>,
}

impl<C> Proposal<C> {
    pub(crate) fn new(
        cx: &Context,
        write: impl Into<Arc<Write>>,
        deadline: Ticks,
        proposer: Proposer<C>,
    ) -> Self {
        Proposal {
            write: write.into(),
            received_at: cx.arrival(deadline),
            since: cx.now.at,
            deadline,
            kind: WriteKind::Logged,
            evicted_bytes: 0,
            proposer,
        }
    }

    pub(crate) fn of_kind(self, kind: WriteKind) -> Self {
        Proposal { kind, ..self }
    }
}

impl<C> AsRef<Write> for Proposal<C> {
    fn as_ref(&self) -> &Write {
        &self.write
    }
}

/// The source of a proposal.
#[derive(Debug)]
pub(crate) enum Proposer<C> {
    /// This node's own stream, and the number of the attempt.
    Own(u64),
    /// A peer's stream of this term.
    Peer(C, Term, Header),
}

impl<C> Proposer<C> {
    /// The tag for the entry. A leader needs none for its own writes, because it knows their indexes.
    pub(crate) fn tag(&self) -> Option<OriginTag> {
        match self {
            Proposer::Peer(_, _, header) => Some(OriginTag {
                sender: header.stream.sender,
                position: header.position,
            }),
            Proposer::Own(_) => None,
        }
    }
}
