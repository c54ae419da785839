//! Authentication of the users in `[auth]`, and of those stored in the cluster. The former hide the latter.
//!
//! Both can change at any time. [`Users`] then gets a new version, and each connection's [`Access`] looks its user up
//! again before the next request. Users whose entry is unchanged are not affected.

mod requirepass;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::kv::{self, Argv, Code, DbIndex, Error, Store, StoredUser, StoredUsers};
use crate::node::Delivery;

use super::key_patterns;
use super::migration::Migration;
use super::password::PasswordHash;
use super::permissions::{Permissions, Rights};
use super::rule::Rule;
use super::verifier::{self, Verifier};
use crate::base::lock;
use crate::client::commands::login::{DEFAULT_USER, IDENTITY, Login, Password, TOOL_HANDSHAKE};
use crate::client::commands::tracking::TrackingAction;
use crate::client::commands::{
    self, Action, CommandId, ConnectionAction, Page, TransactionAction, err, flag,
};
pub(crate) use requirepass::PasswordPolicy;

/// A configured user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// Its name for AUTH.
    pub name: String,
    /// Its password.
    pub password: PasswordHash,
    /// Patterns of the keys that it may read and write.
    pub keys: Vec<String>,
    /// Its command rules. The last matching rule applies; a command that matches none is rejected.
    pub commands: Vec<Rule>,
    /// The patterns of its channels. `None` gives it its key patterns.
    pub(crate) channels: Option<Vec<String>>,
    /// Its databases, at least one. `None` gives it all.
    pub(crate) databases: Option<BTreeSet<DbIndex>>,
    /// The passwords that work besides `password`.
    pub(crate) more_passwords: Vec<PasswordHash>,
    /// A user from a file of Redis. It replaces all other fields but the name.
    pub(crate) declared: Option<Arc<StoredUser>>,
}

impl User {
    /// A user with one password, in all databases, whose channels follow its keys.
    pub(crate) fn new(name: &str, password: PasswordHash, keys: Vec<String>, commands: Vec<Rule>) -> User {
        User {
            name: name.into(),
            password,
            keys,
            commands,
            channels: None,
            databases: None,
            more_passwords: Vec::new(),
            declared: None,
        }
    }
}

/// The users of a node, shared by all connections.
#[derive(Debug, Default)]
pub(crate) struct Users {
    directory: Mutex<Directory>,
    /// Incremented by each change.
    version: AtomicU64,
    /// Held while a slow password hash is computed.
    hashing: Arc<tokio::sync::Mutex<()>>,
    is_followed: AtomicBool,
}

#[derive(Debug, Default)]
struct Directory {
    /// `None` without `[auth]`, which allows everything.
    configured: Option<Vec<Arc<Account>>>,
    stored: Arc<StoredUsers>,
    /// The index of the state that `stored` is from.
    applied: u64,
    /// Whether `stored` has changed since [`Users::take_change`].
    has_changed: bool,
    /// Until when `stored` may be used. `None` suspends the connections of stored users.
    confirmed_until: Option<Instant>,
    /// The stored users that have been needed, each perhaps in an earlier version.
    compiled: BTreeMap<String, Arc<Account>>,
}

#[derive(Debug)]
pub(super) struct Account {
    pub(super) name: String,
    pub(super) rights: Rights,
    /// Connections compare pointers to detect a change.
    pub(super) permissions: Arc<Permissions>,
    verifiers: Vec<Arc<Verifier>>,
    /// `None` for a user from the configuration.
    stored: Option<Arc<StoredUser>>,
    /// See [`User::declared`].
    pub(super) declared: Option<Arc<StoredUser>>,
    /// Whether CONFIG SET has changed its password, which logs out no connection.
    keeps_logins: bool,
}

/// The identity and permissions of one connection.
#[derive(Clone, Debug)]
pub(crate) struct Access {
    users: Arc<Users>,
    /// The version of `users` in which `identity` was looked up.
    version: u64,
    identity: Identity,
}

