//! Tests of reading and writing RDB files. `tests/extended/daily/moving.rs` has those with real servers.

use std::io::{self, BufReader, Cursor, Read};

use bytes::Bytes;

use super::library::Library;
use super::rdb_writer::FileWriter;
use super::record::Record;
use super::redis_writer::dialect;
use super::tally::Tally;
use super::{file, rdb_reader};
use crate::base::limits::VALUE_MAX_BYTES;
use crate::cmd::remote::Reply;
use crate::kv::ValueType;
use crate::kv::rdb::Dialect;

fn read(input: impl AsRef<[u8]>) -> Result<(Vec<Record>, Vec<Library>), String> {
    let mut records = Vec::new();
    let result = file::read(Cursor::new(input), None, &mut Tally::default(), |record| {
        records.push(record);
        Ok(())
    });
    result
        .map(|libraries| (records, libraries))
        .map_err(|error| format!("{error:#}"))
}

fn write(records: &[Record], libraries: &[Library]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut writer = FileWriter::new(&mut bytes).unwrap();
    records.iter().for_each(|record| writer.write(record).unwrap());
    writer.finish(libraries, None).unwrap();
    bytes
}

/// A file of Redis 8.10 without a checksum.
fn file_of(content: &[u8]) -> Vec<u8> {
    [&b"REDIS0015"[..], content, b"\xff\0\0\0\0\0\0\0\0"].concat()
}

fn record(key: &'static str, kind: ValueType, items: &[&'static str]) -> Record {
    Record::new(key.into(), kind, items.iter().copied().map(Bytes::from).collect())
}

fn sample() -> (Vec<Record>, Vec<Library>) {
    let lines = r##"{"key":"","value":{"base64":"/wA="},"expires_at_ms":4000000000000}
        {"key":"l","type":"list","value":["a","","a"]}
        {"key":"s","type":"set","value":["a"],"db":70}
        {"key":"z","type":"zset","value":[["a","-inf"],["b","0.1"],["c","1e+300"]],"db":70}
        {"key":"h","type":"hash","value":[["a","1"],["b","2",4000000000001]]}
        {"key":"lib","type":"library","value":"#!lua name=lib\n"}"##;
    let stream = r#"{"key":"x","type":"stream","value":[{"entry":{"id":"1-1","fields":[["f","1"]]}},
        {"entry":{"id":"2-0","fields":[["g","2"],["g",""]]}},
        {"counters":{"last_id":"3-0","entries_added":3,"max_deleted_id":"3-0"}},
        {"group":{"name":"a","last_delivered_id":"3-0"}},{"consumer":{"group":"a","name":"c","seen_at_ms":7}},
        {"pending":{"group":"a","id":"3-0","consumer":"c","delivered_at_ms":5,"deliveries":2}},
        {"group":{"name":"b","last_delivered_id":"1-1","entries_read":1}}]}"#;
    read(format!("{lines}\n{}", stream.replace('\n', ""))).unwrap()
}

#[test]
fn every_type_round_trips_and_the_reader_stops_at_the_end() {
    let (records, libraries) = sample();
    let bytes = write(&records, &libraries);
    assert_eq!(read(&bytes).unwrap(), (records, libraries));
    let followed = [&bytes[..], b"*1\r\n"].concat();
    let mut rest = followed.as_slice();
    rdb_reader::read(&mut rest, &mut Tally::default(), |_| Ok(())).unwrap();
    assert_eq!(rest, b"*1\r\n");
    assert!(read(followed).unwrap_err().contains("append-only file"));
    assert!(read(bytes.repeat(2)).unwrap_err().contains("one file at a time"));
    assert!(read([&bytes[..], &[b'a'; 40]].concat()).is_ok());
}

#[test]
fn every_truncation_and_changed_byte_is_an_error() {
    let (records, libraries) = sample();
    let bytes = write(&records, &libraries);
    for at in 9..bytes.len() {
        assert!(
            read(&bytes[..at]).unwrap_err().ends_with("the file is truncated"),
            "{at}"
        );
        for flip in [0x01, 0x40, 0x80, 0xc3] {
            let mut changed = bytes.clone();
            changed[at] ^= flip;
            assert!(read(changed).is_err(), "{at} {flip}");
        }
    }
    let unknown = read(file_of(b"\x40\x01k")).unwrap_err();
    assert!(unknown.contains("key 'k': RDB type 64"), "{unknown}");
}

