//! Finds the leader among the nodes that the proxy watches.
//!
//! Within a cluster, a wrong choice costs only time: a node accepts a link only in its own term, and resumes one only
//! with a quorum.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BytesMut;

use super::choice::{ClusterId, Rule, Vote};
use super::link::{LinkError, take_frame};
use crate::wire::link::{Announcement, Frame, GREETING, Identity, Members, Standing, ToNode};

/// The most addresses in a list of members, and in all lists together.
const MEMBERS_MAX: usize = 64;
const LEARNED_MAX: usize = 2 * MEMBERS_MAX;

/// The former leaders that stay watched. They are the only members that some proxies ever learn.
const REFERRED_MAX: usize = 7;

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
    /// The choice of a first cluster depends on addresses that have neither answered nor failed.
    #[error("the proxy has just started, and waits for its addresses to respond")]
    Starting,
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
    /// The proxy has no cluster yet, and cannot choose one.
    #[error("the proxy's addresses belong to several clusters, and none has the most: correct them")]
    Tie,
    /// Too few addresses announce it.
    #[error(
        "the proxy reaches only another cluster, and follows it once over half of its addresses do: start the other \
         nodes, or restart the proxy with the right addresses"
    )]
    OtherCluster,
}

impl Outage {
    /// Whether waiting is pointless.
    pub(super) fn is_lasting(self) -> bool {
        self == Outage::Shards
    }
}

#[derive(Debug, Default)]
struct Watch {
    incoming: BytesMut,
    latest: Option<Announcement>,
    /// A node sends them only when they change, which can be before the proxy has chosen its cluster.
    members: Option<Members>,
    has_new_members: bool,
}

impl Watch {
    fn cluster_id(&self) -> Option<ClusterId> {
        self.latest.as_ref()?.cluster_id.as_ref().try_into().ok()
    }
}

/// What the proxy has learned about the cluster that it follows.
#[derive(Debug, Default)]
struct Learned {
    /// The last list that has arrived.
    members: Members,
    /// The leaders' addresses from the last referrals, newest first.
    referred: Vec<String>,
    /// The highest term whose leader the proxy has watched, or was referred to.
    known_term: u64,
    /// The highest term whose leader it has missed for a while.
    overdue_term: u64,
}

/// The open watches, each of which the caller names with a `K`.
#[derive(Debug)]
pub struct Discovery<K> {
    /// The watches of each given address, by its position, once it is resolved.
    given: BTreeMap<usize, Option<Vec<Vec<K>>>>,
    /// Those of them that have failed at least once.
    failed: BTreeSet<K>,
    cluster_id: Option<ClusterId>,
    watches: BTreeMap<K, Watch>,
    learned: Learned,
}

impl<K> Default for Discovery<K> {
    fn default() -> Self {
        Discovery::new(0)
    }
}

impl<K> Discovery<K> {
    /// Awaits [`Discovery::on_resolved`] for this many given addresses.
    pub(super) fn new(addresses: usize) -> Self {
        Discovery {
            given: (0..addresses).map(|position| (position, None)).collect(),
            failed: BTreeSet::new(),
            cluster_id: None,
            watches: BTreeMap::new(),
            learned: Learned::default(),
        }
    }
}

impl<K: Ord + Clone> Discovery<K> {
    /// What starts a watch on a new connection.
    pub fn request() -> BytesMut {
        Self::request_as(None)
    }

    pub(super) fn request_as(identity: Option<Identity>) -> BytesMut {
        let mut bytes = BytesMut::from(GREETING);
        ToNode {
            watches: true,
            identity: identity.map(Box::new),
            ..ToNode::default()
        }
        .put(&mut bytes);
        bytes
    }

    /// The given address at this position has these watches, grouped by address family. It has none if its lookup has
    /// failed.
    pub fn on_resolved(&mut self, position: usize, families: Vec<Vec<K>>) {
        self.given.insert(position, Some(families));
        let failed = std::mem::take(&mut self.failed);
        self.failed = failed.into_iter().filter(|node| self.is_given(node)).collect();
        self.review();
    }

