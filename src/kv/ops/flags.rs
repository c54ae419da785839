//! The facts that a row of `operations!` states about an operation. They may depend on its fields, never on the state.

/// A union of the constants below. The type differs from that of a command's flags, so the two cannot be mixed up.
pub(crate) type OpFlags = u64;

/// In any state, it at most removes or moves data, or changes its expiry. See `Db::impact`.
pub(in crate::kv) const ADDS_NO_DATA: OpFlags = 1 << 0;
/// It only deletes data or schedules its deletion, so a full disk admits it.
pub(in crate::kv) const ONLY_REMOVES: OpFlags = 1 << 1 | ADDS_NO_DATA | CREATES_NO_KEY;
/// It only moves data from its first key to its second.
pub(in crate::kv) const MOVES: OpFlags = 1 << 2 | ADDS_NO_DATA | CREATES_SECOND_KEY;
/// It frees nothing at once: it only changes an expiry, or records which consumer has received an element.
pub(in crate::kv) const KEEPS_DATA: OpFlags = 1 << 3 | ADDS_NO_DATA | CREATES_NO_KEY;
/// It adds no data, but may add pending entries to a stream or expiries to a hash.
pub(in crate::kv) const ADDS_RECORDS: OpFlags = 1 << 4;
/// It stores only strings that it carries.
pub(in crate::kv) const CARRIES_ALL: OpFlags = 1 << 5;
/// It may need much more memory than it carries, and its cost is not a large overestimate.
pub(in crate::kv) const AMPLIFIES: OpFlags = 1 << 6;

/// The reply to this write may contain values or elements.
pub(in crate::kv) const RETURNS_VALUES: OpFlags = 1 << 7;
/// The reply is the string at its key, which counts towards the limits on reply size.
pub(in crate::kv) const RETURNS_OLD_VALUE: OpFlags = 1 << 8 | RETURNS_VALUES;

/// It may call `Store::note_bulk_deletion`. Its entry then names the user, for the audit log.
pub(in crate::kv) const DELETES_IN_BULK: OpFlags = 1 << 9;
/// During an import only the owner may run it, although its scope has no key of the current database.
pub(in crate::kv) const CONFLICTS_WITH_IMPORT: OpFlags = 1 << 10;
/// It may not run under `ONCE` or `SEQ`.
pub(in crate::kv) const NO_DEDUP: OpFlags = 1 << 11;

/// The budget does not measure its work. What it pays is neither counted as work nor refunded after an error.
pub(in crate::kv) const UNMETERED: OpFlags = 1 << 12;
/// This read may pay much more than the size of its keys before a transaction suggests. See `Store::pace`.
pub(in crate::kv) const UNKNOWN_WORK: OpFlags = 1 << 13;

/// It stores only its arguments, which also bound its work and its reply, and it has no other limit. A transaction of
/// such steps may need no copy to roll back to.
pub(in crate::kv) const BOUND_BY_ARGUMENTS: OpFlags = 1 << 14;
/// The same, plus the old values of the fields that it names.
pub(in crate::kv) const BOUND_BY_FIELDS: OpFlags = 1 << 15;
/// The same, plus one pass over each of its keys.
pub(in crate::kv) const BOUND_BY_KEYS: OpFlags = 1 << 16;
pub(in crate::kv) const BOUNDS: OpFlags = BOUND_BY_ARGUMENTS | BOUND_BY_FIELDS | BOUND_BY_KEYS;

/// It may change a list, or the entries of a stream, elsewhere than at the ends. See `Db::check_copying`.
pub(in crate::kv) const EDITS_MIDDLE: OpFlags = 1 << 17;
/// The same for the pending lists of a stream.
pub(in crate::kv) const EDITS_PENDING: OpFlags = 1 << 18;
/// Only running it shows how much it copies or returns, so it keeps to the entry's allocation limit by itself.
pub(in crate::kv) const UNKNOWN_MEMORY: OpFlags = 1 << 19;
/// It gives whole values another key or database.
pub(in crate::kv) const RENAMES: OpFlags = 1 << 20;
/// It never commits in memory, although its scope is not everything. See `Write::needs_sync`.
pub(in crate::kv) const NEEDS_SYNC: OpFlags = 1 << 21;
/// This read returns no value, so it does not protect its keys from eviction.
pub(in crate::kv) const ONLY_INSPECTS: OpFlags = 1 << 22;
/// It changes part of the string at its key. See `StringCopies`.
pub(in crate::kv) const EDITS_STRING: OpFlags = 1 << 23;

/// It creates no key, so the keys of its scope may be too long to exist.
pub(in crate::kv) const CREATES_NO_KEY: OpFlags = 1 << 24;
/// The same, except for the first key of its scope.
pub(in crate::kv) const CREATES_FIRST_KEY: OpFlags = 1 << 25;
/// The same, except for the second.
pub(in crate::kv) const CREATES_SECOND_KEY: OpFlags = 1 << 26;

/// Its elements are `Items`, so they need no handles.
pub(in crate::kv) const PACKED: OpFlags = 1 << 27;
/// It stores those items.
pub(in crate::kv) const ADDS_ITEMS: OpFlags = 1 << 28 | PACKED;
/// The same, in a hash or a set.
pub(in crate::kv) const HASHES_ITEMS: OpFlags = 1 << 29 | ADDS_ITEMS;
/// The same, in a sorted set.
pub(in crate::kv) const SORTS_ITEMS: OpFlags = 1 << 30 | ADDS_ITEMS;

/// It only replaces its keys, whole, with values whose size it carries. Its growth is therefore known.
pub(in crate::kv) const REPLACES_KEYS: OpFlags = 1 << 31;

/// Returns `flags` if the condition holds, and otherwise none.
#[inline]
pub(in crate::kv) fn when(condition: bool, flags: OpFlags) -> OpFlags {
    if condition { flags } else { 0 }
}
