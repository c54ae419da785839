//! Commands that edit a string in place: their memory, their feed events, and their effect on replicas.

use super::collections::{apply, restored, run, statement, store_with, transaction};
use crate::kv::{DbIndex, History, LogEntry, Mutation, Reply, Store, Write};

fn write(line: &str) -> Write {
    Write::new(Mutation::parse(line), None)
}

#[test]
fn a_replica_that_decodes_each_entry_and_restarts_stays_equal() {
    let (mut store, mut replica) = (Store::at_latest_level(), Store::at_latest_level());
    for line in [
        "SET k v IFNE w EX 100 GET; DIGEST k; DELEX k IFDEQ 0123456789abcdef; MSETEX 2 a ab b cb NX PX 9000",
        "SETBIT r 100000 1; BITFIELD r OVERFLOW SAT INCRBY i64 32760 -5 SET u3 #99999 9 GET u8 0",
        "BITOP XOR f r a; SETBIT f 3 1; BITCOUNT f 1 -2 BIT; BITPOS r 1; GETBIT r 5; BITFIELD_RO r GET i5 32760",
        "PFADD h a b; PFMERGE u h; PFDEBUG TODENSE u; SETRANGE u 20 x; PFADD u c; PFCOUNT h u; PFDEBUG DECODE h",
        "GEOADD g 1 2 a 1.1 2.1 b; GEORADIUS g 1 2 50 km COUNT 5 STOREDIST d; GEODIST g a b mi; GEOPOS g a",
        "GEOSEARCH g FROMMEMBER a BYBOX 90 90 km DESC WITHDIST; LCS a b IDX MINMATCHLEN 1",
    ] {
        let (index, write) = (store.applied() + 1, write(line));
        let reply = apply(&mut store, &write);
        assert!(!format!("{reply:?}").contains("Error"), "{line}: {reply:?}");
        assert_eq!(
            replica.replay(index, LogEntry::Write(write).encode(0)),
            Ok(reply),
            "{line}"
        );
        assert_eq!(store.hash(), replica.view().recompute_hash(), "{line}");
        replica = restored(&replica, 4099);
    }
}

#[test]
fn setting_bits_copies_only_their_blocks() {
    let mut store = store_with("SETBIT k 80000000 1");
    let (snapshot, written) = (store.view(), store.written_bytes());
    run(&mut store, "SETBIT k 40000000 1");
    run(
        &mut store,
        "BITFIELD k SET u8 0 1 SET u8 8 1 INCRBY u8 70000000 1",
    );
    assert!(store.written_bytes() - written < 100_000);
    assert_eq!(snapshot.unshared_bytes(&store.view()) / 4096, 3);
    let revision_of = |store: &Store| store.db(DbIndex::ZERO).revision(b"k");
    let revision = revision_of(&store);
    assert_eq!(run(&mut store, "SETBIT k 40000000 1"), Reply::Integer(1));
    assert_eq!(revision_of(&store), revision);
}

#[test]
fn a_feed_gets_the_last_version_of_each_string_that_a_transaction_edits() {
    let (mut store, mut history) = (Store::at_latest_level(), History::new(0));
    let edits = |n: usize| {
        let (short, long) = (
            format!("SETBIT short {n} 1"),
            format!("SETBIT long {} 1", n * 1000),
        );
        [short, long, format!("PFADD counter {n}")].map(|line| statement(&line))
    };
    let steps = [statement("SET first 1")]
        .into_iter()
        .chain((0..100).flat_map(edits));
    apply(&mut store, &transaction(steps.collect()));
    store.record_changes(&mut history);
    let (mut cursor, mut events) = (history.cursor(Some(0)).unwrap(), Vec::new());
    for _ in 0..4 {
        history.read(&mut cursor, b"", &mut events).unwrap();
    }
    let values: Vec<_> = events
        .iter()
        .filter_map(|event| event.value().cloned().map(Reply::Value))
        .collect();
    assert_eq!(
        Reply::List(values),
        run(&mut store, "MGET first short long counter")
    );
}

#[test]
fn an_edit_reserves_little_and_meets_the_memory_limit_when_it_runs() {
    for line in [
        "SETBIT k 800000 1",
        "BITFIELD k SET u8 800000 1",
        "PFADD k a",
        "PFMERGE k",
        "BITOP NOT k s",
    ] {
        let (mut store, write) = (store_with("SET s text"), write(line));
        assert!(
            write.mutation().growth(store.db(DbIndex::ZERO), false) < 13_000,
            "{line}"
        );
        let mut unlimited = store.clone();
        apply(&mut unlimited, &write);
        let mut is_rejected = |limit| {
            let limited = write.with_memory_limit(limit, write.cost(&store, false)).unwrap();
            matches!(apply(&mut store, &limited), Reply::Error(error) if error.to_string().starts_with("OOM"))
        };
        let needed = unlimited.bytes();
        assert_eq!(
            [needed - 1, needed, 1].map(&mut is_rejected),
            [true, false, false],
            "{line}"
        );
    }
}

#[test]
fn an_edit_ignores_an_expired_value() {
    for line in ["SETBIT k 1000 1", "PFADD k a", "PFMERGE k"] {
        let mut store = store_with("PFADD k old; PEXPIRE k 5");
        let (mut fresh, later) = (Store::at_latest_level(), 10);
        store.apply_write(2, later, &write(line));
        run(&mut fresh, line);
        assert_eq!(run(&mut store, "GET k"), run(&mut fresh, "GET k"), "{line}");
        assert_eq!(run(&mut store, "TTL k"), Reply::Integer(-1), "{line}");
    }
}
