//! Scripts: the state they see, the entries logged for them, and the scheduling of slow ones.

use super::*;
use crate::node::Task;
use crate::node::context::OpenLog;

type Inbox = mpsc::UnboundedReceiver<Answer>;

const INCREMENT: &str = "local n = (redis.call('GET', 'n') or 0) + 1 redis.call('SET', 'n', n) return n";
const SLOW: &str = "local n = redis.call('INCR', 'n') for _ = 1, 1e6 do end return n";

pub(super) fn command(args: &[&str]) -> Task {
    Task::parse(args, ReadMode::Quorum).unwrap()
}

pub(super) fn eval(source: &str) -> Task {
    command(&["EVAL", source, "0"])
}

pub(super) fn submit(world: &mut World, id: u64, operation: Task) -> Inbox {
    let (answers, inbox) = mpsc::unbounded_channel();
    let (replica, effects) = world.nodes.get_mut(&id).unwrap();
    replica.submit_tasks(Tasks::untimed(vec![(7, operation)], answers), effects);
    inbox
}

pub(super) fn call(world: &mut World, id: u64, operation: Task) -> Reply {
    let mut inbox = submit(world, id, operation);
    world.pass(50);
    answer(&mut inbox).unwrap()
}

/// Node 1 leads.
pub(super) fn cluster(change: impl Fn(&mut Options) + 'static) -> World {
    let (mut world, _) = World::with_leader(3, change);
    world.transfer_to(1);
    world.pass(100);
    world
}

pub(super) fn run_worker(world: &mut World, id: u64) {
    world.pass(10);
    let jobs = std::mem::take(&mut world.nodes.get_mut(&id).unwrap().1.scripts);
    assert!(!jobs.is_empty());
    jobs.into_iter().for_each(|job| job());
    world.pass(10);
}

#[test]
fn a_script_sees_all_earlier_writes_before_they_commit() {
    let mut world = cluster(|options| options.max_pending = 1000);
    let operation = |n: i64| match n {
        _ if n < 200 || n % 3 == 0 => command(&["INCR", "n"]),
        _ if n % 7 == 0 => eval(INCREMENT).once(n.to_string().into(), 1000),
        _ => eval(INCREMENT),
    };
    let inboxes: Vec<Inbox> = (1..400).map(|n| submit(&mut world, 1, operation(n))).collect();
    world.pass(100);
    for (n, mut inbox) in (1..).zip(inboxes) {
        assert_eq!(answer(&mut inbox), Some(Reply::Integer(n)));
    }
    assert_eq!(world.machine(1).applied(), world.machine(2).applied());
}

#[test]
fn a_deposed_leader_reveals_nothing_and_forgets_its_speculation() {
    let mut world = cluster(|_| {});
    world.cut = vec![1];
    let read = command(&["EVAL_RO", "return redis.call('GET', 'n')", "0"]);
    let inboxes = [read, eval(INCREMENT)].map(|operation| submit(&mut world, 1, operation));
    world.pass(4100);
    for mut inbox in inboxes {
        assert_eq!(code(answer(&mut inbox)), Some(Code::UnknownResult));
    }
    world.cut.clear();
    world.pass(1000);
    world.transfer_to(1);
    assert_eq!(call(&mut world, 2, eval(INCREMENT)), Reply::Integer(1));
}

#[test]
fn a_retry_in_flight_does_not_run_again_and_an_invalid_session_has_no_effect() {
    let mut world = cluster(|_| {});
    let once = || eval(INCREMENT).once("t".into(), 60_000);
    let operations = [once(), once(), eval(INCREMENT).seq(99, 1), eval(INCREMENT)];
    let inboxes = operations.map(|operation| submit(&mut world, 1, operation));
    world.pass(50);
    let [first, retry, invalid, last] = inboxes.map(|mut inbox| answer(&mut inbox));
    assert_eq!([first, retry, last], [1, 1, 2].map(|n| Some(Reply::Integer(n))));
    assert_eq!(code(invalid), Some(Code::NoSession));
}

