//! Moves every type between raftline and real Redis and Valkey servers, through RDB files and over connections.

use std::fs;

use support::client::Reply;
use support::cluster::Cluster;
use support::datasets::{KEYS, Product, Server, assert_same, call, connect, fill, show};
use support::tools::require_tool;
use support::wait::{SOON, wait_for};

use super::{expect, run};

fn ask(server: &Server, command: &str) -> String {
    let arguments: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
    show(&call(&mut connect(server.address()), &arguments))
}

/// The commands of the manual's procedure, for this server.
fn procedure(server: &Server) -> String {
    let page = include_str!("../../../docs/operations/import.md");
    let (_, section) = page.split_once("## Move back to Redis").unwrap();
    let (_, block) = section.split_once("```sh").unwrap();
    let commands = block.split("```").next().unwrap();
    commands.replace("10.0.0.9:6379", &server.address().to_string())
}

fn move_in_and_out(product: Product, loads_the_file: Product) {
    let Some((source, target)) = Server::start(product, &[]).zip(Server::start(product, &[])) else {
        return;
    };
    if !require_tool("redis-cli") {
        return;
    }
    let (cluster, all) = (
        Cluster::start(1).flushed(),
        format!("{KEYS} keys and 1 function library"),
    );
    fill(source.address());
    let import = format!("raftline import {}", source.save().display());
    expect(&cluster, &import, 0, &[&all]);
    assert_same(source.address(), cluster.client_address(1));

    ask(&target, "SET deleted meanwhile");
    expect(&cluster, &procedure(&target), 0, &[&format!("exported {all}")]);
    assert_same(source.address(), target.address());

    for (key, value) in [("list", "large"), ("number", "small")] {
        ask(&target, &format!("SET {key} {value}"));
    }
    let export = format!("raftline export redis://{}", target.address());
    let equal = format!("skipped {} keys (already present with the same", KEYS - 2);
    expect(
        &cluster,
        &export,
        1,
        &[&equal, "--overwrite): 'list', 'number'", "exported 0 keys"],
    );
    assert_eq!(ask(&target, "MGET list number"), "[large, small]");
    expect(&cluster, &format!("{export} --overwrite"), 0, &[&all]);
    assert_same(source.address(), target.address());

    expect(
        &cluster,
        "raftline export --format rdb dump.rdb",
        0,
        &[&all, "Redis 7.4 or later"],
    );
    let arguments = [
        "--dir",
        cluster.folder().to_str().unwrap(),
        "--sanitize-dump-payload",
        "yes",
    ];
    let loaded = Server::start(loads_the_file, &arguments).unwrap();
    assert_same(source.address(), loaded.address());
}

#[test]
fn every_type_moves_from_and_to_redis_7() {
    move_in_and_out(Product::Redis7, Product::Redis7);
}

#[test]
fn every_type_moves_from_and_to_redis_8() {
    move_in_and_out(Product::Redis8, Product::Redis8);
}

#[test]
fn every_type_moves_from_and_to_valkey() {
    move_in_and_out(Product::Valkey, Product::Redis7);
}

#[test]
fn an_rdb_file_is_checked_before_the_first_write_and_its_foreign_types_are_reported() {
    let Some(source) = Server::start(Product::Redis8, &["--maxmemory-policy", "allkeys-lfu"]) else {
        return;
    };
    for command in [
        "SET kept v",
        "VADD vectors VALUES 2 1 2 a",
        "ARSET array 5 a 12 1.5 aaaaaaaaaaaa",
    ] {
        ask(&source, command);
    }
    let (cluster, bytes) = (Cluster::start(1).flushed(), fs::read(source.save()).unwrap());
    fs::write(cluster.folder().join("whole"), &bytes).unwrap();
    fs::write(cluster.folder().join("short"), &bytes[..bytes.len() - 1]).unwrap();
    expect(
        &cluster,
        "raftline import short",
        1,
        &["nothing was imported", "truncated"],
    );
    assert_eq!(cluster.call(1, "DBSIZE"), Reply::Integer(0));
    let report = ["'vectorset'): 'vectors'", "'array'): 'array'", "imported 1 key"];
    expect(&cluster, "raftline import <whole", 1, &report);
    for (script, cause) in [
        ("raftline inspect whole", "this is an RDB file"),
        ("raftline restore whole --data-dir new", "this is an RDB file"),
        ("gzip <whole | raftline import", "compressed with gzip"),
        (
            r"printf '*1\r\n$8\r\nFLUSHALL\r\n' | raftline cli",
            "this is RESP",
        ),
        ("echo 'DEL\u{a0}kept' | raftline cli", "U+00A0"),
    ] {
        expect(&cluster, script, 1, &[cause]);
    }
    assert_eq!(cluster.call(1, "KEYS *").into_texts(), ["kept"]);
}

