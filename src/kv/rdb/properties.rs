//! The settings that a file carries, so that a restore into a new volume has them too.
//!
//! Each is an RDB property `raftline-NAME`, which is absent at its default. Of the users, a file has only their number,
//! because dumps are passed around more freely than password hashes.

use bytes::Bytes;

use crate::kv::Store;

pub(crate) const PROPERTY_PREFIX: &str = "raftline-";
pub(crate) const USERS_PROPERTY: &str = "users";

/// The names and values for a file of this state.
pub(crate) fn state_properties(store: &Store) -> Vec<(String, Bytes)> {
    let users = Some(store.users().iter().count()).filter(|count| *count > 0);
    let settings = Store::INHERITED.map(|name| (name, store.inherited_setting(name)));
    let all = (settings.into_iter()).chain([(USERS_PROPERTY, users.map(|count| count.to_string().into()))]);
    all.filter_map(|(name, value)| Some((format!("{PROPERTY_PREFIX}{name}"), value?)))
        .collect()
}
