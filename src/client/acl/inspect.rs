//! The replies of `ACL LIST`, `USERS`, `GETUSER` and `DRYRUN`.

use bytes::Bytes;

use super::auth::{Account, Users};
use super::key_patterns;
use super::migration::Migration;
use super::rule::Rule;
use crate::base::escape::excerpt;
use crate::client::commands::administration::UserQuery;
use crate::client::commands::login::DEFAULT_USER;
use crate::client::commands::{self, err};
use crate::client::protocol::reply::{map, strings, value};
use crate::kv::{Argv, DbIndex, Error, Reply, StoredUser};

/// A user, with each group of rules in the syntax of `ACL SETUSER`.
#[derive(Debug)]
pub(super) struct Description {
    name: String,
    flags: Vec<&'static str>,
    /// Empty for a user from the configuration.
    hashes: Vec<Bytes>,
    keys: String,
    channels: String,
    databases: String,
    commands: String,
}

fn prefixed<T: AsRef<[u8]>>(prefix: &str, items: &[T]) -> Vec<String> {
    let show = |item: &T| format!("{prefix}{}", String::from_utf8_lossy(item.as_ref()));
    items.iter().map(show).collect()
}

fn databases<'a>(databases: impl Iterator<Item = &'a DbIndex>) -> String {
    match databases.map(DbIndex::to_string).collect::<Vec<_>>().join(",") {
        numbers if numbers.is_empty() => numbers,
        numbers => format!("db={numbers}"),
    }
}

impl Description {
    /// The user of a node that has none in its configuration.
    fn open() -> Description {
        Description {
            name: DEFAULT_USER.into(),
            flags: vec!["on", "nopass"],
            hashes: Vec::new(),
            keys: "~*".into(),
            channels: "&*".into(),
            databases: String::new(),
            commands: "+@all".into(),
        }
    }

    /// `channels` are those to show.
    fn configured(account: &Account, channels: &[String]) -> Description {
        if let Some(user) = &account.declared {
            return Description {
                hashes: Vec::new(),
                ..Description::stored(user, &mut Migration::default())
            };
        }
        let rights = &account.rights;
        let commands: String = rights.commands.iter().map(|rule| format!(" {rule}")).collect();
        Description {
            name: account.name.clone(),
            flags: vec!["on"],
            hashes: Vec::new(),
            keys: prefixed("~", &rights.keys).join(" "),
            channels: prefixed("&", channels).join(" "),
            databases: databases(rights.databases.iter().flatten()),
            commands: format!("-@all{commands}"),
        }
    }

    fn stored(user: &StoredUser, migration: &mut Migration) -> Description {
        let mut flags = vec![if user.is_enabled { "on" } else { "off" }];
        flags.extend(user.accepts_any_password.then_some("nopass"));
        let mut commands = Vec::from_iter(migration.rules_of(user).iter().map(Rule::to_string));
        if commands.first().is_none_or(|first| !first.ends_with("@all")) {
            commands.insert(0, "-@all".into());
        }
        Description {
            name: String::from_utf8_lossy(&user.name).into_owned(),
            flags,
            hashes: user.hashes.clone(),
            keys: Vec::from_iter(user.keys.iter().map(key_patterns::show)).join(" "),
            channels: prefixed("&", &user.channels).join(" "),
            databases: databases(user.databases.iter()),
            commands: commands.join(" "),
        }
    }

    /// In Redis's format, but without hashes: `ACL LIST` needs fewer rights than changing a user.
    fn line(&self) -> String {
        let flags = self.flags.join(" ");
        let parts = [
            &self.name,
            &flags,
            &self.keys,
            &self.channels,
            &self.databases,
            &self.commands,
        ];
        let parts: Vec<&str> = parts
            .into_iter()
            .map(String::as_str)
            .filter(|part| !part.is_empty())
            .collect();
        format!("user {}", parts.join(" "))
    }

