//! Taking, restarting from, sending and installing snapshots on whole nodes.

use std::path::Path;

use super::*;
use crate::storage::fs::Fs;

const LOG_BYTES: u64 = 40_000;

fn small_log(options: &mut Options) {
    options.snapshot_log_bytes = LOG_BYTES;
    // A few writes per event loop iteration.
    options.apply_written_bytes = 3000;
    options.request_timeout_ms = 100_000;
}

fn put(n: usize, length: usize) -> Command {
    let pairs = vec![(
        Bytes::from(format!("key {}", n % 100)),
        vec![n as u8; length].into(),
    )];
    Command::MultiSet { pairs }
}

impl World {
    /// Three nodes that have just taken a snapshot. Also returns the leader and the snapshot index.
    fn with_snapshot() -> (World, u64, u64) {
        let (mut world, leader) = World::with_leader(3, small_log);
        let pairs = vec![(Bytes::from("large"), vec![0; LOG_BYTES as usize].into())];
        world.reply(leader, Task::command(Command::MultiSet { pairs }));
        world.pass(100);
        let taken: Vec<u64> = (1..=3).map(|id| world.snapshot_index(id)).collect();
        assert!(
            taken[0] > 0 && taken.iter().all(|index| *index == taken[0]),
            "{taken:?}"
        );
        (world, leader, taken[0])
    }

    /// Performs `writes` writes of 1,000 bytes through this node.
    fn fill(&mut self, id: u64, writes: usize) {
        for n in 0..writes {
            let mut inbox = self.write(id, put(n, 1000));
            self.settle();
            assert_eq!(answer(&mut inbox), Some(Reply::Ok), "write {n}");
        }
    }

    fn snapshot_index(&mut self, id: u64) -> u64 {
        self.machine(id).status().snapshot_index.0
    }

    /// Asserts that all nodes reach the same applied index and state hash.
    fn assert_agreement(&mut self) {
        self.pass(2000);
        let all: Vec<_> = self
            .nodes
            .values()
            .map(|(machine, _)| machine.applied())
            .collect();
        assert!(all.iter().all(|applied| *applied == all[0]), "{all:?}");
    }
}

#[test]
fn a_snapshot_is_taken_on_request() {
    let (mut world, leader, before) = World::with_snapshot();
    let follower = 1 + leader % 3;
    world.fill(leader, 30);
    for id in [leader, follower] {
        let applied = world.machine(id).status().applied;
        assert_eq!(world.reply(id, Task::Snapshot), Reply::Ok);
        let status = world.machine(id).status();
        assert_eq!(status.snapshot_index, applied);
        let kept = applied.0 - world.nodes[&id].1.dropped_upto.index.0;
        assert!((5..12).contains(&kept), "a quarter of the bound stays: {kept}");
        let again = world.reply(id, Task::Snapshot);
        assert_eq!(again, Reply::Ok, "there is one of what is applied");
    }
    assert_eq!(world.snapshot_index(1 + follower % 3), before, "only where asked");
}

/// Only part of the log stays in memory. A snapshot is taken only when a follower needs older entries.
#[test]
fn the_log_is_evicted_from_memory_before_a_snapshot_is_due() {
    let (mut world, _) = World::with_leader(3, small_log);
    world.window_bytes = 1000;
    (1..=3).for_each(|id| world.restart(id));
    let leader = world.wait_for_leader();
    let behind = 1 + leader % 3;
    world.cut = vec![behind];
    world.pass(11_000);
    world.fill(leader, 35);
    let machine = world.machine(leader);
    let (first, log_bytes) = (machine.raft().log().first_index(), machine.raft().log_bytes());
    assert!(
        first.0 > 20 && log_bytes < 15_000,
        "{log_bytes} bytes from {first} on"
    );
    assert_eq!(world.snapshot_index(leader), 0, "not for one that is away");
    world.cut.clear();
    world.assert_agreement();
    assert!(world.snapshot_index(leader) > 30);
    assert_eq!(world.snapshot_index(behind), world.snapshot_index(leader));
}

