//! The table of waiters at feature level 5: what is reserved for whom, and when a command takes effect.

use super::collections::{run, store_at};
use super::waiters::{CONSUMER, GROUP, apply_at, block, evict, read, text, update, write};
use crate::base::slot::SlotRange;
use crate::kv::{
    AcceptOffer, Control, ExpireDue, FeatureLevel, LogEntry, Mutation, OfferId, Reply, ReturnOverdue,
    SetRedeliverKeys, Store, TakeReserved, UpdateWaiters, WaiterChanges, WaiterId, Write,
};

fn reservation(store: &Store, node: u64) -> Option<OfferId> {
    store.waiters.reservation_of(WaiterId::first_of(node))
}

fn take(store: &mut Store, node: u64) -> Reply {
    let id = reservation(store, node).unwrap_or_default();
    apply_at(store, 0, TakeReserved { id })
}

pub(super) fn cancel(store: &mut Store, node: u64) {
    let cancelled = vec![WaiterId::first_of(node)];
    let rest = update(vec![], vec![]);
    apply_at(store, 0, UpdateWaiters { cancelled, ..rest });
}

#[test]
fn waiters_are_served_by_rank_and_try_their_keys_in_order() {
    let cases: [(&[&str], &str, &[&str]); 9] = [
        (&["BLPOP high low 0"], "RPUSH low l; RPUSH high h", &["high h"]),
        (
            &["BLPOP b 0", "BLPOP b a 0", "BLPOP a 0"],
            "RPUSH a 1; RPUSH b 2",
            &["b 2", "a 1", ""],
        ),
        (
            &["BZPOPMIN q 0", "BLPOP q q 0", "BRPOP q 0"],
            "RPUSH q a b c",
            &["", "q a", "q c"],
        ),
        (&["BLPOP t q 0"], "SET t text; RPUSH q a", &["q a"]),
        (
            &["BRPOPLPUSH a b 0", "BRPOPLPUSH b c 0", "BLPOP c 0"],
            "RPUSH a x",
            &["x", "x", "c x"],
        ),
        (&["BRPOPLPUSH q q 0", "BLPOP q 0"], "RPUSH q x", &["x", "q x"]),
        (
            &["BLMPOP 0 1 q LEFT COUNT 2", "BLPOP q 0", "BLPOP q 0"],
            "RPUSH q a b c",
            &["q a b", "q c", ""],
        ),
        (&["BLPOP q 0"], "RPUSH q a; DEL q", &[""]),
        (&["BLPOP q 0"], "RPUSH p a; COPY p q DB 1; SWAPDB 0 1", &["q a"]),
    ];
    for (waiters, line, expected) in cases {
        let mut store = Store::at_level(FeatureLevel::V5);
        block(&mut store, waiters);
        write(&mut store, line);
        let replies = (0..waiters.len() as u64).map(|node| text(&take(&mut store, node)));
        assert_eq!(replies.collect::<Vec<_>>(), expected, "{waiters:?}");
        evict(&mut store, &[0, 1, 2]);
        assert!(
            store.waiters.is_empty() && store.waiters.reservations().is_empty() && store.waiters.sum() == 0
        );
    }
}

#[test]
fn a_waiter_that_does_not_accept_changes_no_key() {
    for wait in [
        "BLPOP q 0",
        "BLMPOP 0 1 q RIGHT COUNT 2",
        "BRPOPLPUSH q d 0",
        "BZPOPMAX z 0",
        CONSUMER,
    ] {
        let mut store = store_at(
            FeatureLevel::V5,
            &format!("RPUSH q a b c; RPUSH d old; ZADD z 1 a; {GROUP}; XADD s 1 f v"),
        );
        let contents = |store: &mut Store| {
            [
                "LRANGE q 0 -1",
                "LRANGE d 0 -1",
                "ZRANGE z 0 -1",
                "XINFO GROUPS s",
            ]
            .map(|line| read(store, line))
        };
        let before = contents(&mut store);
        block(&mut store, &[wait]);
        let id = reservation(&store, 0).unwrap();
        assert_eq!(contents(&mut store), before, "{wait}");
        evict(&mut store, &[0]);
        // The node registers the waiter again, and its old acceptance arrives late.
        block(&mut store, &[wait]);
        assert_eq!(apply_at(&mut store, 0, TakeReserved { id }), Reply::null_array());
        assert_eq!(contents(&mut store), before, "{wait}");
        take(&mut store, 0);
        assert_ne!(contents(&mut store), before, "{wait}");
    }
}

#[test]
fn a_pop_takes_the_first_element_even_if_it_is_open() {
    let mut store = Store::at_level(FeatureLevel::V5);
    block(&mut store, &["BLPOP q 0"]);
    write(&mut store, "RPUSH q 1 2");
    assert_eq!(write(&mut store, "LPOP q; LPOP q"), "1 2");
    assert_eq!(take(&mut store, 0), Reply::null_array());
    assert!(store.waiters.is_empty());
}

#[test]
fn an_eviction_passes_the_element_to_the_next_waiter() {
    let mut store = Store::at_level(FeatureLevel::V5);
    block(&mut store, &["BLPOP q 0"; 2]);
    write(&mut store, "RPUSH q a");
    assert_eq!(reservation(&store, 1), None);
    evict(&mut store, &[0]);
    assert_eq!(text(&take(&mut store, 1)), "q a");
}

