//! Writes without scripts that change nothing, and polls while clients wait.

use super::script_reads::{last_index, pipeline};
use super::scripts::{call, cluster, command, eval, submit};
use super::streams::{Inbox, replies};
use super::*;
use crate::node::{InFlight, Tasks};

pub(super) fn line(text: &str) -> Task {
    let commands = Vec::from_iter(text.split("; ").map(|step| Vec::from_iter(step.split(' '))));
    match &commands[..] {
        [single] => command(single),
        steps => Task::transaction(&Vec::from_iter(steps.iter().map(Vec::as_slice))).unwrap(),
    }
}

/// Submits each request of one connection as a batch of its own, without waiting for replies.
fn one_by_one(world: &mut World, id: u64, operations: Vec<Task>) -> Inbox {
    let (answers, inbox) = mpsc::unbounded_channel();
    let (replica, effects) = world.nodes.get_mut(&id).unwrap();
    let mut in_flight = InFlight::default();
    for request in (0..).zip(operations) {
        let mut tasks = Tasks::untimed(vec![request], answers.clone());
        tasks.in_flight = in_flight;
        in_flight.writes |= tasks.writes() > 0;
        in_flight.reads |= tasks.writes() == 0;
        replica.submit_tasks(tasks, effects);
    }
    inbox
}

fn entries(world: &mut World, operation: Task) -> u64 {
    let before = last_index(world);
    call(world, 1, operation);
    last_index(world) - before
}

#[test]
fn a_retry_of_an_empty_pop_under_once_takes_no_later_element() {
    let world = &mut cluster(|_| {});
    let pop = || line("LPOP q").once("t".into(), 10_000);
    assert_eq!(call(world, 2, pop()), Reply::Nil);
    call(world, 1, line("RPUSH q a"));
    assert_eq!(call(world, 2, pop()), Reply::Nil);
}

#[test]
fn a_pipeline_keeps_its_order_whenever_the_leader_is_partitioned() {
    for (via, rounds) in (1..=2).flat_map(|via| (0..5).map(move |rounds| (via, rounds))) {
        let world = &mut cluster(|_| {});
        let lines = ["DEL n", "INCR n", "DEL n", "DEL n", "EXISTS n", "DEL n", "INCR n"];
        let mut inbox = one_by_one(world, via, lines.map(line).into());
        world.depose_after(1, rounds);
        let expected = [0, 1, 1, 0, 0, 0, 1].map(Reply::Integer);
        assert_eq!(replies(&mut inbox), expected, "via {via}, after {rounds} rounds");
    }
}

#[test]
fn a_deposed_leader_does_not_report_an_empty_queue() {
    let world = &mut cluster(|_| {});
    world.cut = vec![1];
    let mut inbox = submit(world, 1, line("LPOP q"));
    let leader = world.wait_for_leader();
    call(world, leader, line("RPUSH q a"));
    world.cut.clear();
    world.pass(1000);
    assert_eq!(answer(&mut inbox), Some(value("a")));
}

#[test]
fn a_write_whose_reply_is_lost_runs_again_before_its_successors() {
    for (successor, reply) in [("RPUSH q b", 1), ("LLEN q", 0), ("DEL q", 0)] {
        let expected = [value("a"), Reply::Integer(reply)];
        assert_eq!(lost_pop(one_by_one, successor), expected, "{successor}");
    }
}

#[test]
fn the_log_replaces_the_lost_replies_of_a_pipeline() {
    assert_eq!(lost_pop(pipeline, "RPUSH q b"), [Reply::Nil, Reply::Integer(2)]);
}

/// The replies to an empty pop and its successor, if a push follows the pop and the leader's responses are lost.
fn lost_pop(send: fn(&mut World, u64, Vec<Task>) -> Inbox, successor: &str) -> Vec<Reply> {
    let world = &mut cluster(|_| {});
    let mut inbox = send(world, 2, ["LPOP q", successor].map(line).into());
    let mut other = submit(world, 2, line("INCR n"));
    let calls = world.take_calls(2);
    world.deliver_one_way(&calls[..1]);
    let _pushed = submit(world, 1, line("RPUSH q a"));
    world.deliver_one_way(&calls[1..]);
    world.pass(200);
    assert_eq!(answer(&mut other), Some(Reply::Integer(1)));
    world.fail_calls(2, &calls);
    world.pass(200);
    replies(&mut inbox)
}

#[test]
fn successors_stop_waiting_when_their_connection_closes_or_the_node_stops() {
    let world = &mut cluster(|_| {});
    let [closed, mut open] = [(); 2].map(|()| one_by_one(world, 2, ["LPOP q", "INCR n"].map(line).into()));
    let calls = world.take_calls(2);
    world.deliver_one_way(&calls);
    drop(closed);
    world.pass(200);
    assert_eq!(call(world, 1, line("GET n")), value("1"));
    let (replica, effects) = world.nodes.get_mut(&2).unwrap();
    replica.stop(effects);
    assert_eq!(code(replies(&mut open).get(1).cloned()), Some(Code::ClusterDown));
}

