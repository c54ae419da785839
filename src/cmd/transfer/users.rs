//! Translates the users of Redis into `ACL SETUSER` commands that grant no more than Redis did.
//!
//! A user's rules are evaluated against the source's own command table. A command that the source lacks is denied,
//! whether it is raftline's own, newer than the source, or disabled with `rename-command`.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use anyhow::{Context, Result, bail, ensure};

use super::import::Routes;
use crate::client::exact_rules;
use crate::cmd::remote::Reply;
use crate::cmd::shell::shell_word;

/// The categories of each `command` and `command|subcommand` of a server, with their `@`.
pub(super) struct Commands(HashMap<String, Vec<String>>);

impl Commands {
    /// Parses the reply to `COMMAND`.
    pub(super) fn parse(reply: Reply) -> Result<Commands> {
        let text =
            |reply: Reply| -> Result<String> { Ok(str::from_utf8(&reply.into_bytes()?)?.to_lowercase()) };
        let (mut pending, mut commands) = (reply.into_list()?, HashMap::new());
        while let Some(command) = pending.pop() {
            let mut fields = command.into_list()?.into_iter();
            let (name, categories) = fields.next().zip(fields.nth(5)).context("it has no categories")?;
            let categories = categories.into_list()?.into_iter().map(text);
            commands.insert(text(name)?, categories.collect::<Result<_>>()?);
            // Redis 6 has no subcommands.
            pending.extend(
                fields
                    .nth(2)
                    .map(Reply::into_list)
                    .transpose()?
                    .unwrap_or_default(),
            );
        }
        Ok(Commands(commands))
    }

    /// Whether Redis lets a user with these command rules run a `command` or `command|subcommand`.
    fn allows(&self, rules: &[&str], name: &str) -> bool {
        let command = name.split('|').next().unwrap_or(name);
        let Some(inherited) = self.0.get(command) else {
            return false;
        };
        let own = self.0.get(name);
        // Every command with subcommands has this one. Any other command is allowed with all its arguments.
        if own.is_none() && self.0.contains_key(&format!("{command}|help")) {
            return false;
        }
        let applies = |target: &str| {
            let mut categories = inherited.iter().chain(own.into_iter().flatten());
            ["@all", command, name].contains(&target) || categories.any(|category| category == target)
        };
        let last = rules.iter().rfind(|rule| rule.get(1..).is_some_and(applies));
        last.is_some_and(|rule| rule.starts_with('+'))
    }
}

/// The users of all masters.
#[derive(Default)]
pub(super) struct Users {
    /// The rules of each name. There are several versions if the masters differ.
    pub rules: BTreeMap<String, BTreeSet<String>>,
    /// `None` if the source rejects `COMMAND`.
    pub commands: Option<Commands>,
}

impl Users {
    /// Adds a line of `ACL LIST`, unless it is that of a user `default` who may do everything without a password.
    pub(super) fn add(&mut self, line: &str) {
        let mut words = line.split(' ').skip(1);
        let name = words.next().unwrap_or_default();
        let is_relevant =
            |rule: &&str| !matches!(*rule, "sanitize-payload" | "skip-sanitize-payload" | "alldbs");
        let rules = Vec::from_iter(words.filter(is_relevant));
        let is_open =
            ["on", "nopass", "~*"].iter().all(|rule| rules.contains(rule)) && rules.last() == Some(&"+@all");
        if name != "default" || !is_open {
            self.rules.entry(name.into()).or_default().insert(rules.join(" "));
        }
    }

    /// Describes a user that the cluster lacks, with the command that creates it or the reason why there is none.
    pub(super) fn describe(&self, name: &str, routes: &Routes, cli: &str) -> String {
        let word = shell_word(name);
        match self.translate(name, routes) {
            Ok((notes, rules)) => {
                format!("the user {word}. {notes}To create it, run: {cli} ACL SETUSER {word} {rules}")
            }
            Err(reason) => {
                format!("the user {word}, which you must write for ACL SETUSER yourself: {reason}")
            }
        }
    }

