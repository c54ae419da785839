//! Measures the resident memory of the process for the replica, and decides when to defragment it and to return free
//! memory early.

use std::io;

use crate::base::platform::ResidentMemory;
use crate::kv::Defragmentation;
use crate::raft::{Index, Ticks};

/// The time between two measurements on a busy node. One takes a few microseconds and never blocks.
const MEASURE_INTERVAL_MS: u64 = 10;

/// A node that applies fewer than `BURST_ENTRIES` in this time is quiet.
const QUIET_MS: u64 = 5000;
const BURST_ENTRIES: u64 = 1000;

/// A pass that raises resident memory by this much is cancelled. Other blocks of a leaf's size can fill the pages that
/// look empty to it.
const PASS_GROWTH_MAX_BYTES: u64 = 4 << 20;

/// The time between two purges of a process that is much larger than its state.
const SURPLUS_PURGE_MS: u64 = 1000;

/// The time until a partial pass is repeated.
const PASS_RETRY_MS: u64 = 60_000;

/// Detects the end of a burst of writes, which leaves freed log entries and snapshot copies behind.
#[derive(Debug, Default)]
struct Bursts {
    /// The applied index when the node was last seen to be busy, or last found to be quiet.
    applied: u64,
    quiet_at: Ticks,
    is_busy: bool,
}

impl Bursts {
    /// Returns `true` once after each burst.
    fn has_ended(&mut self, now: Ticks, applied: u64) -> bool {
        let is_busy = applied.abs_diff(self.applied) >= BURST_ENTRIES;
        if !is_busy && now < self.quiet_at {
            return false;
        }
        (self.applied, self.quiet_at) = (applied, now.after(QUIET_MS));
        std::mem::replace(&mut self.is_busy, is_busy) && !is_busy
    }
}

/// A limit on resident memory.
#[derive(Clone, Copy, Debug)]
pub(super) struct MemoryLimit {
    pub(super) bytes: u64,
    /// Asks the allocator to return free memory to the system. Must not block.
    pub(super) purge: fn(),
}

#[derive(Debug)]
pub(super) struct MemoryGauge {
    pub(super) limit: MemoryLimit,
    resident: ResidentMemory,
    due: Ticks,
    bursts: Bursts,
    surplus_purge_due: Ticks,
    defragmentation: Option<Defragmentation>,
    /// The newest snapshot when the last pass started.
    defragmented_after: Index,
    /// The time and the resident bytes at that start.
    pass_start: (Ticks, u64),
    was_partial: bool,
}

impl MemoryGauge {
    /// Returns `None`, after a warning, if the system does not report resident memory.
    pub(super) fn open(limit: MemoryLimit) -> Option<MemoryGauge> {
        let warn = |error: &io::Error| {
            tracing::warn!(%error, "cannot measure resident memory; limits.max_resident_memory has no effect");
        };
        Some(MemoryGauge {
            limit,
            resident: ResidentMemory::open().inspect_err(warn).ok()?,
            due: Ticks(0),
            bursts: Bursts::default(),
            surplus_purge_due: Ticks(0),
            defragmentation: None,
            defragmented_after: Index(0),
            pass_start: (Ticks(0), 0),
            was_partial: false,
        })
    }

    /// Returns the resident bytes if a measurement is due.
    pub(super) fn measure_if_due(&mut self, now: Ticks, applied: u64, state_bytes: u64) -> Option<u64> {
        if now < self.due {
            return None;
        }
        self.due = now.after(MEASURE_INTERVAL_MS);
        let bytes = self.resident.bytes().ok()?;
        // Freed memory raises the execution budget only once it is returned. Buffers explain a sixth of the limit.
        let has_surplus =
            now >= self.surplus_purge_due && bytes.saturating_sub(state_bytes) > self.limit.bytes / 4;
        // Early enough that memory which is merely cached does not count as a problem.
        if self.bursts.has_ended(now, applied) || has_surplus || bytes > self.limit.bytes / 4 * 3 {
            self.surplus_purge_due = now.after(SURPLUS_PURGE_MS);
            (self.limit.purge)();
        }
        Some(bytes)
    }