#[test]
fn a_newer_file_is_judged_by_its_content_and_its_header_selects_the_meanings() {
    let file = |header: &str, content: &[u8]| [header.as_bytes(), content, b"\xff\0\0\0\0\0\0\0\0"].concat();
    let string = [record("k", ValueType::String, &["v"])];
    let valkey_hash = b"\x16\x01h\x01\x01f\x01v\xff\xff\xff\xff\xff\xff\xff\xff";
    for header in ["REDIS0016", "REDIS0017", "REDIS0080", "VALKEY081", "VALKEY099"] {
        assert_eq!(read(file(header, b"\0\x01k\x01v")).unwrap().0, string);
        assert!(
            read(file(header, b"\x24\x01k"))
                .unwrap_err()
                .contains("RDB type 36")
        );
        assert_eq!(
            read(file(header, valkey_hash)).is_ok(),
            header.starts_with("VALKEY")
        );
    }
    let set = |expiry: &[u8]| {
        [
            b"\x22\x01s\0\0\0\0\0\0\0\0\x0c\x0c\0\0\0\x02\0\x81a\x02",
            expiry,
            b"\x01\xff",
        ]
        .concat()
    };
    let without_expiry = read(file("REDIS0017", &set(b"\0"))).unwrap().0;
    assert_eq!(without_expiry, [record("s", ValueType::Set, &["a"])]);
    for (header, content, reason) in [
        ("REDIS0017", &b"\x21\x01b\x08\x03any"[..], "'bitmap'"),
        ("REDIS0017", &set(b"\x07"), "TTLs of members"),
        (
            "REDIS0017",
            b"\x23\x01searliest\x02\x01\x01a\0\x01b",
            "TTLs of members",
        ),
        ("REDIS0017", b"\xf1", "protection from eviction"),
        ("VALKEY081", b"\x17\x01p\x01\x02/a\x01\x01f\x01v", "'path hash'"),
    ] {
        let (mut tally, mut records) = (Tally::default(), Vec::new());
        let bytes = file(header, &[content, b"\0\x01k\x01v"].concat());
        rdb_reader::read(bytes.as_slice(), &mut tally, |record| {
            records.push(record);
            Ok(())
        })
        .unwrap();
        assert_eq!(records, string);
        assert!(format!("{tally:?}").contains(reason), "{tally:?}");
    }
}

/// The hash goes through a temporary file, and has its first expiry in its last chunk.
#[test]
fn a_large_key_travels_in_chunks() {
    let field = |n: u32| [Bytes::from(n.to_string()), Bytes::from(vec![n as u8; 50_000])];
    let mut hash = Record::new("h".into(), ValueType::Hash, (0..200).flat_map(field).collect());
    hash.field_expiries.insert("199".into(), 1 << 42);
    let chunks = Vec::from_iter(hash.into_chunks());
    assert!(chunks.len() == 100 && read(write(&chunks, &[])).unwrap().0 == chunks);
}

#[test]
fn what_raftline_lacks_is_skipped_and_reported() {
    let module = b"\x81\xbd\xe7\x2d\xa2\xbb\x1e\xb4\0\x02\x05\x03four\x04eight...\x05\x01s\0";
    let content = [
        &b"\xfa\x08aof-base\xc0\x01\xf7"[..],
        module,
        b"\xfc\x01\0\0\0\0\0\0\0\x07\x01m",
        module,
        b"\x1c\x01a\x02\x01\x01\0\x03\x01x\x01\x01eight...",
        b"\xf5\x0b#!js name=\n",
        b"\xf4\x01\x02\x03\xf8\x05\xf9\x05\xf3\x01meta\x02\x05\0\0\x01k\xc0\x07",
    ];
    let (mut tally, mut records) = (Tally::default(), Vec::new());
    rdb_reader::read(file_of(&content.concat()).as_slice(), &mut tally, |record| {
        records.push(record);
        Ok(())
    })
    .unwrap();
    assert_eq!(records, [record("k", ValueType::String, &["7"])]);
    let report = format!("{tally:?}");
    for part in [
        "base of an append-only file",
        "data of the module vectorset",
        "unsupported type 'vectorset'",
        "unsupported type 'array'",
        "library '#!js name='",
        "that a module attached",
    ] {
        assert!(report.contains(part), "{part}: {report}");
    }
}

