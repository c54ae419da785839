//! Large values and the empty key, at the feature levels that allow and reject them.

use bytes::Bytes;

use super::collections::{apply, restored, run, statement, store_at, store_with, transaction};
use crate::base::limits::{REPLY_MAX_BYTES, VALUE_MAX_BYTES};
use crate::kv::{
    Command, FeatureLevel, History, LogEntry, Reply, Statement, Write, decode_reply, encode_reply,
};

pub(super) fn write(line: &str) -> Write {
    match statement(line) {
        Statement::Write(mutation) => Write::new(mutation, None),
        Statement::Read(read) => panic!("{read:?}"),
    }
}

pub(super) fn error(reply: Reply) -> String {
    match reply {
        Reply::Error(error) => error.text.into_owned(),
        _ => "no error".into(),
    }
}

fn set_long(key: &'static str, value: &Bytes) -> Write {
    let pairs = vec![(key.into(), value.clone())];
    Command::MultiSet { pairs }.into()
}

#[test]
fn a_string_may_have_64_mib_and_no_more() {
    let (mut store, longer) = (store_with("SET a 1"), Bytes::from(vec![7; VALUE_MAX_BYTES + 1]));
    let value = longer.slice(1..);
    assert_eq!(apply(&mut store, &set_long("k", &value)), Reply::Ok);
    let too_long = "string exceeds maximum allowed size (67108864 bytes)";
    assert_eq!(error(apply(&mut store, &set_long("k", &longer))), too_long);
    assert_eq!(error(run(&mut store, "APPEND k x")), too_long);
    assert_eq!(error(run(&mut store, "SETRANGE k 67108864 x")), too_long);
    // At level 3, the other steps commit beside one that exceeds the limit.
    store.settings.level = FeatureLevel::V3;
    let steps = ["GET k", "GET k", "COPY k copy", "INCR a"].map(statement);
    let reply = encode_reply(&apply(&mut store, &transaction(steps.into())));
    assert!(reply.len() <= REPLY_MAX_BYTES);
    let Ok(Reply::List(replies)) = decode_reply(reply) else {
        panic!("not a list")
    };
    assert!(replies[0] == Reply::Value(value) && matches!(replies[1], Reply::Error(_)));
    assert_eq!(replies[2..], [Reply::Integer(1), Reply::Integer(2)]);
}

#[test]
fn large_values_and_the_empty_key_fail_as_before_in_an_older_log() {
    let large = "x".repeat((4 << 20) + 1);
    let (string, element) = (
        "string exceeds maximum allowed size (4194304 bytes)",
        "element exceeds maximum allowed size (4194304 bytes)",
    );
    let (mut old, mut new) = (store_at(FeatureLevel::V2, "SET a 1"), store_with("SET a 1"));
    for (line, old_error) in [
        (format!("SET s {large}"), string),
        (format!("HSET h f {large}"), element),
        (format!("RPUSH l {large}"), element),
        ("SADD  m".into(), "a key is 1 to 4096 bytes long"),
    ] {
        assert_eq!(error(apply(&mut old, &write(&line))), old_error);
        assert_eq!(error(apply(&mut new, &write(&line))), "no error");
    }
    assert_eq!((old.len(), new.len()), (1, 5));
    let mut new = restored(&new, 100_000);
    assert!(run(&mut new, "LPOP l") == Reply::Value(large.into()));
}

#[test]
fn the_empty_key_is_an_ordinary_key() {
    let mut store = restored(&store_with("SET  v; SET a 1; EXPIRE  100; COPY a  DB 3"), 20);
    let values = Reply::List(vec![Reply::Value("1".into()), Reply::Value("v".into())]);
    assert_eq!(run(&mut store, "MGET a "), values);
    assert_eq!(run(&mut store, "RENAME  b"), Reply::Ok);
    assert_eq!(run(&mut store, "COPY b "), Reply::Integer(1));
    assert_eq!(run(&mut store, "DEL  a"), Reply::Integer(2));
}

#[test]
fn large_values_do_not_push_recent_events_out_of_the_history() {
    let (mut store, value) = (store_with("SET a 1"), Bytes::from(vec![7; 33 << 20]));
    let mut history = History::new(0);
    store.record_changes(&mut history);
    for count in 1..=9 {
        apply(&mut store, &set_long("k", &value));
        store.record_changes(&mut history);
        assert_eq!(history.oldest() == 0, count < 9, "{count}");
    }
}

#[test]
fn a_value_does_not_keep_a_much_larger_entry_alive() {
    let pairs = vec![("k".into(), Bytes::from(vec![7; 64 << 10])); 20];
    let entry = LogEntry::Write(Command::MultiSet { pairs }.into()).encode(0);
    let mut store = store_with("SET a 1");
    apply(
        &mut store,
        LogEntry::decode(entry.clone()).unwrap().1.write().unwrap(),
    );
    assert!(entry.is_unique());
}