    /// Returns the sentences on what differs from Redis, and the arguments of `ACL SETUSER` for a shell. Omits the
    /// unsalted password hashes, because the output often ends up in logs.
    fn translate(&self, name: &str, routes: &Routes) -> Result<(String, String)> {
        let versions = Vec::from_iter(self.rules.get(name).into_iter().flatten());
        let [line] = versions.as_slice() else {
            bail!("its rules differ between the masters")
        };
        let is_text = |text: &str| !text.contains(|letter: char| letter.is_control() || letter == '\u{fffd}');
        ensure!(
            is_text(name) && is_text(line),
            "its name or a pattern is not printable UTF-8"
        );
        let table = self
            .commands
            .as_ref()
            .context("Redis rejects COMMAND, which shows what its rules allow")?;
        let user = User::parse(line)?;
        let databases = user.databases(table, routes)?;
        let has_channels = user.others.iter().any(|rule| rule.starts_with('&'));
        let wanted = |command: &str| match command {
            "select"
                if databases
                    .as_ref()
                    .is_some_and(|all| all.iter().any(|number| *number != 0)) =>
            {
                true
            }
            // Notifications need no channel here.
            "subscribe" | "psubscribe" | "ssubscribe" if !has_channels => false,
            // Redis's users do not apply to its Sentinels, whose part the nodes play.
            _ => command.starts_with("sentinel") || table.allows(&user.commands, command),
        };
        let commands =
            exact_rules(&user.commands, wanted).context("no rules were found that allow the same")?;
        let mut notes = String::from("It gets only the commands that it has in Redis. ");
        if user.others.contains(&"nopass") {
            notes += "It needs no password. ";
        }
        if !user.others.contains(&"&*") && ["subscribe", "psubscribe"].into_iter().any(wanted) {
            notes += "Unlike in Redis, it can subscribe to notifications about the keys that it may read. ";
        }
        let mut words = Vec::from_iter(user.others.iter().map(shell_word));
        words.extend(commands.iter().map(shell_word));
        words.extend(
            databases.map(|all| format!("db={}", Vec::from_iter(all.iter().map(u32::to_string)).join(","))),
        );
        words.extend(user.has_password.then(|| r#"">${PASSWORD:?}""#.into()));
        Ok((notes, words.join(" ")))
    }
}

/// The rules of a user in Redis.
#[derive(Default)]
struct User<'a> {
    commands: Vec<&'a str>,
    /// Flags and patterns, which have the same meaning here.
    others: Vec<&'a str>,
    /// Valkey's limit on databases.
    databases: Option<BTreeSet<u32>>,
    has_password: bool,
}

impl User<'_> {
    fn parse(line: &str) -> Result<User<'_>> {
        let mut user = User::default();
        for rule in line.split(' ') {
            match rule.as_bytes() {
                [b'+' | b'-', ..] => user.commands.push(rule),
                [b'~' | b'%' | b'&', ..] | b"on" | b"off" | b"nopass" | b"resetchannels" => {
                    user.others.push(rule)
                }
                [b'#', ..] => user.has_password = true,
                [b'(', ..] => bail!("raftline lacks selectors"),
                b"resetdbs" => user.databases = Some(BTreeSet::new()),
                _ => {
                    let numbers = rule
                        .strip_prefix("db=")
                        .with_context(|| format!("raftline lacks {rule}"))?;
                    user.databases = Some(numbers.split(',').filter_map(|text| text.parse().ok()).collect());
                }
            }
        }
        Ok(user)
    }

    /// The databases of the cluster that it may use; `None` for all.
    fn databases(&self, table: &Commands, routes: &Routes) -> Result<Option<BTreeSet<u32>>> {
        let mut allowed = self.databases.clone();
        if !table.allows(&self.commands, "select") {
            let may_select = |number: &u32| table.allows(&self.commands, &format!("select|{number}"));
            let named = self
                .commands
                .iter()
                .filter_map(|rule| rule.strip_prefix("+select|")?.parse().ok());
            let is_allowed = |number: &u32| self.databases.as_ref().is_none_or(|all| all.contains(number));
            allowed = Some(named.filter(may_select).chain([0]).filter(is_allowed).collect());
        }
        // The same number would name another application's database.
        if routes.iter().any(|(from, to)| from != to) {
            let is_allowed = |from: &u32| allowed.as_ref().is_none_or(|all| all.contains(from));
            allowed = Some(
                routes
                    .iter()
                    .filter(|(from, _)| is_allowed(from))
                    .map(|(_, to)| *to)
                    .collect(),
            );
        }
        ensure!(
            allowed.as_ref().is_none_or(|all| !all.is_empty()),
            "it may use no imported database"
        );
        Ok(allowed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(lines: &[&str], route: (u32, u32)) -> String {
        let table = [
            ("get", "@read"),
            ("select", "@connection"),
            ("subscribe", "@pubsub"),
        ];
        let mut users = Users {
            commands: Some(Commands(
                table
                    .map(|(name, category)| (name.into(), vec![category.into()]))
                    .into(),
            )),
            ..Users::default()
        };
        for line in lines {
            users.add(&format!("user a {line}"));
        }
        users.describe("a", &Routes::from([route]), "cli")
    }

    #[test]
    #[ignore = "slow"]
    fn a_user_gains_no_database_and_shows_no_hash() {
        for (line, route, part) in [
            (
                "on sanitize-payload #12 ~* -@all +get",
                (0, 0),
                r#" db=0 ">${PASSWORD:?}""#,
            ),
            ("on ~it's +@all", (0, 0), r"SETUSER a on '~it'\''s' +@all "),
            ("on alldbs +@all -@connection", (0, 0), " db=0"),
            ("on -@all +select|3", (0, 0), " db=0,3"),
            ("on db=1,2 +@all", (0, 0), " db=1,2"),
            ("on +@all", (2, 5), " db=5"),
            ("on -@all +get", (2, 5), "it may use no imported database"),
            ("on resetdbs +@all", (0, 0), "it may use no imported database"),
            (
                "on nopass &a +@all",
                (0, 0),
                "no password. Unlike in Redis, it can subscribe",
            ),
            ("on -@all (~b +get)", (0, 0), "lacks selectors"),
            ("on ~\u{fffd} +@all", (0, 0), "not printable"),
        ] {
            let text = describe(&[line], route);
            assert!(text.contains(part) && !text.contains("#12"), "{text}");
        }
        assert!(describe(&["on ~a +@all", "on ~b -@all"], (0, 0)).ends_with("differ between the masters"));
    }
}
