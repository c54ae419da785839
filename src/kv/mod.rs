//! The state machine: what the committed log means.
//!
//! A [`Store`] is a value. Each log entry is applied to it in the order of the log, and the same entries give
//! the same replies and the same state on every node: there is no clock here, no thread, socket, file or
//! global randomness, and nothing that depends on where an object lies in memory. Whether that holds is
//! checked all the time: [`Store::hash`] is a function of the state alone, kept up to date with each write,
//! and nodes compare it at the same index.
//!
//! **Time** comes inside entries, stamped by the leader. The store's time is the largest seen so far: a new
//! leader whose clock is behind does not turn it back. A key whose expiry is at or before the store's time is
//! absent: for a write, which first removes such keys where it meets them, as for a read, which takes the
//! store's time too and never a local clock, so that two nodes at one index answer alike. Keys that nobody
//! meets go by [`Command::ExpireDue`], which the leader proposes; it names no keys but looks at the expiries
//! as they are when it is applied, so a key that was given a longer life meanwhile stays.
//!
//! **Revisions** are indexes of the log. A write that writes gives the keys it touches the index of its entry
//! as their revision, even if the value is the same as before; one that does not write (a failed condition, a
//! DEL of an absent key, an error) leaves no trace.
//!
//! **Copies.** [`Store::view`] is O(1): the map is a tree whose nodes are shared between copies until one
//! of them changes. Long reads and snapshots walk a [`View`] while writes go on.
//!
//! To be read in this order: `command` (what is asked and answered), this file, `keyspace` with `key` (the
//! map), `strings` with `decimal` and `expiry` (the commands), `lease` with `timed` (what ends at times of its
//! own), `transaction` (several steps in one entry), `once` and `session` with `answer` (writes that are done
//! once), `view` (long reads), `feed` (what has changed), `encoding` (the bytes in the log), `snapshot` (a state as
//! a stream of chunks).
//!
//! **Writes and reads.** [`Command`] and [`Query`] are the closed sets of release 0.1.0. A node works with their
//! extensible counterparts, [`Write`] and `Read`; `mutation` explains how to add a command. `ownership` and `quota`
//! separate the users' leases, sessions and tokens.
//!
//! **Feature levels.** The [`FeatureLevel`] is part of the state and is raised by a [`Control`] entry. At the base
//! level, entries, snapshots and the hash are those of release 0.1.0. All stored times are in log time; commands that
//! take or return a Unix time convert it with [`Store::clock_offset_ms`].

use std::fmt;

mod access;
mod commands;
mod dedup;
mod encoding;
mod feed;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod keyspace;
mod lease;
mod level;
mod ops;
mod snapshot;
#[cfg(test)]
mod tests;
mod timed;

pub(crate) use commands::strings::slice;
pub use commands::strings::{is_float, parse_integer};
pub use commands::transaction::{REPLY_MAX_BYTES, STEPS_MAX, TRANSACTION_MAX_BYTES};
pub use dedup::cached_reply::{ANSWERS_MAX_BYTES, REMEMBERED_MAX_BYTES, answer_too_long};
pub use dedup::once::TOKEN_MAX_BYTES;
pub use dedup::session::{SEQ_WINDOW, SESSIONS_MAX};
pub use encoding::{
    EntryEncoder, Malformed, decode_command, decode_control, decode_entry, decode_reply, decode_time,
    encode_command, encode_entry, encode_reply,
};
pub use feed::{Cursor, EVENTS_MAX, Event, HISTORY_MAX_BYTES, History};
pub use keyspace::view::{View, prefix_end};
pub use lease::{LEASE_KEYS_MAX, LEASES_MAX, LIFE_MAX_MS};
pub use level::FeatureLevel;
pub use ops::base::{
    Code, Command, Condition, Error, ExpireCondition, Moment, Query, Reply, Scan, SetAnswer, SetExpiry, Step,
};
pub use ops::control::Control;
pub use ops::entry::LogEntry;
pub use ops::write::Write;
pub use snapshot::{CHUNK_MAX_BYTES, Restore, RestoreError};

pub(crate) use access::user::User;
pub(crate) use commands::keys::{DeletePrefix, PREFIX_KEYS_MAX};
pub(crate) use ops::mutation::{Mutation, Statement};
pub(crate) use ops::read::{IdRange, LIST_MAX, Read};
pub(crate) use ops::write::{Dedup, Unsupported};

