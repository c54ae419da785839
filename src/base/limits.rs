//! The limits that users can reach, at the latest feature level. A test compares `docs/reference/limits.md` with them.
//!
//! A limit that decides the result of a log entry is part of a feature level, and a change to it needs a new level.

// The largest value, and the bounds on its path

/// The maximum length of a string or an element.
pub(crate) const VALUE_MAX_BYTES: usize = 64 << 20;

/// The largest request: such a value with its key, options and framing.
pub(crate) const REQUEST_MAX_BYTES: usize = VALUE_MAX_BYTES + (1 << 20);

/// What a transaction's reply needs besides values: an error or a number for each of its steps.
pub(crate) const STEP_REPLIES_BYTES: usize = 11 << 20;

/// The largest reply to a write, and the largest entry of a script, without an execution budget.
pub(crate) const REPLY_MAX_BYTES: usize = REQUEST_MAX_BYTES + STEP_REPLIES_BYTES;

/// The most bytes in an execution budget, however much memory there is. A peer frame and a batch of the log fit them.
pub(crate) const EXECUTION_MAX_BYTES: usize = 1 << 30;

/// The least, however little memory there is. A script that needs more leaves the event loop, where it has no budget.
pub(crate) const EXECUTION_MIN_BYTES: usize = 4 << 20;

/// At its peak, a script's data is in Lua's heap, the write commands, the entry, the state and the feed.
pub(crate) const SCRIPT_COPIES: usize = 5;

// Requests and connections

/// The maximum length of a stored key. A longer one is absent.
pub(crate) const KEY_MAX_BYTES: usize = 64 << 10;

/// The maximum number of arguments in a request.
pub(crate) const ARGUMENTS_MAX: usize = 1 << 20;

/// The maximum request size before AUTH.
pub(crate) const LOGIN_MAX_BYTES: usize = 16 << 10;

/// The largest request that is skipped. A longer one closes the connection, as it does in Redis.
pub(crate) const SKIPPED_MAX_BYTES: usize = 1 << 30;

/// The requests and replies that all connections hold, beyond their allowances.
pub(crate) const BUFFERED_MAX_BYTES: usize = 256 << 20;

/// What a connection may hold without being counted. Ten thousand of these are 160 MiB.
pub(crate) const ALLOWANCE_BYTES: usize = 16 << 10;

/// A request or transaction above this size is large.
pub(crate) const LARGE_BYTES: usize = 1 << 20;

/// The encoded values of one `IMPORT KEYS`, which the connection's thread validates.
pub(crate) const IMPORTED_MAX_BYTES: usize = 512 << 10;

/// The limits on a connection's requests in flight. The last request may exceed the size limit.
pub(crate) const PIPELINE_REQUESTS_MAX: usize = 1024;
pub(crate) const PIPELINE_MAX_BYTES: usize = 4 << 20;

/// The largest reply to a read that the event loop builds whatever memory is free. It builds a few larger ones, and the
/// others are built one at a time, in the background.
pub(crate) const INLINE_REPLY_MAX_BYTES: usize = 32 << 10;

/// The least work of one read on the event loop, about 250 lookups, and its work once earlier reads have used up their
/// total.
pub(crate) const INLINE_WORK: usize = 256 << 10;
pub(crate) const INLINE_MIN_WORK: usize = 4 << 10;

/// What a new connection reserves for a reply of unknown size.
pub(crate) const ASSUMED_REPLY_BYTES: usize = LARGE_BYTES / 2;

/// The input that is buffered for a client that sends a whole pipeline before it reads.
pub(crate) const READ_AHEAD_MAX_BYTES: usize = 64 << 20;

/// The usual size of the replies that a node keeps for the clients of proxies, and the limit on the messages.
pub(crate) const JOURNAL_BYTES: usize = 16 << 20;

/// The limit on those replies while proxies have yet to acknowledge them.
pub(crate) const JOURNAL_MAX_BYTES: usize = 512 << 20;

/// The elements of a reply that a node keeps. It copies their list on the event loop.
pub(crate) const RECORD_ELEMENTS_MAX: usize = 1_000_000;

/// The unacknowledged requests of a proxy's client before a write, while the journal exceeds its usual size, and the
/// same before a write that returns values.
pub(crate) const UNACKNOWLEDGED_MAX: u64 = 256;
pub(crate) const UNACKNOWLEDGED_EXCHANGES_MAX: u64 = 16;

