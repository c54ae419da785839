//! Moves from a Redis Cluster, moves into and out of shards, and the report of what a source has besides keys.

use support::cluster::{Cluster, Shards};
use support::datasets::{Product, Server, assert_same_except, call, connect, fill};
use support::wait::{SOON, wait_for};

use super::super::{exit_code, expect, run, wait_for_output};
use super::{ask, follow, procedure, signal, start_built, start_cluster, start_source, write_and_wait};

/// The keys `b`, `c` and `a` belong to the shards 0, 1 and 2.
fn start_shards() -> Shards {
    let builder = Cluster::builder(1).set("limits", "request_timeout = \"16s\"");
    builder.start_shards(3)
}

pub(super) fn wait_for_reply(server: &Server, command: &str, part: &str) {
    wait_for(part, SOON, || {
        ask(server.address(), command).contains(part).then_some(())
    });
}

/// A master with the keys `b` and `c`, one with `a`, and a server without slots.
pub(super) fn start_redis_cluster(product: Product) -> Option<[Server; 3]> {
    let arguments = ["--cluster-enabled", "yes", "--enable-debug-command", "yes"];
    let start = || start_source(product, &arguments);
    let servers = [start()?, start()?, start()?];
    ask(servers[0].address(), "CLUSTER ADDSLOTSRANGE 0 8000 16000 16383");
    ask(servers[1].address(), "CLUSTER ADDSLOTSRANGE 8001 15999");
    for (at, address) in servers.iter().map(Server::address).enumerate() {
        let (ip, epoch) = (address.ip(), at + 1);
        ask(
            address,
            &format!("CONFIG SET cluster-announce-ip {ip} bind-source-addr {ip}"),
        );
        ask(address, &format!("CLUSTER SET-CONFIG-EPOCH {epoch}"));
        for other in servers[..at].iter().map(Server::address) {
            ask(address, &format!("CLUSTER MEET {} {}", other.ip(), other.port()));
        }
    }
    for server in &servers {
        wait_for_reply(server, "CLUSTER INFO", "cluster_state:ok");
    }
    ask(servers[0].address(), "SET b 1; RPUSH c 1 2");
    ask(servers[1].address(), "SET a 1 PXAT 4000000000000");
    Some(servers)
}

fn load_library(server: &Server) {
    let code = b"#!lua name=late\nredis.register_function('two', function() return 2 end)";
    call(&mut connect(server.address()), &[b"FUNCTION", b"LOAD", code]);
}

/// Compares the shards with `source` through an export to another server.
fn assert_exports(shards: &Shards, source: &Server) {
    let target = Server::start(Product::Redis7, &[]).unwrap();
    expect(
        &shards[1],
        &format!("raftline export redis://{}", target.address()),
        0,
        &[],
    );
    assert_same_except(source.address(), target.address(), &["seen-time", "active-time"]);
}

#[test]
fn every_type_moves_through_shards_and_a_missing_shard_fails_the_move() {
    let Some(source) = start_source(Product::Redis7, &[]) else {
        return;
    };
    let mut shards = start_shards();
    fill(source.address());
    ask(source.address(), "SADD open{ 1; SADD a{}b 1; SADD {a}b 1");
    let (import, all) = (
        format!("raftline import redis://{}", source.address()),
        "63 keys and 1 function library",
    );
    expect(&shards[0], &format!("{import} --dry-run"), 0, &[all]);
    expect(&shards[0], &import, 0, &[all]);
    expect(&shards[0], &import, 0, &["imported 0 keys"]);
    for format in ["jsonl", "rdb"] {
        expect(
            &shards[2],
            &format!("raftline export --format {format} file"),
            0,
            &[all],
        );
        for shard in shards.iter() {
            ask(shard.client_address(1), "FCALL one 0; FLUSHALL; FUNCTION FLUSH");
        }
        expect(&shards[2], "raftline import file", 0, &[all]);
    }
    assert_exports(&shards, &source);
    expect(&shards[0], "raftline export --stale part", 1, &["--slots 0-5460"]);
    shards[1].kill_9(1);
    for command in [&import, "raftline export file"] {
        expect(&shards[0], command, 1, &["5461-10921"]);
    }
}

