//! Tests of the file formats.

use std::collections::BTreeMap;
use std::io::Cursor;

use bytes::Bytes;
use serde_json::json;

use super::record::Record;
use super::redis::Url;
use super::tally::Tally;
use super::{file, jsonl};
use crate::kv::ValueType;

fn read(input: impl AsRef<[u8]>) -> Result<Vec<Record>, String> {
    let mut records = Vec::new();
    let result = file::read(Cursor::new(input), None, &mut Tally::default(), |record| {
        records.push(record);
        Ok(())
    });
    result.map(|_| records).map_err(|error| format!("{error:#}"))
}

fn string(key: &'static str, value: &'static str) -> Record {
    Record::new(key.into(), ValueType::String, vec![value.into()])
}

#[test]
fn every_type_round_trips_in_chunks_with_binary_data() {
    let binary = Bytes::from_iter(0..=255);
    for kind in ValueType::ALL
        .into_iter()
        .filter(|kind| *kind != ValueType::Stream)
    {
        let count = if kind == ValueType::String { 1 } else { 4000 };
        let items = [
            binary.clone(),
            "0.30000000000000004".into(),
            "é\r\n".into(),
            "-inf".into(),
        ];
        let items: Vec<_> = items.into_iter().cycle().take(count).collect();
        let record = Record {
            expires_at_ms: Some(1 << 42),
            ..Record::new(binary.clone(), kind, items.clone())
        };
        let (chunks, mut text) = (Vec::from_iter(record.into_chunks()), Vec::new());
        chunks
            .iter()
            .for_each(|chunk| jsonl::write(chunk, &mut text).unwrap());
        assert_eq!(read(text).unwrap(), chunks);
        assert_eq!(chunks.len() > 1, kind != ValueType::String);
        assert!(chunks.into_iter().flat_map(|chunk| chunk.items).eq(items));
    }
}

#[test]
fn field_expiries_stay_with_their_fields_in_chunks() {
    let fields = (0..4000).map(|n| {
        if n % 3 == 0 {
            json!([n.to_string(), "v", (1_u64 << 42) + n])
        } else {
            json!([n.to_string(), "v"])
        }
    });
    let line = json!({"key": "h", "type": "hash", "value": fields.collect::<Vec<_>>()});
    let (record, mut text) = (read(line.to_string()).unwrap().remove(0), Vec::new());
    for chunk in record.clone().into_chunks() {
        jsonl::write(&chunk, &mut text).unwrap();
    }
    let chunks = read(text).unwrap();
    assert!(chunks.len() > 1 && record.field_expiries.len() == 1334);
    let expiries: BTreeMap<_, _> = chunks
        .into_iter()
        .flat_map(|chunk| chunk.field_expiries)
        .collect();
    assert_eq!(expiries, record.field_expiries);
}

const STREAM: [&str; 6] = [
    r#"{"entry":{"fields":[["f",{"base64":"/w=="}],["f",""]],"id":"1-1"}}"#,
    r#"{"entry":{"fields":[["g","2"]],"id":"2-0"}}"#,
    r#"{"counters":{"entries_added":3,"last_id":"3-0","max_deleted_id":"3-0"}}"#,
    r#"{"group":{"entries_read":null,"last_delivered_id":"3-0","name":"g"}}"#,
    r#"{"consumer":{"active_at_ms":null,"group":"g","name":"c","seen_at_ms":7}}"#,
    r#"{"pending":{"consumer":"c","delivered_at_ms":5,"deliveries":2,"group":"g","id":"3-0"}}"#,
];

/// A file with one line for each of these parts of [`STREAM`].
fn stream_file(parts: &[usize]) -> String {
    let line = |at: usize| {
        let more = if at + 1 < parts.len() {
            r#","more":true"#
        } else {
            ""
        };
        format!(
            "{{\"key\":\"s\",\"type\":\"stream\",\"value\":[{}]{more}}}\n",
            STREAM[parts[at]]
        )
    };
    (0..parts.len()).map(line).collect()
}

