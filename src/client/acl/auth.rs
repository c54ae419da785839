//! Authentication of the users in `[auth]`.
//!
//! The configuration can be reloaded at any time. [`Users`] then gets a new version, and each connection's [`Access`]
//! looks its user up again before the next request. Users whose entry is unchanged are not affected.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::kv::{self, Argv, Code, DbIndex, Error};
use crate::node::Delivery;

use super::password::PasswordHash;
use super::permissions::{Permissions, Rule};
use super::verifier::{self, Verifier};
use crate::base::lock;
use crate::client::commands::login::{DEFAULT_USER, Login};
use crate::client::commands::{self, Action, CommandId, Flag, err};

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
}

/// The settings of a user that [`User`] cannot hold, because its fields are frozen.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UserLimits {
    /// The patterns of its channels. `None` gives it its key patterns.
    pub(crate) channels: Option<Vec<String>>,
    /// Its databases, at least one. `None` gives it all.
    pub(crate) databases: Option<BTreeSet<DbIndex>>,
    /// The passwords that work besides [`User::password`].
    pub(crate) more_passwords: Vec<PasswordHash>,
}

/// By user name. A user without an entry has the defaults.
pub(crate) type LimitsByUser = BTreeMap<String, UserLimits>;

/// The users of a node, shared by all connections.
#[derive(Debug)]
pub(crate) struct Users {
    /// `None` without `[auth]`, which allows everything.
    accounts: Mutex<Option<Vec<Arc<Account>>>>,
    /// Incremented by each reload.
    version: AtomicU64,
    /// Held while a slow password hash is computed.
    hashing: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug)]
struct Account {
    user: User,
    verifiers: Vec<Arc<Verifier>>,
    limits: UserLimits,
    /// Connections compare pointers to detect a change.
    permissions: Arc<Permissions>,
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
    /// With the password that it logged in with.
    Known(Arc<Account>, Arc<Verifier>),
}

impl Users {
    pub(crate) fn new(users: Option<Vec<User>>) -> Users {
        let made = Users {
            accounts: Mutex::new(None),
            version: AtomicU64::new(0),
            hashing: Arc::default(),
        };
        made.replace(users);
        made
    }

    /// Replaces all users.
    pub(crate) fn replace(&self, users: Option<Vec<User>>) {
        self.replace_with(users, &LimitsByUser::new());
    }

    pub(crate) fn replace_with(&self, users: Option<Vec<User>>, limits: &LimitsByUser) {
        let limits_of = |user: &User| limits.get(&user.name).cloned().unwrap_or_default();
        let mut accounts = lock(&self.accounts);
        let before = accounts.take().unwrap_or_default();
        let verifier = |hash: &PasswordHash| {
            let mut known = before.iter().flat_map(|account| &account.verifiers);
            let same = known.find(|verifier| verifier.hash() == hash).cloned();
            same.unwrap_or_else(|| Arc::new(Verifier::new(*hash, Arc::clone(&self.hashing))))
        };
        let account = |user: User| {
            let limits = limits_of(&user);
            let permissions = match before.iter().find(|account| account.has_rules(&user, &limits)) {
                Some(same) => Arc::clone(&same.permissions),
                None => Arc::new(Permissions::new(&user, &limits)),
            };
            let hashes = [&user.password].into_iter().chain(&limits.more_passwords);
            Arc::new(Account {
                verifiers: hashes.map(verifier).collect(),
                permissions,
                limits,
                user,
            })
        };
        *accounts = users.map(|users| users.into_iter().map(account).collect());
        self.version.fetch_add(1, Ordering::Release);
    }

    pub(crate) fn names(&self) -> Vec<String> {
        match &*lock(&self.accounts) {
            None => vec![DEFAULT_USER.into()],
            Some(accounts) => accounts.iter().map(|account| account.user.name.clone()).collect(),
        }
    }

    /// The lines of ACL LIST, in Redis's format but without password hashes.
    pub(crate) fn lines(&self) -> Vec<String> {
        match &*lock(&self.accounts) {
            None => vec![format!("user {DEFAULT_USER} on nopass ~* &* +@all")],
            Some(accounts) => accounts.iter().map(|account| account.line()).collect(),
        }
    }

    pub(crate) fn are_configured(&self) -> bool {
        lock(&self.accounts).is_some()
    }

    /// The name in the login, if there is such a user.
    pub(crate) fn known_name(&self, login: &Login) -> Option<String> {
        self.account(login).map(|account| account.user.name.clone())
    }

    /// Whether the login must wait for [`Users::hash`] before it can be executed.
    pub(crate) fn needs_hash(&self, login: &Login) -> bool {
        !login.is_hashed
            && self
                .account(login)
                .is_some_and(|account| verifier::needs_hash(&account.verifiers, &login.password))
    }

    /// See [`verifier::hash`].
    pub(crate) async fn hash(&self, login: &Login, wait_max: Duration) -> Result<(), Error> {
        match self.account(login) {
            Some(account) => verifier::hash(&account.verifiers, &login.password, wait_max).await,
            None => Ok(()),
        }
    }

    fn account(&self, login: &Login) -> Option<Arc<Account>> {
        let accounts = lock(&self.accounts);
        accounts
            .iter()
            .flatten()
            .find(|account| account.user.name == login.user)
            .cloned()
    }

