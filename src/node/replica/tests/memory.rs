//! What a leader holds back when it has little memory.

use super::execution::with_budget;
use super::scripts::{call, cluster, command, eval, submit};
use super::*;

const LIMIT: u64 = 64 << 20;

/// The set `k` is larger than the free memory.
fn with_large_set() -> World {
    let mut world = with_budget();
    for batch in 0..50 {
        let members: Vec<_> = (0..100).map(|n| format!("{batch}{n:01000}")).collect();
        let args: Vec<_> = ["SADD", "k"]
            .into_iter()
            .chain(members.iter().map(String::as_str))
            .collect();
        assert_eq!(call(&mut world, 1, command(&args)), Reply::Integer(100));
    }
    (1..=3).for_each(|id| world.machine(id).on_resident_memory(LIMIT / 8 * 9, LIMIT));
    world.pass(1100);
    world
}

#[test]
fn a_rename_in_flight_does_not_hide_a_collection_from_the_estimate() {
    let mut world = with_large_set();
    let swap = || command(&["SWAPDB", "0", "1"]);
    assert_eq!(call(&mut world, 1, swap()), Reply::Ok);
    for (renames, key) in [
        (vec![swap()], "k"),
        (
            vec![command(&["RENAME", "k", "a"]), command(&["RENAME", "a", "b"])],
            "b",
        ),
        (vec![eval("return redis.call('RENAME', 'b', 'c')")], "c"),
    ] {
        let _inboxes: Vec<_> = renames
            .into_iter()
            .map(|rename| submit(&mut world, 1, rename))
            .collect();
        let [mut large, mut small] =
            [&["SPOP", key, "3000"][..], &["SPOP", key]].map(|args| submit(&mut world, 1, command(args)));
        world.pass(100);
        assert_eq!(code(answer(&mut large)), Some(Code::Err), "{key}");
        assert!(matches!(answer(&mut small), Some(Reply::Value(_))));
    }
}

#[test]
fn large_replies_slow_down_applying_without_timeouts_or_another_leader() {
    for mut world in [with_budget(), cluster(|_| {})] {
        assert_eq!(
            call(&mut world, 1, command(&["SET", "k", &"v".repeat(1 << 20)])),
            Reply::Ok
        );
        world.machine(1).on_resident_memory(LIMIT / 8 * 9, LIMIT);
        let mut inboxes = [(); 32].map(|()| submit(&mut world, 1, command(&["GETEX", "k", "PERSIST"])));
        let term = world.machine(1).status().term;
        world.pass(1000);
        assert_eq!((inboxes[3].len(), inboxes[5].len()), (1, 0));
        world.pass(8000);
        assert!(
            inboxes
                .iter_mut()
                .all(|inbox| matches!(answer(inbox), Some(Reply::Value(_))))
        );
        assert_eq!(world.machine(1).status().term, term);
    }
}

#[test]
fn large_overwrites_are_paced_only_near_the_limit() {
    let (mut world, value) = (with_budget(), "v".repeat(1_100_000));
    for (resident_bytes, is_paced) in [(0, false), (LIMIT, true)] {
        world.machine(1).on_resident_memory(resident_bytes, LIMIT);
        let mut inboxes = [(); 2].map(|()| submit(&mut world, 1, command(&["SET", "k", &value])));
        world.settle();
        world.pass(20);
        assert_eq!(inboxes[1].is_empty(), is_paced);
        world.pass(200);
        assert!(inboxes.iter_mut().all(|inbox| answer(inbox) == Some(Reply::Ok)));
    }
}

#[test]
fn a_lease_outlasts_the_paced_writes_before_its_renewal() {
    let (mut world, value) = (with_budget(), "v".repeat(1_100_000));
    let Reply::Integer(lease) = world.reply(1, Operation::Write(Command::GrantLease { ttl_ms: 1000 })) else {
        panic!("no lease")
    };
    world.machine(1).on_resident_memory(LIMIT / 8 * 9, LIMIT);
    let _inboxes = [(); 8].map(|()| submit(&mut world, 1, command(&["DELIFEQ", "k", &value])));
    let mut renewal = world.write(
        1,
        Command::RenewLease {
            id: lease.cast_unsigned(),
        },
    );
    world.pass(1500);
    assert_eq!(answer(&mut renewal), None);
    world.pass(1000);
    assert_eq!(answer(&mut renewal), Some(Reply::Integer(1000)));
    world.pass(3000);
    assert_eq!(world.machine(1).status().leases, 0);
}

const LARGE_REPLY: &str = "return string.rep('v', 2^18)";

/// The leader has 1 MiB for each quarter of a second.
fn with_full_leader() -> World {
    let mut world = with_budget();
    for source in [LARGE_REPLY, "return 0"] {
        call(&mut world, 1, command(&["SCRIPT", "LOAD", source]));
    }
    world.machine(1).on_resident_memory(LIMIT / 8 * 9, LIMIT);
    world
}

#[test]
fn large_replies_without_an_entry_are_paced() {
    for (id, name) in [(1, "EVAL"), (2, "EVAL"), (1, "EVAL_RO")] {
        let mut world = with_full_leader();
        let mut inboxes = [(); 16].map(|()| submit(&mut world, id, command(&[name, LARGE_REPLY, "0"])));
        world.pass(500);
        assert_eq!((inboxes[8].len(), inboxes[12].len()), (1, 0), "{name} on {id}");
        world.pass(1200);
        assert!(
            inboxes
                .iter_mut()
                .all(|inbox| matches!(answer(inbox), Some(Reply::Value(_))))
        );
    }
}

#[test]
fn paced_scripts_keep_no_old_state_on_a_full_node() {
    let mut world = with_full_leader();
    let mut inboxes = [(); 24].map(|()| submit(&mut world, 1, command(&["EVAL_RO", LARGE_REPLY, "0"])));
    world.pass(100);
    call(&mut world, 1, command(&["DEL", "k"]));
    assert_eq!(code(answer(&mut inboxes[23])), Some(Code::Busy));
}

#[test]
fn large_replies_delay_other_writes_for_a_second_at_most() {
    let mut world = with_full_leader();
    let mut large = [(); 40].map(|()| submit(&mut world, 1, eval(LARGE_REPLY)));
    let others = [eval("return 0"), command(&["DEL", "n"])].map(|write| submit(&mut world, 1, write));
    world.pass(1100);
    assert_eq!(code(answer(&mut large[39])), Some(Code::Busy));
    for mut inbox in others {
        assert_eq!(answer(&mut inbox), Some(Reply::Integer(0)));
    }
}

#[test]
fn queued_scripts_are_paced_and_a_lease_outlasts_them() {
    let mut world = with_budget();
    let Reply::Integer(lease) = world.reply(1, Operation::Write(Command::GrantLease { ttl_ms: 700 })) else {
        panic!("no lease")
    };
    world.machine(1).on_resident_memory(LIMIT / 8 * 9, LIMIT);
    let source = "for _ = 1, 1e6 do end return redis.call('PUBLISH', 'c', string.rep('v', 2^19))";
    let _inboxes = [(); 13].map(|()| submit(&mut world, 1, eval(source)));
    let mut renewal = world.write(
        1,
        Command::RenewLease {
            id: lease.cast_unsigned(),
        },
    );
    for expected in [None, Some(Reply::Integer(700))] {
        for _ in 0..120 {
            world.pass(10);
            world
                .nodes
                .get_mut(&1)
                .unwrap()
                .1
                .scripts
                .drain(..)
                .for_each(|job| job());
        }
        assert_eq!(answer(&mut renewal), expected);
    }
}
