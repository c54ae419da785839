//! The cluster's feature level: when the leader raises it, and which members hold it back.
//!
//! The level is part of the replicated state and never decreases. The leader raises it when every member, learners
//! included, currently reports that it allows a higher one.

use std::collections::BTreeMap;

use crate::kv::{Code, Control, FeatureLevel, Reply};
use crate::node::context::host::Host;
use crate::node::replica::Machine;
use crate::raft::NodeId;
use crate::transport::Release;

/// The only release that does not name itself in the handshake.
const FIRST_RELEASE: &str = "0.1.0";

/// The cluster's feature level and the releases of its members, as one node knows them.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Versions {
    /// The level of the applied state.
    pub level: FeatureLevel,
    /// This node, and each member that it has connected to since it started.
    pub members: BTreeMap<NodeId, Release>,
}

impl<C> Machine<C> {
    /// The cluster's feature level and the releases of its members.
    pub fn versions(&self) -> Versions {
        let ids = self.raft.membership().addresses.keys();
        Versions {
            level: self.store.level(),
            members: ids.filter_map(|id| Some((*id, self.release_of(*id)?))).collect(),
        }
    }

    fn release_of(&self, id: NodeId) -> Option<Release> {
        if id == self.raft.id() {
            Some(Release::current())
        } else if self.peers.is_legacy(id) {
            Some(Release::new(FIRST_RELEASE, FeatureLevel::BASE.0))
        } else {
            self.peers.release(id).cloned()
        }
    }

    /// The highest level that this peer is known to read.
    pub(in crate::node) fn peer_level(&self, peer: NodeId) -> FeatureLevel {
        let named = self.peers.release(peer).map_or(0, |release| release.max_level);
        FeatureLevel(named).max(self.store.level())
    }

    /// The highest level that this node's release and configuration allow.
    pub(in crate::node) fn allowed_level(&self) -> FeatureLevel {
        let pin = self
            .settings
            .max_feature_level
            .map_or(FeatureLevel::LATEST, FeatureLevel);
        pin.clamp(FeatureLevel::BASE, FeatureLevel::LATEST)
    }

    fn level_allowed_by(&self, id: NodeId) -> Option<FeatureLevel> {
        if id == self.raft.id() {
            return Some(self.allowed_level());
        }
        self.peers
            .report(id)
            .map(|report| FeatureLevel(report.allowed_level))
    }

    pub(in crate::node) fn raise_level(&mut self) {
        if !self.raft.is_leader() || self.log_level() >= self.allowed_level() {
            return;
        }
        let level = (self.raft.membership().others(self.raft.id()))
            .map(|id| self.level_allowed_by(id).unwrap_or(FeatureLevel::BASE))
            .fold(self.allowed_level(), Ord::min);
        // A member that is being removed still receives committed entries.
        let followers = self.raft.status().followers;
        let is_readable = followers
            .iter()
            .all(|follower| self.peer_level(follower.id) >= level);
        if level > self.log_level()
            && is_readable
            && self.propose_control(&Control::RaiseLevel(level)).is_ok()
        {
            tracing::info!(%level, "every member supports a higher feature level; raising it");
        }
    }

    /// Has the transport reject peers that could not read the log.
    pub(in crate::node) fn enforce_level(&mut self, host: &mut impl Host<CallId = C>) {
        let level = self.log_level();
        if std::mem::replace(&mut self.enforced_level, level) != level {
            host.require_level(level.0);
        }
    }

    /// The error for `what`, which needs a higher level than the cluster has. It names the members to attend to.
    pub(in crate::node) fn level_error(&self, needed: FeatureLevel, what: &str) -> Reply {
        let ids = self.raft.membership().addresses.keys();
        let remedies: Vec<String> = ids.filter_map(|id| self.level_remedy(*id, needed)).collect();
        let (code, remedy) = match remedies.is_empty() {
            true => (Code::TryAgain, "the leader is about to raise it".into()),
            false => (Code::Err, remedies.join(", ")),
        };
        let level = self.log_level();
        let text = format!(
            "{what} needs feature level {needed} and the cluster is at level {level}: {remedy}; nothing was done"
        );
        Reply::error(code, text)
    }

    fn level_remedy(&self, id: NodeId, needed: FeatureLevel) -> Option<String> {
        if let Some(release) = self.release_of(id).filter(|release| release.max_level < needed.0) {
            return Some(format!("upgrade node {id} (it runs {})", release.version));
        }
        match self.level_allowed_by(id) {
            Some(allowed) if allowed >= needed => None,
            Some(_) => Some(format!("remove cluster.max_feature_level on node {id}")),
            None => Some(format!(
                "start or remove node {id} (it has not reported its version)"
            )),
        }
    }

    pub(in crate::node) fn level_problem(&self) -> Option<String> {
        let (pin, level) = (self.allowed_level(), self.store.level());
        (pin < level).then(|| {
            format!(
                "cluster.max_feature_level is {pin}, but the cluster is already at feature level {level} and cannot be \
                 rolled back: remove the key"
            )
        })
    }
}
