//! The other members as this node meets them: who is connected, who refuses whom, and which
//! membership the transport goes by. And the chore that binds each member to its data folder.

use std::collections::{BTreeMap, BTreeSet};

use crate::kv::Code;
use crate::node::context::host::Host;
use crate::node::replica::Machine;
use crate::raft::{Addresses, Change, FollowerStatus, Membership, NodeId, Status, Term, Ticks};
use crate::transport::{Members, Refusal, Restored};

/// A member that cannot be asked, or does not answer, for so long is reported.
const SILENT_MS: u64 = 2000;
/// Where a member can't be bound to its data folder now, it is tried again after so long.
const BINDING_MS: u64 = 100;
/// A change of the membership that is not committed for so long is reported.
const CHANGING_MS: u64 = 5000;
/// A learner that has not caught up for so long is reported.
const LEARNING_MS: u64 = 60_000;

/// What a removed node says. The cluster has forgotten which data folder belonged to its number, so that under the same
/// one a process that was never stopped could be taken for the node that comes.
pub(in crate::node) const REMOVED: &str = "this node was removed from its cluster and no longer serves requests: stop \
     it; to rejoin, start it with an empty data directory, cluster.join = true and a node.id that the cluster \
     has never had, then run the command shown in its STATUS";

/// What is known of the other members. Bounded by the membership.
#[derive(Debug, Default)]
pub(in crate::node) struct Roster {
    /// What the host was told last: the membership's version, the term of the last entry, whether this node needs no
    /// connection any more, and what it was restored from.
    told: Option<(u64, Term, bool, Option<Restored>)>,
    /// Where the members of that membership are found.
    addresses: BTreeMap<NodeId, Addresses>,
    /// Former members that are still spoken with, and where: the leader tells one that it is removed (trap 3.5), and
    /// a removed leader still answers what was passed to it.
    parting: BTreeMap<NodeId, Addresses>,
    /// The members to which there is a connection.
    connected: BTreeSet<NodeId>,
    /// Those to which there is none, and since when.
    unconnected: BTreeMap<NodeId, Ticks>,
    /// Why there is none, as far as the transport knows.
    refusals: BTreeMap<NodeId, Refusal>,
    /// The learners, and since when this node knows them as such.
    learning: BTreeMap<NodeId, Ticks>,
    /// No member is bound to its data folder before.
    binding_due: Ticks,
    /// Since when a change of the membership is not committed.
    changing: Option<Ticks>,
    /// The log says already that this node was removed.
    said_removed: bool,
}

impl Roster {
    /// Begins with the membership that was recovered: news of connections may come before anything else.
    pub(in crate::node) fn new(own: NodeId, membership: &Membership, now: Ticks) -> Roster {
        let mut roster = Roster::default();
        roster.follow(own, membership, now);
        roster
    }

    fn connected(&mut self, peer: NodeId) {
        self.unconnected.remove(&peer);
        self.refusals.remove(&peer);
        self.connected.insert(peer);
    }

    fn unreachable(&mut self, peer: NodeId, now: Ticks) {
        self.connected.remove(&peer);
        if self.addresses.contains_key(&peer) {
            self.unconnected.entry(peer).or_insert(now);
        }
    }

    pub(in crate::node) fn is_connected(&self, peer: NodeId) -> bool {
        self.connected.contains(&peer)
    }

    /// Whether this member was turned away because it had lost its data folder.
    pub(in crate::node) fn is_wiped(&self, id: NodeId) -> bool {
        self.refusals.get(&id) == Some(&Refusal::Wiped)
    }

    /// The log has another membership now.
    fn follow(&mut self, own: NodeId, latest: &Membership, now: Ticks) {
        let gone = std::mem::replace(&mut self.addresses, latest.addresses.clone());
        self.parting.extend(gone);
        let members = &self.addresses;
        self.parting.retain(|id, _| !members.contains_key(id));
        self.unconnected.retain(|id, _| members.contains_key(id));
        self.refusals.retain(|id, _| members.contains_key(id));
        for id in members.keys().filter(|id| **id != own) {
            if !self.connected.contains(id) {
                self.unconnected.entry(*id).or_insert(now);
            }
        }
        self.learning.retain(|id, _| latest.learners.contains(id));
        for id in &latest.learners {
            self.learning.entry(*id).or_insert(now);
        }
    }
}

