//! Finds the elements that the committed log returns to their keys: recorded pops, and also
//! offers and unsent pops.
//!
//! No client learns of an offer that is undone, and a search that had to guess them would not end. So the queue's
//! history gets them from here, at the instants at which their entries were committed. A healthy cluster returns
//! nothing.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use raftline::kv::{LogEntry, Store};
use raftline::unstable::{self, OpenOffer};

use super::World;

/// A recorded pop returns after 5 s of log time without a confirmation. Log time runs up to 10% slow.
const REDELIVERY_MS: u64 = 5000 * 10 / 9;
/// The same for a pop that first waits for its link to resume.
const LINKED_REDELIVERY_MS: u64 = REDELIVERY_MS + 30_000 * 10 / 9;

#[derive(Default)]
pub struct Returns {
    open: BTreeMap<(u64, u64), Offer>,
    /// Each with the time at which it was undone.
    pub(super) undone: Vec<(Offer, u64)>,
    /// One element of each pop that a node has returned because it could not deliver the reply, and the time.
    pub(super) pops: Vec<(u64, u64)>,
    /// The tokens of those returns. A retry has no effect.
    tokens: BTreeSet<u64>,
    /// The elements of recorded and of unsent pops that have returned.
    pub(super) redelivered: usize,
    /// The number of offers and tokens, and of those elements, that had an explanation.
    explained: (usize, usize),
}

pub(super) struct Offer {
    pub(super) made_at: u64,
    pub(super) made: OpenOffer,
}

impl Returns {
    pub(super) fn count(&self) -> usize {
        self.undone.len() + self.redelivered
    }

    /// `store` is the state after the entry.
    pub(super) fn on_applied(&mut self, store: &Store, bytes: &Bytes, now: u64) {
        self.redelivered = unstable::redelivered(store) as usize;
        let mut ended = std::mem::take(&mut self.open);
        for made in unstable::open_offers(store) {
            let (id, made_at) = (made.id, now);
            self.open
                .insert(id, ended.remove(&id).unwrap_or(Offer { made_at, made }));
        }
        let (_, entry) = LogEntry::decode(bytes.clone()).expect("a valid entry");
        if !unstable::settles_offer(&entry) {
            self.undone.extend(ended.into_values().map(|offer| (offer, now)));
        }
        if let Some((token, elements)) = unstable::returned_pop(&entry)
            && self.tokens.insert(token)
        {
            let element = elements
                .last()
                .and_then(|element| marked_elements(element).next());
            self.pops.extend(element.map(|element| (element, now)));
        }
    }
}

impl World {
    /// Checks that a fault or a departure explains what the new entries have returned.
    pub(super) fn check_returns(&mut self) {
        let returns = &mut self.readers.returns;
        let counts = (returns.undone.len() + returns.tokens.len(), returns.redelivered);
        let explained = std::mem::replace(&mut returns.explained, counts);
        let delay_ms = match (counts.0 > explained.0, self.proxy.is_some()) {
            (true, _) => 0,
            (false, true) => LINKED_REDELIVERY_MS,
            (false, false) => REDELIVERY_MS,
        };
        assert!(
            counts == explained || !self.is_untroubled_for(delay_ms),
            "an element returns only for a reason: no fault and no departure explains the entry at {}",
            self.readers.store().applied()
        );
    }
}

/// The numbers that are written as `@7@`.
pub(super) fn marked_elements(bytes: &[u8]) -> impl Iterator<Item = u64> {
    let parts = bytes.split(|byte| *byte == b'@');
    parts.filter_map(|part| str::from_utf8(part).ok()?.parse().ok())
}
