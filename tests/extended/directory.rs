//! How shards find each other, present each other to clients, and relay published messages.

mod changes;
mod commands;
pub(crate) mod redirection;
mod release {
    mod with_binary;
}
mod trust;

use std::collections::BTreeSet;

use support::client::{Client, Reply};
use support::cluster::{Cluster, Shards};
use support::wait::{SOON, wait_until};

/// A key of each of three shards.
const KEYS: [&str; 3] = ["b", "c", "a"];

fn single_nodes(count: usize) -> Shards {
    Cluster::builder(1)
        .set("redis", "mode = \"standalone\"")
        .start_shards(count)
}

fn run(client: &mut Client, request: &str) {
    let reply = client.call(request).unwrap();
    assert_eq!(reply.code(), None, "{request}: {reply:?}");
}

/// Waits until the reply contains the text, and returns all of it.
fn await_reply(shard: &Cluster, id: u64, request: &str, text: &str) -> String {
    let mut client = shard.client(id);
    wait_until(text, SOON, || {
        match format!("{:?}", client.call(request).unwrap()) {
            reply if reply.contains(text) => Ok(reply),
            reply => Err(reply),
        }
    })
}

fn await_redirection(from: &Cluster, id: u64, key: &str, to: &Cluster) {
    wait_until("a redirection to the leader", SOON, || {
        match from.call(id, &format!("GET {key}")) {
            Reply::Error { message, .. }
                if message.ends_with(&to.client_address(to.leader()).to_string()) =>
            {
                Ok(())
            }
            other => Err(other),
        }
    });
}

fn subscriber(shard: &Cluster, id: u64) -> Client {
    let mut client = shard.client(id);
    assert_eq!(client.call("PSUBSCRIBE *").unwrap().code(), None);
    client
}

