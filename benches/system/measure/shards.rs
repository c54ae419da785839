//! Three shards beside an unsharded cluster: CPU per request, each node's share of the data, and directory traffic.
//!
//! All four leaders get the same paced load at the same time, so the machine's noise affects them alike. The load is
//! sent in fixed batches, because the size of a batch determines much of a request's cost.

use std::thread;
use std::time::{Duration, Instant};

use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::process::{cpu_time, resident_bytes};
use support::wait::let_pass;

use crate::{VALUE_BYTES, builder, median, percentile};

const SHARDS: usize = 3;
const ROUNDS: usize = 15;
const ROUND: Duration = Duration::from_secs(1);
const BATCHES_PER_ROUND: u32 = 100;
/// The keys that each leader has while its CPU time is measured.
const LOADED_KEYS: usize = 10_000;
const FILL_BATCH: usize = 250;

pub fn shards() {
    let setting = |name, default| std::env::var(name).map_or(default, |text| text.parse().expect(name));
    let (count, batch): (usize, usize) = (setting("KEYS", 300_000), setting("BATCH", 64));
    let (shards, unsharded) = (builder(3).start_shards(SHARDS), builder(3).start());
    let clusters: Vec<&Cluster> = [&unsharded].into_iter().chain(shards.iter()).collect();
    print_directory_traffic(&shards);
    let keys = divide(&unsharded, count);
    println!("a leader's CPU time per request, in µs; median of {ROUNDS} rounds, in batches of {batch}:");
    println!("    requests/s unsharded   shard  ratio (quartiles)");
    for command in ["SET", "GET"] {
        print_cpu(&clusters, &keys, command, batch);
    }
    drop((shards, unsharded));

    // New processes, whose memory holds nothing from the load above.
    let (shards, unsharded) = (builder(3).start_shards(SHARDS), builder(3).start());
    print_shares(&unsharded, &shards, &keys);
}

/// All keys, and then those of each shard.
fn divide(cluster: &Cluster, count: usize) -> Vec<Vec<String>> {
    let mut client = cluster.client(cluster.leader());
    let all: Vec<_> = (0..count as u64).map(crate::key).collect();
    let mut keys = vec![Vec::new(); SHARDS];
    for chunk in all.chunks(FILL_BATCH) {
        for (key, slot) in chunk.iter().zip(exchange(&mut client, "CLUSTER KEYSLOT", chunk)) {
            let Reply::Integer(slot) = slot else {
                panic!("{slot:?}")
            };
            let shard = (1..SHARDS)
                .filter(|n| 16384 * n / SHARDS <= slot as usize)
                .count();
            keys[shard].push(key.clone());
        }
    }
    keys.insert(0, all);
    keys
}

/// Sends the command for all keys in one write, and returns the replies.
fn exchange(client: &mut Client, command: &str, keys: &[String]) -> Vec<Reply> {
    let value = if command == "SET" {
        "v".repeat(VALUE_BYTES)
    } else {
        String::new()
    };
    let lines: Vec<_> = keys
        .iter()
        .map(|key| format!("{command} {key} {value}"))
        .collect();
    client.send(&lines.join("\n")).unwrap();
    let replies = keys.iter().map(|_| client.receive().unwrap());
    replies
        .inspect(|reply| assert_eq!(reply.code(), None, "{reply:?}"))
        .collect()
}

fn print_cpu(clusters: &[&Cluster], keys: &[Vec<String>], command: &str, batch: usize) {
    let (mut alone, mut sharded, mut ratios, mut rates) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    // The first two rounds warm up.
    for round in 0..ROUNDS + 2 {
        let leaders = clusters.iter().map(|cluster| (cluster, cluster.leader()));
        let leaders: Vec<_> = leaders
            .map(|(cluster, id)| (cluster.client(id), cluster.pid(id)))
            .collect();
        let start = Instant::now();
        let (used, sent): (Vec<f64>, Vec<f64>) = thread::scope(|scope| {
            let mut threads = Vec::new();
            for (n, ((client, pid), keys)) in leaders.into_iter().zip(keys).enumerate() {
                // The leaders take turns within each interval, in an order that rotates.
                let turn = ((n + round) % clusters.len()) as f64 / clusters.len() as f64;
                let start = start + (ROUND / BATCHES_PER_ROUND).mul_f64(turn);
                threads.push(scope.spawn(move || load(client, pid, command, keys, batch, start)));
            }
            threads.into_iter().map(|thread| thread.join().unwrap()).collect()
        });
        if round >= 2 {
            let mean = used[1..].iter().sum::<f64>() / SHARDS as f64;
            alone.push(used[0]);
            sharded.push(mean);
            ratios.push(mean / used[0]);
            rates.push(median(&sent) / start.elapsed().as_secs_f64());
        }
    }
    let [rate, alone, sharded] = [rates, alone, sharded].map(|values| median(&values));
    let [low, ratio, high] = [25, 50, 75].map(|percent| percentile(&ratios, percent));
    println!("{command} {rate:>10.0} {alone:>9.2} {sharded:>7.2} {ratio:>6.3} ({low:.3} to {high:.3})");
}

