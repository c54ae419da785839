//! Invariants that are checked after every event. A violation panics with a message that starts with the property's
//! name.
//!
//! In addition to `raft::invariants`: a message agrees with its sender's disk when it is sent; committed entries are on
//! a majority of disks; nodes with the same applied index have the same state; and the final log agrees with the
//! replies that clients received.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::RangeInclusive;

use raftline::kv::{self, Command, SetExpiry, Step};
use raftline::raft::invariants::Invariants;
use raftline::raft::{Entry, EntryId, Envelope, Index, Membership, Message, NodeId, Payload, Raft, Status};
use raftline::unstable::transport::Claim;

use crate::simulator::authority::Authority;
use crate::simulator::disk::Durable;
use crate::simulator::elections::Elections;
use crate::simulator::node::Node;
use crate::simulator::read_leases::ReadLeases;
use crate::simulator::unsynced::Unsynced;
use support::linearizable::{Action, Model, Operation, Outcome, Register, Verdict, by_key, describe, search};

#[derive(Default)]
pub struct Checker {
    pub invariants: Invariants,
    /// The state hash after each index.
    hashes: BTreeMap<Index, u64>,
    pub elections: Elections,
    pub authority: Authority,
    pub read_leases: ReadLeases,
    pub unsynced: Unsynced,
    /// How many committed entries wrote each client value.
    written: BTreeMap<u64, u64>,
    /// The index of each value's first write, and when that was known to be committed.
    written_at: BTreeMap<u64, (Index, u64)>,
    /// How many writes were committed.
    pub writes: u64,
    /// The committed memberships, starting with the configured one.
    pub memberships: Vec<Membership>,
    /// The cluster's identity.
    cluster_id: Option<[u8; 16]>,
}

impl Checker {
    /// Creates a checker for a cluster whose initial membership is `first`.
    pub fn new(first: Membership, elections: Elections) -> Checker {
        Checker {
            elections,
            memberships: vec![first],
            ..Checker::default()
        }
    }

    /// Checks a node after an event. Returns the range of newly committed indexes.
    #[must_use]
    pub fn observe(&mut self, node: &Node) -> RangeInclusive<Index> {
        let Some(process) = &node.process else {
            return Index(1)..=Index(0);
        };
        let machine = &process.machine();
        let before = self.invariants.commit_index().next();
        if let Err(violation) = self.invariants.observe(machine.raft()) {
            panic!("{violation}");
        }
        let (index, hash) = machine.applied();
        self.on_hash(node.id, index, hash);
        let durable = machine.raft().status().log_durable;
        let name = machine.raft().log().entry(durable).map(|entry| entry.id);
        assert!(
            name.is_none_or(|name| node.disk.durable().holds(name)),
            "durability: node {} takes its log for durable up to {name:?}, and its disk has {:?}",
            node.id,
            node.disk.durable().last(),
        );
        before..=self.invariants.commit_index()
    }

    /// Records indexes that this node is the first to see committed, and checks that no crash can lose them.
    pub fn on_committed(
        &mut self,
        indexes: RangeInclusive<Index>,
        node: &Node,
        nodes: &BTreeMap<u64, Node>,
        now_us: u64,
    ) {
        let Some(process) = node.process.as_ref().filter(|_| !indexes.is_empty()) else {
            return;
        };
        let raft = process.machine().raft();
        for index in (indexes.start().0..=indexes.end().0).map(Index) {
            let entry = raft.log().entry(index);
            assert!(
                entry.is_some(),
                "commit: node {} is the first to know that {index} is committed, and does not hold it",
                node.id
            );
            let is_write = entry.is_some_and(|entry| matches!(entry.payload, Payload::Command(_)));
            self.writes += u64::from(is_write);
            if let Some((value, is_once)) = entry.and_then(value_of) {
                self.written_at.entry(value).or_insert((index, now_us));
                let times = self.written.entry(value).or_default();
                *times = if is_once { 1 } else { *times + 1 };
            }
            if let Some(Payload::Membership(membership)) = entry.map(|entry| &entry.payload) {
                self.memberships.push((**membership).clone());
            }
            let id = self.invariants.committed_at(index).expect("it is committed");
            let decided_by = |membership: &Membership| is_on_quorum(id, membership, nodes);
            if !decided_by(raft.membership()) && !may_decide(raft, index).any(decided_by) {
                self.unsynced
                    .on_committed(entry.expect("it holds it"), raft.membership());
            }
        }
    }

