//! What a node needs to know about a write to recognize its resends, and to keep other writes in order with them.

use bytes::Bytes;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::base::limits::LARGE_BYTES;
use crate::kv::commands::generic::intent::Intent;
use crate::kv::commands::leases::RenewLease;
use crate::kv::{Mutation, Scope, Statement, Store, Write};

impl Write {
    /// Whether it only sets TTLs. They count from its entry, so it must not wait, and repeating it does no harm.
    pub(crate) fn is_renewal(&self) -> bool {
        self.mutation.parts().all(|part| sets_ttl(&part))
    }

    /// Whether a delay could let something expire that it keeps alive. A script may touch any key, and a command
    /// without keys may concern a lease or a session.
    pub(crate) fn may_renew(&self, store: &Store) -> bool {
        self.mutation.has_script()
            || self.db(store).locate(self.mutation.parts()).any(|(db, part)| {
                let expires = |key: &Bytes| db.get(key).is_some_and(|record| record.has_due_part(u64::MAX));
                match part.scope() {
                    Scope::Channel { .. } => false,
                    Scope::LeasedKey(..) => true,
                    _ => {
                        sets_ttl(&part)
                            || part.scope().keys().next().is_none()
                            || part.scope().keys().any(expires)
                    }
                }
            })
    }

    /// A hash that it shares with its resends. Encoding a large write would take too long, so only its size and its
    /// keys count.
    pub(crate) fn resend_hash(&self) -> u64 {
        let content = match self.mutation.size_hint() {
            ..=LARGE_BYTES => self.fingerprint(),
            bytes => self
                .scopes()
                .flat_map(Scope::keys)
                .fold(bytes as u64, |hash, key| xxh3_64_with_seed(key, hash)),
        };
        content ^ self.retry_id().unwrap_or(0)
    }

    /// The hashes of the keys that it names, in whichever database.
    pub(crate) fn key_hashes(&self) -> impl Iterator<Item = u64> {
        self.scopes().flat_map(Scope::keys).map(|key| xxh3_64(key))
    }

    /// Whether it concerns a whole range of keys, as `FLUSHDB` does.
    pub(crate) fn spans_keys(&self) -> bool {
        self.scopes().any(|scope| {
            matches!(
                scope,
                Scope::Prefix(_) | Scope::AllKeys | Scope::Databases(..) | Scope::Everything
            )
        })
    }

    fn scopes(&self) -> impl Iterator<Item = Scope<'_>> {
        let steps = self.mutation.steps().iter().map(Statement::scope);
        steps.chain([self.mutation.scope()])
    }
}

fn sets_ttl(command: &Mutation) -> bool {
    command.is::<RenewLease>()
        || matches!(
            Intent::of(command, 0),
            Intent::Expire(..) | Intent::ExpireFields(..)
        )
}
