//! Backpressure under overload.
//!
//! The driver shares one thread with up to ten thousand connections, or shares the CPUs with them if
//! `limits.client_threads` is set. To keep throughput at its peak:
//!
//! - Connections reject requests beyond `max_pending` themselves, at a fraction of the driver's cost.
//! - After a rejection, the limit drops to 100 ms of work, which bounds the wait for any reply.
//! - While a round over all tasks is slow, connections read less per round, so peer messages are not delayed.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::time::Duration;

use crate::node::context::Context;
use crate::raft::Ticks;

/// A round over all tasks that takes longer than this is slow.
pub(in crate::node) const ROUND_MAX: Duration = Duration::from_millis(20);

/// The bounds of what a connection may read per round. With smaller reads, reading costs more than rejecting.
const READ_MIN_BYTES: usize = 16 << 10;
const READ_MAX_BYTES: usize = 64 << 10;

/// The target queueing delay while requests are being rejected.
const WAIT_MS: u64 = 100;

/// The lowest limit. Without it, nothing would be admitted after a pause in which no request completed.
const WAITING_MIN: usize = 1024;

/// How long the node counts as overloaded after a rejection.
const COOLDOWN_MS: u64 = 1000;

/// The limits that the driver publishes to the connections.
#[derive(Debug)]
pub(crate) struct Pressure {
    /// An estimate of how many more requests may be pending. The driver enforces the exact limit.
    capacity: AtomicI64,
    /// How many requests the driver has not taken yet.
    queued: AtomicI64,
    /// Whether a request was rejected since the driver last checked.
    has_rejected: AtomicBool,
    read_limit_bytes: AtomicUsize,
}

impl Default for Pressure {
    /// Capacity is unlimited until the driver first sets it.
    fn default() -> Pressure {
        Pressure {
            capacity: AtomicI64::new(i64::MAX),
            queued: AtomicI64::new(0),
            has_rejected: AtomicBool::new(false),
            read_limit_bytes: AtomicUsize::new(READ_MAX_BYTES),
        }
    }
}

impl Pressure {
    pub(crate) fn must_reject(&self) -> bool {
        let must_reject = self.capacity.load(Ordering::Relaxed) <= 0;
        if must_reject {
            self.has_rejected.store(true, Ordering::Relaxed);
        }
        must_reject
    }

    /// The bytes that a connection may read per round; `None` if there is no limit.
    pub(crate) fn read_limit_bytes(&self) -> Option<usize> {
        let bytes = self.read_limit_bytes.load(Ordering::Relaxed);
        (bytes < READ_MAX_BYTES).then_some(bytes)
    }

    /// Halves or doubles the read limit, according to the duration of the last round.
    pub(crate) fn on_round(&self, round: Duration) {
        let bytes = self.read_limit_bytes.load(Ordering::Relaxed);
        let next = if round > ROUND_MAX {
            bytes / 2
        } else if round < ROUND_MAX / 2 {
            bytes * 2
        } else {
            bytes
        };
        let next = next.clamp(READ_MIN_BYTES, READ_MAX_BYTES);
        self.read_limit_bytes.store(next, Ordering::Relaxed);
    }

    pub(crate) fn submitted(&self, requests: usize) {
        self.capacity.fetch_sub(requests as i64, Ordering::Relaxed);
        self.queued.fetch_add(requests as i64, Ordering::Relaxed);
    }

    /// Counts requests that have left the queue.
    pub(crate) fn taken(&self, requests: usize) {
        self.queued.fetch_sub(requests as i64, Ordering::Relaxed);
    }

    /// Sets the capacity, which includes queued requests. Returns whether any was rejected since the last call.
    fn set_capacity(&self, capacity: usize) -> bool {
        let queued = self.queued.load(Ordering::Relaxed);
        self.capacity.store(capacity as i64 - queued, Ordering::Relaxed);
        self.has_rejected.swap(false, Ordering::Relaxed)
    }
}

/// The limit on pending requests: `max_pending`, or less while requests arrive faster than they complete.
#[derive(Debug, Default)]
pub(super) struct Limit {
    waiting: usize,
    /// The requests completed after `since`.
    done: usize,
    since: Ticks,
    /// The recent number of completions per `WAIT_MS`.
    throughput: usize,
    overloaded_until: Ticks,
}

impl Limit {
    /// Ends an iteration, given the number of requests that arrived in it and that are still pending.
    pub(super) fn update(&mut self, pressure: &Pressure, cx: &Context, arrived: usize, waiting: usize) {
        let now = cx.now.ticks;
        self.count(now, arrived, waiting);
        if pressure.set_capacity(self.capacity(now, cx.options.max_pending)) {
            self.overloaded_until = now.after(COOLDOWN_MS);
        }
    }

