//! Keys over 4 KiB, and keys that are too long to exist.

use super::collections::{apply, restored, run, statement, store_at, store_with, transaction};
use super::sizes::{error, write};
use crate::base::limits::KEY_MAX_BYTES;
use crate::kv::{CHUNK_MAX_BYTES, FeatureLevel, Reply};

const DATA: &str = "SET a 1; RPUSH l 1; SADD s m; ZADD z 1 m; GEOADD g 1 1 m";

/// Commands that create the key `@`.
const CREATING: &str = "SET @ v; MSET b 1 @ v; MSETNX @ v; MSETEX 1 @ v EX 9; INCR @; APPEND @ v; SETBIT @ 1 1; \
    HSET @ f v; HSETEX @ EX 9 FIELDS 1 f v; RPUSH @ v; SADD @ m; ZADD @ 1 m; PFADD @ m; XADD @ 1 f v; \
    XGROUP CREATE @ g 0 MKSTREAM; RENAME a @; COPY a @; COPY a @ DB 1; LMOVE l @ LEFT LEFT; BLMOVE l @ LEFT LEFT 0; \
    SMOVE s @ m; SUNIONSTORE @ s; ZUNIONSTORE @ 1 z; ZRANGESTORE @ z 0 1; BITOP OR @ a; PFMERGE @ p; SORT l STORE @; \
    SORT l BY w* STORE @; GEOSEARCHSTORE @ g FROMMEMBER m BYRADIUS 1 m; GEORADIUS g 1 1 9 km STORE @";

/// Commands that read or delete it.
const OTHERS: &str = "GET @; MGET a @; EXISTS a @; TTL @; TYPE @; HGET @ f; SUNION s @; XREAD STREAMS @ 0; DUMP @; \
    DEL a @; UNLINK @; GETDEL @; GETEX @ PERSIST; EXPIRE @ 1; PERSIST @; DELPREFIX @; HDEL @ f; LPOP @; BLPOP @ l 0; \
    ZMPOP 2 @ z MIN; SREM @ m; XDEL @ 1; RENAME @ b; COPY @ b; COPY @ b DB 1; LMOVE @ l LEFT LEFT; SMOVE @ s m; \
    BLMOVE @ l LEFT LEFT 0; SUNIONSTORE b s @; ZUNIONSTORE b 2 z @; ZRANGESTORE b @ 0 1; BITOP OR b a @; \
    PFMERGE b @; SORT @ STORE b; GEOSEARCHSTORE b @ FROMLONLAT 1 1 BYRADIUS 1 m";

fn with_key(line: &str, len: usize) -> String {
    line.replace('@', &"k".repeat(len))
}

#[test]
fn every_write_creates_the_longest_key_and_no_longer_one() {
    for line in CREATING.split("; ") {
        let (mut store, longer) = (store_with(DATA), with_key(line, KEY_MAX_BYTES + 1));
        let (bytes, len) = (store.bytes(), store.len());
        for write in [
            write(&longer),
            transaction(vec![statement("SET other 1"), statement(&longer)]),
        ] {
            let text = error(apply(&mut store, &write));
            assert!(
                text.contains("a key can have at most 65536 bytes"),
                "{line}: {text}"
            );
            assert_eq!((store.bytes(), store.len()), (bytes, len), "{line}");
        }
        assert_eq!(
            error(run(&mut store, &with_key(line, KEY_MAX_BYTES))),
            "no error",
            "{line}"
        );
        assert!(
            restored(&store, CHUNK_MAX_BYTES).bytes() > KEY_MAX_BYTES as u64,
            "{line}"
        );
    }
}

#[test]
fn a_longer_key_is_like_any_absent_key() {
    for line in OTHERS.split("; ") {
        let [short, long] = [1, KEY_MAX_BYTES + 1].map(|len| {
            let (mut store, line) = (store_with(DATA), with_key(line, len));
            let as_step = apply(&mut store.clone(), &transaction(vec![statement(&line)]));
            (run(&mut store, &line), as_step, store.hash())
        });
        assert_eq!(short, long, "{line}");
    }
}

#[test]
fn long_names_fail_as_before_in_an_older_log() {
    let mut store = store_at(FeatureLevel::V3, DATA);
    for line in CREATING
        .split("; ")
        .chain(OTHERS.split("; "))
        .filter(|line| !line.contains('*'))
    {
        let long = transaction(vec![statement(&with_key(line, 4097))]);
        let min = usize::from(line.starts_with("DELPREFIX"));
        assert_eq!(
            error(apply(&mut store, &long)),
            format!("a key is {min} to 4096 bytes long")
        );
    }
    assert_eq!(run(&mut store, &with_key("GET @", 5000)), Reply::Nil);
}

#[test]
fn long_keys_do_not_enlarge_the_chunks_of_a_snapshot() {
    let mut store = store_with(DATA);
    for len in (5000..KEY_MAX_BYTES).step_by(3001) {
        run(&mut store, &with_key("SET @ @", len));
    }
    assert!(store.view().chunks().all(|chunk| chunk.len() <= CHUNK_MAX_BYTES));
    assert_eq!(restored(&store, CHUNK_MAX_BYTES).hash(), store.hash());
}
