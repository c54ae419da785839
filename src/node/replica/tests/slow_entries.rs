//! Entries that are applied in the background. The tests decide when a node's worker finishes.

use super::scripts::{call, cluster, command, eval, submit};
use super::*;

const TRIM: [&str; 4] = ["ZREMRANGEBYSCORE", "z", "-inf", "249"];

/// Node 1 leads, `z` has 300 members, and a few hundred lookups make an entry slow.
pub(super) fn with_sorted_set() -> World {
    let mut world = cluster(|options| options.apply_written_bytes = 100 << 10);
    for n in (0..300).map(|n: u32| n.to_string()) {
        let mut inbox = submit(&mut world, 1, command(&["ZADD", "z", &n, &n]));
        world.settle();
        assert_eq!(answer(&mut inbox), Some(Reply::Integer(1)));
    }
    world
        .nodes
        .values_mut()
        .for_each(|(_, effects)| effects.entries = Some(Vec::new()));
    world
}

fn take_job(world: &mut World, id: u64) -> Box<dyn FnOnce() + Send> {
    let jobs = world.nodes.get_mut(&id).unwrap().1.entries.as_mut().unwrap();
    assert_eq!(jobs.len(), 1, "node {id}");
    jobs.pop().unwrap()
}

fn finish(world: &mut World, ids: &[u64]) {
    ids.iter().for_each(|id| take_job(world, *id)());
    world.pass(100);
}

fn assert_trimmed_everywhere(world: &mut World) {
    for id in 1..=3 {
        assert_eq!(call(world, id, command(&["ZCARD", "z"])), Reply::Integer(50));
        assert_eq!(world.machine(id).applied(), world.machine(1).applied());
    }
}

#[test]
#[ignore = "slow"]
fn an_entry_that_is_slow_everywhere_causes_no_election_and_keeps_its_order() {
    let mut world = with_sorted_set();
    let term = world.machine(1).status().term;
    let operations = [
        &["ZCARD", "z"][..],
        &TRIM,
        &["ZPOPMIN", "absent"],
        &["ZCARD", "z"],
    ];
    let mut inboxes = operations.map(|args| {
        let inbox = submit(&mut world, 2, command(args));
        world.pass(20);
        inbox
    });
    world.pass(3000);
    assert_eq!(answer(&mut inboxes[0]), Some(Reply::Integer(300)));
    assert!(inboxes[1..].iter_mut().all(|inbox| answer(inbox).is_none()));
    finish(&mut world, &[1, 2, 3]);
    assert_eq!(answer(&mut inboxes[1]), Some(Reply::Integer(250)));
    assert_eq!(answer(&mut inboxes[3]), Some(Reply::Integer(50)));

    let _store = submit(&mut world, 2, command(&["ZUNIONSTORE", "y", "3", "z", "z", "z"]));
    world.pass(20_000);
    assert!((1..=3).all(|id| world.has_problem(id, "applying log entry")));
    finish(&mut world, &[2, 3]);
    world.pass(10_000);
    finish(&mut world, &[1]);
    assert!((1..=3).all(|id| world.machine(id).status().problems.is_empty()));
    assert!((1..=3).all(|id| world.machine(id).status().term == term));
    assert_trimmed_everywhere(&mut world);
}

#[test]
fn a_pop_that_waited_behind_a_slow_entry_gets_time_for_its_confirmation() {
    let mut world = with_sorted_set();
    let setting = Task::set_redeliver_keys("z".into());
    assert_eq!(call(&mut world, 1, setting), Reply::Ok);
    let _inboxes = [&TRIM[..], &["ZPOPMAX", "z"]].map(|args| submit(&mut world, 1, command(args)));
    world.pass(6000);
    finish(&mut world, &[1, 2, 3]);
    world.pass(1000);
    assert_eq!(call(&mut world, 1, command(&["ZCARD", "z"])), Reply::Integer(49));
    world.pass(2000);
    assert_trimmed_everywhere(&mut world);
}

#[test]
fn nodes_vote_while_they_apply() {
    let mut world = with_sorted_set();
    let _trim = submit(&mut world, 1, command(&TRIM));
    world.pass(100);
    world.cut = vec![1];
    assert_ne!(world.wait_for_leader(), 1);
    world.cut.clear();
    world.pass(500);
    finish(&mut world, &[1, 2, 3]);
    assert_trimmed_everywhere(&mut world);
}

