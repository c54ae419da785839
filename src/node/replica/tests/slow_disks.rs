//! Requests while disks or whole processes pause.

use super::scripts::{call, cluster, command, eval, run_worker, submit};
use super::*;
use crate::kv::Write;
use crate::node::api::{Answers, Task, Tasks, TrackedReads, Withdrawal};

/// Node 1 leads, and requests wait for disks as they do by default.
fn patient(nodes: u64) -> World {
    let mut world = match nodes {
        1 => World::with_leader(1, |_| {}).0,
        _ => cluster(|_| {}),
    };
    (1..=nodes).for_each(|id| world.machine(id).cx.options.disk_wait_ms = 56_000);
    world
}

#[test]
#[ignore = "slow"]
fn writes_outlast_a_pause_of_any_disks() {
    let pauses: [(u64, &[u64]); 6] = [
        (1, &[1]),
        (3, &[1, 2, 3]),
        (3, &[2, 3]),
        (3, &[1, 2]),
        (3, &[1]),
        (3, &[2]),
    ];
    for (nodes, paused) in pauses {
        let mut world = patient(nodes);
        let (term, mut inboxes) = (world.machine(1).raft().term(), Vec::new());
        world.paused_disks = paused.to_vec();
        for _ in 0..5 {
            for id in 1..=nodes {
                inboxes.push(submit(&mut world, id, command(&["INCR", "n"])));
                inboxes.push(submit(&mut world, id, eval("return redis.call('INCR', 'n')")));
            }
            world.pass(3000);
        }
        world.paused_disks.clear();
        world.pass(1000);
        let counts = inboxes.iter_mut().map(|inbox| match answer(inbox) {
            Some(Reply::Integer(count)) => count as u64,
            other => panic!("{other:?} with the disks {paused:?} of {nodes}"),
        });
        assert_eq!(counts.collect::<BTreeSet<_>>(), (1..=10 * nodes).collect());
        let has_better_disks = (nodes, paused) == (3, &[1]);
        assert_eq!(world.machine(1).raft().term() > term, has_better_disks);
    }
}

#[test]
#[ignore = "slow"]
fn reads_continue_and_a_blocking_pop_outlasts_its_own_timeout() {
    for id in [1, 2] {
        let mut world = patient(3);
        call(&mut world, 1, command(&["RPUSH", "backlog", "job"]));
        let idle = submit(&mut world, id, command(&["BRPOP", "empty", "2"]).blocking(1));
        world.pass(100);
        world.paused_disks = vec![1, 2, 3];
        let busy = submit(&mut world, id, command(&["BRPOP", "backlog", "2"]).blocking(2));
        let _push = submit(&mut world, 3, command(&["RPUSH", "empty", "job"]));
        for _ in 0..10 {
            world.pass(1000);
            assert_eq!(
                call(&mut world, id, command(&["LLEN", "backlog"])),
                Reply::Integer(1)
            );
        }
        world.paused_disks.clear();
        world.pass(2000);
        let [idle, busy] = [idle, busy].map(|mut inbox| answer(&mut inbox).unwrap());
        assert_eq!(busy, Reply::List(vec![value("backlog"), value("job")]));
        match call(&mut world, 1, command(&["LLEN", "empty"])) {
            Reply::Integer(0) => assert_eq!(idle, Reply::List(vec![value("empty"), value("job")])),
            _ => assert_eq!(idle, Reply::null_array()),
        }
    }
}

#[test]
fn a_write_waits_for_a_minute_and_later_ones_do_not_wait_for_the_dead_disk() {
    let mut world = patient(1);
    world.paused_disks = vec![1];
    for timeout_ms in [60_000, 4000] {
        let mut write = world.write(1, set("k", "v"));
        world.pass(timeout_ms - 100);
        assert_eq!(answer(&mut write), None);
        world.pass(300);
        assert_eq!(code(answer(&mut write)), Some(Code::UnknownResult));
    }
}

