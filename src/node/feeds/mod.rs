//! Change feeds: one history of the node's state, and its readers.
//!
//! The replica records each entry's changes and notifies the affected readers once per iteration. It finds them by
//! prefix, so other readers cost a write nothing. Each connection pulls from the history what it can send. Nothing is
//! queued for a reader: a slow one loses its position, gets an error, and blocks nothing.
//!
//! The lock is held for at most one batch of events. Each feed (at most one per connection) adds two table entries.
//! Together, feeds get at most an eighth of the main thread's time.

mod allowance;
mod archive;
mod broker;
mod commands;
mod freshness;
mod journal;
mod lane;
mod mailbox;
mod patterns;
mod prefixes;
mod query;
mod recent;
mod relay;
mod router;
mod shared_topics;
mod stale_readers;
mod topics;
mod tracking;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;

use crate::base::lock;
use crate::kv::{Code, Cursor, DbIndex, Error, Event, History, Store};
use crate::node::memory::{Ledger, Recency};

pub(crate) use archive::Archive;
pub(crate) use broker::{Broker, Subscription};
pub(crate) use commands::{CallCounts, ClientCommands, CommandTable, Renames};
pub(crate) use freshness::Freshness;
pub(crate) use mailbox::Delivery;
use prefixes::matching;
pub(crate) use query::TopicQuery;
pub(crate) use recent::Missed;
pub(crate) use shared_topics::{Audience, Page};
pub(crate) use stale_readers::{StaleReader, StaleReaders};
pub(crate) use topics::TopicKind;
pub(crate) use tracking::{Invalidation, Invalidations, Registration, Tracker};

/// The estimated main thread time to deliver a batch of events: a fixed cost to wake and write, and a cost per byte.
const BATCH_NS: u64 = 20_000;
const BYTE_NS: u64 = 3;

/// All feeds together get 1/`SHARE` of that thread, so the cost of a write does not grow with their number. Beyond
/// that, each feed waits longer and gets larger batches, or loses its position.
const SHARE: u64 = 8;

/// The maximum pause between two batches.
const PACE_MAX: Duration = Duration::from_secs(10);

/// The feeds and subscriptions of a node. Clones are handles to the same ones.
#[derive(Clone, Debug)]
pub(crate) struct Feeds {
    broker: Broker,
    tracker: Tracker,
    commands: ClientCommands,
    stale_readers: StaleReaders,
    recency: Recency,
    shared: Arc<Mutex<Shared>>,
}

#[derive(Debug)]
struct Shared {
    history: History,
    /// The sequence number of the first event that readers have not been notified of.
    unnotified: u64,
    readers: BTreeMap<u64, Reader>,
    by_prefix: BTreeMap<DbIndex, BTreeMap<Bytes, BTreeSet<u64>>>,
    numbers: u64,
}

#[derive(Debug)]
struct Reader {
    prefix: Bytes,
    cursor: Cursor,
    /// There may be events at the cursor; none before it concern this reader.
    has_events: bool,
    /// Why the feed has ended.
    end: Option<Error>,
    wakeup: Arc<Notify>,
}

impl Feeds {
    /// Starts with an empty history at this applied index.
    pub(crate) fn new(applied: u64) -> Feeds {
        Feeds::from_history(
            History::new(applied),
            Broker::default(),
            Tracker::default(),
            ClientCommands::default(),
            StaleReaders::default(),
        )
    }

    /// No readers, and a history that leads to the current state.
    pub(crate) fn from_history(
        history: History,
        broker: Broker,
        tracker: Tracker,
        commands: ClientCommands,
        stale_readers: StaleReaders,
    ) -> Feeds {
        Feeds {
            broker,
            tracker,
            commands,
            stale_readers,
            recency: Recency::default(),
            shared: Arc::new(Mutex::new(Shared {
                unnotified: history.end(),
                history,
                readers: BTreeMap::new(),
                by_prefix: BTreeMap::new(),
                numbers: 0,
            })),
        }
    }

    pub(crate) fn broker(&self) -> &Broker {
        &self.broker
    }

    pub(crate) fn tracker(&self) -> &Tracker {
        &self.tracker
    }

