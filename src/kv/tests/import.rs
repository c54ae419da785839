//! Ownership of the cluster by an import.

use crate::kv::{
    Code, Dedup, Draft, FeatureLevel, Import, LogEntry, Mutation, Reply, Restore, Store, User, Write,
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
