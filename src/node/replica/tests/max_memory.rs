//! What `maxmemory` counts, and how much the leader evicts for a write. Node 1 leads.

use super::execution::with_budget;
use super::scripts::{call, command, eval, submit};
use super::*;
use crate::kv::{BEYOND_MAX_MEMORY, FeatureLevel, Policy, SetEviction, Write};

const RESIDENT_LIMIT: u64 = 64 << 20;

/// Commands with `; ` between them are a transaction.
fn operation(line: &str) -> Task {
    let steps = Vec::from_iter(line.split("; ").map(|step| Vec::from_iter(step.split(' '))));
    match &steps[..] {
        [args] => command(args),
        _ => Task::transaction(&Vec::from_iter(steps.iter().map(Vec::as_slice))).unwrap(),
    }
}

fn run(world: &mut World, line: &str) -> Reply {
    let mut inbox = submit(world, 1, operation(line));
    world.pass(300);
    answer(&mut inbox).unwrap()
}

/// The tests write to database 0.
fn configure(world: &mut World, cache: u16, max_bytes: u64) {
    assert_eq!(
        call(world, 1, Task::set_limited_cache(cache, max_bytes)),
        Reply::Ok
    );
}

fn store_counters(world: &mut World, count: usize) {
    let pairs: String = (0..count).map(|n| format!(" {n} 1")).collect();
    assert_eq!(run(world, &format!("MSET{pairs}")), Reply::Ok);
}

fn evicted(world: &mut World) -> u64 {
    world.machine(1).cx.store.cache_counts().evicted
}

#[test]
fn a_pipeline_of_small_keys_stops_at_their_memory() {
    let mut world = with_budget();
    configure(&mut world, 1, 1000);
    let mut inboxes = Vec::from_iter((0..40).map(|n| submit(&mut world, 1, operation(&format!("INCR {n}")))));
    world.pass(100);
    assert_eq!(
        answer(&mut inboxes[39]),
        Some(Reply::error(Code::Oom, BEYOND_MAX_MEMORY))
    );
    assert!((1001..1040).contains(&world.machine(1).resources().data_bytes));
    assert_eq!(
        run(&mut world, "SETBIT bits 16000 1"),
        Reply::error(Code::Oom, BEYOND_MAX_MEMORY)
    );
}

#[test]
fn a_write_gets_the_memory_that_the_entries_in_flight_free() {
    let oom = || Reply::error(Code::Oom, BEYOND_MAX_MEMORY);
    let large = "x".repeat(2000);
    for (earlier, later) in [
        ("DEL small queue", Reply::Ok),
        ("GET small; UNLINK queue", Reply::Ok),
        ("DELPREFIX qu", Reply::Ok),
        ("FLUSHALL", Reply::Ok),
        ("RPOP queue", Reply::Ok),
        ("LTRIM queue 0 0", Reply::Ok),
        ("SET queue v", Reply::Ok),
        ("EVAL return(redis.call('RPOP','queue')) 0", Reply::Ok),
        ("DEL small", oom()),
        ("LPOP queue", oom()),
    ] {
        for store in ["SET k", "EVAL return(redis.call('SET','k',ARGV[1])) 0"] {
            let mut world = with_budget();
            run(&mut world, &format!("SET small v; RPUSH queue v {large}"));
            configure(&mut world, 1, 1500);
            let half = &large[..1000];
            let lines = [earlier, &format!("{store} {half}"), &format!("SET other {half}")];
            let [_, mut first, mut second] = lines.map(|line| submit(&mut world, 1, operation(line)));
            assert!(world.machine(1).sequencer.is_empty(), "{earlier}, {store}");
            world.pass(100);
            assert_eq!(answer(&mut first), Some(later.clone()), "{earlier}, {store}");
            assert_eq!(answer(&mut second), Some(oom()), "{earlier}, {store}");
        }
    }
}

#[test]
fn small_keys_that_are_never_evicted_leave_the_rest_to_the_cache() {
    let mut world = with_budget();
    store_counters(&mut world, 1000);
    let kept_bytes = world.machine(1).cx.store.used_memory_bytes();
    configure(&mut world, 1, kept_bytes + kept_bytes / 20);
    let page = command(&["SET", "page", &"x".repeat(kept_bytes as usize / 50)]);
    assert_eq!(call(&mut world, 1, page.in_database(1).unwrap()), Reply::Ok);
    world.pass(300);
    assert_eq!(evicted(&mut world), 0);
}