#[test]
#[ignore = "slow"]
fn a_partition_a_full_disk_and_an_explicit_timeout_end_the_wait() {
    let causes: [fn(&mut World, u64); 3] = [
        |world, id| world.cut = vec![id],
        |world, _| (1..=3).for_each(|id| world.free_space(id, 0)),
        |world, id| world.machine(id).cx.options.disk_wait_ms = 0,
    ];
    for (cause, id) in causes.into_iter().flat_map(|cause| [(cause, 1), (cause, 2)]) {
        let mut world = patient(3);
        world.paused_disks = vec![1, 2, 3];
        let mut write = world.write(id, set("k", "v"));
        world.pass(100);
        cause(&mut world, id);
        world.pass(5100);
        assert_eq!(code(answer(&mut write)), Some(Code::UnknownResult));
    }
}

#[test]
fn a_follower_that_is_cut_off_after_its_disk_has_stalled_stops_waiting() {
    let mut world = patient(3);
    world.paused_disks = vec![1, 2, 3];
    let mut write = world.write(2, set("k", "v"));
    world.pass(5000);
    assert_eq!(answer(&mut write), None);
    world.cut = vec![2];
    world.pass(5300);
    assert_eq!(code(answer(&mut write)), Some(Code::UnknownResult));
}

#[test]
fn a_node_whose_disk_hangs_alone_fails_its_reads_after_two_timeouts() {
    for id in [1, 2] {
        let mut world = patient(3);
        world.paused_disks = vec![id];
        for _ in 0..3 {
            call(&mut world, 3, command(&["INCR", "n"]));
            world.pass(1000);
        }
        for timeout_ms in [5000, 4000] {
            let mut read = submit(&mut world, id, command(&["GET", "n"]));
            world.pass(timeout_ms - 500);
            assert_eq!(answer(&mut read), None, "node {id}");
            world.pass(1000);
            assert_eq!(code(answer(&mut read)), Some(Code::ClusterDown), "node {id}");
        }
    }
}

#[test]
fn reads_continue_when_expiry_has_filled_the_disks() {
    // The leader's last segment can be the first to fill up.
    for full in [vec![1], vec![1, 2, 3]] {
        let mut world = patient(3);
        call(&mut world, 1, command(&["SET", "k", "v"]));
        call(&mut world, 1, command(&["SET", "due", "v", "PX", "1000"]));
        for id in [3, 2, 1] {
            world.free_space(id, 0);
            world.pass(100);
        }
        world.paused_disks = full;
        world.pass(10_000);
        assert!(world.machine(1).is_leader());
        (1..=3).for_each(|id| assert_eq!(world.reply(id, get("k")), value("v")));
    }
}

/// Sends the lines on a new connection, which gives up after `wait_ms`.
fn give_up(world: &mut World, id: u64, lines: &[&[&str]], wait_ms: u64) {
    let (answers, _inbox) = mpsc::unbounded_channel();
    for line in lines {
        let (replica, effects) = world.nodes.get_mut(&id).unwrap();
        replica.submit_tasks(
            Tasks::pipelined(vec![(7, command(line))], answers.clone()),
            effects,
        );
    }
    world.pass(wait_ms);
    withdraw(world, id, answers);
}

fn withdraw(world: &mut World, id: u64, answers: Answers) {
    submit_task(world, id, Task::Withdraw(Withdrawal::Waiting), answers);
}

fn submit_task(world: &mut World, id: u64, task: Task, answers: Answers) {
    let (replica, effects) = world.nodes.get_mut(&id).unwrap();
    replica.submit_tasks(Tasks::new(vec![(0, task)], answers, Stamp::default()), effects);
}

