//! The replicated state, and the entry points for applying and querying it.

use std::fmt;

use arrayvec::ArrayVec;
use bytes::Bytes;

use crate::kv::apply::base::{with_command, with_query};
use crate::kv::apply::control::Settings;
use crate::kv::keyspace::{COLD_FROM, Keyspace, Record, hash_words};
use crate::kv::ops::{Context, Operation, ReadOp, WriteOp};
use crate::kv::reply::copy_or_nil;
use crate::kv::state::dedup::once::Tokens;
use crate::kv::state::dedup::session::Sessions;
use crate::kv::state::lease::Leases;
use crate::kv::state::script_cache::Scripts;
use crate::kv::{Command, LOOKUP_BATCH_SIZE, Query, Reply, User, View};

/// The replicated state. A clone shares its memory, so cloning does not take longer for more keys.
#[derive(Clone, Default)]
pub struct Store {
    pub(in crate::kv) keys: Keyspace,
    pub(in crate::kv) leases: Leases,
    pub(in crate::kv) sessions: Sessions,
    pub(in crate::kv) tokens: Tokens,
    pub(in crate::kv) scripts: Scripts,
    pub(in crate::kv) settings: Settings,
    /// Log time in milliseconds, as stamped by leaders. It never decreases, and is 0 before the first entry.
    pub(in crate::kv) time_ms: u64,
    /// `lastApplied` (Raft figure 2): 0 before the first entry.
    pub(in crate::kv) applied: u64,
    /// Set once, by the first [`Command::Bootstrap`].
    pub(in crate::kv) cluster_id: Option<[u8; 16]>,
    /// The keys that a `FLUSHALL` removed, kept until the next entry.
    pub(in crate::kv) garbage: Option<Garbage>,
}

/// Flushed keys, large collections or a replaced state. Dropping a million keys takes a large part of a second.
#[derive(Clone)]
pub struct Garbage {
    pub(in crate::kv) keys: Keyspace,
    pub(in crate::kv) rest: Option<(Leases, Sessions, Tokens)>,
}

impl Garbage {
    /// Whether dropping it is cheaper than starting a thread to do so.
    pub fn is_small(&self) -> bool {
        self.rest.is_none()
            && !self.keys.has_retired()
            && self.keys.len() < 1000
            && self.keys.bytes() < 1 << 20
    }
}

impl From<Store> for Garbage {
    /// Wraps a state that has been replaced.
    fn from(store: Store) -> Garbage {
        Garbage {
            keys: store.keys,
            rest: Some((store.leases, store.sessions, store.tokens)),
        }
    }
}

impl Store {
    /// The state before the first entry.
    pub fn new() -> Store {
        Store::default()
    }

    /// Applies the entry at `index`, stamped with `time_ms`. Panics unless it follows [`Store::applied`], because a
    /// skipped or repeated index makes replicas diverge (as in etcd's 3.5 incident).
    pub fn apply(&mut self, index: u64, time_ms: u64, command: &Command) -> Reply {
        if let Command::Once { .. } | Command::Seq { .. } | Command::Transaction { .. } = command {
            return self.apply_write(index, time_ms, &command.clone().into());
        }
        self.begin_entry(index, time_ms);
        let context = &mut Context::new(&User::ANONYMOUS, false, self.work_limit(None));
        with_command!(command, op => {
            let error = op.scope().key_error().or_else(|| op.validation_error());
            error.unwrap_or_else(|| op.execute(self, context))
        })
    }

    pub(in crate::kv) fn begin_entry(&mut self, index: u64, time_ms: u64) {
        self.advance(index);
        self.time_ms = self.time_ms.max(time_ms);
    }

    /// Skips an entry without a command, such as a no-op or a membership. `index` is as for [`Store::apply`].
    pub fn advance(&mut self, index: u64) {
        assert_eq!(
            index,
            self.applied + 1,
            "entries are applied one by one, in the order of the log"
        );
        self.applied = index;
        self.garbage = None;
        self.keys.retired().clear();
        self.keys.changes().forget();
        self.keys.outbox().reset(self.settings.events);
    }

    /// Executes a read. `now_ms` is the local clock. It affects remaining TTLs, but not whether a key exists.
    pub fn query(&self, query: &Query, now_ms: u64) -> Reply {
        // The clock may be behind the leader's, but a TTL never counts from before the store's time.
        with_query!(query, op => op.execute(self, &User::ANONYMOUS, now_ms.max(self.time_ms)))
    }

