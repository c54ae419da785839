//! Stored states that each need their own node: open offers and reservations, recorded pops, evictions, a proxy's
//! writes and a shard.
//!
//! Each is a subdirectory of a release's [`stored`](super::stored) data, and is recorded in the same way.

use std::fs;
use std::path::Path;

use raftline::kv::FeatureLevel;
use serde_json::json;
use support::client::{Client, Reply};
use support::cluster::{Builder, Cluster};
use support::files::copy;
use support::sidecar::Sidecar;
use support::snapshots::small_log;
use support::tools::raftline;
use support::wait::{SOON, wait_for, wait_until};
use support::workload::{put, write_all};

use super::stored::{directory_of, install};
use super::{Release, inspect, run, v0_1_3, v0_1_4, v0_1_5, v0_1_6, v0_1_7};
use crate::blocking::block;

struct Scene {
    name: &'static str,
    builder: Builder,
    /// Returns the clients that stay connected until the node is killed.
    write: fn(&Cluster) -> Vec<Client>,
    /// For `raftline restore`.
    options: &'static [&'static str],
    check: fn(&Cluster),
}

impl Scene {
    fn assert_opens_whole(&self, release: &Release) {
        let stored = directory_of(release).join(self.name);
        if !stored.exists() {
            self.record(release, &stored);
            panic!(
                "recorded {}: commit it, and run this test again",
                stored.display()
            );
        }
        let mut cluster = self.builder.clone().start();
        install(&stored, &mut cluster);
        let backup = stored.join("backup");
        for is_restored in [false, true] {
            if is_restored {
                cluster.wipe(1);
                let restore = [
                    &["restore", backup.to_str().unwrap()],
                    self.options,
                    &["--data-dir"],
                ];
                run(&raftline(), &restore.concat(), &cluster.data_folder(1));
            }
            cluster.restart(1);
            cluster.leader();
            cluster.await_level(FeatureLevel::LATEST.0);
            (self.check)(&cluster);
            cluster.kill_9(1);
        }
    }

    fn record(&self, release: &Release, into: &Path) {
        let old = release.binary().expect("recording needs the released binary");
        let mut cluster = self.builder.clone().program(&old).start();
        cluster.await_level(release.level.0);
        let _clients = (self.write)(&cluster);
        cluster.kill_9(1);
        let (data, backup) = (cluster.data_folder(1), into.join("backup"));
        fs::create_dir_all(into).unwrap();
        copy(&data, &into.join("data"));
        run(
            &old,
            &["backup", "--stale", "--data-dir", data.to_str().unwrap()],
            &backup,
        );
        let expected = json!({ "data": inspect(&old, &data), "backup": inspect(&old, &backup) });
        fs::write(into.join("expected.json"), format!("{expected:#}\n")).unwrap();
    }
}

/// Leaves an offer or a reservation for a waiter of each kind, and a waiter without one. A script keeps the node from
/// accepting them.
fn leave_offers(cluster: &Cluster) -> Vec<Client> {
    put(&mut cluster.client(1), "XGROUP CREATE stream workers $ MKSTREAM");
    let mut clients = Vec::from(["BLPOP jobs 0", "BLPOP idle 0"].map(|command| block(cluster, 1, command)));
    put(&mut cluster.client(1), "SET waiters logged");
    put(&mut cluster.client(1), "RAFT SNAPSHOT");
    let commands = [
        "BLMOVE jobs running LEFT RIGHT 0",
        "BZPOPMIN due 0",
        "XREADGROUP GROUP workers first BLOCK 0 STREAMS stream >",
    ];
    clients.extend(commands.map(|command| block(cluster, 1, command)));
    let push = "MULTI\nRPUSH jobs 1 2 3\nZADD due 1 a 2 b\nXADD stream 1-1 job 1\nSET pushed 1\nEXEC";
    // The first script holds the push back until the second is queued behind it.
    let script = "EVAL \"while true do end\" 0";
    for request in [script, push, script] {
        clients.push(cluster.client(1));
        clients.last_mut().unwrap().send(request).unwrap();
        (0..10).for_each(|_| drop(cluster.call(1, "DBSIZE")));
    }
    put(&mut cluster.client(1), "SCRIPT KILL");
    wait_for("the offers", SOON, || {
        (cluster.call(1, "EXISTS pushed") == Reply::Integer(1)).then_some(())
    });
    clients
}

