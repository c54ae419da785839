//! Numbered databases as replicated state. `tests/redis` compares their replies with Redis.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::base::rng::Rng;
use crate::kv::commands::database::SetDatabases;
use crate::kv::{
    Command, DbIndex, Dedup, FeatureLevel, History, LogEntry, Mutation, Reply, Restore, Scan, Select,
    Statement, Store, Watch, Write,
};

type Contents = BTreeMap<Vec<u8>, Bytes>;

fn db(number: u64) -> DbIndex {
    DbIndex::new(number).unwrap()
}

fn write(number: u64, line: &str) -> Write {
    Write::new(Mutation::parse(line), None).in_database(db(number))
}

/// Applies a write from its encoding.
fn apply(store: &mut Store, write: Write) -> Reply {
    let index = store.applied() + 1;
    store.replay(index, LogEntry::Write(write).encode(index)).unwrap()
}

fn restored(store: &Store, chunk_bytes: usize) -> Store {
    let mut restore = Restore::new();
    for chunk in store.view().chunks_of(chunk_bytes) {
        restore.push(chunk).unwrap();
    }
    restore.finish().unwrap()
}

/// Includes expired keys, as a feed does until they are removed.
fn contents(store: &Store, number: u64) -> Contents {
    let records = store.db(db(number)).with_prefix(b"");
    records
        .map(|(key, record)| {
            (
                key.to_vec(),
                record.string().map(crate::kv::Text::to_bytes).unwrap_or_default(),
            )
        })
        .collect()
}

fn random_write(rng: &mut Rng) -> Write {
    const LINES: [&str; 12] = [
        "SET K V",
        "SET K V",
        "SET K V PX 9",
        "SET K V LEASE 1",
        "RPUSH K V",
        "DEL K",
        "MOVE K D",
        "COPY K a DB D REPLACE",
        "SWAPDB D 1",
        "SWAPDB 0 D",
        "FLUSHDB",
        "APPEND K V",
    ];
    let step = |rng: &mut Rng| {
        if rng.one_in(8) {
            return Select { db: db(rng.below(4)) }.into();
        }
        let key = ["a", "b", "c"][rng.below(3) as usize];
        let arguments = LINES[rng.below(12) as usize]
            .split(' ')
            .map(|argument| match argument {
                "K" => key.into(),
                "V" => rng.below(100).to_string(),
                "D" => rng.below(4).to_string(),
                argument => argument.into(),
            });
        Mutation::parse(&arguments.collect::<Vec<String>>().join(" "))
    };
    let mutation = match rng.below(100) {
        0 => Mutation::parse("FLUSHALL"),
        1..10 => Command::ExpireDue { limit: 2 }.into(),
        10..40 => Mutation::Transaction {
            watched: vec![],
            steps: (0..3).map(|_| Statement::Write(step(rng))).collect(),
        },
        _ => step(rng),
    };
    Write::new(mutation, None).in_database(db(rng.below(4)))
}

#[test]
#[ignore = "slow"]
fn snapshots_and_feeds_reproduce_every_database() {
    for seed in 0..10 {
        let (mut rng, mut store) = (Rng::new(seed), Store::at_latest_level());
        apply(&mut store, write(0, "LEASE GRANT 150"));
        let (mut replica, mut history) = (store.clone(), History::new(1));
        let mut copies: [Contents; 4] = Default::default();
        for _ in 0..200 {
            let (write, before) = (random_write(&mut rng), store.clone());
            let context = format!("seed {seed}: {write:?}");
            let growth = write.mutation().growth(write.db(&store), true);
            assert_eq!(
                apply(&mut store, write.clone()),
                apply(&mut replica, write),
                "{context}"
            );
            assert!(store.bytes() <= before.bytes() + growth, "{context}");
            assert_eq!(replica.hash(), store.hash(), "{context}");
            assert_eq!(store.view().recompute_hash(), store.hash(), "{context}");
            store.check_keys();
            replica = restored(&replica, 3 + 9 * seed as usize);

            store.record_changes(&mut history);
            let saved: Vec<u8> = history.encode(store.hash()).flatten().collect();
            history = History::decode(saved.into(), &store).unwrap();
            for (number, copy) in (0..).zip(&mut copies) {
                let mut cursor = history
                    .cursor(Some(before.applied()))
                    .unwrap()
                    .in_database(db(number));
                let mut events = Vec::new();
                while history.read(&mut cursor, b"", &mut events).unwrap() {}
                for event in &events {
                    match (event.key(), event.kind()) {
                        (Some(key), "del" | "expire") => drop(copy.remove(key)),
                        (Some(key), _) => {
                            drop(copy.insert(key.to_vec(), event.value().cloned().unwrap_or_default()))
                        }
                        (None, _) => {}
                    }
                }
                assert_eq!(*copy, contents(&store, number), "database {number}, {context}");
            }
        }
    }
}

