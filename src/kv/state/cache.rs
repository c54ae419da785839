//! The settings `maxmemory`, `maxmemory-policy` and `cache-databases`, and the choice of the keys to evict.
//!
//! Only the leader chooses, and it logs the keys. The order may therefore change without a feature level.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::base::rng::Rng;
use crate::kv::codec::fields::Reader;
use crate::kv::codec::{Field, enum_field, struct_field};
use crate::kv::keyspace::key::Key;
use crate::kv::keyspace::notify::EventClass;
use crate::kv::keyspace::{Keyspace, Record, hash_words};
use crate::kv::state::store::footprint;
use crate::kv::{DbIndex, DbMut, DbSet, Malformed, Store};

/// The most keys for one entry. Choosing them takes a few milliseconds at most.
const VICTIMS_MAX: usize = 512;

/// Of this many random keys, the least recently used one is evicted.
const SAMPLES_PER_VICTIM: usize = 8;

/// A few victims are chosen from this many keys, so that a key that was just used is never the oldest by chance.
const SAMPLES_MIN: usize = 64;

type Candidate<'a> = (DbIndex, &'a Key, &'a Record);

/// `maxmemory-policy`. The LFU and random policies evict like the LRU policy for the same keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Policy {
    VolatileLru,
    VolatileLfu,
    VolatileRandom,
    VolatileTtl,
    AllKeysLru,
    AllKeysLfu,
    AllKeysRandom,
    NoEviction,
}

enum_field!(Policy, "unknown eviction policy"; 0 => VolatileLru, 1 => VolatileLfu, 2 => VolatileRandom,
    3 => VolatileTtl, 4 => AllKeysLru, 5 => AllKeysLfu, 6 => AllKeysRandom, 7 => NoEviction);

impl Policy {
    /// In the order of the variants.
    pub(crate) const ALL: [(Policy, &'static str); 8] = [
        (Policy::VolatileLru, "volatile-lru"),
        (Policy::VolatileLfu, "volatile-lfu"),
        (Policy::VolatileRandom, "volatile-random"),
        (Policy::VolatileTtl, "volatile-ttl"),
        (Policy::AllKeysLru, "allkeys-lru"),
        (Policy::AllKeysLfu, "allkeys-lfu"),
        (Policy::AllKeysRandom, "allkeys-random"),
        (Policy::NoEviction, "noeviction"),
    ];

    pub(crate) fn parse(text: &str) -> Option<Policy> {
        let found = Policy::ALL
            .iter()
            .find(|(_, name)| name.eq_ignore_ascii_case(text));
        found.map(|(policy, _)| *policy)
    }

    pub(crate) fn name(self) -> &'static str {
        Policy::ALL.get(self as usize).map_or("", |(_, name)| name)
    }

    /// Whether it evicts only keys with a TTL.
    fn is_volatile(self) -> bool {
        matches!(
            self,
            Policy::VolatileLru | Policy::VolatileLfu | Policy::VolatileRandom | Policy::VolatileTtl
        )
    }

    fn covers(self, record: &Record) -> bool {
        self != Policy::NoEviction && (!self.is_volatile() || record.lifetime().expiry.is_some())
    }
}

/// The settings of feature level 5.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Eviction {
    /// `None` until it is set, which means `allkeys-lru` for `cache-databases`.
    pub(in crate::kv) policy: Option<Policy>,
    /// `maxmemory`. Unless it is 0, it replaces each node's `limits.max_memory`.
    pub(crate) max_memory_bytes: u64,
}

struct_field!(Eviction: policy, max_memory_bytes);

impl Eviction {
    /// The limit on the size of keys and values, given a node's `limits.max_memory`; 0 is none.
    #[inline]
    pub(crate) fn max_memory_or(self, configured_bytes: u64) -> u64 {
        match self.max_memory_bytes {
            0 => configured_bytes,
            bytes => bytes,
        }
    }

    /// Adds these settings to a hash. The defaults leave it as it was at level 4.
    pub(in crate::kv) fn mix_into(self, weight: u64) -> u64 {
        match self == Eviction::default() {
            true => weight,
            false => hash_words([
                weight,
                self.policy.map_or(0, |policy| policy as u64 + 1),
                self.max_memory_bytes,
            ]),
        }
    }

