//! Tests of replicas on a test-driven network, with disks that write immediately.

mod census;
mod clocks;
mod diagnostics;
mod execution;
mod file_users;
mod functions;
mod leases;
mod levels;
mod log_budget;
mod max_memory;
mod memory;
mod noops;
mod once;
mod overdue;
mod priority;
mod readiness;
mod reads;
mod recency;
mod replicas;
mod round_trips;
mod script_reads;
mod scripts;
mod sequencer;
mod slow_disks;
mod slow_entries;
mod snapshots;
mod space;
mod streams;
mod tasks;
mod tracking;
mod waiters;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::kv::{
    self, Code, Command, Condition, FeatureLevel, Garbage, Moment, Query, Reply, SetAnswer, SetExpiry, Store,
    View,
};
use crate::node::{
    APPLY_WRITTEN_BYTES, Answer, Filled, Host, Incoming, MachineOptions as Options, MembershipChange, Now,
    Outcome, Outgoing, ReadMode, Replica, SnapshotEvent, Stamp, Task, Tasks, persist_batch, read_snapshot,
    write_snapshot,
};
use crate::raft::{
    self, Batch, EntryId, Envelope, Heartbeat, HeartbeatResponse, Index, Membership, Message, NodeId,
    Payload, Raft, SnapshotHeader, Term, Ticks, TimeoutNow, Window,
};
use crate::storage::fs::SimFs;
use crate::storage::{self, Committed, Recovered, Storage};
use crate::transport::{CallError, Claim, Members, Refusal, Release, Report};

/// A node's storage, and the snapshot transfer state of its worker threads.
struct Disk {
    fs: SimFs,
    storage: Storage<SimFs>,
    outgoing: Outgoing<SimFs>,
    incoming: Incoming<SimFs>,
}

impl Disk {
    fn open(id: u64, fs: &SimFs) -> (Disk, Recovered<SimFs>) {
        let options = storage::Options {
            dir: PathBuf::from("data"),
            node_id: NodeId(id),
            segment_size_bytes: 8 << 10,
            fsync: true,
        };
        let (storage, recovered) = Storage::open(fs.clone(), &options, id).unwrap();
        let disk = Disk {
            fs: fs.clone(),
            outgoing: Outgoing::new(storage.snapshots()),
            incoming: Incoming::new(storage.snapshots()),
            storage,
        };
        (disk, recovered)
    }
}

/// The test `Host`: records one replica's effects.
struct Effects {
    id: u64,
    disk: Disk,
    sent: Vec<Envelope>,
    persisting: bool,
    /// Slow scripts, which run when the test decides.
    scripts: Vec<Box<dyn FnOnce() + Send>>,
    /// The slow entries, if the test runs them itself.
    entries: Option<Vec<Box<dyn FnOnce() + Send>>>,
    /// Snapshot events not yet delivered to the replica.
    snapshots: Vec<SnapshotEvent>,
    /// The log on the disk begins after this entry, or a little earlier.
    dropped_upto: EntryId,
    /// Whether snapshot events are withheld. The snapshots are still written.
    holds_snapshots: bool,
    /// How many chunks were stored.
    chunks: usize,
    /// Calls to other nodes: receiver, sequence number, term and request.
    calls: Vec<(NodeId, u64, Term, Bytes)>,
    /// Responses to other nodes' calls: caller, sequence number and response.
    answers: Vec<((u64, u64), Bytes)>,
    hashes: Vec<(Index, u64)>,
    /// How many state hashes were announced.
    told: usize,
    reports: Vec<(NodeId, Report)>,
    required_level: u32,
    /// The session of the last heartbeat to each peer.
    sessions: BTreeMap<NodeId, u64>,
    cluster_id: Option<[u8; 16]>,
    /// The latest membership.
    members: Members,
    /// Whether the connections need updating to match `members`.
    news: bool,
    incarnation: u64,
    /// The connected peers.
    connected: BTreeSet<u64>,
    measured: usize,
    rebuilding: bool,
    /// Whether forwarding a request to another node fails.
    rejects_calls: bool,
}

impl Effects {
    fn new(id: u64, incarnation: u64, disk: Disk) -> Effects {
        Effects {
            id,
            disk,
            sent: Vec::new(),
            persisting: false,
            scripts: Vec::new(),
            entries: None,
            snapshots: Vec::new(),
            dropped_upto: EntryId::default(),
            holds_snapshots: false,
            chunks: 0,
            calls: Vec::new(),
            answers: Vec::new(),
            hashes: Vec::new(),
            told: 0,
            reports: Vec::new(),
            required_level: 1,
            sessions: BTreeMap::new(),
            cluster_id: None,
            members: Members::default(),
            news: false,
            incarnation,
            connected: BTreeSet::new(),
            measured: 0,
            rebuilding: false,
            rejects_calls: false,
        }
    }

    /// Whether any effect is waiting to be delivered.
    fn has_any(&self) -> bool {
        !self.sent.is_empty()
            || !self.snapshots.is_empty()
            || !self.calls.is_empty()
            || !self.answers.is_empty()
            || !self.hashes.is_empty()
            || !self.reports.is_empty()
            || self.news
    }
}

impl Host for Effects {
    type CallId = (u64, u64);

    fn send(&mut self, envelope: Envelope) {
        if let Message::Heartbeat(heartbeat) = &envelope.message {
            self.sessions.insert(envelope.to, heartbeat.session);
        }
        self.sent.push(envelope);
    }
    fn persist(&mut self, batch: Batch) {
        let superfluous = persist_batch(&mut self.disk.storage, &batch).unwrap();
        superfluous.into_iter().for_each(|files| files.remove().unwrap());
        self.persisting = true;
    }
    fn send_chunk(&mut self, envelope: Envelope) {
        match self.disk.outgoing.fill(envelope) {
            Filled::Chunk(envelope) => self.sent.push(envelope),
            Filled::PastTheEnd => {}
            Filled::Lost(last, _) => self.snapshots.push(SnapshotEvent::Lost(last)),
        }
    }
    fn store_chunk(&mut self, envelope: Envelope) {
        let Message::InstallSnapshot(install) = envelope.message else {
            panic!("no chunk: {envelope:?}")
        };
        self.chunks += 1;
        let (to, request_id) = (envelope.from, envelope.request_id);
        let stored = self.disk.incoming.store(envelope.term, install).unwrap();
        self.snapshots
            .extend(stored.response.map(|response| SnapshotEvent::Stored {
                to,
                request_id,
                response,
            }));
        let received = stored.received.map(Box::new).map(SnapshotEvent::Received);
        self.snapshots.extend(received);
    }
    fn take_snapshot(&mut self, header: SnapshotHeader, view: View, _: kv::History) {
        let written = write_snapshot(&self.disk.storage.snapshots(), &header, &view, || true);
        let result = written.map_err(|error| error.to_string());
        self.snapshots.push(SnapshotEvent::Written { header, result });
    }
    fn adopt_snapshot(&mut self, committed: Committed, drop_upto: EntryId) {
        self.disk.storage.adopt_snapshot(committed);
        self.disk.storage.drop_head(drop_upto).unwrap().remove().unwrap();
        self.dropped_upto = drop_upto;
        self.snapshots.push(SnapshotEvent::Adopted(committed.last));
    }
    fn measure_free_space(&mut self) {
        self.measured += 1;
    }
    fn run_script(&mut self, job: Box<dyn FnOnce() + Send>) {
        self.scripts.push(job);
    }
    fn run_entry(&mut self, job: Box<dyn FnOnce() + Send>) {
        match &mut self.entries {
            Some(held) => held.push(job),
            None => job(),
        }
    }
    fn discard(&mut self, _: Garbage) {}
    fn call(&mut self, to: NodeId, term: Term, sequence: u64, order: Bytes, _: Ticks) -> bool {
        if !self.rejects_calls {
            self.calls.push((to, sequence, term, order));
        }
        !self.rejects_calls
    }
    fn cancel(&mut self, sequence: u64) {
        self.calls.retain(|(_, other, ..)| *other != sequence);
    }
    fn caller_of(&self, call: &(u64, u64)) -> NodeId {
        NodeId(call.0)
    }
    fn answer(&mut self, call: (u64, u64), reply: Bytes) {
        self.answers.push((call, reply));
    }
    fn tell_state_hash(&mut self, index: Index, hash: u64) {
        self.told += 1;
        self.hashes.push((index, hash));
    }
    fn report(&mut self, to: NodeId, report: Report) {
        self.reports.push((to, report));
    }
    fn require_level(&mut self, level: u32) {
        self.required_level = level;
    }
    fn adopt_members(&mut self, members: Members) {
        self.members = members;
        self.news = true;
    }
    fn mark_rebuild(&mut self) {
        self.rebuilding = true;
    }
    fn release_spares(&mut self) {}
    fn keep_contradicted(&mut self) {}
    fn run_read_only_script(&mut self, job: Box<dyn FnOnce() + Send>) {
        self.run_script(job);
    }
    fn mark_applied(&mut self, _: EntryId) {}
    fn abort_connection(&mut self, _: NodeId) {}
    fn send_lease(&mut self, _: raft::LeaseEnvelope) {}
    fn stamp(&self) -> Stamp {
        Stamp::default()
    }
    fn clear_recovering(&mut self) {}
    fn write_flag(&mut self, _: bool) {}
    fn adopt_cluster_id(&mut self, cluster_id: [u8; 16]) {
        self.cluster_id = Some(cluster_id);
    }
    fn mint_cluster_id(&mut self) -> [u8; 16] {
        [self.id as u8; 16]
    }
}