    pub(crate) fn recency(&self) -> &Recency {
        &self.recency
    }

    pub(crate) fn stale_readers(&self) -> &StaleReaders {
        &self.stale_readers
    }

    pub(crate) fn commands(&self) -> &ClientCommands {
        &self.commands
    }

    /// Calls `read` with the history locked. It must return quickly, because applying entries needs the lock.
    pub(crate) fn with_history<T>(&self, read: impl FnOnce(&History) -> T) -> T {
        read(&lock(&self.shared).history)
    }

    /// Records what the last entry has changed, and delivers its messages.
    pub(crate) fn record(&self, store: &mut Store) {
        if !store.messages().is_empty() && (store.shard().is_none() || self.broker.relay().on_applied(store))
        {
            self.broker.on_applied(store);
        }
        self.change_history(|history| store.record_changes(history));
    }

    #[inline]
    fn change_history(&self, change: impl FnOnce(&mut History)) {
        let history = &mut lock(&self.shared).history;
        match self.tracker.is_active() {
            true => self.tracker.follow(history, change),
            false => change(history),
        }
    }

    /// Limits the memory of the history. If `is_urgent`, it also releases the excess at once.
    pub(crate) fn limit_history(&self, bytes: usize, is_urgent: bool) {
        let history = &mut lock(&self.shared).history;
        history.set_budget(bytes);
        if is_urgent {
            history.release();
        }
    }

    /// The memory of topics and tracked keys, and of the messages and invalidations that wait.
    pub(crate) fn subscription_bytes(&self) -> (usize, usize) {
        let ((topics, messages), (keys, invalidations)) = (self.broker.bytes(), self.tracker.bytes());
        (topics + keys, messages + invalidations)
    }

    /// Limits all of those to their share of the node's memory.
    pub(super) fn limit_subscriptions(&self, ledger: &Ledger) {
        self.broker
            .limit_memory(ledger.table_max_bytes(), ledger.request_max_bytes());
        self.tracker.limit_memory(ledger.table_max_bytes());
    }

    /// A snapshot has replaced the state.
    pub(crate) fn jump(&self, index: u64) {
        self.change_history(|history| history.jump(index));
        self.broker.skip_to(index);
        let why = "this node caught up from a snapshot and may have skipped messages";
        self.broker.disconnect_all(Code::Compacted, why);
    }

    /// Notifies the readers of the events recorded since the last call, and continues to dispatch messages. Call it
    /// once per iteration.
    pub(crate) fn tell(&self) {
        self.broker.end_iteration();
        if self.tracker.is_active() {
            self.tracker.end_iteration();
        }
        lock(&self.shared).notify();
    }

    /// A feed of the keys that begin with `prefix` and change after this revision, or from now on.
    ///
    /// # Errors
    /// COMPACTED.
    pub(crate) fn start(&self, db: DbIndex, prefix: Bytes, from: Option<u64>) -> Result<Feed, Error> {
        let mut shared = lock(&self.shared);
        let wakeup = Arc::new(Notify::new());
        let reader = Reader {
            cursor: shared.history.cursor(from)?.in_database(db),
            prefix: prefix.clone(),
            has_events: true,
            end: None,
            wakeup: Arc::clone(&wakeup),
        };
        wakeup.notify_one();
        shared.numbers += 1;
        let number = shared.numbers;
        shared.readers.insert(number, reader);
        shared
            .by_prefix
            .entry(db)
            .or_default()
            .entry(prefix)
            .or_default()
            .insert(number);
        Ok(Feed {
            shared: Arc::clone(&self.shared),
            number,
            wakeup,
        })
    }

    pub(crate) fn len(&self) -> usize {
        lock(&self.shared).readers.len()
    }

    /// Ends all subscriptions and tracking, and all feeds with the advice to resume them on another node.
    pub(crate) fn redirect(&self, code: Code, why: &str) {
        let text = format!("{why}: the feed ends; resume it on another node");
        self.end(&Error::new(code, text));
        self.broker.disconnect_all(code, why);
        self.tracker.end_all();
    }