#[derive(Clone, Debug)]
enum Identity {
    /// No users are configured.
    Open,
    /// May only log in.
    Anonymous,
    /// A user from the configuration stays logged in only while it has the password that it used.
    Known(Arc<Account>, Option<Arc<Verifier>>),
    /// A stored user that may have changed without this node's knowledge.
    Suspended(Arc<Account>),
}

impl Users {
    pub(crate) fn new(users: Option<Vec<User>>) -> Users {
        let made = Users::default();
        made.replace(users);
        made
    }

    /// Replaces all users of the configuration.
    pub(crate) fn replace(&self, users: Option<Vec<User>>) {
        let mut directory = lock(&self.directory);
        let before = directory.configured.take().unwrap_or_default();
        let account = |user: User| {
            let before = before.iter().find(|account| account.name == user.name);
            if let Some(declared) = user.declared {
                let mut account = self.compile(user.name, rights_of(&declared), hashes_of(&declared), before);
                account.declared = Some(declared);
                return Arc::new(account);
            }
            let rights = Rights {
                keys: user.keys,
                partial_keys: Vec::new(),
                channels: user.channels,
                databases: user.databases,
                commands: user.commands,
            };
            let hashes = [user.password].into_iter().chain(user.more_passwords);
            Arc::new(self.compile(user.name, rights, hashes, before))
        };
        directory.configured = users.map(|users| users.into_iter().map(account).collect());
        self.version.fetch_add(1, Ordering::Release);
    }

    /// Shares what has not changed with the user's previous version.
    fn compile(
        &self,
        name: String,
        rights: Rights,
        hashes: impl Iterator<Item = PasswordHash>,
        before: Option<&Arc<Account>>,
    ) -> Account {
        let verifier = |hash: PasswordHash| {
            let mut known = before.into_iter().flat_map(|account| &account.verifiers);
            let same = known.find(|verifier| *verifier.hash() == hash).cloned();
            same.unwrap_or_else(|| Arc::new(Verifier::new(hash, Arc::clone(&self.hashing))))
        };
        Account {
            permissions: match before.filter(|account| account.rights == rights) {
                Some(same) => Arc::clone(&same.permissions),
                None => Arc::new(Permissions::new(&name, &rights)),
            },
            verifiers: hashes.map(verifier).collect(),
            name,
            rights,
            stored: None,
            declared: None,
            keeps_logins: false,
        }
    }

    /// Replaces the stored users with those at index `applied`, unless newer ones are known.
    pub(crate) fn adopt(&self, applied: u64, stored: &Arc<StoredUsers>) {
        let mut directory = lock(&self.directory);
        let is_newer = applied > directory.applied && !Arc::ptr_eq(stored, &directory.stored);
        directory.applied = directory.applied.max(applied);
        if is_newer {
            (directory.stored, directory.has_changed) = (Arc::clone(stored), true);
            directory
                .compiled
                .retain(|name, _| stored.get(name.as_bytes()).is_some());
            self.version.fetch_add(1, Ordering::Release);
        }
    }

    /// The stored users and the index of their state, if they have changed since the last call.
    pub(crate) fn take_change(&self) -> Option<(u64, Arc<StoredUsers>)> {
        let mut directory = lock(&self.directory);
        std::mem::take(&mut directory.has_changed).then(|| (directory.applied, Arc::clone(&directory.stored)))
    }

    pub(crate) fn confirm_until(&self, until: Instant) {
        let mut directory = lock(&self.directory);
        let before = directory.confirmed_until;
        directory.confirmed_until = before.max(Some(until));
        if before.is_none() {
            self.version.fetch_add(1, Ordering::Release);
        }
    }

