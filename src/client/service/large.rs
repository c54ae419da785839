//! Bounds the large requests of all connections, apart from the ordinary budget so that they do not crowd it.
//!
//! **Receiving.** What a connection holds beyond [`LARGE_BYTES`] counts against a budget of its own, whose overdraft
//! is valid even over the limit.
//!
//! **Writing.** Large writes enter the node a few at a time. The others wait in their connections, so that they do not
//! queue ahead of small writes in the log or fill the leader's limit on uncommitted entries.

use std::sync::Arc;

use tokio::sync::{Semaphore, SemaphorePermit};

use super::budget::Budget;
pub(crate) use crate::base::limits::LARGE_BYTES;
use crate::node::Headroom;

/// The total size of the large writes that a node has in flight, unless a single one is larger.
const IN_FLIGHT_MAX_BYTES: u32 = 16 << 20;

#[derive(Debug)]
pub(crate) struct LargeRequests {
    pub(crate) budget: Budget,
    in_flight: Semaphore,
}

impl LargeRequests {
    pub(crate) fn new(max_bytes: usize, headroom: &Arc<Headroom>) -> LargeRequests {
        LargeRequests {
            budget: Budget::new(max_bytes, headroom),
            in_flight: Semaphore::new(IN_FLIGHT_MAX_BYTES as usize),
        }
    }

    /// Waits until a write of this size may be submitted. Callers are served in order.
    pub(crate) async fn admit(&self, bytes: usize) -> Option<SemaphorePermit<'_>> {
        // With little free memory, each byte takes several permits.
        let weight = (IN_FLIGHT_MAX_BYTES as usize).div_ceil(self.budget.unpaced_bytes().max(1));
        let permits = u32::try_from(bytes.saturating_mul(weight))
            .unwrap_or(u32::MAX)
            .min(IN_FLIGHT_MAX_BYTES);
        self.in_flight.acquire_many(permits).await.ok()
    }
}
