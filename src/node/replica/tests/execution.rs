//! The execution budget, and the requests and leases that wait for a long script.

use super::scripts::{call, cluster, command, eval, run_worker, submit};
use super::*;

pub(super) const SLOW: &str = "for _ = 1, 1e6 do end return redis.call('INCR', 'n')";

/// Its entry is large enough for the worker to encode it.
const LARGE: &str = "for _ = 1, 1e6 do end return redis.call('SET', 'k', string.rep('v', 1.1e6))";

pub(super) fn with_budget() -> World {
    let mut world = cluster(|_| {});
    for id in 1..=3 {
        world.machine(id).cx.options.execution_limits = Some((1 << 30, 30_000));
    }
    world
}

#[test]
fn a_script_outlasts_the_request_timeout_and_writes_that_time_out_behind_it_have_no_effect() {
    for id in [1, 2] {
        let mut world = with_budget();
        let mut script = submit(&mut world, id, eval(SLOW));
        world.pass(5000);
        let early = [1, 2, 3].map(|id| submit(&mut world, id, command(&["INCR", "n"])));
        world.pass(4100);
        for mut inbox in early {
            let Some(Reply::Error(error)) = answer(&mut inbox) else {
                panic!("no error")
            };
            assert!(
                error.code == Code::Busy && error.text.ends_with("can still take effect"),
                "{error}"
            );
        }
        let mut late = submit(&mut world, 3, command(&["INCR", "n"]));
        world.pass(3500);
        run_worker(&mut world, 1);
        assert_eq!(
            [&mut script, &mut late].map(answer),
            [1, 2].map(|n| Some(Reply::Integer(n)))
        );
    }
}

#[test]
fn a_long_script_ends_at_the_limit_or_with_script_kill_and_timeouts_return_to_normal() {
    let mut world = with_budget();
    let mut script = submit(&mut world, 2, eval(SLOW));
    world.pass(30_100);
    assert_rejected(
        &answer(&mut script).unwrap(),
        "30000 ms, limits.max_execution_time",
    );
    let mut script = submit(&mut world, 1, eval(SLOW));
    world.pass(10_000);
    assert_eq!(call(&mut world, 3, command(&["SCRIPT", "KILL"])), Reply::Ok);
    assert_rejected(&answer(&mut script).unwrap(), "SCRIPT KILL");
    world.cut = vec![1];
    let mut write = submit(&mut world, 1, command(&["INCR", "n"]));
    world.pass(4100);
    assert_eq!(code(answer(&mut write)), Some(Code::UnknownResult));
}

#[test]
fn a_script_with_a_large_heap_runs_once_on_the_worker() {
    let mut world = with_budget();
    // This host has no clock, so time advances by a microsecond for the seed of a run, and for each `TIME`.
    let source = "for _ = 1, 1e6 do end local first, t, s = redis.call('TIME')[2], {}, string.rep('x', 1e6) \
                  for n = 1, 80 do t[n] = n .. s end return first % 1000";
    let mut script = submit(&mut world, 1, eval(source));
    run_worker(&mut world, 1);
    assert_eq!(answer(&mut script), Some(Reply::Integer(1)));
}

#[test]
fn a_lease_outlasts_a_long_script_and_ends_after_it() {
    let mut world = with_budget();
    world.reply(1, Task::command(Command::GrantLease { ttl_ms: 3000 }));
    let _script = submit(&mut world, 1, eval(SLOW));
    world.pass(10_000);
    run_worker(&mut world, 1);
    for (ms, leases) in [(2500, 1), (1000, 0)] {
        world.pass(ms);
        assert_eq!(world.machine(1).status().leases, leases);
    }
}

#[test]
fn reads_wait_while_a_large_entry_is_applied_and_writes_stay_out_of_the_log() {
    let mut world = with_budget();
    world
        .nodes
        .values_mut()
        .for_each(|(_, effects)| effects.entries = Some(Vec::new()));
    let mut script = submit(&mut world, 2, eval(LARGE));
    world.pass(2000);
    run_worker(&mut world, 1);
    let [mut read, mut write] =
        [["STRLEN", "k"], ["DEL", "k"]].map(|args| submit(&mut world, 3, command(&args)));
    world.pass(10_000);
    assert_eq!(code(answer(&mut write)), Some(Code::Busy));
    let jobs = world
        .nodes
        .values_mut()
        .flat_map(|(_, effects)| effects.entries.take().unwrap());
    jobs.for_each(|job| job());
    world.pass(100);
    assert_eq!(answer(&mut script), Some(Reply::Ok));
    assert_eq!(answer(&mut read), Some(Reply::Integer(1_100_000)));
    assert_eq!(call(&mut world, 3, command(&["DEL", "k"])), Reply::Integer(1));
}

