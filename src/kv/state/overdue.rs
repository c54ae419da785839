//! Finds the keys that are due by a clock, but not yet by the time of the state, which only entries advance.

use crate::kv::{Db, DbIndex, Scan, Store};

/// A listing with a higher limit counts as having none, because its keys are counted on the event loop.
const COUNTED_MAX: usize = 4096;

impl Store {
    /// The earliest deadline of any key or field. It may have passed.
    #[inline]
    pub(crate) fn next_key_expiry(&self) -> Option<u64> {
        self.databases.next_expiry().map(|(at, _)| at)
    }

    /// Whether a read may find a key or a field that is due at this time.
    #[inline]
    pub(crate) fn has_overdue(&self, time_ms: u64) -> bool {
        self.time_ms < time_ms && self.next_key_expiry().is_some_and(|at| at <= time_ms)
    }

    /// A copy for reads, in which everything has expired that is due at this time.
    pub(crate) fn at_time(&self, time_ms: u64) -> Store {
        Store {
            time_ms: self.time_ms.max(time_ms),
            ..self.clone()
        }
    }

    /// Visits the keys that are due at this time, or have a field that is, while `visit` returns `true`. Each comes
    /// with its deadline. Returns whether it has visited all of them.
    pub(crate) fn visit_due(&self, time_ms: u64, mut visit: impl FnMut(DbIndex, &[u8], u64) -> bool) -> bool {
        self.databases
            .iter()
            .all(|(db, keys)| keys.visit_due(b"", time_ms, |key, at_ms| visit(db, key, at_ms)))
    }
}

impl Db<'_> {
    /// Whether a listing of this range may find a key or a field that is due at this time.
    pub(crate) fn lists_overdue(self, range: &Scan, time_ms: u64) -> bool {
        let mut is_in_range = false;
        self.keys.visit_due(&range.from, time_ms, |first, _| {
            let earlier = self
                .with_prefix_from(b"", &range.from)
                .take_while(|(key, _)| *key < first);
            let mut listed = earlier
                .take(COUNTED_MAX)
                .filter(|(_, record)| !record.is_expired(self.time_ms()));
            let last = range
                .limit
                .and_then(|limit| usize::try_from(limit.checked_sub(1)?).ok());
            is_in_range = range.to.as_ref().is_none_or(|to| first < &to[..])
                && last.is_none_or(|last| listed.nth(last).is_none());
            false
        });
        is_in_range && self.time_ms() < time_ms
    }
}
