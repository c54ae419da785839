//! `CONFIG GET`, `CONFIG SET` and `INFO` under the name `redis-server`, beside Redis.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;

use support::datasets::Product;
use support::tools::raftline;
use support::wait::{SOON, wait_for};

use super::{Site, assert_replies, programs};

#[test]
fn every_setting_of_redis_and_valkey_but_the_secrets_can_be_read() {
    let names =
        |site: &Site| Vec::from_iter(site.call("CONFIG GET *").split('\n').step_by(2).map(String::from));
    let own = Site::new("masterauth hunter2\ntls-key-file-pass hunter2\nhash-seed hunter2\n");
    let _server = own.start("");
    assert_eq!(own.call("CONFIG SET primaryauth hunter2"), "OK");
    assert!(!(own.call("CONFIG GET *") + &own.read("log")).contains("hunter2"));
    let known = names(&own);
    for program in [Product::Redis7, Product::Valkey]
        .into_iter()
        .filter_map(Product::program)
    {
        let site = Site::new("");
        let _server = site.start_as(&program, "", "");
        let is_secret = |name: &String| {
            ["pass", "auth", "user", "seed"]
                .iter()
                .any(|end| name.ends_with(end))
        };
        let missing = Vec::from_iter(
            names(&site)
                .into_iter()
                .filter(|name| !known.contains(name) && !is_secret(name)),
        );
        assert_eq!(missing, [""; 0], "{program:?}");
    }
}

/// Release 0.1.6 knows none of these at runtime.
#[test]
fn a_directive_without_effect_can_be_set() {
    for program in programs() {
        let site = Site::new("hz 20\n");
        let _server = site.start_as(&program, "", "");
        assert_replies(
            &site,
            &program,
            &[
                ("CONFIG GET hz", "20"),
                ("CONFIG GET activerehashing", "yes"),
                (
                    "CONFIG SET hz 50 stop-writes-on-bgsave-error no\nCONFIG GET hz",
                    "50",
                ),
                ("CONFIG SET hz 60 timeout x\nCONFIG GET hz", "50"),
                ("CONFIG SET hz 70 maxmemory 64mb\nCONFIG GET hz", "70"),
                ("CONFIG SET client-output-buffer-limit 'normal 0 0 0'", "OK"),
                (
                    "CONFIG SET repl-backlog-size 2mb\nCONFIG GET repl-backlog-size",
                    "2097152",
                ),
                ("CONFIG SET appendfsync everysec min-replicas-to-write 0", "OK"),
                ("CONFIG SET hz abc", "ERR CONFIG SET failed"),
                ("CONFIG SET maxmemory-clients 0 list-max-listpack-size -3", "OK"),
                ("CONFIG SET hzz 1", "ERR Unknown option"),
                ("CONFIG SET cluster-enabled yes", "ERR"),
                ("CONFIG SET replicaof 'localhost 1'", "ERR"),
            ],
        );
    }
    let site = Site::new("");
    let _server = site.start("");
    assert!(
        site.call("CONFIG SET min-replicas-to-write 1")
            .contains("only 0 is supported")
    );
    site.call("CONFIG SET appendfsync no commandlog-slow-execution-max-len 7");
    assert_eq!(
        [site.get("appendfsync"), site.get("slowlog-max-len")],
        ["always", "7"]
    );
    assert!(site.read("log").contains("no effect: appendfsync"));
}

/// Release 0.1.7 replies `OK`, and then shows most of these values.
#[test]
fn a_limit_that_does_not_hold_is_neither_set_nor_shown() {
    let cases = [
        ("client-output-buffer-limit", "pubsub 0 0 0"),
        ("client-output-buffer-limit", "normal 1mb 0 0"),
        ("client-query-buffer-limit", "1mb"),
        ("proto-max-bulk-len", "1mb"),
        ("proto-max-bulk-len", "1gb"),
        ("maxmemory-clients", "10%"),
        ("stream-node-max-bytes", "100"),
        ("acllog-max-len", "1"),
        ("tls-ciphers", "ECDHE-ECDSA-AES256-GCM-SHA384"),
        ("tls-ciphersuites", "TLS_AES_256_GCM_SHA384"),
        ("tls-protocols", "TLSv1.2"),
        ("stop-writes-on-bgsave-error", "yes"),
        ("latency-monitor-threshold", "100"),
        ("replica-priority", "0"),
    ];
    let plain = Site::new("");
    let site = Site::new(&String::from_iter(
        cases.map(|(name, value)| format!("{name} {value}\n")),
    ));
    let _servers = [plain.start(""), site.start("")];
    for (name, value) in cases {
        let reply = site.call(&format!("CONFIG SET hz 77 {name} '{value}'"));
        assert!(
            reply.starts_with("ERR CONFIG SET failed") && reply.contains(name),
            "{name}: {reply}"
        );
        let shown = site.get(name);
        assert_eq!(shown, plain.get(name), "{name}");
        assert_eq!(site.call(&format!("CONFIG SET {name} '{shown}'")), "OK", "{name}");
    }
    assert_eq!(site.get("hz"), "10");
    assert_eq!(
        site.call("CONFIG SET client-output-buffer-limit 'pubsub 32mb 0 0'"),
        "OK"
    );
}

