//! The state of the connections to the other members, and the membership that the transport follows.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::words::counted;
use crate::kv::{Code, Error};
use crate::node::context::{Context, Host, list};
use crate::node::feeds::Feeds;
use crate::raft::{Addresses, FollowerStatus, Index, Membership, NodeId, Status, Term, Ticks};
use crate::transport::{Members, Refusal, Restored};

/// How long empty nodes wait for a member with data before founding. It covers a call that times out, and the next one.
pub(super) const LISTEN_MS: u64 = 3000;
/// How long a member may be unreachable or silent before it is reported.
const SILENT_MS: u64 = 2000;
/// How long connecting to a running member may take.
const RECONNECT_MS: u64 = 3000;
/// How long a membership change may stay uncommitted before it is reported.
const CHANGING_MS: u64 = 5000;
/// How long a learner may lag before it is reported.
const LEARNING_MS: u64 = 60_000;

/// The message of a removed node. It needs a new id because the cluster has forgotten its incarnation, and could
/// mistake an old process that is still running for the new node.
const REMOVED: &str = "this node was removed from its cluster and no longer serves requests: stop \
     it; to rejoin, start it with an empty data directory, cluster.join = true and a node.id that the cluster \
     has never had, then run the command shown in its STATUS";

/// With `cluster.auto_join` the id can be reused, because the leader adds only the process at the address.
const REMOVED_WITH_AUTO_JOIN: &str = "this node was removed from its cluster and no longer serves requests: stop \
     it; to rejoin under the same node.id, start it with an empty data directory";

pub(crate) fn removal_notice(cx: &Context) -> &'static str {
    if cx.options.auto_join {
        REMOVED_WITH_AUTO_JOIN
    } else {
        REMOVED
    }
}

/// What is known of the other members. Bounded by the membership.
#[derive(Debug, Default)]
pub(crate) struct Roster {
    /// Last passed to the host: membership version, last log term, whether this node has retired, restore origin.
    published: Option<(u64, Term, bool, Option<Restored>)>,
    addresses: BTreeMap<NodeId, Addresses>,
    /// Former members that still need a connection. The leader tells a member of its removal so that it stops
    /// campaigning, and a removed leader still replies to forwarded requests.
    departing: BTreeMap<NodeId, Addresses>,
    connected: BTreeSet<NodeId>,
    /// The members without a connection, and since when.
    unconnected: BTreeMap<NodeId, Ticks>,
    /// Why there is none, as far as the transport knows.
    refusals: BTreeMap<NodeId, Refusal>,
    /// This node was empty when it learned that a member has data.
    cluster_exists: bool,
    /// The learners, and since when this node knows them as such.
    learning: BTreeMap<NodeId, Ticks>,
    started: Ticks,
    /// When this node last knew a leader.
    leader_seen: Ticks,
    /// Since when the leader has reported that it hears all voters.
    all_heard_since: Option<Ticks>,
    /// Since when a change of the membership is not committed.
    changing: Option<Ticks>,
    /// This node's removal has been logged.
    logged_removal: bool,
}

impl Roster {
    /// Starts with the recovered membership, because connection events may precede the first iteration.
    pub(crate) fn new(own: NodeId, membership: &Membership, now: Ticks) -> Roster {
        let mut roster = Roster {
            started: now,
            ..Roster::default()
        };
        roster.saw_leader(now);
        roster.follow(own, membership, now);
        roster
    }

    pub(crate) fn saw_leader(&mut self, now: Ticks) {
        self.leader_seen = now;
    }

    pub(crate) fn leaderless_ms(&self, now: Ticks) -> u64 {
        now.since(self.leader_seen)
    }

    pub(crate) fn rejected(&mut self, peer: NodeId, refusal: Refusal) {
        if self.addresses.contains_key(&peer) {
            self.refusals.insert(peer, refusal);
        }
    }

    pub(crate) fn connected(&mut self, peer: NodeId) {
        self.unconnected.remove(&peer);
        self.refusals.remove(&peer);
        self.connected.insert(peer);
    }

    pub(crate) fn unreachable(&mut self, peer: NodeId, now: Ticks) {
        self.connected.remove(&peer);
        if self.addresses.contains_key(&peer) {
            self.unconnected.entry(peer).or_insert(now);
        }
    }

    pub(crate) fn is_connected(&self, peer: NodeId) -> bool {
        self.connected.contains(&peer)
    }

    /// Records whether the leader hears all voters.
    pub(crate) fn on_leader_report(&mut self, hears_all_voters: bool, now: Ticks) {
        self.all_heard_since = hears_all_voters.then(|| self.all_heard_since.unwrap_or(now));
    }

    /// Whether this node has had time to connect to a member that is known to be running, and has not.
    pub(crate) fn is_cut_off_from(&self, peer: NodeId, now: Ticks) -> bool {
        let times = self.unconnected.get(&peer).zip(self.all_heard_since);
        times.is_some_and(|(lost, heard)| now.since(heard.max(*lost)) >= RECONNECT_MS)
    }

    /// Whether this member was rejected because it has lost its data directory.
    pub(crate) fn is_wiped(&self, id: NodeId) -> bool {
        self.refusals.get(&id) == Some(&Refusal::Wiped)
    }

