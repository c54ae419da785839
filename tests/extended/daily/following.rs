//! `raftline import --follow`, with real Redis and Valkey servers.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use raftline::kv::FeatureLevel;
use support::cluster::{Builder, Cluster};
use support::datasets::{Product, Server, assert_same, assert_same_except, call, connect, fill, show};
use support::process::KillOnDrop;
use support::resp::{Connection, Reply};
use support::wait::{SOON, let_pass, wait_for};

mod advice;
mod failover;
mod migration;

use super::{exit_code, expect, spawn, wait_for_output};
use crate::clocks::FakeClock;

/// One round of a client's writes, in which `#` is the number of the round. Most would show if they ran twice.
const ROUND: &str = "SELECT 0; INCR rounds; APPEND log #,; INCRBYFLOAT float 0.1; SETEX session:# 9000 v; \
    SET brief v PX 1; SET kept v EX 9000; PERSIST kept; GETEX session:# EX 9900; EXPIRE log 9000 GT; \
    MULTI; DECR from; SELECT 3; INCR to; SELECT 0; EXEC; \
    RPUSH queue a# b# c# d#; LPOP queue; RPOP queue 1; BLMOVE queue taken LEFT RIGHT 1; SORT queue ALPHA STORE sorted; \
    SADD bag a# b#; SPOP bag; ZADD ranks # a# -# b# 0.5 c#; ZPOPMIN ranks; ZPOPMAX ranks; ZINCRBY ranks 0.1 sum; \
    HSET fields f# 1 brief 1; HEXPIRE fields 9000 NX FIELDS 1 f#; HINCRBY fields f# 1; \
    HPEXPIRE fields 1 FIELDS 1 brief; BITFIELD bits INCRBY u16 0 1; GEOADD places 1 2 p#; PUBLISH news #; \
    XADD stream MINID ~ 12 LIMIT 5 * f #; XADD stream * f #; XREADGROUP GROUP g reader COUNT 1 STREAMS stream >; \
    SELECT 15; SET moved:# v EX 9000; MOVE moved:# 7; SWAPDB 7 8; SET gone v; FLUSHDB";

/// Runs commands that are separated by semicolons, and returns the last reply.
fn send(connection: &mut Connection, commands: &str) -> String {
    let run = |command: &str| {
        let arguments: Vec<&[u8]> = command.split_whitespace().map(str::as_bytes).collect();
        show(&call(connection, &arguments))
    };
    Vec::from_iter(commands.split(';').map(run)).pop().unwrap()
}

fn ask(address: SocketAddr, commands: &str) -> String {
    send(&mut connect(address), commands)
}

fn start_cluster(nodes: u64) -> Cluster {
    start_built(Cluster::builder(nodes))
}

fn start_built(builder: Builder) -> Cluster {
    // Raises the time limit of scripts, for a busy machine.
    let builder = builder.set("limits", "request_timeout = \"16s\"");
    let cluster = builder.start().flushed();
    let level = format!("feature level: {}", FeatureLevel::LATEST);
    for id in cluster.ids() {
        wait_for("the latest feature level", SOON, || {
            cluster.page(id).contains(&level).then_some(())
        });
    }
    cluster
}

fn start_source(product: Product, arguments: &[&str]) -> Option<Server> {
    Server::start(
        product,
        &[&["--repl-diskless-sync-delay", "0"], arguments].concat(),
    )
}

/// The command of the manual's procedure, for this server.
fn procedure(source: &Server) -> String {
    let page = include_str!("../../../docs/operations/import.md");
    let (_, section) = page.split_once("## Move an application from Redis").unwrap();
    let (_, block) = section.split_once("```sh").unwrap();
    let command = block.split("```").next().unwrap().trim();
    command.replace("10.0.0.9:6379", &source.address().to_string())
}

/// Starts an import, and waits until imports have caught up `count` times in all.
fn follow(cluster: &Cluster, source: &Server, count: usize) -> KillOnDrop {
    let import = spawn(cluster, cluster.leader(), &procedure(source));
    wait_for_output(cluster, "caught up", count);
    import
}

