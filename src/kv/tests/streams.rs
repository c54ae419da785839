//! Streams as replicated state. `tests/redis` compares their replies with Redis.

use super::collections::{apply, restored, run, statement, store_at, store_with, transaction};
use crate::base::rng::Rng;
use crate::kv::commands::streams::entries::SetNodeEntries;
use crate::kv::{
    DbIndex, Dedup, EventFilter, FeatureLevel, Impact, LogEntry, Mutation, Pace, Reply, Store, TrialBudget,
    Write,
};

/// `#` is a small number, and `|` a choice.
const COMMANDS: &[&str] = &[
    "XADD s|t * f|g #",
    "XADD s #-* f #",
    "XADD s|t KEEPREF|DELREF|ACKED MAXLEN ~|= 1# * f #",
    "XTRIM s|t MINID ~|= # KEEPREF|DELREF|ACKED",
    "XDEL s # #",
    "XDELEX s KEEPREF|DELREF|ACKED IDS 2 # #",
    "XSETID s|t 1# ENTRIESADDED 1# MAXDELETEDID #",
    "XGROUP CREATE s|t g|h 0|$ MKSTREAM",
    "XGROUP SETID s g|h #",
    "XGROUP DESTROY t g|h",
    "XGROUP CREATECONSUMER|DELCONSUMER s g|h a|b",
    "XREADGROUP GROUP g|h a|b COUNT # STREAMS s s|t >|0 >",
    "XACK s g|h # #",
    "XACKDEL s g|h KEEPREF|DELREF|ACKED IDS 2 # #",
    "XCLAIM s g|h a|b 0|# # # FORCE|JUSTID",
    "XAUTOCLAIM s g|h a|b 0|# # COUNT 3",
    "XINFO STREAM s|t FULL COUNT 0",
    "XPENDING s g|h - + 9",
    "COPY s t REPLACE",
];

fn any_line(rng: &mut Rng) -> String {
    let template = COMMANDS[rng.below(COMMANDS.len() as u64) as usize];
    let arguments = template.split(' ').map(|choices| {
        let choices: Vec<_> = choices.split('|').collect();
        choices[rng.below(choices.len() as u64) as usize].replace('#', &(10 + rng.below(90)).to_string())
    });
    arguments.collect::<Vec<_>>().join(" ")
}

/// A stream `s` with the IDs 1 to `len`, and a group `g` at its start.
fn filled(len: usize) -> Store {
    let entries: String = (1..=len).map(|id| format!("XADD s {id} f v; ")).collect();
    store_with(&format!("{entries}XGROUP CREATE s g 0"))
}

fn write(line: &str) -> Write {
    Write::new(Mutation::parse(line), None)
}

fn len(reply: &Reply, path: &[usize]) -> usize {
    match (reply, path) {
        (Reply::List(items), []) => items.len(),
        (Reply::List(items), [at, rest @ ..]) => len(&items[*at], rest),
        _ => panic!("{reply:?}"),
    }
}

#[test]
#[ignore = "slow"]
fn a_replica_built_from_snapshots_and_the_log_agrees_on_every_reply() {
    for seed in 0..8 {
        let (rng, mut leader) = (&mut Rng::new(seed), filled(210));
        let mut replica = leader.clone();
        for index in 2..250 {
            let line = any_line(rng);
            let write = transaction(vec![statement(&line)]);
            let db = leader.db(DbIndex::ZERO);
            let (before, revision) = (leader.view(), db.revision(b"s"));
            let growth = write.mutation().growth(db, false);
            let reply = leader.apply_write(index, index, &write);
            assert!(leader.bytes() <= before.bytes() + growth, "{line}");
            if matches!(&reply, Reply::List(replies) if matches!(replies[0], Reply::Error(_))) {
                assert_eq!(leader.db(DbIndex::ZERO).revision(b"s"), revision, "{line}");
            }
            let replayed = replica.replay(index, LogEntry::Write(write).encode(index));
            assert_eq!((replayed, replica.hash()), (Ok(reply), leader.hash()), "{line}");
            if index % 20 == 0 {
                leader.check_keys();
                assert_eq!(before.recompute_hash(), before.hash(), "seed {seed}");
                replica = restored(&replica, 3 + 97 * seed as usize);
                assert!(replica.view().chunks().eq(leader.view().chunks()), "seed {seed}");
            }
        }
    }
}

