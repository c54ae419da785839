//! The users that `ACL SETUSER` has created.
//!
//! Hashes and command rules are opaque text here. The client layer validates and interprets them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::user::NAME_MAX_BYTES;
pub(in crate::kv) use crate::base::limits::USER_MAX_BYTES;
pub(crate) use crate::base::limits::USER_RULES_MAX;
use crate::base::limits::{PASSWORDS_MAX, USERS_MAX, USERS_MAX_BYTES};
use crate::kv::codec::fields::Reader;
use crate::kv::codec::{Field, enum_field, struct_field};
use crate::kv::keyspace::hash_words;
use crate::kv::{DbIndex, FeatureLevel, Malformed, Store};

const ALL: &[u8] = b"*";

/// Precedes the command rules that were set at feature level 9 or above, which have another meaning than earlier ones.
pub(crate) const LEVEL_9_MARK: &str = "@level9";

/// One step of a change to a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum UserRule {
    Enabled(bool),
    /// Removes all passwords. With `true`, any password is accepted until one is added.
    ResetPasswords(bool),
    /// With a hash.
    AddPassword(Bytes),
    RemovePassword(Bytes),
    ResetKeys,
    Key(Bytes),
    ResetChannels,
    Channel(Bytes),
    /// Replaces the databases. An empty list allows all.
    Databases(Vec<DbIndex>),
    /// A sign, and a command or category in its canonical spelling.
    Command(Bytes),
}

enum_field!(UserRule, "unknown user rule"; 0 => Enabled(value), 1 => ResetPasswords(value), 2 => AddPassword(hash),
    3 => RemovePassword(hash), 4 => ResetKeys, 5 => Key(pattern), 6 => ResetChannels, 7 => Channel(pattern),
    8 => Databases(numbers), 9 => Command(rule));

/// A new user is disabled and may do nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoredUser {
    pub(crate) name: Bytes,
    /// The index of the entry that created it, which tells it from an earlier user with its name.
    pub(crate) created: u64,
    pub(crate) is_enabled: bool,
    pub(crate) accepts_any_password: bool,
    pub(crate) hashes: Vec<Bytes>,
    pub(crate) keys: Vec<Bytes>,
    pub(crate) channels: Vec<Bytes>,
    /// An empty list allows all.
    pub(crate) databases: Vec<DbIndex>,
    /// See [`StoredUser::commands_by_level`].
    pub(crate) commands: Vec<Bytes>,
}

struct_field!(StoredUser: name, created, is_enabled, accepts_any_password, hashes, keys, channels, databases, commands);

/// The users by name.
#[derive(Clone, Debug, Default)]
pub(crate) struct StoredUsers {
    by_name: BTreeMap<Bytes, Arc<Row>>,
    bytes: usize,
    sum: u64,
}

/// The strings of `user` are slices of `encoded`, so they keep no log entry or snapshot chunk alive.
#[derive(Debug)]
struct Row {
    user: Arc<StoredUser>,
    encoded: Bytes,
}

impl StoredUser {
    pub(crate) fn new(level: FeatureLevel) -> StoredUser {
        StoredUser {
            commands: Vec::from_iter((level >= FeatureLevel::V9).then(|| LEVEL_9_MARK.into())),
            ..StoredUser::default()
        }
    }

    /// The command rules from below level 9, unless the user was created or reset since, and those that follow them.
    pub(crate) fn commands_by_level(&self) -> (Option<&[Bytes]>, &[Bytes]) {
        let mut parts = self.commands.splitn(2, |rule| rule == LEVEL_9_MARK);
        match (parts.next().unwrap_or_default(), parts.next()) {
            ([], Some(new)) => (None, new),
            (old, new) => (Some(old), new.unwrap_or_default()),
        }
    }

    pub(crate) fn apply(&mut self, rule: &UserRule, level: FeatureLevel) -> Result<(), &'static str> {
        match rule {
            UserRule::Enabled(is_enabled) => self.is_enabled = *is_enabled,
            UserRule::ResetPasswords(accepts_any) => {
                self.hashes.clear();
                self.accepts_any_password = *accepts_any;
            }
            UserRule::AddPassword(hash) => {
                self.accepts_any_password = false;
                if !self.hashes.contains(hash) {
                    self.hashes.push(hash.clone());
                }
            }
            UserRule::RemovePassword(hash) if !self.hashes.contains(hash) => {
                return Err("the password to remove does not exist");
            }
            UserRule::RemovePassword(hash) => self.hashes.retain(|own| own != hash),
            UserRule::ResetKeys => self.keys.clear(),
            UserRule::Key(pattern) => add_pattern(&mut self.keys, pattern).ok_or(
                "the user has all keys, so another pattern has no effect: put 'resetkeys' before it",
            )?,
            UserRule::ResetChannels => self.channels.clear(),
            UserRule::Channel(pattern) => add_pattern(&mut self.channels, pattern).ok_or(
                "the user has all channels, so another pattern has no effect: put 'resetchannels' before it",
            )?,
            UserRule::Databases(databases) => self.databases.clone_from(databases),
            UserRule::Command(rule) => self.add_command(rule, level),
        }
        Ok(())
    }

    /// A rule replaces those of its level that it overrides, so that repeating a change does not grow the user.
    fn add_command(&mut self, rule: &Bytes, level: FeatureLevel) {
        let target = rule.get(1..);
        if target == Some(b"@all") {
            self.commands = StoredUser::new(level).commands;
        } else if level >= FeatureLevel::V9 && self.commands.iter().all(|own| own != LEVEL_9_MARK) {
            // An empty list of old rules allows some commands, so it must stay apart from no list.
            if self.commands.is_empty() {
                self.commands.push("-@all".into());
            }
            self.commands.push(LEVEL_9_MARK.into());
        }
        let mark = self.commands.iter().position(|own| own == LEVEL_9_MARK);
        let same_level = mark.map_or(0, |at| at + 1)..;
        (self.commands.extract_if(same_level, |own| own.get(1..) == target)).for_each(drop);
        if rule != "-@all" {
            self.commands.push(rule.clone());
        }
    }

    fn check_bounds(&self, encoded_bytes: usize) -> Result<(), &'static str> {
        if !(1..=NAME_MAX_BYTES).contains(&self.name.len()) {
            Err("a user name must be 1 to 256 bytes long")
        } else if self.hashes.len() > PASSWORDS_MAX {
            Err("a user can have at most 32 passwords")
        } else if self.keys.len()
            + self.channels.len()
            + self.commands.iter().filter(|rule| *rule != LEVEL_9_MARK).count()
            > USER_RULES_MAX
        {
            Err("a user can have at most 2048 patterns and command rules")
        } else if encoded_bytes > USER_MAX_BYTES {
            Err("a user can take at most 64 KiB")
        } else {
            Ok(())
        }
    }
}