#[test]
fn a_quiet_node_keeps_no_log_for_entries_in_flight() {
    let (mut world, leader) = World::with_leader(3, |options| options.snapshot_log_bytes = 4 << 20);
    for _ in 0..30 {
        let pairs = vec![("k".into(), vec![0; 100_000].into())];
        world.write(leader, Command::MultiSet { pairs });
        world.pass(10);
    }
    assert!(world.machine(leader).raft().log_bytes() > 3_000_000);
    world.pass(2500);
    assert!(world.machine(leader).raft().log_bytes() <= 1 << 20);
    assert_eq!(world.snapshot_index(leader), 0);
}

/// At startup the log is committed long before it is applied, while the state is still as small as the snapshot.
#[test]
fn a_restart_triggers_no_snapshot() {
    let (mut world, leader, before) = World::with_snapshot();
    world.fill(leader, 30);
    assert_eq!(world.snapshot_index(leader), before);
    world.restart(leader);
    world.assert_agreement();
    assert_eq!(world.snapshot_index(leader), before);
}

/// Writes are rejected on a nearly full disk, so the log would never reach the usual snapshot threshold.
#[test]
fn trap_3_34_a_node_with_a_nearly_full_disk_compacts_its_log() {
    let (mut world, leader, before) = World::with_snapshot();
    let follower = 1 + leader % 3;
    world.fill(leader, 30);
    world.free_space(follower, 10);
    world.pass(100);
    let snapshot_index = world.snapshot_index(follower);
    assert!(snapshot_index > before + 25);
    let dropped_upto = world.nodes[&follower].1.dropped_upto;
    assert_eq!(dropped_upto.index.0, snapshot_index, "nothing is kept for others");
    assert_eq!(world.snapshot_index(leader), before);
}

#[test]
fn the_log_stays_bounded_and_a_restart_reads_snapshot_and_log() {
    for n in [1, 3] {
        let (mut world, leader) = World::with_leader(n, small_log);
        world.fill(leader, 300);
        for id in 1..=n {
            let machine = world.machine(id);
            assert!(machine.raft().snapshot().last.index.0 > 200);
            assert!(
                machine.raft().log_bytes() < 60_000,
                "{}",
                machine.raft().log_bytes()
            );
        }
        let before = world.machine(leader).applied();
        world.restart(leader);
        assert!(world.snapshot_index(leader) > 200);
        assert_eq!(
            world.machine(leader).status().members.len(),
            n as usize,
            "also those that only the snapshot knows"
        );
        let leader = world.wait_for_leader();
        world.assert_agreement();
        assert!(world.machine(leader).applied() >= before);
        assert_eq!(
            world.reply(leader, get("key 7")),
            Reply::Value(vec![207; 1000].into())
        );
    }
}

#[test]
fn a_follower_far_behind_gets_the_snapshot_while_writes_continue() {
    let (mut world, leader) = World::with_leader(3, small_log);
    let behind = 1 + leader % 3;
    world.fill(leader, 10);
    world.cut = vec![behind];
    // Several chunks of state.
    for n in 0..40 {
        let pairs = vec![(Bytes::from(format!("large {n}")), vec![n; 20_000].into())];
        world.write(leader, Command::MultiSet { pairs });
        world.settle();
    }
    world.fill(leader, 100);
    assert!(world.machine(leader).status().first_index > world.machine(behind).status().last_index);
    world.cut.clear();
    let mut read = world.ask(behind, get("large 7"));
    for _ in 0..20 {
        world.fill(leader, 1);
        world.pass(10);
    }
    assert_eq!(answer(&mut read), Some(Reply::Value(vec![7; 20_000].into())));
    assert!(world.nodes[&behind].1.chunks > 5, "in several chunks");
    world.assert_agreement();
    assert_eq!(
        world.nodes[&behind].1.cluster_id,
        world.nodes[&leader].1.cluster_id
    );
    super::diagnostics::assert_recorded(&mut world, behind, "installed the leader");
    let installed = world.snapshot_index(behind);
    world.restart(behind);
    assert!(world.snapshot_index(behind) >= installed, "durable");
    world.assert_agreement();
}