    /// Suspends the connections of stored users if the last confirmation has expired. Otherwise returns when it will.
    pub(crate) fn suspend_if_expired(&self, now: Instant) -> Option<Instant> {
        let mut directory = lock(&self.directory);
        if directory.confirmed_until.take_if(|until| *until <= now).is_some() && !directory.stored.is_empty()
        {
            self.version.fetch_add(1, Ordering::Release);
            tracing::warn!(
                "this node cannot confirm that its stored users are current, and rejects their requests"
            );
        }
        directory.confirmed_until
    }

    /// Returns true on the first call.
    pub(crate) fn begin_following(&self) -> bool {
        !self.is_followed.swap(true, Ordering::Relaxed)
    }

    pub(crate) fn has_stored(&self) -> bool {
        !lock(&self.directory).stored.is_empty()
    }

    pub(crate) fn are_configured(&self) -> bool {
        lock(&self.directory).configured.is_some()
    }

    /// Whether the configuration defines this user. Without `[auth]`, it defines `default`.
    pub(crate) fn is_configured(&self, name: &[u8]) -> bool {
        lock(&self.directory).is_configured(name)
    }

    pub(super) fn stored(&self, name: &[u8]) -> Option<Arc<StoredUser>> {
        lock(&self.directory).stored.get(name).cloned()
    }

    pub(super) fn all(&self) -> (Option<Vec<Arc<Account>>>, Arc<StoredUsers>) {
        let directory = lock(&self.directory);
        (directory.configured.clone(), Arc::clone(&directory.stored))
    }

    /// The name in the login, if there is such a user.
    pub(crate) fn known_name(&self, login: &Login) -> Option<String> {
        self.account(&login.user).map(|account| account.name.clone())
    }

    /// Whether the login must wait for a confirmation of the stored users, or for [`Users::hash`].
    pub(crate) fn needs_preparation(&self, login: &Login) -> bool {
        !login.is_prepared && (!self.is_configured(&login.user) || self.to_hash(login).is_some())
    }

    /// See [`verifier::hash`].
    pub(crate) async fn hash(&self, login: &Login, wait_max: Duration) -> Result<(), Error> {
        match self.to_hash(login) {
            Some(account) => verifier::hash(&account.verifiers, &login.password, wait_max).await,
            None => Ok(()),
        }
    }

    fn to_hash(&self, login: &Login) -> Option<Arc<Account>> {
        self.account(&login.user)
            .filter(|account| verifier::needs_hash(&account.verifiers, &login.password))
    }

    /// Compiles a stored user when it is first needed, so that many users do not slow down a start or a change.
    pub(super) fn account(&self, name: &[u8]) -> Option<Arc<Account>> {
        let mut directory = lock(&self.directory);
        if directory.is_configured(name) {
            let mut accounts = directory.configured.iter().flatten();
            return accounts.find(|account| account.name.as_bytes() == name).cloned();
        }
        let user = Arc::clone(directory.stored.get(name)?);
        let name = text(&user.name);
        let before = directory.compiled.get(&name);
        let is_current =
            |account: &&Arc<Account>| account.stored.as_ref().is_some_and(|own| Arc::ptr_eq(own, &user));
        if let Some(current) = before.filter(is_current) {
            return Some(Arc::clone(current));
        }
        let mut account = self.compile(name.clone(), rights_of(&user), hashes_of(&user), before);
        account.stored = Some(user);
        let account = Arc::new(account);
        directory.compiled.insert(name, Arc::clone(&account));
        Some(account)
    }

    /// The identity of a connection that has not logged in.
    fn initial_identity(&self) -> Identity {
        let directory = lock(&self.directory);
        let Some(accounts) = &directory.configured else {
            return Identity::Open;
        };
        match accounts
            .iter()
            .find(|account| account.needs_no_password() && account.name == DEFAULT_USER)
        {
            Some(default) => Identity::Known(Arc::clone(default), None),
            None => Identity::Anonymous,
        }
    }