    /// Executes [`Query::Get`] for up to [`LOOKUP_BATCH_SIZE`] keys, faster than one by one.
    pub fn get_many<'k>(&self, keys: impl Iterator<Item = &'k Bytes>) -> ArrayVec<Reply, LOOKUP_BATCH_SIZE> {
        let is_there = |record: &&Record| !record.is_expired(self.time_ms);
        let records = self.keys.get_many(keys).into_iter();
        records
            .map(|record| copy_or_nil(record.filter(is_there)))
            .collect()
    }

    /// Loads up to [`LOOKUP_BATCH_SIZE`] keys into the CPU caches for the next commands. It changes no state.
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k Bytes>) {
        if self.len() >= COLD_FROM {
            self.keys.get_many(keys);
        }
    }

    /// A copy of all keys as they are now, in O(1).
    pub fn view(&self) -> View {
        View::new(self)
    }

    /// A hash of the whole replicated state except the applied index. Nodes compare hashes at the same index.
    pub fn hash(&self) -> u64 {
        state_hash(self.sum(), self.time_ms, self.cluster_id)
    }

    /// The store's time in milliseconds since 1970-01-01 UTC: the largest an entry has carried, 0 before the
    /// first.
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// `lastApplied` (Raft figure 2): the index of the last entry, 0 before the first.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// The earliest deadline of any key, lease, session or token, in log time. It may have passed.
    pub fn next_expiry(&self) -> Option<u64> {
        let ends = [
            self.keys.next_expiry(),
            self.leases.next_deadline(),
            self.sessions.next_deadline(),
            self.tokens.next_deadline(),
        ];
        ends.into_iter().flatten().min()
    }

    /// How many keys there are; expired ones count until they are removed, as in Redis.
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The total length of all keys and values, without the map's overhead (100 bytes or more per key).
    pub fn bytes(&self) -> u64 {
        self.keys.bytes()
    }

    /// The value bytes written since this store was created, plus a fixed amount per removed key. It approximates the
    /// time spent applying entries.
    pub fn written_bytes(&self) -> u64 {
        self.keys.written_bytes()
    }

    /// The number of keys that have expired since this store was created.
    pub fn expired(&self) -> u64 {
        self.keys.expired()
    }

    /// How many keys have an expiry.
    pub fn expiring_len(&self) -> usize {
        self.keys.expiring_len()
    }

    /// How many leases there are.
    pub fn leases_len(&self) -> usize {
        self.leases.len()
    }

    /// How many sessions there are; ended ones count until they are removed.
    pub fn sessions_len(&self) -> usize {
        self.sessions.len()
    }

    /// The number of `ONCE` tokens; expired ones count until they are removed.
    pub fn tokens_len(&self) -> usize {
        self.tokens.len()
    }

    /// The cluster id, once the cluster is bootstrapped.
    pub fn cluster_id(&self) -> Option<[u8; 16]> {
        self.cluster_id
    }

    /// The maximum growth of [`Store::bytes`] from this command, which the leader checks before proposing it. An
    /// overwritten value is subtracted only if the command is applied next (`is_next`), since it might otherwise be
    /// gone by then. A copy counts the current size of its source.
    pub fn growth(&self, command: &Command, is_next: bool) -> u64 {
        with_command!(command.unwrapped(), op => op.cost(self, is_next)).growth as u64
    }

    /// Returns this state as the initial state of a new cluster. `generation` numbers the clusters restored from it,
    /// starting at 1. All nodes of a generation derive the same cluster id, which separates them from other nodes. The
    /// old cluster may have continued, so revisions and lease and session ids resume far beyond any that it or an
    /// earlier generation could have issued.
    pub fn for_new_cluster(self, generation: u32) -> Store {
        const GAP: u64 = 1_000_000_000;
        let seed = [self.hash(), self.applied, u64::from(generation)];
        let halves = [0, 1].map(|half| hash_words([seed[0], seed[1], seed[2], half]).to_be_bytes());
        let mut cluster_id = [0; 16];
        cluster_id.copy_from_slice(halves.as_flattened());
        Store {
            cluster_id: Some(cluster_id),
            applied: self.applied.saturating_add(GAP * u64::from(generation)),
            ..self
        }
    }

    /// The same state, ready to take its id from the next [`Command::Bootstrap`].
    pub(crate) fn without_cluster_id(self) -> Store {
        Store {
            cluster_id: None,
            ..self
        }
    }

    /// Takes what the last entry removed, so that the caller can drop it in the background. Otherwise the next entry
    /// drops it.
    pub fn take_garbage(&mut self) -> Option<Garbage> {
        if !self.keys.retired().is_empty() {
            let garbage = self.garbage.get_or_insert_with(|| Garbage {
                keys: Keyspace::default(),
                rest: None,
            });
            garbage.keys.retired().append(self.keys.retired());
        }
        // The usual case returns early, because `take` copies the whole value even if it is `None`.
        self.garbage.as_ref()?;
        self.garbage.take()
    }

    /// The contribution to the hash of everything but the time and the cluster id.
    pub(in crate::kv) fn sum(&self) -> u64 {
        let sums = [
            self.leases.sum(),
            self.sessions.sum(),
            self.tokens.sum(),
            self.scripts.sum(),
            self.settings.weight(),
        ];
        sums.into_iter().fold(self.keys.sum(), u64::wrapping_add)
    }

    /// Returns the record of a key that has not expired.
    pub(in crate::kv) fn get(&self, key: &[u8]) -> Option<&Record> {
        self.keys
            .get(key)
            .filter(|record| !record.is_expired(self.time_ms))
    }

    /// Returns the key's record, after removing the key if it has expired.
    pub(in crate::kv) fn get_for_write(&mut self, key: &[u8]) -> Option<&Record> {
        if self.keys.get(key)?.is_expired(self.time_ms) {
            self.keys.expire(key);
        }
        self.keys.get(key)
    }

    /// The record that a write is certain to replace. `is_next` is as for [`Store::growth`].
    #[inline]
    pub(in crate::kv) fn overwritten(&self, key: &[u8], is_next: bool) -> Option<&Record> {
        if is_next { self.keys.get(key) } else { None }
    }

    /// The maximum growth from writing a value of this length.
    #[inline]
    pub(in crate::kv) fn put_growth(&self, key: &[u8], length: usize, is_next: bool) -> usize {
        let old = self.overwritten(key, is_next);
        (key.len() + length).saturating_sub(old.map_or(0, |old| key.len() + old.value.bytes()))
    }

    /// The size of a value of any type.
    pub(in crate::kv) fn size(&self, key: &[u8]) -> usize {
        self.get(key).map_or(0, |record| record.value.bytes())
    }

    /// The length of a string; 0 for other types.
    pub(in crate::kv) fn length(&self, key: &[u8]) -> usize {
        self.get(key)
            .and_then(|record| record.value.string())
            .map_or(0, Bytes::len)
    }

    pub(crate) fn revision(&self, key: &[u8]) -> u64 {
        self.get(key).map_or(0, |record| record.revision)
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store")
            .field("applied", &self.applied)
            .field("time_ms", &self.time_ms)
            .field("len", &self.len())
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for Garbage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Garbage").finish_non_exhaustive()
    }
}

