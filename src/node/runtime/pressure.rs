//! Backpressure under overload, and the driver's share of its thread.
//!
//! The driver shares one thread with up to ten thousand connections, or shares the CPUs with them if
//! `limits.client_threads` is set. To keep throughput at its peak:
//!
//! - Connections reject requests beyond `max_pending` themselves, at a fraction of the driver's cost.
//! - After a rejection, the limit drops to 100 ms of work, which bounds the wait for any reply.
//! - While a round over all tasks is slow, connections read less per round, so peer messages are not delayed.
//! - A busy driver keeps the thread for as long as all other tasks had it together.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tokio::runtime::{Handle, RuntimeMetrics};

/// A round over all tasks that takes longer than this is slow.
const ROUND_MAX: Duration = Duration::from_millis(20);

/// The bounds of what a connection may read per round. With smaller reads, reading costs more than rejecting.
const READ_MIN_BYTES: usize = 16 << 10;
const READ_MAX_BYTES: usize = 64 << 10;

/// The driver keeps the thread no longer than this, so that heartbeats leave in time.
const STAY_MAX: Duration = Duration::from_millis(20);

/// The target queueing delay while requests are being rejected.
const WAIT: Duration = Duration::from_millis(100);

/// The lowest limit. Without it, nothing would be admitted after a pause in which no request completed.
const WAITING_MIN: usize = 1024;

/// How long the node counts as overloaded after a rejection.
const COOLDOWN: Duration = Duration::from_secs(1);

/// The limits that the driver publishes to the connections.
#[derive(Debug)]
pub struct Pressure {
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
    pub fn must_reject(&self) -> bool {
        let must_reject = self.capacity.load(Ordering::Relaxed) <= 0;
        if must_reject {
            self.has_rejected.store(true, Ordering::Relaxed);
        }
        must_reject
    }

    /// The bytes that a connection may read per round; `None` if there is no limit.
    pub fn read_limit_bytes(&self) -> Option<usize> {
        let bytes = self.read_limit_bytes.load(Ordering::Relaxed);
        (bytes < READ_MAX_BYTES).then_some(bytes)
    }

