//! Leases: the keys attached to a lease are deleted with it, in one entry.
//!
//! A lease's TTL runs from the entry that granted or last renewed it. After that it is due but still exists. Only
//! [`Command::ExpireDue`] ends it, using the deadline at that time, so a lease renewed in the meantime stays
//! (etcd#15247). Holders cannot renew while there is no leader, so a new leader first compensates them with
//! [`Control::ExtendLeases`]. At the base feature level it restarts every TTL with [`Command::RenewLeases`] instead.
//!
//! [`Control::ExtendLeases`]: crate::kv::Control::ExtendLeases
//! [`Command::ExpireDue`]: crate::kv::Command::ExpireDue
//! [`Command::RenewLeases`]: crate::kv::Command::RenewLeases
//!
//! A lease's id is the index of the entry that granted it, so ids are unique and increasing. A shard adds an offset.

use std::num::NonZeroU64;
use std::ops::RangeInclusive;

pub use crate::base::limits::{LEASE_KEYS_MAX, LEASES_MAX};
use crate::kv::keyspace::key::Key;
use crate::kv::keyspace::{Lifetime, hash_words};
use crate::kv::state::timed::{Table, Timed};
use crate::kv::{Code, Db, DbIndex, Error, Store, User};

/// The maximum TTL of a lease or a session in milliseconds: a hundred years.
pub const LIFE_MAX_MS: u64 = 100 * 365 * 24 * 3600 * 1000;

/// Leases by id.
pub(in crate::kv) type Leases = Table<NonZeroU64, Lease>;

/// A lease. `keyspace` tracks its keys.
#[derive(Clone, Debug)]
pub(in crate::kv) struct Lease {
    /// The TTL that each renewal restarts.
    pub(in crate::kv) ttl_ms: u64,
    /// When it is due: milliseconds since 1970-01-01 UTC.
    pub(in crate::kv) deadline_ms: u64,
    /// Whether a grace period has moved the deadline since the last renewal.
    pub(in crate::kv) grace_used: bool,
    pub(in crate::kv) owner: User,
}

impl Lease {
    pub(in crate::kv) fn new(time_ms: u64, ttl_ms: u64, owner: User) -> Lease {
        Lease {
            ttl_ms,
            deadline_ms: time_ms.saturating_add(ttl_ms),
            grace_used: false,
            owner,
        }
    }

    pub(in crate::kv) fn renewed(&self, time_ms: u64) -> Lease {
        Lease::new(time_ms, self.ttl_ms, self.owner.clone())
    }

    fn extended(&self, now_ms: u64, outage_ms: u64, grace_ms: u64) -> Lease {
        let latest_ms = now_ms.saturating_add(self.ttl_ms);
        let grace_end_ms = now_ms.saturating_add(grace_ms).min(latest_ms);
        let mut lease = self.clone();
        lease.deadline_ms = self.deadline_ms.saturating_add(outage_ms).min(latest_ms);
        if !lease.grace_used && lease.deadline_ms < grace_end_ms {
            lease.deadline_ms = grace_end_ms;
            lease.grace_used = true;
        }
        lease
    }
}

impl Timed<NonZeroU64> for Lease {
    fn deadline_ms(&self) -> u64 {
        self.deadline_ms
    }

    fn owner(&self, _id: &NonZeroU64) -> &User {
        &self.owner
    }

    fn weight(&self, id: &NonZeroU64) -> u64 {
        let tag = if self.grace_used {
            b"lease\0\0\x01"
        } else {
            b"lease\0\0\0"
        };
        let words = [u64::from_le_bytes(*tag), id.get(), self.ttl_ms, self.deadline_ms];
        self.owner.mix_into(hash_words(words))
    }
}

impl Store {
    /// Whether the deadline of any lease is in this period.
    pub(crate) fn has_lease_due(&self, period_ms: RangeInclusive<u64>) -> bool {
        let next = self
            .leases
            .next_deadline_from((*period_ms.start(), NonZeroU64::MIN));
        next.is_some_and(|deadline_ms| period_ms.contains(&deadline_ms))
    }

    /// Ends the first due lease by (deadline, id). Returns the number of deleted keys.
    pub(in crate::kv) fn end_first_due_lease(&mut self) -> Option<usize> {
        let id = self.leases.first_due(self.time_ms)?;
        Some(self.end_lease(id, true))
    }

    /// Returns the number of deleted keys.
    pub(in crate::kv) fn end_lease(&mut self, id: NonZeroU64, is_due: bool) -> usize {
        let databases = self.databases.iter();
        let keys: Vec<(DbIndex, Key)> = databases
            .flat_map(|(db, keys)| keys.leased(id).map(move |key| (db, key.clone())))
            .collect();
        let mut count = 0;
        for (db, key) in &keys {
            let (mut db, key) = (self.db_mut(*db), key.as_slice());
            // A key that has already expired is removed but not counted.
            if db.get_for_write(key).is_none() {
                continue;
            }
            count += 1;
            if is_due {
                db.expire(key);
            } else {
                db.delete(key);
            }
        }
        self.leases.remove(&id);
        count
    }

    /// The number of keys in all databases that are attached to a lease.
    pub(in crate::kv) fn leased_len(&self, id: NonZeroU64) -> usize {
        self.databases.iter().map(|(_, keys)| keys.leased_len(id)).sum()
    }
}

impl<'a> Db<'a> {
    /// The lifetime of a key attached to this lease, or the error if it cannot be attached.
    pub(in crate::kv) fn on_lease(self, key: &[u8], id: u64) -> Result<Lifetime, Error> {
        let Some((id, _)) = find(&self.store().leases, id) else {
            return Err(no_lease(id));
        };
        let lifetime = Lifetime {
            expiry: None,
            lease: Some(id),
        };
        let is_new = self
            .keys
            .get(key)
            .is_none_or(|record| record.lifetime().lease != lifetime.lease);
        if is_new && self.store().leased_len(id) >= LEASE_KEYS_MAX {
            let text = format!(
                "{LEASE_KEYS_MAX} keys hang on lease {id}, the most there may be; nothing was written"
            );
            return Err(Error::new(Code::Busy, text));
        }
        Ok(lifetime)
    }

    /// The keys of this database that are attached to a lease, in order, including expired ones.
    pub(in crate::kv) fn leased(self, id: NonZeroU64) -> impl Iterator<Item = &'a [u8]> {
        self.keys.leased(id).map(Key::as_slice)
    }
}

/// Applies [`Control::ExtendLeases`](crate::kv::Control::ExtendLeases).
pub(in crate::kv) fn extend_all(leases: &mut Leases, now_ms: u64, outage_ms: u64, grace_ms: u64) {
    let extend = |(id, lease): (&NonZeroU64, &Lease)| (*id, lease.extended(now_ms, outage_ms, grace_ms));
    *leases = leases.map().iter().map(extend).collect();
}

pub(in crate::kv) fn find(leases: &Leases, id: u64) -> Option<(NonZeroU64, &Lease)> {
    let id = NonZeroU64::new(id)?;
    leases.get(&id).map(|lease| (id, lease))
}

pub(in crate::kv) fn no_lease(id: u64) -> Error {
    let text = format!("there is no lease {id}: it has ended or was never granted; nothing was done");
    Error::new(Code::Err, text)
}
