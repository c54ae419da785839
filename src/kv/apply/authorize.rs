//! Checks the leases and sessions that a request uses against its user, and a write against a running import.
//!
//! A write is checked as a whole before any part of it runs, so a rejected transaction has no effect and a rejection
//! is never cached for `ONCE` or `SEQ`. Tokens need no check: each user has its own, see `state::dedup::once`.

use crate::kv::state::ownership::Access;
use crate::kv::{Dedup, Error, Import, Mutation, Read, Store, User, Write};

impl Mutation {
    /// The accesses of this mutation and of its steps.
    pub(in crate::kv) fn accesses(&self) -> impl Iterator<Item = Access> {
        let of_steps = self.steps().iter().filter_map(|step| step.scope().access());
        self.scope().access().into_iter().chain(of_steps)
    }
}

impl Write {
    /// Authorizes the write by the rules of the base feature level, which need no state.
    pub(crate) fn check_ownerless(&self) -> Result<(), Error> {
        self.mutation
            .accesses()
            .try_for_each(|access| access.check_ownerless(&self.user))
    }
}

impl Read {
    /// Authorizes the read by the rules of the base feature level, which need no state.
    pub(crate) fn check_ownerless(&self, user: &User) -> Result<(), Error> {
        self.scope()
            .access()
            .map_or(Ok(()), |access| access.check_ownerless(user))
    }
}

impl Import {
    /// Whether it forbids `mutation`, which is that of `write` or a command of its script.
    #[cold]
    pub(super) fn forbids(self, write: &Write, mutation: &Mutation) -> bool {
        let is_owner = matches!(write.dedup(), Some(Dedup::Seq { session, .. }) if *session == self.session);
        !is_owner && mutation.conflicts_with_import()
    }
}

impl Store {
    pub(in crate::kv) fn authorize(&self, write: &Write) -> Result<(), Error> {
        if write.user.has_all_keys() {
            return Ok(());
        }
        if let Some(Dedup::Seq { session, .. }) = write.dedup() {
            self.check_access(Access::UseSession(*session), &write.user)?;
        }
        write
            .mutation
            .accesses()
            .try_for_each(|access| self.check_access(access, &write.user))
    }
}
