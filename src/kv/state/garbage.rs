//! Removed data that is too large to drop on the event loop.

use std::fmt;

use super::dedup::once::Tokens;
use super::dedup::session::Sessions;
use super::lease::Leases;
use crate::kv::keyspace::Keyspace;
use crate::kv::types::value::Value;
use crate::kv::{DbIndex, Store};

/// Flushed keys, large collections or a replaced state. Dropping a million keys takes a large part of a second.
#[derive(Clone, Default)]
pub struct Garbage {
    keyspaces: Vec<Keyspace>,
    collections: Vec<Value>,
    tables: Option<(Leases, Sessions, Tokens)>,
    bulk_deletion: Option<BulkDeletion>,
}

/// What an entry has deleted with commands that remove many keys at once, for the audit log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BulkDeletion {
    /// The first such command.
    pub(crate) command: &'static str,
    pub(crate) keys: usize,
    /// `None` if the commands cover several databases.
    pub(crate) db: Option<DbIndex>,
}

impl Garbage {
    pub(crate) fn bulk_deletion(&self) -> Option<BulkDeletion> {
        self.bulk_deletion
    }

    /// Whether dropping it is cheaper than starting a thread to do so.
    pub fn is_small(&self) -> bool {
        self.tables.is_none()
            && self.collections.is_empty()
            && self.keyspaces.iter().map(Keyspace::len).sum::<usize>() < 1000
            && self.keyspaces.iter().map(Keyspace::bytes).sum::<u64>() < 1 << 20
    }
}

impl From<Store> for Garbage {
    /// Wraps a state that has been replaced.
    fn from(store: Store) -> Garbage {
        Garbage {
            keyspaces: store.databases.into_keyspaces(),
            collections: store.journal.retired,
            tables: Some((store.leases, store.sessions, store.tokens)),
            bulk_deletion: None,
        }
    }
}

impl fmt::Debug for Garbage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Garbage").finish_non_exhaustive()
    }
}

impl Store {
    /// Keeps flushed keys until the next entry.
    pub(super) fn discard(&mut self, keys: Keyspace) {
        self.garbage.get_or_insert_default().keyspaces.push(keys);
    }

    /// Records a deletion with the garbage, for which the node checks after each entry anyway.
    #[cold]
    pub(in crate::kv) fn note_bulk_deletion(
        &mut self,
        command: &'static str,
        db: Option<DbIndex>,
        keys: usize,
    ) {
        if keys > 0 {
            let noted = &mut self.garbage.get_or_insert_default().bulk_deletion;
            let noted = noted.get_or_insert(BulkDeletion { command, keys: 0, db });
            noted.keys += keys;
            noted.db = db.filter(|_| noted.db == db);
        }
    }

    /// Takes what the last entry removed, so that the caller can drop it in the background. Otherwise the next entry
    /// drops it.
    pub fn take_garbage(&mut self) -> Option<Garbage> {
        if !self.journal.retired.is_empty() {
            let garbage = self.garbage.get_or_insert_default();
            garbage.collections.append(&mut self.journal.retired);
        }
        // The usual case returns early, because `take` copies the whole value even if it is `None`.
        self.garbage.as_ref()?;
        self.garbage.take()
    }

    /// [`Store::take_garbage`] for a copy whose changes are not recorded. They would keep the flushed keys alive.
    pub(crate) fn take_unrecorded_garbage(&mut self) -> Option<Garbage> {
        self.journal.changes.forget();
        self.take_garbage()
    }
}