#[test]
#[ignore = "slow"]
fn the_leader_takes_the_result_of_the_worker_instead_of_applying_its_entry() {
    let many = "for n = 1, 5000 do redis.call('RPUSH', 'q', string.rep('j', ARGV[1])) redis.call('DEL', 'x') end \
                redis.call('PUBLISH', 'c', 'm') for _ = 1, 1e6 do end return redis.call('SET', 'k', 1)";
    for job_bytes in ["1", "300"] {
        let mut world = with_budget();
        world.nodes.get_mut(&1).unwrap().1.entries = Some(Vec::new());
        let mut script = submit(&mut world, 1, command(&["EVAL", many, "0", job_bytes]));
        run_worker(&mut world, 1);
        world.pass(500);
        assert_eq!(answer(&mut script), Some(Reply::Ok));
        assert!(world.nodes[&1].1.entries.as_ref().is_some_and(Vec::is_empty));
        let hashes = [1, 2, 3].map(|id| world.machine(id).cx.store.hash());
        assert_eq!(hashes, [hashes[0]; 3]);
    }
}

#[test]
fn a_deposed_leader_drops_the_result_of_the_worker() {
    let mut world = with_budget();
    let _script = submit(
        &mut world,
        1,
        eval("for _ = 1, 1e6 do end redis.call('SET', 'k', redis.call('INCR', 'n'))"),
    );
    world.cut = vec![1];
    run_worker(&mut world, 1);
    assert!(world.machine(1).cx.store.is_empty());
    world.pass(15_000);
    assert_eq!(
        call(&mut world, 2, command(&["INCRBY", "n", "10"])),
        Reply::Integer(10)
    );
    world.cut.clear();
    world.pass(3000);
    let hashes = [1, 2, 3].map(|id| world.machine(id).cx.store.hash());
    assert_eq!(hashes, [hashes[1]; 3]);
}

#[test]
fn the_next_leader_runs_a_long_script_again() {
    let mut world = with_budget();
    let mut script = submit(&mut world, 2, eval(SLOW));
    world.pass(10_000);
    world.cut = vec![1];
    world.pass(15_000);
    let leader = if world.machine(2).is_leader() { 2 } else { 3 };
    run_worker(&mut world, leader);
    assert_eq!(answer(&mut script), Some(Reply::Integer(1)));
}

#[test]
fn the_budget_follows_the_memory_of_a_quorum() {
    let mut world = with_budget();
    world.machine(1).hold_memory(0, 24 << 30);
    for (id, resident_mib) in [(2, 400), (3, 700)] {
        world.machine(id).hold_memory(resident_mib << 20, 800 << 20);
    }
    for (cut, budget_mib) in [(vec![], 100), (vec![2], 40)] {
        world.cut = cut;
        world.pass(3000);
        assert_eq!(
            world.machine(1).cx.execution_budget().unwrap().bytes() >> 20,
            budget_mib
        );
    }
}

#[test]
fn keys_expire_between_two_long_scripts() {
    let mut world = with_budget();
    call(&mut world, 1, command(&["SET", "k", "v", "PX", "500"]));
    let _scripts = [1, 2].map(|id| {
        submit(
            &mut world,
            id,
            eval("for _ = 1, 1e6 do end return redis.call('GET', 'x')"),
        )
    });
    world.pass(2000);
    world.nodes.get_mut(&1).unwrap().1.scripts.clear();
    assert_eq!(call(&mut world, 1, command(&["SCRIPT", "KILL"])), Reply::Ok);
    assert!(world.machine(1).scripts.is_running());
    assert_eq!(world.machine(1).cx.store.len(), 0);
}

#[test]
fn writes_stay_out_of_the_log_behind_any_slow_entry() {
    let mut world = super::slow_entries::with_sorted_set();
    (1..=3).for_each(|id| world.machine(id).cx.options.execution_limits = Some((1 << 30, 30_000)));
    let mut slow = submit(&mut world, 2, command(&["ZREMRANGEBYSCORE", "z", "-inf", "249"]));
    world.pass(1500);
    let waiting = [command(&["INCR", "n"]), eval(SLOW)].map(|operation| submit(&mut world, 3, operation));
    world.pass(4100);
    assert_eq!(
        waiting.map(|mut inbox| code(answer(&mut inbox))),
        [Some(Code::Busy); 2]
    );
    assert_eq!(answer(&mut slow), None);
}

#[test]
fn writes_to_a_cache_that_are_still_in_flight_do_not_make_another_write_fail() {
    let mut world = cluster(|options| options.max_memory_bytes = 10_000);
    call(&mut world, 1, Task::set_cache_database(1));
    let set = || command(&["SET", "k", &"v".repeat(6000)]);
    let writes = [set().in_database(1).unwrap(), set()].map(|write| submit(&mut world, 1, write));
    world.pass(500);
    assert_eq!(
        writes.map(|mut inbox| answer(&mut inbox)),
        [const { Some(Reply::Ok) }; 2]
    );
}

#[test]
fn a_script_is_stopped_once_it_takes_more_than_the_followers_have_free() {
    let mut world = with_budget();
    for (id, mebibytes) in [(1, 100), (2, 900), (3, 900)] {
        world.machine(id).hold_memory(mebibytes << 20, 1 << 30);
    }
    world.pass(2000);
    let mut script = submit(&mut world, 1, eval(SLOW));
    for (mebibytes, expected) in [(100, None), (350, None), (400, Some(Code::Oom))] {
        world.machine(1).hold_memory(mebibytes << 20, 1 << 30);
        world.pass(100);
        assert_eq!(code(answer(&mut script)), expected);
    }
}
