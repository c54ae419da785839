//! When each key of a cache was last used, on any node, and how often.
//!
//! This is a hint outside the replicated state: the leader chooses the keys to evict, and logs their names. Uses are
//! ordered by log index, so they compare with the revision of a key's last write. Only existing keys get a record, and
//! it ends with the key. The prefix of a `SORT` pattern gets one too, which only bounds the idle times of its keys.
//!
//! A node sends the records that it has changed to all other members, so a new leader has the same table. It also
//! copies the table of each member that connects, which restores what it has missed or lost in a restart.
//!
//! An LFU policy records all databases, so that `OBJECT FREQ` works in each, as in Redis. Otherwise, reads outside a
//! cache cost nothing until a client first asks for an idle time there. From then on, all members record all databases.
//! An idle time never reaches back beyond the start of that recording on this node.

mod table;
mod timeline;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::base::lock;
use crate::base::rng::Rng;
use crate::kv::{Candidates, DbIndex, Describe, Excess, Policies, Reply, Sources, Store, Used};
use crate::raft::Ticks;
use table::{BYTES_PER_KEY, Clock, PREFIX_BITS, Table, Use};
use timeline::Timeline;

/// How long uses are batched. Within a batch, a key is seldom sent twice.
const BATCH_MS: u64 = 20;
/// A batch or a page that has reached this size is sent at once.
const BATCH_BYTES: usize = 64 << 10;
/// The most keys that are recorded for one command, which can name a million, and the most in a batch.
const KEYS_MAX: usize = 1 << 16;
/// A longer prefix is cut, because an idle time takes one lookup for each length.
const PREFIX_MAX_BYTES: usize = 64;

/// Redis's count for a new key, which the table omits, and its default `lfu-log-factor`.
const INITIAL_COUNT: u8 = 5;
const LOG_FACTOR: u64 = 10;

/// Clones refer to the same table, because scripts and connections use it too.
#[derive(Clone, Debug, Default)]
pub(crate) struct Recency(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// Whether any database is recorded. It changes only under the lock.
    is_active: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    table: Table,
    timeline: Timeline,
    candidates: Candidates,
    policies: Policies,
    records_all: bool,
    now: Ticks,
    /// Seeds the random increments.
    uses: u64,
    /// The hashes whose records the other members have yet to get.
    unsent: Vec<u64>,
    /// The index at which that batch began, and when it is due.
    batch: Option<(u64, Ticks)>,
}

fn hash(db: DbIndex, key: &[u8]) -> u64 {
    xxh3_64_with_seed(key, db.get().into()).max(1)
}

fn prefix_hash(db: DbIndex, prefix: &[u8]) -> u64 {
    hash(db, prefix.get(..PREFIX_MAX_BYTES).unwrap_or(prefix)).swap_bytes() | PREFIX_BITS
}

impl State {
    fn records(&self, db: DbIndex) -> bool {
        self.records_all || self.policies.count_uses() || self.policies.of(db).depends_on_reads()
    }

    /// Returns the index at which the batch began.
    fn open_batch(&mut self) -> u64 {
        self.batch
            .get_or_insert((self.table.clock.applied, self.now.after(BATCH_MS)))
            .0
    }

    /// The record that follows `old` after one more use.
    fn next_use(&mut self, old: Use, index: u64) -> Use {
        let mut count = 0;
        if self.policies.count_uses() {
            self.uses += 1;
            count = old.count_at(self.table.clock);
            count = count.saturating_add(
                Rng::new(self.uses)
                    .one_in(u64::from(count) * LOG_FACTOR + 1)
                    .into(),
            );
        }
        Use {
            index: index.max(old.index),
            idle_seconds: 0,
            count,
        }
    }

    fn touch(&mut self, hash: u64, index: u64, exists: impl FnOnce() -> bool) {
        let Some(old) = self.table.get(hash).or_else(|| exists().then(Use::default)) else {
            return;
        };
        let new = self.next_use(old, index);
        if new != old {
            self.table.set(hash, new);
            if (old.index <= self.open_batch() || new.count > old.count) && self.unsent.len() < KEYS_MAX {
                self.unsent.push(hash);
            }
        }
    }

    fn idle_seconds(&self, hash: u64, revision: u64) -> u32 {
        let unwritten = self.timeline.age_seconds(revision, self.table.clock);
        unwritten.min(self.table.idle_seconds(hash).unwrap_or(u32::MAX))
    }
}

