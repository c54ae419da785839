//! One simulation run: nodes, network, clients and faults, driven by one seed and one clock.
//!
//! Nothing blocks: events wait in a queue ordered by time, and the clock jumps to the next event. A run first injects a
//! few kinds of faults, chosen by the seed. Then the faults stop, and the cluster must recover and be consistent with
//! every reply that it has sent. The phases `healthy` and `single_fault` follow, which hold every request to `bounds`.
//!
//! `faults` injects the faults, `operator` changes the membership meanwhile, and `twists` adds rare scenarios.
//! `deadlines` and `readiness` add checks of a cluster that has recovered.
//! `joining` and `proxied` are shorter kinds of run, and a `scenario` follows a script instead of a seed.
//!
//! # Phases
//!
//! Four of five seeds start at the latest feature level, four of five have job queues, and half set
//! `delivery at-least-once`.
//!
//! Every seed has the first of these phases, and every even seed has all three. The safety checks run in each. The
//! phases differ in what time and errors must satisfy:
//!
//! - **Random faults.** A node that has known no leader since a request arrived ends it within two timeouts, or a
//!   blocking command within two elections if those take longer. No request hangs. Any temporary error is allowed.
//! - **Healthy, for 8 s after the recovery.** No error, closed connection, election or returned element. Each reply
//!   takes under 250 ms beyond its own wait.
//! - **One fault, on a new cluster with the default settings.** The bounds and the error codes in that fault's row.
//!   `--single-fault` runs only this phase.
//!
//! Half of the seeds have `raft.commit_mode = "memory"` (`memory_commits`), and end with a phase of `blackout`s.
//!
//! The rows are in `single_fault::table`. They cover a killed leader, a cut-off node, a paused process, paused, slow
//! and full disks, a long script, a large write, and a full cache with an absent follower. Before the healthy phase,
//! the members restart only if the seed's limits are too low for its load, or if a preferred voter would take over.
//!
//! # Random faults
//!
//! - **Network.** Loss, duplication, reordering, delay, limited bandwidth, broken connections, one-way and partial
//!   partitions.
//! - **Disks.** Lost and torn unsynced writes, bit flips, slow or failed syncs, stalls, full disks, uneven free space.
//! - **Clocks.** Drift, pauses, large jumps on a minority.
//! - **Versions.** A pinned feature level, or a log of any old level and members of two releases.
//! - **Nodes.** Crashes, power failures, graceful stops, replay at startup, entries that take time, priorities, wiped
//!   or rolled-back data directories.
//! - **Clients.** Giving up and closing, resending, sharing a connection, replies that arrive late or never.
//! - **Operator.** Membership changes, transfers, snapshots and rebuilds, including unsafe requests that must be
//!   rejected.
//!
//! Rollbacks are injected only when a majority still has the data, and clock drift stays within the bound that lease
//! reads assume.

use std::collections::BTreeMap;
use std::collections::btree_map::OccupiedEntry;

use raftline::raft::{Envelope, Index, LeaseEnvelope, Message, NodeId, RoleName, Term};
use raftline::unstable::base::rng::Rng;
use raftline::unstable::node::SnapshotEvent;
use raftline::unstable::transport::{CallError, Event as Peer, Members, Refusal};

use crate::simulator::checker::{self, Checker};
use crate::simulator::clients::Clients;
use crate::simulator::disk::{Done, End, Job, Lane};
use crate::simulator::elections::Elections;
use crate::simulator::host::{CallId, Effect};
use crate::simulator::network::{Body, Closed, Network, Packet};
use crate::simulator::node::{self, Node, Setup};
use crate::simulator::proxy::Proxy;
use crate::simulator::request::Request;
use crate::simulator::request_log::RequestLog;
use crate::simulator::unsynced::Unsynced;
use support::linearizable::Outcome;

mod blackout;
mod bounds;
mod cache;
mod deadlines;
mod disk_pause;
mod faultless;
mod faults;
mod feeds;
mod fields;
mod forwarding;
mod groups;
mod healthy;
mod histories;
mod jobs;
mod joining;
mod memory_commits;
mod noops;
mod operator;
mod proxied;
mod readiness;
mod redelivery;
mod requests;
mod returns;
pub mod scenario;
mod serving;
mod shard;
mod single_fault;
mod time;
mod trouble;
mod twists;
mod uneven;
mod workloads;

use bounds::Strict;
use cache::Cache;
use faults::Fault;
pub(super) use faults::Theme;
use feeds::Readers;
use fields::Fields;
use forwarding::Forwarding;
use groups::Groups;
use histories::Histories;
use jobs::Jobs;
use joining::Joins;
use operator::Operator;
use readiness::Readiness;
use time::Timekeeping;
use trouble::Trouble;
use twists::Twists;
use uneven::{Uneven, Versions};

const MS: u64 = 1000;
/// The interval between checks for overdue events.
const SWEEP_US: u64 = 250 * MS;
/// A run exceeds this many events only if the nodes are in a livelock.
const EVENTS_MAX: u64 = 20_000_000;
/// A process that ended starts again within this time.
const RESTART_US: u64 = 3000 * MS;

/// Seeds that differ by a multiple of this have the same settings and kinds of faults, but another schedule of events.
/// It is a multiple of 3, so that they also have the same number of nodes.
pub const SCHEDULE_STEP: u64 = 3_000_000_000;

/// From this seed up to [`SCHEDULE_STEP`], all nodes use lease reads, and their clocks drift as far as that allows.
pub const FIRST_LEASE_SEED: u64 = SCHEDULE_STEP / 2;

/// A scheduled event.
enum Event {
    /// The disk finishes its current job, or a step of it.
    Disk {
        node: u64,
        boot: u64,
        lane: Lane,
    },
    Arrive(Box<Packet>),
    /// A node tries to connect.
    Dial {
        from: u64,
        boot: u64,
        to: u64,
    },
    /// A connection breaks; one of its ends may have closed it.
    Break {
        from: u64,
        to: u64,
        number: u64,
        by: Option<u64>,
    },
    CallDeadline {
        from: u64,
        boot: u64,
        sequence: u64,
        connection: u64,
    },
    /// A client sends its next requests.
    Client(usize),
    Submit {
        node: u64,
        boot: u64,
        request: Request,
    },
    /// The next requests of a client's pipeline reach its connection.
    Send {
        client: usize,
        count: usize,
    },
    /// A client receives replies, or sees its connection close.
    Collect(usize),
    /// The operator tries to turn on redelivery.
    Configure,
    /// A producer or a consumer sends a request.
    Job,
    /// A client of the consumer group sends a request.
    GroupRequest,
    /// A client of `histories` sends its next request.
    Call(usize),
    /// That client closes its connection, unless the call with this number has ended.
    HangUp(usize, usize),
    /// A client sets hash fields with TTLs.
    SetFields,
    /// A client writes to a cache database.
    FillCache,
    Fault,
    /// A follow-up to an earlier fault, on this node.
    Strike(Fault, u64),
    /// The operator acts.
    Operate,
    /// Data directories are copied or rolled back.
    Folders,
    /// A careless operator requests a change that may be unsafe.
    Meddle,
    /// A member's clock, free space or release changes.
    Uneven,
    /// A node restarts without its `cluster.max_feature_level`.
    Unpin(u64),
    /// All followers are paused, and later the leader.
    PauseFollowers,
    /// A node is paused for this long.
    Pause(u64, u64),
    /// The link between two nodes is partitioned in both directions.
    Cut(u64, u64),
    /// A temporary partition ends.
    Heal,
    Join(joining::Step),
    /// The proxy moves bytes.
    Proxy,
    Start(u64),
    Sweep,
}

