//! `raftline undo` when a counter has started again, and a name may stand for two records.

use std::time::Duration;

use support::client::Reply;
use support::cluster::Cluster;
use support::wait::let_pass;

use super::undo_conflicts::after;
use super::{expect, run, shell};
use crate::terminal::Person;

/// The latest user, 3, is gone.
const OLD: &str =
    "SET n 3; HSET user:1 name ada admin 1; SADD user:1:roles root; HSET user:2 name eve; FLUSHDB";
const REGISTER: &str = "INCR n; HSET user:1 name bob";
const LOG_IN: &str = "EVAL \"redis.call('INCR', 'n') redis.call('HSET', 'user:1', 'name', 'Ada')\" 0";

/// Whether user 1 has its deleted field and its deleted roles. User 2 must have returned.
#[track_caller]
fn is_merged(cluster: &Cluster) -> bool {
    assert_eq!(cluster.call(1, "HGET user:2 name"), Reply::text("eve"));
    let is_admin = cluster.call(1, "HEXISTS user:1 admin");
    assert_eq!(cluster.call(1, "EXISTS user:1:roles"), is_admin);
    is_admin == Reply::Integer(1)
}

#[test]
fn the_stated_fact_decides_and_without_it_the_released_guess_does() {
    let cluster = Cluster::start(1);
    // Whether 0.1.6 merges. 0.1.5 merges in every row, and Redis has no undo.
    for (since, in_0_1_6) in [
        (REGISTER, true),
        (LOG_IN, false),
        ("INCR n; HSET user:1 mail b", true),
        ("HSET user:1 name bob; INCR n", true),
        ("INCRBY n 10; HSET user:1 name bob", true),
    ] {
        for (option, merges) in [("", in_0_1_6), ("--ids kept", true), ("--ids reused", false)] {
            for request in format!("FLUSHDB; {OLD}; {since}").split("; ") {
                assert_eq!(cluster.call(1, request).code(), None, "{request}");
            }
            let doubts = [
                "1 counter started again: 'n'",
                "same name: 'user:1', 'user:1:roles'\n",
            ];
            expect(
                &cluster,
                &format!("raftline undo last --merge --yes {option}"),
                (!merges).into(),
                &doubts,
            );
            assert_eq!(is_merged(&cluster), merges, "{since} {option}");
        }
    }
}

#[test]
fn the_printed_commands_keep_records_apart() {
    let cluster = after(&format!("{OLD}; {REGISTER}"));
    let mut command = "raftline undo last --yes".to_owned();
    for expected in [1, 1, 0] {
        let (code, said) = run(&cluster, 1, &command);
        assert!(code == expected && !is_merged(&cluster), "{command}: {said}");
        command = said.lines().last().unwrap().into();
    }
    assert_eq!(cluster.call(1, "GET n"), Reply::text("4"));
    expect(&cluster, "raftline cli --db 1 HGET user:1 name", 0, &["ada"]);
    expect(&cluster, "raftline undo last --yes --merge --ids kept", 0, &[]);
    assert!(is_merged(&cluster));
}

/// As on 0.1.6.
#[test]
fn a_counter_that_is_not_restored_holds_no_key_back() {
    let since = "SET user:1 old; SADD user:1:roles root; FLUSHDB; INCR rate; SET user:1 new";
    for (counter, option) in [("SET rate 7", "--prefix user:"), ("SET rate 7 PX 1500", "")] {
        let cluster = after(&format!("{counter}; {since}"));
        if option.is_empty() {
            let_pass(Duration::from_millis(1600));
        }
        expect(&cluster, &format!("raftline undo last --yes {option}"), 0, &[]);
        assert_eq!(cluster.call(1, "EXISTS user:1:roles"), Reply::Integer(1));
    }
}

#[test]
fn records_in_fields_stay_apart_after_their_successors_have_run() {
    let cluster = after(
        "SET n 9; HSET q:jobs 1 a 2 b 3 c; RPUSH waiting 1 2 3; SADD q:late 2 3; FLUSHDB; \
         INCRBY n 2; HSET q:jobs 1 x 2 y; RPUSH waiting 1 2; LPOP waiting; HDEL q:jobs 1",
    );
    for _ in 0..2 {
        expect(
            &cluster,
            "raftline undo last --yes --merge --ids reused",
            1,
            &["--into-db 1"],
        );
        let reads = ["HVALS q:jobs", "LRANGE waiting 0 -1", "SMEMBERS q:late"];
        assert_eq!(
            reads.map(|read| cluster.call(1, read).into_texts().concat()),
            ["yc", "32", "3"]
        );
    }
}

#[test]
fn a_counter_on_another_shard_is_named() {
    let shards = Cluster::builder(1).start_shards(2);
    let script = "c() { raftline cli \"$@\"; }; c INCR a; c HSET {b}:1 name ada admin 1; c --all-shards FLUSHALL; \
                  c INCR a; c HSET {b}:1 name bob; raftline undo last --yes";
    expect(
        &shards[0],
        script,
        1,
        &["again: 'a'", "name: '{b}:1'", "--merge --ids reused"],
    );
}

#[test]
fn a_terminal_asks_before_it_writes() {
    for (since, answer, merges) in [(REGISTER, "reused\r", false), (LOG_IN, "kept\r", true)] {
        let cluster = after(OLD);
        let start = |question| {
            let mut person = Person::runs(&mut shell(&cluster, 1, "exec raftline undo last --merge"));
            person.sees(question);
            person
        };
        // The doubt arises while the first person reads the plan. The second gives no answer.
        let early = start("Restore them?");
        since
            .split("; ")
            .for_each(|request| drop(cluster.call(1, request)));
        for mut person in [early, start("kept or reused?")] {
            person.types("y\r");
            assert_eq!(person.exit_code(), Some(1));
            assert_eq!(cluster.call(1, "DBSIZE"), Reply::Integer(2));
        }
        let mut person = start("kept or reused?");
        person.types(answer);
        person.sees("Restore them?");
        person.types("y\r");
        assert_eq!(person.exit_code(), Some((!merges).into()));
        assert_eq!(is_merged(&cluster), merges);
    }
}
