//! `DUMP` and `RESTORE`. `tests/redis` exchanges payloads with a running Redis.

use bytes::Bytes;
use support::collection_commands::Generator;

use super::collections::{apply, run, store_with};
use crate::base::rng::Rng;
use crate::kv::rdb::fuzzing::content_digest;
use crate::kv::rdb::trailer::seal;
use crate::kv::{DbIndex, Expansion, LogEntry, Mutation, Pace, Reply, Statement, Store, ValueType, Write};

fn unhex(text: &str) -> Vec<u8> {
    let digits = text.replace(' ', "");
    let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
    (0..digits.len()).step_by(2).map(byte).collect()
}

/// The `RESTORE` of a key as the parser returns it.
fn parsed(key: &str, payload: &Bytes) -> Mutation {
    let argv = [
        "RESTORE".into(),
        key.to_owned().into(),
        "0".into(),
        payload.clone(),
        "REPLACE".into(),
    ];
    let statement = Statement::parse(&argv.into_iter().collect()).unwrap().unwrap();
    statement.mutation().unwrap().clone()
}

/// Restores a key as a connection would, and checks its cost and that a replica agrees.
fn restore(store: &mut Store, key: &str, payload: &Bytes) -> Reply {
    let mutation = parsed(key, payload);
    let write = Write::new(mutation.measured().unwrap_or(mutation), None);
    let (mut replica, growth) = (
        store.clone(),
        write.mutation().growth(store.db(DbIndex::ZERO), false),
    );
    let reply = apply(store, &write);
    let replayed = replica.replay(store.applied(), LogEntry::Write(write).encode(0));
    assert_eq!((replayed.as_ref(), replica.hash()), (Ok(&reply), store.hash()));
    if let (Reply::Ok, Some(record)) = (&reply, store.db(DbIndex::ZERO).get(key.as_bytes())) {
        let excess = growth as usize - key.len() - record.bytes();
        assert!(excess == 0 || record.kind() == ValueType::Stream);
    }
    reply
}

fn digest(store: &Store, key: &str) -> u64 {
    content_digest(store, key.as_bytes()).unwrap()
}

/// An RDB string that expands to `head`, then `unit` repeated to `bytes`, then `tail`.
fn compressed(head: &[u8], unit: &[u8], bytes: usize, tail: &[u8]) -> Vec<u8> {
    let literal = |run: &[u8]| {
        run.chunks(32)
            .flat_map(|run| [&[run.len() as u8 - 1][..], run].concat())
            .collect()
    };
    let (references, rest) = ((bytes - unit.len()) / 264, (bytes - unit.len()) % 264);
    let parts: [Vec<u8>; 3] = [
        literal(&[head, unit].concat()),
        [0xe0, 0xff, unit.len() as u8 - 1].repeat(references),
        literal(&[&unit.repeat(rest / unit.len())[..], tail].concat()),
    ];
    let length = |length: usize| [&[0x80][..], &(length as u32).to_be_bytes()].concat();
    let (input, output) = (parts.concat(), head.len() + bytes + tail.len());
    [vec![0xc3], length(input.len()), length(output), input].concat()
}

pub(crate) fn compressed_string(bytes: usize) -> Bytes {
    seal([vec![0], compressed(b"", b"x", bytes, b"")].concat(), 9)
}

/// A list of this many times `1`, in one listpack.
fn compressed_list(len: usize) -> Bytes {
    let head = [&(2 * len as u32 + 7).to_le_bytes()[..], &[0xff, 0xff]].concat();
    seal(
        [vec![18, 1, 2], compressed(&head, &[1, 1], 2 * len, &[0xff])].concat(),
        10,
    )
}

#[test]
fn the_payloads_of_redis_and_valkey_hold_what_their_commands_store() {
    for line in include_str!("payloads.txt")
        .lines()
        .filter(|line| !line.starts_with('#'))
    {
        let (commands, payload) = line.rsplit_once(" = ").unwrap();
        let mut store = store_with(commands);
        assert_eq!(
            restore(&mut store, "copy", &unhex(payload).into()),
            Reply::Ok,
            "{line}"
        );
        assert_eq!(digest(&store, "copy"), digest(&store, "k"), "{line}");
    }
}

