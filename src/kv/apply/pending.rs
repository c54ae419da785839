//! Predicts whether the entries that a node has received, but not applied, can change the reply to a read.
//!
//! Many entries change keys that they do not name. So this module lists the ways in which a known entry reaches a key,
//! and every other entry counts as changing every reply.
//!
//! | A key can change because | Detected by |
//! | --- | --- |
//! | A command, a step or a script's effect names it | The hashes of the named keys, in any database |
//! | A waiter takes from it or moves to it, or such an offer is undone | The table of waiters, and the added ones |
//! | It or one of its fields is due at an entry's time | The latest time of the entries |
//! | Its lease is due at that time | The earliest deadline of any lease |
//!
//! Debug builds and the simulation check the predictions against the applied entries (`node::requests::local_reads`).

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::kv::commands::collections::tables::TableSample;
use crate::kv::{
    Confirmation, Db, EvictKeys, ExpireDue, LogEntry, Mutation, Read, RenewLease, Scope, SettleOffer,
    SettleReceipts, UpdateWaiters,
};

/// What a run of consecutive entries can change. The caller bounds their size.
#[derive(Debug, Default)]
pub(crate) struct PendingChanges {
    /// The last entry that names each key, by the key's hash.
    last_named: BTreeMap<u64, u64>,
    /// The same as pairs of an index and a hash, in the order of the log.
    named: VecDeque<(u64, u64)>,
    /// The last entry that may change any key.
    last_unlisted: u64,
    time_ms: u64,
}

impl Read {
    /// Whether its reply depends only on the keys that it names.
    pub(crate) fn has_fixed_keys(&self) -> bool {
        self.scope().keys().next().is_some()
    }

    /// Whether it picks elements at random, so that two states with the same keys give different replies.
    pub(crate) fn is_random(&self) -> bool {
        self.is::<TableSample>()
    }
}

impl PendingChanges {
    /// The latest time of any entry that was added.
    pub(crate) fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// Adds the next entry that has a command.
    pub(crate) fn add(&mut self, index: u64, entry: Bytes) {
        let is_listed = match LogEntry::decode(entry) {
            Ok((time_ms, LogEntry::Write(write))) => {
                self.time_ms = self.time_ms.max(time_ms);
                write.mutation().parts().all(|part| self.add_part(index, &part))
            }
            Ok((_, LogEntry::Control(_))) | Err(_) => false,
        };
        if !is_listed {
            self.last_unlisted = index;
        }
    }

    /// Returns whether the part reaches keys only in the ways that this module detects.
    fn add_part(&mut self, index: u64, part: &Mutation) -> bool {
        let mut name = |key: &Bytes| {
            let hash = xxh3_64(key);
            if self.last_named.insert(hash, index) != Some(index) {
                self.named.push_back((index, hash));
            }
        };
        match part.scope() {
            scope @ (Scope::Key(_)
            | Scope::LeasedKey(..)
            | Scope::TwoKeys(..)
            | Scope::KeysAcross(..)
            | Scope::Keys(_)
            | Scope::Pairs(_)
            | Scope::Channel { .. }) => scope.keys().for_each(name),
            Scope::Prefix(_) | Scope::AllKeys | Scope::Databases(..) | Scope::Everything | Scope::Listing => {
                return false;
            }
            Scope::Owned(_) => return part.is::<RenewLease>(),
            Scope::Internal => {
                if let Some(eviction) = part.as_op::<EvictKeys>() {
                    eviction.keys.iter().for_each(|(_, key)| name(key));
                } else if let Some(update) = part.as_op::<UpdateWaiters>() {
                    for waiter in &update.added {
                        waiter
                            .sources
                            .iter()
                            .chain(&waiter.destination())
                            .for_each(&mut name);
                    }
                } else if let Some(receipts) = part.as_op::<SettleReceipts>() {
                    return receipts.returned.is_empty();
                } else {
                    return part.is::<ExpireDue>() || part.is::<SettleOffer>() || part.is::<Confirmation>();
                }
            }
        }
        true
    }

    /// Forgets the entries up to this index.
    pub(crate) fn forget_through(&mut self, applied: u64) {
        while let Some((index, hash)) = self.named.front().copied()
            && index <= applied
        {
            self.named.pop_front();
            if self.last_named.get(&hash) == Some(&index) {
                self.last_named.remove(&hash);
            }
        }
    }

    /// Whether the entries after the state of `db` can change the reply. They must all have been added.
    pub(crate) fn may_change(&self, db: Db<'_>, read: &Read) -> bool {
        let store = db.store();
        let time_ms = self.time_ms.max(store.time_ms);
        let is_due = |deadline_ms: Option<u64>| deadline_ms.is_some_and(|at| at <= time_ms);
        if !read.has_fixed_keys()
            || self.last_unlisted > store.applied
            || is_due(store.leases.next_deadline())
        {
            return true;
        }
        let has_due_keys = is_due(store.next_key_expiry());
        read.scope().keys().any(|key| {
            self.last_named.contains_key(&xxh3_64(key))
                || store.waiters.involves(db.index(), key)
                || has_due_keys && db.stored(key).is_some_and(|record| record.has_due_part(time_ms))
        })
    }
}
