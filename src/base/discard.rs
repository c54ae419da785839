//! Frees large values on a background thread.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::thread;

use super::platform::next_job;

/// The number of values that were passed to [`discard`] in this process and have not been freed yet.
pub(crate) fn pending_discards() -> usize {
    PENDING_DISCARDS.load(Ordering::Relaxed)
}

static PENDING_DISCARDS: AtomicUsize = AtomicUsize::new(0);

/// Counts a value in [`pending_discards`] until it is dropped.
struct Pending;

impl Pending {
    fn new() -> Pending {
        PENDING_DISCARDS.fetch_add(1, Ordering::Relaxed);
        Pending
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        PENDING_DISCARDS.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Drops a large value on a background thread.
pub(crate) fn discard(garbage: Box<dyn Send>) {
    // The fields of a tuple are dropped in order.
    type Counted = (Box<dyn Send>, Pending);
    static DISCARDED: LazyLock<Sender<Counted>> = LazyLock::new(|| {
        // Bounded by what was already in memory.
        let (sender, discarded) = channel();
        let drop_all = move || std::iter::from_fn(|| next_job(&discarded)).for_each(drop);
        // If the thread cannot start, sending fails and the sender drops the value.
        let _ = thread::Builder::new().name("discard".into()).spawn(drop_all);
        sender
    });
    let _ = DISCARDED.send((garbage, Pending::new()));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reports the number of pending values while it is dropped.
    struct Probe(Sender<usize>);

    impl Drop for Probe {
        fn drop(&mut self) {
            self.0.send(pending_discards()).unwrap();
        }
    }

    #[test]
    fn a_value_is_pending_until_it_has_been_freed() {
        let (sender, counts) = channel();
        discard(Box::new(Probe(sender)));
        assert_ne!(counts.recv().unwrap(), 0);
    }
}