#[test]
fn approximate_trimming_removes_the_same_nodes_after_a_snapshot() {
    let mut store = filled(450);
    run(&mut store, "XDEL s 1 2 150");
    for mut store in [restored(&store, 500), store] {
        for (line, removed) in [
            ("XTRIM s MAXLEN ~ 350", 0),
            ("XTRIM s MAXLEN ~ 0 LIMIT 150", 98),
            ("XTRIM s MINID ~ 300", 99),
            ("XTRIM s MAXLEN 249", 1),
            ("XTRIM s MAXLEN ~ 0", 249),
        ] {
            assert_eq!(run(&mut store, line), Reply::Integer(removed), "{line}");
        }
        assert_eq!(
            run(&mut restored(&store, 500), "TYPE s"),
            Reply::Text("stream".into())
        );
    }
}

#[test]
fn the_size_of_nodes_is_replicated_and_scales_the_default_limit() {
    let mut store = Store::at_latest_level();
    let mut set = |count| apply(&mut store, &Write::new(SetNodeEntries { count }.into(), None)) == Reply::Ok;
    assert_eq!([0, 101, 100, 2].map(&mut set), [false, false, true, true]);
    let mut store = restored(&store, 500);
    (0..205).for_each(|_| _ = run(&mut store, "XADD s * f v"));
    for removed in [200, 4, 0] {
        assert_eq!(run(&mut store, "XTRIM s MAXLEN ~ 1"), Reply::Integer(removed));
    }
}

#[test]
fn ids_follow_the_cluster_time_and_never_go_back() {
    let mut store = Store::at_latest_level();
    for (time_ms, offset_ms, id) in [
        (900, 0, "900-0"),
        (500, 0, "900-1"),
        (950, 70, "1020-0"),
        (960, -9, "1020-1"),
    ] {
        store.settings.clock_offset_ms = offset_ms;
        let reply = store.apply_write(store.applied() + 1, time_ms, &write("XADD s MAXLEN 0 * f v"));
        assert_eq!(reply, Reply::Value(id.into()));
    }
}

#[test]
fn a_backlog_that_exceeds_the_reply_is_delivered_in_parts() {
    let (mut store, mut delivered) = (filled(1000), 0);
    let once = |line: &str, token: usize| {
        let (token, window_ms) = (token.to_string().into(), 1000);
        Write::new(Mutation::parse(line), Some(Dedup::Once { token, window_ms }))
    };
    while delivered < 1000 {
        let reply = apply(&mut store, &once("XREADGROUP GROUP g c STREAMS s >", delivered));
        assert!((100..1000).contains(&len(&reply, &[2])) || delivered > 900);
        delivered += len(&reply, &[2]);
        assert_eq!(len(&run(&mut store, "XPENDING s g - + 2000"), &[]), delivered);
    }
    let reply = apply(&mut store, &once("XAUTOCLAIM s g d 0 0 COUNT 1000", 9999));
    let cursor = Reply::Value(format!("{}-0", len(&reply, &[1]) + 1).into());
    assert!(matches!(reply, Reply::List(parts) if parts[0] == cursor));

    // XCLAIM cannot continue, so it fails without a change.
    let (ids, before) = (
        (1..=1000).map(|id| format!(" {id}")),
        run(&mut store, "XINFO STREAM s FULL COUNT 0"),
    );
    let claim = once(&format!("XCLAIM s g e 0{}", ids.collect::<String>()), 9998);
    assert!(matches!(apply(&mut store, &claim), Reply::Error(_)));
    assert_eq!(run(&mut store, "XINFO STREAM s FULL COUNT 0"), before);
}

