//! The slots of a shard. `b` is in slot 3300, `c` in 7365 and `a` in 15495.

use super::collections::restored;
use crate::base::slot::SlotRange;
use crate::kv::{
    AssignSlots, Dedup, Draft, Fence, LogEntry, Mutation, Reply, SetRedeliverKeys, SetRoster, Statement,
    Store, User, Write,
};

const LOW: SlotRange = SlotRange { first: 0, last: 8191 };

fn apply(store: &mut Store, mutation: impl Into<Mutation>, dedup: Option<Dedup>) -> String {
    let entry = LogEntry::Write(Write::new(mutation.into(), dedup)).encode(1000);
    text(store.replay(store.applied() + 1, entry).unwrap())
}

fn text(reply: Reply) -> String {
    match reply {
        Reply::Error(error) => error.to_string(),
        Reply::Integer(number) => number.to_string(),
        other => format!("{other:?}"),
    }
}

fn run(store: &mut Store, line: &str) -> String {
    let mutation = Mutation::parse(line);
    match mutation.steps() {
        [Statement::Read(read)] => text(store.read(read, &User::ANONYMOUS, 0)),
        _ => apply(store, mutation, None),
    }
}

fn shard(slots: SlotRange) -> Store {
    let mut store = Store::at_latest_level();
    apply(&mut store, AssignSlots { slots }, None);
    store
}

fn reloaded(store: &Store) -> Store {
    restored(store, 1 << 20)
}

#[test]
fn the_roster_is_part_of_the_state_until_a_restore() {
    let mut store = shard(LOW);
    let (before, roster) = (store.hash(), "other shards ".repeat(20).into());
    assert_eq!(apply(&mut store, SetRoster { roster }, None), "Ok");
    assert_ne!(store.hash(), before);
    assert_eq!(store.view().recompute_hash(), store.hash());
    assert_eq!(restored(&store, 100).roster(), store.roster());
    assert!(store.into_shard(LOW).roster().is_empty());
}

fn once() -> Option<Dedup> {
    Some(Dedup::Once {
        token: "t".into(),
        window_ms: 1000,
    })
}

#[track_caller]
fn assert_rejected(store: &mut Store, lines: &str, start: &str) {
    let sum = store.sum();
    for line in lines.split(", ") {
        let reply = run(store, line);
        assert!(reply.starts_with(start), "{line}: {reply}");
    }
    assert_eq!(store.sum(), sum);
}

#[test]
fn foreign_keys_and_several_slots_are_rejected_without_an_effect() {
    let store = &mut shard(LOW);
    let foreign =
        "SET a 1, GET a, HLEN {a}x, SET b 1; GET a, SPUBLISH a m, LEASE GRANT 9 KEY a, LEASE REVOKE 15495";
    assert_rejected(store, foreign, "MOVED 15495");
    assert_rejected(
        store,
        "MSET b 1 c 1, MGET b a, SET b 1; SET c 1, RENAME b a, SET b 1 LEASE 7",
        "CROSSSLOT",
    );
    assert_rejected(
        store,
        "SWAPDB 0 1, SORT b BY w*, SORT b GET w* STORE a, LEASE GRANT 9",
        "ERR",
    );
    assert_eq!(apply(store, Mutation::parse("INCR a"), once()), "MOVED 15495");
    assert_eq!(store.tokens_len(), 0);
    assert_eq!(run(store, "MSET b 1 {b}x 1"), "Ok");
    let session = run(store, "SESSION OPEN").parse().unwrap();
    for (n, line, reply) in [
        (1, "SET b 1; SET c 1", "List([Ok, Ok])"),
        (2, "SET b 1; SET a 1", "MOVED 15495"),
    ] {
        assert_eq!(
            apply(store, Mutation::parse(line), Some(Dedup::Seq { session, n })),
            reply
        );
    }
    let request = Write::new(Mutation::parse("INCR b"), None);
    let undeclared = Draft::begin(store, &request, 0, None)
        .unwrap()
        .execute(Mutation::parse("INCR a").into());
    assert!(matches!(undeclared, Ok(Reply::Error(error)) if error.text.contains("non local key")));
}

#[test]
fn slots_are_assigned_once_and_never_hide_a_key() {
    let store = &mut Store::at_latest_level();
    run(store, "SET a 1");
    for (slots, owned) in [
        (LOW, None),
        (SlotRange::ALL, Some(SlotRange::ALL)),
        (LOW, Some(SlotRange::ALL)),
    ] {
        apply(store, AssignSlots { slots }, None);
        assert_eq!(reloaded(store).shard().map(|shard| shard.slots), owned);
    }
    let store = &mut Store::at_latest_level();
    run(store, "LEASE GRANT 9000");
    assert!(
        apply(
            store,
            Fence {
                slots: SlotRange::ALL
            },
            None
        )
        .contains("revoke them first")
    );
}

#[test]
fn a_fenced_shard_changes_nothing_and_its_parts_keep_their_keys_leases_and_pops() {
    let store = &mut shard(SlotRange::ALL);
    apply(store, SetRedeliverKeys { patterns: "*".into() }, None);
    let leases = ["b", "a"].map(|key| {
        let id = run(store, &format!("LEASE GRANT 9000 KEY {key}"));
        run(
            store,
            &format!("SET {key} v LEASE {id}; RPUSH {{{key}}}q 1 2; LPOP {{{key}}}q"),
        );
        id
    });
    assert_eq!(apply(store, Mutation::parse("INCR c"), once()), "1");
    assert!(apply(store, Fence { slots: LOW }, None).contains("has slots 0-16383"));
    assert_eq!(
        apply(
            store,
            Fence {
                slots: SlotRange::ALL
            },
            None
        ),
        "Ok"
    );
    assert_rejected(
        store,
        &format!("GET b, DEL b, LEASE KEEPALIVE {}", leases[0]),
        "MOVED 3300",
    );
    assert_rejected(
        store,
        "FLUSHALL, DELPREFIX b, FUNCTION FLUSH, PUBLISH c m; FLUSHALL",
        "CLUSTERDOWN",
    );
    for (number, keys, retry) in [(0, 3, "1"), (1, 2, "MOVED 7365")] {
        let part = &mut reloaded(&reloaded(store).into_shard(SlotRange::share(number, 2)));
        assert_eq!(
            (part.len(), part.leases_len(), part.revocable_pops()),
            (keys, 1, 1)
        );
        assert_eq!(apply(part, Mutation::parse("INCR c"), once()), retry);
        assert_eq!(run(part, &format!("LEASE REVOKE {}", leases[number])), "1");
        assert_rejected(part, &format!("LEASE KEEPALIVE {}", leases[1 - number]), "MOVED");
    }
}