fn next_message(subscriber: &mut Client) -> Reply {
    match subscriber.receive().unwrap() {
        Reply::Event(mut fields) | Reply::List(mut fields) => fields.pop().unwrap(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn every_client_sees_all_shards_whatever_its_library_and_the_mode() {
    let shards = single_nodes(3);
    let names: BTreeSet<_> = shards
        .iter()
        .map(|shard| format!("{:?}", shard.call(1, "CLUSTER MYID")))
        .collect();
    assert_eq!(names.len(), 3);
    for (shard, library) in shards.iter().zip(["SE.Redis", "rueidis", "other"]) {
        let mut client = shard.client(1);
        run(&mut client, &format!("CLIENT SETINFO LIB-NAME {library}"));
        let slots = client.call("CLUSTER SLOTS").unwrap();
        assert_eq!(slots, shards[0].call(1, "CLUSTER SLOTS"));
        assert!(matches!(slots, Reply::List(ranges) if ranges.len() == 3));
        await_reply(shard, 1, "CLUSTER INFO", "cluster_size:3");
        await_reply(shard, 1, "CLUSTER SHARDS", "Integer(5461), Integer(10921)");
        await_reply(shard, 1, "INFO", "cluster_enabled:1");
        await_reply(shard, 1, "INFO", "redis_mode:cluster");
        await_reply(shard, 1, "HELLO", "cluster");
        assert!(
            shard
                .http(1, "/cluster")
                .contains(r#""slots":"5461-10921","state":"up""#)
        );
        assert!(
            !shard
                .http(1, "/metrics")
                .contains("shard_directory_bytes_total 0")
        );
    }
}

#[test]
fn redirections_and_messages_follow_a_leader_that_dies_or_hangs() {
    let mut shards = Cluster::builder(3).auto_join().start_shards(2);
    let check = |shards: &Shards| {
        (1..=3).for_each(|id| await_redirection(&shards[0], id, KEYS[2], &shards[1]));
        for (from, to) in [(&shards[0], &shards[1]), (&shards[1], &shards[0])] {
            let mut subscriber = subscriber(to, to.leader());
            run(&mut from.client(from.leader()), "PUBLISH news hello");
            assert_eq!(next_message(&mut subscriber), Reply::text("hello"));
        }
    };
    check(&shards);
    let leader = shards[1].leader();
    shards[1].kill_9(leader);
    check(&shards);
    let failed = format!("{}@0 slave,fail", shards[1].client_address(leader));
    await_reply(&shards[0], 1, "CLUSTER NODES", &failed);
    shards[1].restart(leader);
    shards.settled();
    let leader = shards[1].leader();
    shards[1].stop(leader);
    check(&shards);
}

#[test]
fn a_failed_shard_affects_only_its_keys_and_stays_listed_until_it_is_replaced() {
    let mut shards = single_nodes(3);
    let dead = shards[2].client_address(1);
    shards[2].kill_9(1);
    shards[1].kill_9(1);
    shards[1].restart(1);
    for (shard, key) in shards[..2].iter().zip(KEYS) {
        await_reply(shard, 1, "STATUS", &format!("{dead} is unreachable"));
        await_reply(shard, 1, "CLUSTER NODES", &format!("{dead}@0 master,fail"));
        assert!(await_reply(shard, 1, "CLUSTER INFO", "slots_fail:5462").contains("cluster_state:ok"));
        let slots = await_reply(shard, 1, "CLUSTER SLOTS", "Integer(10922), Integer(16383)");
        assert!(!slots.contains(&format!("Integer({})", dead.port())), "{slots}");
        run(&mut shard.client(1), &format!("SET {key} 1"));
        assert_eq!(shard.call(1, "GET a").code(), Some("CLUSTERDOWN"));
        assert!(shard.readyz(1).starts_with("HTTP/1.1 200"));
    }
    for command in ["SCAN 0", "KEYS *", "DBSIZE", "FLUSHDB", "FLUSHALL"] {
        await_reply(&shards[0], 1, command, "covers slots 10922-16383");
        run(&mut shards[1].client(1), command);
    }
    shards.add("10922-12000");
    await_reply(&shards[1], 1, "CLUSTER NODES", "disconnected 12001-16383");
    let last = shards.add("12001-16383");
    shards.settled();
    await_reply(&shards[1], 1, "CLUSTER INFO", "cluster_known_nodes:4");
    await_redirection(&shards[1], 1, KEYS[2], &shards[last]);
    assert_eq!(
        shards[0].call(1, "KEYS *"),
        Reply::List(vec![Reply::text(KEYS[0])])
    );
}

#[test]
fn differences_overlaps_and_gaps_are_problems() {
    let mut shards = single_nodes(2);
    run(&mut shards[0].client(1), "SET b 1");
    for (change, what) in [
        ("ACL SETUSER app on >secret ~* +get", "stored users differ"),
        (
            "CONFIG SET notify-keyspace-events KEA",
            "replicated settings differ",
        ),
        (
            r##"FUNCTION LOAD "#!lua name=l\nredis.register_function('f', function() end)""##,
            "functions differ",
        ),
    ] {
        run(&mut shards[0].client(1), change);
        await_reply(&shards[1], 1, "STATUS", what);
        run(&mut shards[1].client(1), change);
        shards.settled();
    }
    shards.add("9000-16383");
    await_reply(&shards[1], 1, "STATUS", "overlap");
    run(&mut shards[1].client(1), "RAFT FENCE 8192-16383");
    assert!(!await_reply(&shards[0], 1, "STATUS", "no known shard owns slots 8192-8999").contains("overlap"));
    await_redirection(&shards[1], 1, KEYS[2], &shards[2]);
}

#[test]
fn only_published_messages_are_relayed_once_and_in_order() {
    let shards = single_nodes(3);
    let mut subscribers = [1, 2].map(|at| subscriber(&shards[at], 1));
    let long = "x".repeat(600_000);
    let mut requests = vec![
        "CONFIG SET notify-keyspace-events KEA\nSET b 1\nSPUBLISH b sharded".into(),
        "MULTI\nPUBLISH news 0\nPUBLISH news 1\nEXEC".into(),
        "EVAL \"redis.call('PUBLISH', 'news', '2')\" 0".into(),
    ];
    let messages: Vec<String> = (0..500).map(|n| n.to_string()).chain([long]).collect();
    requests.extend(
        messages[3..]
            .iter()
            .map(|message| format!("PUBLISH news {message}")),
    );
    let mut publisher = shards[0].client(1);
    publisher.send(&requests.join("\n")).unwrap();
    for subscriber in &mut subscribers {
        messages
            .iter()
            .for_each(|message| assert_eq!(next_message(subscriber), Reply::text(message)));
    }
    // A message that was relayed again would come before this one.
    run(&mut shards[1].client(1), "PUBLISH news last");
    subscribers
        .iter_mut()
        .for_each(|subscriber| assert_eq!(next_message(subscriber), Reply::text("last")));
}
