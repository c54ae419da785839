//! The packed form of small collections cannot be told from the paged one, which other nodes may hold.

use std::collections::BTreeSet;

use super::collections::{restored, run, statement, store_with};
use crate::base::rng::Rng;
use crate::kv::types::{IS_PACKING_DISABLED, PACKED_COPIES, Table};
use crate::kv::{Budget, Control, DbIndex, FeatureLevel, Mutation, Reply, Statement, Store, User, Write};

const KEYS: [&str; 4] = ["h", "l", "s", "z"];

/// In these commands, `N` is a name, `V` a value, `S` a score and `I` an index. A part in brackets is repeated.
const ADDITIONS: &str = "HSET h [N V]; SADD s [N]; ZADD z [S N]; LPUSH l [V]; RPUSH l [V]";
const REMOVALS: &str = "HDEL h [N N N N N N N N N N N N]; SREM s [N N N N]; SPOP s 19; ZREM z [N N N]; ZPOPMIN z 9; \
    ZPOPMAX z; ZREMRANGEBYRANK z 9 29; ZREMRANGEBYSCORE z S S; LPOP l 19; RPOP l; LTRIM l 9 -19; LREM l 0 V";
const OTHERS: &str = "HINCRBY h N 999; HSETNX h N V; HMGET h [N]; HGETALL h; HSCAN h 0; HRANDFIELD h I WITHVALUES; \
    HSTRLEN h N; SMISMEMBER s [N]; SMEMBERS s; SSCAN s 0; SRANDMEMBER s I; SMOVE s t N; SUNIONSTORE t s t; \
    SDIFFSTORE t s t; ZINCRBY z S N; ZRANK z N; ZMSCORE z [N]; ZCOUNT z S S; ZRANGE z I I WITHSCORES; \
    ZREVRANGEBYSCORE z S S; ZLEXCOUNT z - (5; ZSCAN z 0; ZRANDMEMBER z I WITHSCORES; ZUNIONSTORE y 2 z s; \
    ZRANGESTORE y z I I; ZINTER 2 z s; LRANGE l I I; LINDEX l I; LSET l I V; LINSERT l BEFORE V V; LPOS l V RANK -1; \
    LMOVE l l LEFT RIGHT; SORT l ALPHA STORE m; SORT s BY e*->7 GET # GET e*->7; HSET e1 7 V; SADD s 1; \
    HSET x [N V]; HPEXPIRE x 200 FIELDS 3 N N N; HPERSIST x FIELDS 2 N N; HGETALL x; HRANDFIELD x I; \
    ZADD z GT CH [S N]; ZADD z NX [S N]; ZADD z XX CH [S 1 S N]; HGETDEL h FIELDS 4 N 1 N 1; RPUSH l [a a V]; \
    LREM l I a; HSETEX x KEEPTTL FIELDS 2 N V N V; HEXPIRE h 0 FIELDS 3 N N N; \
    DUMP h; DUMP l; DUMP s; DUMP z; COPY z c REPLACE";

const SCORES: [&str; 8] = ["0", "-1", "1.5", "inf", "-inf", "1e19", "1e300", "1800000000000"];

struct Commands {
    rng: Rng,
    /// The length of one in twenty strings.
    long_bytes: usize,
}

impl Commands {
    /// One of 250 strings, many of which are integers or resemble one.
    fn string(&mut self) -> String {
        let n = self.rng.below(250);
        match n % 20 {
            0 => format!("{n:x>0$}", self.long_bytes),
            1..6 => n.to_string(),
            6..9 => ((1u128 << (n % 66)) + u128::from(n / 66)).to_string(),
            9 => format!("0{n}"),
            10 => format!("-{n}"),
            _ => format!("m{n}"),
        }
    }

    fn argument(&mut self, template: &str) -> String {
        match template {
            "V" if self.rng.one_in(5) => String::new(),
            "N" | "V" => self.string(),
            "S" if self.rng.one_in(3) => SCORES[self.rng.below(8) as usize].into(),
            "S" => self.rng.below(30).to_string(),
            "I" => (self.rng.below(200) as i64 - 100).to_string(),
            _ => template.into(),
        }
    }

