//! Blocking pops and reads of streams across nodes, failovers and disconnections.

use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::wait::{SOON, wait_for};

/// A cluster that has raised its feature level.
fn start(nodes: u64) -> Cluster {
    let cluster = Cluster::builder(nodes).steady().start();
    wait_for("streams", SOON, || {
        (cluster.call(1, "XDEL jobs 1") == Reply::Integer(0)).then_some(())
    });
    // A read lets each node apply the entry that raised the level.
    (1..=nodes).for_each(|node| drop(cluster.call(node, "DBSIZE")));
    cluster
}

fn blocked_clients(cluster: &Cluster, node: u64) -> usize {
    let info = cluster.call(node, "INFO clients").into_texts();
    info.iter()
        .find_map(|line| line.strip_prefix("blocked_clients:")?.parse().ok())
        .unwrap()
}

fn await_blocked(cluster: &Cluster, node: u64, count: usize) {
    wait_for("the number of blocked clients", SOON, || {
        (blocked_clients(cluster, node) == count).then_some(())
    });
}

pub fn block(cluster: &Cluster, node: u64, commands: &str) -> Client {
    let (mut client, before) = (cluster.client(node), blocked_clients(cluster, node));
    client.send(commands).unwrap();
    await_blocked(cluster, node, before + 1);
    // The leader has heard of the waiter once it has responded to a later request from that node.
    cluster.call(node, "DBSIZE");
    client
}

#[test]
fn waiters_survive_a_failover_and_keep_their_order() {
    let mut cluster = start(3);
    let leader = cluster.leader();
    let [a, b] = cluster.ids_without(leader)[..] else {
        panic!("two followers")
    };
    let mut waiters = [b, a, a, b].map(|node| block(&cluster, node, "BLPOP jobs 0"));
    let [mut stopped, mut isolated] = [a, b].map(|node| block(&cluster, node, "BZPOPMIN other 0"));
    assert_eq!(cluster.call(leader, "SET unrelated 1"), Reply::ok());
    cluster.kill_9(leader);
    cluster.leader();
    for job in 0..4 {
        assert_eq!(cluster.call(a, &format!("RPUSH jobs {job}")).code(), None);
    }
    let jobs = waiters
        .each_mut()
        .map(|client| client.receive().unwrap().into_texts().remove(1));
    assert_eq!(jobs, ["0", "1", "2", "3"]);

    cluster.terminate(a);
    assert_eq!(stopped.receive().unwrap().code(), Some("READONLY"));
    assert_eq!(isolated.receive().unwrap().code(), Some("CLUSTERDOWN"));
}

#[test]
fn a_token_goes_round_the_waiters_of_all_nodes() {
    let cluster = start(3);
    let mut waiters = [1, 2, 3, 3, 2, 1].map(|node| (node, block(&cluster, node, "BLPOP token 0")));
    for _ in 0..3 {
        for (node, client) in &mut waiters {
            let mut releaser = cluster.client(1);
            releaser.send("RPUSH token 1\nDEL token").unwrap();
            assert_eq!(
                [(); 2].map(|()| releaser.receive().unwrap()),
                [1, 0].map(Reply::Integer)
            );
            assert_eq!(client.receive().unwrap().into_texts(), ["token", "1"]);
            await_blocked(&cluster, *node, 1);
            *client = block(&cluster, *node, "BLPOP token 0");
        }
    }
}

/// The waiters with their replies, then a pipeline with its replies.
type Scene = (
    &'static [(&'static str, &'static str)],
    &'static str,
    &'static str,
);

const CONSUMER: (&str, &str) = ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "s 1-0 f v");

