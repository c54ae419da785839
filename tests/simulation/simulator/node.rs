//! One simulated node: a disk and clocks that persist across the processes that run on them.
//!
//! A [`Process`] corresponds to `raftline::node::run` in production. It queues inputs, passes them to the replica in
//! each event loop iteration, and records the effects for the simulator to execute.

use std::collections::BTreeMap;

use bytes::Bytes;
use raftline::base::rng::Rng;
use raftline::kv::{Garbage, View};
use raftline::node::{
    APPLY_WRITTEN_BYTES, Answers, AnyBatch, AnyOperation, Host, JoinAction, Joining, Loaded, Machine,
    MachineOptions, Now, Settings, Stamp, Submission,
};
use raftline::raft::{
    self, Addresses, Batch, EntryId, Envelope, Index, Membership, NodeId, SnapshotHeader, Term, Ticks, Window,
};
use raftline::storage::{Committed, JoinRecord};
use raftline::transport::{CallError, Claim, Members, Profile, Refusal, Release, Report};

use crate::simulator::disk::{Disk, Done, Job, Taking};
use crate::simulator::memory::Memory;
use crate::simulator::world::Theme;

/// The node configuration of one run.
#[derive(Clone, Debug)]
pub struct Setup {
    pub election_timeout_ms: u64,
    pub request_timeout_ms: u64,
    /// What slow disks may add to that, or 0 as with an explicit timeout.
    pub disk_wait_ms: u64,
    pub max_pending: usize,
    pub max_memory_bytes: u64,
    /// The least `limits.max_resident_memory` of any node, or 0.
    pub resident_limit_bytes: u64,
    /// `shard.slots`, or empty.
    pub slots: &'static str,
    /// The bytes and milliseconds of the execution budget.
    pub execution_limits: Option<(u64, u64)>,
    /// Whether all size limits are minimal, and whether at least disk batches are small.
    pub is_tight: bool,
    pub has_small_batches: bool,
    /// The size at which a snapshot chunk is full.
    pub chunk_bytes: usize,
    /// The log size that triggers a snapshot, and the maximum log size.
    pub snapshot_log_bytes: u64,
    pub max_log_bytes: usize,
    /// The maximum bytes of values applied per event loop iteration.
    pub apply_written_bytes: u64,
    /// Whether disks report their free space.
    pub disks_tell_space: bool,
    /// Whether some nodes use a much larger `snapshot_log_bytes`.
    pub is_uneven: bool,
    /// The maximum drift of monotonic clocks, in parts per million. Only lease promises depend on it.
    pub drift_max_ppm: u64,
    /// The `cluster.max_feature_level` of the nodes that are not held at level 1.
    pub max_feature_level: Option<u32>,
    pub leases: Leases,
}

/// The release that a node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// Models 0.1.0: it stays at level 1, announces no release and exchanges no reports.
    Old,
    /// With `cluster.max_feature_level = 1`.
    Pinned,
    Current,
}

pub const MIN_FREE_BYTES: u64 = 16 << 10;

/// Which nodes make lease promises.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leases {
    Nobody,
    Some,
    All,
}

impl Setup {
    pub fn any(theme: Theme, rng: &mut Rng) -> Setup {
        let mut setup = Setup {
            max_memory_bytes: 0,
            resident_limit_bytes: 0,
            slots: "",
            execution_limits: None,
            disk_wait_ms: 0,
            election_timeout_ms: [200, 500, 1000][rng.below(3) as usize],
            request_timeout_ms: [1000, 4000][rng.below(2) as usize],
            max_pending: [5, 10_000, 10_000][rng.below(3) as usize],
            max_feature_level: None,
            is_tight: rng.one_in(3),
            has_small_batches: rng.one_in(3),
            chunk_bytes: [1000, 8000, 128 << 10][rng.below(3) as usize],
            snapshot_log_bytes: u64::MAX,
            max_log_bytes: usize::MAX,
            apply_written_bytes: APPLY_WRITTEN_BYTES,
            disks_tell_space: false,
            is_uneven: rng.one_in(3),
            drift_max_ppm: 0,
            leases: [Leases::Nobody, Leases::Some, Leases::All, Leases::All][rng.below(4) as usize],
        };
        setup.choose_drift(rng);
        setup.choose_snapshots(rng);
        match theme {
            Theme::Anything | Theme::Disks => {}
            Theme::Leaders => setup.leases = Leases::Nobody,
            Theme::Forwarding => {
                (setup.leases, setup.snapshot_log_bytes) =
                    (Leases::Nobody, setup.snapshot_log_bytes.min(4000))
            }
            Theme::Clocks => (setup.leases, setup.drift_max_ppm) = (Leases::All, FAR_APART_PPM),
            Theme::Snapshots => {
                (setup.snapshot_log_bytes, setup.is_uneven) = (setup.snapshot_log_bytes.min(4000), true);
            }
        }
        setup
    }

