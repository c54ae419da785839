//! `node.priority`: when leadership moves to a preferred voter, and when it stays.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use super::*;

/// Node 1 leads, no tenure has ended yet, and the nodes have just been given these priorities.
fn with_priorities(priorities: &[u32]) -> World {
    let (mut world, _) = World::with_leader(priorities.len() as u64, |_| {});
    world.transfer_to(1);
    world.pass(200);
    for (id, priority) in (1..).zip(priorities) {
        world.machine(id).priorities = Default::default();
        world.machine(id).cx.options.priority = *priority;
    }
    // Node 1 sees the old priorities first, so the transfer has passed over no voter.
    world.machine(1).health.review_now();
    world.settle();
    world
}

fn term(world: &mut World) -> u64 {
    world.machine(1).raft().term().0
}

/// Like `World::pass`, in larger steps.
fn pass_seconds(world: &mut World, seconds: u64) {
    for _ in 0..seconds * 5 {
        world.now.ticks = world.now.ticks.after(190);
        world.now.wall_ms += 190;
        world.pass(10);
    }
}

#[track_caller]
fn assert_takes_over_after(world: &mut World, id: u64, seconds: u64) {
    let before = term(world);
    pass_seconds(world, seconds - 3);
    assert_eq!(term(world), before, "an early election");
    pass_seconds(world, 6);
    assert!(world.machine(id).is_leader());
    assert_eq!(term(world), before + 1);
}

fn crash_and_return(world: &mut World, id: u64) {
    let priority = world.machine(id).cx.options.priority;
    world.cut = vec![id];
    world.restart(id);
    world.machine(id).cx.options.priority = priority;
    pass_seconds(world, 3);
    world.cut.clear();
}

fn begin_to_stop(world: &mut World, id: u64) {
    world
        .machine(id)
        .priorities
        .set_stop_flag(Arc::new(AtomicBool::new(true)));
}

#[test]
fn the_highest_priority_leads_after_one_election_under_load() {
    let mut world = with_priorities(&[0, 1, 5, 5, 2]);
    let before = term(&mut world);
    for _ in 0..30 {
        assert_eq!(world.reply(2, Task::command(set("k", "v"))), Reply::Ok);
        pass_seconds(&mut world, 1);
    }
    assert!([3, 4].contains(&world.wait_for_leader()));
    assert_eq!(term(&mut world), before + 1, "equals do not take turns");
}

#[test]
fn an_unhealthy_voter_takes_over_only_when_it_has_recovered() {
    let mut world = with_priorities(&[0, 0, 5]);
    world.free_space(3, 10);
    pass_seconds(&mut world, 20);
    world.free_space(3, 10_000);
    assert_takes_over_after(&mut world, 3, 10);
    world.free_space(3, 10);
    pass_seconds(&mut world, 60);
    assert_ne!(world.wait_for_leader(), 3);
}

#[test]
fn a_voter_that_responds_but_lags_does_not_take_over() {
    let mut world = with_priorities(&[0, 0, 5]);
    world.loses = |envelope| envelope.to.0 == 3 && matches!(envelope.message, Message::AppendEntries(_));
    let before = term(&mut world);
    assert_eq!(world.reply(1, Task::command(set("k", "v"))), Reply::Ok);
    for _ in 0..300 {
        world.pass(50);
        assert!(!world.machine(1).raft().is_transferring());
    }
    assert!(world.machine(1).raft().is_active(NodeId(3)));
    assert_eq!(term(&mut world), before);
    world.loses = |_| false;
    assert_takes_over_after(&mut world, 3, 10);
}

#[test]
fn a_voter_that_keeps_restarting_causes_no_election() {
    let mut world = with_priorities(&[0, 0, 5]);
    let before = term(&mut world);
    for _ in 0..5 {
        pass_seconds(&mut world, 8);
        crash_and_return(&mut world, 3);
    }
    assert_eq!(term(&mut world), before);
}

#[test]
#[ignore = "slow"]
fn each_short_tenure_extends_the_wait_and_a_long_one_resets_it() {
    let mut world = with_priorities(&[0, 0, 5]);
    for seconds in [10, 40, 160, 600] {
        assert_takes_over_after(&mut world, 3, seconds);
        if seconds == 600 {
            pass_seconds(&mut world, 600);
        }
        crash_and_return(&mut world, 3);
    }
    assert_takes_over_after(&mut world, 3, 10);
}

#[test]
fn a_failed_transfer_extends_the_wait() {
    let mut world = with_priorities(&[0, 0, 5]);
    world.loses = |envelope| matches!(envelope.message, Message::TimeoutNow(_));
    pass_seconds(&mut world, 14);
    assert!(world.machine(1).is_leader());
    world.loses = |_| false;
    assert_takes_over_after(&mut world, 3, 38);
}

#[test]
fn the_next_leader_knows_of_a_lost_campaign_after_a_transfer() {
    let mut world = with_priorities(&[0, 0, 5]);
    world.loses = |envelope| {
        let is_vote = matches!(
            envelope.message,
            Message::PreVoteResponse(_) | Message::RequestVoteResponse(_)
        );
        is_vote && envelope.to.0 != 2
    };
    pass_seconds(&mut world, 14);
    assert!(world.machine(2).is_leader());
    world.loses = |_| false;
    assert_takes_over_after(&mut world, 3, 38);
}

#[test]
#[ignore = "slow"]
fn a_requested_transfer_is_respected_for_ten_minutes() {
    let mut world = with_priorities(&[0, 1, 5]);
    assert_takes_over_after(&mut world, 3, 10);
    world.transfer_to(1);
    assert_takes_over_after(&mut world, 3, 600);
}

#[test]
fn a_stopping_leader_chooses_the_next_priority_and_leads_again_after_its_restart() {
    for (priorities, next) in [([0, 1, 5], 2), ([1, 0, 5], 1)] {
        let mut world = with_priorities(&priorities);
        assert_takes_over_after(&mut world, 3, 10);
        begin_to_stop(&mut world, 3);
        assert_eq!(world.reply(3, Task::Transfer(None)), Reply::Ok);
        pass_seconds(&mut world, 5);
        assert_eq!(world.wait_for_leader(), next);
        crash_and_return(&mut world, 3);
        assert_takes_over_after(&mut world, 3, 40);
    }
}

#[test]
fn a_stopping_voter_does_not_take_over() {
    let mut world = with_priorities(&[0, 0, 5]);
    pass_seconds(&mut world, 8);
    begin_to_stop(&mut world, 3);
    let before = term(&mut world);
    pass_seconds(&mut world, 20);
    assert_eq!(term(&mut world), before);
}
