//! Estimates the memory that a write takes by copying what it changes.
//!
//! A script or a slow entry runs on a copy of the state, which shares its blocks with the original until it changes
//! them. Scattered changes, even deletions, can therefore double a large table. Only the leader uses the estimate, so
//! it needs no feature level.

use std::collections::BTreeMap;

use crate::kv::ops::flags::ONLY_REMOVES;
use crate::kv::types::Collection;
use crate::kv::{Db, Error, Mutation, Scope, Statement, err};

/// The size of a collection's block, and about that of a leaf of the keyspace.
const BLOCK_BYTES: u64 = 2048;

/// A key's share of a leaf.
const KEY_BYTES: u64 = 80;

impl Db<'_> {
    /// Fails if applying the write to a copy of the state may take more than the free memory, which is twice the
    /// allocation limit.
    #[inline]
    pub(crate) fn check_copying(self, write: &Mutation, allocation_bytes: u64) -> Result<(), Error> {
        let free_bytes = allocation_bytes.saturating_mul(2);
        let fits = self.store().footprint() <= free_bytes || self.copied_bytes(write) <= free_bytes;
        let text = "changing this many keys or elements at once would exceed limits.max_resident_memory; nothing was \
                    written; use smaller batches";
        fits.then_some(()).ok_or_else(|| err(text))
    }

    #[inline(never)]
    fn copied_bytes(self, write: &Mutation) -> u64 {
        let steps = write.steps().iter().filter_map(Statement::mutation);
        let (mut keys, mut tables) = (0, BTreeMap::new());
        for (db, write) in self.locate(steps.chain(write.steps().is_empty().then_some(write))) {
            keys += write.scope().keys().count() as u64;
            // Lists and streams change mostly at their ends.
            if let (Mutation::Op(op), Scope::Key(key)) = (write, write.scope())
                && !write.is_base()
                && let Some(table) = db.get(key).and_then(|record| record.collection())
                && !matches!(table, Collection::List(_) | Collection::Stream(_))
            {
                let reach = match op.reach_in(db, true) {
                    Some(reach) => reach.saturating_sub(db.removal_reach(key, 0)),
                    None if op.has(ONLY_REMOVES) => op.cost(db, false).reach,
                    None => 0,
                };
                let (named, unnamed, _) = tables.entry((db.index(), key)).or_insert((0, 0, table));
                *named += op.items().max(1) as u64;
                *unnamed = reach.saturating_add(*unnamed);
            }
        }
        let blocks = |changes: u64, bytes: u64| changes.saturating_mul(BLOCK_BYTES).min(bytes);
        let tables = tables.into_values().map(|(named, unnamed, table)| {
            let (bytes, len) = (table.bytes() as u64, table.len().max(1) as u64);
            // A sorted set removes a long range by copying the other members, and the range is contiguous in its index.
            let by_range = match table {
                Collection::SortedSet(_) => blocks(unnamed, bytes / len * len.saturating_sub(unnamed)),
                _ => blocks(unnamed, bytes),
            };
            (blocks(named, bytes) + by_range).min(bytes) + blocks(named, table.index_bytes() as u64)
        });
        tables.sum::<u64>() + blocks(keys, self.store().len() as u64 * KEY_BYTES)
    }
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
        let data = each("HSET h # v; ZADD z # #; RPUSH l #; ", 5000) + "SADD small a";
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
            ("ZPOPMIN z 1000".into(), false),
            ("ZPOPMIN z 10; LTRIM l 1000 -1".into(), true),
        ] {
            let result = store
                .db(DbIndex::ZERO)
                .check_copying(&Mutation::parse(&line), 50 * BLOCK_BYTES);
            assert_eq!(result.is_ok(), fits, "{line:.30}");
        }
    }
}
