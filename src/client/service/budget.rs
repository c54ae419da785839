//! Bounds the memory of pending requests and unread replies across all connections.
//!
//! Ten thousand connections at their individual limits would take tens of gigabytes, so all that a connection holds
//! beyond a small allowance counts here. While the total is over the limit, connections that exceed their allowance get
//! BUSY or are not read from. Values that replies share with the store are bounded by `pins` instead.

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Notify;

pub(crate) use crate::base::limits::ALLOWANCE_BYTES;

#[derive(Debug)]
pub(crate) struct Budget {
    max_bytes: AtomicUsize,
    used: AtomicUsize,
    /// Notified when the total falls below the limit.
    freed: Notify,
}

/// One connection's part of the budget.
#[derive(Debug)]
pub(crate) struct Share<'a> {
    budget: &'a Budget,
    held: usize,
}

impl Budget {
    pub(crate) fn new(max_bytes: usize) -> Budget {
        Budget {
            max_bytes: AtomicUsize::new(max_bytes),
            used: AtomicUsize::new(0),
            freed: Notify::new(),
        }
    }

    /// What is held beyond the allowances, in bytes.
    pub(crate) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    pub(crate) fn max_bytes(&self) -> usize {
        self.max_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn lower_to(&self, bytes: usize) {
        self.max_bytes.fetch_min(bytes, Ordering::Relaxed);
    }

    pub(crate) fn is_over(&self) -> bool {
        self.used() > self.max_bytes()
    }

    pub(crate) fn share(&self) -> Share<'_> {
        Share {
            budget: self,
            held: 0,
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

impl Share<'_> {
    /// Sets the number of bytes that the connection holds.
    pub(crate) fn set(&mut self, held: usize) {
        let counted = |held: usize| held.saturating_sub(ALLOWANCE_BYTES);
        let (before, now) = (counted(self.held), counted(held));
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

    /// Whether the total is within the limit, or this share within the allowance.
    pub(crate) fn is_within_budget(&self) -> bool {
        self.held <= ALLOWANCE_BYTES || !self.budget.is_over()
    }

    /// Caps a read of `wanted` bytes to the remaining allowance while the total is over the limit.
    pub(crate) fn may_read(&self, wanted: usize) -> usize {
        if self.budget.is_over() {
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
        let budget = Budget::new(100);
        let (mut first, mut second) = (budget.share(), budget.share());
        first.set(ALLOWANCE_BYTES);
        assert_eq!(budget.used(), 0);
        first.set(ALLOWANCE_BYTES + 100);
        assert!(!budget.is_over() && first.is_within_budget());
        second.set(ALLOWANCE_BYTES + 1);
        assert!(budget.is_over() && !first.is_within_budget() && !second.is_within_budget());
        assert_eq!(second.may_read(5), 0);
        second.set(ALLOWANCE_BYTES - 3);
        budget.available().await;
        first.set(ALLOWANCE_BYTES + 200);
        assert!(second.is_within_budget(), "the allowance is everybody's");
        assert_eq!((second.may_read(5), first.may_read(5)), (3, 0));
        let (room, ()) = tokio::join!(budget.available(), async { drop(first) });
        assert_eq!((room, budget.used()), ((), 0));
        assert_eq!(second.may_read(5), 5);
    }
}
