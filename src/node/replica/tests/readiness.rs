//! What follows from entries that wait: readiness, the choice of a leader, outages and snapshots.

use super::scripts::{call, cluster, command, submit};
use super::slow_entries::with_sorted_set;
use super::*;

/// Takes much work, and writes nothing.
const SLOW: [&str; 5] = ["ZDIFFSTORE", "y", "2", "z", "z"];

fn is_ready(world: &mut World, id: u64) -> bool {
    world.machine(id).status().why_not_ready.is_none()
}

fn submit_slow(world: &mut World, id: u64, count: usize) {
    (0..count).for_each(|_| drop(submit(world, id, command(&SLOW))));
}

/// Lets each of these nodes finish one slow entry after `ms`.
fn finish_after(world: &mut World, ms: u64, ids: &[u64]) {
    world.pass(ms);
    for id in ids {
        let jobs = world.nodes.get_mut(id).unwrap().1.entries.replace(Vec::new());
        jobs.unwrap().into_iter().for_each(|job| job());
    }
    world.settle();
}

/// Node 3 is preferred, has just restarted, and has 40 slow entries to replay.
fn with_replaying_node() -> World {
    let mut world = with_sorted_set();
    submit_slow(&mut world, 1, 40);
    (0..40).for_each(|_| finish_after(&mut world, 60, &[1, 2, 3]));
    world.pass(1000);
    world.restart(3);
    world.nodes.get_mut(&3).unwrap().1.entries = Some(Vec::new());
    world.machine(3).cx.options.priority = 10;
    // A short tenure during the set-up would delay the takeover.
    world.machine(1).priorities = Default::default();
    world
}

#[test]
#[ignore = "slow"]
fn a_node_is_neither_ready_nor_preferred_until_it_has_replayed_its_log() {
    let mut world = with_replaying_node();
    let mut read = submit(&mut world, 3, command(&["ZCARD", "z"]));
    for _ in 0..40 {
        assert!(!is_ready(&mut world, 3) && is_ready(&mut world, 2));
        assert!(world.machine(1).is_leader());
        assert!(!world.machine(3).orders_pipelines());
        finish_after(&mut world, 500, &[3]);
    }
    let reply = format!("{:?}", answer(&mut read));
    assert!(reply.contains("this node is behind"), "{reply}");
    world.pass(100);
    assert!((1..=3).all(|id| world.problems(id).is_empty()));
    assert!(world.machine(3).orders_pipelines());
    world.pass(10_500);
    assert!(world.machine(3).is_leader());
}

#[test]
#[ignore = "slow"]
fn a_node_that_replays_its_log_is_no_successor_and_yields_if_it_is_elected() {
    let mut world = with_replaying_node();
    world.pass(200);
    let reply = world.reply(1, Task::Transfer(Some(NodeId(3))));
    assert_eq!(code(Some(reply)), Some(Code::Err));
    assert_eq!(world.reply(1, Task::Transfer(None)), Reply::Ok);
    assert!(world.machine(2).is_leader());

    world.machine(2).cx.raft.transfer(Some(NodeId(3))).unwrap();
    world.pass(100);
    assert!(world.machine(3).is_leader());
    (0..9).for_each(|_| finish_after(&mut world, 500, &[3]));
    assert!(is_ready(&mut world, 1) && !world.machine(3).is_leader());
}

#[test]
#[ignore = "slow"]
fn a_backlog_on_all_nodes_causes_no_election() {
    let mut world = with_sorted_set();
    world.machine(3).cx.options.priority = 10;
    world.pass(200);
    world.transfer_to(2);
    let term = world.machine(2).status().term;
    submit_slow(&mut world, 2, 40);
    // The leader takes a third longer.
    for step in 0..60 {
        finish_after(&mut world, 400, if step % 4 == 0 { &[1, 3] } else { &[1, 2, 3] });
        assert!(step != 10 || (1..=3).all(|id| !is_ready(&mut world, id)));
    }
    world.pass(45_000);
    assert!((1..=3).all(|id| is_ready(&mut world, id) && world.machine(id).status().term == term));
}

