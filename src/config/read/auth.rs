//! The `[auth]` section, and the files that it names.
//!
//! An error never shows the path of a file that cannot be read, because it may be a password set by mistake.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};

use super::{DAY, MIB, each, elements, flag, span, string_if};
use crate::base::text::to_utf8;
use crate::client::{DEFAULT_USER, PasswordHash, Rule, User, changed_rights};
use crate::config::secret::{read_file, read_passwords};
use crate::config::source::{Item, Source, Table};
use crate::config::{Auth, LOGIN_TIMEOUT};
use crate::kv::{DATABASES_MAX, DbIndex, StoredUser};

const KEYS: [&str; 5] = [
    "users",
    "users_file",
    "password_file",
    "login_timeout",
    "rules_reviewed",
];
const USERS: &str = "a list of { name, password_hash, keys, commands }";

/// Enough for over 10,000 users.
const USERS_FILE_MAX_BYTES: u64 = 4 * MIB;
/// A wrong password is tried against each hash of its user.
const HASHES_MAX: usize = 8;

/// Starts each warning about a user.
const WARNING: &str = "auth: ";

/// Where the users come from, so that their files can be read again without the configuration.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct UserSources {
    /// `auth.users`.
    listed: Vec<User>,
    password_file: Option<PathBuf>,
    users_file: Option<PathBuf>,
    /// `auth.rules_reviewed`.
    are_rules_reviewed: bool,
}

impl Auth {
    /// Replaces the rights and passwords of a user in `auth.users` with those from a file of Redis.
    pub(crate) fn declare(&mut self, name: &str, declared: &Arc<StoredUser>) {
        let users = self.users.iter_mut().flatten().chain(&mut self.sources.listed);
        for user in users.filter(|user| user.name == name) {
            user.declared = Some(Arc::clone(declared));
        }
    }

    /// The users from files of Redis, by name.
    pub(crate) fn declared(&self) -> BTreeMap<&str, &StoredUser> {
        let users = self.users.iter().flatten();
        users
            .filter_map(|user| Some((user.name.as_str(), user.declared.as_deref()?)))
            .collect()
    }
}

impl UserSources {
    pub(crate) fn files(&self) -> Vec<PathBuf> {
        self.password_file
            .iter()
            .chain(&self.users_file)
            .cloned()
            .collect()
    }

    /// Returns the listed users and those that the files hold now, and updates the warnings about them.
    pub(in crate::config) fn read(&self, warnings: &mut Vec<String>) -> anyhow::Result<Vec<User>> {
        let mut found = Found::default();
        for (user, number) in self.listed.iter().zip(1..) {
            found
                .keys
                .insert(user.name.clone(), format!("auth.users[{number}]"));
        }
        if let Some(path) = &self.password_file {
            found.add_default(path).context("auth.password_file")?;
        }
        found.users.extend_from_slice(&self.listed);
        if let Some(path) = &self.users_file {
            found.add_file(path).context("auth.users_file")?;
        }
        self.warn(&found.users, warnings);
        Ok(found.users)
    }

    /// Replaces the warnings about users whose rules had another meaning in earlier releases.
    fn warn(&self, users: &[User], warnings: &mut Vec<String>) {
        warnings.retain(|text| !text.starts_with(WARNING));
        if !self.are_rules_reviewed {
            warnings.extend(
                changed_rights(users)
                    .iter()
                    .map(|text| format!("{WARNING}{text}")),
            );
        }
    }
}

/// The users that have been read so far.
#[derive(Default)]
struct Found {
    users: Vec<User>,
    /// The key that defines each name.
    keys: BTreeMap<String, String>,
}

/// Reads the users of all three keys that define some.
pub(in crate::config) fn auth(source: &mut Source, warnings: &mut Vec<String>) -> Auth {
    if !KEYS.iter().any(|key| source.has_section("auth", key)) {
        return Auth {
            users: None,
            sources: UserSources::default(),
            login_timeout: LOGIN_TIMEOUT,
        };
    }
    let mut table = source.section("auth", &KEYS);
    let table = &mut table;
    let login_timeout = span(
        source,
        table,
        "login_timeout",
        Duration::ZERO..=DAY,
        LOGIN_TIMEOUT,
    );
    let [list, users_file, password_file] =
        ["users", "users_file", "password_file"].map(|key| source.take(table, key));
    let has_file = users_file.is_some() || password_file.is_some();
    let mut found = Found::default();
    let password_file =
        password_file.and_then(|item| with_file(source, &item, |path| found.add_default(path)));
    let unlisted = found.users.len();
    match &list {
        Some(item) => {
            if found.add_list(source, item) == Some(0) && !has_file {
                let expected = "at least one user; omit [auth] to disable authentication";
                source.reject_key("auth.users", "an empty list", expected);
            }
        }
        None if has_file => {}
        None => {
            let expected = format!("{USERS}, or auth.users_file or auth.password_file");
            source.report_missing(table, "users", &expected);
        }
    }
    let listed = found.users.iter().skip(unlisted).cloned().collect();
    let users_file = users_file.and_then(|item| with_file(source, &item, |path| found.add_file(path)));
    let sources = UserSources {
        listed,
        password_file,
        users_file,
        are_rules_reviewed: flag(source, table, "rules_reviewed", false),
    };
    sources.warn(&found.users, warnings);
    Auth {
        users: Some(found.users),
        sources,
        login_timeout,
    }
}

