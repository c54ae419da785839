//! The simulated operator. It adds, removes and promotes members, transfers leadership, verifies states, wipes data
//! directories and lets their nodes rejoin, through any node and with several requests in flight. It also checks the
//! replies: a successful change must appear in a committed membership, and a rejected one must leave no trace.

use std::collections::BTreeMap;

use raftline::kv::{Code, Reply};
use raftline::raft::{Membership, NodeId};
use raftline::unstable::base::rng::Rng;
use raftline::unstable::node::MembershipChange;

use super::{Event, MS, Mark, World};
use crate::simulator::connection::Pending;
use crate::simulator::disk::{Disk, End};
use crate::simulator::node::{self, Node};
use crate::simulator::request::Request;

/// The maximum number of nodes in a run, including non-members.
const NODES_MAX: usize = 10;
/// The maximum number of voters.
const VOTERS_MAX: u64 = 7;
/// The maximum number of requests in flight.
const ASKS_MAX: usize = 4;
/// How long RAFT ADD … VOTER may take.
pub const PROMOTION_US: u64 = 60_000 * MS;

pub struct Operator {
    /// The pause between actions. With `None`, the operator only lets nodes rejoin.
    pause_us: Option<u64>,
    asks: Vec<Ask>,
    /// The target number of voters.
    size: u64,
    /// Whether it removes voters from a healthy cluster.
    removes: bool,
    /// When it last requested a removal, and when a data directory was last lost.
    removed_at: u64,
    lost_at: u64,
    /// The number of additions requested. Each uses a unique address.
    additions: u64,
    /// Counts of successful and unknown outcomes, by address for additions and by node for removals.
    told: BTreeMap<String, Told>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Told {
    done: u64,
    unknown: u64,
}

/// A pending operator request.
struct Ask {
    node: u64,
    since: u64,
    pending: Pending,
    wish: Wish,
    /// How many memberships had been committed when the request was sent.
    memberships: usize,
}

#[derive(Clone, Debug)]
enum Wish {
    Change(MembershipChange),
    Transfer(Option<NodeId>),
    Verify,
    /// Rebuilds the node that receives the request.
    Rebuild,
}

/// The outcome of a request, as the operator sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Done,
    NotDone,
    Unknown,
}

impl Operator {
    pub fn new(rng: &mut Rng) -> Operator {
        Operator {
            pause_us: [None, Some(300 * MS), Some(1000 * MS), Some(3000 * MS)][rng.below(4) as usize],
            asks: Vec::new(),
            size: 1 + rng.below(VOTERS_MAX),
            removes: !rng.one_in(3),
            removed_at: 0,
            lost_at: 0,
            additions: 0,
            told: BTreeMap::new(),
        }
    }

    /// Stops changing the membership, except to let nodes rejoin.
    pub fn keep_members(&mut self) {
        self.pause_us = None;
    }

    fn waits_for(&self, id: u64) -> bool {
        let concerns = |ask: &Ask| match &ask.wish {
            Wish::Change(change) => subject(change) == id,
            Wish::Transfer(_) | Wish::Verify | Wish::Rebuild => false,
        };
        self.asks.iter().any(concerns)
    }

    /// Checks at the end of a run that each committed change was requested and not reported as rejected.
    pub fn check_changes(&self, memberships: &[Membership]) {
        let mut removals: BTreeMap<String, u64> = BTreeMap::new();
        for pair in memberships.windows(2) {
            let (before, after) = (&pair[0], &pair[1]);
            for (id, addresses) in &after.addresses {
                let told = self.told.get(&addresses.peer).copied().unwrap_or_default();
                let is_old = before.addresses.get(id) == Some(addresses);
                assert!(
                    is_old || told.done + told.unknown > 0,
                    "changes that were refused are not made: {id} was added as {}",
                    addresses.peer
                );
            }
            for id in before
                .addresses
                .keys()
                .filter(|id| !after.addresses.contains_key(id))
            {
                *removals.entry(id.to_string()).or_default() += 1;
            }
        }
        for (id, count) in removals {
            let told = self.told.get(&id).copied().unwrap_or_default();
            assert!(
                count <= told.done + told.unknown,
                "changes that were refused are not made: {id} was removed {count} times, and those who asked were \
                 told {told:?}"
            );
        }
    }
}

fn subject(change: &MembershipChange) -> u64 {
    match change {
        MembershipChange::Add { id, .. } | MembershipChange::Promote(id) | MembershipChange::Remove(id) => {
            id.0
        }
    }
}