    fn follow(&mut self, own: NodeId, latest: &Membership, now: Ticks) {
        let gone = std::mem::replace(&mut self.addresses, latest.addresses.clone());
        self.departing.extend(gone);
        let members = &self.addresses;
        self.departing.retain(|id, _| !members.contains_key(id));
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

    pub(crate) fn cluster_exists(&mut self) {
        self.cluster_exists = true;
    }

    /// Whether this node is barred from founding a cluster: a member has data, or rejects it as a non-member.
    pub(crate) fn is_rejected(&self) -> bool {
        self.cluster_exists || self.refusals.values().any(Refusal::is_of_stranger)
    }

    /// Whether this empty node must still rule out that a member has data: a listed one, or one that was added later.
    pub(crate) fn awaits_founders(&self, cx: &Context) -> bool {
        cx.options.founds_unanimously
            && cx.raft.log().last().index == Index(0)
            && (!self.unconnected.is_empty() || cx.now.ticks.since(self.started) < LISTEN_MS)
    }

    /// Keeps the transport at the latest membership, which takes effect when it is appended (Diss. 4.1).
    pub(crate) fn sync(
        &mut self,
        cx: &Context,
        is_awaited: impl Fn(NodeId) -> bool,
        retired: bool,
        host: &mut impl Host,
    ) {
        let (now, version) = (cx.now.ticks, cx.raft.membership_version());
        self.changing = cx.raft.is_changing().then(|| self.changing.unwrap_or(now));
        let restored = cx.founding.restored(&cx.raft);
        let published = Some((version, cx.raft.log().last().term, retired, restored));
        let has_changed = self.published != published;
        if !has_changed && self.departing.is_empty() {
            return;
        }
        let raft = cx.raft.status();
        if has_changed {
            self.follow(cx.raft.id(), raft.membership, now);
        }
        let before = self.departing.len();
        self.departing.retain(|id, _| {
            raft.followers.iter().any(|follower| follower.id == *id)
                || raft.leader == Some(*id)
                || is_awaited(*id)
        });
        if !has_changed && self.departing.len() == before {
            return;
        }
        let mut membership = raft.membership.clone();
        if retired {
            membership.addresses.clear();
        } else {
            membership.addresses.extend(self.departing.clone());
        }
        self.published = published;
        let members = Members::of(&cx.raft, membership).with_restored(restored);
        host.adopt_members(members.with_auto_join(cx.options.auto_join));
    }

    /// Logs this node's removal once, and ends its feeds.
    pub(crate) fn notice_removal(&mut self, cx: &Context, feeds: &Feeds) {
        let removed = cx.raft.is_removed();
        if removed && !self.logged_removal {
            tracing::warn!("{}", removal_notice(cx));
            feeds.redirect(Code::ClusterDown, Error::REMOVED);
        }
        self.logged_removal = removed;
    }

    pub(crate) fn problems(&self, cx: &Context, raft: &Status<'_>, problems: &mut Vec<String>) {
        let is_empty = raft.last_log.index == Index(0) && !raft.is_recovering && !cx.waits_to_be_added();
        if self.cluster_exists && is_empty && self.leaderless_ms(cx.now.ticks) >= SILENT_MS {
            problems.push(
                "this node is empty and has seen a member with data, so it does not found a new cluster: start the \
                 members that have the data, or restore a backup; to start over without it, stop all nodes and \
                 move all their data directories aside"
                    .into(),
            );
        } else if is_empty && self.awaits_founders(cx) {
            problems.push(
                "waiting until all initial members report that they are empty, or one names a leader".into(),
            );
        }
        for (id, addresses) in &raft.membership.addresses {
            let follower = raft.followers.iter().find(|follower| follower.id == *id);
            problems.extend(self.connection_problem(cx, *id, addresses, follower));
            if let Some(follower) = follower {
                problems.extend(self.follower_problem(cx, follower));
            }
        }
        let changing_ms = self.changing.map_or(0, |since| cx.now.ticks.since(since));
        // Until it hears from a leader, a node considers its whole log uncommitted.
        let knows_more = raft.commit_index > cx.raft.snapshot().last.index.max(cx.raft.log().base().index);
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
            Some(Refusal::Wiped) if cx.raft.quorum_value(|id| !self.is_wiped(id)) == Some(false) => {
                return Some(format!(
                    "node {id} came back with an empty data directory, and too few voters have their data to readmit \
                     it: start them with their old directories, or run raftline backup --stale on this node and \
                     restore that file on all nodes"
                ));
            }
            Some(Refusal::Wiped) if cx.options.auto_join => {
                return Some(format!(
                    "node {id} came back with another data directory: if that is empty, it rejoins once the cluster \
                     has a leader, and its STATUS shows what it waits for"
                ));
            }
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
                "node {id} has been silent for {} s: check whether its process is hung or the network drops its \
                 packets",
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
                "node {id} has been a learner for {} s and is {} behind: it is promoted once it catches \
                 up; check its disk and network throughput, or run RAFT REMOVE {id}",
                learning_ms / 1000,
                counted(catch_up.lacks, "entry")
            )
        })
    }
}