    fn next(&mut self, templates: &str) -> String {
        let templates: Vec<_> = templates.split("; ").collect();
        let template = templates[self.rng.below(templates.len() as u64) as usize];
        let template = match template.trim_end_matches(']').split_once(" [") {
            Some((start, part)) => {
                start.to_owned() + &format!(" {part}").repeat(1 + self.rng.below(20) as usize)
            }
            None => template.to_owned(),
        };
        let arguments: Vec<_> = template.split(' ').map(|part| self.argument(part)).collect();
        arguments.join(" ")
    }
}

/// Runs a command, and describes its reply, its cost and the resulting state.
fn observe(store: &mut Store, line: &str, packs: bool) -> String {
    IS_PACKING_DISABLED.set(!packs);
    let (budget, index) = (&mut Budget::unlimited(), store.applied() + 1);
    let reply = match statement(line) {
        Statement::Read(read) => (store.db(DbIndex::ZERO)).read_within(&read, &User::ANONYMOUS, 0, budget),
        Statement::Write(write) => {
            // The store must not see the changes to its clone.
            write.execute(&mut store.clone().db_mut(DbIndex::ZERO), budget, &User::ANONYMOUS);
            store.apply_write(index, index, &Write::new(write, None))
        }
    };
    IS_PACKING_DISABLED.set(false);
    format!(
        "{reply:?} {budget:?} {:?}",
        (store.hash(), store.bytes(), store.footprint())
    )
}

/// Returns `None` if the key is absent.
fn is_packed(store: &Store, key: &str) -> Option<bool> {
    Some(
        store
            .db(DbIndex::ZERO)
            .get(key.as_bytes())?
            .collection()?
            .is_packed(),
    )
}

#[test]
#[ignore = "slow"]
fn replies_costs_hashes_and_snapshots_do_not_depend_on_the_form() {
    let mut conversions = BTreeSet::new();
    for (seed, long_bytes) in (0..).zip([3, 3, 100, 191, 192, 150]) {
        let rng = Rng::new(seed);
        let mut commands = Commands { rng, long_bytes };
        let (mut store, mut paged) = (Store::at_latest_level(), Store::at_latest_level());
        for step in 0..1000 {
            let line = commands.next(match step % 2 {
                0 => OTHERS,
                _ if step / 250 % 2 == 0 => ADDITIONS,
                _ => REMOVALS,
            });
            let before = KEYS.map(|key| is_packed(&store, key));
            let seen = observe(&mut store, &line, true);
            assert_eq!(seen, observe(&mut paged, &line, false), "seed {seed}: {line}");
            for (key, before) in KEYS.into_iter().zip(before) {
                assert_ne!(is_packed(&paged, key), Some(true));
                let forms = before.zip(is_packed(&store, key));
                conversions.extend(forms.filter(|(old, new)| old != new).map(|forms| (key, forms)));
            }
            if step % 50 == 0 {
                let (view, chunk_bytes) = (store.view(), 3 + step);
                assert!(
                    view.chunks_of(chunk_bytes)
                        .eq(paged.view().chunks_of(chunk_bytes))
                );
                assert_eq!(view.recompute_hash(), paged.hash(), "seed {seed}");
            }
            if step == 800 {
                store = restored(&paged, 1000);
            }
        }
    }
    // The next test packs a set again, which needs more members.
    conversions.remove(&("s", (false, true)));
    assert_eq!(conversions.len(), 2 * KEYS.len() - 1, "{conversions:?}");
}

