//! The user on whose behalf a request runs, and who owns what the request creates.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use crate::kv::keyspace::hash_words;
use crate::kv::{Code, Error};

/// The maximum length of a user name in the log and in snapshots.
pub(in crate::kv) const NAME_MAX_BYTES: usize = 256;

/// A user's name and rights at the time of a request. Cheap to clone.
///
/// Users are configured per node, so the rights travel with the request. That keeps the outcome the same on all nodes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct User(Option<Arc<Named>>);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Named {
    name: Box<str>,
    has_all_keys: bool,
}

impl User {
    /// The user of a node without `[auth]`, and of all entries at the base feature level. It has every right, and what
    /// it creates has no owner. It sorts before all other users.
    pub(crate) const ANONYMOUS: User = User(None);

    pub(crate) fn new(name: &str, has_all_keys: bool) -> User {
        let name = name.into();
        User(Some(Arc::new(Named { name, has_all_keys })))
    }

    pub(in crate::kv) fn name(&self) -> Option<&str> {
        self.0.as_ref().map(|named| &*named.name)
    }

    pub(in crate::kv) fn is_anonymous(&self) -> bool {
        self.0.is_none()
    }

    /// Whether the user may access every key. Such a user has no quota and may act for any owner.
    pub(in crate::kv) fn has_all_keys(&self) -> bool {
        self.0.as_ref().is_none_or(|named| named.has_all_keys)
    }

    /// Whether the user has full rights over what `owner` created.
    pub(in crate::kv) fn controls(&self, owner: &User) -> bool {
        self.has_all_keys() || self.name() == owner.name()
    }

    /// Mixes the owner into an item's contribution to the state hash. Ownerless items hash as in 0.1.0.
    pub(in crate::kv) fn mix_into(&self, weight: u64) -> u64 {
        self.name().map_or(weight, |name| {
            hash_words([weight, xxh3_64(name.as_bytes()), self.has_all_keys().into()])
        })
    }

    /// The `NOPERM` error for an action, in Redis's wording.
    pub(crate) fn denied(&self, action: &str) -> Error {
        let name = self.name().unwrap_or_default();
        Error::new(
            Code::NoPerm,
            format!("User {name} has no permissions to {action}"),
        )
    }

    /// The `NOPERM` error for a request that could reach keys outside the user's patterns.
    pub(crate) fn denied_range(&self) -> Error {
        self.denied("access all the keys that this could reach: one pattern must cover them")
    }
}