/// The category of a trace line.
#[derive(Clone, Copy)]
enum Mark {
    World,
    Fault,
    /// Role changes.
    Role,
    /// Process starts and exits, and disk events.
    Process,
    Client,
    /// Connections.
    Network,
    Message,
}

/// Statistics of one run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Simulated time.
    pub simulated_us: u64,
    /// Requests that succeeded.
    pub done: usize,
    /// Requests that had no effect.
    pub failed: usize,
    /// Requests with an unknown outcome.
    pub unknown: usize,
    /// Raft terms.
    pub terms: u64,
    /// Log entries.
    pub entries: u64,
    /// Changes of the membership that were committed.
    pub changes: usize,
    /// Snapshots installed.
    pub installed: u64,
    /// Nodes that had to fetch all their data again.
    pub recoveries: u64,
    /// Whether the run was at the latest feature level throughout, and whether with `delivery at-least-once`.
    pub is_latest: bool,
    pub is_at_least_once: bool,
    /// Elements that have returned to their keys: by an offer that was undone, or after a pop that was not delivered.
    pub returns: usize,
    /// Jobs that consumers received from blocking commands.
    pub jobs: usize,
    /// Stream entries that the consumers of a group received.
    pub deliveries: usize,
    /// Elements that blocking commands returned in a history that was checked for linearizability.
    pub checked_waits: usize,
    /// Reads of a key that was due while writes were held up.
    pub due_reads: usize,
    /// Hash fields that expired.
    pub expired_fields: usize,
    pub evicted_keys: usize,
    /// Starts that applied a part of the log while reading it.
    pub replays: usize,
    /// Requests that nodes served after they had reported ready.
    pub probes: usize,
    /// Restarted voters that became the leader by their priority.
    pub takeovers: usize,
    /// Reads that followers served under a lease.
    pub local_reads: u64,
    /// Links that a proxy has replaced.
    pub resumptions: usize,
    /// Requests that were held to the bounds of a healthy cluster, and to those of a single fault.
    pub healthy_requests: usize,
    pub single_fault_requests: usize,
    /// Entries that were committed before a quorum had synced them, and those of them that were lost.
    pub unsynced_commits: u64,
    pub lost_entries: u64,
    /// Whether the random faults did what the mode `memory` does not survive, which ended their phase.
    pub is_cut_short: bool,
    /// Objects for which the linearizability search reached its step limit.
    pub undecided: usize,
    /// A hash of all events and their times.
    pub digest: u64,
}

struct World {
    seed: u64,
    theme: Theme,
    setup: Setup,
    now: u64,
    rng: Rng,
    /// Events by time and sequence number, boxed because moving them dominated the queue's cost. Each process stores
    /// the time of its next iteration itself, because every input changes it.
    queue: BTreeMap<(u64, u64), Box<Event>>,
    scheduled: u64,
    nodes: BTreeMap<u64, Node>,
    network: Network,
    clients: Clients,
    operator: Operator,
    twists: Twists,
    uneven: Uneven,
    time: Timekeeping,
    checker: Checker,
    trouble: Trouble,
    request_log: RequestLog,
    /// Set in the phases that bound every request.
    strict: Option<Strict>,
    readers: Readers,
    jobs: Jobs,
    groups: Groups,
    histories: Histories,
    fields: Fields,
    cache: Cache,
    readiness: Readiness,
    forwarding: Forwarding,
    joins: Joins,
    proxy: Option<Proxy>,
    /// The faults enabled in this run.
    faults: Vec<Fault>,
    fault_pause_us: u64,
    /// Clients send no requests before this time.
    lull_until: u64,
    /// Whether the faults have stopped.
    is_calm: bool,
    /// The node, if any, that stays partitioned for a while after the faults stop.
    away: Option<u64>,
    /// Whether the clients have stopped.
    is_over: bool,
    /// Whether the run goes on after committed entries were lost.
    outlives_loss: bool,
    digest: u64,
    trace: bool,
    /// Each node's last traced role and term.
    roles: BTreeMap<u64, (RoleName, Term)>,
}

/// Runs one simulation. If a check fails, prints the failure and returns the command that replays it with a trace.
pub fn run_named(seed: u64, nodes: u64, trace: bool) -> Result<Report, String> {
    const REPLAY: &str = "cargo test --example simulate worlds_of -- --nocapture";
    std::panic::catch_unwind(|| run(seed, nodes, trace))
        .map_err(|_| format!("SEED={seed} NODES={nodes} TRACE=1 {REPLAY}"))
}

/// Like [`run_named`], for the scenario of `cluster.auto_join`.
pub fn run_joining(seed: u64, trace: bool) -> Result<Report, String> {
    const REPLAY: &str = "cargo simulate --joining --trace --seeds 1";
    std::panic::catch_unwind(|| joining::run(seed, trace)).map_err(|_| format!("{REPLAY} --first {seed}"))
}

/// Like [`run_named`], for the scenario of a shard.
pub fn run_shard(seed: u64, trace: bool) -> Result<Report, String> {
    const REPLAY: &str = "cargo simulate --shard --trace --seeds 1";
    std::panic::catch_unwind(|| shard::run(seed, trace)).map_err(|_| format!("{REPLAY} --first {seed}"))
}

/// Like [`run_named`], for the clients of a proxy.
pub fn run_proxied(seed: u64, trace: bool) -> Result<Report, String> {
    const REPLAY: &str = "cargo simulate --proxy --trace --seeds 1";
    std::panic::catch_unwind(|| proxied::run(seed, trace)).map_err(|_| format!("{REPLAY} --first {seed}"))
}

/// Like [`run_named`], for only the phase with a single fault.
pub fn run_single_fault(seed: u64, nodes: u64, trace: bool) -> Result<Report, String> {
    const REPLAY: &str = "cargo simulate --single-fault --trace --seeds 1";
    std::panic::catch_unwind(|| single_fault::run(seed, nodes, trace))
        .map_err(|_| format!("{REPLAY} --first {seed} --nodes {nodes}"))
}

/// Runs only the phase in which all voters crash while they commit in memory.
pub fn run_blackout(seed: u64, nodes: u64, trace: bool) -> Result<Report, String> {
    const REPLAY: &str = "cargo simulate --blackout --trace --seeds 1";
    std::panic::catch_unwind(|| blackout::run(seed, nodes, trace))
        .map_err(|_| format!("{REPLAY} --first {seed} --nodes {nodes}"))
}

/// Runs one simulation. Panics if a check fails.
fn run(seed: u64, nodes: u64, trace: bool) -> Report {
    if !memory_commits::is_chosen(seed) {
        return run_phases(seed, nodes, trace);
    }
    let report = memory_commits::unless_cut_short(|| run_phases(seed, nodes, trace));
    let last = blackout::run(seed, nodes, trace);
    Report {
        simulated_us: report.simulated_us + last.simulated_us,
        unsynced_commits: report.unsynced_commits + last.unsynced_commits,
        lost_entries: last.lost_entries,
        digest: report.digest ^ last.digest,
        ..report
    }
}

