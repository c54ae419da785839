//! A full cache evicts what was used longest ago, and little else.

use std::time::{Duration, Instant};

use raftline::kv::FeatureLevel;
use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::wait::{SOON, wait_for, wait_until};
use support::workload::{put, put_eventually};

use super::{assert_all_fit, assert_lacks_memory, info_number, pipeline, start_with_defaults};

const CONTAINER_BYTES: u64 = 128 << 20;

/// A client of a follower, in the database 1 of a cluster that evicts from there.
fn use_as_cache(cluster: &Cluster) -> Client {
    let mut client = cluster.client(cluster.follower());
    put(
        &mut client,
        "CONFIG SET cache-databases 1 maxmemory-policy allkeys-lru",
    );
    put(&mut client, "SELECT 1");
    client
}

fn write_pages(client: &mut Client, numbers: std::ops::Range<usize>, len: usize) {
    let value = "v".repeat(len);
    pipeline(client, numbers.map(|n| format!("SET page:{n} {value} EX 3600")));
}

fn keys(client: &mut Client) -> i64 {
    match client.call("DBSIZE").unwrap() {
        Reply::Integer(count) => count,
        other => panic!("{other:?}"),
    }
}

/// `evicted_keys`, once it has stopped changing. What a member frees after a load can count as overhead until its
/// allocator returns it. The member measures that over two seconds, and reports it within another.
fn settled_evictions(client: &mut Client) -> u64 {
    let mut last = (0, Instant::now());
    wait_for("eviction to end", SOON, || {
        let evicted = info_number(client, "evicted_keys");
        if evicted != last.0 {
            last = (evicted, Instant::now());
        }
        (last.1.elapsed() > Duration::from_secs(5)).then_some(evicted)
    })
}

#[test]
fn keys_that_any_node_reads_or_that_were_just_written_outlast_old_ones_with_a_longer_ttl() {
    let cluster = Cluster::builder(3).steady().start();
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let (mut writer, mut reader) = (cluster.client(leader), cluster.client(follower));
    put_eventually(
        &mut writer,
        "CONFIG SET maxmemory 4mb maxmemory-policy volatile-lru",
    );
    put(&mut writer, "SET permanent v");
    pipeline(&mut writer, (0..20).map(|n| format!("SET hot:{n} v EX 300")));
    for round in 0..60 {
        assert_eq!(
            writer.call(&format!("SET lock:{round} me NX EX 60")).unwrap(),
            Reply::ok()
        );
        write_pages(&mut writer, round * 100..round * 100 + 100, 2000);
        assert_eq!(
            writer.call(&format!("EXISTS lock:{round}")).unwrap(),
            Reply::Integer(1)
        );
        for n in 0..20 {
            assert_eq!(
                reader.call(&format!("GET hot:{n}")).unwrap(),
                Reply::text("v"),
                "{round}"
            );
        }
    }
    assert!(info_number(&mut writer, "evicted_keys") > 3000);
    assert_eq!(reader.call("GET permanent").unwrap(), Reply::text("v"));
}

#[test]
fn the_policy_is_that_of_the_database_of_the_connection() {
    let cluster = Cluster::start(3);
    cluster.await_level(FeatureLevel::LATEST.0);
    let mut client = use_as_cache(&cluster);
    for (db, policy) in [(1, "allkeys-lru"), (0, "noeviction")] {
        put(&mut client, &format!("SELECT {db}"));
        let setting = client.call("CONFIG GET maxmemory-policy").unwrap().into_texts();
        assert_eq!(setting, ["maxmemory-policy", policy]);
        for line in ["INFO memory", "EVAL \"return redis.call('INFO', 'memory')\" 0"] {
            let info = format!("{:?}", client.call(line).unwrap());
            assert!(info.contains(&format!("maxmemory_policy:{policy}")), "{info}");
        }
    }
}

#[test]
fn large_pages_take_the_same_memory_on_every_node_and_never_stop_a_queue() {
    let cluster = start_with_defaults(CONTAINER_BYTES);
    let mut client = use_as_cache(&cluster);
    let mut producer = cluster.client(cluster.follower());
    for n in 0..300 {
        write_pages(&mut client, n * 10..n * 10 + 10, 70_000);
        assert_eq!(
            producer.call("RPUSH jobs job").unwrap(),
            Reply::Integer(n as i64 + 1)
        );
    }
    assert!(keys(&mut client) * 70_000 > 36 << 20, "{}", keys(&mut client));
    assert_all_fit(&cluster);
}

