//! Whether each peer responds, and how quickly.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::event::Kind;
use super::probe::Probe;
use super::recorder::Recorder;
use crate::node::api::Stamp;
use crate::node::context::{Context, Host};
use crate::raft::{NodeId, Ticks};

/// Members report every second, so a peer that is silent for this long has missed two reports.
const SILENT_MS: u64 = 2200;
const REVIEW_INTERVAL_MS: u64 = 250;
const PING_INTERVAL_MS: u64 = 1000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LinkState {
    Up,
    /// Connected, but nothing arrives.
    Silent,
    #[default]
    Down,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct LinkView {
    pub state: LinkState,
    /// The time since the peer's last report or response, if this node expects any.
    silent_ms: Option<u64>,
    /// Measured only while a viewer is connected.
    rtt_us: Option<u64>,
}

#[derive(Debug, Default)]
struct Link {
    state: LinkState,
    heard: Ticks,
    rtt_us: Option<u64>,
    /// The sequence number and start of the ping in flight.
    ping: Option<(u64, Stamp)>,
}

impl Link {
    fn silent_ms(&self, cx: &Context, peer: NodeId) -> Option<u64> {
        let sends_reports = cx.raft.membership().contains(peer);
        (sends_reports || cx.raft.progress_of(peer).is_some()).then(|| cx.now.ticks.since(self.heard))
    }
}

/// Bounded by the membership and the open connections.
#[derive(Debug, Default)]
pub(crate) struct Links {
    links: BTreeMap<NodeId, Link>,
    review_at: Ticks,
    ping_at: Ticks,
}

impl Links {
    pub(crate) fn view(&self, cx: &Context, peer: NodeId) -> LinkView {
        let is_measured = cx.now.ticks.since(self.ping_at) < SILENT_MS;
        self.links
            .get(&peer)
            .map_or_else(LinkView::default, |link| LinkView {
                state: link.state,
                silent_ms: link.silent_ms(cx, peer),
                rtt_us: link.rtt_us.filter(|_| is_measured && link.state == LinkState::Up),
            })
    }

    pub(crate) fn is_up(&self, peer: NodeId) -> bool {
        self.links
            .get(&peer)
            .is_some_and(|link| link.state == LinkState::Up)
    }

    /// Like [`Links::is_up`], but also true as soon as a silent peer reports again.
    pub(crate) fn is_responsive(&self, cx: &Context, peer: NodeId) -> bool {
        let report = cx.peers.received(peer);
        self.is_up(peer) || report.is_some_and(|report| cx.now.ticks.since(report.at) < SILENT_MS)
    }

    pub(crate) fn on_connected(&mut self, cx: &Context, peer: NodeId, recorder: &mut Recorder) {
        let link = self.links.entry(peer).or_default();
        link.heard = cx.now.ticks;
        if std::mem::replace(&mut link.state, LinkState::Up) != LinkState::Up {
            recorder.record(cx, Kind::PeerUp, Some(peer), format!("connected to node {peer}"));
        }
    }

    pub(crate) fn on_unreachable(&mut self, cx: &Context, peer: NodeId, recorder: &mut Recorder) {
        if let Some(link) = self.links.get_mut(&peer)
            && std::mem::replace(&mut link.state, LinkState::Down) != LinkState::Down
        {
            recorder.record(
                cx,
                Kind::PeerLost,
                Some(peer),
                format!("lost the connection to node {peer}"),
            );
        }
    }

    /// Notices peers that have fallen silent or respond again.
    pub(crate) fn review_if_due(&mut self, cx: &Context, recorder: &mut Recorder) {
        if cx.now.ticks < self.review_at {
            return;
        }
        self.review_at = cx.now.ticks.after(REVIEW_INTERVAL_MS);
        self.links
            .retain(|peer, link| link.state != LinkState::Down || cx.raft.membership().contains(*peer));
        for (&peer, link) in &mut self.links {
            let reported = cx.peers.received(peer).map(|report| report.at);
            let progress = cx
                .raft
                .progress_of(peer)
                .filter(|progress| progress.has_responded);
            let responded = progress.map(|progress| progress.last_response);
            link.heard = link.heard.max(reported.max(responded).unwrap_or_default());
            let is_silent = link.silent_ms(cx, peer).is_some_and(|ms| ms >= SILENT_MS);
            let (state, kind, text) = match (link.state, is_silent) {
                (LinkState::Up, true) => (LinkState::Silent, Kind::PeerLost, "stopped responding"),
                (LinkState::Silent, false) => (LinkState::Up, Kind::PeerUp, "responds again"),
                _ => continue,
            };
            link.state = state;
            recorder.record(cx, kind, Some(peer), format!("node {peer} {text}"));
        }
    }

    pub(crate) fn ping_if_due(&mut self, cx: &mut Context, host: &mut impl Host) {
        if cx.now.ticks < self.ping_at {
            return;
        }
        self.ping_at = cx.now.ticks.after(PING_INTERVAL_MS);
        for (peer, link) in &mut self.links {
            if link.ping.is_none() {
                link.ping = Probe::Ping
                    .send(cx, *peer, host)
                    .map(|sequence| (sequence, host.stamp()));
            }
        }
    }

    /// Returns whether the call was a ping.
    pub(crate) fn on_response(&mut self, cx: &Context, sequence: u64, succeeded: bool) -> bool {
        for link in self.links.values_mut() {
            if let Some((_, sent)) = link.ping.take_if(|(own, _)| *own == sequence) {
                link.rtt_us = sent.until(cx.now.at).filter(|_| succeeded).map(|ns| ns / 1000);
                return true;
            }
        }
        false
    }
}
