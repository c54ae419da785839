//! One simulated node: a disk and clocks that persist across the processes that run on them.
//!
//! A [`Process`] corresponds to a server in production. Where the driver waits for inputs and the listener for clients,
//! the world passes them in. The engine and the connections are the same.

use std::collections::BTreeMap;
use std::time::Duration;

use raftline::kv::FeatureLevel;
use raftline::raft::{self, Addresses, EntryId, Index, Membership, NodeId, Ticks, Window};
use raftline::storage::Identity;
use raftline::storage::JoinRecord;
use raftline::unstable::base::rng::Rng;
use raftline::unstable::client;
use raftline::unstable::node::{
    APPLY_WRITTEN_BYTES, Host, Joining, Loaded, MachineOptions, Now, ReadMode, Replica, SnapshotEvent, Stamp,
};
use raftline::unstable::transport::{CallId, Claim, Members, Profile};
use raftline::unstable::{self, Done, Engine, Exit, Inputs};
use tokio::sync::oneshot::{self, error::TryRecvError};

use crate::simulator::disk::{self, Disk};
use crate::simulator::frontend::Frontend;
use crate::simulator::host::{Effect, Effects};
use crate::simulator::memory::Memory;
use crate::simulator::world::Theme;

/// Longer than a run, including clock jumps, so that no token or session expires.
pub const FOREVER_MS: u64 = 30 * 24 * 3600 * 1000;

/// The most committed entries that may be unsynced, as released.
pub const UNSYNCED_MAX: u64 = 4096;

/// The `max_pending` of the runs in which nodes are overloaded.
pub const FEW_PENDING: usize = 5;

/// The node configuration of one run.
#[derive(Clone, Debug)]
pub struct Setup {
    pub election_timeout_ms: u64,
    /// Whether some nodes have a shorter one.
    pub has_uneven_timeouts: bool,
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
    /// The `cluster.max_feature_level` of the nodes of [`Version::Current`].
    pub max_feature_level: Option<u32>,
    pub leases: Leases,
    /// The mode of a connection that has sent no `READ`. Only scenarios change it.
    pub read_mode: ReadMode,
    /// Whether `delivery at-least-once` is in force.
    pub is_at_least_once: bool,
    /// Whether the nodes have `cluster.delivery`, which applies before any request.
    pub configures_delivery: bool,
    /// `redis.mode = "sentinel"`. Only scenarios set it, because the workloads write to any node.
    pub is_sentinel: bool,
    /// With `raft.commit_mode = "memory"`, the most committed entries that may be unsynced.
    pub unsynced_max: Option<u64>,
    /// Whether some processes of such a run have the default mode.
    pub mixes_commit_modes: bool,
}

/// The release that a node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// Models the previous release, whose highest level is the floor.
    Old,
    /// With the floor as `cluster.max_feature_level`.
    Pinned,
    Current,
}

/// `delivery-except`. The models of these keys have no repeated elements.
pub const UNRECORDED_KEYS: &str = "h/* own/*";

pub const MIN_FREE_BYTES: u64 = 16 << 10;

/// Which nodes make lease promises.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leases {
    Nobody,
    Some,
    All,
}

impl Setup {
    /// The defaults of the product, as far as the simulator can have them.
    pub fn as_released() -> Setup {
        Setup {
            election_timeout_ms: 500,
            has_uneven_timeouts: false,
            request_timeout_ms: 4000,
            disk_wait_ms: 60_000,
            max_pending: 10_000,
            max_memory_bytes: 0,
            resident_limit_bytes: 0,
            slots: "",
            execution_limits: None,
            is_tight: false,
            has_small_batches: false,
            chunk_bytes: 128 << 10,
            snapshot_log_bytes: u64::MAX,
            max_log_bytes: usize::MAX,
            apply_written_bytes: APPLY_WRITTEN_BYTES,
            disks_tell_space: false,
            is_uneven: false,
            drift_max_ppm: 0,
            max_feature_level: None,
            leases: Leases::Nobody,
            read_mode: ReadMode::Quorum,
            is_at_least_once: true,
            configures_delivery: false,
            is_sentinel: false,
            unsynced_max: None,
            mixes_commit_modes: false,
        }
    }

