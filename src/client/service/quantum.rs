//! Bounds the work that a connection does before it yields its thread.
//!
//! A connection that waits for the node yields anyway. One that can reply by itself, to a pipeline of PING or of queued
//! commands, would run for as long as its socket has input, and delay heartbeats. It therefore charges its work to a
//! quantum, and yields when that is spent. The more connections are waiting for their next quantum, the shorter it is.
//!
//! A TLS handshake cannot yield during a signature, which can take milliseconds. All handshakes therefore share one
//! budget for each round. Those that have begun get more, so that they end before their clients give up.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures::{pending, poll};
use tokio::task::yield_now;
use tokio::time::Instant;

/// The time that all busy connections share in one round over the tasks.
const ROUND_NS: u64 = 32_000_000;

/// A TLS handshake begins only while all have taken less than this in such a round. It continues up to twice that.
const HANDSHAKES_NS: u64 = 12_000_000;

/// The bounds of one quantum. With a shorter one, most of the time would go to system calls.
const MIN_NS: u64 = 64_000;
const MAX_NS: u64 = 2_000_000;

/// The minimum charge for a request, so that a quantum has at most 1,000 whatever the clock says.
const REQUEST_NS: u64 = 2_000;

/// The charge for a byte of input, which may hold nothing but empty lines, and for a byte of output.
const INPUT_BYTE_NS: u64 = 16;
const OUTPUT_BYTE_NS: u64 = 2;

/// The charge for one of the [`Steps`](crate::base::glob::Steps) of pub/sub.
const STEP_NS: u64 = 5;

/// The connections that share a node's threads.
#[derive(Debug, Default)]
pub(crate) struct Contenders {
    /// The number of those that have spent their quantum and wait for the next.
    waiting: AtomicU64,
    ignores_time: bool,
    /// The time of all handshakes so far, and its value at the start of this round.
    handshakes_ns: AtomicU64,
    earlier_handshakes_ns: AtomicU64,
}

/// The work that one connection has done since it last yielded.
#[derive(Debug)]
pub(crate) struct Quantum<'a> {
    contenders: &'a Contenders,
    used_ns: u64,
}

/// Counts as a contender until it is dropped, also if the connection is killed.
struct Waiting<'a>(&'a Contenders);

impl Contenders {
    /// Charges every request the minimum, so that a connection yields at the same points in every run.
    pub(crate) fn ignoring_time() -> Contenders {
        Contenders {
            ignores_time: true,
            ..Contenders::default()
        }
    }