/// The key under which a change's outcomes are counted in `told`.
fn trace(change: &MembershipChange) -> Option<String> {
    match change {
        MembershipChange::Add { addresses, .. } => Some(addresses.peer.clone()),
        MembershipChange::Remove(id) => Some(id.to_string()),
        MembershipChange::Promote(_) => None,
    }
}

/// Whether a committed membership reflects the change.
fn is_as_wanted(change: &MembershipChange, membership: &Membership) -> bool {
    // In a joint configuration a node must be in both sets, so that it votes whatever the outcome.
    let stays = |id: &NodeId| membership.outgoing.is_empty() || membership.outgoing.contains(id);
    let votes = |id: &NodeId| membership.voters.contains(id) && stays(id);
    match change {
        MembershipChange::Add { id, voter: true, .. } | MembershipChange::Promote(id) => votes(id),
        MembershipChange::Add { id, addresses, .. } => membership.addresses.get(id) == Some(addresses),
        MembershipChange::Remove(id) => !membership.contains(*id),
    }
}

impl World {
    pub(super) fn on_operate(&mut self) {
        let pause_us = self.operator.pause_us.unwrap_or(1000 * MS);
        if self.is_over {
            return;
        }
        if self.is_calm {
            self.after(50 * MS, 300 * MS, Event::Operate);
            return self.mend_members();
        }
        self.after(pause_us / 4, 2 * pause_us, Event::Operate);
        if self.operator.asks.len() >= ASKS_MAX {
            return;
        }
        if self.operator.pause_us.is_some() {
            self.operate();
        } else if self.rng.one_in(3) {
            self.mend_members();
        }
    }

    fn operate(&mut self) {
        let members = self.members();
        let any = self.any_node();
        let member = members[self.rng.below(members.len() as u64) as usize];
        let leader = self.newest_leader().filter(|_| self.rng.one_in(3));
        let member = leader.unwrap_or(member);
        if self.rng.one_in(6) {
            self.operator.size = 1 + self.rng.below(VOTERS_MAX);
        }
        let voters = self.checker.membership().voters.len() as u64;
        match self.rng.below(16) {
            0..6 if voters < self.operator.size => self.add_node(),
            0..6 if voters > self.operator.size && self.may_remove(member) => {
                self.ask(Wish::Change(MembershipChange::Remove(NodeId(member))));
            }
            6 if self.may_remove(any) => self.ask(Wish::Change(MembershipChange::Remove(NodeId(any)))),
            7 => self.ask(Wish::Change(MembershipChange::Promote(NodeId(any)))),
            8 if !self.nodes[&any].is_retired && self.may_remove(any) => self.ask_to_add(any),
            9 => {
                let target = Some(NodeId(any)).filter(|_| self.rng.one_in(2));
                self.ask(Wish::Transfer(target));
            }
            10 => self.ask(Wish::Verify),
            11..14 => self.wipe_member(member),
            _ => self.mend_members(),
        }
    }

    /// Whether the node may be removed. Not just after a data directory was lost, because the leader still counts on
    /// that voter. Nor if half of the other voters have lost data, because no leader knows of corruption at rest.
    fn may_remove(&mut self, id: u64) -> bool {
        let timeout_us = self.setup.election_timeout_ms * MS;
        let membership = self.checker.membership();
        let others: Vec<NodeId> = (membership.voters.iter().copied())
            .filter(|voter| voter.0 != id)
            .collect();
        let lacking = others.iter().filter(|voter| self.has_lost(**voter, membership));
        let suffice = others.is_empty() || 2 * lacking.count() < others.len();
        let may = self.operator.removes && self.operator.lost_at + timeout_us <= self.now && suffice;
        if may {
            self.operator.removed_at = self.now;
        }
        may
    }

    /// Adds a new node, or takes a removed one and either wipes and re-adds it or retires it.
    fn add_node(&mut self) {
        let former = self.ids().into_iter().find(|id| self.is_forgotten(*id));
        if let Some(id) = former.filter(|_| self.rng.one_in(2)) {
            if self.rng.one_in(3) {
                self.switch_off(id);
                self.node(id).is_retired = true;
                return;
            }
            self.replace_disk(id, Membership::default());
            return self.ask_to_add(id);
        }
        if self.nodes.len() >= NODES_MAX {
            return;
        }
        let id = self.nodes.len() as u64 + 1;
        let node = Node::new(id, &self.setup, Membership::default(), &mut self.rng);
        self.nodes.insert(id, node);
        self.set_disk_pace(id, (100, 2 * MS));
        self.at(self.now, Event::Start(id));
        self.ask_to_add(id);
    }

