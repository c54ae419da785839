//! The entry of a script: which commands it has, and that it has the effect of all that the script ran.

use bytes::Bytes;

use super::collections::{store_at, store_with, transaction};
use crate::base::rng::Rng;
use crate::kv::keyspace::changes::Change;
use crate::kv::keyspace::notify::EventFilter;
use crate::kv::{
    DbIndex, Draft, Evaluation, ExecutionBudget, FeatureLevel, Impact, LogEntry, Mutation, Prepared, Reply,
    Select, Statement, Store, TrialBudget, Write,
};

/// `None` if the arguments are invalid.
fn parse(line: &str) -> Option<Statement> {
    if let Some(db) = line.strip_prefix("SELECT ") {
        let db = DbIndex::new(db.parse::<u16>().unwrap()).unwrap();
        return Some(Mutation::from(Select { db }).into());
    }
    let argv = line.split(' ').map(|argument| Bytes::from(argument.to_owned()));
    Statement::parse(&argv.collect()).unwrap().ok()
}

/// Runs the commands as a script on a worker does. Returns its entry, if it needs one.
fn effects<'a>(store: &mut Store, time_ms: u64, lines: impl IntoIterator<Item = &'a str>) -> Option<Write> {
    let request = Write::new(Mutation::parse("EVAL return 0"), None);
    let mut draft = Draft::begin(store, &request, time_ms, None).unwrap();
    draft.extend(Some(ExecutionBudget::new(4 << 20, 30_000)));
    for line in lines {
        draft.execute(parse(line).unwrap()).unwrap();
    }
    match draft.finish(Reply::Ok).unwrap() {
        Evaluation::Entry(write) => Some(write),
        Evaluation::Read(_) => None,
    }
}

/// What feeds and subscribers learn from the last entry.
fn events(store: &Store) -> Vec<String> {
    let (mut db, mut events) = (DbIndex::ZERO, Vec::new());
    for change in store.changes() {
        match change {
            Change::Database(next) => db = *next,
            change => events.push(format!("{db} {change:?}")),
        }
    }
    events.extend(store.messages().iter().map(|message| format!("{message:?}")));
    events
}

#[test]
fn a_command_is_logged_only_if_it_changes_something() {
    let data = "SET s v; SET due v PX 5; SADD set a; RPUSH l a; XADD x 1 f v; XGROUP CREATE x g $; PFADD p a";
    let store = store_with(&format!("{data}; XGROUP CREATECONSUMER x g c"));
    for (lines, logged) in [
        (
            "DEL absent; LPOP absent; SREM set b; SADD set a; LREM l 0 b; PFADD p a",
            0,
        ),
        ("SET s w NX; EXPIRE absent 5; PERSIST s; INCR s; LPUSH s a", 0),
        ("SELECT 1; DEL s; SELECT 0", 0),
        ("SELECT 1; DEL s; SET s v; SELECT 0", 3),
        // The revision changes, which fails a `WATCH`.
        ("SET s v", 1),
        ("SET s v; SET s v", 2),
        ("BITOP NOT n s; BITOP NOT n s", 2),
        // The first removes the expired key.
        ("DEL due; DEL due", 1),
        ("PUBLISH channel m", 1),
        // The consumer was seen, which has no event.
        (
            "XREADGROUP GROUP g c STREAMS x >; XREADGROUP GROUP g c STREAMS x >",
            1,
        ),
    ] {
        let write = effects(&mut store.clone(), 10, lines.split("; ").chain(["INCR last"])).unwrap();
        assert_eq!(
            write.mutation.effects().unwrap().writes.len(),
            logged + 1,
            "{lines}"
        );
    }
}

#[test]
fn commands_that_change_nothing_take_none_of_the_budget() {
    let line = format!("DEL {}", "k".repeat(1000));
    let lines = std::iter::repeat_n(&*line, 20_000).chain(["INCR n"]);
    let write = effects(&mut Store::at_latest_level(), 0, lines).unwrap();
    assert!(LogEntry::Write(write).encode(0).len() < 30);
}

#[test]
fn a_worker_that_finishes_the_last_job_still_counts_as_taking_one() {
    let store = store_with("RPUSH active 1");
    let lines = [
        "LREM active -1 1",
        "HSET job result done",
        "RPOPLPUSH wait active",
    ];
    let write = effects(&mut store.clone(), 0, lines).unwrap();
    let impact = write
        .db(&store)
        .impact(&write.mutation, true, &TrialBudget::default());
    assert_eq!(impact, Impact::TakesJob);
}

/// A key replaces `@`, and a digit `#`.
const COMMANDS: &str = "SET @ #; SET @ # NX PX 9; SET @ # XX GET; GETEX @; GETEX @ PERSIST; GETDEL @; INCR @; DEL @ @; \
    PEXPIRE @ # NX; PEXPIRE @ 1# GT; PERSIST @; RENAMENX @ @; COPY @ @; MOVE @ 1; SELECT 0; SELECT 1; SETBIT @ # 1; \
    BITOP OR @ @; PFADD @ #; PFMERGE @ @; RPUSH @ #; LPUSHX @ #; LPOP @; LREM @ 0 #; LTRIM @ 0 #; LSET @ 0 #; \
    LMOVE @ @ LEFT RIGHT; SADD @ #; SREM @ #; SPOP @; SMOVE @ @ #; SINTERSTORE @ @; HSET @ # #; HSETNX @ # #; \
    HDEL @ #; HPEXPIRE @ 1# FIELDS 1 #; HPERSIST @ FIELDS 1 #; ZADD @ # #; ZADD @ GT # #; ZREM @ #; ZPOPMIN @; \
    ZREMRANGEBYSCORE @ 0 #; XADD @ * f #; XTRIM @ MAXLEN #; XGROUP CREATE @ g 0 MKSTREAM; XACK @ g #; \
    XREADGROUP GROUP g c# STREAMS @ >; XREADGROUP GROUP g c# STREAMS @ 0; XAUTOCLAIM @ g c# 5 0; PUBLISH c #";