#[test]
#[ignore = "slow"]
fn leadership_settles_if_every_leader_falls_behind() {
    let mut world = with_sorted_set();
    let term = world.machine(1).status().term;
    for step in 0..300 {
        let leader = world.wait_for_leader();
        submit_slow(&mut world, leader, usize::from(step % 2 == 0));
        let working: Vec<u64> = (1..=3).filter(|id| *id != leader || step % 6 == 0).collect();
        finish_after(&mut world, 250, &working);
    }
    assert!((1..=3).contains(&(world.machine(1).status().term.0 - term.0)));
}

#[test]
fn a_follower_that_receives_only_heartbeats_is_not_ready() {
    let mut world = cluster(|_| {});
    world.loses = |sent| sent.to == NodeId(3) && matches!(sent.message, Message::AppendEntries(_));
    assert_eq!(world.reply(1, Task::command(set("k", "v"))), Reply::Ok);
    world.pass(2600);
    assert!(world.has_problem(3, "not ready: this node has waited 2 s to receive"));
    assert!(is_ready(&mut world, 1) && world.has_problem(1, "node 3 is behind"));
}

#[test]
fn a_follower_that_the_leader_cannot_hear_is_not_ready() {
    let mut world = cluster(|_| {});
    world.loses = |sent| sent.from == NodeId(3);
    world.pass(2600);
    assert!(world.has_problem(3, "not ready: this node has not confirmed"));
}

#[test]
fn a_node_that_has_stored_the_entries_it_missed_is_no_successor_until_it_has_applied_them() {
    let mut world = with_sorted_set();
    world.cut = vec![3];
    submit_slow(&mut world, 1, 40);
    (0..40).for_each(|_| finish_after(&mut world, 60, &[1, 2]));
    world.cut.clear();
    world.restart(3);
    world.nodes.get_mut(&3).unwrap().1.entries = Some(Vec::new());
    let applied = world.machine(1).applied();
    for _ in 0..10 {
        finish_after(&mut world, 100, &[3]);
    }
    assert!(world.machine(3).applied() < applied);
    let reply = world.reply(1, Task::Transfer(Some(NodeId(3))));
    assert_eq!(code(Some(reply)), Some(Code::Err));
}

#[test]
fn a_follower_is_not_ready_without_a_connection_to_another_unless_that_one_is_down() {
    let mut world = cluster(|_| {});
    world.machine(2).on_unreachable(NodeId(3));
    world.pass(3200);
    assert!(world.has_problem(2, "not ready: this node cannot connect to node 3"));
    world.cut = vec![3];
    world.pass(3000);
    assert!(is_ready(&mut world, 1) && is_ready(&mut world, 2));
}

#[test]
#[ignore = "slow"]
fn a_follower_whose_write_is_delayed_is_not_ready() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    world.pass(1000);
    let follower = leader % 3 + 1;
    world.holds_calls = true;
    let _write = world.write(follower, set("k", "v"));
    let timeout_ms = world.machine(follower).cx.options.request_timeout_ms;
    world.pass(timeout_ms * 3 / 4);
    assert!(world.has_problem(follower, "not ready: writes wait for the leader"));
}

#[test]
#[ignore = "slow"]
fn a_lease_outlasts_a_followers_delayed_write_and_ends_after_it() {
    let mut world = cluster(|options| options.request_timeout_ms = 8000);
    world.reply(1, Task::command(Command::GrantLease { ttl_ms: 3000 }));
    world.holds_calls = true;
    let _write = world.write(2, set("k", "v"));
    for (ms, leases) in [(9000, 1), (3000, 0)] {
        world.pass(ms);
        assert_eq!(world.machine(1).status().leases, leases);
    }
}

