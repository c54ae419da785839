//! Translates `ACL SETUSER` and `ACL DELUSER` into writes. Passwords are hashed here, so they never leave this node.

use bytes::Bytes;

use super::auth::Users;
use super::key_patterns;
use super::password::{PasswordHash, sha256_hex};
use super::rule::Rule;
use crate::base::escape::excerpt;
use crate::client::commands::administration::UserChange;
use crate::client::commands::err;
use crate::client::commands::login::DEFAULT_USER;
use crate::kv::{
    DbIndex, DeleteUsers, Error, FeatureLevel, KeyAccess, Mutation, SetUser, StoredUser, UserRule,
};

const EMPTY_CATEGORIES: &str = "array bloom cms cuckoo json search tdigest timeseries topk";

impl Users {
    /// Validates a change, and returns its write.
    pub(crate) fn write_for(&self, change: &UserChange) -> Result<Mutation, Error> {
        match change {
            UserChange::Set(name, arguments) => {
                check_name(name)?;
                self.check_not_configured(name)?;
                let mut rules = Vec::new();
                for (at, argument) in arguments.iter().enumerate() {
                    let text = argument.as_bytes();
                    rules.extend(parse_rule(text).map_err(|problem| invalid_rule(at, text, problem))?);
                }
                if name == DEFAULT_USER && rules.contains(&UserRule::ResetPasswords(true)) {
                    return Err(err(
                        "the 'default' user cannot have 'nopass'; nothing was done: only a node without users in \
                         its configuration serves clients that have not logged in",
                    ));
                }
                let name = Bytes::copy_from_slice(name);
                Ok(SetUser { name, rules }.into())
            }
            UserChange::Delete(names) => {
                // A stored user that the configuration hides can be deleted.
                let mut unknown = names.iter().filter(|name| self.stored(name).is_none());
                unknown.try_for_each(|name| self.check_not_configured(name))?;
                Ok(DeleteUsers { names: names.clone() }.into())
            }
        }
    }

    fn check_not_configured(&self, name: &[u8]) -> Result<(), Error> {
        match (self.is_configured(name), self.are_configured()) {
            (false, _) => Ok(()),
            (true, true) => Err(err(format!(
                "the user '{}' is defined in the configuration; nothing was done: change it there and reload",
                excerpt(name, 128)
            ))),
            (true, false) => Err(err(
                "the 'default' user cannot be changed, and still has full access without a password; nothing was \
                 done: set auth.password_file on every node and reload",
            )),
        }
    }
}

/// Builds a user from the rules in a file of Redis. An error gives a rule's position, because it may be a password.
pub(crate) fn declare_user(
    name: &str,
    rules: &[Bytes],
    has_all_channels: bool,
) -> Result<StoredUser, String> {
    check_name(name.as_bytes()).map_err(|error| error.text.to_string())?;
    let channels = Vec::from_iter(has_all_channels.then(|| Bytes::from("*")));
    let mut user = StoredUser {
        name: name.to_owned().into(),
        channels: channels.clone(),
        ..StoredUser::new(FeatureLevel::LATEST)
    };
    for (text, number) in rules.iter().zip(1..) {
        let parsed = match text.to_ascii_lowercase().as_slice() {
            // These categories of Redis 8 have no commands here.
            [b'+' | b'-', b'@', name @ ..]
                if EMPTY_CATEGORIES.split(' ').any(|own| own.as_bytes() == name) =>
            {
                Ok(Vec::new())
            }
            _ => parse_rule(text),
        };
        let applied = parsed.and_then(|parsed| {
            parsed
                .iter()
                .try_for_each(|rule| user.apply(rule, FeatureLevel::LATEST))
        });
        applied.map_err(|why| format!("rule {number}: {why}"))?;
        if text.eq_ignore_ascii_case(b"reset") {
            user.channels.clone_from(&channels);
        }
    }
    Ok(user)
}

/// The error does not repeat the name, which may be a misplaced password.
fn check_name(name: &[u8]) -> Result<(), Error> {
    match as_word(name) {
        Some(name) if !name.is_empty() && !name.starts_with(['>', '<', '#', '!']) => Ok(()),
        _ => Err(err(
            "a user name must be UTF-8 without spaces or control characters, and cannot start with >, <, # or !",
        )),
    }
}

/// The text, if it can be one field of a line of `ACL LIST` or `CLIENT LIST`.
fn as_word(bytes: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(bytes).ok()?;
    (!text.contains(|letter: char| letter.is_whitespace() || letter.is_control())).then_some(text)
}

/// Repeats the rule only if it cannot be meant as a password.
fn invalid_rule(at: usize, text: &[u8], problem: &str) -> Error {
    let rule = match text.first() {
        Some(b'+' | b'-' | b'~' | b'&' | b'%') if as_word(text).is_some() && !text.contains(&b'>') => {
            format!("'{}'", excerpt(text, 128))
        }
        _ => format!("number {}", at + 1),
    };
    err(format!("Error in ACL SETUSER modifier {rule}: {problem}"))
}

