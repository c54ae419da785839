//! The keyspaces of all databases, and their totals.
//!
//! Only a database that has keys, or has been swapped, takes memory or contributes to the hash. Database 0 contributes
//! what the single keyspace of the lower feature levels does.
//!
//! A write names the database in which it starts, in a prefix that is omitted for database 0. Within a transaction or
//! a script's effects, `SELECT` is a step that switches the handle. `SWAPDB` exchanges two keyspaces in O(1), and
//! records its index in each as the lowest revision of its keys. Below feature level 3, `FLUSHALL` is logged as
//! `FLUSHDB`.

use std::collections::BTreeMap;
use std::iter::once;
use std::ops::Bound;
use std::sync::LazyLock;

use crate::kv::DbIndex;
use crate::kv::keyspace::{Keyspace, hash_words};

#[derive(Clone, Debug, Default)]
pub(super) struct Databases {
    zero: Keyspace,
    others: BTreeMap<DbIndex, Keyspace>,
    /// The one of `others` that was last lent for writing.
    open: Option<DbIndex>,
    /// The totals of `others` without `open`. They keep the cost of an entry independent of the number of databases.
    settled: Totals,
}

/// Wrapping sums over databases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals {
    pub(super) keys: u64,
    pub(super) expiring: u64,
    pub(super) bytes: u64,
    pub(super) index_bytes: u64,
    pub(super) saved_bytes: u64,
    pub(super) saved_in_large_sets: u64,
    /// The contribution to the state hash.
    pub(super) weight: u64,
}

/// The size of a database, for `INFO`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DatabaseSize {
    pub(crate) db: DbIndex,
    pub(crate) keys: u64,
    pub(crate) expiring_keys: u64,
}

impl Totals {
    #[inline]
    fn of(db: DbIndex, keys: &Keyspace) -> Totals {
        Totals {
            keys: keys.len() as u64,
            expiring: keys.expiring_len() as u64,
            bytes: keys.bytes(),
            index_bytes: keys.correction().index_bytes,
            saved_bytes: keys.correction().saved_bytes,
            saved_in_large_sets: keys.correction().saved_in_large_sets,
            weight: weight(db, keys.sum(), keys.swapped_at),
        }
    }

    #[inline]
    fn combine(self, other: Totals, operator: impl Fn(u64, u64) -> u64) -> Totals {
        Totals {
            keys: operator(self.keys, other.keys),
            expiring: operator(self.expiring, other.expiring),
            bytes: operator(self.bytes, other.bytes),
            index_bytes: operator(self.index_bytes, other.index_bytes),
            saved_bytes: operator(self.saved_bytes, other.saved_bytes),
            saved_in_large_sets: operator(self.saved_in_large_sets, other.saved_in_large_sets),
            weight: operator(self.weight, other.weight),
        }
    }
}

/// What a database adds to the state hash, given the sum of its records' weights.
#[inline]
pub(super) fn weight(db: DbIndex, sum: u64, swapped_at: u64) -> u64 {
    if swapped_at == 0 && (db == DbIndex::ZERO || sum == 0) {
        return sum;
    }
    hash_words([u64::from_le_bytes(*b"database"), db.get().into(), sum, swapped_at])
}

fn is_used(keys: &Keyspace) -> bool {
    keys.len() > 0 || keys.swapped_at > 0
}

impl Databases {
    #[inline]
    pub(super) fn get(&self, db: DbIndex) -> &Keyspace {
        if db == DbIndex::ZERO {
            &self.zero
        } else {
            self.other(db)
        }
    }

    #[inline(never)]
    fn other(&self, db: DbIndex) -> &Keyspace {
        static EMPTY: LazyLock<Keyspace> = LazyLock::new(Keyspace::default);
        self.others.get(&db).unwrap_or_else(|| &EMPTY)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, db: DbIndex) -> &mut Keyspace {
        if db == DbIndex::ZERO {
            &mut self.zero
        } else {
            self.open(db)
        }
    }

    #[inline(never)]
    fn open(&mut self, db: DbIndex) -> &mut Keyspace {
        if self.open != Some(db) {
            if let Some(last) = self.open.replace(db) {
                self.settled = self.settled.combine(self.totals_of(last), u64::wrapping_add);
                if !is_used(self.get(last)) {
                    self.others.remove(&last);
                }
            }
            self.settled = self.settled.combine(self.totals_of(db), u64::wrapping_sub);
        }
        self.others.entry(db).or_default()
    }

    /// The databases that are in use, in order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (DbIndex, &Keyspace)> {
        let others = self.others.iter().map(|(db, keys)| (*db, keys));
        once((DbIndex::ZERO, &self.zero))
            .chain(others)
            .filter(|(_, keys)| is_used(keys))
    }

    /// The next database that takes memory.
    pub(super) fn after(&self, db: DbIndex) -> Option<DbIndex> {
        let mut later = self.others.range((Bound::Excluded(db), Bound::Unbounded));
        later.next().map(|(db, _)| *db)
    }

    /// Unlike [`Databases::get_mut`], it does not track the totals, so the caller must not change the content.
    pub(super) fn existing_mut(&mut self, db: DbIndex) -> Option<&mut Keyspace> {
        match db == DbIndex::ZERO {
            true => Some(&mut self.zero),
            false => self.others.get_mut(&db),
        }
    }

    pub(super) fn into_keyspaces(self) -> Vec<Keyspace> {
        once(self.zero).chain(self.others.into_values()).collect()
    }

    #[inline]
    pub(super) fn totals(&self) -> Totals {
        let zero = Totals::of(DbIndex::ZERO, &self.zero);
        match self.open {
            None => zero,
            Some(open) => zero.combine(self.totals_of_others(open), u64::wrapping_add),
        }
    }

    #[inline(never)]
    fn totals_of_others(&self, open: DbIndex) -> Totals {
        self.settled.combine(self.totals_of(open), u64::wrapping_add)
    }

    fn totals_of(&self, db: DbIndex) -> Totals {
        Totals::of(db, self.get(db))
    }

    /// The earliest expiry of any key, and its database.
    pub(super) fn next_expiry(&self) -> Option<(u64, DbIndex)> {
        let first = self.zero.next_expiry().map(|at| (at, DbIndex::ZERO));
        if self.others.is_empty() {
            return first;
        }
        self.iter()
            .filter_map(|(db, keys)| Some((keys.next_expiry()?, db)))
            .min()
    }

    /// Recomputes and checks the totals and each keyspace.
    #[cfg(test)]
    pub(super) fn check(&self) {
        let mut totals = Totals::default();
        for (db, keys) in self.iter() {
            keys.check();
            totals = totals.combine(Totals::of(db, keys), u64::wrapping_add);
        }
        assert_eq!(totals, self.totals());
        assert!(
            self.others
                .iter()
                .all(|(db, keys)| is_used(keys) || self.open == Some(*db))
        );
    }
}