impl<C> Machine<C> {
    /// A new connection to this peer is open; its data folder has this number.
    pub fn on_connected(&mut self, peer: NodeId, incarnation: u64) {
        self.roster.connected(peer);
        self.peers.connected(peer);
        self.health.report_now();
        self.raft.set_refused(self.is_refused());
        self.raft.peer_connected(peer, incarnation);
        self.retry_parked_at = self.now.ticks;
    }

    /// There is no connection any more on which this node could ask the peer something.
    pub fn on_unreachable(&mut self, peer: NodeId) {
        self.roster.unreachable(peer, self.now.ticks);
        self.peers.forget_report(peer);
        self.health.review_now();
    }

    /// There is no connection with this member, and why.
    pub fn on_refused(&mut self, peer: NodeId, refusal: Refusal) {
        if self.roster.addresses.contains_key(&peer) {
            self.roster.refusals.insert(peer, refusal);
        }
        self.raft.set_refused(self.is_refused());
    }

    /// Whether a member is in a cluster that does not take this node.
    pub(in crate::node) fn is_refused(&self) -> bool {
        self.roster.refusals.values().any(Refusal::is_of_stranger)
    }

    /// Whether a client has reason to wait for this node to be added to a cluster.
    pub(in crate::node) fn waits_to_be_added(&self) -> bool {
        self.raft.membership().voters.is_empty() && !self.raft.is_recovering()
    }

    /// Keeps the transport at the latest membership: in force from the moment it is appended (trap 3.2).
    pub(in crate::node) fn follow_membership(&mut self, host: &mut impl Host<CallId = C>) {
        let retired = self.raft.is_removed() && self.pending() == 0;
        let (now, version) = (self.now.ticks, self.raft.membership_version());
        match (self.raft.is_changing(), self.roster.changing) {
            (true, None) => self.roster.changing = Some(now),
            (false, Some(_)) => self.roster.changing = None,
            _ => {}
        }
        let restored = self.founding.restored(&self.raft);
        let told = Some((version, self.raft.log().last().term, retired, restored));
        let news = self.roster.told != told;
        if !news && self.roster.parting.is_empty() {
            return;
        }
        let raft = self.raft.status();
        if news {
            self.roster.follow(self.raft.id(), raft.membership, now);
        }
        let before = self.roster.parting.len();
        let waiters = &self.waiters;
        self.roster.parting.retain(|id, _| {
            raft.followers.iter().any(|follower| follower.id == *id)
                || raft.leader == Some(*id)
                || waiters.is_forwarded_to(*id)
        });
        if !news && self.roster.parting.len() == before {
            return;
        }
        let mut membership = raft.membership.clone();
        if retired {
            membership.addresses.clear();
        } else {
            membership.addresses.extend(self.roster.parting.clone());
        }
        self.roster.told = told;
        host.adopt_members(Members::of(&self.raft, membership).with_restored(restored));
    }

    /// Says once that this node was removed.
    pub(in crate::node) fn notice_removal(&mut self) {
        let removed = self.raft.is_removed();
        if removed && !self.roster.said_removed {
            tracing::warn!("{REMOVED}");
            self.end_feeds(Code::ClusterDown, "this node was removed from its cluster");
        }
        self.roster.said_removed = removed;
    }

    /// A leader binds each member to the data folder with which it was let in (trap 3.37), one at a time, and not while
    /// somebody waits for another change.
    pub(in crate::node) fn bind_members(&mut self) {
        let busy = self.changes.is_waiting() || self.raft.is_transferring() || self.raft.is_changing();
        if busy || self.now.ticks < self.roster.binding_due {
            return;
        }
        if let Some((id, incarnation)) = self.raft.unbound() {
            let bound = self.raft.change_membership(Change::Bind(id, incarnation));
            tracing::debug!(member = %id, ?bound, "binding the member to its data directory");
            if bound.is_err() {
                self.roster.binding_due = self.now.ticks.after(BINDING_MS);
            }
        }
    }

