//! Recognizes the periods in which clients cannot renew their leases or confirm their pops.
//!
//! Both follow one rule: the leader ends neither during an outage, and afterwards gives what is due a grace period,
//! but only once. An outage ends when the entries that were waiting at its start are applied. Continuous load is
//! therefore a series of outages, between which leases still end and pops still return.
//!
//! The leader's log does not show two other places where a renewal can wait. One is the leader's own queues, for which
//! only the age of the oldest write counts, not what it waits for. The other is a follower that is still sending a
//! large write, and reports that.

use super::backlog::Backlog;
use crate::node::context::Context;
use crate::raft::{Index, NodeId, Term, Ticks};

/// How long a committed entry may wait to be applied.
pub(super) const APPLY_MAX_MS: u64 = 250;

/// The time that clients and other nodes get to find a new leader, and the longest grace period.
const GRACE_MAX_MS: u64 = 2000;

/// The current outage, and what remains of the last one.
#[derive(Debug, Default)]
pub(crate) struct Outages {
    ongoing: Option<Outage>,
    /// When the last one ended, and in which term.
    ended: Ticks,
    term: Term,
    grace_ms: u64,
    /// One of the writes that followers report as delayed.
    delayed_write: Option<(NodeId, u64)>,
    /// When the oldest write that this leader holds back has arrived.
    held_since: Option<Ticks>,
}

#[derive(Debug)]
struct Outage {
    since: Ticks,
    /// It ends once this entry is applied.
    until: Index,
    /// And once this member no longer reports this write as delayed.
    write: Option<(NodeId, u64)>,
    /// And once the leader holds back no write that had arrived by this time.
    detected_at: Ticks,
}

impl Outages {
    /// Call it when the members' reports have changed.
    pub(crate) fn review(&mut self, cx: &Context) {
        self.delayed_write = delayed_writes(cx).next();
    }

    /// Whether a follower is still sending a large write.
    pub(crate) fn has_delayed_write(&self) -> bool {
        self.delayed_write.is_some()
    }

    /// `held_since` is the arrival of the oldest write that this leader has not appended yet.
    #[inline]
    pub(crate) fn advance(&mut self, cx: &Context, backlog: &Backlog, held_since: Option<Ticks>) {
        self.held_since = held_since;
        let now = cx.now.ticks;
        if self.ongoing.is_none() {
            self.ongoing = self.detect(cx, backlog);
        }
        let is_over = |outage: &mut Outage| {
            // A new leader may have truncated the log.
            let until = outage.until.min(cx.raft.log().last().index);
            let is_delayed = delayed_writes(cx).any(|write| Some(write) == outage.write)
                || self.held_since.is_some_and(|since| since <= outage.detected_at);
            cx.store.applied() >= until.0 && cx.has_applied_in_term() && !is_blocked(cx) && !is_delayed
        };
        if let Some(outage) = self.ongoing.take_if(is_over) {
            self.grace_ms = match self.term == cx.raft.term() {
                true => now.since(outage.since).min(GRACE_MAX_MS),
                false => GRACE_MAX_MS,
            };
            (self.ended, self.term) = (now, cx.raft.term());
        }
    }

    #[inline]
    fn detect(&self, cx: &Context, backlog: &Backlog) -> Option<Outage> {
        let now = cx.now.ticks;
        let waited_ms = backlog.age_ms(cx).min(now.since(self.ended));
        // The election timeout is configured to far exceed the usual time of a commit.
        let is_late = waited_ms >= APPLY_MAX_MS
            && (backlog.committed_age_ms(cx) >= APPLY_MAX_MS
                || waited_ms >= cx.raft.election_timeout_ms() / 2);
        // A stall delays every write. Waiting for one of them would prolong the outage through the next script.
        let write = self
            .delayed_write
            .filter(|_| !cx.is_stalled() && now.since(self.ended) >= APPLY_MAX_MS);
        let held_ms = self
            .held_since
            .map_or(0, |since| now.since(since.max(self.ended)));
        (is_late
            || held_ms >= APPLY_MAX_MS
            || self.may_hold_renewal(cx) && self.has_deferred_leases(cx)
            || write.is_some()
            || self.term != cx.raft.term()
            || is_blocked(cx))
        .then(|| Outage {
            since: Ticks(now.0 - waited_ms.max(held_ms)),
            detected_at: now,
            until: cx.raft.log().last().index,
            write,
        })
    }

    /// Whether a lease has fallen due since the oldest held write arrived, so that its renewal may be among them.
    #[inline]
    pub(super) fn may_hold_renewal(&self, cx: &Context) -> bool {
        self.held_since.is_some_and(|since| {
            let since_ms = cx.time_ms().saturating_sub(cx.now.ticks.since(since));
            cx.store.has_lease_due(since_ms + 1..=cx.time_ms())
        })
    }

    /// Whether [`Outages::may_hold_renewal`] has kept leases from ending for too long. The end of an outage ends them.
    fn has_deferred_leases(&self, cx: &Context) -> bool {
        cx.now.ticks.since(self.ended) >= APPLY_MAX_MS
            && cx
                .store
                .has_lease_due(0..=cx.time_ms().saturating_sub(APPLY_MAX_MS))
    }

    /// The grace period after the last outage, or `None` during one.
    pub(super) fn grace_ms(&self) -> Option<u64> {
        self.ongoing.is_none().then_some(self.grace_ms)
    }
}

fn is_blocked(cx: &Context) -> bool {
    cx.is_stalled() || cx.raft.is_leader() && (cx.raft.is_log_blocked() || cx.awaits_clocks())
}

/// What a node reports about its oldest pending write, which it sent to the leader at this time.
pub(crate) fn delayed_write(cx: &Context, sent_at: Option<Ticks>) -> u64 {
    let is_delayed = |at: &Ticks| cx.now.ticks.since(*at) >= cx.raft.election_timeout_ms() / 2;
    sent_at.filter(is_delayed).map_or(0, |at| at.0 + 1)
}

fn delayed_writes(cx: &Context) -> impl Iterator<Item = (NodeId, u64)> {
    let writes = cx
        .member_reports()
        .map(|(id, received)| (id, received.report.delayed_write));
    writes.filter(|(_, write)| *write != 0 && cx.raft.is_leader())
}