    /// Ends all feeds with this error.
    pub(crate) fn end(&self, error: &Error) {
        for reader in lock(&self.shared).readers.values_mut() {
            reader.end.get_or_insert_with(|| error.clone());
            reader.wakeup.notify_one();
        }
    }
}

impl Shared {
    fn notify(&mut self) {
        let end = self.history.end();
        let unnotified = std::mem::replace(&mut self.unnotified, end);
        if self.readers.is_empty() || unnotified == end {
            return;
        }
        // If events left the history before this notification, every reader must check its position.
        let is_gap = self
            .history
            .since(unnotified)
            .next()
            .is_none_or(|(first, _)| first > unnotified);
        if is_gap {
            self.readers.values_mut().for_each(Reader::notify_gap);
        }
        let mut notified = BTreeSet::new();
        for (sequence, event) in self.history.since(unnotified) {
            let Some(by_prefix) = self.by_prefix.get(&event.db) else {
                continue;
            };
            for (prefix, numbers) in matching(by_prefix, event.key) {
                if !notified.insert((event.db, prefix)) {
                    continue;
                }
                for number in numbers {
                    if let Some(reader) = self.readers.get_mut(number) {
                        reader.notify(sequence, event.revision);
                    }
                }
            }
        }
    }
}

impl Reader {
    fn notify(&mut self, sequence: u64, revision: u64) {
        if !self.has_events {
            self.cursor.skip_to(sequence, revision);
            self.has_events = true;
            self.wakeup.notify_one();
        }
    }

    fn notify_gap(&mut self) {
        self.has_events = true;
        self.wakeup.notify_one();
    }
}

/// One reader's position in the history. Dropping it ends the feed.
pub struct Feed {
    shared: Arc<Mutex<Shared>>,
    number: u64,
    wakeup: Arc<Notify>,
}

impl Feed {
    /// Appends the next batch of events and returns whether more are ready. If not, the feed has delivered everything
    /// up to [`Feed::complete`].
    ///
    /// # Errors
    /// Why the feed has ended: COMPACTED, or the node cannot serve it.
    pub fn read(&self, events: &mut Vec<Event>) -> Result<bool, Error> {
        let mut shared = lock(&self.shared);
        let Shared {
            history,
            readers,
            unnotified,
            ..
        } = &mut *shared;
        let Some(reader) = readers.get_mut(&self.number) else {
            return Ok(false);
        };
        if let Some(end) = &reader.end {
            return Err(end.clone());
        }
        if !reader.has_events {
            if *unnotified == history.end() {
                reader.cursor.skip_to(history.end(), history.newest() + 1);
            }
            return Ok(false);
        }
        let more = history.read(&mut reader.cursor, &reader.prefix, events)?;
        reader.has_events = more;
        Ok(more)
    }

    /// The revision up to which everything was delivered: the point to resume from.
    pub fn complete(&self) -> u64 {
        let shared = lock(&self.shared);
        let reader = shared.readers.get(&self.number);
        reader.map_or(0, |reader| reader.cursor.complete())
    }

    /// Waits until there may be something to be read.
    pub async fn changed(&self) {
        self.wakeup.notified().await;
    }

    /// How long to pause after a batch of this size, so that all feeds together stay within their share of time.
    pub fn pace(&self, bytes: usize) -> Duration {
        let readers = lock(&self.shared).readers.len() as u64;
        let took_ns = (bytes as u64).saturating_mul(BYTE_NS).saturating_add(BATCH_NS);
        Duration::from_nanos(took_ns.saturating_mul(readers * SHARE)).min(PACE_MAX)
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        let mut shared = lock(&self.shared);
        let Some(reader) = shared.readers.remove(&self.number) else {
            return;
        };
        let db = reader.cursor.database();
        let by_prefix = shared.by_prefix.entry(db).or_default();
        if let Some(numbers) = by_prefix.get_mut(&reader.prefix) {
            numbers.remove(&self.number);
            if numbers.is_empty() {
                by_prefix.remove(&reader.prefix);
            }
        }
        if by_prefix.is_empty() {
            shared.by_prefix.remove(&db);
        }
    }
}

impl fmt::Debug for Feed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Feed")
            .field("number", &self.number)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
