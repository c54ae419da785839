//! Bounds the work that a connection does before it yields its thread.
//!
//! A connection that waits for the node yields anyway. One that can reply by itself, to a pipeline of PING or of queued
//! commands, would run for as long as its socket has input, and delay heartbeats. It therefore charges its work to a
//! quantum, and yields when that is spent. The more connections are waiting for their next quantum, the shorter it is.

use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use tokio::task::yield_now;
use tokio::time::Instant;

/// The time that all busy connections share in one round over the tasks.
const ROUND_NS: u64 = 32_000_000;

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
    pub(crate) fn quantum(&self) -> Quantum<'_> {
        Quantum {
            contenders: self,
            used_ns: 0,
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
        self.used_ns += (took.as_nanos().min(MAX_NS.into()) as u64).max(REQUEST_NS);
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
    use super::*;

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
