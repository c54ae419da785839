//! Lease expiry: only the current leader may end a lease.

use super::execution::with_budget;
use super::scripts::{eval, run_worker, submit};
use super::*;

fn on_lease(key: &'static str, id: u64) -> Task {
    Task::command(Command::Set {
        key: Bytes::from_static(key.as_bytes()),
        value: Bytes::from_static(b"v"),
        condition: Condition::Always,
        expiry: SetExpiry::Lease(id),
        answer: SetAnswer::Status,
    })
}

fn grant(world: &mut World, node: u64, ttl_ms: u64) -> u64 {
    match world.reply(node, Task::command(Command::GrantLease { ttl_ms })) {
        Reply::Integer(id) => id as u64,
        other => panic!("no lease: {other:?}"),
    }
}

fn keep_alive(world: &mut World, node: u64, id: u64) -> Reply {
    world.reply(node, Task::command(Command::RenewLease { id }))
}

#[test]
fn keys_expire_with_their_lease_unless_it_is_kept_alive() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let other = 1 + leader % 3;
    let id = grant(&mut world, other, 500);
    for key in ["a", "b"] {
        assert_eq!(world.reply(other, on_lease(key, id)), Reply::Ok);
    }
    for _ in 0..5 {
        world.pass(300);
        assert_eq!(keep_alive(&mut world, other, id), Reply::Integer(500));
    }
    assert_eq!(world.reply(other, get("a")), value("v"));
    world.pass(700);
    assert_eq!(code(Some(keep_alive(&mut world, other, id))), Some(Code::Err));
    for node in 1..=3 {
        assert_eq!(world.machine(node).status().keys, 0, "node {node}");
    }
}

/// The lease expires on a leader that does not know yet that it is partitioned.
#[test]
fn trap_3_48_a_new_leader_restarts_leases_and_the_old_one_expires_none() {
    let (mut world, old) = World::with_leader(3, |_| {});
    let id = grant(&mut world, old, 800);
    assert_eq!(world.reply(old, on_lease("k", id)), Reply::Ok);
    world.pass(600);
    let last_before = world.machine(old).status().last_index;
    world.cut = vec![old];
    world.pass(200);
    assert!(
        world.machine(old).status().last_index > last_before,
        "the old leader proposes to end the lease"
    );
    let new = world.wait_for_leader();
    world.pass(600);
    assert_eq!(world.reply(new, get("k")), value("v"), "started anew");
    assert_eq!(keep_alive(&mut world, new, id), Reply::Integer(800));
    world.cut.clear();
    world.pass(600);
    assert_eq!(world.reply(old, get("k")), value("v"), "the old one ends nothing");
    world.pass(600);
    for node in 1..=3 {
        assert_eq!(world.machine(node).status().keys, 0, "node {node}");
    }
}

#[test]
fn an_unrenewed_lease_expires_while_leadership_keeps_moving() {
    for interval_ms in [200, 2000] {
        let (mut world, mut leader) = World::with_leader(3, |_| {});
        let granted = world.now.ticks;
        let id = grant(&mut world, leader, 5000);
        assert_eq!(world.reply(leader, on_lease("k", id)), Reply::Ok);
        while world.reply(leader, get("k")) != Reply::Nil {
            assert!(world.now.ticks.since(granted) < 8000, "every {interval_ms} ms");
            leader = 1 + leader % 3;
            world.transfer_to(leader);
            world.pass(interval_ms);
        }
        assert!(world.now.ticks.since(granted) >= 5000);
    }
}

#[test]
fn an_unrenewed_lease_expires_while_an_idle_cluster_keeps_restarting() {
    for n in [1, 3] {
        let (mut world, mut leader) = World::with_leader(n, |_| {});
        let id = grant(&mut world, leader, 5000);
        assert_eq!(world.reply(leader, on_lease("k", id)), Reply::Ok);
        for _ in 0..10 {
            (1..=n).for_each(|node| world.restart(node));
            leader = world.wait_for_leader();
            world.pass(1500);
        }
        assert_eq!(world.reply(leader, get("k")), Reply::Nil, "{n} nodes");
    }
}

#[test]
fn a_lease_gains_the_time_without_a_leader_and_no_more() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let id = grant(&mut world, leader, 20_000);
    assert_eq!(world.reply(leader, on_lease("k", id)), Reply::Ok);
    world.pass(10_000);
    world.cut = vec![1, 2, 3];
    world.pass(30_000);
    world.cut.clear();
    let leader = world.wait_for_leader();
    world.pass(9500);
    assert_eq!(world.reply(leader, get("k")), value("v"));
    world.pass(1000);
    assert_eq!(world.reply(leader, get("k")), Reply::Nil);
}