    /// Starts one pass after each snapshot, so that the passes cost a fraction of what the snapshots do. It waits until
    /// the node is quiet, because the next snapshot of a busy node needs the gaps again.
    pub(super) fn defragment_if_due(&mut self, now: Ticks, snapshot: Index, resident_bytes: u64) {
        let (started_at, start_bytes) = self.pass_start;
        let is_due =
            snapshot != self.defragmented_after || self.was_partial && now >= started_at.after(PASS_RETRY_MS);
        if let Some(pass) = &mut self.defragmentation {
            if resident_bytes > start_bytes + PASS_GROWTH_MAX_BYTES {
                pass.cancel();
            }
        } else if is_due && !self.bursts.is_busy {
            (self.defragmented_after, self.pass_start) = (snapshot, (now, resident_bytes));
            self.defragmentation = Some(Defragmentation::new());
        }
    }

    /// Runs `step` if a pass is in progress. Like `step`, returns whether more steps remain.
    pub(super) fn advance(&mut self, step: impl FnOnce(&mut Defragmentation) -> bool) -> bool {
        if let Some(pass) = self.defragmentation.take_if(|pass| !step(pass)) {
            self.was_partial = pass.is_partial();
            drop(pass);
            (self.limit.purge)();
        }
        self.defragmentation.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_ends_once_and_a_trickle_of_writes_is_none() {
        let (mut bursts, mut applied) = (Bursts::default(), 0);
        let ends = (0..100).filter(|second| {
            applied += if (10..30).contains(second) { 5000 } else { 100 };
            bursts.has_ended(Ticks(second * 1000), applied)
        });
        assert_eq!(ends.collect::<Vec<_>>(), [34]);
    }

    #[test]
    fn a_quiet_node_defragments_once_after_a_snapshot() {
        let limit = MemoryLimit {
            bytes: 1,
            purge: || {},
        };
        let (mut gauge, mut store) = (MemoryGauge::open(limit).unwrap(), crate::kv::Store::new());
        let mut runs_at = |second: u64, applied: u64, snapshot: u64| {
            gauge.measure_if_due(Ticks(second * 1000), applied, 0).unwrap();
            gauge.defragment_if_due(Ticks(second * 1000), Index(snapshot), 0);
            let runs = gauge.defragmentation.is_some();
            assert!(!gauge.advance(|pass| pass.step(&mut store)));
            runs
        };
        assert!(!runs_at(0, 0, 0));
        assert!(!runs_at(1, 5000, 4000), "it is busy");
        assert!(runs_at(6, 5000, 4000));
        assert!(!runs_at(20, 5000, 4000));
        assert!(runs_at(21, 5000, 5000));
        gauge.was_partial = true;
        for (second, runs) in [(80, false), (81, true)] {
            gauge.defragment_if_due(Ticks(second * 1000), Index(5000), 0);
            assert_eq!(gauge.defragmentation.is_some(), runs);
        }
    }

    #[test]
    fn a_pass_that_raises_resident_memory_is_cancelled() {
        let mut store = crate::kv::Store::at_latest_level();
        let keys: String = (0..20_000).map(|n| format!(" {n} v")).collect();
        let write = crate::kv::Write::new(crate::kv::Mutation::parse(&format!("MSET{keys}")), None);
        store.apply_entry(1, 1000, &crate::kv::LogEntry::Write(write));
        for (growth, continues) in [(PASS_GROWTH_MAX_BYTES, true), (PASS_GROWTH_MAX_BYTES + 1, false)] {
            let (bytes, purge) = (1, || {});
            let mut gauge = MemoryGauge::open(MemoryLimit { bytes, purge }).unwrap();
            gauge.defragment_if_due(Ticks(0), Index(1), 100);
            gauge.defragment_if_due(Ticks(10), Index(1), 100 + growth);
            assert_eq!(gauge.advance(|pass| pass.step(&mut store)), continues);
        }
    }
}
