//! The replicated settings of the cluster.

use crate::kv::keyspace::hash_words;
use crate::kv::legacy::rules;
use crate::kv::state::cache::Eviction;
use crate::kv::{
    DATABASES_DEFAULT, DbIndex, DbSet, Error, EventFilter, FeatureLevel, Import, NODE_MAX_ENTRIES, Shard,
    Store,
};

/// The replicated settings of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::kv) struct Settings {
    pub(in crate::kv) level: FeatureLevel,
    /// Unix time minus log time. Always 0 at the base level.
    pub(in crate::kv) clock_offset_ms: i64,
    /// The enabled keyspace notifications. None at the base level.
    pub(in crate::kv) events: EventFilter,
    /// The number of databases beyond [`DATABASES_DEFAULT`]. It never decreases.
    pub(in crate::kv) added_databases: u16,
    /// `stream-node-max-entries`, unless it has its default.
    pub(in crate::kv) stream_node_entries: Option<u8>,
    pub(in crate::kv) import: Option<Import>,
    /// `cache-databases`, unless it is empty.
    pub(in crate::kv) cache: Option<DbSet>,
    /// The digest of the `cluster.cache_databases` that a leader has applied last, or 0.
    pub(in crate::kv) configured_cache: u64,
    pub(in crate::kv) eviction: Eviction,
    pub(in crate::kv) shard: Option<Shard>,
    /// The IDs of leases and sessions that a shard has skipped.
    pub(in crate::kv) id_offset: u64,
    /// See [`Control::SetReadLease`](crate::kv::Control::SetReadLease).
    pub(in crate::kv) read_lease_hold_ms: u64,
    /// See [`Store::last_backup_ms`]; 0 for none.
    pub(in crate::kv) last_backup_ms: u64,
    /// See [`Store::last_gap`]; 0 for none.
    pub(in crate::kv) last_gap: u64,
}

impl Settings {
    #[inline]
    pub(in crate::kv) fn databases(&self) -> u16 {
        match rules::has_databases(self.level) {
            true => DATABASES_DEFAULT + self.added_databases,
            false => 1,
        }
    }

    /// The contribution to the state hash. It is 0 at the base level, where hashes must match those of 0.1.0.
    pub(in crate::kv) fn weight(&self) -> u64 {
        if !rules::hashes_settings(self.level) {
            return 0;
        }
        let tag = u64::from_le_bytes(*b"settings");
        let weight = hash_words([
            tag,
            self.level.0.into(),
            self.clock_offset_ms.cast_unsigned(),
            self.events.bits(),
        ]);
        let weight = self.import.map_or(weight, |import| import.mix_into(weight));
        let weight = self
            .cache
            .as_ref()
            .map_or(weight, |cache| hash_words([weight, hash_words(cache.0)]));
        let weight = match self.configured_cache {
            0 => weight,
            digest => hash_words([weight, u64::from_le_bytes(*b"cachekey"), digest]),
        };
        let weight = self.eviction.mix_into(weight);
        let weight = self.shard.map_or(weight, |shard| {
            hash_words([weight, shard.to_bits(), self.id_offset])
        });
        let weight = match self.read_lease_hold_ms {
            0 => weight,
            hold_ms => hash_words([weight, u64::from_le_bytes(*b"readhold"), hold_ms]),
        };
        let weight = match self.last_backup_ms {
            0 => weight,
            at_ms => hash_words([weight, u64::from_le_bytes(*b"backedup"), at_ms]),
        };
        let weight = match self.last_gap {
            0 => weight,
            index => hash_words([weight, u64::from_le_bytes(*b"last gap"), index]),
        };
        match (self.added_databases, self.stream_node_entries) {
            (0, None) => weight,
            (added, None) => hash_words([weight, added.into()]),
            (added, Some(entries)) => hash_words([weight, added.into(), entries.into()]),
        }
    }
}

impl Store {
    /// The feature level at which the next entry is applied.
    pub fn level(&self) -> FeatureLevel {
        self.settings.level
    }

    /// Unix time minus log time ([`Store::time_ms`]), in milliseconds.
    pub fn clock_offset_ms(&self) -> i64 {
        self.settings.clock_offset_ms
    }

    /// How long a new leader must wait for the read leases of its predecessors.
    #[inline]
    pub(crate) fn read_lease_hold_ms(&self) -> u64 {
        self.settings.read_lease_hold_ms
    }

    /// The index of the last [`Control::Gap`](crate::kv::Control::Gap).
    #[inline]
    pub(crate) fn last_gap(&self) -> Option<u64> {
        Some(self.settings.last_gap).filter(|index| *index > 0)
    }

    /// Converts a log time to Unix time.
    pub(crate) fn unix_ms(&self, log_ms: u64) -> u64 {
        log_ms.saturating_add_signed(self.clock_offset_ms())
    }

    /// The names of the replicated settings that differ from their defaults.
    pub(crate) fn changed_settings(&self) -> impl Iterator<Item = &'static str> {
        let settings = [
            (
                "notify-keyspace-events",
                self.settings.events != EventFilter::default(),
            ),
            ("redeliver-keys", self.unconfirmed.patterns().is_some()),
            ("delivery", self.unconfirmed.delivery().chosen().is_some()),
            ("delivery-except", self.unconfirmed.delivery().except.is_some()),
            ("cache-databases", self.settings.cache.is_some()),
            (
                "maxmemory-policy",
                self.has_cache() && self.settings.eviction.policy.is_some(),
            ),
            ("maxmemory", self.settings.eviction.max_memory.bytes > 0),
            ("databases", self.settings.added_databases > 0),
            (
                "stream-node-max-entries",
                self.settings.stream_node_entries.is_some(),
            ),
        ];
        settings
            .into_iter()
            .filter_map(|(name, is_changed)| is_changed.then_some(name))
    }

    /// The number of databases. It never decreases.
    pub(crate) fn databases(&self) -> u16 {
        self.settings.databases()
    }

    /// The number of entries after which `XADD` starts a new node of a stream.
    pub(crate) fn stream_node_entries(&self) -> u8 {
        self.settings.stream_node_entries.unwrap_or(NODE_MAX_ENTRIES)
    }

    /// Returns `false`, without a change, if the number is out of range.
    pub(in crate::kv) fn set_stream_node_entries(&mut self, count: u64) -> bool {
        let Ok(count @ 1..=NODE_MAX_ENTRIES) = u8::try_from(count) else {
            return false;
        };
        self.settings.stream_node_entries = (count < NODE_MAX_ENTRIES).then_some(count);
        true
    }

    /// Fails unless the database exists.
    #[inline]
    pub(in crate::kv) fn check_database(&self, db: DbIndex) -> Result<(), Error> {
        if db == DbIndex::ZERO || db.get() < self.databases() {
            Ok(())
        } else {
            Err(DbIndex::out_of_range())
        }
    }

    /// Changes `notify-keyspace-events`, also for the rest of the current entry.
    pub(in crate::kv) fn set_event_filter(&mut self, filter: EventFilter) {
        self.settings.events = filter;
        self.journal.outbox.set_filter(filter);
    }
}

#[cfg(test)]
impl Store {
    /// It has `delivery at-most-once`, so that the reply to a pop has no receipt.
    pub(crate) fn at_latest_level() -> Store {
        let mut store = Store::at_level(FeatureLevel::LATEST);
        store.adopt("delivery", b"at-most-once").unwrap();
        store
    }

    /// An empty store whose level was raised without using a log index.
    pub(crate) fn at_level(level: FeatureLevel) -> Store {
        let mut store = Store::new();
        store.settings.level = level;
        store
    }
}