#[test]
fn small_sets_count_with_their_packed_form() {
    let mut world = with_budget();
    configure(&mut world, 1, 20_000);
    let ids: String = (1_000_000..1_000_100).map(|id| format!(" {id}")).collect();
    for key in 0..25 {
        assert_eq!(run(&mut world, &format!("SADD {key}{ids}")), Reply::Integer(100));
    }
    assert!(world.machine(1).status().bytes > 30_000 && !world.has_problem(1, "maxmemory"));
    assert_eq!(run(&mut world, "COPY 0 copy"), Reply::Integer(1));
}

#[test]
fn a_value_from_level_5_counts_data_until_it_is_set_to_zero() {
    let old = SetEviction {
        others: Default::default(),
        policy: Some(Policy::AllKeysLru),
        max_memory_bytes: Some(20_000),
    };
    let mut world = World::with_old_log(1, FeatureLevel::V5, &[Write::new(old.into(), None)]);
    world.wait_for_leader();
    world.pass(200);
    store_counters(&mut world, 1000);
    assert_eq!(world.machine(1).cx.store.level(), FeatureLevel::LATEST);
    for max_bytes in [20_000, 40_000, 10_000, 0] {
        configure(&mut world, 0, max_bytes);
        assert_eq!(evicted(&mut world), 0, "{max_bytes}");
    }
    configure(&mut world, 0, 20_000);
    world.pass(500);
    assert!((450..550).contains(&world.machine(1).status().keys));
}

#[test]
fn the_log_and_the_history_scale_with_maxmemory() {
    let mut world = with_budget();
    let unlimited = world.machine(2).cx.memory.buffer_bytes();
    for (max_bytes, expected) in [
        (48 << 20, (6 << 20, 2 << 20)),
        (1000, (3 << 20, 1 << 20)),
        (0, unlimited),
    ] {
        configure(&mut world, 0, max_bytes);
        world.pass(1100);
        assert_eq!(world.machine(2).cx.memory.buffer_bytes(), expected);
    }
}

#[test]
#[ignore = "slow"]
fn after_a_lower_limit_writes_wait_only_for_their_own_size_and_the_state_still_shrinks() {
    let mut world = with_budget();
    store_counters(&mut world, 10_000);
    let _inbox = submit(&mut world, 1, Task::set_limited_cache(0, 64_000));
    while evicted(&mut world) == 0 {
        assert!(world.round());
    }
    let write = |n| operation(&format!("SETRANGE new{n} 30000 v"));
    let mut inboxes = Vec::from_iter((0..45).map(|n| submit(&mut world, 1, write(n))));
    for (n, expected) in [(0, 250_000..370_000), (40, 0..94_100)] {
        while inboxes[n].is_empty() {
            assert!(world.round());
        }
        let used = world.machine(1).cx.store.used_memory_bytes();
        assert!(expected.contains(&used), "{used} after write {n}");
    }
    world.pass(100);
    assert!(
        inboxes
            .iter_mut()
            .all(|inbox| answer(inbox) == Some(Reply::Integer(30_001)))
    );
}

/// A full cache of about 60 values of 1 MB, under `maxmemory` or else under the resident limit.
fn full_cache(max_bytes: u64) -> World {
    let mut world = with_budget();
    configure(&mut world, 0, max_bytes);
    for n in 0..65 {
        call(&mut world, 1, operation(&format!("SETRANGE {n} 999999 v")));
    }
    if max_bytes == 0 {
        for _ in 0..2 {
            world.machine(1).hold_memory(0, RESIDENT_LIMIT);
            world.pass(300);
        }
    }
    assert!(evicted(&mut world) > 0);
    world
}

#[test]
#[ignore = "slow"]
fn a_full_cache_evicts_the_size_of_a_large_write_and_serves_it() {
    for max_bytes in [0, 64_000_000] {
        for line in [
            "SETBIT k 100000000 1",
            "SETBIT k 99999999 1; SETBIT k 100000000 1",
            "SETRANGE k 12500000 v; EXPIRE k 99",
        ] {
            let mut world = full_cache(max_bytes);
            let before = evicted(&mut world);
            run(&mut world, line);
            assert_eq!(run(&mut world, "STRLEN k"), Reply::Integer(12_500_001), "{line}");
            assert!((12..=13).contains(&(evicted(&mut world) - before)), "{line}");
        }
    }
}

