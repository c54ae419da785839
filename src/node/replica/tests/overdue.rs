//! Reads of keys that are due while something holds up the log.

use super::execution::{SLOW, with_budget};
use super::scripts::{call, command, eval, run_worker, submit};
use super::streams::{Inbox, replies};
use super::*;
use crate::kv::{DbIndex, Scan, prefix_end};
use crate::node::{Task, Tasks};

const MODES: [ReadMode; 3] = [ReadMode::Quorum, ReadMode::Lease, ReadMode::Stale];
const GET: &str = "return redis.call('GET', ARGV[1])";
const SCAN: &str = "return redis.call('SCAN', 0, 'MATCH', 't*')[2]";

/// Node 1 leads. The key `token` and the field `f` of `h` are due in 1.5 s, and `other` is not.
fn with_token() -> World {
    let mut world = with_budget();
    let commands: [&[&str]; 6] = [
        &["SCRIPT", "LOAD", GET],
        &["SCRIPT", "LOAD", SCAN],
        &["SET", "other", "v", "EX", "100"],
        &["HSET", "h", "f", "v", "g", "v"],
        &["HPEXPIRE", "h", "1500", "FIELDS", "1", "f"],
        &["SET", "token", "valid", "PX", "1500"],
    ];
    commands
        .iter()
        .for_each(|args| drop(call(&mut world, 1, command(args))));
    world
}

fn read(world: &mut World, id: u64, mode: ReadMode, args: &[&str]) -> Inbox {
    submit(world, id, Task::parse(args, mode).unwrap())
}

fn pipeline(world: &mut World, id: u64, commands: &[&[&str]]) -> Inbox {
    let (answers, inbox) = mpsc::unbounded_channel();
    let (replica, effects) = world.nodes.get_mut(&id).unwrap();
    let operations = commands.iter().map(|args| command(args));
    replica.submit_tasks(Tasks::untimed((0..).zip(operations).collect(), answers), effects);
    inbox
}

#[test]
fn reads_of_a_due_key_wait_for_a_script_and_other_reads_do_not() {
    let due: [(&[&str], Reply); 8] = [
        (&["GET", "token"], Reply::Nil),
        (&["PTTL", "token"], Reply::Integer(-2)),
        (&["EXISTS", "other", "token"], Reply::Integer(1)),
        (&["HGET", "h", "f"], Reply::Nil),
        (&["HLEN", "h"], Reply::Integer(1)),
        (&["KEYS", "t*"], Reply::List(vec![])),
        (&["EVAL_RO", GET, "0", "token"], Reply::Nil),
        (&["EVAL_RO", SCAN, "0"], Reply::List(vec![])),
    ];
    let others: [(&[&str], Reply); 4] = [
        (&["GET", "other"], value("v")),
        (&["KEYS", "o*"], Reply::List(vec![value("other")])),
        (&["EVAL_RO", GET, "0", "other"], value("v")),
        (&["DBSIZE"], Reply::Integer(3)),
    ];
    let mut world = with_token();
    let _script = submit(&mut world, 1, eval(SLOW));
    world.pass(1520);
    let mut waiting = Vec::new();
    for (id, mode) in (1..=3).flat_map(|id| MODES.map(|mode| (id, mode))) {
        for (args, expected) in &due {
            waiting.push((read(&mut world, id, mode, args), args, expected));
        }
        for (args, expected) in &others {
            let mut inbox = read(&mut world, id, mode, args);
            world.pass(20);
            assert_eq!(answer(&mut inbox).as_ref(), Some(expected), "{args:?}");
        }
    }
    world.pass(5000);
    for (inbox, args, _) in &mut waiting {
        assert_eq!(answer(inbox), None, "{args:?}");
    }
    run_worker(&mut world, 1);
    world.pass(100);
    for (mut inbox, args, expected) in waiting {
        assert_eq!(answer(&mut inbox).as_ref(), Some(expected), "{args:?}");
    }
}

