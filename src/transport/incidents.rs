//! Faults that show only on inbound connections, kept so that they reach STATUS and not just the log.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use super::Transport;
use crate::base::escape::excerpt;
use crate::raft::NodeId;

/// How long an incident is reported after its last occurrence. A rejected node dials again every 5 seconds.
const REPORTED_FOR: Duration = Duration::from_secs(8);
/// The maximum number of incidents of each kind. The caller chooses the node ID.
const INCIDENTS_MAX: usize = 8;
const REASON_MAX_BYTES: usize = 600;
/// How long a voter that this node has reached may take to dial back.
const DIAL_BACK_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Duplicate,
    Rejected,
}

#[derive(Debug, Default)]
pub(super) struct Incidents(BTreeMap<(Kind, NodeId), (Instant, String)>);

impl Incidents {
    pub(super) fn on_rejected(&mut self, peer: NodeId, from: IpAddr, reason: &str) {
        let reason = excerpt(reason.as_bytes(), REASON_MAX_BYTES);
        let text = format!("node {peer} at {from} tries to connect and is rejected: {reason}");
        self.record(Kind::Rejected, peer, text);
    }

    pub(super) fn on_duplicate(&mut self, peer: NodeId, text: String) {
        self.record(Kind::Duplicate, peer, text);
    }

    pub(super) fn on_accepted(&mut self, peer: NodeId) {
        self.0.remove(&(Kind::Rejected, peer));
    }

    fn record(&mut self, kind: Kind, peer: NodeId, text: String) {
        self.0
            .retain(|key, (at, _)| *key != (kind, peer) && at.elapsed() < REPORTED_FOR);
        if self.0.keys().filter(|(other, _)| *other == kind).count() < INCIDENTS_MAX {
            self.0.insert((kind, peer), (Instant::now(), text));
        }
    }
}

impl Transport {
    /// Describes recent incidents, and voters that cannot reach this node.
    pub(crate) fn problems(&self) -> Vec<String> {
        let address = self.own_address().unwrap_or_default();
        let state = self.shared.state();
        let mut problems = Vec::new();
        for ((kind, peer), (at, text)) in &state.incidents.0 {
            // The replica reports members that this node cannot dial.
            let is_known =
                *kind == Kind::Rejected && state.members.contains_key(peer) && state.dialed(*peer).is_none();
            if at.elapsed() < REPORTED_FOR && !is_known {
                problems.push(text.clone());
            }
        }
        for link in state.all_dialed() {
            let peer = link.peer.claim.node_id;
            if link.age() >= DIAL_BACK_MAX
                && state.membership.is_voter(peer)
                && !state.inbound.contains_key(&peer)
            {
                let listed = match state.membership.restored() {
                    Some(_) => "its cluster.members is the same as on this restored node and that ",
                    None => "",
                };
                problems.push(format!(
                    "node {peer} has no connection back to this node, so it cannot forward requests here: check that \
                     {listed}it can reach {address}, or correct that address with RAFT ADD"
                ));
            }
        }
        problems
    }

    /// This node's peer address in the membership.
    pub(crate) fn own_address(&self) -> Option<String> {
        self.shared
            .state()
            .membership
            .peer(self.shared.options.node_id)
            .map(String::from)
    }

    /// Whether there is a connection that was made to this member's address. The member may be this node.
    pub(crate) fn is_reached(&self, id: NodeId) -> bool {
        if id == self.shared.options.node_id {
            return !self.shared.state().inbound.is_empty();
        }
        self.is_connected(id)
    }
}
