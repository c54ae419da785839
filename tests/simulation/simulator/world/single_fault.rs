//! The third phase of a seed: every workload runs through one fault from the `table`, within the bounds of its row.
//!
//! The manual's bounds assume the default settings, and a cluster that tolerates a failure. The random faults leave
//! neither, so this phase has a new cluster.

mod table;

use raftline::kv::Reply;
use raftline::unstable::base::rng::Rng;

use super::{Cache, Jobs, MS, Mark, Report, SCHEDULE_STEP, World, healthy, memory_commits};
use crate::simulator::connection::Terms;
use crate::simulator::node::{Leases, Setup};
use table::{Row, TABLE, Target};

/// The time for which the workloads continue after the fault.
const RECOVERY_US: u64 = 1500 * MS;

/// The defaults of the execution budget.
const EXECUTION_LIMITS: (u64, u64) = (1 << 30, 30_000);

/// Consecutive seeds take the rows in turn.
pub(super) fn run(seed: u64, nodes: u64, trace: bool) -> Report {
    let row = &TABLE[(seed % SCHEDULE_STEP) as usize % TABLE.len()];
    let mut world = start(seed, nodes, row, trace);
    world.impose_bounds(healthy::NAME, |_| healthy::BOUNDS);
    world.start_workloads();
    let strikes_at = world.now + (500 + world.rng.below(1000)) * MS;
    world.run_until(strikes_at);

    let (id, term) = (world.choose(row.target), world.newest_term());
    world.say(Mark::Fault, |_| format!("{}: node {id}", row.name));
    world.impose_bounds(
        row.name,
        |node| if node == id { row.on_target } else { row.elsewhere },
    );
    (row.inject)(&mut world, id);
    world.run_until(world.now + RECOVERY_US);
    world.stop_workloads();
    let mut report = Report {
        single_fault_requests: world.lift_bounds(),
        ..Report::default()
    };
    assert!(
        row.may_elect || world.newest_term() == term,
        "{}: an election has ended term {term}",
        row.name
    );
    world.check_errors_have_ended(row.name);
    world.check_workloads(&mut report);
    world.wind_up(report)
}

fn start(seed: u64, nodes: u64, row: &Row, trace: bool) -> World {
    let mut rng = Rng::new(Rng::new(seed ^ u64::from_le_bytes(*b"onefault")).next_u64());
    let mut setup = Setup {
        is_at_least_once: !rng.one_in(4),
        leases: if rng.one_in(3) {
            Leases::All
        } else {
            Leases::Nobody
        },
        snapshot_log_bytes: [u64::MAX, 30_000][rng.below(2) as usize],
        execution_limits: Some(EXECUTION_LIMITS),
        ..Setup::as_released()
    };
    if row.has_fixed_timeout {
        setup.disk_wait_ms = 0;
    }
    if memory_commits::is_chosen(seed) {
        setup.commit_in_memory(&mut rng);
    }
    let cache = Cache::with_use(row.has_cache, Rng::new(rng.next_u64()));
    cache.limit(&mut setup);
    let mut world = World::without_faults(seed, nodes, setup, trace);
    // A dropped snapshot transfer would be a second fault.
    for node in world.nodes.values_mut() {
        node.disk.drops_transfers = false;
    }
    world.say(Mark::World, |world| format!("a new cluster: {:?}", world.setup));
    (world.jobs, world.cache) = (Jobs::new(seed, &world.setup), cache);
    world.clients.have_pair = true;
    world.await_ready_members();
    world.set_delivery();
    world
}

impl World {
    fn choose(&mut self, target: Target) -> u64 {
        let leader = self.newest_leader().expect("a healthy cluster has a leader");
        let mut followers = self.members();
        followers.retain(|id| *id != leader);
        match target {
            Target::Leader => leader,
            Target::Any if self.rng.one_in(2) => leader,
            Target::Any | Target::Follower => followers[self.rng.below(followers.len() as u64) as usize],
        }
    }

    fn check_errors_have_ended(&mut self, name: &'static str) {
        self.await_ready_members();
        self.impose_bounds(name, |_| healthy::BOUNDS);
        for id in self.members() {
            self.call_node(id, "INCR recovered");
            self.call_node(id, "GET recovered");
        }
        self.lift_bounds();
        self.settle_pops();
    }

    /// Lets the fault last this long.
    fn last_for(&mut self, ms: u64) {
        self.note_trouble(self.now + ms * MS);
        self.run_until(self.now + ms * MS);
    }

    /// Lets the fault last this long, and checks that it delays no read of a key that no entry changes.
    fn last_with_reads_for(&mut self, ms: u64) {
        let reply_ms = healthy::BOUNDS.reply_ms;
        for _ in 0..ms / reply_ms {
            let id = self.any_member();
            let read = self.submit(id, "GET unchanged");
            self.last_for(reply_ms);
            assert!(
                read.reply() == Some(Reply::Nil),
                "reads continue: the reply after {reply_ms} ms is {read:?}"
            );
        }
    }

    /// Sends more than the node reads from its socket at once, as a client that gets every error.
    fn send_long_pipeline(&mut self, id: u64) {
        let terms = Terms {
            is_brief: true,
            ..Terms::default()
        };
        let (connection, write) = (
            self.connect(id, terms),
            format!("SET long {}", "v".repeat(100)).into(),
        );
        connection.name_tool();
        for _ in 0..5000 {
            connection.send(&write);
        }
    }
}