    /// The policy of a database, given `cache-databases`.
    #[inline]
    fn policy_of(self, cache: Option<&DbSet>, db: DbIndex) -> Policy {
        match cache {
            Some(cache) if cache.contains(db) => self.policy.unwrap_or(Policy::AllKeysLru),
            Some(_) => Policy::NoEviction,
            None => self.policy.unwrap_or(Policy::NoEviction),
        }
    }
}

/// What an eviction must free of [`Store::bytes`] and of [`Store::footprint`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Excess {
    pub(crate) data_bytes: u64,
    pub(crate) memory_bytes: u64,
}

/// What `INFO` and the metrics report.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CacheCounts {
    pub(crate) bytes: u64,
    /// The keys that were evicted since the store was created.
    pub(crate) evicted: u64,
    pub(crate) eviction: Eviction,
    databases: Option<DbSet>,
}

impl CacheCounts {
    pub(crate) fn policy_of(&self, db: DbIndex) -> Policy {
        self.eviction.policy_of(self.databases.as_ref(), db)
    }
}

impl Store {
    /// Whether the policy of any database evicts.
    #[inline]
    pub(crate) fn has_cache(&self) -> bool {
        match self.settings.eviction.policy {
            None => self.settings.cache.is_some(),
            Some(policy) => policy != Policy::NoEviction,
        }
    }

    #[inline]
    pub(crate) fn eviction(&self) -> Eviction {
        self.settings.eviction
    }

    pub(crate) fn policy_of(&self, db: DbIndex) -> Policy {
        self.settings.eviction.policy_of(self.settings.cache.as_ref(), db)
    }

    /// Whether the order of eviction in this database depends on reads.
    pub(crate) fn evicts_by_recency(&self, db: DbIndex) -> bool {
        !matches!(self.policy_of(db), Policy::NoEviction | Policy::VolatileTtl)
    }

    pub(in crate::kv) fn set_cache(&mut self, databases: DbSet) {
        let cache = (databases != DbSet::default()).then_some(databases);
        // Naming a cache enables eviction. Naming none must not extend its policy to all databases.
        let is_cleared = std::mem::replace(&mut self.settings.cache, cache).is_some() && cache.is_none();
        self.settings
            .eviction
            .policy
            .take_if(|policy| is_cleared || *policy == Policy::NoEviction);
    }

    /// Queue libraries set `noeviction` for their own database, `caller`, which must not stop a cache elsewhere.
    pub(in crate::kv) fn set_policy(&mut self, policy: Policy, caller: Option<DbIndex>) {
        if policy != Policy::NoEviction || caller.is_none_or(|db| self.policy_of(db) != policy) {
            self.settings.eviction.policy = Some(policy);
        }
    }

    /// Whether this key may be evicted now. An import must end with all keys of its source.
    pub(in crate::kv) fn may_evict(&self, db: DbIndex, record: &Record) -> bool {
        self.may_evict_from(db) && self.policy_of(db).covers(record)
    }

    pub(in crate::kv) fn may_evict_from(&self, db: DbIndex) -> bool {
        self.import().is_none() && self.policy_of(db) != Policy::NoEviction
    }

    #[inline]
    pub(crate) fn has_victims(&self) -> bool {
        self.caches().next().is_some()
    }

    /// The part of [`Store::bytes`] that may be evicted.
    pub(crate) fn cache_bytes(&self) -> u64 {
        self.caches()
            .map(|(_, keys, len)| evictable_bytes(keys, len))
            .sum()
    }

    /// The memory that evicting all of that would free on this node.
    pub(crate) fn cache_footprint(&self) -> u64 {
        let of = |(_, keys, len): (DbIndex, &Keyspace, usize)| {
            let part = |bytes: u64| bytes / keys.len().max(1) as u64 * len as u64;
            let correction = keys.correction();
            footprint(
                len as u64,
                evictable_bytes(keys, len) + part(correction.index_bytes),
            )
            .saturating_sub(part(correction.saved_bytes).min(self.saved_bytes()))
        };
        self.caches().map(of).sum()
    }

    pub(crate) fn cache_counts(&self) -> CacheCounts {
        CacheCounts {
            bytes: self.cache_bytes(),
            evicted: self.journal.evicted,
            eviction: self.settings.eviction,
            databases: self.settings.cache,
        }
    }

