//! What the other members have said about themselves: their release in the handshake, and their latest [`Report`].

use std::collections::BTreeMap;

use crate::raft::{NodeId, Ticks};
use crate::transport::{Release, Report};

/// A report older than this is ignored. Members report every second.
const REPORT_MAX_AGE_MS: u64 = 5000;

/// A report and the time of its arrival.
#[derive(Clone, Copy, Debug)]
pub(in crate::node) struct Received {
    pub(in crate::node) report: Report,
    pub(in crate::node) at: Ticks,
}

impl Received {
    /// The sender's wall clock at `now`. Time in transit makes this an underestimate.
    pub(in crate::node) fn wall_ms(&self, now: Ticks) -> u64 {
        self.report.wall_ms.saturating_add(now.since(self.at))
    }

    /// The sender's log time at `now`, if it knew it. Also an underestimate.
    pub(in crate::node) fn log_time_ms(&self, now: Ticks) -> Option<u64> {
        Some(self.report.log_time_ms?.saturating_add(now.since(self.at)))
    }
}

/// Releases and reports by member. [`Peers::prune`] bounds it by the membership and the open connections.
#[derive(Debug, Default)]
pub(in crate::node) struct Peers {
    /// From the latest handshake. `None` stands for 0.1.0, which names no release and sends no reports.
    releases: BTreeMap<NodeId, Option<Release>>,
    reports: BTreeMap<NodeId, Received>,
}

impl Peers {
    pub(in crate::node) fn set_release(&mut self, peer: NodeId, release: Option<Release>) {
        if release.is_none() {
            self.forget_report(peer);
        }
        self.releases.insert(peer, release);
    }

    /// Records a connection. A host that passes on no releases has peers that name none.
    pub(in crate::node) fn connected(&mut self, peer: NodeId) {
        self.releases.entry(peer).or_default();
    }

    pub(in crate::node) fn release(&self, peer: NodeId) -> Option<&Release> {
        self.releases.get(&peer)?.as_ref()
    }

    /// Whether the latest handshake with this peer named no release.
    pub(in crate::node) fn is_legacy(&self, peer: NodeId) -> bool {
        matches!(self.releases.get(&peer), Some(None))
    }

    pub(in crate::node) fn set_report(&mut self, peer: NodeId, report: Report, at: Ticks) {
        self.reports.insert(peer, Received { report, at });
    }

    pub(in crate::node) fn forget_report(&mut self, peer: NodeId) {
        self.reports.remove(&peer);
    }

    pub(in crate::node) fn received(&self, peer: NodeId) -> Option<&Received> {
        self.reports.get(&peer)
    }

    pub(in crate::node) fn report(&self, peer: NodeId) -> Option<&Report> {
        self.received(peer).map(|received| &received.report)
    }

    /// Drops outdated reports, and the releases of nodes that are no longer of interest.
    pub(in crate::node) fn prune(&mut self, now: Ticks, keep: impl Fn(NodeId) -> bool) {
        self.releases.retain(|id, _| keep(*id));
        self.reports
            .retain(|_, received| now.since(received.at) <= REPORT_MAX_AGE_MS);
    }
}
