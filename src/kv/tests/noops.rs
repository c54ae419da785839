//! Writes that get their reply without an entry, compared with applying them.

use std::collections::BTreeSet;

use crate::base::rng::Rng;
use crate::kv::{DbIndex, Dedup, Mutation, Reply, Store, Watch, Write};

/// Each is recognized whenever it succeeds and changes nothing. `#` stands for a digit.
const RECOGNIZED: &str = "SET k# # NX,SET k# # XX GET,SET k# # IFEQ #,SET k# # IFNE #,SET k# # IFREV #,SETNX k# #,\
    MSETNX k# # k# #,MSETEX 1 k# # XX,DEL k# l#,GETDEL k#,DELIFEQ k# #,DELEX k# IFNE #,PEXPIRE k# 9#,\
    PEXPIRE k# 9# NX,PERSIST k#,GETEX k# PX 5#,LPOP l#,RPOP l# 2,LMPOP 2 l# l# LEFT,RPOPLPUSH l# l#,LPUSHX l# #,\
    LTRIM l# 0 #,SADD s# # #,SREM s# # #,SPOP s#,HSETNX h# # #,HDEL h# # #,ZADD z# # #,ZADD z# GT # #,ZREM z# # #,\
    ZPOPMIN z#,ZMPOP 2 z# z# MAX,ZREMRANGEBYSCORE z# # #,ZREMRANGEBYRANK z# # #,XTRIM x# MAXLEN #,XACK x# g 1-#,\
    XDEL x# 1-#";
const OTHERS: &str = "SET k# # PX 2#,RPUSH l# #,PEXPIRE l# 3#,HPEXPIRE h# 2# FIELDS 1 #,XADD x# 1-* f v,DEL x#,\
    XGROUP CREATE x# g 0,XREADGROUP GROUP g c STREAMS x# >,RENAME k# l#,RENAMENX s# k#,LREM l# 0 #,SMOVE s# s# #,\
    PUBLISH c #,BLPOP l# 1,MOVE k# 1";
const STEPS: &str = "GET k#,REV k#,PTTL k#,HGETALL h#,ZRANGE z# 0 -1,SRANDMEMBER s#,DBSIZE";

fn write(line: &str) -> Write {
    Write::new(Mutation::parse(line), None)
}

fn pick(rng: &mut Rng, lists: &[&'static str]) -> &'static str {
    let all = Vec::from_iter(lists.iter().flat_map(|list| list.split(',')));
    all[rng.below(all.len() as u64) as usize]
}

/// Returns a write and its template.
fn random_write(rng: &mut Rng, store: &Store) -> (Write, String) {
    let template = match rng.one_in(4) {
        true => [(); 2]
            .map(|()| pick(rng, &[RECOGNIZED, OTHERS, STEPS, STEPS]))
            .join("; "),
        false => pick(rng, &[RECOGNIZED, OTHERS]).into(),
    };
    let fill = |c| {
        if c == '#' {
            char::from(b'0' + rng.below(3) as u8)
        } else {
            c
        }
    };
    let mut write = write(&String::from_iter(template.chars().map(fill)));
    if let Mutation::Transaction { watched, .. } = &mut write.mutation {
        let (db, key) = (DbIndex::ZERO, "k0".into());
        let revision = store.db(db).revision(b"k0") + u64::from(rng.one_in(8));
        watched.push(Watch { db, key, revision });
    }
    (write, template)
}

#[test]
#[ignore = "slow"]
fn a_reply_without_an_entry_equals_applying_the_write() {
    let mut unlogged = BTreeSet::new();
    for seed in 0..20 {
        let (rng, mut store, mut time_ms) = (&mut Rng::new(seed), Store::at_latest_level(), 1000);
        for _ in 0..1000 {
            time_ms += rng.below(3);
            let (write, template) = random_write(rng, &store);
            let (early, is_due) = (
                store.noop_reply(&write, time_ms, &mut 0).map(|(reply, _)| reply),
                store.has_overdue(time_ms),
            );
            let is_exact = RECOGNIZED.split(',').any(|known| known == template)
                && store.time_before_expiry(time_ms) == time_ms;
            let (hash, is_predicted) = (store.at_time(time_ms).hash(), store.predicts_noop(&write));
            // The reply must not depend on the index, which a later entry gets instead.
            store.advance(store.applied() + 1);
            let reply = store.apply_write(store.applied() + 1, time_ms, &write);
            let is_noop = store.hash() == hash && !store.has_events();
            if is_exact && !matches!(reply, Reply::Error(_)) {
                assert_eq!(
                    [is_predicted, early.is_some()],
                    [is_noop; 2],
                    "seed {seed}: {write:?}"
                );
            }
            if let Some(early) = early {
                assert_eq!(
                    (early, is_noop, is_due),
                    (reply, true, false),
                    "seed {seed}: {write:?}"
                );
                unlogged.insert(template);
            }
            if rng.one_in(4) {
                store.expire_due_keys(1000);
            }
        }
    }
    assert_eq!(
        RECOGNIZED
            .split(',')
            .find(|template| !unlogged.contains(*template)),
        None
    );
    assert!(unlogged.iter().filter(|template| template.contains(';')).count() > 100);
}

#[test]
fn a_large_or_deduplicated_write_needs_an_entry() {
    let (mut store, large) = (Store::at_latest_level(), "x".repeat(1 << 20));
    store.apply_write(
        store.applied() + 1,
        0,
        &write(&format!("SET s {large}; RPUSH l {large}")),
    );
    let once = Dedup::Once {
        token: "t".into(),
        window_ms: 1000,
    };
    for write in [
        write("SET s v NX GET"),
        write("DEL a; LRANGE l 0 -1"),
        write(&format!("DEL{}", " a".repeat(1000))),
        Write::new(Mutation::parse("DEL a"), Some(once)),
    ] {
        assert!(store.noop_reply(&write, 0, &mut 0).is_none(), "{write:?}");
    }
}
