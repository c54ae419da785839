//! The state machine: the meaning of the committed log.
//!
//! A [`Store`] is a value. Entries are applied to it in log order, and the same entries produce the same replies and
//! state on every node: nothing here uses a clock, thread, socket, file, global randomness or memory address.
//! [`Store::hash`] depends only on the state and is updated with each write, and nodes compare it at the same index.
//!
//! **Time** arrives in entries, stamped by the leader. The store's time is the largest seen so far, so a new leader
//! with a slow clock does not turn it back. A key whose expiry is at or before the store's time is absent. Writes
//! remove such keys when they meet them. Reads also use the store's time, so two nodes at one index reply alike. The
//! leader removes the rest with [`Command::ExpireDue`], which names no keys but checks the expiries when it is applied,
//! so a key whose TTL was extended in the meantime stays.
//!
//! **Revisions** are log indexes. A successful write gives its keys the index of its entry, even if the value is
//! unchanged. A failed condition, an error or a `DEL` of an absent key leaves no trace.
//!
//! **Databases.** Each has its own keys. Leases, sessions, tokens, scripts, revisions and time belong to the whole
//! state. The public methods that take a key use database 0.
//!
//! **Views.** [`Store::view`] is O(1), because the map is a copy-on-write tree. Scans and snapshots iterate over a
//! [`View`] while writes continue.
//!
//! **Feature levels.** The [`FeatureLevel`] is part of the state and is raised by a [`Control`] entry. At the base
//! level, entries, snapshots and the hash are those of release 0.1.0. All stored times are in log time; commands that
//! take or return a Unix time convert it with [`Store::clock_offset_ms`]. [`Command`] and [`Query`] are the commands
//! of the base level. `api` converts them to [`Write`] and `Read`, with which a node works.
//!
//! **Modules.** Each uses only those before it. `commands` explains how to add a command.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `legacy` | What differs at the feature levels below the floor |
//! | `reply` | Replies, errors and their RESP3 shapes |
//! | `codec` | The encodings of numbers, strings, lists and replies; bounded lines of text for the console |
//! | `types` | Strings, hashes, lists, sets, sorted sets and streams, with their sizes and digests |
//! | `keyspace` | One database: the ordered map, its records and indexes; an entry's changes and messages |
//! | `state` | [`Store`]: the databases and the other replicated tables; the handles; views; the feed history |
//! | `ops` | The `WriteOp`, `ReadOp` and `Blocking` traits, parsed statements, scopes, flags, grants and budgets |
//! | `rdb` | Redis's serialization format, for `DUMP`, `RESTORE` and RDB files |
//! | `commands` | One file or directory per Redis group: spec, parser, log fields, ACL scope, cost and execution |
//! | `apply` | Encodes, decodes and runs entries: transactions, `ONCE` and `SEQ`, and the effects of scripts |
//! | `snapshot` | The state as a stream of chunks |
//! | `api` | An embedder's way in. Outside tests, only it names the variants of [`Command`] and [`Query`]. |

mod api;
mod apply;
mod codec;
mod commands;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod keyspace;
mod legacy;
mod level;
mod ops;
pub(crate) mod rdb;
mod reply;
mod sizes;
mod snapshot;
mod state;
mod types;

pub use api::enums::{Command, Query, Step};
pub(crate) use apply::absent::AbsentKeys;
pub use apply::control::Control;
pub use apply::encoding::{EntryEncoder, decode_control, decode_time};
pub use apply::entry::LogEntry;
pub use apply::transaction::{STEPS_MAX, TRANSACTION_MAX_BYTES};
pub use apply::write::Write;
pub use codec::{Malformed, decode_reply, encode_reply};
pub use commands::strings::counters::{is_float, parse_integer};
pub use legacy::sizes::{KEY_MAX_BYTES, REPLY_MAX_BYTES, VALUE_MAX_BYTES};
pub use level::FeatureLevel;
pub use ops::options::{Condition, ExpireCondition, Moment, SetAnswer, SetExpiry};
pub use reply::{Code, Error, Reply};
pub use snapshot::{CHUNK_MAX_BYTES, Restore, RestoreError};
pub use state::dedup::cached_reply::{ANSWERS_MAX_BYTES, REMEMBERED_MAX_BYTES, answer_too_long};
pub use state::dedup::once::TOKEN_MAX_BYTES;
pub use state::dedup::session::{SEQ_WINDOW, SESSIONS_MAX};
pub use state::feed::{Cursor, EVENTS_MAX, Event, HISTORY_MAX_BYTES, History};
pub use state::garbage::Garbage;
pub use state::lease::{LEASE_KEYS_MAX, LEASES_MAX, LIFE_MAX_MS};
pub(crate) use state::store::DataVersion;
pub use state::store::Store;
pub use state::view::{Scan, View, prefix_end};

