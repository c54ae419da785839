//! Members that are low on disk space or memory: which one leads, and which writes are admitted.

use super::*;

fn put(world: &mut World, id: u64) -> Reply {
    world.reply(id, Task::command(set("k", "v")))
}

/// Node 1 leads, and the `low` nodes have used more than half of their reserves.
fn with_low(n: u64, low: &[u64]) -> World {
    let (mut world, _) = World::with_leader(n, |_| {});
    world.transfer_to(1);
    assert_eq!(put(&mut world, 1), Reply::Ok);
    for id in low {
        world.free_space(*id, 900);
        world.free_space(*id, 400);
    }
    world.pass(100);
    world
}

#[test]
fn a_removed_data_directory_is_not_blamed_on_disk_space() {
    let (mut world, _) = World::with_leader(1, |_| {});
    world.machine(1).on_folder_gone();
    world.pass(2000);
    let problems = world.machine(1).status().problems;
    assert!(
        problems.len() == 1 && problems[0].contains("was removed") && problems[0].contains("raftline backup"),
        "{problems:?}"
    );
    assert_rejected(&put(&mut world, 1), "raftline backup");
}

#[test]
fn a_member_without_space_is_not_chosen_as_successor() {
    let (mut world, _) = World::with_leader(5, |_| {});
    world.free_space(4, 10);
    world.free_space(5, 10);
    world.pass(100);
    for _ in 0..6 {
        let term = world.machine(1).raft().term();
        assert_eq!(world.reply(1, Task::Transfer(None)), Reply::Ok);
        assert!(world.wait_for_leader() <= 3);
        assert_eq!(world.machine(1).raft().term(), term.next());
    }
    assert_rejected(
        &world.reply(1, Task::Transfer(Some(NodeId(4)))),
        "node 4 is low on disk space",
    );
}

#[test]
fn a_member_without_space_transfers_leadership_each_time_it_is_elected() {
    let mut world = with_low(3, &[]);
    world.free_space(3, 10);
    for _ in 0..3 {
        let leader = world.wait_for_leader();
        let term = world.machine(leader).raft().term();
        world.machine(leader).cx.raft.transfer(Some(NodeId(3))).unwrap();
        assert_eq!(put(&mut world, 3), Reply::Ok);
        assert_eq!(world.machine(3).raft().term(), term.next().next());
    }
}

#[test]
fn a_leader_that_runs_low_on_space_is_named_as_the_reason_to_wait_for_disks() {
    let (mut world, _) = World::with_leader(3, |options| options.commits_in_memory = true);
    world.transfer_to(1);
    world.free_space(1, 900);
    world.pass(5000);
    assert_eq!(put(&mut world, 2), Reply::Ok);
    let leader = world.wait_for_leader();
    let protection = crate::node::cluster::protection(world.machine(leader).context());
    assert_eq!(protection.differing_settings, 0);
    let warnings = protection.warnings.concat();
    assert!(warnings.ends_with("node 1 is low on disk space"), "{warnings}");
}

#[test]
fn one_follower_without_space_falls_behind_until_it_is_needed() {
    let mut world = with_low(3, &[3]);
    let before = world.machine(3).status().last_index;
    assert_eq!(put(&mut world, 3), Reply::Ok);
    world.pass(2000);
    assert_eq!(world.machine(3).status().last_index, before);
    assert!(world.has_problem(1, "node 3 is low on disk space"));
    world.cut = vec![1];
    world.pass(4000);
    assert_eq!(world.reply(3, get("k")), value("v"));
    assert_eq!(code(Some(put(&mut world, 3))), Some(Code::ReadOnly));
}

#[test]
fn without_space_on_a_quorum_only_reads_and_deletes_continue() {
    for (n, low) in [(1, &[1][..]), (3, &[2, 3]), (3, &[1, 2, 3]), (5, &[1, 2, 3])] {
        let mut world = with_low(n, low);
        let term = world.machine(1).raft().term();
        world.pass(5000);
        assert_eq!(world.machine(1).raft().term(), term, "leadership stays");
        for id in 1..=n {
            assert_eq!(code(Some(put(&mut world, id))), Some(Code::ReadOnly));
            assert_eq!(world.reply(id, get("k")), value("v"));
            assert!(world.has_problem(id, "the cluster is read-only"));
        }
        let delete = Command::Delete {
            keys: vec!["k".into()],
        };
        assert_eq!(world.reply(n, Task::command(delete)), Reply::Integer(1));
        low.iter().for_each(|id| world.free_space(*id, 10_000));
        world.pass(100);
        assert_eq!(put(&mut world, n), Reply::Ok);
    }
}