fn run_phases(seed: u64, nodes: u64, trace: bool) -> Report {
    let mut world = World::new(seed % SCHEDULE_STEP, nodes, trace);
    world.choose_commit_mode();
    if seed >= SCHEDULE_STEP {
        world.rng = Rng::new(Rng::new(seed).next_u64());
    }
    world.begin();
    let chaos_us = (4000 + world.rng.below(12_000)) * MS;
    world.run_until(chaos_us + world.twists.longer_us());
    world.calm_down();
    world.await_end_of_doubt();
    world.suffer();
    world.limp();
    world.revive();
    let mut report = world.check_recovered();
    // The other phases take about as long again, so only every second seed has them.
    if !seed.is_multiple_of(2) {
        return world.wind_up(report);
    }
    world.check_healthy(&mut report);
    let (report, last) = (world.wind_up(report), single_fault::run(seed, nodes, trace));
    Report {
        simulated_us: report.simulated_us + last.simulated_us,
        single_fault_requests: last.single_fault_requests,
        undecided: report.undecided + last.undecided,
        digest: report.digest ^ last.digest,
        ..report
    }
}

impl World {
    fn new(seed: u64, nodes: u64, trace: bool) -> World {
        // Mix the seed, because adjacent seeds would otherwise start similarly.
        let mut rng = Rng::new(Rng::new(seed).next_u64() ^ nodes);
        let theme = Theme::any(&mut rng);
        let twists = Twists::new(seed, nodes);
        let readiness = Readiness::new(seed);
        let versions = Versions::any(&mut rng);
        let mut setup = Setup {
            disks_tell_space: twists.has_lasting(),
            apply_written_bytes: readiness
                .apply_written_bytes()
                .unwrap_or(twists.apply_written_bytes()),
            max_feature_level: versions.pinned_level(),
            is_at_least_once: versions == Versions::Latest && rng.below(8) < 5,
            configures_delivery: true,
            disk_wait_ms: disk_pause::any_wait_ms(&mut rng),
            ..Setup::any(theme, &mut rng)
        };
        if seed >= FIRST_LEASE_SEED {
            setup.use_leases();
        }
        setup.max_pending = setup.max_pending.max(readiness.min_pending());
        let cache = Cache::new(seed, &mut setup);
        setup.chunk_bytes = setup.chunk_bytes.max(cache.min_chunk_bytes());
        let faults = theme.some_faults(&mut rng);
        let fault_pause_us = theme.pause_us(setup.election_timeout_ms, &mut rng);
        let list: BTreeMap<u64, Node> = (1..=nodes)
            .map(|id| (id, Node::new(id, &setup, node::first_membership(nodes), &mut rng)))
            .collect();
        let (elections, jobs) = (Elections::new(setup.drift_max_ppm), Jobs::new(seed, &setup));
        World {
            seed,
            theme,
            setup,
            now: 0,
            queue: BTreeMap::new(),
            scheduled: 0,
            nodes: list,
            network: Network::new(&mut rng),
            clients: Clients::new(nodes, theme, &mut rng),
            operator: Operator::new(&mut rng),
            fault_pause_us: fault_pause_us * twists.quieter,
            twists,
            uneven: Uneven::new(seed, nodes, versions),
            time: Timekeeping::new(seed, nodes),
            checker: Checker::new(node::first_membership(nodes), elections),
            trouble: Trouble::default(),
            request_log: RequestLog::default(),
            strict: None,
            readers: Readers::new(seed),
            jobs,
            groups: Groups::new(seed),
            histories: Histories::new(seed),
            fields: Fields::new(seed),
            cache,
            readiness,
            forwarding: Forwarding::new(theme, &mut rng),
            joins: Joins::default(),
            proxy: None,
            faults,
            lull_until: 0,
            is_calm: false,
            away: None,
            is_over: false,
            outlives_loss: false,
            digest: 0,
            trace,
            roles: BTreeMap::new(),
            rng,
        }
    }

    fn begin(&mut self) {
        self.begin_cache();
        self.say(Mark::World, |world| {
            format!(
                "{} nodes, {:?}: {:?}, {:?}, faults every {} ms or so: {:?}",
                world.nodes.len(),
                world.theme,
                world.setup,
                world.network.style,
                world.fault_pause_us / MS,
                world.faults
            )
        });
        for id in self.ids() {
            self.set_disk_pace(id, (100, 2 * MS));
            self.at(0, Event::Start(id));
        }
        for n in 0..self.clients.list.len() {
            self.at(100 * MS, Event::Client(n));
        }
        self.at(500 * MS, Event::Fault);
        self.at(500 * MS, Event::Operate);
        self.at(SWEEP_US, Event::Sweep);
        self.begin_twists();
        self.begin_jobs();
        self.begin_fields();
        self.begin_readiness();
        self.begin_uneven();
        self.begin_timekeeping();
    }

    /// Prints a trace line if tracing is enabled.
    fn say(&self, mark: Mark, what: impl FnOnce(&World) -> String) {
        if self.trace {
            let mark = match mark {
                Mark::World => "==",
                Mark::Fault => "!!",
                Mark::Role => "##",
                Mark::Process => "**",
                Mark::Client => "  c",
                Mark::Network => "  ~",
                Mark::Message => "  >",
            };
            println!("{:>11.3} ms {mark:<3} {}", self.now as f64 / 1000.0, what(self));
        }
    }

    fn at(&mut self, time: u64, event: Event) {
        self.scheduled += 1;
        let key = (time.max(self.now), self.scheduled);
        self.queue.insert(key, Box::new(event));
    }

    fn after(&mut self, least: u64, most: u64, event: Event) {
        let time = self.now + least + self.rng.below(1 + most - least);
        self.at(time, event);
    }

    /// All nodes that have ever existed.
    fn ids(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    fn any_node(&mut self) -> u64 {
        let ids = self.ids();
        ids[self.rng.below(ids.len() as u64) as usize]
    }

    fn node(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).expect("a node of this world")
    }

    /// The boot number of the node's process, if one is running.
    fn boot(&self, id: u64) -> Option<u64> {
        let node = &self.nodes[&id];
        node.process.is_some().then_some(node.boot)
    }

    fn is_running(&self, id: u64, boot: u64) -> bool {
        self.boot(id) == Some(boot)
    }

    fn run_until(&mut self, end: u64) {
        assert!(
            self.scheduled < EVENTS_MAX,
            "rest: {EVENTS_MAX} things have happened in {} ms, and there is no end",
            self.now / MS
        );
        loop {
            let (turn_at, id, is_engine) = self.next_turn();
            let event = self.queue.first_entry().filter(|event| event.key().0 <= turn_at);
            let time = event.as_ref().map_or(turn_at, |event| event.key().0);
            if time > end {
                break;
            }
            let number = event.as_ref().map_or(id, |event| event.key().1);
            self.digest = (self.digest ^ time ^ (number << 40)).wrapping_mul(0x0100_0000_01b3);
            let event = event.map(OccupiedEntry::remove);
            self.advance_to(time);
            match event {
                Some(event) => self.step(*event),
                None => {
                    self.scheduled += 1;
                    if is_engine {
                        self.on_turn(id)
                    } else {
                        self.on_serve(id)
                    }
                }
            }
        }
        self.advance_to(end);
    }

    fn advance_to(&mut self, time: u64) {
        self.now = time;
        self.request_log.set_time(time);
    }

    /// When and on which node the engine (`true`) or the connections (`false`) run next.
    fn next_turn(&mut self) -> (u64, u64, bool) {
        let mut next = (u64::MAX, 0, true);
        for node in self.nodes.values_mut() {
            if let Some(process) = &mut node.process {
                let serve_at = process.next_serve(self.now.max(node.paused_until));
                next = next
                    .min((process.turn_at, node.id, true))
                    .min((serve_at, node.id, false));
            }
        }
        next
    }