    /// The command that lets a member in (again).
    pub(in crate::node) fn add_command(&self, id: NodeId) -> String {
        let addresses = match self.raft.membership().addresses.get(&id) {
            Some(addresses) => addresses,
            None => &self.options.addresses,
        };
        format!("RAFT ADD {id} {} {}", addresses.peer, addresses.client)
    }

    /// What is wrong between this node and the others.
    pub(in crate::node) fn member_problems(&self, raft: &Status<'_>, problems: &mut Vec<String>) {
        for (id, addresses) in &raft.membership.addresses {
            let follower = raft.followers.iter().find(|follower| follower.id == *id);
            problems.extend(self.connection_problem(*id, addresses, follower));
            if let Some(follower) = follower {
                problems.extend(self.follower_problem(follower));
            }
        }
        let changing_ms = self
            .roster
            .changing
            .map_or(0, |since| self.now.ticks.since(since));
        // Before it has heard of a leader, a node takes its whole log for uncommitted.
        let knows_more = raft.commit_index > self.raft.snapshot().last.index;
        if changing_ms >= CHANGING_MS && knows_more {
            let mut needed = format!("a majority of {}", list(raft.membership.voters.iter()));
            if !raft.membership.outgoing.is_empty() {
                needed += &format!(" and of {}", list(raft.membership.outgoing.iter()));
            }
            problems.push(format!(
                "membership change not committed for {} s: it needs {needed}; check that those nodes are running",
                changing_ms / 1000
            ));
        }
    }

    fn connection_problem(
        &self,
        id: NodeId,
        addresses: &Addresses,
        follower: Option<&FollowerStatus>,
    ) -> Option<String> {
        match self.roster.refusals.get(&id) {
            Some(Refusal::Wiped) => {
                return Some(format!(
                    "node {id} came back with an empty data directory: run {} to let it rejoin",
                    self.add_command(id)
                ));
            }
            Some(Refusal::ByPeer { reason, .. }) => {
                return Some(format!("node {id} rejects this node: {reason}"));
            }
            Some(Refusal::ByUs(reason)) => return Some(format!("this node rejects node {id}: {reason}")),
            Some(Refusal::Unreachable(_)) | None => {}
        }
        let since = self.roster.unconnected.get(&id);
        let unconnected_ms = since.map_or(0, |since| self.now.ticks.since(*since));
        let silent_ms = follower.map_or(0, |follower| follower.silent_ms);
        if unconnected_ms >= SILENT_MS {
            let reason = match self.roster.refusals.get(&id) {
                Some(Refusal::Unreachable(reason)) => format!(" ({reason})"),
                _ => String::new(),
            };
            return Some(format!(
                "no connection to node {id} for {} s{reason}: check that it is running and that {} is reachable \
                 from this node",
                unconnected_ms / 1000,
                addresses.peer
            ));
        }
        (silent_ms >= SILENT_MS).then(|| {
            format!(
                "node {id} is connected but has not responded for {} s: check whether its process is hung",
                silent_ms / 1000
            )
        })
    }

    fn follower_problem(&self, follower: &FollowerStatus) -> Option<String> {
        let id = follower.id;
        if follower.is_recovering {
            return Some(format!(
                "node {id} has lost data and is resyncing; it does not vote until that completes, so do not \
                 stop any other node"
            ));
        }
        let catch_up = follower.catch_up?;
        let since = *self.roster.learning.get(&id)?;
        let learning_ms = self.now.ticks.since(since);
        let is_slow = catch_up.is_overdue || learning_ms >= LEARNING_MS;
        (is_slow && !catch_up.is_caught_up).then(|| {
            format!(
                "node {id} has been a learner for {} s and is {} entries behind: it is promoted once it catches \
                 up; check its disk and network throughput, or run RAFT REMOVE {id}",
                learning_ms / 1000,
                catch_up.lacks
            )
        })
    }
}

/// Numbers of nodes, for a sentence.
pub(in crate::node) fn list<'a>(ids: impl Iterator<Item = &'a NodeId>) -> String {
    let ids: Vec<String> = ids.map(NodeId::to_string).collect();
    match ids.len() {
        1 => format!("node {}", ids.concat()),
        _ => format!("nodes {}", ids.join(", ")),
    }
}
