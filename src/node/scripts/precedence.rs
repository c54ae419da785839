//! Keeps a write from overtaking the waiters for which elements are reserved.
//!
//! In Redis, a push serves the blocked clients before the next command runs. Here their nodes have to accept first, so
//! a write that would take, delete or return such an element waits in the scheduler until the waiters' commands are in
//! the log. The leader accepts for its own waiters at once; a follower needs the commit of the push and a round trip.
//!
//! Only fairness depends on this. The writes behind wait too, so the wait is short, and a write that has exhausted it
//! proceeds: the waiter then finds nothing, and waits on.

use crate::kv::{ReservationId, Reservations, Target};
use crate::node::context::Context;
use crate::raft::{EntryId, Ticks};

#[derive(Debug, Default)]
pub struct Precedence {
    /// The end of the log when the first write had to wait, and the end of that wait.
    wait: Option<(EntryId, Ticks)>,
    /// When a script last held up the queue. A write's wait counts from then, or from its arrival.
    resumed_at: Ticks,
    /// The reservations up to this index have delayed a write for the whole time, and delay no other.
    passed: u64,
    /// This node's reservations that are in the way, and have no other node's before them.
    own: Vec<ReservationId>,
}

impl Precedence {
    /// Whether the first write has to wait, and nothing has changed since that was found.
    #[inline]
    pub fn holds(&self, cx: &Context) -> bool {
        self.wait
            .is_some_and(|(last, until)| last == cx.raft.log().last() && cx.now.ticks < until)
    }

    /// Whether the first write has to wait for these reservations, which are those at the end of the log.
    pub fn must_wait<'a>(
        &mut self,
        cx: &Context,
        reservations: &Reservations,
        targets: impl IntoIterator<Item = Target<'a>>,
        received_at: Ticks,
    ) -> bool {
        self.clear();
        if reservations.is_empty() {
            return false;
        }
        let mut newest = 0;
        for mut queue in reservations.on(targets) {
            let is_own = |id: &ReservationId| id.waiter.node == cx.raft.id().0;
            let ids = queue.by_ref().inspect(|id| newest = newest.max(id.index));
            self.own.extend(ids.take_while(is_own));
            newest = newest.max(queue.next_back().map_or(0, |last| last.index));
        }
        let until = received_at.max(self.resumed_at).after(cx.precedence_ms());
        if until <= cx.now.ticks {
            self.passed = self.passed.max(newest);
        }
        self.wait = (newest > self.passed).then_some((cx.raft.log().last(), until));
        self.wait.is_some()
    }

    /// The reservations that this node can accept before it has applied them.
    pub fn take_own(&mut self, cx: &Context) -> Vec<ReservationId> {
        let is_current = self.wait.is_some_and(|(last, _)| last.term == cx.raft.term());
        let own = std::mem::take(&mut self.own);
        match is_current && cx.raft.is_leader() && cx.has_applied_in_term() {
            true => own,
            false => Vec::new(),
        }
    }

    /// Call it while a script holds up the queue.
    pub fn postpone(&mut self, now: Ticks) {
        self.resumed_at = now;
    }

    /// Call it when the first write leaves the queue.
    #[inline]
    pub fn clear(&mut self) {
        self.wait = None;
        self.own.clear();
    }
}
