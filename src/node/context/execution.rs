//! The execution budget of scripts and transactions, and the longest stall that one may cause.
//!
//! The bytes follow the memory that the leader and a quorum have available: see `memory::policy`.

use super::Context;
use crate::base::limits::EXECUTION_MIN_BYTES;
use crate::kv::ExecutionBudget;

/// A long request is run, replicated and applied, and each may take the time of the budget.
const PHASES: u64 = 3;

impl Context {
    /// How long a script may run, if the node has execution budgets.
    #[inline]
    pub(crate) fn execution_time_ms(&self) -> Option<u64> {
        self.options.execution_limits.map(|(_, time_ms)| time_ms)
    }

    #[inline]
    pub(crate) fn execution_budget(&self) -> Option<ExecutionBudget> {
        self.budget_within(self.memory.execution_bytes())
    }

    /// The execution budget in the entry of a transaction.
    #[inline]
    pub(crate) fn transaction_budget(&self) -> Option<ExecutionBudget> {
        self.budget_within(self.memory.transaction_bytes())
    }

    #[inline]
    fn budget_within(&self, own_bytes: Option<u64>) -> Option<ExecutionBudget> {
        let (time_ms, (max_bytes, _)) = (self.execution_time_ms()?, self.options.execution_limits?);
        let own_bytes = own_bytes.unwrap_or(u64::MAX);
        let bytes = own_bytes.min(self.quorum_memory.execution_bytes);
        Some(ExecutionBudget::new(
            bytes.max(EXECUTION_MIN_BYTES as u64).min(max_bytes),
            time_ms,
        ))
    }

    /// The running time that a request timeout leaves to a script. One that takes longer causes a stall.
    pub(crate) fn timely_ms(&self) -> u64 {
        self.options.request_timeout_ms / 4
    }

    /// The most that a stall adds to a request's timeout.
    #[inline]
    pub(crate) fn stall_max_ms(&self) -> u64 {
        let time_ms = self.execution_time_ms().filter(|ms| *ms > self.timely_ms());
        time_ms.map_or(0, |ms| ms.saturating_mul(PHASES))
    }
}
