//! The driver's share of its thread.
//!
//! A busy driver keeps the thread for as long as all other tasks had it together. It also tells [`Pressure`] how long a
//! round over those tasks takes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::runtime::{Handle, RuntimeMetrics};

use crate::node::engine::Pressure;

/// The driver keeps the thread no longer than this, so that heartbeats leave in time.
const STAY_MAX: Duration = Duration::from_millis(20);

/// The driver's share of its thread.
#[derive(Debug)]
pub(crate) struct ThreadShare {
    runtime: RuntimeMetrics,
    pressure: Arc<Pressure>,
    left_at: Instant,
    back_at: Instant,
    parks: u64,
    stays_until: Instant,
}

impl ThreadShare {
    /// Must be called in the driver's runtime.
    pub(crate) fn new(pressure: Arc<Pressure>) -> ThreadShare {
        ThreadShare {
            runtime: Handle::current().metrics(),
            pressure,
            left_at: Instant::now(),
            back_at: Instant::now(),
            parks: 0,
            stays_until: Instant::now(),
        }
    }

    /// Whether a busy driver may continue without yielding.
    pub(crate) fn may_continue(&self) -> bool {
        Instant::now() < self.stays_until
    }

    /// Call before yielding. Returns how long the driver held the thread.
    pub(crate) fn leave(&mut self) -> Duration {
        self.left_at = Instant::now();
        self.parks = self.runtime.worker_park_count(0);
        self.left_at - self.back_at
    }

    pub(crate) fn resume(&mut self) {
        let now = Instant::now();
        // If the thread has parked meanwhile, no task has waited for long.
        let round = if self.runtime.worker_park_count(0) == self.parks {
            now - self.left_at
        } else {
            Duration::ZERO
        };
        self.pressure.on_round(round);
        self.back_at = now;
        self.stays_until = now + round.min(STAY_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::engine::pressure::ROUND_MAX;

    /// Lets others have the thread for so long.
    async fn others_work(time: Duration) {
        let busy = tokio::spawn(async move {
            let start = Instant::now();
            while start.elapsed() < time {}
        });
        tokio::task::yield_now().await;
        assert!(busy.is_finished());
    }

    #[tokio::test]
    async fn the_driver_keeps_the_thread_as_long_as_other_tasks_had_it() {
        let pressure = Arc::<Pressure>::default();
        let mut share = ThreadShare::new(Arc::clone(&pressure));
        share.leave();
        others_work(ROUND_MAX + Duration::from_millis(1)).await;
        share.resume();
        assert!(pressure.read_limit_bytes().is_some());
        assert!(share.stays_until >= share.left_at + ROUND_MAX * 2);
        share.leave();
        others_work(STAY_MAX * 2).await;
        share.resume();
        assert!(
            share.stays_until <= Instant::now() + STAY_MAX,
            "heartbeats leave in time"
        );
    }

    #[tokio::test]
    async fn an_idle_thread_causes_no_backpressure() {
        let pressure = Arc::<Pressure>::default();
        let mut share = ThreadShare::new(Arc::clone(&pressure));
        share.leave();
        tokio::time::sleep(ROUND_MAX * 2).await;
        share.resume();
        assert!(pressure.read_limit_bytes().is_none() && !share.may_continue());
    }
}
