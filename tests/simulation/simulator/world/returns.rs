//! Finds the elements that the committed log returns to their keys, from feature level 6.
//!
//! No client learns of an offer that is undone, and a search that had to guess them would not end. So the queue's
//! history gets them from here, at the instants at which their entries were committed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use raftline::kv::{FeatureLevel, LogEntry, Store};

#[derive(Default)]
pub struct Returns {
    /// By index and position.
    open: BTreeMap<(u64, u64), Offer>,
    /// Each with the time at which it was undone.
    pub(super) undone: Vec<(Offer, u64)>,
    /// One element of each pop that a node has returned because it could not deliver the reply, and the time.
    pub(super) pops: Vec<(u64, u64)>,
    /// The tokens of those returns. A retry has no effect.
    tokens: BTreeSet<String>,
}

pub(super) struct Offer {
    pub(super) made_at: u64,
    /// The debug form of the operation.
    pub(super) command: String,
    pub(super) elements: Vec<u64>,
}

impl Returns {
    /// `store` is the state after the entry.
    pub(super) fn on_applied(&mut self, store: &Store, entry: &Bytes, now: u64) {
        if store.level() < FeatureLevel::V6 {
            return;
        }
        let is = |name| format!("{:?}", LogEntry::decode(entry.clone())).contains(name);
        let mut ended = std::mem::take(&mut self.open);
        for line in format!("{store:#?}").lines() {
            if let [index, position, command, reply] = line.split('\t').collect::<Vec<_>>()[..] {
                let id = (
                    index.parse().expect("an index"),
                    position.parse().expect("a position"),
                );
                let offer = ended.remove(&id).unwrap_or_else(|| Offer {
                    made_at: now,
                    command: command.into(),
                    elements: marked_elements(reply.as_bytes()).collect(),
                });
                self.open.insert(id, offer);
            }
        }
        if !ended.is_empty() && !is("SettleOffer") {
            self.undone.extend(ended.into_values().map(|offer| (offer, now)));
        }
        if let Some(element) = marked_elements(entry).last().filter(|_| is("ReturnPopped"))
            && self.tokens.insert(token_of(entry))
        {
            self.pops.push((element, now));
        }
    }
}

fn token_of(entry: &Bytes) -> String {
    let text = format!("{:?}", LogEntry::decode(entry.clone()));
    let token = text.split('"').find(|part| part.starts_with("__raftline__:"));
    token.expect("a return has a token").into()
}

/// The numbers that are written as `@7@`.
pub(super) fn marked_elements(bytes: &[u8]) -> impl Iterator<Item = u64> {
    let parts = bytes.split(|byte| *byte == b'@');
    parts.filter_map(|part| str::from_utf8(part).ok()?.parse().ok())
}