fn leave_offers_in_snapshot(cluster: &Cluster) -> Vec<Client> {
    let clients = leave_offers(cluster);
    put(&mut cluster.client(1), "RAFT SNAPSHOT");
    clients
}

/// Every offered element is back in its key, and no waiter of the old process takes another.
fn assert_offers_returned(cluster: &Cluster) {
    let texts = |command| cluster.call(1, command).into_texts();
    wait_until("the offered jobs", SOON, || {
        let mut jobs = texts("LRANGE jobs 0 -1");
        // Offers of level 4 keep their order only if one entry returns them all.
        jobs.sort();
        (jobs == ["1", "2", "3"]).then_some(()).ok_or(jobs)
    });
    assert_eq!(cluster.call(1, "EXISTS running"), Reply::Integer(0));
    assert_eq!(texts("ZRANGE due 0 -1"), ["a", "b"]);
    let read = cluster.call(1, "XREADGROUP GROUP workers second STREAMS stream >");
    assert!(format!("{read:?}").contains("1-1"), "{read:?}");
    assert_eq!(cluster.call(1, "RPUSH idle 4"), Reply::Integer(1));
    assert_eq!(texts("BLPOP idle 30"), ["idle", "4"]);
}

#[test]
fn offers_in_the_log_return() {
    Scene {
        name: "offers-in-log",
        builder: small_log(1),
        write: leave_offers,
        options: &[],
        check: assert_offers_returned,
    }
    .assert_opens_whole(&v0_1_3::RELEASE);
}

#[test]
fn offers_in_the_snapshot_return() {
    Scene {
        name: "offers-in-snapshot",
        builder: small_log(1),
        write: leave_offers_in_snapshot,
        options: &[],
        check: assert_offers_returned,
    }
    .assert_opens_whole(&v0_1_3::RELEASE);
}

#[test]
fn reserved_elements_stay_in_their_keys_and_in_order() {
    assert_order_is_kept(
        &v0_1_4::RELEASE,
        ["reservations-in-log", "reservations-in-snapshot"],
    );
}

#[test]
fn ordered_offers_return_in_order() {
    assert_order_is_kept(&v0_1_5::RELEASE, ["offers-in-log", "offers-in-snapshot"]);
    assert_order_is_kept(&v0_1_6::RELEASE, ["offers-in-log", "offers-in-snapshot"]);
    assert_order_is_kept(&v0_1_7::RELEASE, ["offers-in-log", "offers-in-snapshot"]);
}