    /// Takes input from a watch.
    ///
    /// # Errors
    /// The node has rejected the watch, or is no raftline node. The caller must close it.
    pub fn on_bytes(&mut self, node: &K, bytes: &[u8]) -> Result<(), LinkError> {
        let (watch, mut has_news) = (self.watches.entry(node.clone()).or_default(), false);
        watch.incoming.extend_from_slice(bytes);
        while let Some(frame) = take_frame(&mut watch.incoming)? {
            let before = watch.cluster_id();
            (watch.latest, has_news) = (Some(*frame.announcement.unwrap_or_default()), true);
            if frame.members.is_some() || watch.cluster_id() != before {
                watch.members = frame.members.map(|members| bounded(*members));
                watch.has_new_members = true;
            }
        }
        if has_news {
            self.review();
        }
        Ok(())
    }

    /// A watch has ended, has been silent for too long, or could not be opened.
    pub fn on_lost(&mut self, node: &K) {
        self.watches.remove(node);
        if self.is_given(node) {
            self.failed.insert(node.clone());
        }
        self.review();
    }

    /// A watch continues on a new connection. Its last announcement holds until the next.
    pub(super) fn on_redial(&mut self, node: &K) {
        if let Some(watch) = self.watches.get_mut(node) {
            watch.incoming.clear();
        }
    }

    pub(super) fn on_members(&mut self, members: Members) {
        self.learned.members = bounded(members);
    }