#[test]
#[ignore = "slow"]
fn a_large_packed_set_has_the_order_and_the_cursors_of_a_paged_one() {
    // Two pairs of ids with equal hashes.
    let mut hashed = Vec::from_iter((0..200_000).map(|n| (Table::hash(n.to_string().as_bytes()), n)));
    hashed.sort_unstable();
    let equal = hashed.windows(2).filter(|pair| pair[0].0 == pair[1].0);
    let colliding = Vec::from_iter(equal.flatten().copied().take(4));
    let mut forms = BTreeSet::new();
    for range in [200, 260, 600, 2500] {
        let rng = &mut Rng::new(range);
        let (mut store, mut paged) = (Store::at_latest_level(), Store::at_latest_level());
        for step in 0..250 {
            let count = [1, 1, 2, 9, range / 2][rng.below(5) as usize];
            let ids = Vec::from_iter((0..count).map(|_| (rng.below(range) * 7).to_string()));
            let ((hash, twin), members) = (colliding[rng.below(4) as usize], ids.join(" "));
            let line = match rng.below(14) {
                0..3 => format!("SADD s {members}"),
                3 => format!("SADD s {twin} {} {members}", colliding[0].1),
                4 => format!("SREM s {members}"),
                5 => format!("SPOP s {count}"),
                6 => format!("SMISMEMBER s {twin} {members}"),
                7 => format!("SSCAN s {} COUNT {count}", rng.below(5 << 30)),
                8 => format!("SSCAN s {hash} COUNT 1"),
                9 => "SUNIONSTORE s s absent".into(),
                10 => format!("SMOVE s t {twin}"),
                // A hash has the layout of a set while all of its values are empty.
                11 => format!("HSET h {} ", ids.join("  ")),
                12 => format!("HSET h {} v", ids[..ids.len().min(2)].join("  ")),
                _ => "DEL h".into(),
            };
            assert_eq!(
                observe(&mut store, &line, true),
                observe(&mut paged, &line, false),
                "{line}"
            );
            assert!(
                store.view().chunks_of(1000).eq(paged.view().chunks_of(1000)),
                "{line}"
            );
            forms.insert((
                matches!(run(&mut store.clone(), "SCARD s"), Reply::Integer(129..)),
                is_packed(&store, "s"),
            ));
            if step % 50 == 49 {
                store = restored(&paged, 1000);
            }
        }
        let ids = String::from_iter((0..2000).map(|n| format!(" {n}")));
        for (line, packed) in [
            (format!("SADD u{ids}"), false),
            ("SPOP u 1990".into(), true),
            ("DUMP u".into(), true),
        ] {
            assert_eq!(
                observe(&mut store, &line, true),
                observe(&mut paged, &line, false)
            );
            assert_eq!(is_packed(&store, "u"), Some(packed));
        }
    }
    assert!(forms.contains(&(true, Some(true))) && forms.contains(&(true, Some(false))));
}

#[test]
fn a_set_of_300_ids_takes_four_bytes_for_each() {
    let ids = String::from_iter((0..300).map(|n| format!(" {}", 1_000_000 + n * 7919)));
    let store = store_with(&format!("SADD s{ids}"));
    for store in [&store, &restored(&store, 1000)] {
        assert!(store.bytes() - store.saved_bytes() < 300 * 4 + 32);
    }
}

#[test]
fn a_command_copies_a_packed_collection_once() {
    let each = |text: &str| String::from_iter((0..50).map(|n| text.replace('#', &(n * 37 % 50).to_string())));
    let (names, pairs, others) = (each(" #"), each(" # #"), each(" 7 # # x#"));
    let store = store_with(&format!(
        "HSET h{pairs} a b; SADD s{names} a; ZADD z{pairs} 1 a; RPUSH l{}",
        each(" a #")
    ));
    let lines = format!(
        "HSET h{others}; HSET d{pairs}; HDEL h{names}; HGETDEL h FIELDS 50{names}; HEXPIRE h 0 FIELDS 50{names}; \
         HSETEX d FIELDS 50{pairs}; SADD s{others}; SREM s{names}; SPOP s 40; SUNIONSTORE d s s; ZADD z{others}; \
         ZREM z{names}; ZPOPMAX z 40; ZREMRANGEBYRANK z 0 40; ZRANGESTORE d z 0 -1; ZINTERSTORE d 2 z s; \
         LPUSH d{names}; RPUSH l a b c; LREM l 0 a; SORT s ALPHA STORE d"
    );
    for line in lines.split("; ") {
        PACKED_COPIES.set(0);
        store
            .clone()
            .apply_write(store.applied() + 1, 0, &Write::new(Mutation::parse(line), None));
        assert_eq!(PACKED_COPIES.get(), 1, "{line:.20}");
    }
}