    /// Forgets the entries that a new leader rightly lacks. Returns whether there are any.
    pub fn forget_lost(&mut self) -> bool {
        let Some((indexes, gap_min)) = raftline::unstable::commits::take_loss(&mut self.invariants) else {
            return false;
        };
        self.hashes.split_off(indexes.start());
        self.written_at.retain(|_, (index, _)| !indexes.contains(index));
        self.written
            .retain(|value, _| self.written_at.contains_key(value));
        self.unsynced.on_loss(&indexes, gap_min);
        true
    }

    pub fn check_unsynced(&mut self, node: &Node, nodes: &BTreeMap<u64, Node>) {
        let members = self.memberships.last().expect("that of the configuration");
        self.unsynced.observe(node, nodes, members, &self.invariants);
    }

    /// Checks that all nodes adopt the same cluster ID.
    pub fn on_cluster_id(&mut self, node: u64, cluster_id: [u8; 16]) {
        let known = *self.cluster_id.get_or_insert(cluster_id);
        assert!(known == cluster_id, "one cluster: node {node} is of another one");
    }

    /// The latest membership that was ever committed.
    pub fn membership(&self) -> &Membership {
        self.memberships.last().expect("that of the configuration")
    }

    /// Checks that each follower that is not recovering has its match index on disk. Only a later leader may replace
    /// entries acknowledged in this term.
    pub fn check_followers(&self, node: &Node, nodes: &BTreeMap<u64, Node>) {
        let Some(process) = node.process.as_ref().filter(|_| node.is_leader()) else {
            return;
        };
        let raft = process.machine().raft();
        let (status, base) = (raft.status(), raft.log().base());
        for follower in status.followers.iter().filter(|follower| !follower.is_recovering) {
            let (index, folder) = (
                follower.match_index,
                status.membership.incarnations.get(&follower.id),
            );
            let Some(other) = nodes
                .get(&follower.id.0)
                .filter(|other| folder == Some(&other.incarnation))
            else {
                continue;
            };
            let id = raft.log().term_at(index).map(|term| EntryId { term, index });
            let Some(id) = id.filter(|_| index >= base.index && index > Index(0)) else {
                continue;
            };
            let is_later = other.disk.durable().hard_state.term > raft.term();
            assert!(
                is_later || other.holds(id, status.membership),
                "acknowledgements are true: leader {} of term {} believes that node {} holds {id}, and its disk has {}",
                node.id,
                raft.term(),
                other.id,
                other.disk.durable().describe()
            );
        }
    }

    /// Checks that a recovered node holds everything that was committed when its recovery began.
    pub fn on_recovered(&self, node: &Node) {
        let committed = node
            .recovers_from
            .and_then(|index| self.invariants.committed_at(index));
        assert!(
            committed.is_none_or(|id| node.disk.durable().holds(id)),
            "who has recovered lacks nothing: node {} counts again, its disk has {}, and {committed:?} was committed \
             when it started",
            node.id,
            node.disk.durable().describe()
        );
    }

    /// Checks a node's state hash at `index` against those of the other nodes.
    pub fn on_hash(&mut self, node: u64, index: Index, hash: u64) {
        let first = *self.hashes.entry(index).or_insert(hash);
        assert!(
            first == hash,
            "state hash: node {node} has another state at index {index} than the others had: {hash:x} and not {first:x}"
        );
    }

