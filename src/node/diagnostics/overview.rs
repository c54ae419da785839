//! Combines the members' views into a view of the cluster, and judges its health.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::mem::take;

use serde::{Deserialize, Serialize};

use super::links::LinkState;
use super::member::{MemberView, PeerView};
use crate::node::api::{Cursors, Proxies};

/// The JSON of `RAFT CLUSTER` and `/cluster`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ClusterView {
    pub cluster: String,
    /// The node that gathered the views; `None` if `raftline dev` did.
    pub observer: Option<u64>,
    pub health: Health,
    /// The highest term of any member.
    pub term: u64,
    /// The leader of that term.
    pub leader: Option<u64>,
    pub members: Vec<ClusterMember>,
    #[serde(default)]
    pub proxies: Proxies,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Health {
    Healthy,
    /// There is a leader, but a member has a problem or a link is not up.
    Degraded,
    /// A quorum is connected, but has no leader.
    Leaderless,
    /// None of the members that responded is in contact with a quorum.
    NoQuorum,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ClusterMember {
    pub id: u64,
    pub voter: bool,
    pub peer: String,
    pub client: String,
    pub version: Option<String>,
    /// Whether it responds to the observer or to any other member.
    pub reachable: bool,
    pub state: MemberState,
    /// `None` if it did not respond to the observer.
    pub view: Option<MemberView>,
}

/// The one word that displays use for a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum MemberState {
    /// It is in contact with a quorum.
    Up,
    /// It is running, but in contact with no other member.
    Isolated,
    /// It is in contact with some members, but not with a quorum.
    NoQuorum,
    /// No member is in contact with it, and it sent no view.
    Down,
    /// A member is in contact with it, but it sent no view.
    #[default]
    #[serde(other)]
    Unknown,
}

impl MemberState {
    fn of(member: &ClusterMember) -> MemberState {
        let is_up = |peer: &PeerView| peer.link.is_some_and(|link| link.state == LinkState::Up);
        match &member.view {
            Some(view) if view.has_quorum => MemberState::Up,
            Some(view) if view.peers.iter().any(is_up) => MemberState::NoQuorum,
            Some(_) => MemberState::Isolated,
            None if member.reachable => MemberState::Unknown,
            None => MemberState::Down,
        }
    }
}

impl ClusterView {
    pub(crate) fn new(observer: Option<u64>, mut views: Vec<MemberView>) -> ClusterView {
        // The most advanced member knows the membership best.
        views.sort_by_key(|view| Reverse((view.term, view.leader == Some(view.id), view.commit)));
        let (cluster, term) = views
            .first()
            .map(|view| (view.cluster.clone(), view.term))
            .unwrap_or_default();
        let mut members = membership(&views);
        views.retain(|view| members.contains_key(&view.id) || Some(view.id) == observer);
        let leader = leader(&views, term);
        let health = health(&views, leader);
        for peer in views.iter().flat_map(|view| &view.peers) {
            if let Some(member) = members.get_mut(&peer.id) {
                member.reachable |= peer.link.is_some_and(|link| link.state == LinkState::Up);
            }
        }
        let proxies = Proxies::merge(
            views
                .iter_mut()
                .map(|view| (view.id, take(&mut view.resources.proxies))),
        );
        for view in views {
            let member = members.entry(view.id).or_default();
            (member.id, member.reachable) = (view.id, true);
            member.view = Some(view);
        }
        for member in members.values_mut() {
            member.state = MemberState::of(member);
        }
        ClusterView {
            cluster,
            observer,
            health,
            term,
            leader,
            members: members.into_values().collect(),
            proxies,
        }
    }

    /// Moves a viewer's cursors past the history in this view. Unreachable members keep theirs.
    pub(crate) fn advance(&self, cursors: &mut Cursors) {
        cursors.retain(|id, _| self.members.iter().any(|member| member.id == *id));
        let views = self.members.iter().filter_map(|member| member.view.as_ref());
        cursors.extend(views.map(|view| (view.id, view.history.cursor)));
    }
}

fn membership(views: &[MemberView]) -> BTreeMap<u64, ClusterMember> {
    let peers = views.iter().take(1).flat_map(|view| &view.peers);
    let members = peers.map(|peer| ClusterMember {
        id: peer.id,
        voter: peer.voter,
        peer: peer.peer.clone(),
        client: peer.client.clone(),
        version: peer.version.clone(),
        ..ClusterMember::default()
    });
    members.map(|member| (member.id, member)).collect()
}

/// Followers still name a leader that has stepped down, so its own view takes precedence.
fn leader(views: &[MemberView], term: u64) -> Option<u64> {
    let named = views
        .iter()
        .filter(|view| view.term == term)
        .find_map(|view| view.leader)?;
    let own = views.iter().find(|view| view.id == named);
    own.is_none_or(|view| view.leader == Some(named)).then_some(named)
}

fn health(views: &[MemberView], leader: Option<u64>) -> Health {
    let is_well = |view: &MemberView| {
        let mut links = view.peers.iter().filter_map(|peer| peer.link);
        view.problems.is_empty() && links.all(|link| link.state == LinkState::Up)
    };
    let is_cut_off = |view: &MemberView| Some(view.id) == leader && !view.has_quorum;
    if !views.iter().any(|view| view.has_quorum) {
        Health::NoQuorum
    } else if leader.is_none() || views.iter().any(is_cut_off) {
        Health::Leaderless
    } else if views.iter().all(is_well) {
        Health::Healthy
    } else {
        Health::Degraded
    }
}
