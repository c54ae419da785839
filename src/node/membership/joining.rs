//! How a node with `cluster.auto_join` founds a cluster or gets into one.
//!
//! Until it is a member, it exchanges profiles with the initial members in rounds. If two rounds find all of them empty
//! with the same incarnations, then they were all empty at one instant between the rounds, because an incarnation never
//! becomes empty again. No earlier vote or entry survived that instant, so these incarnations, the founders, may start
//! Raft afresh. A later incarnation is no founder, and has no vote until a leader adds it.
//!
//! Members that joined later may hold the cluster when all initial members are empty. Every member therefore calls the
//! initial members that it does not hear from, and those must be reachable and empty for a while before founding.
//!
//! A node also exchanges profiles with its own address. It neither founds nor joins while that leads to another
//! process.
//!
//! An empty node starts without a membership, so it neither votes nor campaigns. Founding needs all initial members to
//! be empty for 3 seconds, with the same list. The first membership binds their incarnations, so a founder that is
//! wiped has no vote, even before the first election.
//!
//! Any other node asks to join. The leader first calls its address, and must reach the same incarnation. It then adds a
//! learner, or demotes the wiped member at that address to one. It rejects an ID that belongs to a member at another
//! address.
//!
//! Once a committed membership has its incarnation, the node records that and never asks again. A member that is
//! removed or replaced therefore cannot return with the same data directory, and two processes cannot take an ID from
//! each other in turn.

use std::collections::{BTreeMap, BTreeSet};

use xxhash_rust::xxh3::xxh3_64;

use super::roster::{LISTEN_MS, Roster};
use crate::node::context::{Context, Founding, list};
use crate::raft::{Index, Membership, NodeId, Payload, Raft, Recovered, Term, Ticks};
use crate::storage::JoinRecord;
use crate::transport::Profile;

/// The pause between two rounds.
const ROUND_PAUSE_MS: u64 = 200;
/// The interval of a member's calls to absent nodes.
const CALL_INTERVAL_MS: u64 = 500;
/// A member reports once a second. A connection to a host that has vanished stays open for much longer.
const SILENT_MS: u64 = 1500;
/// A cluster grows beyond its initial members only if it takes this many lost volumes to leave them all empty.
const INITIAL_MIN: usize = 3;
/// A bound on the addresses that a leader remembers for nodes that ask to join.
const APPLICANTS_MAX: usize = 256;

/// Work for the driver. Public for the simulator only.
#[derive(Debug)]
pub enum JoinAction {
    /// Exchange profiles with the node at this address, and report exactly one result.
    Exchange(String, Box<Profile>),
    /// Store the record, and report when it is durable.
    Store(JoinRecord),
}

/// The results of a round, by address.
type Round = BTreeMap<String, Result<Profile, String>>;

/// A node's progress towards membership. Public for the simulator only.
#[derive(Debug)]
pub struct Joining {
    /// The configured members, without incarnations.
    initial: Membership,
    initial_hash: u64,
    /// What is durable.
    record: JoinRecord,
    is_storing: bool,
    /// Ahead of the record until the end of the round.
    has_seen_cluster: bool,
    /// The log has named this incarnation as a member, although perhaps in an entry that was never committed.
    was_bound: bool,
    /// The incarnations that every round since this time has found empty.
    all_empty: Option<(Vec<u64>, Ticks)>,
    round_due: Ticks,
    /// The addresses with an exchange in flight.
    awaited: BTreeSet<String>,
    current: Round,
    /// The last complete round.
    last: Round,
    /// The latest leader that a profile has named.
    leader: Option<(Term, String)>,
    /// The addresses of the nodes that have asked this leader to join since its last calls.
    applicants: BTreeSet<String>,
    /// The incarnation that a member's latest call to each address has reached.
    reached: BTreeMap<String, Result<u64, String>>,
    /// When each node last showed other initial members while it or this node was starting from a backup.
    differing: BTreeMap<NodeId, Ticks>,
}