impl Recency {
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.0.is_active.load(Ordering::Relaxed)
    }

    #[inline]
    fn active(&self) -> Option<MutexGuard<'_, State>> {
        self.is_active().then(|| lock(&self.0.state))
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.active().map_or(0, |state| {
            state.table.bytes() + state.unsent.capacity() * size_of::<u64>()
        }) as u64
    }

    /// Follows the time, the settings and the number of keys. `spare_bytes` is the node's free memory.
    pub(crate) fn follow(&self, store: &Store, now: Ticks, spare_bytes: impl FnOnce() -> Option<u64>) {
        let mut state = lock(&self.0.state);
        self.0
            .is_active
            .store(store.has_cache() || state.records_all, Ordering::Relaxed);
        if !self.is_active() {
            *state = State::default();
            return;
        }
        if state.policies != store.policies() {
            (state.policies, state.timeline) = (store.policies(), Timeline::default());
        }
        let clock = Clock {
            applied: store.applied(),
            second: (now.0 / 1000) as u32,
        };
        if state.records_all && clock.second != state.table.clock.second {
            // Even an empty batch tells a member that has restarted to record everything.
            state.open_batch();
        }
        state.timeline.mark(clock);
        (state.now, state.table.clock) = (now, clock);
        // A cache makes space for the table. Otherwise it gets at most half of what the data leaves.
        let max_keys = match (!store.has_cache()).then(spare_bytes).flatten() {
            Some(bytes) => (bytes as usize).saturating_add(state.table.bytes()) / 2 / BYTES_PER_KEY,
            None => usize::MAX,
        };
        state.table.fit(store.len().min(max_keys));
    }

    /// Records a use of those keys that exist.
    pub(crate) fn touch<'k>(&self, store: &Store, db: DbIndex, uses: impl Iterator<Item = Used<'k>>) {
        if let Some(mut state) = self.active().filter(|state| state.records(db)) {
            for used in uses.take(KEYS_MAX) {
                match used {
                    Used::Key(key) => {
                        state.touch(hash(db, key), store.applied(), || store.db(db).revision(key) > 0);
                    }
                    Used::Prefix(prefix) => state.touch(prefix_hash(db, prefix), store.applied(), || true),
                }
            }
        }
    }

    /// The same for a `GET`, whose reply saves the lookup.
    #[inline]
    pub(crate) fn on_get(&self, store: &Store, db: DbIndex, key: &[u8], reply: &Reply) {
        if !matches!(reply, Reply::Nil)
            && let Some(mut state) = self.active().filter(|state| state.records(db))
        {
            state.touch(hash(db, key), store.applied(), || true);
        }
    }

    /// Drops the records of the keys that the last entry has removed.
    #[inline]
    pub(crate) fn on_applied(&self, store: &Store) {
        if !self.is_active() {
            return;
        }
        if store.is_empty() {
            return lock(&self.0.state).table.clear();
        }
        for (db, key) in store.removed_keys().take(KEYS_MAX) {
            lock(&self.0.state).table.remove(hash(db, key));
        }
    }

    /// The next keys to evict. See [`Store::victims`].
    pub(crate) fn victims(
        &self,
        store: &Store,
        excess: Excess,
        sources: &Sources<'_>,
    ) -> Vec<(DbIndex, Bytes)> {
        let State {
            table, candidates, ..
        } = &mut *lock(&self.0.state);
        store.victims(excess, sources, candidates, |db, key| {
            let used = table.get(hash(db, key)).unwrap_or_default();
            (used.count_at(table.clock), used.index)
        })
    }

    /// Like [`Describe::finish`], with the measured values for `OBJECT IDLETIME` and `OBJECT FREQ`.
    pub(crate) fn describe(&self, describe: &Describe, db: DbIndex, reply: Reply) -> Reply {
        let (mut state, hash) = (lock(&self.0.state), hash(db, &describe.key));
        match reply {
            Reply::Integer(revision @ 1..) if describe.is_idle_time() => {
                if !state.records(db) {
                    self.record_all(&mut state);
                }
                let idle_seconds = (0..=PREFIX_MAX_BYTES)
                    .map_while(|len| describe.key.get(..len))
                    .filter_map(|prefix| state.table.idle_seconds(prefix_hash(db, prefix)))
                    .fold(state.idle_seconds(hash, revision.unsigned_abs()), u32::min);
                Reply::Integer(idle_seconds.into())
            }
            Reply::Integer(revision @ 1..) if state.policies.count_uses() => {
                let (count, idle_seconds) = match state.table.get(hash) {
                    Some(used) => (used.count, used.idle_seconds),
                    None => (0, state.idle_seconds(hash, revision.unsigned_abs())),
                };
                let decay = state.table.clock.decay(idle_seconds);
                Reply::Integer(count.saturating_add(INITIAL_COUNT).saturating_sub(decay).into())
            }
            reply => describe.finish(reply),
        }
    }

    fn record_all(&self, state: &mut State) {
        if !std::mem::replace(&mut state.records_all, true) {
            self.0.is_active.store(true, Ordering::Relaxed);
            state.timeline = Timeline::default();
            state.open_batch();
        }
    }

    #[inline]
    pub(crate) fn deadline(&self) -> Option<Ticks> {
        self.active()?.batch.map(|(_, due)| due)
    }

    /// The uses to send to the other members, once they are due, for [`Recency::on_records`].
    pub(crate) fn take_batch(&self, now: Ticks) -> Option<Bytes> {
        let mut state = self.active()?;
        let is_full = size_of_val(state.unsent.as_slice()) >= BATCH_BYTES;
        state.batch.take_if(|(_, due)| is_full || *due <= now)?;
        let hashes = std::mem::take(&mut state.unsent).into_iter();
        let mut batch = vec![u8::from(state.records_all)];
        hashes.for_each(|hash| state.table.encode(hash, &mut batch));
        Some(batch.into())
    }

    /// Adds another member's batch.
    pub(crate) fn on_records(&self, batch: &[u8]) {
        if let Some(mut state) = self.active() {
            state.table.merge(batch.get(1..).unwrap_or_default());
        }
        if batch.first() == Some(&1) {
            self.record_all(&mut lock(&self.0.state));
        }
    }

    /// The records of some segments from this one on, followed by the number of the last of them.
    pub(crate) fn page(&self, from: u8) -> Bytes {
        let (state, mut page) = (lock(&self.0.state), Vec::new());
        let last = (from..=u8::MAX).find(|segment| {
            state.table.encode_segment(*segment, &mut page);
            page.len() >= BATCH_BYTES
        });
        page.push(last.unwrap_or(u8::MAX));
        page.into()
    }

    /// Adds another member's page. Returns where the next one starts.
    pub(crate) fn on_page(&self, page: &[u8]) -> Option<u8> {
        let (last, records) = page.split_last()?;
        self.active()?.table.merge_segments(records);
        last.checked_add(1)
    }
}