    /// Whether no other node considers this one a member, and no pending request could make it one.
    fn is_forgotten(&self, id: u64) -> bool {
        let forgets = |node: &&Node| {
            let process = node.process.as_ref();
            process.is_some_and(|process| !process.machine().raft().status().membership.contains(NodeId(id)))
        };
        let is_other = |node: &&Node| node.id != id && !node.is_retired;
        let node = &self.nodes[&id];
        !node.is_retired
            && node.members.index().0 > 0
            && !self.checker.membership().contains(NodeId(id))
            && !self.operator.waits_for(id)
            && self.nodes.values().filter(is_other).all(|node| forgets(&node))
    }

    /// Wipes a member's data directory, if the others can tolerate the loss and will detect the new incarnation.
    fn wipe_member(&mut self, id: u64) {
        let committed = self.checker.membership();
        let bound = committed.incarnations.get(&NodeId(id));
        let bears = bound == Some(&self.nodes[&id].incarnation) && self.bears_loss_of(id);
        if !bears || self.operator.waits_for(id) || self.twists.is_careless {
            return;
        }
        let others = self
            .nodes
            .values()
            .filter(|node| node.id != id && !node.is_retired);
        if !others
            .clone()
            .all(|node| knows_folder(node, id, self.nodes[&id].incarnation))
        {
            return;
        }
        // The node restarts with its old configuration, or with one that makes it wait to be added.
        let is_only = self.nodes.values().all(|node| node.life == 0);
        let bootstrap = if is_only && self.rng.one_in(2) {
            self.nodes[&id].bootstrap.clone()
        } else {
            Membership::default()
        };
        self.say(Mark::Fault, |_| format!("the data folder of node {id} is wiped"));
        self.note_loss();
        self.replace_disk(id, bootstrap);
    }

    /// Whether every removal requested so far is too old to still begin.
    pub(super) fn is_quiet(&self) -> bool {
        let timeout_us = (self.setup.request_timeout_ms + self.setup.election_timeout_ms) * MS;
        let quiet_at = self.operator.removed_at + node::slowest_us(timeout_us, self.setup.drift_max_ppm);
        self.operator.removed_at == 0 || quiet_at <= self.now
    }

    /// Records that a voter has just lost its data.
    pub(super) fn note_loss(&mut self) {
        self.operator.lost_at = self.now;
    }

    fn switch_off(&mut self, id: u64) {
        if self.boot(id).is_some() {
            self.end(id, End::Killed);
        }
    }

    pub(super) fn replace_disk(&mut self, id: u64, bootstrap: Membership) {
        self.switch_off(id);
        let disk = Disk::new(id, &self.setup, &mut self.rng);
        self.node(id).wipe(disk, bootstrap);
        let pace = if self.is_calm { MS } else { 2 * MS };
        self.set_disk_pace(id, (100, pace));
    }

    /// Whether a node with a corrupt log may fail to start even though others have its data. The corruption may have
    /// hit its latest membership entry, and an earlier membership may have no quorum without this node.
    pub(super) fn may_refuse_for_damage(&self, id: u64) -> bool {
        let memberships = &self.checker.memberships;
        self.nodes[&id].disk.is_damaged
            && memberships
                .iter()
                .any(|known| !known.has_quorum_without(NodeId(id)))
    }

    /// Follows the startup error's advice by emptying the data directory. `mend_members` then adds the node again.
    pub(super) fn begin_anew(&mut self, id: u64) {
        self.replace_disk(id, Membership::default());
        self.at(self.now, Event::Start(id));
    }

    /// Re-adds members whose data directory has changed, and starts retired members.
    fn mend_members(&mut self) {
        for id in self.members() {
            if std::mem::take(&mut self.node(id).is_retired) {
                self.at(self.now, Event::Start(id));
            }
        }
        let membership = self.checker.membership();
        let is_lost = |id: &NodeId| {
            let bound = membership.incarnations.get(id);
            let incarnation = self.nodes[&id.0].incarnation;
            bound.is_some_and(|bound| *bound != incarnation)
        };
        // A partitioned node does not reply soon, so ignore old requests and try another node.
        let patience_us = (self.setup.election_timeout_ms + self.setup.request_timeout_ms) * MS;
        let waiting = self.operator.asks.iter();
        let waiting = waiting.filter(|ask| self.now - ask.since < patience_us).count();
        let lost = membership.addresses.keys().copied().find(is_lost);
        if let Some(id) = lost.filter(|_| waiting < ASKS_MAX / 2) {
            self.ask_to_add(id.0);
        }
    }

    fn ask_to_add(&mut self, id: u64) {
        self.operator.additions += 1;
        let voter = self.rng.one_in(3) && !self.is_calm;
        let (id, addresses) = (NodeId(id), node::addresses(id, self.operator.additions));
        self.ask(Wish::Change(MembershipChange::Add { id, addresses, voter }));
    }

