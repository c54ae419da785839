//! Recognizes the periods in which clients cannot renew their leases or confirm their pops.
//!
//! Both follow one rule: the leader ends nothing during an outage, and afterwards gives what is due a grace period,
//! but only once. An outage ends when the entries that were waiting at its start are applied. Continuous load is
//! therefore a series of outages, between which leases still end and pops still return.

use super::backlog::Backlog;
use crate::node::context::Context;
use crate::raft::{Index, Term, Ticks};

/// How long a committed entry may wait to be applied.
const APPLY_MAX_MS: u64 = 250;

/// The time that clients and other nodes get to find a new leader, and the longest grace period.
const GRACE_MAX_MS: u64 = 2000;

/// The current outage, and what remains of the last one.
#[derive(Debug, Default)]
pub struct Outages {
    ongoing: Option<Outage>,
    /// When the last one ended, and in which term.
    ended: Ticks,
    term: Term,
    grace_ms: u64,
}

#[derive(Debug)]
struct Outage {
    since: Ticks,
    /// It ends once this entry is applied.
    until: Index,
}

impl Outages {
    #[inline]
    pub fn advance(&mut self, cx: &Context, backlog: &Backlog) {
        let now = cx.now.ticks;
        if self.ongoing.is_none() {
            self.ongoing = self.detect(cx, backlog);
        }
        let is_over = |outage: &mut Outage| {
            // A new leader may have truncated the log.
            let until = outage.until.min(cx.raft.log().last().index);
            cx.store.applied() >= until.0 && cx.has_applied_in_term() && !is_blocked(cx)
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
        (is_late || self.term != cx.raft.term() || is_blocked(cx)).then(|| Outage {
            since: Ticks(now.0 - waited_ms),
            until: cx.raft.log().last().index,
        })
    }

    /// The grace period after the last outage, or `None` during one.
    pub(super) fn grace_ms(&self) -> Option<u64> {
        self.ongoing.is_none().then_some(self.grace_ms)
    }
}

fn is_blocked(cx: &Context) -> bool {
    cx.raft.is_leader() && cx.raft.is_log_blocked()
}