pub(crate) use apply::deleted::Deleted;
pub(crate) use apply::deleted::namesakes::{IdRole, Namesakes};
pub(crate) use apply::deleted::since::{DeletedKey, Fate};
pub(crate) use apply::encoding::entry::OriginTag;
pub(crate) use apply::encoding::note::{CarriedRead, LinkId, LoggedNote, Note, NotedRequest};
pub(crate) use apply::impact::{Impact, TrialBudget};
pub(crate) use apply::load::Loader;
pub(crate) use apply::pace::Pace;
pub(crate) use apply::pending::PendingChanges;
pub(crate) use apply::scripts::draft::{Draft, Evaluation};
pub(crate) use apply::scripts::prepared::Prepared;
pub(crate) use apply::write::Dedup;
pub(crate) use commands::args::{Args, Argv, Span, err};
pub(crate) use commands::backup::RecordBackup;
pub(crate) use commands::cache::{
    ConfigureCacheDatabases, EvictKeys, GetCacheDatabases, ReplaceMemoryLimit, SetEviction,
};
pub(crate) use commands::database::{Bootstrap, Select, flush_after_rejected_select};
pub(crate) use commands::delivery::{DeliveryKeys, SetDelivery};
pub(crate) use commands::functions::{AddLibraries, library_codes};
pub(crate) use commands::generic::describe::Describe;
pub(crate) use commands::generic::expiry::ExpireDue;
pub(crate) use commands::generic::metadata::Revisions;
pub(crate) use commands::key_spec::{Begin, Find, Key, KeyRange, KeySpec};
pub(crate) use commands::leases::{Lease, RenewLease};
pub(crate) use commands::legacy::offers::AcceptOffer;
pub(crate) use commands::legacy::reservations::TakeReserved;
pub(crate) use commands::offers::SettleOffer;
pub(crate) use commands::pubsub::{GetEventFilter, RelayMessages};
pub(crate) use commands::redelivery::{
    Confirmation, GetRedeliverKeys, Reclaim, ReturnOverdue, SettleReceipts,
};
pub(crate) use commands::returns::ReturnPopped;
pub(crate) use commands::routing::{Aggregation, Fanout};
pub(crate) use commands::shard::{AssignSlots, BeginSplit, CompleteSplit, Fence, SetRoster};
pub(crate) use commands::spec::{CommandInfo, CommandSpec, Parsed, spec, subcommand};
pub(crate) use commands::strings::{Slice, slice};
pub(crate) use commands::users::{DeleteUsers, SetUser};
pub(crate) use commands::waiters::{Arrival, UpdateWaiters, WaiterChanges};
pub(crate) use commands::{KeyListing, RangeRead, ScanStep, flag, specs};
#[cfg(test)]
pub(crate) use commands::{database::SetSettings, redelivery::SetRedeliverKeys};
pub(crate) use keyspace::journal::Lookups;
pub(crate) use keyspace::notify::{EventFilter, Message, RelayStamp};
pub(crate) use keyspace::number::{DATABASES_DEFAULT, DATABASES_MAX, DbIndex, DbSet};
pub(crate) use ops::Cost;
pub(crate) use ops::Expansion;
pub(crate) use ops::blocking::{Blocking, Consumption, Pool};
pub(crate) use ops::budget::Budget;
pub(crate) use ops::execution::ExecutionBudget;
pub(crate) use ops::grants::{Grants, KeyAccess};
pub(crate) use ops::reserved::key_in_channel;
pub(crate) use ops::scope::{Scope, Used};
pub(crate) use ops::script::{Reporting, ScriptAction, ScriptRequest};
pub(crate) use ops::statement::{Get, Mutation, Read, Set, Statement, Watch};
pub(crate) use reply::double::format_double;
pub(crate) use reply::integer;
pub(crate) use reply::shape::{REPLY_DEPTH_MAX, Shape};
pub(crate) use sizes::SizeLimits;
pub(crate) use snapshot::Content;
pub(crate) use state::cache::{CacheCounts, Excess, Policies, Policy};
pub(crate) use state::databases::DatabaseSize;
pub(crate) use state::db::{Db, DbMut};
pub(crate) use state::defragment::Defragmentation;
pub(crate) use state::delivery::{DeliveryMode, RecordedKeys};
pub(crate) use state::digests::UsersDigest;
pub(crate) use state::estimate::MemoryEstimate;
pub(crate) use state::garbage::BulkDeletion;
pub(crate) use state::import::Import;
pub(crate) use state::libraries::{LoadPolicy, check_library_capacity};
pub(crate) use state::library::{FunctionInfo, Library};
pub(crate) use state::max_memory::{BEYOND_MAX_MEMORY, MaxMemory, key_overhead_bytes};
pub(crate) use state::offers::OfferId;
pub(crate) use state::script_cache::ScriptCounts;
pub(crate) use state::sha::Sha;
pub(crate) use state::shard::Shard;
pub(crate) use state::split::Split;
pub(crate) use state::stored_users::{LEVEL_9_MARK, StoredUser, StoredUsers, USER_RULES_MAX, UserRule};
pub(crate) use state::unconfirmed::{ENTRY_RECEIPTS_MAX, PopFate, REDELIVER_AFTER_MS, RedeliveryCounts};
pub(crate) use state::user::User;
pub(crate) use state::victims::{Candidates, Sources};
pub(crate) use state::view::settings::ReplicatedSettings;
pub(crate) use state::waiter::{WAITER_BYTES, Waiter, WaiterId};
pub(crate) use types::stream::{Counters as StreamCounters, NODE_MAX_BYTES, NODE_MAX_ENTRIES, StreamId};
pub(crate) use types::value::Text;
pub(crate) use types::{Item, Score, ValueType};

/// The number of keys that are looked up in one batch.
pub const LOOKUP_BATCH_SIZE: usize = 32;

/// `GET` replies with a copy of a value up to this length. Sharing is slower: a shared value needs a reference count
/// and cannot be overwritten in place.
pub const COPIED_MAX_BYTES: usize = 512;

#[cfg(test)]
pub(crate) use commands::{generic::keys::DeletePrefix, pubsub::Publish};
#[cfg(test)]
pub(crate) use tests::shorthands::{decode_command, decode_entry, encode_command, encode_entry};
#[cfg(test)]
pub(crate) use tests::{serialization::compressed_string, waiters::text as reply_text};
#[cfg(test)]
mod tests;
