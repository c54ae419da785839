//! Measures the resident memory of the process for the replica, and decides when to defragment it and to return free
//! memory early.

use std::io;

use crate::base::platform::{ResidentMemory, release_empty_pages};
use crate::kv::Defragmentation;
use crate::node::memory::{Limit, Usage};
use crate::raft::{Index, Ticks};

/// The time between two measurements on a busy node. One takes a few microseconds and never blocks.
const MEASURE_INTERVAL_MS: u64 = 10;

/// A node that applies fewer than `BURST_ENTRIES` in this time is quiet.
const QUIET_MS: u64 = 5000;
const BURST_ENTRIES: u64 = 1000;

/// How often the event loop releases its empty pages in a process that is much larger than its accounts.
const RELEASE_MS: u64 = 1000;

/// The time until a partial pass is repeated, normally and on a tight node.
const PASS_RETRY_MS: u64 = 60_000;
const TIGHT_RETRY_MS: u64 = 1000;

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
    pub(super) limit: Limit,
    /// Asks the allocator to return free memory to the system. Must not block.
    pub(super) purge: fn(),
}

#[derive(Debug)]
pub(super) struct MemoryGauge {
    pub(super) memory: MemoryLimit,
    resident: ResidentMemory,
    due: Ticks,
    bursts: Bursts,
    release_due: Ticks,
    defragmentation: Option<Defragmentation>,
    /// The newest snapshot when the last pass started.
    defragmented_after: Index,
    started_at: Ticks,
    /// The least overhead and gaps since that start.
    least_waste_bytes: u64,
    was_partial: bool,
}

impl MemoryGauge {
    /// Returns `None`, after a warning, if the system does not report resident memory.
    pub(super) fn open(memory: MemoryLimit) -> Option<MemoryGauge> {
        let warn = |error: &io::Error| {
            tracing::warn!(%error, "cannot measure resident memory; limits.max_resident_memory has no effect");
        };
        Some(MemoryGauge {
            memory,
            resident: ResidentMemory::open().inspect_err(warn).ok()?,
            due: Ticks(0),
            bursts: Bursts::default(),
            release_due: Ticks(0),
            defragmentation: None,
            defragmented_after: Index(0),
            started_at: Ticks(0),
            least_waste_bytes: 0,
            was_partial: false,
        })
    }

    /// Returns the resident bytes if a measurement is due.
    pub(super) fn measure_if_due(&mut self, now: Ticks, applied: u64, usage: &Usage) -> Option<u64> {
        if now < self.due {
            return None;
        }
        self.due = now.after(MEASURE_INTERVAL_MS);
        let bytes = self.resident.bytes().ok()?;
        let (always, sometimes) = usage.needs_purge();
        if self.bursts.has_ended(now, applied) || (always || sometimes) && now >= self.release_due {
            self.release_due = now.after(if always { RELEASE_MS / 4 } else { RELEASE_MS });
            release_empty_pages();
            (self.memory.purge)();
        } else if always {
            (self.memory.purge)();
        }
        Some(bytes)
    }

    /// A tight node starts a pass whenever the memory that no account explains has grown. Any other starts one after
    /// each snapshot, so that the passes cost a fraction of what the snapshots do. It waits until it is quiet, because
    /// the next snapshot of a busy node needs the gaps again.
    pub(super) fn defragment_if_due(&mut self, now: Ticks, snapshot: Index, usage: &Usage) {
        let waste_bytes = usage.overhead_bytes() + usage.gap_bytes();
        self.least_waste_bytes = self.least_waste_bytes.min(waste_bytes);
        let may_retry = |ms| self.was_partial && now >= self.started_at.after(ms);
        let is_urgent = usage.is_tight()
            && (usage.is_significant(waste_bytes - self.least_waste_bytes) || may_retry(TIGHT_RETRY_MS));
        let is_due = snapshot != self.defragmented_after || may_retry(PASS_RETRY_MS);
        if self.defragmentation.is_none() && (is_urgent || is_due && !self.bursts.is_busy) {
            (self.defragmented_after, self.started_at, self.least_waste_bytes) = (snapshot, now, waste_bytes);
            self.defragmentation = Some(Defragmentation::new());
        }
    }

    /// Runs `step` if a pass is in progress. Like `step`, returns whether more steps remain.
    pub(super) fn advance(&mut self, step: impl FnOnce(&mut Defragmentation) -> bool) -> bool {
        if let Some(pass) = self.defragmentation.take_if(|pass| !step(pass)) {
            self.was_partial = pass.is_partial();
            drop(pass);
            release_empty_pages();
            (self.memory.purge)();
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

    fn gauge() -> MemoryGauge {
        let (limit, purge) = (Limit::new(1000), || {});
        MemoryGauge::open(MemoryLimit { limit, purge }).unwrap()
    }

    fn runs_pass(gauge: &mut MemoryGauge, second: u64, applied: u64, snapshot: u64, usage: &Usage) -> bool {
        gauge
            .measure_if_due(Ticks(second * 1000), applied, usage)
            .unwrap();
        gauge.defragment_if_due(Ticks(second * 1000), Index(snapshot), usage);
        let runs = gauge.defragmentation.is_some();
        if runs {
            assert!(!gauge.advance(|pass| pass.step(&mut crate::kv::Store::new())));
        }
        runs
    }

    #[test]
    fn a_quiet_node_defragments_once_after_a_snapshot() {
        let (mut gauge, usage) = (gauge(), Usage::new(Default::default()));
        let mut runs_at =
            |second, applied, snapshot| runs_pass(&mut gauge, second, applied, snapshot, &usage);
        assert!(!runs_at(0, 0, 0));
        assert!(!runs_at(1, 5000, 4000), "it is busy");
        assert!(runs_at(6, 5000, 4000));
        assert!(!runs_at(20, 5000, 4000));
        assert!(runs_at(21, 5000, 5000));
        gauge.was_partial = true;
        assert_eq!(
            [80, 81].map(|second| runs_pass(&mut gauge, second, 5000, 5000, &usage)),
            [false, true]
        );
    }

    #[test]
    fn a_busy_node_defragments_when_it_is_tight_and_its_gaps_have_grown() {
        let (mut gauge, mut usage) = (gauge(), Usage::new(Default::default()));
        let steps = [
            (800, 700, false),
            (950, 850, true),
            (950, 840, false),
            (950, 500, true),
            (950, 500, false),
        ];
        for (second, (resident_bytes, state_bytes, runs)) in (1..).zip(steps) {
            let sample = crate::node::memory::Sample {
                resident_bytes,
                state_bytes,
                ..Default::default()
            };
            usage.forget_samples();
            usage.record(Ticks(second * 1000), Limit::new(1000), sample);
            assert_eq!(
                runs_pass(&mut gauge, second, second * 5000, 0, &usage),
                runs,
                "{second}"
            );
        }
    }
}