    /// The next keys to evict in order to free the excess. One call may not free all of it. `last_read` returns the
    /// index at which a key was last read.
    pub(crate) fn victims(
        &self,
        mut excess: Excess,
        last_read: impl Fn(DbIndex, &[u8]) -> u64,
    ) -> Vec<(DbIndex, Bytes)> {
        let sampled = match self.settings.eviction.policy {
            Some(Policy::VolatileTtl) => Vec::new(),
            _ => self.least_recent_samples(excess, last_read),
        };
        // Sampling can miss a few keys with a TTL among many hashes whose fields have one.
        let by_expiry = sampled.is_empty().then(|| self.by_expiry()).into_iter().flatten();
        let mut victims = Vec::new();
        for (db, key, record) in sampled.into_iter().chain(by_expiry).take(VICTIMS_MAX) {
            let bytes = (key.as_slice().len() + record.bytes()) as u64;
            excess.data_bytes = excess.data_bytes.saturating_sub(bytes);
            excess.memory_bytes = excess.memory_bytes.saturating_sub(footprint(1, bytes));
            victims.push((db, Bytes::copy_from_slice(key.as_slice())));
            if excess == Excess::default() {
                break;
            }
        }
        victims
    }

    /// The databases that have keys to evict, with the number of those keys.
    fn caches(&self) -> impl Iterator<Item = (DbIndex, &Keyspace, usize)> {
        let databases = self.databases.iter().filter(|(db, _)| self.may_evict_from(*db));
        databases.filter_map(|(db, keys)| {
            let len = match self.policy_of(db).is_volatile() {
                true => keys.expiring_len(),
                false => keys.len(),
            };
            (len > 0).then_some((db, keys, len))
        })
    }

    /// Merges the keys of all caches that have a TTL, earliest first.
    fn by_expiry(&self) -> impl Iterator<Item = Candidate<'_>> {
        let mut queues: Vec<_> = self
            .caches()
            .map(|(db, keys, _)| (db, keys.by_expiry().peekable()))
            .collect();
        let merged = std::iter::from_fn(move || {
            let heads = queues
                .iter_mut()
                .filter_map(|(db, queue)| Some((queue.peek()?.0, *db, queue)));
            let (_, db, queue) = heads.min_by_key(|(deadline, ..)| *deadline)?;
            queue.next().map(|(_, key, record)| (db, key, record))
        });
        let examined = merged.take(VICTIMS_MAX * SAMPLES_PER_VICTIM);
        examined.filter(|(.., record)| record.lifetime().expiry.is_some())
    }

    /// Samples each cache in proportion to its keys, and returns those that were used longest ago.
    fn least_recent_samples(
        &self,
        excess: Excess,
        last_read: impl Fn(DbIndex, &[u8]) -> u64,
    ) -> Vec<Candidate<'_>> {
        let len = self.caches().map(|(.., len)| len).sum::<usize>().max(1);
        let mean_bytes = (self.cache_bytes() / len as u64).max(1);
        let count = excess.data_bytes.max(excess.memory_bytes).div_ceil(mean_bytes);
        let wanted = (count.min(VICTIMS_MAX as u64) as usize * SAMPLES_PER_VICTIM).max(SAMPLES_MIN);
        let (mut rng, mut samples) = (Rng::new(self.applied), BTreeMap::new());
        for (db, keys, own_len) in self.caches() {
            let policy = self.policy_of(db);
            // Rounding at random keeps a database with a few keys from being sampled in every call.
            let draws = (wanted * own_len + rng.below(len as u64) as usize) / len;
            let drawn = (0..draws).filter_map(|_| keys.sample(&mut rng, policy.is_volatile()));
            for (key, record) in drawn.filter(|(_, record)| policy.covers(record)) {
                let used_at = record.revision().max(last_read(db, key.as_slice()));
                samples.insert((used_at, db, key), (db, key, record));
            }
        }
        let count = samples.len().div_ceil(SAMPLES_PER_VICTIM);
        samples.into_values().take(count).collect()
    }
}

/// The size of the `len` keys that may be evicted: all, or else those with a TTL.
fn evictable_bytes(keys: &Keyspace, len: usize) -> u64 {
    if len == keys.len() {
        keys.bytes()
    } else {
        keys.expiring_bytes()
    }
}

impl DbMut<'_> {
    /// Removes a key that exists.
    pub(in crate::kv) fn evict(&mut self, key: &[u8]) {
        self.remove(key);
        self.notify(EventClass::Evicted, "evicted", key);
        self.store_mut().journal.evicted += 1;
    }
}
