//! The table of waiters at feature level 4: who is served, and how an offer is accepted or undone.

use super::collections::{restored, run, store_at};
use crate::base::slot::SlotRange;
use crate::kv::{
    AcceptOffer, DbIndex, Dedup, DeleteUsers, FeatureLevel, LogEntry, Mutation, Reply, ReturnOverdue,
    SetRedeliverKeys, Shape, Store, UpdateWaiters, Waiter, WaiterId, Write,
};

/// The scalars of a reply, separated by spaces. A null is empty.
pub(crate) fn text(reply: &Reply) -> String {
    match reply.shape() {
        Shape::Bulk(value) => value.escape_ascii().to_string(),
        Shape::Double(text) | Shape::Status(text) => text.into(),
        Shape::Integer(number) => number.to_string(),
        Shape::Error(error) => error.to_string(),
        Shape::Array(items) | Shape::Map(items) | Shape::NestedMap(items) | Shape::Pairs(items) => {
            items.iter().map(text).collect::<Vec<_>>().join(" ")
        }
        _ => String::new(),
    }
}

/// Also passes the entry through its encoding, and the state through a snapshot.
pub(super) fn apply_at(store: &mut Store, time_ms: u64, mutation: impl Into<Mutation>) -> Reply {
    let entry = LogEntry::Write(Write::new(mutation.into(), None)).encode(time_ms);
    let reply = store.replay(store.applied() + 1, entry).unwrap();
    assert_eq!(store.view().recompute_hash(), store.hash());
    *store = restored(store, 50);
    reply
}

pub(super) fn write(store: &mut Store, line: &str) -> String {
    text(&apply_at(store, 0, Mutation::parse(line)))
}

pub(super) fn read(store: &mut Store, line: &str) -> String {
    text(&run(store, line))
}

pub(super) fn update(evicted: Vec<u64>, added: Vec<Waiter>) -> UpdateWaiters {
    UpdateWaiters {
        evicted,
        cancelled: vec![],
        withdrawn: vec![],
        added,
    }
}

/// The position of each line is its rank and its node.
pub(super) fn block(store: &mut Store, lines: &[&str]) {
    let waiter = |(rank, line): (u64, &&str)| {
        let op = Mutation::parse(line).blocking().unwrap();
        Waiter {
            rank,
            ..Waiter::new(WaiterId::first_of(rank), DbIndex::ZERO, &*op)
        }
    };
    apply_at(store, 0, update(vec![], (0..).zip(lines).map(waiter).collect()));
}

pub(super) fn evict(store: &mut Store, nodes: &[u64]) {
    apply_at(store, 0, update(nodes.to_vec(), vec![]));
}

fn accept(store: &mut Store, node: u64) -> Reply {
    apply_at(
        store,
        0,
        AcceptOffer {
            id: WaiterId::first_of(node),
        },
    )
}

pub(super) const GROUP: &str = "XGROUP CREATE s g 0 MKSTREAM";
pub(super) const CONSUMER: &str = "XREADGROUP GROUP g c COUNT 2 BLOCK 0 STREAMS s >";

#[test]
fn waiters_are_served_by_rank_and_try_their_keys_in_order() {
    let cases: [(&[&str], &str, &[&str]); 8] = [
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
            &["BLPOP c 0", "BRPOPLPUSH b c 0", "BRPOPLPUSH a b 0"],
            "RPUSH a x",
            &["c x", "x", "x"],
        ),
        (&["BRPOPLPUSH q q 0", "BLPOP q 0"], "RPUSH q x", &["x", "q x"]),
        (&["BLPOP q 0"], "RPUSH q a; DEL q", &[""]),
        (&["BLPOP q 0"], "RPUSH p a; COPY p q DB 1; SWAPDB 0 1", &["q a"]),
    ];
    for (waiters, line, expected) in cases {
        let mut store = Store::at_level(FeatureLevel::V4);
        block(&mut store, waiters);
        write(&mut store, line);
        write(&mut store, "FLUSHALL");
        let replies = (0..waiters.len() as u64).map(|node| text(&accept(&mut store, node)));
        assert_eq!(replies.collect::<Vec<_>>(), expected, "{waiters:?}");
        assert!(store.waiters.is_empty() && store.waiters.sum() == 0);
    }
}

#[test]
fn an_error_ends_the_wait() {
    for (wait, line, code) in [
        (CONSUMER, "XGROUP DESTROY s g", "NOGROUP"),
        (CONSUMER, "DEL s", "NOGROUP"),
        (CONSUMER, "FLUSHALL", "NOGROUP"),
        (CONSUMER, "SET s text", "WRONGTYPE"),
        ("BRPOPLPUSH q s 0", "RPUSH q a", "WRONGTYPE"),
    ] {
        let mut store = store_at(FeatureLevel::V4, GROUP);
        block(&mut store, &[wait; 2]);
        write(&mut store, line);
        assert!(
            (0..2).all(|node| text(&accept(&mut store, node)).starts_with(code)),
            "{line}"
        );
    }
}

