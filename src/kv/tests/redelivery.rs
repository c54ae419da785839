//! The pops that `redeliver-keys` or `delivery` covers: how they are recorded, confirmed and returned.

mod delivery;

use super::collections::{restored, run, store_at, store_with};
use crate::kv::{
    Code, DbIndex, Dedup, EventFilter, FeatureLevel, LogEntry, Mutation, Pace, REDELIVER_AFTER_MS, Reply,
    ReturnOverdue, SetRedeliverKeys, SettleReceipts, Store, Write,
};

fn apply_at(store: &mut Store, time_ms: u64, write: Write) -> Reply {
    let reply = store.replay(store.applied() + 1, LogEntry::Write(write).encode(time_ms));
    store.unconfirmed.pops().check();
    assert_eq!(store.view().recompute_hash(), store.hash());
    reply.unwrap()
}

fn apply(store: &mut Store, mutation: impl Into<Mutation>) -> Reply {
    apply_at(store, 0, Write::new(mutation.into(), None))
}

fn set_patterns(store: &mut Store, patterns: &str) -> Reply {
    let patterns = patterns.to_owned().into();
    apply(store, SetRedeliverKeys { patterns })
}

fn queues() -> Store {
    let mut store = store_with("RPUSH q a b c d e; ZADD z 1 a 2 b 3 c; RPUSH other a b");
    assert_eq!(set_patterns(&mut store, " q*\tz "), Reply::Ok);
    store
}

fn pop(store: &mut Store, line: &str) -> Option<u64> {
    apply(store, Mutation::parse(line)).take_receipt()
}

fn settle(store: &mut Store, confirmed: &[u64], returned: &[u64]) {
    let (confirmed, returned, renewed) = (confirmed.to_vec(), returned.to_vec(), Vec::new());
    let settle = SettleReceipts {
        confirmed,
        returned,
        renewed,
    };
    assert_eq!(apply(store, settle), Reply::Ok);
}

fn return_overdue(store: &mut Store, time_ms: u64) {
    apply_at(store, time_ms, Write::new(ReturnOverdue {}.into(), None));
}

fn contents(store: &mut Store) -> [Reply; 2] {
    ["LRANGE q 0 -1", "ZRANGE z 0 -1 WITHSCORES"].map(|line| run(store, line))
}

fn list(elements: &'static str) -> Reply {
    Reply::List(
        elements
            .split(' ')
            .map(|element| Reply::Value(element.into()))
            .collect(),
    )
}

fn unconfirmed(store: &Store) -> u64 {
    store.redelivery_counts().unconfirmed_pops
}

#[test]
fn every_kind_of_pop_is_undone_by_its_node_or_after_its_deadline() {
    for line in [
        "LPOP q",
        "RPOP q 3",
        "LPOP q 9",
        "LMPOP 2 absent q RIGHT COUNT 2",
        "BRPOP absent q 0",
        "BLMPOP 0 1 q LEFT COUNT 2",
        "ZPOPMIN z",
        "ZPOPMAX z 9",
        "ZMPOP 1 z MAX COUNT 2",
        "BZPOPMIN z 0",
        "BZMPOP 0 1 z MIN COUNT 2",
        "LPOP q; RPOP q 2; ZPOPMAX z; LPOP q 2",
    ] {
        let (mut store, before) = (queues(), contents(&mut queues()));
        let mut reply = apply(&mut store, Mutation::parse(line));
        let receipt = reply.take_receipt().unwrap();
        let mut plain = queues();
        set_patterns(&mut plain, "");
        assert_eq!(reply, apply(&mut plain, Mutation::parse(line)), "{line}");

        let (mut overdue, mut confirmed) = (restored(&store, 5), store.clone());
        settle(&mut store, &[], &[receipt, receipt]);
        return_overdue(&mut overdue, REDELIVER_AFTER_MS - 1);
        assert_eq!(contents(&mut overdue), contents(&mut plain), "{line}");
        return_overdue(&mut overdue, REDELIVER_AFTER_MS);
        settle(&mut overdue, &[receipt], &[]);
        settle(&mut confirmed, &[receipt], &[]);
        settle(&mut confirmed, &[], &[receipt]);
        assert_eq!(contents(&mut confirmed), contents(&mut plain), "{line}");
        assert_eq!(contents(&mut store), before, "{line}");
        assert_eq!(contents(&mut overdue), before, "{line}");
        assert_eq!([store, overdue, confirmed].each_ref().map(unconfirmed), [0; 3]);
    }
}

#[test]
fn other_removals_are_not_recorded() {
    let store = &mut queues();
    for line in [
        "LPOP other",
        "LPOP q 0",
        "LPOP q2",
        "LPOP z",
        "LMOVE q other LEFT LEFT",
        "ZREM z a",
    ] {
        assert_eq!(pop(store, line), None, "{line}");
    }
    assert_eq!(unconfirmed(store), 0);
}

