//! The keys that an import writes, and its ownership of the cluster.

use bytes::Bytes;

use crate::kv::{
    Code, Dedup, Draft, FeatureLevel, Import, LogEntry, Mutation, Reply, Restore, Statement, Store, User,
    Write,
};

fn apply(store: &mut Store, write: Write) -> Reply {
    store
        .replay(store.applied() + 1, LogEntry::Write(write).encode(1000))
        .unwrap()
}

fn run(store: &mut Store, line: &str) -> Reply {
    apply(store, Write::new(Mutation::parse(line), None))
}

fn run_in(store: &mut Store, session: u64, line: &str) -> Reply {
    let n = store.applied();
    apply(
        store,
        Write::new(Mutation::parse(line), Some(Dedup::Seq { session, n })),
    )
}

fn open(store: &mut Store, line: &str) -> u64 {
    assert_eq!(run(store, line), Reply::Integer(store.applied() as i64));
    store.applied()
}

fn code(reply: Reply) -> Option<Code> {
    match reply {
        Reply::Error(error) => Some(error.code),
        _ => None,
    }
}

#[test]
fn only_the_owner_changes_data() {
    let store = &mut Store::at_latest_level();
    let (owner, other) = (open(store, "IMPORT BEGIN"), open(store, "SESSION OPEN"));
    assert_eq!(run_in(store, owner, "SET k v"), Reply::Ok);
    let hash = store.hash();
    let writes = "SET k w, DEL k, GETEX k PERSIST, FLUSHALL, FLUSHDB, SWAPDB 0 1, MOVE k 1, DELPREFIX k, BLPOP l 0, \
        SORT l BY w* STORE k, XREADGROUP GROUP g c STREAMS s >, FUNCTION FLUSH, FUNCTION DELETE f, GET k; INCR n, \
        IMPORT COPIED, IMPORT END";
    for line in writes.split(", ") {
        assert_eq!(code(run(store, line)), Some(Code::ReadOnly), "{line}");
        assert_eq!(code(run_in(store, other, line)), Some(Code::ReadOnly), "{line}");
    }
    assert_eq!(code(run(store, "IMPORT BEGIN")), Some(Code::ReadOnly));
    assert_eq!(store.hash(), hash);
    for line in ["GET k; TTL k", "PUBLISH c m", "SCRIPT FLUSH"] {
        assert_eq!(code(run(store, line)), None, "{line}");
    }
    assert_eq!(run_in(store, owner, "IMPORT END"), Reply::Ok);
    assert_eq!(run(store, "SET k w"), Reply::Ok);
    assert_eq!(store.sessions.get(&owner).unwrap().deadline_ms, 3_601_000);
}

#[test]
fn a_script_of_another_client_fails_at_its_first_write() {
    let store = &mut Store::at_latest_level();
    open(store, "IMPORT BEGIN");
    let request = Write::new(Mutation::parse("EVAL return 0"), None);
    let mut draft = Draft::begin(store, &request, 1000, None).unwrap();
    let error = draft.execute(Mutation::parse("SET k v").into()).unwrap_err();
    assert_eq!(error.code, Code::ReadOnly);
    assert!(draft.store().is_empty());
}

#[test]
fn a_retry_gets_its_cached_reply_and_a_rejection_is_not_cached() {
    let once = |token: &'static str| {
        let (token, window_ms) = (token.into(), 60_000);
        Write::new(Mutation::parse("INCR n"), Some(Dedup::Once { token, window_ms }))
    };
    let store = &mut Store::at_latest_level();
    apply(store, once("before"));
    assert_eq!(code(run(store, "IMPORT BEGIN")), Some(Code::Err));
    run(store, "DEL n");
    let owner = open(store, "IMPORT BEGIN");
    assert_eq!(apply(store, once("before")), Reply::Integer(1));
    assert_eq!(code(apply(store, once("during"))), Some(Code::ReadOnly));
    run_in(store, owner, "IMPORT END");
    assert_eq!(apply(store, once("during")), Reply::Integer(1));
}

#[test]
fn a_superseded_owner_never_writes_again() {
    let store = &mut Store::at_latest_level();
    assert_eq!(run(store, "IMPORT RESET"), Reply::Nil);
    let first = open(store, "IMPORT BEGIN");
    assert_eq!(code(run(store, "IMPORT RESUME")), Some(Code::Err));
    run_in(store, first, "IMPORT COPIED");
    open(store, "IMPORT RESUME");
    assert_eq!(code(run_in(store, first, "DEL k")), Some(Code::ReadOnly));
    let last = open(store, "IMPORT RESET");
    assert_eq!(code(run(store, "IMPORT RESUME")), Some(Code::Err));
    assert_eq!(run_in(store, last, "IMPORT END"), Reply::Ok);
    assert_eq!(code(run_in(store, first, "DEL k")), Some(Code::NoSession));
}

#[test]
fn ownership_needs_all_keys_and_level_4() {
    let store = &mut Store::at_latest_level();
    for line in ["IMPORT BEGIN", "IMPORT RESET"] {
        let write = Write::new(Mutation::parse(line), None).by(&User::new("app", false));
        assert_eq!(code(apply(store, write)), Some(Code::NoPerm));
    }
    store.settings.level = FeatureLevel::V3;
    assert_eq!(code(run(store, "IMPORT BEGIN")), Some(Code::Err));
    assert_eq!(store.import(), None);
}

