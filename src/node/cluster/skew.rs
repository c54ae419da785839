//! Detects clocks that stay far apart. A single reading proves nothing, because a report may have been delayed.

use std::collections::BTreeMap;

use crate::raft::{NodeId, Ticks};

/// Clocks that differ by more than this disagree.
const SKEW_MAX_MS: u64 = 2000;

/// How long a disagreement must last before it is reported.
const REPORT_AFTER_MS: u64 = 2000;

pub(crate) fn agree(a_ms: u64, b_ms: u64) -> bool {
    a_ms.abs_diff(b_ms) <= SKEW_MAX_MS
}

/// `a - b`, saturating.
pub(crate) fn difference(a: u64, b: u64) -> i64 {
    let distance = i64::try_from(a.abs_diff(b)).unwrap_or(i64::MAX);
    if a < b { -distance } else { distance }
}

/// How far one clock is ahead of its reference, and for how long they have disagreed by about that much.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Skew {
    ahead_ms: i64,
    since: Option<Ticks>,
    lasted_ms: u64,
}

impl Skew {
    /// Records a reading. Returns the description of a disagreement that has just become worth reporting.
    pub(crate) fn observe(&mut self, ahead_ms: i64, now: Ticks) -> Option<String> {
        let was_reported = self.has_lasted(REPORT_AFTER_MS);
        let is_steady = ahead_ms.abs_diff(self.ahead_ms) <= SKEW_MAX_MS;
        let since = self.since.filter(|_| is_steady).unwrap_or(now);
        self.since = (ahead_ms.unsigned_abs() > SKEW_MAX_MS).then_some(since);
        self.lasted_ms = self.since.map_or(0, |since| now.since(since));
        self.ahead_ms = ahead_ms;
        if was_reported { None } else { self.describe() }
    }

    pub(crate) fn is_large(&self) -> bool {
        self.since.is_some()
    }

    pub(crate) fn has_lasted(&self, ms: u64) -> bool {
        self.lasted_ms >= ms
    }

    /// For example "7200 s ahead of"; `None` unless the disagreement has lasted.
    pub(crate) fn describe(&self) -> Option<String> {
        let seconds = (self.ahead_ms.unsigned_abs() + 500) / 1000;
        let direction = if self.ahead_ms > 0 { "ahead of" } else { "behind" };
        self.has_lasted(REPORT_AFTER_MS)
            .then(|| format!("{seconds} s {direction}"))
    }
}

/// The skew of each member's wall clock against the median.
#[derive(Debug, Default)]
pub(crate) struct MemberSkews {
    median: NodeId,
    skews: BTreeMap<NodeId, Skew>,
}

impl MemberSkews {
    pub(crate) fn observe(&mut self, clocks: &BTreeMap<NodeId, u64>, now: Ticks) {
        let mut sorted: Vec<(u64, NodeId)> = clocks.iter().map(|(id, ms)| (*ms, *id)).collect();
        sorted.sort_unstable();
        let Some(&(median_ms, median)) = sorted.get(sorted.len().saturating_sub(1) / 2) else {
            return;
        };
        self.median = median;
        self.skews.retain(|id, _| clocks.contains_key(id));
        for (ms, id) in sorted {
            if let Some(skew) = self
                .skews
                .entry(id)
                .or_default()
                .observe(difference(ms, median_ms), now)
            {
                tracing::warn!("{}", self.problem(id, &skew));
            }
        }
    }

    pub(crate) fn problems(&self) -> impl Iterator<Item = String> {
        self.skews
            .iter()
            .filter_map(|(id, skew)| Some(self.problem(*id, &skew.describe()?)))
    }

    fn problem(&self, id: NodeId, skew: &str) -> String {
        // Of two clocks, either may be the wrong one.
        let reference = match self.skews.len() {
            2 => format!("that of node {}", self.median),
            _ => "those of the other members".into(),
        };
        format!("the clock of node {id} is {skew} {reference}: check time synchronization (NTP)")
    }
}