    fn step(&mut self, event: Event) {
        match event {
            Event::Disk { node, boot, lane } => self.on_disk(node, boot, lane),
            Event::Arrive(packet) => self.on_arrive(*packet),
            Event::Dial { from, boot, to } => self.on_dial(from, boot, to),
            Event::Break { from, to, number, by } if self.network.dialed(from, to) == Some(number) => {
                self.break_connection(from, to, by);
            }
            Event::Break { .. } => {}
            Event::CallDeadline {
                from,
                boot,
                sequence,
                connection,
            } => self.on_call_deadline(from, boot, sequence, connection),
            Event::Client(n) => self.on_client(n),
            Event::Submit { node, boot, request } if self.is_running(node, boot) => {
                _ = self.submit(node, request)
            }
            Event::Submit { .. } => {}
            Event::Send { client, count } => self.on_send(client, count),
            Event::Configure => self.on_configure(),
            Event::Collect(n) => self.on_collect(n),
            Event::Fault => self.on_fault(),
            Event::Job => self.on_job(),
            Event::GroupRequest => self.on_group_request(),
            Event::Call(n) => self.on_call(n),
            Event::HangUp(n, call) => self.on_hang_up(n, call),
            Event::SetFields => self.on_set_fields(),
            Event::FillCache => self.on_fill_cache(),
            Event::Strike(fault, id) => self.strike(fault, id, id),
            Event::Operate => self.on_operate(),
            Event::Folders => self.on_folders(),
            Event::Meddle => self.on_meddle(),
            Event::Uneven => self.on_uneven(),
            Event::Unpin(id) => self.on_unpin(id),
            Event::PauseFollowers => self.on_pause_followers(),
            Event::Pause(id, pause) if !self.is_calm => self.pause(id, pause),
            Event::Pause(..) => {}
            Event::Cut(a, b) => self.strike(Fault::CutBothWays, a, b),
            Event::Heal => self.on_heal(),
            Event::Join(step) => self.on_join_step(step),
            Event::Start(id) => self.on_start(id),
            Event::Sweep => self.on_sweep(),
            Event::Proxy => self.on_proxy(),
        }
    }

    // --- event loop iterations

    fn wake(&mut self, id: u64, time: u64) {
        let time = time.max(self.now);
        if let Some(process) = &mut self.node(id).process {
            process.turn_at = process.turn_at.min(time);
        }
    }

    fn wake_soon(&mut self, id: u64) {
        let time = self.now + 10 + self.rng.below(100);
        self.wake(id, time);
    }

    fn input(&mut self, id: u64, notice: Peer) {
        if let Some(process) = &mut self.node(id).process {
            process.inputs.events.push(notice);
            self.wake_soon(id);
        }
    }

    /// Ends a call of this node.
    fn answer(&mut self, id: u64, token: u64, result: Result<bytes::Bytes, CallError>) {
        if result.is_err() {
            self.note_trouble(self.now);
        }
        self.input(id, Peer::Answer { token, result });
    }

    /// Runs one event loop iteration on a node, unless it is paused, and then the connections that this wakes.
    fn on_turn(&mut self, id: u64) {
        let now = self.now;
        let node = self.node(id);
        let paused_until = node.paused_until;
        node.process.as_mut().expect("it is due").turn_at = u64::MAX;
        if paused_until > now {
            return self.wake(id, paused_until);
        }
        self.observe_delays(id);
        let unread = self.take_unread(id);
        let due = match self.node(id).turn(now) {
            Ok(due) => due.filter(|_| unread.is_empty()),
            Err(reason) => {
                self.say(Mark::Process, |_| format!("node {id} ends: {reason}"));
                let is_expected = self.nodes[&id].disk.may_fail();
                assert!(is_expected, "only broken disks fail: node {id} ends: {reason}");
                return self.exit(id);
            }
        };
        let process = self.node(id).process.as_mut().expect("it had a turn");
        process.inputs.events.extend(unread);
        let is_woken = process.frontend.is_woken();
        let has_requests = raftline::unstable::has_requests(&process.frontend.queue);
        self.check_turn(id);
        self.say_role(id);
        self.carry(id);
        match due.filter(|_| !has_requests) {
            Some(due) => self.wake(id, due.max(now + 100)),
            None => self.wake_soon(id),
        }
        // Its effects may have made the operator replace the process.
        if is_woken && self.boot(id).is_some() {
            self.serve(id);
        }
        self.tell_clients(id);
        self.exit_if_stopped(id);
    }

    /// Checks the invariants after an iteration.
    fn check_turn(&mut self, id: u64) {
        let committed = self.checker.observe(&self.nodes[&id]);
        if self.checker.forget_lost() {
            self.on_loss();
        }
        let (node, now) = (&self.nodes[&id], self.now);
        self.checker
            .on_committed(committed.clone(), node, &self.nodes, now);
        self.readers.on_committed(committed.clone(), node, now);
        self.histories.on_committed(committed.clone(), node);
        self.checker.check_followers(node, &self.nodes);
        self.checker.check_unsynced(node, &self.nodes);
        self.checker.elections.observe(node, &self.nodes, now);
        self.checker
            .authority
            .observe(node, &self.nodes, self.setup.drift_max_ppm, now);
        let leases = &mut self.checker.read_leases;
        leases.observe(node, &self.nodes, self.setup.drift_max_ppm, now);
        self.observe_delays(id);
        self.check_returns();
        self.check_log_time(id, committed);
        if self.joins.is_enabled() {
            self.observe_joining(id);
        }
    }

    fn say_role(&mut self, id: u64) {
        if !self.trace {
            return;
        }
        let Some(process) = &self.nodes[&id].process else {
            return;
        };
        let status = process.machine().raft().status();
        let (role, term, leader) = (status.role, status.hard_state.term, status.leader);
        if self.roles.insert(id, (role, term)) != Some((role, term)) {
            let leader = leader.map_or("nobody".into(), |leader| leader.to_string());
            self.say(Mark::Role, |_| {
                format!("node {id} is {role:?} in term {term} and follows {leader}")
            });
        }
    }

    /// Executes the effects of a node's event loop iteration.
    fn carry(&mut self, id: u64) {
        for effect in self.node(id).take_effects() {
            match effect {
                Effect::Send(envelope) => self.send(envelope),
                Effect::SendLease(envelope) => self.send_lease(envelope),
                Effect::Disk(job) => {
                    if let Job::SetClusterId(cluster_id) = &job {
                        self.checker.on_cluster_id(id, *cluster_id);
                    }
                    let (node, rng) = (self.nodes.get_mut(&id).expect("a node"), &mut self.rng);
                    if let (Job::Persist(_), Some(process)) = (&job, &mut node.process) {
                        process.persists_since = Some(self.now);
                    }
                    if let Job::ClearRecovering = &job {
                        self.checker.on_recovered(node);
                        node.disk.lacks_nothing();
                    }
                    let (boot, lane) = (node.boot, job.lane());
                    if let Some(due) = node.disk.push(job, self.now, rng) {
                        self.at(due, Event::Disk { node: id, boot, lane });
                    }
                }
                Effect::Call {
                    to,
                    term,
                    sequence,
                    order,
                    deadline,
                } => {
                    let deadline = self.nodes[&id].time_of(deadline);
                    self.say(Mark::Message, |_| {
                        format!("node {id} passes its order {sequence} on to {to}")
                    });
                    self.check_gate(id, &order);
                    self.call(id, to, (term, sequence, order), deadline);
                }
                Effect::Cancel(sequence) => self.network.cancel(id, sequence),
                Effect::Abort(to) => self.abort_connection(id, to),
                Effect::Answer(call, reply) => {
                    let CallId {
                        caller,
                        connection,
                        sequence,
                        ..
                    } = call;
                    self.forwarding.on_response(call, &reply);
                    self.checker.authority.on_answer(&self.nodes[&id], call, &reply);
                    self.say(Mark::Message, |_| {
                        format!("node {id} answers order {sequence} of {caller}")
                    });
                    self.dispatch(id, caller, connection, Body::Answer { sequence, reply });
                }
                Effect::StateHash(index, hash) => {
                    self.checker.on_hash(id, index, hash);
                    let peers: Vec<u64> = self.nodes[&id].peers.keys().copied().collect();
                    for to in peers {
                        if let Some(connection) = self.network.dialed(id, to) {
                            self.dispatch(id, to, connection, Body::StateHash(index, hash));
                        }
                    }
                }
                Effect::Report(to, report) => {
                    let connection = self.network.dialed(id, to).or(self.network.dialed(to, id));
                    if let Some(connection) = connection {
                        self.dispatch(id, to, connection, Body::Report(report));
                    }
                }
                Effect::RequireLevel(level) => {
                    self.require_level(id, level);
                }
                Effect::Join(action) => self.perform_join(id, action),
                Effect::JoinResponse(number, profile) => {
                    self.send_join(joining::Step::Response(number, profile))
                }
                Effect::AdoptMembers(members) => self.adopt_members(id, members),
            }
        }
    }