#[test]
fn a_snapshot_follows_deletes_while_space_is_low() {
    let mut world = with_low(1, &[]);
    let pairs = vec![("large".into(), vec![7; 100_000].into())];
    assert_eq!(
        world.reply(1, Task::command(Command::MultiSet { pairs })),
        Reply::Ok
    );
    assert_eq!(world.reply(1, Task::Snapshot), Reply::Ok);
    world.free_space(1, 900);
    assert_eq!(world.reply(1, Task::command(Command::FlushAll)), Reply::Ok);
    let status = world.machine(1).status();
    assert_eq!(status.snapshot_index, status.last_index);
}

#[test]
fn a_follower_that_stopped_appending_gets_a_small_snapshot_after_a_large_delete() {
    let mut world = with_low(3, &[3]);
    let pairs = vec![("large".into(), vec![7; 400_000].into())];
    assert_eq!(
        world.reply(1, Task::command(Command::MultiSet { pairs })),
        Reply::Ok
    );
    assert_eq!(world.reply(1, Task::command(Command::FlushAll)), Reply::Ok);
    world.pass(3000);
    assert_eq!(world.reply(3, get("k")), Reply::Nil);
}

#[test]
fn a_backlog_does_not_take_the_last_quarter_of_the_reserve() {
    let mut world = with_low(3, &[3]);
    world.free_space(3, 100);
    let before = world.machine(3).status().last_index;
    let pairs = vec![("large".into(), vec![7; 100_000].into())];
    assert_eq!(
        world.reply(1, Task::command(Command::MultiSet { pairs })),
        Reply::Ok
    );
    world.cut = vec![2];
    world.pass(3000);
    assert_eq!(code(Some(put(&mut world, 1))), Some(Code::ReadOnly));
    assert_eq!(world.machine(3).status().last_index, before);
}

#[test]
fn the_second_half_of_the_reserve_is_kept_for_deletes_that_find_keys() {
    for (n, low) in [(1, &[1][..]), (3, &[2, 3])] {
        let mut world = with_low(n, low);
        for useless in [
            Command::RenewLease { id: 1 },
            Command::Delete {
                keys: vec!["absent".into()],
            },
        ] {
            assert_eq!(
                code(Some(world.reply(n, Task::command(useless)))),
                Some(Code::ReadOnly)
            );
        }
        assert_eq!(world.reply(n, Task::command(Command::FlushAll)), Reply::Ok);
    }
}

fn submit(world: &mut World, id: u64, line: &str) -> mpsc::UnboundedReceiver<Answer> {
    let args: Vec<&str> = match line.strip_prefix("EVAL ") {
        Some(source) => vec!["EVAL", source, "0"],
        None => line.split(' ').collect(),
    };
    let operation = Task::parse(&args, ReadMode::Quorum).unwrap();
    let (answers, inbox) = mpsc::unbounded_channel();
    let (replica, effects) = world.nodes.get_mut(&id).unwrap();
    replica.submit_tasks(Tasks::untimed(vec![(7, operation)], answers), effects);
    inbox
}

fn call(world: &mut World, id: u64, line: &str) -> Reply {
    let mut inbox = submit(world, id, line);
    world.pass(50);
    answer(&mut inbox).unwrap()
}

/// Three nodes with data of each type. Node 1 leads.
fn with_jobs() -> World {
    let mut world = with_low(3, &[]);
    for line in [
        "RPUSH jobs a b c d e",
        "SADD tags x y",
        "HSET hash f 10",
        "ZADD due 1 f",
    ] {
        assert!(matches!(call(&mut world, 1, line), Reply::Integer(1..)));
    }
    world
}

fn limit_memory(world: &mut World, bytes: u64) {
    (1..=3).for_each(|id| world.machine(id).cx.options.max_memory_bytes = bytes);
}

