//! The settings `maxmemory`, `maxmemory-policy` and `cache-databases`, and which keys they allow to evict.

use crate::kv::codec::fields::Reader;
use crate::kv::codec::{Field, enum_field};
use crate::kv::keyspace::notify::EventClass;
use crate::kv::keyspace::{Keyspace, Record, hash_words};
use crate::kv::state::settings::Settings;
use crate::kv::state::store::footprint;
use crate::kv::{DATABASES_MAX, DbIndex, DbMut, DbSet, Malformed, MaxMemory, Store, key_overhead_bytes};

/// `maxmemory-policy`. The random policies evict like the LRU policy for the same keys.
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

    pub(crate) fn depends_on_reads(self) -> bool {
        !matches!(self, Policy::NoEviction | Policy::VolatileTtl)
    }

    fn counts_uses(self) -> bool {
        matches!(self, Policy::VolatileLfu | Policy::AllKeysLfu)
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
    pub(crate) max_memory: MaxMemory,
}

/// It ends its chunk of a snapshot, so the unit can be absent, as it is at level 5.
impl Field for Eviction {
    fn encode(&self, out: &mut Vec<u8>) {
        self.policy.encode(out);
        self.max_memory.bytes.encode(out);
        out.extend(self.max_memory.counts_memory.then_some(1));
    }

    fn decode(reader: &mut Reader) -> Result<Eviction, Malformed> {
        let (policy, bytes) = (reader.field()?, reader.field()?);
        let counts_memory = !reader.is_empty() && reader.flag()?;
        Ok(Eviction {
            policy,
            max_memory: MaxMemory { bytes, counts_memory },
        })
    }
}

impl Eviction {
    /// Adds these settings to a hash. The defaults leave it as it was at level 4.
    pub(in crate::kv) fn mix_into(self, weight: u64) -> u64 {
        match self == Eviction::default() {
            true => weight,
            false => hash_words([
                weight,
                self.policy.map_or(0, |policy| policy as u64 + 1)
                    | u64::from(self.max_memory.counts_memory) << 8,
                self.max_memory.bytes,
            ]),
        }
    }
}

/// The policy of each database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Policies {
    policy: Option<Policy>,
    databases: Option<DbSet>,
}

impl Policies {
    #[inline]
    pub(crate) fn of(&self, db: DbIndex) -> Policy {
        match &self.databases {
            Some(cache) if cache.contains(db) => self.policy.unwrap_or(Policy::AllKeysLru),
            Some(_) => Policy::NoEviction,
            None => self.policy.unwrap_or(Policy::NoEviction),
        }
    }

    /// Whether this database evicts keys, although others do not.
    pub(crate) fn is_cache(&self, db: DbIndex) -> bool {
        let evicts = |db| self.of(db) != Policy::NoEviction;
        self.databases.is_some()
            && evicts(db)
            && !(0..DATABASES_MAX.into()).filter_map(DbIndex::new).all(evicts)
    }

    /// Whether the caches, which share one policy, evict by frequency.
    #[inline]
    pub(crate) fn count_uses(&self) -> bool {
        self.policy.is_some_and(Policy::counts_uses)
    }
}

/// An amount of the state that an eviction must free, or can free.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Excess {
    /// In the unit of [`MaxMemory::used_bytes`].
    pub(crate) counted_bytes: u64,
    /// Of [`Store::footprint`].
    pub(crate) memory_bytes: u64,
}

impl Excess {
    pub(crate) fn plus(self, other: Excess) -> Excess {
        Excess {
            counted_bytes: self.counted_bytes + other.counted_bytes,
            memory_bytes: self.memory_bytes + other.memory_bytes,
        }
    }

    pub(crate) fn less(self, other: Excess) -> Excess {
        Excess {
            counted_bytes: self.counted_bytes.saturating_sub(other.counted_bytes),
            memory_bytes: self.memory_bytes.saturating_sub(other.memory_bytes),
        }
    }
}

