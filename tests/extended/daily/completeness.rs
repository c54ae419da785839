//! The exit code 0 of `export` and `import` means that the target has every live key.

use std::collections::BTreeMap;
use std::fs;
use std::mem::take;

use serde_json::{Value, json};
use support::client::Reply;
use support::cluster::Cluster;
use support::datasets::{Product, Server, fill};
use support::workload::{meanwhile, put, put_eventually};

use super::undo_conflicts::after;
use super::{expect, run};
use crate::users::ADMINISTRATOR;

fn lines(text: &str) -> Vec<Value> {
    text.lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

#[test]
fn an_export_is_one_revision() {
    let cluster = after("MSET a 0 z 0; EVAL \"for n = 1, 2000 do redis.call('SET', 'm' .. n, 0) end\" 0");
    let transfer = |_| {
        let script =
            "EVAL \"redis.call('DECR', 'a') redis.call('INCR', 'z') return redis.status_reply('OK')\" 0";
        put(&mut cluster.client(1), script);
    };
    meanwhile(2, transfer, || {
        for _ in 0..5 {
            let (code, text) = run(&cluster, 1, "raftline export");
            let amount = |line: &Value| line["value"].as_str().unwrap().parse::<i64>().unwrap();
            assert_eq!((code, lines(&text).iter().map(amount).sum::<i64>()), (0, 0));
        }
    });
}

#[test]
fn a_revision_and_a_scan_have_the_same_keys() {
    let cluster = after(
        "SET string \"\\xff\" PXAT 4000000000000; SET number 7; RPUSH list b 1 a; SADD set 2 b a; HSET hash b 1 a 2; \
         HPEXPIREAT hash 4000000000001 FIELDS 1 a; ZADD scores 0.1 a -inf b 1e300 c 3 d; PFADD log a; \
         XADD stream 1-1 f v; XGROUP CREATE stream g 0; XREADGROUP GROUP g c STREAMS stream >; \
         SET gone 1 PX 1; COPY list other DB 3; BLPOP nothing 0.01",
    );
    let script = "raftline lock held -- sh -c 'raftline export revision; raftline export --scan scan'";
    expect(&cluster, script, 0, &["revision: 10 keys\nscan: 10 keys"]);
    let [revision, scan] = ["revision", "scan"].map(|name| {
        let mut keys = BTreeMap::<String, Value>::new();
        for mut line in lines(&fs::read_to_string(cluster.folder().join(name)).unwrap()) {
            // The format fixes neither the order of a sorted set, nor where a line ends.
            let is_sorted_set = line["type"] == "zset";
            if let Some(mut earlier) = keys.remove(&line["key"].to_string()) {
                let start = take(earlier["value"].as_array_mut().unwrap());
                line["value"].as_array_mut().unwrap().splice(..0, start);
            } else if is_sorted_set {
                line["value"]
                    .as_array_mut()
                    .unwrap()
                    .sort_by_key(Value::to_string);
            }
            keys.insert(line["key"].to_string(), line);
        }
        keys
    });
    assert_eq!(revision, scan);
}

#[test]
fn an_export_needs_the_right_to_back_up_or_the_flag_for_a_scan() {
    let cluster = Cluster::builder(1).users(ADMINISTRATOR, "AUTH root").start();
    let mut admin = cluster.client(1);
    for request in [
        "AUTH root",
        "ACL SETUSER saver on >secret ~* +raft|backup",
        "ACL SETUSER app on >secret ~app:* +@all",
        "ACL SETUSER reader on >secret ~* +@all -select",
        "ACL SETUSER plain on >secret ~* +@read +select",
        "MSET app:1 a other b",
    ] {
        put_eventually(&mut admin, request);
    }
    for (options, code, text) in [
        ("--user saver", 0, "file: 2 keys"),
        ("--user saver --db 1", 0, "file: 0 keys"),
        ("--user saver --format rdb", 0, "file: 2 keys"),
        ("--user app", 1, "--scan"),
        ("--user app --format rdb", 1, "--scan"),
        ("--user reader --scan", 1, "cannot select database 0"),
        ("--user plain --scan", 0, "file: 2 keys"),
        ("--user app --scan --prefix app:", 0, "file: 1 key"),
    ] {
        let script = format!("rm -f file; RAFTLINE_PASSWORD=secret raftline export {options} file");
        expect(&cluster, &script, code, &[text]);
        assert_eq!(cluster.folder().join("file").exists(), code == 0);
    }
}

#[test]
fn an_export_whose_reader_has_ended_fails() {
    let cluster = after("SETRANGE large 1000000 x");
    let script = "{ raftline export || echo $? >code; } | head -c1 >/dev/null; cat code";
    assert_eq!(run(&cluster, 1, script), (0, "1".into()));
}

#[test]
fn an_import_that_skips_a_live_key_fails_after_the_others() {
    let cluster = Cluster::start(1).flushed();
    for (line, code) in [
        (json!({"key": "k", "value": "", "leased": true}), 1),
        (
            json!({"key": "k", "value": "", "expires_at_ms": 1_000_000_000_000_u64}),
            0,
        ),
        (
            json!({"key": "k", "type": "library", "value": "#!lua name=k\nsyntax error"}),
            1,
        ),
    ] {
        fs::write(
            cluster.folder().join("input"),
            format!("{line}\n{}", json!({"key": "a", "value": ""})),
        )
        .unwrap();
        expect(
            &cluster,
            "raftline import input",
            code,
            &["skipped", "imported 1 key"],
        );
        assert_eq!(cluster.call(1, "DEL a k"), Reply::Integer(1));
    }
    // An RDB file without a checksum, with a key of 70,000 bytes.
    let long = [&b"\x00\x80\x00\x01\x11\x70"[..], &[b'k'; 70_000], b"\x01v"].concat();
    let dump = [&b"REDIS0009\x00\x01a\x01v"[..], &long, b"\xff\0\0\0\0\0\0\0\0"].concat();
    fs::write(cluster.folder().join("dump"), dump).unwrap();
    expect(
        &cluster,
        "raftline import --dry-run dump",
        1,
        &["size limits", "would import 1 key"],
    );
    expect(
        &cluster,
        "raftline import dump",
        1,
        &["size limits", "imported 1 key"],
    );
}

#[test]
fn a_key_that_the_target_has_is_an_error_unless_it_is_equal() {
    let Some(redis) = Server::start(Product::Redis7, &[]) else {
        return;
    };
    fill(redis.address());
    let (cluster, url) = (
        Cluster::start(1).flushed(),
        format!("redis://{}", redis.address()),
    );
    let dump = redis.save().display().to_string();
    for source in [&dump, &url, &dump] {
        expect(&cluster, &format!("raftline import {source}"), 0, &[]);
    }
    expect(
        &cluster,
        &format!("raftline export {url}"),
        0,
        &["same value", "exported 0 keys"],
    );

    let long = format!(
        "RPUSH k {}",
        Vec::from_iter((0..5000).map(|n| n.to_string())).join(" ")
    );
    let library = |result| {
        format!(
            "FUNCTION LOAD REPLACE \"#!lua name=k\\nredis.register_function('k', function() return {result} end)\""
        )
    };
    for (create, change) in [
        ("SET k a", "SET k b"),
        ("SET k a", "EXPIRE k 9000"),
        ("SADD k a", "SET k a"),
        ("HSET k a 1", "HSET k b 1"),
        ("ZADD k 1 a", "ZADD k 2 a"),
        ("XADD k 1-1 f v", "XGROUP CREATE k g 0"),
        (&long, "LSET k 4000 x"),
        (&library(1), &library(2)),
    ] {
        for request in ["FLUSHALL", "FUNCTION FLUSH", create] {
            assert_eq!(cluster.call(1, request).code(), None, "{request}");
        }
        expect(
            &cluster,
            &format!("raftline export file; raftline export --overwrite {url}"),
            0,
            &[],
        );
        let copies = ["import --dry-run file", "import file", &format!("export {url}")];
        let copy_all = |code| {
            for copy in copies {
                expect(&cluster, &format!("raftline {copy}"), code, &["skipped"]);
            }
        };
        copy_all(0);
        assert_eq!(cluster.call(1, change).code(), None, "{change}");
        copy_all(1);
    }
}
