//! Reads of any feature level: the extensible counterpart of [`Query`].

use std::num::NonZeroU64;

use bytes::Bytes;

use crate::kv::{Query, Reply, Store, User, integer};

/// The maximum number of rows in a reply to `LEASE LIST` or `SESSION LIST`.
pub(crate) const LIST_MAX: u64 = 10_000;

/// A read that the store answers at once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Read {
    /// A read of release 0.1.0.
    Base(Query),
    /// `LEASE LIST`: rows of id, owner, TTL, remaining time and number of keys.
    Leases(IdRange),
    /// `SESSION LIST`: rows of id, owner, TTL, remaining time and highest sequence number.
    Sessions(IdRange),
}

/// One page of a list that is ordered by id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IdRange {
    pub(crate) after: u64,
    pub(crate) limit: u64,
}

impl Read {
    /// Whether the reply can be a long list however short the request is. A connection runs one such read at a time,
    /// and none in a transaction.
    pub(crate) fn is_listing(&self) -> bool {
        match self {
            Read::Base(query) => matches!(query, Query::Lease(_)),
            Read::Leases(_) | Read::Sessions(_) => true,
        }
    }

    /// The keys that it names.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let query = match self {
            Read::Base(query) => Some(query),
            Read::Leases(_) | Read::Sessions(_) => None,
        };
        query.into_iter().flat_map(Query::keys)
    }
}

impl IdRange {
    fn first(self) -> NonZeroU64 {
        NonZeroU64::MIN.saturating_add(self.after)
    }

    fn collect(self, rows: impl Iterator<Item = Reply>) -> Reply {
        Reply::List(rows.take(self.limit.min(LIST_MAX) as usize).collect())
    }
}

impl Store {
    /// Replies to a user's read. `now_ms` is as for [`Store::query`].
    pub(crate) fn read(&self, read: &Read, user: &User, now_ms: u64) -> Reply {
        if let Some(Err(error)) = read.access().map(|access| self.check_access(access, user)) {
            return Reply::Error(error);
        }
        let row = |id: u64, owner: &User, ttl_ms: u64, deadline_ms: u64, count: u64| {
            let owner = owner
                .name()
                .map_or(Reply::Nil, |name| Reply::Value(name.to_owned().into()));
            let remaining_ms = deadline_ms.saturating_sub(now_ms.max(self.time_ms));
            Reply::List(vec![
                integer(id),
                owner,
                integer(ttl_ms),
                integer(remaining_ms),
                integer(count),
            ])
        };
        match read {
            Read::Base(query) => self.query(query, now_ms),
            Read::Leases(range) => {
                let leases = self.leases.map().iter_from(&range.first());
                let visible = leases.filter(|(_, lease)| user.controls(&lease.owner));
                range.collect(visible.map(|(id, lease)| {
                    let keys = self.keys.leased_len(*id) as u64;
                    row(id.get(), &lease.owner, lease.ttl_ms, lease.deadline_ms, keys)
                }))
            }
            Read::Sessions(range) => {
                let sessions = self.sessions.map().iter_from(&range.first().get());
                let open = sessions.filter(|(_, session)| session.deadline_ms > self.time_ms);
                let visible = open.filter(|(_, session)| user.controls(&session.owner));
                range.collect(visible.map(|(id, session)| {
                    row(
                        *id,
                        &session.owner,
                        session.life_ms,
                        session.deadline_ms,
                        session.newest(),
                    )
                }))
            }
        }
    }
}
