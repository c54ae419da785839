//! What a node needs to know about a write to recognize its resends, and to keep other writes in order with them.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::base::limits::LARGE_BYTES;
use crate::kv::commands::generic::intent::Intent;
use crate::kv::commands::leases::RenewLease;
use crate::kv::{Scope, Statement, Write};

impl Write {
    /// Whether it only sets TTLs. They count from its entry, so it must not wait, and repeating it does no harm.
    pub(crate) fn is_renewal(&self) -> bool {
        self.mutation.parts().all(|part| {
            part.is::<RenewLease>()
                || matches!(
                    Intent::of(&part, 0),
                    Intent::Expire(..) | Intent::ExpireFields(..)
                )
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