use arrayvec::ArrayVec;
use bytes::Bytes;

use dedup::once::Tokens;
use dedup::session::Sessions;
use keyspace::{COLD_FROM, Keyspace, Record, hash_words};
use lease::Leases;
use ops::control::Settings;

/// A key has 1 to this many bytes.
pub const KEY_MAX_BYTES: usize = 4096;

/// A value has at most this many bytes.
pub const VALUE_MAX_BYTES: usize = 4 << 20;

/// So many keys are looked for together.
pub const TOGETHER: usize = 32;

/// GET answers with a copy of a value up to this length. To share it takes longer: a shared value needs a counter, and
/// can't be written over in its place.
pub const COPIED_MAX_BYTES: usize = 512;

/// The replicated state.
#[derive(Clone, Default)]
pub struct Store {
    keys: Keyspace,
    leases: Leases,
    sessions: Sessions,
    tokens: Tokens,
    settings: Settings,
    /// Milliseconds since 1970-01-01 UTC, as stamped by leaders; never goes back; 0 before the first entry.
    time_ms: u64,
    /// `lastApplied` (Raft figure 2): 0 before the first entry.
    applied: u64,
    /// Named once, by the first [`Command::Bootstrap`].
    cluster_id: Option<[u8; 16]>,
    /// What a FLUSHALL left, until the next entry.
    garbage: Option<Garbage>,
}

/// The keys that a FLUSHALL removed, or of a state that is gone. Dropping a million of them takes a good part of
/// a second.
#[derive(Clone)]
pub struct Garbage {
    keys: Keyspace,
    rest: Option<(Leases, Sessions, Tokens)>,
}

impl Garbage {
    /// Whether dropping it takes less time than starting a thread for it may.
    pub fn is_small(&self) -> bool {
        self.rest.is_none() && self.keys.len() < 1000 && self.keys.bytes() < 1 << 20
    }
}

impl From<Store> for Garbage {
    /// A state that another one has taken the place of.
    fn from(store: Store) -> Garbage {
        Garbage {
            keys: store.keys,
            rest: Some((store.leases, store.sessions, store.tokens)),
        }
    }
}

impl Store {
    /// The state before the first entry.
    pub fn new() -> Store {
        Store::default()
    }

    /// Applies the entry at `index`, which must be the one after [`Store::applied`]: an index left out or
    /// applied twice is how replicas part (etcd's 3.5 incident), and ends the process here. `time_ms` is the
    /// time stamped into the entry.
    pub fn apply(&mut self, index: u64, time_ms: u64, command: &Command) -> Reply {
        if let Command::Once { .. } | Command::Seq { .. } | Command::Transaction { .. } = command {
            return self.apply_write(index, time_ms, &command.clone().into());
        }
        self.begin_entry(index, time_ms);
        refusal(command).unwrap_or_else(|| self.carry_out(command, &User::ANONYMOUS))
    }

    fn begin_entry(&mut self, index: u64, time_ms: u64) {
        self.advance(index);
        self.time_ms = self.time_ms.max(time_ms);
    }

