//! `raftline export` and `raftline import`, with a real Redis and a real etcd.

use std::fs;

use support::client::Reply;
use support::cluster::{Cluster, Host};
use support::tools::{require_tool, skip};
use support::wait::{SOON, wait_for};
use support::workload::put_eventually;

use super::{exit_code, expect, run, shell, spawn};
use crate::terminal::Person;
use crate::users::ADMINISTRATOR;

const FILL: &str = r"
for i = 1, 2000 do
    local name = '\255\0' .. i
    redis.call('HSET', 'hash', name, i)
    redis.call('RPUSH', 'list', name)
    redis.call('SADD', 'set', name)
    redis.call('ZADD', 'zset', i / 7, name)
    redis.call('SET', name, name)
end
redis.call('ZADD', 'small', '-inf', '')
redis.call('SET', 'large', string.rep('abcdefg', 200000), 'PXAT', '4000000000001')
redis.call('PEXPIREAT', 'list', '4000000000002')
redis.call('PEXPIREAT', 'small', '4000000000003')
redis.call('XADD', 'stream', '*', 'a', 'b')
redis.call('SET', '', 'empty key')
";

/// Reads the data of `FILL` without the code under test.
const READ: &str = r#"
printf '%s\n' 'LRANGE list 0 -1' 'ZRANGE zset 0 -1' 'ZCOUNT zset 0.14285714285714285 0.14285714285714285' \
    'XRANGE stream - +' 'ZSCORE small ""' 'GET large' 'GET "\xff\x001999"' 'HGET hash "\xff\x007"' | redis-cli "$@"
printf 'PEXPIRETIME %s\n' hash list set zset small large | redis-cli "$@"
printf '%s\n' 'HGETALL hash' 'SMEMBERS set' | redis-cli "$@" | sort
"#;

#[test]
fn all_types_survive_redis_import_export_and_import() {
    if !require_tool("redis-server") || !require_tool("redis-cli") {
        return;
    }
    let (cluster, address) = (Cluster::start(1).flushed(), Host::reserve().address(0));
    let (ip, port) = (address.ip(), address.port());
    let _redis = spawn(
        &cluster,
        1,
        &format!("redis-server --bind {ip} --port {port} --save '' --requirepass p@ss"),
    );
    let redis = format!("-h {ip} -p {port} -n 2 -a p@ss --no-auth-warning");
    wait_for("Redis", SOON, || {
        (run(&cluster, 1, &format!("redis-cli {redis} PING")).1 == "PONG").then_some(())
    });
    fs::write(cluster.folder().join("fill.lua"), FILL).unwrap();
    fs::write(cluster.folder().join("read.sh"), READ).unwrap();
    expect(
        &cluster,
        &format!("redis-cli {redis} --eval fill.lua; sh read.sh {redis} >expected"),
        0,
        &[],
    );
    let compare = || {
        expect(
            &cluster,
            "sh read.sh -u redis://$RAFTLINE_ADDR | cmp - expected",
            0,
            &[],
        );
        assert_eq!(cluster.call(1, "DBSIZE"), Reply::Integer(2008));
    };

    expect(
        &cluster,
        &format!("raftline import redis://{address}"),
        1,
        &["REDISCLI_AUTH"],
    );
    expect(
        &cluster,
        &format!("REDISCLI_AUTH=p@ss raftline import redis://{address}/0"),
        0,
        &["database 2 also has keys"],
    );
    let report = ["imported 2,008 keys"];
    expect(
        &cluster,
        &format!("raftline import redis://:p%40ss@{address}/2"),
        0,
        &report,
    );
    compare();

    expect(
        &cluster,
        "raftline export all; raftline import all",
        0,
        &["all: 2,008 keys", "skipped 2,008 keys"],
    );
    compare();
    cluster.call(1, "FLUSHALL");
    cluster.call(1, "RPUSH list old");
    cluster.call(1, "SET hash old EX 1000");
    expect(
        &cluster,
        "cat all | raftline import --overwrite",
        0,
        &["imported 2,008 keys"],
    );
    compare();
    let script = "raftline backup b && raftline cli FLUSHALL && cat b | raftline import";
    expect(&cluster, script, 0, &["imported 2,008 keys"]);
    compare();

    let script = format!(
        "redis-cli {redis} REPLICAOF {ip} 1 && raftline import --dry-run --prefix sm redis://:p%40ss@{address}/2"
    );
    expect(
        &cluster,
        &script,
        0,
        &["link to its master is down", "skipped 1 key"],
    );
}