    /// A lease is 20% shorter than the promise, so with leases clock rates must not differ by more than that.
    fn choose_drift(&mut self, rng: &mut Rng) {
        let drifts = if self.leases == Leases::Nobody { 4 } else { 3 };
        self.drift_max_ppm = [0, 1000, FAR_APART_PPM, 400_000][rng.below(drifts) as usize];
    }

    /// Most runs take snapshots frequently. Some also limit the log, so that it cannot grow without them.
    fn choose_snapshots(&mut self, rng: &mut Rng) {
        self.snapshot_log_bytes = [u64::MAX, 1000, 4000, 30_000][rng.below(4) as usize];
        if self.snapshot_log_bytes < u64::MAX && rng.one_in(3) {
            // Leave headroom, because a failed snapshot is retried only after a long delay.
            self.max_log_bytes = 20 * self.snapshot_log_bytes as usize + 50_000;
        }
    }

    /// Chooses one node's snapshot threshold.
    fn any_snapshot_log_bytes(&self, rng: &mut Rng) -> u64 {
        if !self.is_uneven || rng.one_in(2) {
            return self.snapshot_log_bytes;
        }
        // The threshold must be reached before the log is full.
        let most = (self.max_log_bytes as u64 / 4).max(self.snapshot_log_bytes);
        self.snapshot_log_bytes.saturating_mul(30).min(most)
    }
}

/// A drift that puts the slowest and fastest clocks almost as far apart as a lease tolerates.
const FAR_APART_PPM: u64 = 100_000;

/// Identifies another node's call by caller, connection and sequence number.
#[derive(Clone, Copy, Debug)]
pub struct CallId {
    pub caller: u64,
    pub connection: u64,
    pub sequence: u64,
    pub is_stream_write: bool,
}

/// An action that the replica requests.
pub enum Effect {
    Send(Envelope),
    Disk(Job),
    Call {
        to: u64,
        term: Term,
        sequence: u64,
        order: Bytes,
        deadline: Ticks,
    },
    Cancel(u64),
    Answer(CallId, Bytes),
    StateHash(Index, u64),
    AdoptMembers(Members),
    Report(u64, Report),
    RequireLevel(u32),
    Join(JoinAction),
    /// The response in the exchange with this number.
    JoinResponse(u64, Box<Profile>),
}

/// An event for a process.
pub enum Input {
    /// The peer and its incarnation.
    Connected(u64, u64),
    Release(u64, Option<Release>),
    Report(u64, Report),
    Disconnected {
        peer: u64,
        by_peer: bool,
    },
    /// The connection that this node dialed to the peer is gone.
    Unreachable(u64),
    Refused(u64, Refusal),
    Message(Envelope),
    Call(CallId, Term, Bytes),
    Answer(u64, Result<Bytes, CallError>),
    StateHash {
        from: u64,
        index: Index,
        hash: u64,
    },
    JoinRequest {
        number: u64,
        /// When the transport abandons the exchange.
        expires_us: u64,
        profile: Box<Profile>,
    },
    JoinResponse(String, Result<Box<Profile>, String>),
    JoinStored(JoinRecord),
}

/// A [`Submission`] that can hold any command.
#[derive(Debug)]
pub struct Requests {
    /// Each with its ticket.
    pub requests: Vec<(u64, AnyOperation)>,
    pub answers: Answers,
}

impl From<Submission> for Requests {
    fn from(
        Submission {
            requests, answers, ..
        }: Submission,
    ) -> Requests {
        let requests = requests
            .into_iter()
            .map(|request| (request.ticket, request.operation.into()))
            .collect();
        Requests { requests, answers }
    }
}

