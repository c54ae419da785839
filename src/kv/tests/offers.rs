//! The table of waiters from feature level 6: who is served, and in which order offers settle or are undone.
//!
//! Each entry passes through its encoding, and each state through a snapshot.

use super::collections::{restored, store_at, store_with};
use super::reservations::cancel;
use super::waiters::{CONSUMER, GROUP, apply_at, block, evict, read, text, write};
use crate::base::slot::SlotRange;
use crate::kv::{
    AcceptOffer, Control, DeleteUsers, DeliveryMode, FeatureLevel, OfferId, Reply, ReturnOverdue,
    SetDelivery, SetRedeliverKeys, SettleOffer, Store, TakeReserved, WaiterId, Write,
};

fn offer(store: &Store, node: u64) -> OfferId {
    store
        .waiters
        .offer_of(WaiterId::first_of(node))
        .unwrap_or_default()
}

fn settle(store: &mut Store, node: u64) -> String {
    let id = offer(store, node);
    text(&apply_at(store, 0, SettleOffer { id }))
}

/// Settles the offers of the first waiters in order. An error is shortened to its code.
fn settle_all(store: &mut Store, waiters: usize) -> Vec<String> {
    let (mut nodes, mut replies) = (Vec::from_iter(0..waiters), vec![String::new(); waiters]);
    nodes.sort_by_key(|node| offer(store, *node as u64));
    for node in nodes {
        let reply = settle(store, node as u64);
        let code = ["WRONGTYPE", "NOGROUP"]
            .into_iter()
            .find(|code| reply.starts_with(code));
        replies[node] = code.map_or(reply, String::from);
    }
    replies
}

fn served(waiters: &[&str], line: &str) -> Store {
    let mut store = store_with(GROUP);
    block(&mut store, waiters);
    write(&mut store, line);
    store
}

fn raise(store: &mut Store) {
    store.apply_control(store.applied() + 1, 0, &Control::RaiseLevel(FeatureLevel::V6));
    *store = restored(store, 50);
}

#[test]
fn keys_are_served_as_they_became_ready_and_their_waiters_by_rank() {
    let cases: [(&[&str], &str, &[&str]); 12] = [
        (&["BLPOP high low 0"], "RPUSH low l; RPUSH high h", &["high h"]),
        (
            &["BLPOP b 0", "BLPOP b a 0", "BLPOP a 0"],
            "RPUSH a 1; RPUSH b 2",
            &["", "b 2", "a 1"],
        ),
        (
            &["BLPOP b 0", "BLPOP b a 0", "BLPOP a 0"],
            "RPUSH b 2; RPUSH a 1",
            &["b 2", "a 1", ""],
        ),
        (
            &["BZPOPMIN q 0", "BLPOP q q 0", "BRPOP q 0"],
            "RPUSH q a b c",
            &["", "q a", "q c"],
        ),
        (
            &["BLPOP t q 0", "BLPOP q 0"],
            "SET t text; RPUSH q a",
            &["WRONGTYPE", "q a"],
        ),
        (
            &["BLPOP b 0", "BRPOPLPUSH a b 0", "BRPOPLPUSH a b 0"],
            "RPUSH a x y",
            &["b x", "y", "x"],
        ),
        (&["BRPOPLPUSH q q 0", "BLPOP q 0"], "RPUSH q x", &["x", "q x"]),
        (
            &["BRPOPLPUSH q s 0", "BLPOP q 0"],
            "RPUSH q x",
            &["WRONGTYPE", "q x"],
        ),
        (&["BLPOP q 0"], "RPUSH q a; DEL q", &[""]),
        (&["BLPOP q 0"], "RPUSH p a; COPY p q DB 1; SWAPDB 0 1", &["q a"]),
        (&[CONSUMER; 2], "DEL s", &["NOGROUP"; 2]),
        (&[CONSUMER], "SET s text", &["WRONGTYPE"]),
    ];
    for (waiters, line, expected) in cases {
        let mut store = served(waiters, line);
        assert_eq!(
            settle_all(&mut store, waiters.len()),
            expected,
            "{waiters:?} {line}"
        );
        assert!(store.waiters.order().is_empty());
    }
}

