//! The driver's time.

use std::time::{Duration, Instant};

use crate::base::platform::{time_with_suspend, unix_time};
use crate::node::api::Stamp;
use crate::node::context::Now;
use crate::raft::Ticks;

/// Counts from process start, including system suspend: a lease or promise must expire while this machine sleeps.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    origin: Duration,
}

impl Clock {
    pub(crate) fn start() -> Clock {
        Clock {
            origin: time_with_suspend(),
        }
    }

    pub(crate) fn now(&self) -> Now {
        Now {
            ticks: self.ticks(),
            wall_ms: unix_time().as_millis() as u64,
            at: Stamp::now(),
        }
    }

    fn ticks(&self) -> Ticks {
        Ticks(time_with_suspend().saturating_sub(self.origin).as_millis() as u64)
    }

    /// Converts ticks to a timer deadline. A time in the past becomes now.
    pub(crate) fn instant(&self, ticks: Ticks) -> Instant {
        Instant::now() + Duration::from_millis(ticks.since(self.ticks()))
    }
}