#[test]
fn a_backup_is_loaded_in_part_and_keeps_later_writes() {
    let cluster = Cluster::start(1).flushed();
    let fill =
        "printf '%s\\n' 'MSET a/1 old a/2 old b old' 'SADD a/3 old' 'SESSION OPEN' 'SELECT 1' 'SET a/1 one'";
    let script = format!("{fill} | raftline cli && raftline backup b && raftline inspect b");
    expect(&cluster, &script, 0, &["\n  cluster   ", "\n  time      2"]);
    cluster.call(1, "FLUSHALL");
    cluster.call(1, "MSET a/2 new a/3 new");
    for (script, messages) in [
        (
            "raftline import --db 2 b",
            ["imported 0 keys", "not copied: 1 session"],
        ),
        (
            "raftline import --db 0 --prefix a/ b || test $? = 1",
            ["imported 1 key", "skipped 2 keys (already present"],
        ),
        (
            "raftline cli DBSIZE; raftline cli MGET a/1 a/2 a/3",
            ["3\n", "old\nnew\nnew"],
        ),
        (
            "raftline import --overwrite b; raftline cli --db 1 GET a/1",
            ["imported 5 keys", "\none"],
        ),
        (
            "raftline import --source-db 1 --db 9 b; raftline cli --db 9 GET a/1",
            ["imported 1 key", "\none"],
        ),
        (
            "raftline cli FLUSHALL; raftline cli SET k only; raftline backup single
            raftline import --db 5 single; raftline cli --db 5 GET k",
            ["imported 1 key", "\nonly"],
        ),
    ] {
        expect(&cluster, script, 0, &messages);
    }
    expect(
        &cluster,
        "head -c -1 b | raftline import",
        1,
        &["nothing was imported"],
    );
}

#[test]
fn concurrent_batches_survive_the_loss_of_the_leader_and_leave_no_staging_keys() {
    // Level 8 has no IMPORT KEYS.
    [8, 9].into_iter().for_each(import_across_a_failover);
}

fn import_across_a_failover(level: u32) {
    let builder = Cluster::builder(3).set("cluster", &format!("max_feature_level = {level}"));
    let mut cluster = builder.start().flushed();
    cluster.await_level(level);
    let line = |n| format!("{{\"key\":\"{n}\",\"type\":\"list\",\"value\":[\"{n}\"]}}\n");
    fs::write(
        cluster.folder().join("input"),
        (0..10_000).map(line).collect::<String>(),
    )
    .unwrap();
    let (leader, follower) = (cluster.leader(), cluster.follower());
    cluster.call(leader, "SET 7 kept");
    let mut import = spawn(&cluster, leader, "raftline import input");
    wait_for("the first batch", SOON, || {
        (cluster.call(leader, "DBSIZE") != Reply::Integer(1)).then_some(())
    });
    cluster.kill_9(leader);
    assert_eq!(exit_code(&mut import), Some(1));
    let script = "grep ^imported output; raftline cli DBSIZE; raftline cli GET 7";
    assert_eq!(
        run(&cluster, follower, script).1,
        "imported 9,999 keys\n10000\nkept"
    );
}

#[test]
fn small_keys_are_bundled_unless_the_user_or_the_request_limit_forbids_it() {
    let line =
        |n| format!("{{\"key\":\"{n}\",\"type\":\"hash\",\"value\":[[\"f\",\"0\"],[\"f\",\"{n}\"]]}}\n");
    for (max_request, rules, is_bundled) in [
        ("1MiB", "+@all", true),
        ("1MiB", "+@all -config", true),
        ("1MiB", "+@all -restore", false),
        ("4KiB", "+@all", false),
        ("4KiB", "+@all -config", false),
    ] {
        let builder = Cluster::builder(1).set("limits", &format!("max_request = \"{max_request}\""));
        let cluster = builder.users(ADMINISTRATOR, "AUTH root").start();
        let mut admin = cluster.client(1);
        for request in [
            "AUTH root",
            &format!("ACL SETUSER app on >secret ~* {rules}"),
            "SET 7 kept",
        ] {
            put_eventually(&mut admin, request);
        }
        let keys = if is_bundled { 3000 } else { 100 };
        fs::write(
            cluster.folder().join("input"),
            (0..keys).map(line).collect::<String>(),
        )
        .unwrap();
        // Both imports exit with 1, for the key that they skip.
        let script = "export RAFTLINE_PASSWORD=secret RAFTLINE_USER=app; \
                      raftline import --dry-run input || test $? = 1; raftline import input || test $? = 1; \
                      raftline cli HGET 99 f; raftline cli INFO commandstats";
        let output = run(&cluster, 1, script).1;
        let count = if is_bundled { "2,999" } else { "99" };
        for text in [
            &format!("would import {count} keys"),
            &format!("imported {count} keys"),
            "'7'",
            "\n99\n",
        ] {
            assert!(output.contains(text), "{rules}: {output}");
        }
        assert_eq!(
            output.contains("cmdstat_renamenx"),
            !is_bundled,
            "{rules}: {output}"
        );
    }
}