fn signal(cluster: &Cluster, process: &KillOnDrop, name: &str) {
    expect(cluster, &format!("kill -{name} {}", process.0.id()), 0, &[]);
}

/// A replica acknowledges only what the cluster has committed.
fn write_and_wait(source: &Server, commands: &str) {
    assert_eq!(ask(source.address(), &format!("{commands}; WAIT 1 10000")), "1");
}

/// Writes that are too large for the replies that a session caches, and a payload with field TTLs.
fn write_rare_forms(source: &Server) {
    let connection = &mut connect(source.address());
    let payload = call(connection, &[b"DUMP", b"expiring hash"]);
    let Reply::Bulk(_, payload) = &payload else {
        panic!("{payload:?}")
    };
    call(connection, &[b"RESTORE", b"restored", b"9000000", payload]);
    let fields = String::from_iter((0..3000).map(|n| format!(" f{n}")));
    let large = "x".repeat(100_000);
    send(
        connection,
        &format!("RPUSH large {large} {large}; LMOVE large larger LEFT LEFT; RPOP large"),
    );
    send(
        connection,
        &format!(
            "HSET wide{}",
            String::from_iter((0..3000).map(|n| format!(" f{n} 1")))
        ),
    );
    send(connection, &format!("HEXPIRE wide 9000 FIELDS 3000{fields}"));
    send(
        connection,
        "XGROUP SETID stream late 0; XREADGROUP GROUP late all STREAMS stream >",
    );
    let library = b"#!lua name=late\nredis.register_function('two', function() return 2 end)";
    call(connection, &[b"FUNCTION", b"LOAD", library]);
}

fn move_in_while_clients_write_and_out_again(product: Product, diskless: &str) {
    let source = start_source(product, &["--repl-diskless-sync", diskless]);
    let Some((source, target)) = source.zip(Server::start(product, &[])) else {
        return;
    };
    let (mut cluster, address) = (start_cluster(3), source.address());
    fill(address);
    let is_stopped = Arc::new(AtomicBool::new(false));
    let client = thread::spawn({
        let is_stopped = is_stopped.clone();
        move || {
            let mut connection = connect(address);
            for round in (1..).take_while(|_| !is_stopped.load(Ordering::Relaxed)) {
                send(&mut connection, &ROUND.replace('#', &format!("{round}")));
                // Keeps the client from outrunning the import on a busy machine.
                send(&mut connection, "WAIT 1 200");
                let_pass(Duration::from_millis(20));
            }
        }
    });
    let mut import = follow(&cluster, &source, 1);
    ask(address, "CLIENT KILL TYPE replica");
    wait_for_output(&cluster, "no change was missed", 1);
    let leader = cluster.leader();
    write_rare_forms(&source);
    cluster.kill_9(leader);
    let survivor = cluster.leader_among(&cluster.ids_without(leader));
    is_stopped.store(true, Ordering::Relaxed);
    client.join().unwrap();
    signal(&cluster, &import, "INT");
    wait_for_output(&cluster, "safe to switch: the cluster has all data", 1);
    assert_eq!(exit_code(&mut import), Some(0));
    assert!(ask(address, "INFO stats").contains("sync_full:1\\r"));

    let (copy, times) = (cluster.client_address(survivor), ["seen-time", "active-time"]);
    assert_same_except(address, copy, &times);
    let export = format!(
        "raftline export --timeout 60s --addr {copy} redis://{}",
        target.address()
    );
    expect(&cluster, &export, 0, &["exported"]);
    assert_same_except(address, target.address(), &times);
}

#[test]
fn every_type_moves_from_a_live_redis_and_back() {
    move_in_while_clients_write_and_out_again(Product::Redis8, "no");
}

#[test]
fn every_type_moves_from_a_live_valkey_and_back() {
    move_in_while_clients_write_and_out_again(Product::Valkey, "yes");
}

