//! A clock that follows the monotonic clock and absorbs corrections gradually.

use crate::raft::Ticks;

/// While it is ahead, the clock loses 1 ms in this many: TTLs last about a tenth longer.
const LOSE_ONE_IN: u64 = 10;

/// While it is behind, the clock gains 1 ms in this many. Gaining shortens TTLs, so it is much slower than losing.
const GAIN_ONE_IN: u64 = 100;

/// Log time as this node knows it, in milliseconds.
#[derive(Clone, Copy, Debug)]
struct LogTime {
    now_ms: u64,
    at: Ticks,
    /// The correction that is still to be absorbed.
    slew_ms: i64,
}

impl LogTime {
    fn new(now_ms: u64, at: Ticks) -> LogTime {
        LogTime {
            now_ms,
            at,
            slew_ms: 0,
        }
    }

    /// Advances to `now`, and at least to `floor_ms`.
    fn advance(&mut self, now: Ticks, floor_ms: u64) {
        let steps = |one_in: u64| (now.0 / one_in).saturating_sub(self.at.0 / one_in).cast_signed();
        let absorbed_ms = self.slew_ms.clamp(-steps(LOSE_ONE_IN), steps(GAIN_ONE_IN));
        let passed_ms = now.since(self.at).saturating_add_signed(absorbed_ms);
        self.slew_ms -= absorbed_ms;
        self.now_ms = self.now_ms.saturating_add(passed_ms).max(floor_ms);
        self.at = self.at.max(now);
    }
}

/// This node's log time, which is only an estimate after a start.
#[derive(Debug)]
pub(crate) struct LogClock {
    log_time: LogTime,
    /// Whether this process has led, or has copied log time from a leader. Until then `log_time` is a lower bound.
    is_established: bool,
    /// How far `log_time` is estimated to lag while it is not established.
    lag_ms: u64,
    /// Whether the last comparison with the wall clocks of a majority has left no lag that the log does not record, and
    /// this clock has not been set back since.
    pub is_verified: bool,
}

impl LogClock {
    /// `store_ms` is the time of the last applied entry.
    pub(super) fn new(now: Ticks, store_ms: u64) -> LogClock {
        LogClock {
            log_time: LogTime::new(store_ms, now),
            is_established: false,
            lag_ms: 0,
            is_verified: false,
        }
    }

    pub(super) fn advance(&mut self, now: Ticks, store_ms: u64) {
        self.log_time.advance(now, 0);
        let caught_up_ms = store_ms.saturating_sub(self.log_time.now_ms);
        self.lag_ms = self.lag_ms.saturating_sub(caught_up_ms);
        self.log_time.advance(now, store_ms);
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.log_time.now_ms.saturating_add(self.lag_ms)
    }

    pub(crate) fn is_established(&self) -> bool {
        self.is_established
    }

    pub(crate) fn establish(&mut self, time_ms: u64, now: Ticks) {
        self.is_verified &= time_ms >= self.now_ms();
        self.log_time = LogTime::new(time_ms, now);
        (self.is_established, self.lag_ms) = (true, 0);
    }

    pub(crate) fn estimate(&mut self, time_ms: u64) {
        self.lag_ms = time_ms.saturating_sub(self.log_time.now_ms);
    }

    /// Replaces the pending correction.
    pub(crate) fn slew(&mut self, by_ms: i64) {
        self.log_time.slew_ms = by_ms;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_is_set_back_is_no_longer_verified() {
        for (time_ms, is_verified) in [(999, false), (1000, true), (1001, true)] {
            let mut clock = LogClock::new(Ticks(0), 1000);
            clock.is_verified = true;
            clock.establish(time_ms, Ticks(0));
            assert_eq!(clock.is_verified, is_verified);
        }
    }

    #[test]
    fn a_correction_is_absorbed_at_the_same_rate_in_any_steps_and_never_overshoots() {
        for step in [1, 8, 1000] {
            for (by_ms, after_1_s, after_100_s) in [(-500, 900, 99_500), (500, 1010, 100_500)] {
                let mut time = LogTime::new(0, Ticks(0));
                time.slew_ms = by_ms;
                for now in (0..=100_000).step_by(step) {
                    let before = time.now_ms;
                    time.advance(Ticks(now), 0);
                    assert!(time.now_ms >= before);
                    assert!(now != 1000 || time.now_ms == after_1_s);
                }
                assert_eq!(time.now_ms, after_100_s);
            }
        }
    }
}
