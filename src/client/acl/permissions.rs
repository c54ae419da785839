//! What a user may do: which commands, and on which keys.
//!
//! `rule` decides on commands. Keys are taken from the parsed [`Action`], so no spelling of a
//! request avoids the check. A request that does not name its keys (a range, a feed, all keys) is rejected unless one
//! pattern covers all that it could reach. Who may use a lease or a session depends on the replicated state, so the
//! store checks that.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::channels::check_topic;
use super::rule::{self, Rule};
use crate::base::glob::Glob;
use crate::kv::{
    self, Argv, DbIndex, Error, Grants, KeyAccess, Lease, Mutation, Scope, ScriptAction, key_in_channel,
};
use crate::node::{Delivery, TopicKind, is_announcement};

use crate::client::commands::administration::Administration;
use crate::client::commands::{
    self, Action, CommandId, CommandSpec, ConnectionAction, Entry, HistoryQuery, Local, Selection, ViewRead,
    flag,
};

/// The rules of one user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Rights {
    pub(super) keys: Vec<String>,
    /// The patterns of `%R~` and `%W~`.
    pub(super) partial_keys: Vec<(KeyAccess, String)>,
    /// `None` stands for the key patterns.
    pub(super) channels: Option<Vec<String>>,
    /// `None` allows all.
    pub(super) databases: Option<BTreeSet<DbIndex>>,
    pub(super) commands: Vec<Rule>,
}

impl Rights {
    fn allows(&self, entry: Entry) -> bool {
        rule::allows(&self.commands, entry)
    }

    pub(super) fn channel_patterns(&self) -> &[String] {
        self.channels.as_ref().unwrap_or(&self.keys)
    }
}

/// The compiled rules of one user.
#[derive(Debug)]
pub(crate) struct Permissions {
    grants: Arc<Grants>,
    /// By the command's index in the table.
    commands: Vec<Allowed>,
    /// Whether all commands and subcommands are allowed.
    has_all_commands: bool,
    /// Whether any command that reads keys is allowed.
    reads_keys: bool,
    /// Whether `FUNCTION LIST` is allowed without the code.
    lists_functions: bool,
    /// Whether a rule with its name allows or denies `SYNC`.
    sync: Option<bool>,
}

/// What is allowed of one command.
#[derive(Debug)]
struct Allowed {
    /// A request that names no subcommand.
    command: bool,
    subcommands: Vec<&'static str>,
}

impl Allowed {
    fn new(user: &Rights, spec: &'static CommandSpec) -> Allowed {
        let subs = Entry::family(spec).skip(1).filter(|sub| user.allows(*sub));
        let subcommands = Vec::from_iter(subs.map(|sub| sub.own().name));
        let command = match Entry::command(spec) {
            entry if entry.needs_subcommand() => !subcommands.is_empty(),
            entry => user.allows(entry),
        };
        Allowed { command, subcommands }
    }

    fn is_all_of(&self, spec: &CommandSpec) -> bool {
        self.command && self.subcommands.len() == spec.subcommands.len()
    }

    /// The names for [`Grants`].
    fn names(&self, spec: &CommandSpec) -> Vec<String> {
        match self.is_all_of(spec) {
            true => vec![spec.name.into()],
            false => Vec::from_iter(self.subcommands.iter().map(|sub| format!("{}|{sub}", spec.name))),
        }
    }
}