#[test]
fn a_key_may_occur_once_in_each_database() {
    let key = b"\0\x01k\x01v".as_slice();
    let error = read(file_of(&key.repeat(2))).unwrap_err();
    assert_eq!(error, "the key 'k' occurs twice in database 0");
    let databases = [key, b"\xfe\x01", key].concat();
    assert_eq!(read(file_of(&databases)).unwrap().0.len(), 2);
}

#[test]
fn a_stream_with_producers_is_reported() {
    // An empty stream with the last ID 1-1, no groups, and the two settings of IDMP.
    let stream = b"\x1b\x01s\0\0\x01\x01\0\0\0\0\x01\0\x05\x05".as_slice();
    for producers in [&b"\0"[..], &b"\x01\x01p\x01\x01i\x01\x01"[..]] {
        let (file, mut tally) = (file_of(&[stream, producers, b"\0\0"].concat()), Tally::default());
        rdb_reader::read(file.as_slice(), &mut tally, |_| Ok(())).unwrap();
        assert_eq!(format!("{tally:?}").contains("IDMP"), producers.len() > 1);
    }
}

#[test]
#[ignore = "slow"]
fn a_string_over_the_limit_is_skipped() {
    let length = VALUE_MAX_BYTES as u32 + 1;
    let head = [&b"REDIS0009\0\x01a\x80"[..], &length.to_be_bytes()].concat();
    let tail = b"\0\x01b\x01v\xff\0\0\0\0\0\0\0\0".as_slice();
    let input = head
        .as_slice()
        .chain(io::repeat(0).take(length.into()))
        .chain(tail);
    let (mut tally, mut keys) = (Tally::default(), Vec::new());
    rdb_reader::read(BufReader::new(input), &mut tally, |record| {
        keys.push(record.key);
        Ok(())
    })
    .unwrap();
    assert!(keys == ["b"] && format!("{tally:?}").contains("size limits"));
}

#[test]
fn hashes_take_their_names_from_a_template() {
    let content = [
        &b"\xf2\x05\x02\x01a\x01b"[..],
        b"\x20\x01x\x05\x011\x012",
        b"\x1e\x01y\x0d\x0d\0\0\0\x03\0\x05\x01\x01\x01\x02\x01\xff",
    ];
    let hash = |key| record(key, ValueType::Hash, &["a", "1", "b", "2"]);
    assert_eq!(
        read(file_of(&content.concat())).unwrap().0,
        [hash("x"), hash("y")]
    );
}

#[test]
fn the_dialect_follows_from_the_version() {
    for (info, expected) in [
        ("redis_version:6.2.14", Dialect::Redis5),
        ("redis_version:7.0.15", Dialect::Redis70),
        ("redis_version:7.2.4\r\nvalkey_version:8.1.0", Dialect::Redis72),
        ("redis_version:7.4.7", Dialect::Redis74),
        ("redis_version:8.0.0", Dialect::Redis74),
        ("redis_version:7.2.4\r\nvalkey_version:9.0.0", Dialect::Valkey9),
    ] {
        assert_eq!(dialect(&Reply::Value(info.into())).unwrap(), expected);
    }
    for (info, cause) in [
        ("redis_version:4.0.0", "Redis 5"),
        ("role:slave\r\n", "replica"),
        ("cluster_enabled:1\r\n", "Redis Cluster"),
    ] {
        assert!(
            dialect(&Reply::Value(info.into()))
                .unwrap_err()
                .to_string()
                .contains(cause)
        );
    }
}
