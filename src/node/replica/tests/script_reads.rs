//! Scripts that are served as reads: on the leader without an entry, or on the client's own node.

use super::scripts::{call, cluster, command, eval, run_worker, submit};
use super::streams::{Inbox, replies};
use super::*;

const GET: &str = "return redis.call('GET', 'n')";
const SLOW_GET: &str = "for _ = 1, 1e6 do end return redis.call('GET', 'n')";
const POLL: &str = "return redis.call('RPOPLPUSH', 'jobs', 'active')";

fn eval_ro(source: &str) -> Task {
    command(&["EVAL_RO", source, "0"])
}

fn incr() -> Task {
    command(&["INCR", "n"])
}

/// Node 1 leads, the scripts are cached, and `n` is 1.
fn prepared() -> World {
    let mut world = cluster(|_| {});
    for source in [GET, SLOW_GET, POLL] {
        call(&mut world, 1, command(&["SCRIPT", "LOAD", source]));
    }
    call(&mut world, 1, incr());
    world.pass(200);
    world
}

pub(super) fn pipeline(world: &mut World, id: u64, operations: Vec<Task>) -> Inbox {
    let (answers, inbox) = mpsc::unbounded_channel();
    let (replica, effects) = world.nodes.get_mut(&id).unwrap();
    replica.submit_tasks(Tasks::untimed((0..).zip(operations).collect(), answers), effects);
    inbox
}

pub(super) fn last_index(world: &mut World) -> u64 {
    world.machine(1).raft().log().last().index.0
}

#[test]
fn a_script_that_changes_nothing_takes_no_entry() {
    let mut world = prepared();
    let before = last_index(&mut world);
    for id in [1, 2] {
        let both = Task::transaction(&[&["EVAL", GET, "0"], &["EVAL", POLL, "0"]]).unwrap();
        let unknown = command(&["EVALSHA", &"0".repeat(40), "0"]);
        let mut inbox = pipeline(&mut world, id, vec![eval(GET), eval(POLL), both, unknown]);
        world.pass(10);
        let all = replies(&mut inbox);
        assert_eq!(
            all[..3],
            [value("1"), Reply::Nil, Reply::List(vec![value("1"), Reply::Nil])]
        );
        assert_rejected(&all[3], "No matching script");
    }
    assert_eq!(last_index(&mut world), before);
}

#[test]
fn a_script_takes_an_entry_for_anything_that_others_could_notice() {
    let mut world = prepared();
    let undone = "redis.call('SET', 'k', 1) redis.call('DEL', 'k')";
    let published = "redis.call('PUBLISH', 'c', 1)";
    let uncached = eval_ro("return 1");
    let once = eval(GET).once("t".into(), 1000);
    for operation in [
        eval(undone),
        eval(undone),
        eval(published),
        eval(published),
        uncached,
        once,
    ] {
        let before = last_index(&mut world);
        call(&mut world, 2, operation);
        assert_eq!(last_index(&mut world), before + 1);
    }
}

#[test]
fn scripts_keep_their_place_among_the_reads_and_writes_of_a_pipeline() {
    for id in [1, 2] {
        let mut world = prepared();
        let reads = || [eval(GET), eval_ro(GET), command(&["GET", "n"]), eval(GET)];
        let operations = (0..3).flat_map(|_| reads().into_iter().chain([incr()]));
        let mut inbox = pipeline(&mut world, id, operations.collect());
        world.pass(50);
        let step = |n: i64| {
            [
                vec![Reply::Value(n.to_string().into()); 4],
                vec![Reply::Integer(n + 1)],
            ]
            .concat()
        };
        assert_eq!(replies(&mut inbox), (1..=3).flat_map(step).collect::<Vec<_>>());
    }
}

#[test]
fn a_deposed_leader_does_not_reply_from_its_old_state() {
    let mut world = prepared();
    world.cut = vec![1];
    let mut inboxes = [eval(GET), eval_ro(GET)].map(|operation| submit(&mut world, 1, operation));
    let leader = world.wait_for_leader();
    assert_eq!(call(&mut world, leader, incr()), Reply::Integer(2));
    assert_eq!(inboxes.each_mut().map(answer), [None, None]);
    world.cut.clear();
    world.pass(1000);
    assert_eq!(
        inboxes.each_mut().map(answer),
        [Some(value("2")), Some(value("2"))]
    );
}

#[test]
fn a_pipeline_keeps_its_order_whenever_the_leader_is_partitioned() {
    for (via, rounds) in (1..=2).flat_map(|via| (0..5).map(move |rounds| (via, rounds))) {
        let mut world = prepared();
        let mut inbox = pipeline(
            &mut world,
            via,
            vec![eval(GET), incr(), eval(GET), incr(), eval(GET)],
        );
        world.depose_after(1, rounds);
        let expected = [
            value("1"),
            Reply::Integer(2),
            value("2"),
            Reply::Integer(3),
            value("3"),
        ];
        assert_eq!(replies(&mut inbox), expected, "via {via}, after {rounds} rounds");
    }
}

