//! The prefixes of clients in broadcasting mode. As in Redis, each prefix causes one message per event loop iteration.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::queue::{Invalidation, Memory};
use crate::kv::DbIndex;
use crate::node::feeds::prefixes::matching;

/// Changed keys. Each has the ID of the client that made all of its changes, if that client is not to be told.
type Changes = BTreeMap<(DbIndex, Bytes), Option<u64>>;

#[derive(Debug, Default)]
pub(super) struct Broadcasts {
    clients: BTreeMap<Bytes, BTreeSet<u64>>,
    /// The changes of this iteration, by prefix.
    changes: BTreeMap<Bytes, Changes>,
}

impl Broadcasts {
    /// The number of distinct prefixes.
    pub(super) fn len(&self) -> usize {
        self.clients.len()
    }

    pub(super) fn insert(&mut self, prefix: Bytes, client: u64) {
        self.clients.entry(prefix).or_default().insert(client);
    }

    pub(super) fn remove(&mut self, prefix: &[u8], client: u64) {
        if let Some(clients) = self.clients.get_mut(prefix) {
            clients.remove(&client);
            if clients.is_empty() {
                self.clients.remove(prefix);
            }
        }
    }

    /// Records a change of which `writer` is not told. Returns the number of prefixes that match.
    pub(super) fn record(&mut self, db: DbIndex, key: &[u8], writer: Option<u64>) -> usize {
        let (mut name, mut count) = (None, 0);
        for (prefix, _) in matching(&self.clients, key) {
            let name = name.get_or_insert_with(|| Bytes::copy_from_slice(key));
            let changes = self.changes.entry(prefix.clone()).or_default();
            let known = changes.entry((db, name.clone())).or_insert(writer);
            if *known != writer {
                *known = None;
            }
            count += 1;
        }
        count
    }

    pub(super) fn discard(&mut self) {
        self.changes.clear();
    }

    /// Passes the recorded changes to `send`, with the ID of each client that is to be told. Each client that has
    /// changes of its own needs a copy of the others. Once `steps` keys are copied, such clients lose all keys instead.
    pub(super) fn flush(
        &mut self,
        memory: &Arc<Memory>,
        mut steps: usize,
        mut send: impl FnMut(u64, Invalidation),
    ) {
        for (prefix, changes) in std::mem::take(&mut self.changes) {
            let writers: BTreeSet<u64> = changes.values().flatten().copied().collect();
            let shared = Invalidation::of(changes.keys().cloned().collect(), memory);
            for client in self.clients.get(&prefix).into_iter().flatten() {
                if !writers.contains(client) {
                    send(*client, shared.clone());
                    continue;
                }
                let Some(left) = steps.checked_sub(changes.len()) else {
                    send(*client, Invalidation::All);
                    continue;
                };
                steps = left;
                let of_others = changes.iter().filter(|(_, writer)| **writer != Some(*client));
                let keys: Vec<_> = of_others.map(|(key, _)| key.clone()).collect();
                if !keys.is_empty() {
                    send(*client, Invalidation::of(keys, memory));
                }
            }
        }
    }
}