#[test]
fn the_hash_tells_databases_apart_and_ignores_an_emptied_one() {
    let after = |writes: [Write; 2]| {
        let mut store = Store::at_latest_level();
        for write in writes {
            apply(&mut store, write);
        }
        (store.hash(), store.view().chunks().collect::<Vec<_>>())
    };
    let hashes = [0, 1, 2].map(|number| after([write(number, "SET k v"), write(0, "DEL x")]).0);
    assert!(hashes[0] != hashes[1] && hashes[1] != hashes[2] && hashes[0] != hashes[2]);
    assert_eq!(
        after([write(1, "SET k v"), write(1, "DEL k")]),
        after([write(0, "DEL k"), write(0, "DEL k")])
    );
}

#[test]
fn a_swap_counts_as_a_write_of_every_key() {
    let mut store = Store::at_latest_level();
    apply(&mut store, write(0, "SET k 0; COPY k k DB 1"));
    apply(&mut store, write(0, "SWAPDB 0 1"));
    let mut store = restored(&store, 100);
    assert_eq!(apply(&mut store, write(1, "SET k 1 IFREV 1")), Reply::Nil);
    for (revision, reply) in [(1, Reply::Nil), (2, Reply::List(vec![]))] {
        let watched = vec![Watch {
            db: db(1),
            key: "k".into(),
            revision,
        }];
        let steps = vec![];
        assert_eq!(
            apply(
                &mut store,
                Write::new(Mutation::Transaction { watched, steps }, None)
            ),
            reply
        );
    }
    assert_eq!(apply(&mut store, write(1, "SET k 1 IFREV 2")), Reply::Ok);
}

#[test]
fn a_token_never_returns_the_reply_from_another_database() {
    let mut store = Store::at_latest_level();
    let once = |number| {
        let dedup = Dedup::Once {
            token: "t".into(),
            window_ms: 1000,
        };
        Write::new(Mutation::parse("INCR n"), Some(dedup)).in_database(db(number))
    };
    for _ in 0..2 {
        assert_eq!(apply(&mut store, once(1)), Reply::Integer(1));
    }
    for number in [0, 2] {
        let reply = apply(&mut store, once(number));
        assert!(matches!(reply, Reply::Error(error) if error.text.contains("another command")));
    }
    assert_eq!(store.len(), 1);
}

#[test]
fn the_number_of_databases_is_replicated_and_only_grows() {
    let mut store = Store::at_latest_level();
    let set = |count| Write::new(SetDatabases { count }.into(), None);
    assert_eq!(
        apply(&mut store, write(16, "SET k v")),
        DbIndex::out_of_range().into()
    );
    assert_eq!(apply(&mut store, set(300)), Reply::Ok);
    assert_eq!(apply(&mut store, write(299, "SET k v")), Reply::Ok);
    let mut store = restored(&store, 100);
    for count in [0, 16, 299, 16_385, u64::MAX] {
        assert!(matches!(apply(&mut store, set(count)), Reply::Error(_)));
    }
    assert_eq!(store.databases(), 300);
    let view = store.view().select(db(299));
    assert_eq!(view.scan(&Scan::new(Bytes::new(), None)).count(), 1);
}

#[test]
fn below_level_3_only_database_0_is_usable() {
    for rejected in [
        write(1, "SET k v"),
        write(1, "FLUSHDB"),
        write(0, "MOVE k 1"),
        write(0, "COPY a b DB 1"),
    ] {
        let mut store = Store::new();
        store.settings.level = FeatureLevel::V2;
        assert!(matches!(apply(&mut store, rejected), Reply::Error(_)));
    }
}
