//! `CONFIG SET requirepass` on a single `redis-server`. As in Redis, the password lasts until the server stops, and the
//! connections that can send commands stay logged in.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::{Account, Users, hashes_of, rights_of};
use crate::base::lock;
use crate::client::acl::password::sha256_hex;
use crate::client::commands::login::DEFAULT_USER;
use crate::kv::{LEVEL_9_MARK, StoredUser};

/// What CONFIG SET may do with the password.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum PasswordPolicy {
    #[default]
    Optional,
    /// In protected mode, the node listens beyond loopback only because it has one.
    Required,
    /// With the reason.
    Fixed(&'static str),
}

impl PasswordPolicy {
    /// An error is the reason.
    pub(crate) fn check(self, password: &str) -> Result<(), &'static str> {
        match self {
            PasswordPolicy::Fixed(why) => Err(why),
            PasswordPolicy::Required if password.is_empty() => Err(
                "protected mode needs a password for other hosts: restart the server without --requirepass",
            ),
            _ => Ok(()),
        }
    }
}

impl Users {
    /// Replaces the passwords of `default`, which keeps its rights. An empty one lets anybody in.
    pub(crate) fn set_default_password(&self, password: &str) {
        let mut directory = lock(&self.directory);
        let mut accounts = directory.configured.take().unwrap_or_default();
        let before = accounts
            .extract_if(.., |account| account.name == DEFAULT_USER)
            .last();
        let declared = before.as_ref().and_then(|account| account.declared.as_deref());
        let user = StoredUser {
            accepts_any_password: password.is_empty(),
            hashes: Vec::from_iter((!password.is_empty()).then(|| sha256_hex(password.as_bytes()).into())),
            ..declared.cloned().unwrap_or_else(unrestricted)
        };
        let rights = before
            .as_ref()
            .map_or_else(|| rights_of(&user), |account| account.rights.clone());
        let account = self.compile(DEFAULT_USER.into(), rights, hashes_of(&user), before.as_ref());
        accounts.push(Arc::new(Account {
            declared: Some(Arc::new(user)),
            keeps_logins: true,
            ..account
        }));
        directory.configured = Some(accounts);
        self.version.fetch_add(1, Ordering::Release);
    }
}

fn unrestricted() -> StoredUser {
    StoredUser {
        name: DEFAULT_USER.into(),
        is_enabled: true,
        keys: vec![Bytes::from("*")],
        channels: vec![Bytes::from("*")],
        commands: [LEVEL_9_MARK, "+@all"].map(Bytes::from).into(),
        ..StoredUser::default()
    }
}