    fn on_disk(&mut self, id: u64, boot: u64, lane: Lane) {
        // Ignore outdated events: a hung job finishes later than first scheduled.
        if !self.is_running(id, boot) || self.nodes[&id].disk.due(lane) != Some(self.now) {
            return;
        }
        let (now, node, rng) = (self.now, self.nodes.get_mut(&id).expect("a node"), &mut self.rng);
        let before = node.disk.due(Lane::Snapshots);
        let (done, next) = node.disk.finish(lane, now, rng);
        let replaced = std::mem::take(&mut node.disk.replaced);
        // A log job may have started the removal of obsolete files in the snapshot lane.
        let begun = node
            .disk
            .due(Lane::Snapshots)
            .filter(|due| lane != Lane::Snapshots && before != Some(*due));
        self.checker.on_replaced(id, &replaced, &self.nodes);
        let has_failed = done.iter().any(|done| matches!(done, Done::Failed(_)));
        let dues = [
            next.map(|due| (lane, due)),
            begun.map(|due| (Lane::Snapshots, due)),
        ];
        if !has_failed {
            self.expect_disk(id, dues.into_iter().flatten());
        }
        for done in done {
            self.say_disk(id, &done);
            self.node(id).on_disk(done);
        }
        self.wake_soon(id);
    }

    fn say_disk(&self, id: u64, done: &Done) {
        match done {
            Done::Snapshot(SnapshotEvent::Stored { .. } | SnapshotEvent::Filled(_)) => {}
            Done::Snapshot(event) => self.say(Mark::Process, |_| match event {
                SnapshotEvent::Received(received) => {
                    format!(
                        "node {id} has received the snapshot up to {}",
                        received.header.last
                    )
                }
                other => format!("node {id}, of a snapshot: {other:?}"),
            }),
            _ => {}
        }
    }

    /// Schedules disk completions at these times.
    fn expect_disk(&mut self, id: u64, dues: impl IntoIterator<Item = (Lane, u64)>) {
        let boot = self.nodes[&id].boot;
        for (lane, due) in dues {
            self.at(due, Event::Disk { node: id, boot, lane });
        }
    }

    fn set_disk_pace(&mut self, id: u64, latency_us: (u64, u64)) {
        self.node(id).disk.latency_us = latency_us;
    }

    // --- the network

    fn send(&mut self, envelope: Envelope) {
        let (from, to) = (envelope.from.0, envelope.to.0);
        let receiver = self.nodes.get(&to).and_then(|node| node.process.as_ref());
        let receiver = receiver.map(|process| process.machine().raft());
        let sender = &self.nodes[&from];
        self.checker.on_send(&envelope, sender.disk.durable(), receiver);
        self.checker.elections.on_send(&envelope, sender.boot, self.now);
        self.checker.authority.on_send(&envelope, sender, self.now);
        self.checker.read_leases.on_send(&envelope, sender, self.now);
        let connection = if envelope.message.is_request() {
            self.network.dialed(from, to)
        } else {
            self.network.dialed(to, from)
        };
        let Some(connection) = connection else {
            return self.note_trouble(self.now);
        };
        self.say_sent(&envelope);
        self.check_readable(&envelope);
        self.check_raise(&envelope);
        self.readiness.on_send(&envelope);
        self.transmit(from, to, connection, Body::Message(envelope));
    }

    fn send_lease(&mut self, envelope: LeaseEnvelope) {
        let (from, to) = (envelope.from.0, envelope.to.0);
        self.say(Mark::Message, |_| format!("{envelope:?}"));
        let sender = &self.nodes[&from];
        Unsynced::on_send(&envelope, sender);
        self.checker.authority.on_lease_message(&envelope, self.now);
        if let Some(vote) = self.checker.elections.vote_in(&envelope) {
            self.checker.on_send(&vote, sender.disk.durable(), None);
            self.checker.elections.on_send(&vote, sender.boot, self.now);
        }
        if let Some(connection) = self.network.dialed(from, to).or(self.network.dialed(to, from)) {
            self.transmit(from, to, connection, Body::Lease(envelope));
        }
    }

    /// Sends a body that the network may lose, reorder or duplicate.
    fn transmit(&mut self, from: u64, to: u64, connection: u64, body: Body) {
        let (boot, lives) = (self.nodes[&to].boot, self.lives(from, to));
        let arrivals = self.network.arrivals(self.now, (from, to), &body, &mut self.rng);
        self.note_arrival(arrivals.iter().max().map_or(self.now + SWEEP_US, |last| *last));
        for time in arrivals {
            let packet = Packet {
                from,
                to,
                boot,
                lives,
                connection,
                body: body.clone(),
            };
            self.network.remember(&packet, &mut self.rng);
            self.at(time, Event::Arrive(Box::new(packet)));
        }
    }

    fn say_sent(&self, envelope: &Envelope) {
        if !matches!(
            envelope.message,
            Message::Heartbeat(_) | Message::HeartbeatResponse(_)
        ) {
            self.say(Mark::Message, |_| describe(envelope));
        }
    }

    /// Sends a body in order. It is lost only with its connection.
    fn dispatch(&mut self, from: u64, to: u64, connection: u64, body: Body) {
        let (boot, lives) = (self.nodes[&to].boot, self.lives(from, to));
        let transmitted = self.network.transmit(self.now, (from, to), &body);
        let time = transmitted.unwrap_or(self.now)
            + self.network.link_delay_us((from, to), &mut self.rng)
            + self.forwarding.extra_delay_us(self.now, &mut self.rng);
        self.note_arrival(time);
        self.network
            .send_in_order((connection, from, transmitted.is_some()), body);
        self.at(
            time,
            Event::Arrive(Box::new(Packet {
                from,
                to,
                boot,
                lives,
                connection,
                body: Body::Next(transmitted.is_some()),
            })),
        );
    }

    /// The `life` of the data directories at both ends.
    fn lives(&self, from: u64, to: u64) -> (u64, u64) {
        (self.nodes[&from].life, self.nodes[&to].life)
    }