#[test]
fn the_entries_that_a_group_of_redis_6_has_read_are_estimated() {
    // One node with the entries 2-0, 3-0 and 4-0.
    let entries = format!(
        "01 10 {:016x}{:016x} 33 33000000 1400 0301 0001 0101 816602 0001 0201 0001 0001 817602 0401 \
         0201 0101 0001 817602 0401 0201 0201 0001 817602 0401 ff 03",
        2, 0
    );
    let (full, empty) = (
        "XADD k 2 f v; XADD k 3 f v; XADD k 4 f v",
        "XADD k MAXLEN 0 4 f v; XSETID k 4 ENTRIESADDED 0",
    );
    let cases = [(1, 0), (2, 1), (3, -1), (4, 3), (5, -1)].map(|case| (entries.as_str(), full, case));
    for (entries, commands, (id, read)) in cases.into_iter().chain([("00 00", empty, (2, 0))]) {
        let mut store = store_with(&format!("{commands}; XGROUP CREATE k g {id} ENTRIESREAD {read}"));
        let payload = seal(unhex(&format!("0f {entries} 0400 01 0167 0{id}00 00 00")), 9);
        assert_eq!(restore(&mut store, "copy", &payload), Reply::Ok);
        assert_eq!(
            run(&mut store, "XINFO GROUPS copy"),
            run(&mut store, "XINFO GROUPS k"),
            "{id}"
        );
    }
}

#[test]
fn every_value_survives_a_dump() {
    for seed in 0..20 {
        let (mut generator, mut store) = (Generator::new(seed), Store::at_latest_level());
        let mut commands = generator.populate();
        commands.extend((0..40).map(|_| generator.command()));
        for words in commands {
            if let Some(Ok(Statement::Write(write))) =
                Statement::parse(&words.into_iter().map(Bytes::from).collect())
            {
                apply(&mut store, &Write::new(write, None));
            }
        }
        let keys = store.db(DbIndex::ZERO).with_prefix(b"");
        let keys: Vec<_> = keys
            .map(|(key, _)| String::from_utf8(key.to_vec()).unwrap())
            .collect();
        for key in keys {
            let Reply::Value(payload) = run(&mut store, &format!("DUMP {key}")) else {
                panic!("seed {seed}: {key}")
            };
            assert_eq!(
                restore(&mut store, "copy", &payload),
                Reply::Ok,
                "seed {seed}: {key}"
            );
            assert_eq!(digest(&store, "copy"), digest(&store, &key), "seed {seed}: {key}");
            assert_eq!(
                run(&mut store, "DUMP copy"),
                Reply::Value(payload),
                "seed {seed}: {key}"
            );
        }
    }
}

#[test]
fn every_stream_survives_a_dump_whatever_the_clock_offset() {
    for seed in 0..20 {
        let (rng, mut store) = (&mut Rng::new(seed), store_with("XADD k MAXLEN 0 0-1 f v"));
        store.settings.clock_offset_ms = 1 << 40;
        for n in 1..=rng.below(250) {
            let (id, value) = (1 + rng.below(n), "v".repeat(1 << rng.below(1 + seed % 14)));
            let line = match rng.below(8 + seed % 8) {
                0..6 => format!("XADD k {n}-{} f {value}", rng.next_u64() >> rng.below(64)),
                6..8 => format!("XADD k {n} {value} {n} f {value}"),
                8 => format!("XDEL k {id}"),
                9 => format!("XGROUP CREATE k g{} 0", id % 2),
                10 => format!("XREADGROUP GROUP g0 c{} COUNT 3 STREAMS k >", id % 3),
                11 => format!("XRESTORE k g1 PENDING {id} c{} {} {n}", id % 3, (1 << 40) + n),
                12 => format!("XACK k g0 {id}"),
                _ => format!("XGROUP CREATECONSUMER k g0 c{id}"),
            };
            run(&mut store, &line);
        }
        let Reply::Value(payload) = run(&mut store, "DUMP k") else {
            panic!("seed {seed}")
        };
        assert_eq!(restore(&mut store, "copy", &payload), Reply::Ok, "seed {seed}");
        assert!(
            run(&mut store, "DUMP copy") == Reply::Value(payload),
            "seed {seed}"
        );
        for read in [
            "XRANGE @ - +",
            "XINFO GROUPS @",
            "XINFO CONSUMERS @ g0",
            "XPENDING @ g1 - + 999",
        ] {
            let [original, copy] = ["k", "copy"].map(|key| run(&mut store, &read.replace('@', key)));
            assert!(
                original == copy || matches!(original, Reply::Error(_)),
                "seed {seed}: {read}"
            );
        }
    }
}