#[test]
fn writes_and_expiry_wait_for_a_slow_script_but_reads_do_not() {
    let mut world = cluster(|_| {});
    call(&mut world, 1, command(&["SET", "n", "10", "PX", "200"]));
    let mut slow = submit(&mut world, 2, eval(SLOW));
    let mut write = submit(&mut world, 2, command(&["SET", "k", "v"]));
    assert_eq!(world.reply(3, get("n")), value("10"));
    world.pass(500);
    assert_eq!(answer(&mut write), None);
    run_worker(&mut world, 1);
    assert_eq!(answer(&mut slow), Some(Reply::Integer(11)));
    assert_eq!(answer(&mut write), Some(Reply::Ok));
    // The entry has the script's time. With a later one, its INCR would have created a key without a TTL.
    assert_eq!(world.reply(3, get("n")), Reply::Nil);
}

#[test]
fn a_slow_script_starts_again_if_the_log_grows_or_the_leader_changes() {
    let mut world = cluster(|_| {});
    let mut inbox = submit(&mut world, 3, eval(SLOW));
    world.pass(10);
    OpenLog::interrupting(&mut world.machine(1).cx)
        .propose(set("n", "5"))
        .unwrap();
    run_worker(&mut world, 1);
    assert_eq!(answer(&mut inbox), Some(Reply::Integer(6)));

    let inboxes = [SLOW, INCREMENT].map(|source| submit(&mut world, 3, eval(source)));
    world.pass(10);
    world.transfer_to(2);
    run_worker(&mut world, 1);
    run_worker(&mut world, 2);
    assert_eq!(
        inboxes.map(|mut inbox| answer(&mut inbox)),
        [7, 8].map(|n| Some(Reply::Integer(n)))
    );
}

#[test]
fn many_endless_scripts_do_not_make_a_later_one_time_out() {
    let mut world = cluster(|_| {});
    let endless = || eval("redis.call('INCR', 'n') while true do end");
    let mut inboxes: Vec<Inbox> = (0..20).map(|_| submit(&mut world, 2, endless())).collect();
    let mut write = submit(&mut world, 2, eval(INCREMENT));
    world.pass(2020);
    assert_eq!(answer(&mut write), Some(Reply::Integer(1)));
    assert_rejected(&answer(&mut inboxes[0]).unwrap(), "time limit of 1000 ms");
    assert_eq!(code(answer(&mut inboxes[19])), Some(Code::Busy));
    // This returns only because the jobs were cancelled.
    run_worker(&mut world, 1);
}

#[test]
fn script_kill_works_through_a_follower_after_the_script_has_written() {
    let mut world = cluster(|_| {});
    let mut inbox = submit(&mut world, 2, eval(SLOW));
    world.pass(10);
    assert_eq!(call(&mut world, 2, command(&["SCRIPT", "KILL"])), Reply::Ok);
    assert_rejected(&answer(&mut inbox).unwrap(), "SCRIPT KILL");
    assert_eq!(call(&mut world, 2, eval(INCREMENT)), Reply::Integer(1));
}

#[test]
fn effects_over_a_limit_leave_no_trace() {
    let mut world = cluster(|options| options.max_memory_bytes = 100);
    let grow = eval("redis.call('INCR', 'n') redis.call('SETRANGE', 'k', 100, 'x')");
    let [mut rejected, mut next] = [grow, eval(INCREMENT)].map(|operation| submit(&mut world, 1, operation));
    world.pass(50);
    assert_eq!(code(answer(&mut rejected)), Some(Code::Oom));
    assert_eq!(answer(&mut next), Some(Reply::Integer(1)));

    let large = "redis.call('INCR', 'n') for i = 1, 40 do redis.pcall('SETRANGE', i, 4e6, 'x') end";
    let mut inbox = submit(&mut world, 2, eval(large));
    run_worker(&mut world, 1);
    assert_rejected(&answer(&mut inbox).unwrap(), "bytes of rewritten values");

    let wide = "local t = {} for i = 1, 7000 do t[i] = 'n' end \
                for _ = 1, 38 do redis.call('INCR', 'n') redis.call('DEL', unpack(t)) end";
    let mut inbox = submit(&mut world, 2, eval(wide));
    run_worker(&mut world, 1);
    assert_rejected(&answer(&mut inbox).unwrap(), "keys in write commands");
    assert_eq!(call(&mut world, 2, eval(INCREMENT)), Reply::Integer(2));
}

