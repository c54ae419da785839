//! A state as an RDB file. `tests/extended/redis_saves.rs` has real servers read such files.

use std::io::Read;

use super::collections::{restored, run, store_with};
use super::waiters::{CONSUMER, GROUP, apply_at, block, read, write};
use crate::kv::rdb::{Dialect, FileEvent, file_dialect, read_file, write_file};
use crate::kv::{SetRedeliverKeys, Store};

#[test]
fn the_elements_that_no_client_is_known_to_have_return_in_order() {
    let store = &mut store_with(GROUP);
    apply_at(
        store,
        0,
        SetRedeliverKeys {
            patterns: "jobs".into(),
        },
    );
    block(
        store,
        &[
            "BLPOP q 0",
            "BLMOVE q d LEFT LEFT 0",
            "BZPOPMIN z 0",
            CONSUMER,
            "BLPOP none 0",
        ],
    );
    write(store, "RPUSH q a b c; ZADD z 1 m; XADD s 1 f v; RPUSH jobs 1 2 3");
    run(store, "LPOP jobs 2");
    assert_eq!(store.revocable_pops(), 5);
    store.return_revocable_pops().unwrap();
    for (line, expected) in [
        ("LRANGE q 0 -1", "a b c"),
        ("LLEN d", "0"),
        ("ZRANGE z 0 -1", "m"),
        ("LRANGE jobs 0 -1", "1 2 3"),
    ] {
        assert_eq!(read(store, line), expected);
    }
    assert_eq!(write(store, "XREADGROUP GROUP g other STREAMS s >"), "s 1-0 f v");
}

fn format(compresses: bool) -> crate::kv::rdb::FileFormat<'static> {
    let (dialect, target) = (Dialect::Redis74, None);
    crate::kv::rdb::FileFormat {
        dialect,
        target,
        compresses,
        properties: &[],
    }
}

#[test]
fn a_key_expires_with_its_lease() {
    let (store, mut file, mut expiries) = (&mut store_with("SET plain v"), Vec::new(), Vec::new());
    run(store, "LEASE GRANT 7000");
    run(store, "SET leased v LEASE 2");
    write_file(store, format(true), &mut |bytes| {
        std::io::Write::write_all(&mut file, bytes)
    })
    .unwrap();
    let mut rest = file.as_slice();
    let mut feed = |buffer: &mut [u8]| {
        rest.read_exact(buffer).unwrap();
        Ok(())
    };
    let read = read_file(&mut feed, &mut |event| {
        if let FileEvent::Key(_, expiry) = event {
            expiries.push(expiry);
        }
        Ok(())
    });
    assert_eq!((read, expiries), (Ok(()), vec![Some(7000), None]));
}

#[test]
fn large_values_take_no_memory_and_the_first_error_ends_the_file() {
    let (mut store, value) = (store_with("SETRANGE rope 1000000 x"), "v".repeat(10_000));
    for n in 1..100 {
        for line in ["RPUSH l", &format!("XADD s {n} f"), &format!("HSET h {n}")] {
            run(&mut store, &format!("{line} {value}"));
        }
    }
    let save = |store: &Store, compresses, limit| {
        let mut bytes = 0;
        write_file(store, format(compresses), &mut |chunk| {
            assert!(bytes <= limit);
            bytes += chunk.len();
            (bytes <= limit).then_some(()).ok_or("full")
        })
    };
    for (compresses, limit) in [(false, usize::MAX), (true, 100_000)] {
        let counted = allocation_counter::measure(|| save(&store, compresses, limit).unwrap());
        assert!(counted.bytes_max < 500_000, "{counted:?}");
    }
    assert_eq!(save(&store, false, 3_500_000), Err("full"));
    assert_eq!(restored(&store, 50_000).data_digest(), store.data_digest());
}

#[test]
fn a_file_has_the_version_that_was_read_or_the_oldest_that_holds_the_data() {
    let versions = [None, Some(8), Some(9), Some(10), Some(11), Some(12), Some(80)];
    for (lines, expected) in [
        ("ZADD z 1 m; HSET h f v", [9, 8, 9, 10, 11, 11, 11]),
        (GROUP, [10, 9, 9, 10, 11, 11, 11]),
        ("HSET h f v; HEXPIRE h 9 FIELDS 1 f", [12, 12, 12, 12, 12, 12, 80]),
    ] {
        let store = store_with(lines);
        assert_eq!(
            versions.map(|version| file_dialect(&store, version, false) as u16),
            expected,
            "{lines}"
        );
    }
}