#[test]
fn a_waiter_is_served_when_a_stored_result_replaces_another_type() {
    let store = &mut served(&["BZPOPMAX a 0"], "RPUSH a 3; ZADD b 1 x");
    write(store, "ZUNIONSTORE a 1 b");
    assert_eq!(settle(store, 0), "a x 1");
}

#[test]
fn a_reader_of_several_streams_keeps_its_rank_when_another_is_served() {
    let store = &mut store_with(&format!("{GROUP}; XGROUP CREATE t g 0 MKSTREAM"));
    let readers =
        ["t >", "s t > >", "s >"].map(|keys| format!("XREADGROUP GROUP g c BLOCK 0 STREAMS {keys}"));
    block(store, &readers.each_ref().map(String::as_str));
    write(store, "XADD t 1-1 job a");
    write(store, "XADD s 1-1 job b");
    assert_eq!(settle_all(store, 3), ["t 1-1 job a", "s 1-1 job b", ""]);
}

#[test]
fn waiting_consumers_join_the_group_that_replaces_theirs() {
    for line in [
        "XGROUP DESTROY s g; XGROUP CREATE s g 0",
        "XGROUP CREATE t g 0 MKSTREAM; COPY t s REPLACE",
    ] {
        let store = &mut served(&[CONSUMER, &CONSUMER.replace(" c ", " d ")], line);
        assert!(read(store, "XINFO GROUPS s").contains("consumers 2"), "{line}");
        write(store, "XGROUP DELCONSUMER s g c");
        assert!(read(store, "XINFO GROUPS s").contains("consumers 1"));
        write(store, "COPY s u");
        write(store, "RENAME u s");
        assert!(read(store, "XINFO GROUPS s").contains("consumers 2"));
    }
}

#[test]
fn an_offer_settles_only_after_the_earlier_ones_that_share_a_key() {
    for (waiters, is_behind) in [
        (["BLPOP a 0", "BLPOP a 0"], true),
        (["BRPOPLPUSH a d 0", "BLPOP d 0"], true),
        (["BRPOPLPUSH a d 0", "BRPOPLPUSH b d 0"], true),
        (["BLPOP a 0", "BLPOP b 0"], false),
    ] {
        let store = &mut served(&waiters, "RPUSH a 1 2; RPUSH b 3");
        assert_eq!(settle(store, 1).is_empty(), is_behind, "{waiters:?}");
        assert_ne!(settle(store, 0), "");
        assert_eq!(settle(store, 1).is_empty(), !is_behind, "{waiters:?}");
    }
}

#[test]
fn undoing_an_offer_serves_the_later_waiters_again() {
    let to = |from: &str, to: &str| format!("BLMOVE {from} {to} LEFT RIGHT 0");
    let cases: [(&[&str], &str, &[&str]); 6] = [
        (&["BLPOP q 0"; 4], "RPUSH q 1 2 3", &["", "q 1", "q 2", "q 3"]),
        (&["BZPOPMIN q 0"; 2], "ZADD q 1 a 2 b", &["", "q a 1"]),
        (
            &["BLPOP a 0", &to("a", "b"), "BLPOP b 0"],
            "RPUSH a 1 2",
            &["", "1", "b 1"],
        ),
        (
            &[&to("a", "b"), "BLPOP b 0", "BLPOP a 0"],
            "RPUSH a 1",
            &["", "", "a 1"],
        ),
        (&[&to("q", "q"), "BLPOP q 0"], "RPUSH q 1 2", &["", "q 1"]),
        (
            &[CONSUMER; 2],
            "XADD s 1 f v; XADD s 2 f v; XADD s 3 f v",
            &["", "s 1-0 f v 2-0 f v"],
        ),
    ];
    for (waiters, line, expected) in cases {
        let store = &mut served(waiters, line);
        let id = offer(store, 1);
        evict(store, &[0]);
        assert_eq!(apply_at(store, 0, SettleOffer { id }), Reply::null_array());
        assert_eq!(settle_all(store, waiters.len()), expected, "{waiters:?}");
    }
}