fn parse_rule(text: &[u8]) -> Result<Vec<UserRule>, &'static str> {
    let rule = match text {
        [b'>'] => return Err("the password is empty"),
        [b'>', password @ ..] => UserRule::AddPassword(sha256_hex(password).into()),
        [b'<', password @ ..] => UserRule::RemovePassword(sha256_hex(password).into()),
        [b'#', hash @ ..] => UserRule::AddPassword(parse_hash(hash)?),
        [b'!', hash @ ..] => UserRule::RemovePassword(parse_hash(hash)?),
        [b'~', pattern @ ..] => UserRule::Key(parse_pattern(pattern)?),
        [b'&', pattern @ ..] => UserRule::Channel(parse_pattern(pattern)?),
        [b'%', rest @ ..] => parse_key(rest)?,
        [b'+' | b'-', ..] => parse_command(text)?,
        [b'(', ..] => return Err("selectors are not supported: create another user"),
        _ => return parse_keyword(&text.to_ascii_lowercase()),
    };
    Ok(vec![rule])
}

fn parse_keyword(keyword: &[u8]) -> Result<Vec<UserRule>, &'static str> {
    let rule = match keyword {
        b"on" => UserRule::Enabled(true),
        b"off" => UserRule::Enabled(false),
        b"nopass" => UserRule::ResetPasswords(true),
        b"resetpass" => UserRule::ResetPasswords(false),
        b"allkeys" => UserRule::Key("*".into()),
        b"resetkeys" => UserRule::ResetKeys,
        b"allchannels" => UserRule::Channel("*".into()),
        b"resetchannels" => UserRule::ResetChannels,
        b"allcommands" => UserRule::Command("+@all".into()),
        b"nocommands" => UserRule::Command("-@all".into()),
        b"alldbs" => UserRule::Databases(Vec::new()),
        b"resetdbs" => return Err("a user needs at least one database: use 'db=' or 'alldbs'"),
        [b'd', b'b', b'=', numbers @ ..] => {
            UserRule::Databases(parse_databases(numbers).ok_or("expected database numbers, as in 'db=0,3'")?)
        }
        b"reset" => {
            return Ok(vec![
                UserRule::Enabled(false),
                UserRule::ResetPasswords(false),
                UserRule::ResetKeys,
                UserRule::ResetChannels,
                UserRule::Databases(Vec::new()),
                UserRule::Command("-@all".into()),
            ]);
        }
        // No user has selectors, and every payload is validated.
        b"" | b"clearselectors" | b"sanitize-payload" | b"skip-sanitize-payload" => return Ok(Vec::new()),
        _ => return Err("Syntax error"),
    };
    Ok(vec![rule])
}

fn parse_command(text: &[u8]) -> Result<UserRule, &'static str> {
    match std::str::from_utf8(text).ok().and_then(Rule::parse) {
        Some(rule) => Ok(UserRule::Command(rule.to_string().into())),
        None if text.to_ascii_lowercase().starts_with(b"+select|") => {
            Err("use 'db=' to allow only some databases")
        }
        None => Err("Unknown command or category name in ACL"),
    }
}

/// Parses what follows `%`.
fn parse_key(text: &[u8]) -> Result<UserRule, &'static str> {
    let mut parts = text.splitn(2, |byte| *byte == b'~');
    let letters = parts.next().unwrap_or_default().to_ascii_uppercase();
    let (access, pattern) = match (letters.as_slice(), parts.next()) {
        (b"R", Some(pattern)) => (KeyAccess::READ, pattern),
        (b"W", Some(pattern)) => (KeyAccess::WRITE, pattern),
        (b"RW" | b"WR", Some(pattern)) => (KeyAccess::BOTH, pattern),
        _ => return Err("Syntax error: expected %R~, %W~ or %RW~ and a pattern"),
    };
    Ok(UserRule::Key(key_patterns::encode(
        access,
        &parse_pattern(pattern)?,
    )))
}

fn parse_pattern(pattern: &[u8]) -> Result<Bytes, &'static str> {
    as_word(pattern).ok_or("Syntax error: a pattern must be UTF-8 without spaces or control characters")?;
    Ok(Bytes::copy_from_slice(pattern))
}

fn parse_databases(numbers: &[u8]) -> Option<Vec<DbIndex>> {
    let numbers = std::str::from_utf8(numbers).ok()?.split(',');
    let parse = |number: &str| DbIndex::new(number.parse::<u16>().ok()?);
    let mut databases: Vec<DbIndex> = numbers.map(parse).collect::<Option<_>>()?;
    databases.sort_unstable();
    databases.dedup();
    Some(databases)
}

/// Hashes are compared as text, so SHA-256 must be in lower case, as in Redis.
fn parse_hash(hash: &[u8]) -> Result<Bytes, &'static str> {
    let is_canonical = hash.starts_with(b"$") || !hash.iter().any(u8::is_ascii_uppercase);
    match std::str::from_utf8(hash).ok().and_then(PasswordHash::parse) {
        Some(_) if is_canonical => Ok(Bytes::copy_from_slice(hash)),
        _ => Err("a hash must be 64 lowercase hexadecimal digits, or come from raftline hash-password"),
    }
}
