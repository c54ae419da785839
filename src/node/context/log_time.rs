//! A clock that follows the monotonic clock and absorbs corrections gradually.

use crate::raft::Ticks;

/// While it is ahead, the clock loses 1 ms in this many: TTLs last about a tenth longer.
const LOSE_ONE_IN: u64 = 10;

/// While it is behind, the clock gains 1 ms in this many. Gaining shortens TTLs, so it is much slower than losing.
const GAIN_ONE_IN: u64 = 100;

/// Log time as this node knows it, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(in crate::node) struct LogTime {
    now_ms: u64,
    at: Ticks,
    /// The correction that is still to be absorbed.
    slew_ms: i64,
}

impl LogTime {
    pub(in crate::node) fn new(now_ms: u64, at: Ticks) -> LogTime {
        LogTime {
            now_ms,
            at,
            slew_ms: 0,
        }
    }

    /// Advances to `now`, and at least to `floor_ms`.
    pub(in crate::node) fn advance(&mut self, now: Ticks, floor_ms: u64) {
        let steps = |one_in: u64| (now.0 / one_in).saturating_sub(self.at.0 / one_in).cast_signed();
        let absorbed_ms = self.slew_ms.clamp(-steps(LOSE_ONE_IN), steps(GAIN_ONE_IN));
        let passed_ms = now.since(self.at).saturating_add_signed(absorbed_ms);
        self.slew_ms -= absorbed_ms;
        self.now_ms = self.now_ms.saturating_add(passed_ms).max(floor_ms);
        self.at = self.at.max(now);
    }

    /// Replaces the pending correction.
    pub(in crate::node) fn slew(&mut self, by_ms: i64) {
        self.slew_ms = by_ms;
    }

    pub(in crate::node) fn now_ms(&self) -> u64 {
        self.now_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_correction_is_absorbed_at_the_same_rate_in_any_steps_and_never_overshoots() {
        for step in [1, 8, 1000] {
            for (by_ms, after_1_s, after_100_s) in [(-500, 900, 99_500), (500, 1010, 100_500)] {
                let mut time = LogTime::new(0, Ticks(0));
                time.slew(by_ms);
                for now in (0..=100_000).step_by(step) {
                    let before = time.now_ms();
                    time.advance(Ticks(now), 0);
                    assert!(time.now_ms() >= before);
                    assert!(now != 1000 || time.now_ms() == after_1_s);
                }
                assert_eq!(time.now_ms(), after_100_s);
            }
        }
    }
}
