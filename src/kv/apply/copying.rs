//! Estimates the memory that a write takes while it is applied: copies of its request, and of what it changes.
//!
//! A script or a slow entry runs on a copy of the state, which shares its blocks with the original until it changes
//! them. Scattered changes, even deletions, can therefore double a large table. Only the leader uses the estimate, so
//! it needs no feature level.
//!
//! The request counts four times its length, but less for large strings and more for short ones, and
//! [`item_bytes`] for each element. That covers what it stores of them.
//!
//! Each key, field,
//! member or pending entry that it changes counts up to one block, as does each change in the middle of a list, and
//! each ID of `XDEL` counts one stream node. That is capped at the size of those collections and of the map. Popped
//! elements count three times. `DELPREFIX` counts each key that it finds. See `string_copies` for strings.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::string_copies::StringCopies;
use crate::base::limits::{EXECUTION_MIN_BYTES, LARGE_BYTES, PREFIX_KEYS_MAX};
use crate::kv::commands::database::SwapDatabases;
use crate::kv::commands::generic::deletion::Delete;
use crate::kv::commands::generic::keys::DeletePrefix;
use crate::kv::keyspace::SHARE_FROM_BYTES;
use crate::kv::keyspace::notify::EventClass;
use crate::kv::ops::WriteOp;
use crate::kv::ops::budget::{BLOCK_BYTES, ELEMENT_MEMORY_BYTES, OUT_OF_RESIDENT_MEMORY, PREPAID_BLOCKS};
use crate::kv::ops::flags::{
    ADDS_ITEMS, EDITS_MIDDLE, EDITS_PENDING, EDITS_STRING, HASHES_ITEMS, ONLY_REMOVES, PACKED, RENAMES,
    REPLACES_KEYS, RETURNS_OLD_VALUE, RETURNS_VALUES, SORTS_ITEMS, UNKNOWN_MEMORY,
};
use crate::kv::types::Collection;
use crate::kv::types::stream::{DELIVERY_BYTES, NODE_MAX_BYTES};
use crate::kv::{COPIED_MAX_BYTES, Code, Db, Error, ExecutionBudget, Mutation, SizeLimits, Statement, err};

/// A key's share of a leaf, which is about as large as a block.
const KEY_BYTES: u64 = 80;

/// A shorter command names too few elements to copy more than a few megabytes.
const SHORT_COMMAND_BYTES: usize = 4 << 10;

/// A request is in the buffers of the client and of a peer, in the log and in the state.
const REQUEST_COPIES: u64 = 4;

/// The state shares a large string with the log. The peer's buffer is freed before the entry arrives, and counts half.
const LARGE_STRING_HALF_COPIES: u64 = 5;

/// A short string is also in the entry's changes, whose buffer doubles, and in the feed history.
const FEED_COPIES: u64 = 3;

/// A reply is built, and encoded for a peer and for the client.
const REPLY_COPIES: u64 = 3;

/// The least for each key that a request names, with the record of its change.
const NAMED_KEY_BYTES: u64 = 384;

/// A key that is only deleted, watched or read has two handles, and a record or a reply.
const MENTION_BYTES: u64 = 112;

/// The most that a connection counts for an argument besides its content: its framing and its handle.
const HELD_ARGUMENT_BYTES: u64 = 40;

/// The least for a key that `DELPREFIX` finds. A long name is copied twice.
const FOUND_KEY_BYTES: u64 = NAMED_KEY_BYTES / 2;

/// For each part of a collection, the bytes that a command copies and the most that any number of commands can.
#[derive(Default)]
struct Copied {
    ends: (u64, u64),
    elements: (u64, u64),
    /// A stream's pending lists count here.
    index: (u64, u64),
    reply: (u64, u64),
}

