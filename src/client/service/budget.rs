//! Bounds the memory of pending requests and unread replies across all connections.
//!
//! Ten thousand connections at their individual limits would take tens of gigabytes, so all that a connection holds
//! beyond a small allowance counts here. While the total is over the limit, connections that exceed their allowance get
//! BUSY or are not read from. Values that replies share with the store are bounded by `pins` instead.
//!
//! A node with little free memory paces connections before that, without errors. Once the budget is *tight*, only the
//! connection with the *overdraft* reads beyond its allowance, because incomplete requests would wait for each other.
//! The next connection takes the overdraft from a slow one, but much later if the budget is *exhausted*.
//!
//! The ledger decides when the budget is tight or exhausted. A connection that has waited 30 seconds for the overdraft
//! gets `BUSY`. One that stays silent while it holds the overdraft is closed after 5 minutes. The replies to reads of
//! over 32 KiB take turns in the same way. So do requests of over 1 MiB, in a budget of their own that they cannot
//! crowd others out of, and whose overdraft is valid even over the limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{Mutex, Notify};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

pub(crate) use crate::base::limits::ALLOWANCE_BYTES;
use crate::node::Ledger;

/// How long a connection keeps the overdraft while another waits for it, normally and with an exhausted budget.
pub(crate) const TURN: Duration = Duration::from_millis(100);
const LONG_TURN: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Budget {
    max_bytes: usize,
    ledger: Arc<Ledger>,
    used: AtomicUsize,
    /// Notified when the total falls below the limit.
    freed: Notify,
    /// The last one granted. The lock keeps the waiting connections in order.
    overdraft: Mutex<Option<(Overdraft, Instant)>>,
}

/// The permission to exceed a tight budget. It ends when the connection or the budget drops its copy.
#[derive(Debug)]
pub(crate) struct Overdraft(CancellationToken);

impl Drop for Overdraft {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

/// One connection's part of the budget.
#[derive(Debug)]
pub(crate) struct Share<'a> {
    budget: &'a Budget,
    held: usize,
    pub(crate) overdraft: Option<Overdraft>,
}

impl Budget {
    pub(crate) fn new(max_bytes: usize, ledger: &Arc<Ledger>) -> Budget {
        Budget {
            max_bytes,
            ledger: Arc::clone(ledger),
            used: AtomicUsize::new(0),
            freed: Notify::new(),
            overdraft: Mutex::default(),
        }
    }

    /// What is held beyond the allowances, in bytes.
    pub(crate) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    pub(crate) fn max_bytes(&self) -> usize {
        self.max_bytes
    }

    pub(crate) fn is_over(&self) -> bool {
        self.used() > self.max_bytes()
    }

    pub(crate) fn is_tight(&self) -> bool {
        self.used() > self.unpaced_bytes()
    }

    pub(crate) fn unpaced_bytes(&self) -> usize {
        self.at_most(self.ledger.unpaced_share(self.used() as u64))
    }

    fn at_most(&self, bytes: u64) -> usize {
        self.max_bytes.min(usize::try_from(bytes).unwrap_or(usize::MAX))
    }

    pub(crate) fn ledger(&self) -> &Arc<Ledger> {
        &self.ledger
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.used() > self.capacity_bytes()
    }

    /// The limit, or less if the node has little free memory.
    pub(crate) fn capacity_bytes(&self) -> usize {
        self.at_most(self.ledger.share(self.used() as u64))
    }

    /// Waits for the overdraft. If the budget is exhausted, nobody loses it while `must_wait` holds.
    pub(crate) async fn overdraft(&self, must_wait: impl Fn() -> bool) -> Overdraft {
        let mut last = self.overdraft.lock().await;
        if let Some((Overdraft(held), since)) = &*last {
            let may_keep = || {
                since.elapsed() < TURN || self.is_exhausted() && (since.elapsed() < LONG_TURN || must_wait())
            };
            while may_keep() && timeout(TURN, held.cancelled()).await.is_err() {}
        }
        let token = CancellationToken::new();
        *last = Some((Overdraft(token.clone()), Instant::now()));
        Overdraft(token)
    }

    pub(crate) fn share(&self) -> Share<'_> {
        Share {
            budget: self,
            held: 0,
            overdraft: None,
        }
    }

    /// Waits until the sum is within the limit.
    pub(crate) async fn available(&self) {
        loop {
            let freed = self.freed.notified();
            if !self.is_over() {
                return;
            }
            freed.await;
        }
    }
}

