//! The limit on the size of the state, and its two units.
//!
//! `maxmemory` counts memory, as in Redis. `limits.max_memory` counts keys and values alone, and so does a `maxmemory`
//! that was stored below feature level 6 or has replaced `limits.max_memory`, until it is set to 0. Neither an upgrade
//! nor a higher value evicts a key.
//!
//! A key counts what Redis needs for it, so a value that was chosen for Redis holds as many keys. The ordered map takes
//! up to [`footprint`] for it, which `limits.max_resident_memory` covers.

use super::store::footprint;
use crate::kv::legacy::rules;
use crate::kv::{FeatureLevel, Store};

/// What `maxmemory` counts for keys besides their names and values: Redis's entry and bucket for each, and its second
/// entry for those that expire.
pub(crate) const fn key_overhead_bytes(keys: u64, expiring: u64) -> u64 {
    keys * 32 + expiring * 24
}

/// Redis's text. Programs match on it.
pub(crate) const BEYOND_MAX_MEMORY: &str = "command not allowed when used memory > 'maxmemory'.";

/// The limit that is in effect on a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MaxMemory {
    /// 0 is no limit.
    pub(crate) bytes: u64,
    /// Whether it limits [`Store::used_memory_bytes`] instead of [`Store::bytes`].
    pub(crate) counts_memory: bool,
}

impl MaxMemory {
    /// What `maxmemory` means if it changes from 0 to this value at this level. `replaces_limit` says that
    /// `limits.max_memory` was in effect.
    pub(crate) fn set_at(level: FeatureLevel, bytes: u64, replaces_limit: bool) -> MaxMemory {
        MaxMemory {
            bytes,
            counts_memory: bytes > 0 && rules::limits_real_memory(level) && !replaces_limit,
        }
    }

    /// `maxmemory` replaces a node's `limits.max_memory`, unless it is 0.
    #[inline]
    pub(crate) fn or(self, configured_bytes: u64) -> MaxMemory {
        match self.bytes {
            0 => MaxMemory {
                bytes: configured_bytes,
                counts_memory: false,
            },
            _ => self,
        }
    }

    /// What counts against it.
    #[inline]
    pub(crate) fn used_bytes(self, store: &Store) -> u64 {
        if self.counts_memory {
            store.used_memory_bytes()
        } else {
            store.bytes()
        }
    }
}

impl Store {
    /// The memory of the state on this node. It differs between nodes, so no entry's effect may depend on it.
    #[inline]
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.footprint().saturating_sub(self.saved_bytes())
    }

    /// The same as `maxmemory` counts it. That omits the script cache, which has its own bound. Scripts never expire,
    /// so generated ones would displace all keys under a small `maxmemory`, and then block all writes. It also omits
    /// recorded pops, which have a bound too, so that a pop makes room for the next write as it does in Redis.
    #[inline]
    pub(crate) fn used_memory_bytes(&self) -> u64 {
        let totals = self.databases.totals();
        let (keys, bytes) = (totals.keys, totals.bytes + totals.index_bytes);
        let of_tables =
            self.footprint() - footprint(keys, bytes) - self.scripts.bytes() - self.recorded_pop_bytes();
        (of_tables + key_overhead_bytes(keys, totals.expiring) + bytes).saturating_sub(self.saved_bytes())
    }

    /// A limit keeps its unit. Small keys take many times their size, so another unit could evict most of them.
    pub(in crate::kv) fn set_max_memory(&mut self, bytes: u64, replaces_limit: bool) {
        let old = self.settings.eviction.max_memory;
        self.settings.eviction.max_memory = match old.bytes > 0 && bytes > 0 {
            true => MaxMemory { bytes, ..old },
            false => MaxMemory::set_at(self.level(), bytes, replaces_limit),
        };
    }
}