impl Db<'_> {
    /// The most memory that replicating and applying the write takes. Fails if that exceeds `free_bytes`. What it
    /// copies is left out if no write could copy that much.
    #[inline]
    pub(crate) fn peak_bytes(self, write: &Mutation, free_bytes: u64) -> Result<u64, Error> {
        if write.is_effects() {
            // The script's budget has covered it.
            return Ok(0);
        }
        let mut request_bytes = write.request_bytes();
        if request_bytes > 0 && self.reports(EventClass::Generic) {
            let deletions = commands(write).filter_map(Mutation::as_op::<Delete>);
            request_bytes += NAMED_KEY_BYTES * deletions.map(|delete| delete.keys.len() as u64).sum::<u64>();
        }
        self.check_memory(write, request_bytes, free_bytes)
    }

    /// The same for one command of a script, whose allocation limit is half of the free memory.
    #[inline]
    pub(super) fn check_copying(self, write: &Mutation, allocation_bytes: u64) -> Result<(), Error> {
        self.check_memory(write, 0, allocation_bytes.saturating_mul(2))
            .map(drop)
    }

    /// Whether the write needs an allocation limit, because the estimate does not cover one of its commands.
    #[inline]
    pub(crate) fn may_exceed(self, write: &Mutation, allocation_bytes: u64) -> bool {
        allocation_bytes < self.most_copied() && commands(write).any(|command| command.has(UNKNOWN_MEMORY))
    }

    /// Whether the strings that a transaction edits or moves fit into this budget, at their present lengths.
    pub(crate) fn may_rewrite(self, write: &Mutation, budget: ExecutionBudget) -> bool {
        let steps = self.locate(write.steps().iter().filter_map(Statement::mutation));
        let rewritten = steps.map(|(db, step)| step.rewritten_bytes(step.cost(db, false).processed));
        rewritten.fold(0, usize::saturating_add) <= budget.free_bytes()
    }

    /// Whether the write needs no estimate, however large its collections are.
    pub(crate) fn copies_little(self, write: &Mutation) -> bool {
        let stays_at_arguments = |command: &Mutation| {
            (command.is_base() || command.cost(self, false).reach <= 1) && self.flattened_bytes(command) == 0
        };
        let may_return_edit = || write.any_part_has(EDITS_STRING) && write.any_part_has(RETURNS_OLD_VALUE);
        write.size_hint() <= SHORT_COMMAND_BYTES
            && commands(write).all(stays_at_arguments)
            && !may_return_edit()
    }

    /// The size of the values that the write gives another key or database, up to `max_bytes`. Each counts at least
    /// as a block, which bounds the lookups.
    #[inline]
    pub(crate) fn renamed_bytes(self, write: &Mutation, max_bytes: u64) -> u64 {
        if !write.any_part_has(RENAMES) {
            return 0;
        }
        if write.long_effects().is_some() {
            return max_bytes;
        }
        let mut renames = self
            .locate(write.parts())
            .filter(|(_, command)| command.has(RENAMES));
        let sum = renames.try_fold(0, |sum, (db, command)| {
            Some(sum + BLOCK_BYTES.max(command.cost(db, false).source_bytes as u64))
                .filter(|sum| *sum < max_bytes)
        });
        sum.unwrap_or(max_bytes)
    }

    #[inline]
    fn check_memory(self, write: &Mutation, request_bytes: u64, free_bytes: u64) -> Result<u64, Error> {
        let Some(left) = free_bytes
            .max(EXECUTION_MIN_BYTES as u64)
            .checked_sub(request_bytes)
        else {
            return Err(err(
                "replicating a request of this size would exceed limits.max_resident_memory; nothing was written",
            ));
        };
        if self.most_copied() <= left || self.copies_little(write) {
            return Ok(request_bytes);
        }
        match self.copied_bytes(write) {
            copied if copied <= left => Ok(request_bytes + copied),
            _ => Err(err(
                "changing this many keys or elements at once would exceed limits.max_resident_memory; nothing was \
                 written; use smaller batches or ranges",
            )),
        }
    }

    /// The most that any write copies.
    pub(crate) fn most_copied(self) -> u64 {
        self.store().footprint() + REPLY_COPIES * SizeLimits::LATEST.returned_bytes as u64
    }

    #[inline(never)]
    fn copied_bytes(self, write: &Mutation) -> u64 {
        let (mut keys, mut collections) = (Vec::new(), BTreeMap::new());
        let (mut ends, map_bytes) = (0, self.store().len() as u64 * KEY_BYTES);
        // Where each swapped database is now.
        let mut origins = BTreeMap::new();
        // Any key of an earlier `RENAME` or `MOVE` may name all that has moved.
        let (mut moved_keys, mut moved_bytes, mut later_changes) = (BTreeSet::new(), 0, 0);
        let (mut strings, mut found_keys, mut found_bytes) = (StringCopies::default(), 0, 0);
        for (db, write) in self.locate(commands(write)) {
            let origin = |index| origins.get(&index).copied().unwrap_or(index);
            let db = self.store().db(origin(db.index()));
            if let Some(Delete { keys }) = write.as_op()
                && !write.is_short()
            {
                ends += db.run_ends(keys, (map_bytes / BLOCK_BYTES + 1).saturating_sub(ends));
                continue;
            }
            keys.extend(write.scope().keys().map(|key| (xxh3_64(key), db.index())));
            strings.add(db, write);
            let Mutation::Op(op) = write else { continue };
            let cost = op.cost(db, false);
            if let Some(DeletePrefix { prefix, limit }) = write.as_op() {
                let most = limit.unwrap_or(u64::MAX).min(PREFIX_KEYS_MAX - found_keys);
                for (key, _) in db.with_prefix(prefix).take(most as usize) {
                    found_keys += 1;
                    found_bytes += FOUND_KEY_BYTES.max(2 * key.len() as u64);
                }
            } else if let Some(&SwapDatabases { first, second }) = write.as_op() {
                origins.extend([(first, origin(second)), (second, origin(first))]);
            } else if op.has(RENAMES) {
                moved_keys.extend(op.scope().keys());
                // A sorted set has its index too.
                moved_bytes += 2 * cost.source_bytes as u64;
            } else if !write.is_base() && !cost.copies() && !op.has(REPLACES_KEYS) {
                for key in op.scope().keys() {
                    if moved_keys.contains(key) {
                        later_changes = cost.reach.max(named(&**op)).saturating_add(later_changes);
                    }
                    let Some(copied) = db.copied_of(key, &**op, cost.reach) else {
                        continue;
                    };
                    let parts = [copied.ends, copied.elements, copied.index, copied.reply];
                    let sums = collections.entry((db.index(), key)).or_insert([0; 4]);
                    for (sum, (bytes, most)) in sums.iter_mut().zip(parts) {
                        *sum = bytes.saturating_add(*sum).min(most);
                    }
                }
            }
        }
        keys.sort_unstable();
        keys.dedup();
        collections.values().flatten().sum::<u64>()
            + strings.bytes()
            + found_bytes
            + blocks(later_changes).saturating_mul(2).min(moved_bytes)
            + blocks(keys.len() as u64 + ends).min(map_bytes)
    }

    /// Counts the ends of each run of keys that are neighbours in the map, as `KEYS` lists them, up to `max`.
    /// Deleting a run frees the leaves that it has copied in between.
    fn run_ends(self, mut keys: &[Bytes], max: u64) -> u64 {
        let mut ends = 0;
        while let Some(first) = keys.first().filter(|_| ends < max) {
            let pairs = self.with_prefix_from(b"", first).zip(keys);
            let len = pairs
                .take_while(|((stored, _), named)| *stored == named.as_ref())
                .count();
            (keys, ends) = (
                keys.get(len.max(1)..).unwrap_or_default(),
                ends + len.clamp(1, 2) as u64,
            );
        }
        ends
    }

    fn copied_of(self, key: &[u8], op: &dyn WriteOp, reach: u64) -> Option<Copied> {
        let collection = self.get(key)?.collection()?;
        let (bytes, len, named) = (
            collection.bytes() as u64,
            collection.len().max(1) as u64,
            named(op),
        );
        let when = |flags, count: u64| if op.has(flags) { count } else { 0 };
        let removed = when(ONLY_REMOVES, reach).min(len);
        let element_bytes = bytes / len + u64::from(SizeLimits::LATEST.reply_element_bytes);
        let reply_bytes = |elements: u64| {
            REPLY_COPIES * (elements * element_bytes).min(SizeLimits::LATEST.returned_bytes as u64)
        };
        let mut copied = Copied {
            reply: (reply_bytes(when(RETURNS_VALUES, removed)), reply_bytes(len)),
            ..Copied::default()
        };
        let ends = |block_bytes: u64| (block_bytes, bytes.min(2 * block_bytes));
        match collection {
            // One new element, or a field's TTL, can convert all of it to the paged form.
            _ if collection.is_packed() && !op.has(ONLY_REMOVES) => {
                let index_bytes = collection.index_bytes() as u64;
                (copied.elements, copied.index) = ((bytes, bytes), (index_bytes, index_bytes));
            }
            Collection::Hash(_) | Collection::Set(_) => copied.elements = (blocks(named + removed), bytes),
            Collection::List(_) => {
                let changes = when(EDITS_MIDDLE, named) + when(UNKNOWN_MEMORY, PREPAID_BLOCKS);
                copied.ends = ends(BLOCK_BYTES);
                copied.elements = (blocks(changes), bytes);
            }
            // It removes a long range by copying the other members, and the range is contiguous in its index.
            Collection::SortedSet(_) => {
                let in_state = op.reach_in(self, true);
                let removed =
                    in_state.map_or(removed, |reach| reach.saturating_sub(self.removal_reach(key, 0)));
                let range = blocks(removed).min(bytes / len * len.saturating_sub(removed));
                copied.elements = (range + blocks(named), bytes);
                copied.index = (blocks(named), collection.index_bytes() as u64);
            }
            Collection::Stream(stream) => {
                let reach = op
                    .reach_in(self, true)
                    .map_or(reach, |in_state| in_state.min(reach));
                // A command that returns pending entries passes adjacent ones.
                let per_block = when(RETURNS_VALUES, BLOCK_BYTES / (2 * DELIVERY_BYTES as u64)).max(1);
                let changes = when(EDITS_PENDING, (reach / per_block).max(named));
                copied = Copied {
                    ends: ends(NODE_MAX_BYTES as u64),
                    elements: (when(EDITS_MIDDLE, named) * NODE_MAX_BYTES as u64, bytes),
                    index: (blocks(changes), stream.pending_bytes() as u64),
                    reply: (0, 0),
                };
            }
        }
        Some(copied)
    }
}

