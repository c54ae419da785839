//! The recorded pops of links, from which a new link learns what the last one has left unconfirmed.
//!
//! Unlike a reply in the journal, a row outlives the proxy's acknowledgement, because the confirmation that follows it
//! can be lost with the node.

use std::collections::BTreeMap;

use crate::base::limits::LINKED_POP_MS;
use crate::kv::{PopFate, Store};

/// The table is searched for settled rows when it has doubled, and has at least this many.
const PRUNED_MIN: usize = 256;

/// The approximate memory of a row.
const ROW_BYTES: usize = 80;

/// Bounded by twice the recorded pops of the state.
#[derive(Debug, Default)]
pub(super) struct LinkedPops {
    /// By the client's token and the number of its request.
    rows: BTreeMap<(u128, u64), Row>,
    pruned_len: usize,
}

#[derive(Debug)]
struct Row {
    receipt: u64,
    /// The log time of its entry.
    time_ms: u64,
    /// Whether this node has renewed it as the leader.
    is_renewed: bool,
}

impl LinkedPops {
    pub(super) fn bytes(&self) -> usize {
        self.rows.len() * ROW_BYTES
    }

    pub(super) fn add(&mut self, request: (u128, u64), receipt: u64, time_ms: u64) {
        let is_renewed = false;
        self.rows.insert(
            request,
            Row {
                receipt,
                time_ms,
                is_renewed,
            },
        );
    }

    #[inline]
    pub(super) fn prune_if_grown(&mut self, store: &Store) {
        if self.rows.len() >= PRUNED_MIN.max(2 * self.pruned_len) {
            self.rows.retain(|_, row| store.receipt(row.receipt).is_some());
            self.pruned_len = self.rows.len();
        }
    }

    /// The numbers and the receipts of a client's pops. Some may be settled.
    pub(super) fn of(&self, token: u128) -> Vec<(u64, u64)> {
        let own = self.rows.range((token, 0)..=(token, u64::MAX));
        own.map(|((_, number), row)| (*number, row.receipt)).collect()
    }

    /// The receipts that are due by `due_ms`, and for which a link may still resume. However long an outage has
    /// lasted, each gets one renewal.
    pub(super) fn renew(&mut self, store: &Store, due_ms: u64) -> Vec<u64> {
        let is_due =
            |row: &&mut Row| matches!(store.receipt(row.receipt), Some((PopFate::Open, at)) if at <= due_ms);
        let renew = |row: &mut Row| {
            let is_first = !std::mem::replace(&mut row.is_renewed, true);
            (is_first || due_ms < row.time_ms + LINKED_POP_MS).then_some(row.receipt)
        };
        self.rows.values_mut().filter(is_due).filter_map(renew).collect()
    }
}