/// The log after a snapshot in transfer is kept for its follower, but dropped once that follower is gone, even if
/// writes have stopped.
#[test]
fn the_log_kept_for_a_follower_is_released_when_that_follower_is_gone() {
    let (mut world, leader) = World::with_leader(3, small_log);
    let gone = 1 + leader % 3;
    world.fill(leader, 10);
    world.cut = vec![gone];
    world.fill(leader, 100);
    let timeout_ms = 500;
    world.cut.clear();
    world.loses = |envelope| matches!(envelope.message, raft::Message::InstallSnapshot(_));
    world.pass(timeout_ms + 100);
    world.cut = vec![gone];
    world.fill(leader, 100);
    let status = world.machine(leader).status();
    let kept = status.last_index.0 - status.first_index.0;
    assert!(kept > 90, "while it may still answer: {kept}");
    world.pass(22 * timeout_ms);
    assert!(world.machine(leader).raft().log_bytes() < 60_000);
}

#[test]
fn a_write_covered_by_a_snapshot_has_an_unknown_outcome() {
    let (mut world, leader) = World::with_leader(3, small_log);
    world.cut = vec![leader];
    let mut write = world.write(leader, set("k", "lost"));
    let second = world.wait_for_leader();
    world.fill(second, 100);
    world.cut.clear();
    world.pass(1000);
    assert_eq!(code(answer(&mut write)), Some(Code::UnknownResult));
    assert_eq!(world.reply(leader, get("k")), Reply::Nil);
    world.assert_agreement();
}

#[test]
fn trap_3_42_a_failed_snapshot_is_reported_and_retried() {
    let (mut world, leader, before) = World::with_snapshot();
    world.fill(leader, 30);
    let fs = world.nodes[&leader].1.disk.fs.clone();
    fs.set_free_space_bytes(Some(100));
    assert_eq!(code(Some(world.reply(leader, Task::Snapshot))), Some(Code::Err));
    assert_eq!(world.snapshot_index(leader), before);
    let problems = world.machine(leader).status().problems;
    assert!(problems[0].starts_with("cannot write a snapshot"), "{problems:?}");
    fs.set_free_space_bytes(None);
    world.fill(leader, 20);
    assert_eq!(world.snapshot_index(leader), before, "not again at once");
    world.pass(10_000);
    assert!(world.snapshot_index(leader) > before + 30);
    assert_eq!(world.machine(leader).status().problems, [""; 0]);
}

#[test]
#[ignore = "slow"]
fn a_snapshot_request_gets_its_reply_in_time() {
    let (mut world, leader) = World::with_leader(3, |options| {
        small_log(options);
        options.snapshot_timeout_ms = 4000;
    });
    world.fill(leader, 10);
    world.nodes.get_mut(&leader).unwrap().1.holds_snapshots = true;
    let mut first = world.ask(leader, Task::Snapshot);
    world.pass(3900);
    world.fill(leader, 1);
    let mut second = world.ask(leader, Task::Snapshot);
    assert_eq!(answer(&mut first), None);
    world.pass(200);
    assert_eq!(code(answer(&mut first)), Some(Code::UnknownResult));
    world.nodes.get_mut(&leader).unwrap().1.holds_snapshots = false;
    world.settle();
    assert_eq!(answer(&mut second), Some(Reply::Ok), "one that has its write too");
    world.fill(leader, 1);
    world.nodes.get_mut(&leader).unwrap().1.holds_snapshots = true;
    let mut third = world.ask(leader, Task::Snapshot);
    let (machine, effects) = world.nodes.get_mut(&leader).unwrap();
    machine.stop(effects);
    assert_eq!(code(answer(&mut third)), Some(Code::TryAgain));
}

/// The node's own snapshot is older than the one it received from the leader meanwhile.
#[test]
fn trap_3_42_an_older_local_snapshot_does_not_replace_the_leaders() {
    let (mut world, leader) = World::with_leader(3, small_log);
    let behind = 1 + leader % 3;
    world.fill(leader, 5);
    world.nodes.get_mut(&behind).unwrap().1.holds_snapshots = true;
    let mut own = world.ask(behind, Task::Snapshot);
    world.settle();
    let held = std::mem::take(&mut world.nodes.get_mut(&behind).unwrap().1.snapshots);
    assert!(matches!(&held[..], [SnapshotEvent::Written { .. }]));
    world.nodes.get_mut(&behind).unwrap().1.holds_snapshots = false;
    world.cut = vec![behind];
    world.fill(leader, 100);
    world.cut.clear();
    world.pass(1000);
    let installed = world.snapshot_index(behind);
    assert!(installed > 50);
    assert_eq!(answer(&mut own), Some(Reply::Ok), "the leader's is as good");
    world.nodes.get_mut(&behind).unwrap().1.snapshots = held;
    world.settle();
    assert!(world.snapshot_index(behind) >= installed);
    world.fill(leader, 100);
    assert!(
        world.snapshot_index(behind) > installed,
        "and the next one is its own"
    );
    world.assert_agreement();
    world.restart(behind);
    world.assert_agreement();
}