struct World {
    now: Now,
    membership: Membership,
    change: Box<dyn Fn(&mut Options)>,
    nodes: BTreeMap<u64, (Replica<(u64, u64)>, Effects)>,
    /// Nodes that are partitioned from all others.
    cut: Vec<u64>,
    /// Nodes whose log writes do not complete.
    paused_disks: Vec<u64>,
    /// The maximum bytes of entries in flight to a follower. Applies when a node next starts.
    window_bytes: usize,
    max_log_bytes: usize,
    fixed_snapshot_interval: bool,
    promises_lease: bool,
    /// How far each node's wall clock is ahead of `now`.
    skews: BTreeMap<u64, i64>,
    /// Nodes that start with `cluster.max_feature_level` at the floor.
    pinned: Vec<u64>,
    /// Nodes that announce the previous release. They must be pinned too.
    previous: Vec<u64>,
    /// Selects the Raft messages that the network loses.
    loses: fn(&Envelope) -> bool,
    /// Whether it loses all reports.
    loses_reports: bool,
    /// Whether calls to the leader stay in their senders' queues.
    holds_calls: bool,
}

impl World {
    fn new(n: u64, change: impl Fn(&mut Options) + 'static) -> World {
        let now = Now {
            ticks: Ticks(0),
            wall_ms: 1_700_000_000_000,
            at: Stamp::default(),
        };
        let voters = (1..=n).map(NodeId).collect();
        let addresses = (1..=n).map(|id| (NodeId(id), addresses(id))).collect();
        let membership = Membership {
            voters,
            addresses,
            ..Membership::default()
        };
        let mut world = World {
            now,
            membership,
            change: Box::new(change),
            nodes: BTreeMap::new(),
            cut: Vec::new(),
            paused_disks: Vec::new(),
            window_bytes: 1 << 22,
            max_log_bytes: usize::MAX,
            fixed_snapshot_interval: true,
            promises_lease: false,
            skews: BTreeMap::new(),
            pinned: Vec::new(),
            previous: Vec::new(),
            loses: |_| false,
            loses_reports: false,
            holds_calls: false,
        };
        (1..=n).for_each(|id| world.start(id, &SimFs::new()));
        world
    }

    /// Starts a node from its disk.
    fn start(&mut self, id: u64, fs: &SimFs) {
        self.start_as(id, fs, id, self.membership.clone());
    }

    fn start_as(&mut self, id: u64, fs: &SimFs, incarnation: u64, membership: Membership) {
        let mut options = Options {
            incarnation,
            max_feature_level: self.pinned.contains(&id).then_some(FeatureLevel::FLOOR.0),
            fixed_snapshot_interval: self.fixed_snapshot_interval,
            ..machine_options(id)
        };
        (self.change)(&mut options);
        let (disk, found) = Disk::open(id, fs);
        let mut recovered = raft::Recovered {
            hard_state: found.hard_state,
            membership,
            entries: found.entries,
            incarnation,
            ..Default::default()
        };
        let mut store = Store::new();
        if let Some(snapshot) = found.snapshot {
            recovered.snapshot = snapshot.header().last;
            recovered.membership = snapshot.header().membership.clone();
            recovered.membership_index = snapshot.header().membership_index;
            store = read_snapshot(snapshot).unwrap();
        }
        let mut raft_options = raft_options(id);
        raft_options.window.max_bytes = self.window_bytes;
        raft_options.max_log_bytes = self.max_log_bytes;
        raft_options.promises_lease = self.promises_lease;
        let raft = Raft::new(raft_options, recovered, self.now.ticks);
        let machine = Replica::new(options, raft, store, self.now_at(id));
        self.nodes
            .insert(id, (machine, Effects::new(id, incarnation, disk)));
    }

    fn now_at(&self, id: u64) -> Now {
        let wall_ms = self
            .now
            .wall_ms
            .saturating_add_signed(self.skews.get(&id).copied().unwrap_or(0));
        Now { wall_ms, ..self.now }
    }

    fn transfer_to(&mut self, id: u64) {
        assert_eq!(self.reply(id, Task::Transfer(Some(NodeId(id)))), Reply::Ok);
    }

    fn has_problem(&mut self, id: u64, text: &str) -> bool {
        self.machine(id)
            .status()
            .problems
            .iter()
            .any(|problem| problem.contains(text))
    }

    /// Kills a node's process and restarts it.
    fn restart(&mut self, id: u64) {
        let (_, effects) = self.nodes.remove(&id).unwrap();
        let fs = effects.disk.fs.clone();
        drop(effects);
        fs.kill_process();
        self.disconnect(id);
        self.start(id, &fs);
    }

    /// Starts a node, new or wiped, with an empty data directory of this incarnation. It waits to be added.
    fn join(&mut self, id: u64, incarnation: u64) {
        self.disconnect(id);
        self.start_as(id, &SimFs::new(), incarnation, Membership::default());
    }

    /// Closes all connections to a node. The other nodes then try to reconnect.
    fn disconnect(&mut self, id: u64) {
        for (machine, effects) in self.nodes.values_mut() {
            effects.connected.remove(&id);
            effects.news = true;
            machine.on_unreachable(NodeId(id));
        }
    }

    /// A cluster whose leader is known to all nodes.
    fn with_leader(n: u64, change: impl Fn(&mut Options) + 'static) -> (World, u64) {
        let mut world = World::new(n, change);
        let leader = world.wait_for_leader();
        world.pass(200);
        (world, leader)
    }

    /// Nodes whose logs an earlier release has written at this level. Nobody knows that the entries are committed.
    fn with_old_log(n: u64, level: FeatureLevel, writes: &[kv::Write]) -> World {
        let mut world = World::new(n, |_| {});
        let founding = [
            kv::LogEntry::Control(kv::Control::RaiseLevel(level)),
            kv::LogEntry::Write(Command::Bootstrap { cluster_id: [7; 16] }.into()),
        ];
        let commands = founding
            .into_iter()
            .chain(writes.iter().cloned().map(kv::LogEntry::Write));
        let payloads = commands.map(|entry| Payload::Command(entry.encode(world.now.wall_ms)));
        let term = Term(1);
        let entries = (1..).map(Index).zip([Payload::Noop].into_iter().chain(payloads));
        let batch = Batch {
            install: None,
            hard_state: Some(raft::HardState { term, vote: None }),
            entries: Vec::from_iter(entries.map(|(index, payload)| raft::Entry {
                id: EntryId { term, index },
                payload,
            })),
        };
        for id in 1..=n {
            let fs = SimFs::new();
            Disk::open(id, &fs).0.storage.persist(&batch).unwrap();
            world.start(id, &fs);
        }
        world
    }

    fn wait_for_leader(&mut self) -> u64 {
        for _ in 0..1000 {
            self.pass(10);
            let leads = |(id, (machine, _)): (&u64, &(Replica<_>, Effects))| {
                (!self.cut.contains(id) && machine.is_leader()).then_some(*id)
            };
            if let Some(leader) = self.nodes.iter().find_map(leads) {
                return leader;
            }
        }
        panic!("no leader in 10 s");
    }

    /// Advances time by `ms`, delivering all messages.
    fn pass(&mut self, ms: u64) {
        for _ in 0..ms.div_ceil(10) {
            self.now.ticks = self.now.ticks.after(10);
            self.now.wall_ms += 10;
            self.settle();
        }
    }