impl Joining {
    /// Replaces the configured membership in `recovered` with the one that this node may act on. A new
    /// [`record`](Joining::record) of a non-member must be made durable before the node starts.
    pub fn resume(
        mut initial: Membership,
        stored: Option<JoinRecord>,
        knows_cluster: bool,
        recovered: &mut Recovered,
    ) -> Joining {
        initial.incarnations.clear();
        let (incarnation, has_snapshot) = (recovered.incarnation, recovered.snapshot.index > Index(0));
        let stored = stored.filter(|record| record.incarnation == incarnation);
        let record = stored.unwrap_or(JoinRecord {
            incarnation,
            is_member: knows_cluster || has_snapshot || recovered.recovering || !recovered.entries.is_empty(),
            ..JoinRecord::default()
        });
        let binds = |membership: &Membership| membership.incarnations.values().any(|it| *it == incarnation);
        let mut payloads = recovered.entries.iter().map(|entry| &entry.payload);
        let was_bound = !record.is_member
            && ((has_snapshot && binds(&recovered.membership))
                || payloads.any(|payload| matches!(payload, Payload::Membership(it) if binds(it))));
        let listed = initial.addresses.iter();
        let listed: Vec<String> = listed
            .map(|(id, addresses)| format!("{id}={}", addresses.peer))
            .collect();
        let joining = Joining {
            initial_hash: xxh3_64(listed.join(",").as_bytes()),
            initial,
            has_seen_cluster: record.has_seen_cluster,
            was_bound,
            record,
            is_storing: false,
            all_empty: None,
            round_due: Ticks(0),
            awaited: BTreeSet::new(),
            current: Round::new(),
            last: Round::new(),
            leader: None,
            applicants: BTreeSet::new(),
            reached: BTreeMap::new(),
            differing: BTreeMap::new(),
        };
        // A snapshot has its own membership, except for a restored one, which needs the configured members.
        if !has_snapshot {
            recovered.membership = joining.founding_membership().unwrap_or_default();
        }
        joining
    }

    /// What is durable.
    pub fn record(&self) -> &JoinRecord {
        &self.record
    }

    fn founding_membership(&self) -> Option<Membership> {
        let (ids, founders) = (&self.initial.voters, &self.record.founders);
        (founders.len() == ids.len()).then(|| Membership {
            incarnations: ids.iter().copied().zip(founders.iter().copied()).collect(),
            ..self.initial.clone()
        })
    }

    pub(in crate::node) fn deadline(&self) -> Option<Ticks> {
        (self.record.is_member || self.is_idle()).then_some(self.round_due)
    }

    fn is_idle(&self) -> bool {
        self.awaited.is_empty() && !self.is_storing
    }

    /// Starts the exchanges that are due.
    pub(in crate::node) fn advance(&mut self, cx: &Context, roster: &Roster) -> Vec<JoinAction> {
        let is_member = self.record.is_member;
        if !is_member && cx.raft.membership_index() > Index(0) {
            self.was_bound |=
                cx.raft.membership().incarnations.get(&cx.raft.id()) == Some(&cx.options.incarnation);
        }
        if self.deadline().is_none_or(|due| cx.now.ticks < due) {
            return Vec::new();
        }
        let addresses = if is_member {
            self.round_due = cx.now.ticks.after(CALL_INTERVAL_MS);
            let mut addresses = self.absent(cx, roster);
            addresses.extend(std::mem::take(&mut self.applicants));
            addresses
        } else {
            let initial = self.initial_peers().map(|(_, address)| address);
            let leader = self.leader.iter().map(|(_, address)| address);
            initial
                .chain(leader)
                .chain([&cx.options.addresses.peer])
                .cloned()
                .collect()
        };
        let profile = Profile {
            asks_to_join: !is_member && reaches_itself(cx, &self.last),
            ..self.profile(cx, roster)
        };
        let new = addresses
            .into_iter()
            .filter(|address| self.awaited.insert(address.clone()));
        new.map(|address| JoinAction::Exchange(address, Box::new(profile.clone())))
            .collect()
    }

