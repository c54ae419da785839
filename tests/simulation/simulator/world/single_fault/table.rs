//! The single faults, and what `docs/concepts/guarantees.md` promises for each with the default settings.

use raftline::kv::Code::{Busy, ClusterDown, ReadOnly, TryAgain, UnknownResult};
use raftline::kv::Reply;

use crate::simulator::disk::End;
use crate::simulator::node::MIN_FREE_BYTES;
use crate::simulator::world::bounds::Bounds;
use crate::simulator::world::serving::TIMER_DELAY_MS;
use crate::simulator::world::{MS, World};

pub(super) struct Row {
    pub(super) name: &'static str,
    pub(super) target: Target,
    /// Starts the fault on the target, lets it last, and ends it.
    pub(super) inject: fn(&mut World, u64),
    /// The bounds for the clients of the target, and for those of the other members.
    pub(super) on_target: Bounds,
    pub(super) elsewhere: Bounds,
    pub(super) may_elect: bool,
    /// Whether `limits.request_timeout` is set explicitly, so that requests do not wait for disks.
    pub(super) has_fixed_timeout: bool,
    pub(super) has_cache: bool,
}

#[derive(Clone, Copy)]
pub(super) enum Target {
    Leader,
    Follower,
    Any,
}

const TIMEOUT_MS: u64 = 4000;

/// The duration of a fault that outlasts one timeout, and of one that outlasts every bound of its row.
const SHORT_MS: u64 = 6000;
const LONG_MS: u64 = 10_000;

/// On slow disks, a write waits for the sync in progress, and then for its own.
const SYNC_MS: u64 = 1000;
const SLOW_WRITE_MS: u64 = 2 * SYNC_MS;

/// How late a node may notice a request that arrives behind others.
const ARRIVAL_MS: u64 = TIMEOUT_MS / 16;

/// Every request succeeds within the timeout.
const SERVED: Bounds = served_within(TIMEOUT_MS);

/// A killed node loses its connections. After its restart, stale reads fail until it has a state, and a snapshot can
/// fail requests, as `docs/reference/errors.md` says.
const RESTARTED: Bounds = Bounds {
    may_close: true,
    may_restart: true,
    ..SERVED
};

/// Every request ends within the timeout.
const ANSWERED: Bounds = Bounds {
    errors: &[ClusterDown, TryAgain, UnknownResult],
    may_close: true,
    ..SERVED
};

/// A pipelined request may take twice as long as a write, and a blocking command two writes beyond its timeout.
const fn served_within(write_ms: u64) -> Bounds {
    Bounds {
        reply_ms: write_ms + TIMER_DELAY_MS,
        pipelined_ms: 2 * write_ms + ARRIVAL_MS + TIMER_DELAY_MS,
        blocking_ms: 2 * write_ms + TIMER_DELAY_MS,
        errors: &[],
        may_close: false,
        may_restart: false,
    }
}

/// A fault with the same bounds on every member, and no election.
const fn row(name: &'static str, inject: fn(&mut World, u64), bounds: Bounds) -> Row {
    Row {
        name,
        target: Target::Any,
        inject,
        on_target: bounds,
        elsewhere: bounds,
        may_elect: false,
        has_fixed_timeout: false,
        has_cache: false,
    }
}

/// Its length is no multiple of 2 or 3, so that consecutive seeds give each row every size of cluster.
pub(super) static TABLE: [Row; 11] = [
    Row {
        target: Target::Leader,
        on_target: RESTARTED,
        may_elect: true,
        ..row("a killed leader", kill, SERVED)
    },
    Row {
        on_target: ANSWERED,
        may_elect: true,
        ..row("a cut-off node", cut_off, SERVED)
    },
    Row {
        on_target: ANSWERED,
        may_elect: true,
        ..row("a paused process", pause_process, SERVED)
    },
    // The manual's minute for disks and 94 s for a script outlast the run, so these rows allow the fault and a timeout.
    row("paused disks", pause_disks, served_within(SHORT_MS + TIMEOUT_MS)),
    Row {
        has_fixed_timeout: true,
        ..row(
            "paused disks with a fixed timeout",
            pause_disks_under_pipeline,
            Bounds {
                errors: &[Busy, ClusterDown, TryAgain, UnknownResult],
                // A move or a group read needs writes that commit only after the pause.
                blocking_ms: LONG_MS + TIMEOUT_MS,
                ..ANSWERED
            },
        )
    },
    row("slow disks", slow_disks, served_within(LONG_MS + TIMEOUT_MS)),
    Row {
        may_elect: true,
        ..row("a full disk", fill_disk, SERVED)
    },
    Row {
        may_elect: true,
        ..row(
            "full disks",
            fill_all_disks,
            Bounds {
                errors: &[ReadOnly],
                ..SERVED
            },
        )
    },
    Row {
        target: Target::Leader,
        ..row(
            "a long script",
            run_long_script,
            Bounds {
                errors: &[Busy],
                ..served_within(SHORT_MS + TIMEOUT_MS)
            },
        )
    },
    row("a large write", send_large_write, SERVED),
    Row {
        target: Target::Follower,
        on_target: RESTARTED,
        has_cache: true,
        ..row("a full cache with an absent follower", kill, SERVED)
    },
];