    /// `proves` tells whether the connection has shown a password.
    fn identity(&self, account: Arc<Account>, proves: impl Fn(&Verifier) -> bool) -> Option<Identity> {
        if account.needs_no_password() || account.keeps_logins {
            return Some(Identity::Known(account, None));
        }
        if account.stored.is_none() {
            let used = account
                .verifiers
                .iter()
                .find(|verifier| proves(verifier))
                .cloned()?;
            return Some(Identity::Known(account, Some(used)));
        }
        Some(match lock(&self.directory).confirmed_until {
            Some(_) => Identity::Known(account, None),
            None => Identity::Suspended(account),
        })
    }
}

impl Directory {
    fn is_configured(&self, name: &[u8]) -> bool {
        match &self.configured {
            Some(accounts) => accounts.iter().any(|account| account.name.as_bytes() == name),
            None => name == DEFAULT_USER.as_bytes(),
        }
    }
}

fn text(bytes: &Bytes) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn hashes_of(user: &StoredUser) -> impl Iterator<Item = PasswordHash> {
    user.hashes
        .iter()
        .filter_map(|hash| PasswordHash::parse(&text(hash)))
}

fn rights_of(user: &StoredUser) -> Rights {
    let (keys, partial_keys) = key_patterns::split(&user.keys);
    Rights {
        keys,
        partial_keys,
        channels: Some(user.channels.iter().map(text).collect()),
        databases: (!user.databases.is_empty()).then(|| user.databases.iter().copied().collect()),
        commands: Migration::default().rules_of(user),
    }
}

impl Account {
    fn accepts(&self, password: &Password) -> bool {
        let matches = self.verifiers.iter().any(|verifier| verifier.accepts(password));
        match self.stored.as_ref().or(self.declared.as_ref()) {
            Some(user) => user.is_enabled && (matches || user.accepts_any_password),
            None => matches,
        }
    }

    /// Whether it is declared with `on nopass`.
    fn needs_no_password(&self) -> bool {
        self.declared
            .as_ref()
            .is_some_and(|user| user.is_enabled && user.accepts_any_password)
    }

    /// The index at which a stored user was created.
    fn created(&self) -> Option<u64> {
        self.stored.as_ref().map(|user| user.created)
    }
}

impl Access {
    pub(crate) fn new(users: Arc<Users>) -> Access {
        Access {
            version: users.version.load(Ordering::Acquire),
            identity: users.initial_identity(),
            users,
        }
    }

    /// Makes the next [`Access::refresh`] of a stored user see this state, or a later one.
    pub(super) fn catch_up(&self, store: &Store) {
        if self.account().is_some_and(|account| account.stored.is_some()) {
            self.users.adopt(store.applied(), store.users());
        }
    }

    /// Applies a change of the users, and returns whether it affects this connection.
    #[inline]
    pub(crate) fn refresh(&mut self) -> bool {
        let version = self.users.version.load(Ordering::Acquire);
        version != self.version && self.look_up(version)
    }

    #[cold]
    fn look_up(&mut self, version: u64) -> bool {
        self.version = version;
        let used = match &self.identity {
            Identity::Known(_, used) => used.as_ref().map(|verifier| *verifier.hash()),
            _ => None,
        };
        let same = self.account().and_then(|own| {
            let account = self.users.account(own.name.as_bytes());
            account.filter(|account| account.created() == own.created())
        });
        let same = match self.identity {
            Identity::Open => {
                (self.users.account(DEFAULT_USER.as_bytes())).filter(|default| default.keeps_logins)
            }
            _ => same,
        };
        let now = same.and_then(|account| self.users.identity(account, |one| Some(*one.hash()) == used));
        let now = now.unwrap_or_else(|| match self.stored_user() {
            // The requests of a deleted user must not run as `default`.
            Some(_) => Identity::Anonymous,
            None if self.users.are_configured() => Identity::Anonymous,
            None => Identity::Open,
        });
        let is_same = match (&self.identity, &now) {
            (Identity::Known(before, _) | Identity::Suspended(before), Identity::Known(now, _))
            | (Identity::Suspended(before), Identity::Suspended(now)) => {
                Arc::ptr_eq(&before.permissions, &now.permissions)
            }
            (Identity::Open, Identity::Open | Identity::Known(..))
            | (Identity::Anonymous, Identity::Anonymous) => true,
            _ => false,
        };
        self.identity = now;
        !is_same
    }

