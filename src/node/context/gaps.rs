//! The clock of requests' deadlines, which advances only a bounded step in each iteration.
//!
//! The rest of a longer interval is a *gap*: the process did not run, or could not attend to any request. A gap counts
//! for no deadline, whatever its cause. Deadlines stay in real time, so a gap is forgotten once the node has run for a
//! request timeout after it, and no request that it has interrupted remains. Leases, elections and log time never use
//! this clock.

use std::collections::VecDeque;

use super::Context;
use crate::raft::Ticks;

/// The bounds of a step, which is otherwise a quarter of the request timeout. Half of it counts as overload.
const STEP_MIN_MS: u64 = 20;
const STEP_MAX_MS: u64 = 250;

/// The gaps that still count. Two are at least a step apart, which bounds their number.
#[derive(Debug, Default)]
pub(crate) struct Gaps {
    /// Each with the running time at which it is forgotten, and its length.
    recent: VecDeque<(Ticks, u64)>,
    recent_ms: u64,
    /// Real time minus running time.
    total_ms: u64,
}

impl Context {
    #[inline]
    pub(crate) fn step_max_ms(&self) -> u64 {
        self.timely_ms().clamp(STEP_MIN_MS, STEP_MAX_MS)
    }

    /// When the next iteration is due, so that an idle wait is not taken for a gap.
    pub(crate) fn next_step(&self) -> Ticks {
        self.now.ticks.after(self.step_max_ms() / 2)
    }

    /// Call it before [`Context::now`] advances.
    #[inline]
    pub(super) fn measure_step(&mut self, now: Ticks) {
        let step_ms = now.since(self.now.ticks);
        if step_ms > STEP_MIN_MS || self.gaps.recent_ms > 0 {
            self.update_gaps(now, step_ms.saturating_sub(self.step_max_ms()));
        }
    }

    #[cold]
    fn update_gaps(&mut self, now: Ticks, gap_ms: u64) {
        let gaps = &mut self.gaps;
        gaps.total_ms += gap_ms;
        let running = Ticks(now.0.saturating_sub(gaps.total_ms));
        if gap_ms > 0 {
            gaps.recent
                .push_back((running.after(self.options.request_timeout_ms), gap_ms));
            gaps.recent_ms += gap_ms;
            self.delays.skip(gap_ms);
        }
        while let Some(&(_, ms)) = gaps.recent.front().filter(|(until, _)| *until <= running) {
            gaps.recent.pop_front();
            gaps.recent_ms -= ms;
        }
    }

    /// The time without all gaps so far, for a limit that can be longer than the request timeout.
    pub(crate) fn running_time(&self) -> Ticks {
        Ticks(self.now.ticks.0.saturating_sub(self.gaps.total_ms))
    }

    /// The total length of the gaps that may have interrupted a pending request.
    #[inline]
    pub(crate) fn gaps_ms(&self) -> u64 {
        self.gaps.recent_ms
    }

    /// The time to compare with a deadline that no named delay extends.
    #[inline]
    pub(crate) fn without_gaps(&self) -> Ticks {
        Ticks(self.now.ticks.0.saturating_sub(self.gaps.recent_ms))
    }

    /// When [`Context::without_gaps`] may reach this deadline.
    #[inline]
    pub(crate) fn after_gaps(&self, deadline: Ticks) -> Ticks {
        self.gaps.recent.front().map_or(deadline, |(until, _)| {
            let forgotten_at = until.after(self.gaps.total_ms);
            forgotten_at.clamp(deadline, deadline.after(self.gaps.recent_ms))
        })
    }
}