fn kill(world: &mut World, id: u64) {
    let end = if world.rng.one_in(2) {
        End::Killed
    } else {
        End::PowerFailed
    };
    world.node(id).is_retired = true;
    world.end(id, end);
    world.last_for(SHORT_MS);
    world.node(id).is_retired = false;
    world.on_start(id);
}

fn cut_off(world: &mut World, id: u64) {
    let worker = world.submit(id, "BLPOP empty 0");
    world.last_for(100);
    world.isolate(&[id]);
    world.send_long_pipeline(id);
    world.last_for(LONG_MS);
    assert!(
        !worker.is_waiting(),
        "a cut-off node: node {id} keeps a worker waiting"
    );
    world.network.heal();
}

fn pause_process(world: &mut World, id: u64) {
    world.pause(id, SHORT_MS * MS);
    world.last_for(SHORT_MS);
}

fn pause_disks(world: &mut World, _: u64) {
    pause_disks_for(world, SHORT_MS);
}

fn pause_disks_under_pipeline(world: &mut World, id: u64) {
    world.send_long_pipeline(id);
    let pop = world.submit(id, "BRPOP empty 1");
    pause_disks_for(world, LONG_MS);
    assert!(
        !pop.is_waiting(),
        "paused disks with a fixed timeout: a pop on node {id} outlasts the pause"
    );
}

fn pause_disks_for(world: &mut World, ms: u64) {
    for id in world.members() {
        let dues = world.node(id).disk.hang(2 * ms * MS);
        world.expect_disk(id, dues);
    }
    world.last_with_reads_for(ms);
    world.members().into_iter().for_each(|id| world.release_disk(id));
}

fn slow_disks(world: &mut World, _: u64) {
    for id in world.members() {
        world.node(id).disk.log_latency_us = Some((SYNC_MS * MS, SYNC_MS * MS));
    }
    let mut waits = Vec::new();
    for command in [
        "BLMOVE empty moved LEFT RIGHT 1",
        "BRPOPLPUSH empty moved 1",
        "BRPOP empty 1",
    ] {
        waits.extend(
            world
                .members()
                .into_iter()
                .map(|id| (command, world.submit(id, command))),
        );
    }
    let limit_ms = 1000 + 2 * SLOW_WRITE_MS;
    world.last_with_reads_for(limit_ms);
    for (command, wait) in waits {
        assert!(
            wait.reply() == Some(Reply::Nil),
            "slow disks: after its timeout and two writes, {command} has {wait:?}"
        );
    }
    world.last_with_reads_for(LONG_MS - limit_ms);
    for node in world.nodes.values_mut() {
        node.disk.log_latency_us = None;
    }
}

fn fill_disk(world: &mut World, id: u64) {
    fill_disks(world, &[id]);
}

fn fill_all_disks(world: &mut World, _: u64) {
    fill_disks(world, &world.members());
}

/// Leaves them less than `storage.min_free_space`, or less than half of it.
fn fill_disks(world: &mut World, ids: &[u64]) {
    let low_bytes = [MIN_FREE_BYTES - 1, MIN_FREE_BYTES / 3][world.rng.below(2) as usize];
    let limit = |world: &mut World, bytes| {
        for &id in ids {
            world.node(id).limit_free_space(bytes);
            world.wake_soon(id);
        }
    };
    limit(world, low_bytes);
    world.last_with_reads_for(LONG_MS);
    limit(world, u64::MAX);
}

fn run_long_script(world: &mut World, leader: u64) {
    world.start_slow_scripts(leader, 1, SHORT_MS * MS);
    world.last_with_reads_for(SHORT_MS);
}

/// The write takes longer than an election timeout to cross each link.
fn send_large_write(world: &mut World, id: u64) {
    const VALUE_BYTES: usize = 2 << 20;
    world.network.bytes_per_second = Some(VALUE_BYTES as u64);
    world.submit(id, format!("SET large {} PX 100", "v".repeat(VALUE_BYTES)));
    world.last_for(TIMEOUT_MS);
    world.network.lift_bandwidth_limit();
}