/// Sends one round to a leader, or as much as it takes in time. Returns its CPU µs per request, and their number.
fn load(
    mut client: Client,
    pid: u32,
    command: &str,
    keys: &[String],
    batch: usize,
    start: Instant,
) -> (f64, f64) {
    let (before, mut sent) = (cpu_time(pid), 0.0);
    let batches = keys[..keys.len().min(LOADED_KEYS)].chunks_exact(batch).cycle();
    for (number, keys) in (0..BATCHES_PER_ROUND).zip(batches) {
        let_pass((start + ROUND * number / BATCHES_PER_ROUND).saturating_duration_since(Instant::now()));
        sent += exchange(&mut client, command, keys).len() as f64;
        if start.elapsed() > ROUND {
            break;
        }
    }
    (
        cpu_time(pid).saturating_sub(before).as_secs_f64() * 1e6 / sent,
        sent,
    )
}

fn print_shares(unsharded: &Cluster, shards: &[Cluster], keys: &[Vec<String>]) {
    let whole = fill(unsharded, &keys[0]);
    let [all_keys, data, resident] =
        [0, 1, 2].map(|at| median(&whole.iter().map(|node| node[at]).collect::<Vec<_>>()));
    println!(
        "an unsharded node: {all_keys} keys, {:.1} MB of data, {:.1} MB more resident than when empty",
        data / 1e6,
        resident / 1e6
    );
    println!("shard node   keys   data resident");
    for (shard, (cluster, keys)) in (1..).zip(shards.iter().zip(&keys[1..])) {
        for (id, node) in (1..).zip(fill(cluster, keys)) {
            let [keys, data, resident] =
                [node[0] / all_keys, node[1] / data, node[2] / resident].map(|share| share * 100.0);
            println!("{shard:>5} {id:>4} {keys:>5.1}% {data:>5.1}% {resident:>7.1}%");
        }
    }
}

/// Writes the keys. Returns each node's keys, bytes of data, and growth in resident bytes.
fn fill(cluster: &Cluster, keys: &[String]) -> Vec<[f64; 3]> {
    let resident = |id| resident_bytes(cluster.pid(id)) as f64;
    let empty: Vec<_> = cluster.ids().into_iter().map(|id| (id, resident(id))).collect();
    let mut client = cluster.client(cluster.leader());
    for chunk in keys.chunks(FILL_BATCH) {
        exchange(&mut client, "SET", chunk);
    }
    cluster.whole();
    let node = |(id, empty)| {
        [
            cluster.answering(id).keys as f64,
            metric(cluster, id, "raftline_bytes"),
            resident(id) - empty,
        ]
    };
    empty.into_iter().map(node).collect()
}

fn print_directory_traffic(shards: &[Cluster]) {
    let read = || -> Vec<(Instant, f64)> {
        let nodes = shards
            .iter()
            .flat_map(|shard| shard.ids().into_iter().map(move |id| (shard, id)));
        nodes
            .map(|(shard, id)| {
                (
                    Instant::now(),
                    metric(shard, id, "raftline_shard_directory_bytes_total"),
                )
            })
            .collect()
    };
    let before = read();
    let_pass(Duration::from_secs(10));
    let rates = read()
        .into_iter()
        .zip(before)
        .map(|(new, old)| (new.1 - old.1) / (new.0 - old.0).as_secs_f64());
    let rates: Vec<_> = rates.collect();
    println!(
        "directory: {:.0} bytes/s sent and received by a node (median), {:.0} sent by all {} nodes",
        median(&rates),
        rates.iter().sum::<f64>() / 2.0,
        rates.len()
    );
}

fn metric(cluster: &Cluster, id: u64, name: &str) -> f64 {
    crate::metric(&cluster.http(id, "/metrics"), name)
}