#[test]
fn an_export_to_redis_selects_keys_and_reports_what_it_cannot_copy() {
    let Some(target) = Server::start(Product::Valkey, &["--databases", "2"]) else {
        return;
    };
    let cluster = Cluster::start(1).flushed();
    let export = format!("raftline export redis://{}", target.address());
    let fill = "raftline cli MSET a 1 b 2; raftline cli --db 5 SET c 3";
    expect(
        &cluster,
        &format!("{fill}; {export}"),
        1,
        &["nothing was exported", "database 5"],
    );
    let wrong_way = format!(
        "raftline export --db 0 | raftline import --addr {}",
        target.address()
    );
    expect(&cluster, &wrong_way, 1, &["raftline export redis://"]);
    assert_eq!(ask(&target, "DBSIZE"), "0");
    expect(&cluster, &format!("{export}/0 --db 5"), 0, &["exported 1 key"]);
    let locked = format!("raftline lock aa -- {export}/0 --prefix a");
    expect(
        &cluster,
        &locked,
        1,
        &["--leased-ttl): 'aa'", "1 lease", "exported 1 key"],
    );
    expect(
        &cluster,
        &format!("{locked} --leased-ttl 1h"),
        0,
        &["exported 1 key"],
    );
    assert_eq!(ask(&target, "MGET a b c"), "[1, nil, 3]");
    assert!((3000..=3600).contains(&ask(&target, "TTL aa").parse::<u32>().unwrap()));

    // Without field TTLs, Valkey loads a file too.
    expect(
        &cluster,
        "raftline export --format rdb >dump.rdb 2>/dev/null",
        0,
        &[],
    );
    let loaded = Server::start(Product::Valkey, &["--dir", cluster.folder().to_str().unwrap()]).unwrap();
    assert_same(cluster.client_address(1), loaded.address());

    ask(&target, "CONFIG SET requirepass secret");
    expect(&cluster, &format!("{export}/1"), 1, &["REDISCLI_AUTH"]);
    expect(
        &cluster,
        &format!("REDISCLI_AUTH=secret {export}/1"),
        0,
        &["exported 2 keys"],
    );
}

#[test]
fn an_export_without_a_quorum_fails_at_its_first_read() {
    let mut cluster = Cluster::start(3);
    cluster.whole();
    // This node does not know its cluster, so the export fails while it looks for shards.
    let joining = cluster.join();
    cluster.answering(joining);
    for id in [2, 3] {
        cluster.kill_9(id);
    }
    for id in [1, joining] {
        let (code, text) = run(&cluster, id, "raftline export --timeout 1s keys");
        assert!(
            code == 1 && text.contains("nothing was exported") && !text.contains("lease"),
            "{text}"
        );
        assert!(!cluster.folder().join("keys").exists());
    }
}

#[test]
fn a_user_who_may_not_take_a_backup_gets_an_rdb_file_from_a_scan() {
    // The password is `root`.
    let hash = "4813494d137e1631bba301d5acab6e7bb7aa74ce1185d456565ef51d737677b2";
    let user = |name: &str, rules: &str| {
        format!("[[auth.users]]\nname = '{name}'\npassword_hash = '{hash}'\nkeys = ['*']\n{rules}\n")
    };
    let users = user("default", "commands = ['+all']")
        + &user("app", "commands = ['+read', '+@connection', '+info', '+status']");
    let cluster = Cluster::builder(1).users(&users, "AUTH default root").start();
    wait_for("feature level 3", SOON, || {
        (run(&cluster, 1, "RAFTLINE_PASSWORD=root raftline cli XADD s 1-1 f v").0 == 0).then_some(())
    });
    let script = "export RAFTLINE_PASSWORD=root; raftline export --format rdb all
        raftline export --format rdb --user app --scan own";
    let (code, text) = run(&cluster, 1, script);
    assert!(code == 0 && text.ends_with("\nown: 1 key"), "{text}");
    // Only a point-in-time copy names its revision, before the end mark and the checksum.
    let [all, own] = ["all", "own"].map(|name| std::fs::read(cluster.folder().join(name)).unwrap());
    assert!(all.starts_with(&own[..own.len() - 9]));
}