impl Permissions {
    pub(super) fn new(name: &str, user: &Rights) -> Permissions {
        let rules = &user.commands;
        let allowed: Vec<Allowed> = commands::sorted()
            .iter()
            .copied()
            .map(|spec| Allowed::new(user, spec))
            .collect();
        // In the order of `HELP`, so that a script finds the common commands first.
        let all = || {
            commands::specs().filter_map(|spec| {
                Some((
                    spec,
                    allowed.get(commands::lookup(spec.name.as_bytes())?.index())?,
                ))
            })
        };
        let names: Vec<String> = all().flat_map(|(spec, own)| own.names(spec)).collect();
        let channels = user
            .channel_patterns()
            .iter()
            .map(|channel| channel.clone().into())
            .collect();
        let patterns = user.keys.iter().map(|key| key.clone().into()).collect();
        let partial = user
            .partial_keys
            .iter()
            .map(|(access, key)| (*access, key.clone().into()));
        let grants = Grants::new(
            name,
            names.join(" ").into(),
            patterns,
            channels,
            user.databases.clone(),
        );
        Permissions {
            grants: Arc::new(grants.with_partial_keys(partial.collect())),
            has_all_commands: all().all(|(spec, own)| own.is_all_of(spec)),
            reads_keys: commands::specs()
                .flat_map(Entry::family)
                .any(|entry| reads_keys(entry) && user.allows(entry)),
            lists_functions: rule::lists_functions(rules),
            sync: rule::names_sync(rules),
            commands: allowed,
        }
    }

    /// The user as the store knows it.
    pub(crate) fn user(&self) -> &kv::User {
        self.grants.user()
    }

    pub(crate) fn grants(&self) -> &Arc<Grants> {
        &self.grants
    }

    /// Checks a parsed request, whose command is `id`.
    ///
    /// # Errors
    /// NOPERM: it names the user, and the command or the key.
    pub(crate) fn check(&self, id: Option<CommandId>, argv: &Argv, action: &Action) -> Result<(), Error> {
        let found = id.and_then(|id| commands::at(id).zip(self.commands.get(id.index())));
        let (spec, allowed) = found.ok_or_else(|| self.user().denied("run this command"))?;
        let entry = Entry::of(spec, argv);
        if !entry
            .sub
            .map_or(allowed.command, |sub| allowed.subcommands.contains(&sub.name))
        {
            self.check_denied(entry, allowed, argv)?;
        }
        match spec.wraps {
            None => self.check_keys(spec, argv, action),
            Some(at) => {
                let wrapped = argv.from(at);
                self.check(commands::lookup_request(&wrapped), &wrapped, action)
            }
        }
    }

    /// Fails for a command that the rules deny, unless it is `FUNCTION LIST` without the code.
    #[cold]
    fn check_denied(&self, entry: Entry, allowed: &Allowed, argv: &Argv) -> Result<(), Error> {
        let has_code = (0..argv.len()).any(|at| argv.is(at, "WITHCODE"));
        if self.lists_functions && entry.name() == "function|list" && !has_code {
            return Ok(());
        }
        let is_wholly_denied = allowed.subcommands.is_empty();
        let name = if is_wholly_denied {
            Entry::command(entry.spec)
        } else {
            entry
        }
        .name();
        Err(self.user().denied(&format!("run the '{name}' command")))
    }

    /// Checks a dump, unless no rule names `SYNC`. It then needs the rights of a backup.
    pub(crate) fn check_sync(&self) -> Option<Result<(), Error>> {
        self.sync.map(|is_allowed| match is_allowed {
            true => self.grants.check_scope(Scope::Everything),
            false => Err(self.user().denied("run the 'sync' command")),
        })
    }

    /// Fails unless the user is an administrator: one that changing users could give no further right.
    #[cold]
    fn check_all_rights(&self, purpose: &str) -> Result<(), Error> {
        let has_all = self.has_all_commands
            && self.grants.check_scope(Scope::Everything).is_ok()
            && self.grants.check_channel_pattern(b"*").is_ok();
        let action =
            format!("{purpose}: that needs all commands, keys, channels and databases (+@all ~* &*)");
        has_all.then_some(()).ok_or_else(|| self.user().denied(&action))
    }

    /// Whether the user is limited to some databases.
    #[inline]
    pub(crate) fn limits_databases(&self) -> bool {
        self.grants.databases().is_some()
    }