    fn settle(&mut self) {
        for _ in 0..100 {
            if !self.round() {
                break;
            }
        }
    }

    /// Runs one event loop iteration on each node and delivers its messages. Returns whether anything happened.
    fn round(&mut self) -> bool {
        let ids: Vec<u64> = self.nodes.keys().copied().collect();
        let mut moved = false;
        for id in ids {
            let now = self.now_at(id);
            let (machine, effects) = self.nodes.get_mut(&id).unwrap();
            machine.tick(now);
            while machine.work(effects).unwrap() {}
            moved |= effects.has_any();
            if !self.paused_disks.contains(&id) && std::mem::take(&mut effects.persisting) {
                moved = true;
                machine.on_persisted();
            }
            if !effects.holds_snapshots {
                for event in std::mem::take(&mut effects.snapshots) {
                    machine.on_snapshot(event, effects);
                }
            }
            moved |= self.carry(id);
        }
        moved
    }

    /// Connects a node to the members that its transport knows.
    fn connect(&mut self, id: u64) {
        let numbers: BTreeMap<u64, u64> = self
            .nodes
            .iter()
            .map(|(id, (_, effects))| (*id, effects.incarnation))
            .collect();
        let (machine, effects) = self.nodes.get_mut(&id).unwrap();
        let members = &effects.members;
        effects.connected.retain(|peer| members.contains(NodeId(*peer)));
        let wanted = members.ids().filter(|peer| peer.0 != id);
        for peer in wanted {
            let Some(incarnation) = numbers.get(&peer.0).copied() else {
                continue;
            };
            let claim = Claim {
                node_id: peer,
                incarnation,
                membership_index: Index(0),
                last_log_term: Term(0),
            };
            if members.refuses(&claim) && !effects.connected.contains(&peer.0) {
                machine.on_refused(peer, Refusal::Wiped);
            } else if effects.connected.insert(peer.0) {
                let release = match self.previous.contains(&peer.0) {
                    true => Release::new(Release::PREVIOUS, FeatureLevel::FLOOR.0),
                    false => Release::new("9.9.9", FeatureLevel::LATEST.0),
                };
                machine.on_connected(peer, incarnation, release);
            }
        }
    }

    /// Delivers everything that a node has sent. Returns whether there was anything.
    fn carry(&mut self, id: u64) -> bool {
        let news = std::mem::take(&mut self.nodes.get_mut(&id).unwrap().1.news);
        if news {
            self.connect(id);
        }
        let connected: BTreeSet<u64> = self
            .nodes
            .iter()
            .filter(|(_, (_, effects))| effects.connected.contains(&id))
            .map(|(other, _)| *other)
            .chain(self.nodes[&id].1.connected.iter().copied())
            .collect();
        let effects = &mut self.nodes.get_mut(&id).unwrap().1;
        let sent = std::mem::take(&mut effects.sent);
        let calls: Vec<_> = effects.calls.extract_if(.., |_| !self.holds_calls).collect();
        let (answers, hashes) = (
            std::mem::take(&mut effects.answers),
            std::mem::take(&mut effects.hashes),
        );
        let reports = std::mem::take(&mut effects.reports);
        let cut = self.cut.clone();
        let reaches = move |to: u64| connected.contains(&to) && !cut.contains(&id) && !cut.contains(&to);
        let news = news || !(sent.is_empty() && calls.is_empty() && answers.is_empty() && hashes.is_empty());
        for (to, report) in reports.into_iter().filter(|_| !self.loses_reports) {
            if let Some((machine, _)) = self.nodes.get_mut(&to.0).filter(|_| reaches(to.0)) {
                machine.on_report(NodeId(id), report);
            }
        }
        let loses = self.loses;
        for envelope in sent
            .into_iter()
            .filter(|envelope| reaches(envelope.to.0) && !loses(envelope))
        {
            if let Some((machine, _)) = self.nodes.get_mut(&envelope.to.0) {
                machine.on_message(envelope);
            }
        }
        for (to, sequence, term, order) in calls {
            if reaches(to.0) {
                let (machine, effects) = self.nodes.get_mut(&to.0).unwrap();
                machine.on_call((id, sequence), term, &order, effects);
            } else {
                self.machine(id).on_answer(sequence, Err(CallError::NotSent));
            }
        }
        for ((to, sequence), reply) in answers.into_iter().filter(|((to, _), _)| reaches(*to)) {
            self.machine(to).on_answer(sequence, Ok(reply));
        }
        for (index, hash) in hashes {
            for (_, (machine, _)) in self
                .nodes
                .iter_mut()
                .filter(|(to, _)| **to != id && reaches(**to))
            {
                machine.on_state_hash(NodeId(id), index, hash);
            }
        }
        news
    }

    fn machine(&mut self, id: u64) -> &mut Replica<(u64, u64)> {
        &mut self.nodes.get_mut(&id).unwrap().0
    }

    fn free_space(&mut self, id: u64, bytes: u64) {
        let (machine, effects) = self.nodes.get_mut(&id).unwrap();
        machine.on_free_space(bytes, effects);
    }

    fn ask(&mut self, id: u64, operation: Task) -> mpsc::UnboundedReceiver<Answer> {
        let (answers, inbox) = mpsc::unbounded_channel();
        let (machine, effects) = self.nodes.get_mut(&id).unwrap();
        machine.submit_tasks(Tasks::new(vec![(7, operation)], answers, self.now.at), effects);
        inbox
    }

    /// Makes a node's state diverge from its log by giving `k` a different value.
    fn falsify(&mut self, id: u64) {
        let machine = self.machine(id);
        let mut store = Store::new();
        for index in 1..=machine.cx.store.applied() {
            let entry = machine.cx.raft.log().entry(Index(index)).unwrap();
            let Payload::Command(bytes) = &entry.payload else {
                store.advance(index);
                continue;
            };
            let (time_ms, entry) = kv::LogEntry::decode(bytes.clone()).unwrap();
            match entry.command() {
                Some(Command::Set { .. }) => store.apply(index, time_ms, &set("k", "wrong")),
                _ => store.apply_entry(index, time_ms, &entry),
            };
        }
        machine.cx.store = store;
    }

    fn write(&mut self, id: u64, command: Command) -> mpsc::UnboundedReceiver<Answer> {
        self.ask(id, Task::command(command))
    }

    fn reply(&mut self, id: u64, operation: Task) -> Reply {
        let mut inbox = self.ask(id, operation);
        self.pass(50);
        answer(&mut inbox).expect("an answer within 50 ms")
    }
}

fn machine_options(id: u64) -> Options {
    Options {
        cluster_name: "test".into(),
        cluster_id: None,
        incarnation: id,
        addresses: addresses(id),
        request_timeout_ms: 4000,
        snapshot_timeout_ms: 60_000,
        max_pending: 100,
        max_memory_bytes: 0,
        min_free_space_bytes: 1000,
        fsync: true,
        snapshot_log_bytes: 1 << 40,
        apply_written_bytes: APPLY_WRITTEN_BYTES,
        ..Options::default()
    }
}

fn addresses(id: u64) -> raft::Addresses {
    raft::Addresses {
        peer: format!("peer{id}"),
        client: format!("client{id}"),
    }
}

fn raft_options(id: u64) -> raft::Options {
    raft::Options {
        id: NodeId(id),
        election_timeout_ms: 500,
        heartbeat_interval_ms: 50,
        max_append_bytes: 1 << 18,
        max_batch_bytes: 1 << 20,
        window: Window {
            max_requests: 256,
            gather_bytes: 0,
            max_bytes: 1 << 22,
        },
        max_uncommitted_bytes: 1 << 26,
        max_apply_bytes: 1 << 20,
        seed: id,
        promises_lease: false,
        max_clock_drift_percent: 20,
        disk_stall_timeout_ms: 2000,
        max_log_bytes: usize::MAX,
    }
}

fn answer(inbox: &mut mpsc::UnboundedReceiver<Answer>) -> Option<Reply> {
    inbox.try_recv().ok().map(client_reply)
}

/// The reply without its receipt, which nothing confirms here.
fn client_reply(answer: Answer) -> Reply {
    let Outcome::Reply(mut reply) = answer.outcome else {
        panic!("{:?}", answer.outcome)
    };
    reply.take_receipt();
    reply
}

fn code(reply: Option<Reply>) -> Option<Code> {
    match reply? {
        Reply::Error(error) => Some(error.code),
        other => panic!("not an error: {other:?}"),
    }
}