    /// The nodes that a member calls: initial members that it does not hear from, even if they were removed, and wiped
    /// members, which may know no other member's address. A restored node calls all, to compare their lists.
    fn absent(&self, cx: &Context, roster: &Roster) -> Vec<String> {
        if cx.raft.is_removed() {
            return Vec::new();
        }
        let is_absent = |id: NodeId| {
            let last = cx.peers.received(id);
            !roster.is_connected(id) || last.is_some_and(|last| cx.now.ticks.since(last.at) >= SILENT_MS)
        };
        let initial = self
            .initial_peers()
            .filter(|(id, _)| *id != cx.raft.id() && (is_absent(*id) || is_restored(cx)));
        let members = cx.raft.membership().addresses.iter();
        let wiped = members.filter(|(id, _)| roster.is_wiped(**id));
        let wiped = wiped.map(|(_, addresses)| &addresses.peer);
        initial
            .map(|(_, address)| address)
            .chain(wiped)
            .cloned()
            .collect()
    }

    pub(in crate::node) fn profile(&self, cx: &Context, roster: &Roster) -> Profile {
        let (raft, members) = (&cx.raft, &cx.raft.membership().addresses);
        let has_data = raft.term() > Term(0) || raft.log().last().index > Index(0) || raft.is_recovering();
        // A member may have been moved since it was configured.
        let recorded = members.get(&raft.id()).filter(|_| self.record.is_member);
        Profile {
            cluster_name: cx.options.cluster_name.clone(),
            cluster_id: cx.store.cluster_id().or(cx.options.cluster_id),
            node_id: raft.id(),
            incarnation: cx.options.incarnation,
            addresses: recorded.unwrap_or(&cx.options.addresses).clone(),
            initial_members: self.initial_hash,
            is_empty: !(has_data || self.record.is_member || self.knows_of_cluster(roster)),
            founders: self.record.founders.clone(),
            term: raft.term(),
            leader: raft.leader().and_then(|id| Some(members.get(&id)?.peer.clone())),
            asks_to_join: false,
            was_bound: self.was_bound,
            is_admitted: false,
            obstacle: None,
        }
    }

    fn knows_of_cluster(&self, roster: &Roster) -> bool {
        self.has_seen_cluster || roster.is_rejected()
    }

    pub(in crate::node) fn learn_from(&mut self, profile: &Profile) {
        self.has_seen_cluster |= profile.cluster_id.is_some();
        if let Some(address) = &profile.leader
            && self.leader.as_ref().is_none_or(|(term, _)| *term <= profile.term)
        {
            self.leader = Some((profile.term, address.clone()));
        }
    }

    /// Whether the initial members include this node, or are enough for the cluster to grow beyond them.
    pub(super) fn allows(&self, id: NodeId) -> bool {
        self.initial.voters.len() >= INITIAL_MIN || self.initial.voters.contains(&id)
    }

    /// Lists may differ in a running cluster, but after a restore they define the members.
    pub(in crate::node) fn compare_members(&mut self, cx: &Context, node: &Profile) {
        // A node that joins has no term until it is a member.
        let is_left_out = node.cluster_id.is_none()
            && node.term > Term(0)
            && !node.asks_to_join
            && !cx.raft.membership().contains(node.node_id);
        self.differing
            .retain(|id, at| *id != node.node_id && cx.now.ticks.since(*at) < SILENT_MS);
        if node.initial_members != self.initial_hash
            && (is_restored(cx) || is_left_out)
            && self.differing.len() < APPLICANTS_MAX
        {
            self.differing.insert(node.node_id, cx.now.ticks);
        }
    }

    /// What is wrong with `cluster.members`.
    pub(in crate::node) fn list_problems(&self, cx: &Context) -> Vec<String> {
        let differing = self.differing.iter();
        let differing = differing.filter(|(_, at)| cx.now.ticks.since(**at) < SILENT_MS);
        let differing = differing.map(|(id, _)| {
            format!(
                "cluster.members differs between this node, which lists {}, and node {id}, so they do not form one \
                 restored cluster: add the node that is left out with RAFT ADD, or list exactly the restored nodes on \
                 all of them and restore again",
                list(self.initial.voters.iter())
            )
        });
        differing.chain(self.outgrown_problem(cx)).collect()
    }

