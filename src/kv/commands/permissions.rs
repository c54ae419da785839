//! Checks the scope of a command against a user's grants.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use crate::base::escape;
use crate::kv::ops::reserved::{Subject, notification_subject};
use crate::kv::{Error, Grants, Scope, Statement, flag, specs};

impl Grants {
    pub(crate) fn check_scope(&self, scope: Scope<'_>) -> Result<(), Error> {
        match scope {
            Scope::Key(_) | Scope::LeasedKey(..) | Scope::TwoKeys(..) | Scope::Keys(_) | Scope::Pairs(_) => {
                scope.keys().try_for_each(|key| self.check_key(key))
            }
            Scope::Prefix(prefix) => self.check_prefix(prefix),
            Scope::Channel { name, payload, .. } => self.check_message(name, payload),
            Scope::KeysAcross(from, to, db) => {
                self.check_database(db)?;
                self.check_key(from).and_then(|()| self.check_key(to))
            }
            Scope::Databases(first, second) => {
                self.check_database(first)?;
                self.check_database(second)?;
                self.check_range(b"", None)
            }
            Scope::Everything | Scope::Internal if self.databases().is_some() => {
                Err(self.user().denied("access all databases"))
            }
            Scope::AllKeys | Scope::Everything | Scope::Internal => self.check_range(b"", None),
            // The store checks ownership.
            Scope::Owned(_) | Scope::Listing => Ok(()),
        }
    }

    /// A user may publish a keyspace notification only if it could also cause one, by writing the key.
    fn check_message(&self, channel: &[u8], payload: &[u8]) -> Result<(), Error> {
        self.check_channel(channel)?;
        let (has_key, subject) = match notification_subject(channel, payload) {
            None => return Ok(()),
            Some(Subject::Key(key)) => (self.check_key(key).is_ok(), Some(key)),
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