    fn count(&mut self, now: Ticks, arrived: usize, waiting: usize) {
        self.done += (self.waiting + arrived).saturating_sub(waiting);
        self.waiting = waiting;
        if now.since(self.since) >= WAIT_MS {
            // A pause, such as an election, says little about later throughput.
            self.throughput = self.done.max(self.throughput / 2);
            (self.done, self.since) = (0, now);
        }
    }

    fn capacity(&self, now: Ticks, max_pending: usize) -> usize {
        let is_overloaded = now < self.overloaded_until && self.waiting > 0;
        let most = if is_overloaded {
            self.throughput.max(WAITING_MIN).min(max_pending)
        } else {
            max_pending
        };
        most.saturating_sub(self.waiting)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::sync::mpsc;

    use super::*;
    use crate::node::{Node, Stamp, Task, Tasks};

    #[test]
    fn the_read_limit_shrinks_while_rounds_are_long_and_grows_again() {
        let pressure = Arc::<Pressure>::default();
        let after = |round: Duration| {
            pressure.on_round(round);
            pressure.read_limit_bytes()
        };
        let (long, right, short) = (ROUND_MAX * 2, ROUND_MAX * 3 / 4, Duration::ZERO);
        assert_eq!(after(short), None);
        assert_eq!(after(long), Some(READ_MAX_BYTES / 2));
        assert_eq!(after(right), Some(READ_MAX_BYTES / 2));
        (0..20).for_each(|_| pressure.on_round(long));
        assert_eq!(after(long), Some(READ_MIN_BYTES));
        (0..20).for_each(|_| pressure.on_round(short));
        assert_eq!(after(short), None);
    }

    #[test]
    fn capacity_is_unlimited_until_the_driver_sets_it() {
        let pressure = Arc::<Pressure>::default();
        pressure.submitted(1 << 20);
        pressure.taken(1 << 20);
        assert!(!pressure.must_reject() && !pressure.set_capacity(2));
        pressure.submitted(1);
        assert!(
            !pressure.must_reject() && !pressure.set_capacity(2),
            "one of the two is on its way"
        );
        pressure.submitted(1);
        assert!(pressure.must_reject() && pressure.set_capacity(0));
        assert!(!pressure.set_capacity(0), "it is told once");
    }

    /// As all are while the data directory is read.
    #[tokio::test]
    async fn requests_completed_before_the_driver_started_are_not_pending() {
        const MAX_PENDING: usize = 2;
        let (node, mut queue) = Node::channel(1);
        for ticket in 0..=MAX_PENDING as u64 {
            let tasks = Tasks::new(
                vec![(ticket, Task::Snapshot)],
                mpsc::unbounded_channel().0,
                Stamp::default(),
            );
            node.submit_tasks(tasks).unwrap();
            queue.recv_tasks().await.unwrap();
        }
        queue.shared.pressure.set_capacity(MAX_PENDING);
        assert!(!node.refuses());
    }

    #[test]
    fn the_pending_limit_is_lower_after_a_rejection_until_the_cooldown_ends() {
        const MAX_PENDING: usize = 65536;
        let mut limit = Limit::default();
        // 5000 are done in each tenth of a second, and all others wait.
        let mut now = Ticks(0);
        for tenth in 1..=13 {
            now = Ticks(WAIT_MS * tenth);
            limit.count(now, 10_000, 5000 * tenth as usize);
        }
        assert_eq!(limit.capacity(now, MAX_PENDING), MAX_PENDING - 65_000);
        limit.overloaded_until = now.after(COOLDOWN_MS);
        assert_eq!(limit.capacity(now, MAX_PENDING), 0);
        limit.count(now, 0, 4000);
        assert_eq!(limit.capacity(now, MAX_PENDING), 1000);
        assert_eq!(
            limit.capacity(now, 4100),
            100,
            "it is never more than max_pending"
        );
        assert_eq!(
            limit.capacity(now.after(COOLDOWN_MS), MAX_PENDING),
            MAX_PENDING - 4000
        );
        // Nothing is done for a while, and those who come after it are let in.
        for pause in 0..20 {
            limit.count(now.after(WAIT_MS * pause), 0, 1000);
        }
        assert_eq!(limit.capacity(now, MAX_PENDING), WAITING_MIN - 1000);
        limit.count(now, 0, 0);
        assert_eq!(limit.capacity(now, MAX_PENDING), MAX_PENDING, "nobody waits");
    }
}