/// The part of a share that counts towards the total.
pub(crate) fn counted(held: usize) -> usize {
    held.saturating_sub(ALLOWANCE_BYTES)
}

impl Share<'_> {
    /// Sets the number of bytes that the connection holds.
    #[inline]
    pub(crate) fn set(&mut self, held: usize) {
        match counted(self.held.max(held)) {
            0 if self.overdraft.is_none() => self.held = held,
            _ => self.set_counted(held),
        }
    }

    fn set_counted(&mut self, held: usize) {
        let (before, now) = (counted(self.held), counted(held));
        // An overdraft is for one request, and the start of the next may have arrived with it.
        self.overdraft
            .take_if(|_| held < ALLOWANCE_BYTES.max(self.held / 2) || !self.budget.is_tight());
        self.held = held;
        if now == before {
            return;
        }
        let used = &self.budget.used;
        if now > before {
            used.fetch_add(now - before, Ordering::Relaxed);
            return;
        }
        let sum = used.fetch_sub(before - now, Ordering::Relaxed);
        let max = self.budget.max_bytes();
        if sum > max && sum - (before - now) <= max {
            self.budget.freed.notify_waiters();
        }
    }

    /// What the other shares leave, in a budget of memory that is not in use yet.
    pub(crate) fn available_bytes(&self) -> usize {
        let others = self.budget.used().saturating_sub(counted(self.held));
        self.budget
            .at_most(self.budget.ledger.share(0))
            .saturating_sub(others)
    }

    /// Whether the total is within the limit, or this share within the allowance.
    pub(crate) fn is_within_budget(&self) -> bool {
        self.held <= ALLOWANCE_BYTES || !self.budget.is_over()
    }

    /// Caps a read of `wanted` bytes to the remaining allowance while the budget is tight.
    #[inline]
    pub(crate) fn may_read(&self, wanted: usize, may_overdraw: bool) -> usize {
        let is_valid = |Overdraft(token): &Overdraft| may_overdraw && !token.is_cancelled();
        if self.budget.is_tight() && !self.overdraft.as_ref().is_some_and(is_valid) {
            wanted.min(ALLOWANCE_BYTES.saturating_sub(self.held))
        } else {
            wanted
        }
    }
}

impl Drop for Share<'_> {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn usage_beyond_the_allowance_counts_until_it_is_released() {
        let budget = Budget::new(100, &Arc::default());
        let (mut first, mut second) = (budget.share(), budget.share());
        first.set(ALLOWANCE_BYTES);
        assert_eq!(budget.used(), 0);
        first.set(ALLOWANCE_BYTES + 100);
        assert!(!budget.is_over() && first.is_within_budget());
        second.set(ALLOWANCE_BYTES + 1);
        assert!(budget.is_over() && !first.is_within_budget() && !second.is_within_budget());
        assert_eq!(second.may_read(5, true), 0);
        second.set(ALLOWANCE_BYTES - 3);
        budget.available().await;
        first.set(ALLOWANCE_BYTES + 200);
        assert!(second.is_within_budget(), "the allowance is everybody's");
        assert_eq!((second.may_read(5, true), first.may_read(5, true)), (3, 0));
        let (room, ()) = tokio::join!(budget.available(), async { drop(first) });
        assert_eq!((room, budget.used()), ((), 0));
        assert_eq!(second.may_read(5, true), 5);
    }

    #[tokio::test]
    async fn the_overdraft_passes_on_when_its_holder_is_done_or_slow() {
        let ledger = Arc::<Ledger>::default();
        let budget = Budget::new(usize::MAX, &ledger);
        let (mut first, mut second) = (budget.share(), budget.share());
        first.set(1_000_000);
        second.set(1_000_000);
        assert_eq!(first.may_read(5, true), 5);

        ledger.set_free(crate::node::MemoryState::Full, 2_100_000);
        let start = Instant::now();
        first.overdraft = Some(budget.overdraft(|| true).await);
        assert_eq!((first.may_read(5, true), second.may_read(5, true)), (5, 0));
        second.overdraft = Some(budget.overdraft(|| true).await);
        assert_eq!((first.may_read(5, true), second.may_read(5, true)), (0, 5));
        assert!(start.elapsed() >= TURN);

        second.set(1_200_000);
        assert!(
            timeout(LONG_TURN + 3 * TURN, budget.overdraft(|| true))
                .await
                .is_err()
        );
        second.overdraft = Some(budget.overdraft(|| false).await);
        second.set(60_000);
        assert!(timeout(TURN / 2, budget.overdraft(|| true)).await.is_ok());
    }
}