#[test]
fn a_new_copy_replaces_the_old_one_unless_the_source_has_lost_its_data() {
    let arguments = ["--repl-backlog-size", "16384", "--enable-debug-command", "yes"];
    let Some(source) = start_source(Product::Redis7, &arguments) else {
        return;
    };
    let (cluster, address) = (start_cluster(1), source.address());
    ask(address, "MSET deleted 1 count 1");
    let mut import = follow(&cluster, &source, 1);
    let miss = |commands: &str| {
        signal(&cluster, &import, "STOP");
        ask(address, &format!("CLIENT KILL TYPE replica; {commands}"));
        signal(&cluster, &import, "CONT");
    };
    let overflow = format!("; SET filler {}", "x".repeat(20_000)).repeat(10);
    miss(&format!("DEL deleted; INCR count{overflow}"));
    wait_for_output(&cluster, "caught up", 2);
    assert_same(address, cluster.client_address(1));
    miss("INCR count; DEBUG CHANGE-REPL-ID");
    wait_for_output(&cluster, "caught up", 3);
    assert_same(address, cluster.client_address(1));

    write_and_wait(&source, "PEXPIREAT count 4000000000000");
    miss("FLUSHALL; SET late 1; DEBUG CHANGE-REPL-ID");
    assert_eq!(exit_code(&mut import), Some(1));
    wait_for_output(&cluster, "a new replication ID and only 1 of 2 keys", 1);
    assert_eq!(
        ask(cluster.client_address(1), "PEXPIRETIME count"),
        "4000000000000"
    );
}

#[test]
fn a_copy_that_breaks_off_leaves_no_keys_behind() {
    let Some(source) = start_source(Product::Redis7, &["--enable-debug-command", "yes"]) else {
        return;
    };
    let cluster = start_cluster(1);
    let (address, copy) = (source.address(), cluster.client_address(1));
    ask(
        address,
        "DEBUG POPULATE 1000 key 2000; CONFIG SET rdbcompression no rdb-key-save-delay 5000",
    );
    let mut import = spawn(&cluster, 1, &procedure(&source));
    wait_for("the first keys", SOON, || {
        (ask(copy, "DBSIZE") != "0").then_some(())
    });
    ask(
        address,
        "FLUSHDB; SET only v; CONFIG SET rdb-key-save-delay 0; CLIENT KILL TYPE replica",
    );
    wait_for_output(&cluster, "caught up", 1);
    signal(&cluster, &import, "TERM");
    assert_eq!(exit_code(&mut import), Some(0));
    assert_same(address, copy);
}

#[test]
fn only_the_source_expires_keys_until_the_import_ends() {
    let Some(source) = start_source(Product::Redis7, &["--enable-debug-command", "yes"]) else {
        return;
    };
    let cluster = start_cluster(1);
    let (address, copy) = (source.address(), cluster.client_address(1));
    let import = follow(&cluster, &source, 1);
    ask(
        address,
        "DEBUG SET-ACTIVE-EXPIRE 0; SET lasting v EX 9000; HSET hash a 1 b 2; HEXPIRE hash 9000 FIELDS 1 a",
    );
    write_and_wait(
        &source,
        "SET first v PX 1; SET second v PX 1; HPEXPIRE hash 20 FIELDS 1 b",
    );
    let_pass(Duration::from_millis(30));
    assert_eq!(ask(copy, "EXISTS first second"), "2");
    assert_eq!(ask(copy, "HGET hash b"), "2");
    write_and_wait(&source, "GET first; SET later v");
    assert_eq!(ask(copy, "EXISTS first second"), "1");

    drop(import);
    for _ in 0..2 {
        expect(
            &cluster,
            "raftline import --finish",
            0,
            &["all keys have their TTLs"],
        );
        assert_same(address, copy);
    }
}