const SCENES: [Scene; 11] = [
    (
        &[("BZPOPMIN z 0", "z go 0"); 3],
        "ZADD z 0 go; ZADD z 0 go; ZADD z 0 go",
        "1 1 1",
    ),
    (
        &[("BLPOP q 0", "q go"); 2],
        "EVAL \"return redis.call('LLEN', 'q') == 0 and redis.call('RPUSH', 'q', 'go') or 0\" 0; \
         EVAL \"return redis.call('LLEN', 'q') == 0 and redis.call('RPUSH', 'q', 'go') or 0\" 0",
        "1 1",
    ),
    (
        &[("BLPOP q 0", "q 1")],
        "RPUSH q 1; LTRIM q -2 -1; RPUSH q 2; LTRIM q -2 -1; RPUSH q 3; LTRIM q -2 -1; LRANGE q 0 -1",
        "1 OK 1 OK 2 OK 2 3",
    ),
    (&[("BLPOP q 0", "q 1")], "RPUSH q 1; LLEN q; INCR n", "1 0 1"),
    (
        &[("BLPOP high low 0", "low a"), ("BLPOP high 0", "high b")],
        "RPUSH low a; RPUSH high b",
        "1 1",
    ),
    (
        &[("BLMOVE q running RIGHT LEFT 0", "a")],
        "RPUSH q a; LLEN running; LLEN q",
        "1 1 0",
    ),
    (
        &[("BRPOPLPUSH a b 0", "x"), ("BRPOPLPUSH b a 0", "x")],
        "RPUSH a x; LLEN a; LLEN b",
        "1 1 0",
    ),
    (
        &[("BLPOP q 0", "q a")],
        "RPUSH q a; EXPIRE q 100; RPUSH q b; TTL q",
        "1 0 1 -1",
    ),
    (
        &[CONSUMER],
        "XADD s MAXLEN 2 1 f v; XADD s MAXLEN 2 2 f v; XADD s MAXLEN 2 3 f v",
        "1-0 2-0 3-0",
    ),
    (&[CONSUMER], "EXPIRE s 4; XADD s 1 f v; EXPIRE s 9 GT", "1 1-0 1"),
    (
        &[CONSUMER],
        "EXPIRE s 4; XADD s 1 f v; EVAL \"return redis.call('TTL', 's') < 5 and redis.call('PERSIST', 's') or 0\" 0",
        "1 1-0 1",
    ),
];

/// Returns the scalars of all replies.
fn pipeline(cluster: &Cluster, node: u64, commands: &str) -> String {
    let mut client = cluster.client(node);
    client.send(&commands.replace("; ", "\n")).unwrap();
    flat(Reply::List(
        commands.split("; ").map(|_| client.receive().unwrap()).collect(),
    ))
}