    /// Checks an outgoing message against the sender's disk. `receiver` is the destination's core, if it is running.
    pub fn on_send(&mut self, envelope: &Envelope, disk: &Durable, receiver: Option<&Raft>) {
        let (from, term) = (envelope.from, envelope.term);
        assert!(
            disk.hard_state.term >= term,
            "persist before answering: node {from} speaks of term {term}, and its disk knows of {:?}",
            disk.hard_state
        );
        match &envelope.message {
            Message::RequestVoteResponse(response) if response.vote_granted => {
                assert!(
                    disk.hard_state.term > term || disk.hard_state.vote == Some(envelope.to),
                    "persist before answering: node {from} votes for {} in term {term}, and its disk knows of {:?}",
                    envelope.to,
                    disk.hard_state
                );
            }
            Message::AppendEntriesResponse(response) if response.conflict.is_none() => {
                let index = response.last_index;
                let held = disk.at(index);
                let asker = receiver.filter(|raft| raft.is_leader() && raft.term() == term);
                let asked = asker
                    .and_then(|raft| raft.log().entry(index))
                    .map(|entry| entry.id);
                let is_right = |held: &EntryId| held.term <= term && asked.is_none_or(|asked| asked == *held);
                assert!(
                    index < disk.base.index || held.as_ref().is_some_and(is_right),
                    "persist before answering: node {from} acknowledges index {index}, and its disk has {held:?}; \
                     the leader's is {asked:?}",
                );
            }
            Message::InstallSnapshotResponse(response) if response.installed => {
                let last = response.last;
                assert!(
                    disk.holds(last),
                    "persist before answering: node {from} acknowledges the snapshot up to {last}, and its disk has {}",
                    disk.describe()
                );
            }
            Message::InstallSnapshot(install) => {
                let last = install.header.last;
                assert!(
                    self.invariants.committed_at(last.index) == Some(last),
                    "a snapshot covers what is committed: node {from} sends one up to {last}, and committed is {:?}",
                    self.invariants.committed_at(last.index)
                );
            }
            _ => {}
        }
    }

    /// Checks entries that a node's disk has replaced. A committed entry may be among them if a quorum holds it without
    /// this node: the request was long delayed, and came from a leader that could not know of the entry.
    pub fn on_replaced(&self, node: u64, replaced: &[EntryId], nodes: &BTreeMap<u64, Node>) {
        for id in replaced {
            let is_committed = self.invariants.committed_at(id.index) == Some(*id);
            assert!(
                !is_committed || is_on_quorum(*id, self.membership(), nodes),
                "durability: the disk of node {node} has replaced the committed entry {id}, and no quorum has it now"
            );
        }
    }

    pub fn times_written(&self, value: u64) -> u64 {
        self.written.get(&value).copied().unwrap_or(0)
    }

    /// The first committed entry that writes this value.
    pub fn index_of(&self, value: u64) -> Option<Index> {
        self.written_at.get(&value).map(|(index, _)| *index)
    }

    /// Checks that one connection's writes are in the log in request order.
    pub fn check_order(&self, values: &[u64]) {
        let places: Option<Vec<Index>> = values.iter().map(|value| self.index_of(*value)).collect();
        let places =
            places.unwrap_or_else(|| panic!("acknowledged writes are committed: not all of {values:?} are"));
        assert!(
            places.is_sorted(),
            "a connection's writes keep their order: {values:?} are in the log at {places:?}"
        );
    }

    /// Checks that a write acknowledged to a client is committed.
    pub fn on_outcome(&self, operation: &Operation) {
        if let Some(value) = certainly_written(operation.action, operation.outcome) {
            assert!(
                self.written.contains_key(&value),
                "acknowledged writes are committed: {:?} {} is done, and no committed entry says so",
                operation.action,
                operation.key
            );
        }
    }
}

/// Whether a majority of the voters, of both sets in a joint configuration, holds an entry durably.
pub fn is_on_quorum(id: EntryId, membership: &Membership, nodes: &BTreeMap<u64, Node>) -> bool {
    [&membership.voters, &membership.outgoing]
        .into_iter()
        .all(|voters| {
            let holds = |voter: &&NodeId| nodes[&voter.0].holds(id, membership);
            voters.is_empty() || 2 * voters.iter().filter(holds).count() > voters.len()
        })
}