/// The unanswered input that a proxy keeps for a client, and likewise the output that lacks its checkpoint.
pub(crate) const PROXY_HELD_MAX_BYTES: usize = REQUEST_MAX_BYTES + (1 << 20);

/// The largest state of a client that a proxy keeps, such as its subscriptions.
pub(crate) const PROXY_STATE_MAX_BYTES: usize = 32 << 20;

/// How long a proxy lets a client wait for a leader.
pub(crate) const PROXY_PATIENCE_MS: u64 = 15_000;

/// How long a recorded pop or a reply waits for a link that is silent or lost. It leaves TCP the time to resend after
/// an outage that the proxy has waited out.
pub(crate) const LINKED_POP_MS: u64 = 2 * PROXY_PATIENCE_MS;

/// The proxies that a node lists, and the length of each text that one claims.
pub(crate) const LISTED_PROXIES_MAX: usize = 256;
pub(crate) const PROXY_CLAIM_MAX_BYTES: usize = 64;

/// The maximum size of the writes that wait to reach the leader.
pub(crate) const PARKED_MAX_BYTES: usize = 2 * VALUE_MAX_BYTES;

/// How far moves may grow a full state, by creating their destination keys.
pub(crate) const NEW_NAMES_MAX_BYTES: u64 = 256 << 10;

/// How far pending entries of streams, expiries of hash fields and scripts that take jobs may grow a full state.
pub(crate) const RECORDS_MAX_BYTES: u64 = 16 << 20;

// Transactions

/// The maximum number of steps in a transaction's entry, which take about 0.1 s if they are short. From feature
/// level 4, a server runs a longer transaction like a script.
pub const STEPS_MAX: usize = 128 << 10;

/// The maximum total size of a transaction's steps and watched keys, unless a single request may be longer.
pub const TRANSACTION_MAX_BYTES: usize = 16 << 20;

/// The values that a transaction or script reads or writes.
pub(crate) const PROCESSED_MAX_BYTES: usize = 2 * REQUEST_MAX_BYTES;

/// The maximum number of keys in one WATCH. The node looks them up on its event loop.
pub(crate) const WATCH_KEYS_MAX: usize = 256 << 10;

/// The maximum number of keys that the `DELPREFIX` commands of one entry may visit. It bounds how long later
/// entries wait, and is part of feature level 2.
pub(crate) const PREFIX_KEYS_MAX: u64 = 100_000;

/// The maximum total length of those keys.
pub(crate) const PREFIX_KEYS_MAX_BYTES: usize = 16 << 20;

// Work on collections

/// The work of all reads of an entry, and up to level 2 also of all its writes.
pub(crate) const BASE_WORK_BYTES: u64 = 256 << 20;

/// The work of all writes of an entry from level 3: enough to store a million members that come from several sets.
pub(crate) const WRITE_WORK_BYTES: u64 = 8 << 30;

/// The content of all elements that an entry stores. A result is built before its size can be checked against the
/// memory limit.
pub(crate) const STORED_MAX_BYTES: usize = 1 << 30;

/// What the reads of a transaction under `ONCE` or `SEQ` may process, which takes about 50 ms on the leader.
pub(crate) const CACHED_READS_WORK: usize = 64 << 20;

/// The work of a single read, which is about four million lookups, and the elements that it returns.
pub(crate) const READ_WORK_MAX: usize = u32::MAX as usize;
pub(crate) const READ_REPLY_MAX_BYTES: usize = 256 << 20;

/// The most memory for the table of `LCS`, which is enough for two strings of 23,000 bytes.
pub(crate) const LCS_TABLE_MAX_BYTES: usize = 64 << 20;

// Retries, sessions, leases and feeds

/// A token has 1 to this many bytes.
pub const TOKEN_MAX_BYTES: usize = 256;

/// The maximum value bytes in a cached reply. A command with a longer reply is rejected before it runs, because a few
/// of them would fill the shared cache.
pub const REMEMBERED_MAX_BYTES: usize = 64 << 10;

/// The capacity of the reply caches of `ONCE` and of `SEQ`, each; the last reply may exceed it. A full cache rejects
/// new requests, because evicting a reply would let a late retry run again.
pub const ANSWERS_MAX_BYTES: u64 = 256 << 20;

/// The maximum number of sessions.
pub const SESSIONS_MAX: usize = 10_000;

/// The maximum number of leases. A new leader updates them all in one entry.
pub const LEASES_MAX: usize = 100_000;