#[test]
fn a_full_disk_admits_only_scripts_that_read_or_delete() {
    let mut world = cluster(|_| {});
    call(&mut world, 1, eval(INCREMENT));
    (1..=3).rev().for_each(|id| world.free_space(id, 900));
    world.pass(1100);
    assert_eq!(
        code(Some(call(&mut world, 2, eval(INCREMENT)))),
        Some(Code::ReadOnly)
    );
    assert_eq!(
        call(&mut world, 2, eval("return redis.call('GET', 'n')")),
        value("1")
    );
    assert_eq!(
        call(&mut world, 2, eval("return redis.call('DEL', 'n')")),
        Reply::Integer(1)
    );
}

#[test]
fn a_lock_is_renewed_and_released_with_full_memory_and_full_disks() {
    let mut world = cluster(|options| options.max_memory_bytes = 100);
    assert_eq!(
        call(&mut world, 1, command(&["SET", "lock", &"x".repeat(96)])),
        Reply::Ok
    );
    (1..=3).rev().for_each(|id| world.free_space(id, 900));
    world.pass(1100);
    let renew = "return redis.call('PEXPIRE', 'lock', 9000)";
    let release =
        "redis.call('LPUSH', 'signal', 1) redis.call('PUBLISH', 'c', 1) return redis.call('DEL', 'lock')";
    for source in [renew, release] {
        assert_eq!(call(&mut world, 2, eval(source)), Reply::Integer(1));
    }
    assert_eq!(
        code(Some(call(&mut world, 2, eval(release)))),
        Some(Code::ReadOnly)
    );
}

#[test]
fn a_short_script_runs_although_little_of_its_timeout_is_left() {
    let mut world = cluster(|_| {});
    let mut inbox = submit(&mut world, 1, eval(SLOW));
    let (replica, effects) = world.nodes.get_mut(&1).unwrap();
    let mut late = replica.sequencer.pop(&mut replica.scripts).unwrap();
    let Task::Write(write) = eval(INCREMENT) else {
        panic!("not a write")
    };
    (late.write, late.deadline) = (write, replica.cx.now.ticks.after(500));
    replica.propose(late, effects);
    world.pass(50);
    assert_eq!(answer(&mut inbox), Some(Reply::Integer(1)));
}

/// Returns the next cursor and the keys.
fn scan_step(world: &mut World, id: u64, cursor: &str) -> (String, Vec<Reply>) {
    let source = "return redis.call('SCAN', ARGV[1], 'MATCH', '*:user:*1', 'COUNT', 100)";
    let reply = call(world, id, command(&["EVAL", source, "0", cursor]));
    let Reply::List(parts) = &reply else {
        panic!("{reply:?}")
    };
    let [Reply::Value(next), Reply::List(keys)] = &parts[..] else {
        panic!("{reply:?}")
    };
    (String::from_utf8(next.to_vec()).unwrap(), keys.clone())
}

#[test]
fn scan_covers_count_keys_per_step_across_deletions_and_leader_changes() {
    let mut world = cluster(|_| {});
    let key = |n: usize| format!("app:user:{n:03}");
    let pairs = (0..1000).map(|n| (key(n).into(), "v".into())).collect();
    world.reply(1, Task::command(Command::MultiSet { pairs }));
    let mut cursor = String::from("0");
    for step in 0..10 {
        let keys;
        (cursor, keys) = scan_step(&mut world, 2, &cursor);
        let expected = (0..10).map(|n| Reply::Value(key(100 * step + 10 * n + 1).into()));
        assert_eq!(keys, expected.collect::<Vec<_>>());
        assert_eq!(cursor == "0", step == 9);
        match step {
            2 => assert_eq!(
                call(&mut world, 1, command(&["RENAME", &key(300), "app:user:300x"])),
                Reply::Ok
            ),
            5 => world.transfer_to(3),
            _ => {}
        }
    }
}

#[test]
fn a_scan_restarts_if_a_new_leader_cannot_find_its_cursor() {
    let mut world = cluster(|_| {});
    let pairs = (0..300)
        .map(|n| (format!("app:user:{n:03}").into(), "v".into()))
        .collect();
    world.reply(1, Task::command(Command::MultiSet { pairs }));
    let (cursor, _) = scan_step(&mut world, 1, "0");
    call(&mut world, 1, command(&["DEL", "app:user:100"]));
    world.transfer_to(2);
    let (cursor, keys) = scan_step(&mut world, 1, &cursor);
    assert_eq!((cursor.as_str(), keys.len()), ("0", 30));
}
