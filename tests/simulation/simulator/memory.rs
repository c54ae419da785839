//! Models the resident size of a process: its accounts, an overhead, and freed memory that it returns late.

use raftline::unstable::node::Replica;
use raftline::unstable::{self, Inputs};

const MEASURE_US: u64 = 10_000;

/// Each measurement finds this part of the freed memory returned.
const RETURNED_ONE_IN: u64 = 32;

/// The accounts of memory that is not in use yet.
pub const RESERVED: [&str; 2] = ["entries", "scripts"];

pub struct Memory {
    limit_bytes: u64,
    overhead_bytes: u64,
    resident_bytes: u64,
    due_us: u64,
    /// When a measurement last exceeded the limit.
    pub exceeded_at_us: Option<u64>,
}

impl Memory {
    /// Nodes differ in their limits and in their overhead. `least_bytes` is 0 for no limit.
    pub fn new(id: u64, least_bytes: u64) -> Option<Memory> {
        (least_bytes > 0).then_some(Memory {
            limit_bytes: least_bytes + least_bytes / 4 * (id % 3),
            overhead_bytes: least_bytes / 16 * (1 + id % 2),
            resident_bytes: 0,
            due_us: 0,
            exceeded_at_us: None,
        })
    }

    pub fn measure<C>(&mut self, machine: &Replica<C>, now_us: u64, inputs: &mut Inputs) {
        if now_us < self.due_us {
            return;
        }
        let periods = 1 + (now_us - self.due_us) / MEASURE_US;
        self.due_us = now_us + MEASURE_US;
        let accounts = machine
            .memory_accounts()
            .into_iter()
            .filter(|(name, _)| !RESERVED.contains(name));
        let used_bytes = self.overhead_bytes + accounts.map(|(_, bytes)| bytes).sum::<u64>();
        let freed_bytes = self.resident_bytes.saturating_sub(used_bytes);
        self.resident_bytes =
            used_bytes + freed_bytes * RETURNED_ONE_IN.saturating_sub(periods) / RETURNED_ONE_IN;
        if self.resident_bytes > self.limit_bytes {
            self.exceeded_at_us = Some(now_us);
        }
        unstable::add_memory_sample(inputs, self.resident_bytes, self.limit_bytes);
    }
}
