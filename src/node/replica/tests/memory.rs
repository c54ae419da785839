//! What a leader holds back when it has little memory.

use super::execution::with_budget;
use super::scripts::{call, cluster, command, eval, run_worker, submit};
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
    (1..=3).for_each(|id| world.machine(id).hold_memory(LIMIT / 8 * 9, LIMIT));
    world.pass(1100);
    world
}

#[test]
#[ignore = "slow"]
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
#[ignore = "slow"]
fn a_full_node_lets_only_a_few_small_collections_lose_their_packed_form() {
    const SMALL_LIMIT: u64 = 2 << 20;
    let mut world = with_budget();
    let run = |world: &mut World, line: String| call(world, 1, command(&Vec::from_iter(line.split(' '))));
    let fields: String = (0..100).map(|n| format!(" {n} {n}")).collect();
    for key in 0..200 {
        assert_eq!(
            run(&mut world, format!("HSET {key}{fields}")),
            Reply::Integer(100)
        );
    }
    world.machine(1).hold_memory(SMALL_LIMIT / 4 * 5, SMALL_LIMIT);
    let rejected = (0..200).position(|key| {
        let reply = run(&mut world, format!("HEXPIRE {key} 999 FIELDS 1 0"));
        matches!(reply, Reply::Error(error) if error.code == Code::Oom)
    });
    assert!(matches!(rejected, Some(50..150)), "{rejected:?}");
    assert_eq!(run(&mut world, "DEL 0".into()), Reply::Integer(1));
}

#[test]
fn large_replies_slow_down_applying_without_timeouts_or_another_leader() {
    for mut world in [with_budget(), cluster(|_| {})] {
        assert_eq!(
            call(&mut world, 1, command(&["SET", "k", &"v".repeat(1 << 20)])),
            Reply::Ok
        );
        world.machine(1).hold_memory(LIMIT / 8 * 9, LIMIT);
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
        world.machine(1).hold_memory(resident_bytes, LIMIT);
        let mut inboxes = [(); 4].map(|()| submit(&mut world, 1, command(&["SET", "k", &value])));
        world.settle();
        world.pass(40);
        assert_eq!(inboxes[3].is_empty(), is_paced);
        world.pass(200);
        assert!(inboxes.iter_mut().all(|inbox| answer(inbox) == Some(Reply::Ok)));
    }
}

#[test]
#[ignore = "slow"]
fn a_large_writer_that_keeps_to_the_rate_of_its_node_delays_no_small_write() {
    for id in [1, 2] {
        let (mut world, value) = (with_budget(), "v".repeat(1_000_000));
        world.machine(1).hold_memory(LIMIT / 20 * 19, LIMIT);
        world.pass(2100);
        for _ in 0..10 {
            for (key, value) in [("large", value.as_str()), ("small", "v")] {
                let mut inbox = submit(&mut world, id, command(&["SET", key, value]));
                world.settle();
                assert_eq!(answer(&mut inbox), Some(Reply::Ok), "{key} on {id}");
            }
            let ahead_ms = world.machine(id).cx.memory.ledger().log_ahead_ms();
            assert!(ahead_ms > 0, "on {id}");
            world.pass(ahead_ms.next_multiple_of(10));
        }
    }
}

/// Has the effect of a large write on the leader, whose later deadline the next writes inherit.
fn extend_deadlines(world: &mut World, extra_ms: u64) {
    world.machine(1).cx.options.request_timeout_ms += extra_ms;
    call(world, 1, command(&["DEL", "n"]));
    world.machine(1).cx.options.request_timeout_ms -= extra_ms;
}