/// The leader's clock is set forward, by NTP or by hand.
#[test]
fn a_clock_jump_expires_no_lease_that_is_kept_alive() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let id = grant(&mut world, leader, 800);
    assert_eq!(world.reply(leader, on_lease("k", id)), Reply::Ok);
    for _ in 0..3 {
        world.now.wall_ms += 10_000;
        world.pass(300);
        assert_eq!(keep_alive(&mut world, leader, id), Reply::Integer(800));
    }
    assert_eq!(world.reply(leader, get("k")), value("v"));
    world.pass(1000);
    assert_eq!(world.reply(leader, get("k")), Reply::Nil);
}

/// The clock is set forward while the first lease grant is in flight.
#[test]
fn a_clock_jump_expires_no_lease_that_is_being_granted() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let ttl_ms = 800;
    let mut granted = world.ask(leader, Task::command(Command::GrantLease { ttl_ms }));
    world.now.wall_ms += 10_000;
    world.pass(300);
    let Some(Reply::Integer(id)) = answer(&mut granted) else {
        panic!("no lease")
    };
    assert_eq!(keep_alive(&mut world, leader, id as u64), Reply::Integer(800));
}

/// The next leader is elected before it has applied the lease grant.
#[test]
fn a_lease_that_a_new_leader_learns_of_after_its_election_is_restarted_too() {
    let (mut world, old) = World::with_leader(3, |_| {});
    let id = grant(&mut world, old, 800);
    assert_eq!(world.reply(old, on_lease("k", id)), Reply::Ok);
    for node in (1..=3).filter(|node| *node != old) {
        world.restart(node);
    }
    world.cut = vec![old];
    world.now.wall_ms += 10_000;
    let new = world.wait_for_leader();
    world.pass(600);
    assert_eq!(world.reply(new, get("k")), value("v"));
    world.pass(600);
    assert_eq!(world.reply(new, get("k")), Reply::Nil);
}

#[test]
fn a_lease_outlasts_a_disk_stall_of_the_only_voter() {
    let (mut world, _) = World::with_leader(1, |_| {});
    let id = grant(&mut world, 1, 5000);
    world.write(1, Command::RenewLease { id });
    let (machine, effects) = world.nodes.get_mut(&1).unwrap();
    for _ in 0..100 {
        world.now.ticks = world.now.ticks.after(100);
        world.now.wall_ms += 100;
        machine.tick(world.now);
        machine.work(effects).unwrap();
    }
    world.pass(1000);
    assert_eq!(keep_alive(&mut world, 1, id), Reply::Integer(5000));
}

/// It takes too much memory for the event loop, and so runs on the worker.
const SLOW: &str = "redis.call('INCR', 'n') return #string.rep('v', 3e6)";

/// Completes the script that node 1 runs after this time.
fn finish_script(world: &mut World, run_ms: u64) {
    world.pass(run_ms - 20);
    run_worker(world, 1);
}

#[test]
fn a_lease_outlasts_the_scripts_before_its_renewal() {
    for (run_ms, count, spare_ms) in [(800, 3, 1300), (100, 2, 50), (40, 3, 20), (200, 6, 300)] {
        let mut world = with_budget();
        world.pass(1000);
        let id = grant(&mut world, 1, 2000);
        let deadline_ms = world.machine(1).cx.store.next_expiry().unwrap();
        let left_ms = deadline_ms - world.machine(1).cx.time_ms();
        world.pass(left_ms - spare_ms);
        let _scripts: Vec<_> = (0..count).map(|_| submit(&mut world, 1, eval(SLOW))).collect();
        let mut renewal = world.write(1, Command::RenewLease { id });
        (0..count).for_each(|_| finish_script(&mut world, run_ms));
        assert_eq!(answer(&mut renewal), Some(Reply::Integer(2000)), "{run_ms} ms");
    }
}

#[test]
#[ignore = "slow"]
fn only_a_renewed_lease_outlasts_a_steady_series_of_scripts() {
    for (node, run_ms) in [(1, 800), (2, 800), (1, 200), (1, 100)] {
        let mut world = with_budget();
        let [id, _] = [(); 2].map(|()| grant(&mut world, 1, 2000));
        let mut renewal = world.write(1, Command::RenewLease { id });
        submit(&mut world, node, eval(SLOW));
        for _ in 0..12_000 / run_ms {
            submit(&mut world, node, eval(SLOW));
            finish_script(&mut world, run_ms);
            if let Some(reply) = answer(&mut renewal) {
                assert_eq!(reply, Reply::Integer(2000), "{run_ms} ms through node {node}");
                renewal = world.write(1, Command::RenewLease { id });
            }
        }
        assert_eq!(
            world.machine(1).status().leases,
            1,
            "{run_ms} ms through node {node}"
        );
    }
}