#[test]
fn the_writes_of_one_server_are_split_among_shards() {
    let Some(source) = start_source(Product::Redis7, &[]) else {
        return;
    };
    let shards = start_shards();
    ask(shards[2].client_address(1), "SET a mine");
    expect(
        &shards[0],
        &procedure(&source),
        1,
        &["10922-16383", "needs an empty cluster"],
    );
    ask(shards[2].client_address(1), "DEL a");
    ask(source.address(), "SADD {a}set 1 2; SELECT 3; MSET a 1 b 2");
    let mut import = follow(&shards[0], &source, 1);
    load_library(&source);
    write_and_wait(
        &source,
        "MSET a 1 b 2 c 3 d 4 e 5; DEL c d; SMOVE {a}set {b}set 1; EXPIRE b 9000; RPUSH {d}1 x y; \
         MULTI; INCR a; INCR b; LMOVE {d}1 {d}2 LEFT LEFT; SELECT 3; FLUSHDB; SET c 1; MOVE c 4; EXEC",
    );
    signal(&shards[0], &import, "INT");
    assert_eq!(exit_code(&mut import), Some(0));
    assert_exports(&shards, &source);

    for (count, write, end) in [(2, "RENAME a c", "--finish"), (3, "SWAPDB 0 1", "--abort")] {
        for shard in shards.iter() {
            ask(shard.client_address(1), "FCALL two 0; FLUSHALL; FUNCTION FLUSH");
        }
        let mut import = follow(&shards[0], &source, count);
        ask(source.address(), write);
        assert_eq!(exit_code(&mut import), Some(1));
        wait_for_output(&shards[0], "or import into an unsharded cluster", count - 1);
        expect(
            &shards[1],
            &format!("raftline import {end}"),
            0,
            &["accepts writes"],
        );
    }
    assert_eq!(ask(shards[2].client_address(1), "SET a 1; DBSIZE"), "1");
}

#[test]
fn one_address_imports_and_follows_all_masters_until_a_slot_moves() {
    let Some([first, second, spare]) = start_redis_cluster(Product::Redis7) else {
        return;
    };
    let cluster = start_cluster(1);
    let (copy, once) = (
        cluster.client_address(1),
        procedure(&spare).replace("--follow", ""),
    );
    expect(&cluster, &once, 0, &["imported 3 keys from 2 masters"]);
    ask(copy, "FLUSHALL");
    let mut import = follow(&cluster, &first, 1);
    write_and_wait(&first, "FLUSHALL; MSET {b}1 1 {b}2 2 {b}3 3");
    assert_eq!(ask(copy, "EXISTS a b c"), "1");

    signal(&cluster, &import, "STOP");
    ask(
        first.address(),
        "CLIENT KILL TYPE replica; DEL {b}3; DEBUG CHANGE-REPL-ID",
    );
    signal(&cluster, &import, "CONT");
    wait_for_output(&cluster, "caught up", 2);
    assert_eq!([ask(copy, "DBSIZE"), ask(copy, "EXISTS a {b}1 {b}2")], ["3", "3"]);

    let id = ask(second.address(), "CLUSTER MYID");
    ask(first.address(), &format!("CLUSTER SETSLOT 7 MIGRATING {id}"));
    assert_eq!(exit_code(&mut import), Some(1));
    wait_for_output(&cluster, "are migrating", 1);
    expect(&cluster, &once, 1, &["nothing was imported", "are migrating"]);
    ask(first.address(), "CLUSTER SETSLOT 7 STABLE");
    let lost = format!("the master at {}", second.address());
    drop(second);
    expect(&cluster, &once, 1, &["nothing was imported", &lost]);
}

