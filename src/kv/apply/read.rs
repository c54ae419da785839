//! Dispatches a [`Read`] to its operation.

use crate::kv::commands::database::Size;
use crate::kv::commands::generic::metadata::Exists;
use crate::kv::commands::strings::MultiGet;
use crate::kv::ops::flags::UNMETERED;
use crate::kv::ops::{Caller, Operation, ReadOp};
use crate::kv::{Budget, Db, Read, Reply, Scope, User, View};

impl Read {
    #[inline]
    pub(in crate::kv) fn op(&self) -> &dyn ReadOp {
        match self {
            Read::Get(op) => op,
            Read::Op(op) => &**op,
            Read::Barrier => &Size {},
        }
    }

    #[inline]
    pub(crate) fn scope(&self) -> Scope<'_> {
        match self {
            Read::Get(op) => op.scope(),
            read => read.op().scope(),
        }
    }

    /// Whether it is an operation of the base feature level.
    #[inline]
    pub(crate) fn is_base(&self) -> bool {
        !matches!(self, Read::Op(op) if op.feature().is_some())
    }

    /// Whether the reply can be a long list however short the request is. A connection runs one such read at a time,
    /// and none in a transaction. Only such a reply depends on who reads.
    #[inline]
    pub(crate) fn is_listing(&self) -> bool {
        matches!(self, Read::Op(op) if matches!(op.scope(), Scope::Listing | Scope::Owned(_)))
    }

    /// The number of keys of `MGET` or `EXISTS`, whose lookups no budget counts.
    #[inline]
    pub(crate) fn unmetered_keys(&self) -> usize {
        match self {
            Read::Op(op) => match op.scope() {
                Scope::Keys(keys) if self.is::<MultiGet>() || self.is::<Exists>() => keys.len(),
                _ => 0,
            },
            Read::Get(_) | Read::Barrier => 0,
        }
    }
}

#[cfg(test)]
impl crate::kv::Store {
    pub(crate) fn read(&self, read: &Read, user: &User, now_ms: u64) -> Reply {
        let budget = &mut Budget::for_reads(self.work_limit(None));
        self.db(crate::kv::DbIndex::ZERO)
            .read_within(read, user, now_ms, budget)
    }
}

impl Db<'_> {
    /// Replies to a user's read. `now_ms` is the local clock. Several reads may share the budget.
    pub(crate) fn read_within(self, read: &Read, user: &User, now_ms: u64, budget: &mut Budget) -> Reply {
        if let Some(shard) = self.store().shard()
            && let Err(error) = shard.check(read.scope())
            // A fenced shard must stay ready for its backup, and these are its probes.
            && !(read.is::<Size>() || matches!(read, Read::Barrier))
        {
            return Reply::Error(error);
        }
        // The clock may be behind the leader's, but a TTL never counts from before the store's time.
        let now_ms = now_ms.max(self.time_ms());
        let caller = Caller { user, now_ms };
        let op = match read {
            Read::Get(op) => return op.run(self, budget, caller).unwrap_or_else(Reply::Error),
            read => read.op(),
        };
        if let Some(access) = op.scope().access()
            && let Err(error) = self.store().check_access(access, user)
        {
            return Reply::Error(error);
        }
        match op.has(UNMETERED) {
            true => op.run(self, budget, caller).unwrap_or_else(Reply::Error),
            false => budget.refunding(|budget| op.run(self, budget, caller)),
        }
    }
}

impl View {
    /// Executes a read that depends only on keys and values.
    pub(crate) fn read_keys(&self, read: &Read, budget: &mut Budget) -> Reply {
        self.keys_only()
            .db(self.selected())
            .read_within(read, &User::ANONYMOUS, self.now_ms, budget)
    }
}