#[test]
fn each_waiter_behind_one_that_has_left_keeps_its_copy_of_a_repeated_member() {
    let store = &mut served(&["BZPOPMIN m 0"; 4], "ZADD m 0 x");
    write(store, "ZADD m 0 x");
    write(store, "ZADD m 0 x");
    cancel(store, 0);
    assert_eq!(settle_all(store, 4), ["", "m x 0", "m x 0", "m x 0"]);
}

#[test]
fn a_waiter_behind_a_failed_one_keeps_an_element_that_cannot_return() {
    let (mover, pushes, adds) = (
        "BLMOVE q d LEFT RIGHT 0",
        ["RPUSH q 1", "RPUSH q 2"],
        ["XADD s 1 f v", "XADD s 2 f v"],
    );
    for (waiter, [first, second], later, expected) in [
        (CONSUMER, adds, "XTRIM s MAXLEN 0", "s 2-0 f v"),
        (
            CONSUMER,
            adds,
            "XGROUP DESTROY s g; XGROUP CREATE s g $",
            "s 2-0 f v",
        ),
        (CONSUMER, adds, "DEL s", "s 2-0 f v"),
        (mover, pushes, "RENAME d e", "2"),
        (mover, pushes, "SWAPDB 0 1", "2"),
        (mover, pushes, "SET q text", "2"),
        ("BLPOP q 0", pushes, "SET q text", "q 2"),
    ] {
        let store = &mut served(&[waiter; 2], first);
        write(store, second);
        write(store, later);
        evict(store, &[0]);
        assert_eq!(settle(store, 1), expected, "{waiter}; {later}");
    }
}

#[test]
fn a_destination_keeps_its_ttl_when_a_move_is_served_again() {
    let store = &mut served(&["BLMOVE q d LEFT RIGHT 0"; 2], "RPUSH q 1 2");
    write(store, "PEXPIRE d 50");
    evict(store, &[0]);
    assert_eq!([settle(store, 1), read(store, "PTTL d")], ["1", "50"]);
}

#[test]
fn undoing_an_offer_leaves_the_earlier_and_the_unrelated_ones() {
    let store = &mut served(&["BLPOP a 0", "BLPOP a 0", "BLPOP b 0"], "RPUSH a 1 2; RPUSH b 3");
    let before = [0, 2].map(|node| offer(store, node));
    cancel(store, 1);
    assert_eq!([0, 2].map(|node| offer(store, node)), before);
    assert_eq!(read(store, "LRANGE a 0 -1"), "2");
}

#[test]
fn only_a_blocking_command_on_its_keys_stays_behind_an_offer() {
    let line = "XGROUP CREATE s other 0; XADD s 1 f v; RPUSH q a b c d; RPUSH p x y";
    let store = &mut served(&["BLPOP q 0", CONSUMER], line);
    let behind = store.applied().to_string();
    for (line, expected) in [
        ("BLPOP q 0", &*behind),
        ("BRPOPLPUSH p q 0", &behind),
        ("BLPOP p 0", "p x"),
        ("LPOP q", "b"),
        ("BLPOP q 0; LLEN q", "q c 1"),
        ("XREADGROUP GROUP other c BLOCK 0 STREAMS s >", "s 1-0 f v"),
    ] {
        assert_eq!(write(store, line), expected, "{line}");
    }
    assert_eq!([settle(store, 0), write(store, "BLPOP q 0")], ["q a", "q d"]);
}

#[test]
fn a_flush_keeps_an_element_from_returning_but_not_from_its_waiter() {
    for flush in ["FLUSHDB", "FLUSHALL"] {
        let store = &mut served(&["BLPOP q 0"; 2], "RPUSH q a b; DEL s");
        write(store, flush);
        evict(store, &[0]);
        assert_eq!(settle(store, 1), "q b");
        assert!(store.is_empty() && store.waiters.is_empty());
    }
}