#[test]
fn a_write_beyond_the_target_of_a_cache_evicts_nothing() {
    for max_bytes in [0, 64_000_000] {
        let mut world = full_cache(max_bytes);
        let before = evicted(&mut world);
        for line in [
            "SETRANGE k 62000000 v",
            "SETBIT k 496000000 1",
            "SETRANGE a 31000000 v; SETRANGE b 31000000 v",
        ] {
            assert_eq!(code(Some(run(&mut world, line))), Some(Code::Oom), "{line}");
            assert_eq!(evicted(&mut world), before, "{line}");
        }
    }
}

#[test]
fn a_result_beyond_its_allocation_limit_evicts_nothing() {
    let mut world = full_cache(0);
    assert_eq!(
        run(&mut world, "SETRANGE k 19999999 v"),
        Reply::Integer(20_000_000)
    );
    let before = evicted(&mut world);
    assert_eq!(code(Some(run(&mut world, "COPY k copy"))), Some(Code::Oom));
    assert_eq!(evicted(&mut world), before);
}

#[test]
fn a_transaction_counts_the_overhead_of_each_key_once() {
    let mut world = with_budget();
    configure(&mut world, 0, 20_000);
    store_counters(&mut world, 100);
    run(&mut world, &["APPEND a v; APPEND b v"; 80].join("; "));
    assert_eq!(run(&mut world, "STRLEN b"), Reply::Integer(80));
    assert_eq!(evicted(&mut world), 0);
}

#[test]
fn the_ranges_of_one_string_count_once_unless_it_moves() {
    let mut world = with_budget();
    configure(&mut world, 0, 20_000);
    let ranges = Vec::from_iter((1..=50).map(|n| format!("SETRANGE k {} v", n * 100)));
    run(&mut world, &ranges.join("; "));
    assert_eq!(run(&mut world, "STRLEN k"), Reply::Integer(5001));
    let moved = run(&mut world, "SETRANGE a 12000 v; RENAME a b; SETRANGE a 12000 v");
    assert_eq!(code(Some(moved)), Some(Code::Oom));
    assert_eq!(evicted(&mut world), 0);
}

#[test]
fn cached_replies_leave_a_part_of_maxmemory_to_the_keys() {
    let mut world = with_budget();
    configure(&mut world, 0, 20_000);
    store_counters(&mut world, 5);
    let replies = Vec::from_iter((0..70).map(|n| {
        let write = operation("INCR n").once(n.to_string().into(), 600_000);
        call(&mut world, 1, write)
    }));
    assert_eq!(replies[30], Reply::Integer(31));
    assert_eq!(code(replies.last().cloned()), Some(Code::Oom));
    assert_eq!(run(&mut world, "SET k v"), Reply::Ok);
    assert_eq!(evicted(&mut world), 0);
}

#[test]
fn generated_scripts_neither_evict_keys_nor_block_writes() {
    let mut world = with_budget();
    configure(&mut world, 0, 20_000);
    for n in 1..=30 {
        let script = eval(&format!("return redis.call('INCR', 'n') --{n:01000}"));
        assert_eq!(call(&mut world, 1, script), Reply::Integer(n));
    }
    assert!(world.machine(1).cx.store.memory_bytes() > 20_000);
    assert_eq!(evicted(&mut world), 0);
}

/// A cache in database 0, under `maxmemory` or else under `limits.max_memory`.
fn limited(max_bytes: u64, is_strict: bool) -> World {
    let mut world = with_budget();
    configure(&mut world, 0, if is_strict { 0 } else { max_bytes });
    if is_strict {
        (1..=3).for_each(|id| world.machine(id).cx.options.max_memory_bytes = max_bytes);
    }
    world
}

#[test]
fn no_estimate_of_a_result_evicts_a_key() {
    let ids: String = (0..500).map(|id| format!(" {id:036}")).collect();
    for is_strict in [false, true] {
        let mut world = limited(u64::MAX / 4, is_strict);
        for line in ["SADD a", "SADD b", "SADD c", "SADD d", "RPUSH taken"] {
            run(&mut world, &format!("{line}{ids}"));
        }
        let max = world.machine(1).resources().data_bytes * 3 / 2;
        match is_strict {
            true => world.machine(1).cx.options.max_memory_bytes = max,
            false => configure(&mut world, 0, max),
        }
        let lines = [
            ("SUNIONSTORE all a b c d", Reply::Integer(500)),
            (
                "SORT a ALPHA LIMIT 0 2 GET # GET # GET # STORE page",
                Reply::Integer(6),
            ),
            ("COPY a taken", Reply::Integer(0)),
            (
                "SUNIONSTORE all a b; SDIFFSTORE none c d",
                Reply::List(vec![Reply::Integer(500), Reply::Integer(0)]),
            ),
            ("SET k v", Reply::Ok),
        ];
        let inboxes = lines
            .each_ref()
            .map(|(line, _)| submit(&mut world, 1, operation(line)));
        world.pass(300);
        for (mut inbox, (line, expected)) in inboxes.into_iter().zip(lines) {
            assert_eq!(answer(&mut inbox), Some(expected), "{line}, {is_strict}");
        }
        assert_eq!(evicted(&mut world), 0, "{is_strict}");
    }
}

