//! The measurements in `benches/README.md`, each on three real `raftline serve` processes with default timers:
//!
//! ```sh
//! alias measure='cargo run --release --features measuring --example measure --'
//! measure failover     # the longest gap between two acknowledged writes
//! measure latency      # one client's writes beside fdatasync on the same disk
//! measure throughput   # 64 clients, through the leader and through all nodes
//! measure idle         # processor time of nodes with nothing to do
//! measure restart      # a million keys: a snapshot, and a restart
//! measure membership   # nodes come, go, and come back wiped; 16 clients notice?
//! measure catch-up     # a follower cut off for a million writes, and what others pay
//! measure install      # stale reads while a snapshot of a million keys is installed
//! measure feeds        # what 1000 change feeds on a node cost its writers
//! measure overload     # three times the load that the cluster can bear
//! measure connections  # ten thousand clients of one node
//! measure scale        # a million keys: memory, rates, snapshots, restarts
//! measure scale-10m    # ten million keys: some 15 GB of memory in all
//! measure values       # large values beside the disk alone
//! measure tails        # the slowest writes at half the best rate, DURATION=10m
//! measure pauses       # pauses and elections while commands run at their limits
//! measure endurance    # backlogs and faults on nearly full nodes, DURATION=30m
//! measure costs        # what a write takes: time, system calls, wake-ups, bytes
//! measure growth       # rates, times and memory as all of it grows, and growth.svg
//! measure distance     # catch-up rates at round trips of 0 and 20 ms
//! measure import       # a million keys: `raftline import` beside a pipeline
//! measure shards       # three shards beside one cluster: CPU, memory, directory
//! measure split        # how long a million keys are unavailable during a split
//! measure amplification amplification-4gb    # disk bytes per stored byte
//! ```
//!
//! The nodes write below the folder for temporary files (`TMPDIR`), which should be on the disk in question.
//! `RAFTLINE_TEST_BINARY` names another server binary to measure.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use raftline::unstable::base::rng::Rng;
use support::client::{Client, Reply};
use support::cluster::{Builder, Cluster};
use support::process::{cpu_time, resident_bytes};
use support::tools::raftline;
use support::wait::{SOON, let_pass, wait_for};
use support::workload::{write_all, write_gaps};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

mod connections;
mod costs;
mod disk;
mod endurance;
mod feeds;
mod growth;
mod import;
mod members;
mod overload;
mod pauses;
mod scale;
mod shards;
mod snapshots;
mod split;
mod tails;

const VALUE_BYTES: usize = 128;

fn main() {
    build();
    let measurements: [(&str, fn()); 25] = [
        ("failover", failover),
        ("latency", latency),
        ("throughput", throughput),
        ("idle", idle),
        ("restart", restart),
        ("membership", members::membership),
        ("catch-up", members::catch_up),
        ("install", members::install),
        ("feeds", feeds::feeds),
        ("overload", overload::overload),
        ("connections", connections::connections),
        ("scale", scale::scale),
        ("scale-10m", scale::scale_10m),
        ("values", scale::values),
        ("tails", tails::tails),
        ("pauses", pauses::pauses),
        ("endurance", endurance::endurance),
        ("costs", costs::costs),
        ("growth", growth::growth),
        ("amplification", snapshots::amplification),
        ("amplification-4gb", snapshots::amplification_4gb),
        ("import", import::import),
        ("shards", shards::shards),
        ("split", split::split),
        ("distance", snapshots::distance),
    ];
    let wanted: Vec<String> = std::env::args().skip(1).collect();
    for name in &wanted {
        match measurements.iter().find(|(known, _)| known == name) {
            Some((_, measure)) => measure(),
            None => panic!(
                "{name}? There are: {}",
                measurements.map(|(known, _)| known).join(", ")
            ),
        }
    }
    assert!(
        !wanted.is_empty(),
        "what? There are: {}",
        measurements.map(|(known, _)| known).join(", ")
    );
}

/// An example does not bring the binary up to date by itself. Not run by cargo: what is there is measured.
fn build() {
    if let Some(cargo) = std::env::var_os("CARGO")
        && std::env::var_os("RAFTLINE_TEST_BINARY").is_none()
    {
        let manifest = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");
        let mut build = Command::new(cargo);
        let program = raftline();
        let directory = program.parent().unwrap().file_name().unwrap().to_str().unwrap();
        let profile = if directory == "debug" { "dev" } else { directory };
        build.args([
            "build",
            "--profile",
            profile,
            "--bin",
            "raftline",
            "--manifest-path",
            manifest,
        ]);
        // What `cargo run` says of this package would count as a change to some crates, and build them anew each time.
        for (name, _) in std::env::vars_os() {
            let of_this_package = name == "CARGO_MANIFEST_DIR" || name == "OUT_DIR";
            if of_this_package || name.to_string_lossy().starts_with("CARGO_PKG_") {
                build.env_remove(name);
            }
        }
        let status = build.status();
        assert!(status.unwrap().success(), "the binary does not build");
    }
    assert!(
        raftline().exists(),
        "{} is missing: cargo build --release",
        raftline().display()
    );
}