/// What `INFO` and the metrics report.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CacheCounts {
    pub(crate) bytes: u64,
    /// Of the whole state.
    pub(crate) data_bytes: u64,
    pub(crate) memory_bytes: u64,
    /// The keys that were evicted since the store was created.
    pub(crate) evicted: u64,
    pub(crate) eviction: Eviction,
    policies: Policies,
}

impl CacheCounts {
    pub(crate) fn policy_of(&self, db: DbIndex) -> Policy {
        self.policies.of(db)
    }
}

impl Settings {
    #[inline]
    pub(in crate::kv) fn policies(&self) -> Policies {
        Policies {
            policy: self.eviction.policy,
            databases: self.cache,
        }
    }
}

/// Never 0.
fn digest(databases: &DbSet) -> u64 {
    hash_words(databases.0).max(1)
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
        self.policies().of(db)
    }

    #[inline]
    pub(crate) fn policies(&self) -> Policies {
        self.settings.policies()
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

    /// The value of `cache-databases`.
    pub(crate) fn cache_databases(&self) -> impl Iterator<Item = DbIndex> {
        self.settings.cache.iter().flat_map(DbSet::iter)
    }

    /// Whether this is the `cluster.cache_databases` that a configuration has set last.
    pub(crate) fn has_configured_cache(&self, databases: &DbSet) -> bool {
        self.settings.configured_cache == digest(databases)
    }

    /// Applies `cluster.cache_databases` if it has changed, so that a later `CONFIG SET` stays. Adds missing databases.
    pub(in crate::kv) fn configure_cache(&mut self, databases: DbSet) {
        if !self.has_configured_cache(&databases) {
            self.settings.configured_cache = digest(&databases);
            self.extend_databases(databases.end());
            self.set_cache(databases);
        }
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

    pub(crate) fn may_evict_from(&self, db: DbIndex) -> bool {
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

    /// What evicting all of that would free on this node.
    pub(crate) fn cache_size(&self) -> Excess {
        let of = |(_, keys, len): (DbIndex, &Keyspace, usize)| {
            let part = |bytes: u64| bytes / keys.len().max(1) as u64 * len as u64;
            let correction = keys.correction();
            let saved_bytes = part(correction.saved_bytes).min(self.saved_bytes());
            self.freed_by(
                (len as u64, keys.expiring_len() as u64),
                evictable_bytes(keys, len),
                part(correction.index_bytes),
                saved_bytes,
            )
        };
        self.caches().map(of).fold(Excess::default(), Excess::plus)
    }

    pub(crate) fn cache_footprint(&self) -> u64 {
        self.cache_size().memory_bytes
    }

    /// What removing these keys frees, of which some expire. Their names and values have this size.
    pub(super) fn freed_by(
        &self,
        (keys, expiring): (u64, u64),
        bytes: u64,
        index_bytes: u64,
        saved_bytes: u64,
    ) -> Excess {
        Excess {
            counted_bytes: match self.eviction().max_memory.counts_memory {
                true => {
                    (key_overhead_bytes(keys, expiring) + bytes + index_bytes).saturating_sub(saved_bytes)
                }
                false => bytes,
            },
            memory_bytes: footprint(keys, bytes + index_bytes).saturating_sub(saved_bytes),
        }
    }

    pub(crate) fn cache_counts(&self) -> CacheCounts {
        CacheCounts {
            bytes: self.cache_bytes(),
            data_bytes: self.bytes(),
            memory_bytes: self.used_memory_bytes(),
            evicted: self.journal.evicted,
            eviction: self.settings.eviction,
            policies: self.policies(),
        }
    }

    /// The databases that have keys to evict, with the number of those keys.
    pub(super) fn caches(&self) -> impl Iterator<Item = (DbIndex, &Keyspace, usize)> {
        let databases = self.databases.iter().filter(|(db, _)| self.may_evict_from(*db));
        databases.filter_map(|(db, keys)| {
            let len = match self.policy_of(db).is_volatile() {
                true => keys.expiring_len(),
                false => keys.len(),
            };
            (len > 0).then_some((db, keys, len))
        })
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