    #[inline]
    fn account(&self) -> Option<&Account> {
        match &self.identity {
            Identity::Open | Identity::Anonymous => None,
            Identity::Known(account, _) | Identity::Suspended(account) => Some(account),
        }
    }

    /// The name of a stored user, and the index at which it was created.
    pub(crate) fn stored_user(&self) -> Option<(String, u64)> {
        let account = self.account()?;
        account.created().map(|created| (account.name.clone(), created))
    }

    /// Parses a request and checks that the user may send it.
    pub(crate) fn parse(&self, id: Option<CommandId>, argv: &Argv) -> Result<Action, Error> {
        self.parse_with(id, argv, || commands::parse_at(id, argv))
    }

    /// The same in a transaction whose commands can be [invalid](commands::invalid).
    pub(crate) fn parse_queued(&self, id: Option<CommandId>, argv: &Argv) -> Result<Action, Error> {
        let postpone = |error| commands::invalid::postpone(id, argv, error);
        self.parse_with(id, argv, || commands::parse_at(id, argv).or_else(postpone))
    }

    #[inline]
    fn parse_with(
        &self,
        id: Option<CommandId>,
        argv: &Argv,
        parse: impl FnOnce() -> Result<Action, Error>,
    ) -> Result<Action, Error> {
        match &self.identity {
            Identity::Open => parse(),
            Identity::Anonymous | Identity::Suspended(_) if allows_anyone(id) => parse(),
            Identity::Anonymous => Err(no_auth("Authentication required.")),
            Identity::Suspended(_) if !only_sets_state(id, argv) => Err(suspended()),
            Identity::Known(account, _) | Identity::Suspended(account) => {
                let action = parse()?;
                match account.permissions.check(id, argv, &action) {
                    Ok(()) => Ok(action),
                    // Otherwise a tool would take a shard for a whole cluster, or fail over to another cluster.
                    Err(_) if argv.text == TOOL_HANDSHAKE => {
                        Ok(Action::page(Page::Info(vec![IDENTITY.into()])))
                    }
                    Err(error) => Err(error),
                }
            }
        }
    }

    /// Executes AUTH. A wrong password, or the absence of users, is an error and changes nothing.
    pub(crate) fn log_in(&mut self, login: &Login) -> Result<(), Error> {
        let account = self.users.account(&login.user);
        let known = account
            .filter(|account| account.accepts(&login.password))
            .and_then(|account| self.users.identity(account, |one| one.accepts(&login.password)));
        let is_open = !self.users.are_configured();
        self.identity = match known {
            Some(known) => known,
            // As in Redis, a client that sends an unnecessary password still works.
            None if is_open && login.is_named && login.user == DEFAULT_USER => Identity::Open,
            None if is_open && !login.is_named => {
                return Err(err(
                    "AUTH <password> called without any password configured for the default user. Are you sure your \
                     configuration is correct?",
                ));
            }
            None => {
                let text = "invalid username-password pair or user is disabled.";
                return Err(Error::new(Code::WrongPass, text));
            }
        };
        Ok(())
    }

    /// The error that ends a feed or a monitor after [`Access::refresh`]. `text` describes a change of permissions.
    pub(crate) fn interruption(&self, text: &'static str) -> Error {
        match self.identity {
            Identity::Suspended(_) => suspended(),
            _ => Error::new(Code::NoPerm, text),
        }
    }

    /// Returns to the state before AUTH.
    pub(crate) fn log_out(&mut self) {
        self.identity = self.users.initial_identity();
    }

