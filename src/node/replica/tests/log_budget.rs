//! The snapshot interval of a large state, and the pace of writes during a slow snapshot.

use super::*;

const INTERVAL: u64 = 10_000;

/// One node whose log limit is four intervals, as in production.
fn single_node() -> World {
    let mut world = World::new(1, |options| options.snapshot_log_bytes = INTERVAL);
    world.max_log_bytes = 4 * INTERVAL as usize;
    world.fixed_snapshot_interval = false;
    world.restart(1);
    world.wait_for_leader();
    world
}

/// Writes 1,000 bytes and waits for the reply.
fn put(world: &mut World, key: usize) -> Reply {
    let pairs = vec![(key.to_string().into(), vec![0; 1000].into())];
    let mut inbox = world.write(1, Command::MultiSet { pairs });
    world.settle();
    loop {
        match answer(&mut inbox) {
            Some(reply) => return reply,
            None => world.pass(10),
        }
    }
}

/// Writes the keys, and returns the total size of the snapshots taken meanwhile.
fn snapshot_bytes(world: &mut World, keys: impl Iterator<Item = usize>) -> u64 {
    let mut total = 0;
    for key in keys {
        let before = world.machine(1).raft().snapshot().last;
        assert_eq!(put(world, key), Reply::Ok, "key {key}");
        if world.machine(1).raft().snapshot().last != before {
            total += world.machine(1).cx.store.bytes();
        }
    }
    total
}

#[test]
fn snapshots_write_about_as_much_as_the_log_at_any_state_size() {
    for keys in [20, 100, 300] {
        let written = snapshot_bytes(&mut single_node(), (0..keys).cycle().take(900));
        assert!((500_000..1_000_000).contains(&written), "{keys} keys: {written}");
    }
}

#[test]
fn the_interval_does_not_grow_without_disk_space() {
    let mut world = single_node();
    snapshot_bytes(&mut world, 0..100);
    world.free_space(1, 150_000);
    assert!(snapshot_bytes(&mut world, 0..50) >= 500_000);
}

#[test]
fn a_long_log_is_not_full_after_a_restart_or_a_large_delete() {
    let mut world = single_node();
    snapshot_bytes(&mut world, 0..100);
    assert!(world.machine(1).raft().retained_log_bytes() > 8 * INTERVAL);
    world.restart(1);
    assert_eq!(put(&mut world, 0), Reply::Ok);
    world.nodes.get_mut(&1).unwrap().1.holds_snapshots = true;
    let pairs = (0..100)
        .map(|key: usize| (key.to_string().into(), Bytes::new()))
        .collect();
    assert_eq!(
        world.reply(1, Task::command(Command::MultiSet { pairs })),
        Reply::Ok
    );
    assert_eq!(put(&mut world, 0), Reply::Ok);
}

#[test]
#[ignore = "slow"]
fn a_slow_snapshot_delays_writes_before_it_rejects_them() {
    let mut world = single_node();
    world.nodes.get_mut(&1).unwrap().1.holds_snapshots = true;
    let start = world.now.ticks;
    (0..20).for_each(|_| assert_eq!(put(&mut world, 0), Reply::Ok));
    assert_eq!(world.now.ticks, start, "no delay while the log has capacity");
    let rejected = (0..30)
        .map(|_| put(&mut world, 0))
        .find(|reply| *reply != Reply::Ok);
    assert_eq!(code(rejected), Some(Code::Busy));
    assert!(world.now.ticks.since(start) > 8000);

    world.nodes.get_mut(&1).unwrap().1.holds_snapshots = false;
    world.pass(50);
    let start = world.now.ticks;
    assert_eq!(put(&mut world, 0), Reply::Ok);
    assert_eq!(world.now.ticks, start);
}