/// The maximum number of keys on a lease. They are deleted in one entry, which must not stall the node.
pub const LEASE_KEYS_MAX: usize = 10_000;

/// The number of events that feed history keeps, not counting the oldest revision.
pub const EVENTS_MAX: usize = 100_000;

/// The bytes of keys, values and overhead that feed history keeps, not counting the oldest revision.
pub const HISTORY_MAX_BYTES: usize = 16 << 20;

/// What a value has beyond this length counts against [`OVERSIZE_MAX_BYTES`] instead of the history's own bound.
/// Otherwise one large value would push out all events before it, even those that no reader has had time to read.
pub(crate) const ORDINARY_VALUE_BYTES: usize = 1 << 20;
pub(crate) const OVERSIZE_MAX_BYTES: usize = 4 * VALUE_MAX_BYTES;

// Streams and queues

/// The maximum size of a stream's entry in a reply.
pub(crate) const STREAM_ENTRY_MAX_BYTES: usize = VALUE_MAX_BYTES + (512 << 10);

/// The maximum length of the name of a group or a consumer.
pub(crate) const GROUP_NAME_MAX_BYTES: usize = 4096;

/// The maximum number of streams in one read. A client that waits takes a queue entry for each.
pub(crate) const STREAMS_MAX: usize = 10_000;

/// The maximum number of keys that one client waits for. Each takes a queue entry on its node.
pub(crate) const BLOCKED_KEYS_MAX: usize = 10_000;

/// The capacity of the table of unconfirmed pops. The last pop may exceed the size.
pub(crate) const POPS_MAX: usize = 128 << 10;
pub(crate) const POPS_MAX_BYTES: u64 = 256 << 20;

/// A disk is slow once a write has taken this long. That is well before any request is rejected for its age.
pub(crate) const SLOW_WRITE_MS: u64 = 250;

/// How long a request may take while disks are slow, unless `limits.request_timeout` is set.
pub(crate) const DISK_WAIT_MAX_MS: u64 = 60_000;

/// The maximum length of `redeliver-keys`, and of `delivery-except`.
pub(crate) const PATTERNS_MAX_BYTES: usize = 1024;
/// A configuration, a PEM file, a script file, or all of Redis's files together, which bounds their mutual includes.
pub(crate) const CONFIGURATION_MAX_BYTES: u64 = 16 << 20;

// Scripts

/// The maximum length of a script.
pub(crate) const SOURCE_MAX_BYTES: usize = 1 << 20;

/// The capacity of the script cache. It decides what is evicted, so it is frozen once released.
pub(crate) const CACHE_MAX_SCRIPTS: usize = 10_000;
pub(crate) const SCRIPT_CACHE_MAX_BYTES: u64 = 16 << 20;

/// The capacity for libraries. It decides whether an entry succeeds, so it is frozen once released.
pub(crate) const FUNCTIONS_MAX: usize = 32 << 10;
pub(crate) const LIBRARIES_MAX_BYTES: usize = 16 << 20;

/// The maximum size of a library: its code, names and descriptions.
pub(crate) const LIBRARY_MAX_BYTES: usize = 2 << 20;

/// The maximum length of the name of a library or a function.
pub(crate) const FUNCTION_NAME_MAX_BYTES: usize = 256;

/// The growth of the Lua heap in one invocation.
pub(crate) const LUA_HEAP_MAX_BYTES: usize = 4 * VALUE_MAX_BYTES;

/// The maximum nesting of aggregates in a command's reply.
pub(crate) const REPLY_DEPTH_MAX: usize = 128;

/// Nested calls from Rust into Lua need far more native stack than Lua's own limit assumes.
pub(crate) const CALLBACK_DEPTH_MAX: usize = 32;

/// The recursion limit of the pattern matcher and the codecs. Lua has the same limit for nested C calls.
pub(crate) const RECURSION_MAX: usize = 200;

// Shards

/// The shards that a node keeps in its directory.
pub(crate) const SHARDS_MAX: usize = 256;

/// The programs that a node remembers as Cluster clients.
pub(crate) const CLUSTER_CLIENTS_MAX: usize = 4096;

/// The published messages that wait to be relayed to other shards. The longest one fits.
pub(crate) const RELAY_MAX_BYTES: usize = VALUE_MAX_BYTES + (16 << 20);

// Pub/sub and client-side caching

/// The maximum length of a channel or a pattern. The notification channel of the longest key fits.
pub(crate) const CHANNEL_MAX_BYTES: usize = KEY_MAX_BYTES + 64;