fn any_command(rng: &mut Rng) -> String {
    let commands = Vec::from_iter(COMMANDS.split("; "));
    let command = commands[rng.below(commands.len() as u64) as usize];
    let fill = |letter| match letter {
        '@' => char::from(b'a' + rng.below(5) as u8),
        '#' => char::from(b'0' + rng.below(3) as u8),
        letter => letter,
    };
    command.chars().map(fill).collect()
}

#[test]
#[ignore = "slow"]
fn an_entry_has_the_effect_of_all_commands_of_its_script() {
    let (rng, mut store, mut omitted) = (&mut Rng::new(1), Store::at_latest_level(), 0);
    for time_ms in (0..1500).map(|n| 3 * n) {
        store.settings.events = EventFilter::parse(if rng.one_in(2) { b"" } else { b"KEAn" }).unwrap();
        let lines = (0..=rng.below(12)).map(|_| any_command(rng));
        let lines = Vec::from_iter(lines.filter(|line| parse(line).is_some()));
        let (index, mut drafted, mut whole) = (store.applied() + 1, store.clone(), store.clone());
        let steps = lines.iter().filter_map(|line| parse(line)).collect();
        whole.apply_write(index, time_ms, &transaction(steps));
        let Some(write) = effects(&mut drafted, time_ms, lines.iter().map(String::as_str)) else {
            assert_eq!(
                (whole.sum(), whole.has_events()),
                (store.sum(), false),
                "{lines:?}"
            );
            continue;
        };
        let entry = LogEntry::Write(write.clone()).encode(time_ms);
        assert!(
            Prepared::new(&store, drafted.clone(), &write, &entry)
                .unwrap()
                .follows(&store)
        );
        omitted += lines
            .len()
            .saturating_sub(write.mutation.effects().unwrap().writes.len());
        store.replay(index, entry).unwrap();
        for other in [whole, drafted] {
            assert_eq!(
                (store.hash(), events(&store)),
                (other.hash(), events(&other)),
                "{lines:?}"
            );
            assert!(store.view().chunks().eq(other.view().chunks()), "{lines:?}");
        }
    }
    assert!(omitted > 1000, "{omitted}");
}

#[test]
fn from_level_5_a_long_script_keeps_the_last_of_its_changes_to_a_collection() {
    let lines =
        Vec::from_iter((0..2000).flat_map(|n| ["LMOVE q r LEFT RIGHT".into(), format!("SET k{n} v")]));
    for (level, expected) in [(FeatureLevel::V4, 6000..6001), (FeatureLevel::V5, 2002..3000)] {
        let mut store = store_at(level, &format!("RPUSH q{}", " a".repeat(2000)));
        let mut drafted = store.clone();
        let write = effects(&mut drafted, 0, lines.iter().map(String::as_str)).unwrap();
        store.replay(2, LogEntry::Write(write).encode(0)).unwrap();
        let all = events(&store);
        assert!(
            expected.contains(&all.len()) && all == events(&drafted),
            "{}",
            all.len()
        );
        let of_source = |change: &&Change| change.key().is_some_and(|key| key.as_slice() == b"q");
        assert!(matches!(
            store.changes().iter().rfind(of_source),
            Some(Change::Delete(_))
        ));
    }
}

#[test]
fn a_long_script_serves_its_keys_in_the_order_in_which_it_filled_them() {
    let mut store = store_with("SET k v");
    super::waiters::block(
        &mut store,
        &["BLMOVE b d LEFT RIGHT 0", "BLMOVE a d LEFT RIGHT 0"],
    );
    let sets = Vec::from_iter((0..1100).map(|n| format!("SET k{n} v")));
    let lines = sets
        .iter()
        .map(String::as_str)
        .chain(["RPUSH a 1", "RPUSH b 2", "RPUSH a 3"]);
    let write = effects(&mut store.clone(), 0, lines).unwrap();
    store
        .replay(store.applied() + 1, LogEntry::Write(write).encode(0))
        .unwrap();
    assert_eq!(super::waiters::read(&mut store, "LRANGE d 0 -1"), "1 2");
}

#[test]
fn a_draft_is_not_reused_after_another_state_or_for_an_entry_that_is_rejected() {
    let (mut store, mut drafted) = (store_with("SET k v"), store_with("SET k v"));
    let write = effects(&mut drafted, 0, ["SELECT 1", "SADD s a"]).unwrap();
    let entry = LogEntry::Write(write.clone()).encode(0);
    let prepared = Prepared::new(&store, drafted.clone(), &write, &entry).unwrap();
    assert!(prepared.follows(&store) && !prepared.follows(&store_with("SET k w")));
    store.settings.level = FeatureLevel::V2;
    assert!(Prepared::new(&store, drafted, &write, &entry).is_none());
}