/// Calls `read` with the file that an item names, reports each line of its error, and returns the path.
fn with_file(
    source: &mut Source,
    item: &Item,
    read: impl FnOnce(&Path) -> anyhow::Result<()>,
) -> Option<PathBuf> {
    let Some(path) = item.string().filter(|path| !path.is_empty()) else {
        source.reject(item, "the path of a file");
        return None;
    };
    let path = source.locate(PathBuf::from(path));
    if let Err(error) = read(&path) {
        for line in format!("{error:#}").lines() {
            source.report(item, line);
        }
    }
    Some(path)
}

/// Rejects anything but a regular file, because a pipe would block a reload.
fn reject_special(path: &Path) -> anyhow::Result<()> {
    let is_special = path.metadata().is_ok_and(|metadata| !metadata.is_file());
    ensure!(!is_special, "{} is not a regular file", path.display());
    Ok(())
}

impl Found {
    /// Adds the user `default`, with all rights and the passwords in a file.
    fn add_default(&mut self, path: &Path) -> anyhow::Result<()> {
        reject_special(path)?;
        let (first, second) = read_passwords(path)?;
        let commands = Rule::parse("+all").into_iter().collect();
        self.users.push(User {
            more_passwords: second.iter().map(|second| PasswordHash::of(second)).collect(),
            ..User::new(DEFAULT_USER, PasswordHash::of(&first), vec!["*".into()], commands)
        });
        self.keys.insert(DEFAULT_USER.into(), "auth.password_file".into());
        Ok(())
    }

    /// Adds the `auth.users` of another TOML file, which may have no other key.
    fn add_file(&mut self, path: &Path) -> anyhow::Result<()> {
        reject_special(path)?;
        let file = path.display().to_string();
        let text =
            to_utf8(read_file(path, USERS_FILE_MAX_BYTES)?).map_err(|error| anyhow!("{file}:{error}"))?;
        let no_users = format!(
            "{file} has no users; expected [[auth.users]] tables with a name and a password_hash, or \
             `auth.users = []` if the configuration defines other users"
        );
        // The parser's errors name keys, which in a file of another kind could be passwords.
        ensure!(text.contains("auth") && text.contains("users"), no_users);
        for key in self.keys.values_mut() {
            *key += " of the configuration";
        }
        let mut source = Source::new(&file, &text, [])?;
        let mut table = source.section("auth", &["users"]);
        let list = source.take(&mut table, "users");
        let count = list.and_then(|item| self.add_list(&mut source, &item));
        source.reject_unknown(&["auth"]);
        let mut problems = source.into_problems();
        if count.is_none_or(|count| count == 0 && self.users.is_empty()) {
            problems.push(no_users);
        }
        ensure!(problems.is_empty(), problems.join("\n"));
        Ok(())
    }

    /// Adds the valid users of a list, and returns its length.
    fn add_list(&mut self, source: &mut Source, list: &Item) -> Option<usize> {
        let items = source.list(list, USERS)?;
        for item in &items {
            let Some(user) = user(source, item) else {
                continue;
            };
            if let Some(other) = self.keys.insert(user.name.clone(), item.key.clone()) {
                let expected = format!("a unique name: {other} already uses it");
                source.reject_key(
                    &format!("{}.name", item.key),
                    &format!("\"{}\"", user.name),
                    &expected,
                );
            }
            self.users.push(user);
        }
        Some(items.len())
    }
}

