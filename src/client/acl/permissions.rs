//! What a user may do: which commands, and on which keys.
//!
//! Whether a command is allowed is a question to its row in the table, for the flags there. Which keys a request
//! reaches is read from the [`Action`] that was made of its words, so that no way of writing it gets around the check.
//! What does not name its keys (a range, a feed, all of them) is refused unless one pattern of the user covers all that
//! it could reach. Who may use a lease or a session depends on the replicated state, so the store checks that.

use std::fmt;

use crate::base::escape;
use crate::base::glob::Glob;
use crate::kv::{self, Command, Error, Mutation, Query, Read, prefix_end};

use super::auth::User;
use crate::client::commands::administration::Administration;
use crate::client::commands::{self, Action, Flag, Place, Repeat, Row, TransactionAction};
use crate::client::protocol::words::Words;

/// `+read`, `-flushall`: whether these commands are allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rule {
    allows: bool,
    of: Of,
}

/// Which commands a rule concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Of {
    All,
    Flagged(Flag),
    One(Place),
}

/// The categories of rules.
const CATEGORIES: [(&str, Of); 5] = [
    ("all", Of::All),
    ("read", Of::Flagged(Flag::Read)),
    ("write", Of::Flagged(Flag::Write)),
    ("admin", Of::Flagged(Flag::Admin)),
    ("connection", Of::Flagged(Flag::Connection)),
];

/// What one user may do, ready to be asked.
#[derive(Debug)]
pub(crate) struct Permissions {
    user: kv::User,
    /// Whether it may use a command, by the places of the rows.
    commands: Vec<bool>,
    /// Whether the category `admin` is allowed as a whole.
    is_admin: bool,
    keys: Vec<Pattern>,
}

#[derive(Debug)]
struct Pattern {
    glob: Glob,
    /// `app/` of the pattern `app/*`, which takes every key that begins so; `None` of patterns that take only some.
    covers: Option<Vec<u8>>,
}

impl Rule {
    /// `+` or `-`, and a category or the name of a command, in any case. `None` also where it would take away what is
    /// everybody's.
    pub fn parse(text: &str) -> Option<Rule> {
        let (allows, name) = match text.split_at_checked(1)? {
            ("+", name) => (true, name),
            ("-", name) => (false, name),
            _ => return None,
        };
        let category = CATEGORIES
            .iter()
            .find(|(category, _)| name.eq_ignore_ascii_case(category));
        let of = match category {
            Some((_, of)) => *of,
            None => Of::One(commands::place(name.as_bytes())?),
        };
        let rule = Rule { allows, of };
        let has_effect = commands::sorted()
            .iter()
            .any(|row| rule.concerns(row) && !is_everybodys(row));
        (allows || has_effect).then_some(rule)
    }

    fn concerns(&self, row: &Row) -> bool {
        match self.of {
            Of::All => true,
            Of::Flagged(flag) => row.flags.contains(&flag),
            Of::One(place) => commands::at(place).is_some_and(|one| {
                // Rules written before DELPREFIX existed must not gain a way to delete.
                let implies =
                    !self.allows && row.name == "DELPREFIX" && ["DEL", "FLUSHALL"].contains(&one.name);
                one.name == row.name || implies
            }),
        }
    }
}

/// As Redis writes rules.
impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.allows { "+" } else { "-" })?;
        if let Of::One(place) = self.of {
            let name = commands::at(place).map_or("", |row| row.name);
            return f.write_str(&name.to_ascii_lowercase());
        }
        let category = CATEGORIES.iter().find(|(_, of)| *of == self.of);
        write!(f, "@{}", category.map_or("", |(name, _)| name))
    }
}

/// Whether whoever has logged in may use it: it neither reads nor writes keys, and is not for operators. ONCE and SEQ
/// are so far as good as the command in them, which is looked at instead.
fn is_everybodys(row: &Row) -> bool {
    let is_ruled = |flag: &Flag| matches!(flag, Flag::Read | Flag::Write | Flag::Admin);
    !row.flags.iter().any(is_ruled) || ["ONCE", "SEQ"].contains(&row.name)
}