/// Returns `None` if the list already matches everything.
fn add_pattern(patterns: &mut Vec<Bytes>, pattern: &Bytes) -> Option<()> {
    if *pattern == ALL {
        patterns.clear();
    } else if patterns.first().is_some_and(|first| *first == ALL) {
        return None;
    }
    if !patterns.contains(pattern) {
        patterns.push(pattern.clone());
    }
    Some(())
}

fn weight(encoded: &[u8]) -> u64 {
    hash_words([u64::from_le_bytes(*b"acl user"), xxh3_64(encoded)])
}

impl StoredUsers {
    pub(in crate::kv) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<&Arc<StoredUser>> {
        self.by_name.get(name).map(|row| &row.user)
    }

    /// In order of name.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<StoredUser>> {
        self.by_name.values().map(|row| &row.user)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// The users as a snapshot holds them.
    pub(in crate::kv) fn encoded(&self) -> impl Iterator<Item = &[u8]> {
        self.by_name.values().map(|row| &*row.encoded)
    }

    /// The contribution to the state hash, which is 0 without users.
    pub(in crate::kv) fn sum(&self) -> u64 {
        self.sum
    }

    pub(in crate::kv) fn recompute_sum(&self) -> u64 {
        self.encoded().map(weight).fold(0, u64::wrapping_add)
    }

    fn remove(&mut self, name: &[u8]) {
        if let Some(row) = self.by_name.remove(name) {
            self.bytes -= row.encoded.len();
            self.sum = self.sum.wrapping_sub(weight(&row.encoded));
        }
    }
}

impl Store {
    /// A change replaces the table if any other reference to it exists, so a holder can compare pointers.
    pub(crate) fn users(&self) -> &Arc<StoredUsers> {
        &self.users
    }

    /// Creates the user if necessary, and applies all rules or none.
    pub(in crate::kv) fn set_user(&mut self, name: &Bytes, rules: &[UserRule]) -> Result<(), &'static str> {
        let new = || StoredUser {
            name: name.clone(),
            created: self.applied,
            ..StoredUser::new(self.level())
        };
        let mut user = self.users.get(name).map_or_else(new, |own| (**own).clone());
        rules.iter().try_for_each(|rule| user.apply(rule, self.level()))?;
        let mut encoded = Vec::new();
        user.encode(&mut encoded);
        self.put_user(&encoded)
    }

    /// Adds or replaces a user, given its encoding.
    pub(in crate::kv) fn put_user(&mut self, encoded: &[u8]) -> Result<(), &'static str> {
        let encoded = Bytes::copy_from_slice(encoded);
        let mut reader = Reader::new(encoded.clone());
        let user = StoredUser::decode(&mut reader).and_then(|user| reader.end().map(|()| user));
        let user = user.map_err(|_| "invalid user")?;
        user.check_bounds(encoded.len())?;
        let old_bytes = self.users.by_name.get(&user.name).map(|row| row.encoded.len());
        if old_bytes.is_none() && self.users.by_name.len() >= USERS_MAX {
            return Err("a cluster can have at most 10000 users");
        }
        if self.users.bytes - old_bytes.unwrap_or(0) + encoded.len() > USERS_MAX_BYTES {
            return Err("all users together can take at most 8 MiB");
        }
        let users = Arc::make_mut(&mut self.users);
        users.remove(&user.name);
        users.bytes += encoded.len();
        users.sum = users.sum.wrapping_add(weight(&encoded));
        let (name, user) = (user.name.clone(), Arc::new(user));
        users.by_name.insert(name, Arc::new(Row { user, encoded }));
        Ok(())
    }

    /// Returns whether the user existed.
    pub(in crate::kv) fn delete_user(&mut self, name: &[u8]) -> bool {
        let exists = self.users.get(name).is_some();
        if exists {
            Arc::make_mut(&mut self.users).remove(name);
        }
        exists
    }
}
