//! Bounds the time that TLS handshakes take in one round over the tasks.
//!
//! A signature can take milliseconds and cannot yield, so a burst of new clients would delay heartbeats for seconds.
//! All handshakes therefore share a budget for each round. Those that have begun get more, so that they end before
//! their clients give up.
//!
//! Tasks return from a yield in no particular order, so newcomers could overtake a waiting handshake for ever. They are
//! therefore admitted in batches, in the order of arrival. A plain queue would admit only one in each round.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::Poll;

use futures::{pending, poll};
use tokio::sync::Semaphore;
use tokio::task::yield_now;
use tokio::time::Instant;

/// A handshake begins only while all have taken less than this in a round. It continues up to twice that.
const ROUND_NS: u64 = 12_000_000;

/// The next batch is admitted once all of these have begun.
const BATCH: usize = 64;

/// The TLS handshakes of a node's clients.
#[derive(Debug)]
pub(crate) struct Handshakes {
    /// The free places in the current batch.
    places: Semaphore,
    /// How many places have been left so far.
    left: AtomicUsize,
    /// The time of all handshakes so far, and its value at the start of this round.
    total_ns: AtomicU64,
    earlier_ns: AtomicU64,
}

/// A place in the current batch, which is left also if the handshake is cancelled.
struct Place<'a>(&'a Handshakes);

impl Drop for Place<'_> {
    fn drop(&mut self) {
        if self.0.left.fetch_add(1, Ordering::Relaxed) % BATCH == BATCH - 1 {
            self.0.places.add_permits(BATCH);
        }
    }
}

impl Handshakes {
    pub(crate) fn new() -> Handshakes {
        Handshakes {
            places: Semaphore::new(BATCH),
            left: AtomicUsize::new(0),
            total_ns: AtomicU64::new(0),
            earlier_ns: AtomicU64::new(0),
        }
    }

    /// Runs a handshake, but polls it only while the round has time left.
    pub(crate) async fn run<T>(&self, handshake: impl Future<Output = T>) -> T {
        let mut handshake = pin!(handshake);
        self.await_first_turn().await;
        loop {
            let start = Instant::now();
            let step = poll!(&mut handshake);
            let took_ns = start.elapsed().as_nanos() as u64;
            self.total_ns.fetch_add(took_ns, Ordering::Relaxed);
            match step {
                Poll::Ready(result) => return result,
                Poll::Pending => pending!(),
            }
            self.await_time(2 * ROUND_NS).await;
        }
    }

    async fn await_first_turn(&self) {
        // The semaphore is never closed.
        if let Ok(permit) = self.places.acquire().await {
            permit.forget();
        }
        let _place = Place(self);
        self.await_time(ROUND_NS).await;
    }

    async fn await_time(&self, budget_ns: u64) {
        let total_ns = || self.total_ns.load(Ordering::Relaxed);
        let earlier = &self.earlier_ns;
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
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::FutureExt;
    use tokio::sync::oneshot;
    use tokio::task::JoinSet;

    use super::*;

    /// The steps that fit into a round.
    const STEPS: u64 = 4;

    /// Charges a step, while the clock is paused. Returns how many came before it.
    fn step(handshakes: &Handshakes) -> u64 {
        handshakes.total_ns.fetch_add(ROUND_NS / STEPS, Ordering::Relaxed) / (ROUND_NS / STEPS)
    }

    fn steps(handshakes: &Handshakes) -> u64 {
        handshakes.total_ns.load(Ordering::Relaxed) / (ROUND_NS / STEPS)
    }

    #[tokio::test(start_paused = true)]
    async fn other_tasks_run_between_the_steps_of_many_handshakes() {
        const COUNT: u64 = 200;
        let (handshakes, mut clients) = (Arc::new(Handshakes::new()), JoinSet::new());
        for _ in 0..COUNT {
            let handshakes = Arc::clone(&handshakes);
            clients.spawn(async move {
                let two_steps = async {
                    step(&handshakes);
                    yield_now().await;
                    step(&handshakes);
                };
                handshakes.run(two_steps).await;
            });
        }
        let other = tokio::spawn(async move {
            let (mut seen, mut most) = (0, 0);
            while seen < 2 * COUNT {
                let now = steps(&handshakes);
                (seen, most) = (now, most.max(now - seen));
                yield_now().await;
            }
            most
        });
        // Its turn can be the first of one round and the last of the next.
        let most = other.await.unwrap();
        assert!(most <= 4 * STEPS, "{most} steps in a row");
    }

    #[tokio::test(start_paused = true)]
    async fn newcomers_do_not_keep_overtaking_a_handshake() {
        const CLIENTS: u64 = 200;
        let (handshakes, mut clients) = (Arc::new(Handshakes::new()), JoinSet::new());
        for _ in 0..CLIENTS {
            let handshakes = Arc::clone(&handshakes);
            clients.spawn(async move {
                let mut longest = 0;
                while steps(&handshakes) < 20 * CLIENTS {
                    let arrival = steps(&handshakes);
                    longest = longest.max(handshakes.run(async { step(&handshakes) }).await - arrival);
                }
                longest
            });
        }
        let longest = clients.join_all().await.into_iter().max().unwrap();
        assert!(
            longest <= CLIENTS + BATCH as u64,
            "one waited for {longest} others"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_handshake_that_has_begun_goes_before_new_ones() {
        let handshakes = Handshakes::new();
        let (send, receive) = oneshot::channel();
        let mut begun = pin!(handshakes.run(receive));
        assert!(poll!(&mut begun).is_pending());
        handshakes.total_ns.store(ROUND_NS, Ordering::Relaxed);
        send.send(()).unwrap();
        assert!(poll!(pin!(handshakes.run(async {}))).is_pending());
        assert!(poll!(begun).is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn a_cancelled_handshake_leaves_its_place() {
        let handshakes = Handshakes::new();
        handshakes.total_ns.store(ROUND_NS, Ordering::Relaxed);
        for _ in 0..BATCH {
            assert_eq!(handshakes.run(async {}).now_or_never(), None);
        }
        assert_eq!(handshakes.places.available_permits(), BATCH);
    }
}
