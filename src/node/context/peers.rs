//! The release that each other member named in its handshake, and its latest [`Report`].

use std::collections::BTreeMap;

use crate::raft::{NodeId, Ticks};
use crate::transport::{Release, Report};

/// A report older than this is ignored. Members report every second.
const REPORT_MAX_AGE_MS: u64 = 5000;

/// A report and the time of its arrival.
#[derive(Clone, Copy, Debug)]
pub struct TimedReport {
    pub report: Report,
    pub at: Ticks,
}

impl TimedReport {
    /// The sender's wall clock at `now`. Time in transit makes this an underestimate.
    pub fn wall_ms(&self, now: Ticks) -> u64 {
        self.report.wall_ms.saturating_add(now.since(self.at))
    }

    /// The sender's log time at `now`, if it knew it. Also an underestimate.
    pub fn log_time_ms(&self, now: Ticks) -> Option<u64> {
        Some(self.report.log_time_ms?.saturating_add(now.since(self.at)))
    }
}

/// Releases and reports by member. [`Peers::prune`] bounds it by the membership and the open connections.
#[derive(Debug, Default)]
pub struct Peers {
    /// From the latest handshake. `None` stands for 0.1.0, which names no release and sends no reports.
    releases: BTreeMap<NodeId, Option<Release>>,
    reports: BTreeMap<NodeId, TimedReport>,
}

impl Peers {
    pub fn set_release(&mut self, peer: NodeId, release: Option<Release>) {
        if release.is_none() {
            self.forget_report(peer);
        }
        self.releases.insert(peer, release);
    }

    /// Records a connection. A host that passes on no releases has peers that name none.
    pub fn connected(&mut self, peer: NodeId) {
        self.releases.entry(peer).or_default();
    }

    pub fn release(&self, peer: NodeId) -> Option<&Release> {
        self.releases.get(&peer)?.as_ref()
    }

    /// Whether the latest handshake with this peer named no release.
    pub fn is_legacy(&self, peer: NodeId) -> bool {
        matches!(self.releases.get(&peer), Some(None))
    }

    /// Whether the peer seems to be down. This cannot be known of a peer that never reports.
    pub fn is_silent(&self, peer: NodeId) -> bool {
        !self.reports.contains_key(&peer) && !self.is_legacy(peer)
    }

    pub fn set_report(&mut self, peer: NodeId, report: Report, at: Ticks) {
        self.reports.insert(peer, TimedReport { report, at });
    }

    pub fn forget_report(&mut self, peer: NodeId) {
        self.reports.remove(&peer);
    }

    pub fn received(&self, peer: NodeId) -> Option<&TimedReport> {
        self.reports.get(&peer)
    }

    pub fn report(&self, peer: NodeId) -> Option<&Report> {
        self.received(peer).map(|received| &received.report)
    }

    /// Drops outdated reports, and the releases of nodes that are no longer of interest.
    pub fn prune(&mut self, now: Ticks, keep: impl Fn(NodeId) -> bool) {
        self.releases.retain(|id, _| keep(*id));
        self.reports
            .retain(|_, received| now.since(received.at) <= REPORT_MAX_AGE_MS);
    }
}

/// Formats node ids for a message.
pub fn list<'a>(ids: impl Iterator<Item = &'a NodeId>) -> String {
    let ids: Vec<String> = ids.map(NodeId::to_string).collect();
    match ids.len() {
        1 => format!("node {}", ids.concat()),
        _ => format!("nodes {}", ids.join(", ")),
    }
}