#[test]
fn a_dry_run_lists_every_obstacle() {
    let limits = "max_request = \"1MiB\"\nmax_memory = \"16MiB\"";
    let cluster = Cluster::builder(1).set("limits", limits).start().flushed();
    let set =
        |key: &str, length| serde_json::json!({"key": key, "type": "set", "value": ["x".repeat(length)]});
    let mut lines = vec![set("a", 1 << 20), set(&"k".repeat(70_000), 1), set("b", 1 << 20)];
    lines.push(serde_json::json!({"db": 99, "key": "c", "value": ""}));
    lines.extend((0..17).map(|n| set(&n.to_string(), 1_000_000)));
    let text: Vec<_> = lines.iter().map(ToString::to_string).collect();
    fs::write(cluster.folder().join("input"), text.join("\n")).unwrap();
    let obstacles = [
        "limits.max_request): 'a', 'b'",
        "cannot import 1 key (key or value outside",
        "cannot import database 99",
        "limits.max_memory",
    ];
    expect(&cluster, "raftline import --dry-run input", 1, &obstacles);
}

#[test]
fn a_dry_run_compares_the_memory_of_the_keys_with_maxmemory() {
    let cluster = Cluster::builder(1).start().flushed();
    let lines = (0..1000).map(|n| serde_json::json!({"key": n.to_string(), "value": "1"}).to_string() + "\n");
    fs::write(cluster.folder().join("input"), String::from_iter(lines)).unwrap();
    for (bytes, warning) in [(30_000, "may not fit"), (37_000, "may be evicted")] {
        cluster.call(
            1,
            &format!("CONFIG SET maxmemory {bytes} maxmemory-policy allkeys-lru"),
        );
        expect(
            &cluster,
            "raftline import --dry-run input",
            0,
            &[warning, "maxmemory"],
        );
    }
}

/// More entries and pending entries than a page, some of which are deleted, and a hash of several pages.
const FILL_RECENT: &str = r"
redis.call('XGROUP', 'CREATE', 'stream', 'g', '0', 'MKSTREAM')
redis.call('XGROUP', 'CREATE', 'empty', '\255', '$', 'MKSTREAM')
for i = 1, 1200 do
    redis.call('XADD', 'stream', i .. '-1', 'f', i, '\255' .. i % 3, '')
    redis.call('XREADGROUP', 'GROUP', 'g', 'c' .. i % 2, 'STREAMS', 'stream', '>')
    redis.call('XCLAIM', 'stream', 'g', 'c' .. i % 3, 0, i .. '-1', 'IDLE', i, 'RETRYCOUNT', i % 5)
    redis.call('HSET', 'hash', i, i)
    if i % 2 == 0 then redis.call('HPEXPIREAT', 'hash', '400000000' .. 1000 + i, 'FIELDS', 1, i) end
end
redis.call('XGROUP', 'CREATECONSUMER', 'stream', 'g', 'idle')
redis.call('XTRIM', 'stream', 'MAXLEN', 1100)
redis.call('XDEL', 'stream', '1200-1')
redis.call('PEXPIREAT', 'stream', '4000000000001')
";

const READ_RECENT: &str = r#"
printf '%s\n' 'XINFO STREAM stream FULL COUNT 0' 'XINFO STREAM empty FULL' 'PEXPIRETIME stream' 'HLEN hash' \
    "HPEXPIRETIME hash FIELDS 1200 $(seq -s ' ' 1200)" 'FCALL one 0' | redis-cli "$@" | sed '/^radix-tree/,+1d'
"#;

