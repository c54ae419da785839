//! Long strings that were written in parts.

use bytes::Bytes;

use super::collections::{apply, restored, run, statement, store_at, store_with, transaction};
use crate::kv::{Budget, DbIndex, FeatureLevel, History, Reply, Statement, Store, User};

/// Level 2 holds every string in one piece, so it is the reference.
#[test]
fn no_command_can_tell_that_a_string_was_written_in_parts() {
    let long = "0123456789".repeat(1000);
    let script = format!(
        "APPEND k {long}; APPEND k !; EXPIRE k 100; SETRANGE k 4090 crosses-a-block; TTL k; GET k; STRLEN k; TYPE k; \
         GETRANGE k 4000 9000; GETRANGE k -3 -1; GETRANGE k 5 1; MGET k list none; INCR k; INCRBYFLOAT k 1; LLEN k; \
         SETRANGE gap 20000 x; SETRANGE gap 30000 y; COPY gap copy; APPEND copy z; GET gap; RENAME copy moved; \
         GETEX moved PERSIST; SORT list BY * ALPHA GET *; APPEND list x; SET moved v GET; GETDEL gap; \
         APPEND eq {long}; APPEND eq 1; SET eq a IFEQ {long}2; SET eq b IFEQ {long}1; GET eq; \
         SETRANGE whole 1 {long}; SETRANGE whole 0 {long}{long}; GET whole; SETRANGE r 9000 x; SUNIONSTORE r set"
    );
    let setup = "RPUSH list k gap moved; SADD set m";
    let (mut flat, mut ropes) = (store_at(FeatureLevel::V2, setup), store_with(setup));
    for line in script.split("; ") {
        assert!(run(&mut ropes, line) == run(&mut flat, line), "{line:.40}");
        assert_eq!(ropes.bytes(), flat.bytes(), "{line:.40}");
        assert_eq!(ropes.hash(), ropes.view().recompute_hash(), "{line:.40}");
        ropes = restored(&ropes, 4099);
    }
}

#[test]
fn a_partial_write_costs_what_it_writes_and_a_feed_still_shows_each_whole_value() {
    let mut store = store_with("SETRANGE k 1000000 x");
    let (mut history, snapshot, written) = (History::new(0), store.view(), store.written_bytes());
    store.record_changes(&mut history);
    for _ in 0..100 {
        run(&mut store, "APPEND k abc");
        store.record_changes(&mut history);
    }
    run(&mut store, "SETRANGE k 500000 abc");
    store.record_changes(&mut history);
    assert!(store.written_bytes() - written < 1_000_000);
    assert!(snapshot.unshared_bytes(&store.view()) < 20_000);

    let (mut cursor, mut events) = (history.cursor(Some(0)).unwrap(), Vec::new());
    for appended in 0..3 {
        history.read(&mut cursor, b"", &mut events).unwrap();
        let value = events.pop().unwrap().value().unwrap().clone();
        assert_eq!(
            value[1_000_000..],
            *format!("x{}", "abc".repeat(appended)).as_bytes()
        );
        assert!(events.is_empty() && value[500_000] == 0);
    }
    let bound = history.trim_for_saving();
    let saved = history.encode(store.hash()).collect::<Vec<_>>().concat();
    assert!((1_000_000..=bound).contains(&saved.len()) && bound <= History::SAVED_MAX_BYTES);
    assert!(History::decode(saved.into(), &store).is_ok());
}

#[test]
fn a_transaction_may_append_to_a_long_string_many_times() {
    let mut store = store_with("SETRANGE k 4000000 x");
    let Reply::List(replies) = apply(&mut store, &transaction(vec![statement("APPEND k y"); 100])) else {
        panic!("not a list")
    };
    assert_eq!(replies[99], Reply::Integer(4_000_101));
}

#[test]
fn reads_pay_for_the_bytes_that_they_copy() {
    let read = |store: &Store, line| {
        let (Statement::Read(read), mut budget) = (statement(line), Budget::new(1 << 20, 1000, 0)) else {
            panic!("not a read")
        };
        let reply = store
            .db(DbIndex::ZERO)
            .read_within(&read, &User::ANONYMOUS, 0, &mut budget);
        (!budget.is_exceeded()).then_some(reply)
    };
    let store = store_with("SETRANGE k 100000 x");
    assert_eq!((read(&store, "GET k"), read(&store, "MGET a k")), (None, None));
    assert_eq!(
        read(&store, "GETRANGE k -1 -1"),
        Some(Reply::Value(Bytes::from("x")))
    );
    assert!(read(&store_at(FeatureLevel::V2, "SETRANGE k 100000 x"), "GET k").is_some());
}
