//! Runs `raftline bench` and reads its report.

use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};

use crate::process::KillOnDrop;
use crate::tools::raftline;

/// A running `raftline bench`.
pub struct Load(Child);

impl Load {
    /// Starts `raftline bench` with these space-separated arguments.
    pub fn start(address: SocketAddr, arguments: &str) -> Load {
        Load::start_with(Command::new(raftline()), address, arguments)
    }

    /// Like [`Load::start`], with a command that runs `raftline` under a wrapper such as `taskset`.
    pub fn start_with(mut raftline: Command, address: SocketAddr, arguments: &str) -> Load {
        let child = raftline
            .args(["bench", "--json", "--addr", &address.to_string()])
            // A measurement uses the keys of earlier loads.
            .args(["--overwrite-keys", "key:"])
            .args(arguments.split_whitespace())
            .stdout(Stdio::piped())
            .spawn();
        Load(child.unwrap())
    }

    /// Ends it early, without a report.
    pub fn stop(self) {
        drop(KillOnDrop(self.0));
    }

    /// Waits for it to exit, and returns its report.
    pub fn end(self) -> Measured {
        let output = self.0.wait_with_output().unwrap();
        assert!(output.status.success(), "the load did not run");
        Measured(serde_json::from_slice(&output.stdout).unwrap())
    }
}

/// The report of `raftline bench --json`.
pub struct Measured(pub serde_json::Value);

impl Measured {
    /// Requests per second.
    pub fn rate(&self) -> f64 {
        self.0["rate"].as_f64().unwrap()
    }

    /// The number of requests that were rejected or lost with their connection.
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

/// Runs a load to completion. Panics if any request fails.
pub fn bench(address: SocketAddr, arguments: &str) -> Measured {
    let measured = Load::start(address, arguments).end();
    assert_eq!(measured.failed(), 0, "{}", measured.0);
    measured
}
