//! Collections as replicated state. `tests/redis` compares their replies with Redis.

use std::collections::BTreeSet;

use bytes::Bytes;
use support::collection_commands::Generator;

use crate::kv::commands::generic::describe::{Describe, Property};
use crate::kv::{
    Budget, Control, DbIndex, Dedup, FeatureLevel, History, LogEntry, Mutation, Reply, Restore, Statement,
    Store, User, Write,
};

fn parse(words: Vec<String>) -> Option<Statement> {
    Statement::parse(&words.into_iter().map(Bytes::from).collect())
        .unwrap()
        .ok()
}

pub(super) fn statement(line: &str) -> Statement {
    parse(line.split(' ').map(String::from).collect()).unwrap()
}

pub(super) fn transaction(steps: Vec<Statement>) -> Write {
    Write::new(
        Mutation::Transaction {
            watched: vec![],
            steps,
        },
        None,
    )
}

pub(super) fn apply(store: &mut Store, write: &Write) -> Reply {
    store.apply_write(store.applied() + 1, 0, write)
}

pub(super) fn run(store: &mut Store, line: &str) -> Reply {
    match statement(line) {
        Statement::Write(mutation) => apply(store, &Write::new(mutation, None)),
        Statement::Read(read) => store.read(&read, &User::ANONYMOUS, 0),
    }
}

pub(super) fn store_with(lines: &str) -> Store {
    filled(Store::at_latest_level(), lines)
}

pub(super) fn store_at(level: FeatureLevel, lines: &str) -> Store {
    filled(Store::at_level(level), lines)
}

fn filled(mut store: Store, lines: &str) -> Store {
    apply(
        &mut store,
        &transaction(lines.split("; ").map(statement).collect()),
    );
    store
}

fn numbers(count: usize) -> String {
    (0..count).map(|n| n.to_string()).collect::<Vec<_>>().join(" ")
}

fn strings(reply: Reply) -> Vec<String> {
    match reply {
        Reply::Value(value) => vec![String::from_utf8(value.into()).unwrap()],
        Reply::List(replies) => replies.into_iter().flat_map(strings).collect(),
        Reply::Error(error) => vec![error.to_string()],
        _ => vec![],
    }
}

pub(super) fn restored(store: &Store, chunk_bytes: usize) -> Store {
    let mut restore = Restore::new();
    for chunk in store.view().chunks_of(chunk_bytes) {
        assert!(chunk.len() < chunk_bytes + 100);
        restore.push(chunk).unwrap();
    }
    restore.finish().unwrap()
}

