//! `raftline bench` as the load, and the disk without anything above it.

use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::harness::let_pass;
use crate::{raftline, zeroed_file};

/// A load that runs.
pub struct Load(Child);

impl Load {
    /// Begins at once, with these arguments of `raftline bench`.
    pub fn start(address: SocketAddr, arguments: &str) -> Load {
        let child = Command::new(raftline())
            .args(["bench", "--json", "--addr", &address.to_string()])
            .args(arguments.split_whitespace())
            .stdout(Stdio::piped())
            .spawn();
        Load(child.unwrap())
    }

    /// Waits for its end; what it measured.
    pub fn end(self) -> Measured {
        let output = self.0.wait_with_output().unwrap();
        assert!(output.status.success(), "the load did not run");
        Measured(serde_json::from_slice(&output.stdout).unwrap())
    }
}

/// What `raftline bench --json` says.
pub struct Measured(serde_json::Value);

impl Measured {
    /// Requests per second.
    pub fn rate(&self) -> f64 {
        self.0["rate"].as_f64().unwrap()
    }

    /// What was refused, or lost with its connection.
    pub fn failed(&self) -> u64 {
        self.0["failed"].as_u64().unwrap() + self.0["lost"].as_u64().unwrap()
    }

    /// A latency in ms: `p50`, `p99`, `p99.9`, `max`.
    pub fn latency_ms(&self, name: &str) -> f64 {
        self.0["latency"][name].as_f64().unwrap() / 1e3
    }

    /// The longest latency in ms of each second, from the first one measured.
    pub fn longest_ms(&self) -> Vec<f64> {
        let seconds = self.0["seconds"].as_array().unwrap();
        seconds
            .iter()
            .map(|second| second["max"].as_f64().unwrap() / 1e3)
            .collect()
    }
}

/// A load of a few seconds, in which nothing may fail.
pub fn bench(address: SocketAddr, arguments: &str) -> Measured {
    let measured = Load::start(address, arguments).end();
    assert_eq!(measured.failed(), 0, "{}", measured.0);
    measured
}

/// How long it takes to write so many bytes and sync them, again and again with a pause between, each behind the last
/// one: what a node does to its log with one write at a time.
pub fn floor(folder: &Path, bytes: usize, time: Duration, pause: Duration) -> Vec<Duration> {
    // Like a segment, it is begun again from the front when it is full.
    const FILE_BYTES: usize = 64 << 20;
    let path = folder.join("floor");
    let file = zeroed_file(path.clone(), FILE_BYTES).unwrap();
    let block = vec![7; bytes];
    let (begin, mut times) = (Instant::now(), vec![]);
    for n in 0.. {
        if begin.elapsed() >= time {
            break;
        }
        let start = Instant::now();
        file.write_all_at(&block, (n % (FILE_BYTES / bytes) * bytes) as u64)
            .unwrap();
        file.sync_data().unwrap();
        times.push(start.elapsed());
        let_pass(pause);
    }
    std::fs::remove_file(path).unwrap();
    times
}