fn user(source: &mut Source, item: &Item) -> Option<User> {
    const NAME: &str = "a name of 1 to 64 printable ASCII characters without spaces";
    const KEY: &str = "a key pattern such as \"app/*\"";
    const COMMAND: &str = "+ or - followed by a category such as read, a command, or command|subcommand";
    let mut table = source.table(
        item,
        &[
            "name",
            "password_hash",
            "keys",
            "commands",
            "channels",
            "databases",
        ],
    )?;
    let name = source.require(&mut table, "name", NAME, string_if(is_user_name));
    let hashes = hashes(source, &mut table);
    let keys = each(source, &mut table, "keys", KEY, string_if(|key| !key.is_empty()));
    let commands = each(source, &mut table, "commands", COMMAND, |item| {
        Rule::parse(item.string()?)
    });
    let channels = source.take(&mut table, "channels").map(|item| {
        elements(source, &item, "a channel pattern such as \"news.*\"", |item| {
            item.string().map(String::from)
        })
    });
    let databases = source.take(&mut table, "databases").map(|item| {
        let expected = format!("a database number from 0 to {}", DATABASES_MAX - 1);
        let had_problems = source.has_problems();
        let databases = elements(source, &item, &expected, |item| DbIndex::new(item.integer()?));
        if databases.is_empty() && source.has_problems() == had_problems {
            source.reject(&item, "a list of at least one database number");
        }
        databases.into_iter().collect()
    });
    let (password, more) = hashes.split_first()?;
    Some(User {
        channels,
        databases,
        more_passwords: more.to_vec(),
        ..User::new(&name?, *password, keys, commands)
    })
}

/// The valid hashes in `password_hash`, which is one hash or a list.
fn hashes(source: &mut Source, table: &mut Table) -> Vec<PasswordHash> {
    const EXPECTED: &str = "the SHA-256 of a non-empty password as 64 hex digits, or preferably an Argon2id \
                            hash from `raftline hash-password` (at most m=262144, t=10, p=16)";
    let hash =
        |item: &Item| PasswordHash::parse(item.string()?).filter(|hash| *hash != PasswordHash::of(b""));
    let Some(item) = source.take(table, "password_hash") else {
        source.report_missing(table, "password_hash", EXPECTED);
        return Vec::new();
    };
    match (item.list_len(), hash(&item)) {
        (Some(1..=HASHES_MAX), _) => return elements(source, &item, EXPECTED, hash),
        (Some(count), _) => source.reject_key(
            &item.key,
            &format!("{count} hashes"),
            &format!("1 to {HASHES_MAX}"),
        ),
        (None, Some(only)) => return vec![only],
        (None, None) => source.reject(&item, EXPECTED),
    }
    Vec::new()
}

