//! Holds back writes while the results of earlier ones could exhaust the leader's memory.
//!
//! A short command such as `SUNIONSTORE` can allocate hundreds of megabytes. Estimates are too rough to reject
//! writes by, and the limit in an entry is only as recent as the last measurement. So when the results in flight might
//! not fit, later writes wait until they exist and the memory has been measured.

use crate::kv::Write;
use crate::node::context::Context;
use crate::raft::{Index, Ticks};

/// The most memory that a result takes per byte of its size, including what is needed to build it.
const MEMORY_FACTOR: u64 = 8;

/// The least that a copy counts, because its sources may be in flight too.
const COPY_MIN_BYTES: u64 = 64 << 10;

/// Longer than the time between two measurements.
const MEASURE_MS: u64 = 20;

/// The proposed writes that copy data and have not all been applied.
#[derive(Debug, Default)]
pub struct CopiesInFlight {
    last: Index,
    total_bytes: u64,
    /// A later copy may copy this result.
    largest_bytes: u64,
    paused_until: Ticks,
}

impl CopiesInFlight {
    pub fn proposed(&mut self, cx: &Context, index: Index, write: &Write) {
        // What a result overwrites is freed only after the result is built.
        let bytes = write.cost(&cx.store, false).growth as u64;
        self.largest_bytes = self.largest_bytes.max(bytes).max(COPY_MIN_BYTES);
        self.total_bytes = self.total_bytes.saturating_add(self.largest_bytes);
        self.last = index;
    }

    /// Returns the time until which later writes have to wait.
    pub fn review(&mut self, cx: &Context) -> Ticks {
        if self.last.0 <= cx.store.applied() || !cx.raft.is_leader() {
            (self.total_bytes, self.largest_bytes) = (0, 0);
        } else if self.total_bytes.saturating_mul(MEMORY_FACTOR) > cx.memory.free_bytes() {
            self.paused_until = cx.now.ticks.after(MEASURE_MS);
        }
        self.paused_until
    }
}
