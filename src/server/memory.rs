//! The limit on the process's resident memory: its default, and requests to the allocator to release free memory.

use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use indicatif::HumanBytes;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::Running;
use crate::base::{lock, platform};
use crate::client::Service;
use crate::kv::Restore;
use crate::node::{Limit, MemoryState};
use crate::storage::outline;

/// Whether a purge was requested. Like the allocator, it belongs to the process and not to a node.
static PURGE: (Mutex<bool>, Condvar) = (Mutex::new(false), Condvar::new());

/// Blocks until the node is short of memory or has become quiet, or for `timeout`. The caller then has its allocator
/// release free memory.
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
    match Limit::resolve(configured, available) {
        None if configured.is_some() => {}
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

/// Warns as soon as a starting node's data turns out to exceed the limit, because the kernel would end the process
/// without a message. The node continues: its log may delete keys, and a full node can still be drained.
pub(super) async fn watch_start(service: Arc<Service>, dir: PathBuf, configured: Option<u64>) -> Option<()> {
    const INTERVAL: Duration = Duration::from_millis(5);
    let limit = Limit::resolve(configured, platform::available_memory_bytes())?;
    let measure = move || {
        let snapshot = outline::snapshot_head(&dir).and_then(Restore::footprint_in_head);
        (snapshot.unwrap_or(0), outline::log_bytes(&dir))
    };
    let mut resident = platform::ResidentMemory::open().ok()?;
    let base_bytes = resident.bytes().ok()?;
    let (snapshot_bytes, log_bytes) = spawn_blocking(measure).await.ok()?;
    while resident.bytes().ok()?.max(snapshot_bytes) < limit.start_of(MemoryState::Full) {
        if !service.is_loading() && service.node().published().level().is_some() {
            return None;
        }
        sleep(INTERVAL).await;
    }
    let needed_bytes = resident
        .bytes()
        .ok()?
        .max(base_bytes + snapshot_bytes + log_bytes);
    tracing::warn!(
        "the data may not fit into limits.max_resident_memory ({limit}); if the node is killed or full, give it a \
         container of about {}",
        HumanBytes(Limit::container_for(needed_bytes))
    );
    Some(())
}