/// The effects of one event loop iteration, in order.
#[derive(Default)]
pub struct Effects {
    list: Vec<Effect>,
    cluster_id: [u8; 16],
    /// Slow entries and scripts, each with the time at which it is done. The replica polls every millisecond meanwhile.
    entries: Vec<(u64, Box<dyn FnOnce() + Send>)>,
    entries_started: u64,
    now_us: u64,
    /// How long the next slow entry takes, unless that is random.
    entry_us: Option<u64>,
    /// How long the next scripts on the worker take, last first.
    scripts_us: Vec<u64>,
}

impl Effects {
    fn advance_entries(&mut self, now_us: u64) {
        self.now_us = now_us;
        self.entries
            .extract_if(.., |(done_at, _)| *done_at <= now_us)
            .for_each(|(_, job)| job());
    }
}

impl Host for Effects {
    type CallId = CallId;

    fn send(&mut self, envelope: Envelope) {
        self.list.push(Effect::Send(envelope));
    }
    fn persist(&mut self, batch: Batch) {
        self.list.push(Effect::Disk(Job::Persist(batch)));
    }
    fn send_chunk(&mut self, envelope: Envelope) {
        self.list.push(Effect::Disk(Job::SendChunk(envelope)));
    }
    fn store_chunk(&mut self, envelope: Envelope) {
        self.list.push(Effect::Disk(Job::StoreChunk(envelope)));
    }
    fn take_snapshot(&mut self, header: SnapshotHeader, view: View) {
        let taking = Box::new(Taking::new(header, view));
        self.list.push(Effect::Disk(Job::Take(taking)));
    }
    fn adopt_snapshot(&mut self, committed: Committed, drop_upto: EntryId) {
        self.list.push(Effect::Disk(Job::Adopt(committed, drop_upto)));
    }
    fn mark_applied(&mut self, last: EntryId) {
        self.list.push(Effect::Disk(Job::MarkApplied(last)));
    }
    fn measure_free_space(&mut self) {
        self.list.push(Effect::Disk(Job::MeasureFreeSpace));
    }
    fn run_script(&mut self, job: Box<dyn FnOnce() + Send>) {
        match self.scripts_us.pop().unwrap_or(0) {
            0 => job(),
            us => self.entries.push((self.now_us + us, job)),
        }
    }
    fn run_entry(&mut self, job: Box<dyn FnOnce() + Send>) {
        self.entries_started += 1;
        let mut rng = Rng::new(u128::from_be_bytes(self.cluster_id) as u64 ^ self.entries_started);
        let random_us = match rng.below(256) {
            0 => rng.below(1_000_000),
            1..32 => rng.below(30_000),
            _ => 0,
        };
        match self.entry_us.unwrap_or(random_us) {
            0 => job(),
            us => self.entries.push((self.now_us + us, job)),
        }
    }
    fn discard(&mut self, _: Garbage) {}
    fn call(&mut self, to: NodeId, term: Term, sequence: u64, order: Bytes, deadline: Ticks) -> bool {
        let to = to.0;
        self.list.push(Effect::Call {
            to,
            term,
            sequence,
            order,
            deadline,
        });
        true
    }
    fn cancel(&mut self, sequence: u64) {
        self.list.push(Effect::Cancel(sequence));
    }
    fn caller_of(&self, call: &CallId) -> Option<NodeId> {
        Some(NodeId(call.caller))
    }
    fn answer(&mut self, call: CallId, reply: Bytes) {
        self.list.push(Effect::Answer(call, reply));
    }
    fn tell_state_hash(&mut self, index: Index, hash: u64) {
        self.list.push(Effect::StateHash(index, hash));
    }
    fn adopt_members(&mut self, members: Members) {
        self.list.push(Effect::AdoptMembers(members));
    }
    fn report(&mut self, to: NodeId, report: Report) {
        self.list.push(Effect::Report(to.0, report));
    }
    fn require_level(&mut self, level: u32) {
        self.list.push(Effect::RequireLevel(level));
    }
    fn mark_rebuild(&mut self) {
        self.list.push(Effect::Disk(Job::MarkRebuild));
    }
    fn clear_recovering(&mut self) {
        self.list.push(Effect::Disk(Job::ClearRecovering));
    }
    fn adopt_cluster_id(&mut self, cluster_id: [u8; 16]) {
        self.list.push(Effect::Disk(Job::SetClusterId(cluster_id)));
    }
    fn mint_cluster_id(&mut self) -> [u8; 16] {
        self.cluster_id
    }
}

