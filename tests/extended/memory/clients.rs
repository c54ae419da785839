//! What clients send and request at once may exceed the free memory.

use std::sync::Barrier;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use support::client::Client;
use support::cluster::Cluster;
use support::wait::{SOON, let_pass};
use support::workload::put_eventually;

use super::{
    CONTAINER_BYTES, assert_all_fit, assert_lacks_memory, fill, fill_with, retry, start, start_with_timeout,
};

/// Runs `act` on this many connections to node 1, with the number of each.
fn at_once(cluster: &Cluster, clients: usize, act: impl Fn(&mut Client, usize) + Sync) {
    let (barrier, act) = (&Barrier::new(clients), &act);
    thread::scope(|scope| {
        for n in 0..clients {
            let mut client = Client::connect(cluster.client_address(1), 10 * SOON).unwrap();
            scope.spawn(move || {
                barrier.wait();
                act(&mut client, n);
            });
        }
    });
}

#[test]
#[ignore = "slow"]
fn concurrent_requests_wait_for_each_other() {
    let cluster = start(1);
    fill(&mut cluster.client(1), 11_000, 'a');
    for (clients, len) in [(25, 7 << 20), (200, 900_000)] {
        let line = format!("SET k {}", "v".repeat(len));
        at_once(&cluster, clients, |client, _| put_eventually(client, &line));
    }
    assert_all_fit(&cluster);
}

#[test]
fn concurrent_large_reads_wait_for_each_other() {
    let cluster = start(1);
    fill_with(&mut cluster.client(1), 3000, "redis.call('RPUSH', 'k', v(10000))");
    at_once(&cluster, 40, |client, n| {
        client.send(&format!("LRANGE k 1 {}", 700 + n)).unwrap();
        // Replies accumulate only while the clients are slower than the node.
        let_pass(Duration::from_secs(1));
        assert_eq!(client.receive().unwrap().into_texts().len(), 700 + n);
    });
    assert_all_fit(&cluster);
}

#[test]
#[ignore = "slow"]
fn a_stalled_reader_is_disconnected_before_its_copy_exhausts_the_memory() {
    let cluster = start(1);
    let (mut client, mut stalled) = (cluster.client(1), cluster.client(1));
    fill(&mut client, 13_000, 'a');
    stalled.send("RAFT BACKUP").unwrap();
    assert!(stalled.receive_count().unwrap() > 0);
    fill(&mut client, 13_000, 'b');
    cluster.told(1, &["disconnecting the oldest slow reader"]);
    assert_all_fit(&cluster);
}

#[test]
fn a_read_that_would_copy_shared_strings_is_rejected() {
    let cluster = start(1);
    let mut client = cluster.client(1);
    fill(&mut client, 50, 'a');
    assert_lacks_memory(
        &mut client,
        &format!("MGET{}{}", " key:1".repeat(26_000), " k".repeat(120_000)),
    );
    assert_all_fit(&cluster);
}

/// Each client sends the request this many times before it reads. Returns how many clients got all their replies.
fn pipeline_at_once(cluster: &Cluster, clients: usize, request: &str, depth: usize) -> usize {
    let (pipeline, served) = (vec![request; depth].join("\r\n"), AtomicUsize::new(0));
    at_once(cluster, clients, |client, _| {
        client.send(&pipeline).unwrap();
        let_pass(Duration::from_secs(2));
        let is_served = pipeline
            .lines()
            .all(|_| client.receive().is_ok_and(|reply| reply.code().is_none()));
        served.fetch_add(is_served.into(), Relaxed);
    });
    served.into_inner()
}

#[test]
fn pipelines_wait_for_the_memory_of_their_replies() {
    // The last script waits for all others, which takes minutes on a busy machine.
    let cluster = start_with_timeout(1, CONTAINER_BYTES, "10m");
    let mut client = cluster.client(1);
    fill(&mut client, 6000, 'a');
    retry(&mut client, &format!("HSET h f {}", "v".repeat(30_000)));
    for request in [
        "EVAL \"return string.rep(redis.call('HGET', 'h', 'f'), 15)\" 0",
        "EVAL_RO \"return string.rep(redis.call('HGET', 'h', 'f'), 15)\" 0",
    ] {
        assert_eq!(pipeline_at_once(&cluster, 10, request, 64), 10, "{request}");
    }
    assert_all_fit(&cluster);
}

#[test]
#[ignore = "slow"]
fn a_follower_survives_unread_replies_from_the_leader() {
    let cluster = start(3);
    cluster.make_leader(2);
    fill(&mut cluster.client(2), 11_000, 'a');
    let script = "local t, v = {}, string.rep('v', 200) for n = 1, 2000 do t[n] = v end return t";
    pipeline_at_once(&cluster, 8, &format!("EVAL \"{script}\" 0"), 64);
    assert_all_fit(&cluster);
}