impl Permissions {
    /// As the configuration says.
    pub(crate) fn new(user: &User) -> Permissions {
        let is_allowed = |concerns: &dyn Fn(&Rule) -> bool| {
            let last = user.commands.iter().rev().find(|rule| concerns(rule));
            last.is_some_and(|rule| rule.allows)
        };
        let may_use = |row: &&Row| is_everybodys(row) || is_allowed(&|rule| rule.concerns(row));
        let keys: Vec<Pattern> = user.keys.iter().map(|key| Pattern::new(key.as_bytes())).collect();
        let has_all_keys = keys.iter().any(|pattern| pattern.covers(b"", None));
        Permissions {
            user: kv::User::new(&user.name, has_all_keys),
            commands: commands::sorted().iter().map(may_use).collect(),
            is_admin: is_allowed(&|rule| matches!(rule.of, Of::All | Of::Flagged(Flag::Admin))),
            keys,
        }
    }

    /// The user as the store knows it.
    pub(crate) fn user(&self) -> &kv::User {
        &self.user
    }

    /// Whether the user may do what was made of these words, which begin with the command at `place`.
    ///
    /// # Errors
    /// NOPERM: it names the user, and the command or the key.
    pub(crate) fn check(&self, place: Option<Place>, words: &Words, action: &Action) -> Result<(), Error> {
        let place = match action {
            Action::Repeatable(Repeat::Once(_), _) => words.get(2).and_then(commands::place),
            Action::Repeatable(Repeat::Seq { .. }, _) => words.get(3).and_then(commands::place),
            _ => place,
        };
        let row = place.and_then(commands::at);
        let may_use = place.and_then(|place| self.commands.get(place.index()).copied()) == Some(true);
        // CLIENT and ACL are everybody's, but for what they tell of others and do to them.
        let is_for_admins = matches!(action, Action::Administer(_)) && row.is_some_and(is_everybodys);
        if may_use && (self.is_admin || !is_for_admins) {
            return self.check_keys(action);
        }
        let name = row.map_or("", |row| row.name);
        let under = words.get(1).filter(|_| is_for_admins);
        let under = under.map_or(String::new(), |under| format!("|{}", escape::excerpt(under, 32)));
        let command = format!("{name}{under}").to_ascii_lowercase();
        Err(self.user.denied(&format!("run the '{command}' command")))
    }

    fn check_keys(&self, action: &Action) -> Result<(), Error> {
        match action {
            Action::Write(mutation) => self.check_mutation(mutation),
            Action::Repeatable(_, mutation) => self.check_mutation(mutation),
            Action::Read(Read::Base(Query::Size)) | Action::RandomKey | Action::Backup => {
                self.check_range(b"", None)
            }
            Action::Read(read) => read.keys().try_for_each(|key| self.check_key(key)),
            Action::OfValue(query, ..) => query.keys().try_for_each(|key| self.check_key(key)),
            Action::Walk(walk) => self.check_range(&walk.scan.from, walk.scan.to.as_deref()),
            Action::Scan(step) => {
                let pattern = step.pattern.as_deref().unwrap_or_default();
                self.check_prefix(&Glob::new(pattern).prefix())
            }
            Action::Feed { prefix, .. } => self.check_prefix(prefix),
            Action::Transaction(TransactionAction::Watch(keys)) => {
                keys.iter().try_for_each(|key| self.check_key(key))
            }
            // It shows the words of others.
            Action::Administer(Administration::SlowlogGet(_)) => self.check_range(b"", None),
            // What EXEC does was looked at when it was queued.
            Action::Transaction(_)
            | Action::Unfeed
            | Action::Operate(_)
            | Action::Page(_)
            | Action::Administer(_)
            | Action::Answer(_)
            | Action::Connection(_) => Ok(()),
        }
    }

