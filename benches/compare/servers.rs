//! raftline and Valkey side by side, under `redis-benchmark`.

use std::net::SocketAddr;
use std::time::Instant;

use support::cluster::{Builder, Cluster};
use support::process::{cpu_time, resident_bytes};
use support::resp::{Connection, Reply};
use tempfile::TempDir;

use crate::processes::Process;
use crate::{median, raftline, redis, resp};

/// `redis-benchmark` replaces this with a random number of 12 digits.
const RANDOM: &str = "__rand_int__";

/// Three raftline nodes and one Valkey, all newly started.
pub struct Pair {
    pub cluster: Cluster,
    other: (Process, SocketAddr),
    _directory: TempDir,
}

impl Pair {
    pub fn start(builder: Builder) -> Pair {
        let directory = tempfile::tempdir().unwrap();
        Pair {
            other: redis::spawn(directory.path()).expect("the server is on the PATH"),
            cluster: builder.start().flushed(),
            _directory: directory,
        }
    }

    /// For measuring memory: the nodes keep as little of their log as they can.
    pub fn with_small_log() -> Pair {
        Pair::start(raftline::builder().set("storage", "snapshot_log_bytes = \"1MiB\""))
    }

    /// raftline's leader, and Valkey.
    pub fn servers(&self) -> [Server; 2] {
        let other = Server {
            address: self.other.1,
            pid: self.other.0.0.id(),
            follower_pid: None,
        };
        [Server::leader_of(&self.cluster), other]
    }
}

/// A command from 64 clients.
#[derive(Clone, Copy)]
pub struct Load<'a> {
    pub command: &'a str,
    /// The random numbers are below this.
    pub range: u64,
    /// Requests in flight on each connection.
    pub depth: u64,
    pub requests: u64,
}

/// The result of one load. CPU times are per request, and include all threads and the kernel.
#[derive(Clone, Copy)]
pub struct Cost {
    pub rate: f64,
    pub p50_ms: f64,
    pub cpu_us: f64,
    pub follower_cpu_us: f64,
}

/// The costs of `N` loads in each round.
pub struct Rounds<const N: usize>(Vec<[Cost; N]>);

impl<const N: usize> Rounds<N> {
    /// The loads take turns, so that a slow second affects all of them. The first round only warms up.
    pub fn run(count: u32, round: impl Fn() -> [Cost; N]) -> Rounds<N> {
        round();
        Rounds((0..count).map(|_| round()).collect())
    }

    /// Unlike the median, this includes work that falls in few rounds, such as snapshots.
    pub fn mean(&self, value: impl Fn(&[Cost; N]) -> f64) -> f64 {
        self.0.iter().map(value).sum::<f64>() / self.0.len() as f64
    }

    pub fn median(&self, value: impl Fn(&[Cost; N]) -> f64) -> f64 {
        median(self.0.iter().map(value))
    }
}

#[derive(Clone, Copy)]
pub struct Server {
    pub address: SocketAddr,
    pub pid: u32,
    follower_pid: Option<u32>,
}

impl Server {
    pub fn leader_of(cluster: &Cluster) -> Server {
        let leader = cluster.leader();
        Server {
            address: cluster.client_address(leader),
            pid: cluster.pid(leader),
            follower_pid: Some(cluster.pid(cluster.follower())),
        }
    }

    pub fn connect(self) -> Connection {
        Connection::tcp(self.address).unwrap()
    }

    pub fn call(self, args: &[&str]) -> Reply {
        call(&mut self.connect(), args)
    }

    pub fn resident_bytes(self) -> u64 {
        resident_bytes(self.pid)
    }

    /// Sends the command once for each number of the range, in an order that is not sorted.
    pub fn fill(self, command: &str, numbers: std::ops::Range<u64>) {
        const BATCH: u64 = 1000;
        /// A prime that divides no range's length.
        const STRIDE: u64 = 618_031;
        let (mut connection, len) = (self.connect(), numbers.end - numbers.start);
        for first in (0..len).step_by(BATCH as usize) {
            let batch = first..len.min(first + BATCH);
            let request = |n: u64| {
                let line = command.replace(RANDOM, &format!("{:012}", numbers.start + n * STRIDE % len));
                encode(&line.split(' ').collect::<Vec<_>>())
            };
            connection
                .send(batch.clone().map(request).collect::<String>().as_bytes())
                .unwrap();
            batch.for_each(|_| drop(receive(&mut connection)));
        }
    }

    pub fn measure(self, load: Load<'_>) -> Cost {
        self.measure_until(load, || {})
    }

    /// The measurement ends when `wait` returns, which is called after the last reply.
    pub fn measure_until(self, load: Load<'_>, wait: impl FnOnce()) -> Cost {
        let cpu_us = || {
            [Some(self.pid), self.follower_pid]
                .map(|pid| pid.map_or(0.0, |pid| cpu_time(pid).as_secs_f64() * 1e6))
        };
        let (ip, port, requests) = (self.address.ip(), self.address.port(), load.requests as f64);
        let line = format!(
            "-h {ip} -p {port} --csv -c 64 -P {} -r {} -n {} {}",
            load.depth, load.range, load.requests, load.command
        );
        let before = cpu_us();
        let output = resp::batch_command(&redis::program("benchmark"))
            .args(line.split(' '))
            .output();
        let output = output.expect("redis-benchmark is on the PATH");
        assert!(output.status.success(), "{output:?}");
        let ended = Instant::now();
        wait();
        let (waited, after) = (ended.elapsed().as_secs_f64(), cpu_us());
        let csv = String::from_utf8(output.stdout).unwrap();
        let row: Vec<&str> = csv.lines().last().unwrap().split("\",\"").collect();
        let [rate, p50_ms] = [1, 4].map(|column| row[column].parse::<f64>().unwrap());
        Cost {
            rate: requests / (requests / rate + waited),
            p50_ms,
            cpu_us: (after[0] - before[0]) / requests,
            follower_cpu_us: (after[1] - before[1]) / requests,
        }
    }
}

pub fn encode(args: &[&str]) -> String {
    let bulks = args.iter().map(|arg| format!("${}\r\n{arg}\r\n", arg.len()));
    format!("*{}\r\n{}", args.len(), bulks.collect::<String>())
}

pub fn call(connection: &mut Connection, args: &[&str]) -> Reply {
    connection.send(encode(args).as_bytes()).unwrap();
    receive(connection)
}

/// Panics on an error reply.
pub fn receive(connection: &mut Connection) -> Reply {
    match connection.receive().unwrap() {
        Reply::Line(b'-', text) => panic!("{}", text.escape_ascii()),
        reply => reply,
    }
}
