//! Finds the anchor of a cursor that this node has not cached.

use bytes::Bytes;
use tokio::task::yield_now;

use super::Cursor;
use crate::client::scan::range::CHUNK_KEYS;
use crate::kv::{Scan, prefix_end};
use crate::node::HeldView;

/// A search among the present and the recently removed keys that have a prefix.
pub(super) struct Search<'a> {
    view: &'a HeldView,
    cursor: Cursor,
    prefix: &'a Bytes,
}

impl<'a> Search<'a> {
    pub(super) fn new(view: &'a HeldView, cursor: Cursor, prefix: &'a Bytes) -> Search<'a> {
        Search { view, cursor, prefix }
    }

    /// Alternates between the keys from the hint on, the history from its newest event back, and the keys before the
    /// hint. An anchor near the start of any of the three is found quickly.
    pub(super) async fn run(&self, hint: Option<Bytes>) -> Option<Bytes> {
        let hint = hint
            .filter(|hint| hint.starts_with(self.prefix))
            .unwrap_or_else(|| self.prefix.clone());
        let mut after = Some(Scan::new(hint.clone(), prefix_end(self.prefix)));
        let mut before = Some(Scan::new(self.prefix.clone(), Some(hint)));
        let mut history_end = Some(u64::MAX);
        while after.is_some() || history_end.is_some() || before.is_some() {
            let found = self
                .in_keys(&mut after)
                .or_else(|| self.in_history(&mut history_end))
                .or_else(|| self.in_keys(&mut before));
            if found.is_some() {
                return found;
            }
            yield_now().await;
        }
        None
    }

    /// Searches one batch of keys and leaves the rest in `range`.
    fn in_keys(&self, range: &mut Option<Scan>) -> Option<Bytes> {
        let scan = range.take()?;
        let mut keys = self.view.stored_keys(&scan);
        let found = keys.by_ref().take(CHUNK_KEYS).find(|key| self.is_anchor(key));
        *range = keys
            .next()
            .map(Bytes::copy_from_slice)
            .map(|from| Scan { from, ..scan });
        found.map(Bytes::copy_from_slice)
    }

    /// Searches the batch of events before the sequence number `end`, and moves `end` back.
    fn in_history(&self, end: &mut Option<u64>) -> Option<Bytes> {
        let before = end.take()?;
        self.view.with_history(|history| {
            let before = before.min(history.end());
            let events = history.since(before.saturating_sub(CHUNK_KEYS as u64));
            let mut events = events.take_while(|(sequence, _)| *sequence < before).peekable();
            *end = events.peek().map(|(sequence, _)| *sequence);
            let db = self.view.selected();
            let (_, event) = events
                .find(|(_, event)| event.db == db && event.is_removal() && self.is_anchor(event.key))?;
            Some(Bytes::copy_from_slice(event.key))
        })
    }

    fn is_anchor(&self, key: &[u8]) -> bool {
        key.starts_with(self.prefix) && self.cursor.points_to(self.view, key)
    }
}
