//! The commands, databases, keys and channels that a user may access.
//!
//! Users are configured per node, so a script carries its caller's grants to the leader.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::reserved::notification_database;
use crate::base::escape;
use crate::base::glob::Glob;
use crate::kv::codec::Field;
use crate::kv::codec::fields::{Reader, put_bytes};
use crate::kv::{DbIndex, Error, Malformed, Scope, User, prefix_end};

#[derive(Debug)]
pub(crate) struct Grants {
    user: User,
    /// The names of the allowed commands, separated by spaces.
    commands: Bytes,
    patterns: Vec<Bytes>,
    /// The compiled `patterns`.
    keys: Vec<Pattern>,
    channel_patterns: Vec<Bytes>,
    /// The compiled `channel_patterns`.
    channels: Vec<Pattern>,
    /// `None` allows all.
    databases: Option<BTreeSet<DbIndex>>,
}

#[derive(Debug)]
struct Pattern {
    glob: Glob,
    /// The prefix, if the pattern matches every key with it: `app/` for `app/*`.
    covers: Option<Vec<u8>>,
}

impl Grants {
    pub(crate) fn new(
        name: &str,
        commands: Bytes,
        patterns: Vec<Bytes>,
        channel_patterns: Vec<Bytes>,
        databases: Option<BTreeSet<DbIndex>>,
    ) -> Grants {
        let keys: Vec<Pattern> = patterns.iter().map(|pattern| Pattern::new(pattern)).collect();
        let user = User::new(
            name,
            databases.is_none() && keys.iter().any(|pattern| pattern.covers(b"", None)),
        );
        Grants {
            user,
            commands,
            patterns,
            keys,
            channels: channel_patterns
                .iter()
                .map(|pattern| Pattern::new(pattern))
                .collect(),
            channel_patterns,
            databases,
        }
    }

    pub(crate) fn user(&self) -> &User {
        &self.user
    }

    /// The names of the allowed commands.
    pub(in crate::kv) fn commands(&self) -> impl Iterator<Item = &[u8]> {
        self.commands.split(|byte| *byte == b' ')
    }

    /// `name` is in upper case.
    pub(crate) fn check_command(&self, name: &str) -> Result<(), Error> {
        if self.commands().any(|allowed| allowed == name.as_bytes()) {
            return Ok(());
        }
        Err(self
            .user
            .denied(&format!("run the '{}' command", name.to_ascii_lowercase())))
    }

    /// The allowed databases, if they are not all.
    pub(crate) fn databases(&self) -> Option<&BTreeSet<DbIndex>> {
        self.databases.as_ref()
    }

    pub(crate) fn check_database(&self, db: DbIndex) -> Result<(), Error> {
        if self
            .databases
            .as_ref()
            .is_none_or(|allowed| allowed.contains(&db))
        {
            return Ok(());
        }
        Err(self.user.denied(&format!("access database {db}")))
    }

    /// Checks the database in which an operation runs. [`Grants::check_scope`] checks the rest.
    pub(crate) fn check_scope_in(&self, db: DbIndex, scope: Scope<'_>) -> Result<(), Error> {
        if scope.uses_database() {
            self.check_database(db)
        } else {
            Ok(())
        }
    }

    /// Whether the user may access the database that a channel of keyspace notifications names.
    pub(crate) fn covers_notifications_on(&self, channel: &[u8]) -> bool {
        self.databases.is_none()
            || notification_database(channel).is_some_and(|db| self.check_database(db).is_ok())
    }

    pub(crate) fn check_key(&self, key: &[u8]) -> Result<(), Error> {
        if self.keys.iter().any(|pattern| pattern.glob.matches(key)) {
            return Ok(());
        }
        Err(self
            .user
            .denied(&format!("access the key '{}'", escape::excerpt(key, 128))))
    }

    pub(crate) fn check_channel(&self, channel: &[u8]) -> Result<(), Error> {
        let is_granted = self.channels.iter().any(|pattern| pattern.glob.matches(channel));
        is_granted
            .then_some(())
            .ok_or_else(|| self.denied_channel(channel))
    }

    /// Allows a granted pattern, and one that narrows a granted `prefix*`.
    pub(crate) fn check_channel_pattern(&self, pattern: &[u8]) -> Result<(), Error> {
        let mut prefixes = self
            .channels
            .iter()
            .filter_map(|granted| granted.covers.as_deref());
        let is_granted = prefixes.any(|prefix| pattern.starts_with(prefix))
            || self.channel_patterns.iter().any(|granted| granted == pattern);
        is_granted
            .then_some(())
            .ok_or_else(|| self.denied_channel(pattern))
    }

