//! Client-side caching: tells this node's clients which of their cached keys the change history has invalidated.
//!
//! Every node applies every write, so tracking is local. Whenever the tracker cannot name the changed keys, or that
//! would exceed a bound, it invalidates everything, which is always correct.

mod broadcasts;
mod queue;
mod table;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;

use crate::base::limits::TRACKED_REQUEST_KEYS_MAX;
use crate::base::lock;
use crate::kv::{DbIndex, History, Store};
use broadcasts::Broadcasts;
use queue::Memory;
pub(crate) use queue::{Invalidation, Invalidations};
use table::Table;

/// The most invalidations that one event loop iteration queues for changed keys: some tens of milliseconds of work.
const ITERATION_STEPS: usize = 128 << 10;

/// The most events that are searched for the keys that a script has read.
const SEARCH_EVENTS_MAX: u64 = 16 << 10;

/// How many keys are evicted or freed at once: enough to make space for the longest key, and in each iteration.
const EVICTIONS_PER_KEY: usize = 64;
const SLICE_KEYS: usize = 4096;

/// A key that is still there this long after its deadline is invalidated without waiting for its removal. Redis, too,
/// looks for expired keys ten times a second.
const OVERDUE_MS: u64 = 100;

/// The time between two searches for such keys, and the most keys that one visits.
const OVERDUE_INTERVAL_MS: u64 = 25;
const OVERDUE_KEYS_MAX: usize = 4096;

/// The tracking clients of a node. Clones are handles to the same ones.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tracker(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    /// Whether there are clients, or keys left to free. Changes only under the lock.
    is_active: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    clients: BTreeMap<u64, Client>,
    last_id: u64,
    table: Table,
    broadcasts: Broadcasts,
    queued: Arc<Memory>,
    /// The limit for the table and for the queues, if the node has enough memory.
    max_bytes: Option<usize>,
    /// The client whose write is recorded next, if it has set NOLOOP.
    writer: Option<u64>,
    steps: usize,
    /// Whether this iteration ends by invalidating everything.
    is_lost: bool,
    /// The keys that are due up to this log time have been invalidated.
    overdue_ms: u64,
}

#[derive(Debug)]
struct Client {
    queue: Arc<Invalidations>,
    ignores_own_writes: bool,
    /// The revision of the last write that it was not told of.
    ignored: u64,
}

/// The figures of INFO.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TrackingStats {
    pub(crate) clients: usize,
    pub(crate) keys: usize,
    pub(crate) items: usize,
    pub(crate) prefixes: usize,
    pub(crate) bytes: usize,
}

/// One client's part in tracking, which ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Registration {
    tracker: Tracker,
    id: u64,
    queue: Arc<Invalidations>,
    prefixes: Vec<Bytes>,
}

impl Tracker {
    pub(crate) fn register(&self) -> Registration {
        let (mut state, queue) = (self.lock(), Arc::<Invalidations>::default());
        state.last_id += 1;
        let id = state.last_id;
        let client = Client {
            queue: Arc::clone(&queue),
            ignores_own_writes: false,
            ignored: 0,
        };
        state.clients.insert(id, client);
        self.0.is_active.store(true, Relaxed);
        Registration {
            tracker: self.clone(),
            id,
            queue,
            prefixes: Vec::new(),
        }
    }

    /// Limits the memory of the table, and separately that of the queues.
    pub(crate) fn set_max_bytes(&self, bytes: usize) {
        self.lock().max_bytes = Some(bytes);
        self.limit_memory(bytes);
    }

    /// Lowers that limit to what the node's memory allows now.
    pub(super) fn limit_memory(&self, bytes: usize) {
        let mut state = self.lock();
        let bytes = state.max_bytes.unwrap_or(usize::MAX).min(bytes);
        state.table.max_bytes = bytes;
        state.queued.max_bytes.store(bytes, Relaxed);
    }

    /// The memory of the table, and of the queues.
    pub(super) fn bytes(&self) -> (usize, usize) {
        let state = self.lock();
        (state.table.bytes(), state.queued.bytes.load(Relaxed))
    }