    fn check_mutation(&self, mutation: &Mutation) -> Result<(), Error> {
        match mutation {
            Mutation::Base(Command::FlushAll) => self.check_range(b"", None),
            Mutation::Base(command) => command.keys().try_for_each(|key| self.check_key(key)),
            Mutation::DeletePrefix(delete) => self.check_prefix(&delete.prefix),
            // Each step was checked when it was queued.
            Mutation::Transaction { .. } => Ok(()),
        }
    }

    fn check_key(&self, key: &[u8]) -> Result<(), Error> {
        if self.keys.iter().any(|pattern| pattern.glob.matches(key)) {
            return Ok(());
        }
        Err(self
            .user
            .denied(&format!("access the key '{}'", escape::excerpt(key, 128))))
    }

    fn check_prefix(&self, prefix: &[u8]) -> Result<(), Error> {
        self.check_range(prefix, prefix_end(prefix).as_deref())
    }

    /// From ≤ key < to; `None` is the end of the keys.
    fn check_range(&self, from: &[u8], to: Option<&[u8]>) -> Result<(), Error> {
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
        // What follows the prefix takes nothing, and takes any one byte: so it is a star alone.
        let is_star = glob.matches(&prefix) && glob.matches(&[&prefix[..], b"\0"].concat());
        Pattern {
            covers: is_star.then_some(prefix),
            glob,
        }
    }

    /// Whether it takes every key of the range.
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

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::client::commands::login::PasswordHash;

    fn permissions(commands: &[&str], keys: &[&str]) -> Permissions {
        Permissions::new(&User {
            name: "app".into(),
            password: PasswordHash::of(b"secret"),
            keys: keys.iter().map(ToString::to_string).collect(),
            commands: commands.iter().map(|rule| Rule::parse(rule).unwrap()).collect(),
        })
    }

    /// What is said against a request, empty if nothing is.
    fn check(permissions: &Permissions, line: &str) -> String {
        let words: Words = line
            .split(' ')
            .map(|word| Bytes::copy_from_slice(word.as_bytes()))
            .collect();
        let action = commands::parse(&words).unwrap();
        let checked = permissions.check(commands::place_of(&words), &words, &action);
        checked.map_or_else(|error| error.to_string(), |()| String::new())
    }

    #[test]
    fn the_last_rule_that_concerns_a_command_counts() {
        for (rules, allowed, refused) in [
            (
                &[][..],
                &["PING", "MULTI", "EXEC", "INFO", "ACL WHOAMI", "CLIENT ID"][..],
                &["GET k", "SET k v"][..],
            ),
            (
                &["+read"],
                &["GET k", "SCAN 0", "FEED"],
                &["SET k v", "ONCE t SET k v", "CONFIG GET x", "RAFT STATUS"],
            ),
            (
                &["+write"],
                &["SET k v", "ONCE t SET k v", "SEQ 1 1 INCR k", "ONCE t EXEC"],
                &["GET k", "WATCH k"],
            ),
            (
                &["+write", "-flushall"],
                &["FLUSHDB"],
                &["FLUSHALL", "ONCE t FLUSHALL"],
            ),
            (&["-flushall", "+write"], &["FLUSHALL"], &[]),
            (&["+write", "-del"], &["SET k v"], &["DELPREFIX k"]),
            (&["+write", "-flushall"], &["DEL k"], &["DELPREFIX k"]),
            (&["-flushall", "+delprefix"], &["DELPREFIX k"], &[]),
            (&["+GET"], &["GET k"], &["MGET k"]),
            (
                &["+all", "-write"],
                &["GET k", "RAFT STATUS", "CLIENT LIST"],
                &["SET k v"],
            ),
            (&["+all", "-all"], &["PING", "QUIT"], &["GET k"]),
            (
                &["+admin"],
                &["CONFIG GET x", "ACL LIST", "CLIENT KILL a:1", "RAFT REMOVE 2"],
                &["GET k"],
            ),
            (
                &["+connection", "+config"],
                &["CONFIG GET x"],
                &["ACL USERS", "CLIENT LIST", "SAVE"],
            ),
        ] {
            let permissions = permissions(rules, &["*"]);
            for line in allowed {
                assert_eq!(check(&permissions, line), "", "{rules:?}: {line}");
            }
            for line in refused {
                let said = check(&permissions, line);
                assert!(
                    said.starts_with("NOPERM User app has no permissions to run the '"),
                    "{rules:?}: {line}"
                );
            }
        }
        let none = permissions(&[], &[]);
        let said = "NOPERM User app has no permissions to run the 'incr' command";
        assert_eq!(check(&none, "ONCE t INCR k"), said);
        assert!(check(&none, "CLIENT LIST").ends_with("run the 'client|list' command"));
    }

