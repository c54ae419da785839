//! A table of entries with deadlines: leases, sessions or tokens.
//!
//! - `deadlines` has (deadline, key) for exactly the entries of the map.
//! - `sum` is the wrapping sum of [`Timed::weight`] over all of them, as in `keyspace`.
//! - `ledger` counts them and their [`Timed::bytes`], in total and per owner.

use std::collections::BTreeMap;

use imbl::OrdSet;

use crate::base::tree::{Headed, Tree};
use crate::kv::User;

/// An entry of a table.
pub(in crate::kv) trait Timed<K>: Clone {
    /// When the entry expires, as Unix time in milliseconds.
    fn deadline_ms(&self) -> u64;

    /// What the entry adds to the state's hash.
    fn weight(&self, key: &K) -> u64;

    /// The user who created the entry.
    fn owner<'a>(&'a self, key: &'a K) -> &'a User;

    /// The entry's approximate size, for tables that are bounded in bytes.
    fn bytes(&self, _key: &K) -> u64 {
        0
    }
}

/// An amount of a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::kv) struct Usage {
    pub(in crate::kv) entries: u64,
    pub(in crate::kv) bytes: u64,
}

/// The usage of a table, in total and for each user who owns an entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::kv) struct Ledger {
    total: Usage,
    owners: BTreeMap<User, Usage>,
}

impl Ledger {
    pub(in crate::kv) fn total(&self) -> Usage {
        self.total
    }

    pub(in crate::kv) fn of(&self, owner: &User) -> Usage {
        self.owners.get(owner).copied().unwrap_or_default()
    }

    pub(in crate::kv) fn owners(&self) -> impl Iterator<Item = &User> {
        self.owners.keys()
    }

    /// Returns an equal user that shares its memory with the table's other entries.
    pub(in crate::kv) fn intern(&self, user: &User) -> User {
        self.owners
            .get_key_value(user)
            .map_or(user, |(known, _)| known)
            .clone()
    }

    fn add(&mut self, owner: &User, bytes: u64) {
        for usage in [&mut self.total, self.owners.entry(owner.clone()).or_default()] {
            usage.entries += 1;
            usage.bytes += bytes;
        }
    }

    fn subtract(&mut self, owner: &User, bytes: u64) {
        let Some(own) = self.owners.get_mut(owner) else {
            return;
        };
        for usage in [&mut self.total, &mut *own] {
            usage.entries -= 1;
            usage.bytes -= bytes;
        }
        if own.entries == 0 {
            self.owners.remove(owner);
        }
    }
}

/// The entries, with their deadline index and totals.
#[derive(Clone)]
pub(in crate::kv) struct Table<K, V> {
    map: Tree<K, V>,
    deadlines: OrdSet<(u64, K)>,
    sum: u64,
    ledger: Ledger,
}

impl<K, V> Default for Table<K, V> {
    fn default() -> Table<K, V> {
        Table {
            map: Tree::default(),
            deadlines: OrdSet::new(),
            sum: 0,
            ledger: Ledger::default(),
        }
    }
}

impl<K: Headed, V: Timed<K>> Table<K, V> {
    pub(in crate::kv) fn get(&self, key: &K) -> Option<&V> {
        self.map.get(key)
    }

    /// Inserts or replaces an entry.
    pub(in crate::kv) fn put(&mut self, key: K, value: V) {
        let deadline = value.deadline_ms();
        self.count(&key, &value);
        if let Some(old) = self.map.insert(key.clone(), value) {
            self.discount(&key, &old);
            if old.deadline_ms() == deadline {
                return;
            }
            self.deadlines.remove(&(old.deadline_ms(), key.clone()));
        }
        self.deadlines.insert((deadline, key));
    }

    /// Changes an entry, if it is there. Its owner must stay the same.
    pub(in crate::kv) fn update(&mut self, key: &K, change: impl FnOnce(&mut V)) {
        let Some(value) = self.map.get_mut(key) else {
            return;
        };
        let (weight, bytes, deadline) = (value.weight(key), value.bytes(key), value.deadline_ms());
        change(value);
        self.sum = self.sum.wrapping_sub(weight).wrapping_add(value.weight(key));
        if value.bytes(key) != bytes {
            self.ledger.add(value.owner(key), value.bytes(key));
            self.ledger.subtract(value.owner(key), bytes);
        }
        if value.deadline_ms() != deadline {
            self.deadlines.remove(&(deadline, key.clone()));
            self.deadlines.insert((value.deadline_ms(), key.clone()));
        }
    }

