//! Who may use a lease or a session.
//!
//! Its owner and users with access to all keys may do everything. What has no owner keeps the rules of 0.1.0: anyone
//! may use it, but revoking or inspecting a lease needs access to all keys, because anyone's keys may be on it.
//!
//! A write is checked as a whole before any part of it runs, so a rejected transaction has no effect and a rejection
//! is never cached for `ONCE` or `SEQ`. Tokens need no check: each user has its own, see `once`.

use crate::kv::{Dedup, Error, FeatureLevel, Mutation, Read, Store, User, Write};

/// What a command does with a lease or a session.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Access {
    Create,
    /// Renews the lease or attaches a key to it.
    UseLease(u64),
    /// Deletes or lists the keys of the lease.
    ControlLease(u64),
    UseSession(u64),
}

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

impl Access {
    /// Applies the rules for what has no owner, which at the base feature level is everything.
    fn check_ownerless(self, user: &User) -> Result<(), Error> {
        match self {
            Access::ControlLease(_) if !user.has_all_keys() => Err(user.denied_range()),
            _ => Ok(()),
        }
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

    /// Allows access to a lease or session that does not exist: the command itself reports that.
    pub(in crate::kv) fn check_access(&self, access: Access, user: &User) -> Result<(), Error> {
        if self.level() < FeatureLevel::V2 {
            return access.check_ownerless(user);
        }
        let (kind, id, owner) = match access {
            Access::Create => return Ok(()),
            Access::UseLease(id) | Access::ControlLease(id) => (
                "lease",
                id,
                crate::kv::state::lease::find(&self.leases, id).map(|(_, lease)| &lease.owner),
            ),
            Access::UseSession(id) => (
                "session",
                id,
                self.sessions.get(&id).map(|session| &session.owner),
            ),
        };
        match owner {
            Some(owner) if owner.is_anonymous() => access.check_ownerless(user),
            Some(owner) if !user.controls(owner) => {
                Err(user.denied(&format!("use {kind} {id}: it belongs to another user")))
            }
            _ => Ok(()),
        }
    }
}
