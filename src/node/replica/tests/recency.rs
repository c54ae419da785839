//! What the members know about the uses of keys.

use super::scripts::{call, cluster, command, eval};
use super::*;
use crate::kv::{Mutation, Policy, SetEviction, SetSettings};

fn object(world: &mut World, id: u64, property: &str, key: &str) -> i64 {
    let source = "return redis.call('OBJECT', ARGV[1], KEYS[1])";
    match call(world, id, command(&["EVAL_RO", source, "1", key, property])) {
        Reply::Integer(number) => number,
        other => panic!("{other:?}"),
    }
}

#[test]
fn idle_times_start_with_the_first_request_and_end_with_any_use() {
    let mut world = cluster(|_| {});
    call(
        &mut world,
        1,
        command(&["MSET", "a", "1", "b", "1", "c", "1", "d", "1"]),
    );
    world.pass(3000);
    assert!(!world.machine(2).reads.feeds().recency().is_active());
    assert_eq!(object(&mut world, 2, "IDLETIME", "a"), 0);
    world.restart(3);
    for operation in [
        command(&["EXISTS", "a"]),
        command(&["GET", "b"]),
        eval("return redis.call('GET', 'c')"),
        command(&["SET", "d", "2"]),
    ] {
        world.pass(5000);
        call(&mut world, 3, operation);
    }
    let idle = ["a", "b", "c", "d"].map(|key| object(&mut world, 2, "IDLETIME", key));
    assert_eq!(
        idle.map(|seconds| (seconds + 1) / 5 * 5),
        [20, 10, 5, 0],
        "{idle:?}"
    );
    call(&mut world, 2, command(&["TOUCH", "a"]));
    assert_eq!(object(&mut world, 2, "IDLETIME", "a"), 0);
}

#[test]
#[ignore = "slow"]
fn counts_outlast_a_rolling_restart_fall_each_minute_and_end_with_their_key() {
    let mut world = cluster(|_| {});
    let setting = SetEviction {
        others: SetSettings::default(),
        policy: Some(Policy::AllKeysLfu),
        max_memory_bytes: None,
    };
    let task = kv::Write::new(Mutation::from(setting), None).into();
    let (replica, effects) = world.nodes.get_mut(&1).unwrap();
    replica.submit_tasks(
        crate::node::Tasks::new(vec![(7, task)], mpsc::unbounded_channel().0, Stamp::default()),
        effects,
    );
    // Their records take more than one page.
    let keys = Vec::from_iter((0..7000).map(|n| n.to_string()));
    for (name, repeats) in [("MSET", 2), ("MGET", 1)] {
        for part in keys.chunks(500) {
            let arguments = part.iter().flat_map(|key| vec![key.as_str(); repeats]);
            call(
                &mut world,
                2,
                command(&Vec::from_iter([name].into_iter().chain(arguments))),
            );
        }
    }
    for id in [3, 2, 1] {
        world.restart(id);
        world.wait_for_leader();
        world.pass(1000);
    }
    for key in &keys[6970..] {
        assert_eq!(object(&mut world, 1, "FREQ", key), 6);
    }
    call(&mut world, 3, command(&["DEL", "6998"]));
    call(&mut world, 3, command(&["SET", "6998", "v"]));
    assert_eq!(object(&mut world, 1, "FREQ", "6998"), 5);
    world.pass(60_000);
    assert_eq!(object(&mut world, 1, "FREQ", "6999"), 5);
}

/// Node 2 measures idle times, and the key has not been used for five seconds.
fn with_idle_key(write: &[&str], key: &str) -> World {
    let mut world = cluster(|_| {});
    call(&mut world, 1, command(write));
    object(&mut world, 2, "IDLETIME", key);
    world.pass(5000);
    assert!(object(&mut world, 2, "IDLETIME", key) >= 4);
    world
}

#[test]
fn deleting_a_key_keeps_the_idle_time_of_one_with_a_similar_hash() {
    let mut seen = std::collections::BTreeMap::new();
    let [kept, deleted] = (0..u32::MAX)
        .find_map(|n| {
            let low_bits = xxhash_rust::xxh3::xxh3_64(n.to_string().as_bytes()) as u32;
            Some([seen.insert(low_bits, n)?, n].map(|n| n.to_string()))
        })
        .unwrap();
    let mut world = with_idle_key(&["MSET", &kept, "v", &deleted, "v"], &kept);
    call(&mut world, 2, command(&["GET", &kept]));
    call(&mut world, 2, command(&["DEL", &deleted]));
    assert!(object(&mut world, 2, "IDLETIME", &kept) <= 1);
}

#[test]
fn sort_ends_the_idle_time_of_its_source_and_of_the_keys_behind_its_patterns() {
    let long = "p".repeat(100);
    for (prefix, option, rest) in [
        ("w:", "BY", &[][..]),
        (long.as_str(), "GET", &["STORE", "to"][..]),
    ] {
        let (key, pattern) = (format!("{prefix}1"), format!("{prefix}*"));
        let mut world = with_idle_key(&["MSET", &key, "1", "w", "1"], &key);
        call(&mut world, 1, command(&["RPUSH", "ids", "1"]));
        world.pass(5000);
        let sort = [&["SORT", "ids", option, pattern.as_str()][..], rest].concat();
        call(&mut world, 3, command(&sort));
        let is_idle = ["ids", key.as_str(), "w"].map(|key| object(&mut world, 2, "IDLETIME", key) > 1);
        assert_eq!(is_idle, [false, false, true], "{option}");
    }
}

#[test]
#[ignore = "slow"]
fn a_command_that_changes_nothing_ends_the_idle_time() {
    for (write, line) in [
        ("SET k v", "SET k w NX GET"),
        ("SET k v", "EXPIRE k 99 XX"),
        ("SADD k a", "SREM k b"),
        ("ZADD k 5 a", "ZREMRANGEBYSCORE k 0 1"),
        (
            "XGROUP CREATE k g 0 MKSTREAM",
            "XREADGROUP GROUP g c BLOCK 1 STREAMS k >",
        ),
    ] {
        let mut world = with_idle_key(&Vec::from_iter(write.split(' ')), "k");
        // The first one creates the consumer.
        for _ in 0..2 {
            call(
                &mut world,
                3,
                command(&Vec::from_iter(line.split(' '))).blocking(1),
            );
            assert!(object(&mut world, 2, "IDLETIME", "k") <= 1, "{line}");
            world.pass(3000);
        }
    }
}
