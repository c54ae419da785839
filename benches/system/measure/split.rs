//! How long the keys are unavailable while `raftline split` divides a shard in two.

use std::process::Command;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use support::client::Reply;
use support::cluster::Cluster;
use support::tools::raftline;
use support::wait::{SOON, let_pass, wait_for};
use support::workload::{Roaming, meanwhile};

use crate::{VALUE_BYTES, builder, load};

/// Each part's slots, and a key in them.
const PARTS: [(&str, &str); 2] = [("0-8191", "b"), ("8192-16383", "a")];
const WRITE_INTERVAL: Duration = Duration::from_millis(10);

pub fn split() {
    let count: usize = std::env::var("KEYS").map_or(1_000_000, |text| text.parse().expect("KEYS"));
    let mut shards = builder(3).start_shards(1);
    load(&mut shards[0].client(shards[0].leader()), count);
    shards[0].whole();
    let parts = PARTS.map(|(slots, _)| shards.add_waiting(slots));
    let writers = parts.map(|part| {
        let addresses = [shards[0].addresses(), shards[part].addresses()].concat();
        Mutex::new((Roaming::new(&addresses, 0), Vec::new()))
    });
    let write = |part: usize| {
        {
            let (client, acknowledged) = &mut *writers[part].lock().unwrap();
            if client.call(&format!("SET {} v", PARTS[part].1)) == Some(Reply::ok()) {
                acknowledged.push(Instant::now());
            }
        }
        let_pass(WRITE_INTERVAL);
    };
    let await_writes = || {
        let now = Instant::now();
        for writer in &writers {
            wait_for("a write", SOON, || {
                writer.lock().unwrap().1.last().filter(|at| **at > now).copied()
            });
        }
    };
    let elapsed = meanwhile(PARTS.len(), write, || {
        await_writes();
        let elapsed = run_tool(&shards);
        await_writes();
        elapsed
    });
    let keys: u64 = parts.iter().map(|part| shards[*part].whole().keys).sum();
    assert_eq!(keys, (count + PARTS.len()) as u64);
    println!("{count} keys of {VALUE_BYTES} bytes: the command took {elapsed:.1?}");
    for ((slots, _), writer) in PARTS.iter().zip(writers) {
        let (_, acknowledged) = writer.into_inner().unwrap();
        let gap = acknowledged
            .windows(2)
            .map(|pair| pair[1] - pair[0])
            .max()
            .unwrap();
        println!("slots {slots} were unavailable for {gap:.1?}");
    }
}

fn run_tool(shards: &[Cluster]) -> Duration {
    let addresses = shards.iter().map(|shard| shard.client_address(1).to_string());
    let start = Instant::now();
    let status = Command::new(raftline())
        .args(["split", "--yes", "--addr"])
        .args(addresses)
        .status();
    assert!(status.unwrap().success());
    start.elapsed()
}