    /// Whether the user may run a command that shows the members' addresses.
    pub(crate) fn may_see_members(&self) -> bool {
        [&["ROLE"][..], &["CLUSTER", "NODES"]].into_iter().any(|request| {
            let argv = Argv::from_iter(request.iter().copied().map(Bytes::from));
            self.parse(commands::lookup_request(&argv), &argv).is_ok()
        })
    }

    pub(crate) fn needs_auth(&self) -> bool {
        matches!(self.identity, Identity::Anonymous)
    }

    /// The user on whose behalf the store runs this connection's requests. Before AUTH none reach the store.
    pub(crate) fn store_user(&self) -> &kv::User {
        self.permissions().map_or(&kv::User::ANONYMOUS, Permissions::user)
    }

    /// The permissions that apply inside this connection's scripts.
    pub(crate) fn grants(&self) -> Option<Arc<kv::Grants>> {
        self.permissions().map(Permissions::grants).cloned()
    }

    /// `None` without `[auth]`, and before AUTH.
    pub(crate) fn permissions(&self) -> Option<&Permissions> {
        self.account().map(|account| &*account.permissions)
    }

    /// Like [`Access::permissions`], but `None` for a suspended user too.
    pub(crate) fn current_permissions(&self) -> Option<&Permissions> {
        self.permissions()
            .filter(|_| matches!(self.identity, Identity::Known(..)))
    }

    /// Whether the user may see a message. Fails if the user may no longer hold the subscription.
    pub(crate) fn may_receive(&self, delivery: &Delivery) -> Result<bool, Error> {
        match &self.identity {
            Identity::Open => Ok(true),
            Identity::Anonymous => Err(no_auth("the login is no longer valid")),
            Identity::Suspended(_) => Err(suspended()),
            Identity::Known(account, _) => account.permissions.may_receive(delivery),
        }
    }

    /// Tells the broker which messages to queue for this user, and follows reloads. It passes the messages that end a
    /// subscription, because only the connection can do that.
    pub(crate) fn message_filter(&self) -> impl FnMut(&Delivery) -> bool + Send + use<> {
        let mut access = self.clone();
        move |delivery| {
            access.refresh();
            access.may_receive(delivery).unwrap_or(true)
        }
    }

    /// The user's name; empty before AUTH.
    pub(crate) fn user(&self) -> &str {
        match &self.identity {
            Identity::Open => DEFAULT_USER,
            Identity::Anonymous => "",
            Identity::Known(account, _) | Identity::Suspended(account) => &account.name,
        }
    }
}

fn allows_anyone(id: Option<CommandId>) -> bool {
    id.and_then(commands::at)
        .is_some_and(|spec| spec.has(flag::NO_AUTH))
}

/// A suspension can end at any time. If it rejected these, the rest of a pipeline would run in the wrong context.
#[cold]
fn only_sets_state(id: Option<CommandId>, argv: &Argv) -> bool {
    use ConnectionAction::{
        DefaultReadMode, ReadMode, ReadOnly, Replies, Select, SetLibrary, SetName, SkipReply, Tracking,
    };
    use TransactionAction::{Discard, Multi, Unwatch};
    matches!(
        commands::parse_at(id, argv),
        Ok(Action::Transaction(Multi | Discard | Unwatch)
            | Action::Connection(
                Select(_)
                    | ReadMode(_)
                    | ReadOnly
                    | DefaultReadMode
                    | Replies(_)
                    | SkipReply
                    | SetName(_)
                    | SetLibrary(..)
                    | Tracking(TrackingAction::Switch(_) | TrackingAction::Caching(_))
            )
            | Action::Unfeed)
    )
}

fn suspended() -> Error {
    let text = "this node cannot confirm that the user is still valid; nothing was done, try another node";
    Error::new(Code::ClusterDown, text)
}