    fn call(&mut self, from: u64, to: u64, call: (Term, u64, bytes::Bytes), deadline: u64) {
        let (term, sequence, order) = call;
        let Some(connection) = self.network.dialed(from, to) else {
            return self.answer(from, sequence, Err(CallError::NotSent));
        };
        // On other networks, a restarted node can hear from a leader that has not yet reconnected to it.
        if self.network.style.is_tcp {
            let authority = &mut self.checker.authority;
            authority.on_call(&self.nodes[&from], (connection, sequence), term, &order, self.now);
        }
        self.disturb_call(from, to);
        // Occasionally the socket stalls until the connection closes.
        if self.network.may_stall && self.rng.one_in(200) && self.network.stall(connection) {
            let (number, by) = (connection, None);
            self.after(
                MS,
                super::network::STALL_MAX_US,
                Event::Break { from, to, number, by },
            );
        }
        let written = !self.network.is_stalled(connection);
        if !written {
            self.note_trouble(self.now);
        }
        self.network.call(from, sequence, connection, written);
        if written {
            self.dispatch(
                from,
                to,
                connection,
                Body::Call {
                    term,
                    sequence,
                    order,
                },
            );
        }
        let boot = self.nodes[&from].boot;
        let time = deadline + self.rng.below(20 * MS);
        self.at(
            time,
            Event::CallDeadline {
                from,
                boot,
                sequence,
                connection,
            },
        );
    }

    fn on_call_deadline(&mut self, from: u64, boot: u64, sequence: u64, connection: u64) {
        if self.is_running(from, boot)
            && let Some(written) = self.network.end_call(from, sequence, connection)
        {
            let error = CallError::DeadlineExceeded { written };
            self.answer(from, sequence, Err(error));
        }
    }

    fn on_arrive(&mut self, packet: Packet) {
        let Packet {
            from,
            to,
            boot,
            lives,
            connection,
            ..
        } = packet;
        let is_message = matches!(packet.body, Body::Message(_) | Body::Lease(_));
        let is_same = lives == self.lives(from, to);
        if is_same && self.network.is_cut(from, to) {
            self.note_trouble(self.now);
            if !is_message {
                // TCP retransmits it.
                self.after(100 * MS, 300 * MS, Event::Arrive(Box::new(packet)));
            }
            return;
        }
        let body = match packet.body {
            Body::Next(is_bulk) => self.network.next_in_order((connection, from, is_bulk)),
            body => body,
        };
        if !is_same {
            return;
        }
        let is_free = is_message && !self.network.style.is_tcp;
        let is_open =
            [self.network.dialed(from, to), self.network.dialed(to, from)].contains(&Some(connection));
        let is_call = matches!(body, Body::Call { .. });
        if is_call && self.network.aborted.contains(&connection) {
            return;
        }
        if !is_free && (!self.is_running(to, boot) || !(is_open || is_call || self.rng.one_in(3))) {
            return;
        }
        let input = match body {
            Body::Message(envelope) => Peer::Raft(envelope),
            Body::Lease(envelope) => Peer::Lease(envelope),
            Body::Call {
                term,
                sequence,
                order,
            } => {
                let call = CallId {
                    caller: from,
                    connection,
                    sequence,
                    is_stream_write: forwarding::is_stream_write(&order),
                };
                return self.receive_call(to, is_open, call, term, order);
            }
            Body::Answer { sequence, reply } => {
                if self.network.end_call(to, sequence, connection).is_none() {
                    return;
                }
                return self.answer(to, sequence, Ok(reply));
            }
            Body::StateHash(index, hash) => Peer::StateHash {
                from: NodeId(from),
                index,
                hash,
            },
            Body::Report(report) => {
                self.note_report(from, to, &report);
                Peer::Report {
                    from: NodeId(from),
                    report,
                }
            }
            Body::Next(_) => unreachable!("it was taken out"),
        };
        self.input(to, input);
    }

    fn on_dial(&mut self, from: u64, boot: u64, to: u64) {
        self.upgrade_rejected(from, to);
        if !self.is_running(from, boot) {
            return;
        }
        if !self.nodes[&from].peers.contains_key(&to) {
            return;
        }
        let other = self.nodes.get(&to).and_then(|_| self.boot(to));
        let again = Event::Dial { from, boot, to };
        let Some(other) = other.filter(|_| self.network.may_dial(from, to)) else {
            if self.network.dialed(from, to).is_none() {
                self.after(50 * MS, 300 * MS, again);
            }
            return;
        };
        if let Some(refusal) = self.refusal(from, to) {
            self.say(Mark::Network, |_| {
                format!("node {from} does not get to {to}: {refusal:?}")
            });
            self.input(
                from,
                Peer::Refused {
                    peer: NodeId(to),
                    refusal,
                },
            );
            return self.after(100 * MS, 1500 * MS, again);
        }
        let (own, theirs) = (self.nodes[&from].claim(), self.nodes[&to].claim());
        checker::check_admitted(&self.nodes[&to], &own);
        self.network.connect(from, to, (boot, other), (own, theirs));
        self.say(Mark::Network, |_| format!("node {from} has connected to {to}"));
        let (peer, incarnation) = (NodeId(to), theirs.incarnation);
        let release = self.release_of(to);
        self.node(from)
            .process
            .as_mut()
            .expect("it runs")
            .effects
            .connected
            .insert(to);
        self.input(
            from,
            Peer::Connected {
                peer,
                incarnation,
                release,
            },
        );
    }

    /// Why the handshake fails, as the dialer sees it.
    fn refusal(&self, from: u64, to: u64) -> Option<Refusal> {
        let (dialer, dialed) = (&self.nodes[&from], &self.nodes[&to]);
        if dialed.members.refuses(&dialer.claim()) {
            return Some(Refusal::ByPeer {
                reason: "a reason".into(),
                is_stranger: true,
            });
        }
        dialer.members.refuses(&dialed.claim()).then(|| {
            if dialer.members.contains(NodeId(to)) {
                Refusal::Wiped
            } else {
                Refusal::ByUs("a reason".into())
            }
        })
    }

    /// Updates a node's connections to match `members`; see `Transport::set_members`.
    fn adopt_members(&mut self, id: u64, members: Members) {
        let gone = self.node(id).adopt_members(members);
        for to in gone {
            self.break_connection(id, to, Some(id));
        }
        for ((from, to), claim) in self.network.partners(id) {
            let members = &self.nodes[&id].members;
            if members.contains(claim.node_id) && members.refuses(&claim) {
                self.break_connection(from, to, Some(id));
            }
        }
        let boot = self.nodes[&id].boot;
        let peers: Vec<u64> = self.nodes[&id].peers.keys().copied().collect();
        for to in peers {
            if self.network.dialed(id, to).is_none() {
                self.after(0, 50 * MS, Event::Dial { from: id, boot, to });
            }
        }
    }

    fn abort_connection(&mut self, from: u64, to: u64) {
        let connection = self.network.dialed(from, to);
        self.network.aborted.extend(connection);
        self.break_connection(from, to, None);
    }

    /// Closes a connection. `by` is the end that closed it, which the other end can observe.
    fn break_connection(&mut self, from: u64, to: u64, by: Option<u64>) {
        let Some(Closed { boots, calls }) = self.network.close(from, to) else {
            return;
        };
        self.say(Mark::Network, |_| {
            format!("the connection of node {from} to {to} ends, closed by {by:?}")
        });
        self.note_trouble(self.now);
        let disconnected = |peer| Peer::Disconnected {
            peer: NodeId(peer),
            by_peer: by == Some(peer),
        };
        if self.is_running(from, boots.0) {
            for (sequence, written) in calls {
                let error = if written {
                    CallError::Lost
                } else {
                    CallError::NotSent
                };
                self.answer(from, sequence, Err(error));
            }
            self.node(from)
                .process
                .as_mut()
                .expect("it runs")
                .effects
                .connected
                .remove(&to);
            self.input(from, disconnected(to));
            let boot = boots.0;
            self.after(20 * MS, 300 * MS, Event::Dial { from, boot, to });
        }
        if self.is_running(to, boots.1) {
            self.input(to, disconnected(from));
        }
    }

