//! The sources of scripts by SHA-1. They are replicated, so `EVALSHA` works after a failover or a restart.

use bytes::Bytes;

pub(in crate::kv) use crate::base::limits::SOURCE_MAX_BYTES;
use crate::base::limits::{CACHE_MAX_SCRIPTS, SCRIPT_CACHE_MAX_BYTES};
use crate::kv::keyspace::hash_words;
use crate::kv::keyspace::key::Key;
use crate::kv::state::timed::{Table, Timed};
use crate::kv::types::value::string_digest;
use crate::kv::{Sha, Store, User};

/// Added to the rank of a script from `SCRIPT LOAD`. A client that uses `EVAL` can send the source again.
const LOADED: u64 = 1 << 62;

pub(in crate::kv) type Scripts = Table<Key, CachedScript>;

#[derive(Clone, Debug)]
pub(in crate::kv) struct CachedScript {
    pub(in crate::kv) source: Bytes,
    /// The index of the entry that added it, possibly plus [`LOADED`]. The lowest rank is evicted first.
    pub(in crate::kv) rank: u64,
}

impl Timed<Key> for CachedScript {
    /// Scripts do not expire: the table's order by deadline serves as the eviction order.
    fn deadline_ms(&self) -> u64 {
        self.rank
    }

    fn weight(&self, id: &Key) -> u64 {
        hash_words([string_digest(id.as_slice(), &self.source), self.rank])
    }

    fn owner(&self, _: &Key) -> &User {
        &User::ANONYMOUS
    }

    fn bytes(&self, _: &Key) -> u64 {
        self.source.len() as u64
    }
}

/// How much Lua code is stored, for `INFO`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScriptCounts {
    pub(crate) scripts: usize,
    pub(crate) functions: usize,
    pub(crate) libraries: usize,
}

impl Store {
    pub(crate) fn script_counts(&self) -> ScriptCounts {
        ScriptCounts {
            scripts: self.scripts.len(),
            functions: self.libraries.function_count(),
            libraries: self.libraries.iter().len(),
        }
    }

    pub(in crate::kv) fn flush_scripts(&mut self) {
        self.scripts = Scripts::default();
        self.journal.script_flushes += 1;
    }

    /// How often that has happened since this store was created.
    #[inline]
    pub(crate) fn script_flushes(&self) -> u64 {
        self.journal.script_flushes
    }

    pub(crate) fn script(&self, id: &Sha) -> Option<&Bytes> {
        self.scripts.get(&Key::new(&id.0)).map(|script| &script.source)
    }

    /// Whether the script is cached, and if `is_loaded`, with the priority of `SCRIPT LOAD`.
    pub(in crate::kv) fn has_script(&self, id: &Sha, is_loaded: bool) -> bool {
        let script = self.scripts.get(&Key::new(&id.0));
        script.is_some_and(|script| !is_loaded || script.rank >= LOADED)
    }

    pub(in crate::kv) fn add_script(&mut self, source: &[u8], is_loaded: bool) {
        self.put_script(source, self.applied + if is_loaded { LOADED } else { 0 });
    }

    /// Evicts other scripts as needed.
    pub(in crate::kv) fn put_script(&mut self, source: &[u8], rank: u64) {
        let id = Key::new(&Sha::of(source).0);
        self.scripts.remove(&id);
        let is_full = |scripts: &Scripts| {
            scripts.len() >= CACHE_MAX_SCRIPTS
                || scripts.bytes() + source.len() as u64 > SCRIPT_CACHE_MAX_BYTES
        };
        while is_full(&self.scripts) && self.scripts.remove_first_due(u64::MAX) {}
        let source = Bytes::copy_from_slice(source);
        self.scripts.put(id, CachedScript { source, rank });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::Restore;

    fn store_with(sources: &[Vec<u8>]) -> Store {
        let mut store = Store::at_latest_level();
        for (index, source) in (1..).zip(sources) {
            store.advance(index);
            store.add_script(source, index == 1);
        }
        store
    }

    #[test]
    #[ignore = "slow"]
    fn a_full_cache_evicts_the_oldest_script_that_was_not_loaded() {
        let many = (0..=CACHE_MAX_SCRIPTS).map(|n| n.to_string().into_bytes());
        let large = (0..=16).map(|n| vec![n; SOURCE_MAX_BYTES]);
        for sources in [many.collect::<Vec<_>>(), large.collect()] {
            let store = store_with(&sources);
            assert_eq!(store.scripts.len(), sources.len() - 1);
            assert_eq!(store.script(&Sha::of(&sources[1])), None);
        }
    }

    #[test]
    fn snapshots_and_the_hash_cover_scripts() {
        let sources = [vec![b'a'; 100], vec![], vec![b'b']];
        let view = store_with(&sources).view();
        assert_eq!(view.hash(), view.recompute_hash());
        assert_ne!(view.hash(), store_with(&sources[..2]).hash());
        let mut restore = Restore::new();
        view.chunks_of(16).for_each(|chunk| restore.push(chunk).unwrap());
        let store = restore.finish().unwrap();
        assert_eq!(store.scripts.len(), 3);
        assert!(store.has_script(&Sha::of(&sources[0]), true));
        assert!(!store.has_script(&Sha::of(&sources[2]), true));
    }
}