fn assert_only_moves_succeed(world: &mut World, error: Code) {
    let pop_and_push = "EVAL return redis.call('RPUSH', 'fifth', redis.call('LPOP', 'jobs'))";
    for (line, reply) in [
        ("BLMOVE jobs running LEFT LEFT 1", value("a")),
        ("LMOVE jobs running LEFT LEFT", value("b")),
        ("RPOPLPUSH jobs third", value("e")),
        (
            "EVAL return redis.call('LMOVE', 'jobs', 'fourth', 'LEFT', 'LEFT')",
            value("c"),
        ),
        (pop_and_push, Reply::Integer(1)),
        ("SMOVE tags other x", Reply::Integer(1)),
        ("RENAME hash a-longer-name", Reply::Ok),
        ("LREM running 1 a", Reply::Integer(1)),
    ] {
        assert_eq!(call(world, 2, line), reply, "{line}");
    }
    for line in [
        "RPUSH running z",
        "COPY running copy",
        "EVAL redis.call('RPOPLPUSH', 'running', 'third') redis.call('SETRANGE', 'new', 70000, 'x')",
        "EVAL redis.call('LREM', 'running', 0, 'z') redis.call('SET', 'new', 'a long value')",
    ] {
        assert_eq!(code(Some(call(world, 2, line))), Some(error), "{line}");
    }
}

#[test]
fn a_queue_can_be_drained_on_full_disks() {
    for free_bytes in [900, 400] {
        let mut world = with_jobs();
        for id in [3, 2, 1] {
            world.free_space(id, 900);
            world.free_space(id, free_bytes);
        }
        world.pass(1100);
        assert_only_moves_succeed(&mut world, Code::ReadOnly);
        // These bring no delete nearer, so they do not get the second half of the reserve.
        for line in [
            "PERSIST k",
            "RPOPLPUSH running running",
            "RPOPLPUSH absent running",
        ] {
            let is_rejected = matches!(call(&mut world, 2, line), Reply::Error(_));
            assert_eq!(is_rejected, free_bytes == 400, "{line}");
        }
    }
}

#[test]
fn a_queue_can_be_drained_above_max_memory() {
    let mut world = with_jobs();
    limit_memory(&mut world, 1);
    for line in [
        "HSET hash f 20",
        "HINCRBY hash f 1",
        "ZADD due 2 f",
        "SADD tags x",
    ] {
        assert!(matches!(call(&mut world, 2, line), Reply::Integer(_)), "{line}");
    }
    assert_only_moves_succeed(&mut world, Code::Oom);
}

#[test]
fn moves_cannot_grow_a_full_state_without_bound() {
    let mut world = with_jobs();
    call(&mut world, 1, &format!("RPUSH jobs{}", " job".repeat(100)));
    limit_memory(&mut world, 1);
    let mut move_to = |n: u64| call(&mut world, 1, &format!("RPOPLPUSH jobs {n:04096}"));
    let moved = (0..100).take_while(|n| move_to(*n) == value("job")).count();
    assert_eq!(moved, 64);
    assert_eq!(code(Some(move_to(64))), Some(Code::Oom));
    assert_eq!(move_to(0), value("job"));
}

#[test]
#[ignore = "slow"]
fn pending_entries_have_an_allowance_of_their_own_in_a_full_state() {
    let mut world = with_jobs();
    let mut run = |limit_bytes: u64, line: &str| {
        limit_memory(&mut world, limit_bytes);
        match call(&mut world, 1, line) {
            Reply::Error(error) => Some(error.code),
            _ => None,
        }
    };
    let mut lines = vec!["XGROUP CREATE s g 0 MKSTREAM"];
    lines.extend(["XADD s * f v"; 300]);
    let groups: Vec<_> = (0..8).map(|group| format!("XGROUP CREATE s {group} 0")).collect();
    lines.extend(groups.iter().map(String::as_str));
    lines.into_iter().for_each(|line| assert_eq!(run(0, line), None));
    // Together these exceed the allowance for names.
    for group in 0..8 {
        assert_eq!(run(1, &format!("XREADGROUP GROUP {group} c STREAMS s >")), None);
    }
    for line in ["XAUTOCLAIM s 0 new 0 0", "LMOVE jobs running LEFT LEFT"] {
        assert_eq!(run(1, line), None, "{line}");
    }
    assert_eq!(run(0, "HSET h a 1 b 1"), None);
    assert_eq!(run(1, "HEXPIRE h 99 FIELDS 1 a"), None);
    // Strings stand in for 130,000 more pending entries. Without a limit, the state stays marked as full.
    for key in 0..17 {
        assert_eq!(
            run(0, &format!("SET filler:{key} {}", "v".repeat(1_000_000))),
            None
        );
    }
    for (line, error) in [
        ("XREADGROUP GROUP g c STREAMS s >", Some(Code::Oom)),
        ("XCLAIM s g c 0 1 FORCE", Some(Code::Oom)),
        ("XREADGROUP GROUP g c NOACK STREAMS s >", None),
        ("XREADGROUP GROUP 1 c STREAMS s 0", None),
        ("XAUTOCLAIM s 1 another 0 0", None),
        ("HEXPIRE h 999 FIELDS 1 a", None),
        ("HEXPIRE h 999 FIELDS 1 b", Some(Code::Oom)),
        ("HGETEX h EX 999 FIELDS 1 b", Some(Code::Oom)),
    ] {
        assert_eq!(run(1, line), error, "{line}");
    }
}