#[test]
fn an_eviction_undoes_every_kind_of_offer_and_a_late_acceptance_gets_nothing() {
    for wait in [
        "BLPOP q 0",
        "BLMPOP 0 1 q RIGHT COUNT 2",
        "BRPOPLPUSH q d 0",
        "BZPOPMAX z 0",
        "BZMPOP 0 1 z MIN COUNT 2",
    ] {
        let mut store = store_at(
            FeatureLevel::V4,
            "RPUSH q a b c; RPUSH d old; ZADD z -inf a 0.1 b 1e300 c",
        );
        let contents = |store: &mut Store| {
            ["LRANGE q 0 -1", "LRANGE d 0 -1", "ZRANGE z 0 -1 WITHSCORES"].map(|line| read(store, line))
        };
        let before = contents(&mut store);
        block(&mut store, &[wait; 2]);
        assert_ne!(contents(&mut store), before, "{wait}");
        evict(&mut store, &[0, 1]);
        assert_eq!(accept(&mut store, 0), Reply::null_array());
        assert_eq!(contents(&mut store), before, "{wait}");
    }
}

#[test]
fn a_moved_element_that_another_client_has_taken_does_not_return() {
    let mut store = store_at(FeatureLevel::V4, "RPUSH q a");
    block(&mut store, &["BRPOPLPUSH q d 0"]);
    assert_eq!(write(&mut store, "LPOP d"), "a");
    evict(&mut store, &[0]);
    assert!(store.is_empty());
}

#[test]
fn a_returned_element_keeps_an_expiry_and_waits_for_a_key_of_another_type() {
    let mut store = store_at(
        FeatureLevel::V4,
        "RPUSH short a; PEXPIRE short 5; RPUSH long a; PEXPIRE long 60000; RPUSH q a",
    );
    block(&mut store, &["BLPOP short 0", "BLPOP long 0", "BLPOP q 0"]);
    write(&mut store, "SET q text");
    evict(&mut store, &[0, 1, 2]);
    assert_eq!(write(&mut store, "PTTL short; PTTL long; DEL q"), "10000 60000 1");
    apply_at(&mut store, 5000, ReturnOverdue {});
    assert_eq!(read(&mut store, "LRANGE q 0 -1"), "a");
}

#[test]
fn the_entries_of_an_evicted_consumer_go_to_the_next_reader_unless_they_were_claimed_or_deleted() {
    for (options, meanwhile, expected) in [
        ("", "SET a b", "s 1-0 f v 2-0 f v"),
        ("NOACK ", "SET a b", "s 1-0 f v 2-0 f v"),
        ("", "XCLAIM s g other 0 1", "s 2-0 f v 4-0 f v"),
        ("", "XDEL s 2", "s 1-0 f v 4-0 f v"),
        ("", "XREADGROUP GROUP g c STREAMS s 0", "s 4-0 f v"),
    ] {
        let mut store = store_at(FeatureLevel::V4, GROUP);
        block(
            &mut store,
            &[&CONSUMER.replace("BLOCK", &format!("{options}BLOCK")), CONSUMER],
        );
        write(&mut store, "XADD s 1 f v; XADD s 2 f v; XADD s 3 f v");
        assert_eq!(text(&accept(&mut store, 1)), "s 3-0 f v");
        write(&mut store, meanwhile);
        evict(&mut store, &[0]);
        write(&mut store, "XADD s 4 f v");
        assert_eq!(write(&mut store, CONSUMER), expected, "{options}{meanwhile}");
        assert!(!read(&mut store, "XINFO CONSUMERS s g").contains("returned"));
    }
}

#[test]
fn the_receipt_of_a_waiter_comes_with_its_own_reply() {
    let mut store = Store::at_level(FeatureLevel::V4);
    apply_at(&mut store, 0, SetRedeliverKeys { patterns: "z".into() });
    block(&mut store, &["BZPOPMIN z 0"]);
    assert_eq!(
        apply_at(&mut store, 0, Mutation::parse("ZADD z 1.5 a")),
        Reply::Integer(1)
    );
    assert_eq!(accept(&mut store, 0).take_receipt(), Some(store.applied()));
    apply_at(&mut store, 5000, ReturnOverdue {});
    assert_eq!(read(&mut store, "ZRANGE z 0 -1 WITHSCORES"), "a 1.5");
}