    /// An operator can add members that a request to join could not.
    fn outgrown_problem(&self, cx: &Context) -> Option<String> {
        let id = cx
            .raft
            .membership()
            .addresses
            .keys()
            .find(|id| !self.allows(**id))?;
        Some(format!(
            "the cluster has outgrown cluster.members, which lacks node {id}: with cluster.auto_join, one or two lost \
             volumes could found a second cluster; list at least three initial members on all nodes, and restart them"
        ))
    }

    /// Succeeds if this node's own call to the applicant's address has reached that very incarnation.
    pub(super) fn confirm(&mut self, node: &Profile) -> Result<(), String> {
        let address = &node.addresses.peer;
        let reason = match self.reached.get(address) {
            Some(Ok(incarnation)) if *incarnation == node.incarnation => {
                self.reached.remove(address);
                return Ok(());
            }
            Some(Ok(_)) => "another process responded".into(),
            Some(Err(reason)) => reason.clone(),
            None => "no response yet".into(),
        };
        if self.applicants.len() < APPLICANTS_MAX {
            self.applicants.insert(address.clone());
        }
        Err(format!(
            "the leader has not reached this node at {address}: {reason}"
        ))
    }

    /// Records the result of an exchange. At the end of a round, returns what must be stored.
    pub(in crate::node) fn on_result(
        &mut self,
        cx: &Context,
        roster: &Roster,
        address: String,
        result: Result<Profile, String>,
    ) -> Option<JoinAction> {
        if !self.awaited.remove(&address) {
            return None;
        }
        if self.record.is_member {
            if let Ok(profile) = &result {
                self.compare_members(cx, profile);
            }
            if self.reached.len() >= APPLICANTS_MAX {
                self.reached.clear();
            }
            self.reached
                .insert(address, result.map(|profile| profile.incarnation));
            return None;
        }
        if let Ok(profile) = &result {
            self.learn_from(profile);
        }
        self.current.insert(address, result);
        if !self.awaited.is_empty() {
            return None;
        }
        let round_ms = cx.now.ticks.since(self.round_due);
        self.round_due = cx.now.ticks.after(ROUND_PAUSE_MS);
        self.last = std::mem::take(&mut self.current);
        let empty = self
            .empty_incarnations(&self.last)
            .filter(|_| !self.knows_of_cluster(roster));
        if empty.as_ref() != self.all_empty.as_ref().map(|(before, _)| before) {
            self.all_empty = empty.map(|incarnations| (incarnations, cx.now.ticks));
        }
        let mut next = self.record.clone();
        next.has_seen_cluster = self.has_seen_cluster;
        next.is_member = self.profiles().any(|profile| profile.is_admitted)
            || is_admitted(&cx.raft, cx.raft.id(), cx.options.incarnation);
        if next.founders.is_empty() {
            next.founders = self.founders(cx, round_ms).unwrap_or_default();
        }
        self.is_storing = next != self.record;
        self.is_storing.then_some(JoinAction::Store(next))
    }

    /// A founder takes part in elections only now, so that it still can after a restart.
    pub(in crate::node) fn on_stored(&mut self, cx: &mut Context, record: JoinRecord) {
        let before = std::mem::replace(&mut self.record, record);
        self.is_storing = false;
        if let Some(membership) = self.founding_membership().filter(|_| before.founders.is_empty()) {
            tracing::info!("all initial members were empty: this node is a founder of the cluster");
            cx.raft.set_first_membership(membership);
        }
        if self.record.is_member {
            tracing::info!("this node is now a member of the cluster");
        }
    }

    fn profiles(&self) -> impl Iterator<Item = &Profile> {
        self.last.values().flatten()
    }

    /// Founders that include this node: found by its own rounds, or by another founder.
    ///
    /// What has made the last round take `round_ms`, such as slow DNS, may also delay each of a survivor's two calls.
    fn founders(&self, cx: &Context, round_ms: u64) -> Option<Vec<u64>> {
        let position = self.initial.voters.iter().position(|id| *id == cx.raft.id())?;
        let lasting = self
            .all_empty
            .as_ref()
            .filter(|(_, since)| cx.now.ticks.since(*since) >= LISTEN_MS + 2 * round_ms);
        let found = lasting.map(|(incarnations, _)| incarnations.clone());
        let others = self
            .profiles()
            .filter(|profile| profile.initial_members == self.initial_hash);
        let mut lists = others.map(|profile| profile.founders.clone()).chain(found);
        lists.find(|founders| founders.get(position) == Some(&cx.options.incarnation))
    }