pub struct Process {
    pub machine: Machine<CallId>,
    effects: Effects,
    memory: Option<Memory>,
    pub done: Vec<Done>,
    pub inputs: Vec<Input>,
    pub submissions: Vec<Requests>,
    /// Those of connections that have reads in flight.
    pub pipelined: Vec<Requests>,
    /// What connections have submitted.
    pub batches: Vec<AnyBatch>,
    /// When the next event loop iteration runs.
    pub turn_at: u64,
}

/// A monotonic clock that runs too fast or too slow.
struct Clock {
    /// The clock's reading and the true time when its rate last changed.
    shown_us: u64,
    since_us: u64,
    /// How much too fast it runs, in parts per million.
    drift_ppm: i64,
}

impl Clock {
    fn show_us(&self, now_us: u64) -> u64 {
        let elapsed = now_us - self.since_us;
        let drift = elapsed as i64 * self.drift_ppm / 1_000_000;
        self.shown_us + elapsed.saturating_add_signed(drift)
    }

    /// The true time at which the clock reads `shown_us`, or slightly later.
    fn time_of(&self, shown_us: u64) -> u64 {
        let local_us = u128::from(shown_us.saturating_sub(self.shown_us));
        let us = local_us * 1_000_000 / (1_000_000 + i128::from(self.drift_ppm)) as u128;
        self.since_us + u64::try_from(us).unwrap_or(u64::MAX / 2) + 1000
    }
}

/// A node, whether or not a process runs on it.
pub struct Node {
    pub id: u64,
    pub disk: Disk,
    pub process: Option<Process>,
    /// The membership in effect for its last process, committed or not.
    pub knew: Membership,
    /// How many processes have started on it.
    pub boot: u64,
    /// The configured membership; empty for a node that waits to be added.
    pub bootstrap: Membership,
    /// `cluster.auto_join`, and the file that it keeps in the data directory.
    pub joins_automatically: bool,
    pub join_record: Option<JoinRecord>,
    /// A counter that increases when the data directory is replaced; and the previous directory's incarnation and disk.
    pub life: u64,
    pub lost: Option<(u64, Disk)>,
    /// The ID of its data directory; 0 until one is created.
    pub incarnation: u64,
    /// The members that it accepts connections from, and the peers that it dials.
    pub members: Members,
    pub peers: BTreeMap<u64, String>,
    /// For a recovering process, the commit index when it started.
    pub recovers_from: Option<Index>,
    /// Whether it was shut down permanently.
    pub is_retired: bool,
    election_timeout_ms: u64,
    promises_lease: bool,
    snapshot_log_bytes: u64,
    clock: Clock,
    /// The error of its wall clock.
    pub wall_offset_ms: i64,
    /// When the current pause ends, and the total time paused.
    pub paused_until: u64,
    pub paused_us: u64,
    pub version: Version,
    /// The feature level that its process requires of peers.
    pub required_level: u32,
    /// An upper limit on the reported free space.
    pub free_bytes_max: u64,
    /// The `node.priority` of its next process.
    pub priority: u32,
    /// If set, each slow entry after this index takes this many microseconds, and earlier ones take no time.
    pub entry_cost: Option<(Index, u64)>,
}

/// The true duration of `us` measured on the slowest clock.
pub fn slowest_us(us: u64, drift_max_ppm: u64) -> u64 {
    us * 1_000_000 / (1_000_000 - drift_max_ppm)
}

/// The wall clock time at which a run begins.
pub const EPOCH_MS: u64 = 1_700_000_000_000;

impl Node {
    pub fn new(id: u64, setup: &Setup, bootstrap: Membership, rng: &mut Rng) -> Node {
        let most_ppm = setup.drift_max_ppm;
        let clock = Clock {
            shown_us: 0,
            since_us: 0,
            drift_ppm: rng.below(2 * most_ppm + 1) as i64 - most_ppm as i64,
        };
        Node {
            id,
            disk: Disk::new(id, setup, rng),
            process: None,
            boot: 0,
            bootstrap,
            joins_automatically: false,
            join_record: None,
            life: 0,
            lost: None,
            incarnation: 0,
            members: Members::default(),
            peers: BTreeMap::new(),
            recovers_from: None,
            is_retired: false,
            knew: Membership::default(),
            // A promise lasts for the voter's own timeout, which may be too short for the leader's lease.
            election_timeout_ms: setup.election_timeout_ms * if rng.one_in(6) { 2 } else { 3 } / 3,
            promises_lease: match setup.leases {
                Leases::Nobody => false,
                Leases::Some => rng.one_in(2),
                Leases::All => true,
            },
            snapshot_log_bytes: setup.any_snapshot_log_bytes(rng),
            clock,
            wall_offset_ms: rng.below(2000) as i64 - 1000,
            paused_until: 0,
            paused_us: 0,
            version: Version::Current,
            required_level: 1,
            free_bytes_max: u64::MAX,
            priority: 0,
            entry_cost: None,
        }
    }

