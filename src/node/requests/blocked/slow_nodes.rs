//! Finds the followers that keep accepting their offers late, and so delay the other consumers of those keys.

use std::collections::BTreeMap;

use crate::raft::Ticks;

/// `STATUS` names a node after this many acceptances in a row that took this long, and for this long afterwards.
const SLOW_IN_A_ROW: u32 = 3;
const SLOW_MS: u64 = 50;
const REPORTED_MS: u64 = 10_000;

/// By node.
#[derive(Debug, Default)]
pub(super) struct SlowNodes(BTreeMap<u64, Timing>);

#[derive(Debug, Default)]
struct Timing {
    /// The index of the node's oldest offer that it has not accepted, and since when that is so.
    awaited: Option<(u64, Ticks)>,
    slow_in_a_row: u32,
    accepted_at: Ticks,
}

impl SlowNodes {
    pub(super) fn on_awaited(&mut self, node: u64, index: u64, now: Ticks) {
        let awaited = &mut self.0.entry(node).or_default().awaited;
        if awaited.is_none_or(|(old, _)| old != index) {
            *awaited = Some((index, now));
        }
    }

    pub(super) fn on_accepted(&mut self, node: u64, index: u64, now: Ticks) {
        if let Some(timing) = self.0.get_mut(&node)
            && let Some((_, since)) = timing.awaited.take_if(|(awaited, _)| *awaited == index)
        {
            timing.accepted_at = now;
            timing.slow_in_a_row = match now.since(since) >= SLOW_MS {
                true => timing.slow_in_a_row.saturating_add(1),
                false => 0,
            };
        }
    }

    pub(super) fn list(&self, now: Ticks) -> Vec<u64> {
        let is_slow = |timing: &Timing| {
            timing.slow_in_a_row >= SLOW_IN_A_ROW && now.since(timing.accepted_at) < REPORTED_MS
        };
        self.0
            .iter()
            .filter(|(_, timing)| is_slow(timing))
            .map(|(node, _)| *node)
            .collect()
    }
}