/// The memberships in effect when an entry was appended and afterwards. Its leader committed it under one of them.
fn may_decide(raft: &Raft, index: Index) -> impl Iterator<Item = &Membership> {
    let of = |at: u64| match &raft.log().entry(Index(at))?.payload {
        Payload::Membership(membership) => Some(&**membership),
        Payload::Noop | Payload::Command(_) => None,
    };
    let (first, last) = (raft.log().first_index().0, raft.log().last().index.0);
    let before = (first..=index.0).rev().find_map(of);
    let committed = Some(raft.status().committed_membership).filter(|_| before.is_none());
    before
        .into_iter()
        .chain((index.next().0..=last).filter_map(of))
        .chain(committed)
}

/// A node whose log has a membership accepts no connection from a member that has returned with an empty data
/// directory.
pub fn check_admitted(node: &Node, claim: &Claim) {
    let raft = node
        .process
        .as_ref()
        .expect("it accepts a connection")
        .machine()
        .raft();
    let bound = raft.membership().incarnations.get(&claim.node_id);
    assert!(
        claim.last_log_term.0 > 0
            || raft.membership_index() == Index(0)
            || bound.is_none_or(|bound| *bound == claim.incarnation),
        "wiped members are rejected: node {} admits {claim:?}",
        node.id
    );
}

/// Checks that a leader steps down when no quorum responds (check-quorum, Diss. 6.2).
pub fn check_leader_is_heard(node: &Node, election_timeout_ms: u64) {
    let Some(process) = node.process.as_ref().filter(|_| node.is_leader()) else {
        return;
    };
    let status = process.machine().raft().status();
    let silent_ms = |voter: &NodeId| {
        let follower = status.followers.iter().find(|follower| follower.id == *voter);
        follower.map_or(0, |follower| follower.silent_ms)
    };
    let quorum = |status: &Status<'_>| {
        let sets = [&status.membership.voters, &status.membership.outgoing];
        let silences = sets.map(|voters| {
            let mut silences: Vec<u64> = voters.iter().map(silent_ms).collect();
            silences.sort_unstable();
            silences.get(silences.len() / 2).copied().unwrap_or(0)
        });
        silences.into_iter().fold(0, u64::max)
    };
    let quorum = quorum(&status);
    assert!(
        quorum <= 2 * election_timeout_ms,
        "a leader has a quorum: node {} leads term {}, and for {quorum} ms no majority has answered",
        node.id,
        status.hard_state.term
    );
}

/// Step limits for the linearizability search, which may not finish when many outcomes are unknown. The second applies
/// to the last attempt, when narrowing by the log did not help. It keeps the search's table below 150 MB.
const SEARCH_STEPS_MAX: u64 = 500_000;
const SEARCH_STEPS_LAST: u64 = 7_000_000;

impl Checker {
    /// Checks at the end of a run that the committed log agrees with the clients' replies.
    pub fn check_log(&self, operations: &mut [Operation]) {
        check_log(&self.written, operations);
    }

    /// Checks that each key's history is linearizable. Returns the number of histories left undecided.
    pub fn check_history(&self, history: Vec<Operation>) -> usize {
        let mut undecided = 0;
        for (key, operations) in by_key(history) {
            let passes =
                |history: &[Operation]| search(&Register, history, SEARCH_STEPS_MAX) == Verdict::Linearizable;
            let narrowed = || -> Vec<_> {
                operations
                    .iter()
                    .map(|operation| self.narrowed(operation))
                    .collect()
            };
            // A history that fails with narrowed intervals may still be linearizable.
            if !passes(&operations) && !passes(&narrowed()) {
                undecided += check_linearizable("linearizability", &Register, &key, &operations);
            }
        }
        undecided
    }

    /// Narrows an operation's interval using the log: a write of a known value took effect when its entry committed,
    /// even if the client got no reply. A linearization of the narrowed history is also valid for the original.
    fn narrowed(&self, operation: &Operation) -> Operation {
        let mut narrowed = operation.clone();
        let place = written(operation.action).and_then(|value| self.written_at.get(&value));
        let Some((_, at)) = place.filter(|(_, at)| *at >= operation.start) else {
            return narrowed;
        };
        match (operation.action, operation.outcome) {
            (_, Outcome::Done(_)) if *at <= operation.end => (narrowed.start, narrowed.end) = (*at, *at),
            (Action::Set(value) | Action::Exchange(value), Outcome::Unknown) => {
                (narrowed.action, narrowed.outcome) = (Action::Set(value), Outcome::Done(None));
                (narrowed.start, narrowed.end) = (*at, *at);
            }
            (_, Outcome::Unknown) => narrowed.start = *at,
            _ => {}
        }
        narrowed
    }
}

