//! `raftline undo` when a counter has started again, and a name may stand for two records.

use support::client::Reply;
use support::cluster::Cluster;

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
fn the_stated_fact_decides_and_without_it_nothing_is_written() {
    for since in [
        REGISTER,
        LOG_IN,
        "INCR n; HSET user:1 mail b",
        "HSET user:1 name bob; INCR n",
        "INCRBY n 10; HSET user:1 name bob",
    ] {
        let cluster = after(&format!("{OLD}; {since}"));
        let doubts = [
            "1 counter started again: 'n'",
            "same name: 'user:1', 'user:1:roles'\n",
        ];
        for options in ["--yes", "--yes --merge", "--merge", "--dry-run"] {
            let texts = [doubts[0], doubts[1], "pass --ids kept or --ids reused"];
            expect(&cluster, &format!("raftline undo last {options}"), 1, &texts);
            assert_eq!(cluster.call(1, "DBSIZE"), Reply::Integer(2), "{since} {options}");
        }
        for (answer, merges) in [("reused", false), ("kept", true)] {
            let command = format!("raftline undo last --merge --yes --ids {answer}");
            expect(&cluster, &command, (!merges).into(), &doubts);
            assert_eq!(is_merged(&cluster), merges, "{since} {answer}");
        }
    }
}

#[test]
fn ids_need_no_increment() {
    for source in ["SET n 1", "ZINCRBY ids 1 user", "RPUSH users bob"] {
        let cluster = after(&format!("{OLD}; {source}; HSET user:1 name bob"));
        let texts = ["same name: 'user:1'", "pass --ids kept or --ids reused"];
        expect(&cluster, "raftline undo last --merge --yes", 1, &texts);
        assert_eq!(cluster.call(1, "DBSIZE"), Reply::Integer(2), "{source}");
        expect(&cluster, "raftline undo last --merge --yes --ids reused", 1, &[]);
        assert!(!is_merged(&cluster), "{source}");
    }
}

#[test]
fn the_printed_commands_keep_records_apart() {
    let cluster = after(&format!("{OLD}; {REGISTER}"));
    let mut command = "raftline undo last --yes --ids reused".to_owned();
    for expected in [1, 1, 0] {
        let (code, said) = run(&cluster, 1, &command);
        assert!(
            code == expected && cluster.call(1, "HGET user:1 admin") == Reply::Nothing,
            "{command}: {said}"
        );
        command = said
            .lines()
            .find(|line| line.starts_with("  raftline"))
            .unwrap_or_default()
            .into();
    }
    assert!(!is_merged(&cluster));
    assert_eq!(cluster.call(1, "GET n"), Reply::text("4"));
    expect(&cluster, "raftline cli --db 1 HGET user:1 name", 0, &["ada"]);
    expect(&cluster, "raftline undo last --yes --merge --ids kept", 0, &[]);
    assert!(is_merged(&cluster));
}

#[test]
fn a_new_record_inherits_no_membership() {
    let cluster = after(&format!(
        "SADD admins 1 2; ZADD ranks 5 user:1 6 user:2; HSET roles 1 root 2 guest; SET motd hi; {OLD}; {REGISTER}"
    ));
    for options in ["", "--prefix admins", "--merge --prefix r"] {
        expect(
            &cluster,
            &format!("raftline undo last --yes {options}"),
            1,
            &["pass --ids"],
        );
        assert_eq!(cluster.call(1, "DBSIZE"), Reply::Integer(2));
    }
    expect(
        &cluster,
        "raftline undo last --yes --prefix motd",
        0,
        &["restored 1 key"],
    );
    expect(&cluster, "raftline undo last --yes --merge --ids reused", 1, &[]);
    let reads = ["SMEMBERS admins", "ZRANGE ranks 0 -1", "HVALS roles"];
    assert_eq!(
        reads.map(|read| cluster.call(1, read).into_texts().concat()),
        ["2", "user:2", "guest"]
    );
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
        &["again: 'a'", "name: '{b}:1'", "nothing was restored: pass --ids"],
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
