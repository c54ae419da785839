//! The commands, keys and channels that a user may access.
//!
//! Users are configured per node, so a script carries its caller's grants to the leader.

use std::sync::Arc;

use bytes::Bytes;

use crate::base::escape;
use crate::base::glob::Glob;
use crate::kv::codec::Field;
use crate::kv::codec::fields::{Reader, put_bytes};
use crate::kv::{Error, Malformed, User, prefix_end};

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
    ) -> Grants {
        let keys: Vec<Pattern> = patterns.iter().map(|pattern| Pattern::new(pattern)).collect();
        let user = User::new(name, keys.iter().any(|pattern| pattern.covers(b"", None)));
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
            && self.channel_patterns == other.channel_patterns
    }
}

impl Eq for Grants {}

impl Field for Arc<Grants> {
    fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.user.name().unwrap_or_default().as_bytes());
        self.commands.encode(out);
        self.patterns.encode(out);
        self.channel_patterns.encode(out);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let name = reader.bytes()?;
        let name =
            std::str::from_utf8(&name).map_err(|_| reader.malformed("a user name that is not UTF-8"))?;
        Ok(Arc::new(Grants::new(
            name,
            reader.field()?,
            reader.field()?,
            reader.field()?,
        )))
    }

    fn size_hint(&self) -> usize {
        self.commands.size_hint() + self.patterns.size_hint() + self.channel_patterns.size_hint()
    }
}
