//! Checks the leases and sessions that a request uses against its user, and a write against a running import and
//! the slots of a shard.
//!
//! A write is checked as a whole before any part of it runs, so a rejected transaction has no effect and a rejection
//! is never cached for `ONCE` or `SEQ`. Tokens need no check: each user has its own, see `state::dedup::once`.

use crate::base::slot::key_slot;
use crate::kv::commands::leases::GrantLeaseIn;
use crate::kv::commands::sessions::{CloseSession, OpenSession};
use crate::kv::state::ownership::Access;
use crate::kv::state::shard::id_slot;
use crate::kv::{AcceptOffer, Dedup, Error, Import, Mutation, Scope, SettleOffer, Shard, Store, Write};

impl Mutation {
    /// The accesses of this mutation and of its steps.
    pub(in crate::kv) fn accesses(&self) -> impl Iterator<Item = Access> {
        let of_steps = self.steps().iter().filter_map(|step| step.scope().access());
        self.scope().access().into_iter().chain(of_steps)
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

impl Shard {
    /// A script's effects pass, because its commands were checked in the same state when they ran.
    #[inline(never)]
    fn check_write(self, write: &Write) -> Result<(), Error> {
        let mutation = &write.mutation;
        let passes_fence = match (mutation, mutation.as_op::<GrantLeaseIn>()) {
            (_, Some(grant)) => return self.check_slots([id_slot(grant.slot)].into_iter()).map(drop),
            (Mutation::Transaction { watched, steps }, _) => {
                let mut slot = self.check_slots(watched.iter().map(|watch| key_slot(&watch.key)))?;
                // A session belongs to one shard, so an import can write to many of its slots at once.
                let may_span = matches!(write.dedup(), Some(Dedup::Seq { .. }));
                for step in steps {
                    let next = self.check(step.scope())?.filter(|_| !may_span);
                    slot = self.check_slots(slot.into_iter().chain(next))?;
                }
                false
            }
            _ => match mutation.scope() {
                Scope::Internal => !mutation.is::<AcceptOffer>() && !mutation.is::<SettleOffer>(),
                scope => {
                    self.check(scope)?.is_none()
                        && (mutation.is::<OpenSession>() || mutation.is::<CloseSession>())
                }
            },
        };
        match self.is_fenced && !passes_fence {
            true => Err(Shard::fenced()),
            false => Ok(()),
        }
    }
}

impl Store {
    pub(in crate::kv) fn authorize(&self, write: &Write) -> Result<(), Error> {
        if let Some(shard) = self.shard() {
            shard.check_write(write)?;
        }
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