fn set(key: &'static str, value: &'static str) -> Command {
    Command::Set {
        key: Bytes::from_static(key.as_bytes()),
        value: Bytes::from_static(value.as_bytes()),
        condition: Condition::Always,
        expiry: SetExpiry::Clear,
        answer: SetAnswer::Status,
    }
}

fn get(key: &'static str) -> Task {
    Task::query(Query::Get(Bytes::from_static(key.as_bytes())), ReadMode::Quorum)
}

fn value(text: &'static str) -> Reply {
    Reply::Value(Bytes::from_static(text.as_bytes()))
}

#[test]
fn any_node_accepts_any_request() {
    for n in [1, 3, 5] {
        let (mut world, _) = World::with_leader(n, |_| {});
        for id in 1..=n {
            assert_eq!(world.reply(id, Task::command(set("k", "v"))), Reply::Ok);
            for reader in 1..=n {
                assert_eq!(
                    world.reply(reader, get("k")),
                    value("v"),
                    "{n} nodes, {id} to {reader}"
                );
            }
        }
    }
}

#[test]
fn a_new_cluster_sets_its_id_once_and_records_its_members() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let named: Vec<_> = world
        .nodes
        .values()
        .map(|(_, effects)| effects.cluster_id)
        .collect();
    assert_eq!(named, vec![Some([leader as u8; 16]); 3]);
    assert!(
        world
            .nodes
            .values()
            .all(|(_, effects)| effects.members.ids().count() == 3)
    );
    world.cut = vec![leader];
    let second = world.wait_for_leader();
    world.pass(1000);
    assert_ne!(leader, second);
    assert_eq!(world.nodes[&second].1.cluster_id, Some([leader as u8; 16]));
}

#[test]
fn without_a_leader_requests_wait_and_then_fail_as_not_executed() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    world.cut = (1..=3).collect();
    world.pass(2000);
    let mut write = world.write(others[0], set("k", "v"));
    let mut read = world.ask(others[1], get("k"));
    world.pass(3900);
    assert_eq!((answer(&mut write), answer(&mut read)), (None, None));
    world.pass(200);
    assert_eq!(code(answer(&mut write)), Some(Code::ClusterDown));
    assert_eq!(code(answer(&mut read)), Some(Code::ClusterDown));
    let problems = world.machine(others[0]).status().problems;
    assert!(
        problems[0].starts_with("not ready: no leader for "),
        "{problems:?}"
    );
}

#[test]
fn parked_writes_go_to_the_next_leader_in_their_order() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let other = 1 + leader % 3;
    world.cut = vec![leader];
    let mut first = world.write(other, set("k", "1"));
    let mut second = world.write(other, set("k", "2"));
    world.wait_for_leader();
    world.pass(200);
    assert_eq!(
        (answer(&mut first), answer(&mut second)),
        (Some(Reply::Ok), Some(Reply::Ok))
    );
    assert_eq!(world.reply(other, get("k")), value("2"));
}

#[test]
fn a_leader_that_lost_its_quorum_does_not_claim_an_outcome() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    world.cut = vec![leader];
    let mut write = world.write(leader, set("k", "lost"));
    let mut read = world.ask(leader, get("k"));
    world.pass(4100);
    assert_eq!(code(answer(&mut write)), Some(Code::UnknownResult));
    assert_eq!(code(answer(&mut read)), Some(Code::ClusterDown));
}

/// After a pause, a process handles the messages that arrived meanwhile before it checks its timers.
#[test]
fn queued_messages_are_handled_before_timers_fire() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let follower = 1 + leader % 3;
    for id in [leader, follower] {
        world.now.ticks = world.now.ticks.after(10_000);
        let now = world.now;
        let others: Vec<u64> = (1..=3).filter(|other| *other != id).collect();
        // The other nodes were not paused, so their messages are waiting.
        let term = world.machine(id).status().term;
        let message = |from| Envelope {
            from: NodeId(from),
            to: NodeId(id),
            term,
            request_id: 0,
            message: if from == leader {
                let (session, read_round, leader_commit) = (0, 0, EntryId::default());
                Message::Heartbeat(Heartbeat {
                    session,
                    read_round,
                    leader_commit,
                })
            } else {
                let session = session_with(&world.nodes[&leader].1, from);
                Message::HeartbeatResponse(HeartbeatResponse {
                    session,
                    read_round: 0,
                    recovering: false,
                    promised_ms: 0,
                })
            },
        };
        let heard: Vec<Envelope> = others.iter().map(|from| message(*from)).collect();
        let (machine, effects) = world.nodes.get_mut(&id).unwrap();
        machine.tick(now);
        heard
            .into_iter()
            .for_each(|envelope| machine.on_message(envelope));
        machine.work(effects).unwrap();
        assert_eq!(machine.status().leader, Some(NodeId(leader)), "as {id} sees it");
    }
}

/// The log is long-lived, so its entries must not keep whole receive buffers alive.
#[test]
fn a_follower_keeps_entries_and_not_the_buffers_they_arrived_in() {
    let (mut world, leader) = World::with_leader(3, |_| ());
    let _inbox = world.write(leader, set("k", "v"));
    let (machine, effects) = world.nodes.get_mut(&leader).unwrap();
    while machine.work(effects).unwrap() {}
    let mut sent = std::mem::take(&mut effects.sent).into_iter();
    let (follower, buffer, envelope) = sent
        .find_map(|mut envelope| {
            let Message::AppendEntries(append) = &mut envelope.message else {
                return None;
            };
            let Payload::Command(command) = &mut append.entries.first_mut()?.payload else {
                return None;
            };
            let buffer = Bytes::from([&command[..], &[0; 1000]].concat());
            *command = buffer.slice(..command.len());
            Some((envelope.to.0, buffer, envelope))
        })
        .unwrap();
    let before = world.machine(follower).status().last_index;
    world.machine(follower).on_message(envelope);
    assert_eq!(world.machine(follower).status().last_index, before.next());
    assert!(buffer.is_unique());
}

/// The session of the leader's last heartbeat to this follower.
fn session_with(effects: &Effects, follower: u64) -> u64 {
    effects.sessions[&NodeId(follower)]
}

/// The queue to the leader may be full briefly.
#[test]
fn a_write_that_could_not_be_forwarded_stays_ahead_of_later_ones() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let other = 1 + leader % 3;
    world.nodes.get_mut(&other).unwrap().1.rejects_calls = true;
    let mut first = world.write(other, set("k", "1"));
    world.nodes.get_mut(&other).unwrap().1.rejects_calls = false;
    let mut second = world.write(other, set("k", "2"));
    world.pass(100);
    let answers = [&mut first, &mut second].map(answer);
    assert_eq!(answers, [const { Some(Reply::Ok) }; 2]);
    assert_eq!(world.reply(other, get("k")), Reply::Value("2".into()));
}

/// This happens when a node is shut down during a transfer. The next leader must not transfer leadership again.
#[test]
fn concurrent_transfer_requests_cause_one_leadership_transfer() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let term = world.machine(leader).raft().term();
    let mut answers = [(); 2].map(|()| world.ask(leader, Task::Transfer(None)));
    world.pass(1000);
    let answers = answers.each_mut().map(answer);
    assert_eq!(answers, [const { Some(Reply::Ok) }; 2]);
    assert_eq!(world.machine(leader).raft().term(), term.next());
}

#[test]
fn a_slow_membership_change_blocks_no_write() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let other = 1 + leader % 3;
    // No node listens at that address, so it is never promoted.
    let mut added = world.ask(other, add(4, true));
    world.pass(100);
    world.nodes.get_mut(&other).unwrap().1.rejects_calls = true;
    let mut first = world.write(other, set("k", "1"));
    world.pass(10);
    world.nodes.get_mut(&other).unwrap().1.rejects_calls = false;
    world.pass(100);
    assert_eq!(answer(&mut first), Some(Reply::Ok));
    assert_eq!(answer(&mut added), None);
}