    fn fields(self) -> Reply {
        let hashes = self.hashes.into_iter().map(Reply::Value).collect();
        let databases = (!self.databases.is_empty()).then(|| ("databases", value(self.databases)));
        let fields = [
            ("flags", Reply::set(self.flags.into_iter().map(value))),
            ("passwords", Reply::List(hashes)),
            ("commands", value(self.commands)),
            ("keys", value(self.keys)),
            ("channels", value(self.channels)),
            ("selectors", Reply::List(Vec::new())),
        ];
        map(fields.into_iter().chain(databases))
    }
}

fn configured_line(account: Option<&Account>) -> String {
    let describe = |account: &Account| {
        let channels = account.rights.channels.as_deref().unwrap_or_default();
        Description::configured(account, channels)
    };
    account.map_or_else(Description::open, describe).line()
}

impl Users {
    pub(crate) fn inspect(&self, query: &UserQuery) -> Result<Reply, Error> {
        Ok(match query {
            UserQuery::List => strings(self.lines()),
            UserQuery::Names => strings(self.names()),
            UserQuery::Get(name) => self.describe(name).map_or(Reply::Nil, Description::fields),
            UserQuery::DryRun(name, argv) => self.dry_run(name, argv)?,
        })
    }

    pub(crate) fn may_read_history(&self, name: &str) -> bool {
        let argv = ["RAFT", "BACKUP", "READ", "file", "0", "0"].map(bytes::Bytes::from);
        matches!(
            self.dry_run(name.as_bytes(), &argv.into_iter().collect()),
            Ok(Reply::Ok)
        )
    }

    fn names(&self) -> Vec<String> {
        self.list(
            |account| account.map_or(DEFAULT_USER, |account| &account.name).to_owned(),
            |user| String::from_utf8_lossy(&user.name).into_owned(),
        )
    }

    fn lines(&self) -> Vec<String> {
        let mut migration = Migration::default();
        self.list(configured_line, |user| {
            Description::stored(user, &mut migration).line()
        })
    }

    /// `ACL LIST` without the stored users.
    pub(crate) fn list_configured(&self) -> Reply {
        let lines: Vec<String> = match self.all().0 {
            None => vec![configured_line(None)],
            Some(accounts) => accounts
                .iter()
                .map(|account| configured_line(Some(&**account)))
                .collect(),
        };
        strings(lines)
    }

    /// The users of the configuration, followed by the stored ones that they do not hide. `None` is the user of a node
    /// that has none in its configuration.
    fn list(
        &self,
        show_configured: impl Fn(Option<&Account>) -> String,
        mut show_stored: impl FnMut(&StoredUser) -> String,
    ) -> Vec<String> {
        let (configured, stored) = self.all();
        let mut all = match configured {
            None => vec![show_configured(None)],
            Some(accounts) => {
                Vec::from_iter(accounts.iter().map(|account| show_configured(Some(&**account))))
            }
        };
        let visible = stored.iter().filter(|user| !self.is_configured(&user.name));
        all.extend(visible.map(|user| show_stored(user)));
        all
    }

    fn describe(&self, name: &[u8]) -> Option<Description> {
        if !self.is_configured(name) {
            return self
                .stored(name)
                .map(|user| Description::stored(&user, &mut Migration::default()));
        }
        Some(self.account(name).map_or_else(Description::open, |account| {
            Description::configured(&account, account.rights.channel_patterns())
        }))
    }

    /// Checks a request as for a new connection of this user.
    fn dry_run(&self, name: &[u8], argv: &Argv) -> Result<Reply, Error> {
        let account = self.account(name);
        if account.is_none() && !self.is_configured(name) {
            return Err(err(format!("User '{}' not found", excerpt(name, 128))));
        }
        let Some(id) = commands::lookup_request(argv) else {
            let command = excerpt(argv.get(0).unwrap_or_default(), 128);
            return Err(err(format!("Command '{command}' not found")));
        };
        let action = commands::parse_at(Some(id), argv)?;
        let checked = account.map_or(Ok(()), |account| {
            account.permissions.check(Some(id), argv, &action)?;
            account.permissions.check_in(DbIndex::ZERO, &action)
        });
        Ok(checked.map_or_else(|denied| value(denied.text), |()| Reply::Ok))
    }
}