/// Release 0.1.6 replies with an error, and stays open.
#[test]
fn requirepass_takes_effect_and_logs_out_no_connection() {
    for (program, config) in
        programs().flat_map(|program| ["", "user app on >pw +@all ~*"].map(|text| (program.clone(), text)))
    {
        let site = Site::new(config);
        let _server = site.start_as(&program, "", "");
        let mut earlier = BufReader::new(UnixStream::connect(site.path("s")).unwrap());
        let mut ping = || {
            let mut reply = String::new();
            earlier.get_mut().write_all(b"PING\r\n").unwrap();
            earlier.read_line(&mut reply).unwrap();
            assert!(reply.starts_with("+PONG"), "{program:?}: {reply}");
        };
        ping();
        assert_replies(
            &site,
            &program,
            &[
                ("CONFIG SET requirepass first timeout x", "ERR"),
                ("CONFIG SET requirepass first\nSET k v", "OK"),
                ("GET k", "NOAUTH"),
                ("AUTH wrong", "WRONGPASS"),
                ("AUTH first\nCONFIG SET requirepass second\nGET k", "v"),
                ("AUTH first", "WRONGPASS"),
                ("AUTH second\nRESET\nGET k", "NOAUTH"),
                (
                    "AUTH default second\nACL SETUSER other on >pw +@all\nCONFIG SET requirepass ''",
                    "OK",
                ),
                ("GET k", "v"),
            ],
        );
        ping();
        assert!(!site.read("log").contains("second"));
    }
}

#[test]
fn requirepass_needs_an_administrator_and_keeps_the_rights_of_default() {
    let site = Site::new(
        "user default on >old ~* +@read\nuser root on >pw ~* &* +@all\nuser tuner on >pw +config\n",
    );
    let _server = site.start_as(&raftline(), "", "AUTH old");
    assert_replies(
        &site,
        &raftline(),
        &[
            ("AUTH tuner pw\nCONFIG SET hz 1", "OK"),
            ("AUTH tuner pw\nCONFIG SET requirepass new", "NOPERM"),
            ("AUTH root pw\nCONFIG SET requirepass \"\\xff\"", "ERR"),
            ("AUTH root pw\nCONFIG SET requirepass new", "OK"),
            ("AUTH old", "WRONGPASS"),
            ("AUTH new\nSET k v", "NOPERM"),
        ],
    );
}

/// The fields that Linuxfabrik's `redis-status` and Nagios's `check_redis` index, and that 0.1.6 lacks.
const INDEXED: &str = "mem_fragmentation_ratio total_system_memory used_memory_lua used_cpu_sys_children \
    used_cpu_user_children aof_current_rewrite_time_sec rdb_current_bgsave_time_sec repl_backlog_histlen \
    repl_backlog_size instantaneous_input_kbps instantaneous_output_kbps latest_fork_usec migrate_cached_sockets \
    sync_full sync_partial_err sync_partial_ok";

#[test]
fn info_has_the_fields_that_monitors_index() {
    let mut totals = Vec::new();
    for program in programs() {
        let site = Site::new("");
        let _server = site.start_as(&program, "", "");
        let page = site.call("INFO");
        let fields = BTreeMap::from_iter(page.lines().filter_map(|line| line.trim().split_once(':')));
        for name in INDEXED.split(' ') {
            assert!(fields[name].parse::<f64>().is_ok(), "{program:?}: {name}");
        }
        assert_eq!(fields["config_file"], site.path("c").to_str().unwrap());
        assert_eq!(
            [fields["rdb_current_bgsave_time_sec"], fields["sync_full"]],
            ["-1", "0"]
        );
        assert!(fields["mem_fragmentation_ratio"].parse::<f64>().unwrap() >= 1.0);
        totals.push(fields["total_system_memory"].to_owned());
        wait_for("the line for test frameworks", SOON, || {
            site.read("log")
                .contains("* Ready to accept connections")
                .then_some(())
        });
    }
    assert_eq!(totals.first(), totals.last());
}