#[test]
fn limits_are_enforced_with_their_error_codes() {
    let (mut world, leader) = World::with_leader(3, |options| {
        options.max_pending = 2;
        options.max_memory_bytes = 5;
    });
    for id in [1 + leader % 3, 1 + (leader + 1) % 3, leader] {
        world.free_space(id, 10);
        world.settle();
    }
    let mut full = world.write(leader, set("k", "v"));
    assert_eq!(code(answer(&mut full)), Some(Code::ReadOnly));
    world.pass(1000);
    world.write(leader, set("k", "v"));
    assert!(world.nodes[&leader].1.measured > 0, "the disk is looked at again");
    world.free_space(leader, 10_000);
    world.free_space(1 + leader % 3, 10_000);
    world.settle();
    assert_eq!(
        code(Some(world.reply(leader, Task::command(set("key", "value"))))),
        Some(Code::Oom)
    );
    assert_eq!(world.reply(leader, Task::command(set("k", "v"))), Reply::Ok);
    let _waiting = [world.ask(leader, get("k")), world.ask(leader, get("k"))];
    let mut third = world.ask(leader, get("k"));
    assert_eq!(code(answer(&mut third)), Some(Code::Busy));
}

#[test]
fn the_bytes_of_writes_waiting_for_a_leader_are_bounded() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let other = 1 + leader % 3;
    world.nodes.get_mut(&other).unwrap().1.rejects_calls = true;
    let long = Command::Append {
        key: "k".into(),
        value: vec![0; 4 << 20].into(),
    };
    let mut writes = [(); 33].map(|()| world.write(other, long.clone()));
    let [waiting @ .., last] = writes.each_mut().map(answer);
    assert_eq!(waiting, [const { None }; 32]);
    assert_eq!(code(last), Some(Code::Busy));
    world.pass(4100);
    assert_eq!(code(answer(&mut writes[0])), Some(Code::ClusterDown));
    world.nodes.get_mut(&other).unwrap().1.rejects_calls = false;
    let reply = world.reply(other, Task::command(set("k", "v")));
    assert_eq!(reply, Reply::Ok, "there is room again");
}

/// Sets a key that expires after 500 ms.
fn expiring(key: String) -> Task {
    Task::command(Command::Set {
        key: key.into(),
        value: Bytes::from_static(b"v"),
        condition: Condition::Always,
        expiry: SetExpiry::At(Moment::In(500)),
        answer: SetAnswer::Status,
    })
}

#[test]
fn expiry_is_proposed_automatically_as_an_entry() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    assert_eq!(world.reply(leader, expiring("k".into())), Reply::Ok);
    assert_eq!(world.reply(1 + leader % 3, get("k")), value("v"));
    world.pass(700);
    for id in 1..=3 {
        assert_eq!(world.machine(id).status().keys, 0, "node {id}");
    }
}

/// All nodes remove expired keys at the same time, so one large batch would stall writes.
#[test]
fn keys_that_expire_together_are_removed_in_batches() {
    const KEYS: u64 = 10_000;
    let (mut world, leader) = World::with_leader(3, |options| options.max_pending = KEYS as usize);
    let inboxes: Vec<_> = (0..KEYS)
        .map(|n| world.ask(leader, expiring(n.to_string())))
        .collect();
    world.settle();
    assert_eq!(inboxes.len() as u64, world.machine(leader).status().keys);
    world.pass(490);
    let mut left = vec![KEYS];
    while left.last().is_some_and(|keys| *keys > 0) && left.len() < 16 {
        world.pass(10);
        left.push(world.machine(leader).status().keys);
    }
    assert_eq!(left.last(), Some(&0), "{left:?}");
    assert!(left.windows(2).all(|two| two[0] - two[1] < 2000), "{left:?}");
}

#[test]
fn a_transfer_replies_when_another_node_leads() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let target = 1 + leader % 3;
    let caller = 1 + target % 3;
    let mut inbox = world.ask(caller, Task::Transfer(Some(NodeId(target))));
    world.pass(100);
    assert_eq!(answer(&mut inbox), Some(Reply::Ok));
    assert!(world.machine(target).is_leader());
    assert_eq!(
        code(Some(world.reply(caller, Task::Transfer(Some(NodeId(9)))))),
        Some(Code::Err)
    );
}

/// Consecutive transfers must not make the first caller wait for the last transfer.
#[test]
fn a_slow_transfer_replies_within_the_request_timeout() {
    let (mut world, leader) = World::with_leader(3, |options| options.request_timeout_ms = 100);
    let target = 1 + leader % 3;
    world.cut = vec![target];
    let mut inbox = world.ask(leader, Task::Transfer(Some(NodeId(target))));
    world.pass(50);
    assert_eq!(answer(&mut inbox), None);
    world.pass(60);
    assert_eq!(code(answer(&mut inbox)), Some(Code::UnknownResult));
    assert!(world.machine(leader).raft().is_transferring());
}

/// A diverged node stops serving and, if it is the leader, soon gives up leadership.
#[test]
fn trap_3_35_the_state_of_the_majority_is_authoritative() {
    for leads in [false, true] {
        let (mut world, leader) = World::with_leader(3, |_| {});
        let wrong = if leads { leader } else { 1 + leader % 3 };
        assert_eq!(world.reply(leader, Task::command(set("k", "v"))), Reply::Ok);
        world.pass(100);
        world.falsify(wrong);
        assert_eq!(world.reply(leader, Task::command(set("a", "1"))), Reply::Ok);
        world.pass(3000);
        assert_eq!(code(Some(world.reply(wrong, get("k")))), Some(Code::ClusterDown));
        let problems = world.machine(wrong).status().problems;
        assert!(
            problems[0].contains("has diverged from the other nodes"),
            "{problems:?}"
        );
        // Even if leadership is transferred to it, the diverged node gives it up.
        let leader = world.wait_for_leader();
        assert_ne!(leader, wrong);
        let to_wrong = Task::Transfer(Some(NodeId(wrong)));
        assert_rejected(&world.reply(leader, to_wrong), "has diverged");
        world
            .machine(leader)
            .cx
            .raft
            .transfer(Some(NodeId(wrong)))
            .unwrap();
        world.pass(3000);
        let leader = world.wait_for_leader();
        assert_ne!(leader, wrong);
        for id in (1..=3).filter(|id| *id != wrong) {
            assert_eq!(world.reply(id, get("k")), value("v"));
            let named = format!("node {wrong} has diverged from the other members: see STATUS on that node");
            assert_eq!(world.machine(id).status().problems, [named]);
        }
        assert_eq!(world.reply(leader, Task::command(set("a", "2"))), Reply::Ok);
    }
}

#[test]
fn the_leaders_state_breaks_a_tie_until_a_third_is_known() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let (other, away) = (1 + leader % 3, 1 + (leader + 1) % 3);
    assert_eq!(world.reply(leader, Task::command(set("k", "v"))), Reply::Ok);
    world.pass(100);
    world.cut = vec![away];
    world.falsify(leader);
    assert_eq!(world.reply(leader, Task::command(set("a", "1"))), Reply::Ok);
    world.pass(3000);
    assert_eq!(code(Some(world.reply(other, get("k")))), Some(Code::ClusterDown));
    assert_eq!(world.reply(leader, get("k")), value("wrong"));
    world.cut.clear();
    world.pass(5000);
    assert_eq!(world.reply(other, get("k")), value("v"));
    assert_eq!(code(Some(world.reply(leader, get("k")))), Some(Code::ClusterDown));
}

/// A node that two others found to be diverged does not trust its own state when it leads and one of them is
/// unreachable.
#[test]
fn a_diverged_node_stays_diverged_while_it_leads() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let (wrong, away) = (1 + leader % 3, 1 + (leader + 1) % 3);
    assert_eq!(world.reply(leader, Task::command(set("k", "v"))), Reply::Ok);
    world.pass(100);
    world.falsify(wrong);
    assert_eq!(world.reply(leader, Task::command(set("a", "1"))), Reply::Ok);
    world.pass(3000);
    world.cut = vec![away];
    world.pass(3000);
    let to_wrong = Task::Transfer(Some(NodeId(wrong)));
    assert_rejected(&world.reply(leader, to_wrong), "has diverged");
    world
        .machine(leader)
        .cx
        .raft
        .transfer(Some(NodeId(wrong)))
        .unwrap();
    for _ in 0..50 {
        assert_eq!(code(Some(world.reply(wrong, get("k")))), Some(Code::ClusterDown));
    }
    assert_eq!(world.reply(leader, get("k")), value("v"));
}

/// A late hash must not start a cycle of nodes resending their hashes.
#[test]
fn idle_nodes_compare_their_states_once_a_second() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let (applied, hash) = world.machine(leader).applied();
    for _ in 0..2 {
        let other = NodeId(1 + leader % 3);
        world.machine(leader).on_state_hash(other, applied, hash);
    }
    let told = |world: &World| {
        world
            .nodes
            .values()
            .map(|(_, effects)| effects.told)
            .sum::<usize>()
    };
    let before = told(&world);
    world.pass(5000);
    assert!(
        (10..=20).contains(&(told(&world) - before)),
        "{before}, {}",
        told(&world)
    );
}

