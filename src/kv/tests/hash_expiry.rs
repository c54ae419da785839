//! The expiry of hash fields over time. `tests/redis` compares the replies with Redis.

use super::collections::{restored, statement, store_with, transaction};
use crate::base::rng::Rng;
use crate::kv::{
    Command, DbIndex, EventFilter, FeatureLevel, LogEntry, Mutation, Reply, Store, Watch, Write,
};

/// Runs commands as one entry at this time.
fn run_at(store: &mut Store, time_ms: u64, lines: &str) -> Reply {
    let write = transaction(lines.split("; ").map(statement).collect());
    let entry = LogEntry::Write(write).encode(time_ms);
    store.replay(store.applied() + 1, entry).unwrap()
}

fn expire_due(store: &mut Store, time_ms: u64, limit: u32) {
    store.apply(store.applied() + 1, time_ms, &Command::ExpireDue { limit });
}

fn integers<const N: usize>(numbers: [i64; N]) -> Reply {
    Reply::List(numbers.map(Reply::Integer).into())
}

fn stored_fields(store: &Store) -> usize {
    let record = store.db(DbIndex::ZERO).stored(b"h");
    record.map_or(0, |record| record.elements())
}

fn events(store: &Store) -> Vec<&[u8]> {
    store
        .messages()
        .iter()
        .map(|message| message.payload.as_ref())
        .collect()
}

#[test]
fn no_command_can_tell_a_field_that_is_due_from_one_that_was_removed() {
    const COMMANDS: &str = "HSET h # 1; HSET h a 1 b 2 c 3; HSETNX h # 2; HDEL h # #; HINCRBY h # 1; \
        HINCRBYFLOAT h # 1; HGET h #; HMGET h # #; HEXISTS h #; HSTRLEN h #; HLEN h; HGETALL h; HKEYS h; HVALS h; \
        HRANDFIELD h -3 WITHVALUES; HSCAN h 0; HSCAN h 0 NOVALUES; SORT l BY nosort GET *->#; EXISTS h; TYPE h; \
        HRANDFIELD h 2; KEYS *; DUMP h; \
        COPY h c REPLACE; RENAME c h; MOVE h 1; SWAPDB 0 1; PEXPIRE h 9; PTTL h; DEL h; SETNX h 1; \
        HPEXPIRE h % FIELDS 2 # #; HPEXPIRE h % FIELDS 3 a b c; HPEXPIRE h % LT FIELDS 1 #; HPERSIST h FIELDS 1 #; \
        HPTTL h FIELDS 2 # #; HSETEX h PX % FIELDS 2 # 1 # 2; HSETEX h FNX PX % FIELDS 1 # 1; \
        HSETEX h FXX FIELDS 1 # 1; HSETEX h KEEPTTL FIELDS 1 # 5; HGETEX h PX % FIELDS 1 #; HGETDEL h FIELDS 2 # #";
    let commands: Vec<&str> = COMMANDS.split("; ").collect();
    let mut steps_with_due_fields = 0;
    for seed in 0..20 {
        let (rng, mut lazy) = (&mut Rng::new(seed), store_with("RPUSH l h"));
        let mut eager = lazy.clone();
        for time_ms in 1..200 {
            let template = commands[rng.below(commands.len() as u64) as usize];
            let fill = |letter| match letter {
                '#' => char::from(b'a' + rng.below(3) as u8),
                '%' => char::from(b'0' + rng.below(6) as u8),
                letter => letter,
            };
            let line: String = template.chars().map(fill).collect();
            expire_due(&mut eager, time_ms, 1000);
            expire_due(&mut lazy, time_ms, 0);
            steps_with_due_fields += usize::from(stored_fields(&lazy) > stored_fields(&eager));
            let reply = run_at(&mut lazy, time_ms, &line);
            assert_eq!(reply, run_at(&mut eager, time_ms, &line), "seed {seed}: {line}");
            if time_ms % 20 == 0 {
                lazy.check_keys();
                let copy = restored(&lazy, 3 + seed as usize);
                assert_eq!(
                    (copy.next_expiry(), lazy.view().recompute_hash()),
                    (lazy.next_expiry(), lazy.hash())
                );
                lazy = copy;
            }
        }
    }
    assert!(steps_with_due_fields > 200, "{steps_with_due_fields}");
}