#[test]
fn streams_field_ttls_and_functions_survive_import_export_and_backup() {
    let Some(compat) = std::env::var_os("RAFTLINE_COMPAT") else {
        return skip("RAFTLINE_COMPAT does not name a directory that tests/compat/install.sh has filled");
    };
    let (cluster, address) = (Cluster::start(1).flushed(), Host::reserve().address(0));
    let (ip, port) = (address.ip(), address.port());
    let server = format!(
        "{}/redis7/bin/redis-server --bind {ip} --port {port} --save ''",
        compat.display()
    );
    let _redis = spawn(&cluster, 1, &server);
    let cli = format!("redis-cli -h {ip} -p {port}");
    wait_for("Redis", SOON, || {
        (run(&cluster, 1, &format!("{cli} PING")).1 == "PONG").then_some(())
    });
    let library = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";
    for (name, text) in [
        ("fill.lua", FILL_RECENT),
        ("read.sh", READ_RECENT),
        ("lib.lua", library),
    ] {
        fs::write(cluster.folder().join(name), text).unwrap();
    }
    let compare = "sh read.sh -u redis://$RAFTLINE_ADDR | diff -a - expected";
    let all = "3 keys and 1 function library";
    for (script, message) in [
        (
            format!("{cli} --eval fill.lua && {cli} -x FUNCTION LOAD <lib.lua"),
            "lib",
        ),
        (
            format!("sh read.sh -h {ip} -p {port} >expected && raftline import redis://{address}"),
            all,
        ),
        (format!("{compare} && raftline export all"), all),
        (
            "raftline import all".into(),
            "skipped the function library 'lib' (already present",
        ),
        (
            "raftline export --prefix hash some".into(),
            "skipped the function library 'lib'",
        ),
        (
            "raftline cli FLUSHALL && raftline cli FUNCTION FLUSH && raftline import all".into(),
            all,
        ),
        (
            format!("{compare} && raftline backup b && raftline inspect b"),
            "stream  2",
        ),
        (
            format!("raftline cli FLUSHALL && raftline cli FUNCTION FLUSH && raftline import b && {compare}"),
            all,
        ),
    ] {
        expect(&cluster, &script, 0, &[message]);
    }
}