#[test]
fn later_requests_fail_with_a_write_that_times_out() {
    let world = &mut cluster(|_| {});
    world.cut = vec![2];
    world.pass(2000);
    let mut inbox = one_by_one(world, 2, ["DEL q", "RPUSH q a", "LLEN q"].map(line).into());
    let timeout_ms = world.machine(2).cx.options.request_timeout_ms;
    world.pass(timeout_ms + 100);
    for _ in 0..3 {
        assert_eq!(code(answer(&mut inbox)), Some(Code::ClusterDown));
    }
    world.cut.clear();
    world.pass(1000);
    assert_eq!(call(world, 2, line("LLEN q")), Reply::Integer(0));
}

#[test]
fn a_read_that_has_waited_for_a_write_times_out_before_newer_reads() {
    let world = &mut cluster(|_| {});
    world.cut = vec![2];
    world.pass(2000);
    let mut inbox = one_by_one(world, 2, ["DEL q", "LLEN q"].map(line).into());
    assert_eq!(world.machine(2).pending(), 2);
    let timeout_ms = world.machine(2).cx.options.request_timeout_ms;
    world.pass(timeout_ms / 2);
    let mut newer = one_by_one(world, 2, vec![line("LLEN q")]);
    world.pass(timeout_ms / 2 + 100);
    assert_eq!((replies(&mut inbox).len(), replies(&mut newer).len()), (2, 0));
    world.pass(timeout_ms / 2);
    assert_eq!(code(answer(&mut newer)), Some(Code::ClusterDown));
}

#[test]
fn a_removal_takes_an_entry_while_a_deletion_can_be_undone() {
    let world = &mut cluster(|_| {});
    call(world, 1, line("SET k v"));
    call(world, 1, line("FLUSHALL"));
    let lines = [
        "DEL k",
        "LPOP q; HDEL h f",
        "EXPIRE k 1",
        "LPOP q",
        "RPOPLPUSH q r",
        "SET k v XX",
    ];
    assert_eq!(lines.map(|text| entries(world, line(text))), [1, 1, 1, 0, 0, 0]);
    world.machine(1).deletions.forget_through(u64::MAX);
    assert_eq!(lines.map(|text| entries(world, line(text))), [0; 6]);
}

#[test]
fn a_removal_takes_an_entry_until_the_history_is_long_enough() {
    let world = &mut cluster(|_| {});
    let leader = world.machine(1);
    leader.cx.options.history = Some(std::time::Duration::from_secs(1));
    let now_ms = leader.cx.time_ms();
    leader.on_history_start(now_ms);
    assert_eq!(["DEL k", "LPOP q"].map(|text| entries(world, line(text))), [1, 0]);
    world.pass(1000);
    assert_eq!(entries(world, line("DEL k")), 0);
}

#[test]
fn a_removal_takes_an_entry_until_the_history_is_listed() {
    let world = &mut cluster(|_| {});
    let (leader, effects) = world.nodes.remove(&1).unwrap();
    let started = leader.with_deletions(Default::default());
    world.nodes.insert(1, (started, effects));
    assert_eq!(["DEL k", "LPOP q"].map(|text| entries(world, line(text))), [1, 0]);
    world.machine(1).on_history_start(0);
    assert_eq!(entries(world, line("DEL k")), 0);
}

#[test]
fn a_full_state_rejects_a_write_that_would_change_nothing() {
    let world = &mut cluster(|_| {});
    call(world, 1, line("SADD s a"));
    call(world, 1, Task::set_limited_cache(1, 1));
    assert_eq!(code(Some(call(world, 1, line("SET k v XX")))), Some(Code::Oom));
    assert_eq!(entries(world, line("LPOP q")), 0);
}

#[test]
fn polls_leave_waiters_out_of_the_log_but_never_overtake_them() {
    let world = &mut cluster(|_| {});
    let poll = || eval("return redis.call('RPOPLPUSH', 'due', 'q')");
    call(world, 1, poll());
    // The first round shows that the waiter polls, and the second that the script does.
    for expected in [2, 2, 0, 0] {
        let before = last_index(world);
        let _waiter = submit(world, 2, line("BLPOP q 0.5").blocking(1));
        world.pass(50);
        assert_eq!(entries(world, line("LPOP other")), 0);
        call(world, 1, poll());
        world.pass(600);
        assert_eq!(last_index(world) - before, expected);
    }
    call(world, 1, line("RPUSH due a b"));
    let mut waiter = submit(world, 2, line("BLPOP q 60").blocking(1));
    world.pass(50);
    assert!(world.machine(1).registrar.has_deferred());
    let mut inbox = one_by_one(world, 1, vec![poll(), line("LPOP q"), line("LLEN due")]);
    assert!(!world.machine(1).registrar.has_deferred());
    world.pass(200);
    assert_eq!(replies(&mut inbox), [value("b"), Reply::Nil, Reply::Integer(1)]);
    assert_eq!(
        answer(&mut waiter),
        Some(Reply::List(vec![value("q"), value("b")]))
    );
}
