//! Bounds the memory that slow readers keep alive.
//!
//! A reply shares memory with the store instead of copying it: a view for RANGE, PREFIX, KEYS, SCAN, RANDOMKEY and
//! backups, or single values. That is free until the keys are overwritten or deleted. From then on the reply *pins* the
//! old data until the client has read it.
//!
//! Connections register what they hold. While anything is registered, a background task measures it periodically and
//! evicts (disconnects) the oldest readers until the total is within the limit; see `audit`. Writes and small replies
//! that are sent at once do no accounting.

mod audit;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::Instant;

use super::registry::Client;
use crate::base::lock;
use crate::kv::DbIndex;
use crate::node::{Account, HeldView, MemoryState, Node, Outcome, ReadMode, Reservation, Task};
use audit::Audit;

/// The minimum pause between audits. The limit can be exceeded by what is overwritten during one pause.
const AUDIT_INTERVAL: Duration = Duration::from_millis(50);

/// The pause is at least this multiple of the last audit's duration.
const PAUSE_FACTOR: u32 = 4;

/// For lack of memory, an audit evicts only readers that have taken this long: their values may still be in the store.
const SLOW_AFTER: Duration = Duration::from_millis(500);

/// Memory that a reply shares with the store, or did when it was made.
#[derive(Debug)]
pub(crate) enum Held {
    View(HeldView),
    /// The address and length of each value.
    Values(Vec<(usize, usize)>),
    /// The size of a reply that has its own memory, as that to a write does. It counts only when the node lacks memory.
    Copy(usize),
}

impl Held {
    pub(crate) fn values<'a>(values: impl IntoIterator<Item = &'a Bytes>) -> Held {
        Held::Values(
            values
                .into_iter()
                .map(|value| (value.as_ptr().addr(), value.len()))
                .collect(),
        )
    }
}

#[derive(Debug)]
struct Entry {
    reader: Arc<Client>,
    held: Held,
    since: Instant,
}

/// What the connections of a node hold.
#[derive(Debug)]
pub(crate) struct Pins {
    node: Node,
    /// What readers may pin beyond one copy of the data set.
    allowance_bytes: usize,
    table: Mutex<Table>,
    /// What the last audit has found.
    pinned: Mutex<Reservation>,
    /// The sum of all [`Held::Copy`], which needs no audit.
    copied_bytes: AtomicUsize,
    evictions: AtomicU64,
}

#[derive(Debug, Default)]
struct Table {
    /// In order of registration. Bounded by the requests in flight.
    entries: BTreeMap<u64, Arc<Entry>>,
    next_id: u64,
    auditor: Option<JoinHandle<()>>,
}

/// A registration, which ends when this is dropped.
#[derive(Debug)]
#[must_use]
pub(crate) struct PinGuard {
    pins: Arc<Pins>,
    id: u64,
    copy: Reservation,
}

impl PinGuard {
    pub(crate) fn is_copy(&self) -> bool {
        self.copy.bytes() > 0
    }
}

impl Drop for PinGuard {
    fn drop(&mut self) {
        self.pins
            .copied_bytes
            .fetch_sub(self.copy.bytes() as usize, Ordering::Relaxed);
        // Dropped after the lock is released.
        let _entry = lock(&self.pins.table).entries.remove(&self.id);
    }
}

impl Pins {
    pub(crate) fn new(node: Node, allowance_bytes: usize) -> Arc<Pins> {
        Arc::new(Pins {
            pinned: Mutex::new(node.ledger().open(Account::Replies)),
            node,
            allowance_bytes,
            table: Mutex::default(),
            copied_bytes: AtomicUsize::new(0),
            evictions: AtomicU64::new(0),
        })
    }

    /// The pinned bytes after the last audit.
    pub(crate) fn bytes(&self) -> usize {
        lock(&self.pinned).bytes() as usize
    }

    /// The number of readers evicted so far.
    pub(crate) fn evictions(&self) -> u64 {
        self.evictions.load(Ordering::Relaxed)
    }

    pub(crate) fn register(self: &Arc<Pins>, reader: Arc<Client>, held: Held) -> PinGuard {
        let copied_bytes = if let Held::Copy(bytes) = held { bytes } else { 0 };
        self.copied_bytes.fetch_add(copied_bytes, Ordering::Relaxed);
        let mut copy = self.node.ledger().open(Account::Replies);
        copy.set(copied_bytes as u64);
        let mut table = lock(&self.table);
        let id = table.next_id;
        table.next_id += 1;
        table.entries.insert(
            id,
            Arc::new(Entry {
                reader,
                held,
                since: Instant::now(),
            }),
        );
        if table.auditor.as_ref().is_none_or(JoinHandle::is_finished) {
            table.auditor = Some(tokio::spawn(Arc::clone(self).audit_until_empty()));
        }
        PinGuard {
            pins: Arc::clone(self),
            id,
            copy,
        }
    }

