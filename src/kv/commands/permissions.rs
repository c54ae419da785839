//! Checks the scope of a command against a user's grants.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use crate::base::escape;
use crate::kv::ops::reserved::{Subject, notification_subject};
use crate::kv::{Argv, CommandInfo, CommandSpec, Error, Grants, KeyAccess, Scope, Statement, flag, specs};

impl Grants {
    /// Checks a request, whose parser has returned this scope.
    #[inline]
    pub(crate) fn check_request<A>(
        &self,
        spec: &CommandSpec<A>,
        argv: &Argv,
        scope: Scope<'_>,
    ) -> Result<(), Error> {
        if !self.has_partial_keys() {
            return self.check_scope(scope);
        }
        if scope.keys().next().is_none() {
            let access = if spec.has(flag::READ) {
                KeyAccess::READ
            } else {
                KeyAccess::BOTH
            };
            return self.check_access(scope, access);
        }
        let own: &CommandSpec<A> = spec.subcommand_of(argv).unwrap_or(spec);
        self.check_uses(own, argv, scope)
    }

    /// The scope says which keys a request accesses, and the key specifications say how. A key that they miss, such as
    /// that of a repeated `STORE` option, needs full access.
    fn check_uses(&self, spec: &CommandInfo, argv: &Argv, scope: Scope<'_>) -> Result<(), Error> {
        if let Scope::KeysAcross(.., db) = scope {
            self.check_database(db)?;
        }
        let mut found = BTreeMap::<&[u8], usize>::new();
        for (at, usage) in spec.find_keys(argv).unwrap_or_default() {
            let key = argv.get(at).unwrap_or_default();
            self.check_key(key, usage.access())?;
            *found.entry(key).or_default() += 1;
        }
        for key in scope.keys() {
            match found.get_mut(&key[..]) {
                Some(count) if *count > 0 => *count -= 1,
                _ => self.check_key(key, KeyAccess::BOTH)?,
            }
        }
        Ok(())
    }

    /// Checks for full access.
    pub(crate) fn check_scope(&self, scope: Scope<'_>) -> Result<(), Error> {
        self.check_access(scope, KeyAccess::BOTH)
    }

    fn check_access(&self, scope: Scope<'_>, access: KeyAccess) -> Result<(), Error> {
        match scope {
            Scope::Key(_) | Scope::LeasedKey(..) | Scope::TwoKeys(..) | Scope::Keys(_) | Scope::Pairs(_) => {
                scope.keys().try_for_each(|key| self.check_key(key, access))
            }
            Scope::Prefix(prefix) => self.check_prefix(prefix, access),
            Scope::Channel { name, payload, .. } => self.check_message(name, payload),
            Scope::KeysAcross(from, to, db) => {
                self.check_database(db)?;
                self.check_key(from, access)
                    .and_then(|()| self.check_key(to, access))
            }
            Scope::Databases(first, second) => {
                self.check_database(first)?;
                self.check_database(second)?;
                self.check_range(b"", None, access)
            }
            Scope::Everything | Scope::Internal if self.databases().is_some() => {
                Err(self.user().denied("access all databases"))
            }
            Scope::AllKeys | Scope::Everything | Scope::Internal => self.check_range(b"", None, access),
            // The store checks ownership.
            Scope::Owned(_) | Scope::Listing => Ok(()),
        }
    }

    /// A user may publish a keyspace notification only if it could also cause one, by writing the key.
    fn check_message(&self, channel: &[u8], payload: &[u8]) -> Result<(), Error> {
        self.check_channel(channel)?;
        let (has_key, subject) = match notification_subject(channel, payload) {
            None => return Ok(()),
            Some(Subject::Key(key)) => (self.check_key(key, KeyAccess::WRITE).is_ok(), Some(key)),
            Some(Subject::AnyKey) => (self.user().has_all_keys(), None),
        };
        if has_key && self.covers_notifications_on(channel) && self.writes_keys() {
            return Ok(());
        }
        let subject = subject.map_or("keys".into(), |key| {
            format!("the key '{}'", escape::excerpt(key, 128))
        });
        Err(self.user().denied(&format!(
            "publish a notification about {subject}, which it may not write"
        )))
    }

    /// Whether any command that writes keys is allowed.
    fn writes_keys(&self) -> bool {
        static WRITES: LazyLock<BTreeSet<&[u8]>> = LazyLock::new(|| {
            let writes =
                specs::<Statement>().filter(|spec| spec.has(flag::WRITE) && !spec.fixed_keys.is_empty());
            writes.map(|spec| spec.name.as_bytes()).collect()
        });
        self.commands().any(|name| WRITES.contains(name))
    }
}
