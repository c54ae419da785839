//! Returns a thread's empty pages to mimalloc, from where a purge can return them to the system.
//!
//! mimalloc keeps an empty page of each size for its thread, and frees those only while the thread allocates. A page
//! has up to 512 KiB, so after a burst of large requests an idle thread can keep several megabytes.

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

const IDLE: Duration = Duration::from_millis(100);

/// Visits each page of this thread that is not full. With another global allocator, it does nothing.
#[allow(unsafe_code)]
pub(crate) fn release_empty_pages() {
    // SAFETY: may be called by any thread at any time.
    unsafe { libmimalloc_sys::mi_collect(false) }
}

/// Also returns all free pages to the system. That takes too long for a thread that serves clients.
#[allow(unsafe_code)]
pub(crate) fn purge() {
    // SAFETY: may be called by any thread at any time.
    unsafe { libmimalloc_sys::mi_collect(true) }
}

/// Receives a worker's next job, and releases its empty pages if none comes soon. `None` once all senders are gone.
pub(crate) fn next_job<T>(queue: &Receiver<T>) -> Option<T> {
    match queue.recv_timeout(IDLE) {
        Err(RecvTimeoutError::Timeout) => {
            release_empty_pages();
            queue.recv().ok()
        }
        received => received.ok(),
    }
}