/// The hash of a state in which everything else contributes `sum`.
pub(in crate::kv) fn state_hash(sum: u64, time_ms: u64, cluster_id: Option<[u8; 16]>) -> u64 {
    sum.wrapping_add(match cluster_id.map(u128::from_le_bytes) {
        None => hash_words([time_ms]),
        Some(id) => hash_words([time_ms, id as u64, (id >> 64) as u64]),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::Moment;

    fn set(key: &'static str) -> Command {
        let pairs = vec![(Bytes::from(key), Bytes::from("1"))];
        Command::MultiSet { pairs }
    }

    #[test]
    #[should_panic(expected = "entries are applied one by one")]
    fn skipping_an_index_panics() {
        let mut store = Store::new();
        store.apply(1, 0, &set("a"));
        store.apply(3, 0, &set("b"));
    }

    #[test]
    #[should_panic(expected = "entries are applied one by one")]
    fn applying_an_index_twice_panics() {
        let mut store = Store::new();
        store.advance(1);
        store.advance(1);
    }

    #[test]
    fn flushall_garbage_is_taken_once_or_dropped() {
        let mut store = Store::new();
        store.apply(1, 0, &set("a"));
        assert!(store.take_garbage().is_none());
        store.apply(2, 0, &Command::FlushAll);
        assert!(store.take_garbage().is_some());
        assert!(store.take_garbage().is_none());
        store.apply(3, 0, &Command::FlushAll);
        store.advance(4);
        assert!(store.take_garbage().is_none());
        assert_eq!((store.len(), store.bytes()), (0, 0));
    }

    #[test]
    fn batched_lookups_match_single_lookups() {
        let key = |n: usize| Bytes::from(format!("key:{n}"));
        let mut store = Store::new();
        for keys in [10, 2 * COLD_FROM] {
            let pairs = (0..keys)
                .map(|n| (key(n), Bytes::from(vec![b'v'; n % 700])))
                .collect();
            store.apply(store.applied + 1, 0, &Command::MultiSet { pairs });
            let at = Some(Moment::At(5));
            let short = Command::GetExpire { key: key(1), at };
            store.apply(store.applied + 1, 0, &short);
            store.apply(store.applied + 1, 9, &Command::ExpireDue { limit: 0 });
            let wanted: Vec<Bytes> = (0..2 * LOOKUP_BATCH_SIZE)
                .map(|n| key(n * 67 % (keys + 3)))
                .chain([key(1)])
                .collect();
            for wanted in wanted.chunks(LOOKUP_BATCH_SIZE) {
                let together = store.get_many(wanted.iter());
                let alone = wanted.iter().map(|key| store.query(&Query::Get(key.clone()), 0));
                assert!(together.into_iter().eq(alone));
            }
            assert_eq!(store.get_many(wanted.iter()).len(), LOOKUP_BATCH_SIZE);
        }
    }

    #[test]
    fn trap_3_40_clusters_restored_from_one_backup_differ_by_generation() {
        let mut store = Store::new();
        store.apply(1, 0, &set("a"));
        let [first, again, second] = [1, 1, 2].map(|generation| store.clone().for_new_cluster(generation));
        assert_eq!(
            (first.cluster_id, first.applied),
            (again.cluster_id, again.applied)
        );
        assert_ne!(first.cluster_id, second.cluster_id);
        assert_eq!(second.applied - first.applied, 1_000_000_000);
    }

    #[test]
    fn a_store_and_its_view_can_be_sent_to_another_thread() {
        fn sent<T: Send + Sync + Unpin + std::panic::UnwindSafe + std::panic::RefUnwindSafe + 'static>() {}
        sent::<Store>();
        sent::<View>();
        sent::<Garbage>();
    }
}
