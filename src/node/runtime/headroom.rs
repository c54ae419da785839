//! Tells connections how much memory the node has left for them.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::base::limits::{ALLOCATION_MIN_ONE_IN, EXECUTION_MIN_BYTES};

/// The latest measurement. Without a limit on resident memory, nothing is short.
#[derive(Debug)]
pub(crate) struct Headroom {
    buffer_bytes: AtomicUsize,
    /// 0 until the first measurement.
    limit_bytes: AtomicUsize,
}

impl Default for Headroom {
    fn default() -> Headroom {
        Headroom {
            buffer_bytes: AtomicUsize::new(usize::MAX),
            limit_bytes: AtomicUsize::new(0),
        }
    }
}

/// The share of its limit that a node has for buffers when it is at that limit.
const FULL_ONE_IN: usize = 16;

impl Headroom {
    /// A node measures nothing while it loads its state, which may fill it.
    pub(super) fn assume_full(&self, limit_bytes: u64) {
        self.buffer_bytes
            .store(saturated(limit_bytes) / FULL_ONE_IN, Ordering::Relaxed);
    }

    pub(crate) fn record(&self, allocation_bytes: u64, limit_bytes: u64) {
        self.buffer_bytes
            .store(saturated(allocation_bytes), Ordering::Relaxed);
        self.limit_bytes.store(saturated(limit_bytes), Ordering::Relaxed);
    }

    /// What one kind of buffer may take: half of the memory that is still free beside it.
    #[inline]
    pub(crate) fn buffer_bytes(&self) -> usize {
        self.buffer_bytes.load(Ordering::Relaxed)
    }

    /// What one request or transaction may take while it arrives. A larger one could not be copied into an entry. The
    /// minimum is twice the smallest execution budget.
    #[inline]
    pub(crate) fn request_bytes(&self) -> usize {
        match self.limit_bytes() {
            0 => usize::MAX,
            limit => self
                .buffer_bytes()
                .saturating_mul(2)
                .max(limit / 12)
                .max(2 * EXECUTION_MIN_BYTES),
        }
    }

    /// Whether the process is within an eighth of its limit, or above it.
    pub(crate) fn is_short(&self) -> bool {
        self.buffer_bytes() < self.limit_bytes() / 8
    }

    /// Whether the process exceeds its limit by a sixteenth.
    pub(crate) fn is_critical(&self) -> bool {
        self.buffer_bytes() < self.limit_bytes() / FULL_ONE_IN / 2
    }

    /// Whether the process exceeds its limit by 3/32, from where the free memory counts as its minimum.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.buffer_bytes() <= self.limit_bytes() / ALLOCATION_MIN_ONE_IN
    }

    /// What slow readers may pin, if memory is critical: as much as the largest reply.
    pub(crate) fn pinned_bytes(&self) -> Option<usize> {
        self.is_critical().then(|| self.request_bytes())
    }

    fn limit_bytes(&self) -> usize {
        self.limit_bytes.load(Ordering::Relaxed)
    }
}

fn saturated(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}
