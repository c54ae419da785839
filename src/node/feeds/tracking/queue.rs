//! Invalidations, and the bounded queue in which they wait for a connection.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::task::AtomicWaker;

use crate::base::limits::{INVALIDATIONS_MAX_BYTES, INVALIDATIONS_SHORT_BYTES};
use crate::base::lock;
use crate::kv::DbIndex;

/// The approximate memory of an item of a queue, and of a key in it without its name.
const ITEM_BYTES: usize = 64;

/// What a client must drop from its cache.
#[derive(Clone, Debug)]
pub(crate) enum Invalidation {
    All,
    Keys(Arc<ChangedKeys>),
}

/// Counts towards [`Memory`] once, however many queues share it.
#[derive(Debug)]
pub(crate) struct ChangedKeys {
    keys: Vec<(DbIndex, Bytes)>,
    bytes: usize,
    memory: Arc<Memory>,
}

/// The memory of a node's queued invalidations.
#[derive(Debug, Default)]
pub(super) struct Memory {
    pub(super) bytes: AtomicUsize,
    pub(super) max_bytes: AtomicUsize,
}

/// The invalidations that a connection has yet to send.
///
/// An invalidation that overtook the reply which it invalidates would leave that reply in the cache. Each therefore
/// waits for the replies to the requests that had observed the state when it was queued.
#[derive(Debug, Default)]
pub(crate) struct Invalidations {
    backlog: Mutex<Backlog>,
    is_signalled: AtomicBool,
    waker: AtomicWaker,
}

#[derive(Debug, Default)]
struct Backlog {
    /// Each with the value that `barrier` had when it was queued.
    items: VecDeque<(u64, Invalidation)>,
    bytes: usize,
    /// The number of the connection's replies that must precede the next invalidation.
    barrier: u64,
    has_ended: bool,
}

impl Invalidation {
    pub(super) fn of(keys: Vec<(DbIndex, Bytes)>, memory: &Arc<Memory>) -> Invalidation {
        let bytes = keys.iter().map(|(_, key)| ITEM_BYTES + key.len()).sum();
        memory.bytes.fetch_add(bytes, Ordering::Relaxed);
        let memory = Arc::clone(memory);
        Invalidation::Keys(Arc::new(ChangedKeys { keys, bytes, memory }))
    }

    /// Removes the keys that `keep` rejects. Returns `None` if nothing is left.
    pub(crate) fn filter(self, keep: impl Fn(DbIndex, &[u8]) -> bool) -> Option<Invalidation> {
        let Invalidation::Keys(changed) = &self else {
            return Some(self);
        };
        let kept = changed.keys.iter().filter(|(db, key)| keep(*db, key));
        let kept: Vec<_> = kept.cloned().collect();
        (!kept.is_empty()).then(|| Invalidation::of(kept, &changed.memory))
    }

    fn bytes(&self) -> usize {
        match self {
            Invalidation::All => ITEM_BYTES,
            Invalidation::Keys(changed) => ITEM_BYTES + changed.bytes,
        }
    }

    fn queue_max_bytes(&self) -> usize {
        match self {
            Invalidation::Keys(changed) if changed.memory.is_over() => INVALIDATIONS_SHORT_BYTES,
            _ => INVALIDATIONS_MAX_BYTES,
        }
    }
}

impl ChangedKeys {
    pub(crate) fn names(&self) -> impl ExactSizeIterator<Item = &Bytes> {
        self.keys.iter().map(|(_, key)| key)
    }
}

impl Drop for ChangedKeys {
    fn drop(&mut self) {
        self.memory.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Memory {
    fn is_over(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) > self.max_bytes.load(Ordering::Relaxed)
    }
}

impl Invalidations {
    /// Makes later invalidations wait for the reply to this request.
    pub(super) fn hold_for(&self, ticket: u64) {
        let mut backlog = lock(&self.backlog);
        backlog.barrier = backlog.barrier.max(ticket.saturating_add(1));
    }

    pub(crate) fn push(&self, invalidation: Invalidation) {
        let mut backlog = lock(&self.backlog);
        let barrier = backlog.barrier;
        backlog.bytes += invalidation.bytes();
        if backlog.bytes <= invalidation.queue_max_bytes() {
            backlog.items.push_back((barrier, invalidation));
        } else {
            // The oldest changes must not wait for the newest reply, or repeated overflows would postpone them forever.
            let oldest = backlog.items.front().map(|(oldest, _)| *oldest);
            let barriers = oldest
                .filter(|oldest| *oldest < barrier)
                .into_iter()
                .chain([barrier]);
            backlog.items = barriers.map(|barrier| (barrier, Invalidation::All)).collect();
            backlog.bytes = backlog.items.len() * ITEM_BYTES;
        }
        drop(backlog);
        self.signal();
    }

    /// No further invalidations can be guaranteed.
    pub(super) fn end(&self) {
        lock(&self.backlog).has_ended = true;
        self.signal();
    }

    /// Wakes the connection.
    pub(crate) fn signal(&self) {
        if !self.is_signalled.swap(true, Ordering::SeqCst) {
            self.waker.wake();
        }
    }

    /// Whether anything has happened since the last [`Self::take`].
    #[inline]
    pub(crate) fn is_signalled(&self) -> bool {
        self.is_signalled.load(Ordering::SeqCst)
    }

    /// Waits for [`Self::is_signalled`].
    #[inline]
    pub(crate) fn poll_signal(&self, context: &Context<'_>) -> Poll<()> {
        self.waker.register(context.waker());
        match self.is_signalled() {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    }

    /// Removes what may be sent after this number of replies. Returns `None` if the queue has ended.
    pub(crate) fn take(&self, replies: u64) -> Option<Vec<Invalidation>> {
        self.is_signalled.store(false, Ordering::SeqCst);
        let mut backlog = lock(&self.backlog);
        if backlog.has_ended {
            return None;
        }
        let count = backlog.items.partition_point(|(barrier, _)| *barrier <= replies);
        let due: Vec<_> = backlog.items.drain(..count).map(|(_, item)| item).collect();
        backlog.bytes -= due.iter().map(Invalidation::bytes).sum::<usize>();
        if backlog.items.is_empty() {
            backlog.items.shrink_to(INVALIDATIONS_SHORT_BYTES / ITEM_BYTES);
        }
        Some(due)
    }
}
