//! Finds the leader among the nodes that the proxy watches.
//!
//! A wrong choice costs only time: a node accepts a link only in its own term, and resumes one only with a quorum.

use std::collections::BTreeMap;

use bytes::BytesMut;

use super::link::{LinkError, take_frame};
use crate::wire::link::{Announcement, Frame, GREETING, Members, Standing, ToNode};

/// The most addresses that the proxy learns.
const MEMBERS_MAX: usize = 64;

/// What a link needs to know about the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leader {
    pub(super) cluster_id: [u8; 16],
    pub(super) term: u64,
    /// See [`Announcement::applied`].
    pub(super) applied: u64,
    /// The digest of the members that the proxy knows.
    pub(super) members: u64,
}

/// Why the proxy has no leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Outage {
    /// No node has announced anything.
    #[error("the proxy reaches no node that accepts it")]
    Unreachable,
    /// All nodes follow.
    #[error("none of the nodes that the proxy reaches leads; if this lasts, give it every member's address")]
    NoLeader,
    /// The log cannot have notes yet.
    #[error("the proxy needs feature level 8: upgrade all nodes, and remove cluster.max_feature_level")]
    LowLevel,
    /// Routing by slots is not supported.
    #[error("the cluster has shards, which the proxy does not support: connect directly")]
    Shards,
    /// No client's checkpoint is valid there.
    #[error("the nodes now belong to another cluster: if that is intended, restart the proxy")]
    OtherCluster,
}

impl Outage {
    /// Whether waiting is pointless.
    pub(super) fn is_lasting(self) -> bool {
        matches!(self, Outage::Shards | Outage::OtherCluster)
    }
}

/// The open watches, each of which the caller names with a `K`.
#[derive(Debug)]
pub struct Discovery<K> {
    /// The first that any node has announced.
    cluster_id: Option<[u8; 16]>,
    watches: BTreeMap<K, (BytesMut, Option<Announcement>)>,
    members: Members,
}

impl<K> Default for Discovery<K> {
    fn default() -> Self {
        Discovery {
            cluster_id: None,
            watches: BTreeMap::new(),
            members: Members::default(),
        }
    }
}

impl<K: Ord + Clone> Discovery<K> {
    /// What starts a watch on a new connection.
    pub fn request() -> BytesMut {
        let mut bytes = BytesMut::from(GREETING);
        ToNode {
            watches: true,
            ..ToNode::default()
        }
        .put(&mut bytes);
        bytes
    }

    /// Takes input from a watch.
    ///
    /// # Errors
    /// The node has rejected the watch, or is no raftline node. The caller must close it.
    pub fn on_bytes(&mut self, node: &K, bytes: &[u8]) -> Result<(), LinkError> {
        let (incoming, latest) = self.watches.entry(node.clone()).or_default();
        incoming.extend_from_slice(bytes);
        let mut members = None;
        while let Some(frame) = take_frame(incoming)? {
            let announcement = latest.insert(*frame.announcement.unwrap_or_default());
            let cluster_id = announcement.cluster_id.as_ref().try_into().ok();
            self.cluster_id = self.cluster_id.or(cluster_id);
            if cluster_id.is_some() && cluster_id == self.cluster_id {
                members = frame.members.or(members);
            }
        }
        members.into_iter().for_each(|members| self.on_members(*members));
        Ok(())
    }

    /// A watch has ended, or has been silent for too long.
    pub fn on_lost(&mut self, node: &K) {
        self.watches.remove(node);
    }

    pub(super) fn on_members(&mut self, mut members: Members) {
        members.addresses.truncate(MEMBERS_MAX);
        self.members = members;
    }

    pub(super) fn members(&self) -> &[String] {
        &self.members.addresses
    }

    /// The leader with the highest term.
    ///
    /// # Errors
    /// Why there is none.
    pub fn leader(&self) -> Result<Leader, Outage> {
        let newest = self
            .leaders()
            .map(|(_, leader)| (leader.term, leader.applied))
            .max();
        if let Some(((term, applied), cluster_id)) = newest.zip(self.cluster_id) {
            return Ok(Leader {
                cluster_id,
                term,
                applied,
                members: self.members.digest,
            });
        }
        let has = |standing| self.announcements().any(|(_, node)| node.standing() == standing);

        Err(if self.announcements().next().is_none() {
            Outage::Unreachable
        } else if self
            .announcements()
            .all(|(_, node)| node.standing() == Standing::InShard)
        {
            Outage::Shards
        } else if self.announcements().all(|(node, _)| self.is_foreign(node)) {
            Outage::OtherCluster
        } else if has(Standing::LeadsAtLowLevel) {
            Outage::LowLevel
        } else {
            Outage::NoLeader
        })
    }

    /// Where a client dials that leader after this many failures. One of its addresses may be a load balancer's.
    pub fn target(&self, failures: usize) -> Option<&K> {
        let term = self.leader().ok()?.term;
        let targets = || self.leaders().filter(|(_, leader)| leader.term == term);
        targets().nth(failures % targets().count()).map(|(node, _)| node)
    }

    /// Whether the node belongs to another cluster than the first that was announced.
    pub(super) fn is_foreign(&self, node: &K) -> bool {
        let latest = self.watches.get(node).and_then(|(_, latest)| latest.as_ref());
        latest.is_some_and(|latest| !latest.cluster_id.is_empty() && !self.is_own(latest))
    }

    fn announcements(&self) -> impl Iterator<Item = (&K, &Announcement)> {
        self.watches
            .iter()
            .filter_map(|(node, (_, latest))| Some((node, latest.as_ref()?)))
    }

    fn leaders(&self) -> impl Iterator<Item = (&K, &Announcement)> {
        self.announcements()
            .filter(|(_, node)| node.standing() == Standing::Leads && self.is_own(node))
    }

    fn is_own(&self, node: &Announcement) -> bool {
        self.cluster_id.is_some_and(|id| node.cluster_id == id[..])
    }
}