    /// The cluster that the proxy follows.
    pub(super) fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster_id
    }

    /// The members' addresses that it has learned. The last list may be that of a node that was long down, so those of
    /// the other watches count too.
    pub(super) fn members(&self) -> Vec<String> {
        let lists = self.own().filter_map(|(_, watch)| watch.members.as_ref());
        let addresses = lists
            .chain([&self.learned.members])
            .flat_map(|list| &list.addresses);
        let distinct = BTreeSet::from_iter(addresses.chain(&self.learned.referred));
        distinct.into_iter().take(LEARNED_MAX).cloned().collect()
    }

    /// The leader with the highest term.
    ///
    /// # Errors
    /// Why there is none.
    pub fn leader(&self) -> Result<Leader, Outage> {
        let newest = self
            .with_standing(Standing::Leads)
            .map(|(_, leader)| (leader.term, leader.applied))
            .max();
        let ((term, applied), cluster_id) = newest.zip(self.cluster_id).ok_or_else(|| self.outage())?;
        Ok(Leader {
            cluster_id,
            term,
            applied,
            members: self.learned.members.digest,
        })
    }

    /// Where a client dials that leader after this many failures. A given address may be a load balancer's, so the
    /// learned ones come first.
    pub fn target(&self, failures: usize) -> Option<&K> {
        let term = self.leader().ok()?.term;
        let leaders = self.with_standing(Standing::Leads);
        let mut targets = Vec::from_iter(leaders.filter(|(_, leader)| leader.term == term));
        targets.sort_by_key(|(node, _)| self.is_given(node));
        targets.get(failures % targets.len()).map(|(node, _)| *node)
    }

    /// Whether the node belongs to another cluster than the proxy follows.
    pub(super) fn is_foreign(&self, node: &K) -> bool {
        let announced = self.watches.get(node).and_then(Watch::cluster_id);
        announced.zip(self.cluster_id).is_some_and(|(id, own)| id != own)
    }

    /// The node's term, if it follows a leader that the proxy does not reach.
    pub(super) fn unreached_term(&self, node: &K) -> Option<u64> {
        let (_, follower) = self.followers().find(|(follower, _)| *follower == node)?;
        let is_reached = self.leader().is_ok_and(|leader| leader.term >= follower.term);
        (!is_reached).then_some(follower.term)
    }

    /// The leader of this term has stayed unreached for longer than its own announcement would take.
    pub(super) fn on_overdue(&mut self, term: u64) {
        self.learned.overdue_term = self.learned.overdue_term.max(term);
    }

    /// A follower to ask for its leader's address, and their term, if the proxy may lack that address.
    pub(super) fn referrer(&self) -> Option<(&K, u64)> {
        let term = Some(self.learned.overdue_term).filter(|term| *term > self.learned.known_term)?;
        let (node, _) = self.followers().find(|(_, follower)| follower.term == term)?;
        Some((node, term))
    }

    pub(super) fn on_referred(&mut self, cluster_id: ClusterId, term: u64, address: String) {
        if self.cluster_id == Some(cluster_id) {
            self.learned.known_term = self.learned.known_term.max(term);
            let referred = &mut self.learned.referred;
            referred.retain(|known| *known != address);
            referred.insert(0, address);
            referred.truncate(REFERRED_MAX);
        }
    }

    /// Chooses the cluster again, and takes over what its nodes have announced.
    fn review(&mut self) {
        if let Vote::For(id) = self.vote()
            && !self.may_be_misled()
            && self.cluster_id.replace(id) != Some(id)
        {
            self.learned = Learned::default();
        }
        let Some(own) = self.cluster_id else { return };
        for watch in self.watches.values_mut() {
            if watch.cluster_id() == Some(own)
                && std::mem::take(&mut watch.has_new_members)
                && let Some(members) = &watch.members
            {
                self.learned.members.clone_from(members);
            }
        }
        // A watch that was learned from the previous cluster is about to end, and its address is forgotten.
        let is_kept = self
            .with_standing(Standing::Leads)
            .any(|(node, _)| self.is_given(node))
            || !self.members().is_empty();
        if let Some(leader) = self.leader().ok().filter(|_| is_kept) {
            self.learned.known_term = self.learned.known_term.max(leader.term);
        }
    }

    /// Whether the only vote may be that of a load balancer's stray backend, while the present cluster still runs.
    fn may_be_misled(&self) -> bool {
        let mut families = self.given.values().flatten().flatten();
        self.given.len() == 1 && families.all(|family| family.len() <= 1) && self.own().next().is_some()
    }

    fn vote(&self) -> Vote {
        let rule = self.cluster_id.map_or(Rule::Plurality, |_| Rule::Majority);
        let of_node = |node: &K| match self.watches.get(node).filter(|watch| watch.latest.is_some()) {
            Some(watch) => watch.cluster_id().map_or(Vote::Silent, Vote::For),
            None if self.failed.contains(node) => Vote::Silent,
            None => Vote::Pending,
        };
        rule.count(self.given.values().map(|families| match families {
            Some(families) => rule.count_name(families, of_node),
            None => Vote::Pending,
        }))
    }

    fn outage(&self) -> Outage {
        let announced = || {
            self.watches
                .iter()
                .filter_map(|(node, watch)| Some((node, watch.latest.as_ref()?)))
        };
        match self.cluster_id.is_none().then(|| self.vote()) {
            Some(Vote::Pending) => Outage::Starting,
            _ if announced().next().is_none() => Outage::Unreachable,
            _ if announced().all(|(_, node)| node.standing() == Standing::InShard) => Outage::Shards,
            Some(Vote::Tie) => Outage::Tie,
            _ if announced().all(|(node, _)| self.is_foreign(node)) => Outage::OtherCluster,
            _ if self.with_standing(Standing::LeadsAtLowLevel).next().is_some() => Outage::LowLevel,
            _ => Outage::NoLeader,
        }
    }

    fn is_given(&self, node: &K) -> bool {
        self.given
            .values()
            .flatten()
            .flatten()
            .any(|family| family.contains(node))
    }

    /// The watches of the cluster that the proxy follows.
    fn own(&self) -> impl Iterator<Item = (&K, &Watch)> {
        self.watches
            .iter()
            .filter(|(_, watch)| self.cluster_id.is_some() && watch.cluster_id() == self.cluster_id)
    }

    fn with_standing(&self, standing: Standing) -> impl Iterator<Item = (&K, &Announcement)> {
        self.own()
            .filter_map(|(node, watch)| Some((node, watch.latest.as_ref()?)))
            .filter(move |(_, node)| node.standing() == standing)
    }

    /// The nodes that know a leader, but accept no links.
    fn followers(&self) -> impl Iterator<Item = (&K, &Announcement)> {
        self.with_standing(Standing::Follows)
            .filter(|(_, node)| node.has_leader)
    }
}

fn bounded(mut members: Members) -> Members {
    members.addresses.truncate(MEMBERS_MAX);
    members
}

#[cfg(test)]
mod tests;