    pub(in crate::kv) fn remove(&mut self, key: &K) -> Option<V> {
        let old = self.map.remove(key)?;
        self.discount(key, &old);
        self.deadlines.remove(&(old.deadline_ms(), key.clone()));
        Some(old)
    }

    /// Removes the first entry by (deadline, key) if it is due.
    pub(in crate::kv) fn remove_first_due(&mut self, time_ms: u64) -> bool {
        let due = self.first_due(time_ms);
        due.is_some_and(|key| self.remove(&key).is_some())
    }

    /// The first entry by (deadline, key), if it ends at or before this time.
    pub(in crate::kv) fn first_due(&self, time_ms: u64) -> Option<K> {
        let (deadline, key) = self.deadlines.get_min()?;
        (*deadline <= time_ms).then(|| key.clone())
    }

    /// The earliest deadline from this (deadline, key) on.
    pub(in crate::kv) fn next_deadline_from(&self, from: (u64, K)) -> Option<u64> {
        self.deadlines.range(from..).next().map(|(deadline, _)| *deadline)
    }

    pub(in crate::kv) fn next_deadline(&self) -> Option<u64> {
        self.deadlines.get_min().map(|(deadline, _)| *deadline)
    }

    /// All entries, in the order of their keys; a copy is O(1).
    pub(in crate::kv) fn map(&self) -> &Tree<K, V> {
        &self.map
    }

    pub(in crate::kv) fn len(&self) -> usize {
        self.map.len()
    }

    /// The greatest key.
    pub(in crate::kv) fn last(&self) -> Option<&K> {
        self.map.last().map(|(key, _)| key)
    }

    pub(in crate::kv) fn sum(&self) -> u64 {
        self.sum
    }

    pub(in crate::kv) fn bytes(&self) -> u64 {
        self.ledger.total.bytes
    }

    pub(in crate::kv) fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    fn count(&mut self, key: &K, value: &V) {
        self.sum = self.sum.wrapping_add(value.weight(key));
        self.ledger.add(value.owner(key), value.bytes(key));
    }

    fn discount(&mut self, key: &K, value: &V) {
        self.sum = self.sum.wrapping_sub(value.weight(key));
        self.ledger.subtract(value.owner(key), value.bytes(key));
    }
}

impl<K: Headed, V: Timed<K>> FromIterator<(K, V)> for Table<K, V> {
    /// Faster than repeated `put`s.
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Table<K, V> {
        let map: Tree<K, V> = entries.into_iter().collect();
        let mut ledger = Ledger::default();
        for (key, value) in &map {
            ledger.add(value.owner(key), value.bytes(key));
        }
        let deadline = |(key, value): (&K, &V)| (value.deadline_ms(), key.clone());
        Table {
            deadlines: map.iter().map(deadline).collect(),
            sum: weigh(&map),
            ledger,
            map,
        }
    }
}

/// Recomputes the total weight of the entries.
pub(in crate::kv) fn weigh<K: Headed, V: Timed<K>>(map: &Tree<K, V>) -> u64 {
    map.iter()
        .fold(0, |sum, (key, value)| sum.wrapping_add(value.weight(key)))
}

#[cfg(test)]
impl<K: Headed + std::fmt::Debug, V: Timed<K>> Table<K, V> {
    /// Simulates additional memory use.
    pub(in crate::kv) fn fill(&mut self, bytes: u64) {
        self.ledger.total.bytes += bytes;
    }

    /// Recomputes and checks the index and totals.
    pub(in crate::kv) fn check(&self) {
        let again: Table<K, V> = self.map.iter().map(|(k, v)| (k.clone(), v.clone())).collect();
        assert_eq!(self.deadlines, again.deadlines);
        assert_eq!((self.sum, &self.ledger), (again.sum, &again.ledger));
    }
}