    /// Executes a single command of the base level. `user` owns the lease or session that it creates.
    fn carry_out(&mut self, command: &Command, user: &User) -> Reply {
        let mut executor = Executor {
            keys: &mut self.keys,
            leases: &mut self.leases,
            sessions: &mut self.sessions,
            tokens: &mut self.tokens,
            index: self.applied,
            time_ms: self.time_ms,
            clock_offset_ms: self.settings.clock_offset_ms,
        };
        match command {
            Command::Set {
                key,
                value,
                condition,
                expiry,
                answer,
            } => executor.set(key, value, condition, *expiry, *answer),
            Command::Delete { keys } => executor.delete(keys),
            Command::DeleteIfEqual { key, old } => executor.delete_if_equal(key, old),
            Command::GetDelete { key } => executor.get_delete(key),
            Command::GetExpire { key, at } => executor.get_expire(key, *at),
            Command::Increment { key, by } => executor.increment(key, *by),
            Command::IncrementFloat { key, by } => executor.increment_float(key, by),
            Command::Append { key, value } => executor.append(key, value),
            Command::SetRange { key, offset, value } => executor.set_range(key, *offset, value),
            Command::MultiSet { pairs } => executor.multi_set(pairs),
            Command::MultiSetIfAbsent { pairs } => executor.multi_set_if_absent(pairs),
            Command::Rename { from, to, if_absent } => executor.rename(from, to, *if_absent),
            Command::Copy { from, to, replace } => executor.copy(from, to, *replace),
            Command::Expire { key, at, condition } => executor.expire(key, *at, *condition),
            Command::Persist { key } => executor.persist(key),
            Command::GrantLease { ttl_ms } => executor.grant_lease(*ttl_ms, user),
            Command::RenewLease { id } => executor.renew_lease(*id),
            Command::RevokeLease { id } => executor.revoke_lease(*id),
            Command::OpenSession { life_ms } => executor.open_session(*life_ms, user),
            Command::CloseSession { id } => executor.close_session(*id),
            Command::RenewLeases => executor.renew_leases(),
            Command::ExpireDue { limit } => executor.expire_due(*limit),
            Command::FlushAll => {
                let keys = self.keys.clear();
                // Of several in one entry the first one leaves what is worth to be dropped elsewhere.
                self.garbage.get_or_insert(Garbage { keys, rest: None });
                Reply::Ok
            }
            Command::Bootstrap { cluster_id } => {
                self.cluster_id.get_or_insert(*cluster_id);
                Reply::Ok
            }
            Command::Once { .. } | Command::Seq { .. } | Command::Transaction { .. } => not_wrapped(),
        }
    }

    /// Passes an entry that holds no command: a no-op, a membership. As strict about `index` as
    /// [`Store::apply`].
    pub fn advance(&mut self, index: u64) {
        assert_eq!(
            index,
            self.applied + 1,
            "entries are applied one by one, in the order of the log"
        );
        self.applied = index;
        self.garbage = None;
        self.keys.changes().forget();
    }

    /// Answers a read. `now_ms` is the asked node's clock; it serves only to say how long a key still has,
    /// not whether it is there.
    pub fn query(&self, query: &Query, now_ms: u64) -> Reply {
        match query {
            Query::Get(key) => copy_or_nil(self.get(key)),
            Query::MultiGet(keys) => Reply::List(keys.iter().map(|key| self.value(key)).collect()),
            Query::Exists(keys) => integer(keys.iter().filter(|key| self.get(key).is_some()).count()),
            Query::Length(key) => integer(self.get(key).map_or(0, |record| record.value.len())),
            Query::Type(key) => Reply::Text(self.get(key).map_or("none", |_| "string").into()),
            Query::TimeToLive { key, milliseconds } => {
                // The clock may be behind the leader's; nobody was promised more than from the store's time on.
                commands::expiry::time_to_live(self.get(key), now_ms.max(self.time_ms), *milliseconds)
            }
            Query::Slice { key, start, end } => {
                let value = self.get(key).map(|record| record.value.clone());
                Reply::Value(commands::strings::slice(value.unwrap_or_default(), *start, *end))
            }
            Query::ExpireTime { key, milliseconds } => {
                commands::expiry::expire_time(self.get(key), self.clock_offset_ms(), *milliseconds)
            }
            Query::Revision(key) => integer(self.revision(key)),
            Query::Revisions(keys) => {
                Reply::List(keys.iter().map(|key| integer(self.revision(key))).collect())
            }
            Query::Size => integer(self.keys.len()),
            Query::Lease(id) => lease::describe(self, *id, now_ms.max(self.time_ms)),
        }
    }