/// The write itself, or the writes of a transaction.
fn commands(write: &Mutation) -> impl Iterator<Item = &Mutation> {
    let steps = write.steps().iter().filter_map(Statement::mutation);
    steps.chain(write.steps().is_empty().then_some(write))
}

impl Mutation {
    /// The memory of all copies of the request; 0 for a short one.
    #[inline]
    pub(crate) fn request_bytes(&self) -> u64 {
        if self.is_short() {
            0
        } else {
            self.long_request_bytes()
        }
    }

    #[inline]
    fn is_short(&self) -> bool {
        self.size_hint() <= SHORT_COMMAND_BYTES
    }

    /// The part of that which its connection and a queue may have counted already.
    #[inline]
    pub(crate) fn held_bytes(&self) -> u64 {
        let bytes = self.size_hint();
        let of_arguments = |command: &Mutation| {
            command.items() as u64 * HELD_ARGUMENT_BYTES / if command.has(PACKED) { 2 } else { 1 }
        };
        2 * bytes as u64
            + if bytes > SHORT_COMMAND_BYTES {
                commands(self).map(of_arguments).sum()
            } else {
                0
            }
    }

    /// Fails if the elements that it carries exceed this allocation limit, as they would on every node.
    pub(crate) fn check_allocation(&self, limit_bytes: u64) -> Result<(), Error> {
        let charge = |command: &Mutation| match command {
            // The hint includes up to six bytes for each element.
            Mutation::Op(op) if op.has(ADDS_ITEMS) => {
                let keys: usize = op.scope().keys().map(|key| key.len() + 3).sum();
                op.items() as u64 * (ELEMENT_MEMORY_BYTES - 6) + (op.size_hint() - keys) as u64
            }
            _ => 0,
        };
        match self.is_short() || commands(self).map(charge).sum::<u64>() <= limit_bytes {
            true => Ok(()),
            false => Err(Error::new(Code::Oom, OUT_OF_RESIDENT_MEMORY)),
        }
    }