    /// Halves or doubles the read limit, according to the duration of the last round.
    fn on_round(&self, round: Duration) {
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

    pub fn submitted(&self, requests: usize) {
        self.capacity.fetch_sub(requests as i64, Ordering::Relaxed);
        self.queued.fetch_add(requests as i64, Ordering::Relaxed);
    }

    /// Counts requests that have left the queue.
    pub fn taken(&self, requests: usize) {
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
#[derive(Debug)]
struct Limit {
    waiting: usize,
    /// The requests completed after `since`.
    done: usize,
    since: Instant,
    /// The recent number of completions per `WAIT`.
    throughput: usize,
    overloaded_until: Instant,
}

impl Limit {
    fn new(now: Instant) -> Limit {
        Limit {
            waiting: 0,
            done: 0,
            since: now,
            throughput: 0,
            overloaded_until: now,
        }
    }

    fn count(&mut self, now: Instant, arrived: usize, waiting: usize) {
        self.done += (self.waiting + arrived).saturating_sub(waiting);
        self.waiting = waiting;
        if now - self.since >= WAIT {
            // A pause, such as an election, says little about later throughput.
            self.throughput = self.done.max(self.throughput / 2);
            (self.done, self.since) = (0, now);
        }
    }

    fn capacity(&self, now: Instant, max_pending: usize) -> usize {
        let is_overloaded = now < self.overloaded_until && self.waiting > 0;
        let most = if is_overloaded {
            self.throughput.max(WAITING_MIN).min(max_pending)
        } else {
            max_pending
        };
        most.saturating_sub(self.waiting)
    }
}

/// The driver's share of its thread.
#[derive(Debug)]
pub struct ThreadShare {
    runtime: RuntimeMetrics,
    pressure: Arc<Pressure>,
    left_at: Instant,
    back_at: Instant,
    parks: u64,
    stays_until: Instant,
    limit: Limit,
}

impl ThreadShare {
    /// Must be called in the driver's runtime.
    pub fn new(pressure: Arc<Pressure>) -> ThreadShare {
        ThreadShare {
            runtime: Handle::current().metrics(),
            pressure,
            left_at: Instant::now(),
            back_at: Instant::now(),
            parks: 0,
            stays_until: Instant::now(),
            limit: Limit::new(Instant::now()),
        }
    }

    /// Whether a busy driver may continue without yielding.
    pub fn may_continue(&self) -> bool {
        Instant::now() < self.stays_until
    }

    /// Call before yielding. Returns how long the driver held the thread.
    pub fn leave(&mut self) -> Duration {
        self.left_at = Instant::now();
        self.parks = self.runtime.worker_park_count(0);
        self.left_at - self.back_at
    }

    pub fn resume(&mut self) {
        let now = Instant::now();
        // If the thread has parked meanwhile, no task has waited for long.
        let round = if self.runtime.worker_park_count(0) == self.parks {
            now - self.left_at
        } else {
            Duration::ZERO
        };
        self.pressure.on_round(round);
        self.back_at = now;
        self.stays_until = now + round.min(STAY_MAX);
    }

    /// Ends an iteration, given the number of requests that arrived in it and that are still pending.
    pub fn end(&mut self, arrived: usize, waiting: usize, max_pending: usize) {
        let now = Instant::now();
        self.limit.count(now, arrived, waiting);
        if self.pressure.set_capacity(self.limit.capacity(now, max_pending)) {
            self.limit.overloaded_until = now + COOLDOWN;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;
    use crate::node::{Node, Operation, Request, Stamp, Submission};

    /// Lets others have the thread for so long.
    async fn others_work(time: Duration) {
        let busy = tokio::spawn(async move {
            let start = Instant::now();
            while start.elapsed() < time {}
        });
        tokio::task::yield_now().await;
        assert!(busy.is_finished());
    }

    #[tokio::test]
    async fn the_driver_keeps_the_thread_as_long_as_other_tasks_had_it() {
        let pressure = Arc::<Pressure>::default();
        let mut share = ThreadShare::new(Arc::clone(&pressure));
        share.leave();
        others_work(ROUND_MAX + Duration::from_millis(1)).await;
        share.resume();
        assert!(pressure.read_limit_bytes().is_some());
        assert!(share.stays_until >= share.left_at + ROUND_MAX * 2);
        share.leave();
        others_work(STAY_MAX * 2).await;
        share.resume();
        assert!(
            share.stays_until <= Instant::now() + STAY_MAX,
            "heartbeats leave in time"
        );
    }

    #[tokio::test]
    async fn an_idle_thread_causes_no_backpressure() {
        let pressure = Arc::<Pressure>::default();
        let mut share = ThreadShare::new(Arc::clone(&pressure));
        share.leave();
        tokio::time::sleep(ROUND_MAX * 2).await;
        share.resume();
        assert!(pressure.read_limit_bytes().is_none() && !share.may_continue());
    }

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
            let operation = Operation::Snapshot;
            let submission = Submission {
                requests: vec![Request { ticket, operation }],
                answers: mpsc::unbounded_channel().0,
                at: Stamp::default(),
            };
            node.submit(submission).unwrap();
            queue.recv().await.unwrap();
        }
        ThreadShare::new(Arc::clone(&queue.shared.pressure)).end(0, 0, MAX_PENDING);
        assert!(!node.refuses());
    }

    #[test]
    fn the_pending_limit_is_lower_after_a_rejection_until_the_cooldown_ends() {
        const MAX_PENDING: usize = 65536;
        let start = Instant::now();
        let mut limit = Limit::new(start);
        // 5000 are done in each tenth of a second, and all others wait.
        let mut now = start;
        for tenth in 1..=13 {
            now = start + WAIT * tenth;
            limit.count(now, 10_000, 5000 * tenth as usize);
        }
        assert_eq!(limit.capacity(now, MAX_PENDING), MAX_PENDING - 65_000);
        limit.overloaded_until = now + COOLDOWN;
        assert_eq!(limit.capacity(now, MAX_PENDING), 0);
        limit.count(now, 0, 4000);
        assert_eq!(limit.capacity(now, MAX_PENDING), 1000);
        assert_eq!(
            limit.capacity(now, 4100),
            100,
            "it is never more than max_pending"
        );
        assert_eq!(limit.capacity(now + COOLDOWN, MAX_PENDING), MAX_PENDING - 4000);
        // Nothing is done for a while, and those who come after it are let in.
        for pause in 0..20 {
            limit.count(now + WAIT * pause, 0, 1000);
        }
        assert_eq!(limit.capacity(now, MAX_PENDING), WAITING_MIN - 1000);
        limit.count(now, 0, 0);
        assert_eq!(limit.capacity(now, MAX_PENDING), MAX_PENDING, "nobody waits");
    }
}