    /// What [`Query::Get`] answers for each of several keys, up to [`TOGETHER`]: that takes less time than one by one.
    pub fn get_many<'k>(&self, keys: impl Iterator<Item = &'k Bytes>) -> ArrayVec<Reply, TOGETHER> {
        let is_there = |record: &&Record| !record.is_expired(self.time_ms);
        let records = self.keys.get_many(keys).into_iter();
        records
            .map(|record| copy_or_nil(record.filter(is_there)))
            .collect()
    }

    /// Has what there is of these keys, up to [`TOGETHER`], brought into the processor's caches, for commands that come
    /// next: it changes nothing but the time that they take.
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k Bytes>) {
        if self.len() >= COLD_FROM {
            self.keys.get_many(keys);
        }
    }

    /// A copy of all keys as they are now, in O(1).
    pub fn view(&self) -> View {
        View::new(self)
    }

    /// A hash of keys, values, revisions, expiries, leases, sessions, tokens, time and cluster id. The applied index is
    /// no part of it: nodes compare hashes at the same index.
    pub fn hash(&self) -> u64 {
        state_hash(self.sum(), self.time_ms, self.cluster_id)
    }

    /// The store's time in milliseconds since 1970-01-01 UTC: the largest an entry has carried, 0 before the
    /// first.
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// `lastApplied` (Raft figure 2): the index of the last entry, 0 before the first.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// When the first of keys, leases, sessions and tokens is due, in milliseconds since 1970-01-01 UTC; it may have
    /// passed.
    pub fn next_expiry(&self) -> Option<u64> {
        let ends = [
            self.keys.next_expiry(),
            self.leases.next_deadline(),
            self.sessions.next_deadline(),
            self.tokens.next_deadline(),
        ];
        ends.into_iter().flatten().min()
    }

    /// How many keys there are; expired ones count until they are removed, as in Redis.
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The bytes of all keys and values, without what the map takes around them (100 bytes a key and more).
    pub fn bytes(&self) -> u64 {
        self.keys.bytes()
    }

    /// How long all values were together that were written since this store was made, with something for each key that
    /// was taken away: most of the time that applying takes goes into these.
    pub fn written_bytes(&self) -> u64 {
        self.keys.written_bytes()
    }

    /// How many keys were removed because their time was up, since this store was made.
    pub fn expired(&self) -> u64 {
        self.keys.expired()
    }

    /// How many keys have an expiry.
    pub fn expiring_len(&self) -> usize {
        self.keys.expiring_len()
    }

    /// How many leases there are.
    pub fn leases_len(&self) -> usize {
        self.leases.len()
    }

    /// How many sessions there are; ended ones count until they are removed.
    pub fn sessions_len(&self) -> usize {
        self.sessions.len()
    }

    /// How many tokens of ONCE are remembered; forgotten ones count until they are removed.
    pub fn tokens_len(&self) -> usize {
        self.tokens.len()
    }

    /// The cluster's name, once it was bootstrapped.
    pub fn cluster_id(&self) -> Option<[u8; 16]> {
        self.cluster_id
    }

    /// By how much [`Store::bytes`] may grow with this command, at most: for the leader's check before it proposes.
    /// What is overwritten makes up for what is written only if the command is the next one (`is_next`): it may else be
    /// gone by then. A copy counts for what it would copy now.
    pub fn growth(&self, command: &Command, is_next: bool) -> u64 {
        let old = |key: &[u8]| self.keys.get(key).filter(|_| is_next);
        let put = |key: &[u8], length: usize| {
            let old_length = old(key).map_or(0, |old| key.len() + old.value.len());
            (key.len() + length).saturating_sub(old_length)
        };
        let bytes = match command.unwrapped() {
            transaction @ Command::Transaction { .. } => {
                return Mutation::from(transaction.clone()).growth(self, is_next);
            }
            Command::Set { key, value, .. } => put(key, value.len()),
            Command::Append { key, value } => value.len() + if old(key).is_some() { 0 } else { key.len() },
            Command::MultiSet { pairs } | Command::MultiSetIfAbsent { pairs } => {
                pairs.iter().map(|(key, value)| put(key, value.len())).sum()
            }
            Command::Increment { key, by } => {
                let sum = old(key).and_then(|old| parse_integer(&old.value)?.checked_add(*by));
                // The longest number: -9223372036854775808.
                put(key, sum.map_or(20, |sum| sum.to_string().len()))
            }
            // A sign, 21 digits, a point, 17 digits.
            Command::IncrementFloat { key, .. } => put(key, 40),
            Command::SetRange { key, offset, value } => {
                let length = (value.len() as u64).saturating_add(*offset);
                if length > VALUE_MAX_BYTES as u64 {
                    0
                } else {
                    put(key, length as usize)
                }
            }
            Command::Rename { from, to, .. } => to.len().saturating_sub(from.len()),
            Command::Copy { from, to, .. } => {
                self.get(from).map_or(0, |record| to.len() + record.value.len())
            }
            _ => 0,
        };
        bytes as u64
    }

    /// The same state, for a new cluster to begin with: the so manieth one, from 1 on, that begins with this state. All
    /// its nodes get the same one and so the same name for their cluster, by which they tell themselves from nodes that
    /// began otherwise. What the old cluster has done since is not known here: revisions, and the numbers of leases and
    /// sessions, go on far behind all that it may have given out, and each cluster's behind those of the one before.
    pub fn for_new_cluster(self, generation: u32) -> Store {
        const GAP: u64 = 1_000_000_000;
        let seed = [self.hash(), self.applied, u64::from(generation)];
        let halves = [0, 1].map(|half| hash_words([seed[0], seed[1], seed[2], half]).to_be_bytes());
        let mut cluster_id = [0; 16];
        cluster_id.copy_from_slice(halves.as_flattened());
        Store {
            cluster_id: Some(cluster_id),
            applied: self.applied.saturating_add(GAP * u64::from(generation)),
            ..self
        }
    }

    /// The same state, ready to take its id from the next [`Command::Bootstrap`].
    pub(crate) fn without_cluster_id(self) -> Store {
        Store {
            cluster_id: None,
            ..self
        }
    }

    /// What the last entry left to be dropped. Taken right after [`Store::apply`] it can be dropped where
    /// nobody waits; if nobody takes it, the next entry drops it.
    pub fn take_garbage(&mut self) -> Option<Garbage> {
        self.garbage.take()
    }

    /// What everything but time and cluster id adds to the hash.
    fn sum(&self) -> u64 {
        let sums = [
            self.leases.sum(),
            self.sessions.sum(),
            self.tokens.sum(),
            self.settings.weight(),
        ];
        sums.into_iter().fold(self.keys.sum(), u64::wrapping_add)
    }

    fn get(&self, key: &[u8]) -> Option<&Record> {
        self.keys
            .get(key)
            .filter(|record| !record.is_expired(self.time_ms))
    }

    fn revision(&self, key: &[u8]) -> u64 {
        self.get(key).map_or(0, |record| record.revision)
    }

    fn value(&self, key: &[u8]) -> Reply {
        value_or_nil(self.get(key))
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store")
            .field("applied", &self.applied)
            .field("time_ms", &self.time_ms)
            .field("len", &self.len())
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for Garbage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Garbage").finish_non_exhaustive()
    }
}

