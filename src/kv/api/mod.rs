//! [`Command`] and [`Query`], with which an embedder writes and reads. They convert to the operations of a node.

mod convert;
pub(super) mod enums;

use bytes::Bytes;

use crate::kv::{Budget, Command, DbIndex, Query, Reply, Scope, Step, Store, User};

impl Command {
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
}