    pub fn any(theme: Theme, rng: &mut Rng) -> Setup {
        let mut setup = Setup {
            disk_wait_ms: 0,
            election_timeout_ms: [200, 500, 1000][rng.below(3) as usize],
            has_uneven_timeouts: true,
            request_timeout_ms: [1000, 4000][rng.below(2) as usize],
            max_pending: [FEW_PENDING, 10_000, 10_000][rng.below(3) as usize],
            is_tight: rng.one_in(3),
            has_small_batches: rng.one_in(3),
            chunk_bytes: [1000, 8000, 128 << 10][rng.below(3) as usize],
            is_uneven: rng.one_in(3),
            leases: [Leases::Nobody, Leases::Some, Leases::All, Leases::All][rng.below(4) as usize],
            ..Setup::as_released()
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
            Theme::Clocks => setup.use_leases(),
            Theme::Snapshots => {
                (setup.snapshot_log_bytes, setup.is_uneven) = (setup.snapshot_log_bytes.min(4000), true);
            }
        }
        setup
    }

    /// Gives all nodes leases, and clocks that drift as far as those allow.
    pub fn use_leases(&mut self) {
        (self.leases, self.drift_max_ppm) = (Leases::All, FAR_APART_PPM);
    }

    /// Sets `raft.commit_mode = "memory"`. Few runs would reach the real limit, and with minimal sizes its padding
    /// takes long.
    pub fn commit_in_memory(&mut self, rng: &mut Rng) {
        let limits = if self.is_tight || self.has_small_batches {
            2
        } else {
            3
        };
        self.unsynced_max = Some([4, 32, UNSYNCED_MAX][rng.below(limits) as usize]);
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

pub struct Process {
    engine: Engine,
    pub effects: Effects,
    pub memory: Option<Memory>,
    pub inputs: Inputs,
    /// The exchanges of `cluster.auto_join` that await its response, each with its number and its end.
    pub exchanges: Vec<(u64, u64, oneshot::Receiver<Profile>)>,
    pub frontend: Frontend,
    /// When the next event loop iteration runs, and whether any has.
    pub turn_at: u64,
    pub has_run: bool,
    /// When its connections run next, and how long they last waited for that.
    pub serve_at: u64,
    pub serve_pause_us: u64,
    /// Since when it waits for a batch to be durable.
    pub persists_since: Option<u64>,
    /// `max_pending`, or the length of its request queue if that is less, and whether its last iteration reached that.
    capacity: usize,
    pub was_full: bool,
    /// The most pops that it has kept for their return at one time.
    pub most_unsent_pops: usize,
}

impl Process {
    pub fn machine(&self) -> &Replica<CallId> {
        self.engine.replica()
    }

    /// Begins a graceful stop. A server ends its receipts a little later, and waits for its flag.
    pub fn begin_to_stop(&mut self) {
        self.frontend.begin_to_stop();
        self.engine.end_receipts();
    }

    /// Records the responses that the engine has given to joining nodes.
    fn take_responses(&mut self) {
        let effects = &mut self.effects.list;
        self.exchanges
            .retain_mut(|(number, _, response)| match response.try_recv() {
                Ok(profile) => {
                    effects.push(Effect::JoinResponse(*number, Box::new(profile)));
                    false
                }
                Err(error) => error == TryRecvError::Empty,
            });
    }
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
    pub promises_lease: bool,
    pub snapshot_log_bytes: u64,
    clock: Clock,
    /// The error of its wall clock.
    pub wall_offset_ms: i64,
    /// When the current pause ends.
    pub paused_until: u64,
    /// When an iteration last began with a known leader.
    pub led_at: u64,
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
            election_timeout_ms: match setup.has_uneven_timeouts && rng.one_in(6) {
                true => setup.election_timeout_ms * 2 / 3,
                false => setup.election_timeout_ms,
            },
            promises_lease: match setup.leases {
                Leases::Nobody => false,
                Leases::Some => rng.one_in(2),
                Leases::All => true,
            },
            snapshot_log_bytes: setup.any_snapshot_log_bytes(rng),
            clock,
            wall_offset_ms: rng.below(2000) as i64 - 1000,
            paused_until: 0,
            led_at: 0,
            version: Version::Current,
            required_level: FeatureLevel::FLOOR.0,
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
        let mut raft = resume(raft_options, recovered, now.ticks);
        unstable::commits::limit_unsynced(&mut raft, setup.unsynced_max.unwrap_or(UNSYNCED_MAX));
        self.adopt_members(Members::of(&raft, raft.membership().clone()));
        // With a short queue, a connection itself rejects requests in the middle of a pipeline with BUSY.
        let has_short_queue = setup.max_pending == FEW_PENDING && rng.one_in(2);
        let queue_max = if has_short_queue { 3 } else { 1024 };
        let frontend = Frontend::start(
            client_options(setup, self.commits_in_memory(setup)),
            queue_max,
            self.clock.show_us(now_us),
            rng.next_u64(),
        );
        let history = unstable::history_since(store.time_ms() * rng.below(2));
        let engine = unstable::engine(
            self.options(setup, &identity, &frontend),
            (raft, store),
            joining,
            &frontend.queue,
            now,
        );
        let mut inputs = Inputs::default();
        inputs
            .done
            .extend([Done::FreeSpace(self.free_bytes_max), history]);
        self.required_level = FeatureLevel::FLOOR.0;
        self.process = Some(Process {
            engine,
            effects: Effects::new(rng),
            memory: Memory::new(self.id, setup.resident_limit_bytes),
            inputs,
            exchanges: Vec::new(),
            frontend,
            turn_at: u64::MAX,
            has_run: false,
            serve_at: u64::MAX,
            serve_pause_us: 0,
            persists_since: None,
            capacity: queue_max.min(setup.max_pending),
            was_full: false,
            most_unsent_pops: 0,
        });
        Ok(())
    }

    fn options(&self, setup: &Setup, identity: &Identity, frontend: &Frontend) -> MachineOptions {
        let mut options = MachineOptions::default();
        options.cluster_name = "simulation".into();
        options.cluster_id = identity.cluster_id;
        options.incarnation = identity.incarnation;
        options.addresses = addresses(self.id, 0);
        options.request_timeout_ms = setup.request_timeout_ms;
        options.snapshot_timeout_ms = setup.request_timeout_ms;
        options.max_pending = setup.max_pending;
        options.max_memory_bytes = setup.max_memory_bytes;
        options.min_free_space_bytes = MIN_FREE_BYTES;
        options.fsync = true;
        options.commits_in_memory = self.commits_in_memory(setup);
        options.snapshot_log_bytes = self.snapshot_log_bytes;
        options.apply_written_bytes = setup.apply_written_bytes;
        options.max_feature_level = (self.version != Version::Current)
            .then_some(FeatureLevel::FLOOR.0)
            .or(setup.max_feature_level);
        // Most nodes take snapshots often, whatever the size of the state.
        options.fixed_snapshot_interval = !self.id.is_multiple_of(3);
        options.execution_limits = setup.execution_limits;
        options.disk_wait_ms = setup.disk_wait_ms;
        options.set_slots(setup.slots);
        options.priority = self.priority;
        if setup.is_sentinel {
            unstable::use_sentinel_mode(&mut options, &frontend.service);
        }
        if setup.configures_delivery {
            let mode = if setup.is_at_least_once {
                "at-least-once"
            } else {
                "at-most-once"
            };
            unstable::configure_delivery(&mut options, mode, UNRECORDED_KEYS);
        }
        options
    }

    /// The mode of the current process.
    fn commits_in_memory(&self, setup: &Setup) -> bool {
        let has_default = setup.mixes_commit_modes && (self.boot + self.id).is_multiple_of(4);
        setup.unsynced_max.is_some() && self.version != Version::Old && !has_default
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
        self.on_disk(disk::Done::FreeSpace(bytes));
    }

    /// Passes the result of a disk job to the process, if there is one.
    pub fn on_disk(&mut self, done: disk::Done) {
        let Some(Process { inputs, .. }) = &mut self.process else {
            return;
        };
        let (began, ended) = Default::default();
        inputs.done.push(match done {
            disk::Done::Persisted => Done::Persisted { began, ended },
            disk::Done::FreeSpace(bytes) => Done::FreeSpace(bytes.min(self.free_bytes_max)),
            disk::Done::MarkedRebuild => Done::MarkedRebuild,
            disk::Done::FlagWritten => Done::FlagWritten,
            disk::Done::Snapshot(SnapshotEvent::Adopted(last)) => Done::Adopted(last),
            disk::Done::Snapshot(event) => return inputs.snapshots.push(event),
            disk::Done::Failed(reason) => Done::Failed(reason),
        });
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

    /// Runs one event loop iteration with all queued inputs. Returns the time of the next unless work remains, or an
    /// error if the process must exit because of its disk.
    pub fn turn(&mut self, now_us: u64) -> Result<Option<u64>, String> {
        let now = self.now(now_us);
        let process = self.process.as_mut().expect("a process");
        process.has_run = true;
        if process.machine().raft().leader().is_some() {
            self.led_at = now_us;
        }
        process
            .exchanges
            .retain(|(_, expires_us, _)| now_us < *expires_us);
        let Process {
            engine,
            effects,
            inputs,
            ..
        } = process;
        if let Some(memory) = &mut process.memory {
            memory.measure(engine.replica(), now_us, inputs);
        }
        effects.advance_entries(now_us);
        let cost = |(after, us)| {
            if engine.replica().applied().0 >= after {
                us
            } else {
                0
            }
        };
        effects.entry_us = self.entry_cost.map(cost);
        if inputs
            .done
            .iter()
            .any(|done| matches!(done, Done::Persisted { .. }))
        {
            process.persists_since = None;
        }
        unstable::take_requests(&mut process.frontend.queue, inputs);
        let demand = unstable::demand(engine, inputs);
        let at = effects.stamp();
        let more = engine
            .step(Now { at, ..now }, inputs, effects)
            .map_err(|exit| match exit {
                Exit::Disk(reason) => reason,
                Exit::Rebuild => "it is to be rebuilt".into(),
                Exit::Unreadable(entry) => panic!("{entry}"),
            })?;
        if let Err(problem) = unstable::verify(engine) {
            panic!("each wait can end: on node {}, {problem}", self.id);
        }
        process.was_full = demand.max(unstable::demand(engine, inputs)) >= process.capacity;
        process.most_unsent_pops = process.most_unsent_pops.max(unstable::unsent_pops(engine));
        let deadline = (!more).then(|| engine.idle());
        process.take_responses();
        Ok(deadline.map(|ticks| self.time_of(ticks)))
    }

    /// Runs the connections until all of them wait.
    pub fn serve(&mut self, now_us: u64) {
        let clock_us = self.clock.show_us(now_us);
        self.process.as_mut().expect("a process").frontend.run(clock_us);
    }

    /// Takes the effects recorded since the last call.
    pub fn take_effects(&mut self) -> Vec<Effect> {
        let process = self.process.as_mut();
        process.map_or(Vec::new(), |process| std::mem::take(&mut process.effects.list))
    }

    /// Stops the engine, which replies to all pending requests.
    pub fn stop(&mut self) {
        if let Some(process) = &mut self.process {
            process.engine.stop(&mut process.effects);
            unstable::close_queue(&mut process.frontend.queue, &mut process.inputs);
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

    pub fn is_doubting(&self) -> bool {
        let process = self.process.as_ref();
        process.is_some_and(|process| unstable::commits::is_doubting(process.machine().raft()))
    }

    pub fn is_leader(&self) -> bool {
        self.process
            .as_ref()
            .is_some_and(|process| process.machine().is_leader())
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

fn client_options(setup: &Setup, commits_in_memory: bool) -> client::Options {
    client::Options {
        commits_in_memory,
        once_window: Duration::from_millis(FOREVER_MS),
        request_timeout: Duration::from_millis(setup.request_timeout_ms),
        max_pending: setup.max_pending,
        max_memory_bytes: setup.max_memory_bytes,
        read_mode: setup.read_mode,
        ..client::Options::default()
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
