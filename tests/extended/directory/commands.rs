//! Commands whose replies on a shard follow those of Redis Cluster.

use support::client::Reply;
use support::cluster::Cluster;

use super::redirection::Resp;
use super::{await_reply, next_message, run, single_nodes};

#[test]
fn a_script_can_catch_the_error_for_a_key_of_another_shard() {
    let shards = single_nodes(2);
    let eval = |script: &str| shards[0].call(1, &format!("EVAL \"{script}\" 1 b"));
    let error = "ERR Script attempted to access a non local key in a cluster node";
    for call in [
        "'DEL', 'a'",
        "'GET', 'a'",
        "'SPUBLISH', 'a', 'm'",
        "'OBJECT', 'ENCODING', 'a'",
    ] {
        assert_eq!(
            eval(&format!("return redis.pcall({call}).err")),
            Reply::text(error),
            "{call}"
        );
        assert_eq!(
            eval(&format!(
                "pcall(redis.call, {call}) return redis.call('SET', KEYS[1], 1)"
            )),
            Reply::ok()
        );
    }
    // As after any other error, the earlier writes stay.
    let uncaught =
        eval("redis.call('SET', KEYS[1], 2) redis.call('SET', 'a', 1) redis.call('SET', KEYS[1], 3)");
    assert!(format!("{uncaught:?}").contains("non local key"), "{uncaught:?}");
    assert_eq!(shards[0].call(1, "GET b"), Reply::text("2"));
    assert_eq!(shards[0].call(1, "DBSIZE"), Reply::Integer(1));
}

#[test]
fn requests_for_a_shard_that_is_down_leave_the_connection_open() {
    let mut shards = single_nodes(2);
    shards[1].kill_9(1);
    await_reply(&shards[0], 1, "STATUS", "is unreachable");
    let mut client = Resp::of_library(&shards[0], 1, "ioredis");
    for request in [
        "XREAD STREAMS a 0",
        "BLPOP a 0",
        "SSUBSCRIBE a",
        "GET a",
        "KEYS *",
    ] {
        assert!(client.call(request).starts_with("-CLUSTERDOWN"), "{request}");
        assert_eq!(client.call("SET b 1"), "+OK");
    }
}

#[test]
fn moved_has_no_brackets_around_an_ipv6_address() {
    let shards = single_nodes(2);
    let port = shards[1].client_address(1).port();
    run(
        &mut shards[1].client(1),
        &format!("RAFT ADD 1 {} [::1]:{port}", shards[1].peer_address(1)),
    );
    await_reply(&shards[0], 1, "GET a", &format!("15495 ::1:{port}"));
}

#[test]
fn the_keys_of_a_slot_are_counted_and_listed() {
    let shards = single_nodes(2);
    let mut client = shards[0].client(1);
    // Several chunks, with keys of another slot before, between and after them.
    let fill = "for n = 1000, 2999 do redis.call('SET', n .. (n % 4 == 1 and '{b}' or '{c}'), 1) end";
    run(&mut client, &format!("EVAL \"{fill}\" 0"));
    let keys = Vec::from_iter((1001..3000).step_by(4).map(|n| Reply::text(format!("{n}{{b}}"))));
    for (request, reply) in [
        ("CLUSTER COUNTKEYSINSLOT 3300", Reply::Integer(500)),
        ("CLUSTER COUNTKEYSINSLOT 7365", Reply::Integer(1500)),
        ("CLUSTER COUNTKEYSINSLOT 16383", Reply::Integer(0)),
        ("CLUSTER GETKEYSINSLOT 3300 2", Reply::List(keys[..2].to_vec())),
        (
            "CLUSTER GETKEYSINSLOT 3300 9223372036854775807",
            Reply::List(keys),
        ),
        ("CLUSTER GETKEYSINSLOT 3300 0", Reply::List(vec![])),
        ("CLUSTER GETKEYSINSLOT 0 5", Reply::List(vec![])),
        ("SET b 1", Reply::ok()),
        ("CLUSTER COUNTKEYSINSLOT 3300", Reply::Integer(501)),
        ("SELECT 1", Reply::ok()),
        ("CLUSTER COUNTKEYSINSLOT 3300", Reply::Integer(0)),
    ] {
        assert_eq!(client.call(request).unwrap(), reply, "{request}");
    }
    for (arguments, error) in [
        ("COUNTKEYSINSLOT 16384", "Invalid slot"),
        ("COUNTKEYSINSLOT -1", "Invalid slot"),
        ("COUNTKEYSINSLOT x", "not an integer"),
        ("GETKEYSINSLOT 1 -1", "Invalid slot or number of keys"),
    ] {
        await_reply(&shards[0], 1, &format!("CLUSTER {arguments}"), error);
    }
    for (rules, code) in [
        ("~* +cluster", None),
        ("~* +@read +cluster|slots", Some("NOPERM")),
        ("~1* +@all", Some("NOPERM")),
    ] {
        let mut user = shards[0].client(1);
        run(&mut user, &format!("ACL SETUSER app reset on >secret {rules}"));
        run(&mut user, "AUTH app secret");
        assert_eq!(
            user.call("CLUSTER GETKEYSINSLOT 3300 1").unwrap().code(),
            code,
            "{rules}"
        );
        run(&mut user, "CLUSTER SLOTS");
    }
}

#[test]
fn the_members_of_a_shard_have_its_id_and_each_announces_an_expiry_once() {
    let shards = Cluster::builder(2).start_shards(2);
    let id = |shard: usize, node| shards[shard].call(node, "CLUSTER MYSHARDID");
    assert!(matches!(id(0, 1), Reply::Text(id) if id.len() == 40));
    assert!(id(0, 1) == id(0, 2) && id(0, 1) != id(1, 1));
    let mut subscribers =
        [(0, 1), (0, 2), (1, 1)].map(|(shard, node)| super::subscriber(&shards[shard], node));
    run(&mut shards[0].client(1), "CONFIG SET notify-keyspace-events Ex");
    run(&mut shards[0].client(1), "SET b 1 PX 1");
    for subscriber in &mut subscribers[..2] {
        assert_eq!(next_message(subscriber), Reply::text("b"));
    }
    run(&mut shards[0].client(1), "PUBLISH news last");
    for subscriber in &mut subscribers {
        assert_eq!(next_message(subscriber), Reply::text("last"));
    }
}