#[test]
fn pipelined_writes_do_not_exceed_the_memory_limit() {
    let (mut world, leader) = World::with_leader(3, |options| options.max_memory_bytes = 10);
    let keys = ["a", "b", "c", "d", "e"];
    let mut answers = keys.map(|key| world.write(leader, set(key, "xyz")));
    world.pass(50);
    let codes: Vec<bool> = answers
        .iter_mut()
        .map(|inbox| answer(inbox) == Some(Reply::Ok))
        .collect();
    assert_eq!(codes, [true, true, false, false, false]);
    let delete = Command::Delete {
        keys: vec![Bytes::from_static(b"a")],
    };
    assert_eq!(world.reply(leader, Task::command(delete)), Reply::Integer(1));
    assert_eq!(world.reply(leader, Task::command(set("f", "xyz"))), Reply::Ok);
}

/// Each request is short but rewrites 4 MiB, so heartbeats must go out between them.
#[test]
fn an_iteration_ends_despite_a_large_apply_backlog() {
    // Up to level 2, SETRANGE rewrites the whole value.
    let write = |offset| Command::SetRange {
        key: Bytes::from_static(b"k"),
        offset,
        value: Bytes::from_static(b"x"),
    };
    let long = 4 << 20;
    // Bytes written before a FLUSHALL count as well.
    let before = std::iter::repeat_n(write(long - 1), 10).chain([Command::FlushAll]);
    let commands = before.chain(std::iter::once(long - 1).chain(0..20).map(write));
    let writes = Vec::from_iter(commands.map(kv::Write::from));
    let (mut world, leader) = (World::with_old_log(1, FeatureLevel::V2, &writes), 1);
    world.now.ticks = world.now.ticks.after(2000);
    let now = world.now;
    world.machine(leader).tick(now);
    let mut most = 0;
    for _ in 0..100 {
        let (machine, effects) = world.nodes.get_mut(&leader).unwrap();
        let before = machine.cx.store.applied();
        machine.work(effects).unwrap();
        most = most.max(machine.cx.store.applied() - before);
        if std::mem::take(&mut effects.persisting) {
            machine.on_persisted();
        }
    }
    // The count includes the three entries that found the cluster.
    assert_eq!(most, 6);
    let length = world.machine(leader).cx.store.bytes();
    assert!(length >= long, "{length}");
}

/// Removing keys counts as work, even though it writes no bytes.
#[test]
fn leases_with_many_keys_are_revoked_over_several_iterations() {
    const KEYS: u64 = 3000;
    let (mut world, leader) = World::with_leader(1, |_| {});
    let mut leases = Vec::new();
    for _ in 0..4 {
        let Reply::Integer(id) = world.reply(leader, Task::command(Command::GrantLease { ttl_ms: 60_000 }))
        else {
            panic!("no lease")
        };
        let id = id as u64;
        for key in 0..KEYS {
            let command = Command::Set {
                key: format!("{id}/{key}").into(),
                value: Bytes::new(),
                condition: Condition::Always,
                expiry: SetExpiry::Lease(id),
                answer: SetAnswer::Status,
            };
            drop(world.write(leader, command));
            // At most 100 requests may be pending.
            if key % 100 == 99 {
                world.settle();
            }
        }
        leases.push(id);
    }
    let revoke = |id: &u64| Command::RevokeLease { id: *id };
    let steps = leases.iter().map(revoke).map(kv::Step::Write).collect();
    let transaction = Command::Transaction {
        watched: Vec::new(),
        steps,
    };
    assert_rejected(
        &world.reply(leader, Task::command(transaction)),
        "more than 10000 keys together",
    );
    let answers: Vec<_> = leases.iter().map(|id| world.write(leader, revoke(id))).collect();
    let mut most = 0;
    for _ in 0..20 {
        let (machine, effects) = world.nodes.get_mut(&leader).unwrap();
        let before = machine.cx.store.len();
        machine.work(effects).unwrap();
        most = most.max(before - machine.cx.store.len());
        if std::mem::take(&mut effects.persisting) {
            machine.on_persisted();
        }
    }
    assert_eq!(most as u64, 2 * KEYS);
    for mut inbox in answers {
        assert_eq!(answer(&mut inbox), Some(Reply::Integer(KEYS as i64)));
    }
}

#[test]
fn writes_that_do_not_grow_the_state_succeed_when_memory_is_full() {
    let (mut world, leader) = World::with_leader(3, |options| options.max_memory_bytes = 10);
    let mut write = |key, value| world.reply(leader, Task::command(set(key, value)));
    assert_eq!(write("a", "123456789"), Reply::Ok);
    assert_eq!(write("a", "987654321"), Reply::Ok);
    assert_eq!(write("a", "1234567"), Reply::Ok);
    assert_eq!(write("b", "1"), Reply::Ok);
    assert_eq!(code(Some(write("b", "12"))), Some(Code::Oom));
    let increment = Command::Increment {
        key: Bytes::from_static(b"b"),
        by: 8,
    };
    assert_eq!(
        world.reply(leader, Task::command(increment.clone())),
        Reply::Integer(9)
    );
    assert_eq!(
        code(Some(world.reply(leader, Task::command(increment)))),
        Some(Code::Oom)
    );
    // The limit also holds while other writes are in flight.
    let mut answers = ["1", "7654321", "12345678"].map(|value| world.write(leader, set("a", value)));
    world.pass(50);
    assert_eq!(answer(&mut answers[0]), Some(Reply::Ok));
    assert_eq!(answer(&mut answers[1]), Some(Reply::Ok));
    assert_eq!(code(answer(&mut answers[2])), Some(Code::Oom));
}

#[test]
fn a_write_whose_reply_is_too_long_to_cache_is_rejected_before_execution() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let long = Command::SetRange {
        key: Bytes::from_static(b"k"),
        offset: 70_000,
        value: Bytes::from_static(b"x"),
    };
    assert_eq!(world.reply(leader, Task::command(long)), Reply::Integer(70_001));
    let once = Command::Once {
        token: Bytes::from_static(b"t"),
        window_ms: 60_000,
        command: Box::new(Command::GetDelete {
            key: Bytes::from_static(b"k"),
        }),
    };
    assert_eq!(
        code(Some(world.reply(leader, Task::command(once)))),
        Some(Code::Err)
    );
    assert_eq!(world.machine(leader).status().keys, 1, "nothing was done");
}

#[test]
fn a_retry_gets_its_cached_reply_when_memory_is_full() {
    let (mut world, leader) = World::with_leader(3, |options| options.max_memory_bytes = 4);
    let once = || {
        Task::command(Command::Once {
            token: Bytes::from_static(b"t"),
            window_ms: 60_000,
            command: Box::new(set("k", "v")),
        })
    };
    assert_eq!(world.reply(leader, once()), Reply::Ok);
    assert_eq!(world.reply(leader, Task::command(set("a", "b"))), Reply::Ok);
    let growing = Task::command(set("c", "d"));
    assert_eq!(code(Some(world.reply(leader, growing))), Some(Code::Oom));
    assert_eq!(world.reply(leader, once()), Reply::Ok);
}

/// Each request sees the effects of earlier ones, whichever node ends up as leader.
#[test]
#[ignore = "slow"]
fn pipelined_writes_keep_their_order_during_a_leadership_transfer() {
    for (from, to) in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)] {
        for by in 1..=3 {
            let (mut world, leader) = World::with_leader(3, |_| {});
            if leader != from {
                world.reply(leader, Task::Transfer(Some(NodeId(from))));
            }
            let transfer = world.ask(from, Task::Transfer(Some(NodeId(to))));
            let mut expected = String::new();
            let mut answers = Vec::new();
            for n in 0..60u8 {
                let letter = char::from(b'A' + n);
                let command = Command::Append {
                    key: Bytes::from_static(b"k"),
                    value: letter.to_string().into(),
                };
                answers.push(world.write(by, command));
                expected.push(letter);
                world.round();
                if n % 10 == 9 {
                    world.pass(10);
                }
            }
            world.pass(1000);
            let name = format!("from {from} to {to}, by way of {by}");
            assert!(world.machine(to).is_leader(), "{name}");
            for (n, inbox) in answers.iter_mut().enumerate() {
                assert_eq!(answer(inbox), Some(Reply::Integer(n as i64 + 1)), "{name}");
            }
            let all = Reply::Value(expected.into());
            assert_eq!(world.reply(by, get("k")), all, "{name}");
            drop(transfer);
        }
    }
}

