//! Estimates the memory that a write takes by copying what it changes.
//!
//! A script or a slow entry runs on a copy of the state, which shares its blocks with the original until it changes
//! them. Scattered changes, even deletions, can therefore double a large table. Only the leader uses the estimate, so
//! it needs no feature level.

use std::collections::BTreeMap;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::kv::ops::flags::ONLY_REMOVES;
use crate::kv::types::Collection;
use crate::kv::{Db, Error, Mutation, Scope, Statement, err};

/// The size of a collection's block, and about that of a leaf of the keyspace.
const BLOCK_BYTES: u64 = 2048;

/// A key's share of a leaf.
const KEY_BYTES: u64 = 80;

impl<'a> Db<'a> {
    /// Fails if applying the write to a copy of the state may take more than the free memory, which is twice the
    /// allocation limit.
    #[inline]
    pub(crate) fn check_copying(self, write: &Mutation, allocation_bytes: u64) -> Result<(), Error> {
        let free_bytes = allocation_bytes.saturating_mul(2);
        let fits = self.store().footprint() <= free_bytes || self.copied_bytes(write) <= free_bytes;
        let text = "changing this many keys or elements at once would exceed limits.max_resident_memory; nothing was \
                    written; use smaller batches or ranges";
        fits.then_some(()).ok_or_else(|| err(text))
    }

    #[inline(never)]
    fn copied_bytes(self, write: &Mutation) -> u64 {
        let steps = write.steps().iter().filter_map(Statement::mutation);
        let (mut keys, mut tables) = (Vec::new(), BTreeMap::new());
        for (db, write) in self.locate(steps.chain(write.steps().is_empty().then_some(write))) {
            keys.extend(write.scope().keys().map(|key| (xxh3_64(key), db.index())));
            if let Some((key, table, bytes)) = db.copied_of_table(write) {
                let sum = tables.entry((db.index(), key)).or_insert(0);
                *sum = (*sum + bytes).min((table.bytes() + table.index_bytes()) as u64);
            }
        }
        keys.sort_unstable();
        keys.dedup();
        tables.values().sum::<u64>() + blocks(keys.len() as u64, self.store().len() as u64 * KEY_BYTES)
    }

    /// The hash, set or sorted set that a command edits, and how much of it. Lists and streams change mostly at their
    /// ends.
    fn copied_of_table<'w>(self, write: &'w Mutation) -> Option<(&'w Bytes, &'a Collection, u64)> {
        let Mutation::Op(op) = write else { return None };
        let reach = if op.has(ONLY_REMOVES) {
            op.cost(self, false).reach
        } else {
            0
        };
        if write.is_base() || reach == 0 && !matches!(op.scope(), Scope::Key(_)) {
            return None;
        }
        let (key, table) = op
            .scope()
            .keys()
            .find_map(|key| Some((key, self.get(key)?.collection()?)))?;
        let (bytes, len, named) = (table.bytes() as u64, table.len() as u64, op.items().max(1) as u64);
        let by_reach = match table {
            Collection::List(_) | Collection::Stream(_) => return None,
            Collection::Hash(_) | Collection::Set(_) => blocks(reach, bytes),
            // It removes a long range by copying the other members, and the range is contiguous in its index.
            Collection::SortedSet(_) => {
                let in_state = op.reach_in(self, true);
                let removed =
                    in_state.map_or(reach, |reach| reach.saturating_sub(self.removal_reach(key, 0)));
                blocks(removed, bytes / len.max(1) * len.saturating_sub(removed))
            }
        };
        Some((
            key,
            table,
            by_reach + blocks(named, bytes) + blocks(named, table.index_bytes() as u64),
        ))
    }
}

/// How much of `bytes` this many scattered changes copy.
fn blocks(changes: u64, bytes: u64) -> u64 {
    changes.saturating_mul(BLOCK_BYTES).min(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{DbIndex, Store, Write};

    #[test]
    fn only_many_changes_to_a_large_table_are_rejected() {
        let each = |text: &str, count| {
            (0..count)
                .map(|n| text.replace('#', &format!("{n:050}")))
                .collect::<String>()
        };
        let mut store = Store::at_latest_level();
        let data = each("HSET h # v; ZADD z # #; RPUSH l #; SET # v; ", 5000) + "SADD small a";
        store.apply_write(1, 0, &Write::new(Mutation::parse(&data), None));
        for (line, fits) in [
            (format!("HDEL h{}", each(" #", 90)), true),
            (format!("HDEL h{}", each(" #", 110)), false),
            (format!("ZREM z{}", each(" #", 90)), false),
            (each("HINCRBY h # 1; ", 110) + "DEL a", false),
            (each("SADD small #; LPOP l; ", 1000) + "DEL h z", true),
            ("ZREMRANGEBYSCORE z 0 10".into(), true),
            ("ZREMRANGEBYSCORE z 0 1000".into(), false),
            ("ZREMRANGEBYSCORE z 0 4000".into(), true),
            (["ZPOPMIN z 1000"; 5].join("; "), false),
            ("ZMPOP 2 absent z MIN COUNT 1000".into(), false),
            (format!("DEL{}", each(" #", 110)), false),
            ("ZPOPMIN z 10; LTRIM l 1000 -1".into(), true),
        ] {
            let result = store
                .db(DbIndex::ZERO)
                .check_copying(&Mutation::parse(&line), 50 * BLOCK_BYTES);
            assert_eq!(result.is_ok(), fits, "{line:.30}");
        }
    }
}