    #[test]
    fn every_key_must_match_a_pattern_and_every_range_lie_within_one() {
        let app = permissions(&["+all"], &["app/*", "lock", "user:*:name"]);
        for line in [
            "GET app/",
            "SET lock 1",
            "MSET app/a 1 lock 2 user:7:name 3",
            "RENAME app/a app/b",
            "OBJECT ENCODING lock",
            "WATCH lock app/a",
            "PREFIX app/",
            "PREFIX app/x LIMIT 1",
            "RANGE app/a app/b",
            "RANGE app/ app0",
            "KEYS app/*x",
            "SCAN 0 MATCH app/[ab]",
            "FEED PREFIX app/ FROM 1",
            "LEASE KEEPALIVE 5",
            "LEASE REVOKE 5",
            "DELPREFIX app/",
            "ONCE t DELPREFIX app/x",
            "RAFT STATUS",
        ] {
            assert_eq!(check(&app, line), "", "{line}");
        }
        for line in [
            "GET app",
            "SET locks 1",
            "MSET app/a 1 other 2",
            "RENAME app/a b",
            "MEMORY USAGE x",
            "WATCH x",
        ] {
            assert!(check(&app, line).contains(" to access the key '"), "{line}");
        }
        for line in [
            "PREFIX app",
            "PREFIX user:1:name",
            "RANGE app/ app0a",
            "RANGE app app/b",
            "KEYS *",
            "KEYS lock",
            "SCAN 0",
            "SCAN 0 MATCH *app/",
            "FEED",
            "FEED PREFIX lock",
            "RANDOMKEY",
            "DBSIZE",
            "FLUSHALL",
            "ONCE t FLUSHDB",
            "DELPREFIX app",
            "DELPREFIX lock",
            "SEQ 1 1 DELPREFIX user: LIMIT 1",
            "SLOWLOG GET",
        ] {
            assert!(
                check(&app, line).contains(" to access all the keys that this could reach"),
                "{line}"
            );
            assert_eq!(check(&permissions(&["+all"], &["*"]), line), "", "{line}");
            assert_ne!(check(&permissions(&["+all"], &[]), line), "", "{line}");
        }
    }

    /// Of whatever command the table will have.
    #[test]
    fn no_command_gets_at_a_key_without_a_pattern() {
        let nothing = permissions(&["+all"], &[]);
        let with_keys = commands::rows().filter(|row| row.keys.step > 0);
        for row in with_keys {
            let operands = (1..row.arity.unsigned_abs().max(2)).map(|n| format!(" {n}"));
            let line = row.name.to_owned() + &operands.collect::<String>();
            assert!(check(&nothing, &line).contains("access the key '1'"), "{line}");
        }
    }

    #[test]
    fn rules_are_words_that_mean_something() {
        for (text, shown) in [
            ("+read", "+@read"),
            ("-ALL", "-@all"),
            ("+Get", "+get"),
            ("+ping", "+ping"),
            ("-flushall", "-flushall"),
        ] {
            assert_eq!(Rule::parse(text).unwrap().to_string(), shown);
        }
        for text in [
            "",
            "+",
            "read",
            "+reads",
            "+@read",
            "é",
            "-ping",
            "-connection",
            "-quit",
            "-once",
        ] {
            assert_eq!(Rule::parse(text), None, "{text}");
        }
    }
}
