//! The setting `cache-databases`, and the choice of the keys to evict from them.
//!
//! Only the leader chooses, and it logs the keys. The order may therefore change without a feature level.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::base::rng::Rng;
use crate::kv::keyspace::key::Key;
use crate::kv::keyspace::notify::EventClass;
use crate::kv::keyspace::{Keyspace, Record};
use crate::kv::{DbIndex, DbMut, DbSet, Store};

/// The most keys for one entry. Choosing them takes a few milliseconds at most.
const VICTIMS_MAX: usize = 512;

/// Without an expiry, the oldest of this many random keys is evicted.
const SAMPLES_PER_VICTIM: usize = 8;

type Candidate<'a> = (DbIndex, &'a Key, &'a Record);

/// What `INFO` and the metrics report.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CacheCounts {
    pub(crate) bytes: u64,
    /// The keys that were evicted since the store was created.
    pub(crate) evicted: u64,
}

impl Store {
    #[inline]
    pub(crate) fn has_cache(&self) -> bool {
        self.settings.cache.is_some()
    }

    pub(in crate::kv) fn set_cache(&mut self, databases: DbSet) {
        self.settings.cache = (databases != DbSet::default()).then_some(databases);
    }

    /// Whether keys of this database may be evicted now. An import must end with all keys of its source.
    pub(crate) fn may_evict_from(&self, db: DbIndex) -> bool {
        self.import().is_none()
            && self
                .settings
                .cache
                .as_ref()
                .is_some_and(|cache| cache.contains(db))
    }

    /// The part of [`Store::bytes`] that may be evicted.
    pub(crate) fn cache_bytes(&self) -> u64 {
        self.caches().map(|(_, keys)| keys.bytes()).sum()
    }

    pub(crate) fn cache_counts(&self) -> CacheCounts {
        CacheCounts {
            bytes: self.cache_bytes(),
            evicted: self.journal.evicted,
        }
    }

    /// The next keys to evict in order to free `bytes`. One call may not free all of them.
    pub(crate) fn victims(&self, bytes: u64) -> Vec<(DbIndex, Bytes)> {
        let mut victims = Vec::new();
        let mut take = |candidates: &mut dyn Iterator<Item = Candidate<'_>>, mut bytes: u64| {
            while bytes > 0
                && victims.len() < VICTIMS_MAX
                && let Some((db, key, record)) = candidates.next()
            {
                bytes = bytes.saturating_sub((key.as_slice().len() + record.bytes()) as u64);
                victims.push((db, Bytes::copy_from_slice(key.as_slice())));
            }
            Some(bytes).filter(|bytes| *bytes > 0 && victims.len() < VICTIMS_MAX)
        };
        // A busy key with a TTL is spared or soon back, so the others cannot wait until there is none.
        if let Some(bytes) = take(&mut self.by_expiry(), bytes) {
            take(&mut self.oldest_samples(bytes), bytes);
        }
        victims
    }

    fn caches(&self) -> impl Iterator<Item = (DbIndex, &Keyspace)> {
        self.databases.iter().filter(|(db, _)| self.may_evict_from(*db))
    }

    /// Merges the expiring keys of all caches, earliest first.
    fn by_expiry(&self) -> impl Iterator<Item = Candidate<'_>> {
        let mut queues: Vec<_> = self
            .caches()
            .map(|(db, keys)| (db, keys.by_expiry().peekable()))
            .collect();
        std::iter::from_fn(move || {
            let heads = queues
                .iter_mut()
                .filter_map(|(db, queue)| Some((queue.peek()?.0, *db, queue)));
            let (_, db, queue) = heads.min_by_key(|(deadline, ..)| *deadline)?;
            queue.next().map(|(_, key, record)| (db, key, record))
        })
    }

    /// Samples each cache in proportion to its keys, and returns those with the oldest writes.
    fn oldest_samples(&self, bytes: u64) -> impl Iterator<Item = Candidate<'_>> {
        let len = self.caches().map(|(_, keys)| keys.len()).sum::<usize>().max(1);
        let mean_bytes = (self.cache_bytes() / len as u64).max(1);
        let wanted = bytes.div_ceil(mean_bytes).min(VICTIMS_MAX as u64) as usize * SAMPLES_PER_VICTIM;
        let (mut rng, mut samples) = (Rng::new(self.applied), BTreeMap::new());
        for (db, keys) in self.caches() {
            for (key, record) in
                (0..(wanted * keys.len()).div_ceil(len)).filter_map(|_| keys.map().sample(&mut rng))
            {
                samples.insert((record.revision(), db, key), (db, key, record));
            }
        }
        let count = samples.len().div_ceil(SAMPLES_PER_VICTIM);
        samples.into_values().take(count)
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