    // --- processes

    fn on_start(&mut self, id: u64) {
        if self.nodes[&id].process.is_some() || self.nodes[&id].is_retired {
            return;
        }
        self.synchronize(id);
        let (node, rng) = (self.nodes.get_mut(&id).expect("a node"), &mut self.rng);
        if let Err(reason) = node.start(&self.setup, self.now, !self.is_calm, rng) {
            if self.is_calm && self.may_refuse_for_damage(id) {
                self.say(Mark::Process, |_| format!("node {id} begins anew: {reason}"));
                return self.begin_anew(id);
            }
            let is_full = self.twists.full == Some(id);
            let node = self.nodes.get_mut(&id).expect("a node");
            assert!(
                !self.is_calm || is_full,
                "recovery: node {id} does not start: {reason}"
            );
            node.disk.abandon(End::Killed, &mut self.rng);
            self.say(Mark::Process, |_| format!("node {id} does not start: {reason}"));
            return self.after(100 * MS, RESTART_US, Event::Start(id));
        }
        let boot = node.boot;
        let committed = self.checker.invariants.commit_index();
        node.recovers_from = node.disk.is_recovering().then_some(committed);
        self.note_start(id);
        self.say(Mark::Process, |world| {
            let disk = &world.nodes[&id].disk;
            let recovering = if disk.is_recovering() {
                "; it is recovering"
            } else {
                ""
            };
            format!("node {id} starts with {}{recovering}", disk.durable().describe())
        });
        for (from, to) in self.network.connected() {
            if from == id || to == id {
                self.break_connection(from, to, Some(id));
            }
        }
        let peers: Vec<u64> = self.nodes[&id].peers.keys().copied().collect();
        for to in peers {
            self.after(0, 50 * MS, Event::Dial { from: id, boot, to });
        }
        self.wake_soon(id);
    }

    /// Ends a node's process and schedules its restart.
    fn end(&mut self, id: u64, end: End) {
        let (node, rng) = (self.nodes.get_mut(&id).expect("a node"), &mut self.rng);
        if let Some(process) = node.process.take() {
            node.knew = process.machine().raft().membership().clone();
        }
        node.disk.abandon(end, rng);
        self.note_trouble(self.now);
        self.checker.invariants.stopped(raftline::raft::NodeId(id));
        self.roles.remove(&id);
        self.network.forget(id);
        if end == End::Killed {
            for (from, to) in self.network.connected() {
                if let (true, Some(number)) = (from == id || to == id, self.network.dialed(from, to)) {
                    let by = Some(id);
                    self.after(50, 2 * MS, Event::Break { from, to, number, by });
                }
            }
        }
        self.tell_clients(id);
        let most = [RESTART_US / 50, RESTART_US / 5, RESTART_US][self.rng.below(3) as usize];
        self.after(10 * MS, most, Event::Start(id));
    }

    /// Periodically checks for problems that cause no event, such as dead connections and overdue replies.
    fn on_sweep(&mut self) {
        self.at(self.now + SWEEP_US, Event::Sweep);
        if !self.joins.is_enabled() {
            self.read_feeds();
        }
        self.check_time_and_level();
        let stale = self.network.stale(|id| self.boot(id));
        for (from, to) in stale {
            if self.network.times_out && self.rng.one_in(6) {
                self.break_connection(from, to, None);
            }
        }
        for node in self.nodes.values().filter(|node| node.paused_until <= self.now) {
            checker::check_leader_is_heard(node, self.setup.election_timeout_ms);
        }
        self.review_trouble();
        self.check_bounds();
        self.tend_jobs();
    }

    // --- the end

    fn calm_down(&mut self) {
        self.say(Mark::World, |_| "the faults stop".into());
        self.is_calm = true;
        self.network.heal();
        self.network.lift_bandwidth_limit();
        let style = &mut self.network.style;
        style.delay_us = (50, 500);
        (style.late_one_in, style.lost_one_in, style.twice_one_in) = (0, 0, 0);
        let now = self.now;
        for id in self.ids() {
            self.set_disk_pace(id, (100, MS));
            let node = self.node(id);
            node.set_drift(now, 0);
            node.disk.mend();
            node.limit_free_space(u64::MAX);
            self.release_disk(id);
            self.resume(id);
        }
    }

    /// An entry that a node applies in the background takes a random time, which can exceed the request timeout. That
    /// is a fault, and [`Self::calm_down`] does not end it, so a scenario that expects no errors must turn it off.
    fn allow_slow_entries(&mut self, is_allowed: bool) {
        for node in self.nodes.values_mut() {
            node.entry_cost = (!is_allowed).then_some((Index(0), 0));
        }
    }

    /// In some runs, keeps one voter partitioned after the faults stop and checks that the others serve without it.
    /// This finds code that waits for all members, which would go unnoticed once all are back.
    fn limp(&mut self) {
        let away = self.any_node();
        let is_voter = self.checker.membership().voters.contains(&NodeId(away));
        if !self.rng.one_in(3) || !is_voter || !self.bears_loss_of(away) {
            return;
        }
        self.send_away(away);
        self.serve_without(&[away], self.revival_us());
        self.come_back();
    }

    fn send_away(&mut self, away: u64) {
        self.say(Mark::Fault, |_| format!("node {away} stays away"));
        self.away = Some(away);
        self.isolate(&[away]);
    }

    fn come_back(&mut self) {
        self.network.heal();
        self.away = None;
    }

    /// Checks that all voters with intact data, except `excused`, serve reads and writes within `bound`.
    fn serve_without(&mut self, excused: &[u64], bound: u64) {
        self.clients.served_since = self.now;
        let end = self.now + bound;
        loop {
            let membership = self.checker.membership();
            let serves = |id: &u64| {
                [true, false]
                    .iter()
                    .all(|read| self.clients.served.contains(&(*id, *read)))
            };
            let is_whole = |id: &u64| {
                let node = &self.nodes[id];
                !excused.contains(id)
                    && !node.disk.is_impaired()
                    && membership.incarnations.get(&NodeId(*id)) == Some(&node.incarnation)
            };
            let voters = membership.voters.iter().map(|id| id.0);
            let late: Vec<u64> = voters.filter(|id| is_whole(id) && !serves(id)).collect();
            if late.is_empty() {
                break;
            }
            assert!(
                self.now < end,
                "liveness: {} ms after most faults have stopped, nodes {late:?} do not serve; something is still \
                 wrong with {excused:?} of {membership:?}",
                bound / MS,
            );
            self.clients.neglected = late.first().copied().filter(|_| self.now > end - bound / 2);
            self.run_until(self.now + 50 * MS);
        }
        self.clients.neglected = None;
        self.clients.served.clear();
    }

    /// The time allowed for all members to serve again.
    fn revival_us(&self) -> u64 {
        let timeout_us = self.setup.election_timeout_ms * MS;
        let each_us = 10 * timeout_us + 1000 * MS;
        let request_us = self.setup.request_timeout_ms * MS;
        RESTART_US + 15 * timeout_us + request_us + each_us * self.nodes.len() as u64
    }