#[test]
fn keys_keep_their_remaining_ttls_if_the_clocks_differ() {
    let directory = tempfile::tempdir().unwrap();
    let faked = FakeClock::create(directory.path());
    let Some((source, (clock, program))) = start_source(Product::Redis7, &[]).zip(faked) else {
        return;
    };
    clock.set("+1h");
    let cluster = start_built(Cluster::builder(1).program(&program));
    ask(source.address(), "SET copied v EX 600");
    let mut import = follow(&cluster, &source, 1);
    write_and_wait(
        &source,
        "SET followed v EX 600; HSET hash a 1; HEXPIRE hash 600 FIELDS 1 a",
    );
    signal(&cluster, &import, "INT");
    assert_eq!(exit_code(&mut import), Some(0));
    wait_for_output(&cluster, "keys keep their remaining TTLs", 1);
    for read in ["TTL copied", "TTL followed", "HTTL hash FIELDS 1 a"] {
        let reply = ask(cluster.client_address(1), read);
        let seconds: u64 = reply.trim_matches(['[', ']']).parse().expect(&reply);
        assert!((400..=600).contains(&seconds), "{read}: {reply}");
    }
}

#[test]
fn while_the_ttls_are_set_a_deletion_is_applied_and_a_write_fails_the_switch() {
    let Some(source) = start_source(Product::Redis7, &[]) else {
        return;
    };
    let mut cluster = start_cluster(1);
    let (address, copy) = (source.address(), cluster.client_address(1));
    ask(address, "MSET kept 1 deleted 1");
    for (count, (late, code)) in (1..).zip([("DEL deleted", 0), ("SET late 1", 1)]) {
        ask(copy, "FLUSHALL");
        let mut import = follow(&cluster, &source, count);
        cluster.stop(1);
        signal(&cluster, &import, "INT");
        wait_for_output(&cluster, "setting the TTLs", count);
        ask(address, late);
        cluster.cont(1);
        assert_eq!(exit_code(&mut import), Some(code), "{late}");
        assert_eq!(ask(copy, "EXISTS kept deleted late"), "1");
        expect(&cluster, "raftline cli DEL absent", code, &[]);
    }
    wait_for_output(&cluster, "not safe to switch: Redis was written to", 1);
}

#[test]
fn an_import_that_cannot_be_whole_stops_and_names_the_cause() {
    let Some(source) = start_source(Product::Redis8, &["--databases", "32"]) else {
        return;
    };
    let (cluster, address, command) = (start_cluster(1), source.address(), procedure(&source));
    let copy = cluster.client_address(1);
    expect(&cluster, &format!("{command}/1"), 2, &["cover all databases"]);
    expect(
        &cluster,
        "raftline import --follow dump.rdb",
        2,
        &["needs a redis:// URL"],
    );
    ask(address, "ACL SETUSER reader on >secret ~* +@all -psync");
    let reader = command.replace("://", "://reader:secret@");
    expect(
        &cluster,
        &reader,
        1,
        &["does not allow replication", "omit --follow"],
    );
    ask(copy, "SET mine v");
    expect(
        &cluster,
        &command,
        1,
        &["needs an empty cluster, but this one has 1 key"],
    );
    ask(copy, "DEL mine");
    ask(address, &format!("SET {} v", "k".repeat(70_000)));
    expect(
        &cluster,
        &command,
        1,
        &["skipped 1 key", "the copy is incomplete"],
    );

    let obstacles = [
        ("SELECT 20; SET k v", "Redis uses database 20"),
        ("ARSET array 0 v", "unknown command 'ARSET'"),
        (
            "SETRANGE long 70000000 v",
            "(67108864 bytes), at the key \"long\"",
        ),
    ];
    for (count, (write, cause)) in (1..).zip(obstacles) {
        ask(address, "FLUSHALL");
        let mut import = follow(&cluster, &source, count);
        ask(address, write);
        assert_eq!(exit_code(&mut import), Some(1));
        wait_for_output(&cluster, cause, 1);
        wait_for_output(&cluster, "not safe to switch", count);
    }
}