#[test]
fn etcd_keys_are_imported_and_leased_ones_only_on_request() {
    if !require_tool("etcd") || !require_tool("etcdctl") {
        return;
    }
    let (cluster, host) = (Cluster::start(1).flushed(), Host::reserve());
    let [client, peer] = [0, 1].map(|n| format!("http://{}", host.address(n)));
    let etcd = format!(
        "etcd --listen-client-urls {client} --advertise-client-urls {client} --listen-peer-urls {peer} \
         --initial-advertise-peer-urls {peer} --initial-cluster default={peer}"
    );
    let _etcd = spawn(&cluster, 1, &etcd);
    let ctl = format!("etcdctl --endpoints {client}");
    wait_for("etcd", SOON, || {
        (run(&cluster, 1, &format!("{ctl} put /empty ''")).0 == 0).then_some(())
    });
    let fill = format!(
        r"printf '\377\0' | {ctl} put /bin; {ctl} put /held x --lease $({ctl} lease grant 600 | cut -d' ' -f2)"
    );
    expect(&cluster, &fill, 0, &[]);
    let import = format!("{ctl} get '' --prefix -w json | raftline import");
    expect(
        &cluster,
        &import,
        1,
        &["imported 2 keys", "--leased-ttl): '/held'"],
    );
    expect(
        &cluster,
        "raftline cli --json MGET /bin /empty /held",
        0,
        &[r#"[{"base64":"/wA="},"",null]"#],
    );
    expect(
        &cluster,
        &format!("{import} --leased-ttl 1h"),
        0,
        &["imported 1 key"],
    );
    assert!(matches!(
        cluster.call(1, "TTL /held"),
        Reply::Integer(3000..=3601)
    ));
}

#[test]
fn invalid_files_dry_runs_and_locks_write_nothing() {
    let cluster = Cluster::builder(1)
        .set("limits", "max_request = \"1MiB\"")
        .start()
        .flushed();
    let good: String = (0..2000)
        .map(|n| format!("{{\"key\":\"{n}\",\"value\":\"\"}}\n"))
        .collect();
    let large = format!(
        r#"{{"key":"large","type":"set","value":["{}"]}}"#,
        "x".repeat(1 << 20)
    );
    for (last, flags, code, message) in [
        ("{", "", 1, "line 2001"),
        (&large, "", 1, "limits.max_request"),
        (
            r#"{"key":"old","value":"","expires_at_ms":1000000000000}"#,
            "--dry-run",
            0,
            "would import 2,000 keys",
        ),
    ] {
        fs::write(cluster.folder().join("input"), format!("{good}{last}")).unwrap();
        expect(
            &cluster,
            &format!("raftline import input {flags}"),
            code,
            &[message],
        );
    }
    expect(&cluster, "false | raftline import", 0, &["the input has none"]);
    for format in ["etcd", "consul"] {
        expect(
            &cluster,
            &format!("false | raftline import --format {format}"),
            1,
            &["is empty"],
        );
    }
    let script = "raftline lock 'a*' -- raftline lock ab -- raftline export --prefix 'a*' | raftline import";
    expect(&cluster, script, 1, &["skipped 1 key (attached to a lease"]);
    assert_eq!(cluster.call(1, "DBSIZE"), Reply::Integer(0));
}

#[test]
fn the_size_of_a_skipped_key_does_not_stop_an_import() {
    let limits = "max_request = \"1MiB\"";
    let cluster = Cluster::builder(1).set("limits", limits).start().flushed();
    let value = "x".repeat(1 << 20);
    let large = |fields: &str| format!(r#"{{{fields},"type":"set","value":["{value}"]}}"#);
    let lines = [
        r#"{"key":"small","value":""}"#.to_owned(),
        large(r#""key":"expired","expires_at_ms":1000000000000"#),
        large(r#""key":"leased","leased":true"#),
        large(r#""key":"elsewhere","db":1"#),
    ];
    fs::write(cluster.folder().join("input"), lines.join("\n")).unwrap();
    for (flags, code, messages) in [
        ("", 1, ["nothing was imported", "'elsewhere' needs"]),
        (
            "--db 0 --leased-ttl 1h",
            1,
            ["nothing was imported", "'leased' needs"],
        ),
        ("--db 0", 1, ["imported 1 key", "skipped 1 key (expired)"]),
    ] {
        expect(
            &cluster,
            &format!("raftline import input {flags}"),
            code,
            &messages,
        );
    }
}

#[test]
fn an_expiry_beyond_the_range_of_commands_is_imported() {
    let cluster = Cluster::start(1).flushed();
    let input = r#"{"key":"string","value":"a","expires_at_ms":9007199254740991000}
        {"key":"set","type":"set","value":["a"],"expires_at_ms":9007199254740991000}"#;
    fs::write(cluster.folder().join("input"), input).unwrap();
    expect(&cluster, "raftline import input", 0, &["imported 2 keys"]);
    for key in ["string", "set"] {
        assert_eq!(
            cluster.call(1, &format!("PEXPIRETIME {key}")),
            Reply::Integer(i64::MAX / 2)
        );
    }
}

#[test]
fn an_import_survives_the_loss_of_its_node_without_repeating_elements() {
    let mut cluster = Cluster::start(3).flushed();
    let elements: Vec<String> = (0..100_000).map(|n| n.to_string()).collect();
    let line = serde_json::json!({"key": "list", "type": "list", "value": elements});
    fs::write(cluster.folder().join("input"), line.to_string()).unwrap();
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let mut import = spawn(&cluster, leader, "raftline import input");
    wait_for("the first chunk", SOON, || {
        (cluster.call(leader, "DBSIZE") == Reply::Integer(1)).then_some(())
    });
    cluster.kill_9(leader);
    assert_eq!(exit_code(&mut import), Some(0));
    assert!(
        run(&cluster, follower, "raftline cli LRANGE list 0 -1")
            .1
            .lines()
            .eq(&elements)
    );
}

#[test]
fn progress_is_shown_only_on_a_terminal() {
    let cluster = Cluster::start(1).flushed();
    let script =
        "raftline export e; raftline import e; raftline backup b; raftline restore b --data-dir new$$";
    let mut person = Person::runs(&mut shell(&cluster, 1, script));
    for action in [
        "exporting",
        "validating",
        "importing",
        "backing up",
        "writing 0 keys",
    ] {
        person.sees(action);
    }
    assert_eq!(person.exit_code(), Some(0));
    let (_, piped) = run(&cluster, 1, script);
    assert!(
        piped.lines().count() == 4 && !piped.contains(['\r', '\x1b']),
        "{piped}"
    );
}
