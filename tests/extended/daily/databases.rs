//! The subcommands with numbered databases.

use std::fs;

use support::client::Reply;
use support::cluster::{Builder, Cluster, Host};
use support::tools::require_tool;
use support::wait::{SOON, wait_for};

use super::{exit_code, expect, run, shell, spawn, wait_for_output};
use crate::terminal::Person;

/// Starts a cluster, and waits until all nodes have numbered databases.
fn start(builder: Builder) -> Cluster {
    let cluster = builder.start();
    for id in cluster.ids() {
        wait_for("feature level 3", SOON, || {
            (cluster.call(id, "SWAPDB 0 0") == Reply::ok()).then_some(())
        });
    }
    cluster
}

fn call_in(cluster: &Cluster, id: u64, database: u32, line: &str) -> Reply {
    let mut client = cluster.client(id);
    assert_eq!(client.call(&format!("SELECT {database}")).unwrap(), Reply::ok());
    client.call(line).unwrap()
}

/// Checks the keys of these databases, and that all others are empty.
#[track_caller]
fn assert_keys(cluster: &Cluster, id: u64, expected: &[(u32, &str)]) {
    for (database, keys) in expected {
        let actual = call_in(cluster, id, *database, "KEYS *").into_texts();
        assert_eq!(actual.join(" "), *keys, "database {database}");
    }
    let info = cluster.call(id, "INFO keyspace").into_texts();
    assert_eq!(info.len() - 1, expected.len(), "{info:?}");
}

/// A script that pipes these comma-separated lines into `raftline cli`.
fn piped(lines: &str) -> String {
    format!("echo '{lines}' | tr , '\\n' | raftline cli")
}

#[test]
fn cli_lock_and_bench_use_their_database_or_do_nothing() {
    let cluster = start(Cluster::builder(1));
    let bench = "raftline bench -c 2 --keys 1 --warmup 0s -d 1s";
    for script in [
        "raftline cli --db 16 SET k v",
        "echo SET k v | RAFTLINE_DB=16 raftline cli",
        "raftline lock --db 16 job -- raftline cli SET k v",
        "raftline export --db 16",
        r#"echo '{"key":"k","value":"v"}' | raftline import --db 16"#,
        &format!("{bench} --db 16"),
    ] {
        expect(&cluster, script, 1, &["cannot select database 16: ERR DB index"]);
    }
    expect(&cluster, "raftline cli --db one PING", 2, &["--db"]);
    assert_keys(&cluster, 1, &[]);

    let script = "raftline cli --db 1 SET flag v; RAFTLINE_DB=2 raftline cli SET variable v
        raftline lock --db 3 job -- raftline cli --db 3 COPY job copy DB 4";
    expect(&cluster, script, 0, &[]);
    assert_keys(&cluster, 1, &[(1, "flag"), (2, "variable"), (4, "copy")]);
    expect(
        &cluster,
        &format!("{bench} --db 5 --overwrite-keys k; {bench} --db 5"),
        0,
        &[],
    );
    assert_eq!(call_in(&cluster, 1, 5, "DBSIZE"), Reply::Integer(1));
    assert_eq!(cluster.call(1, "DBSIZE"), Reply::Integer(0));
}

#[test]
fn no_line_runs_in_the_wrong_database_after_a_failed_select() {
    let cluster = start(Cluster::builder(1));
    cluster.call(1, "SET keep v");
    for lines in [
        "SELECT 16",
        "SELECT",
        "SELECT \"1",
        "MULTI,SELECT 16,DEL keep,EXEC",
        "MULTI,SELECT x,DEL keep,EXEC",
        "MULTI,SELECT 1,NOSUCH,EXEC",
        "WATCH keep,SET keep w,MULTI,SELECT 1,EXEC",
    ] {
        let rest = "FLUSHDB,SET wrong v,MULTI,DEL keep,EXEC,SELECT 1,SET right v";
        expect(
            &cluster,
            &piped(&format!("{lines},{rest}")),
            1,
            &["select a database first"],
        );
        assert_keys(&cluster, 1, &[(0, "keep"), (1, "right")]);
        expect(&cluster, &piped("SELECT 1,FLUSHDB"), 0, &[]);
    }
}