    /// The incarnations of the initial members, if all were empty in this round.
    fn empty_incarnations(&self, round: &Round) -> Option<Vec<u64>> {
        let incarnation = |(id, address): (NodeId, &String)| {
            let profile = self.report_of(round, id, address).ok()?;
            profile.is_empty.then_some(profile.incarnation)
        };
        self.initial_peers().map(incarnation).collect()
    }

    fn initial_peers(&self) -> impl Iterator<Item = (NodeId, &String)> {
        self.initial
            .addresses
            .iter()
            .map(|(id, addresses)| (*id, &addresses.peer))
    }

    /// An initial member's profile, or why there is none that counts for founding.
    fn report_of<'a>(&self, round: &'a Round, id: NodeId, address: &str) -> Result<&'a Profile, &'a str> {
        match round.get(address) {
            Some(Ok(profile)) if profile.node_id != id => Err("another node has that address"),
            Some(Ok(profile)) if profile.initial_members != self.initial_hash => {
                Err("its cluster.members differs")
            }
            Some(Ok(profile)) => Ok(profile),
            Some(Err(reason)) => Err(reason),
            None => Err("no response yet"),
        }
    }

    /// What a node without a membership waits for.
    pub(in crate::node) fn problem(&self, cx: &Context, roster: &Roster) -> String {
        let own = &cx.options.addresses.peer;
        if self.record.is_member {
            return "waiting for the leader to send the log".into();
        }
        if let Some(result) = self.last.get(own).filter(|_| !reaches_itself(cx, &self.last)) {
            let reason = result
                .as_ref()
                .err()
                .map_or("another process responds there", String::as_str);
            return format!("waiting until this node can reach itself at its peer address {own}: {reason}");
        }
        let missing = self.initial_peers().filter_map(|(id, address)| {
            let reason = self.report_of(&self.last, id, address).err()?;
            Some(format!("; node {id} at {address}: {reason}"))
        });
        let missing: String = missing.collect();
        let is_known = self.knows_of_cluster(roster) || self.profiles().any(|profile| !profile.is_empty);
        match self.last_word_of_leader() {
            Some((leader, reason)) => format!("waiting for the leader at {leader} to add this node{reason}"),
            None if is_known => format!(
                "this node does not found a cluster, because one exists, and no leader is known: start a majority of \
                 its members, or restore a backup on all initial members; to start over, stop all nodes and move all \
                 their data directories aside{missing}"
            ),
            None => format!(
                "waiting until all initial members report that they are empty, or one names a leader{missing}"
            ),
        }
    }

    /// The leader's address and why it has not added this node, unless the last round shows that it no longer leads.
    fn last_word_of_leader(&self) -> Option<(&str, String)> {
        let (_, leader) = self.leader.as_ref()?;
        let reason = match self.last.get(leader) {
            Some(Ok(profile)) if profile.leader.is_none() => return None,
            Some(Ok(profile)) => profile.obstacle.as_deref(),
            Some(Err(reason)) => Some(reason.as_str()),
            None => None,
        };
        Some((
            leader.as_str(),
            reason.map(|reason| format!(": {reason}")).unwrap_or_default(),
        ))
    }
}

/// Whether the latest membership is committed and has this incarnation.
pub(crate) fn is_admitted(raft: &Raft, id: NodeId, incarnation: u64) -> bool {
    let index = raft.membership_index();
    index > Index(0)
        && index <= raft.commit_index()
        && raft.membership().incarnations.get(&id) == Some(&incarnation)
}

fn is_restored(cx: &Context) -> bool {
    matches!(cx.founding, Founding::Restored(_))
}

fn reaches_itself(cx: &Context, round: &Round) -> bool {
    let result = round.get(&cx.options.addresses.peer);
    matches!(result, Some(Ok(profile)) if profile.incarnation == cx.options.incarnation)
}