#[test]
fn snapshots_and_the_hash_cover_the_import() {
    let store = &mut Store::at_latest_level();
    let owner = open(store, "IMPORT BEGIN");
    run_in(store, owner, "SET k v; IMPORT COPIED");
    let (mut whole, mut without) = (Restore::new(), Restore::new());
    for chunk in store.view().chunks() {
        whole.push(chunk.clone()).unwrap();
        match Import::in_chunk(&chunk) {
            Some(_) => assert_eq!(chunk[..], [1, 60, 1, 1]),
            None => without.push(chunk).unwrap(),
        }
    }
    assert_eq!(whole.finish().unwrap().import(), store.import());
    assert!(without.finish().is_err());
}

fn import_keys(mode: &str, values: &[u8], keys: &str) -> Result<Write, String> {
    let head = [b"IMPORT", &b"KEYS"[..], mode.as_bytes(), values].into_iter();
    let argv = head.chain(keys.split_whitespace().map(str::as_bytes));
    match Statement::parse(&argv.map(Bytes::copy_from_slice).collect()).unwrap() {
        Ok(statement) => Ok(Write::new(statement.mutation().unwrap().clone(), None)),
        Err(error) => Err(error.text.into()),
    }
}

#[test]
fn imported_keys_equal_those_of_ordinary_commands() {
    let (score, later) = (1.5_f64.to_le_bytes(), 5000_i64.to_le_bytes());
    let values = [
        &b"\x00\x01v"[..],
        &[&b"\xfc"[..], &later, b"\x01\x02\x01a\x01a"].concat(),
        b"\x02\x03\x01a\x01b\x01a",
        b"\x04\x03\x01f\x011\x01g\x00\x01f\x012",
        &[&b"\x05\x02\x01m"[..], &[0; 8], b"\x01m", &score].concat(),
        b"\xfc\x01\0\0\0\0\0\0\0\x00\x01v",
    ];
    let commands = "SET s v; RPUSH l a a; PEXPIREAT l 5000; SADD set a b; HSET h f 2 g ; ZADD z 1.5 m";
    for (mode, skipped, rest) in [
        (
            "NX",
            &[0, 5][..],
            commands.trim_start_matches("SET s v; ").to_owned(),
        ),
        ("REPLACE", &[], format!("{commands}; DEL past")),
    ] {
        let [imported, expected] = &mut [(); 2].map(|()| Store::at_latest_level());
        run(imported, "RPUSH s old; SET past old");
        run(expected, "RPUSH s old; SET past old");
        let write = import_keys(mode, &values.concat(), "s l set h z past").unwrap();
        let (before, growth) = (imported.bytes(), write.cost(imported, false).growth);
        let skipped = Reply::List(skipped.iter().copied().map(Reply::Integer).collect());
        assert_eq!(apply(imported, write), skipped);
        run(expected, &rest);
        assert_eq!(imported.hash(), expected.hash(), "{mode}");
        assert!(imported.bytes() <= before + growth as u64);
        imported.check_keys();
    }
}

#[test]
fn invalid_values_are_rejected_before_any_key_is_written() {
    for (values, keys, reason) in [
        (&b"\x00\x01v"[..], "a b", "2 keys, but 1 value"),
        (b"\x00\x01v\x00\x02v", "a b", "truncated"),
        (b"\x00\xc3\x02\x01\x00v", "a", "compressed"),
        (b"\x01\x00", "a", "empty"),
        (b"\x0b\x00", "a", "no plain encoding"),
        (
            b"\x05\x01\x00\xff\xff\xff\xff\xff\xff\xff\xff",
            "a",
            "not a number",
        ),
        (&vec![0; (512 << 10) + 2], "a", "512 KiB"),
    ] {
        let error = import_keys("NX", values, keys).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
    assert!(import_keys("XX", b"", "").is_err() && import_keys("NX", b"", "").is_ok());
}

#[test]
fn keys_that_exceed_the_free_memory_together_are_all_left_out() {
    let store = &mut Store::at_latest_level();
    let keys: String = (0..1000).map(|n| format!("{n} ")).collect();
    let write = import_keys("NX", &b"\x00\x01v".repeat(1000), &keys).unwrap();
    let write = write.with_allocation_limit(store, 1);
    assert_eq!((code(apply(store, write)), store.len()), (Some(Code::Oom), 0));
}

#[test]
fn keys_that_replace_equal_ones_or_are_skipped_do_not_grow_the_state() {
    let store = &mut Store::at_latest_level();
    run(store, "SET a v; HSET b f 1");
    let (string, hash) = (&b"\x00\x01v"[..], &b"\x04\x01\x01f\x012"[..]);
    for (mode, values, keys, growth) in [
        ("REPLACE", [string, hash], "a b", 0),
        ("NX", [hash, hash], "a b", 0),
        ("REPLACE", [string, string], "a c", 2),
        ("REPLACE", [string, string], "a a", 2),
        ("NX", [string, string], "a c", 4),
    ] {
        let write = import_keys(mode, &values.concat(), keys).unwrap();
        assert!(write.mutation().has_known_growth());
        assert_eq!(write.cost(store, true).growth, growth, "{mode} {keys}");
    }
}
