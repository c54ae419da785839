//! Moves leadership to the voter with the highest `node.priority`, once that voter has proved steady.
//!
//! Every member remembers which leaders did not last, because any member may be the next to decide.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::health::defect;
use crate::node::context::Context;
use crate::raft::{Index, NodeId, Term, Ticks};
use crate::transport::Report;

/// How long a voter must be fit before it takes over. It exceeds the time that a node needs to stop.
const STEADY_MS: u64 = 10_000;

/// The factor by which each short tenure extends that time.
const BACKOFF: u64 = 4;

/// A tenure this long is not short. It is also the longest backoff, and the time for which a transfer is respected.
const SETTLED_MS: u64 = 600_000;

/// Decides when a leader yields to a voter of higher priority.
#[derive(Debug, Default)]
pub(crate) struct Priorities {
    /// Set by the host when the node begins to stop.
    is_stopping: Arc<AtomicBool>,
    tenure: Option<Tenure>,
    /// The term of the last campaign after a transfer that was counted as a tenure.
    invited_term: Term,
    /// For each member, its consecutive short tenures.
    short_tenures: BTreeMap<NodeId, u32>,
    /// Only on the leader.
    candidates: Option<Candidates>,
}

/// When a member was first and last seen to lead. A transfer to it begins a tenure, even if it fails.
#[derive(Clone, Copy, Debug)]
struct Tenure {
    leader: NodeId,
    first: Ticks,
    last: Ticks,
}

/// What a leader has observed in its term about the voters of higher priority.
#[derive(Debug)]
struct Candidates {
    term: Term,
    fit_since: BTreeMap<NodeId, Ticks>,
    /// The voters that have been available since a transfer made this node the leader. An operator may have chosen it.
    passed_over: BTreeSet<NodeId>,
    passed_over_until: Ticks,
    /// The commit index at the last two samples, which are an election timeout apart.
    older_commit: Index,
    newer_commit: Index,
    sample_at: Ticks,
}

impl Priorities {
    pub(crate) fn set_stop_flag(&mut self, is_stopping: Arc<AtomicBool>) {
        self.is_stopping = is_stopping;
    }

    /// The priority that this node reports. One that is stopping must not attract leadership.
    pub(in crate::node) fn own(&self, cx: &Context) -> u32 {
        if self.is_stopping() {
            0
        } else {
            cx.options.priority
        }
    }

    pub(in crate::node) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    /// Returns the voter that should lead now. Call it after the health checks, whose transfers take precedence. A
    /// leader that `is_busy` only observes.
    pub(in crate::node) fn review(&mut self, cx: &Context, is_busy: bool) -> Option<NodeId> {
        if cx.raft.is_transferring() {
            return None;
        }
        if let Some((term, target)) = cx.raft.invited().filter(|(term, _)| *term > self.invited_term) {
            self.invited_term = term;
            self.observe(cx, target);
        }
        if let Some(leader) = cx.raft.leader() {
            self.observe(cx, leader);
        }
        if !cx.raft.is_leader() {
            self.candidates = None;
            return None;
        }
        self.candidates
            .take_if(|candidates| candidates.term != cx.raft.term());
        self.candidates
            .get_or_insert_with(|| Candidates::new(cx))
            .update(cx);
        if is_busy || self.is_stopping() || cx.raft.is_changing() {
            return None;
        }
        self.due_successor(cx)
    }

    pub(in crate::node) fn yield_to(&mut self, cx: &mut Context, successor: NodeId) {
        if cx.raft.transfer(Some(successor)).is_ok() {
            tracing::info!(%successor, "a voter has a higher priority; transferring leadership");
            self.observe(cx, successor);
            if let Some(candidates) = &mut self.candidates {
                candidates.fit_since.remove(&successor);
            }
        }
    }

    fn observe(&mut self, cx: &Context, leader: NodeId) {
        let now = cx.now.ticks;
        if let Some(ended) = self.tenure.take_if(|tenure| tenure.leader != leader) {
            let count = self.short_tenures.entry(ended.leader).or_default();
            let is_short = ended.last.since(ended.first) < SETTLED_MS;
            *count = if is_short { count.saturating_add(1) } else { 0 };
            self.short_tenures
                .retain(|id, _| cx.raft.membership().contains(*id));
        }
        let first = self.tenure.map_or(now, |tenure| tenure.first);
        self.tenure = Some(Tenure {
            leader,
            first,
            last: now,
        });
    }

    /// Waits for the best candidate that is due soon, so that leadership does not climb one priority at a time.
    fn due_successor(&self, cx: &Context) -> Option<NodeId> {
        let (candidates, now) = (self.candidates.as_ref()?, cx.now.ticks);
        let due_times = candidates.fit_since.iter().map(|(id, since)| {
            let short_tenures = self.short_tenures.get(id).copied().unwrap_or(0);
            let due = since.after(
                STEADY_MS
                    .saturating_mul(BACKOFF.saturating_pow(short_tenures))
                    .min(SETTLED_MS),
            );
            match candidates.passed_over.contains(id) {
                true => (*id, due.max(candidates.passed_over_until)),
                false => (*id, due),
            }
        });
        let (id, due) = due_times
            .filter(|(_, due)| *due <= now.after(STEADY_MS))
            .max_by_key(|(id, due)| (cx.peers.report(*id).map(|report| report.priority), *due <= now))?;
        (due <= now && cx.raft.has_replicated(id, candidates.newer_commit)).then_some(id)
    }
}

impl Candidates {
    fn new(cx: &Context) -> Candidates {
        let voters = cx.raft.membership().voters.iter().copied();
        Candidates {
            term: cx.raft.term(),
            fit_since: BTreeMap::new(),
            passed_over: voters
                .filter(|id| cx.raft.was_elected_by_transfer() && is_preferable(cx, *id))
                .collect(),
            passed_over_until: cx.now.ticks.after(SETTLED_MS),
            older_commit: Index(0),
            newer_commit: Index(0),
            sample_at: Ticks(0),
        }
    }

    fn update(&mut self, cx: &Context) {
        let now = cx.now.ticks;
        if now >= self.sample_at {
            self.older_commit = std::mem::replace(&mut self.newer_commit, cx.raft.commit_index());
            self.sample_at = now.after(cx.raft.election_timeout_ms());
        }
        // Load can leave all members behind, and must not undo an operator's choice.
        let without_lag = |report: &Report| Report {
            apply_stalled: false,
            ..*report
        };
        self.passed_over.retain(|id| {
            cx.peers
                .report(*id)
                .is_some_and(|report| outranks(cx, &without_lag(report)))
        });
        let voters = cx.raft.membership().voters.iter().copied();
        // Under load a follower always lags a little, so it is compared with an earlier commit index.
        let fit = voters.filter(|id| {
            is_preferable(cx, *id) && cx.raft.is_active(*id) && cx.raft.has_replicated(*id, self.older_commit)
        });
        self.fit_since = fit
            .map(|id| (id, self.fit_since.get(&id).copied().unwrap_or(now)))
            .collect();
    }
}

fn is_preferable(cx: &Context, id: NodeId) -> bool {
    cx.peers.report(id).is_some_and(|report| outranks(cx, report))
}

/// Whether a member reports a higher priority than this node has, and no reason why it should not lead.
fn outranks(cx: &Context, report: &Report) -> bool {
    report.priority > cx.options.priority && defect(report).is_none() && !report.memory_full
}
