//! The execution budget of scripts and transactions, and the time that the requests behind a long one may wait.
//!
//! The bytes are a fifth of what the leader and a quorum have free below 112.5% of their limits, but at least 1/24 of
//! the limit.

use super::Context;
use crate::base::limits::EXECUTION_MIN_BYTES;
use crate::kv::{ExecutionBudget, FeatureLevel};
use crate::raft::{NodeId, Ticks};
use crate::wire::member::Allowance;

/// At its peak, a script's data is in Lua's heap, the write commands, the entry, the state and the feed.
const COPIES: u64 = 5;

/// The share of the memory limit that the budget has even in a full store. Its copies fit in what the default limit
/// leaves of a container.
const MIN_ONE_IN: u64 = 24;

/// A long request is run, replicated and applied, and each may take the time of the budget.
const PHASES: u64 = 3;

/// What the budget depends on, and the stall that a long request causes.
#[derive(Debug, Default)]
pub struct Execution {
    /// According to the latest reports.
    quorum: Allowance,
    /// The start of the time that does not count towards timeouts, and the last time at which the stall lasted.
    stall: Option<(Ticks, Ticks)>,
    is_stalled: bool,
    excused_ms: u64,
}

impl Context {
    /// How long a script may run, if the node and the feature level have execution budgets.
    #[inline]
    pub fn execution_time_ms(&self) -> Option<u64> {
        let limits = self.settings.execution_limits;
        limits
            .filter(|_| self.log_level() >= FeatureLevel::V4)
            .map(|(_, time_ms)| time_ms)
    }

    #[inline]
    pub fn execution_budget(&self) -> Option<ExecutionBudget> {
        let (time_ms, (max_bytes, _)) = (self.execution_time_ms()?, self.settings.execution_limits?);
        let bytes = self
            .execution
            .quorum
            .execution_bytes
            .min(self.own_allowance().execution_bytes);
        Some(ExecutionBudget::new(
            bytes.max(EXECUTION_MIN_BYTES as u64).min(max_bytes),
            time_ms,
        ))
    }

    /// What one entry may store, so that this node and a quorum can apply it.
    #[inline]
    pub fn allocation_bytes(&self) -> Option<u64> {
        let bytes = self
            .execution
            .quorum
            .allocation_bytes
            .min(self.own_allowance().allocation_bytes);
        (bytes < u64::MAX).then_some(bytes)
    }

    /// The resident memory at which a script that starts now is stopped. It may take what this node and a quorum have
    /// free, and a little more, which the smallest budget needs in a full store.
    pub fn script_cutoff(&self) -> Option<u64> {
        let half_of_free = self.allocation_bytes()?;
        let margin = half_of_free.min(self.memory.limit_bytes()? / MIN_ONE_IN);
        Some((self.memory.used_bytes()? + margin).saturating_add(half_of_free.saturating_mul(2)))
    }

    #[inline]
    pub fn own_allowance(&self) -> Allowance {
        let limits = self.memory.limit_bytes().zip(self.memory.allocation_bytes());
        limits.map_or_else(Allowance::default, |(limit, half_of_free)| Allowance {
            allocation_bytes: half_of_free,
            execution_bytes: (half_of_free / COPIES * 2).max(limit / MIN_ONE_IN),
        })
    }

    /// Call it when the members' reports may have changed.
    pub fn review_quorum_memory(&mut self) {
        self.execution.quorum = Allowance {
            allocation_bytes: self.quorum_bytes(|allowance| allowance.allocation_bytes),
            execution_bytes: self.quorum_bytes(|allowance| allowance.execution_bytes),
        };
    }

    /// On a leader, the most that the active members of a quorum all report, or the least of any without one.
    fn quorum_bytes(&self, figure: fn(Allowance) -> u64) -> u64 {
        let (raft, own) = (&self.raft, self.raft.id());
        let reported = |id: NodeId| {
            self.peers
                .report(id)
                .map_or(u64::MAX, |report| figure(report.allowance))
        };
        let all = || {
            raft.membership()
                .others(own)
                .filter(|_| raft.is_leader())
                .map(reported)
        };
        let has_quorum =
            |bytes: &u64| raft.has_quorum(|id| id == own || raft.is_active(id) && reported(id) >= *bytes);
        all()
            .chain([u64::MAX])
            .filter(has_quorum)
            .max()
            .or_else(|| all().min())
            .unwrap_or(u64::MAX)
    }

    /// The running time that a request timeout leaves to a script. One that takes longer causes a stall.
    pub fn timely_ms(&self) -> u64 {
        self.options.request_timeout_ms / 4
    }

    /// How long a command waits for the waiters of its keys to take the elements that are reserved for them.
    pub fn precedence_ms(&self) -> u64 {
        self.raft.election_timeout_ms() / 2
    }

    /// The most that a stall adds to a request's timeout.
    #[inline]
    pub fn stall_max_ms(&self) -> u64 {
        let time_ms = self.execution_time_ms().filter(|ms| *ms > self.timely_ms());
        time_ms.map_or(0, |ms| ms.saturating_mul(PHASES))
    }

    /// Records whether a long request holds up the log. Call it before timers run.
    #[inline]
    pub fn set_stalled(&mut self, is_stalled: bool) {
        if !is_stalled && self.execution.stall.is_none() {
            return;
        }
        let (now, timely_ms, max_ms) = (self.now.ticks, self.timely_ms(), self.stall_max_ms());
        let execution = &mut self.execution;
        execution.is_stalled = is_stalled && max_ms > 0;
        let (since, last) = execution
            .stall
            .get_or_insert((Ticks(now.0.saturating_sub(timely_ms)), now));
        if is_stalled {
            *last = now;
            execution.excused_ms = now.since(*since).min(max_ms);
        } else if now.since(*last) >= self.options.request_timeout_ms {
            // Every request that has waited for the stall has had a whole timeout since.
            (execution.stall, execution.excused_ms) = (None, 0);
        }
    }

    #[inline]
    pub fn is_stalled(&self) -> bool {
        self.execution.is_stalled
    }

    /// Whether a stall lasts, or has ended less than a request timeout ago.
    pub fn was_stalled(&self) -> bool {
        self.execution.stall.is_some()
    }

    /// The latest deadline that has passed, not counting the time of a stall.
    #[inline]
    pub fn overdue(&self) -> Ticks {
        Ticks(self.now.ticks.0.saturating_sub(self.execution.excused_ms))
    }

    /// When [`Context::overdue`] may reach this deadline.
    #[inline]
    pub fn postponed(&self, deadline: Ticks) -> Ticks {
        self.execution.stall.map_or(deadline, |(_, last)| {
            deadline
                .after(self.execution.excused_ms)
                .min(last.after(self.options.request_timeout_ms))
        })
    }
}
