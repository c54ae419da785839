//! The replicated state, and the entry points for applying and querying it.

use std::fmt;
use std::sync::Arc;

use arrayvec::ArrayVec;
use bytes::Bytes;

use super::databases::Databases;
use super::settings::Settings;
use crate::kv::keyspace::changes::Change;
use crate::kv::keyspace::journal::Journal;
use crate::kv::keyspace::{COLD_FROM, Record, copy_or_nil, hash_words};
use crate::kv::legacy::rules;
use crate::kv::state::dedup::once::Tokens;
use crate::kv::state::dedup::session::Sessions;
use crate::kv::state::lease::Leases;
use crate::kv::state::libraries::Libraries;
use crate::kv::state::script_cache::Scripts;
use crate::kv::state::stored_users::StoredUsers;
use crate::kv::state::unconfirmed::Unconfirmed;
use crate::kv::state::waiters::Waiters;
use crate::kv::{
    DatabaseSize, DbIndex, Garbage, LOOKUP_BATCH_SIZE, Lookups, Message, RelayStamp, Reply, SizeLimits, View,
};

/// What a lease, a session, a token or a pop takes in the indexes of its table.
const ROW_BYTES: u64 = 128;

/// The replicated state. A clone shares its memory, so cloning does not take longer for more keys.
#[derive(Clone, Default)]
pub struct Store {
    pub(super) databases: Databases,
    pub(super) journal: Journal,
    pub(in crate::kv) leases: Leases,
    pub(in crate::kv) sessions: Sessions,
    pub(in crate::kv) tokens: Tokens,
    pub(in crate::kv) scripts: Scripts,
    pub(in crate::kv) libraries: Arc<Libraries>,
    pub(super) users: Arc<StoredUsers>,
    pub(in crate::kv) unconfirmed: Unconfirmed,
    pub(in crate::kv) waiters: Waiters,
    pub(in crate::kv) settings: Settings,
    pub(in crate::kv) roster: Bytes,
    /// An encoded [`Split`](crate::kv::Split), or nothing.
    pub(in crate::kv) split: Bytes,
    /// Log time in milliseconds, as stamped by leaders. It never decreases, and is 0 before the first entry.
    pub(in crate::kv) time_ms: u64,
    /// `lastApplied` (Raft figure 2): 0 before the first entry.
    pub(in crate::kv) applied: u64,
    /// Set once, by the first [`Command::Bootstrap`](crate::kv::Command::Bootstrap).
    pub(in crate::kv) cluster_id: Option<[u8; 16]>,
    /// The keys that a `FLUSHALL` removed, kept until the next entry.
    pub(super) garbage: Option<Garbage>,
}

/// Tells whether the data has changed since a save, and roughly how much.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DataVersion {
    /// See [`Store::data_digest`].
    pub(crate) digest: u64,
    /// The changes of keys since this store was created.
    pub(crate) changes: u64,
    /// How often `FLUSHALL` was applied since then.
    pub(crate) flushes: u64,
}

impl Store {
    /// The state before the first entry.
    pub fn new() -> Store {
        Store::default()
    }

    pub(in crate::kv) fn begin_entry(&mut self, index: u64, time_ms: u64) {
        self.advance(index);
        self.time_ms = self.time_ms.max(time_ms);
    }

    /// Skips an entry without a command, such as a no-op or a membership. Panics unless `index` follows
    /// [`Store::applied`], because a skipped or repeated index makes replicas diverge (as in etcd's 3.5 incident).
    pub fn advance(&mut self, index: u64) {
        assert_eq!(
            index,
            self.applied + 1,
            "entries are applied one by one, in the order of the log"
        );
        self.applied = index;
        if self.garbage.is_some() {
            self.garbage = None;
        }
        self.journal.begin_entry(self.settings.events);
    }