const REJECTED: &str = "READONLY an unfinished import owns the cluster";
const PROBLEM: &str = "an unfinished import owns the cluster, so other writers get READONLY";

#[test]
fn other_writers_are_rejected_until_the_switch() {
    let Some(source) = start_source(Product::Redis7, &[]) else {
        return;
    };
    let cluster = start_cluster(3);
    ask(source.address(), "SET session old EX 9000; RPUSH jobs one");
    let mut import = follow(&cluster, &source, 1);
    let follower = cluster.client_address(cluster.ids_without(cluster.leader())[0]);
    let cli = |command: &str| format!("raftline cli --addr {follower} {command}");
    for write in [
        "SET session new EX 3600",
        "FLUSHALL",
        "BLPOP jobs 1",
        "EVAL \"redis.pcall('DEL', 'session')\" 0",
        "FUNCTION LOAD \"#!lua name=l\nredis.register_function('f', function() end)\"",
    ] {
        expect(&cluster, &cli(write), 1, &[REJECTED]);
    }
    expect(&cluster, &procedure(&source), 1, &[REJECTED]);
    expect(
        &cluster,
        &procedure(&source).replace("--follow", ""),
        1,
        &[REJECTED],
    );
    assert_eq!(ask(follower, "EVAL return(redis.call('GET','session')) 0"), "old");
    assert_eq!(
        ask(
            follower,
            "PUBLISH c m; CONFIG SET databases 20; MULTI; LLEN jobs; EXEC"
        ),
        "[1]"
    );
    expect(&cluster, "raftline status", 1, &[PROBLEM]);
    wait_for("readiness", SOON, || {
        cluster.readyz(1).contains("200").then_some(())
    });

    signal(&cluster, &import, "INT");
    assert_eq!(exit_code(&mut import), Some(0));
    expect(&cluster, "raftline import --abort", 0, &["nothing was deleted"]);
    assert_same(source.address(), follower);
    assert_eq!(ask(follower, "SET session new GET"), "old");
    assert!(!ask(follower, "STATUS").contains(PROBLEM));
}

#[test]
fn a_hangup_leaves_a_problem_until_the_import_is_finished() {
    let Some(source) = start_source(Product::Redis7, &[]) else {
        return;
    };
    let cluster = start_cluster(1);
    ask(source.address(), "SET lock a EX 9000");
    // The tests themselves may run under nohup.
    let mut import = spawn(
        &cluster,
        1,
        &format!("env --default-signal=HUP {}", procedure(&source)),
    );
    wait_for_output(&cluster, "caught up", 1);
    signal(&cluster, &import, "HUP");
    assert_eq!(exit_code(&mut import), Some(1));
    wait_for_output(&cluster, "received SIGHUP", 1);
    wait_for_output(&cluster, "until you run raftline import --finish", 1);
    expect(&cluster, "raftline status", 1, &[PROBLEM, "--finish"]);
    expect(&cluster, "raftline import --finish", 0, &["accepts writes"]);
    assert!(!cluster.page(1).contains(PROBLEM));
    assert_same(source.address(), cluster.client_address(1));
}

#[test]
fn a_superseded_import_changes_nothing_and_is_not_safe_to_switch() {
    let Some(source) = start_source(Product::Redis7, &[]) else {
        return;
    };
    let cluster = start_cluster(1);
    ask(source.address(), "SET order open");
    let mut idle = follow(&cluster, &source, 1);
    expect(&cluster, "raftline import --abort", 0, &["deleted 1 key"]);
    let mut busy = follow(&cluster, &source, 2);
    signal(&cluster, &idle, "INT");
    assert_eq!(exit_code(&mut idle), Some(1));
    expect(&cluster, "raftline cli SET order paid", 1, &[REJECTED]);
    expect(
        &cluster,
        "raftline import --finish; raftline cli SET order paid",
        0,
        &[],
    );
    ask(source.address(), "DEL order");
    assert_eq!(exit_code(&mut busy), Some(1));
    wait_for_output(&cluster, "not safe to switch: this import no longer owns", 2);
    assert_eq!(ask(cluster.client_address(1), "GET order"), "paid");
}

