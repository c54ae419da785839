//! Dispatches a [`Read`] to its operation.

use bytes::Bytes;

use crate::kv::commands::database::Size;
use crate::kv::commands::generic::metadata::{Exists, Touch};
use crate::kv::commands::generic::sort::Sort;
use crate::kv::commands::strings::MultiGet;
use crate::kv::ops::flags::{ONLY_INSPECTS, UNMETERED};
use crate::kv::ops::{Caller, Operation, ReadOp};
use crate::kv::{Budget, Db, Read, Reply, Scan, Scope, Used, User, View, prefix_end};

impl Read {
    /// The keys that it protects from eviction. After `CLIENT NO-TOUCH ON`, only `TOUCH` has any.
    pub(crate) fn used_keys(&self, no_touch: bool) -> impl Iterator<Item = Used<'_>> {
        let is_use = !self.op().has(ONLY_INSPECTS) && (!no_touch || self.is::<Touch>());
        let of_sort = self.as_op::<Sort>().into_iter().flat_map(Sort::uses_beyond_scope);
        let named = self.scope().keys().map(Used::Key);
        named.chain(of_sort).filter(move |_| is_use)
    }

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

    /// Whether the reply can be a long list however short the request is. A connection runs one such read at a time,
    /// and none in a transaction. Only such a reply depends on who reads.
    #[inline]
    pub(crate) fn is_listing(&self) -> bool {
        matches!(self, Read::Op(op) if matches!(op.scope(), Scope::Listing | Scope::Owned(_)))
    }

    /// The number of keys of `MGET`, `EXISTS` or `TOUCH`, whose lookups no budget counts.
    #[inline]
    pub(crate) fn unmetered_keys(&self) -> usize {
        match self {
            Read::Op(op) => match op.scope() {
                Scope::Keys(keys) if self.is::<MultiGet>() || self.is::<Exists>() || self.is::<Touch>() => {
                    keys.len()
                }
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
    /// Whether this read may find a key or a field that is due at this time.
    pub(crate) fn reads_overdue(self, read: &Read, time_ms: u64) -> bool {
        // As in Redis, expired keys count until they are removed.
        !matches!(read, Read::Barrier) && !read.is::<Size>() && self.has_overdue_in(read.scope(), time_ms)
    }

    /// The same for any read with this scope.
    pub(crate) fn has_overdue_in(self, scope: Scope<'_>, time_ms: u64) -> bool {
        let prefix = match scope {
            _ if time_ms <= self.time_ms() => return false,
            Scope::AllKeys => Bytes::new(),
            Scope::Prefix(prefix) => prefix.clone(),
            scope => {
                let mut records = scope.keys().filter_map(|key| self.get(key));
                return records.any(|record| record.has_due_part(time_ms));
            }
        };
        let end = prefix_end(&prefix);
        self.lists_overdue(&Scan::new(prefix, end), time_ms)
    }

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{DbIndex, Mutation, Store, Write};

    #[test]
    fn a_listing_that_ends_before_a_due_key_does_not_find_it() {
        let mut store = Store::at_latest_level();
        let write = Write::new(Mutation::parse("MSET a 1 b 1 d 1; SET c 1 PX 5"), None);
        store.apply_write(1, 1000, &write);
        let finds = |(from, limit): (&'static str, Option<u64>)| {
            let (from, to) = (from.into(), None);
            store
                .db(DbIndex::ZERO)
                .lists_overdue(&Scan { from, to, limit }, 2000)
        };
        let ranges = [
            ("", None),
            ("", Some(2)),
            ("", Some(3)),
            ("b", Some(2)),
            ("d", None),
        ];
        assert_eq!(ranges.map(finds), [true, false, true, true, false]);
    }
}