fn cluster() -> Cluster {
    cluster_with("256MiB")
}

/// So many nodes, to be configured further. Those of the tests have smaller files than nodes have by default.
fn builder(nodes: u64) -> Builder {
    Cluster::builder(nodes).set("storage", "segment_size = \"64MiB\"")
}

/// Three nodes that take a snapshot at the latest when the log behind the last one is larger than so much.
fn cluster_with(snapshot_log_bytes: &str) -> Cluster {
    let cluster = builder(3)
        .set("storage", &format!("snapshot_log_bytes = {snapshot_log_bytes:?}"))
        .set("storage", "fixed_snapshot_interval = true")
        .start();
    cluster.whole();
    println!("three nodes below {}", cluster.folder().display());
    cluster
}

/// The value below which half of them are.
fn median<T: Copy + PartialOrd>(values: &[T]) -> T {
    percentile(values, 50)
}

fn percentile<T: Copy + PartialOrd>(values: &[T], percent: usize) -> T {
    let mut sorted = values.to_vec();
    sorted.sort_by(|a, b| a.partial_cmp(b).unwrap());
    sorted[(sorted.len() * percent / 100).min(sorted.len() - 1)]
}

/// What happens to the leader.
#[derive(Clone, Copy, Debug)]
enum Event {
    Sigterm,
    Kill9,
    Sigstop,
}

/// One client writes through a follower all the time, while the leader goes.
fn failover() {
    const ROUNDS: usize = 20;
    let mut cluster = cluster();
    println!("longest gap between two acknowledged writes through a follower, {ROUNDS} rounds, ms:");
    println!("{:>8} {:>8} {:>8} {:>8}", "", "median", "min", "max");
    for event in [Event::Sigterm, Event::Kill9, Event::Sigstop] {
        let gaps: Vec<f64> = (0..ROUNDS)
            .map(|_| failover_round(&mut cluster, event).as_secs_f64() * 1e3)
            .collect();
        let name = format!("{event:?}");
        println!(
            "{name:>8} {:>8.1} {:>8.1} {:>8.1}",
            median(&gaps),
            percentile(&gaps, 0),
            percentile(&gaps, 100)
        );
    }
}

fn failover_round(cluster: &mut Cluster, event: Event) -> Duration {
    cluster.whole();
    let old = cluster.leader();
    let others = cluster.ids_without(old);
    let gaps = write_gaps(cluster.client_address(others[0]), || match event {
        Event::Sigterm => drop(cluster.terminate(old)),
        Event::Kill9 => cluster.kill_9(old),
        Event::Sigstop => cluster.stop(old),
    });
    match event {
        Event::Sigstop => cluster.cont(old),
        Event::Sigterm | Event::Kill9 => cluster.restart(old),
    }
    gaps[0]
}

/// One client's writes through the leader; after each one, as much is written and synced by this process.
fn latency() {
    const WRITES: usize = 3000;
    const WARM_UP: usize = 200;
    const RECORD_BYTES: usize = 160;
    let cluster = cluster();
    let mut client = cluster.client(cluster.leader());
    let file = zeroed_file(cluster.folder().join("floor"), (WRITES + WARM_UP) * RECORD_BYTES).unwrap();
    let value = "v".repeat(VALUE_BYTES);
    let (mut writes, mut syncs) = (vec![], vec![]);
    for n in 0..WRITES + WARM_UP {
        let start = Instant::now();
        assert_eq!(
            client.call(&format!("SET latency:{n} {value}")).unwrap(),
            Reply::ok()
        );
        writes.push(start.elapsed());
        let start = Instant::now();
        file.write_all_at(&[7; RECORD_BYTES], (n * RECORD_BYTES) as u64)
            .unwrap();
        file.sync_data().unwrap();
        syncs.push(start.elapsed());
    }
    let (writes, syncs) = (&writes[WARM_UP..], &syncs[WARM_UP..]);
    println!(
        "{WRITES} writes of {VALUE_BYTES} bytes, one client, beside fdatasync of {RECORD_BYTES} bytes, µs:"
    );
    println!("{:>10} {:>8} {:>8}", "", "median", "p99");
    for (name, times) in [("write", writes), ("fdatasync", syncs)] {
        println!(
            "{name:>10} {:>8} {:>8}",
            median(times).as_micros(),
            percentile(times, 99).as_micros()
        );
    }
    println!(
        "ratio of the medians: {:.2}",
        median(writes).as_secs_f64() / median(syncs).as_secs_f64()
    );
}