/// Writes 2 MB of log to a volume that has 1 MB above the reserve. Returns the least that was left of that.
fn least_space_left(value_bytes: usize) -> u64 {
    const RESERVE: u64 = 10 << 20;
    let (mut world, _) = World::with_leader(1, |options| options.min_free_space_bytes = RESERVE);
    let disk = &mut world.nodes.get_mut(&1).unwrap().1.disk;
    disk.storage.set_reserve(RESERVE);
    disk.fs.set_free_space_bytes(Some(RESERVE + (1 << 20)));
    let mut least = u64::MAX;
    for n in 0..(2 << 20) / (value_bytes + 512) {
        let pairs = vec![((n % 10).to_string().into(), vec![7; value_bytes].into())];
        let mut inbox = world.write(1, Command::MultiSet { pairs });
        world.settle();
        assert_eq!(answer(&mut inbox), Some(Reply::Ok), "write {n}");
        let storage = &mut world.nodes.get_mut(&1).unwrap().1.disk.storage;
        let free_bytes = storage.free_space_bytes().unwrap();
        least = least.min(free_bytes);
        // As the disk thread does after a snapshot.
        if n % 10 == 0 && storage.is_space_tight() {
            storage.release_redundant().unwrap().remove().unwrap();
        }
        world.free_space(1, free_bytes);
    }
    least.saturating_sub(RESERVE)
}

#[test]
fn the_log_is_compacted_before_it_reaches_the_reserve() {
    for value_bytes in [10, 10_000] {
        assert!(least_space_left(value_bytes) > 100_000, "{value_bytes}");
    }
}

const RESIDENT_LIMIT: u64 = 100 << 20;

/// That much besides the log and the history.
fn use_memory(world: &mut World, mebibytes: u64) {
    let leader = world.machine(1);
    leader.count_memory(0);
    let accounts = leader.memory_accounts().into_iter();
    let buffers: u64 = accounts
        .filter(|(name, _)| ["log", "history"].contains(name))
        .map(|(_, bytes)| bytes)
        .sum();
    leader.hold_memory((mebibytes << 20) + buffers, RESIDENT_LIMIT);
}

#[test]
fn resident_memory_is_a_problem_first_and_then_stops_growth() {
    let mut world = with_jobs();
    for (mebibytes, is_problem) in [(89, false), (90, true)] {
        use_memory(&mut world, mebibytes);
        assert_eq!(
            world.has_problem(1, "max_resident_memory allows 100MiB"),
            is_problem
        );
        assert_eq!(call(&mut world, 2, &format!("SET {mebibytes} v")), Reply::Ok);
    }
    use_memory(&mut world, 120);
    assert_rejected(&call(&mut world, 2, "SET new v"), "limits.max_resident_memory");
    assert_eq!(call(&mut world, 2, "SET k w"), Reply::Ok);
    assert_only_moves_succeed(&mut world, Code::Oom);
    use_memory(&mut world, 50);
    assert_eq!(call(&mut world, 2, "SET new v"), Reply::Ok);
    assert!(!world.has_problem(1, "max_resident_memory"));
}

#[test]
fn deleted_data_can_be_replaced_unless_the_process_stays_critical() {
    let mut world = with_jobs();
    let fill = |world: &mut World, key: &str| call(world, 2, &format!("SETRANGE {key} 99999 x"));
    assert_eq!(fill(&mut world, "a"), Reply::Integer(100_000));
    use_memory(&mut world, 100);
    assert_eq!(code(Some(fill(&mut world, "b"))), Some(Code::Oom));
    for (old, new, mebibytes) in [("a", "b", 100), ("b", "c", 111)] {
        assert_eq!(call(&mut world, 2, &format!("DEL {old}")), Reply::Integer(1));
        use_memory(&mut world, mebibytes);
        assert_eq!(fill(&mut world, new) == Reply::Integer(100_000), mebibytes == 100);
    }
}