/// TimeoutNow may have waited in a socket, followed by entries that the leader wrote after abandoning the transfer.
#[test]
fn timeout_now_is_ignored_once_the_leader_has_appended_more_entries() {
    for goes_on in [false, true] {
        let (mut world, leader) = World::with_leader(3, |_| {});
        let target = 1 + leader % 3;
        let raft = world.machine(leader).raft();
        let order = Envelope {
            from: NodeId(leader),
            to: NodeId(target),
            term: raft.term(),
            request_id: 0,
            message: Message::TimeoutNow(TimeoutNow {
                last_log: raft.log().last(),
            }),
        };
        world.machine(target).on_message(order);
        if goes_on {
            drop(world.write(leader, set("k", "v")));
            let (machine, effects) = world.nodes.get_mut(&leader).unwrap();
            while machine.work(effects).unwrap() {}
            let sent = std::mem::take(&mut effects.sent);
            for envelope in sent.into_iter().filter(|envelope| envelope.to.0 == target) {
                world.machine(target).on_message(envelope);
            }
        }
        world.pass(100);
        assert_eq!(world.machine(leader).is_leader(), goes_on);
        assert_eq!(world.machine(target).is_leader(), !goes_on);
    }
}

/// A node without a state cannot know that a key is absent.
#[test]
fn a_node_without_a_state_serves_no_stale_read() {
    let mut world = World::new(3, |_| {});
    let stale = || Task::query(Query::Get("k".into()), ReadMode::Stale);
    let mut inbox = world.ask(1, stale());
    assert_eq!(code(answer(&mut inbox)), Some(Code::ClusterDown));
    world.wait_for_leader();
    world.pass(200);
    assert_eq!(world.reply(1, stale()), Reply::Nil);
}

#[test]
fn a_view_is_marked_old_after_flushall() {
    let (mut world, leader) = World::with_leader(1, |_| {});
    let pairs = (0..100).map(|k| (Bytes::from(format!("k{k}")), Bytes::new()));
    let pairs = pairs.collect();
    world.reply(leader, Task::command(Command::MultiSet { pairs }));
    let mut inbox = world.ask(leader, Task::View(kv::DbIndex::ZERO, ReadMode::Stale));
    let Outcome::View(view) = inbox.try_recv().unwrap().outcome else {
        panic!("no view")
    };
    assert!(!view.is_old());
    world.reply(leader, Task::command(Command::FlushAll));
    assert!(view.is_old());
}

#[test]
fn unreachable_members_are_named() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let (asked, dead) = (1 + leader % 3, 1 + (leader + 1) % 3);
    world.cut = vec![dead];
    world.machine(asked).on_unreachable(NodeId(dead));
    world.pass(1900);
    assert_eq!(world.machine(asked).status().problems, [""; 0]);
    world.pass(2000);
    let problems = world.machine(asked).status().problems;
    let named = problems
        .iter()
        .filter(|problem| problem.contains(&format!("node {dead} ")));
    assert_eq!((named.count(), problems.len()), (1, 1), "{problems:?}");
}

#[test]
fn a_stopping_node_replies_to_every_request() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    world.cut = vec![leader];
    let mut write = world.write(leader, set("k", "v"));
    let mut read = world.ask(leader, get("k"));
    let (machine, effects) = world.nodes.get_mut(&leader).unwrap();
    machine.stop(effects);
    assert_eq!(code(answer(&mut write)), Some(Code::UnknownResult));
    assert_eq!(code(answer(&mut read)), Some(Code::ReadOnly));
}

#[test]
fn malformed_forwarded_requests_are_rejected() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let (machine, effects) = world.nodes.get_mut(&leader).unwrap();
    let term = machine.raft().term();
    machine.on_call((9, 1), term, &Bytes::from_static(&[200, 1, 2]), effects);
    let ((to, _), reply) = effects.answers.pop().unwrap();
    assert_eq!(to, 9);
    assert_eq!(code(kv::decode_reply(reply).ok()), Some(Code::Err));
}

fn add(id: u64, voter: bool) -> Task {
    let addresses = addresses(id);
    let id = NodeId(id);
    Task::Change(MembershipChange::Add { id, addresses, voter })
}

fn remove(id: u64) -> Task {
    Task::Change(MembershipChange::Remove(NodeId(id)))
}

impl World {
    fn membership(&self, id: u64) -> Membership {
        self.nodes[&id].0.raft().status().committed_membership.clone()
    }

    fn problems(&self, id: u64) -> String {
        self.nodes[&id].0.status().problems.join("\n")
    }

    fn passes_until(&mut self, what: &str, is_so: impl Fn(&World) -> bool) {
        for _ in 0..2000 {
            if is_so(self) {
                return;
            }
            self.pass(10);
        }
        panic!("20 s in vain for: {what}");
    }
}

#[test]
fn members_are_bound_to_their_incarnations_automatically() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    world.passes_until("all bound", |world| {
        world.membership(leader).incarnations.len() == 3
    });
    let bound = world.membership(leader).incarnations;
    assert_eq!(bound, (1..=3).map(|id| (NodeId(id), id)).collect());
}

#[test]
fn a_node_is_added_through_any_node_and_promoted_automatically() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    world.join(4, 4);
    world.pass(100);
    let waiting = world.problems(4);
    assert!(
        waiting.contains("waiting to be added: run RAFT ADD 4 peer4 client4"),
        "{waiting}"
    );
    let refused = code(Some(world.reply(4, Task::command(set("k", "v")))));
    assert_eq!(refused, Some(Code::ClusterDown));
    let mut inbox = world.ask(1 + leader % 3, add(4, true));
    world.passes_until("a voter", |world| world.membership(leader).voters.len() == 4);
    world.pass(100);
    assert_eq!(answer(&mut inbox), Some(Reply::Ok));
    assert_eq!(world.reply(4, Task::command(set("k", "v"))), Reply::Ok);
    assert_eq!(world.problems(4), "");
}

#[test]
fn a_second_concurrent_membership_change_is_rejected() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    world.passes_until("all bound", |world| {
        world.membership(leader).incarnations.len() == 3
    });
    let mut first = world.ask(leader, add(4, false));
    let mut second = world.ask(leader, add(5, false));
    world.pass(50);
    assert_eq!(answer(&mut first), Some(Reply::Ok));
    assert_eq!(code(answer(&mut second)), Some(Code::Conflict));
    let mut wrong = world.ask(leader, remove(9));
    world.pass(50);
    assert_eq!(code(answer(&mut wrong)), Some(Code::Err));
}

#[test]
fn a_change_without_a_quorum_does_not_claim_an_outcome() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    world.passes_until("all bound", |world| {
        world.membership(leader).incarnations.len() == 3
    });
    world.cut = vec![leader];
    let mut change = world.ask(leader, add(4, false));
    world.pass(3900);
    assert_eq!(answer(&mut change), None);
    world.pass(200);
    assert_eq!(code(answer(&mut change)), Some(Code::UnknownResult));
}

#[test]
#[ignore = "slow"]
fn adding_an_absent_voter_ends_with_an_unknown_outcome_at_the_deadline() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let mut change = world.ask(leader, add(4, true));
    world.pass(59_000);
    assert_eq!(answer(&mut change), None);
    world.pass(2000);
    assert_eq!(code(answer(&mut change)), Some(Code::UnknownResult));
    let problems = world.problems(leader);
    assert!(
        problems.contains("no connection to node 4") && problems.contains("has been a learner for"),
        "{problems}"
    );
}

#[test]
fn a_wiped_member_is_named_and_one_command_brings_it_back() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    world.passes_until("all bound", |world| {
        world.membership(leader).incarnations.len() == 3
    });
    let wiped = 1 + leader % 3;
    world.join(wiped, 77);
    world.pass(2000);
    let problems = world.problems(leader);
    let told = format!(
        "node {wiped} came back with an empty data directory: run RAFT ADD {wiped} peer{wiped} client{wiped}"
    );
    assert!(problems.contains(&told), "{problems}");
    let mut inbox = world.ask(leader, add(wiped, true));
    world.passes_until("a voter again", |world| {
        let membership = world.membership(leader);
        membership.voters.len() == 3 && membership.incarnations.get(&NodeId(wiped)) == Some(&77)
    });
    world.pass(100);
    assert_eq!(answer(&mut inbox), Some(Reply::Ok));
    assert_eq!(world.problems(leader), "");
}

