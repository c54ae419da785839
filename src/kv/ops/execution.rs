//! The bytes and the time that one script or transaction may take, from feature level 4.
//!
//! Every node runs a transaction and must reach the same result, so its time counts as work, at 1 GiB a second. A
//! queued command counts about 200 bytes more than its length. `apply::scripts::charges` counts a script's writes.
//! A transaction is discarded once the strings that it edits or moves take four times the budget's bytes.

use std::num::NonZeroU16;

use crate::base::limits::{EXECUTION_MAX_BYTES, EXECUTION_MIN_BYTES};
use crate::kv::codec::fields::{Malformed, Reader, put_number};
use crate::kv::{Code, Error};

/// About a million lookups.
const WORK_PER_SECOND: u64 = 1 << 30;

/// The leader chooses it. A transaction's entry carries it, so that all nodes decide alike.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ExecutionBudget {
    mebibytes: u16,
    seconds: NonZeroU16,
}

impl ExecutionBudget {
    /// For a script's effects, which the leader has checked already.
    pub(in crate::kv) const MAX: ExecutionBudget = ExecutionBudget {
        mebibytes: u16::MAX,
        seconds: NonZeroU16::MAX,
    };

    pub(crate) fn new(bytes: u64, time_ms: u64) -> ExecutionBudget {
        let saturated = |number: u64| u16::try_from(number).unwrap_or(u16::MAX);
        ExecutionBudget {
            mebibytes: saturated(bytes >> 20),
            seconds: NonZeroU16::new(saturated(time_ms / 1000)).unwrap_or(NonZeroU16::MIN),
        }
    }

    pub(crate) fn bytes(self) -> usize {
        usize::from(self.mebibytes).saturating_mul(1 << 20)
    }

    /// What reads may copy out of collections. Their replies exist in fewer copies than writes do.
    pub(in crate::kv) fn read_bytes(self) -> usize {
        self.bytes().max(EXECUTION_MIN_BYTES).saturating_mul(2)
    }

    /// What a script may hold in Lua's heap, and return. What it reads is in only one other place at a time.
    pub(crate) fn heap_bytes(self) -> usize {
        self.read_bytes().min(EXECUTION_MAX_BYTES)
    }

    /// The memory that every node has for one use. The budget is a fifth of all that is free.
    pub(in crate::kv) fn free_bytes(self) -> usize {
        self.read_bytes().saturating_mul(2)
    }

    /// The time in the unit of [`Budget`](crate::kv::Budget), because applying an entry must not depend on a clock.
    pub(in crate::kv) fn work(self) -> u64 {
        u64::from(self.seconds.get()) * WORK_PER_SECOND
    }

    /// The error for `what` beyond the bytes.
    #[cold]
    pub(crate) fn exceeded(self, what: &str) -> Error {
        let text = format!(
            "{what}: the execution budget is {} MiB now, and grows to 1 GiB with the free part of \
             limits.max_resident_memory; nothing was written",
            self.mebibytes
        );
        Error::new(Code::Err, text)
    }

    pub(in crate::kv) fn encode(self, out: &mut Vec<u8>) {
        put_number(out, self.mebibytes.into());
        put_number(out, self.seconds.get().into());
    }

    pub(in crate::kv) fn decode(reader: &mut Reader) -> Result<ExecutionBudget, Malformed> {
        let [mebibytes, seconds] = [reader.number()?, reader.number()?].map(|n| u16::try_from(n).ok());
        match (mebibytes, seconds.and_then(NonZeroU16::new)) {
            (Some(mebibytes), Some(seconds)) => Ok(ExecutionBudget { mebibytes, seconds }),
            _ => Err(reader.malformed("invalid execution budget")),
        }
    }
}
