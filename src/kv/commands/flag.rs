//! The flags of a command's declaration. Most have the meaning of Redis's flag or ACL category of the same name.

/// A union of the constants below.
pub(crate) type Flags = u32;

pub(crate) const NO_FLAGS: Flags = 0;
pub(crate) const READ: Flags = 1 << 0;
pub(crate) const WRITE: Flags = 1 << 1;
/// May add data, so the memory limit can reject it. The operation's cost decides that.
pub(crate) const DENY_OOM: Flags = 1 << 2;
/// Runs in constant time.
pub(crate) const FAST: Flags = 1 << 3;
/// May wait for an element.
pub(crate) const BLOCKING: Flags = 1 << 4;
/// For operators. `MONITOR` omits a command with this flag.
pub(crate) const ADMIN: Flags = 1 << 5;
/// Affects only the connection.
pub(crate) const CONNECTION: Flags = 1 << 6;
pub(crate) const PUBSUB: Flags = 1 << 7;
/// In `@dangerous` although it is not for operators.
pub(crate) const DANGEROUS: Flags = 1 << 8;
/// In `@keyspace` although its group is not `generic`.
pub(crate) const KEYSPACE: Flags = 1 << 9;
/// In `@list`, `@set` and `@sortedset` instead of `@keyspace`.
pub(crate) const COLLECTIONS: Flags = 1 << 10;
/// Allowed before `AUTH`.
pub(crate) const NO_AUTH: Flags = 1 << 11;
pub(crate) const NO_SCRIPT: Flags = 1 << 12;
pub(crate) const NO_MULTI: Flags = 1 << 13;
/// Needs no loaded state.
pub(crate) const LOADING: Flags = 1 << 14;
/// Has key specifications, but a request may name no key.
pub(crate) const OPTIONAL_KEYS: Flags = 1 << 15;
/// Cluster clients send it to every master, and take the replies for the whole keyspace.
pub(crate) const WHOLE_KEYSPACE: Flags = 1 << 16;
/// Changes something of which each shard has a copy, so Cluster clients send it to every master.
pub(crate) const CHANGES_ALL_SHARDS: Flags = 1 << 17;
/// Its parser packs the elements, with `Args::items`.
pub(crate) const PACKS: Flags = 1 << 18;