#[test]
fn only_work_on_many_entries_leaves_the_event_loop() {
    let mut store = filled(30_000);
    run(&mut store, "XREADGROUP GROUP g c COUNT 3000 STREAMS s >");
    run(&mut store, "XGROUP CREATE s end $");
    let pace = |line: &str| store.pace(0, &LogEntry::Write(write(line)), 256 << 10);
    for line in [
        "XADD s MAXLEN 30000 * f v",
        "XADD s MINID ~ 150 * f v",
        "XREADGROUP GROUP g c COUNT 100 STREAMS s >",
        "XREADGROUP GROUP end c STREAMS s >",
        "XACKDEL s g ACKED IDS 1 5",
    ] {
        assert!(matches!(pace(line), Pace::Quick), "{line}");
    }
    for line in [
        "XADD s MAXLEN 1 * f v",
        "XTRIM s MINID 2000 DELREF",
        "XTRIM s MAXLEN 0 ACKED",
        "RENAME s t; XTRIM t MAXLEN 0",
        "XREADGROUP GROUP g c STREAMS s >",
        "XREADGROUP GROUP g c STREAMS s 0",
        "XGROUP CREATE s h 0; XREADGROUP GROUP h c STREAMS s >",
        "XGROUP SETID s end 0; XREADGROUP GROUP end c STREAMS s >",
        "XAUTOCLAIM s g d 99999 0 COUNT 1000",
        "XGROUP DELCONSUMER s g c",
        "XGROUP DESTROY s g",
        "SET a b; XRANGE s - +",
        "SET a b; XINFO STREAM s FULL COUNT 0",
    ] {
        assert!(matches!(pace(line), Pace::Slow), "{line}");
    }
}

#[test]
fn consumers_can_drain_a_stream_when_memory_is_full() {
    let mut store = filled(3);
    run(&mut store, "XGROUP CREATECONSUMER s g c");
    let rearranges = |name_bytes| Impact::Rearranges { name_bytes };
    for (line, impact) in [
        ("XREADGROUP GROUP g c STREAMS s >", rearranges(0)),
        ("XAUTOCLAIM s g new 0 0", rearranges(131)),
        ("XACKDEL s g IDS 1 1", rearranges(0)),
        ("XADD s MAXLEN 2 * f v", Impact::Replaces),
        ("XADD s * f v", Impact::Adds),
    ] {
        let db = store.db(DbIndex::ZERO);
        assert_eq!(
            db.impact(&Mutation::parse(line), true, &TrialBudget::default()),
            impact,
            "{line}"
        );
    }
}

#[test]
fn changes_are_announced_under_the_names_that_redis_uses() {
    let mut store = filled(3);
    store.settings.events = EventFilter::parse(b"Kt").unwrap();
    for (line, expected) in [
        ("XADD s MAXLEN 3 4 f v", "xadd xtrim"),
        ("XREADGROUP GROUP g c STREAMS s >", "xgroup-createconsumer"),
        ("XCLAIM s g c 0 2; XACK s g 2; XTRIM s MAXLEN 9; XDEL s 1", ""),
        (
            "XACKDEL s g IDS 1 3; XSETID s 9; XGROUP SETID s g 0",
            "xdel xsetid xgroup-setid",
        ),
        (
            "XGROUP DELCONSUMER s g c; XGROUP DESTROY s g",
            "xgroup-delconsumer xgroup-destroy",
        ),
    ] {
        apply(&mut store, &write(line));
        let messages = store.messages().iter();
        let events: Vec<_> = messages
            .map(|message| message.payload.escape_ascii().to_string())
            .collect();
        assert_eq!(events.join(" "), expected, "{line}");
    }
}

#[test]
fn what_a_snapshot_or_a_reply_could_not_hold_is_rejected() {
    let mut store = filled(1);
    let (name, fields) = ("n".repeat(4097), " f v".repeat(420_000));
    for (line, error) in [
        (format!("XGROUP CREATE s {name} 0"), "at most 4096 bytes"),
        (
            format!("XREADGROUP GROUP g {name} STREAMS s >"),
            "at most 4096 bytes",
        ),
        (format!("XCLAIM s g {name} 0 1"), "at most 4096 bytes"),
        (format!("XADD s *{fields}"), "too large to be stored"),
    ] {
        let reply = run(&mut store, &line);
        assert!(
            matches!(&reply, Reply::Error(found) if found.text.contains(error)),
            "{reply:?}"
        );
    }
    let long_group = Mutation::parse(&format!("XREADGROUP GROUP {name} c BLOCK 0 STREAMS s >"));
    assert!(long_group.blocking().is_none());
    let mut old = store_at(FeatureLevel::V2, "SET k v");
    assert!(matches!(run(&mut old, "XADD s * f v"), Reply::Error(_)));
}