    /// Checks that all members vote and serve reads and writes within the time allowed.
    fn revive(&mut self) {
        self.clients.served_since = self.now;
        let bound = self.revival_us();
        let end = self.now + bound;
        while !self.is_well() {
            assert!(
                self.now < end,
                "liveness: {} ms after the faults have stopped, only these nodes serve writes (false) and reads \
                 (true): {:?}; committed is {:?}",
                bound / MS,
                self.clients.served,
                self.checker.membership()
            );
            let has_served = |id: &u64| [true, false].map(|read| self.clients.served.contains(&(*id, read)));
            let late = self.members().into_iter().find(|id| has_served(id) != [true; 2]);
            self.clients.neglected = late.filter(|_| self.now > end - bound / 2);
            self.run_until(self.now + 50 * MS);
        }
        self.clients.neglected = None;
    }

    /// Whether every member is a voter, has its bound data directory, and serves reads and writes.
    fn is_well(&self) -> bool {
        let membership = self.checker.membership();
        let is_itself = |(id, bound): (&NodeId, &u64)| self.nodes[&id.0].incarnation == *bound;
        let served = |id: &u64, read| self.clients.served.contains(&(*id, read));
        // A leader still serves while it hands over.
        let stays = |id: &u64| {
            let process = self.nodes[id].process.as_ref();
            process.is_some_and(|process| !process.frontend.is_stopping())
        };
        membership.outgoing.is_empty()
            && membership.learners.is_empty()
            && membership.incarnations.len() == membership.voters.len()
            && membership.incarnations.iter().all(is_itself)
            && membership
                .voters
                .iter()
                .all(|id| !self.nodes[&id.0].disk.is_recovering())
            && self
                .members()
                .iter()
                .all(|id| stays(id) && served(id, true) && served(id, false))
    }

    /// The members of the committed membership.
    fn members(&self) -> Vec<u64> {
        let membership = self.checker.membership();
        membership.addresses.keys().map(|id| id.0).collect()
    }

    /// Checks that the members of an idle cluster soon reach the same applied index, have nothing pending, and stay
    /// undisturbed.
    fn agree(&mut self) {
        let timeout_us = self.setup.election_timeout_ms * MS;
        // Packets still in flight from the fault phase may be forwarded requests whose callers have given up.
        let mut packets = self
            .queue
            .iter()
            .filter(|(_, event)| matches!(***event, Event::Arrive(_) | Event::Break { .. }));
        let late = packets.next_back().map_or(self.now, |((time, _), _)| *time);
        // A closed connection may cause an election.
        self.run_until(late + 4 * timeout_us);
        // A request forwarded for a caller that is gone waits for its deadline, and a promotion may take a long time.
        let waits_us = 2 * self.setup.request_timeout_ms * MS + operator::PROMOTION_US;
        let end = self.now + 5 * timeout_us + waits_us;
        let (members, term) = (self.members(), self.newest_term());
        let priority = self.leader_priority();
        loop {
            self.run_until(self.now + 50 * MS);
            let late = members.iter().filter(|id| !self.has_settled(**id));
            let late: Vec<u64> = late.copied().collect();
            if late.is_empty() {
                break;
            }
            assert!(
                self.now < end,
                "liveness: nobody asks for anything, and nodes {late:?} still wait, or have not applied all that is \
                 committed, up to {}: {:?}",
                self.checker.invariants.commit_index(),
                late.iter()
                    .filter_map(|id| self.nodes[id].process.as_ref())
                    .map(|process| (process.machine().applied().0, process.machine().is_idle()))
                    .collect::<Vec<_>>()
            );
        }
        self.run_until(self.now + 3 * timeout_us);
        if self.newest_term() != term {
            // A preferred voter may be taking over.
            self.run_until(self.now + timeout_us);
            if self.leader_priority() > priority {
                return self.agree();
            }
        }
        assert!(
            self.newest_term() == term,
            "removed nodes disturb nobody: from {term} to {}, while nothing goes wrong",
            self.newest_term()
        );
    }

    fn leader_priority(&self) -> u32 {
        self.newest_leader().map_or(0, |id| self.nodes[&id].priority)
    }

    fn newest_term(&self) -> Term {
        let processes = self.nodes.values().filter_map(|node| node.process.as_ref());
        let terms = processes.map(|process| process.machine().raft().term());
        terms.max().unwrap_or_default()
    }

    fn has_settled(&self, id: u64) -> bool {
        let committed = self.checker.invariants.commit_index();
        let process = self.nodes[&id].process.as_ref();
        process
            .is_some_and(|process| process.machine().applied().0 == committed && process.machine().is_idle())
    }

    /// Ends the phase of random faults. Checks that every request gets a reply, and that all nodes reach a state that
    /// agrees with the replies.
    fn check_recovered(&mut self) -> Report {
        let mut report = Report::default();
        self.stop_workloads();
        self.check_waiter_order();
        self.check_workloads(&mut report);
        report.evicted_keys += self.check_full_cache();
        report.due_reads = self.check_deadlines();
        self.check_disk_pause();
        self.check_noops();
        self.check_readiness();
        report
    }

    /// Ends the run and completes its report. Checks that the history of the registers is linearizable.
    fn wind_up(mut self, report: Report) -> Report {
        self.clients.give_up(self.now);
        let mut history = std::mem::take(&mut self.clients.history);
        let node = &self.nodes[&self.members()[0]];
        let machine = node.process.as_ref().expect("all members run").machine();
        let count = |wanted: fn(Outcome) -> bool| history.iter().filter(|o| wanted(o.outcome)).count();
        let report = Report {
            simulated_us: self.now,
            done: count(|outcome| matches!(outcome, Outcome::Done(_))),
            failed: count(|outcome| outcome == Outcome::Failed),
            unknown: count(|outcome| outcome == Outcome::Unknown),
            terms: machine.raft().term().0,
            entries: machine.applied().0.0,
            changes: self.checker.memberships.len() - 1,
            installed: self.nodes.values().map(|node| node.disk.installed).sum(),
            recoveries: self.nodes.values().map(|node| node.disk.recoveries).sum(),
            is_latest: self.uneven.versions == Versions::Latest,
            is_at_least_once: self.setup.is_at_least_once,
            returns: self.readers.returns.count(),
            replays: self.nodes.values().map(|node| node.disk.replays as usize).sum(),
            probes: self.readiness.served,
            takeovers: self.readiness.takeovers,
            local_reads: self.checker.read_leases.local_reads,
            unsynced_commits: self.checker.unsynced.commits,
            digest: self.digest ^ machine.applied().1,
            ..report
        };
        self.operator.check_changes(&self.checker.memberships);
        self.checker.check_log(&mut history);
        let undecided = report.undecided + self.checker.check_history(history);
        Report { undecided, ..report }
    }
}

fn describe(envelope: &Envelope) -> String {
    let (from, to, term) = (envelope.from, envelope.to, envelope.term);
    let what = match &envelope.message {
        Message::AppendEntries(append) => format!(
            "AppendEntries after {}, {} entries, commit {}",
            append.prev_log,
            append.entries.len(),
            append.leader_commit
        ),
        Message::AppendEntriesResponse(response) => match response.conflict {
            None => format!("AppendEntriesResponse: has up to {}", response.last_index),
            Some(conflict) => format!("AppendEntriesResponse: {conflict:?}"),
        },
        other => format!("{other:?}"),
    };
    format!("node {from} to {to} in term {term}: {what}")
}