/// Whether CLIENT LIST can display this user name.
pub(crate) fn is_user_name(text: &str) -> bool {
    (1..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use crate::config::Config;

    use super::*;

    /// The SHA-256 of "secret" and of "root".
    const SECRET: &str = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";
    const ROOT: &str = "4813494d137e1631bba301d5acab6e7bb7aa74ce1185d456565ef51d737677b2";

    /// Parses these lines of `[auth]`, beside a file `f` with this content.
    fn parse(auth: &str, content: impl AsRef<[u8]>) -> Result<Config, String> {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("f"), content).unwrap();
        let prefix = format!("{}/", directory.path().display());
        let text =
            format!("node = {{ id = 1, data_dir = '/nonexistent' }}\ncluster.join = true\n[auth]\n{auth}");
        let parsed = Config::parse(&format!("{prefix}c.toml"), &text, []);
        parsed.map_err(|error| error.to_string().replace(&prefix, ""))
    }

    fn table(name: &str, hash: &str) -> String {
        format!("[[auth.users]]\nname = '{name}'\npassword_hash = {hash}\n")
    }

    #[test]
    fn a_password_file_defines_the_default_user_with_all_rights() {
        let inline = table("default", &format!("'{SECRET}'")) + "keys = ['*']\ncommands = ['+all']";
        for content in ["secret", "secret\n", "\u{feff}secret\r\n"] {
            let from_file = parse("password_file = 'f'", content).unwrap();
            assert_eq!(from_file.auth.users, parse(&inline, "").unwrap().auth.users);
        }
    }

    #[test]
    fn a_second_line_is_a_second_password() {
        let hashes = format!("['{SECRET}', '{ROOT}']");
        let inline = table("default", &hashes) + "keys = ['*']\ncommands = ['+all']";
        let expected = parse(&inline, "").unwrap();
        for content in ["secret\nroot", "\u{feff}secret\r\nroot\r\n\r\n"] {
            let from_file = parse("password_file = 'f'", content).unwrap();
            assert_eq!(from_file.auth.users, expected.auth.users);
        }
    }

    #[test]
    fn a_users_file_adds_to_the_users_of_the_configuration() {
        let own = table("a", &format!("'{ROOT}'"));
        let more = table("b", &format!("'{SECRET}'")) + "databases = [1]\n";
        let expected = parse(&format!("{own}{more}"), "").unwrap();
        for content in [more.clone(), format!("\u{feff}{}", more.replace('\n', "\r\n"))] {
            let from_file = parse(&format!("users_file = 'f'\n{own}"), content).unwrap();
            assert_eq!(from_file.auth.users, expected.auth.users);
        }
        assert_eq!(
            expected.auth.users.unwrap()[1].password,
            PasswordHash::of(b"secret")
        );
    }

    #[test]
    fn reading_the_files_again_gives_the_users_of_a_fresh_start() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name, content: &str| fs::write(directory.path().join(name), content).unwrap();
        let limited = |name| table(name, &format!("'{ROOT}'")) + "databases = [1]\n";
        let text = format!(
            "node.id = 1\nnode.data_dir = '/nonexistent'\ncluster.join = true\n\
             [auth]\npassword_file = 'p'\nusers_file = 'u'\n{}",
            limited("a")
        );
        let start = || Config::parse(directory.path().join("c.toml").to_str().unwrap(), &text, []).unwrap();
        write("p", "old");
        write("u", &(limited("b") + &limited("c")));
        let before = start();
        write("p", "new");
        write("u", &table("b", &format!("'{SECRET}'")));
        assert_ne!(before, start());
        assert_eq!(before.with_current_users().unwrap(), start());
        for name in ["a", "default"] {
            write("u", &limited(name));
            let error = format!("{:#}", before.with_current_users().unwrap_err());
            assert!(error.contains("a unique name"), "{error}");
        }
    }

    #[test]
    fn only_an_explicit_empty_list_removes_the_last_user_of_the_file() {
        let auth = format!("users_file = 'f'\n{}", table("a", &format!("'{ROOT}'")));
        assert_eq!(
            parse(&auth, "auth.users = []").unwrap().auth.users.unwrap().len(),
            1
        );
        for content in ["", "# [[auth.users]]"] {
            assert!(parse(&auth, content).unwrap_err().contains("f has no users"));
        }
    }

    #[test]
    fn a_user_can_have_several_hashes() {
        let parse = |hashes: &str| parse(&table("a", &format!("[{hashes}]")), "");
        let config = parse(&format!("'{SECRET}', '{ROOT}'")).unwrap();
        assert_eq!(
            config.auth.users.as_ref().unwrap()[0].password,
            PasswordHash::of(b"secret")
        );
        assert_eq!(
            config.auth.users.unwrap()[0].more_passwords,
            [PasswordHash::of(b"root")]
        );
        for (hashes, expected) in [
            ("", "found 0 hashes, expected 1 to 8"),
            (&format!("'{ROOT}',").repeat(9), "found 9 hashes"),
            (
                &format!("'{ROOT}', 'hunter2'"),
                "password_hash[2]: found an invalid value (not shown)",
            ),
        ] {
            let error = parse(hashes).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn errors_name_the_cause_and_show_no_secret() {
        let (users, password) = ("users_file = 'f'", "password_file = 'f'");
        let good = table("default", &format!("'{SECRET}'"));
        for (auth, content, expected) in [
            (
                "password_file = 'hunter2'",
                "",
                "c.toml:4: auth.password_file: cannot read the file",
            ),
            ("password_file = '.'", "", "is not a regular file"),
            ("password_file = 7", "", "expected the path of a file"),
            (password, "\n", "f: the password is empty"),
            (password, "hunter2\nhunter2\nhunter2", "more than two lines"),
            (password, "hunter2\n \n", "has only spaces"),
            (password, "\nhunter2", "the password is empty"),
            (password, &"hunter2".repeat(999), "f: it is larger than 4KiB"),
            (
                &format!("{password}\n{good}"),
                "hunter2",
                "auth.password_file already uses it",
            ),
            (
                &format!("{users}\n{good}"),
                &good,
                "f:2: auth.users[1].name: found \"default\"",
            ),
            (users, "", "f has no users"),
            (users, "hunter2==", "f has no users"),
            (users, "auth.users = []", "f has no users"),
            (users, "[\0[\0", "f has no users"),
            (
                users,
                &format!("{good}hunter2"),
                "auth.users_file: f:4: invalid TOML",
            ),
            (users, &format!("{good}[log]"), "f:4: log: unknown section"),
            (
                users,
                &table("a", "'hunter2'"),
                "f:3: auth.users[1].password_hash: found an invalid",
            ),
        ] {
            let error = parse(auth, content).unwrap_err();
            assert!(error.contains(expected), "{expected}: {error}");
            assert!(!error.contains("hunter2") && !error.contains(SECRET), "{error}");
        }
    }

    #[test]
    fn a_misspelled_variable_does_not_leave_the_node_open() {
        let variable = ("RAFTLINE_AUTH_PASSWORD_FILE".into(), "f".into());
        let error = Config::parse(
            "c.toml",
            "node.id = 1\nnode.data_dir = '/nonexistent'\ncluster.join = true",
            [variable],
        )
        .unwrap_err();
        assert!(
            error.to_string().contains("RAFTLINE_AUTH__PASSWORD_FILE"),
            "{error}"
        );
    }
}
