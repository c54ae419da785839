//! Many keys, and large values.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use support::bench::bench;
use support::client::Client;
use support::cluster::Cluster;
use support::process::resident_bytes;
use support::wait::{SOON, let_pass, wait_for};

use crate::disk::floor;
use crate::{
    VALUE_BYTES, builder, cluster, load, longest_gap, median, members, ready_again_after, take_snapshot,
};

const ROUNDS: usize = 3;
/// For stalls of writes.
const STALL: Duration = Duration::from_millis(20);
/// A node gives freed memory back once a minute.
const GIVEN_BACK: Duration = Duration::from_secs(61);

/// A million keys.
pub fn scale() {
    keys(1_000_000);
}

/// Ten million keys: some 4 GB of memory for each node, and a Redis beside them.
pub fn scale_10m() {
    keys(10_000_000);
}

/// Memory, rates, snapshots and restarts of nodes that hold so many keys.
fn keys(count: usize) {
    println!("-- {count} keys of {VALUE_BYTES} bytes");
    rates_of("with next to nothing in it", &cluster(), 10_000);
    let mut cluster = cluster();
    let leader = cluster.leader();
    let empty = resident_bytes(cluster.pid(leader));
    let start = Instant::now();
    load(&mut cluster.client(leader), count);
    println!(
        "loaded in {:.1} s by one client, 2000 deep",
        start.elapsed().as_secs_f64()
    );
    let redis = bytes_per_key_of_redis(cluster.folder(), count);
    let print_memory = |when: &str, cluster: &Cluster, id: u64| {
        let ours = resident_bytes(cluster.pid(id)).saturating_sub(empty) as f64 / count as f64;
        match redis {
            Some(redis) => println!(
                "{ours:.0} bytes of memory per key {when}, {redis:.0} in Redis: {:.2} times; goal 1.5",
                ours / redis
            ),
            None => println!("{ours:.0} bytes of memory per key {when}; there is no redis-server"),
        }
    };
    print_memory("with the log in memory", &cluster, leader);
    snapshots(&mut cluster, leader, count);
    let_pass(GIVEN_BACK);
    print_memory("a minute after a snapshot", &cluster, leader);
    let node = cluster.ids_without(cluster.leader())[0];
    take_snapshot(&cluster, node);
    let restarts: Vec<Duration> = (0..ROUNDS)
        .map(|_| ready_again_after(&mut cluster, node))
        .collect();
    println!(
        "restart until the first linearizable read: {:.2} s, median of {ROUNDS}",
        median(&restarts).as_secs_f64()
    );
    print_memory("after a restart", &cluster, node);
    rates_of("with all keys", &cluster, count);
}

/// Keys that are there are read, and new ones written, by 64 connections with 16 requests under way on each.
fn rates_of(when: &str, cluster: &Cluster, count: usize) {
    let leader = cluster.client_address(cluster.leader());
    if cluster.status(cluster.leader()).unwrap().keys == 0 {
        load(&mut cluster.client(cluster.leader()), count);
    }
    let reads = bench(
        leader,
        &format!("-c 64 -p 16 --reads 100 --keys {count} --warmup 1s -d 3s"),
    );
    // Hardly one of so many names comes twice. Not for long: an empty store would not be empty any more.
    let inserts = bench(
        leader,
        "-c 64 -p 16 --keys 1000000000000 --warmup 200ms -d 1s --seed 9",
    );
    println!(
        "{when}: {:.0} reads/s, {:.0} inserts/s",
        reads.rate(),
        inserts.rate()
    );
}

/// How long a snapshot takes, and what a client that writes all the time notices when it is taken and when it is sent.
fn snapshots(cluster: &mut Cluster, leader: u64, count: usize) {
    let print_gap = |when: &str, gap: Duration| {
        println!(
            "longest time between two writes of a client {when}: {:.1} ms; goal {}",
            gap.as_secs_f64() * 1e3,
            STALL.as_millis()
        );
    };
    print_gap(
        "with nothing else to do",
        longest_gap(cluster, leader, || let_pass(Duration::from_secs(3))),
    );
    let mut taken = Duration::ZERO;
    let gap = longest_gap(cluster, leader, || taken = take_snapshot(cluster, leader));
    println!("a snapshot takes {:.2} s", taken.as_secs_f64());
    print_gap("while it is taken", gap);
    let learner = cluster.join();
    let mut sent = Duration::ZERO;
    let gap = longest_gap(cluster, leader, || {
        let start = Instant::now();
        members::change(cluster, leader, &cluster.add_command(learner));
        wait_for("a node that holds the keys", SOON * 10, || {
            cluster
                .status(learner)
                .filter(|status| status.keys >= count as u64)
        });
        sent = start.elapsed();
    });
    println!("a new node holds the keys after {:.2} s", sent.as_secs_f64());
    print_gap("while it is sent", gap);
    members::change(cluster, leader, &format!("RAFT REMOVE {learner}"));
    cluster.kill_9(learner);
}

/// `None` where there is no `redis-server`. It writes nothing to the disk.
fn bytes_per_key_of_redis(folder: &Path, count: usize) -> Option<f64> {
    let address = TcpListener::bind("127.0.0.1:0")
        .and_then(|free| free.local_addr())
        .unwrap();
    let redis = Redis::start(address, folder)?;
    let mut client = wait_for("redis-server", SOON, || Client::connect(address, SOON).ok());
    let empty = resident_bytes(redis.0.id());
    load(&mut client, count);
    Some((resident_bytes(redis.0.id()) - empty) as f64 / count as f64)
}

/// A process that ends with its owner.
struct Redis(Child);

impl Redis {
    fn start(address: SocketAddr, folder: &Path) -> Option<Redis> {
        let child = Command::new("redis-server")
            .args(["--port", &address.port().to_string(), "--save", ""])
            .args(["--bind", "127.0.0.1", "--dir"])
            .arg(folder)
            .stdout(Stdio::null())
            .spawn();
        child.ok().map(Redis)
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Large values beside the disk alone. Three nodes write to the same disk here, so a third of the floor is what there
/// is for each, but they sync many values at once and the floor each by itself.
pub fn values() {
    const CLIENTS: usize = 16;
    const TIME: Duration = Duration::from_secs(5);
    println!("large values, {CLIENTS} clients, beside write and fdatasync of as much, one after the other");
    let cluster = builder(3).set("limits", "max_request = \"2MiB\"").start();
    let leader = cluster.client_address(cluster.leader());
    println!(
        "{:>8} {:>14} {:>14} {:>6}",
        "", "raftline MB/s", "the disk MB/s", "ratio"
    );
    for (name, bytes) in [("16KiB", 16 << 10), ("1MiB", 1 << 20)] {
        let runs: Vec<(f64, f64)> = (0..ROUNDS)
            .map(|_| {
                let load = format!("-c {CLIENTS} --value-size {name} --keys 64 --warmup 1s -d 5s");
                let syncs = floor(cluster.folder(), bytes, TIME, Duration::ZERO).len();
                let megabytes = |per_second: f64| per_second * bytes as f64 / 1e6;
                (
                    megabytes(bench(leader, &load).rate()),
                    megabytes(syncs as f64 / TIME.as_secs_f64()),
                )
            })
            .collect();
        let (ours, disk): (Vec<f64>, Vec<f64>) = runs.into_iter().unzip();
        let (ours, disk) = (median(&ours), median(&disk));
        println!("{name:>8} {ours:>14.1} {disk:>14.1} {:>6.2}", ours / disk);
    }
}
