//! Limits how many clusters one test process uses at a time.

use std::sync::{Condvar, Mutex};
use std::thread;

/// A cluster spends most of a test waiting for timeouts, so several fit on one core.
const CLUSTERS_PER_CORE: usize = 3;

/// The maximum number of clusters in use at a time.
pub fn concurrency() -> usize {
    CLUSTERS_PER_CORE * thread::available_parallelism().map_or(1, usize::from)
}

/// Permission to use a cluster, released on drop.
pub(super) enum Slot {
    Shared,
    Exclusive,
}

struct Queue {
    /// Shared slots requested so far, which is also the next ticket number.
    requested: usize,
    /// Shared slots released so far.
    released: usize,
    exclusive: bool,
}

static QUEUE: Mutex<Queue> = Mutex::new(Queue {
    requested: 0,
    released: 0,
    exclusive: false,
});
static RELEASED: Condvar = Condvar::new();

impl Slot {
    /// Waits for a shared slot, in order of arrival.
    pub(super) fn shared() -> Slot {
        Slot::shared_after(|| ()).0
    }

    /// The same, but runs `prepare` while it is in the queue.
    pub(super) fn shared_after<T>(prepare: impl FnOnce() -> T) -> (Slot, T) {
        let limit = concurrency();
        let mut queue = QUEUE.lock().unwrap();
        let ticket = queue.requested;
        queue.requested += 1;
        drop(RELEASED.wait_while(queue, |queue| queue.exclusive));
        // The slot comes first, so that a panic releases it.
        let prepared = (Slot::Shared, prepare());
        let mut queue = QUEUE.lock().unwrap();
        while ticket >= queue.released + limit {
            queue = RELEASED.wait(queue).unwrap();
        }
        prepared
    }

    /// Waits until no other slot is held and no shared one is wanted. Going last avoids draining the running tests
    /// once for each exclusive test.
    pub(super) fn exclusive() -> Slot {
        let mut queue = QUEUE.lock().unwrap();
        while queue.exclusive || queue.released < queue.requested {
            queue = RELEASED.wait(queue).unwrap();
        }
        queue.exclusive = true;
        Slot::Exclusive
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut queue = QUEUE.lock().unwrap();
        match self {
            Slot::Shared => queue.released += 1,
            Slot::Exclusive => queue.exclusive = false,
        }
        RELEASED.notify_all();
    }
}
