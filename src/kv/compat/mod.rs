//! [`Command`] and [`Query`], the public enums of release 0.1.0, and the entry points that take them. They convert to
//! the types of a node.
#![allow(deprecated)]

mod convert;
mod encoding;
pub(super) mod enums;

use bytes::Bytes;

use crate::kv::{
    Budget, Command, DbIndex, LOOKUP_BATCH_SIZE, Mutation, Query, Reply, Scope, SetAnswer, Step, Store, User,
    Write,
};

pub use encoding::{decode_command, decode_entry, encode_command, encode_entry};

/// The name of [`LOOKUP_BATCH_SIZE`] in release 0.1.0.
#[deprecated(since = "0.1.2", note = "use `LOOKUP_BATCH_SIZE`")]
pub const TOGETHER: usize = LOOKUP_BATCH_SIZE;

impl Command {
    /// Whether it may be a step of a transaction.
    #[deprecated(since = "0.1.2", note = "a node no longer uses it")]
    pub fn may_be_step(&self) -> bool {
        Mutation::from(self.clone()).may_be_step()
    }

    /// The key whose previous value it returns, if any.
    #[deprecated(since = "0.1.2", note = "a node no longer uses it")]
    pub fn answered_key(&self) -> Option<&Bytes> {
        match self {
            Command::Set { key, answer, .. } if *answer == SetAnswer::OldValue => Some(key),
            Command::GetDelete { key } | Command::GetExpire { key, .. } => Some(key),
            _ => None,
        }
    }

    /// Whether its reply may contain values.
    #[deprecated(since = "0.1.2", note = "a node no longer uses it")]
    pub fn answers_values(&self) -> bool {
        let command = self.unwrapped();
        matches!(command, Command::Transaction { .. }) || command.answered_key().is_some()
    }

    /// The keys that it names, in order. A transaction names its watched keys, then those of its steps.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let command = self.unwrapped();
        let (watched, steps) = match command {
            Command::Transaction { watched, steps } => (&watched[..], &steps[..]),
            _ => (&[][..], &[][..]),
        };
        let watched = watched.iter().map(|(key, _)| key);
        let steps = steps.iter().flat_map(Step::keys);
        let scope = match command {
            Command::Set { key, .. }
            | Command::DeleteIfEqual { key, .. }
            | Command::GetDelete { key }
            | Command::GetExpire { key, .. }
            | Command::Increment { key, .. }
            | Command::IncrementFloat { key, .. }
            | Command::Append { key, .. }
            | Command::SetRange { key, .. }
            | Command::Expire { key, .. }
            | Command::Persist { key } => Scope::Key(key),
            Command::Rename { from, to, .. } | Command::Copy { from, to, .. } => Scope::TwoKeys(from, to),
            Command::Delete { keys } => Scope::Keys(keys),
            Command::MultiSet { pairs } | Command::MultiSetIfAbsent { pairs } => Scope::Pairs(pairs),
            _ => Scope::Keys(&[]),
        };
        scope.keys().chain(watched).chain(steps)
    }
}

impl Query {
    /// The keys that it names, in order.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let scope = match self {
            Query::Get(key)
            | Query::Length(key)
            | Query::Type(key)
            | Query::Revision(key)
            | Query::TimeToLive { key, .. }
            | Query::ExpireTime { key, .. }
            | Query::Slice { key, .. } => Scope::Key(key),
            Query::MultiGet(keys) | Query::Exists(keys) | Query::Revisions(keys) => Scope::Keys(keys),
            Query::Size | Query::Lease(_) => Scope::Keys(&[]),
        };
        scope.keys()
    }
}

impl Step {
    /// The keys it names.
    pub fn keys(&self) -> Box<dyn Iterator<Item = &Bytes> + '_> {
        match self {
            Step::Write(command) => Box::new(command.keys()),
            Step::Read(query) => Box::new(query.keys()),
        }
    }
}

impl Store {
    /// Executes a read in database 0. `now_ms` is the local clock. It affects remaining TTLs, but not whether a key
    /// exists.
    pub fn query(&self, query: &Query, now_ms: u64) -> Reply {
        let (read, budget) = (query.clone().into(), &mut Budget::unlimited());
        self.db(DbIndex::ZERO)
            .read_within(&read, &User::ANONYMOUS, now_ms, budget)
    }

    /// Applies a command. `index` and `time_ms` are as for [`Store::apply_entry`].
    #[deprecated(
        since = "0.1.2",
        note = "use `Store::apply_entry` with `LogEntry::Write(command.into())`"
    )]
    pub fn apply(&mut self, index: u64, time_ms: u64, command: &Command) -> Reply {
        self.apply_write(index, time_ms, &command.clone().into())
    }

    /// The maximum growth of [`Store::bytes`] from this command. An overwritten value is subtracted only if the command
    /// is applied next (`is_next`), since it might otherwise be gone by then. A copy counts the current size of its
    /// source.
    #[deprecated(since = "0.1.2", note = "a node no longer uses it")]
    pub fn growth(&self, command: &Command, is_next: bool) -> u64 {
        Mutation::from(command.unwrapped().clone()).growth(self.db(DbIndex::ZERO), is_next)
    }

    /// Whether a reply to this command is cached at `time_ms`, so that it would change nothing.
    #[deprecated(since = "0.1.2", note = "a node no longer uses it")]
    pub fn is_repeat(&self, command: &Command, time_ms: u64) -> bool {
        self.is_retry(&command.clone().into(), time_ms)
    }

    /// A hash that a command under `ONCE` or `SEQ` shares with its retries; `None` for other commands.
    #[deprecated(since = "0.1.2", note = "a node no longer uses it")]
    pub fn repeat_of(command: &Command) -> Option<u64> {
        Write::from(command.clone()).retry_id()
    }

    /// The number of value bytes that would be cached for retries of this command.
    #[deprecated(since = "0.1.2", note = "a node no longer uses it")]
    pub fn remembered_bytes(&self, command: &Command) -> usize {
        let write = Write::from(command.clone());
        write.dedup().map_or(0, |_| {
            self.cached_bytes(&write, &mut Budget::for_reads(self.work_limit(None)))
        })
    }

    /// The error with which a leader rejects a transaction that would revoke more than
    /// [`LEASE_KEYS_MAX`](crate::kv::LEASE_KEYS_MAX) keys.
    #[deprecated(since = "0.1.2", note = "a node no longer uses it")]
    pub fn refusal_to_revoke(&self, command: &Command) -> Option<Reply> {
        self.revocation_error(&command.clone().into())
    }
}