#[test]
fn a_stream_round_trips_and_its_parts_must_agree_across_lines() {
    let (whole, mut text) = (stream_file(&[0, 1, 2, 3, 4, 5]), Vec::new());
    for record in read(&whole).unwrap() {
        jsonl::write(&record, &mut text).unwrap();
    }
    assert_eq!(String::from_utf8(text).unwrap(), whole);
    for (text, cause) in [
        (
            stream_file(&[1, 0]),
            "line 2: the entry 1-1 must have an ID above 2-0",
        ),
        (stream_file(&[2, 0]), "must precede the counters"),
        (stream_file(&[3, 2]), "before the groups"),
        (stream_file(&[3, 3]), "occurs twice"),
        (stream_file(&[4]), "must follow its group"),
        (stream_file(&[3, 5, 5]), "out of order"),
        (
            whole.replace(r#""last_id":"3-0""#, r#""last_id":"2-0""#),
            "\"last_id\" is below",
        ),
        (
            whole.replace(r#""entries_added":3"#, r#""entries_added":1"#),
            "\"entries_added\" is below",
        ),
        (whole.replace(r#"[["g","2"]]"#, "[]"), "has no fields"),
        (whole.replace("2-0", "2"), "not a stream ID"),
        (whole.replace("deliveries", "count"), "unknown field `count`"),
    ] {
        let error = read(text).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn every_format_is_read_as_editors_save_it() {
    for text in [
        "{\"key\":\"a\",\"value\":\"1\"}\n{\"value\":\"\",\"type\":\"string\",\"key\":\"b\"}",
        "{\n\"header\":{},\"kvs\":[{\"key\":\"YQ==\",\"value\":\"MQ==\"},\n{\"key\":\"Yg==\"}]}",
        "[\n{\"key\":\"a\",\"flags\":0,\"value\":\"MQ==\"},\n{\"key\":\"b\",\"flags\":7,\"value\":\"\"}]",
    ] {
        let edited = format!("\u{feff}\n{text}\n").replace('\n', " \r\n\r\n\t");
        assert_eq!(read(text).unwrap(), [string("a", "1"), string("b", "")]);
        assert_eq!(read(edited), read(text));
    }
}

#[test]
fn the_http_gateway_of_etcd_has_numbers_as_strings() {
    let text = r#"{"header":{"revision":"3"},"count":"2","kvs":[
        {"key":"YQ==","value":"MQ==","version":"1","lease":"7587883297323110661"},{"key":"Yg==","lease":"0"}]}"#;
    let leased = Record {
        leased: true,
        ..string("a", "1")
    };
    assert_eq!(read(text).unwrap(), [leased, string("b", "")]);
}

#[test]
fn only_a_database_other_than_0_is_written_and_each_has_its_own_keys() {
    let records = [0, 7].map(|database| Record {
        database,
        ..string("a", "1")
    });
    let mut text = Vec::new();
    records
        .iter()
        .for_each(|record| jsonl::write(record, &mut text).unwrap());
    let lines = [
        r#"{"key":"a","type":"string","value":"1"}"#,
        r#"{"db":7,"key":"a","type":"string","value":"1"}"#,
    ];
    assert!(str::from_utf8(&text).unwrap().lines().eq(lines));
    assert_eq!(read(text).unwrap(), records);
    assert!(
        read([lines[1]; 2].join("\n"))
            .unwrap_err()
            .contains("also in line 1")
    );
}

#[test]
fn a_whole_number_may_be_a_string_or_have_a_point() {
    let line = |db: &str, time: &str| {
        read(format!(
            r#"{{"db":{db},"key":"h","type":"hash","value":[["f","v",{time}]],"expires_at_ms":{time}}}"#
        ))
    };
    let plain = line("2", "4000000000000").unwrap();
    assert_eq!(line("2.0", "4000000000000.0").unwrap(), plain);
    assert_eq!(line("\"2\"", "\"4000000000000\"").unwrap(), plain);
    assert!(line("2.5", "4000000000000").unwrap_err().contains("whole number"));
}

#[test]
fn a_numeric_score_keeps_every_digit() {
    let records = read(r#"{"key":"a","type":"zset","value":{"m":0.21291890726713458}}"#).unwrap();
    assert_eq!(records[0].items[1], "0.21291890726713458");
}

#[test]
fn an_error_names_its_line_and_cause() {
    let long_key = format!(r#"{{"key":"{}","value":"2"}}"#, "k".repeat(65_537));
    for (line, cause) in [
        (r#"{"key":"a","value":"2"}"#, "also in line 1"),
        (long_key.as_str(), "0 to 65536 bytes"),
        (r#"{"key":"b","value":2}"#, "expected a string"),
        (r#"{"key":"b","value":"2","ttl":5}"#, "unknown field `ttl`"),
        (
            r#"{"key":"b","value":"2","expires_at_ms":1800000000}"#,
            "in milliseconds",
        ),
        (r#"{"key":"b","value":{"base64":"?"}}"#, "invalid base64"),
        (r#"{"key":"b","type":"array","value":[]}"#, "unknown type"),
        (
            r#"{"key":"b","type":"hash","value":[["f","v",60]]}"#,
            "field's expiry",
        ),
        (
            r#"{"key":"b","type":"library","value":"","db":1}"#,
            "a library has only",
        ),
        (r#"{"key":"b","type":"hash","value":[["f"]]}"#, "pairs"),
        (
            r#"{"key":"b","type":"zset","value":{"m":"nan"}}"#,
            "not a valid score",
        ),
        (r#"{"key":"b","type":"zset","value":{"m":-Infinity}}"#, "\"-inf\""),
        (r#"{"key":"b","val"#, "incomplete"),
        ("SET b 2", "expected a JSON object"),
    ] {
        let error = read(format!("{{\"key\":\"a\",\"value\":\"1\"}}\n\n{line}\n")).unwrap_err();
        assert!(error.starts_with("line 3: ") && error.contains(cause), "{error}");
    }
}

#[test]
fn partial_and_foreign_files_are_rejected() {
    let chunk = r#"{"key":"a","type":"list","value":["1"],"more":true}"#;
    for (text, cause) in [
        (chunk, "truncated"),
        (
            &format!("{chunk}\n{}", chunk.replace("list", "set")),
            "line 2: expected more of 'a'",
        ),
        (
            &format!("{chunk}\n{}", chunk.replace('{', r#"{"db":1,"#)),
            "line 2: expected more of 'a'",
        ),
        (r#"{"header":{},"kvs":[],"more":true}"#, "--limit"),
        ("{\"kvs\":[\n{\"key\":\"?\"}]}", "invalid base64 at line 2"),
        (r#"[{"key":"a","value":"text"}]"#, "one object per line"),
        (
            r#"[{"key":"a","flags":0,"Value":"MQ=="}]"#,
            "missing field `value`",
        ),
        (
            r#"{"kvs":[{"key":"YQ==","Value":"MQ=="}]}"#,
            "unknown field `Value`",
        ),
        (r#"{"kvs":[{"key":"YQ==","version":1}]}"#, "--keys-only"),
        (r#"{"header":{},"count":2}"#, "counts 2 keys"),
        ("REDIS0010", "RDB file at byte 9: the file is truncated"),
        ("{\0\"\0", "line 1"),
        ("\0\0\0\0\x01", "binary file"),
        ("*1\r\n$4\r\nPING\r\n", "append-only file"),
    ] {
        let error = read(text).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn a_redis_url_has_a_default_port_and_errors_hide_its_password() {
    assert_eq!(
        Url::parse("rediss://u:p@ss/@[::1]/2").unwrap().address(),
        "[::1]:6379"
    );
    for url in ["http://:secret@a", "redis://:secret@a/x", "redis://:secret@"] {
        assert!(!format!("{:#}", Url::parse(url).err().unwrap()).contains("secret"));
    }
}

#[test]
fn a_url_can_have_the_schemes_of_valkey() {
    for (text, is_tls) in [("valkey://a/1", false), ("valkeys://a", true)] {
        let url = Url::parse(text).unwrap();
        assert_eq!((url.address(), url.tls), ("a:6379", is_tls));
    }
}
