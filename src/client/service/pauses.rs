//! Measures timeouts in the time for which the process has run.
//!
//! A container or a virtual machine can be paused for seconds, as by a backup. Neither the client nor the node was slow
//! then, so that time must not fail a request or close a connection.
//!
//! A task looks at the clock at short intervals, and each longer gap is a pause. A timer is an ordinary one until it
//! expires, and only then asks for the pauses since its start. That also counts as a look at the clock, so it does not
//! matter which task runs first after a pause.
//!
//! The time for which a copy of the stored users stays valid is real time, because the cluster may have run meanwhile.

use std::collections::VecDeque;
use std::ops::Range;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::base::lock;

/// The interval between two looks at the clock. A gap is a pause from twice this length.
const TICK: Duration = Duration::from_millis(250);

/// Older pauses count as time in which the process ran.
const KEPT_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct Pauses(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// The task, and the latest time at which the process is known to have run.
    watcher: Option<(JoinHandle<()>, Instant)>,
    recent: VecDeque<Range<Instant>>,
}

impl Pauses {
    /// Starts the task unless it is running. It ends with the service, or with the current runtime.
    pub(crate) fn watch(&self) {
        let mut state = lock(&self.0);
        if state.watcher.as_ref().is_none_or(|(task, _)| task.is_finished()) {
            let shared = Arc::downgrade(&self.0);
            let task = tokio::spawn(async move {
                while shared.upgrade().map(|state| lock(&state).look()).is_some() {
                    sleep(TICK).await;
                }
            });
            state.watcher = Some((task, Instant::now()));
        }
    }

    /// How long the process has been paused since `start`.
    #[cold]
    pub(crate) fn since(&self, start: Instant) -> Duration {
        let mut state = lock(&self.0);
        state.look();
        let overlap = |pause: &Range<Instant>| pause.end.saturating_duration_since(pause.start.max(start));
        state.recent.iter().map(overlap).sum()
    }

    /// The start of the pause that includes `time`, or else `time`.
    pub(crate) fn running_before(&self, time: Instant) -> Instant {
        let mut state = lock(&self.0);
        state.look();
        let next = state.recent.iter().find(|pause| pause.end >= time);
        next.and_then(|pause| pause.start.checked_sub(TICK))
            .map_or(time, |start| start.min(time))
    }

    /// Whether a pause had ended so shortly before `time` that other tasks may not have run since.
    pub(crate) fn had_just_ended(&self, time: Instant) -> bool {
        let mut state = lock(&self.0);
        state.look();
        state
            .recent
            .iter()
            .any(|pause| (pause.start..pause.end + TICK).contains(&time))
    }

    /// How long the process has run since `start`.
    pub(crate) fn elapsed(&self, start: Instant) -> Duration {
        start.elapsed().saturating_sub(self.since(start))
    }

    /// Returns `None` if the process runs for `limit` before the future completes.
    pub(crate) async fn timeout<T>(&self, limit: Duration, future: impl Future<Output = T>) -> Option<T> {
        self.timeout_from(Instant::now(), limit, future).await
    }

    /// Like [`Pauses::timeout`], for a wait that began at `start`.
    pub(crate) async fn timeout_from<T>(
        &self,
        start: Instant,
        limit: Duration,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        let (mut future, mut left) = (pin!(future), limit.saturating_sub(start.elapsed()));
        loop {
            if let Ok(output) = timeout(left, &mut future).await {
                return Some(output);
            }
            left = limit
                .checked_sub(self.elapsed(start))
                .filter(|left| !left.is_zero())?;
        }
    }
}

impl State {
    fn look(&mut self) {
        // Without the task, a gap proves nothing.
        let Some((_, seen_at)) = self.watcher.as_mut().filter(|(task, _)| !task.is_finished()) else {
            return;
        };
        let now = Instant::now();
        let before = std::mem::replace(seen_at, now);
        if now - before >= 2 * TICK {
            if self.recent.len() == KEPT_MAX {
                self.recent.pop_front();
            }
            self.recent.push_back(before + TICK..now);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// On a paused runtime, `sleep` passes time in which all tasks run, and `advance` time in which none does.
    #[tokio::test(start_paused = true)]
    async fn a_timeout_counts_only_the_time_in_which_the_process_runs() {
        let (pauses, start) = (Pauses::default(), Instant::now());
        pauses.watch();
        let pause_twice = async {
            for _ in 0..2 {
                sleep(SECOND).await;
                advance(10 * SECOND).await;
            }
        };
        let (output, ()) = tokio::join!(pauses.timeout(4 * SECOND, pending::<()>()), pause_twice);
        assert_eq!((output, pauses.elapsed(start)), (None, 4 * SECOND));
        assert!((24 * SECOND - 2 * TICK..=24 * SECOND).contains(&start.elapsed()));
        let later = Instant::now();
        pauses.timeout(4 * SECOND, pending::<()>()).await;
        assert_eq!(later.elapsed(), 4 * SECOND);
    }

    #[tokio::test(start_paused = true)]
    async fn all_time_counts_unless_the_clock_is_watched() {
        let (pauses, start) = (Pauses::default(), Instant::now());
        advance(10 * SECOND).await;
        pauses.watch();
        assert_eq!(pauses.elapsed(start), 10 * SECOND);
    }
}
