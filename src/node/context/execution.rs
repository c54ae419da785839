//! The execution budget of scripts and transactions, and the time that the requests behind a long one may wait.
//!
//! The bytes follow the memory that the leader and a quorum have available: see `memory::policy`.

use super::Context;
use crate::base::limits::EXECUTION_MIN_BYTES;
use crate::kv::{ExecutionBudget, FeatureLevel};
use crate::raft::Ticks;

/// A long request is run, replicated and applied, and each may take the time of the budget.
const PHASES: u64 = 3;

/// The stall that a long request causes.
#[derive(Debug, Default)]
pub struct Execution {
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
        let own_bytes = self.memory.execution_bytes().unwrap_or(u64::MAX);
        let bytes = own_bytes.min(self.quorum_memory.execution_bytes);
        Some(ExecutionBudget::new(
            bytes.max(EXECUTION_MIN_BYTES as u64).min(max_bytes),
            time_ms,
        ))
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
