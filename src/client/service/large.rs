//! Bounds the large requests of all connections, apart from the ordinary budget so that they do not crowd it.
//!
//! **Receiving.** What a connection holds beyond [`LARGE_BYTES`] counts against a budget of its own. Incomplete
//! requests can fill it and would then wait for each other, so one connection at a time may overdraw it.
//!
//! **Writing.** Large writes enter the node a few at a time. The others wait in their connections, so that they do not
//! queue ahead of small writes in the log or fill the leader's limit on uncommitted entries.

use tokio::sync::{Semaphore, SemaphorePermit};

use super::budget::Budget;
pub(crate) use crate::base::limits::LARGE_BYTES;

/// The total size of the large writes that a node has in flight, unless a single one is larger.
const IN_FLIGHT_MAX_BYTES: u32 = 16 << 20;

#[derive(Debug)]
pub(crate) struct LargeRequests {
    pub(crate) budget: Budget,
    overdraft: Semaphore,
    in_flight: Semaphore,
}

impl LargeRequests {
    pub(crate) fn new(max_bytes: usize) -> LargeRequests {
        LargeRequests {
            budget: Budget::new(max_bytes),
            overdraft: Semaphore::new(1),
            in_flight: Semaphore::new(IN_FLIGHT_MAX_BYTES as usize),
        }
    }

    /// Waits until the budget has capacity, or until the caller may overdraw it.
    pub(crate) async fn available(&self, wants_overdraft: bool) -> Option<SemaphorePermit<'_>> {
        tokio::select! {
            biased;
            () = self.budget.available() => None,
            permit = self.overdraft.acquire(), if wants_overdraft => permit.ok(),
        }
    }

    /// Waits until a write of this size may be submitted. Callers are served in order.
    pub(crate) async fn admit(&self, bytes: usize) -> Option<SemaphorePermit<'_>> {
        let permits = u32::try_from(bytes).unwrap_or(u32::MAX).min(IN_FLIGHT_MAX_BYTES);
        self.in_flight.acquire_many(permits).await.ok()
    }
}
