//! Measures the age of the oldest entry that is not applied. Readiness and outages are derived from it.

use std::collections::VecDeque;

use crate::node::context::Context;
use crate::raft::{Index, Ticks};

/// Entries that arrive within this time share a sample.
const SAMPLE_MS: u64 = 20;

/// Beyond this, new entries share the newest sample, and count as older than they are.
const SAMPLES_MAX: usize = 4096;

/// The entries in this node's log that it has not applied.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    appended: Arrivals,
    committed: Arrivals,
}

impl Backlog {
    /// Call it in each iteration, after applying entries.
    #[inline]
    pub(crate) fn observe(&mut self, cx: &Context) {
        let (applied, now) = (Index(cx.store.applied()), cx.now.ticks);
        self.appended.observe(applied, cx.raft.log().last().index, now);
        self.committed.observe(applied, cx.raft.commit_index(), now);
    }

    /// For how long the oldest entry has been in the log; 0 if there is none.
    pub(crate) fn age_ms(&self, cx: &Context) -> u64 {
        self.appended.age_ms(cx.now.ticks)
    }

    /// For how long this node has known that the oldest entry is committed.
    pub(crate) fn committed_age_ms(&self, cx: &Context) -> u64 {
        self.committed.age_ms(cx.now.ticks)
    }
}

/// For each run of waiting entries, its last index and the arrival of its first entry. Oldest first.
#[derive(Debug, Default)]
struct Arrivals(VecDeque<(Index, Ticks)>);

impl Arrivals {
    #[inline]
    fn observe(&mut self, applied: Index, last: Index, now: Ticks) {
        if last <= applied {
            return self.0.clear();
        }
        while self.0.front().is_some_and(|(end, _)| *end <= applied) {
            self.0.pop_front();
        }
        // A new leader may have truncated the log.
        while self.0.back().is_some_and(|(end, _)| *end > last) {
            self.0.pop_back();
        }
        let is_full = self.0.len() >= SAMPLES_MAX;
        match self.0.back_mut() {
            Some((end, at)) if *end == last || is_full || now.since(*at) < SAMPLE_MS => *end = last,
            _ => self.0.push_back((last, now)),
        }
    }

    fn age_ms(&self, now: Ticks) -> u64 {
        self.0.front().map_or(0, |(_, at)| now.since(*at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_that_never_empties_is_as_old_as_its_oldest_entry() {
        let mut arrivals = Arrivals::default();
        for now in 0..=10_000_u64 {
            arrivals.observe(Index(now.saturating_sub(100)), Index(now), Ticks(now));
        }
        assert!((99..100 + SAMPLE_MS).contains(&arrivals.age_ms(Ticks(10_000))));
    }

    #[test]
    fn the_samples_are_bounded_and_follow_a_truncation() {
        let mut arrivals = Arrivals::default();
        (1..10_000).for_each(|n| arrivals.observe(Index(0), Index(n), Ticks(100 * n)));
        assert_eq!(arrivals.0.len(), SAMPLES_MAX);
        let now = Ticks(1_000_000);
        arrivals.observe(Index(0), Index(5), now);
        assert_eq!(arrivals.age_ms(now), 999_900);
        arrivals.observe(Index(5), Index(6), now);
        assert_eq!(arrivals.age_ms(now), 0);
    }
}