    /// Starts a process. Returns an error if the disk fails to open. With `may_crash`, the power may fail during
    /// recovery.
    pub fn start(
        &mut self,
        setup: &Setup,
        now_us: u64,
        may_crash: bool,
        rng: &mut Rng,
    ) -> Result<(), String> {
        let (loaded, resume) = self.disk.open(self.bootstrap.clone(), may_crash, rng)?;
        let Loaded {
            storage,
            identity,
            mut recovered,
            store,
        } = loaded;
        self.disk.run(storage);
        self.boot += 1;
        if self.life > 0 && self.incarnation == 0 {
            // Messages sent to the old directory after it was wiped must not reach the new one.
            self.life += 1;
        }
        self.incarnation = identity.incarnation;
        let joining = self.resume_joining(identity.cluster_id.is_some(), &mut recovered);
        let now = self.now(now_us);
        let raft_options = raft::Options {
            election_timeout_ms: self.election_timeout_ms,
            heartbeat_interval_ms: self.election_timeout_ms / 10,
            promises_lease: self.promises_lease,
            ..raft_options(setup, self.id, rng.next_u64())
        };
        let raft = resume(raft_options, recovered, now.ticks);
        self.adopt_members(Members::of(&raft, raft.membership().clone()));
        let options = MachineOptions {
            cluster_name: "simulation".into(),
            cluster_id: identity.cluster_id,
            incarnation: identity.incarnation,
            addresses: addresses(self.id, 0),
            request_timeout_ms: setup.request_timeout_ms,
            snapshot_timeout_ms: setup.request_timeout_ms,
            max_pending: setup.max_pending,
            max_memory_bytes: setup.max_memory_bytes,
            min_free_space_bytes: MIN_FREE_BYTES,
            fsync: true,
            snapshot_log_bytes: self.snapshot_log_bytes,
            apply_written_bytes: setup.apply_written_bytes,
        };
        let effects = Effects {
            cluster_id: u128::from(rng.next_u64()).to_be_bytes(),
            ..Effects::default()
        };
        self.required_level = 1;
        self.process = Some(Process {
            machine: Machine::new(options, raft, store, now)
                .with_settings(self.settings(setup))
                .with_joining(joining),
            effects,
            memory: Memory::new(self.id, setup.resident_limit_bytes),
            done: vec![Done::FreeSpace(self.free_bytes_max)],
            inputs: Vec::new(),
            submissions: Vec::new(),
            pipelined: Vec::new(),
            batches: Vec::new(),
            turn_at: u64::MAX,
        });
        Ok(())
    }

    fn settings(&self, setup: &Setup) -> Settings {
        let mut settings = Settings::default();
        settings.max_feature_level = (self.version != Version::Current)
            .then_some(1)
            .or(setup.max_feature_level);
        // Most nodes take snapshots often, whatever the size of the state.
        settings.fixed_snapshot_interval = !self.id.is_multiple_of(3);
        settings.execution_limits = setup.execution_limits;
        settings.disk_wait_ms = setup.disk_wait_ms;
        settings.set_slots(setup.slots);
        settings.priority = self.priority;
        settings
    }

    fn resume_joining(&mut self, knows_cluster: bool, recovered: &mut raft::Recovered) -> Option<Joining> {
        self.joins_automatically.then(|| {
            let joining = Joining::resume(
                self.bootstrap.clone(),
                self.join_record.take(),
                knows_cluster,
                recovered,
            );
            self.join_record = Some(joining.record().clone());
            joining
        })
    }