/// Checks the history of one object. Returns 1 if that stays undecided, and otherwise 0.
pub fn check_linearizable<M>(
    property: &str,
    model: &M,
    key: &str,
    history: &[Operation<M::Action, M::Output>],
) -> usize
where
    M: Model<Action: Debug, Output: Debug>,
{
    match search(model, history, SEARCH_STEPS_LAST) {
        Verdict::Linearizable => 0,
        Verdict::Violated(at) => panic!("{property}: by {at} µs, {}", describe(key, history)),
        Verdict::Undecided => 1,
    }
}

/// The value that a request writes. Only that request and its retries write it.
fn written(action: Action) -> Option<u64> {
    match action {
        Action::Set(value)
        | Action::Create(value)
        | Action::Exchange(value)
        | Action::Swap { new: value, .. } => Some(value),
        Action::Get | Action::Incr | Action::Delete | Action::DeleteIf(_) => None,
    }
}

/// Like `written`, but only if the client was told that the write succeeded.
pub fn certainly_written(action: Action, outcome: Outcome) -> Option<u64> {
    let is_done = match (action, outcome) {
        (Action::Set(_) | Action::Exchange(_), Outcome::Done(_)) => true,
        (Action::Create(_) | Action::Swap { .. }, Outcome::Done(done)) => done.is_some(),
        _ => false,
    };
    written(action).filter(|_| is_done)
}

/// The number that an entry sets a key to, if any, and whether the write is deduplicated.
fn value_of(entry: &Entry) -> Option<(u64, bool)> {
    let Payload::Command(bytes) = &entry.payload else {
        return None;
    };
    let (_, entry) = kv::LogEntry::decode(bytes.clone()).expect("an entry that can be read");
    let command = raftline::unstable::command_of(&entry)?;
    let is_once = matches!(command, Command::Once { .. } | Command::Seq { .. });
    let command = match command.unwrapped() {
        // A transaction sets all its keys to the same value.
        Command::Transaction { steps, .. } => steps.iter().find_map(|step| match step {
            Step::Write(command) => Some(command),
            Step::Read(_) => None,
        })?,
        command => command,
    };
    let Command::Set { value, expiry, .. } = command else {
        return None;
    };
    // Keys attached to a lease are not registers.
    if matches!(expiry, SetExpiry::Lease(_)) {
        return None;
    }
    Some((std::str::from_utf8(value).ok()?.parse().ok()?, is_once))
}

/// Checks that each unique value is in the log as often as the clients' replies allow. A write of unknown outcome that
/// is not in the log is marked as failed, which simplifies the linearizability check.
fn check_log(in_log: &BTreeMap<u64, u64>, operations: &mut [Operation]) {
    // For each value, the number of certain and of possible writes.
    let mut told: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
    for operation in operations.iter_mut() {
        let Some(value) = written(operation.action) else {
            continue;
        };
        let (certain, perhaps) = told.entry(value).or_default();
        match operation.outcome {
            done if certainly_written(operation.action, done).is_some() => *certain += 1,
            // A write whose condition fails needs no entry.
            Outcome::Done(_) | Outcome::Unknown => *perhaps += 1,
            Outcome::Failed => {}
        }
        if operation.outcome == Outcome::Unknown && !in_log.contains_key(&value) {
            operation.outcome = Outcome::Failed;
        }
    }
    for (value, (certain, perhaps)) in told {
        let times = in_log.get(&value).copied().unwrap_or(0);
        assert!(
            (certain..=certain + perhaps).contains(&times),
            "each write is done once: that of {value} is in the log {times} times; its clients \
             were told {certain} times that it is done, and {perhaps} times that it may be"
        );
    }
}
