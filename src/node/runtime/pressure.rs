//! More load than a node can bear: what connections are told of it, and the driver's part of the thread that it shares
//! with them.
//!
//! Connections and driver are tasks of one thread, each of which gets its turn, and there may be ten thousand
//! connections; where `limits.client_threads` gives them other threads, they share the processors. So that the node
//! goes on doing what it has taken in at the rate at which it does it best,
//!
//! - what is over `max_pending` is refused where it is read, which costs a fraction of asking the driver;
//! - once something was refused, no more may wait than is done in a tenth of a second, so that whoever has to wait
//!   behind it, and be it for a refusal, does not wait for long;
//! - as long as a round of all turns takes long, connections read less and less in theirs, and the rest waits in the
//!   sockets: messages from other nodes have a turn in each round too;
//! - the driver, if it has more to do, goes on for as long as all others had together.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tokio::runtime::{Handle, RuntimeMetrics};

/// A round that takes so long is too long.
const ROUND_MAX: Duration = Duration::from_millis(20);

/// The bounds of what a connection may read in one turn. In small pieces, reading costs more than refusing.
const PIECE_MIN_BYTES: usize = 16 << 10;
const PIECE_MAX_BYTES: usize = 64 << 10;

/// The driver keeps the thread no longer than this, so that heartbeats leave in time.
const STAY_MAX: Duration = Duration::from_millis(20);

/// How long a request waits about, while others are refused.
const WAIT: Duration = Duration::from_millis(100);

/// So many may wait in any case, or a pause of all work would let nobody in after it.
const WAITING_MIN: usize = 1024;

/// So long after the last refusal the load counts as too much.
const CALM: Duration = Duration::from_secs(1);

/// What the connections of a node are told.
#[derive(Debug)]
pub struct Pressure {
    /// How many requests more may wait, as far as it is known: the driver counts, and refuses what is too much.
    room: AtomicI64,
    /// How many requests the driver has not taken yet.
    queued: AtomicI64,
    /// Whether a request was refused for want of it since the driver last asked.
    has_refused: AtomicBool,
    /// What a connection may read in one turn.
    piece_bytes: AtomicUsize,
}

impl Pressure {
    /// Before the driver has counted there is room for everything.
    pub fn new() -> Arc<Pressure> {
        Arc::new(Pressure {
            room: AtomicI64::new(i64::MAX),
            queued: AtomicI64::new(0),
            has_refused: AtomicBool::new(false),
            piece_bytes: AtomicUsize::new(PIECE_MAX_BYTES),
        })
    }

    /// Whether one request more is refused.
    pub fn refuses(&self) -> bool {
        let refuses = self.room.load(Ordering::Relaxed) <= 0;
        if refuses {
            self.has_refused.store(true, Ordering::Relaxed);
        }
        refuses
    }

    /// What a connection may read in one turn; `None` while there is no hurry, and it may go on as long as it likes.
    pub fn piece_bytes(&self) -> Option<usize> {
        let piece = self.piece_bytes.load(Ordering::Relaxed);
        (piece < PIECE_MAX_BYTES).then_some(piece)
    }

    /// A round has taken so long: half as much is read in the next one, or twice as much.
    fn on_round(&self, round: Duration) {
        let piece = self.piece_bytes.load(Ordering::Relaxed);
        let next = if round > ROUND_MAX {
            piece / 2
        } else if round < ROUND_MAX / 2 {
            piece * 2
        } else {
            piece
        };
        let next = next.clamp(PIECE_MIN_BYTES, PIECE_MAX_BYTES);
        self.piece_bytes.store(next, Ordering::Relaxed);
    }

    /// So many requests are on their way to the driver.
    pub fn submitted(&self, requests: usize) {
        self.room.fetch_sub(requests as i64, Ordering::Relaxed);
        self.queued.fetch_add(requests as i64, Ordering::Relaxed);
    }