#[test]
fn the_prompt_shows_the_database_and_keeps_it_across_reconnections() {
    let mut cluster = start(Cluster::builder(1));
    let mut person = Person::runs(&mut shell(&cluster, 1, "NO_COLOR=1 exec raftline cli --db 1"));
    let address = cluster.client_address(1);
    person.sees(&format!("{address}[1]> "));
    let plain = format!("{address}> ");
    for (lines, prompt) in [
        (&["SET a v"][..], "[1]> "),
        (&["SELECT 2", "SET b v"], "[2]> "),
        (&["MULTI", "SELECT 3", "SET c v", "EXEC", "SET d v"], "[3]> "),
        (&["SELECT 16", "SET wrong v"], "[?]> "),
        (&["RESET", "SET e v"], plain.as_str()),
    ] {
        for (index, line) in lines.iter().enumerate() {
            if index + 1 == lines.len() {
                cluster.kill_9(1);
                cluster.restart(1);
                cluster.leader();
            }
            person.types(&format!("{line}\r"));
            person.sees(line);
            person.sees("\n");
            if index + 1 < lines.len() {
                person.sees("> ");
            }
        }
        person.sees(prompt);
    }
    assert_keys(&cluster, 1, &[(0, "e"), (1, "a"), (2, "b"), (3, "c d")]);
}

#[test]
fn a_lock_and_a_retried_transaction_keep_their_database_across_a_failover() {
    let mut cluster = start(Cluster::builder(3));
    let (first, second) = (cluster.follower(), cluster.leader());
    let [from, to] = [first, second].map(|id| cluster.client_address(id));
    let job = "raftline lock --db 1 --ttl 6s job -- sh -c 'echo held; until [ -e end ]; do sleep 0.1; done'";
    let mut lock = spawn(&cluster, first, job);
    wait_for_output(&cluster, "held", 1);
    let script = format!(
        r"(printf 'MULTI\nINCR a\nSELECT 3\nINCR b\n'; until [ -e go ]; do sleep 0.1; done; printf 'EXEC\nINCR c\n') |
            raftline cli --db 2 --timeout 60s --addr {from},{to}"
    );
    fs::write(cluster.folder().join("script"), script).unwrap();
    let mut cli = spawn(&cluster, first, "sh script");
    wait_for_output(&cluster, "QUEUED", 3);
    cluster.stop(first);
    fs::write(cluster.folder().join("go"), "").unwrap();
    // EXEC waits 5 seconds for the stopped node, so the lock needs a renewal through another one meanwhile.
    assert_eq!(exit_code(&mut cli), Some(0));
    assert_keys(&cluster, second, &[(1, "job"), (2, "a"), (3, "b c")]);
    fs::write(cluster.folder().join("end"), "").unwrap();
    assert_eq!(exit_code(&mut lock), Some(0));
}

