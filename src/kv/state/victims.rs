//! The choice of the keys to evict.
//!
//! Only the leader chooses, and it logs the keys. The order may therefore change without a feature level.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::base::rng::Rng;
use crate::kv::keyspace::Record;
use crate::kv::keyspace::changes::Change;
use crate::kv::keyspace::key::Key;
use crate::kv::state::store::footprint;
use crate::kv::types::Collection;
use crate::kv::{DbIndex, Excess, Policy, Store};

/// The most keys for one entry. Choosing them takes a few milliseconds at most.
const VICTIMS_MAX: usize = 512;

/// Of this many random keys, the coldest one is evicted.
const SAMPLES_PER_VICTIM: usize = 8;

/// A few victims are chosen from this many keys, so that a key that was just used is never the oldest by chance.
const SAMPLES_MIN: usize = 64;
const SAMPLES_MAX: usize = VICTIMS_MAX * SAMPLES_PER_VICTIM;

type Candidate<'a> = (DbIndex, &'a Key, &'a Record);

/// The coldest keys that the last choice has spared, at most [`SAMPLES_MIN`]. The next one ranks them again.
#[derive(Debug, Default)]
pub(crate) struct Candidates(Vec<(DbIndex, Key)>);

/// The keys that an eviction must leave, because the write that it makes space for reads them.
#[derive(Debug, Default)]
pub(crate) struct Sources<'a> {
    pub(in crate::kv) keys: BTreeSet<(DbIndex, &'a [u8])>,
    pub(in crate::kv) prefixes: BTreeSet<(DbIndex, &'a [u8])>,
}

impl Sources<'_> {
    fn contains(&self, db: DbIndex, key: &[u8]) -> bool {
        self.keys.contains(&(db, key))
            || (self.prefixes.iter()).any(|(other, prefix)| *other == db && key.starts_with(prefix))
    }
}

impl Store {
    /// The part of [`Store::cache_size`] that the named sources take.
    pub(crate) fn cached_size_of(&self, sources: &Sources<'_>) -> Excess {
        let sizes = sources.keys.iter().filter_map(|(db, key)| {
            let record = self.db(*db).stored(key)?;
            self.may_evict(*db, record).then(|| self.size_of_key(key, record))
        });
        sizes.fold(Excess::default(), Excess::plus)
    }

    fn size_of_key(&self, key: &[u8], record: &Record) -> Excess {
        let correction = record
            .collection()
            .map(Collection::correction)
            .unwrap_or_default();
        let bytes = (key.len() + record.bytes()) as u64;
        let expiring = record.lifetime().expiry.is_some().into();
        self.freed_by(
            (1, expiring),
            bytes,
            correction.index_bytes,
            correction.saved_bytes,
        )
    }

