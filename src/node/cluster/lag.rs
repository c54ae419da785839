//! Decides whether this node is behind. Such a node is not ready, is not chosen to lead, and gives up leadership
//! unless the other members are behind too.

use super::backlog::Backlog;
use crate::node::context::Context;
use crate::node::feeds::Freshness;
use crate::raft::{Index, Term, Ticks};

/// A leader may be this many times slower than another member.
const OVERDUE_FACTOR: u64 = 4;

/// Leading may be what makes a node slow. For this long after it has yielded, it tolerates `REPEATED_LAG_MS`.
const SETTLED_MS: u64 = 600_000;
const REPEATED_LAG_MS: u64 = 60_000;

/// The longest wait on a ready node. The rest of the request timeout is for the request itself.
fn lag_limit_ms(cx: &Context) -> u64 {
    cx.options.request_timeout_ms.max(cx.raft.election_timeout_ms()) / 2
}

/// How far this node is behind, compared with the limit and with the other members.
#[derive(Debug)]
pub(crate) struct Lag {
    pub backlog: Backlog,
    /// The last time at which this node was not behind, or all other voters were too, and its lag then.
    shared_at: Ticks,
    shared_ms: u64,
    /// When this node last tried to yield leadership because of its lag.
    yielded: Option<(Term, Ticks)>,
}

impl Lag {
    pub(crate) fn new(cx: &Context) -> Lag {
        Lag {
            backlog: Backlog::default(),
            shared_at: cx.now.ticks,
            shared_ms: 0,
            yielded: None,
        }
    }

    /// Whether the oldest entry that is not applied has waited too long, or the node has not caught up since it
    /// started. The probe finds the committed entries that have not reached this node's log.
    pub(crate) fn is_behind(&self, cx: &Context, probe: &Freshness) -> bool {
        let is_replaying = probe.is_first() && cx.store.applied() < cx.raft.log().last().index.0;
        is_replaying || self.age_ms(cx, probe) >= lag_limit_ms(cx)
    }

    fn age_ms(&self, cx: &Context, probe: &Freshness) -> u64 {
        self.backlog.age_ms(cx).max(probe.unapplied_ms(cx.now.ticks))
    }

    /// Why requests wait too long on this node, which knows a leader. `sent_at` is when it sent the leader its oldest
    /// pending write, which may not be an entry yet.
    pub(crate) fn problem(&self, cx: &Context, probe: &Freshness, sent_at: Option<Ticks>) -> Option<String> {
        if self.is_behind(cx, probe) {
            return Some(describe(cx, self.age_ms(cx, probe) / 1000));
        }
        if !probe.is_timely(cx.now.ticks, lag_limit_ms(cx)) {
            let text = "this node has not confirmed with a quorum that it has caught up: if this lasts, check its \
                 connection to the leader in both directions";
            return Some(text.into());
        }
        if sent_at.is_some_and(|at| cx.now.ticks.since(at) >= lag_limit_ms(cx)) {
            let text =
                "writes wait for the leader to log them: check the bandwidth to it, and its slow scripts";
            return Some(text.into());
        }
        let leader = cx.raft.leader()?;
        (cx.peers.report(leader)?.apply_stalled)
            .then(|| format!("writes wait for the leader, which is behind: see STATUS on node {leader}"))
    }

    /// Whether this node leads and should yield, because requests time out on it while another voter is far faster.
    /// Call it regularly in every role.
    pub(crate) fn is_overdue(&mut self, cx: &Context, probe: &Freshness) -> bool {
        let (now, lag_ms) = (cx.now.ticks, self.backlog.committed_age_ms(cx));
        let mut voters = cx
            .member_reports()
            .filter(|(id, _)| cx.raft.membership().is_voter(*id));
        if !self.is_behind(cx, probe) || voters.all(|(_, received)| received.report.apply_stalled) {
            (self.shared_at, self.shared_ms) = (now, lag_ms);
        }
        let min_ms = match self.yielded {
            Some((term, at)) if term != cx.raft.term() && now.since(at) < SETTLED_MS => REPEATED_LAG_MS,
            _ => 0,
        };
        let is_overdue = cx.raft.is_leader()
            && lag_ms >= min_ms.max(2 * lag_limit_ms(cx))
            && now.since(self.shared_at) > (OVERDUE_FACTOR - 1) * self.shared_ms;
        if is_overdue {
            self.yielded = Some((cx.raft.term(), now));
        }
        is_overdue
    }
}

/// Says what the next entry has been waiting for.
fn describe(cx: &Context, seconds: u64) -> String {
    let (next, commit) = (Index(cx.store.applied()).next(), cx.raft.commit_index());
    if next <= commit {
        format!(
            "applying log entry {next} of {commit}, which has waited for {seconds} s: after a start, wait; if all \
             nodes report this, split or space out slow commands; otherwise check this machine's CPU and memory"
        )
    } else if next <= cx.raft.log().last().index {
        format!(
            "log entry {next} has waited {seconds} s for a majority to store it: check the members' disks and the \
             bandwidth between them, and split very large values"
        )
    } else {
        format!(
            "this node has waited {seconds} s to receive committed entries or a snapshot: if this lasts, check its \
             disk and the bandwidth from the leader"
        )
    }
}