    /// Adopts the latest membership for connections. Returns the peers that were removed or changed their address.
    pub fn adopt_members(&mut self, members: Members) -> Vec<u64> {
        let others = members.peers().filter(|(id, _)| id.0 != self.id);
        let peers: BTreeMap<u64, String> = others.map(|(id, peer)| (id.0, peer.to_owned())).collect();
        let before = std::mem::replace(&mut self.peers, peers);
        self.members = members;
        let is_gone = |(id, address): &(u64, String)| self.peers.get(id) != Some(address);
        before.into_iter().filter(is_gone).map(|(id, _)| id).collect()
    }

    pub fn limit_free_space(&mut self, bytes: u64) {
        self.free_bytes_max = bytes;
        if let Some(process) = &mut self.process {
            process.done.push(Done::FreeSpace(bytes));
        }
    }

    /// The identity that the node claims in a handshake.
    pub fn claim(&self) -> Claim {
        Claim {
            node_id: NodeId(self.id),
            incarnation: self.incarnation,
            membership_index: self.members.index(),
            last_log_term: self.members.last_log_term(),
        }
    }

    /// Replaces the data directory with an empty one. No process may be running.
    pub fn wipe(&mut self, disk: Disk, bootstrap: Membership) {
        assert!(self.process.is_none(), "a data folder vanishes under its process");
        self.lost = Some((self.incarnation, std::mem::replace(&mut self.disk, disk)));
        (self.incarnation, self.bootstrap, self.knew) = (0, bootstrap, Membership::default());
        self.join_record = None;
        self.life += 1;
    }

    /// Whether its disk holds the entry, or its wiped disk did and `membership` still names that incarnation.
    pub fn holds(&self, id: EntryId, membership: &Membership) -> bool {
        let bound = membership.incarnations.get(&NodeId(self.id));
        let lost = self.lost.as_ref().filter(|(number, _)| Some(number) == bound);
        self.disk.held(id) || lost.is_some_and(|(_, disk)| disk.held(id))
    }

    /// The node's current clock readings.
    pub fn now(&self, now_us: u64) -> Now {
        Now {
            ticks: Ticks(self.clock.show_us(now_us) / 1000),
            wall_ms: (EPOCH_MS + now_us / 1000).saturating_add_signed(self.wall_offset_ms),
            at: Stamp::default(),
        }
    }

    /// The true time at which the node's monotonic clock reads `ticks`, or slightly later.
    pub fn time_of(&self, ticks: Ticks) -> u64 {
        self.clock.time_of(ticks.0.saturating_mul(1000))
    }

    /// Changes the rate of the monotonic clock.
    pub fn set_drift(&mut self, now_us: u64, drift_ppm: i64) {
        self.clock = Clock {
            shown_us: self.clock.show_us(now_us),
            since_us: now_us,
            drift_ppm,
        };
    }

    pub fn delay_next_scripts(&mut self, count: usize, us: u64) {
        if let Some(process) = &mut self.process {
            process.effects.scripts_us = vec![us; count];
        }
    }

