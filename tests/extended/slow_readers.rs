//! Clients that do not read their replies cannot exhaust a node's memory.

use rustix::process::{Pid, Resource, Rlimit, prlimit};
use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::sidecar::Sidecar;
use support::wait::{SOON, wait_for};

const KEYS: usize = 400;
const VALUE_BYTES: usize = 60_000;
const MIB: u64 = 1 << 20;

/// Each reader pins its own 23 MiB version of the data. Together they would exceed the cap.
const READERS: usize = 60;
const MEMORY_CAP: u64 = 1200 * MIB;

fn metric(cluster: &Cluster, name: &str) -> u64 {
    let (page, name) = (cluster.http(1, "/metrics"), format!("raftline_client_{name} "));
    let value = page.lines().find_map(|line| line.strip_prefix(&name));
    value.unwrap().parse().unwrap()
}

/// Makes a new version of each whole value, with a short entry.
fn overwrite_all(writer: &mut Client) {
    let requests: Vec<_> = (0..KEYS)
        .map(|n| format!("BITOP OR app/{n} app/{n} absent"))
        .collect();
    writer.send(&requests.join("\n")).unwrap();
    for _ in requests {
        assert_eq!(writer.receive().unwrap(), Reply::Integer(VALUE_BYTES as i64));
    }
}

#[test]
fn the_oldest_readers_are_disconnected_and_the_node_stays_within_a_memory_cap() {
    let cluster = Cluster::builder(1)
        .set("limits", "max_memory = \"64MiB\"")
        .start();
    let cap = Rlimit {
        current: Some(MEMORY_CAP),
        maximum: Some(MEMORY_CAP),
    };
    prlimit(Pid::from_raw(cluster.pid(1) as i32), Resource::Data, cap).unwrap();
    let (mut writer, value) = (cluster.client(1), "v".repeat(VALUE_BYTES));
    for n in 0..KEYS {
        assert_eq!(writer.call(&format!("SET app/{n} {value}")).unwrap(), Reply::ok());
    }
    let mget = (0..KEYS).fold("MGET".to_string(), |request, n| format!("{request} app/{n}"));
    let mut readers = Vec::new();
    for (n, request) in ["PREFIX app/", &mget, "RANGE a b"]
        .iter()
        .cycle()
        .take(READERS)
        .enumerate()
    {
        let mut reader = cluster.client(1);
        reader.send(request).unwrap();
        assert!(reader.receive_count().unwrap() >= KEYS);
        readers.push(reader);
        overwrite_all(&mut writer);
        assert!(metric(&cluster, "buffered_bytes") < 256 * MIB);
        if n == 8 {
            cluster.told(1, &["disconnecting the oldest slow reader"]);
            wait_for("the metric to show the pinned memory", SOON, || {
                (metric(&cluster, "buffered_bytes") > 100 * MIB).then_some(())
            });
            let last = std::iter::from_fn(|| readers[0].receive().ok()).last().unwrap();
            assert_eq!(last.code(), Some("BUSY"));
        }
    }
    assert!(metric(&cluster, "evicted_total") > 0);
    for _ in 0..2 * KEYS {
        assert!(matches!(readers[READERS - 1].receive().unwrap(), Reply::Text(_)));
    }
    drop(readers);
    wait_for("the memory to be released", SOON, || {
        (metric(&cluster, "pinned_bytes") == 0).then_some(())
    });
}

#[test]
fn readers_of_an_unchanged_element_share_one_copy() {
    let cluster = Cluster::start(1).flushed();
    let value = "v".repeat(3_000_000);
    assert_eq!(
        cluster.call(1, &format!("RPUSH list{}", format!(" {value}").repeat(4))),
        Reply::Integer(4)
    );
    // Each reply exceeds its socket's buffers, and all together exceed the limit on pinned memory.
    let mut readers: Vec<_> = (0..16).map(|_| cluster.client(1)).collect();
    for reader in &mut readers {
        reader.send("LRANGE list 0 -1").unwrap();
        assert_eq!(reader.receive_count().unwrap(), 4);
    }
    let pinned = wait_for("an audit", SOON, || {
        Some(metric(&cluster, "pinned_bytes")).filter(|bytes| *bytes > 0)
    });
    assert!(pinned < 12 * MIB, "{pinned}");
    for reader in &mut readers {
        assert!((0..4).all(|_| reader.receive().unwrap() == Reply::text(&value)));
    }
}

#[test]
#[ignore = "slow"]
fn the_oldest_reader_behind_a_proxy_gets_the_error_and_does_not_resume() {
    let cluster = Cluster::builder(1)
        .set("limits", "max_memory = \"64MiB\"")
        .start();
    let proxy = Sidecar::start(&cluster.addresses(), &[]).ready();
    let (mut writer, mut readers) = (cluster.client(1), Vec::new());
    while metric(&cluster, "evicted_total") == 0 {
        assert!(readers.len() < READERS);
        let value = format!("{:0VALUE_BYTES$}", readers.len());
        for n in 0..KEYS {
            assert_eq!(writer.call(&format!("SET app/{n} {value}")).unwrap(), Reply::ok());
        }
        let mut reader = proxy.client();
        reader.send("PREFIX app/").unwrap();
        assert_eq!(reader.receive_count().unwrap(), 2 * KEYS);
        readers.push(reader);
    }
    let last = std::iter::from_fn(|| readers[0].receive().ok()).last().unwrap();
    assert_eq!(last.code(), Some("BUSY"));
    proxy.await_page("/metrics", "resumptions_total 0\n");
}