    /// The identity of the first account and password that match.
    fn identity(&self, matches: impl Fn(&Account, &Verifier) -> bool) -> Identity {
        let accounts = lock(&self.accounts);
        let Some(accounts) = &*accounts else {
            return Identity::Open;
        };
        let known = accounts.iter().find_map(|account| {
            let verifier = account.verifiers.iter().find(|one| matches(account, one))?;
            Some(Identity::Known(Arc::clone(account), Arc::clone(verifier)))
        });
        known.unwrap_or(Identity::Anonymous)
    }
}

impl Account {
    /// Whether it differs from this user only in passwords.
    fn has_rules(&self, user: &User, limits: &UserLimits) -> bool {
        let own = &self.user;
        (&own.name, &own.keys, &own.commands) == (&user.name, &user.keys, &user.commands)
            && (&self.limits.channels, &self.limits.databases) == (&limits.channels, &limits.databases)
    }

    fn line(&self) -> String {
        let keys = self.user.keys.iter().map(|key| format!(" ~{key}"));
        let channels = self
            .limits
            .channels
            .iter()
            .flatten()
            .map(|channel| format!(" &{channel}"));
        let databases = self.limits.databases.iter().map(|databases| {
            let numbers: Vec<String> = databases.iter().map(DbIndex::to_string).collect();
            format!(" db={}", numbers.join(","))
        });
        let commands = self.user.commands.iter().map(|rule| format!(" {rule}"));
        let rules: String = keys
            .chain(channels)
            .chain(databases)
            .chain([" -@all".into()])
            .chain(commands)
            .collect();
        format!("user {} on{rules}", self.user.name)
    }
}

impl Access {
    pub(crate) fn new(users: Arc<Users>) -> Access {
        Access {
            version: users.version.load(Ordering::Acquire),
            identity: users.identity(|_, _| false),
            users,
        }
    }

    /// Applies a reload of the users, and returns whether it affects this connection.
    pub(crate) fn refresh(&mut self) -> bool {
        let version = self.users.version.load(Ordering::Acquire);
        if version == self.version {
            return false;
        }
        self.version = version;
        let now = self.users.identity(|account, verifier| match &self.identity {
            Identity::Known(own, used) => {
                own.user.name == account.user.name && used.hash() == verifier.hash()
            }
            Identity::Open | Identity::Anonymous => false,
        });
        let is_same = match (&self.identity, &now) {
            (Identity::Known(before, _), Identity::Known(now, _)) => {
                Arc::ptr_eq(&before.permissions, &now.permissions)
            }
            (Identity::Open, Identity::Open) | (Identity::Anonymous, Identity::Anonymous) => true,
            _ => false,
        };
        self.identity = now;
        !is_same
    }

    /// Parses a request and checks that the user may send it.
    pub(crate) fn parse(&self, id: Option<CommandId>, argv: &Argv) -> Result<Action, Error> {
        match &self.identity {
            Identity::Open => commands::parse_at(id, argv),
            Identity::Anonymous => {
                let spec = id.and_then(commands::at);
                if spec.is_some_and(|spec| spec.flags.contains(&Flag::NoAuth)) {
                    return commands::parse_at(id, argv);
                }
                Err(no_auth("Authentication required."))
            }
            Identity::Known(account, _) => {
                let action = commands::parse_at(id, argv)?;
                account.permissions.check(id, argv, &action)?;
                Ok(action)
            }
        }
    }

    /// Executes AUTH. A wrong password, or the absence of users, is an error and changes nothing.
    pub(crate) fn log_in(&mut self, login: &Login) -> Result<(), Error> {
        let matches = |account: &Account, verifier: &Verifier| {
            account.user.name == login.user && verifier.accepts(&login.password)
        };
        match self.users.identity(matches) {
            // As in Redis, a client that sends an unnecessary password still works.
            Identity::Open if login.is_named && login.user == DEFAULT_USER => Ok(()),
            Identity::Open if !login.is_named => Err(err(
                "AUTH <password> called without any password configured for the default user. Are you sure your \
                 configuration is correct?",
            )),
            Identity::Open | Identity::Anonymous => Err(Error::new(
                Code::WrongPass,
                "invalid username-password pair or user is disabled.",
            )),
            known => {
                self.identity = known;
                Ok(())
            }
        }
    }

    /// Returns to the state before AUTH.
    pub(crate) fn log_out(&mut self) {
        self.identity = self.users.identity(|_, _| false);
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
        match &self.identity {
            Identity::Open | Identity::Anonymous => None,
            Identity::Known(account, _) => Some(&*account.permissions),
        }
    }

    /// Whether the user may see a message. Fails if the user may no longer hold the subscription.
    pub(crate) fn may_receive(&self, delivery: &Delivery) -> Result<bool, Error> {
        match &self.identity {
            Identity::Open => Ok(true),
            Identity::Anonymous => Err(no_auth("the login is no longer valid")),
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
            Identity::Known(account, _) => &account.user.name,
        }
    }
}

pub(crate) fn no_auth(text: &'static str) -> Error {
    Error::new(Code::NoAuth, text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::commands::login::Password;

    fn user(name: &str, password: &str) -> User {
        User {
            name: name.into(),
            password: PasswordHash::of(password.as_bytes()),
            keys: vec!["*".into()],
            commands: vec![Rule::parse("+read").unwrap()],
        }
    }

    fn login(user: &'static str, password: &str) -> Login {
        Login {
            user: user.into(),
            is_named: true,
            password: Password::new(password.as_bytes()),
            is_hashed: false,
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
