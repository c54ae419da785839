//! The limit on the process's resident memory: its default, and requests to the allocator to release free memory.

use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use super::Running;
use crate::base::{lock, platform};
use crate::node::Limit;

/// Whether a purge was requested. Like the allocator, it belongs to the process and not to a node.
static PURGE: (Mutex<bool>, Condvar) = (Mutex::new(false), Condvar::new());

/// Blocks until the node is short of memory or has become quiet, or for `timeout`. The caller then has its allocator
/// release free memory.
#[doc(hidden)]
pub fn wait_for_memory_pressure(timeout: Duration) {
    let (requested, changed) = &PURGE;
    let waited = changed.wait_timeout_while(lock(requested), timeout, |requested| !*requested);
    *waited.unwrap_or_else(PoisonError::into_inner).0 = false;
}

fn request_purge() {
    // The other thread has a low priority, and must not delay the event loop. The next measurement asks again.
    if let Ok(mut requested) = PURGE.0.try_lock() {
        *requested = true;
        PURGE.1.notify_one();
    }
}

/// Applies `limits.max_resident_memory`; `None` stands for `"auto"`.
pub(super) fn limit(running: &Running, configured: Option<u64>) {
    let available = platform::available_memory_bytes();
    match configured.map(Limit::new).or(available.map(Limit::within)) {
        Some(limit) if limit == Limit::new(0) => {}
        Some(limit) => {
            tracing::info!(
                bytes = limit.shown_bytes(),
                available_bytes = available,
                "limits.max_resident_memory"
            );
            running.node.limit_resident_memory(limit, request_purge);
        }
        None => {
            tracing::warn!("cannot tell how much memory there is; limits.max_resident_memory has no default")
        }
    }
}