fn send_failing_requests(client: &mut Client) {
    for command in ["EVAL_RO", "EVAL"] {
        assert_lacks_memory(client, &format!("{command} \"return #string.rep('v', 2e8)\" 0"));
    }
    // The follower has about enough memory to receive it, so either limit may be the one that rejects it.
    let reply = client.call(&format!("SET large {}", "v".repeat(40 << 20)));
    let reply = format!("{:?}", reply.unwrap());
    assert!(
        reply.contains("limits.max_resident_memory") || reply.contains("used memory > 'maxmemory'"),
        "{reply:.200}"
    );
}

#[test]
fn under_maxmemory_a_failed_request_evicts_no_key_at_all() {
    let cluster = start_with_defaults(CONTAINER_BYTES);
    let mut client = use_as_cache(&cluster);
    put(&mut client, "CONFIG SET maxmemory 8mb");
    write_pages(&mut client, 0..500, 20_000);
    let before = settled_evictions(&mut client);
    send_failing_requests(&mut client);
    assert_eq!(client.call("SETRANGE k 8000000 v").unwrap().code(), Some("OOM"));
    assert!(before > 0);
    assert_eq!(settled_evictions(&mut client), before);
    cluster.assert_all_run();
}

#[test]
fn a_batch_or_a_large_value_evicts_about_its_size_and_a_failed_request_nothing() {
    let cluster = start_with_defaults(CONTAINER_BYTES);
    let mut client = use_as_cache(&cluster);
    write_pages(&mut client, 0..50_000, 2000);
    let full = keys(&mut client);
    assert!(full > 22_000, "{full}");
    let batch: String = (0..2500)
        .map(|n| format!(" batch:{n} {}", "v".repeat(2000)))
        .collect();
    put(&mut client, &format!("MSET{batch}"));
    assert!(
        keys(&mut client) > full / 10 * 9,
        "{} of {full}",
        keys(&mut client)
    );

    let before = settled_evictions(&mut client);
    send_failing_requests(&mut client);
    // The code and the stacks that the first scripts make resident displace a few hundred keys.
    let evicted = settled_evictions(&mut client) - before;
    assert!(evicted < 1000, "{evicted} of {full}");

    put(&mut client, &format!("SET large {}", "v".repeat(8 << 20)));
    assert!(
        keys(&mut client) > full / 10 * 7,
        "{} of {full}",
        keys(&mut client)
    );
    wait_until("a full cache to be no problem", SOON, || {
        let status = format!("{:?}", client.call("STATUS").unwrap());
        (!status.contains("PROBLEM")).then_some(()).ok_or(status)
    });
    assert_all_fit(&cluster);
}

#[test]
fn a_full_cache_serves_a_large_set_and_a_bitmap() {
    let cluster = start_with_defaults(CONTAINER_BYTES);
    let mut client = use_as_cache(&cluster);
    write_pages(&mut client, 0..5000, 20_000);
    settled_evictions(&mut client);
    let full = keys(&mut client);
    let ids: String = (0..100_000).map(|id| format!(" {id}")).collect();
    assert_eq!(
        client.call(&format!("SADD ids{ids}")).unwrap(),
        Reply::Integer(100_000)
    );
    assert_eq!(client.call("SETBIT bits 100000000 1").unwrap(), Reply::Integer(0));
    assert_eq!(client.call("EXISTS ids bits").unwrap(), Reply::Integer(2));
    assert!(keys(&mut client) > full / 2, "{} of {full}", keys(&mut client));
    assert_all_fit(&cluster);
}

#[test]
fn a_restarted_node_does_not_pretend_to_have_turned_eviction_off() {
    let mut cluster = Cluster::builder(3).steady().start();
    cluster.await_level(FeatureLevel::LATEST.0);
    put(&mut cluster.client(1), "CONFIG SET maxmemory-policy allkeys-lru");
    (1..=3).for_each(|id| cluster.kill_9(id));
    cluster.restart(1);
    cluster.answering(1);
    let reply = cluster.call(1, "CONFIG SET maxmemory-policy noeviction");
    assert_eq!(reply.code(), Some("CLUSTERDOWN"));
}