#[test]
fn export_and_import_keep_select_and_move_databases() {
    let cluster = start(Cluster::builder(1));
    let fill = "CONFIG SET databases 64,SET app:a 0,SET k 0,SELECT 2,RPUSH k 2,SELECT 40,SET far 40";
    expect(&cluster, &piped(fill), 0, &[]);
    let export = "raftline export all; raftline export --db 2 two; raftline cli FLUSHALL";
    expect(&cluster, export, 0, &["all: 4 keys", "two: 1 key"]);
    let two = fs::read_to_string(cluster.folder().join("two")).unwrap();
    fs::write(
        cluster.folder().join("bad"),
        two.clone() + &two.replace(":2,", ":64,"),
    )
    .unwrap();
    for (import, code, message, expected) in [
        (
            "all",
            0,
            "imported 4 keys",
            &[(0, "app:a k"), (2, "k"), (40, "far")][..],
        ),
        ("all --dry-run", 0, "would import 4 keys", &[]),
        (
            "all --db 40",
            0,
            "skipped 3 keys (in another database",
            &[(40, "far")],
        ),
        ("two", 0, "imported 1 key", &[(2, "k")]),
        ("two --db 0", 0, "imported 1 key", &[(0, "k")]),
        ("bad", 1, "nothing was imported: cannot select database 64", &[]),
    ] {
        expect(&cluster, &format!("raftline import {import}"), code, &[message]);
        assert_keys(&cluster, 1, expected);
        cluster.call(1, "FLUSHALL");
    }
    let upgrade = "raftline import all; raftline export --db 0 --prefix app: app.jsonl
        raftline import --db 1 app.jsonl; raftline cli --db 0 DELPREFIX app:";
    expect(&cluster, upgrade, 0, &[]);
    assert_keys(&cluster, 1, &[(0, "k"), (1, "app:a"), (2, "k"), (40, "far")]);
    let leased = "raftline cli SET job v; raftline lock --db 1 job -- raftline export | grep leased";
    assert_eq!(
        run(&cluster, 1, &format!("{leased} | cut -c1-7")).1,
        "OK\n{\"db\":1"
    );
}

#[test]
fn a_user_exports_the_databases_that_it_may_use() {
    // The password is `root`.
    let hash = "4813494d137e1631bba301d5acab6e7bb7aa74ce1185d456565ef51d737677b2";
    let user = |name: &str, rights: &str| {
        format!("[[auth.users]]\nname = '{name}'\npassword_hash = '{hash}'\nkeys = ['*']\n{rights}\n")
    };
    let users = user("default", "commands = ['+all']")
        + &user(
            "app",
            "commands = ['+read', '+write', '+@transaction', '+@connection', '+info', '+status', '+session', '+seq']\n\
             databases = [2]",
        );
    let cluster = Cluster::builder(1).users(&users, "AUTH default root").start();
    wait_for("feature level 3", SOON, || {
        (run(&cluster, 1, "RAFTLINE_PASSWORD=root raftline cli SWAPDB 0 0").0 == 0).then_some(())
    });
    let script = format!(
        "export RAFTLINE_PASSWORD=root; {}; export RAFTLINE_USER=app
        raftline export --scan own; raftline cli --db 2 DEL b; raftline import own; raftline cli --db 2 KEYS b",
        piped("SET a 0,SELECT 2,SET b 2")
    );
    expect(&cluster, &script, 0, &["own: 1 key\n1\nimported 1 key\nb"]);
}

#[test]
fn a_redis_url_selects_all_databases_or_one() {
    if !require_tool("redis-server") {
        return;
    }
    let (cluster, address) = (start(Cluster::builder(1)), Host::reserve().address(0));
    let (ip, port) = (address.ip(), address.port());
    let server = format!("redis-server --bind {ip} --port {port} --save '' --databases 32");
    let _redis = spawn(&cluster, 1, &server);
    wait_for_output(&cluster, "Ready to accept connections", 1);
    let fill = piped("SET a 0,SELECT 2,SET b 2,SELECT 20,SET c 20");
    expect(&cluster, &format!("{fill} --addr {address}"), 0, &[]);
    for (rest, message, expected) in [
        ("", "skipped database 20", &[(0, "a"), (2, "b")][..]),
        (" --db 2", "database 0 also has keys", &[(2, "b")]),
        ("/2", "database 20 also has keys", &[(0, "b")]),
        ("/20 --db 1", "imported 1 key", &[(1, "c")]),
    ] {
        expect(
            &cluster,
            &format!("raftline import redis://{address}{rest}"),
            rest.is_empty().into(),
            &[message],
        );
        assert_keys(&cluster, 1, expected);
        cluster.call(1, "FLUSHALL");
    }
}