    /// 0 means no limit.
    pub(crate) fn max_keys(&self) -> usize {
        self.lock().table.max_keys
    }

    pub(crate) fn set_max_keys(&self, keys: usize) {
        let mut state = self.lock();
        state.table.max_keys = keys;
        state.evict(SLICE_KEYS);
    }

    pub(crate) fn stats(&self) -> TrackingStats {
        let state = self.lock();
        TrackingStats {
            clients: state.clients.len(),
            keys: state.table.len(),
            items: state.table.items(),
            prefixes: state.broadcasts.len(),
            bytes: state.table.bytes() + state.queued.bytes.load(Relaxed),
        }
    }

    #[inline]
    pub(in crate::node) fn is_active(&self) -> bool {
        self.0.is_active.load(Relaxed)
    }

    /// Records that a request has read these keys, or will. No change may be recorded between the read and this call.
    pub(crate) fn on_read(&self, id: u64, ticket: u64, keys: &[Bytes]) {
        let mut state = self.lock();
        let State { clients, table, .. } = &mut *state;
        let Some(client) = clients.get(&id) else { return };
        client.queue.hold_for(ticket);
        if keys.len() > TRACKED_REQUEST_KEYS_MAX {
            return client.queue.push(Invalidation::All);
        }
        for key in keys {
            table.insert(key, id, |reader| clients.contains_key(reader));
        }
        table.free(keys.len());
        state.evict(keys.len() * EVICTIONS_PER_KEY);
    }

    /// Records that the next changes are those of this request.
    pub(crate) fn before_write(&self, id: u64, ticket: u64) {
        let mut state = self.lock();
        let Some(client) = state.clients.get(&id) else {
            return;
        };
        client.queue.hold_for(ticket);
        state.writer = client.ignores_own_writes.then_some(id);
    }

    /// Lets `record` add an entry's changes to the history, and invalidates the changed keys.
    #[cold]
    pub(super) fn follow(&self, history: &mut History, record: impl FnOnce(&mut History)) {
        let (start, clearings) = (history.end(), history.clearings());
        record(history);
        let mut state = self.lock();
        let writer = state.writer.take();
        if let Some(client) = writer.and_then(|id| state.clients.get_mut(&id)) {
            client.ignored = history.newest();
        }
        state.is_lost |= history.clearings() != clearings;
        for (_, event) in history.since(start) {
            state.is_lost |= state.steps > ITERATION_STEPS;
            if state.is_lost {
                break;
            }
            state.on_changed(event.db, event.key, writer.filter(|_| !event.is_expiry()));
        }
    }

    /// Invalidates the keys whose TTL has ended while something holds up the log.
    #[inline]
    pub(in crate::node) fn follow_time(&self, store: &Store, time_ms: u64) {
        if self.is_active() {
            self.lock().invalidate_overdue(store, time_ms);
        }
    }

    /// Sends the broadcasts, or invalidates everything if that is due.
    #[cold]
    pub(super) fn end_iteration(&self) {
        let mut guard = self.lock();
        let state = &mut *guard;
        state.steps = 0;
        if std::mem::take(&mut state.is_lost) {
            state.table.clear();
            state.broadcasts.discard();
            for client in state.clients.values() {
                client.queue.push(Invalidation::All);
            }
        }
        state
            .broadcasts
            .flush(&state.queued, ITERATION_STEPS, |id, invalidation| {
                if let Some(client) = state.clients.get(&id) {
                    client.queue.push(invalidation);
                }
            });
        state.evict(SLICE_KEYS);
        let has_garbage = state.table.free(SLICE_KEYS);
        self.0
            .is_active
            .store(has_garbage || !state.clients.is_empty(), Relaxed);
    }

    /// Tells all clients that this node may miss changes from now on.
    pub(super) fn end_all(&self) {
        self.lock().clients.values().for_each(|client| client.queue.end());
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.0.state)
    }
}

impl State {
    fn on_changed(&mut self, db: DbIndex, key: &[u8], writer: Option<u64>) {
        self.steps += self.broadcasts.record(db, key, writer);
        let Some((key, mut readers)) = self.table.remove(key) else {
            return;
        };
        if let Some(writer) = writer
            && let Ok(at) = readers.binary_search(&writer)
        {
            // It is not told, so it may cache the key further.
            readers.remove(at);
            self.table.insert(&key, writer, |_| true);
        }
        self.steps += readers.len();
        self.invalidate(key, &readers);
    }