    /// Requests a rebuild of the node without checking that it is safe.
    pub(super) fn ask_to_rebuild(&mut self, id: u64) {
        let is_asked = |ask: &Ask| ask.node == id && matches!(ask.wish, Wish::Rebuild);
        if self.boot(id).is_some() && !self.operator.asks.iter().any(is_asked) {
            self.node(id).disk.was_asked_to_rebuild = true;
            self.ask_node(id, Wish::Rebuild);
        }
    }

    /// Requests the node's removal without checking that it is safe.
    pub(super) fn ask_to_remove(&mut self, id: u64) {
        self.operator.removed_at = self.now;
        self.ask(Wish::Change(MembershipChange::Remove(NodeId(id))));
    }

    fn ask(&mut self, wish: Wish) {
        let asked = self.whom_to_ask();
        let id = asked[self.rng.below(asked.len() as u64) as usize];
        self.ask_node(id, wish);
    }

    fn ask_node(&mut self, id: u64, wish: Wish) {
        if self.boot(id).is_none() {
            return;
        }
        self.say(Mark::Fault, |_| format!("the operator asks node {id}: {wish:?}"));
        self.note_trouble(self.now);
        let request = match &wish {
            Wish::Change(change) => change.into(),
            Wish::Transfer(target) => Request::transfer(target.map(|id| id.0)),
            Wish::Verify => "RAFT VERIFY".into(),
            Wish::Rebuild => "RAFT REBUILD".into(),
        };
        let pending = self.submit(id, request);
        self.operator.asks.push(Ask {
            node: id,
            since: self.now,
            pending,
            wish,
            memberships: self.checker.memberships.len(),
        });
        // A node that is stopping has refused the connection.
        self.judge(id);
    }

    /// Checks a node's replies to the operator after an event on that node.
    pub(super) fn judge(&mut self, id: u64) {
        let is_answered = |ask: &mut Ask| ask.node == id && !ask.pending.is_waiting();
        for ask in Vec::from_iter(self.operator.asks.extract_if(.., is_answered)) {
            self.judge_answer(&ask, ask.pending.reply().expect("it is answered"));
        }
    }

    fn judge_answer(&mut self, ask: &Ask, outcome: Reply) {
        self.say(Mark::Fault, |_| {
            format!(
                "node {} tells the operator of {:?}: {outcome:?}",
                ask.node, ask.wish
            )
        });
        let verdict = verdict(&ask.wish, outcome);
        if matches!(ask.wish, Wish::Rebuild) && verdict == Verdict::NotDone {
            self.on_rebuild_refused(ask.node);
        }
        let Wish::Change(change) = &ask.wish else {
            return;
        };
        if verdict == Verdict::Done {
            // The membership in effect when the request was sent also counts.
            let since = self.checker.memberships.iter().skip(ask.memberships - 1);
            assert!(
                since.clone().any(|membership| is_as_wanted(change, membership)),
                "changes that are done are committed: {change} is said to be done, and since it was asked for these \
                 were committed: {:?}",
                since.collect::<Vec<_>>()
            );
        }
        if let Some(trace) = trace(change) {
            let told = self.operator.told.entry(trace).or_default();
            match verdict {
                Verdict::Done => told.done += 1,
                Verdict::Unknown => told.unknown += 1,
                Verdict::NotDone => {}
            }
        }
    }
}

/// Whether a node has durably bound member `id` to this incarnation, or does not have it as a member. It then accepts
/// no other incarnation.
fn knows_folder(node: &Node, id: u64, incarnation: u64) -> bool {
    let Some(process) = &node.process else {
        return false;
    };
    let status = process.machine().raft().status();
    let knows = |membership: &Membership| {
        let bound = membership.incarnations.get(&NodeId(id));
        !membership.contains(NodeId(id)) || bound == Some(&incarnation)
    };
    let is_durable = status.log_durable >= status.commit_index;
    is_durable && knows(status.committed_membership) && knows(status.membership)
}

fn verdict(wish: &Wish, reply: Reply) -> Verdict {
    let error = match reply {
        Reply::Ok => return Verdict::Done,
        Reply::Error(error) => error,
        other => panic!("fitting answers: {wish:?} was answered {other:?}"),
    };
    assert!(
        !error.text.contains("states differ"),
        "state hash: RAFT VERIFY says: {}",
        error.text
    );
    match error.code {
        Code::UnknownResult => Verdict::Unknown,
        Code::Conflict | Code::Err | Code::Busy | Code::TryAgain | Code::ClusterDown | Code::ReadOnly => {
            Verdict::NotDone
        }
        _ => panic!("fitting answers: {wish:?} was answered {error}"),
    }
}