/// One entry being applied.
struct Executor<'a> {
    keys: &'a mut Keyspace,
    leases: &'a mut Leases,
    sessions: &'a mut Sessions,
    tokens: &'a mut Tokens,
    /// The entry's index: the revision of what it writes.
    index: u64,
    /// The store's time, the entry's taken in.
    time_ms: u64,
    /// Unix time minus log time.
    clock_offset_ms: i64,
}

impl Executor<'_> {
    /// The key's record, after removing the key if it has expired.
    fn get(&mut self, key: &[u8]) -> Option<&Record> {
        let expired = self.keys.get(key)?.is_expired(self.time_ms);
        if expired {
            self.keys.expire(key);
        }
        self.keys.get(key)
    }
}

/// The reply to a single command that no state would accept.
fn refusal(command: &Command) -> Option<Reply> {
    if let Command::Set { key, value, .. } = command
        && (1..=KEY_MAX_BYTES).contains(&key.len())
        && value.len() <= VALUE_MAX_BYTES
    {
        return None; // The usual one takes the short way. Whatever else may be wrong with a SET belongs in here too.
    }
    if let Some(error) = command.keys().find_map(invalid_key) {
        return Some(error);
    }
    let too_long = match command {
        Command::GrantLease { ttl_ms: life_ms } | Command::OpenSession { life_ms } => {
            if (1..=LIFE_MAX_MS).contains(life_ms) {
                return None;
            }
            let text = format!("leases and sessions live for 1 to {LIFE_MAX_MS} ms; nothing was done");
            return Some(Reply::error(Code::Err, text));
        }
        Command::Set { value, .. } => value.len() > VALUE_MAX_BYTES,
        Command::MultiSet { pairs } | Command::MultiSetIfAbsent { pairs } => {
            pairs.iter().any(|(_, value)| value.len() > VALUE_MAX_BYTES)
        }
        _ => false,
    };
    too_long.then(value_too_long)
}

fn invalid_key(key: &Bytes) -> Option<Reply> {
    let is_invalid = key.is_empty() || key.len() > KEY_MAX_BYTES;
    is_invalid.then(|| Reply::error(Code::Err, format!("a key is 1 to {KEY_MAX_BYTES} bytes long")))
}

fn not_wrapped() -> Reply {
    Reply::error(
        Code::Err,
        "this command is not allowed inside ONCE or SEQ; nothing was done",
    )
}