    #[cold]
    fn invalidate_overdue(&mut self, store: &Store, time_ms: u64) {
        let (since_ms, until_ms) = (self.overdue_ms, time_ms.saturating_sub(OVERDUE_MS));
        if until_ms.abs_diff(since_ms) < OVERDUE_INTERVAL_MS {
            return;
        }
        self.overdue_ms = until_ms;
        let mut count = 0;
        let is_complete = store.visit_due(until_ms, |db, key, at_ms| {
            if at_ms > since_ms {
                self.on_changed(db, key, None);
            }
            count += 1;
            count < OVERDUE_KEYS_MAX
        });
        // If the log advances, this is a mass expiry, and the removals follow.
        self.is_lost |= !is_complete && store.time_ms() < until_ms;
    }

    fn evict(&mut self, max_keys: usize) {
        for _ in 0..max_keys {
            let Some((key, readers)) = self.table.evict() else {
                break;
            };
            self.invalidate(key, &readers);
        }
    }

    fn invalidate(&self, key: Bytes, readers: &[u64]) {
        let invalidation = Invalidation::of(vec![(DbIndex::ZERO, key)], &self.queued);
        for client in readers.iter().filter_map(|id| self.clients.get(id)) {
            client.queue.push(invalidation.clone());
        }
    }
}

impl Registration {
    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    pub(crate) fn queue(&self) -> &Invalidations {
        &self.queue
    }

    pub(crate) fn prefixes(&self) -> &[Bytes] {
        &self.prefixes
    }

    /// Subscribes to the changes of all keys with this prefix.
    pub(crate) fn add_prefix(&mut self, prefix: &[u8]) {
        if let Err(at) = self.prefixes.binary_search_by(|known| known[..].cmp(prefix)) {
            let prefix = Bytes::copy_from_slice(prefix);
            self.tracker.lock().broadcasts.insert(prefix.clone(), self.id);
            self.prefixes.insert(at, prefix);
        }
    }

    /// Tracks keys that a request has read at some point since the event `since`. Invalidates those that may have
    /// changed meanwhile.
    pub(crate) fn on_earlier_read(&self, history: &History, since: u64, ticket: u64, keys: Vec<Bytes>) {
        let ignored = self
            .tracker
            .lock()
            .clients
            .get(&self.id)
            .map(|client| client.ignored);
        let (mut unchanged, mut changed) = (BTreeSet::from_iter(keys), Vec::new());
        let first = history
            .since(since)
            .next()
            .map_or(history.end(), |(first, _)| first);
        if first > since || history.end() - since > SEARCH_EVENTS_MAX {
            changed.extend(std::mem::take(&mut unchanged));
        }
        for (_, event) in history.since(since) {
            if unchanged.is_empty() {
                break;
            }
            if Some(event.revision) != ignored || event.is_expiry() {
                changed.extend(unchanged.take(event.key));
            }
        }
        self.tracker.on_read(self.id, ticket, &Vec::from_iter(unchanged));
        for key in changed {
            self.queue.push(self.invalidation(DbIndex::ZERO, vec![key]));
        }
    }

    /// Sets NOLOOP.
    pub(crate) fn ignore_own_writes(&self, ignores: bool) {
        if let Some(client) = self.tracker.lock().clients.get_mut(&self.id) {
            client.ignores_own_writes = ignores;
        }
    }

    /// An invalidation of keys that were not tracked.
    pub(crate) fn invalidation(&self, db: DbIndex, keys: Vec<Bytes>) -> Invalidation {
        let keys = keys.into_iter().map(|key| (db, key)).collect();
        Invalidation::of(keys, &self.tracker.lock().queued)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut state = self.tracker.lock();
        state.clients.remove(&self.id);
        for prefix in &self.prefixes {
            state.broadcasts.remove(prefix, self.id);
        }
        if state.clients.is_empty() {
            state.table.clear();
        }
    }
}