/// A read just after the deadline can find the key in 0.1.5 and 0.1.6, and never does in Redis.
#[test]
fn the_wait_starts_at_the_deadline() {
    let reads: [(&[&str], Reply); 4] = [
        (&["EXISTS", "token"], Reply::Integer(0)),
        (&["GET", "token"], Reply::Nil),
        (&["KEYS", "t*"], Reply::List(vec![])),
        (&["EVAL_RO", GET, "0", "token"], Reply::Nil),
    ];
    let mut world = with_token();
    call(&mut world, 1, command(&["DEL", "h"]));
    let deadline_ms = world.machine(1).cx.store.next_key_expiry().unwrap();
    world.pass(1200);
    world.paused_disks = vec![1, 2, 3];
    let mut waiting = Vec::new();
    while (1..=3).any(|id| world.machine(id).cx.time_ms() < deadline_ms + 1) {
        world.now.ticks = world.now.ticks.after(1);
        world.now.wall_ms += 1;
        world.settle();
        for (id, mode) in (1..=3).flat_map(|id| MODES.map(|mode| (id, mode))) {
            let left_ms = deadline_ms.checked_sub(world.machine(id).cx.time_ms());
            for (args, absent) in reads.iter().filter(|_| matches!(left_ms, Some(0 | 1))) {
                let mut inbox = read(&mut world, id, mode, args);
                let mut other = read(&mut world, id, mode, &["GET", "other"]);
                world.settle();
                assert_eq!(answer(&mut other), Some(value("v")));
                let finds_key = answer(&mut inbox).map(|reply| reply != *absent);
                assert_eq!(finds_key, (left_ms == Some(1)).then_some(true), "{args:?}");
                waiting.extend(finds_key.is_none().then_some((inbox, absent)));
            }
        }
    }
    world.paused_disks.clear();
    world.pass(100);
    assert_eq!(waiting.len(), 3 * MODES.len() * reads.len());
    for (mut inbox, absent) in waiting {
        assert_eq!(answer(&mut inbox).as_ref(), Some(absent));
    }
}

#[test]
fn a_key_that_a_running_script_extends_is_never_absent() {
    let mut world = with_token();
    let persist = "for _ = 1, 1e6 do end return redis.call('PERSIST', 'token')";
    let _script = submit(&mut world, 1, eval(persist));
    world.pass(3000);
    let inboxes = MODES.map(|mode| read(&mut world, 2, mode, &["GET", "token"]));
    world.pass(100);
    run_worker(&mut world, 1);
    world.pass(100);
    for mut inbox in inboxes {
        assert_eq!(answer(&mut inbox), Some(value("valid")));
    }
}

#[test]
fn a_read_of_a_due_key_keeps_its_place_in_a_pipeline() {
    let mut world = with_token();
    let _script = submit(&mut world, 1, eval(SLOW));
    world.pass(2000);
    let mut reads = pipeline(&mut world, 2, &[&["GET", "token"], &["GET", "n"]]);
    let mut mixed = pipeline(&mut world, 1, &[&["GET", "token"], &["SET", "token", "new"]]);
    world.pass(100);
    assert_eq!(replies(&mut reads), []);
    run_worker(&mut world, 1);
    world.pass(100);
    assert_eq!(replies(&mut mixed), [Reply::Nil, Reply::Ok]);
    assert_eq!(replies(&mut reads)[1], value("1"));
}

#[test]
fn a_pipelined_read_does_not_wait_for_a_key_that_falls_due_after_it_arrived() {
    let mut world = with_budget();
    call(&mut world, 1, command(&["SET", "token", "v", "PX", "200"]));
    call(&mut world, 1, command(&["SET", "later", "v", "PX", "400"]));
    // The entry that removes `token` commits only once `later` is due too, and a script holds up the next one.
    world.paused_disks = vec![1, 2, 3];
    world.pass(150);
    let mut reads = pipeline(&mut world, 1, &[&["GET", "token"], &["GET", "later"]]);
    world.pass(20);
    let _script = submit(&mut world, 1, eval(SLOW));
    world.pass(300);
    assert_eq!(replies(&mut reads), []);
    world.paused_disks.clear();
    world.pass(100);
    assert_eq!(replies(&mut reads), [Reply::Nil, value("v")]);
}