#[test]
fn due_fields_are_removed_in_bounded_steps_and_in_order() {
    let names: String = (0..300).map(|n| format!(" {n}")).collect();
    let pairs: String = (0..300).map(|n| format!(" {n} v")).collect();
    let mut store = store_with(&format!(
        "HSET h last v{pairs}; HPEXPIREAT h 20 FIELDS 300{names}; HPEXPIREAT h 10 FIELDS 1 77"
    ));
    store.set_event_filter(EventFilter::parse(b"KA").unwrap());
    assert_eq!(store.next_expiry(), Some(10));
    expire_due(&mut store, 25, 1);
    assert_eq!((stored_fields(&store), store.next_expiry()), (300, Some(20)));
    assert_eq!(events(&store), [b"hexpired"]);
    let mut replica = restored(&store, 500);
    for left in [175, 50, 1] {
        expire_due(&mut store, 25, 500);
        expire_due(&mut replica, 25, 500);
        assert_eq!((stored_fields(&store), store.hash()), (left, replica.hash()));
    }
    assert_eq!(store.next_expiry(), None);

    run_at(&mut store, 25, "HPEXPIRE h 5 FIELDS 1 last");
    expire_due(&mut store, 30, 1);
    assert_eq!(events(&store), [b"hexpired".as_slice(), b"del"]);
    assert_eq!((store.len(), store.bytes(), store.expired()), (0, 0, 0));
}

#[test]
fn a_large_field_uses_up_a_step() {
    let value = "v".repeat(100_000);
    let mut store = store_with(&format!(
        "HSET h a {value} b {value} c 1; HPEXPIRE h 5 FIELDS 2 a b"
    ));
    expire_due(&mut store, 5, 20);
    assert_eq!(stored_fields(&store), 2);
}

#[test]
fn a_write_that_meets_a_due_field_reports_its_expiry() {
    for (fields, expected) in [("1 a", "hexpired hset"), ("2 a b", "hexpired del hset")] {
        let mut store = store_with(&format!("HSET h a 1 b 2; HPEXPIRE h 5 FIELDS {fields}"));
        store.set_event_filter(EventFilter::parse(b"KA").unwrap());
        assert_eq!(run_at(&mut store, 5, "HSET h a 3"), integers([1]));
        assert_eq!(events(&store).join(&b' '), expected.as_bytes());
    }
}

#[test]
fn the_expiry_of_a_field_fails_a_transaction_that_watches_its_key() {
    let mut store = store_with("HSET h a 1 b 2; HPEXPIRE h 5 FIELDS 1 a");
    let (db, key) = (DbIndex::ZERO, "h".into());
    let revision = store.db(db).revision(b"h");
    let (watched, steps) = (vec![Watch { db, key, revision }], vec![statement("HLEN h")]);
    let write = Write::new(Mutation::Transaction { watched, steps }, None);
    assert_eq!(store.apply_write(2, 4, &write), integers([2]));
    assert_eq!(store.apply_write(3, 5, &write), Reply::Nil, "the field is due");
    expire_due(&mut store, 5, 100);
    assert_eq!(store.apply_write(5, 5, &write), Reply::Nil);
}

#[test]
fn expiries_change_the_hash_and_the_size_and_need_level_3() {
    let with = |lines: &str| store_with(&format!("HSET h a 1 b 2{lines}"));
    let (plain, expiring) = (with(""), "; HPEXPIRE h 5 FIELDS 1 a");
    let others = [expiring, "; HPEXPIRE h 6 FIELDS 1 a", "; HPEXPIRE h 5 FIELDS 1 b"].map(with);
    let hashes: std::collections::BTreeSet<_> = others.iter().chain([&plain]).map(Store::hash).collect();
    assert_eq!((hashes.len(), others[0].bytes()), (4, plain.bytes() + 34));
    let persisted = with(&format!("{expiring}; HPERSIST h FIELDS 1 a"));
    assert!(persisted.view().chunks().eq(plain.view().chunks()));
    let write = transaction(vec![statement("HPEXPIRE h 5 FIELDS 1 a")]);
    assert!(write.feature_above(FeatureLevel::V2).is_some());
}

#[test]
fn unix_times_follow_the_clock_offset() {
    let mut store = store_with("HSET h a 1 b 2");
    store.settings.clock_offset_ms = 5000;
    run_at(&mut store, 1000, "HPEXPIREAT h 7500 FIELDS 1 a");
    assert_eq!(store.next_expiry(), Some(2500));
    let replies = run_at(
        &mut store,
        1000,
        "HPEXPIRETIME h FIELDS 1 a; HTTL h FIELDS 3 a b c",
    );
    assert_eq!(
        replies,
        Reply::List(vec![integers([7500]), integers([2, -1, -2])])
    );
}
