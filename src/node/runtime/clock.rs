//! The driver's time.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

use crate::node::api::Stamp;
use crate::node::context::Now;
use crate::raft::Ticks;

/// Counts from process start, including system suspend: a lease or promise must expire while this machine sleeps.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    origin: Duration,
}

impl Clock {
    pub fn start() -> Clock {
        Clock { origin: boot_time() }
    }

    pub fn now(&self) -> Now {
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Now {
            ticks: self.ticks(),
            wall_ms: wall.as_millis() as u64,
            at: Stamp::now(),
        }
    }

    fn ticks(&self) -> Ticks {
        Ticks(boot_time().saturating_sub(self.origin).as_millis() as u64)
    }

    /// Converts ticks to a timer deadline. A time in the past becomes now.
    pub fn instant(&self, ticks: Ticks) -> Instant {
        Instant::now() + Duration::from_millis(ticks.since(self.ticks()))
    }
}

fn boot_time() -> Duration {
    let time = clock_gettime(ClockId::Boottime);
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec.unsigned_abs() as u32)
}