    fn long_request_bytes(&self) -> u64 {
        let (mut keys, mut total, mut items) = (0, 0, 0);
        if let Mutation::Transaction { watched, steps } = self {
            let reads = steps.iter().filter_map(|step| match step {
                Statement::Read(read) => Some((read.op().size_hint(), read.op().items().max(1))),
                Statement::Write(_) => None,
            });
            for (bytes, count) in reads.chain(watched.iter().map(|watch| (watch.key.len(), 1))) {
                items += REQUEST_COPIES * bytes as u64 + MENTION_BYTES * count as u64;
            }
        }
        for command in commands(self) {
            let (count, bytes) = (command.scope().keys().count() as u64, command.size_hint() as u64);
            match command {
                _ if count > 1 && command.is::<Delete>() => {
                    // The state keeps no copy.
                    items += MENTION_BYTES * count + (REQUEST_COPIES - 1) * bytes;
                    continue;
                }
                Mutation::Op(op) => {
                    keys += count;
                    items += item_bytes(&**op) * (op.items() as u64).saturating_sub(count);
                }
                _ => keys += count,
            }
            total += match command.carries_all() {
                true if count == 1 && bytes > LARGE_BYTES as u64 => LARGE_STRING_HALF_COPIES * bytes / 2,
                true if bytes > 3 * count * COPIED_MAX_BYTES as u64 / 2 => REQUEST_COPIES * bytes,
                true => REQUEST_COPIES * bytes + FEED_COPIES * bytes.min(count * COPIED_MAX_BYTES as u64),
                false => REQUEST_COPIES * bytes,
            };
        }
        total.max(NAMED_KEY_BYTES * keys) + items
    }