fn assert_order_is_kept(release: &Release, [in_log, in_snapshot]: [&'static str; 2]) {
    let scene = Scene {
        name: in_log,
        builder: small_log(1),
        write: leave_offers,
        options: &[],
        check: |cluster| {
            assert_offers_returned(cluster);
            assert_eq!(cluster.call(1, "LRANGE jobs 0 -1").into_texts(), ["1", "2", "3"]);
        },
    };
    scene.assert_opens_whole(release);
    let scene = Scene {
        name: in_snapshot,
        write: leave_offers_in_snapshot,
        ..scene
    };
    scene.assert_opens_whole(release);
}

fn await_unconfirmed_pops(cluster: &Cluster, count: usize) {
    let line = format!("unconfirmed_pops:{count}");
    wait_until(&line, SOON, || {
        let stats = cluster.call(1, "INFO stats").into_texts();
        stats.contains(&line).then_some(()).ok_or(stats)
    });
}

/// Leaves a recorded pop of each type in the snapshot, and another in the log. Their replies wait behind a large one
/// that the client does not read, so the node cannot confirm them.
fn leave_pops(cluster: &Cluster) -> Vec<Client> {
    put(
        &mut cluster.client(1),
        "CONFIG SET delivery at-least-once delivery-except sem:*",
    );
    let mut clients = Vec::new();
    for part in ["snapshot", "log"] {
        for line in [
            "RPUSH @:list confirmed 1 2 3",
            "LPOP @:list",
            "ZADD @:zset 1.5 a 2 b",
            "SADD @:set a",
            "EXPIRE @:set 3000000000",
        ] {
            assert_eq!(cluster.call(1, &line.replace('@', part)).code(), None, "{line}");
        }
        await_unconfirmed_pops(cluster, clients.len());
        for pop in ["LPOP @:list 2", "ZPOPMIN @:zset", "SPOP @:set"] {
            let mut client = cluster.client(1);
            let large = "EVAL \"return string.rep('x', 400000)\" 0";
            client
                .send(&format!("{large}\n{}", pop.replace('@', part)))
                .unwrap();
            clients.push(client);
            await_unconfirmed_pops(cluster, clients.len());
        }
        if part == "snapshot" {
            put(&mut cluster.client(1), "RAFT SNAPSHOT");
        }
    }
    clients
}

fn assert_pops_returned(cluster: &Cluster) {
    let settings = cluster
        .call(1, "CONFIG GET delivery delivery-except")
        .into_texts();
    assert_eq!(
        settings,
        ["delivery", "at-least-once", "delivery-except", "sem:*"]
    );
    await_unconfirmed_pops(cluster, 0);
    for part in ["snapshot", "log"] {
        let call = |line: &str| cluster.call(1, &line.replace('@', part));
        assert_eq!(call("LRANGE @:list 0 -1").into_texts(), ["1", "2", "3"]);
        assert_eq!(call("ZRANGE @:zset 0 -1").into_texts(), ["a", "b"]);
        assert_eq!(call("ZCOUNT @:zset 1.5 1.5"), Reply::Integer(1));
        assert_eq!(call("SMEMBERS @:set").into_texts(), ["a"]);
        let ttl = call("TTL @:set");
        assert!(matches!(ttl, Reply::Integer(1_000_000..)), "{ttl:?}");
    }
}

#[test]
fn recorded_pops_return_once_with_their_order_scores_and_expiry() {
    let scene = Scene {
        name: "pops",
        builder: small_log(1),
        write: leave_pops,
        options: &[],
        check: assert_pops_returned,
    };
    for release in [&v0_1_6::RELEASE, &v0_1_7::RELEASE] {
        scene.assert_opens_whole(release);
        // The pops have removed both sets, so only their records can bring those back.
        let backup = directory_of(release).join("pops/backup");
        assert_eq!(inspect(&raftline(), &backup)["keys"], 4);
    }
}

/// Writes more to the cache than the memory limit allows, and returns the number of its keys.
fn overfill_cache(cluster: &Cluster, prefix: &str) -> Reply {
    let (mut client, value) = (cluster.client(1), "v".repeat(1000));
    put(&mut client, "SELECT 1");
    write_all(
        &mut client,
        (0..50).map(|n| format!("SET {prefix}:{n} {value} EX 3000000000")),
    );
    client.call("DBSIZE").unwrap()
}

fn leave_evictions(cluster: &Cluster, settings: &str) -> Vec<Client> {
    put(&mut cluster.client(1), &format!("CONFIG SET {settings}"));
    put(&mut cluster.client(1), "MSET permanent kept size Integer(00)");
    overfill_cache(cluster, "snapshot");
    put(&mut cluster.client(1), "RAFT SNAPSHOT");
    overfill_cache(cluster, "log");
    let mut cache = cluster.client(1);
    put(&mut cache, "SELECT 1");
    wait_for("a size whose write evicts nothing", SOON, || {
        let size = cache.call("DBSIZE").unwrap();
        put(&mut cluster.client(1), &format!("SET size {size:?}"));
        (cache.call("DBSIZE").unwrap() == size).then_some(())
    });
    Vec::new()
}

fn assert_evicts(cluster: &Cluster) {
    let mut cache = cluster.client(1);
    put(&mut cache, "SELECT 1");
    let size = cache.call("DBSIZE").unwrap();
    assert_eq!(cluster.call(1, "GET size"), Reply::text(format!("{size:?}")));
    for size in [size, overfill_cache(cluster, "new")] {
        assert!(matches!(size, Reply::Integer(1..50)), "{size:?}");
    }
    assert_eq!(cluster.call(1, "GET permanent"), Reply::text("kept"));
}

#[test]
fn a_cache_keeps_its_evictions_and_continues_to_evict() {
    Scene {
        name: "cache",
        builder: small_log(1).set("limits", "max_memory = \"40KiB\""),
        write: |cluster| leave_evictions(cluster, "cache-databases 1"),
        options: &[],
        check: assert_evicts,
    }
    .assert_opens_whole(&v0_1_3::RELEASE);
}

#[test]
fn a_stored_policy_keeps_its_evictions_and_continues_to_evict() {
    let scene = Scene {
        name: "policy",
        builder: small_log(1),
        write: |cluster| leave_evictions(cluster, "maxmemory 40kb maxmemory-policy volatile-lru"),
        options: &[],
        check: assert_evicts,
    };
    scene.assert_opens_whole(&v0_1_4::RELEASE);
    scene.assert_opens_whole(&v0_1_5::RELEASE);
    scene.assert_opens_whole(&v0_1_6::RELEASE);
    scene.assert_opens_whole(&v0_1_7::RELEASE);
}

#[test]
fn writes_through_a_proxy_and_configured_cache_databases_are_kept() {
    let write = |cluster: &Cluster| {
        let old = v0_1_7::RELEASE.binary().unwrap();
        let proxy = Sidecar::start_from(&old, &cluster.addresses(), &[]).ready();
        let mut client = proxy.client();
        for _ in 0..2 {
            put(&mut cluster.client(1), "RAFT SNAPSHOT");
            for line in ["INCR count", "RPUSH jobs a b", "BLPOP jobs 0"] {
                assert_eq!(client.call(line).unwrap().code(), None, "{line}");
            }
        }
        // The configured value applies only when it changes, so this one must outlast a restart.
        put(&mut client, "CONFIG SET cache-databases 2");
        vec![client]
    };
    let check = |cluster: &Cluster| {
        assert_eq!(cluster.call(1, "GET count"), Reply::text("2"));
        assert_eq!(cluster.call(1, "LRANGE jobs 0 -1").into_texts(), ["a", "b"]);
        put(&mut cluster.client(1), "SET after start");
        assert_eq!(cluster.call(1, "CONFIG GET cache-databases").into_texts()[1], "2");
    };
    let scene = Scene {
        name: "proxy",
        builder: small_log(1).set("cluster", "cache_databases = [1]"),
        write,
        options: &[],
        check,
    };
    scene.assert_opens_whole(&v0_1_7::RELEASE);
}

/// The key `b` is in slots 0-8191, and `a` is not.
fn grant_lease(cluster: &Cluster) -> i64 {
    wait_until("a lease", SOON, || {
        match cluster.call(1, "LEASE GRANT 3600000 KEY b") {
            Reply::Integer(id) => Ok(id),
            reply => Err(reply),
        }
    })
}

#[test]
fn a_shard_keeps_its_slots_and_repeats_no_lease() {
    let write = |cluster: &Cluster| {
        put(
            &mut cluster.client(1),
            &format!("SET {{b}}snapshot {}", grant_lease(cluster)),
        );
        put(&mut cluster.client(1), "RAFT SNAPSHOT");
        put(
            &mut cluster.client(1),
            &format!("SET {{b}}log {}", grant_lease(cluster)),
        );
        Vec::new()
    };
    let check = |cluster: &Cluster| {
        let old = cluster.call(1, "MGET {b}snapshot {b}log").into_texts();
        let mut leases: Vec<i64> = old.iter().map(|id| id.parse().unwrap()).collect();
        leases.push(grant_lease(cluster));
        assert!(
            leases.is_sorted_by(|a, b| a < b && (b - a) % 16384 == 0),
            "{leases:?}"
        );
        assert_eq!(cluster.call(1, "SET a 1").code(), Some("CLUSTERDOWN"));
    };
    let scene = Scene {
        name: "shard",
        builder: small_log(1).set("shard", "slots = \"0-8191\""),
        write,
        options: &["--slots", "0-8191"],
        check,
    };
    for release in [
        &v0_1_3::RELEASE,
        &v0_1_4::RELEASE,
        &v0_1_5::RELEASE,
        &v0_1_6::RELEASE,
        &v0_1_7::RELEASE,
    ] {
        scene.assert_opens_whole(release);
        let backup = directory_of(release).join("shard/backup");
        assert_eq!(inspect(&raftline(), &backup)["slots"], "0-8191");
    }
}
