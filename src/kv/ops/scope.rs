//! The part of the state that an operation can reach.

use bytes::Bytes;

use crate::kv::ops::flags::{CREATES_FIRST_KEY, CREATES_NO_KEY, CREATES_SECOND_KEY, OpFlags};
use crate::kv::state::ownership::Access;
use crate::kv::{Code, DbIndex, Reply, SizeLimits};

/// What a command uses.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Used<'a> {
    Key(&'a Bytes),
    /// Some of the keys with this prefix. Finding out which would take as long as the command.
    Prefix(&'a [u8]),
}

/// What an operation can reach. The client layer checks keys against the user's ACL, and the store checks ownership.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Scope<'a> {
    Key(&'a Bytes),
    /// A key, and the lease to which it is attached.
    LeasedKey(&'a Bytes, u64),
    TwoKeys(&'a Bytes, &'a Bytes),
    Keys(&'a [Bytes]),
    /// Keys with their values.
    Pairs(&'a [(Bytes, Bytes)]),
    Prefix(&'a Bytes),
    /// All keys of the current database.
    AllKeys,
    /// A key of the current database, and a key of the given one.
    KeysAcross(&'a Bytes, &'a Bytes, DbIndex),
    /// All keys of these two databases.
    Databases(DbIndex, DbIndex),
    /// All keys of every database, or something else that all users share.
    Everything,
    /// The channel to which it publishes, and the message, which may name a key.
    Channel {
        name: &'a Bytes,
        payload: &'a Bytes,
        is_sharded: bool,
    },
    /// A lease or a session.
    Owned(Access),
    /// All leases or sessions that the user controls.
    Listing,
    /// Never the result of parsing: a leader's own entry, or a wrapper around other operations.
    Internal,
}

impl<'a> Scope<'a> {
    /// The keys that it names, in order.
    #[inline]
    pub(crate) fn keys(self) -> impl Iterator<Item = &'a Bytes> {
        let (first, rest, pairs): (_, &[Bytes], &[(Bytes, Bytes)]) = match self {
            Scope::Key(key) | Scope::LeasedKey(key, _) => (Some(key), &[], &[]),
            Scope::TwoKeys(first, second) | Scope::KeysAcross(first, second, _) => {
                (Some(first), std::slice::from_ref(second), &[])
            }
            Scope::Keys(keys) => (None, keys, &[]),
            Scope::Pairs(pairs) => (None, &[], pairs),
            Scope::Prefix(_)
            | Scope::AllKeys
            | Scope::Databases(..)
            | Scope::Everything
            | Scope::Channel { .. }
            | Scope::Owned(_)
            | Scope::Listing
            | Scope::Internal => (None, &[], &[]),
        };
        first
            .into_iter()
            .chain(rest)
            .chain(pairs.iter().map(|(key, _)| key))
    }

    /// Whether it reaches keys of the current database.
    pub(in crate::kv) fn uses_database(self) -> bool {
        matches!(self, Scope::Prefix(_) | Scope::AllKeys) || self.keys().next().is_some()
    }

    /// Its use of a lease or a session.
    pub(in crate::kv) fn access(self) -> Option<Access> {
        match self {
            Scope::Owned(access) => Some(access),
            Scope::LeasedKey(_, id) => Some(Access::UseLease(id)),
            Scope::Key(_) | Scope::TwoKeys(..) | Scope::KeysAcross(..) | Scope::Keys(_) | Scope::Pairs(_) => {
                None
            }
            Scope::Prefix(_)
            | Scope::AllKeys
            | Scope::Databases(..)
            | Scope::Everything
            | Scope::Channel { .. }
            | Scope::Listing
            | Scope::Internal => None,
        }
    }

    /// The error if a key or the prefix is too short or too long for an operation with these flags. No level allows an
    /// empty prefix.
    #[inline(always)]
    pub(in crate::kv) fn key_error(
        self,
        limits: &SizeLimits,
        flags: impl FnOnce() -> OpFlags,
    ) -> Option<Reply> {
        let error = match self {
            Scope::Key(key) | Scope::LeasedKey(key, _) => invalid_key(key, limits),
            Scope::Prefix(prefix) if limits.long_keys_are_absent() && !prefix.is_empty() => None,
            Scope::Prefix(prefix) => return invalid_key(prefix, SizeLimits::BASE),
            scope => scope.keys().find_map(|key| invalid_key(key, limits)),
        }?;
        match limits.long_keys_are_absent() {
            true => self.created_key_error(limits, flags()),
            false => Some(error),
        }
    }

    #[cold]
    fn created_key_error(self, limits: &SizeLimits, flags: OpFlags) -> Option<Reply> {
        match flags & (CREATES_NO_KEY | CREATES_FIRST_KEY | CREATES_SECOND_KEY) {
            CREATES_NO_KEY => None,
            CREATES_FIRST_KEY => invalid_key(self.keys().next()?, limits),
            CREATES_SECOND_KEY => invalid_key(self.keys().nth(1)?, limits),
            _ => self.keys().find_map(|key| invalid_key(key, limits)),
        }
    }

    /// Whether a write with this scope may be a step of a transaction. The id of a lease or a session is its entry's
    /// index, so an entry creates at most one.
    pub(in crate::kv) fn allows_step(self) -> bool {
        !matches!(
            self,
            Scope::Internal | Scope::Owned(Access::Create | Access::UseSession(_))
        )
    }
}

#[inline]
pub(in crate::kv) fn invalid_key(key: &Bytes, limits: &SizeLimits) -> Option<Reply> {
    let is_invalid = key.len() < limits.key_min_bytes || key.len() > limits.key_max_bytes;
    is_invalid.then(|| length_error(key.len(), limits))
}

#[cold]
fn length_error(len: usize, limits: &SizeLimits) -> Reply {
    let (min, max) = (limits.key_min_bytes, limits.key_max_bytes);
    let text = match limits.long_keys_are_absent() {
        true => format!("a key can have at most {max} bytes, not {len}; nothing was done"),
        false => format!("a key is {min} to {max} bytes long"),
    };
    Reply::error(Code::Err, text)
}