#[test]
#[ignore = "slow"]
fn keys_expire_while_the_write_of_a_follower_is_delayed() {
    for has_lease in [false, true] {
        let mut world = with_token();
        if has_lease {
            world.reply(1, Task::command(Command::GrantLease { ttl_ms: 1200 }));
        }
        world.holds_calls = true;
        let _upload = submit(&mut world, 2, command(&["SET", "large", "v"]));
        world.pass(2000);
        for id in 1..=3 {
            assert_eq!(call(&mut world, id, command(&["GET", "token"])), Reply::Nil);
        }
        assert_eq!(world.machine(1).status().leases, u64::from(has_lease));
    }
}

#[test]
fn a_cached_key_is_invalidated_while_a_script_runs() {
    let mut world = with_token();
    let tracker = world.machine(2).reads.feeds().tracker();
    tracker.set_max_bytes(1 << 20);
    let client = tracker.register();
    tracker.on_read(client.id(), 0, &["token".into(), "other".into()]);
    let _script = submit(&mut world, 1, eval(SLOW));
    world.pass(1400);
    assert!(client.due(1).is_empty());
    world.pass(300);
    assert_eq!(client.due(1), ["token"]);
}

#[test]
fn stale_reads_omit_a_due_key_without_a_leader_and_on_stalled_disks() {
    for (cut, paused_disks) in [(vec![2], vec![]), (vec![], vec![1, 2, 3]), (vec![], vec![1, 3])] {
        let mut world = with_token();
        world.pass(1300);
        (world.cut, world.paused_disks) = (cut, paused_disks);
        world.pass(200);
        let mut held = read(&mut world, 2, ReadMode::Stale, &["GET", "token"]);
        assert_eq!(answer(&mut held), None);
        world.pass(2500);
        assert_eq!(answer(&mut held), Some(Reply::Nil));
        let reads: [(&[&str], Reply); 5] = [
            (&["GET", "token"], Reply::Nil),
            (&["GET", "other"], value("v")),
            (&["PTTL", "token"], Reply::Integer(-2)),
            (&["HLEN", "h"], Reply::Integer(1)),
            (&["EVAL_RO", GET, "0", "token"], Reply::Nil),
        ];
        for (args, expected) in reads {
            let mut inbox = read(&mut world, 2, ReadMode::Stale, args);
            world.settle();
            assert_eq!(answer(&mut inbox), Some(expected), "{args:?}");
        }
    }
}

fn list(world: &mut World, id: u64, mode: ReadMode, prefix: &'static str) -> Inbox {
    let range = Scan::new(prefix.into(), prefix_end(prefix.as_bytes()));
    let task = Task::Listing(Box::new(range), DbIndex::ZERO, mode);
    let (answers, inbox) = mpsc::unbounded_channel();
    let (replica, effects) = world.nodes.get_mut(&id).unwrap();
    replica.submit_tasks(Tasks::new(vec![(0, task)], answers, Stamp::default()), effects);
    inbox
}

/// Whether the view has `token`; `None` if there is no reply yet.
fn lists_token(inbox: &mut Inbox) -> Option<bool> {
    let Outcome::View(view) = inbox.try_recv().ok()?.outcome else {
        panic!("no view")
    };
    Some(view.scan(&Scan::new("t".into(), None)).count() > 0)
}

#[test]
fn a_listing_waits_only_for_keys_in_its_range_and_only_while_there_is_a_leader() {
    let mut world = with_token();
    let _script = submit(&mut world, 1, eval(SLOW));
    world.pass(2000);
    let mut inboxes = ["t", "o", "u"].map(|prefix| list(&mut world, 2, ReadMode::Quorum, prefix));
    let mut stale = list(&mut world, 3, ReadMode::Stale, "");
    world.pass(100);
    assert_eq!(
        inboxes.each_mut().map(|inbox| lists_token(inbox).is_some()),
        [false, true, true]
    );
    assert_eq!(lists_token(&mut stale), None);
    world.cut = vec![3];
    world.pass(3000);
    assert_eq!(lists_token(&mut stale), Some(false));
    run_worker(&mut world, 1);
    world.pass(100);
    assert_eq!(lists_token(&mut inboxes[0]), Some(false));
}