    /// The memory of the new version of a string that it edits or moves, given its `Cost::processed`.
    pub(super) fn rewritten_bytes(&self, processed: usize) -> usize {
        match processed {
            _ if self.carries_all() => 0,
            ..SHARE_FROM_BYTES => (1 + FEED_COPIES as usize) * processed,
            _ => processed,
        }
    }
}

/// The memory for each element of a command besides the copies of its strings: its place in the collection and, unless
/// it is packed, its handles and its reply.
fn item_bytes(op: &dyn WriteOp) -> u64 {
    let prices = [
        (SORTS_ITEMS, ELEMENT_MEMORY_BYTES),
        (HASHES_ITEMS, 24),
        // The size hint has enough to spare for a list.
        (PACKED, 0),
        (ONLY_REMOVES, MENTION_BYTES),
    ];
    prices
        .into_iter()
        .find(|(flags, _)| op.has(*flags))
        .map_or(2 * MENTION_BYTES, |(_, bytes)| bytes)
}

/// The number of elements that a command names.
fn named(op: &dyn WriteOp) -> u64 {
    op.items().max(1) as u64
}

/// What this many scattered changes copy.
fn blocks(changes: u64) -> u64 {
    changes.saturating_mul(BLOCK_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{DbIndex, Store, Write};

    #[test]
    #[ignore = "slow"]
    fn only_many_changes_to_a_large_table_are_rejected() {
        let each = |text: &str, count| {
            (0..count)
                .map(|n| text.replace('#', &format!("{n:050}")))
                .collect::<String>()
        };
        let mut store = Store::at_latest_level();
        let data = each(
            "HSET h # v; ZADD z # #; RPUSH l #; SET # v; SADD s #; XADD x 1-* f #; RPUSH l# # # # #; ",
            5000,
        ) + "SADD small a; XGROUP CREATE x g 0; XREADGROUP GROUP g few COUNT 9 STREAMS x >; \
               XREADGROUP GROUP g many STREAMS x >";
        store.apply_write(1, 0, &Write::new(Mutation::parse(&data), None));
        for (line, fits) in [
            (format!("HDEL h{}", each(" #", 90)), true),
            (format!("HDEL h{}", each(" #", 110)), false),
            (format!("RENAME h i; HDEL i{}", each(" #", 110)), false),
            (format!("SWAPDB 0 1; HDEL h{}", each(" #", 110)), true),
            (
                format!("SWAPDB 0 1; SWAPDB 1 2; SWAPDB 0 2; HDEL h{}", each(" #", 110)),
                false,
            ),
            (
                "RENAME h i; HDEL i a; LTRIM l 0 9; SWAPDB 0 1; LTRIM l 0 9".into(),
                true,
            ),
            (format!("ZREM z{}", each(" #", 90)), false),
            (each("HINCRBY h # 1; ", 110) + "DEL a", false),
            (each("SMOVE small s #; ", 110) + "DEL a", false),
            (
                each("SADD small #; LPOP l; XADD x * f v; ", 300) + "DEL h z",
                true,
            ),
            ("ZREMRANGEBYSCORE z 0 10".into(), true),
            ("ZREMRANGEBYSCORE z 0 1000".into(), false),
            ("ZREMRANGEBYSCORE z 0 4000".into(), true),
            (["ZPOPMIN z 1000"; 5].join("; "), false),
            ("ZMPOP 2 absent z MIN COUNT 1000".into(), false),
            (format!("DEL{}", each(" # absent", 110)), false),
            (format!("DEL{}", each(" #", 5000)), true),
            (
                "ZPOPMIN z 10; LTRIM l 1000 -1; LREM l 0 a; XTRIM x MAXLEN 9".into(),
                true,
            ),
            ("LPOP l 1000".into(), false),
            (each("SETRANGE short 90 x; ", 1000) + "DEL a", true),
            (each("APPEND long #; ", 1000) + "DEL a", false),
            (each("LSET l 9 #; ", 110) + "DEL a", false),
            (each("RPUSH l# a; ", 95) + "DEL a", false),
            (format!("XDEL x{}", " 1".repeat(40)), true),
            (format!("XDEL x{}", " 1".repeat(60)), false),
            (format!("XACK x g{}", " 1".repeat(110)), false),
            ("XAUTOCLAIM x g c 0 0 COUNT 1000".into(), false),
            ("XGROUP DELCONSUMER x g many".into(), false),
            (
                "XGROUP DELCONSUMER x g few; XREADGROUP GROUP g c STREAMS x >; XGROUP DESTROY x g".into(),
                true,
            ),
        ] {
            let bytes = store.db(DbIndex::ZERO).copied_bytes(&Mutation::parse(&line));
            assert_eq!(bytes <= blocks(100), fits, "{line:.30}: {bytes}");
        }
    }

    #[test]
    fn an_addition_to_a_packed_collection_counts_its_conversion() {
        let fields: String = (0..128)
            .map(|n| format!(" {0} {0}", 1_800_000_000_000u64 + n))
            .collect();
        let mut store = Store::at_latest_level();
        store.apply_write(
            1,
            0,
            &Write::new(Mutation::parse(&format!("HSET h{fields}")), None),
        );
        let db = store.db(DbIndex::ZERO);
        assert!(db.copied_bytes(&Mutation::parse("HSET h a b")) > blocks(2));
        assert!(db.copied_bytes(&Mutation::parse("HEXPIRE h 9 FIELDS 1 a")) > blocks(2));
        assert!(db.copied_bytes(&Mutation::parse("HDEL h a")) < blocks(2));
    }

    #[test]
    fn a_request_counts_the_copies_that_its_strings_need() {
        let store = Store::at_latest_level();
        let sets = |count, len| vec![format!("SET k {}", "v".repeat(len)); count].join("; ");
        for (line, megabytes) in [
            (sets(1, 6_000_000), 15),
            (sets(5000, 1000), 20),
            (sets(10_000, 400), 28),
        ] {
            let peak = |free: u64| {
                store
                    .db(DbIndex::ZERO)
                    .peak_bytes(&Mutation::parse(&line), free * 1_000_000)
            };
            assert!(
                peak(megabytes).is_err() && peak(megabytes + megabytes / 8).is_ok(),
                "{megabytes}"
            );
        }
    }
}