fn value_too_long() -> Reply {
    let text = format!("string exceeds maximum allowed size ({VALUE_MAX_BYTES} bytes)");
    Reply::error(Code::Err, text)
}

fn value_or_nil(record: Option<&Record>) -> Reply {
    record.map_or(Reply::Nil, |record| Reply::Value(record.value.clone()))
}

fn copy_or_nil(record: Option<&Record>) -> Reply {
    match record {
        Some(record) if record.value.len() <= COPIED_MAX_BYTES => {
            Reply::Value(Bytes::copy_from_slice(&record.value))
        }
        record => value_or_nil(record),
    }
}

/// Counts, lengths and indexes are far below 2^63.
fn integer(number: impl TryInto<i64>) -> Reply {
    Reply::Integer(number.try_into().unwrap_or(i64::MAX))
}

/// The hash of a state in which everything else weighs `sum`.
fn state_hash(sum: u64, time_ms: u64, cluster_id: Option<[u8; 16]>) -> u64 {
    sum.wrapping_add(match cluster_id.map(u128::from_le_bytes) {
        None => hash_words([time_ms]),
        Some(id) => hash_words([time_ms, id as u64, (id >> 64) as u64]),
    })
}

#[cfg(test)]
mod store_tests {
    use super::*;

    fn set(key: &'static str) -> Command {
        let pairs = vec![(Bytes::from(key), Bytes::from("1"))];
        Command::MultiSet { pairs }
    }

    #[test]
    #[should_panic(expected = "entries are applied one by one")]
    fn an_index_left_out_ends_the_process() {
        let mut store = Store::new();
        store.apply(1, 0, &set("a"));
        store.apply(3, 0, &set("b"));
    }

    #[test]
    #[should_panic(expected = "entries are applied one by one")]
    fn an_index_applied_twice_ends_the_process() {
        let mut store = Store::new();
        store.advance(1);
        store.advance(1);
    }

    #[test]
    fn what_flushall_leaves_is_given_out_once_or_dropped() {
        let mut store = Store::new();
        store.apply(1, 0, &set("a"));
        assert!(store.take_garbage().is_none());
        store.apply(2, 0, &Command::FlushAll);
        assert!(store.take_garbage().is_some());
        assert!(store.take_garbage().is_none());
        store.apply(3, 0, &Command::FlushAll);
        store.advance(4);
        assert!(store.take_garbage().is_none());
        assert_eq!((store.len(), store.bytes()), (0, 0));
    }

    #[test]
    fn several_keys_are_read_as_one_by_one() {
        let key = |n: usize| Bytes::from(format!("key:{n}"));
        let mut store = Store::new();
        for keys in [10, 2 * COLD_FROM] {
            let pairs = (0..keys)
                .map(|n| (key(n), Bytes::from(vec![b'v'; n % 700])))
                .collect();
            store.apply(store.applied + 1, 0, &Command::MultiSet { pairs });
            let at = Some(Moment::At(5));
            let short = Command::GetExpire { key: key(1), at };
            store.apply(store.applied + 1, 0, &short);
            store.apply(store.applied + 1, 9, &Command::ExpireDue { limit: 0 });
            let wanted: Vec<Bytes> = (0..2 * TOGETHER)
                .map(|n| key(n * 67 % (keys + 3)))
                .chain([key(1)])
                .collect();
            for wanted in wanted.chunks(TOGETHER) {
                let together = store.get_many(wanted.iter());
                let alone = wanted.iter().map(|key| store.query(&Query::Get(key.clone()), 0));
                assert!(together.into_iter().eq(alone));
            }
            assert_eq!(store.get_many(wanted.iter()).len(), TOGETHER);
        }
    }

    #[test]
    fn trap_3_40_each_cluster_from_one_backup_is_another_one() {
        let mut store = Store::new();
        store.apply(1, 0, &set("a"));
        let [first, again, second] = [1, 1, 2].map(|generation| store.clone().for_new_cluster(generation));
        assert_eq!(
            (first.cluster_id, first.applied),
            (again.cluster_id, again.applied)
        );
        assert_ne!(first.cluster_id, second.cluster_id);
        assert_eq!(second.applied - first.applied, 1_000_000_000);
    }

    #[test]
    fn a_store_and_its_view_may_go_to_another_thread() {
        fn sent<T: Send + Sync + 'static>() {}
        sent::<Store>();
        sent::<View>();
        sent::<Garbage>();
    }
}