    /// So many requests have come there, or will not.
    pub fn taken(&self, requests: usize) {
        self.queued.fetch_sub(requests as i64, Ordering::Relaxed);
    }

    /// So many requests more may wait, those on their way included. Whether any was refused since the last call.
    fn set_room(&self, room: usize) -> bool {
        let queued = self.queued.load(Ordering::Relaxed);
        self.room.store(room as i64 - queued, Ordering::Relaxed);
        self.has_refused.swap(false, Ordering::Relaxed)
    }
}

/// How many requests may wait: `max_pending`, and less for as long as more come than are done.
#[derive(Debug)]
struct Limit {
    /// How many wait.
    waiting: usize,
    /// How many were done since then.
    done: usize,
    since: Instant,
    /// How many are done within `WAIT`, as far as was seen of late.
    pace: usize,
    refusing_until: Instant,
}

impl Limit {
    fn new(now: Instant) -> Limit {
        Limit {
            waiting: 0,
            done: 0,
            since: now,
            pace: 0,
            refusing_until: now,
        }
    }

    /// `asked` requests came, and now so many wait.
    fn count(&mut self, now: Instant, asked: usize, waiting: usize) {
        self.done += (self.waiting + asked).saturating_sub(waiting);
        self.waiting = waiting;
        if now - self.since >= WAIT {
            // A pause, as for an election, says little of what comes after it.
            self.pace = self.done.max(self.pace / 2);
            (self.done, self.since) = (0, now);
        }
    }

    /// How many requests more may wait.
    fn room(&self, now: Instant, max_pending: usize) -> usize {
        let is_too_much = now < self.refusing_until && self.waiting > 0;
        let most = if is_too_much {
            self.pace.max(WAITING_MIN).min(max_pending)
        } else {
            max_pending
        };
        most.saturating_sub(self.waiting)
    }
}

/// The driver's part of its thread.
#[derive(Debug)]
pub struct Turns {
    runtime: RuntimeMetrics,
    pressure: Arc<Pressure>,
    left_at: Instant,
    back_at: Instant,
    parks: u64,
    stays_until: Instant,
    limit: Limit,
}

impl Turns {
    /// For a task of the runtime that this is called in.
    pub fn new(pressure: Arc<Pressure>) -> Turns {
        Turns {
            runtime: Handle::current().metrics(),
            pressure,
            left_at: Instant::now(),
            back_at: Instant::now(),
            parks: 0,
            stays_until: Instant::now(),
            limit: Limit::new(Instant::now()),
        }
    }

    /// Whether the driver, if it has more to do, may go on now.
    pub fn may_stay(&self) -> bool {
        Instant::now() < self.stays_until
    }

    /// The others have the thread now. For how long they had not.
    pub fn leave(&mut self) -> Duration {
        self.left_at = Instant::now();
        self.parks = self.runtime.worker_park_count(0);
        self.left_at - self.back_at
    }

    /// The driver has the thread again.
    pub fn come_back(&mut self) {
        let now = Instant::now();
        // A thread that has slept meanwhile has nobody waiting for long.
        let round = if self.runtime.worker_park_count(0) == self.parks {
            now - self.left_at
        } else {
            Duration::ZERO
        };
        self.pressure.on_round(round);
        self.back_at = now;
        self.stays_until = now + round.min(STAY_MAX);
    }

    /// The driver has taken so many requests from the queue.
    pub fn took(&self, requests: usize) {
        self.pressure.taken(requests);
    }

