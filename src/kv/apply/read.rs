//! Dispatches a [`Read`] to its operation.

use crate::kv::apply::base::with_query;
use crate::kv::ops::ReadOp;
use crate::kv::{Budget, Db, DbIndex, Query, Read, Reply, Scope, Store, User, View};

impl Read {
    #[inline]
    pub(crate) fn scope(&self) -> Scope<'_> {
        match self {
            Read::Base(query) => query.scope(),
            Read::Extension(op) => op.scope(),
        }
    }

    /// Whether the reply can be a long list however short the request is. A connection runs one such read at a time,
    /// and none in a transaction.
    #[inline]
    pub(crate) fn is_listing(&self) -> bool {
        match self {
            Read::Base(query) => matches!(query, Query::Lease(_)),
            Read::Extension(op) => matches!(op.scope(), Scope::Listing),
        }
    }

    /// Whether the reply depends on who reads.
    #[inline]
    pub(crate) fn depends_on_user(&self) -> bool {
        self.is_listing() || matches!(self, Read::Extension(op) if op.scope().access().is_some())
    }

    /// This read or its substitute, for a cluster or node that only has the reads of release 0.1.0.
    pub(crate) fn to_query(&self) -> Option<Query> {
        match self {
            Read::Base(query) => Some(query.clone()),
            Read::Extension(op) => op.base_substitute(),
        }
    }

    pub(in crate::kv) fn with_op<T>(&self, visit: impl FnOnce(&dyn ReadOp) -> T) -> T {
        match self {
            Read::Base(query) => with_query!(query, op => visit(&op)),
            Read::Extension(op) => visit(&**op),
        }
    }
}

impl Store {
    /// Executes a read in database 0. `now_ms` is the local clock. It affects remaining TTLs, but not whether a key
    /// exists.
    pub fn query(&self, query: &Query, now_ms: u64) -> Reply {
        self.db(DbIndex::ZERO).query(query, now_ms)
    }

    #[cfg(test)]
    pub(crate) fn read(&self, read: &Read, user: &User, now_ms: u64) -> Reply {
        self.db(DbIndex::ZERO)
            .read_within(read, user, now_ms, &mut Budget::for_reads(self.work_limit(None)))
    }
}

impl Db<'_> {
    fn query(self, query: &Query, now_ms: u64) -> Reply {
        // The clock may be behind the leader's, but a TTL never counts from before the store's time.
        with_query!(query, op => op.execute(self, &User::ANONYMOUS, now_ms.max(self.time_ms())))
    }

    /// Replies to a user's read. `now_ms` is as for [`Store::query`]. Several reads may share the budget.
    pub(crate) fn read_within(self, read: &Read, user: &User, now_ms: u64, budget: &mut Budget) -> Reply {
        let access = read.scope().access();
        if let Some(Err(error)) = access.map(|access| self.store().check_access(access, user)) {
            return Reply::Error(error);
        }
        match read {
            Read::Base(query) => {
                with_query!(query, op => op.execute_within(self, &User::ANONYMOUS, now_ms.max(self.time_ms()), budget))
            }
            Read::Extension(op) => op.execute_within(self, user, now_ms.max(self.time_ms()), budget),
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