    #[inline]
    pub(crate) fn size_limits(&self) -> &'static SizeLimits {
        SizeLimits::at(self.level())
    }

    /// Executes `GET` for up to [`LOOKUP_BATCH_SIZE`] keys of database 0, faster than one by one.
    pub fn get_many<'k>(&self, keys: impl Iterator<Item = &'k Bytes>) -> ArrayVec<Reply, LOOKUP_BATCH_SIZE> {
        let is_there = |record: &&Record| !record.is_expired(self.time_ms);
        let records = self.databases.get(DbIndex::ZERO).get_many(keys).into_iter();
        records
            .map(|record| copy_or_nil(record.filter(is_there)))
            .collect()
    }

    /// Like [`Store::get_many`], with `None` for a value that is long and would have to be copied.
    pub(crate) fn get_many_shared<'k>(
        &self,
        keys: impl Iterator<Item = &'k Bytes>,
    ) -> ArrayVec<Option<Reply>, LOOKUP_BATCH_SIZE> {
        let reply = |record: Option<&Record>| match record.filter(|record| !record.is_expired(self.time_ms)) {
            Some(record) if record.copied_bytes() > 0 => None,
            record => Some(copy_or_nil(record)),
        };
        self.databases
            .get(DbIndex::ZERO)
            .get_many(keys)
            .into_iter()
            .map(reply)
            .collect()
    }

    /// Loads up to [`LOOKUP_BATCH_SIZE`] keys of database 0 into the CPU caches. It changes no state.
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k Bytes>) {
        if self.db(DbIndex::ZERO).len() >= COLD_FROM {
            self.databases.get(DbIndex::ZERO).get_many(keys);
        }
    }

    /// A copy of the state as it is now. It shares the keys, so the time does not depend on their number.
    pub fn view(&self) -> View {
        View::new(self)
    }

    /// A hash of the whole replicated state except the applied index. Nodes compare hashes at the same index.
    pub fn hash(&self) -> u64 {
        state_hash(self.sum(), self.time_ms, self.cluster_id)
    }

    /// A hash of what an RDB file would hold: the keys, the functions, and the elements that may return. Time, settings
    /// and writes without an effect do not change it. Data directories store it, so it is frozen.
    pub(crate) fn data_digest(&self) -> u64 {
        hash_words([
            self.databases.totals().weight,
            self.libraries.sum(),
            self.revocable_pops() as u64,
        ])
    }

    pub(crate) fn data_version(&self) -> DataVersion {
        DataVersion {
            digest: self.data_digest(),
            changes: self.journal.recorded_changes,
            flushes: self.journal.flushes,
        }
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

    /// The earliest deadline of any key, field, lease, session or token, in log time. It may have passed.
    pub fn next_expiry(&self) -> Option<u64> {
        let ends = [
            self.next_key_expiry(),
            self.leases.next_deadline(),
            self.sessions.next_deadline(),
            self.tokens.next_deadline(),
        ];
        ends.into_iter().flatten().min()
    }

    /// Removes up to `limit` expired keys, and returns their number. It takes the database with the earliest expiry
    /// first, and within it goes by (expiry, key). A field of a hash counts as several keys.
    pub(in crate::kv) fn expire_due_keys(&mut self, limit: usize) -> usize {
        let (revision, time_ms, mut count) = (self.applied, self.time_ms, 0);
        while count < limit
            && let Some((_, db)) = self.databases.next_expiry().filter(|(at, _)| *at <= time_ms)
        {
            while count < limit
                && let cost @ 1.. = self
                    .db_mut(db)
                    .keys()
                    .remove_first_due(limit - count, revision, time_ms)
            {
                count += cost;
            }
        }
        count
    }

    /// The databases that have keys, in order.
    pub(crate) fn database_sizes(&self) -> Vec<DatabaseSize> {
        let sizes = self.databases.iter().map(|(db, keys)| DatabaseSize {
            db,
            keys: keys.len() as u64,
            expiring_keys: keys.expiring_len() as u64,
        });
        sizes.filter(|size| size.keys > 0).collect()
    }

    /// How many keys there are in all databases; expired ones count until they are removed, as in Redis.
    #[inline]
    pub fn len(&self) -> usize {
        self.databases.totals().keys as usize
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The total length of all keys and values, without the map's overhead (about 90 bytes per key).
    #[inline]
    pub fn bytes(&self) -> u64 {
        self.databases.totals().bytes
    }

    /// How much less than [`Store::footprint`] this node needs, because it has packed small collections. It is 0
    /// below feature level 5, where another member may be unable to pack them. Large sets count from level 6.
    pub(crate) fn saved_bytes(&self) -> u64 {
        let totals = self.databases.totals();
        match self.level() {
            level if rules::packs_large_sets(level) => totals.saved_bytes,
            level if rules::packs_collections(level) => totals.saved_bytes - totals.saved_in_large_sets,
            _ => 0,
        }
    }

    /// Roughly the memory that the whole state takes once it is loaded from a snapshot, if no collection is packed. It
    /// is the same on every node.
    #[inline]
    pub(crate) fn footprint(&self) -> u64 {
        let totals = self.databases.totals();
        let rows = self.leases.len() + self.sessions.len() + self.tokens.len();
        footprint(totals.keys, totals.bytes + totals.index_bytes)
            + rows as u64 * ROW_BYTES
            + self.cached_reply_bytes()
            + self.recorded_pop_bytes()
            + self.waiters.bytes()
            + self.scripts.bytes()
            + (self.libraries.bytes() + self.users.bytes()) as u64
    }

    /// The part of [`Store::footprint`] that the unconfirmed pops take.
    #[inline]
    pub(in crate::kv) fn recorded_pop_bytes(&self) -> u64 {
        let pops = self.redelivery_counts();
        pops.unconfirmed_pops * ROW_BYTES + pops.unconfirmed_bytes
    }

    /// The size of the replies that are cached for `ONCE` and `SEQ`.
    #[inline]
    pub(crate) fn cached_reply_bytes(&self) -> u64 {
        self.tokens.bytes() + self.sessions.bytes()
    }

    /// The value bytes written since this store was created, plus a fixed amount per removed key. It approximates the
    /// time spent applying entries.
    pub fn written_bytes(&self) -> u64 {
        self.journal.written_bytes
    }

    /// The number of keys that have expired since this store was created.
    pub fn expired(&self) -> u64 {
        self.journal.expired
    }

    /// How many keys have an expiry.
    pub fn expiring_len(&self) -> usize {
        self.databases.iter().map(|(_, keys)| keys.expiring_len()).sum()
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

    /// The messages of the last entry.
    #[inline]
    pub(crate) fn messages(&self) -> &[Message] {
        self.journal.outbox.messages()
    }

    /// The keyspace hits and misses of the last entry.
    #[inline]
    pub(crate) fn lookups(&self) -> Lookups {
        self.journal.lookups
    }

    #[inline]
    pub(in crate::kv) fn count_lookups(&mut self, lookups: Lookups) {
        self.journal.lookups += lookups;
    }

    /// Set if those messages come from another shard.
    pub(crate) fn relay_stamp(&self) -> Option<RelayStamp> {
        self.journal.outbox.stamp
    }

    pub(in crate::kv) fn publish_relayed(&mut self, message: Message, stamp: RelayStamp) {
        self.journal.outbox.publish(message);
        self.journal.outbox.stamp = Some(stamp);
    }

    /// See [`DbMut::note_new_groups`](crate::kv::DbMut::note_new_groups).
    pub(in crate::kv) fn has_new_groups(&self) -> bool {
        self.journal.has_new_groups
    }

    /// The key changes of the current entry so far.
    pub(in crate::kv) fn changes(&self) -> &[Change] {
        &self.journal.changes.list
    }

    /// Must follow each command of a script, before which the entry had this many changes.
    #[inline]
    pub(in crate::kv) fn merge_changes(&mut self, from: usize) {
        if rules::merges_script_changes(self.level()) {
            let keeps_first = rules::keeps_first_change(self.level()) && !self.waiters.is_empty();
            self.journal.changes.merge_collections(from, keeps_first);
        }
    }

    /// Whether feeds or subscribers would learn anything from the last entry.
    #[inline]
    pub(crate) fn has_events(&self) -> bool {
        !self.journal.changes.is_empty() || !self.messages().is_empty()
    }

    /// Recomputes and checks the counters and indexes of the keys.
    #[cfg(test)]
    pub(in crate::kv) fn check_keys(&self) {
        self.databases.check();
    }

    #[cfg(test)]
    pub(in crate::kv) fn keys_sum(&self) -> u64 {
        self.databases.totals().weight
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

    /// The same state at another index, with this cluster id. Without one, it takes that of the next
    /// [`Command::Bootstrap`](crate::kv::Command::Bootstrap).
    pub(crate) fn rebased(self, applied: u64, cluster_id: Option<[u8; 16]>) -> Store {
        Store {
            applied,
            cluster_id,
            ..self
        }
    }

    /// The contribution to the hash of everything but the time and the cluster id.
    pub(in crate::kv) fn sum(&self) -> u64 {
        self.sum_of_tables()
            .wrapping_add(self.settings.weight())
            .wrapping_add(super::shard::roster_weight(&self.roster))
            .wrapping_add(super::split::split_weight(&self.split))
    }

    /// The part of [`Store::sum`] that takes no hashing to compute.
    #[inline]
    pub(super) fn sum_of_tables(&self) -> u64 {
        let sums = [
            self.leases.sum(),
            self.sessions.sum(),
            self.tokens.sum(),
            self.scripts.sum(),
            self.libraries.sum(),
            self.users.sum(),
            self.unconfirmed.sum(),
            self.waiters.sum(),
        ];
        sums.into_iter()
            .fold(self.databases.totals().weight, u64::wrapping_add)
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

/// Roughly the memory of this many keys, whose names and values have this size.
#[inline]
pub(in crate::kv) fn footprint(keys: u64, bytes: u64) -> u64 {
    /// A key's share of a leaf, and the part of its name or value that is stored there.
    const KEY_BYTES: u64 = 96;
    const INLINE_BYTES: u64 = 22;
    keys * KEY_BYTES + bytes.saturating_sub(keys * INLINE_BYTES)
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
    use crate::kv::{Command, Query};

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
