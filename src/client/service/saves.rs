//! The state of BGSAVE.

use std::sync::atomic::{AtomicBool, Ordering};

#[derive(Debug, Default)]
pub(crate) struct BackgroundSaves {
    in_progress: AtomicBool,
    last_failed: AtomicBool,
}

impl BackgroundSaves {
    pub(crate) fn in_progress(&self) -> bool {
        self.in_progress.load(Ordering::Relaxed)
    }

    /// Also true before the first save.
    pub(crate) fn last_succeeded(&self) -> bool {
        !self.last_failed.load(Ordering::Relaxed)
    }

    pub(crate) fn begin(&self) -> bool {
        !self.in_progress.swap(true, Ordering::Relaxed)
    }

    pub(crate) fn end(&self, succeeded: bool) {
        self.last_failed.store(!succeeded, Ordering::Relaxed);
        self.in_progress.store(false, Ordering::Relaxed);
    }
}