#[test]
#[ignore = "slow"]
fn a_replica_built_from_snapshots_and_the_log_agrees_on_every_reply() {
    for seed in 0..30 {
        let mut generator = Generator::new(seed);
        let (mut leader, mut replica) = (Store::at_latest_level(), Store::at_latest_level());
        let mut commands = generator.populate();
        commands.extend((0..150).map(|n| {
            if n % 8 == 0 {
                generator.malformed()
            } else {
                generator.command()
            }
        }));
        for (index, step) in (1..).zip(commands.into_iter().filter_map(parse)) {
            let (write, time_ms) = (transaction(vec![step]), index * 20_000);
            let (before, growth) = (
                leader.view(),
                write.mutation().growth(leader.db(DbIndex::ZERO), false),
            );
            let reply = leader.apply_write(index, time_ms, &write);
            let context = format!("seed {seed}: {write:?}");
            assert!(
                leader.bytes() <= before.bytes() + growth || context.contains("SortStore"),
                "{context}"
            );
            if matches!(&reply, Reply::List(replies) if matches!(replies[0], Reply::Error(_))) {
                let live = before.all().filter(|(_, record)| !record.is_expired(time_ms));
                live.for_each(|(key, old)| {
                    assert_eq!(
                        leader.db(DbIndex::ZERO).revision(key.as_slice()),
                        old.revision(),
                        "{context}"
                    )
                });
            }
            assert_eq!(
                replica.replay(index, LogEntry::Write(write).encode(time_ms)),
                Ok(reply),
                "{context}"
            );
            assert_eq!(replica.hash(), leader.hash(), "{context}");
            if index % 30 == 0 {
                leader.check_keys();
                assert_eq!(before.recompute_hash(), before.hash(), "{context}");
                replica = restored(&replica, 3 + 17 * seed as usize);
                assert!(replica.view().chunks().eq(leader.view().chunks()), "{context}");
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn mutated_entries_and_snapshots_are_rejected_or_consistent() {
    let part = |bytes: &[u8]| {
        let digits: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        format!("{:04x}{digits}", bytes.len())
    };
    let store = store_with("HSET h1 a 1 b 2; ZADD z1 1 a 2 b; RPUSH l1 a b 1; SADD s1 a 2; SET str1 1");
    let chunks: String = store
        .view()
        .chunks_of(40)
        .skip(1)
        .map(|chunk| part(&chunk))
        .collect();
    let mut generator = Generator::new(1);
    let cases = (0..60).map(|_| {
        let steps = (0..8).filter_map(|_| parse(generator.command()));
        let entries = steps.map(|step| LogEntry::Write(transaction(vec![step])).encode(1));
        let entries: String = entries
            .filter(|entry| entry.len() < 100)
            .map(|entry| part(&entry))
            .collect();
        format!("{chunks}{entries}\n")
    });
    let cases: String = cases.collect();
    crate::base::fuzzing::play(&cases, 5000, crate::kv::fuzzing::chunks);
}

#[test]
fn the_hash_covers_types_boundaries_scores_and_list_order() {
    let lines = [
        "SET k a",
        "SADD k a",
        "HSET k a ",
        "RPUSH k a",
        "ZADD k 0 a",
        "ZADD k 1 a",
        "HSET k ab c",
        "HSET k a bc",
        "RPUSH k a b",
        "RPUSH k b a",
        "RPUSH k a a",
        "RPUSH j a",
    ];
    assert_eq!(
        BTreeSet::from(lines.map(|line| store_with(line).hash())).len(),
        lines.len()
    );
}

#[test]
fn a_scan_returns_each_lasting_member_once_across_changes_and_nodes() {
    let mut store = store_with(&format!("SADD s {}", numbers(600)));
    let (mut cursor, mut seen) = ("0".to_owned(), Vec::new());
    for step in 0.. {
        assert!(step < 40);
        let mut members = strings(run(&mut store, &format!("SSCAN s {cursor} COUNT 30")));
        cursor = members.remove(0);
        run(&mut store, &format!("SREM s {}", members.last().unwrap()));
        run(&mut store, &format!("SADD s new{step}"));
        store = restored(&store, 1000);
        seen.extend(members.iter().filter_map(|member| member.parse::<u32>().ok()));
        if cursor == "0" {
            break;
        }
    }
    seen.sort_unstable();
    assert!(seen.into_iter().eq(0..600));
}

#[test]
fn scores_and_scans_keep_their_released_form_below_level_3() {
    for (level, score, scanned) in [
        (
            FeatureLevel::V2,
            "0.10000000000000001",
            "0 a 0.10000000000000001 b 0 0 2 1",
        ),
        (FeatureLevel::V3, "0.1", "0 b 0 a 0.1 0 1 2"),
    ] {
        let mut store = store_at(level, "ZADD z 0 a 0 b; SADD s 2 1");
        let mut exec = |steps: [&str; 2]| apply(&mut store, &transaction(steps.map(statement).to_vec()));
        assert_eq!(
            exec(["ZINCRBY z 0.1 a", "ZSCORE z a"]),
            Reply::List(vec![Reply::formatted_double(score); 2])
        );
        assert_eq!(strings(exec(["ZSCAN z 0", "SSCAN s 0"])).join(" "), scanned);
    }
}

#[test]
fn memory_usage_keeps_its_released_estimate_below_level_3() {
    for (level, expected) in [(FeatureLevel::V2, [116, 283]), (FeatureLevel::V3, [92, 131])] {
        let mut store = store_at(level, "SET k abc; HSET h f v");
        let steps = ["k", "h"].map(|key| {
            let (key, property) = (key.into(), Property::Memory);
            Statement::from(Describe { key, property }.to_read())
        });
        let replies = expected.map(|bytes| Reply::List(vec![Reply::Integer(bytes)]));
        assert_eq!(
            apply(&mut store, &transaction(steps.into())),
            Reply::List(replies.into())
        );
    }
}

#[test]
fn the_size_of_a_cached_reply_counts_scores_as_its_level_prints_them() {
    let members: String = (0..2000).map(|n| format!(" 0.1 {n}")).collect();
    for (level, is_rejected) in [(FeatureLevel::V2, true), (FeatureLevel::V3, false)] {
        let store = store_at(level, &format!("ZADD z{members}"));
        let once = Dedup::Once {
            token: "t".into(),
            window_ms: 9,
        };
        let write = Write::new(Mutation::parse("ZRANGE z 0 -1 WITHSCORES; DEL z"), Some(once));
        assert_eq!(
            store.caching_error(&write, &mut 0).is_some(),
            is_rejected,
            "{level}"
        );
    }
}

#[test]
fn random_picks_are_distinct_and_reach_every_member() {
    let mut store = store_with(&format!("SADD s {}", numbers(10)));
    let picks = strings(apply(
        &mut store,
        &transaction(vec![statement("SRANDMEMBER s 6"); 200]),
    ));
    assert!(picks.chunks(6).all(|pick| BTreeSet::from_iter(pick).len() == 6));
    assert_eq!(BTreeSet::from_iter(picks.iter().step_by(6)).len(), 10);
}

#[test]
fn the_steps_of_an_entry_share_the_limits_and_an_excess_changes_nothing() {
    let large = "x".repeat(3 << 20);
    let mut store = store_at(
        FeatureLevel::V2,
        &format!("RPUSH l {large} {large}; SADD s {large}"),
    );
    let hash = store.hash();
    assert!(strings(run(&mut store, "LPOP l 2"))[0].contains("reply too large"));
    assert!(
        strings(run(&mut store, &format!("SADD s a {large}{large}")))[0].contains("maximum allowed size")
    );
    assert!(
        strings(run(&mut store, &format!("SUNIONSTORE l{}", " s".repeat(100))))[0].contains("work limit")
    );
    assert!(strings(run(&mut store, "SRANDMEMBER s -9223372036854775807"))[0].contains("work limit"));
    assert_eq!(store.hash(), hash);

    let once = Dedup::Once {
        token: "t".into(),
        window_ms: 9,
    };
    let pop = Write::new(statement("LPOP l").mutation().unwrap().clone(), Some(once));
    assert!(strings(apply(&mut store, &pop))[0].contains("too long to be remembered"));
    let replies = strings(apply(&mut store, &transaction(vec![statement("LPOP l"); 2])));
    assert!(replies[0] == large && replies[1].contains("reply too large"));
    assert_eq!(run(&mut store, "LLEN l"), Reply::Integer(1));
    let replies = strings(apply(
        &mut store,
        &transaction(vec![statement("SDIFFSTORE d s s"); 44]),
    ));
    assert_eq!(replies.len(), 2);
}

#[test]
#[ignore = "slow"]
fn from_level_3_a_range_of_any_size_can_be_removed_or_stored() {
    let mut store = store_at(FeatureLevel::V2, "SET k v");
    for third in 0..3 {
        let members: String = (0..90_000).map(|n| format!(" {third} {third}/{n}")).collect();
        run(&mut store, &format!("ZADD z{members}"));
        run(
            &mut store,
            &format!("RPUSH l{}", format!(" {}", "x".repeat(1 << 20)).repeat(87)),
        );
    }
    let lines = [
        "ZRANGESTORE y z 0 139999",
        "ZREMRANGEBYRANK z 0 -2",
        "LTRIM l 0 0",
    ];
    for line in lines {
        assert!(strings(run(&mut store, line))[0].contains("work limit"), "{line}");
    }
    store.apply_control(store.applied() + 1, 0, &Control::RaiseLevel(FeatureLevel::V3));
    let replies = vec![Reply::Integer(140_000), Reply::Integer(269_999), Reply::Ok];
    assert_eq!(
        apply(&mut store, &transaction(lines.map(statement).into())),
        Reply::List(replies)
    );
    assert_eq!(run(&mut store, "ZUNIONSTORE u 3 y z y"), Reply::Integer(140_001));
    assert_eq!(strings(run(&mut store, "ZRANGEBYSCORE u 2 2")).len(), 50_001);
}

#[test]
fn a_copy_that_outgrows_its_estimate_stays_within_the_memory_limit() {
    let large = "x".repeat(1000);
    let store = store_with(&format!(
        "SET v1 {large}; RPUSH l 1 1; SADD s {large}; ZADD z 1 {large}"
    ));
    for line in [
        "SORT l GET v* STORE d",
        "COPY s d REPLACE",
        "COPY v1 d REPLACE",
        "SUNIONSTORE d s",
        "ZUNIONSTORE d 2 s z",
        "ZRANGESTORE d z 0 -1",
    ] {
        let mut unlimited = store.clone();
        run(&mut unlimited, line);
        let single = Write::new(statement(line).mutation().unwrap().clone(), None);
        for write in [single, transaction(vec![statement(line)])] {
            // The leader has not applied the writes that create the sources.
            let limited = |bytes| write.with_memory_limit(bytes, write.cost(&Store::new(), false));
            let (mut copy, needed) = (store.clone(), unlimited.bytes());
            let mut errors = |bytes| strings(apply(&mut copy, &limited(bytes).unwrap())).concat();
            assert!(errors(needed - 1).starts_with("OOM"), "{line}");
            assert!(errors(1).starts_with("OOM"), "{line}: nothing was stored");
            assert_eq!(errors(needed), "", "{line}");
            assert_eq!(errors(1), "", "{line}: overwriting needs no memory");
        }
    }
}

#[test]
fn a_large_collection_is_freed_by_the_caller_however_it_is_removed() {
    let store = store_with(&format!("RPUSH l {}; SADD small a", numbers(4000)));
    for line in [
        "DEL l",
        "SET l x",
        "RENAME small l",
        "LTRIM l 1 0",
        "EXPIRE l 0",
        "SDIFFSTORE l small",
        "DELPREFIX l",
    ] {
        let mut store = store.clone();
        run(&mut store, line);
        assert!(
            store.take_garbage().is_some_and(|garbage| !garbage.is_small()),
            "{line}"
        );
        store.check_keys();
    }
}

#[test]
fn only_changes_get_a_revision_and_a_feed_event() {
    let (mut store, mut history) = (Store::at_latest_level(), History::new(0));
    for line in [
        "SADD s a b",
        "SADD s a",
        "SREM s c",
        "LPUSH s a",
        "EXPIRE s 9",
        "RENAME s t",
        "SREM t a b",
    ] {
        run(&mut store, line);
        store.record_changes(&mut history);
    }
    let history = History::decode(history.encode(store.hash()).flatten().collect(), &store).unwrap();
    let mut events = Vec::new();
    history
        .read(&mut history.cursor(Some(0)).unwrap(), b"", &mut events)
        .unwrap();
    assert_eq!(
        format!("{events:?}"),
        "[1 change s, 5 change s, 6 del s, 6 change t, 6 mark, 7 del t]"
    );
}

#[test]
fn a_stored_result_detaches_the_key_from_its_lease() {
    let mut store = store_with("SADD s a");
    for line in [
        "LEASE GRANT 1000",
        "SET k v LEASE 2",
        "SUNIONSTORE k s",
        "LEASE REVOKE 2",
    ] {
        assert_eq!(strings(run(&mut store, line)), [""; 0]);
    }
    assert_eq!(strings(run(&mut store, "SMEMBERS k")), ["a"]);
}

/// Logs and snapshots store these bytes, and nodes compare this digest.
#[test]
fn golden() {
    let entry = LogEntry::Write(transaction(vec![
        statement("HSET h f v"),
        statement("ZADD z GT 1 m"),
    ]))
    .encode(1);
    let expected = b"\x01\x01\x01\x1e\0\x02\0\x01\x6e\x01h\x01\x01f\x01v\x01\
        \0\x01\x78\x01z\0\0\x01\0\0\x01\x01m\xbf\xf0\0\0\0\0\0\0";
    assert_eq!(entry, expected[..]);
    let store = store_at(
        FeatureLevel::LATEST,
        "HSET h f v; RPUSH l a b; SADD s m; ZADD z 1 m",
    );
    let expected = b"\x01\x08\x01h\x01\0\0\x01\x01\x03\x01fv\x01l\x01\0\0\x02\x02\x01a\x01b\
        \x01s\x01\0\0\x03\x01\x02\x01m\x01z\x01\0\0\x04\x01\x0a\x01m\xbf\xf0\0\0\0\0\0\0";
    assert_eq!(store.view().chunks().nth(1).unwrap(), expected[..]);
    assert_eq!((store.bytes(), store.keys_sum()), (58, 0xf902_63f0_6b8d_d545));
}

#[test]
#[ignore = "slow"]
fn a_leader_rejects_a_retryable_transaction_whose_reads_are_too_large() {
    let store = store_with(&format!("RPUSH q {}", numbers(100_000)));
    for (read, is_rejected) in [
        ("LRANGE q 0 99", false),
        ("LRANGE q 0 5999", true),
        ("LRANGE q 0 -1", true),
        ("SORT q LIMIT 0 1", true),
    ] {
        let once = Dedup::Once {
            token: "t".into(),
            window_ms: 9,
        };
        let error = store.caching_error(
            &Write::new(Mutation::parse(&format!("{read}; DEL q")), Some(once)),
            &mut 0,
        );
        assert_eq!(
            error.is_some_and(|error| strings(error)[0].contains("too long to be remembered")),
            is_rejected,
            "{read}"
        );
    }
}

#[test]
fn scores_may_be_hexadecimal_but_sort_reads_them_only_from_level_3() {
    for (level, sorted) in [(FeatureLevel::V2, 0), (FeatureLevel::V3, 2)] {
        let mut store = store_at(level, "RPUSH l 0x10 3; ZADD z 0x10 a");
        assert_eq!(run(&mut store, "ZCOUNT z (0xf 0x1p4"), Reply::Integer(1));
        run(&mut store, "SORT l STORE sorted");
        assert_eq!(run(&mut store, "LLEN sorted"), Reply::Integer(sorted));
    }
}

#[test]
fn sets_of_any_form_intersect_and_differ_alike() {
    use super::waiters::{read, write};
    for (first, second) in [(4, 300), (100, 300), (300, 300), (300, 3000), (3000, 300)] {
        let ids = |count, step| String::from_iter((0..count).map(|n| format!(" {}", n * step)));
        let store = &mut store_with(&format!("SADD a{}; SADD b{}", ids(first, 1), ids(second, 2)));
        let common = (first / 2).min(second);
        assert_eq!(
            read(store, "SINTERCARD 11 a b b b b b b b b b b"),
            common.to_string()
        );
        write(store, "SDIFFSTORE d a b");
        assert_eq!(read(store, "SCARD d"), (first - common).to_string());
    }
}

#[test]
fn an_unsorted_page_costs_only_its_elements_unless_other_nodes_run_it() {
    let pairs = String::from_iter((0..300).map(|n| format!(" {n} {n}")));
    let store = store_with(&format!("RPUSH l {}; ZADD z{pairs}", numbers(300)));
    for key in ["l", "z"] {
        let Statement::Read(read) = statement(&format!("SORT {key} BY nosort DESC LIMIT 1 2")) else {
            panic!()
        };
        let work = |mut budget: Budget| {
            let reply = (store.db(DbIndex::ZERO)).read_within(&read, &User::ANONYMOUS, 0, &mut budget);
            assert_eq!(strings(reply), ["298", "297"]);
            budget.work_done()
        };
        assert!(work(Budget::for_single_read(None, 0)) < 1000);
        // A lookup and a visit for each element, their 790 digits, and the reply.
        let replicated = 300 * (1024 + 64) + 790 + 2 * (128 + 3);
        assert_eq!(work(Budget::for_reads(store.work_limit(None))), replicated);
    }
}

#[test]
fn ranges_by_name_are_exact_at_a_name_and_at_its_prefix() {
    for len in [20, 300] {
        let mut store = store_with(&format!(
            "ZADD z{} 5 12\0",
            String::from_iter((0..len).map(|n| format!(" 5 {n}")))
        ));
        for (bounds, expected) in [("[12 [12", "12"), ("(12 (120", "12\0"), ("(12 (12\0", "")] {
            assert_eq!(
                strings(run(&mut store, &format!("ZRANGEBYLEX z {bounds}"))).join(" "),
                expected
            );
        }
    }
}