#[test]
fn the_command_after_a_push_finds_the_waiter_served() {
    let (cluster, mut differences) = (start(3), Vec::new());
    let leader = cluster.leader();
    for node in [leader, cluster.follower()] {
        for (waiters, commands, expected) in SCENES {
            await_blocked(&cluster, node, 0);
            pipeline(
                &cluster,
                leader,
                "FLUSHALL; XGROUP CREATE s g $ MKSTREAM; XGROUP CREATECONSUMER s g c",
            );
            cluster.call(node, "DBSIZE");
            let clients: Vec<_> = waiters
                .iter()
                .map(|(wait, _)| block(&cluster, node, wait))
                .collect();
            let replies = pipeline(&cluster, leader, commands);
            let mut served = clients.into_iter().zip(waiters);
            if replies != expected
                || served.any(|(mut client, (_, reply))| flat(client.receive().unwrap()) != *reply)
            {
                differences.push(format!("node {node}: {commands} -> {replies}"));
            }
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");
}

#[test]
fn every_waiter_gets_a_signal_that_a_long_pipeline_deletes_at_once() {
    const WAITERS: usize = 500;
    let cluster = start(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let clients: Vec<_> = (0..WAITERS)
        .map(|n| block(&cluster, follower, &format!("BLPOP signal:{n} 0")))
        .collect();
    let commands: Vec<_> = (0..WAITERS)
        .map(|n| format!("RPUSH signal:{n} go; DEL signal:{n}"))
        .collect();
    assert_eq!(
        pipeline(&cluster, leader, &commands.join("; ")),
        ["1 0"; WAITERS].join(" ")
    );
    for (n, mut client) in clients.into_iter().enumerate() {
        assert_eq!(flat(client.receive().unwrap()), format!("signal:{n} go"));
    }
}

#[test]
fn a_waiter_on_a_paused_node_gets_an_expiring_element_and_one_on_a_killed_node_takes_none() {
    let mut cluster = start(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let mut paused = block(&cluster, follower, "BLPOP signal 0");
    cluster.stop(follower);
    let release =
        "redis.call('LPUSH', 'signal', 1) redis.call('PEXPIRE', 'signal', 1) redis.call('PSETEX', 't', 2, 1)";
    assert_eq!(
        cluster.call(leader, &format!("EVAL \"{release}\" 0")),
        Reply::Nothing
    );
    wait_for("the expiry", SOON, || {
        (cluster.call(leader, "EXISTS t") == Reply::Integer(0)).then_some(())
    });
    cluster.cont(follower);
    assert_eq!(paused.receive().unwrap().into_texts(), ["signal", "1"]);

    await_blocked(&cluster, follower, 0);
    let [_dead, mut alive] = [follower, leader].map(|node| block(&cluster, node, "BRPOPLPUSH jobs taken 0"));
    cluster.stop(follower);
    assert_eq!(cluster.call(leader, "RPUSH jobs a"), Reply::Integer(1));
    cluster.kill_9(follower);
    assert_eq!(alive.receive().unwrap(), Reply::text("a"));
    assert_eq!(cluster.call(leader, "LRANGE taken 0 -1").into_texts(), ["a"]);
}

#[test]
fn a_worker_that_leaves_a_paused_node_gets_every_job_in_order() {
    let mut cluster = start(3);
    for wait in ["BLPOP jobs 0", "BLMOVE jobs running LEFT RIGHT 0"] {
        let (leader, follower) = (cluster.leader(), cluster.follower());
        let abandoned = block(&cluster, follower, wait);
        cluster.stop(follower);
        drop(abandoned);
        assert_eq!(cluster.call(leader, "RPUSH jobs 1 2 3"), Reply::Integer(3));
        for job in ["1", "2", "3"] {
            assert!(flat(cluster.call(leader, wait)).ends_with(job), "{wait}: {job}");
            let done = cluster.call(leader, "LPOP running");
            assert!(
                [Reply::Nothing, Reply::text(job)].contains(&done),
                "{wait}: {done:?}"
            );
        }
        cluster.cont(follower);
        await_blocked(&cluster, follower, 0);
    }
}

#[test]
fn a_client_that_left_or_was_unblocked_takes_nothing() {
    let cluster = start(1);
    drop(block(&cluster, 1, "BLPOP jobs 0\nSET after 1"));
    await_blocked(&cluster, 1, 0);
    for (command, code) in [
        ("UNBLOCK #", Some(None)),
        ("UNBLOCK # ERROR", Some(Some("UNBLOCKED"))),
        ("KILL ID #", None),
    ] {
        let mut client = block(&cluster, 1, "CLIENT ID\nBLPOP jobs 0");
        let Reply::Integer(id) = client.receive().unwrap() else {
            panic!("an id")
        };
        let command = format!("CLIENT {}", command.replace('#', &id.to_string()));
        assert_eq!(cluster.call(1, &command), Reply::Integer(1));
        assert_eq!(client.receive().ok().as_ref().map(Reply::code), code);
    }
    let mut last = block(&cluster, 1, "BLPOP jobs 0\nEXISTS jobs after");
    cluster.call(
        1,
        "EVAL \"redis.call('BLPOP', 'jobs', 0) redis.call('RPUSH', 'jobs', 'x')\" 0",
    );
    assert_eq!(last.receive().unwrap().into_texts(), ["jobs", "x"]);
    assert_eq!(last.receive().unwrap(), Reply::Integer(0));
}

/// The scalars of a nested reply, separated by spaces.
fn flat(reply: Reply) -> String {
    match reply {
        Reply::Text(text) => text,
        Reply::Integer(number) => number.to_string(),
        Reply::List(replies) => replies.into_iter().map(flat).collect::<Vec<_>>().join(" "),
        other => panic!("{other:?}"),
    }
}

#[test]
fn readers_of_a_stream_on_followers_survive_a_failover() {
    let mut cluster = start(3);
    let leader = cluster.leader();
    let [a, b] = cluster.ids_without(leader)[..] else {
        panic!("two followers")
    };
    let old = flat(cluster.call(leader, "XADD s * job old"));
    assert_eq!(cluster.call(a, "XGROUP CREATE s g $"), Reply::ok());
    let read = |node| format!("XREADGROUP GROUP g c{node} COUNT 1 BLOCK 0 STREAMS s >");
    let mut reader = block(&cluster, a, "XREAD COUNT 1 BLOCK 0 STREAMS s $");
    let mut consumers = [a, b].map(|node| block(&cluster, node, &read(node)));
    // Reads are served in order, so `$` is resolved after this one.
    assert_eq!(cluster.call(a, "XLEN s"), Reply::Integer(1));
    cluster.kill_9(leader);
    cluster.leader();

    // A script's IDs are computed again when each node applies its effects.
    let script = "EVAL \"return redis.call('XADD', 's', '*', 'job', 'new')\" 0";
    let ids = [a, b].map(|node| flat(cluster.call(node, script)));
    let entries =
        [&old, &ids[0], &ids[1]].map(|id| format!("{id} job {}", if *id == old { "old" } else { "new" }));
    assert_eq!(flat(reader.receive().unwrap()), format!("s {}", entries[1]));
    let mut received = consumers.each_mut().map(|client| flat(client.receive().unwrap()));
    received.sort();
    assert_eq!(received, [1, 2].map(|at| format!("s {}", entries[at])));
    for node in [a, b] {
        assert_eq!(flat(cluster.call(node, "XRANGE s - +")), entries.join(" "));
    }
    assert_eq!(
        cluster.call(b, &format!("XACK s g {}", ids.join(" "))),
        Reply::Integer(2)
    );
}

#[test]
fn large_reads_of_a_stream_wake_a_waiter_and_count_idle_times_from_now() {
    let cluster = start(1);
    let mut reader = block(&cluster, 1, "XREAD BLOCK 0 STREAMS s $");
    let fill = "EVAL \"for i = 1, 1000 do redis.call('XADD', 's', i, 'f', 'v') end\" 0";
    assert_eq!(cluster.call(1, fill), Reply::Nothing);
    let all = flat(reader.receive().unwrap());
    assert!(all.starts_with("s 1-0 f v 2-0") && all.ends_with(" 1000-0 f v"));
    assert_eq!(cluster.call(1, "XGROUP CREATE s g 0"), Reply::ok());
    assert_eq!(flat(cluster.call(1, "XREADGROUP GROUP g c STREAMS s >")), all);
    wait_for("the entries to become idle without a write", SOON, || {
        let idle = cluster.call(1, "XPENDING s g IDLE 50 - + 1000");
        matches!(idle, Reply::List(idle) if idle.len() == 1000).then_some(())
    });
}

/// The followers are paused, so the leader dies between sending the pop and learning that it is committed.
#[test]
fn a_job_whose_reply_dies_with_the_leader_is_redelivered_and_a_delivered_one_is_not() {
    let mut cluster = start(3);
    let leader = cluster.leader();
    let followers = cluster.ids_without(leader);
    let stat = |cluster: &Cluster, node, field: &str| {
        let info = cluster.call(node, "INFO stats").into_texts();
        info.iter().any(|line| line == field).then_some(())
    };
    assert_eq!(
        cluster.call(leader, "CONFIG SET redeliver-keys jobs"),
        Reply::ok()
    );
    // A client that has closed its socket takes nothing, although it pops without waiting.
    cluster.call(leader, "RPUSH jobs delivered lost");
    cluster.stop(leader);
    cluster.client(leader).send("LPOP jobs").unwrap();
    cluster.cont(leader);
    wait_for("the return", SOON, || {
        stat(&cluster, leader, "redelivered_elements:1")
    });
    assert_eq!(cluster.call(leader, "LPOP jobs"), Reply::text("delivered"));
    wait_for("the confirmation", SOON, || {
        stat(&cluster, leader, "unconfirmed_pops:0")
    });

    cluster.make_leader(leader);
    let (mut worker, last) = (cluster.client(leader), cluster.answering(leader).commit);
    followers.iter().for_each(|node| cluster.stop(*node));
    worker.send("BLPOP jobs 0").unwrap();
    wait_for("the entry", SOON, || {
        (cluster.answering(leader).last_index > last).then_some(())
    });
    cluster.kill_9(leader);
    followers.iter().for_each(|node| cluster.cont(*node));
    assert!(worker.receive().is_err());
    cluster.leader();
    assert_eq!(
        cluster.call(followers[0], "BLPOP jobs 0").into_texts(),
        ["jobs", "lost"]
    );
    assert_eq!(cluster.call(followers[0], "LLEN jobs"), Reply::Integer(0));
}
