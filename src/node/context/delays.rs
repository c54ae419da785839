//! The time that does not count towards request timeouts: a stall behind a long request, and a wait for slow disks.
//!
//! In both cases the cluster is intact and the writes in flight will commit, so an error would only hide their results.
//! Deadlines stay as they are. Instead, [`Context::overdue`] stands still during such a delay, up to a bound, and
//! catches up one request timeout after it.

use super::{Context, Service};
use crate::raft::Ticks;

/// The current delay, and what remains of the last one.
#[derive(Debug, Default)]
pub(crate) struct Delays {
    /// The start of the time that does not count, and the last time at which a delay lasted.
    period: Option<(Ticks, Ticks)>,
    excused_ms: u64,
    is_stalled: bool,
    /// One request timeout after the last stall.
    stall_ends_at: Ticks,
    waits_for_disk: bool,
}

impl Delays {
    /// Leaves a gap out, which [`Context::without_gaps`] already discounts.
    pub(super) fn skip(&mut self, gap_ms: u64) {
        if let Some((since, last)) = &mut self.period {
            (*since, *last) = (since.after(gap_ms), last.after(gap_ms));
        }
    }
}

impl Context {
    /// The most that delays add to a request's timeout.
    #[inline]
    pub(crate) fn delay_max_ms(&self) -> u64 {
        self.stall_max_ms().max(self.options.disk_wait_ms)
    }

    /// Records whether a long request holds up the log. Call it in each iteration, before timers run.
    #[inline]
    pub(crate) fn set_stalled(&mut self, is_stalled: bool) {
        if is_stalled || self.delays.period.is_some() {
            self.advance_delays(is_stalled);
        }
    }

    fn advance_delays(&mut self, is_stalled: bool) {
        self.delays.is_stalled = is_stalled && self.stall_max_ms() > 0;
        if is_stalled {
            self.delays.stall_ends_at = self.request_deadline();
            self.excuse(self.stall_max_ms());
        }
        if self.waits_for_disk() {
            self.excuse(self.options.disk_wait_ms);
        }
        let (now, timeout_ms) = (self.now.ticks, self.options.request_timeout_ms);
        // Every request that was delayed has had a whole timeout since.
        if self
            .delays
            .period
            .is_some_and(|(_, last)| now.since(last) >= timeout_ms)
        {
            self.delays = Delays::default();
        }
    }

    /// Records whether slow disks hold up this node's requests.
    pub(crate) fn set_waits_for_disk(&mut self, is_waiting: bool) {
        self.delays.waits_for_disk = is_waiting && self.options.disk_wait_ms > 0;
        if self.waits_for_disk() {
            self.excuse(self.options.disk_wait_ms);
        }
    }

    /// Extends the period until now. It starts earlier, because a delay is noticed only after a while.
    fn excuse(&mut self, max_ms: u64) {
        let (now, timely_ms) = (self.now.ticks, self.timely_ms());
        let delays = &mut self.delays;
        let (since, last) = delays
            .period
            .get_or_insert((Ticks(now.0.saturating_sub(timely_ms)), now));
        *last = now;
        delays.excused_ms = delays.excused_ms.max(now.since(*since).min(max_ms));
    }

    #[inline]
    pub(crate) fn is_stalled(&self) -> bool {
        self.delays.is_stalled
    }

    /// Whether a stall lasts, or has ended less than a request timeout ago.
    pub(crate) fn was_stalled(&self) -> bool {
        self.now.ticks < self.delays.stall_ends_at
    }

    /// Whether requests are waiting for slow disks instead of timing out.
    #[inline]
    pub(crate) fn waits_for_disk(&self) -> bool {
        self.delays.waits_for_disk
    }

    /// The latest deadline that has passed, not counting the time of a delay or a gap.
    #[inline]
    pub(crate) fn overdue(&self) -> Ticks {
        match self.service {
            Service::Ended => self.request_deadline(),
            Service::Normal | Service::Ending => {
                Ticks(self.without_gaps().0.saturating_sub(self.delays.excused_ms))
            }
        }
    }

    /// When [`Context::overdue`] may reach this deadline.
    #[inline]
    pub(crate) fn postponed(&self, deadline: Ticks) -> Ticks {
        let delayed = self.delays.period.map_or(deadline, |(_, last)| {
            deadline
                .after(self.delays.excused_ms)
                .min(last.after(self.options.request_timeout_ms))
        });
        self.after_gaps(delayed)
    }
}