    /// Checks the database in which a request runs. [`Permissions::check`] has checked those that it names.
    pub(crate) fn check_in(&self, db: DbIndex, action: &Action) -> Result<(), Error> {
        // A script need not declare its keys.
        let evaluates = |mutation: &Mutation| {
            mutation
                .first_script()
                .is_some_and(|script| script.action != ScriptAction::Load)
        };
        // `LEASE INFO` lists keys.
        let is_lease = matches!(action, Action::Read(read) if read.is::<Lease>());
        if is_lease || action.mutation().is_some_and(evaluates) {
            return self.grants.check_database(db);
        }
        action
            .scope()
            .map_or(Ok(()), |scope| self.grants.check_scope_in(db, scope))
    }

    /// Whether the user may see a message. Fails if the user may no longer hold the subscription.
    pub(super) fn may_receive(&self, delivery: &Delivery) -> Result<bool, Error> {
        let ((kind, name), message) = (delivery.topic(), delivery.message());
        let command = match kind {
            TopicKind::Channel => "subscribe",
            TopicKind::Pattern => "psubscribe",
            TopicKind::Shard => "ssubscribe",
        };
        let allowed = commands::lookup(command.as_bytes()).and_then(|id| self.commands.get(id.index()));
        if !allowed.is_some_and(|allowed| allowed.command) {
            return Err(self.user().denied(&format!("run the '{command}' command")));
        }
        check_topic(&self.grants, kind, name)?;
        Ok(match &message.key {
            Some(key) => self.may_read(&message.channel, key),
            None => self.grants.check_channel(&message.channel).is_ok() || is_announcement(&message.channel),
        })
    }

    /// Whether PUBSUB may show this channel.
    pub(crate) fn may_inspect(&self, channel: &[u8]) -> bool {
        match key_in_channel(channel) {
            Some(key) => self.may_read(channel, key),
            None => self.grants.check_channel(channel).is_ok(),
        }
    }

    /// Whether the user may read the key that a notification on this channel is about.
    fn may_read(&self, channel: &[u8], key: &[u8]) -> bool {
        self.reads_keys
            && self.grants.covers_notifications_on(channel)
            && self.grants.check_key(key, KeyAccess::READ).is_ok()
    }

    /// Whether the user may have cached a reply about this key. `EXISTS` also works on a key that allows only writes.
    pub(crate) fn may_read_in(&self, db: DbIndex, key: &[u8]) -> bool {
        self.reads_keys
            && self.grants.check_database(db).is_ok()
            && self.grants.check_key(key, KeyAccess::NONE).is_ok()
    }

    fn check_keys(&self, spec: &CommandSpec, argv: &Argv, action: &Action) -> Result<(), Error> {
        match action {
            Action::View(read) => self.check_view(read),
            Action::Local(Local::Subscription(change)) if change.subscribes => change
                .names
                .iter()
                .try_for_each(|name| check_topic(&self.grants, change.kind, name)),
            Action::Local(Local::Administer(command)) if command.needs_all_rights() => {
                self.check_all_rights("manage users")
            }
            Action::Local(Local::History(query)) => self.check_history(query),
            // These show other users' arguments.
            Action::Local(Local::Administer(Administration::SlowlogGet(_)))
            | Action::Connection(ConnectionAction::Monitor) => self.grants.check_scope(Scope::Everything),
            // A copy brings its own stored users.
            Action::Operate(_) if matches!(commands::subcommand_of(argv), Some(("RAFT", "SPLIT"))) => {
                self.check_all_rights("split a shard")
            }
            // RAFT FENCE and RAFT BACKUP DONE.
            Action::Operate(task) if task.is_write() => self.grants.check_scope(Scope::Everything),
            Action::Connection(ConnectionAction::Select(Selection::Unchecked(db))) => {
                self.grants.check_database(*db)
            }
            _ => action
                .scope()
                .map_or(Ok(()), |scope| self.grants.check_request(spec, argv, scope)),
        }
    }

    /// The files of the history hold all that a backup does, and the published messages.
    fn check_history(&self, query: &HistoryQuery) -> Result<(), Error> {
        self.grants.check_scope(Scope::Everything)?;
        if matches!(query, HistoryQuery::Read { .. }) && self.grants.check_channel_pattern(b"*").is_err() {
            let action =
                "read the history: that needs all channels (&*), because it holds published messages";
            return Err(self.user().denied(action));
        }
        Ok(())
    }