    /// Runs one event loop iteration with all queued inputs. Returns whether work remains, or an error if the process
    /// must exit because of its disk.
    pub fn turn(&mut self, now_us: u64) -> Result<bool, String> {
        let now = self.now(now_us);
        let process = self.process.as_mut().expect("a process");
        let Process { machine, effects, .. } = process;
        machine.tick(now);
        process
            .memory
            .iter_mut()
            .for_each(|memory| memory.measure(machine, now_us));
        effects.advance_entries(now_us);
        let cost = |(after, us)| if machine.applied().0 >= after { us } else { 0 };
        effects.entry_us = self.entry_cost.map(cost);
        for done in process.done.drain(..) {
            match done {
                Done::Persisted => machine.on_persisted(),
                Done::Snapshot(event) => machine.on_snapshot(event, effects),
                Done::FreeSpace(bytes) => machine.on_free_space(bytes.min(self.free_bytes_max), effects),
                Done::MarkedRebuild => {
                    machine.on_rebuild_marked();
                    return Err("it is to be rebuilt".into());
                }
                Done::Failed(reason) => return Err(reason),
            }
        }
        for input in process.inputs.drain(..) {
            match input {
                Input::Connected(peer, incarnation) => machine.on_connected(NodeId(peer), incarnation),
                Input::Release(peer, release) => machine.on_release(NodeId(peer), release),
                Input::Report(from, report) => machine.on_report(NodeId(from), report),
                Input::Unreachable(peer) => machine.on_unreachable(NodeId(peer)),
                Input::Refused(peer, refusal) => machine.on_refused(NodeId(peer), refusal),
                Input::Disconnected { peer, by_peer } => machine.on_disconnected(NodeId(peer), by_peer),
                Input::Message(envelope) => machine.on_message(envelope),
                Input::Call(call, term, order) => machine.on_call(call, term, &order, effects),
                Input::Answer(sequence, result) => machine.on_answer(sequence, result),
                Input::StateHash { from, index, hash } => machine.on_state_hash(NodeId(from), index, hash),
                Input::JoinRequest { expires_us, .. } if expires_us <= now_us => {}
                Input::JoinRequest { number, profile, .. } => {
                    let response = machine
                        .on_join_request(&profile)
                        .expect("it has cluster.auto_join");
                    effects
                        .list
                        .push(Effect::JoinResponse(number, Box::new(response)));
                }
                Input::JoinResponse(address, result) => {
                    let action = machine.on_join_response(address, result.map(|profile| *profile));
                    effects.list.extend(action.map(Effect::Join));
                }
                Input::JoinStored(record) => machine.on_join_stored(record),
            }
        }
        effects
            .list
            .extend(machine.advance_joining().into_iter().map(Effect::Join));
        for submission in process.submissions.drain(..) {
            machine.submit_any(submission.requests, submission.answers, effects);
        }
        for submission in process.pipelined.drain(..) {
            machine.submit_pipelined(submission.requests, submission.answers, effects);
        }
        for batch in process.batches.drain(..) {
            machine.submit_batch(batch, effects);
        }
        Ok(machine.work(effects).expect("an entry that can be read"))
    }

    /// Takes the effects recorded since the last call.
    pub fn take_effects(&mut self) -> Vec<Effect> {
        let process = self.process.as_mut();
        process.map_or(Vec::new(), |process| std::mem::take(&mut process.effects.list))
    }

    /// The total time for which it has been paused so far.
    pub fn paused_by(&self, now_us: u64) -> u64 {
        self.paused_us
            .saturating_sub(self.paused_until.saturating_sub(now_us))
    }

    /// Shuts down gracefully, replying to all pending requests.
    pub fn stop(&mut self) {
        if let Some(process) = &mut self.process {
            process.machine.stop(&mut process.effects);
        }
    }

    /// How long it withholds its vote after hearing from a leader.
    pub fn promised_ms(&self) -> u64 {
        if self.promises_lease {
            self.election_timeout_ms
        } else {
            0
        }
    }

    pub fn is_leader(&self) -> bool {
        self.process
            .as_ref()
            .is_some_and(|process| process.machine.is_leader())
    }
}

/// A node's addresses, which differ for each time `n` that it is added.
pub fn addresses(id: u64, n: u64) -> Addresses {
    Addresses {
        peer: format!("n{id}-{n}:7239"),
        client: format!("n{id}-{n}:7238"),
    }
}

/// The configured initial membership.
pub fn first_membership(nodes: u64) -> Membership {
    Membership {
        voters: (1..=nodes).map(NodeId).collect(),
        addresses: (1..=nodes).map(|id| (NodeId(id), addresses(id, 0))).collect(),
        ..Membership::default()
    }
}

fn raft_options(setup: &Setup, id: u64, seed: u64) -> raft::Options {
    let bytes = |tight, roomy| if setup.is_tight { tight } else { roomy };
    raft::Options {
        id: NodeId(id),
        election_timeout_ms: setup.election_timeout_ms,
        heartbeat_interval_ms: setup.election_timeout_ms / 10,
        max_append_bytes: bytes(1, 256 << 10),
        max_batch_bytes: if setup.has_small_batches {
            300
        } else {
            bytes(300, 4 << 20)
        },
        window: Window {
            max_requests: bytes(4, 64),
            max_bytes: bytes(1000, 16 << 20),
            gather_bytes: bytes(100, 64 << 10),
        },
        max_uncommitted_bytes: bytes(2000, 64 << 20),
        max_apply_bytes: bytes(100, 4 << 20),
        seed,
        promises_lease: false,
        max_clock_drift_percent: 20,
        disk_stall_timeout_ms: 2000,
        max_log_bytes: setup.max_log_bytes,
    }
}
