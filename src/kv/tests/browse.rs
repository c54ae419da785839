//! What the console of `raftline dev` shows of keys and log entries.

use bytes::Bytes;
use serde_json::{Value, json};

use crate::kv::{Command, DbIndex, LogEntry, Mutation, Store, Write};

fn apply(store: &mut Store, mutation: Mutation) {
    store.apply_write(store.applied() + 1, 1000, &Write::new(mutation, None));
}

fn page(store: &Store, prefix: &[u8], from: &[u8]) -> Value {
    serde_json::to_value(store.db(DbIndex::ZERO).browse(prefix, from, 1500)).unwrap()
}

fn describe(mutation: Mutation) -> String {
    let entry = LogEntry::Write(Write::new(mutation, None)).encode(1000);
    LogEntry::decode(entry).unwrap().1.describe().join("\n")
}

#[test]
fn keys_are_summarized_with_their_ttls_and_leases() {
    let mut store = Store::at_latest_level();
    apply(&mut store, Mutation::parse("LEASE GRANT 9000"));
    let id = store.applied();
    let data = "SET b 2 PX 2000; HSET c f v; RPUSH d x y; SADD e m; ZADD f 1.5 m; XADD g 1-1 f v";
    apply(
        &mut store,
        Mutation::parse(&format!("SET a 1 LEASE {id}; {data}")),
    );
    let keys = &page(&store, b"", b"")["keys"];
    let lease = json!({ "id": id, "ttl_ms": 9000, "remaining_ms": 8500, "keys": 1 });
    assert_eq!((&keys[0]["lease"], &keys[0]["ttl_ms"]), (&lease, &Value::Null));
    assert_eq!(
        (&keys[1]["lease"], &keys[1]["ttl_ms"]),
        (&Value::Null, &json!(1500))
    );
    let values: Vec<_> = keys.as_array().unwrap().iter().map(|key| &key["value"]).collect();
    assert_eq!(values, ["1", "2", "f v", "x y", "m", "m 1.5", "1-1 f v"]);
    assert_eq!(
        (&keys[3]["kind"], &keys[3]["elements"]),
        (&json!("list"), &json!(2))
    );
}

#[test]
fn pages_cover_a_prefix_of_binary_keys_once() {
    let mut store = Store::at_latest_level();
    let keys = (0..=255)
        .map(|byte| vec![b'k', byte])
        .chain([vec![b'j'], vec![b'l']]);
    let pairs = keys.map(|key| (Bytes::from(key), Bytes::new())).collect();
    apply(&mut store, Mutation::from(Command::MultiSet { pairs }));
    let (mut names, mut next) = (Vec::new(), Some(Vec::new()));
    while let Some(from) = next {
        let page = page(&store, b"k", &from);
        names.extend(
            page["keys"]
                .as_array()
                .unwrap()
                .iter()
                .map(|key| key["key"].clone()),
        );
        next = serde_json::from_value::<Option<Vec<u8>>>(page["next"].clone()).unwrap();
    }
    assert_eq!(names.len(), 256);
    assert_eq!([&names[0], &names[65], &names[255]], ["k\\x00", "kA", "k\\xff"]);
}

#[test]
fn large_values_and_commands_are_truncated() {
    let mut store = Store::at_latest_level();
    let push = format!("RPUSH list{}", " element".repeat(5000));
    let set = format!("SET flat {}", "v".repeat(50_000));
    for line in [push.as_str(), set.as_str(), "SETRANGE rope 100000 x"] {
        apply(&mut store, Mutation::parse(line));
    }
    let page = page(&store, b"", b"");
    let values = [0, 1, 2].map(|row| page["keys"][row]["value"].as_str().unwrap().to_string());
    let commands = [push, set].map(|line| describe(Mutation::parse(&line)));
    for text in values.iter().chain(&commands) {
        assert!(text.len() < 600 && text.ends_with('…'), "{text}");
    }
    let transaction = describe(Mutation::parse(&["INCR n"; 25].join("; ")));
    assert!(
        transaction.ends_with("  INCR n\n# and 5 more\nEXEC"),
        "{transaction}"
    );
}

#[test]
fn an_entry_is_shown_as_its_commands() {
    for line in [
        "SET k v",
        "SET k v NX PX 5000 GET",
        "SET k v IFREV 3 LEASE 7",
        "INCR n",
        "INCRBY n -2",
        "MSET a 1 b 2",
        "DELIFEQ k v",
        "COPY a b REPLACE",
        "PEXPIRE k 100 XX LT",
        "LEASE KEEPALIVE 4",
        "SESSION OPEN 5000",
        "HSET h f v",
        "LPUSHX l a b",
        "RPOP l 2",
        "SADD s a b",
        "ZADD z XX GT CH 1.5 a",
        "ZPOPMAX z",
        "XADD s NOMKSTREAM * f v",
        "PUBLISH channel text",
    ] {
        assert_eq!(describe(Mutation::parse(line)), line);
    }
    assert_eq!(describe(Mutation::parse("LTRIM l 0 9")), "LTRIM l start=0 stop=9");
    let transaction = describe(Mutation::parse("GET a; LLEN l; DEL a"));
    assert_eq!(transaction, "MULTI\n  GET a\n  LLEN l\n  DEL a\nEXEC");
    let keys = [&b"a \"b\""[..], b"", b"\xff\n", "é".as_bytes()].map(Bytes::from_static);
    let delete = Mutation::from(Command::Delete { keys: keys.into() });
    assert_eq!(describe(delete), r#"DEL "a \"b\"" "" "\xff\n" é"#);
}
