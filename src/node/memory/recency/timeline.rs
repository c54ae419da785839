//! When this node applied each log index. It turns the revision of a key into the time since its last write.

use super::table::Clock;

/// An age is too low by at most this part. A year then takes fewer than 2,000 marks.
const ERROR_ONE_IN: u32 = 64;

/// The last index of each second, with fewer marks for older times. Earlier entries count as applied at the first mark.
#[derive(Debug, Default)]
pub(super) struct Timeline(Vec<Clock>);

impl Timeline {
    pub(crate) fn mark(&mut self, now: Clock) {
        match self.0.last_mut() {
            Some(last) if last.applied == now.applied => {}
            Some(last) if last.second == now.second => *last = now,
            _ => {
                self.0.dedup_by(|later, earlier| {
                    let bits = (now.second.saturating_sub(later.second) / ERROR_ONE_IN)
                        .max(1)
                        .ilog2();
                    let is_close = later.second >> bits == earlier.second >> bits;
                    if is_close {
                        *earlier = *later;
                    }
                    is_close
                });
                self.0.push(now);
            }
        }
    }

    /// At least this many seconds have passed since the entry was applied.
    pub(crate) fn age_seconds(&self, index: u64, now: Clock) -> u32 {
        let mark = self.0.get(self.0.partition_point(|mark| mark.applied < index));
        mark.map_or(0, |mark| now.second.saturating_sub(mark.second))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_marks_give_ages_that_are_at_most_slightly_too_low() {
        let at = |second: u32| Clock {
            applied: second.into(),
            second,
        };
        let mut timeline = Timeline::default();
        (0..=9000).for_each(|second| timeline.mark(at(second)));
        assert!(timeline.0.len() < 600);
        for age in 0..9000 {
            let found = timeline.age_seconds((9000 - age).into(), at(9000));
            assert!(
                (age - age / ERROR_ONE_IN..=age).contains(&found),
                "{found} for {age}"
            );
        }
    }
}
