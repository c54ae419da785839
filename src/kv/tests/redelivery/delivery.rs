//! Which pops `delivery` covers, and how the setting is kept.

use super::*;
use crate::base::slot::SlotRange;
use crate::kv::state::digests::UsersDigest;
use crate::kv::{Confirmation, Control, DeliveryKeys, DeliveryMode, Reclaim, SetDelivery, SetSettings};

const KEYS: &str = "RPUSH q a b; ZADD z 1 a 2 b; SADD s a b; RPUSH sem:1 a";

fn at_least_once(except: &str) -> SetDelivery {
    SetDelivery {
        mode: Some(DeliveryMode::AtLeastOnce),
        except: Some(except.to_owned().into()),
        ..SetDelivery::default()
    }
}

fn covered() -> Store {
    let mut store = store_with(KEYS);
    assert_eq!(apply(&mut store, at_least_once("sem:* lock")), Reply::Ok);
    store
}

fn all(store: &mut Store) -> [Reply; 3] {
    ["LRANGE q 0 -1", "ZRANGE z 0 -1 WITHSCORES", "SORT_RO s ALPHA"].map(|line| run(store, line))
}

#[test]
fn each_pop_that_is_a_whole_command_returns_unless_it_is_confirmed() {
    for line in [
        "LPOP q",
        "RPOP q 9",
        "LMPOP 2 absent q RIGHT COUNT 2",
        "BRPOP absent q 0",
        "BLMPOP 0 1 q LEFT",
        "ZPOPMIN z",
        "ZMPOP 1 z MAX COUNT 2",
        "BZPOPMAX z 0",
        "BZMPOP 0 1 z MIN",
        "SPOP s",
        "SPOP s 9",
    ] {
        let mut store = covered();
        let receipt = pop(&mut store, line).expect(line);
        let (mut overdue, mut confirmed) = (restored(&store, 5), store.clone());
        settle(&mut store, &[], &[receipt]);
        settle(&mut confirmed, &[receipt], &[]);
        for store in [&mut overdue, &mut confirmed] {
            return_overdue(store, REDELIVER_AFTER_MS);
        }
        let before = all(&mut covered());
        assert_eq!(
            [all(&mut store), all(&mut overdue)],
            [before.clone(), before.clone()],
            "{line}"
        );
        assert_ne!(all(&mut confirmed), before, "{line}");
    }
}

#[test]
fn other_pops_are_not_recorded() {
    let mut store = covered();
    for line in [
        "LPOP sem:1",
        "LPOP q; SPOP s",
        "LMOVE q r LEFT LEFT",
        "BLMOVE r q LEFT LEFT 0",
        "LPOP absent",
    ] {
        assert_eq!(pop(&mut store, line), None, "{line}");
    }
    let once = Write::new(Mutation::parse("ZPOPMIN z"), None).once("token".into(), 1000);
    assert_eq!(apply_at(&mut store, 0, once).take_receipt(), None);
    assert_eq!(unconfirmed(&store), 0);

    let mut listed = store_with(KEYS);
    set_patterns(&mut listed, "*");
    assert_eq!(pop(&mut listed, "SPOP s"), None);
    apply(&mut listed, at_least_once("sem:*"));
    assert!(
        pop(&mut listed, "LPOP sem:1").is_some(),
        "redeliver-keys names it"
    );
}

#[test]
fn a_key_that_a_return_creates_gets_its_old_expiry() {
    let expiry = |store: &Store| {
        store
            .db(DbIndex::ZERO)
            .get(b"q")
            .unwrap()
            .lifetime()
            .expiry
            .map(u64::from)
    };
    // The TTL, whether the pop's node has failed, and the expiry afterwards.
    for (ttl_ms, has_failed, expected) in [(60_000, true, 60_000), (900, false, 900), (900, true, 15_000)] {
        let mut store = covered();
        apply(&mut store, Mutation::parse(&format!("PEXPIRE q {ttl_ms}")));
        let start_ms = expiry(&store).unwrap() - ttl_ms;
        let receipts = ["LPOP q", "LPOP q"].map(|line| pop(&mut store, line).unwrap());
        let mut store = restored(&store, 5);
        match has_failed {
            true => return_overdue(&mut store, start_ms + REDELIVER_AFTER_MS),
            false => settle(&mut store, &[], &receipts),
        }
        assert_eq!(expiry(&store), Some(start_ms + expected));
        assert_eq!(run(&mut store, "LRANGE q 0 -1"), list("a b"));
    }

    let mut store = covered();
    apply(&mut store, Mutation::parse("PEXPIRE q 900"));
    let receipt = pop(&mut store, "LPOP q 2").unwrap();
    apply(&mut store, Mutation::parse("RPUSH q new"));
    settle(&mut store, &[], &[receipt]);
    assert_eq!(expiry(&store), None, "a key that exists keeps its own");
}

#[test]
fn a_full_table_rejects_the_pop() {
    let mut store = covered();
    store.unconfirmed.fill();
    for line in ["LPOP q", "SPOP s"] {
        let reply = store.apply_write(store.applied() + 1, 0, &Write::new(Mutation::parse(line), None));
        assert!(matches!(reply, Reply::Error(error) if error.code == Code::Busy));
    }
    assert_eq!(all(&mut store), all(&mut covered()));
}