#[test]
fn a_redis_cluster_is_followed_into_shards_through_a_failover() {
    let Some([first, second, spare]) = start_redis_cluster(Product::Redis7) else {
        return;
    };
    let id = ask(second.address(), "CLUSTER MYID");
    ask(spare.address(), &format!("CLUSTER REPLICATE {id}"));
    wait_for_reply(&spare, "INFO replication", "master_link_status:up");
    let shards = start_shards();
    let mut import = follow(&shards[0], &second, 1);
    load_library(&first);
    load_library(&second);
    assert_eq!(ask(second.address(), "INCR a; WAIT 2 10000"), "2");
    drop(second);
    ask(spare.address(), "CLUSTER FAILOVER TAKEOVER; INCR a");
    ask(first.address(), "INCR b; LPOP c");
    signal(&shards[0], &import, "INT");
    wait_for_output(&shards[0], "the cluster has all data of Redis: 3 keys", 1);
    assert_eq!(exit_code(&mut import), Some(0));
    for (shard, command, reply) in [
        (0, "INCR b", "3"),
        (1, "LPOP c", "2"),
        (1, "FCALL two 0", "2"),
        (2, "INCR a", "4"),
        (2, "PEXPIRETIME a", "4000000000000"),
    ] {
        assert_eq!(ask(shards[shard].client_address(1), command), reply, "{command}");
    }
}

#[test]
fn the_reported_commands_give_the_cluster_the_settings_of_the_source() {
    let Some(source) = start_source(Product::Redis7, &[]) else {
        return;
    };
    let cluster = start_cluster(1);
    ask(
        source.address(),
        "CONFIG SET notify-keyspace-events Ex$ maxmemory-policy allkeys-lru maxmemory 1gb; SELECT 2; SET k v; \
         ACL SETUSER app on >secret ~* +@read +@write; ACL SETUSER ops on >secret ~* &* +@all -config -acl",
    );
    let mut import = follow(&cluster, &source, 1);
    wait_for_output(&cluster, "not copied", 4);
    signal(&cluster, &import, "INT");
    assert_eq!(exit_code(&mut import), Some(0));
    wait_for_output(&cluster, "not copied", 8);

    let dry_run = procedure(&source).replace("--follow", "--dry-run");
    let (_, report) = run(&cluster, 1, &dry_run);
    for (_, command) in report.lines().filter_map(|line| line.split_once("run: ")) {
        expect(&cluster, &format!("PASSWORD=secret; {command}"), 0, &["OK"]);
    }
    assert!(!run(&cluster, 1, &dry_run).1.contains("not copied"));
    expect(&cluster, "raftline cli CONFIG GET cache-databases", 0, &["0 2"]);
    expect(
        &cluster,
        "RAFTLINE_PASSWORD=secret raftline cli --user app SELECT 2",
        1,
        &["NOPERM"],
    );
    expect(
        &cluster,
        &dry_run.replace("://", "://ops:secret@"),
        0,
        &["(CONFIG GET), users (ACL LIST)"],
    );
}

#[test]
fn data_beyond_the_resident_limit_is_reported_beforehand() {
    let Some(source) = start_source(Product::Redis7, &["--enable-debug-command", "yes"]) else {
        return;
    };
    let cluster = start_built(Cluster::builder(1).set("limits", "max_resident_memory = \"80MiB\""));
    wait_for("the first measurement", SOON, || {
        let info = ask(cluster.client_address(1), "INFO memory");
        info.contains("max_resident_memory:83886080").then_some(())
    });
    ask(
        source.address(),
        "DEBUG POPULATE 90 key 1000000; ACL SETUSER default -psync",
    );
    let (command, limit) = (procedure(&source), "limits.max_resident_memory leaves");
    expect(
        &cluster,
        &command.replace("--follow", "--dry-run"),
        1,
        &["would fail", limit],
    );
    expect(&cluster, &command, 1, &["may not fit", limit]);
}

#[test]
fn a_group_that_has_read_everything_has_no_lag() {
    // The distribution's server is older than the others.
    let Some(source) = start_source(Product::System, &[]) else {
        return;
    };
    let cluster = start_cluster(1);
    let round = "XADD s * f v; XREADGROUP GROUP g c STREAMS s >";
    ask(
        source.address(),
        &format!("XGROUP CREATE s g 0 MKSTREAM; {round}"),
    );
    let _import = follow(&cluster, &source, 1);
    write_and_wait(&source, &[round; 3].join(";"));
    let groups = ask(cluster.client_address(1), "XINFO GROUPS s");
    assert!(groups.ends_with(" 0]]"), "{groups}");
}