#[test]
#[ignore = "slow"]
fn a_lease_outlasts_the_paced_writes_before_its_renewal() {
    for extra_ms in [0, 3000] {
        let (mut world, value) = (with_budget(), "v".repeat(1_100_000));
        call(&mut world, 1, command(&["SET", "k", &value]));
        extend_deadlines(&mut world, extra_ms);
        let Reply::Integer(lease) = world.reply(1, Task::command(Command::GrantLease { ttl_ms: 1000 }))
        else {
            panic!("no lease")
        };
        world.machine(1).hold_memory(LIMIT / 8 * 9, LIMIT);
        let _inboxes = [(); 8].map(|()| submit(&mut world, 1, command(&["SET", "k", &value])));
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
}

const SLOW_LARGE_WRITE: &str =
    "for _ = 1, 1e6 do end return redis.call('PUBLISH', 'c', string.rep('v', 2^19))";
const LARGE_REPLY: &str = "return string.rep('v', 2^18)";

/// The leader has 1 MiB for each quarter of a second.
fn with_full_leader() -> World {
    let mut world = with_budget();
    for source in [LARGE_REPLY, "return 0"] {
        call(&mut world, 1, command(&["SCRIPT", "LOAD", source]));
    }
    world.machine(1).hold_memory(LIMIT / 8 * 9, LIMIT);
    world
}

/// Lets time pass while the leader's workers finish each script at once.
fn pass_with_workers(world: &mut World, ms: u64) {
    for _ in 0..ms / 10 {
        world.pass(10);
        let (_, host) = world.nodes.get_mut(&1).unwrap();
        host.scripts.drain(..).for_each(|job| job());
    }
}

#[test]
fn large_replies_without_an_entry_are_paced() {
    for (id, name) in [(1, "EVAL"), (2, "EVAL"), (1, "EVAL_RO")] {
        let mut world = with_full_leader();
        let mut inboxes = [(); 16].map(|()| submit(&mut world, id, command(&[name, LARGE_REPLY, "0"])));
        pass_with_workers(&mut world, 500);
        assert_eq!((inboxes[8].len(), inboxes[12].len()), (1, 0), "{name} on {id}");
        pass_with_workers(&mut world, 1200);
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
    for extra_ms in [0, 3000] {
        let mut world = with_full_leader();
        extend_deadlines(&mut world, extra_ms);
        let mut large = [(); 40].map(|()| submit(&mut world, 1, eval(LARGE_REPLY)));
        let others = [eval("return 0"), command(&["DEL", "n"])].map(|write| submit(&mut world, 1, write));
        world.pass(1100);
        assert_eq!(code(answer(&mut large[39])), Some(Code::Busy));
        for mut inbox in others {
            assert_eq!(answer(&mut inbox), Some(Reply::Integer(0)));
        }
    }
}

#[test]
fn queued_scripts_are_paced_and_a_lease_outlasts_them() {
    let mut world = with_budget();
    let Reply::Integer(lease) = world.reply(1, Task::command(Command::GrantLease { ttl_ms: 700 })) else {
        panic!("no lease")
    };
    world.machine(1).hold_memory(LIMIT / 8 * 9, LIMIT);
    let _inboxes = [(); 13].map(|()| submit(&mut world, 1, eval(SLOW_LARGE_WRITE)));
    let mut renewal = world.write(
        1,
        Command::RenewLease {
            id: lease.cast_unsigned(),
        },
    );
    for expected in [None, Some(Reply::Integer(700))] {
        pass_with_workers(&mut world, 1200);
        assert_eq!(answer(&mut renewal), expected);
    }
}

#[test]
fn large_replies_do_not_delay_a_read_only_script_with_a_small_one() {
    let mut world = with_full_leader();
    let large = [(); 24].map(|()| submit(&mut world, 1, command(&["EVAL_RO", LARGE_REPLY, "0"])));
    let mut small = submit(&mut world, 1, command(&["EVAL_RO", "return 0", "0"]));
    world.pass(20);
    assert_eq!(
        (answer(&mut small), large[23].len()),
        (Some(Reply::Integer(0)), 0)
    );
}

#[test]
fn a_resent_script_that_is_rejected_after_a_stall_is_told_of_its_first_attempt() {
    let mut world = with_budget();
    let mut first = submit(&mut world, 1, eval(&SLOW_LARGE_WRITE.replace("2^19", "2^20")));
    world.pass(5000);
    let mut second = submit(&mut world, 1, eval(SLOW_LARGE_WRITE));
    world.pass(3920);
    world.machine(1).hold_memory(LIMIT / 8 * 9, LIMIT);
    run_worker(&mut world, 1);
    assert_eq!(answer(&mut first), Some(Reply::Integer(0)));
    let leader = world.machine(1);
    assert!(leader.sequencer.deadline(&leader.cx).unwrap() <= leader.cx.writes_paused_until);
    world.pass(100);
    let reply = answer(&mut second);
    assert!(
        matches!(&reply, Some(Reply::Error(error)) if error.text.ends_with("can still take effect")),
        "{reply:?}"
    );
}

fn write_delay(world: &mut World, id: u64) -> Option<String> {
    world.machine(id).resources().memory.unwrap().write_delay
}

#[test]
fn a_follower_reports_and_counts_the_waits_in_its_connections() {
    let mut world = with_budget();
    world.pass(100);
    for ms in [40, 30] {
        world.machine(2).cx.memory.ledger().on_paced(ms);
    }
    world.pass(100);
    assert!(write_delay(&mut world, 2).unwrap().contains("little memory"));
    assert!(
        world
            .machine(2)
            .resources()
            .write_delay_ms
            .contains(&("memory", 40))
    );
}

#[test]
fn every_node_says_for_a_while_why_writes_were_delayed() {
    let (mut world, value) = (with_budget(), "v".repeat(1_100_000));
    assert_eq!(write_delay(&mut world, 1), None);
    world.machine(1).hold_memory(LIMIT, LIMIT);
    let _inboxes = [(); 5].map(|()| submit(&mut world, 1, command(&["DELIFEQ", "k", &value])));
    world.pass(1500);
    for id in [1, 2] {
        assert!(write_delay(&mut world, id).unwrap().contains("little memory"));
    }
    world.pass(12_000);
    assert_eq!([1, 2].map(|id| write_delay(&mut world, id)), [None, None]);
}

#[test]
fn a_large_write_waits_for_memory_that_others_hold_and_fails_only_if_it_could_never_fit() {
    let mut world = with_budget();
    let set = |mebibytes: usize| command(&["SET", "k", &"v".repeat(mebibytes << 20)]);
    world.machine(1).hold_memory(LIMIT / 4 * 3, LIMIT);
    assert_eq!(code(Some(call(&mut world, 1, set(12)))), Some(Code::Err));
    let mut replies = world
        .machine(1)
        .cx
        .memory
        .ledger()
        .open(crate::node::Account::Replies);
    for (is_released, expected) in [(false, "Busy"), (true, "Some(Ok)")] {
        replies.set(20 << 20);
        let mut inbox = submit(&mut world, 1, set(4));
        world.pass(500);
        assert_eq!(answer(&mut inbox), None);
        if is_released {
            replies.set(0);
        }
        world.pass(700);
        let reply = format!("{:?}", answer(&mut inbox));
        assert!(reply.contains(expected), "{reply}");
    }
    assert!(world.machine(1).memory_accounts().contains(&("entries", 0)));
}

#[test]
fn a_transaction_waits_for_unsettled_memory_and_gets_it_only_if_it_is_free() {
    let mut world = with_budget();
    call(&mut world, 1, command(&["SET", "a", &"v".repeat(900_000)]));
    let renames = [&["RENAME", "a", "b"][..], &["RENAME", "b", "a"]].repeat(20);
    world.machine(1).on_resident_memory(LIMIT, LIMIT);
    for (is_freed, expected) in [(false, "ExecAbort"), (true, "List([Ok")] {
        let mut inbox = submit(&mut world, 1, Task::transaction(&renames).unwrap());
        world.pass(300);
        assert_eq!(answer(&mut inbox), None);
        if is_freed {
            world.machine(1).on_resident_memory(LIMIT / 4, LIMIT);
        }
        world.pass(900);
        let reply = format!("{:?}", answer(&mut inbox));
        assert!(reply.contains(expected), "{reply}");
    }
}

#[test]
fn a_cache_fits_the_fullest_voter_and_a_passing_peak_evicts_nothing() {
    let mut world = with_budget();
    call(&mut world, 1, Task::set_cache_database(0));
    for n in 0..20 {
        call(
            &mut world,
            1,
            command(&["SETRANGE", &n.to_string(), "99999", "v"]),
        );
    }
    world.machine(1).on_resident_memory(2 * LIMIT, LIMIT);
    world.pass(300);
    assert_eq!(world.machine(1).status().keys, 20);
    world.machine(1).hold_memory(0, LIMIT);
    world.machine(3).hold_memory(0, 1_200_000);
    world.pass(1500);
    assert_eq!(world.machine(3).status().keys, 10);
}