#[test]
fn the_settings_are_validated_hashed_and_kept() {
    let mut old = Store::at_level(FeatureLevel::V6);
    assert!(matches!(apply(&mut old, at_least_once("")), Reply::Error(_)) && !old.delivers_at_least_once());

    let (mut store, plain) = (Store::at_latest_level(), Store::at_latest_level());
    let with_bad_other = SetDelivery {
        others: SetSettings {
            databases: Some(1),
            ..SetSettings::default()
        },
        ..at_least_once("")
    };
    for invalid in [at_least_once(&"x".repeat(1025)), with_bad_other] {
        assert!(matches!(apply(&mut store, invalid), Reply::Error(_)));
        assert_eq!(store.sum(), plain.sum());
    }
    apply(&mut store, at_least_once(" a\tb "));
    let digests = |store: &Store| store.common_digests(&mut UsersDigest::default());
    assert!(store.sum() != plain.sum() && digests(&store) != digests(&plain));
    assert_eq!(
        Vec::from_iter(store.changed_settings()),
        ["delivery", "delivery-except"]
    );
    let shard = store.clone().into_shard(SlotRange::ALL);
    for copy in [
        restored(&store, 3),
        shard,
        plain.clone().inherit(&store.inheritance()),
    ] {
        let settings = copy.view().replicated_settings();
        assert_eq!(
            (settings.delivery, settings.delivery_except),
            (DeliveryMode::AtLeastOnce, "a b".into())
        );
    }
    let default = SetDelivery {
        mode: Some(DeliveryMode::AtMostOnce),
        ..at_least_once("")
    };
    apply(&mut store, default);
    assert_eq!((store.sum(), digests(&store)), (plain.sum(), digests(&plain)));
}

#[test]
fn a_configuration_applies_only_when_it_changes() {
    let configure = |mode| {
        DeliveryKeys {
            mode,
            except: Some(Default::default()),
        }
        .entry()
    };
    let mut store = Store::at_latest_level();
    apply(&mut store, configure(DeliveryMode::AtMostOnce));
    apply(&mut store, at_least_once(""));
    let mut store = restored(&store, 3);
    apply(&mut store, configure(DeliveryMode::AtMostOnce));
    assert!(store.delivers_at_least_once());
    apply(&mut store, configure(DeliveryMode::AtLeastOnce));
    assert_eq!(store.configured_exception(), None);
    apply(&mut store, configure(DeliveryMode::AtMostOnce));
    assert_eq!(
        restored(&store, 3).configured_exception(),
        Some(DeliveryMode::AtMostOnce)
    );
}

#[test]
fn level_9_records_pops_unless_the_other_mode_was_chosen() {
    let (mode, except) = (DeliveryMode::AtMostOnce, None);
    let configure = DeliveryKeys { mode, except }.entry();
    let set = Mutation::from(SetDelivery {
        mode: Some(mode),
        ..SetDelivery::default()
    });
    for (before, after, is_recorded) in [
        (None, None, true),
        // Level 8 stores this like no choice.
        (Some(&set), None, true),
        (Some(&configure), None, false),
        (None, Some(&set), false),
        (None, Some(&configure), false),
    ] {
        let mut store = Store::at_level(FeatureLevel::V8);
        run(&mut store, "RPUSH q a b");
        before.map(|change| apply(&mut store, change.clone()));
        assert_eq!(pop(&mut store, "LPOP q"), None);
        store.apply_control(store.applied() + 1, 0, &Control::RaiseLevel(FeatureLevel::V9));
        after.map(|change| apply(&mut store, change.clone()));
        assert_eq!(pop(&mut restored(&store, 3), "LPOP q").is_some(), is_recorded);
    }
}

fn confirm(store: &mut Store, sent: &[u64], delivered: &[u64]) {
    let (sent, delivered) = (sent.to_vec(), delivered.to_vec());
    assert_eq!(apply(store, Confirmation { sent, delivered }), Reply::Ok);
}

#[test]
fn only_its_node_returns_a_pop_that_is_sent() {
    let mut store = covered();
    let receipt = pop(&mut store, "LPOP q").unwrap();
    confirm(&mut store, &[receipt], &[]);
    let [mut overdue, mut exported, mut returned] = [(); 3].map(|()| restored(&store, 5));
    return_overdue(&mut overdue, REDELIVER_AFTER_MS);
    exported.return_revocable_pops().unwrap();
    settle(&mut returned, &[], &[receipt]);
    assert_eq!(overdue.receipt(receipt), None);
    let lists = [overdue, exported, returned].map(|mut store| run(&mut store, "LRANGE q 0 -1"));
    assert_eq!(lists, [list("b"), list("b"), list("a b")]);
}

#[test]
fn a_pop_that_is_returning_can_be_neither_confirmed_nor_reclaimed() {
    let mut store = covered();
    let receipt = pop(&mut store, "LPOP q 2").unwrap();
    assert_eq!(apply(&mut store, Reclaim { receipt }), Reply::Integer(1));
    run(&mut store, "SET q other");
    settle(&mut store, &[], &[receipt]);
    confirm(&mut store, &[receipt], &[receipt]);
    assert_eq!(apply(&mut store, Reclaim { receipt }), Reply::Integer(0));
    run(&mut store, "DEL q");
    return_overdue(&mut store, REDELIVER_AFTER_MS);
    assert_eq!(run(&mut store, "LRANGE q 0 -1"), list("a b"));
    assert_eq!(apply(&mut store, Reclaim { receipt }), Reply::Integer(0));
}

#[test]
fn a_state_below_level_7_does_not_inherit_the_setting() {
    let mut old = Store::at_latest_level();
    apply(&mut old, at_least_once("sem:*"));
    for level in [FeatureLevel::V5, FeatureLevel::V6] {
        let store = Store::at_level(level).inherit(&old.inheritance());
        assert_eq!(restored(&store, 3).sum(), Store::at_level(level).sum());
    }
}