#[test]
fn an_incomplete_copy_can_only_be_aborted() {
    let Some(source) = start_source(Product::Redis7, &[]) else {
        return;
    };
    let cluster = start_cluster(1);
    ask(
        source.address(),
        &format!("MSET short v {} v", "k".repeat(70_000)),
    );
    for command in [&procedure(&source), "raftline import --finish", "raftline status"] {
        expect(&cluster, command, 1, &["incomplete", "raftline import --abort"]);
    }
    expect(&cluster, "raftline import --abort", 0, &["deleted 1 key"]);
    assert_eq!(ask(cluster.client_address(1), "SET mine v; DBSIZE"), "1");
}

#[test]
fn finish_releases_held_expiries_that_no_import_owns() {
    let cluster = Cluster::builder(1).start().flushed();
    let (copy, time) = (cluster.client_address(1), 4_000_000_000_000_u64);
    ask(copy, &format!("SET held v PXAT {}", time + (1 << 45)));
    expect(&cluster, "raftline import --finish", 0, &["have their TTLs"]);
    assert_eq!(ask(copy, "PEXPIRETIME held"), time.to_string());
}

#[test]
fn a_source_that_lacks_slots_is_never_safe_to_switch() {
    let arguments = [
        "--cluster-enabled",
        "yes",
        "--cluster-require-full-coverage",
        "no",
    ];
    let Some(source) = start_source(Product::Redis7, &arguments) else {
        return;
    };
    let (cluster, address, command) = (start_cluster(1), source.address(), procedure(&source));
    ask(address, "CLUSTER ADDSLOTSRANGE 0 5460");
    wait_for("Redis to serve its slots", SOON, || {
        ask(address, "CLUSTER INFO")
            .contains("cluster_state:ok")
            .then_some(())
    });
    ask(address, "SET b v");
    let third = "has only 5461 of the 16384 slots";
    expect(
        &cluster,
        &command.replace("--follow", "--single-server"),
        0,
        &["imported 1 key;", third],
    );
    expect(
        &cluster,
        &command.replace("--follow", ""),
        1,
        &[third, "--single-server"],
    );
    expect(&cluster, &command, 1, &["nothing was imported", third]);

    ask(address, "CLUSTER ADDSLOTSRANGE 5461 16383");
    for (count, (change, code)) in (1..).zip([("PING", 0), ("CLUSTER DELSLOTS 7", 1)]) {
        ask(cluster.client_address(1), "FLUSHALL");
        let mut import = follow(&cluster, &source, count);
        ask(address, change);
        signal(&cluster, &import, "INT");
        assert_eq!(exit_code(&mut import), Some(code));
    }
    wait_for_output(&cluster, "not safe to switch", 1);
    wait_for_output(&cluster, "has only 16383 of", 1);
}

#[test]
fn exports_backups_and_restores_report_an_unfinished_import() {
    let Some(source) = start_source(Product::Redis7, &[]) else {
        return;
    };
    let mut cluster = start_cluster(1);
    let (address, copy) = (source.address(), cluster.client_address(1));
    ask(
        address,
        "SET lock a EX 9000; HSET hash a 1; HEXPIRE hash 9000 FIELDS 1 a",
    );
    drop(follow(&cluster, &source, 1));
    for command in [
        "export lines",
        "export --stale stale",
        "export --format rdb rdb",
        "backup saved",
        "inspect saved",
    ] {
        expect(
            &cluster,
            &format!("raftline {command}"),
            0,
            &["from an unfinished import"],
        );
    }
    cluster.kill_9(1);
    let data = cluster.data_folder(1);
    std::fs::remove_dir_all(&data).unwrap();
    expect(
        &cluster,
        &format!("raftline restore saved --data-dir {}", data.display()),
        0,
        &["from an unfinished import"],
    );
    cluster.restart(1);
    cluster.leader();
    expect(&cluster, "raftline cli DEL lock", 1, &[REJECTED]);
    expect(&cluster, "raftline import --finish", 0, &["accepts writes"]);
    assert_same(address, copy);
    for file in ["lines", "stale", "rdb", "saved"] {
        expect(
            &cluster,
            &format!("raftline cli FLUSHALL; raftline import {file}"),
            0,
            &[],
        );
        assert_same(address, copy);
    }
}