#[test]
fn a_malformed_payload_names_its_fault_and_changes_nothing() {
    let mut store = store_with("SET k old");
    for (body, cause) in [
        ("", "truncated"),
        ("00 01 61 62", "bytes follow"),
        ("00 81 ffffffffffffffff 61", "truncated"),
        ("00 c4", "invalid length"),
        ("00 c3 02 80 04000000 0061", "invalid LZF"),
        ("00 c3 02 81 ffffffffffffffff 0061", "exceeds 64 MiB"),
        ("00 c3 04 04 0061 2001", "invalid LZF"),
        ("00 c3 04 03 0061 2000", "invalid LZF"),
        ("01 00", "empty"),
        ("12 01 02 07 07000000 0000 ff", "empty"),
        ("01 81 ffffffffffffffff 0161", "truncated"),
        ("12 01 03 0161", "quicklist"),
        ("02 02 0131 c001", "twice"),
        ("0b 0c 02000000 02000000 0100 0100", "twice"),
        ("0b 0a 02000000 ffffffff 0100", "number of packed"),
        ("0b 08 00000000 01000000", "invalid intset"),
        ("04 02 0161 0162 0161 0163", "twice"),
        ("10 09 09000000 0100 0101 ff", "truncated"),
        ("14 09 0a000000 0100 0101 ff", "wrong length"),
        ("14 09 09000000 0100 f501 ff", "invalid listpack"),
        ("0a 0d 0d000000 0a000000 0100 00c1 ff", "invalid ziplist"),
        ("05 01 0161 000000000000f87f", "not a number"),
        ("03 01 0161 fd", "not a number"),
        ("11 0e 0e000000 0200 0101 836e616e04 ff", "not a number"),
        ("05 02 0161 0000000000000000 0161 000000000000f03f", "twice"),
        ("18 ffffffffffffff7f 01 02 0161 0162", "invalid expiry"),
        ("0f 00 01 0000 00", "length of a stream"),
        ("0f 01 00 00", "ID of a stream node"),
        ("0f 00 00 0000 02 0167 0000 00 00 0167 0000 00 00", "twice"),
        (
            &format!("0f 00 00 0000 01 0167 0000 01 {:048} 01 00", 1),
            "has no consumer",
        ),
        (
            &format!("0f 00 00 0000 01 0167 0000 00 01 0163 {:016} 01 {:032}", 1, 1),
            "unknown pending",
        ),
        ("07 00", "modules"),
        ("1c 00", "type 28"),
    ] {
        let reply = restore(&mut store, "k", &seal(unhex(body), 12));
        let names_cause = |text: &str| text.starts_with("Bad data format: ") && text.contains(cause);
        assert!(
            matches!(&reply, Reply::Error(error) if names_cause(&error.text)),
            "{body}: {reply:?}"
        );
    }
    let valid = seal(unhex("00 0161"), 9);
    for payload in [Bytes::new(), valid.slice(2..), seal(unhex("00 0161"), 1000)] {
        let reply = restore(&mut store, "k", &payload);
        assert!(matches!(&reply, Reply::Error(error) if error.text.contains("version or checksum")));
    }
    assert_eq!(run(&mut store, "GET k"), Reply::Value("old".into()));
}

#[test]
fn a_payload_of_a_newer_server_is_logged_with_a_version_that_every_member_decodes() {
    let mut store = Store::at_latest_level();
    for (version, logged) in [(16, 15), (17, 15), (79, 15), (82, 81)] {
        let payload = seal(unhex("00 0161"), version);
        let budget = &mut crate::kv::Budget::unlimited();
        let lowered = crate::kv::rdb::trailer::for_log(&payload, budget).unwrap();
        assert_eq!(lowered, seal(unhex("00 0161"), logged));
        // An entry that an earlier release has logged with this version still fails.
        assert!(crate::kv::rdb::measure(&payload, budget).is_err());
        let key = format!("k{version}");
        assert_eq!(restore(&mut store, &key, &payload), Reply::Ok);
        assert_eq!(run(&mut store, &format!("GET {key}")), Reply::Value("a".into()));
    }
    let unknown = restore(&mut store, "k", &seal(unhex("21 00"), 17));
    assert!(matches!(unknown, Reply::Error(error) if error.text.contains("type 33")));
}

#[test]
fn a_compressed_payload_costs_its_expanded_size_and_leaves_the_event_loop() {
    for payload in [compressed_string(500_000), compressed_list(5000)] {
        let (mut store, unmeasured) = (Store::at_latest_level(), parsed("k", &payload));
        assert_eq!(unmeasured.expansion(), Expansion::Unknown);
        for mutation in [unmeasured.measured().unwrap(), unmeasured] {
            let entry = LogEntry::Write(Write::new(mutation, None));
            assert!(matches!(store.pace(0, &entry, 256 << 10), Pace::Slow));
        }
        assert_eq!(restore(&mut store, "k", &payload), Reply::Ok);
        assert!(store.bytes() > 50 * payload.len() as u64);
    }
}

#[test]
fn an_invalid_payload_stays_out_of_the_log() {
    let mut body = compressed_list(5000).to_vec();
    body.truncate(body.len() - 10);
    body.resize(10_000, 0);
    let mutation = parsed("k", &seal(body, 10));
    assert!(mutation.measured().unwrap_or(mutation).size_hint() < 200);
}
