//! Detects that a watched key was created and deleted again.
//!
//! An absent key has no revision, so the state machine cannot tell. Before EXEC, the connection therefore waits until
//! its node is current, and searches the node's change history. That finds every change that completed before EXEC was
//! sent, as far back as the history reaches.

use std::collections::BTreeMap;
use std::task::Poll;

use bytes::Bytes;

use crate::kv::{DbIndex, History};

/// The number of events searched while the history is locked.
const CHUNK_EVENTS: usize = 1024;

/// The watched keys that were absent, each with the sequence number of the first event after its WATCH.
#[derive(Debug, Default)]
pub(crate) struct AbsentKeys {
    keys: BTreeMap<DbIndex, BTreeMap<Bytes, u64>>,
    /// The next event to search.
    next: u64,
}

impl AbsentKeys {
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub(crate) fn insert(&mut self, db: DbIndex, key: Bytes, since: u64) {
        if self.is_empty() {
            self.next = since;
        }
        self.keys.entry(db).or_default().entry(key).or_insert(since);
    }

    /// Searches the next chunk of the events before `end`. The result is whether a key has changed.
    pub(crate) fn search(&mut self, history: &History, end: u64) -> Poll<bool> {
        let mut result = Poll::Ready(false);
        let events = history
            .since(self.next)
            .take_while(|(sequence, _)| *sequence < end);
        for (sequence, event) in events.take(CHUNK_EVENTS) {
            let since = self.keys.get(&event.db).and_then(|keys| keys.get(event.key));
            // A key that had expired before WATCH may be removed after it.
            if since.is_some_and(|since| sequence >= *since) && !event.is_expiry() {
                return Poll::Ready(true);
            }
            (self.next, result) = (sequence + 1, Poll::Pending);
        }
        result
    }
}