/// A file written through once, as a segment of the log is before it is used.
fn zeroed_file(path: PathBuf, bytes: usize) -> io::Result<File> {
    let mut file = OpenOptions::new().create_new(true).write(true).open(path)?;
    file.write_all(&vec![0; bytes])?;
    file.sync_all()?;
    Ok(file)
}

/// 64 connections, each with one write under way.
fn throughput() {
    const RUNS: usize = 5;
    let cluster = cluster();
    let leader = vec![cluster.client_address(cluster.leader())];
    let all = cluster.addresses();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    println!("acknowledged writes/s of {VALUE_BYTES} bytes, 64 connections, {RUNS} runs:");
    println!("{:>14} {:>8} {:>8} {:>8}", "", "median", "min", "max");
    let mut rates = [vec![], vec![]];
    for _ in 0..RUNS {
        for (addresses, rates) in [&leader, &all].into_iter().zip(&mut rates) {
            rates.push(runtime.block_on(closed_loop(addresses)));
        }
    }
    for (name, rates) in ["to the leader", "to all nodes"].into_iter().zip(&rates) {
        println!(
            "{name:>14} {:>8.0} {:>8.0} {:>8.0}",
            median(rates),
            percentile(rates, 0),
            percentile(rates, 100)
        );
    }
    assert_eq!(
        vec![cluster.client_address(cluster.leader())],
        leader,
        "the leader changed meanwhile"
    );
}

/// Writes a second from 64 connections that each wait for a reply before they write again.
async fn closed_loop(addresses: &[SocketAddr]) -> f64 {
    const CONNECTIONS: usize = 64;
    const WARM_UP: Duration = Duration::from_secs(1);
    const TIME: Duration = Duration::from_secs(5);
    let count = AtomicU64::new(0);
    let connections = (0..CONNECTIONS).map(|n| write_forever(addresses[n % addresses.len()], n, &count));
    let work = futures::future::try_join_all(connections);
    let measured = async {
        tokio::time::sleep(WARM_UP).await;
        let (before, start) = (count.load(Ordering::Relaxed), Instant::now());
        tokio::time::sleep(TIME).await;
        (count.load(Ordering::Relaxed) - before) as f64 / start.elapsed().as_secs_f64()
    };
    tokio::select! {
        failed = work => panic!("a connection failed: {failed:?}"),
        rate = measured => rate,
    }
}

async fn write_forever(address: SocketAddr, connection: usize, count: &AtomicU64) -> io::Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let request = format!("SET load:{connection} {}\n", "v".repeat(VALUE_BYTES));
    loop {
        write_one(&mut stream, &request).await?;
        count.fetch_add(1, Ordering::Relaxed);
    }
}

/// One write, to the end of its reply.
async fn write_one(stream: &mut TcpStream, request: &str) -> io::Result<()> {
    let mut reply = [0; 256];
    stream.write_all(request.as_bytes()).await?;
    let mut read = 0;
    while read == 0 || reply[read - 1] != b'\n' {
        match stream.read(&mut reply[read..]).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            more => read += more,
        }
    }
    if !reply.starts_with(b"+OK") {
        return Err(io::Error::other(
            String::from_utf8_lossy(&reply[..read]).into_owned(),
        ));
    }
    Ok(())
}

/// Nobody is connected, nothing is written. Fails if a node uses more CPU time than the manual states.
fn idle() {
    const WINDOW: Duration = Duration::from_secs(30);
    const PROMISED_PERCENT: f64 = 1.0;
    let cluster = cluster();
    let leader = cluster.leader();
    let before: Vec<Duration> = cluster
        .ids()
        .iter()
        .map(|id| cpu_time(cluster.pid(*id)))
        .collect();
    let_pass(WINDOW);
    println!("processor time in {WINDOW:?} with nothing to do, percent of one core:");
    for (id, before) in cluster.ids().into_iter().zip(before) {
        let used = cpu_time(cluster.pid(id)) - before;
        let percent = 100.0 * used.as_secs_f64() / WINDOW.as_secs_f64();
        println!(
            "node {id} ({}): {percent:.2}",
            if id == leader { "leader" } else { "follower" }
        );
        assert!(
            percent < PROMISED_PERCENT,
            "under {PROMISED_PERCENT} % is the documented limit"
        );
    }
}