#[test]
fn writes_in_flight_count_toward_resident_memory() {
    let mut world = with_jobs();
    use_memory(&mut world, 99);
    let mut inboxes = [0, 1, 2].map(|key| submit(&mut world, 1, &format!("SETRANGE {key} 399999 x")));
    world.pass(50);
    let [first, second, third] = inboxes.each_mut().map(answer);
    assert_eq!([first, second], [const { Some(Reply::Integer(400_000)) }; 2]);
    assert_eq!(code(third), Some(Code::Oom));
}

#[test]
fn estimates_for_copies_reject_nothing_far_from_the_resident_limit() {
    let mut world = with_jobs();
    let member = "m".repeat(500_000);
    assert_eq!(
        call(&mut world, 1, &format!("ZADD due 2 {member}")),
        Reply::Integer(1)
    );
    use_memory(&mut world, 80);
    let inboxes: Vec<_> = (0..50)
        .map(|n| submit(&mut world, 1, &format!("ZRANGESTORE top{n} due 0 0")))
        .collect();
    world.pass(1000);
    for mut inbox in inboxes {
        assert_eq!(answer(&mut inbox), Some(Reply::Integer(1)));
    }
}

#[test]
fn copies_count_in_full_although_they_share_memory() {
    let mut world = with_jobs();
    assert_eq!(
        call(&mut world, 1, "SETRANGE big 99999 x"),
        Reply::Integer(100_000)
    );
    let measure = |world: &mut World| world.machine(1).hold_memory(1000, 1 << 20);
    measure(&mut world);
    let mut inboxes: Vec<_> = (0..20)
        .map(|n| submit(&mut world, 1, &format!("COPY big copy{n}")))
        .collect();
    world.pass(100);
    let replies: Vec<_> = inboxes.iter_mut().map(|inbox| answer(inbox).unwrap()).collect();
    // A pipeline shares one allocation limit.
    assert_eq!(replies[..5], [const { Reply::Integer(1) }; 5]);
    assert!(
        replies[5..]
            .iter()
            .all(|reply| code(Some(reply.clone())) == Some(Code::Oom))
    );
    for n in 5..9 {
        assert_eq!(
            call(&mut world, 1, &format!("COPY big copy{n}")),
            Reply::Integer(1)
        );
    }
    assert_rejected(
        &call(&mut world, 1, "COPY big late"),
        "limits.max_resident_memory",
    );
    measure(&mut world);
    assert!(world.has_problem(1, "max_resident_memory"));
    assert_eq!(call(&mut world, 1, "DEL copy0 copy1"), Reply::Integer(2));
    measure(&mut world);
    assert_eq!(call(&mut world, 1, "COPY big late"), Reply::Integer(1));
}

#[test]
fn a_pipeline_of_large_results_waits_for_measurements() {
    let mut world = with_jobs();
    assert_eq!(
        call(&mut world, 1, &format!("SADD set {}", "x".repeat(100_000))),
        Reply::Integer(1)
    );
    let mut inboxes: Vec<_> = (0..30)
        .map(|n| submit(&mut world, 2, &format!("SUNIONSTORE union{n} set")))
        .collect();
    // The process takes five times the size of its state.
    let resident_bytes = |world: &mut World| 5 * world.machine(1).status().bytes;
    for _ in 0..200 {
        let bytes = resident_bytes(&mut world);
        world.machine(1).hold_memory(bytes, 5 << 20);
        world.pass(10);
    }
    assert!((4 << 20..6 << 20).contains(&resident_bytes(&mut world)));
    assert_eq!(answer(&mut inboxes[0]), Some(Reply::Integer(1)));
    assert_eq!(code(answer(&mut inboxes[29])), Some(Code::Oom));
}

#[test]
fn growth_stops_when_the_quorum_needs_a_follower_at_its_resident_limit() {
    let mut world = with_jobs();
    let measure = |world: &mut World, id, mebibytes: u64| {
        world.machine(id).hold_memory(mebibytes << 20, RESIDENT_LIMIT);
        world.pass(200);
    };
    measure(&mut world, 2, 120);
    assert_eq!(call(&mut world, 1, "SET first v"), Reply::Ok);
    measure(&mut world, 3, 120);
    assert_rejected(
        &call(&mut world, 1, "SET second v"),
        "a follower that the quorum needs",
    );
    assert_only_moves_succeed(&mut world, Code::Oom);
    measure(&mut world, 3, 50);
    assert_eq!(call(&mut world, 1, "SET second v"), Reply::Ok);
}

