//! The deadlines of a lease, on the holder's clock.

use std::cell::Cell;
use std::time::Duration;

use crate::base::platform;

// Fractions of the TTL, counted from when the last successful renewal was *sent*. The last tenth is a margin for
// scheduling and clock rates.
pub(super) const RENEW_AT: f64 = 0.25;
pub(super) const TERMINATE_AT: f64 = 0.75;
const KILL_AT: f64 = 0.9;

/// Unlike `Instant`, this clock advances while the machine is suspended.
pub(super) fn now() -> Duration {
    platform::time_with_suspend()
}

/// How long the lease is certain to last.
pub(super) struct Validity {
    pub(super) ttl: Duration,
    pub(super) renewed: Cell<Duration>,
}

impl Validity {
    pub(super) fn time_until(&self, fraction: f64) -> Duration {
        (self.renewed.get() + self.ttl.mul_f64(fraction)).saturating_sub(now())
    }

    pub(super) fn must_terminate(&self) -> bool {
        self.time_until(TERMINATE_AT).is_zero()
    }

    /// Returns a condition that holds once a command that gets SIGTERM now must be killed.
    pub(super) fn grace_period(&self) -> impl Fn() -> bool {
        let end = now()
            + self
                .time_until(KILL_AT)
                .min(self.ttl.mul_f64(KILL_AT - TERMINATE_AT));
        move || now() >= end
    }
}