/// What snapshots cost: the time to take one, what writes notice of it, and how long until a node that was killed
/// serves linearizable reads again. Ends with an error when a restart takes longer than it may.
fn restart() {
    const KEYS: usize = 1_000_000;
    const READY: Duration = Duration::from_secs(3);
    let mut cluster = cluster();
    let leader = cluster.leader();
    let start = Instant::now();
    load(&mut cluster.client(leader), KEYS);
    println!(
        "{KEYS} keys of {VALUE_BYTES} bytes: {:.1} s to load",
        start.elapsed().as_secs_f64()
    );
    let resident = |cluster: &Cluster| resident_bytes(cluster.pid(leader)) >> 20;
    println!("memory of the leader: {} MiB", resident(&cluster));
    let quiet = longest_gap(&cluster, leader, || let_pass(Duration::from_secs(3)));
    let mut taken = Duration::ZERO;
    let mut busy = Duration::ZERO;
    let peak = members::peak_bytes(cluster.pid(leader), || {
        busy = longest_gap(&cluster, leader, || taken = take_snapshot(&cluster, leader));
    });
    println!("snapshot on the leader: {:.2} s", taken.as_secs_f64());
    println!("longest gap between two writes: {quiet:.1?} before, {busy:.1?} meanwhile");
    println!(
        "memory of the leader: {} MiB at most meanwhile, {} MiB afterwards",
        peak >> 20,
        resident(&cluster)
    );
    let node = cluster.follower();
    take_snapshot(&cluster, node);
    for _ in 0..3 {
        let ready = ready_again_after(&mut cluster, node);
        println!(
            "restart until the first linearizable read: {:.2} s",
            ready.as_secs_f64()
        );
        assert!(ready < READY, "a node is ready within {READY:?}");
    }
}

/// How long a node that is killed takes from its start to its first linearizable read.
fn ready_again_after(cluster: &mut Cluster, node: u64) -> Duration {
    cluster.kill_9(node);
    let start = Instant::now();
    cluster.restart(node);
    wait_for("a read", SOON * 10, || {
        let mut client = Client::connect(cluster.client_address(node), SOON).ok()?;
        matches!(
            client.call(&format!("STRLEN {}", key(7))),
            Ok(Reply::Integer(128))
        )
        .then_some(())
    });
    start.elapsed()
}

/// The value of a metric on a page of `/metrics`.
fn metric(page: &str, name: &str) -> f64 {
    let value = page
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.expect(name).parse().unwrap()
}

/// The name of a key, as `raftline bench` has it.
fn key(n: u64) -> String {
    format!("key:{n:012}")
}

/// A value that no other one resembles: of equal ones a snapshot would be a twentieth as large.
fn value(n: u64) -> String {
    let mut rng = Rng::new(n);
    (0..VALUE_BYTES / 16)
        .map(|_| format!("{:016x}", rng.next_u64()))
        .collect()
}

fn load(client: &mut Client, keys: usize) {
    write_all(
        client,
        (0..keys as u64).map(|n| format!("SET {} {}", key(n), value(n))),
    );
}

/// How long it takes until there is a snapshot of what is applied now.
fn take_snapshot(cluster: &Cluster, id: u64) -> Duration {
    let (start, applied) = (Instant::now(), cluster.status(id).unwrap().applied);
    let reply = cluster.call(id, "RAFT SNAPSHOT");
    assert!(
        reply == Reply::ok() || reply.code() == Some("UNKNOWNRESULT"),
        "{reply:?}"
    );
    wait_for("a snapshot", SOON * 10, || {
        cluster
            .status(id)
            .filter(|status| status.snapshot_index >= applied)
    });
    start.elapsed()
}

/// Waits until the log of a node begins behind an index, so that who stands there needs the snapshot.
fn wait_for_log_after(cluster: &Cluster, id: u64, index: u64) {
    wait_for("a log that begins later", SOON, || {
        let status = cluster.status(id)?;
        (status.first_index > index + 1).then_some(())
    });
}

/// 64 connections, each with one write under way, to so many keys in turn.
async fn write_keys_until(stopped: &AtomicBool, address: SocketAddr, count: &AtomicU64, keys: u64) {
    const CONNECTIONS: usize = 64;
    let next = AtomicU64::new(0);
    let write = async |_| -> io::Result<()> {
        let mut stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        while !stopped.load(Ordering::Relaxed) {
            let n = next.fetch_add(1, Ordering::Relaxed);
            let line = format!("SET {} {}\n", key(n % keys), value(n));
            write_one(&mut stream, &line).await?;
            count.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    };
    futures::future::try_join_all((0..CONNECTIONS).map(write))
        .await
        .unwrap();
}

/// The longest time between two acknowledged writes of one client while something happens.
fn longest_gap(cluster: &Cluster, id: u64, event: impl FnOnce()) -> Duration {
    write_gaps(cluster.client_address(id), event)[0]
}