#[test]
fn pops_that_return_together_keep_their_order_and_are_reported() {
    let store = &mut queues();
    let receipts = ["LPOP q", "LPOP q 2", "LPOP q"].map(|line| pop(store, line).unwrap());
    set_patterns(store, "");
    store.set_event_filter(EventFilter::parse(b"Kl").unwrap());
    settle(store, &[], &[receipts[2], receipts[0]]);
    assert_eq!(run(store, "LRANGE q 0 -1"), list("a d e"));
    assert!(
        store
            .messages()
            .iter()
            .map(|message| &message.payload)
            .eq(["lpush"; 2].iter())
    );
    assert_eq!(
        (unconfirmed(store), store.redelivery_counts().redelivered),
        (1, 2)
    );
}

#[test]
fn a_renewal_postpones_the_return() {
    let store = &mut queues();
    let renewed = vec![pop(store, "LPOP q").unwrap()];
    let renew = SettleReceipts {
        renewed,
        ..Default::default()
    };
    apply_at(store, 1000, Write::new(renew.into(), None));
    assert_eq!(store.next_redelivery(), Some(1000 + REDELIVER_AFTER_MS));
}

#[test]
fn a_member_that_was_added_again_keeps_its_new_score() {
    let store = &mut queues();
    let receipt = pop(store, "ZPOPMIN z 2").unwrap();
    run(store, "ZADD z 9 a");
    settle(store, &[], &[receipt]);
    assert_eq!(run(store, "ZRANGE z 0 -1"), list("b c a"));
}

#[test]
fn an_element_returns_to_the_name_of_its_key_once_that_is_free() {
    for line in ["DEL q", "RENAME q r", "SWAPDB 0 1", "PEXPIRE q 1", "SET q text"] {
        let store = &mut queues();
        pop(store, "LPOP q");
        run(store, line);
        return_overdue(store, REDELIVER_AFTER_MS);
        if line.starts_with("SET") {
            assert_eq!(
                (run(store, "GET q"), unconfirmed(store)),
                (Reply::Value("text".into()), 1)
            );
            run(store, "DEL q");
            return_overdue(store, 2 * REDELIVER_AFTER_MS);
        }
        assert_eq!(run(store, "LRANGE q 0 -1"), list("a"), "{line}");
    }
}

#[test]
fn a_flush_forgets_the_pops_of_its_databases() {
    let store = &mut queues();
    pop(store, "LPOP q");
    let write = Write::new(Mutation::parse("RPUSH q x; LPOP q"), None);
    apply_at(store, 0, write.in_database(DbIndex::new(1_u16).unwrap()));
    for (line, left) in [("FLUSHDB", 1), ("FLUSHALL", 0)] {
        run(store, line);
        assert_eq!(unconfirmed(&restored(store, 50)), left);
    }
}

#[test]
fn many_pops_are_returned_or_flushed_in_the_background() {
    let store = &mut queues();
    let mutations = [
        Mutation::parse("FLUSHDB"),
        Mutation::parse("FLUSHALL"),
        ReturnOverdue {}.into(),
    ];
    let entries = mutations.map(|mutation| LogEntry::Write(Write::new(mutation, None)));
    for (pops, is_slow) in [(1, false), (100, true)] {
        pop(store, &format!("SET k v{}", "; RPUSH q a; LPOP q".repeat(pops)));
        for entry in &entries {
            let pace = store.pace(2 * REDELIVER_AFTER_MS, entry, 16 << 10);
            assert_eq!(matches!(pace, Pace::Slow), is_slow, "{entry:?}");
        }
    }
}

#[test]
fn a_retry_under_once_gets_the_receipt_of_the_first_attempt() {
    let store = &mut queues();
    let (token, window_ms) = ("token".into(), 1000);
    let write = Write::new(Mutation::parse("LPOP q"), Some(Dedup::Once { token, window_ms }));
    let mut first = apply_at(store, 0, write.clone());
    assert_eq!(apply_at(&mut restored(store, 50), 0, write), first);
    assert_eq!(first.take_receipt(), Some(store.applied()));
}

#[test]
fn a_full_table_rejects_pops_until_one_is_settled() {
    let store = &mut queues();
    let receipt = pop(store, "LPOP q").unwrap();
    store.unconfirmed.fill();
    for line in ["LPOP q", "ZPOPMIN z"] {
        let before = contents(store);
        assert!(matches!(run(store, line), Reply::Error(error) if error.code == Code::Busy));
        assert_eq!(contents(store), before);
    }
    let confirmed = vec![receipt];
    let confirm = SettleReceipts {
        confirmed,
        ..Default::default()
    };
    super::collections::apply(store, &Write::new(confirm.into(), None));
    assert_eq!(run(store, "LPOP q").take_receipt(), Some(store.applied()));
}

#[test]
fn the_setting_is_bounded_and_needs_its_feature_level() {
    assert!(matches!(
        set_patterns(&mut queues(), &"q".repeat(1025)),
        Reply::Error(_)
    ));
    let old = &mut store_at(FeatureLevel::V2, "RPUSH q a");
    assert!(matches!(set_patterns(old, "q"), Reply::Error(_)));
    assert_eq!(pop(old, "LPOP q"), None);
}
