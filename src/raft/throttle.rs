//! Throttles replication to a lagging follower under write load by sending in bursts with pauses between them (Raft 7,
//! Diss. 4.2.1). Catch-up competes with client writes for CPU, disk and network, and is not urgent while there is a
//! quorum without the follower.
//!
//! There are no pauses if nothing is being committed (the quorum may need the follower), if the follower would not gain
//! on the writes, or if the log would have to be retained for too long.

use super::node::{Raft, Role};
use super::types::{Index, NodeId, Ticks};

/// The minimum length of a burst: enough for a few requests.
const MIN_BURST_MS: u64 = 5;

/// The length of a pause, as a multiple of the preceding burst.
const PAUSE_FACTOR: u64 = 4;

/// A longer burst earns no longer pause, because it was mostly network latency.
const MAX_BURST_MS: u64 = 4 * MIN_BURST_MS;

/// A throttled follower must reduce its lag by this many entries per newly committed entry.
const MIN_GAIN: u64 = 2;

/// The throttle state of one follower.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CatchUpThrottle {
    /// The current burst, or the one that starts after the pause.
    burst: Option<Burst>,
    /// Whether the last burst was followed by a pause.
    is_throttled: bool,
}

/// A burst's start time, and the indexes at the end of the previous burst.
#[derive(Clone, Copy, Debug)]
struct Burst {
    began: Ticks,
    match_index: Index,
    commit_index: Index,
}

/// What a lagging follower is being sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CatchUpSource {
    /// Entries of the log.
    Entries,
    /// A snapshot. The log after it must be retained meanwhile.
    Snapshot {
        /// Whether the log can keep growing for a while.
        log_has_capacity: bool,
    },
}

impl CatchUpThrottle {
    /// Resets the throttle once the follower has caught up.
    pub(crate) fn end(&mut self) {
        *self = CatchUpThrottle::default();
    }

    /// Updates the burst cycle and returns whether replication is paused now.
    pub(crate) fn should_pause(
        &mut self,
        now: Ticks,
        source: CatchUpSource,
        match_index: Index,
        commit_index: Index,
    ) -> bool {
        let next = Burst {
            began: now,
            match_index,
            commit_index,
        };
        let Some(burst) = self.burst else {
            self.burst = Some(next);
            return false;
        };
        if now < burst.began {
            return true;
        }
        let worked_ms = now.since(burst.began);
        if worked_ms < MIN_BURST_MS {
            return false;
        }
        let committed = commit_index.0.saturating_sub(burst.commit_index.0);
        let gained = match_index.0.saturating_sub(burst.match_index.0);
        self.is_throttled = committed > 0
            && match source {
                CatchUpSource::Entries => gained / (1 + MIN_GAIN) >= committed,
                CatchUpSource::Snapshot { log_has_capacity } => log_has_capacity,
            };
        let pause_ms = if self.is_throttled {
            PAUSE_FACTOR * worked_ms.min(MAX_BURST_MS)
        } else {
            0
        };
        self.burst = Some(Burst {
            began: now.after(pause_ms),
            ..next
        });
        self.is_throttled
    }

    /// Whether pauses are in use. If so, few requests should be in flight, or the follower would work through the
    /// pause.
    pub(crate) fn is_throttled(&self) -> bool {
        self.is_throttled
    }

    /// When the current pause ends, if there is one.
    pub(crate) fn paused_until(&self, now: Ticks) -> Option<Ticks> {
        self.burst.map(|burst| burst.began).filter(|began| *began > now)
    }
}