#[test]
fn a_lost_snapshot_is_replaced_by_a_new_one() {
    let (mut world, leader) = World::with_leader(3, small_log);
    let behind = 1 + leader % 3;
    world.cut = vec![behind];
    world.fill(leader, 100);
    let fs = world.nodes[&leader].1.disk.fs.clone();
    let dir = Path::new("data/snapshots");
    for name in fs.list(dir).unwrap() {
        assert!(fs.flip(&dir.join(name), 100, 1));
    }
    world.cut.clear();
    world.pass(2000);
    world.assert_agreement();
    world.restart(leader);
    world.assert_agreement();
}

/// A diverged state must not become a snapshot that other nodes start from.
#[test]
fn a_diverged_node_takes_no_snapshot() {
    let (mut world, leader) = World::with_leader(3, small_log);
    let other = 1 + leader % 3;
    world.fill(leader, 5);
    world.reply(leader, Task::command(set("k", "v")));
    world.falsify(other);
    world.fill(leader, 1);
    world.pass(2000);
    world.fill(leader, 100);
    assert_eq!(world.snapshot_index(other), 0);
    assert_eq!(
        code(Some(world.reply(other, Task::Snapshot))),
        Some(Code::ClusterDown)
    );
}

/// The node must know its state hash even though it has no entries to apply.
#[test]
fn a_node_that_starts_from_its_snapshot_alone_can_be_compared() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let other = 1 + leader % 3;
    world.fill(leader, 20);
    world.pass(100);
    assert_eq!(world.reply(other, Task::Snapshot), Reply::Ok);
    world.restart(other);
    world.pass(1000);
    assert_eq!(world.reply(leader, Task::Verify), Reply::Ok);
}

#[test]
#[ignore = "slow"]
fn near_its_memory_limit_a_leader_slows_writes_for_a_transfer_before_it_drops_the_log() {
    let (mut world, leader) = World::with_leader(3, small_log);
    let behind = 1 + leader % 3;
    world.cut = vec![behind];
    world.fill(leader, 100);
    world.nodes.get_mut(&behind).unwrap().1.holds_snapshots = true;
    world.cut.clear();
    world.pass(500);
    world.fill(leader, 100);
    assert!(!world.machine(leader).cx.pauses_writes());

    world.machine(leader).hold_memory(380_000, 400_000);
    world.fill(leader, 1);
    assert!(world.machine(leader).cx.pauses_writes());
    for (resident_bytes, is_retained) in [(380_000, true), (440_000, false)] {
        world.machine(leader).hold_memory(resident_bytes, 400_000);
        // A busy log would exhaust the memory within a second.
        world.pass(if is_retained { 1500 } else { 10 });
        assert_eq!(world.machine(leader).raft().log_bytes() > 100_000, is_retained);
    }
    world.nodes.get_mut(&behind).unwrap().1.holds_snapshots = false;
    world.assert_agreement();
}

#[test]
fn a_snapshot_without_spare_memory_pauses_a_follower_and_paces_a_leader() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let follower = 1 + leader % 3;
    for id in [follower, leader] {
        world.fill(leader, 1);
        world.assert_agreement();
        world.nodes.get_mut(&id).unwrap().1.holds_snapshots = true;
        let _inbox = world.ask(id, Task::Snapshot);
        world.machine(id).hold_memory(450_000, 400_000);
        world.settle();
        world.fill(leader, 1);
        world.pass(300);
        assert_eq!(world.machine(leader).cx.pauses_writes(), id == leader);
        let lags = world.machine(follower).applied() != world.machine(leader).applied();
        assert_eq!(lags, id == follower);
        world.nodes.get_mut(&id).unwrap().1.holds_snapshots = false;
        world.assert_agreement();
        assert!(!world.machine(leader).cx.pauses_writes());
    }
}