#[test]
fn up_to_128_short_elements_are_packed_also_from_a_snapshot() {
    for (len, width, fits) in [
        (128, 3, true),
        (129, 3, false),
        (2, 191, true),
        (2, 192, false),
        (50, 99, false),
    ] {
        let each = |prefix| {
            (0..len)
                .map(|n| format!("{prefix} {n:x>width$}"))
                .collect::<String>()
        };
        let (names, pairs) = (each(""), each(" 1"));
        let fields = (0..len).map(|n| format!(" {n} {n:x>width$}")).collect::<String>();
        let store = store_with(&format!(
            "HSET h{fields}; RPUSH l{names}; SADD s{names}; ZADD z{pairs}"
        ));
        for store in [&store, &restored(&store, 1000)] {
            assert_eq!(
                KEYS.map(|key| is_packed(store, key)),
                KEYS.map(|key| Some(fits || key == "s" && len == 129)),
                "{len} of {width}"
            );
        }
    }
}

#[test]
fn a_queue_at_the_limit_is_not_converted_back_and_forth() {
    let mut store = store_with(&format!("RPUSH l{}", " a".repeat(129)));
    for (line, packed) in [
        ("LPOP l", false),
        ("LPOP l 63", false),
        ("LPOP l", true),
        ("RPUSH l a", true),
    ] {
        run(&mut store, line);
        assert_eq!(is_packed(&store, "l"), Some(packed), "{line}");
    }
}

#[test]
fn adding_and_removing_a_long_element_converts_a_collection_once() {
    let (names, long) = (
        (0..64).map(|n| format!(" {n}")).collect::<String>(),
        "x".repeat(1100),
    );
    let mut store = store_with(&format!("RPUSH l{names} {long}; SADD s{names} {long}"));
    run(&mut store, "RPOP l");
    run(&mut store, &format!("SREM s {long}"));
    assert_eq!(["l", "s"].map(|key| is_packed(&store, key)), [Some(false); 2]);
}

#[test]
fn savings_count_only_once_every_member_can_pack() {
    let (mut store, members) = (Store::new(), (0..100).map(|n| format!(" {n}")));
    store.apply_control(1, 0, &Control::RaiseLevel(FeatureLevel::V4));
    let line = format!("SADD s{}", String::from_iter(members));
    store.apply_write(2, 0, &Write::new(Mutation::parse(&line), None));
    assert_eq!(store.saved_bytes(), 0);
    store.apply_control(3, 0, &Control::RaiseLevel(FeatureLevel::V5));
    assert!(store.saved_bytes() > store.bytes() / 2);
    let line = format!("SADD s{}", String::from_iter((100..300).map(|n| format!(" {n}"))));
    store.apply_write(4, 0, &Write::new(Mutation::parse(&line), None));
    assert_eq!(store.saved_bytes(), 0);
    store.apply_control(5, 0, &Control::RaiseLevel(FeatureLevel::V6));
    assert!(store.saved_bytes() > store.bytes() / 2);
}

#[test]
fn a_ttl_on_a_field_is_no_removal_but_a_full_disk_admits_it() {
    let store = store_with("HSET h a 1");
    for line in ["HEXPIRE h 9 FIELDS 1 a", "HGETEX h EX 9 FIELDS 1 a"] {
        let write = Mutation::parse(line);
        assert!(write.adds_records() && !write.only_removes(), "{line}");
        assert!(
            store
                .db(DbIndex::ZERO)
                .is_rearranged_by(&write, &Default::default())
        );
    }
}
