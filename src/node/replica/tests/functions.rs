//! Function libraries as replicated state, and slow functions.

use super::scripts::{call, cluster, command, run_worker, submit};
use super::*;

const LIBRARY: &str = "#!lua name=lib
    local calls = 0
    redis.register_function('count', function(keys, args)
        calls = calls + 1
        for _ = 1, args[1] do end
        return redis.call('INCRBY', keys[1], calls)
    end)
    redis.register_function{function_name = 'get', flags = {'no-writes'},
        callback = function(keys) return redis.call('GET', keys[1]) end}";

fn loaded() -> World {
    let mut world = cluster(|_| {});
    assert_eq!(
        call(&mut world, 2, command(&["FUNCTION", "LOAD", LIBRARY])),
        value("lib")
    );
    world
}

#[test]
fn a_library_survives_a_snapshot_a_restart_and_a_new_leader() {
    let mut world = loaded();
    assert_eq!(world.reply(3, Task::Snapshot), Reply::Ok);
    world.restart(3);
    world.pass(1100);
    world.transfer_to(3);
    assert_eq!(
        call(&mut world, 2, command(&["FCALL", "count", "1", "n", "0"])),
        Reply::Integer(1)
    );
    assert_eq!(
        call(&mut world, 2, command(&["FCALL_RO", "get", "1", "n"])),
        value("1")
    );
    world.pass(500);
    let [first, restarted] =
        [1, 3].map(|id| (world.machine(id).applied(), world.machine(id).cx.store.hash()));
    assert_eq!(first, restarted);
}

#[test]
fn a_function_that_starts_again_on_the_worker_does_not_see_its_first_attempt() {
    let mut world = loaded();
    let mut inbox = submit(&mut world, 2, command(&["FCALL", "count", "1", "n", "1e6"]));
    run_worker(&mut world, 1);
    assert_eq!(answer(&mut inbox), Some(Reply::Integer(1)));
}

#[test]
fn a_slow_function_can_be_seen_and_killed_through_a_follower() {
    let mut world = loaded();
    let mut inbox = submit(&mut world, 2, command(&["FCALL", "count", "1", "n", "1e9"]));
    world.pass(10);
    let stats = format!("{:?}", call(&mut world, 3, command(&["FUNCTION", "STATS"])));
    assert!(stats.contains("fcall") && stats.contains("1e9"), "{stats}");
    assert_eq!(call(&mut world, 3, command(&["FUNCTION", "KILL"])), Reply::Ok);
    assert_rejected(&answer(&mut inbox).unwrap(), "FUNCTION KILL");
    assert_eq!(world.reply(3, get("n")), Reply::Nil);
}