#[test]
fn an_error_ends_the_wait() {
    for (wait, line, code) in [
        (CONSUMER, "XGROUP DESTROY s g", "NOGROUP"),
        (CONSUMER, "FLUSHALL", "NOGROUP"),
        (CONSUMER, "SET s text", "WRONGTYPE"),
        ("BRPOPLPUSH q s 0", "RPUSH q a", "WRONGTYPE"),
    ] {
        let mut store = store_at(FeatureLevel::V5, GROUP);
        block(&mut store, &[wait; 2]);
        write(&mut store, line);
        assert!(
            (0..2).all(|node| text(&take(&mut store, node)).starts_with(code)),
            "{line}"
        );
    }
}

#[test]
fn a_key_outlives_its_reservations_and_then_has_its_own_expiry() {
    for (ends, expected) in [
        ([true, true], "c"),
        ([false, true], "b c"),
        ([true, false], "b c"),
    ] {
        let mut store = Store::at_level(FeatureLevel::V5);
        block(&mut store, &["BLPOP q 0"; 2]);
        write(&mut store, "RPUSH q a b c");
        write(&mut store, "PEXPIRE q 100");
        for (node, takes) in (0..).zip(ends) {
            assert_eq!(write(&mut store, "PTTL q; PTTL q"), "10000 10000");
            if takes {
                take(&mut store, node);
            } else {
                cancel(&mut store, node);
            }
        }
        assert_eq!(
            write(&mut store, "PTTL q; LRANGE q 0 -1"),
            format!("100 {expected}")
        );
    }
    let mut store = Store::at_level(FeatureLevel::V5);
    block(&mut store, &["BLPOP q 0"]);
    write(&mut store, "RPUSH q a b; PEXPIRE q 1");
    apply_at(&mut store, 2000, ExpireDue { limit: 10 });
    assert_eq!(text(&take(&mut store, 0)), "q a");
    assert_eq!(read(&mut store, "EXISTS q"), "0");
}

#[test]
fn the_receipt_comes_with_the_reply() {
    let mut store = Store::at_level(FeatureLevel::V5);
    apply_at(&mut store, 0, SetRedeliverKeys { patterns: "z".into() });
    block(&mut store, &["BZPOPMIN z 0"]);
    assert_eq!(
        apply_at(&mut store, 0, Mutation::parse("ZADD z 1.5 a")),
        Reply::Integer(1)
    );
    assert_eq!(take(&mut store, 0).take_receipt(), Some(store.applied()));
    apply_at(&mut store, 5000, ReturnOverdue {});
    assert_eq!(read(&mut store, "ZRANGE z 0 -1 WITHSCORES"), "a 1.5");
}

#[test]
fn a_result_that_is_too_large_is_left_to_an_ordinary_write() {
    let mut store = Store::at_level(FeatureLevel::V5);
    block(&mut store, &["BLPOP q 0"]);
    run(&mut store, &format!("RPUSH q {}", "x".repeat(33 << 20)));
    let id = reservation(&store, 0).unwrap();
    let entry = LogEntry::Write(Write::new(TakeReserved { id }.into(), None)).encode(0);
    assert_eq!(store.replay(store.applied() + 1, entry).unwrap(), Reply::Ok);
    assert_eq!(read(&mut store, "LLEN q"), "1");
}

#[test]
fn an_offer_of_level_4_is_accepted_or_undone_at_level_5() {
    let mut store = store_at(FeatureLevel::V4, "RPUSH q a b");
    block(&mut store, &["BLPOP q 0"; 3]);
    let raise = LogEntry::Control(Control::RaiseLevel(FeatureLevel::V5)).encode(0);
    store.replay(store.applied() + 1, raise).unwrap();
    let id = WaiterId::first_of(0);
    assert_eq!(text(&apply_at(&mut store, 0, AcceptOffer { id })), "q a");
    evict(&mut store, &[1]);
    assert_eq!(text(&take(&mut store, 2)), "q b");
}

#[test]
fn a_split_keeps_the_reserved_elements() {
    let mut store = Store::at_level(FeatureLevel::V5);
    block(&mut store, &["BLPOP q 0", "BLMOVE q {q}taken LEFT LEFT 0"]);
    write(&mut store, "RPUSH q a b c");
    let part = &mut store.into_shard(SlotRange::ALL);
    assert_eq!(read(part, "LRANGE q 0 -1"), "a b c");
    assert!(part.len() == 1 && part.waiters.is_empty());
}

#[test]
fn changes_without_acceptances_keep_the_encoding_of_level_4() {
    for (accepted, length) in [(vec![], 3), (vec![OfferId::default()], 9)] {
        let (changes, mut bytes) = (
            WaiterChanges {
                accepted,
                ..WaiterChanges::default()
            },
            Vec::new(),
        );
        changes.write_to(&mut bytes);
        assert_eq!(
            (bytes.len(), WaiterChanges::from_bytes(&bytes)),
            (length, Ok(changes))
        );
    }
}

#[test]
fn the_work_of_a_group_read_does_not_grow_with_the_other_groups() {
    let work = |groups: u64| {
        let mut store = Store::at_level(FeatureLevel::V5);
        let waits: Vec<String> = (0..groups)
            .map(|n| CONSUMER.replace(" g ", &format!(" g{n} ")))
            .collect();
        (0..groups).for_each(|n| drop(run(&mut store, &format!("XGROUP CREATE s g{n} 0 MKSTREAM"))));
        block(&mut store, &waits.iter().map(String::as_str).collect::<Vec<_>>());
        run(&mut store, "XADD s 1 f v");
        let (id, before) = (reservation(&store, 0).unwrap(), store.written_bytes());
        store.apply_write(
            store.applied() + 1,
            0,
            &Write::new(TakeReserved { id }.into(), None),
        );
        store.written_bytes() - before
    };
    assert_eq!(work(50), work(2));
}
