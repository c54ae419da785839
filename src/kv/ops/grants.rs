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
    /// The names of the allowed commands, separated by spaces. If only some subcommands are allowed, it has those
    /// instead, as in `XGROUP|CREATE`. A leader of release 0.1.2 then denies the whole command.
    commands: Bytes,
    patterns: Vec<Bytes>,
    /// The patterns that allow only reads or only writes. They contain no spaces.
    partial_patterns: Vec<(KeyAccess, Bytes)>,
    /// The compiled `patterns` and `partial_patterns`.
    keys: Vec<Pattern>,
    channel_patterns: Vec<Bytes>,
    /// The compiled `channel_patterns`.
    channels: Vec<Pattern>,
    /// `None` allows all.
    databases: Option<BTreeSet<DbIndex>>,
}

/// What a key pattern allows, or what a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyAccess(u8);

impl KeyAccess {
    pub(crate) const NONE: KeyAccess = KeyAccess(0b00);
    pub(crate) const READ: KeyAccess = KeyAccess(0b01);
    pub(crate) const WRITE: KeyAccess = KeyAccess(0b10);
    pub(crate) const BOTH: KeyAccess = KeyAccess(0b11);

    /// What precedes a pattern in an ACL rule.
    pub(crate) fn prefix(self) -> &'static str {
        match self {
            KeyAccess::READ => "%R~",
            KeyAccess::WRITE => "%W~",
            _ => "~",
        }
    }

    fn includes(self, needed: KeyAccess) -> bool {
        self.0 & needed.0 == needed.0
    }
}

#[derive(Debug)]
struct Pattern {
    glob: Glob,
    access: KeyAccess,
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
            partial_patterns: Vec::new(),
            keys,
            channels: channel_patterns
                .iter()
                .map(|pattern| Pattern::new(pattern))
                .collect(),
            channel_patterns,
            databases,
        }
    }

    pub(crate) fn with_partial_keys(mut self, patterns: Vec<(KeyAccess, Bytes)>) -> Grants {
        self.keys.extend(patterns.iter().map(|(access, pattern)| Pattern {
            access: *access,
            ..Pattern::new(pattern)
        }));
        self.partial_patterns = patterns;
        self
    }

    pub(in crate::kv) fn has_partial_keys(&self) -> bool {
        !self.partial_patterns.is_empty()
    }

    pub(crate) fn user(&self) -> &User {
        &self.user
    }

    /// The names of the allowed commands.
    pub(in crate::kv) fn commands(&self) -> impl Iterator<Item = &[u8]> {
        self.commands.split(|byte| *byte == b' ')
    }

    /// `name` is in upper case. `first` is the argument after it, which may be a subcommand.
    pub(crate) fn check_command(&self, name: &str, first: Option<&[u8]>) -> Result<(), Error> {
        if self.commands().any(|allowed| allowed == name.as_bytes()) {
            return Ok(());
        }
        let subcommands = || {
            self.commands()
                .filter_map(|allowed| allowed.strip_prefix(name.as_bytes())?.strip_prefix(b"|"))
        };
        let name = match first.filter(|_| subcommands().next().is_some()) {
            Some(sub) if subcommands().any(|allowed| allowed.eq_ignore_ascii_case(sub)) => return Ok(()),
            Some(sub) => format!("{name}|{}", escape::excerpt(sub, 32)),
            None => name.into(),
        };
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

    /// As in Redis, one pattern must allow all that a request does with a key.
    fn keys_with(&self, access: KeyAccess) -> impl Iterator<Item = &Pattern> {
        self.keys
            .iter()
            .filter(move |pattern| pattern.access.includes(access))
    }

    pub(crate) fn check_key(&self, key: &[u8], access: KeyAccess) -> Result<(), Error> {
        if self.keys_with(access).any(|pattern| pattern.glob.matches(key)) {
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

    pub(crate) fn check_prefix(&self, prefix: &[u8], access: KeyAccess) -> Result<(), Error> {
        self.check_range(prefix, prefix_end(prefix).as_deref(), access)
    }

    /// From ≤ key < to; `None` is the end of the keys.
    pub(crate) fn check_range(&self, from: &[u8], to: Option<&[u8]>, access: KeyAccess) -> Result<(), Error> {
        if self.keys_with(access).any(|pattern| pattern.covers(from, to)) {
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
            access: KeyAccess::BOTH,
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
            && self.partial_patterns == other.partial_patterns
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

/// Removes the partial key patterns that precede the encoded names, each in the form of an ACL rule and a space.
fn take_partial_patterns(names: &mut Bytes) -> Vec<(KeyAccess, Bytes)> {
    let mut patterns = Vec::new();
    while let Some(access) = [KeyAccess::READ, KeyAccess::WRITE]
        .into_iter()
        .find(|access| names.starts_with(access.prefix().as_bytes()))
        && let Some(end) = names.iter().position(|byte| *byte == b' ')
    {
        patterns.push((access, names.split_to(end + 1).slice(access.prefix().len()..end)));
    }
    patterns
}

impl Field for Arc<Grants> {
    fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.user.name().unwrap_or_default().as_bytes());
        let mut names = Vec::new();
        for (access, pattern) in &self.partial_patterns {
            names.extend([access.prefix().as_bytes(), pattern, b" "].concat());
        }
        names.extend_from_slice(&self.commands);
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
        let mut names = reader.bytes()?;
        let partial_patterns = take_partial_patterns(&mut names);
        let (commands, databases) =
            split_databases(&names).ok_or_else(|| reader.malformed("invalid databases"))?;
        let commands = names.slice_ref(commands);
        let grants = Grants::new(name, commands, reader.field()?, reader.field()?, databases);
        Ok(Arc::new(grants.with_partial_keys(partial_patterns)))
    }

    fn size_hint(&self) -> usize {
        let partial = self.partial_patterns.iter();
        let partial: usize = partial
            .map(|(access, pattern)| access.prefix().len() + pattern.len() + 1)
            .sum();
        partial + self.commands.size_hint() + self.patterns.size_hint() + self.channel_patterns.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_databases_and_partial_patterns_survive_the_encoding() {
        for databases in [None, Some([0, 12].map(|n| DbIndex::new(n).unwrap()).into())] {
            let grants = Grants::new("app", "GET SET".into(), vec!["*".into()], vec![], databases);
            let partial = vec![(KeyAccess::READ, "@1".into()), (KeyAccess::WRITE, "".into())];
            let grants = Arc::new(grants.with_partial_keys(partial));
            let mut out = Vec::new();
            grants.encode(&mut out);
            assert_eq!(Reader::new(out.into()).field(), Ok(grants));
        }
        for invalid in ["GET @", "GET @01", "GET @2 @1", "GET @1 SET", "GET @99999"] {
            assert_eq!(split_databases(invalid.as_bytes()), None, "{invalid}");
        }
    }
}
