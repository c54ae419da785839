//! Counts the connections that have chosen stale reads. The leader tells a node that has any of each commit at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Clones are handles to the same count.
#[derive(Clone, Debug, Default)]
pub(crate) struct StaleReaders(Arc<AtomicUsize>);

/// Counts as one until it is dropped.
#[derive(Debug)]
pub(crate) struct StaleReader(StaleReaders);

impl StaleReaders {
    pub(crate) fn register(&self) -> StaleReader {
        self.0.fetch_add(1, Relaxed);
        StaleReader(self.clone())
    }

    #[inline]
    pub(in crate::node) fn is_empty(&self) -> bool {
        self.0.load(Relaxed) == 0
    }
}

impl Drop for StaleReader {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Relaxed);
    }
}