#[test]
#[ignore = "slow"]
fn a_leader_that_is_stuck_alone_transfers_leadership_and_stops_its_watchdog_pulse() {
    let mut world = with_sorted_set();
    let _trim = submit(&mut world, 1, command(&TRIM));
    world.pass(100);
    finish(&mut world, &[2, 3]);
    world.pass(8500);
    assert!(!world.machine(1).is_leader() && !world.machine(1).hangs());
    assert!(world.has_problem(2, "node 1 is behind in applying the log"));
    assert_eq!(call(&mut world, 2, command(&["INCR", "n"])), Reply::Integer(1));
    world.pass(60_000);
    assert!(world.machine(1).hangs());
}

#[test]
fn a_node_applies_the_entry_itself_if_its_job_is_lost() {
    let mut world = with_sorted_set();
    let mut trim = submit(&mut world, 1, command(&TRIM));
    world.pass(100);
    (1..=3).for_each(|id| drop(take_job(&mut world, id)));
    world.pass(100);
    assert_eq!(answer(&mut trim), Some(Reply::Integer(250)));
    assert_trimmed_everywhere(&mut world);
}

#[test]
fn a_snapshot_from_the_leader_replaces_the_entry() {
    let mut world = with_sorted_set();
    let _trim = submit(&mut world, 1, command(&TRIM));
    world.pass(100);
    finish(&mut world, &[1, 2]);
    let late = take_job(&mut world, 3);
    world.cut = vec![3];
    assert_eq!(call(&mut world, 1, command(&["INCR", "n"])), Reply::Integer(1));
    world.machine(1).cx.options.snapshot_log_bytes = 1;
    world.pass(11_000);
    assert_eq!(world.reply(1, Task::Snapshot), Reply::Ok);
    world.cut.clear();
    world.pass(2000);
    assert_trimmed_everywhere(&mut world);
    late();
    assert_eq!(call(&mut world, 3, command(&["INCR", "n"])), Reply::Integer(2));
}

#[test]
fn a_script_waits_for_a_slow_entry_before_it() {
    let mut world = with_sorted_set();
    let _trim = submit(&mut world, 1, command(&TRIM));
    let mut count = submit(&mut world, 1, eval("return redis.call('ZCARD', 'z')"));
    world.pass(500);
    assert_eq!(answer(&mut count), None);
    finish(&mut world, &[1, 2, 3]);
    assert_eq!(answer(&mut count), Some(Reply::Integer(50)));
}

#[test]
fn a_script_with_a_slow_command_leaves_the_event_loop() {
    let mut world = with_sorted_set();
    let mut trim = submit(
        &mut world,
        1,
        eval("return redis.call('ZREMRANGEBYRANK', 'z', 0, 249)"),
    );
    super::scripts::run_worker(&mut world, 1);
    world.pass(100);
    assert_eq!(answer(&mut trim), Some(Reply::Integer(250)));
    finish(&mut world, &[2, 3]);
    assert_trimmed_everywhere(&mut world);
}

#[test]
fn a_lease_outlasts_the_time_in_which_it_cannot_be_renewed() {
    let mut world = with_sorted_set();
    let Reply::Integer(lease) = world.reply(1, Task::command(Command::GrantLease { ttl_ms: 1000 })) else {
        panic!("no lease")
    };
    let renew = || {
        Task::command(Command::RenewLease {
            id: lease.cast_unsigned(),
        })
    };
    let _trim = submit(&mut world, 1, command(&TRIM));
    world.pass(3000);
    finish(&mut world, &[1, 2, 3]);
    assert_eq!(world.reply(2, renew()), Reply::Integer(1000));
    world.pass(1100);
    assert_eq!(world.machine(1).status().leases, 0);
}

/// Node 2 acknowledges the writes before the leader has applied them.
#[test]
#[ignore = "slow"]
fn the_leader_checks_an_absent_key_once_it_has_applied_what_is_committed() {
    use crate::kv::{DbIndex, Mutation, Watch, Write};
    for (key, expected) in [("a", Reply::Nil), ("b", Reply::List(vec![]))] {
        let mut world = with_sorted_set();
        let (db, key) = (DbIndex::ZERO, key.into());
        let mut watch = Watch { db, key, revision: 0 };
        watch.mark_unchecked_after(world.machine(3).applied().0.0);
        submit(&mut world, 2, command(&TRIM));
        world.pass(200);
        finish(&mut world, &[2]);
        assert_eq!(call(&mut world, 2, command(&["SET", "a", "1"])), Reply::Ok);
        assert_eq!(call(&mut world, 2, command(&["DEL", "a"])), Reply::Integer(1));
        let (watched, steps) = (vec![watch], vec![]);
        let exec = Write::new(Mutation::Transaction { watched, steps }, None);
        let mut inbox = submit(&mut world, 3, exec.into());
        world.pass(20);
        finish(&mut world, &[1, 3]);
        assert_eq!(answer(&mut inbox), Some(expected));
    }
}