    /// The driver was asked so many requests in this turn, and so many wait at its end.
    pub fn end(&mut self, asked: usize, waiting: usize, max_pending: usize) {
        let now = Instant::now();
        self.limit.count(now, asked, waiting);
        if self.pressure.set_room(self.limit.room(now, max_pending)) {
            self.limit.refusing_until = now + CALM;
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
    async fn the_driver_stays_as_long_as_the_others_took() {
        let pressure = Pressure::new();
        let mut turns = Turns::new(Arc::clone(&pressure));
        turns.leave();
        others_work(ROUND_MAX + Duration::from_millis(1)).await;
        turns.come_back();
        assert!(pressure.piece_bytes().is_some());
        assert!(turns.stays_until >= turns.left_at + ROUND_MAX * 2);
        turns.leave();
        others_work(STAY_MAX * 2).await;
        turns.come_back();
        assert!(
            turns.stays_until <= Instant::now() + STAY_MAX,
            "heartbeats leave in time"
        );
    }

    #[tokio::test]
    async fn nobody_presses_where_the_thread_sleeps() {
        let pressure = Pressure::new();
        let mut turns = Turns::new(Arc::clone(&pressure));
        turns.leave();
        tokio::time::sleep(ROUND_MAX * 2).await;
        turns.come_back();
        assert!(pressure.piece_bytes().is_none() && !turns.may_stay());
    }

    #[test]
    fn pieces_shrink_while_rounds_are_long_and_grow_again() {
        let pressure = Pressure::new();
        let after = |round: Duration| {
            pressure.on_round(round);
            pressure.piece_bytes()
        };
        let (long, right, short) = (ROUND_MAX * 2, ROUND_MAX * 3 / 4, Duration::ZERO);
        assert_eq!(after(short), None);
        assert_eq!(after(long), Some(PIECE_MAX_BYTES / 2));
        assert_eq!(after(right), Some(PIECE_MAX_BYTES / 2));
        (0..20).for_each(|_| pressure.on_round(long));
        assert_eq!(after(long), Some(PIECE_MIN_BYTES));
        (0..20).for_each(|_| pressure.on_round(short));
        assert_eq!(after(short), None);
    }

    #[test]
    fn there_is_room_until_the_driver_says_otherwise() {
        let pressure = Pressure::new();
        pressure.submitted(1 << 20);
        pressure.taken(1 << 20);
        assert!(!pressure.refuses() && !pressure.set_room(2));
        pressure.submitted(1);
        assert!(
            !pressure.refuses() && !pressure.set_room(2),
            "one of the two is on its way"
        );
        pressure.submitted(1);
        assert!(pressure.refuses() && pressure.set_room(0));
        assert!(!pressure.set_room(0), "it is told once");
    }

    /// As all are while the data folder is read.
    #[tokio::test]
    async fn what_was_answered_before_the_driver_came_does_not_wait_on() {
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
        Turns::new(Arc::clone(&queue.pressure)).end(0, 0, MAX_PENDING);
        assert!(!node.refuses());
    }

    #[test]
    fn fewer_may_wait_after_a_refusal_until_it_is_calm() {
        const MAX_PENDING: usize = 65536;
        let start = Instant::now();
        let mut limit = Limit::new(start);
        // 5000 are done in each tenth of a second, and all others wait.
        let mut now = start;
        for tenth in 1..=13 {
            now = start + WAIT * tenth;
            limit.count(now, 10_000, 5000 * tenth as usize);
        }
        assert_eq!(limit.room(now, MAX_PENDING), MAX_PENDING - 65_000);
        limit.refusing_until = now + CALM;
        assert_eq!(limit.room(now, MAX_PENDING), 0);
        limit.count(now, 0, 4000);
        assert_eq!(limit.room(now, MAX_PENDING), 1000);
        assert_eq!(limit.room(now, 4100), 100, "it is never more than max_pending");
        assert_eq!(limit.room(now + CALM, MAX_PENDING), MAX_PENDING - 4000);
        // Nothing is done for a while, and those who come after it are let in.
        for pause in 0..20 {
            limit.count(now + WAIT * pause, 0, 1000);
        }
        assert_eq!(limit.room(now, MAX_PENDING), WAITING_MIN - 1000);
        limit.count(now, 0, 0);
        assert_eq!(limit.room(now, MAX_PENDING), MAX_PENDING, "nobody waits");
    }
}