pub(crate) fn no_auth(text: &'static str) -> Error {
    Error::new(Code::NoAuth, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(name: &str, password: &str) -> User {
        let commands = vec![Rule::parse("+read").unwrap()];
        User::new(
            name,
            PasswordHash::of(password.as_bytes()),
            vec!["*".into()],
            commands,
        )
    }

    fn login(user: &'static str, password: &str) -> Login {
        Login {
            user: user.into(),
            is_named: true,
            password: Password::new(password.as_bytes()),
            is_prepared: false,
        }
    }

    #[test]
    fn a_hash_matches_sha256sum() {
        let printed = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";
        let secret = PasswordHash::of(b"secret");
        assert_eq!(PasswordHash::parse(printed), Some(secret));
        assert_eq!(PasswordHash::parse(&printed.to_uppercase()), Some(secret));
        assert_ne!(secret, PasswordHash::of(b"secret\n"));
        for wrong in [
            "",
            "secret",
            &printed[1..],
            &format!("{printed}  -"),
            &printed.replace('2', "+"),
        ] {
            assert_eq!(PasswordHash::parse(wrong), None, "{wrong}");
        }
        assert_eq!(format!("{secret:?}"), "PasswordHash(…)");
    }

    #[test]
    fn a_configured_user_stays_logged_in_while_its_password_is_listed() {
        let users = Arc::new(Users::new(Some(vec![user("a", "old")])));
        let (mut old, mut new) = (Access::new(Arc::clone(&users)), Access::new(Arc::clone(&users)));
        old.log_in(&login("a", "old")).unwrap();
        let both = User {
            more_passwords: vec![PasswordHash::of(b"new")],
            ..user("a", "old")
        };
        users.replace(Some(vec![both]));
        new.log_in(&login("a", "new")).unwrap();
        assert!(!old.refresh() && !new.refresh());
        users.replace(Some(vec![user("a", "new")]));
        assert!(old.refresh() && old.needs_auth() && !new.refresh());
    }

    #[test]
    fn a_user_change_affects_only_that_users_connections() {
        let users = Arc::new(Users::new(Some(vec![
            user("a", "1"),
            user("b", "2"),
            user("c", "3"),
        ])));
        let logged_in = |name, password| {
            let mut access = Access::new(Arc::clone(&users));
            assert!(access.needs_auth() && access.user().is_empty());
            access.log_in(&login(name, password)).unwrap();
            access
        };
        let (mut a, mut b, mut c) = (logged_in("a", "1"), logged_in("b", "2"), logged_in("c", "3"));
        let mut other = logged_in("a", "1");
        let mut stranger = Access::new(Arc::clone(&users));
        assert!(!a.refresh());
        let mut may_write = user("b", "2");
        may_write.commands.push(Rule::parse("+write").unwrap());
        users.replace(Some(vec![may_write, user("a", "1"), user("c", "new")]));
        assert!(!a.refresh() && !stranger.refresh());
        assert!(b.refresh() && !b.refresh() && b.user() == "b");
        assert!(c.refresh() && c.needs_auth(), "the password is another one");
        assert_eq!(c.log_in(&login("c", "3")).unwrap_err().code, Code::WrongPass);
        assert_eq!(a.log_in(&login("c", "3")).unwrap_err().code, Code::WrongPass);
        assert_eq!(a.user(), "a");
        users.replace(Some(vec![user("b", "2")]));
        assert!(a.refresh() && a.needs_auth(), "the user is gone");
        users.replace(None);
        assert!(a.refresh() && stranger.refresh() && other.refresh());
        assert_eq!((a.user(), other.user()), ("default", "default"));
        assert_eq!(a.log_in(&login("a", "1")).unwrap_err().code, Code::WrongPass);
        let unnamed = Login {
            is_named: false,
            ..login("default", "1")
        };
        assert_eq!(a.log_in(&unnamed).unwrap_err().code, Code::Err);
    }
}