#[test]
#[ignore = "slow"]
fn only_the_first_and_the_last_attempt_of_a_write_outlast_a_pause_of_the_disks() {
    let pauses: [(u64, &[u64]); 4] = [(1, &[1]), (3, &[1, 2, 3]), (3, &[2, 3]), (3, &[1, 2])];
    let clients = |pause @ (nodes, _)| (1..=nodes).flat_map(move |id| [1100, 5000].map(|ms| (pause, id, ms)));
    for ((nodes, paused), id, wait_ms) in pauses.into_iter().flat_map(clients) {
        let mut world = patient(nodes);
        world.paused_disks = paused.to_vec();
        for _ in 0..3 {
            give_up(&mut world, id, &[&["INCR", "n"], &["INCR", "n"]], wait_ms);
        }
        let mut last = submit(&mut world, id, command(&["INCR", "n"]));
        world.pass(3000);
        world.paused_disks.clear();
        world.pass(1000);
        assert_eq!(
            answer(&mut last),
            Some(Reply::Integer(3)),
            "node {id}, the disks {paused:?}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn a_lock_that_is_renewed_in_time_outlasts_a_pause_of_the_disks() {
    let renewals: [&[&str]; 2] = [
        &["PEXPIRE", "lock", "60000"],
        &["EVAL", "return redis.call('PEXPIRE', 'lock', 60000)", "0"],
    ];
    for (nodes, id) in [(1, 1), (3, 1), (3, 2)] {
        for renewal in renewals {
            let mut world = patient(nodes);
            call(&mut world, id, command(&["SET", "lock", "mine", "PX", "3000"]));
            world.paused_disks = (1..=nodes).collect();
            let _first = submit(&mut world, id, command(&["INCR", "n"]));
            world.pass(2000);
            let mut renewed = submit(&mut world, id, command(renewal));
            world.pass(5000);
            world.paused_disks.clear();
            world.pass(1000);
            assert_eq!(
                answer(&mut renewed),
                Some(Reply::Integer(1)),
                "node {id}: {renewal:?}"
            );
            assert_eq!(world.reply(id, get("lock")), value("mine"));
        }
    }
}

#[test]
fn no_resend_delays_a_renewal() {
    let plain: &[&str] = &["PEXPIRE", "lock", "4000"];
    let script: &[&str] = &["EVAL", "return redis.call('PEXPIRE', KEYS[1], 4000)", "1", "lock"];
    let (counter, rival): (&[&str], &[&str]) = (&["INCR", "n"], &["SET", "lock", "other", "NX"]);
    let rival_script: &[&str] = &[
        "EVAL",
        "return redis.call('SETNX', KEYS[1], 1) + redis.call('INCR', 'n')",
        "1",
        "lock",
    ];
    for (resent, renewal) in [
        (rival_script, script),
        (counter, plain),
        (counter, script),
        (rival, script),
        (plain, plain),
    ] {
        let mut world = patient(1);
        call(&mut world, 1, command(&["SET", "lock", "mine", "PX", "4000"]));
        world.paused_disks = vec![1];
        give_up(&mut world, 1, &[resent], 2000);
        let _writes = [resent, renewal].map(|line| submit(&mut world, 1, command(line)));
        world.pass(3000);
        world.paused_disks.clear();
        world.pass(100);
        assert_eq!(
            world.reply(1, get("lock")),
            value("mine"),
            "{resent:?}, {renewal:?}"
        );
    }
}

/// Sends a pipeline to node 1 on a new connection. `|` separates its batches, and `;` their commands.
fn send_pipeline(world: &mut World, pipeline: &str) -> Answers {
    let (answers, _) = mpsc::unbounded_channel();
    for (n, batch) in pipeline.split('|').enumerate() {
        let writes = batch
            .split(';')
            .map(|line| Write::new(kv::Mutation::parse(line.trim()), None).into());
        let mut tasks = Tasks::new((0..).zip(writes).collect(), answers.clone(), Stamp::default());
        tasks.in_flight.writes = n > 0;
        tasks.in_flight.connection = world.now.ticks.0 as u32;
        let (replica, effects) = world.nodes.get_mut(&1).unwrap();
        replica.submit_tasks(tasks, effects);
    }
    answers
}

#[test]
fn a_pipeline_renews_in_time_beside_abandoned_ones() {
    let pipelines = [
        "INCR n; PEXPIRE lock 4000",
        "PEXPIRE lock 4000; INCR n",
        "INCRBY n 2; PEXPIRE lock 4000",
        "INCR a; SET lock mine XX PX 4000",
        "INCR a; INCR b | PEXPIRE lock 4000",
        "INCR a; INCR b | INCR c | SET lock mine XX",
    ];
    for pipeline in pipelines {
        let mut world = patient(1);
        call(&mut world, 1, command(&["SET", "lock", "mine", "PX", "4000"]));
        world.paused_disks = vec![1];
        let partial = send_pipeline(&mut world, "INCR other");
        give_up(&mut world, 1, &[&["INCR", "n"]], 2000);
        submit_task(&mut world, 1, Task::Withdraw(Withdrawal::Resends), partial);
        let _resend = submit(&mut world, 1, command(&["INCR", "n"]));
        send_pipeline(&mut world, pipeline);
        world.pass(3000);
        world.paused_disks.clear();
        world.pass(100);
        assert_eq!(world.reply(1, get("lock")), value("mine"), "{pipeline}");
    }
}

#[test]
fn a_pipeline_whose_start_preceded_the_pause_applies_twice() {
    // The first client has appended "ab", and gives up on "c". So do the others, except the last.
    let (whole, split) = (
        "APPEND k a; APPEND k b; APPEND k c",
        "APPEND k a; APPEND k b | APPEND k c",
    );
    let cases: [(&[&str], &str, &str); 5] = [
        (&[whole], whole, "abcabc"),
        (&[whole; 3], whole, "abcabc"),
        (&[split; 3], whole, "abcabc"),
        (&["APPEND k x; APPEND k c"], whole, "abcxcabc"),
        (&["APPEND k a; APPEND k a"], whole, "abcaaabc"),
    ];
    for (attempts, last, expected) in cases {
        let mut world = patient(1);
        call(&mut world, 1, command(&["SET", "k", "ab"]));
        world.paused_disks = vec![1];
        for attempt in ["APPEND k c"].iter().chain(attempts) {
            let answers = send_pipeline(&mut world, attempt);
            world.pass(1500);
            withdraw(&mut world, 1, answers);
        }
        send_pipeline(&mut world, last);
        world.paused_disks.clear();
        world.pass(100);
        assert_eq!(world.reply(1, get("k")), value(expected), "{attempts:?}");
    }
}

#[test]
fn a_held_pipeline_is_neither_overtaken_nor_dropped_without_a_resend() {
    let cases: [(&str, &[&str], &[&str], Reply); 5] = [
        ("DEL k; INCR a", &["SET k new"], &["GET", "k"], value("new")),
        ("INCR n | DEL k", &["SET k new"], &["GET", "k"], value("new")),
        (
            "SREM s m; INCR a",
            &["SADD s m"],
            &["SCARD", "s"],
            Reply::Integer(1),
        ),
        (
            "SET k v; INCR a",
            &["EXPIRE k 100"],
            &["PERSIST", "k"],
            Reply::Integer(1),
        ),
        ("INCR a; INCR b", &["INCR a", "INCR b"], &["GET", "a"], value("2")),
    ];
    for (given_up, later, check, expected) in cases {
        let mut world = patient(1);
        world.paused_disks = vec![1];
        give_up(&mut world, 1, &[&["INCR", "n"]], 1500);
        let answers = send_pipeline(&mut world, given_up);
        world.pass(1500);
        withdraw(&mut world, 1, answers);
        for line in later {
            send_pipeline(&mut world, line);
            world.pass(100);
        }
        world.paused_disks.clear();
        world.pass(100);
        assert_eq!(call(&mut world, 1, command(check)), expected, "{given_up}");
    }
}

#[test]
fn a_resent_blocking_move_takes_two_elements() {
    for (nodes, id) in [(1, 1), (3, 2)] {
        let mut world = patient(nodes);
        call(
            &mut world,
            1,
            command(&["RPUSH", "q", "f", "e", "d", "c", "b", "a"]),
        );
        world.pass(200);
        world.paused_disks = (1..=nodes).collect();
        let take = |client| command(&["BRPOPLPUSH", "q", "taken", "1"]).blocking(client);
        for client in 0..4 {
            let _attempt = submit(&mut world, id, take(client));
            world.pass(1500);
            let error = Some(kv::err("closing"));
            submit_task(
                &mut world,
                id,
                Task::Unblock { client, error },
                mpsc::unbounded_channel().0,
            );
        }
        let mut last = submit(&mut world, id, take(4));
        world.pass(1500);
        world.paused_disks.clear();
        world.pass(500);
        assert_eq!(answer(&mut last), Some(value("b")), "node {id}");
        assert_eq!(call(&mut world, 1, command(&["LLEN", "q"])), Reply::Integer(4));
    }
}

#[test]
fn only_an_attempt_that_repeats_earlier_ones_is_dropped() {
    // Each word is a client that appends its letters and gives up.
    for (attempts, expected) in [
        ("ab cd ef", "abcdef"),
        ("ab ab a", "ab"),
        ("ab abc", "ababc"),
        ("a ab ac", "aabac"),
        ("ab ac ac", "abac"),
    ] {
        let mut world = patient(1);
        world.paused_disks = vec![1];
        for attempt in attempts.split(' ') {
            let lines = Vec::from_iter((0..attempt.len()).map(|at| ["APPEND", "k", &attempt[at..=at]]));
            give_up(
                &mut world,
                1,
                &Vec::from_iter(lines.iter().map(|line| &line[..])),
                1500,
            );
        }
        world.paused_disks.clear();
        world.pass(100);
        assert_eq!(world.reply(1, get("k")), value(expected), "{attempts}");
    }
}

#[test]
fn a_resend_that_waits_does_not_overwrite_a_later_write() {
    let mut world = patient(1);
    world.paused_disks = vec![1];
    give_up(&mut world, 1, &[&["SET", "k", "old"]], 2000);
    let _writes = ["old", "new"].map(|text| submit(&mut world, 1, command(&["SET", "k", text])));
    world.pass(100);
    world.paused_disks.clear();
    world.pass(1000);
    assert_eq!(world.reply(1, get("k")), value("new"));
}

#[test]
fn a_withdrawal_covers_all_waiting_writes_of_its_connection_and_no_others() {
    let mut world = patient(1);
    world.paused_disks = vec![1];
    give_up(&mut world, 1, &[&["LPOP", "empty"], &["INCR", "n"]], 2000);
    let connections = [false, true, true].map(|is_tracking| {
        let (answers, inbox) = mpsc::unbounded_channel();
        // The second waits for the first, which is a resend.
        for (ticket, line) in (0..).zip(["LPOP empty", "INCR n"]) {
            let write = Write::new(kv::Mutation::parse(line), None);
            let mut tasks = Tasks::new(vec![(ticket, write.into())], answers.clone(), Stamp::default());
            let (client, keys) = (1, BTreeMap::new());
            tasks.tracked = is_tracking.then(|| Box::new(TrackedReads { client, keys }));
            tasks.in_flight.writes = ticket > 0;
            let (replica, effects) = world.nodes.get_mut(&1).unwrap();
            replica.submit_tasks(tasks, effects);
        }
        (answers, inbox)
    });
    for (answers, _) in &connections[..2] {
        withdraw(&mut world, 1, answers.clone());
    }
    world.paused_disks.clear();
    world.pass(100);
    let has_failed = |reply: Option<Reply>| matches!(reply.unwrap(), Reply::Error(_));
    let failures = connections.map(|(_, mut inbox)| [0; 2].map(|_| has_failed(answer(&mut inbox))));
    assert_eq!(failures, [[true; 2], [true; 2], [false; 2]]);
    assert_eq!(call(&mut world, 1, command(&["GET", "n"])), value("2"));
}

#[test]
fn one_slow_disk_holds_no_write_back() {
    for (paused, id) in [(1, 1), (1, 2), (2, 1), (2, 2)] {
        let mut world = patient(3);
        world.paused_disks = vec![paused];
        for count in 1..=3 {
            assert_eq!(
                call(&mut world, id, command(&["INCR", "n"])),
                Reply::Integer(count)
            );
            world.pass(700);
        }
    }
}

impl World {
    /// No node runs for this long.
    fn freeze(&mut self, ms: u64) {
        self.now.ticks = self.now.ticks.after(ms);
        self.now.wall_ms += ms;
        for (replica, _) in self.nodes.values_mut() {
            replica.tick(self.now);
        }
    }
}

#[test]
fn a_pause_of_the_processes_only_delays_requests() {
    for (nodes, ms) in [(1, 3000), (1, 6000), (3, 3000), (3, 6000), (3, 100_000)] {
        let mut world = patient(nodes);
        call(&mut world, 1, command(&["SET", "short", "v", "PX", "2000"]));
        let requests = |world: &mut World| {
            let lines = [
                &["INCR", "n"][..],
                &["STRLEN", "absent"],
                &["EVAL", "return redis.call('INCR', 'n')", "0"],
            ];
            Vec::from_iter((1..=nodes).flat_map(|id| lines.map(|line| submit(world, id, command(line)))))
        };
        let mut inboxes = requests(&mut world);
        world.freeze(ms);
        inboxes.extend(requests(&mut world));
        world.pass(2000);
        for inbox in &mut inboxes {
            let reply = answer(inbox);
            assert!(
                matches!(reply, Some(Reply::Integer(_))),
                "{reply:?} after {ms} ms on {nodes} nodes"
            );
        }
        assert_eq!(
            call(&mut world, 1, command(&["EXISTS", "short"])),
            Reply::Integer(0)
        );
    }
}

#[test]
fn a_pause_of_the_process_ends_no_running_script() {
    for name in ["EVAL", "EVAL_RO"] {
        let mut world = patient(1);
        let script = command(&[name, "for _ = 1, 1e6 do end return 1", "0"]);
        let mut inbox = submit(&mut world, 1, script);
        world.pass(100);
        world.freeze(100_000);
        run_worker(&mut world, 1);
        assert_eq!(answer(&mut inbox), Some(Reply::Integer(1)), "{name}");
    }
}

#[test]
fn a_request_still_times_out_after_as_much_running_time() {
    let mut world = cluster(|_| {});
    world.cut = vec![2];
    world.freeze(5000);
    let mut read = submit(&mut world, 2, command(&["GET", "k"]));
    // Each pause counts as one step of 250 ms.
    for _ in 0..3 {
        world.pass(1000);
        world.freeze(9000);
    }
    world.pass(200);
    assert_eq!(answer(&mut read), None);
    world.pass(100);
    assert_eq!(code(answer(&mut read)), Some(Code::ClusterDown));
}

/// Three nodes with a fixed request timeout, the list `q` and the sorted set `z`.
fn with_queues() -> World {
    let mut world = cluster(|_| {});
    call(&mut world, 1, command(&["RPUSH", "q", "a", "b", "c", "d"]));
    call(
        &mut world,
        1,
        command(&["ZADD", "z", "-inf", "a", "0.1", "b", "1e100", "c"]),
    );
    world
}

fn queues(world: &mut World) -> [Reply; 2] {
    [
        &["LRANGE", "q", "0", "-1"][..],
        &["ZRANGE", "z", "0", "-1", "WITHSCORES"],
    ]
    .map(|args| call(world, 1, command(args)))
}

/// Lets the request time out twice. The two entries are in different batches.
fn abandon(world: &mut World, id: u64, request: &str) {
    world.paused_disks = vec![1, 2, 3];
    for client in 0..2 {
        let _unknown = submit(
            world,
            id,
            command(&request.split(' ').collect::<Vec<_>>()).blocking(client),
        );
        world.pass(100);
    }
    world.pass(4200);
    assert!(world.machine(id).is_idle());
    world.paused_disks.clear();
}

#[test]
#[ignore = "slow"]
fn unrecorded_pops_that_commit_after_their_timeout_return_in_order() {
    let pops = [
        "LPOP q",
        "RPOP q 3",
        "LMPOP 2 none q LEFT COUNT 2",
        "BRPOP q 1",
        "ZPOPMIN z",
        "ZPOPMAX z 2",
        "ZMPOP 1 z MIN",
        "BZPOPMIN z 0",
    ];
    for id in [1, 2] {
        let mut world = with_queues();
        world.set_delivery(kv::DeliveryMode::AtMostOnce);
        let before = queues(&mut world);
        for pop in pops {
            let returned = world.machine(3).cx.store.redelivery_counts().redelivered;
            abandon(&mut world, id, pop);
            world.pass(200);
            assert_eq!(queues(&mut world), before, "{pop} on node {id}");
            assert!(world.machine(3).cx.store.redelivery_counts().redelivered > returned);
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_return_that_times_out_takes_effect_once() {
    let mut world = with_queues();
    world.set_delivery(kv::DeliveryMode::AtMostOnce);
    let before = queues(&mut world);
    abandon(&mut world, 2, "LPOP q");
    world.holds_calls = true;
    world.pass(5000);
    assert_ne!(queues(&mut world), before);
    (world.holds_calls, world.paused_disks) = (false, vec![1, 2, 3]);
    world.pass(9000);
    world.paused_disks.clear();
    world.pass(500);
    assert_eq!(queues(&mut world), before);
}

#[test]
fn an_element_that_is_recorded_elsewhere_is_not_doubled() {
    let mut world = with_queues();
    let before = queues(&mut world);
    call(&mut world, 1, Task::set_redeliver_keys("q".into()));
    abandon(&mut world, 2, "LPOP q");
    world.pass(10_000);
    assert_eq!(queues(&mut world), before);
    abandon(&mut world, 2, "BRPOPLPUSH q taken 0");
    world.pass(500);
    assert_eq!(call(&mut world, 1, command(&["LLEN", "q"])), Reply::Integer(2));
}
