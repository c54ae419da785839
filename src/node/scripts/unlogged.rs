//! The leader's replies to scripts that changed nothing, and so take no entry. Other writes that change nothing
//! (`replica::noops`) count as scripts here.
//!
//! Such a script is a read of the state at the end of the leader's log. Its reply waits until that end is committed,
//! and until a quorum has confirmed, after the script arrived, that this node still leads. The confirmation is a
//! ReadIndex round, or the commit of a later entry of the same term. A follower that forms a quorum with the leader has
//! confirmed its own script by sending it (`docs/internals/raft.md`).
//!
//! A script still takes an entry under `ONCE` or `SEQ`, and if its source is not cached yet. So it does if a key is
//! due, because only an entry advances the time by which keys expire, and if its connection has reads in flight,
//! because `read_queue` needs an entry to order them.
//!
//! Without an entry, the log cannot replace a lost reply. The sender resends the script, even after writes of other
//! connections. If a later request of the same connection is about to take effect, the sender runs the script itself
//! first. If the script is then slow or would write, the client gets `TRYAGAIN`.

use std::collections::VecDeque;

use crate::base::limits::VALUE_MAX_BYTES;
use crate::kv::Reply;
use crate::node::context::Context;
use crate::raft::{EntryId, Ticks};

/// Beyond this size of replies, scripts take entries, and are subject to the limits of the log.
const HELD_MAX_BYTES: usize = VALUE_MAX_BYTES;

/// Where a reply goes.
#[derive(Debug)]
pub(crate) enum Caller<C> {
    /// This node, with the number of the attempt.
    Own(u64),
    Peer(C),
}

#[derive(Debug)]
pub(crate) struct Held<C> {
    pub caller: Caller<C>,
    pub reply: Reply,
    /// The last entry that the script saw.
    pub after: EntryId,
    /// The read ticket that confirms it, or 0 if it needs none.
    pub ticket: u64,
    pub deadline: Ticks,
}

#[derive(Debug)]
pub(crate) struct Unlogged<C> {
    /// Both are in the order of arrival. They are separate so that a peer does not wait for this node's rounds.
    own: VecDeque<Held<C>>,
    forwarded: VecDeque<Held<C>>,
    bytes: usize,
}

impl<C> Unlogged<C> {
    pub(crate) fn new() -> Self {
        Unlogged {
            own: VecDeque::new(),
            forwarded: VecDeque::new(),
            bytes: 0,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.own.len() + self.forwarded.len()
    }

    pub(crate) fn deadline(&self) -> Option<Ticks> {
        let firsts = self.own.front().into_iter().chain(self.forwarded.front());
        firsts.map(|first| first.deadline).min()
    }

    pub(crate) fn has_capacity(&self) -> bool {
        self.bytes < HELD_MAX_BYTES
    }

    pub(crate) fn push(&mut self, held: Held<C>) {
        self.bytes += held.reply.memory_bytes();
        match held.caller {
            Caller::Own(_) => self.own.push_back(held),
            Caller::Peer(_) => self.forwarded.push_back(held),
        }
    }

    /// Removes the first reply if this committed entry confirms it.
    #[inline]
    pub(crate) fn pop_before(&mut self, committed: EntryId) -> Option<Held<C>> {
        self.pop_if(|first| first.after.index < committed.index && first.after.term == committed.term)
    }

    /// Removes the first reply if it may be sent, now that the tickets up to `confirmed` are confirmed.
    #[inline]
    pub(crate) fn pop_confirmed(&mut self, cx: &Context, confirmed: u64) -> Option<Held<C>> {
        self.pop_if(|first| {
            let is_committed = first.after.index.0 <= cx.store.applied();
            first.is_of_this_leader(cx) && is_committed && first.ticket <= confirmed
        })
    }

    /// Removes the first reply if it will not be confirmed, or not by `until`.
    #[inline]
    pub(crate) fn pop_failed(&mut self, cx: &Context, until: Ticks) -> Option<Held<C>> {
        self.pop_if(|first| !first.is_of_this_leader(cx) || first.deadline <= until)
    }

    #[inline]
    fn pop_if(&mut self, condition: impl Fn(&Held<C>) -> bool) -> Option<Held<C>> {
        let mut queues = [&mut self.own, &mut self.forwarded].into_iter();
        let first = queues
            .find(|queue| queue.front().is_some_and(&condition))?
            .pop_front()?;
        self.bytes -= first.reply.memory_bytes();
        Some(first)
    }
}

impl<C> Held<C> {
    fn is_of_this_leader(&self, cx: &Context) -> bool {
        cx.raft.is_leader() && cx.raft.term() == self.after.term
    }
}
