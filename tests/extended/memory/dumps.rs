//! Dumps of a full node.

use std::io::{Read, Write};
use std::net::TcpStream;

use support::client::Reply;
use support::cluster::Cluster;
use support::datasets::{Product, call, connect, show};
use support::workload::put_eventually;

use super::{assert_all_fit, info_number, start_with_defaults};
use crate::daily::dumps::{dump, load};

/// Sets 50 keys to values that do not compress.
fn batch(number: usize, len: usize, noise: &str) -> String {
    let pairs = (0..50).map(|n| format!(" {number}:{n} {}", &noise[n * len..][..len]));
    format!("MSET{}", String::from_iter(pairs))
}

/// A reader that has got the first bytes of its dump.
fn stalled_reader(cluster: &Cluster, id: u64) -> TcpStream {
    let mut reader = TcpStream::connect(cluster.client_address(id)).unwrap();
    reader
        .write_all(b"REPLCONF capa eof rdb-only 1\r\nSYNC\r\n")
        .unwrap();
    let mut head = [0; 16];
    reader.read_exact(&mut head).unwrap();
    assert!(String::from_utf8_lossy(&head).contains("$EOF:"), "{head:?}");
    reader
}

#[test]
#[ignore = "slow"]
fn a_full_node_gives_a_dump_and_survives_readers_that_stall_or_vanish() {
    if Product::Redis7.program().is_none() {
        return;
    }
    let cluster = start_with_defaults(256 << 20);
    let (leader, mut random) = (cluster.leader(), fastrand::Rng::with_seed(1));
    let (mut client, term) = (cluster.client(leader), cluster.answering(leader).term);
    let noise = String::from_iter((0..200_000).map(|_| random.alphanumeric()));
    let is_stored = |n: &usize| client.call(&batch(*n, 4000, &noise)).unwrap().code() != Some("OOM");
    let batches = (0..).take_while(is_stored).count();
    assert!(batches > 400, "{batches}");

    dump(
        Product::Redis7,
        cluster.client_address(leader),
        cluster.folder(),
        &[],
    )
    .unwrap();
    let redis = load(Product::Redis7, cluster.folder());
    let Reply::Integer(count) = client.call("DBSIZE").unwrap() else {
        panic!("no number");
    };
    assert_eq!(
        show(&call(&mut connect(redis.address()), &[b"DBSIZE"])),
        count.to_string()
    );

    drop(stalled_reader(&cluster, leader));
    let readers = [leader, cluster.follower()].map(|id| stalled_reader(&cluster, id));
    // The readers would keep a second copy of all data alive.
    put_eventually(&mut client, "FLUSHALL");
    (0..batches).for_each(|n| put_eventually(&mut client, &batch(n, 3000, &noise)));
    cluster.told(leader, &["disconnecting the oldest slow reader"]);
    assert!(info_number(&mut client, "mem_replies") < 16 << 20);
    assert_eq!(cluster.answering(leader).term, term);
    assert_all_fit(&cluster);
    drop(readers);
    dump(
        Product::Redis7,
        cluster.client_address(leader),
        cluster.folder(),
        &[],
    )
    .unwrap();
}