/// Follows a server while `write` runs, and compares the copy with it.
fn assert_followed(product: Product, write: impl FnOnce(&mut Connection)) -> Option<Cluster> {
    let (source, cluster) = (start_source(product, &[])?, start_cluster(1));
    let mut import = follow(&cluster, &source, 1);
    write(&mut connect(source.address()));
    signal(&cluster, &import, "INT");
    wait_for("the import to end", 4 * SOON, || import.0.try_wait().unwrap());
    wait_for_output(&cluster, "safe to switch: the cluster has all data", 1);
    assert_same_except(
        source.address(),
        cluster.client_address(1),
        &["seen-time", "active-time"],
    );
    Some(cluster)
}

#[test]
fn an_oversized_transaction_is_applied_in_parts() {
    assert_followed(Product::Redis7, |source| {
        let script = b"for n = 1, 70000 do redis.call('SET', n, 1) redis.call('DEL', n - 9) end return 1";
        assert_eq!(show(&call(source, &[b"EVAL", script, b"0"])), "1");
        let members = String::from_iter((0..135_009).map(|n| format!(" {n}")));
        assert_eq!(
            send(source, &format!("SADD s{members}; SPOP s 135000; SCARD s")),
            "9"
        );
    });
}

#[test]
fn commands_with_thousands_of_arguments_are_followed() {
    let list =
        |item: &str, count| String::from_iter((1..=count).map(|n: u32| item.replace('#', &n.to_string())));
    let (ids, pairs) = (list(" #-0", 9000), list(" # f#", 4500));
    assert_followed(Product::Redis8, |source| {
        let script = b"for n = 1, 9009 do redis.call('XADD', 'IDS', n, 'f', 1) end";
        call(source, &[b"EVAL", script, b"0"]);
        let after_move = |command| format!("MULTI; LMOVE list list LEFT RIGHT; {command}; EXEC");
        for commands in [
            format!("BITFIELD bits{}", list(" SET u8 #0 #", 2100)),
            format!(
                "BITFIELD bits overflow SAT{}",
                list(" GET u8 0 INCRBY u8 #0 99", 2100)
            ),
            "XGROUP CREATE IDS IDS 0; XREADGROUP GROUP IDS c COUNT 2000 STREAMS IDS >".into(),
            format!("XACKDEL IDS IDS IDS 9000{ids}; XDELEX IDS DELREF IDS 9000{ids}"),
            format!(
                "LPUSH list{ids}; PFADD distinct{ids}; SET {} v EX 9000",
                "k".repeat(64 << 10)
            ),
            format!(
                "MSETNX{pairs} 1 again; MSETEX 4500{pairs} EX 9000; DEL{}",
                list(" #", 4490)
            ),
            after_move(format!("ZADD ranks GT CH{pairs}")),
            after_move(format!("HSETEX hash EX 9000 FIELDS 4500{pairs}")),
            after_move(format!("XADD wide 1{pairs}")),
        ] {
            send(source, &commands);
        }
    });
}

#[test]
fn a_library_may_use_the_name_that_valkey_has_for_redis() {
    let library =
        b"#!lua name=l\nserver.register_function('f', function() return server.call('INCR', 'n') end)";
    let load = |source: &mut Connection| drop(call(source, &[b"FUNCTION", b"LOAD", library]));
    if let Some(cluster) = assert_followed(Product::Valkey, load) {
        let calls = "FCALL f 0; FCALL f 0; EVAL return(server.call('INCR','n')) 0";
        assert_eq!(ask(cluster.client_address(1), calls), "3");
    }
}