#[test]
fn any_member_may_fail_as_soon_as_a_rejoining_node_is_ready() {
    for failed in [1, 2] {
        let mut world = cluster(|_| {});
        world.join(3, 33);
        world.pass(1000);
        let _added = world.ask(1, add(3, false));
        let became_ready = (0..5000).any(|_| {
            world.now.ticks = world.now.ticks.after(1);
            world.round();
            is_ready(&mut world, 3)
        });
        assert!(became_ready);
        world.cut = vec![failed];
        world.pass(3000);
        assert_eq!(world.reply(3, Task::command(set("k", "v"))), Reply::Ok);
    }
}

#[test]
fn a_leader_that_commits_nothing_reports_it_and_extends_leases() {
    let mut world = cluster(|_| {});
    let term = world.machine(1).status().term;
    world.reply(1, Task::command(Command::GrantLease { ttl_ms: 5000 }));
    world.loses = |sent| matches!(sent.message, Message::AppendEntries(_));
    let _write = world.write(1, set("k", "v"));
    world.pass(4000);
    assert!(world.has_problem(1, "for a majority to store it"));
    assert!((1..=3).all(|id| !is_ready(&mut world, id)));
    world.pass(13_000);
    world.loses = |_| false;
    world.disconnect(2);
    world.passes_until("a commit", |world| {
        world.nodes[&1].0.status().why_not_ready.is_none()
    });
    for (ms, leases) in [(4000, 1), (1100, 0)] {
        world.pass(ms);
        assert_eq!(world.machine(1).status().leases, leases);
    }
    assert_eq!(world.machine(1).status().term, term);
}

#[test]
#[ignore = "slow"]
fn a_lost_job_returns_and_a_lease_ends_under_any_load() {
    // Slow entries with pauses, without pauses, and with a backlog that never empties.
    for (pause_ms, queued, rounds) in [(1000, 0, 5), (0, 0, 16), (0, 2, 30)] {
        let mut world = with_sorted_set();
        let setting = Task::set_redeliver_keys("z".into());
        assert_eq!(call(&mut world, 1, setting), Reply::Ok);
        world.reply(1, Task::command(Command::GrantLease { ttl_ms: 1000 }));
        call(&mut world, 1, command(&["ZPOPMAX", "z"]));
        let pending = |world: &mut World| {
            let store = &world.machine(1).cx.store;
            (store.next_redelivery().is_some(), store.leases_len())
        };
        assert_eq!(pending(&mut world), (true, 1));
        submit_slow(&mut world, 1, queued);
        for _ in 0..rounds {
            submit_slow(&mut world, 1, 1);
            finish_after(&mut world, 400, &[1, 2, 3]);
            world.pass(pause_ms);
        }
        assert_eq!(pending(&mut world), (false, 0), "{pause_ms} ms, {queued} queued");
    }
}

#[test]
#[ignore = "slow"]
fn work_triggers_snapshots_which_spare_an_absent_follower_that_work() {
    let mut world = with_sorted_set();
    world
        .nodes
        .values_mut()
        .for_each(|(_, effects)| effects.entries = None);
    world.cut = vec![3];
    let (interval, mut snapshots) = (
        1024 * world.machine(1).cx.options.apply_written_bytes,
        BTreeSet::new(),
    );
    while world.machine(1).cx.store.written_bytes() < interval * 5 / 2 {
        assert_eq!(call(&mut world, 1, command(&SLOW)), Reply::Integer(0));
        snapshots.insert(world.machine(1).status().snapshot_index);
    }
    assert_eq!(snapshots.range(Index(1)..).count(), 2);
    world.cut.clear();
    world.restart(2);
    world.pass(3000);
    for id in [2, 3] {
        assert_eq!(world.machine(id).applied(), world.machine(1).applied());
        assert!(world.machine(id).cx.store.written_bytes() < interval);
    }
}
