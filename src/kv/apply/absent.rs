//! Detects that a watched key was created and deleted again.
//!
//! An absent key has no revision, so the state machine cannot tell. The change history is therefore searched before the
//! transaction is logged. That finds every change that completed before EXEC was sent, as far back as it reaches.
//!
//! The client's connection searches its own node's history, which may be behind. It then marks the watches with the
//! index that it has reached, and the leader searches the rest and removes the marks. So no entry has one. For a large
//! transaction, the connection first waits until its node is current.

use std::collections::BTreeMap;
use std::task::Poll;

use bytes::Bytes;

use crate::kv::{DbIndex, History, Mutation, Watch, Write};

/// The number of events searched while the history is locked.
const CHUNK_EVENTS: usize = 1024;

/// Added to an index, it takes the place of an absent key's revision. No key has such a revision.
const MARK: u64 = 1 << 63;

impl Watch {
    /// Makes the watch fail in the state machine.
    pub(crate) fn fail(&mut self) {
        self.revision = u64::MAX;
    }

    /// If the key was absent, leaves the changes after this index to the leader.
    pub(crate) fn mark_unchecked_after(&mut self, index: u64) {
        if self.revision == 0 {
            self.revision = MARK + index;
        }
    }

    pub(in crate::kv) fn unchecked_after(&self) -> Option<u64> {
        self.revision
            .checked_sub(MARK)
            .filter(|_| self.revision != u64::MAX)
    }
}

impl Mutation {
    /// Whether it needs [`Write::check_absent_keys`] before it is logged.
    #[inline]
    pub(crate) fn has_unchecked_watch(&self) -> bool {
        matches!(self, Mutation::Transaction { watched, .. }
            if watched.iter().any(|watch| watch.unchecked_after().is_some()))
    }
}

impl Write {
    /// Removes the marks, and fails a watch if an absent key has changed. The history must have every acknowledged
    /// write. Returns the number of events that may have been searched.
    pub(crate) fn check_absent_keys(&mut self, history: &History) -> u64 {
        let Mutation::Transaction { watched, .. } = &mut self.mutation else {
            return 0;
        };
        let mut keys = AbsentKeys::default();
        for watch in watched.iter_mut() {
            match watch.unchecked_after() {
                Some(index) if index <= history.newest() => {
                    keys.insert(watch.db, watch.key.clone(), history.after(index));
                    watch.revision = 0;
                }
                Some(_) => watch.fail(),
                None => {}
            }
        }
        if keys.is_empty() {
            return 0;
        }
        let events = history.end().saturating_sub(keys.next);
        let has_changed = loop {
            if let Poll::Ready(has_changed) = keys.search(history, history.end()) {
                break has_changed;
            }
        };
        if let Some(watch) = watched.first_mut().filter(|_| has_changed) {
            watch.fail();
        }
        events
    }
}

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
        if self.is_empty() || since < self.next {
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
