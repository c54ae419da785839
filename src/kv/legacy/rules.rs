//! The details in which a current command behaves differently at an old feature level.
//!
//! A rule is named for the behaviour that it selects, and its comment states the old one.

use crate::kv::FeatureLevel;

/// A state below this level rises to it when it becomes a shard.
pub(in crate::kv) const SHARD_MIN_LEVEL: FeatureLevel = FeatureLevel::V4;

/// The work of trimming is measured with the sizes of this level, whatever the level of the entry.
pub(in crate::kv) const TRIMMING_LEVEL: FeatureLevel = FeatureLevel::V4;

/// At level 1, the settings add nothing to the state hash.
#[inline]
pub(in crate::kv) fn hashes_settings(level: FeatureLevel) -> bool {
    level != FeatureLevel::BASE
}

/// At level 1, every lease and session follows the rules for those without an owner.
#[inline]
pub(in crate::kv) fn has_owners(level: FeatureLevel) -> bool {
    level >= FeatureLevel::V2
}

/// Below level 3, database 0 is the only one.
#[inline]
pub(in crate::kv) fn has_databases(level: FeatureLevel) -> bool {
    level >= FeatureLevel::V3
}

/// Below level 3, an edited string stays in one piece at any length.
#[inline]
pub(in crate::kv) fn stores_ropes(level: FeatureLevel) -> bool {
    level >= FeatureLevel::V3
}

/// Below level 3, `SSCAN` and `ZSCAN` return a small collection in the order of its table.
#[inline]
pub(in crate::kv) fn orders_small_scans(level: FeatureLevel) -> bool {
    level >= FeatureLevel::V3
}

/// Below level 3, `SORT` accepts only decimal numbers, not hexadecimal ones.
#[inline]
pub(in crate::kv) fn sorts_hex_numbers(level: FeatureLevel) -> bool {
    level >= FeatureLevel::V3
}

/// Below level 3, `MEMORY USAGE` adds a larger overhead to each key and collection.
#[inline]
pub(in crate::kv) fn reports_small_overhead(level: FeatureLevel) -> bool {
    level >= FeatureLevel::V3
}

/// Below level 3, an entry may do less work, and trimming has no allowance of its own.
#[inline]
pub(in crate::kv) fn has_large_work_limit(level: FeatureLevel) -> bool {
    level >= FeatureLevel::V3
}

/// Below level 3, a score in a reply has 17 significant digits.
#[inline]
pub(in crate::kv) fn formats_shortest_scores(level: FeatureLevel) -> bool {
    level >= FeatureLevel::V3
}

/// Below level 4, a command that reaches a limit fails alone, and its transaction or script keeps its other effects.
#[inline]
pub(in crate::kv) fn rolls_back_at_limits(level: FeatureLevel) -> bool {
    level >= FeatureLevel::V4
}

/// Below level 4, the logged writes of a script share the budget of an ordinary entry.
#[inline]
pub(in crate::kv) fn extends_script_writes(level: FeatureLevel) -> bool {
    level >= FeatureLevel::V4
}

/// Below level 4, `KEYS` pays for matching the part of a literal prefix beyond 4 KiB.
#[inline]
pub(in crate::kv) fn discounts_long_prefixes(level: FeatureLevel) -> bool {
    level >= FeatureLevel::V4
}

/// Below level 4, a `SETRANGE` beyond Redis's limit fails like any other value that is too long.
#[inline]
pub(in crate::kv) fn checks_redis_string_limit(level: FeatureLevel) -> bool {
    level >= FeatureLevel::V4
}

/// Below level 4, the consumer that holds returned entries is an ordinary one, which clients may use.
#[inline]
pub(in crate::kv) fn reserves_returned_consumer(level: FeatureLevel) -> bool {
    level >= FeatureLevel::V4
}

/// Below level 4, an `XREADGROUP` that delivers nothing still counts as a change of its stream.
#[inline]
pub(in crate::kv) fn hides_empty_group_reads(level: FeatureLevel) -> bool {
    level >= FeatureLevel::V4
}

/// Below level 5, each command of a script records its own change of a collection.
#[inline]
pub(in crate::kv) fn merges_script_changes(level: FeatureLevel) -> bool {
    level >= FeatureLevel::V5
}

/// Below level 5, the memory that packing saves does not count.
#[inline]
pub(in crate::kv) fn packs_collections(level: FeatureLevel) -> bool {
    level >= FeatureLevel::V5
}

/// Only at level 5, an entry reserves elements for a waiter instead of running its command.
#[inline]
pub(in crate::kv) fn reserves_for_waiters(level: FeatureLevel) -> bool {
    level == FeatureLevel::V5
}

/// At level 5, merging a script's changes ignores the order in which its keys became ready for waiters.
#[inline]
pub(in crate::kv) fn keeps_first_change(level: FeatureLevel) -> bool {
    level >= FeatureLevel::V6
}

/// At level 5, the memory that packing saves in large sets does not count.
#[inline]
pub(in crate::kv) fn packs_large_sets(level: FeatureLevel) -> bool {
    level >= FeatureLevel::V6
}

/// Below level 6, waiters are served by `commands::legacy`, and a waiter's command sees only its first ready key.
#[inline]
pub(in crate::kv) fn serves_in_order(level: FeatureLevel) -> bool {
    level >= FeatureLevel::V6
}

/// Below level 6, undoing the offer of a move within one list leaves the list rotated.
#[inline]
pub(in crate::kv) fn undoes_rotations(level: FeatureLevel) -> bool {
    level >= FeatureLevel::V6
}

/// Below level 6, a new `maxmemory` is in the unit of `limits.max_memory`, not in bytes of memory.
#[inline]
pub(in crate::kv) fn limits_real_memory(level: FeatureLevel) -> bool {
    level >= FeatureLevel::V6
}

/// Below level 7, a loaded state takes neither `delivery` nor `delivery-except`.
#[inline]
pub(in crate::kv) fn has_delivery(level: FeatureLevel) -> bool {
    level >= FeatureLevel::V7
}