    /// The next keys to evict in order to free the excess. One call may not free all of it. `uses` returns a key's
    /// count of uses, and the index of the last one.
    pub(crate) fn victims(
        &self,
        mut excess: Excess,
        sources: &Sources<'_>,
        candidates: &mut Candidates,
        uses: impl Fn(DbIndex, &[u8]) -> (u8, u64),
    ) -> Vec<(DbIndex, Bytes)> {
        let (spared, counts_uses) = (std::mem::take(&mut candidates.0), self.policies().count_uses());
        let mut ranked = BTreeMap::new();
        let spared = spared
            .iter()
            .filter_map(|(db, key)| Some((*db, key, self.db(*db).stored(key.as_slice())?)));
        for (db, key, record) in spared.chain(self.samples(excess)) {
            if self.may_evict(db, record) && !sources.contains(db, key.as_slice()) {
                let (count, used_at) = uses(db, key.as_slice());
                let rank = (counts_uses.then_some(count), used_at.max(record.revision()));
                ranked.insert((rank, db, key), (db, key, record));
            }
        }
        let mut ranked = Vec::from_iter(ranked.into_values());
        let share = ranked.len().div_ceil(SAMPLES_PER_VICTIM);
        if self.settings.eviction.policy == Some(Policy::VolatileTtl) {
            // The newest share stays. Long TTLs would otherwise fill the cache, and every other key be evicted at once.
            // It is a share of the memory, because a few new keys can hold most of that.
            let size = |(_, key, record): &Candidate<'_>| {
                footprint(1, (key.as_slice().len() + record.bytes()) as u64)
            };
            let mut spared_bytes = ranked.iter().map(size).sum::<u64>() / SAMPLES_PER_VICTIM as u64;
            while let Some(newest) = ranked.pop_if(|newest| size(newest) <= spared_bytes) {
                spared_bytes -= size(&newest);
            }
            ranked.sort_by_key(|(.., record)| record.lifetime().expiry);
        }
        let coldest = ranked.iter().copied().take(share);
        // Sampling can miss a few keys with a TTL among many hashes whose fields have one.
        let by_expiry = ranked.is_empty().then(|| self.by_expiry()).into_iter().flatten();
        let by_expiry = by_expiry.filter(|(db, key, _)| !sources.contains(*db, key.as_slice()));
        let mut victims = Vec::new();
        for (db, key, record) in coldest.chain(by_expiry).take(VICTIMS_MAX) {
            excess = excess.less(self.size_of_key(key.as_slice(), record));
            victims.push((db, Bytes::copy_from_slice(key.as_slice())));
            if excess == Excess::default() {
                break;
            }
        }
        let next = ranked.iter().skip(victims.len()).take(SAMPLES_MIN);
        candidates
            .0
            .extend(next.map(|(db, key, _)| (*db, Key::clone(key))));
        victims
    }

    /// The keys that the last entry has removed one by one.
    pub(crate) fn removed_keys(&self) -> impl Iterator<Item = (DbIndex, &[u8])> {
        let mut db = DbIndex::ZERO;
        self.journal
            .changes
            .list
            .iter()
            .filter_map(move |change| match change {
                Change::Delete(key) | Change::Expire(key) => Some((db, key.as_slice())),
                Change::Database(next) => {
                    db = *next;
                    None
                }
                _ => None,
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
        let examined = merged.take(SAMPLES_MAX);
        examined.filter(|(.., record)| record.lifetime().expiry.is_some())
    }

    /// Draws keys from all caches, so that each key that may be evicted is equally likely.
    fn samples(&self, excess: Excess) -> Vec<Candidate<'_>> {
        let len = self.caches().map(|(.., len)| len).sum::<usize>().max(1);
        let (size, mean) = (self.cache_size(), |bytes: u64| (bytes / len as u64).max(1));
        let count = (excess.counted_bytes.div_ceil(mean(size.counted_bytes)))
            .max(excess.memory_bytes.div_ceil(mean(size.memory_bytes)));
        let wanted = (count.min(VICTIMS_MAX as u64) as usize * SAMPLES_PER_VICTIM).max(SAMPLES_MIN);
        // A draw among the keys with a TTL can also find a hash whose fields have one, so those add to the draws.
        let sources = Vec::from_iter(self.caches().map(|(db, keys, len)| match len < keys.len() {
            true => (db, keys, keys.map().scheduled_len()),
            false => (db, keys, len),
        }));
        let total = sources.iter().map(|(.., len)| len).sum::<usize>().max(1);
        let wanted = (wanted * total / len).min(SAMPLES_MAX);
        let (mut rng, mut samples) = (Rng::new(self.applied), Vec::new());
        for (db, keys, own_len) in sources {
            // Rounding at random keeps a database with a few keys from being sampled in every call.
            let draws = (wanted * own_len + rng.below(total as u64) as usize) / total;
            let drawn = (0..draws).filter_map(|_| keys.sample(&mut rng, own_len < keys.len()));
            samples.extend(drawn.map(|(key, record)| (db, key, record)));
        }
        samples
    }
}
