//! The other members as this node meets them: who is connected, who refuses whom, and which
//! membership the transport goes by. And the chore that binds each member to its data folder.

use std::collections::{BTreeMap, BTreeSet};

use crate::kv::Code;
use crate::node::context::{Context, Host, list};
use crate::node::feeds::Feeds;
use crate::node::requests::Waiters;
use crate::raft::{Addresses, FollowerStatus, Membership, NodeId, Status, Term, Ticks};
use crate::transport::{Members, Refusal, Restored};

/// A member that cannot be asked, or does not answer, for so long is reported.
const SILENT_MS: u64 = 2000;
/// A change of the membership that is not committed for so long is reported.
const CHANGING_MS: u64 = 5000;
/// A learner that has not caught up for so long is reported.
const LEARNING_MS: u64 = 60_000;

/// What a removed node says. The cluster has forgotten which data folder belonged to its number, so that under the same
/// one a process that was never stopped could be taken for the node that comes.
pub const REMOVED: &str = "this node was removed from its cluster and no longer serves requests: stop \
     it; to rejoin, start it with an empty data directory, cluster.join = true and a node.id that the cluster \
     has never had, then run the command shown in its STATUS";

/// What is known of the other members. Bounded by the membership.
#[derive(Debug, Default)]
pub struct Roster {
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
    /// When this node last knew a leader.
    leader_seen: Ticks,
    /// Since when a change of the membership is not committed.
    changing: Option<Ticks>,
    /// The log says already that this node was removed.
    said_removed: bool,
}

impl Roster {
    /// Begins with the membership that was recovered: news of connections may come before anything else.
    pub fn new(own: NodeId, membership: &Membership, now: Ticks) -> Roster {
        let mut roster = Roster::default();
        roster.saw_leader(now);
        roster.follow(own, membership, now);
        roster
    }

    pub fn saw_leader(&mut self, now: Ticks) {
        self.leader_seen = now;
    }

    pub fn leaderless_ms(&self, now: Ticks) -> u64 {
        now.since(self.leader_seen)
    }

    pub fn rejected(&mut self, peer: NodeId, refusal: Refusal) {
        if self.addresses.contains_key(&peer) {
            self.refusals.insert(peer, refusal);
        }
    }

    pub fn connected(&mut self, peer: NodeId) {
        self.unconnected.remove(&peer);
        self.refusals.remove(&peer);
        self.connected.insert(peer);
    }

    pub fn unreachable(&mut self, peer: NodeId, now: Ticks) {
        self.connected.remove(&peer);
        if self.addresses.contains_key(&peer) {
            self.unconnected.entry(peer).or_insert(now);
        }
    }

    pub fn is_connected(&self, peer: NodeId) -> bool {
        self.connected.contains(&peer)
    }

    /// Whether this member was turned away because it had lost its data folder.
    pub fn is_wiped(&self, id: NodeId) -> bool {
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

    /// Whether a member is in a cluster that does not take this node.
    pub fn is_refused(&self) -> bool {
        self.refusals.values().any(Refusal::is_of_stranger)
    }

    /// Keeps the transport at the latest membership: in force from the moment it is appended (trap 3.2).
    pub fn sync<C>(&mut self, cx: &Context, waiters: &Waiters<C>, retired: bool, host: &mut impl Host) {
        let (now, version) = (cx.now.ticks, cx.raft.membership_version());
        match (cx.raft.is_changing(), self.changing) {
            (true, None) => self.changing = Some(now),
            (false, Some(_)) => self.changing = None,
            _ => {}
        }
        let restored = cx.founding.restored(&cx.raft);
        let told = Some((version, cx.raft.log().last().term, retired, restored));
        let news = self.told != told;
        if !news && self.parting.is_empty() {
            return;
        }
        let raft = cx.raft.status();
        if news {
            self.follow(cx.raft.id(), raft.membership, now);
        }
        let before = self.parting.len();
        self.parting.retain(|id, _| {
            raft.followers.iter().any(|follower| follower.id == *id)
                || raft.leader == Some(*id)
                || waiters.is_forwarded_to(*id)
        });
        if !news && self.parting.len() == before {
            return;
        }
        let mut membership = raft.membership.clone();
        if retired {
            membership.addresses.clear();
        } else {
            membership.addresses.extend(self.parting.clone());
        }
        self.told = told;
        host.adopt_members(Members::of(&cx.raft, membership).with_restored(restored));
    }

    /// Says once that this node was removed.
    pub fn notice_removal(&mut self, cx: &Context, feeds: &Feeds) {
        let removed = cx.raft.is_removed();
        if removed && !self.said_removed {
            tracing::warn!("{REMOVED}");
            feeds.redirect(Code::ClusterDown, "this node was removed from its cluster");
        }
        self.said_removed = removed;
    }

    /// What is wrong between this node and the others.
    pub fn problems(&self, cx: &Context, raft: &Status<'_>, problems: &mut Vec<String>) {
        for (id, addresses) in &raft.membership.addresses {
            let follower = raft.followers.iter().find(|follower| follower.id == *id);
            problems.extend(self.connection_problem(cx, *id, addresses, follower));
            if let Some(follower) = follower {
                problems.extend(self.follower_problem(cx, follower));
            }
        }
        let changing_ms = self.changing.map_or(0, |since| cx.now.ticks.since(since));
        // Before it has heard of a leader, a node takes its whole log for uncommitted.
        let knows_more = raft.commit_index > cx.raft.snapshot().last.index;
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
        cx: &Context,
        id: NodeId,
        addresses: &Addresses,
        follower: Option<&FollowerStatus>,
    ) -> Option<String> {
        match self.refusals.get(&id) {
            Some(Refusal::Wiped) => {
                return Some(format!(
                    "node {id} came back with an empty data directory: run {} to let it rejoin",
                    cx.add_command(id)
                ));
            }
            Some(Refusal::ByPeer { reason, .. }) => {
                return Some(format!("node {id} rejects this node: {reason}"));
            }
            Some(Refusal::ByUs(reason)) => return Some(format!("this node rejects node {id}: {reason}")),
            Some(Refusal::Unreachable(_)) | None => {}
        }
        let since = self.unconnected.get(&id);
        let unconnected_ms = since.map_or(0, |since| cx.now.ticks.since(*since));
        let silent_ms = follower.map_or(0, |follower| follower.silent_ms);
        if unconnected_ms >= SILENT_MS {
            let reason = match self.refusals.get(&id) {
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

    fn follower_problem(&self, cx: &Context, follower: &FollowerStatus) -> Option<String> {
        let id = follower.id;
        if follower.is_recovering {
            return Some(format!(
                "node {id} has lost data and is resyncing; it does not vote until that completes, so do not \
                 stop any other node"
            ));
        }
        let catch_up = follower.catch_up?;
        let since = *self.learning.get(&id)?;
        let learning_ms = cx.now.ticks.since(since);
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