    pub(crate) fn quantum(&self) -> Quantum<'_> {
        Quantum {
            contenders: self,
            used_ns: 0,
        }
    }

    /// Runs a TLS handshake, but polls it only while this round has time left for handshakes.
    pub(crate) async fn handshake<T>(&self, handshake: impl Future<Output = T>) -> T {
        let (mut handshake, mut budget_ns) = (pin!(handshake), HANDSHAKES_NS);
        loop {
            self.await_time_for_handshakes(budget_ns).await;
            budget_ns = 2 * HANDSHAKES_NS;
            let start = Instant::now();
            let step = poll!(&mut handshake);
            let took_ns = start.elapsed().as_nanos() as u64;
            self.handshakes_ns.fetch_add(took_ns, Ordering::Relaxed);
            match step {
                Poll::Ready(result) => return result,
                Poll::Pending => pending!(),
            }
        }
    }

    async fn await_time_for_handshakes(&self, budget_ns: u64) {
        let total_ns = || self.handshakes_ns.load(Ordering::Relaxed);
        let earlier = &self.earlier_handshakes_ns;
        loop {
            let earlier_ns = earlier.load(Ordering::Relaxed);
            if total_ns() < earlier_ns + budget_ns {
                return;
            }
            yield_now().await;
            // Of the handshakes that have yielded in a round, only the first to return starts the next one.
            let _ = earlier.compare_exchange(earlier_ns, total_ns(), Ordering::Relaxed, Ordering::Relaxed);
        }
    }

    fn join(&self) -> Waiting<'_> {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        Waiting(self)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Quantum<'_> {
    /// Charges a request that the connection has executed itself.
    pub(crate) fn on_request(&mut self, took: Duration) {
        let most_ns = if self.contenders.ignores_time { 0 } else { MAX_NS };
        self.used_ns += (took.as_nanos().min(most_ns.into()) as u64).max(REQUEST_NS);
    }

    pub(crate) fn on_input(&mut self, bytes: usize) {
        self.used_ns += bytes as u64 * INPUT_BYTE_NS;
    }

    pub(crate) fn on_output(&mut self, bytes: usize) {
        self.used_ns += bytes as u64 * OUTPUT_BYTE_NS;
    }

    pub(crate) fn on_steps(&mut self, steps: usize) {
        self.used_ns += steps as u64 * STEP_NS;
    }

    /// Does one short part of a long request, which is charged like a request. Yields first if that is due.
    pub(crate) async fn run<T>(&mut self, work: impl FnOnce() -> T) -> T {
        self.yield_if_spent().await;
        let start = Instant::now();
        let result = work();
        self.on_request(start.elapsed());
        result
    }

    /// Runs `advance` until it is ready.
    pub(crate) async fn complete<T>(&mut self, mut advance: impl FnMut() -> Poll<T>) -> T {
        loop {
            if let Poll::Ready(result) = self.run(&mut advance).await {
                return result;
            }
        }
    }

    #[inline]
    pub(crate) fn is_spent(&self) -> bool {
        let share_ns = || ROUND_NS / (self.contenders.waiting.load(Ordering::Relaxed) + 1);
        self.used_ns >= MIN_NS && self.used_ns >= share_ns().min(MAX_NS)
    }

    /// Lets all other tasks run if the quantum is spent, and returns whether it was.
    pub(crate) async fn yield_if_spent(&mut self) -> bool {
        if !self.is_spent() {
            return false;
        }
        let _waiting = self.contenders.join();
        yield_now().await;
        self.used_ns = 0;
        true
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::sync::oneshot;
    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn other_tasks_run_between_the_steps_of_many_handshakes() {
        const COUNT: u64 = 40;
        let (contenders, steps) = (Arc::new(Contenders::default()), Arc::new(AtomicU64::new(0)));
        let mut handshakes = JoinSet::new();
        for _ in 0..COUNT {
            let (contenders, steps) = (Arc::clone(&contenders), Arc::clone(&steps));
            let handshake = async move {
                for _ in 0..2 {
                    std::thread::sleep(Duration::from_nanos(HANDSHAKES_NS / 4));
                    steps.fetch_add(1, Ordering::Relaxed);
                    yield_now().await;
                }
            };
            handshakes.spawn(async move { contenders.handshake(handshake).await });
        }
        let other = tokio::spawn(async move {
            let (mut seen, mut most) = (0, 0);
            while seen < 2 * COUNT {
                let now = steps.load(Ordering::Relaxed);
                (seen, most) = (now, most.max(now - seen));
                yield_now().await;
            }
            most
        });
        // Its turn can be the first of one round and the last of the next.
        let most = other.await.unwrap();
        assert!(most <= 2 * 8, "{most} steps in a row");
        handshakes.join_all().await;
    }

    #[tokio::test]
    async fn a_handshake_that_has_begun_goes_before_new_ones() {
        let contenders = Contenders::default();
        let (send, receive) = oneshot::channel();
        let mut begun = pin!(contenders.handshake(receive));
        assert!(poll!(&mut begun).is_pending());
        contenders.handshakes_ns.store(HANDSHAKES_NS, Ordering::Relaxed);
        send.send(()).unwrap();
        assert!(poll!(pin!(contenders.handshake(async {}))).is_pending());
        assert!(poll!(begun).is_ready());
    }

    #[test]
    fn the_quantum_shrinks_as_more_connections_wait_for_one() {
        let contenders = Contenders::default();
        let requests = |waiting: usize, took| {
            let _waiting: Vec<_> = (0..waiting).map(|_| contenders.join()).collect();
            let mut quantum = contenders.quantum();
            (1..).find(|_| {
                quantum.on_request(took);
                quantum.is_spent()
            })
        };
        let counts = [10_000, 159, 15, 0].map(|waiting| requests(waiting, Duration::ZERO));
        assert_eq!(counts, [32, 100, 1000, 1000].map(Some));
        assert_eq!(requests(0, Duration::from_millis(1)), Some(2));
    }
}