impl Raft {
    /// Whether replication to this follower is paused. Only a follower that lags by more than a window is throttled.
    pub(super) fn should_pause(&mut self, peer: NodeId) -> bool {
        let (now, commit_index) = (self.now, self.commit_index);
        let log_has_capacity = (self.log.size_bytes_held() as u64) < self.log_limit() / 8 * 3;
        let Role::Leader(leader) = &mut self.role else {
            return false;
        };
        let Some(progress) = leader.progress.get_mut(&peer) else {
            return false;
        };
        let match_index = progress.match_index;
        let source = match progress.snapshot_transfer() {
            Some(_) => CatchUpSource::Snapshot { log_has_capacity },
            None if self.log.size_bytes(match_index, commit_index) > self.options.window.max_bytes => {
                CatchUpSource::Entries
            }
            None => {
                progress.follows_snapshot = false;
                progress.throttle.end();
                return false;
            }
        };
        progress
            .throttle
            .should_pause(now, source, match_index, commit_index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOM: CatchUpSource = CatchUpSource::Snapshot {
        log_has_capacity: true,
    };

    /// The length of the pause after a burst with the given progress.
    fn pause_ms(source: CatchUpSource, burst_ms: u64, gained: u64, committed: u64) -> u64 {
        let (mut throttle, end) = (CatchUpThrottle::default(), Ticks(100 + burst_ms));
        for ms in 0..MIN_BURST_MS.min(burst_ms) {
            assert!(!throttle.should_pause(Ticks(100 + ms), source, Index(10), Index(1000)));
        }
        let should_pause = throttle.should_pause(end, source, Index(10 + gained), Index(1000 + committed));
        assert_eq!(should_pause, throttle.paused_until(end).is_some());
        assert_eq!(should_pause, throttle.is_throttled());
        throttle.paused_until(end).map_or(0, |ends| ends.since(end))
    }

    #[test]
    fn a_burst_is_followed_by_a_pause_under_write_load() {
        let rest = PAUSE_FACTOR * MIN_BURST_MS;
        assert_eq!(pause_ms(CatchUpSource::Entries, MIN_BURST_MS - 1, 1000, 1), 0);
        assert_eq!(pause_ms(CatchUpSource::Entries, MIN_BURST_MS, 1000, 1), rest);
        assert_eq!(pause_ms(ROOM, MIN_BURST_MS, 0, 1), rest);
    }

    #[test]
    fn a_pause_ends_at_its_deadline_and_the_next_burst_begins() {
        let mut throttle = CatchUpThrottle::default();
        throttle.should_pause(Ticks(0), ROOM, Index(0), Index(1));
        assert!(throttle.should_pause(Ticks(MIN_BURST_MS), ROOM, Index(0), Index(2)));
        let ends = throttle.paused_until(Ticks(MIN_BURST_MS)).unwrap();
        assert!(throttle.should_pause(Ticks(ends.0 - 1), ROOM, Index(0), Index(9)));
        for ms in 0..MIN_BURST_MS {
            assert!(!throttle.should_pause(ends.after(ms), ROOM, Index(0), Index(9)));
        }
        assert!(throttle.should_pause(ends.after(MIN_BURST_MS), ROOM, Index(0), Index(9)));
        throttle.end();
        assert!(!throttle.is_throttled() && throttle.paused_until(Ticks(0)).is_none());
    }

    #[test]
    fn a_follower_needed_for_a_quorum_is_not_paused() {
        assert_eq!(pause_ms(CatchUpSource::Entries, MIN_BURST_MS, 1000, 0), 0);
        assert_eq!(pause_ms(ROOM, MIN_BURST_MS, 0, 0), 0);
    }

    #[test]
    fn a_follower_that_would_never_catch_up_is_not_paused() {
        assert_eq!(pause_ms(CatchUpSource::Entries, MIN_BURST_MS, 299, 100), 0);
        assert!(pause_ms(CatchUpSource::Entries, MIN_BURST_MS, 300, 100) > 0);
        assert_eq!(
            pause_ms(
                CatchUpSource::Snapshot {
                    log_has_capacity: false
                },
                MIN_BURST_MS,
                0,
                1
            ),
            0
        );
    }

    #[test]
    fn waiting_for_a_slow_network_is_not_work() {
        assert_eq!(pause_ms(ROOM, MAX_BURST_MS, 0, 1), PAUSE_FACTOR * MAX_BURST_MS);
        assert_eq!(pause_ms(ROOM, 60_000, 0, 1), PAUSE_FACTOR * MAX_BURST_MS);
    }
}