#[test]
fn the_eviction_for_a_write_spares_its_sources() {
    let value = "v".repeat(5000);
    let policy = || SetEviction {
        others: Default::default(),
        policy: Some(Policy::VolatileTtl),
        max_memory_bytes: None,
    };
    let script = format!("return redis.call('APPEND', KEYS[1], '{value}')");
    let length = Reply::Integer(6000);
    for (write, expected) in [
        (operation(&format!("APPEND first {value}")), length.clone()),
        (command(&["EVAL", &script, "1", "first"]), length),
        (operation(&format!("SET first {value} NX")), Reply::Nil),
        (
            operation(&format!("SET other {value}; STRLEN first")),
            Reply::List(vec![Reply::Ok, Reply::Integer(1000)]),
        ),
    ] {
        let mut world = limited(20_000, true);
        call(&mut world, 1, Write::new(policy().into(), None).into());
        run(&mut world, &format!("SET first {value:.1000} EX 1000"));
        for n in 0..17 {
            run(&mut world, &format!("SET {n} {value:.1000} EX 9999"));
        }
        assert_eq!(call(&mut world, 1, write), expected);
    }
}

#[test]
fn a_write_that_only_its_own_key_could_make_space_for_gets_oom() {
    let mut world = limited(20_000, true);
    run(&mut world, "SETRANGE k 14999 v");
    let reply = run(&mut world, &format!("APPEND k {}", "v".repeat(6000)));
    assert_eq!((code(Some(reply)), evicted(&mut world)), (Some(Code::Oom), 0));
}

#[test]
fn a_full_cache_serves_a_pipeline_of_large_edits() {
    let mut world = full_cache(64_000_000);
    let edit = |n| operation(&format!("SETBIT seen:{n} 20000000 1"));
    let inboxes = Vec::from_iter((0..40).map(|n| submit(&mut world, 1, edit(n))));
    while world.round() {
        assert!(world.machine(1).cx.store.used_memory_bytes() < 66_600_000);
    }
    world.pass(500);
    for mut inbox in inboxes {
        assert_eq!(answer(&mut inbox), Some(Reply::Integer(0)));
    }
}

#[test]
fn without_eviction_the_write_that_passes_maxmemory_is_the_last() {
    let mut world = with_budget();
    configure(&mut world, 1, 20_000);
    let lines = ["SETRANGE a 11999 v", "COPY a a2", "COPY a a3"];
    let mut inboxes = lines.map(|line| submit(&mut world, 1, operation(line)));
    world.pass(300);
    let replies = inboxes.each_mut().map(|inbox| answer(inbox).unwrap());
    let oom = Reply::error(Code::Oom, BEYOND_MAX_MEMORY);
    assert_eq!(replies, [Reply::Integer(12_000), Reply::Integer(1), oom]);
}

#[test]
fn a_new_leader_without_memory_decides_on_a_retry_once_it_has_applied_its_log() {
    let once = |token: &'static str| {
        Task::command(Command::Once {
            token: token.into(),
            window_ms: 60_000,
            command: Box::new(set(token, "123456")),
        })
    };
    let (mut world, old) = World::with_leader(3, |options| options.max_memory_bytes = 10);
    assert_eq!(world.reply(old, once("a")), Reply::Ok);
    let new = 1 + old % 3;
    let _transfer = world.ask(old, Task::Transfer(Some(NodeId(new))));
    while !world.machine(new).raft().is_leader() {
        assert!(world.round());
    }
    assert!(!world.machine(new).cx.has_applied_in_term());
    let [mut retry, mut other] = ["a", "b"].map(|token| world.ask(new, once(token)));
    world.pass(100);
    assert_eq!(answer(&mut retry), Some(Reply::Ok));
    assert_eq!(code(answer(&mut other)), Some(Code::Oom));
}
