//! Keeps a write from overtaking the waiters for which elements are reserved. Only feature level 5 reserves any.
//!
//! In Redis, a push serves the blocked clients before the next command runs. Here their nodes have to accept first, so
//! a write that would take, delete or return such an element waits in the sequencer until the waiters' commands are in
//! the log. The leader accepts for its own waiters at once; a follower needs the commit of the push and a round trip.
//!
//! A script that is not pipelined waits only for committed reservations. Its client cannot know of a later push, and
//! workers that poll with a script would otherwise wait for every push, and run the script twice.
//!
//! Only fairness depends on this. The writes behind wait too, so the wait is short, and a write that has exhausted it
//! proceeds: the waiter then finds nothing, and waits on. For a request timeout, no other write waits for that node.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::hold::Candidate;
use crate::kv::{OfferId, Reservations, Store, Target};
use crate::node::context::Context;
use crate::node::requests::WriteKind;
use crate::raft::{EntryId, Ticks};
use crate::wire::member::WriteDelay;

/// The reservations in the state at the end of the log.
pub struct Reserved {
    reservations: Reservations,
    /// The node checks a waiter's permissions in its applied state, so it accepts early only if they are the same.
    has_applied_users: bool,
}

impl Reserved {
    #[inline]
    pub fn of(store: &Store, cx: &Context) -> Reserved {
        Reserved {
            reservations: store.waiters().reservations().clone(),
            has_applied_users: Arc::ptr_eq(store.users(), cx.store.users()),
        }
    }
}

#[derive(Debug, Default)]
pub struct Precedence {
    /// The end of the log when the first write had to wait.
    wait: Option<EntryId>,
    /// The nodes that have delayed a write for its whole wait, and until when they delay no other.
    late: BTreeMap<u64, Ticks>,
    /// This node's reservations that are in the way, and have no other node's before them.
    own: Vec<OfferId>,
}

impl Precedence {
    /// Whether the first write has to wait, and nothing has changed since that was found.
    #[inline]
    pub fn holds(&self, cx: &Context) -> bool {
        self.wait.is_some_and(|last| last == cx.raft.log().last())
    }

    /// Fails if the first write has to wait.
    pub fn check<'a, C>(
        &mut self,
        cx: &Context,
        reserved: &Reserved,
        targets: impl IntoIterator<Item = Target<'a>>,
        first: &Candidate<C>,
    ) -> Result<(), WriteDelay> {
        let has_waited = self.wait.is_some();
        self.clear();
        if reserved.reservations.is_empty() {
            return Ok(());
        }
        let (now, mut others) = (cx.now.ticks, Vec::new());
        self.late.retain(|_, until| now < *until);
        for queue in reserved.reservations.on(targets) {
            let is_known = |id: &OfferId| {
                first.proposal.kind != WriteKind::LoneScript || id.index <= cx.raft.commit_index().0
            };
            let mut queue = queue.take_while(is_known).peekable();
            let own = std::iter::from_fn(|| queue.next_if(|id| id.waiter.node == cx.raft.id().0));
            self.own.extend(own);
            let other = queue.next().map(|id| id.waiter.node);
            others.extend(other.filter(|node| !self.late.contains_key(node)));
        }
        let is_in_the_way = !(self.own.is_empty() && others.is_empty());
        let result = first.wait_if(cx, WriteDelay::ReservedElement, is_in_the_way);
        if result.is_err() {
            self.wait = Some(cx.raft.log().last());
        } else if has_waited {
            self.late
                .extend(others.into_iter().map(|node| (node, cx.request_deadline())));
        }
        if !reserved.has_applied_users {
            self.own.clear();
        }
        result
    }

    /// The reservations that this node can accept before it has applied them.
    pub fn take_own(&mut self, cx: &Context) -> Vec<OfferId> {
        let is_current = self.wait.is_some_and(|last| last.term == cx.raft.term());
        let own = std::mem::take(&mut self.own);
        match is_current && cx.raft.is_leader() && cx.has_applied_in_term() {
            true => own,
            false => Vec::new(),
        }
    }

    /// Call it when the first write leaves the queue.
    #[inline]
    pub fn clear(&mut self) {
        self.wait = None;
        self.own.clear();
    }
}