#[test]
fn pipelined_edits_share_the_free_resident_memory_on_every_node() {
    let mut world = with_jobs();
    use_memory(&mut world, 89);
    let mut inboxes = [0, 1, 2, 3].map(|key| submit(&mut world, 1, &format!("SETBIT {key} 40000000 1")));
    world.pass(500);
    let [first, second, third, fourth] = inboxes.each_mut().map(|inbox| answer(inbox).unwrap());
    assert_eq!([first, second], [const { Reply::Integer(0) }; 2]);
    for reply in [third, fourth] {
        assert_rejected(&reply, "limits.max_resident_memory");
    }
    assert_eq!(world.machine(1).applied(), world.machine(2).applied());
}

#[test]
#[ignore = "slow"]
fn scripts_that_take_jobs_have_bounded_headroom_in_a_full_store() {
    let mut world = with_jobs();
    limit_memory(&mut world, 1);
    let mut take = |queue: &str, n: usize| {
        let script = format!(
            "EVAL redis.call('RPOPLPUSH', '{queue}', 'q{n}') redis.call('SETRANGE', {n}, 60000, 'x')"
        );
        call(&mut world, 2, &script)
    };
    assert_rejected(&take("empty", 0), "limits.max_memory");
    let queue = |n: usize| n.checked_sub(1).map_or("jobs".into(), |last| format!("q{last}"));
    let taken = (0..400).take_while(|n| take(&queue(*n), *n) == Reply::Nil);
    assert_eq!(taken.count(), (16_usize << 20).div_ceil(60_000));
}

#[test]
fn a_script_may_outgrow_the_margin_of_a_cache_and_the_eviction_follows() {
    let mut world = with_jobs();
    limit_memory(&mut world, 100_000);
    super::scripts::submit(&mut world, 1, Task::set_cache_database(0));
    world.pass(50);
    for n in 0..20 {
        assert_eq!(
            call(&mut world, 2, &format!("SETRANGE {n} 9999 x")),
            Reply::Integer(10_000)
        );
    }
    let script = "EVAL return redis.call('SETRANGE', 'large', 49999, 'x')";
    assert_eq!(call(&mut world, 2, script), Reply::Integer(50_000));
    world.pass(200);
    assert!(world.machine(1).status().bytes < 100_000);
}

#[test]
fn a_rough_estimate_evicts_nothing() {
    let mut world = with_jobs();
    super::scripts::submit(&mut world, 1, Task::set_cache_database(0));
    assert_eq!(
        call(&mut world, 1, &format!("ZADD due 2 {}", "m".repeat(340_000))),
        Reply::Integer(1)
    );
    limit_memory(&mut world, 1 << 30);
    world.machine(1).hold_memory(700_000, 1_000_000);
    assert_eq!(call(&mut world, 1, "ZRANGESTORE top due 0 0"), Reply::Integer(1));
    assert_eq!(world.machine(1).cx.store.cache_counts().evicted, 0);
}

#[test]
fn no_write_waits_for_an_empty_cache() {
    let mut world = with_jobs();
    super::scripts::submit(&mut world, 1, Task::set_cache_database(1));
    assert_eq!(
        call(&mut world, 1, "SETRANGE big 98999 x"),
        Reply::Integer(99_000)
    );
    limit_memory(&mut world, 100_000);
    let _inboxes = ["SET a v", "SET b v"].map(|line| submit(&mut world, 1, line));
    assert_eq!(world.machine(1).sequencer.len(), 0);
}

#[test]
fn a_transaction_is_limited_by_what_it_stores_and_not_by_its_estimate() {
    let mut world = with_jobs();
    assert_eq!(
        call(&mut world, 1, &format!("ZADD due 2 {}", "m".repeat(500_000))),
        Reply::Integer(1)
    );
    use_memory(&mut world, 80);
    for (offset, fits) in [("0", true), ("30000000", false)] {
        let mut steps: Vec<&[&str]> = vec![&["ZRANGESTORE", "top", "due", "0", "0"]; 50];
        let padding = ["SETRANGE", "flag", offset, "x"];
        steps.push(&padding);
        let mut inbox = super::scripts::submit(&mut world, 1, Task::transaction(&steps).unwrap());
        world.pass(200);
        match answer(&mut inbox).unwrap() {
            Reply::List(_) => assert!(fits),
            error => assert_eq!((code(Some(error)), fits), (Some(Code::Oom), false)),
        }
    }
}
