//! Who may use a lease or a session.
//!
//! Its owner and users with access to all keys may do everything. What has no owner keeps the rules of 0.1.0: anyone
//! may use it, but revoking or inspecting a lease needs access to all keys, because anyone's keys may be on it.

use crate::kv::legacy::rules;
use crate::kv::{Error, Store, User};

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

impl Access {
    /// Applies the rules for what has no owner, which at the base feature level is everything.
    pub(in crate::kv) fn check_ownerless(self, user: &User) -> Result<(), Error> {
        match self {
            Access::ControlLease(_) if !user.has_all_keys() => Err(user.denied_range()),
            _ => Ok(()),
        }
    }
}

impl Store {
    /// Whether the entries at this level name their user.
    pub(crate) fn records_users(&self) -> bool {
        rules::has_owners(self.level())
    }

    /// Allows access to a lease or session that does not exist: the command itself reports that.
    pub(in crate::kv) fn check_access(&self, access: Access, user: &User) -> Result<(), Error> {
        if !rules::has_owners(self.level()) {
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
