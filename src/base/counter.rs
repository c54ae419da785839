//! A thread-safe event counter.

use std::sync::atomic::{AtomicU64, Ordering};

/// A count that only grows, except on [`Counter::reset`]. It does not order other memory accesses.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    /// Adds `n`.
    pub(crate) fn add(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }

    /// Returns the current count.
    pub(crate) fn load(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Resets the count to 0.
    pub(crate) fn reset(&self) {
        self.0.store(0, Ordering::Relaxed);
    }
}

/// Counts the lookups that find their key, and those that do not.
#[derive(Debug, Default)]
pub(crate) struct HitCounters {
    pub(crate) hits: Counter,
    pub(crate) misses: Counter,
}
