//! The release that each other member named in its handshake, and its latest [`Report`].

use std::collections::BTreeMap;

use crate::raft::{NodeId, Ticks};
use crate::transport::{Release, Report};

/// A report older than this is ignored. Members report every second.
const REPORT_MAX_AGE_MS: u64 = 5000;

/// A larger [`ClockGap`] counts as the usual one after one to two such periods.
const GAP_PERIOD_MS: u64 = 2000;

/// A report and the time of its arrival.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimedReport {
    pub report: Report,
    pub at: Ticks,
    /// How much longer than usual it may have been in transit, for example in the socket of a paused process. It is
    /// only an estimate: a step of the sender's wall clock distorts it.
    pub delay_ms: u64,
}

impl TimedReport {
    /// The sender's wall clock at `now`. Time in transit makes this an underestimate.
    pub(crate) fn wall_ms(&self, now: Ticks) -> u64 {
        self.report.wall_ms.saturating_add(now.since(self.at))
    }

    /// The sender's monotonic clock at `now`, if it reports that. Also an underestimate.
    pub(crate) fn ticks(&self, now: Ticks) -> Option<Ticks> {
        Some(Ticks(self.report.ticks?.saturating_add(now.since(self.at))))
    }

    /// The sender's log time at `now`, if it knew it. Also an underestimate.
    pub(crate) fn log_time_ms(&self, now: Ticks) -> Option<u64> {
        Some(self.report.log_time_ms?.saturating_add(now.since(self.at)))
    }
}

/// The usual difference between this node's monotonic clock and the wall clock in a member's reports: the smallest of
/// two periods. Only a report ends a period, so the difference survives a pause of any length.
#[derive(Clone, Copy, Debug)]
struct ClockGap {
    period_start: Ticks,
    current_ms: i64,
    previous_ms: i64,
}

impl ClockGap {
    fn new(gap_ms: i64, now: Ticks) -> ClockGap {
        ClockGap {
            period_start: now,
            current_ms: gap_ms,
            previous_ms: gap_ms,
        }
    }

    /// Records a difference, and returns by how much it exceeds the usual one.
    fn observe(&mut self, gap_ms: i64, now: Ticks) -> u64 {
        if now.since(self.period_start) >= GAP_PERIOD_MS {
            self.period_start = now;
            self.previous_ms = std::mem::replace(&mut self.current_ms, gap_ms);
        }
        self.current_ms = self.current_ms.min(gap_ms);
        gap_ms.abs_diff(self.current_ms.min(self.previous_ms))
    }
}

/// Releases and reports by member. [`Peers::prune`] bounds it by the membership and the open connections.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    /// From the latest handshake.
    releases: BTreeMap<NodeId, Release>,
    reports: BTreeMap<NodeId, TimedReport>,
    gaps: BTreeMap<NodeId, ClockGap>,
}

impl Peers {
    pub(crate) fn set_release(&mut self, peer: NodeId, release: Release) {
        self.releases.insert(peer, release);
    }

    pub(crate) fn release(&self, peer: NodeId) -> Option<&Release> {
        self.releases.get(&peer)
    }

    /// Whether the peer seems to be down.
    pub(crate) fn is_silent(&self, peer: NodeId) -> bool {
        !self.reports.contains_key(&peer)
    }

    pub(crate) fn set_report(&mut self, peer: NodeId, report: Report, at: Ticks) {
        let gap_ms = at.0.wrapping_sub(report.wall_ms).cast_signed();
        if report.log_time_ms.is_none() {
            // The peer has just started, possibly with another clock.
            self.gaps.remove(&peer);
        }
        let gap = self.gaps.entry(peer).or_insert(ClockGap::new(gap_ms, at));
        let delay_ms = gap.observe(gap_ms, at);
        self.reports.insert(peer, TimedReport { report, at, delay_ms });
    }

    /// Keeps the usual clock difference, because the first report after a reconnection may be read late too.
    pub(crate) fn forget_report(&mut self, peer: NodeId) {
        self.reports.remove(&peer);
    }

    pub(crate) fn received(&self, peer: NodeId) -> Option<&TimedReport> {
        self.reports.get(&peer)
    }

    pub(crate) fn report(&self, peer: NodeId) -> Option<&Report> {
        self.received(peer).map(|received| &received.report)
    }

    /// Drops outdated reports, and the releases and clock differences of nodes that are no longer of interest.
    pub(crate) fn prune(&mut self, now: Ticks, keep: impl Fn(NodeId) -> bool) {
        self.releases.retain(|id, _| keep(*id));
        self.gaps.retain(|id, _| keep(*id));
        self.reports
            .retain(|_, received| now.since(received.at) <= REPORT_MAX_AGE_MS);
    }
}

/// Formats node ids for a message.
pub(crate) fn list<'a>(ids: impl Iterator<Item = &'a NodeId>) -> String {
    let ids: Vec<String> = ids.map(NodeId::to_string).collect();
    match ids.len() {
        1 => format!("node {}", ids.concat()),
        _ => format!("nodes {}", ids.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_of_a_report_is_known_after_a_reconnection_but_not_after_a_restart() {
        for (log_time_ms, delay_ms) in [(Some(0), 200), (None, 0)] {
            let (mut peers, peer) = (Peers::default(), NodeId(2));
            let report = |wall_ms, log_time_ms| Report {
                wall_ms,
                log_time_ms,
                ..Report::default()
            };
            peers.set_report(peer, report(1000, Some(0)), Ticks(0));
            peers.forget_report(peer);
            peers.set_report(peer, report(2000, log_time_ms), Ticks(1200));
            assert_eq!(peers.received(peer).unwrap().delay_ms, delay_ms);
        }
    }
}