/// A crashed machine leaves its connections open. The leader must bind the incarnation that connects next, not the one
/// from the stale connection.
#[test]
fn trap_3_37_a_connection_of_the_previous_incarnation_binds_nothing() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    world.passes_until("all bound", |world| {
        world.membership(leader).incarnations.len() == 3
    });
    let wiped = 1 + leader % 3;
    world.cut = vec![wiped];
    world.pass(1000);
    assert_eq!(world.reply(leader, add(wiped, false)), Reply::Ok);
    world.pass(1000);
    let bound = world.membership(leader).incarnations;
    assert_eq!(bound.get(&NodeId(wiped)), None);
    world.cut.clear();
    world.join(wiped, 77);
    world.passes_until("a voter again", |world| {
        let membership = world.membership(leader);
        membership.voters.len() == 3 && membership.incarnations.get(&NodeId(wiped)) == Some(&77)
    });
}

fn assert_rejected(reply: &Reply, why: &str) {
    assert!(
        matches!(reply, Reply::Error(error) if error.text.contains(why)),
        "{reply:?}"
    );
}

/// The leader still sees the member as healthy, but the two remaining voters would have no quorum without it.
#[test]
fn the_membership_cannot_change_while_a_rebuild_is_pending() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let (rebuilt, other) = (1 + leader % 3, 1 + (leader + 1) % 3);
    world.ask(rebuilt, Task::Rebuild);
    world.passes_until("it may be rebuilt", |world| world.nodes[&rebuilt].1.rebuilding);
    assert_rejected(&world.reply(leader, remove(other)), "is about to be rebuilt");
    // However long marking the directory takes, the member stays silent and the leader stops counting on it.
    world.pass(10_000);
    assert_rejected(&world.reply(leader, remove(other)), "has not responded");
    assert_rejected(&world.reply(other, Task::Rebuild), "has not responded");
}

/// No write could succeed under this leader, and another node may have space.
#[test]
fn trap_3_34_a_leader_without_disk_space_transfers_leadership() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    world.free_space(leader, 10);
    world.passes_until("another one leads", |world| {
        let leads = |id: &u64| world.nodes[id].0.is_leader();
        world.nodes.keys().any(|id| *id != leader && leads(id))
    });
    let next = world.wait_for_leader();
    assert_eq!(world.reply(next, Task::command(set("k", "v"))), Reply::Ok);
    assert_eq!(world.reply(leader, Task::command(set("k", "v"))), Reply::Ok);
    let measured = world.nodes[&leader].1.measured;
    world.pass(3000);
    assert!(
        world.nodes[&leader].1.measured >= measured + 2,
        "also when nobody writes"
    );
    world.free_space(leader, 10_000);
    assert_eq!(world.reply(leader, Task::command(set("k", "v"))), Reply::Ok);
}

#[test]
fn a_removed_node_reports_its_removal_and_serves_nothing() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let gone = 1 + leader % 3;
    let mut inbox = world.ask(leader, remove(gone));
    world.pass(200);
    assert_eq!(answer(&mut inbox), Some(Reply::Ok));
    world.pass(3000);
    let said = world.problems(gone);
    assert!(
        said.contains("this node was removed") && said.contains("never had"),
        "{said}"
    );
    assert_eq!(code(Some(world.reply(gone, get("k")))), Some(Code::ClusterDown));
    let members = |id| &world.nodes[&id].1.members;
    assert_eq!(members(gone).ids().count(), 0, "it dials nobody");
    assert!(!members(leader).contains(NodeId(gone)));
    assert_eq!(world.reply(leader, Task::command(set("k", "v"))), Reply::Ok);
}

#[test]
fn trap_3_47_a_removed_leader_replies_and_transfers_leadership() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let other = 1 + leader % 3;
    let mut inbox = world.ask(other, remove(leader));
    let mut write = world.write(other, set("k", "v"));
    world.pass(300);
    assert_eq!(
        (answer(&mut inbox), answer(&mut write)),
        (Some(Reply::Ok), Some(Reply::Ok))
    );
    world.passes_until("a successor", |world| {
        world
            .nodes
            .iter()
            .any(|(id, (machine, _))| *id != leader && machine.is_leader())
    });
    world.pass(1000);
    assert!(world.problems(leader).contains("this node was removed"));
    assert_eq!(world.reply(other, Task::command(set("k", "w"))), Reply::Ok);
}

#[test]
fn trap_3_35_verify_names_diverged_nodes_and_fails_on_a_missing_hash() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let other = 1 + leader % 3;
    world.reply(leader, Task::command(set("k", "v")));
    assert_eq!(world.reply(other, Task::Verify), Reply::Ok);
    world.cut = vec![other];
    let mut inbox = world.ask(leader, Task::Verify);
    world.pass(50);
    let Some(Reply::Error(error)) = answer(&mut inbox) else {
        panic!("one did not answer")
    };
    assert!(
        error.text.contains(&format!("node {other} returned no hash")),
        "{error}"
    );
}

#[test]
fn a_node_is_marked_to_be_rebuilt_unless_it_leads() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let other = 1 + leader % 3;
    assert_eq!(code(Some(world.reply(leader, Task::Rebuild))), Some(Code::Err));
    let mut inbox = world.ask(other, Task::Rebuild);
    world.pass(50);
    assert!(world.nodes[&other].1.rebuilding);
    assert_eq!(answer(&mut inbox), None, "not before the mark is durable");
    world.machine(other).on_rebuild_marked();
    assert_eq!(answer(&mut inbox), Some(Reply::Ok));
    let (mut alone, leader) = World::with_leader(1, |_| {});
    assert_eq!(code(Some(alone.reply(leader, Task::Rebuild))), Some(Code::Err));
}

/// By then the leader's permission has expired, and it may have allowed another node to rebuild.
#[test]
fn a_late_permission_to_rebuild_is_ignored() {
    let (mut world, leader) = World::with_leader(3, |options| options.request_timeout_ms = 60_000);
    let other = 1 + leader % 3;
    let mut inbox = world.ask(other, Task::Rebuild);
    world.now.ticks = world.now.ticks.after(11_000);
    let now = world.now;
    let (machine, effects) = world.nodes.get_mut(&other).unwrap();
    let (_, sequence, ..) = effects.calls.pop().unwrap();
    machine.tick(now);
    machine.on_answer(sequence, Ok(kv::encode_reply(&Reply::Ok)));
    machine.work(effects).unwrap();
    assert_eq!(code(answer(&mut inbox)), Some(Code::ClusterDown));
    assert!(!effects.rebuilding);
}

/// Rebuilding two nodes at once, or one while another is unreachable, would leave no node that can be elected.
#[test]
fn a_node_that_the_others_need_is_not_rebuilt() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let (first, second) = (1 + leader % 3, 1 + (leader + 1) % 3);
    drop(world.ask(first, Task::Rebuild));
    world.pass(50);
    assert_rejected(&world.reply(second, Task::Rebuild), "is about to be rebuilt");
    let (mut world, leader) = World::with_leader(3, |_| {});
    world.cut = vec![1 + (leader + 1) % 3];
    world.pass(1000);
    assert_rejected(&world.reply(1 + leader % 3, Task::Rebuild), "a majority is 2");
}

/// A resyncing voter does not count towards quorums. The other voter alone could neither lead nor respond, so the
/// resync would never finish.
#[test]
fn one_of_two_voters_is_not_rebuilt() {
    let (mut world, leader) = World::with_leader(2, |_| {});
    let other = 3 - leader;
    assert_eq!(code(Some(world.reply(other, Task::Rebuild))), Some(Code::Err));
    assert!(!world.nodes[&other].1.rebuilding);
}

/// An entry that a newer version may have written must not be skipped, or the states would diverge.
#[test]
fn trap_3_36_an_undecodable_entry_stops_the_node() {
    let (mut world, leader) = World::with_leader(1, |_| {});
    let (machine, effects) = world.nodes.get_mut(&leader).unwrap();
    let before = machine.applied();
    machine.cx.raft.propose(Bytes::from_static(&[255, 1, 2])).unwrap();
    machine.work(effects).unwrap();
    machine.on_persisted();
    let error = machine.work(effects).unwrap_err();
    assert!(error.to_string().contains("newer version"), "{error}");
    assert_eq!(machine.applied(), before);
}