#[test]
fn a_lost_reply_is_recomputed_unless_the_script_would_now_write() {
    let mut world = prepared();
    let mut inbox = pipeline(&mut world, 2, vec![eval(POLL), eval(GET), incr()]);
    let calls = world.take_calls(2);
    world.deliver_one_way(&calls[..2]);
    let _pushed = submit(&mut world, 1, command(&["LPUSH", "jobs", "j"]));
    world.deliver_one_way(&calls[2..]);
    world.fail_calls(2, &calls);
    world.pass(200);
    let all = replies(&mut inbox);
    assert_eq!(code(all.first().cloned()), Some(Code::TryAgain));
    assert_eq!(all[1..], [value("1"), Reply::Integer(2)]);
    assert_eq!(call(&mut world, 2, command(&["LLEN", "jobs"])), Reply::Integer(1));
}

#[test]
fn a_read_only_script_runs_on_its_own_node_once_that_is_current() {
    let mut world = prepared();
    let mut inbox = submit(&mut world, 2, eval_ro(GET));
    assert!(world.take_calls(2).is_empty());
    world.pass(10);
    assert_eq!(answer(&mut inbox), Some(value("1")));

    world.cut = vec![2];
    call(&mut world, 1, incr());
    let mut inbox = submit(&mut world, 2, eval_ro(GET));
    world.pass(4100);
    assert_eq!(code(answer(&mut inbox)), Some(Code::ClusterDown));
}

#[test]
fn a_slow_read_only_script_delays_nothing_and_can_be_killed() {
    let mut world = prepared();
    let mut slow = submit(&mut world, 1, eval_ro(SLOW_GET));
    world.pass(10);
    assert_eq!(call(&mut world, 1, incr()), Reply::Integer(2));
    assert_eq!(call(&mut world, 1, eval_ro(GET)), value("2"));
    run_worker(&mut world, 1);
    assert_eq!(answer(&mut slow), Some(value("1")));

    let [mut killed, mut late] = [0, 1].map(|_| submit(&mut world, 2, eval_ro(SLOW_GET)));
    world.pass(10);
    assert_eq!(call(&mut world, 2, command(&["SCRIPT", "KILL"])), Reply::Ok);
    assert_rejected(&answer(&mut killed).unwrap(), "SCRIPT KILL");
    world.pass(1100);
    assert_rejected(&answer(&mut late).unwrap(), "time limit");
}

#[test]
fn waiting_read_only_scripts_give_up_their_old_states_at_the_memory_limit() {
    let mut world = prepared();
    let [mut running, mut old] = [0, 1].map(|_| submit(&mut world, 1, eval_ro(SLOW_GET)));
    world.pass(10);
    assert_eq!(call(&mut world, 1, incr()), Reply::Integer(2));
    let mut current = submit(&mut world, 1, eval_ro(SLOW_GET));
    world.pass(10);
    assert_eq!(answer(&mut old), None);
    world
        .nodes
        .get_mut(&1)
        .unwrap()
        .0
        .hold_memory(1025 << 20, 1 << 30);
    run_worker(&mut world, 1);
    assert_eq!(code(answer(&mut old)), Some(Code::Busy));
    assert_eq!(answer(&mut running), Some(value("1")));
    run_worker(&mut world, 1);
    assert_eq!(answer(&mut current), Some(value("2")));
}

#[test]
fn a_lost_reply_is_resent_if_only_other_connections_have_overtaken_it() {
    let mut world = prepared();
    let mut inboxes = [eval(POLL), incr()].map(|operation| submit(&mut world, 2, operation));
    let calls = world.take_calls(2);
    world.deliver_one_way(&calls[..1]);
    let _pushed = submit(&mut world, 1, command(&["LPUSH", "jobs", "j"]));
    world.deliver_one_way(&calls[1..]);
    world.fail_calls(2, &calls);
    world.pass(200);
    assert_eq!(
        inboxes.each_mut().map(answer),
        [Some(value("j")), Some(Reply::Integer(2))]
    );
}

#[test]
fn a_key_that_a_script_found_expired_stays_expired() {
    let mut world = prepared();
    call(&mut world, 1, command(&["PEXPIRE", "n", "300"]));
    // Expiry waits for a slow script, and this one renews the key at the time at which it started.
    let renew = "for _ = 1, 1e6 do end return redis.call('PEXPIRE', 'n', 600)";
    let mut renewal = submit(&mut world, 1, eval(renew));
    world.pass(400);
    let mut read = submit(&mut world, 2, eval_ro(GET));
    world.pass(50);
    run_worker(&mut world, 1);
    assert_eq!(answer(&mut renewal), Some(Reply::Integer(1)));
    assert_eq!(answer(&mut read), Some(value("1")));

    (world.now.ticks, world.now.wall_ms) = (world.now.ticks.after(200), world.now.wall_ms + 200);
    let now = world.now;
    world.machine(1).tick(now);
    let before = last_index(&mut world);
    let mut inbox = submit(&mut world, 1, eval(GET));
    assert_eq!(last_index(&mut world), before + 1);
    world.pass(10);
    assert_eq!(answer(&mut inbox), Some(Reply::Nil));
}
