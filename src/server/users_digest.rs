//! The digest by which members compare the users in their configurations.
//!
//! It travels on the peer port, which may lack TLS, so it must not be a shortcut to a password. If any user has an
//! Argon2id hash, that hash's random salt is an unknown input, and no guess can be tested. Otherwise a guess must be
//! right for all users at once, and costs an Argon2id hash: far more than trying it with AUTH. The cluster's random ID
//! is the salt, so no work carries over from another cluster.

use std::collections::BTreeSet;

use argon2::{Argon2, Params};
use sha2::{Digest, Sha256};

use crate::client::User;
use crate::config::Config;

/// The digest of a node without `[auth]`. In a report, 0 stands for no digest.
const NO_USERS: u64 = 1;

/// Takes tens of milliseconds. All releases must compute the same value for the same users.
pub(super) fn users_digest(config: &Config, cluster_id: &[u8; 16]) -> Result<u64, argon2::Error> {
    let Some(users) = &config.auth.users else {
        return Ok(NO_USERS);
    };
    let users = set(users.iter().map(user_hash));
    let mut digest = [0; 8];
    let argon2 = Argon2::from(Params::new(19 << 10, 2, 1, Some(digest.len()))?);
    argon2.hash_password_into(&users, cluster_id, &mut digest)?;
    Ok(u64::from_le_bytes(digest).max(NO_USERS + 1))
}

/// Only the order of the command rules matters.
fn user_hash(user: &User) -> [u8; 32] {
    if let Some(user) = &user.declared {
        return list([
            list([&user.name]),
            list([[user.is_enabled, user.accepts_any_password].map(u8::from)]),
            set(&user.hashes),
            set(&user.keys),
            list(user.commands_by_level().1),
            set(&user.channels),
            set(user.databases.iter().map(ToString::to_string)),
        ]);
    }
    let channels = user.channels.as_ref();
    let databases = user.databases.as_ref();
    let more_hashes = user.more_passwords.iter();
    list([
        list([&user.name]),
        set(more_hashes.chain([&user.password]).map(|hash| hash.to_bytes())),
        set(&user.keys),
        list(user.commands.iter().map(ToString::to_string)),
        list(channels.map(set)),
        set(databases.into_iter().flatten().map(ToString::to_string)),
    ])
}

fn list<T: AsRef<[u8]>>(items: impl IntoIterator<Item = T>) -> [u8; 32] {
    let add = |hash: Sha256, item: T| hash.chain_update(Sha256::digest(item));
    items.into_iter().fold(Sha256::new(), add).finalize().into()
}

fn set<T: AsRef<[u8]> + Ord>(items: impl IntoIterator<Item = T>) -> [u8; 32] {
    list(items.into_iter().collect::<BTreeSet<T>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    const APP: &str = "{ name = 'app', keys = ['a', 'b'], commands = ['+read', '-get'], password_hash = \
                       '$argon2id$v=19$m=64,t=1,p=2$cmFmdGxpbmU$iD2qg1yXce00MXkz4CN0J00lX4sxQfn4FUw75rUFazk' }";
    const OPS: &str = "{ name = 'ops', password_hash = \
                       '4813494d137e1631bba301d5acab6e7bb7aa74ce1185d456565ef51d737677b2' }";

    fn settings(auth: &str) -> Config {
        Config::parse(
            "c.toml",
            &format!("node.id = 1\nnode.data_dir = '/nonexistent'\ncluster.join = true\n{auth}"),
            [],
        )
        .unwrap()
    }

    #[test]
    fn every_part_of_a_user_counts_but_not_its_spelling() {
        let hash = |user: &str| {
            let config = settings(&format!("auth.users = [{user}]"));
            user_hash(&config.auth.users.as_ref().unwrap()[0])
        };
        for (from, to, is_same) in [
            ("'a', 'b'", "'b', 'a', 'a'", true),
            ("+read", "+@read", true),
            ("-get", "-GET", true),
            ("'app'", "'App'", false),
            ("'a', 'b'", "'ab'", false),
            ("'+read', '-get'", "'-get', '+read'", false),
            ("$cmFm", "$cmFn", false),
            ("$iD2q", "$iD2r", false),
            ("t=1", "t=2", false),
            ("keys", "channels = [], keys", false),
            ("keys", "databases = [0], keys", false),
        ] {
            assert_eq!(hash(&APP.replace(from, to)) == hash(APP), is_same, "{to}");
        }
        assert_ne!(hash(&OPS.replace("4813", "4814")), hash(OPS));
        let with = |[one, other]: [u8; 2]| {
            hash(&format!(
                "{{ name = 'a', password_hash = ['{one:064}', '{other:064}'] }}"
            ))
        };
        assert_eq!(with([1, 2]), with([2, 1]));
        assert_ne!(with([1, 2]), with([1, 3]));
    }

    #[test]
    fn the_digest_is_stable_and_ignores_the_order_of_users() {
        assert_eq!(users_digest(&settings(""), &[7; 16]), Ok(NO_USERS));
        for users in [[APP, OPS], [OPS, APP]] {
            let config = settings(&format!("auth.users = [{}]", users.join(", ")));
            assert_eq!(users_digest(&config, &[7; 16]), Ok(0x1e33_44b2_d616_d01d));
        }
    }
}