#[test]
fn only_an_eviction_extends_the_ttl_of_a_returned_element() {
    let store = &mut served(
        &["BLPOP a 0", "BLPOP b 0"],
        "RPUSH a x; PEXPIRE a 50; RPUSH b x; PEXPIRE b 50",
    );
    cancel(store, 0);
    evict(store, &[1]);
    assert_eq!(write(store, "PTTL a; PTTL b"), "50 10000");
}

#[test]
fn with_delivery_at_least_once_a_settled_pop_returns_with_the_expiry_of_its_key() {
    let store = &mut served(&["BLPOP q 0"], "RPUSH q a; PEXPIRE q 60000");
    let mode = Some(DeliveryMode::AtLeastOnce);
    apply_at(
        store,
        0,
        SetDelivery {
            mode,
            ..SetDelivery::default()
        },
    );
    let id = offer(store, 0);
    assert!(apply_at(store, 0, SettleOffer { id }).take_receipt().is_some());
    apply_at(store, 5000, ReturnOverdue {});
    assert_eq!(write(store, "PTTL q; LLEN q"), "55000 1");
}

#[test]
fn settling_records_the_pop_for_redelivery_or_else_undoes_it() {
    let store = &mut served(&["BLPOP q 0"; 2], "RPUSH q a b");
    apply_at(store, 0, SetRedeliverKeys { patterns: "q".into() });
    let id = offer(store, 0);
    assert_eq!(
        apply_at(store, 0, SettleOffer { id }).take_receipt(),
        Some(store.applied())
    );
    apply_at(store, 5000, ReturnOverdue {});
    store.unconfirmed.fill();
    let second = Write::new(SettleOffer { id: offer(store, 1) }.into(), None);
    assert_eq!(store.apply_write(store.applied() + 1, 0, &second), Reply::Ok);
    assert_eq!(read(store, "LLEN q"), "2");
}

#[test]
fn a_change_of_users_stops_a_move_and_a_split_returns_the_offered_elements() {
    let mut store = served(
        &["BRPOPLPUSH secret mine 0", "BLPOP q 0", "BLPOP q 0"],
        "RPUSH q a b c",
    );
    apply_at(
        &mut store,
        0,
        DeleteUsers {
            names: vec!["app".into()],
        },
    );
    write(&mut store, "RPUSH secret x");
    assert_eq!(read(&mut store, "LLEN secret"), "1");
    assert_eq!(
        read(&mut store.into_shard(SlotRange::ALL), "LRANGE q 0 -1"),
        "a b c"
    );
}

#[test]
fn the_rise_turns_reservations_into_offers_and_restores_the_ttl() {
    let store = &mut store_at(FeatureLevel::V5, "RPUSH q a b c; PEXPIRE q 50");
    block(store, &["BLPOP q 0"; 2]);
    let id = offer(store, 0);
    raise(store);
    assert!(store.waiters.reservations().is_empty());
    assert_eq!(apply_at(store, 0, TakeReserved { id }), Reply::null_array());
    assert_eq!(write(store, "LLEN q; PTTL q"), "1 50");
    assert_eq!(settle_all(store, 2), ["q a", "q b"]);
}

#[test]
fn an_offer_of_level_4_is_accepted_or_undone_after_the_rise() {
    let store = &mut store_at(FeatureLevel::V4, "RPUSH q a b");
    block(store, &["BLPOP q 0"; 3]);
    raise(store);
    evict(store, &[1]);
    let accepted = [0, 2].map(|node| {
        text(&apply_at(
            store,
            0,
            AcceptOffer {
                id: WaiterId::first_of(node),
            },
        ))
    });
    assert_eq!(accepted, ["q a", ""]);
    assert_eq!(settle(store, 2), "q b");
}