    /// Evicts a stalled reader of copies if the node cannot wait for an audit. A follower receives replies at whatever
    /// rate the leader can afford.
    pub(crate) fn on_stalled(&self, reader: &Client) {
        let bytes = self.copied_bytes.load(Ordering::Relaxed);
        if self.critical_limit_bytes().is_some_and(|limit| bytes > limit) && !reader.is_evicted() {
            tracing::warn!(
                client = reader.id,
                address = reader.address,
                "disconnecting a reader: unread replies would exhaust the memory",
            );
            self.disconnect(reader);
        }
    }

    /// What slow readers may hold, if the node is critical.
    fn critical_limit_bytes(&self) -> Option<usize> {
        let ledger = self.node.ledger();
        (ledger.state() == MemoryState::Critical).then(|| ledger.queue_share(0))
    }

    fn disconnect(&self, reader: &Client) {
        self.evictions.fetch_add(1, Ordering::Relaxed);
        reader.evict();
    }

    #[cfg(test)]
    pub(crate) fn disable_audits(&self) {
        lock(&self.table).auditor = Some(tokio::spawn(std::future::pending()));
    }

    async fn audit_until_empty(self: Arc<Pins>) {
        let (mut pause, mut data_bytes) = (AUDIT_INTERVAL, 0);
        loop {
            tokio::time::sleep(pause).await;
            let Some(entries) = self.entries_or_stop() else {
                return;
            };
            // An overloaded node rejects the request. The held views are then compared with each other only.
            let current = match self.node.ask(Task::View(DbIndex::ZERO, ReadMode::Stale)).await {
                Some(Outcome::View(view)) => Some(view),
                _ => None,
            };
            data_bytes = current.as_ref().map_or(data_bytes, |view| view.bytes() as usize);
            let pins = Arc::clone(&self);
            let audit = spawn_blocking(move || {
                let started = Instant::now();
                pins.enforce(&entries, current, data_bytes);
                started.elapsed()
            });
            pause = AUDIT_INTERVAL.max(audit.await.unwrap_or_default() * PAUSE_FACTOR);
        }
    }

    /// Returns the entries, oldest first. If there are none, the next registration starts a new auditor.
    fn entries_or_stop(&self) -> Option<Vec<Arc<Entry>>> {
        let mut table = lock(&self.table);
        if table.entries.is_empty() {
            table.auditor = None;
            lock(&self.pinned).set(0);
            return None;
        }
        let entries = table.entries.values().filter(|entry| !entry.reader.is_evicted());
        Some(entries.cloned().collect())
    }

    fn enforce(&self, entries: &[Arc<Entry>], current: Option<HeldView>, data_bytes: usize) {
        let mut audit = Audit::new(entries, current.as_deref());
        // One copy is allowed while it fits. Otherwise no backup of a large, busy store would ever finish.
        let limit_bytes = self
            .allowance_bytes
            .saturating_add(data_bytes.max(audit.largest_bytes()));
        self.evict(entries, &mut audit, limit_bytes, |audit, held| match held {
            Held::Copy(_) => 0,
            Held::View(_) | Held::Values(_) => audit.bytes(),
        });
        lock(&self.pinned).set(audit.bytes() as u64);
        if let Some(limit_bytes) = self.critical_limit_bytes() {
            let (slow, _) =
                entries.split_at(entries.partition_point(|entry| entry.since.elapsed() >= SLOW_AFTER));
            // By kind, so that a read that only waits with its view is not blamed for the replies ahead of it.
            self.evict(
                slow,
                &mut Audit::new(slow, current.as_deref()),
                limit_bytes,
                Audit::bytes_like,
            );
        }
    }

    /// Evicts the oldest readers for as long as the total that `measure` returns for them exceeds the limit.
    fn evict(
        &self,
        entries: &[Arc<Entry>],
        audit: &mut Audit,
        limit_bytes: usize,
        measure: fn(&Audit, &Held) -> usize,
    ) {
        // A reply that was sent during the audit is no longer in the table, which held the other reference.
        for entry in entries.iter().filter(|entry| Arc::strong_count(entry) > 1) {
            let (reader, pinned_bytes) = (&entry.reader, measure(audit, &entry.held));
            if pinned_bytes > limit_bytes && audit.release(reader.id) && !reader.is_evicted() {
                tracing::warn!(
                    client = reader.id,
                    address = reader.address,
                    pinned_bytes,
                    limit_bytes,
                    "disconnecting the oldest slow reader: unread replies pin too much memory",
                );
                self.disconnect(reader);
            }
        }
    }
}