    fn denied_channel(&self, name: &[u8]) -> Error {
        self.user
            .denied(&format!("access the channel '{}'", escape::excerpt(name, 128)))
    }

    pub(crate) fn check_prefix(&self, prefix: &[u8]) -> Result<(), Error> {
        self.check_range(prefix, prefix_end(prefix).as_deref())
    }

    /// From ≤ key < to; `None` is the end of the keys.
    pub(crate) fn check_range(&self, from: &[u8], to: Option<&[u8]>) -> Result<(), Error> {
        if self.keys.iter().any(|pattern| pattern.covers(from, to)) {
            return Ok(());
        }
        Err(self.user.denied_range())
    }
}

impl Pattern {
    fn new(pattern: &[u8]) -> Pattern {
        let glob = Glob::new(pattern);
        let prefix = glob.prefix();
        // The rest of the pattern matches both the empty string and a single byte, so it is a lone star.
        let is_star = glob.matches(&prefix) && glob.matches(&[&prefix[..], b"\0"].concat());
        Pattern {
            covers: is_star.then_some(prefix),
            glob,
        }
    }

    /// Whether it matches every key of the range.
    fn covers(&self, from: &[u8], to: Option<&[u8]>) -> bool {
        let Some(prefix) = self.covers.as_deref() else {
            return false;
        };
        let ends_within = match (to, prefix_end(prefix)) {
            (_, None) => true,
            (None, Some(_)) => false,
            (Some(to), Some(end)) => *to <= *end,
        };
        from >= prefix && ends_within
    }
}

impl PartialEq for Grants {
    fn eq(&self, other: &Grants) -> bool {
        self.user == other.user
            && self.commands == other.commands
            && self.patterns == other.patterns
            && self.databases == other.databases
            && self.channel_patterns == other.channel_patterns
    }
}

impl Eq for Grants {}

/// Precedes each allowed database in the encoding. They follow the names of the commands, where a leader of a lower
/// feature level takes them for commands that do not exist.
const DATABASE_MARK: &str = " @";

/// Splits the encoded names into the commands and the databases. Returns `None` unless they are canonical.
fn split_databases(names: &[u8]) -> Option<(&[u8], Option<BTreeSet<DbIndex>>)> {
    let mut marks = names.windows(DATABASE_MARK.len());
    let Some(at) = marks.position(|mark| mark == DATABASE_MARK.as_bytes()) else {
        return Some((names, None));
    };
    let (commands, numbers) = names.split_at(at);
    let mut databases = BTreeSet::new();
    for text in std::str::from_utf8(numbers).ok()?.split(DATABASE_MARK).skip(1) {
        let db = DbIndex::new(text.parse::<u16>().ok()?)?;
        if db.to_string() != text || databases.last() >= Some(&db) {
            return None;
        }
        databases.insert(db);
    }
    Some((commands, Some(databases)))
}

impl Field for Arc<Grants> {
    fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.user.name().unwrap_or_default().as_bytes());
        let mut names = self.commands.to_vec();
        for db in self.databases.iter().flatten() {
            names.extend(format!("{DATABASE_MARK}{db}").bytes());
        }
        put_bytes(out, &names);
        self.patterns.encode(out);
        self.channel_patterns.encode(out);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let name = reader.bytes()?;
        let name =
            std::str::from_utf8(&name).map_err(|_| reader.malformed("a user name that is not UTF-8"))?;
        let names = reader.bytes()?;
        let (commands, databases) =
            split_databases(&names).ok_or_else(|| reader.malformed("invalid databases"))?;
        Ok(Arc::new(Grants::new(
            name,
            names.slice_ref(commands),
            reader.field()?,
            reader.field()?,
            databases,
        )))
    }

    fn size_hint(&self) -> usize {
        self.commands.size_hint() + self.patterns.size_hint() + self.channel_patterns.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_databases_survive_the_encoding() {
        for databases in [None, Some([0, 12].map(|n| DbIndex::new(n).unwrap()).into())] {
            let grants = Arc::new(Grants::new(
                "app",
                "GET SET".into(),
                vec!["*".into()],
                vec![],
                databases,
            ));
            let mut out = Vec::new();
            grants.encode(&mut out);
            assert_eq!(Reader::new(out.into()).field(), Ok(grants));
        }
        for invalid in ["GET @", "GET @01", "GET @2 @1", "GET @1 SET", "GET @99999"] {
            assert_eq!(split_databases(invalid.as_bytes()), None, "{invalid}");
        }
    }
}