/// The subscriptions of one connection: about 180,000 channels or 40,000 patterns of 30 bytes.
pub(crate) const CONNECTION_TOPICS_MAX_BYTES: usize = 64 << 20;

/// The subscriptions of all connections of one user to one node.
pub(crate) const USER_TOPICS_MAX_BYTES: usize = 256 << 20;

/// The most keys that one request adds to the tracking table.
pub(crate) const TRACKED_REQUEST_KEYS_MAX: usize = 32 << 10;

/// The most bytes of keys, and of commands, that a script reports for tracking and for monitors.
pub(crate) const REPORT_MAX_BYTES: usize = 1 << 20;

/// The size at which a connection's unsent invalidations are replaced with one for all keys, normally and while
/// those of all connections together exceed their limit.
pub(crate) const INVALIDATIONS_MAX_BYTES: usize = 4 << 20;
pub(crate) const INVALIDATIONS_SHORT_BYTES: usize = 16 << 10;

/// The most tracked prefixes of one connection, and their total length.
pub(crate) const PREFIXES_MAX: usize = 1024;
pub(crate) const PREFIXES_MAX_BYTES: usize = 64 << 10;

// Stored users

/// The capacity of the table of users.
pub(crate) const USERS_MAX: usize = 10_000;
pub(crate) const USERS_MAX_BYTES: usize = 8 << 20;

/// The most passwords of one user.
pub(crate) const PASSWORDS_MAX: usize = 32;

/// The most patterns and command rules of one user, and the most rules in one change.
pub(crate) const USER_RULES_MAX: usize = 2048;

/// The maximum encoded length of a user, and of the rules in one change.
pub(crate) const USER_MAX_BYTES: usize = 64 << 10;

const _: () = {
    // The largest value passes every stage of its path.
    assert!(KEY_MAX_BYTES + VALUE_MAX_BYTES < REQUEST_MAX_BYTES && REQUEST_MAX_BYTES < SKIPPED_MAX_BYTES);
    assert!(REQUEST_MAX_BYTES < PARKED_MAX_BYTES && REQUEST_MAX_BYTES < LUA_HEAP_MAX_BYTES);
    assert!(VALUE_MAX_BYTES < STORED_MAX_BYTES && (VALUE_MAX_BYTES as u64) < POPS_MAX_BYTES);
    assert!(ORDINARY_VALUE_BYTES < HISTORY_MAX_BYTES && VALUE_MAX_BYTES < OVERSIZE_MAX_BYTES);
    // A group can deliver every entry, because it fits the reply to a write.
    assert!(VALUE_MAX_BYTES < STREAM_ENTRY_MAX_BYTES && STREAM_ENTRY_MAX_BYTES < REQUEST_MAX_BYTES);
    // A read that succeeds in a transaction also succeeds alone.
    assert!(CACHED_READS_WORK as u64 <= BASE_WORK_BYTES && BASE_WORK_BYTES <= READ_WORK_MAX as u64);
    assert!(REPLY_MAX_BYTES <= READ_REPLY_MAX_BYTES);
    // A later feature level rejects nothing that an earlier one accepted.
    assert!(BASE_WORK_BYTES <= WRITE_WORK_BYTES);
    // One request can name as many keys as its command accepts.
    assert!(WATCH_KEYS_MAX < ARGUMENTS_MAX && BLOCKED_KEYS_MAX < ARGUMENTS_MAX);
    assert!(2 * STREAMS_MAX < ARGUMENTS_MAX);
    // A client can log in while other clients hold all buffers.
    assert!(LOGIN_MAX_BYTES <= ALLOWANCE_BYTES);
    assert!("__keyspace@15__:".len() + KEY_MAX_BYTES <= CHANNEL_MAX_BYTES);
    // The largest item fits its empty table.
    assert!(REMEMBERED_MAX_BYTES as u64 <= ANSWERS_MAX_BYTES);
    assert!(SOURCE_MAX_BYTES as u64 <= SCRIPT_CACHE_MAX_BYTES);
    assert!(SOURCE_MAX_BYTES <= LIBRARY_MAX_BYTES && LIBRARY_MAX_BYTES <= LIBRARIES_MAX_BYTES);
    assert!(CONNECTION_TOPICS_MAX_BYTES <= USER_TOPICS_MAX_BYTES && USER_MAX_BYTES <= USERS_MAX_BYTES);
};

#[cfg(test)]
mod tests;
