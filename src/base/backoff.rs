//! Learns which quick attempts keep failing, so that their work can go to a background thread at once.

use std::collections::BTreeMap;

/// Beyond this many kinds of work, all are forgotten.
const KINDS_MAX: usize = 1024;

/// Fewer consecutive failures may be chance.
const FAILURES_MIN: u32 = 3;

/// The most attempts that are skipped in a row.
const SKIPS_MAX: u32 = 64;

/// Exponential backoff by number of requests, for each kind of work. The caller names a kind by a hash. Work that has
/// become quick again is misjudged fewer times than it was slow.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    failing: BTreeMap<u64, Failing>,
}

#[derive(Debug, Default)]
struct Failing {
    failures: u32,
    skips: u32,
}

impl Backoff {
    /// Whether to skip this attempt. Otherwise, make it and call [`Backoff::record`].
    pub(crate) fn skips(&mut self, kind: u64) -> bool {
        let failing = self.failing.get_mut(&kind).filter(|failing| failing.skips > 0);
        failing.map(|failing| failing.skips -= 1).is_some()
    }

    pub(crate) fn record(&mut self, kind: u64, has_succeeded: bool) {
        if has_succeeded {
            self.failing.remove(&kind);
            return;
        }
        if self.failing.len() == KINDS_MAX {
            self.failing.clear();
        }
        let failing = self.failing.entry(kind).or_default();
        failing.failures = failing.failures.saturating_add(1);
        if let Some(excess) = failing.failures.checked_sub(FAILURES_MIN) {
            failing.skips = 2u32.saturating_pow(excess + 1).min(SKIPS_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attempts(backoff: &mut Backoff, kind: u64, requests: usize, succeeds: bool) -> usize {
        let attempt = |_| (!backoff.skips(kind)).then(|| backoff.record(kind, succeeds));
        (0..requests).filter_map(attempt).count()
    }

    #[test]
    fn failing_attempts_become_rare_until_one_succeeds() {
        let backoff = &mut Backoff::default();
        assert_eq!(attempts(backoff, 1, 1000, false), 22);
        assert_eq!(attempts(backoff, 2, 10, true), 10);
        assert!(attempts(backoff, 1, 100, true) >= 100 - SKIPS_MAX as usize);
        assert!(backoff.failing.is_empty());
        (0..5000).for_each(|kind| backoff.record(kind, false));
        assert!(backoff.failing.len() <= KINDS_MAX);
    }
}