#[test]
fn a_result_that_is_too_large_stays_in_its_key_and_no_later_waiter_takes_it() {
    let mut store = Store::at_level(FeatureLevel::V4);
    block(&mut store, &["BLPOP q 0"; 2]);
    run(&mut store, &format!("RPUSH q {}", "x".repeat(33 << 20)));
    assert_eq!(read(&mut store, "LLEN q"), "1");
    assert_eq!(
        [0, 1].map(|node| store.waiters.has_offer(WaiterId::first_of(node))),
        [true, false]
    );
}

#[test]
fn a_group_read_that_finds_nothing_keeps_the_revision_from_level_4() {
    for (level, revision) in [(FeatureLevel::V3, 3), (FeatureLevel::V4, 1)] {
        let mut store = store_at(level, GROUP);
        apply_at(&mut store, 1000, Mutation::parse(CONSUMER));
        apply_at(&mut store, 2000, Mutation::parse(CONSUMER));
        assert_eq!(store.db(DbIndex::ZERO).revision(b"s"), revision);
        assert!(read(&mut store, "XINFO CONSUMERS s g").contains("idle 0"));
    }
}

#[test]
fn returned_entries_are_delivered_once_after_a_cleanup_or_a_rewind() {
    for line in [
        "XGROUP DELCONSUMER s g __raftline__:returned",
        "XGROUP SETID s g 0",
    ] {
        let mut store = store_at(FeatureLevel::V4, &format!("{GROUP}; XADD s 1 f v"));
        block(&mut store, &[CONSUMER]);
        evict(&mut store, &[0]);
        write(&mut store, line);
        assert_eq!(write(&mut store, CONSUMER), "s 1-0 f v", "{line}");
    }
}

#[test]
fn a_change_of_users_stops_a_move_until_its_node_registers_it_again() {
    let mut store = Store::at_level(FeatureLevel::V4);
    block(&mut store, &["BRPOPLPUSH secret mine 0", "BLPOP mine 0"]);
    apply_at(
        &mut store,
        0,
        DeleteUsers {
            names: vec!["app".into()],
        },
    );
    write(&mut store, "RPUSH secret x");
    assert_eq!(read(&mut store, "LLEN secret"), "1");
    assert!(store.waiters.contains(WaiterId::first_of(1)));
}

#[test]
fn an_element_that_was_moved_and_then_popped_returns_to_its_first_key() {
    let mut store = Store::at_level(FeatureLevel::V4);
    block(&mut store, &["BLPOP b 0", "BRPOPLPUSH a b 0"]);
    write(&mut store, "RPUSH a x");
    assert!(store.is_empty());
    evict(&mut store, &[0, 1]);
    assert_eq!(write(&mut store, "LRANGE a 0 -1; LLEN b"), "x 0");
}

#[test]
fn a_waiter_takes_nothing_that_cannot_get_a_receipt() {
    let mut store = Store::at_level(FeatureLevel::V4);
    apply_at(&mut store, 0, SetRedeliverKeys { patterns: "q".into() });
    block(&mut store, &["BLPOP q 0", "BLPOP other 0"]);
    store.unconfirmed.fill();
    for (key, left) in [("q", "1"), ("other", "0")] {
        run(&mut store, &format!("RPUSH {key} x"));
        assert_eq!(read(&mut store, &format!("LLEN {key}")), left);
    }
}

#[test]
fn an_import_waits_for_held_elements_and_serves_no_waiter() {
    let mut store = store_at(FeatureLevel::V4, "RPUSH q x");
    block(&mut store, &["BLPOP q 0", "BLPOP imported 0"]);
    assert!(write(&mut store, "IMPORT BEGIN").contains("1 unconfirmed pop"));
    assert_eq!(text(&accept(&mut store, 0)), "q x");
    let session = write(&mut store, "IMPORT BEGIN").parse().unwrap();
    let push = Write::new(
        Mutation::parse("RPUSH imported y"),
        Some(Dedup::Seq { session, n: 1 }),
    );
    store
        .replay(store.applied() + 1, LogEntry::Write(push).encode(0))
        .unwrap();
    assert_eq!(read(&mut store, "LLEN imported"), "1");
}

#[test]
fn a_split_returns_the_offered_elements() {
    let mut store = Store::at_level(FeatureLevel::V4);
    block(&mut store, &["BLPOP q 0", "BLMOVE q {q}taken LEFT LEFT 0"]);
    write(&mut store, "RPUSH q a b c");
    assert_eq!(read(&mut store, "LLEN q"), "1");
    let part = &mut store.into_shard(SlotRange::ALL);
    assert_eq!(read(part, "LRANGE q 0 -1"), "a b c");
    assert!(part.len() == 1 && part.waiters.is_empty());
}