    fn check_view(&self, read: &ViewRead) -> Result<(), Error> {
        let (grants, access) = (&self.grants, KeyAccess::READ);
        match read {
            ViewRead::Range(range) => grants.check_range(&range.scan.from, range.scan.to.as_deref(), access),
            ViewRead::Scan(step) => {
                let pattern = step.pattern.as_deref().unwrap_or_default();
                grants.check_prefix(&Glob::new(pattern).prefix(), access)
            }
            ViewRead::RandomKey | ViewRead::Slot { .. } => grants.check_range(b"", None, access),
            ViewRead::Backup(_) => grants.check_scope(Scope::Everything),
        }
    }
}

/// Whether a command reads the keys that it names. A script reads only through other commands.
fn reads_keys(entry: Entry) -> bool {
    let has_keys = entry.keys().iter().any(|spec| spec.key != kv::Key::Channel);
    has_keys && entry.has(flag::READ) && !entry.has(flag::OPTIONAL_KEYS)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn permissions(commands: &[&str], keys: &[&str]) -> Permissions {
        let rights = Rights {
            keys: keys.iter().map(ToString::to_string).collect(),
            commands: commands.iter().map(|rule| Rule::parse(rule).unwrap()).collect(),
            ..Rights::default()
        };
        Permissions::new("app", &rights)
    }

    /// What is said against a request, empty if nothing is.
    fn check(permissions: &Permissions, line: &str) -> String {
        let argv: Argv = line
            .split(' ')
            .map(|argument| Bytes::copy_from_slice(argument.as_bytes()))
            .collect();
        let action = commands::parse(&argv).unwrap();
        let checked = permissions.check(commands::lookup_request(&argv), &argv, &action);
        checked.map_or_else(|error| error.to_string(), |()| String::new())
    }

    #[test]
    fn a_key_that_allows_only_writes_gets_invalidations_but_no_notifications() {
        let rights = Rights {
            partial_keys: vec![(KeyAccess::WRITE, "k".into())],
            commands: vec![Rule::parse("+all").unwrap()],
            ..Rights::default()
        };
        let permissions = Permissions::new("app", &rights);
        assert_eq!(check(&permissions, "EXISTS k"), "");
        assert!(permissions.may_read_in(DbIndex::ZERO, b"k"));
        assert!(!permissions.may_read_in(DbIndex::ZERO, b"other"));
        assert!(!permissions.may_read(b"__keyspace@0__:k", b"k"));
    }

    #[test]
    fn the_last_matching_rule_wins() {
        for (rules, allowed, refused) in [
            (
                &[][..],
                &["QUIT", "HELLO", "RESET"][..],
                &[
                    "GET k",
                    "PING",
                    "MULTI",
                    "INFO",
                    "SELECT 1",
                    "ACL WHOAMI",
                    "CLUSTER NODES",
                    "FUNCTION LIST",
                ][..],
            ),
            (
                &["+read"],
                &["GET k", "SCAN 0", "PREFIX k"],
                &[
                    "SET k v",
                    "ONCE t SET k v",
                    "RAFT STATUS",
                    "FEED FROM 0",
                    "EVAL_RO x 0",
                    "PSUBSCRIBE *",
                ],
            ),
            (
                &["+write"],
                &["SET k v", "ONCE t SET k v", "SEQ 1 1 INCR k"],
                &[
                    "GET k",
                    "WATCH k",
                    "ONCE t EXEC",
                    "EVAL x 0",
                    "PUBLISH c m",
                    "SCRIPT FLUSH",
                ],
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
            (&["+set"], &["SET k v"], &["SADD k m"]),
            (&["+@set", "+hash"], &["SADD k m", "HGET k f"], &["SET k v"]),
            (&["+@string"], &["SET k v"], &["DEL k"]),
            (&["+all", "-@keyspace"], &["GET k"], &["DEL k", "TTL k"]),
            (&["+all", "-@scripting"], &["GET k"], &["EVAL x 0"]),
            (
                &["+all", "-eval"],
                &["FCALL f 0", "FUNCTION FLUSH"],
                &["EVAL x 0"],
            ),
            (&["+all", "-read"], &["EVAL_RO x 0"], &["GET k", "FEED"]),
            (&["+pubsub"], &["PUBSUB CHANNELS"], &["PUBLISH c m"]),
            (
                &["+status"],
                &["FUNCTION LIST"],
                &["FUNCTION LIST withcode", "PING"],
            ),
            (&["-all", "+set"], &["ONCE t SET k v"], &["SESSION OPEN"]),
            (
                &["+raft|backup", "-select"],
                &["RAFT BACKUP", "INFO", "STATUS", "CLUSTER NODES", "PING"],
                &["SELECT 1", "GET k", "RAFT STATUS", "CLIENT LIST"],
            ),
            (&["+raft|backup", "-raft"], &[], &["INFO"]),
            (
                &["+all", "-@dangerous"],
                &["DEL k"],
                &[
                    "FLUSHALL",
                    "DELPREFIX k",
                    "CLIENT LIST",
                    "RAFT REMOVE 2",
                    "INFO",
                    "PREFIX k",
                    "RANGE a b",
                    "FEED",
                    "LEASE INFO 1",
                ],
            ),
            (
                &["+all", "-write"],
                &["GET k", "RAFT STATUS", "CLIENT LIST", "EVAL x 0"],
                &["SET k v"],
            ),
            (&["+all", "-all"], &["QUIT"], &["GET k", "PING"]),
            (
                &["+admin"],
                &["CONFIG GET x", "ACL LIST", "CLIENT KILL a:1", "RAFT REMOVE 2"],
                &["GET k"],
            ),
            (
                &["+connection", "+config"],
                &["CONFIG GET x", "CLIENT LIST"],
                &["ACL USERS", "SAVE"],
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
        assert!(
            check(&permissions(&["+client|id"], &[]), "CLIENT LIST")
                .ends_with("run the 'client|list' command")
        );
    }

    #[test]
    fn denying_writes_denies_what_read_only_keys_deny() {
        let (no_writes, only_writes) = (
            permissions(&["+all", "-@write"], &["*"]),
            permissions(&["+@write"], &["*"]),
        );
        let read_only = Rights {
            partial_keys: vec![(KeyAccess::READ, "*".into())],
            commands: vec![Rule::parse("+all").unwrap()],
            ..Rights::default()
        };
        let read_only = Permissions::new("app", &read_only);
        for line in [
            "RAFT FENCE 0-16383",
            "FUNCTION FLUSH",
            "ACL DELUSER u",
            "FLUSHALL",
        ] {
            assert_ne!(check(&read_only, line), "", "{line}");
            assert_ne!(check(&no_writes, line), "", "{line}");
        }
        assert_eq!(check(&no_writes, "RAFT BACKUP"), "");
        assert_ne!(check(&only_writes, "RAFT FENCE 0-16383"), "");
        let named = permissions(&["+all", "-@write", "+raft|fence"], &["*"]);
        assert_eq!(check(&named, "RAFT FENCE 0-16383"), "");
    }

    #[test]
    fn reading_the_history_needs_all_channels_and_a_backup_needs_none() {
        const READ: &str = "RAFT BACKUP READ 0000000001.log 0 65536";
        for (channels, may_read) in [(&[][..], false), (&["news.*", "?"], false), (&["*"], true)] {
            let rights = Rights {
                keys: vec!["*".into()],
                channels: Some(channels.iter().map(ToString::to_string).collect()),
                commands: vec![Rule::parse("+raft|backup").unwrap()],
                ..Rights::default()
            };
            let user = Permissions::new("app", &rights);
            assert_eq!(check(&user, READ).is_empty(), may_read, "{channels:?}");
            for line in ["RAFT BACKUP", "RAFT BACKUP STALE", "RAFT BACKUP DELETIONS"] {
                assert_eq!(check(&user, line), "", "{line}");
            }
        }
        // The backup login that `init` wrote up to 0.1.4.
        assert_eq!(check(&permissions(&["+raft"], &["*"]), READ), "");
    }

    #[test]
    fn only_an_administrator_may_split_a_shard() {
        let (backup, admin) = (permissions(&["+raft"], &["*"]), permissions(&["+all"], &["*"]));
        for step in [
            "BEGIN 1",
            "CHUNK 1 x",
            "INSTALL 1",
            "FENCE 1 0-1 a:1",
            "COMPLETE 1",
        ] {
            let line = format!("RAFT SPLIT {step}");
            assert!(check(&backup, &line).contains("split a shard"), "{line}");
            assert_eq!(check(&admin, &line), "", "{line}");
        }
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
            "SORT app/l STORE x",
            "ZUNIONSTORE app/d 2 app/a x",
            "BLMOVE app/a x LEFT LEFT 0",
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
            "SORT app/l BY other*",
            "SORT_RO app/l GET other*->field",
            "SORT app/l GET * STORE app/d",
        ] {
            assert!(
                check(&app, line).contains(" to access all the keys that this could reach"),
                "{line}"
            );
            assert_eq!(check(&permissions(&["+all"], &["*"]), line), "", "{line}");
            assert_ne!(check(&permissions(&["+all"], &[]), line), "", "{line}");
        }
    }

    #[test]
    fn no_command_accesses_a_key_without_a_pattern() {
        let nothing = permissions(&["+all"], &[]);
        for spec in commands::specs()
            .filter(|spec| spec.wraps.is_none())
            .filter(|spec| spec.keys.iter().any(|own| own.key != kv::Key::Channel))
        {
            let operands = match spec.name {
                "COPY" => " 1 2",
                "LINSERT" => " 1 BEFORE a b",
                "XRESTORE" => " 1 g CONSUMER c 0",
                "LMOVE" => " 1 2 LEFT LEFT",
                "BLMOVE" => " 1 2 LEFT LEFT 0",
                "BITOP" => " OR 1 1",
                "PFDEBUG" => " DECODE 1",
                "GEOSEARCH" => " 1 FROMMEMBER a BYRADIUS 1 m",
                "GEOSEARCHSTORE" => " 1 1 FROMMEMBER a BYRADIUS 1 m",
                "GEORADIUS" | "GEORADIUS_RO" => " 1 1 1 1 m",
                "GEORADIUSBYMEMBER" | "GEORADIUSBYMEMBER_RO" => " 1 a 1 m",
                "LMPOP" => " 1 1 LEFT",
                "BLMPOP" => " 0 1 1 LEFT",
                "ZMPOP" => " 1 1 MIN",
                "BZMPOP" => " 0 1 1 MIN",
                "XADD" => " 1 * f v",
                "XTRIM" => " 1 MAXLEN 0",
                "XDELEX" => " 1 IDS 1 1",
                "XACKDEL" => " 1 g IDS 1 1",
                "XGROUP" => " DESTROY 1 g",
                "XINFO" => " GROUPS 1",
                "XREAD" => " BLOCK 0 STREAMS 1 $",
                "XREADGROUP" => " GROUP g c STREAMS 1 >",
                "DELEX" => " 1 IFEQ a",
                "HSETEX" => " 1 FIELDS 1 f v",
                "HEXPIRE" | "HPEXPIRE" | "HEXPIREAT" | "HPEXPIREAT" => " 1 1 FIELDS 1 f",
                _ if spec.syntax.contains("FIELDS") => " 1 FIELDS 1 f",
                name if name.contains("LEX") => " 1 - +",
                name if name.starts_with("EVAL") || name.starts_with("FCALL") => &format!(" {:040} 1 1", 0),
                _ => &" 1".repeat(spec.arity.unsigned_abs().max(2) as usize - 1),
            };
            let line = spec.name.to_owned() + operands;
            assert!(check(&nothing, &line).contains("access the key '1'"), "{line}");
        }
    }
}
