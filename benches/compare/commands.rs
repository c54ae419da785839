//! Scripts and collections on raftline and Redis, with 64 clients of `redis-benchmark`.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use support::process::resident_bytes;

use crate::{Arguments, median, raftline, redis, resp};

/// A fixed-window rate limiter.
const LIMITER: &str = "local count = redis.call('INCRBY', KEYS[1], ARGV[2]) \
    if count == tonumber(ARGV[2]) then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end \
    return {count, redis.call('PTTL', KEYS[1])}";

/// Each adds one element. `redis-benchmark` replaces `__rand_int__` with a number of 12 digits.
const ADDITIONS: [&str; 4] = [
    "HSET c f:__rand_int__ v:__rand_int__",
    "SADD c m:__rand_int__",
    "ZADD c __rand_int__ m:__rand_int__",
    "LPUSH c v:__rand_int__",
];
const SET: &str = "SET k:__rand_int__ v:__rand_int__";

const SMALL: u64 = 1000;
const LARGE: u64 = 1_000_000;

/// `redis-benchmark` runs for a number of requests. This many take about a second.
const REQUESTS_PER_SECOND: u64 = 30_000;

pub fn scripts(arguments: &Arguments) {
    with_servers(|servers| {
        let [sha, _] = servers.map(|server| server.call(&["SCRIPT", "LOAD", LIMITER]));
        let command = format!("EVALSHA {sha} 1 rate:__rand_int__ 60000 1");
        for keys in [1, 10_000] {
            let [ours, theirs] = rates(arguments, servers.map(|server| (server, command.as_str(), keys)));
            println!(
                "rate limiter, {keys} keys: raftline {ours:.0}/s, redis {theirs:.0}/s, ratio {:.2}",
                ours / theirs
            );
        }
    });
}

pub fn collections(arguments: &Arguments) {
    for large in ADDITIONS {
        with_servers(|servers @ [ours, _]| {
            let small = large.replace(" c ", " small ");
            let [our_bytes, their_bytes] = servers.map(|server| server.fill(large));
            let loads = [(ours, SET, 10_000), (ours, &small, SMALL), (ours, large, LARGE)];
            let [set, small_rate, large_rate] = rates(arguments, loads);
            println!(
                "{large}\n  {SMALL} elements {small_rate:.0}/s ({:.2} of SET), {LARGE} elements {large_rate:.0}/s \
                 ({:.2} of that); resident bytes per element: raftline {our_bytes}, redis {their_bytes}",
                small_rate / set,
                large_rate / small_rate
            );
        });
    }
}

/// Calls `work` with raftline's leader and Redis, both newly started.
fn with_servers(work: impl FnOnce([Server; 2])) {
    let directory = tempfile::tempdir().unwrap();
    let (redis, address) = redis::spawn(directory.path()).expect("redis-server is on the PATH");
    let cluster = raftline::cluster(Duration::ZERO);
    let leader = cluster.leader();
    work([
        Server {
            address: cluster.client_address(leader),
            pid: cluster.pid(leader),
        },
        Server {
            address,
            pid: redis.0.id(),
        },
    ]);
}

/// The median rate of each load. The loads take turns, so that a slow minute affects all of them.
fn rates<const N: usize>(arguments: &Arguments, loads: [(Server, &str, u64); N]) -> [f64; N] {
    let round = |_| loads.map(|(server, command, range)| server.rate(command, range, arguments.seconds));
    let rounds: Vec<[f64; N]> = (0..arguments.rounds).map(round).collect();
    std::array::from_fn(|n| median(rounds.iter().map(|round| round[n])))
}

#[derive(Clone, Copy)]
struct Server {
    address: SocketAddr,
    pid: u32,
}

impl Server {
    fn run(self, mut tool: Command, arguments: &[&str]) -> String {
        tool.args([
            "-h",
            &self.address.ip().to_string(),
            "-p",
            &self.address.port().to_string(),
        ]);
        let output = tool
            .args(arguments)
            .output()
            .expect("the Redis tools are on the PATH");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap().trim().into()
    }

    fn call(self, command: &[&str]) -> String {
        self.run(Command::new("redis-cli"), &[&["-e"], command].concat())
    }

    /// Requests per second, with random numbers below `range`.
    fn rate(self, command: &str, range: u64, seconds: u64) -> f64 {
        // A list grows with every request.
        self.call(&["DEL", "small"]);
        let line = format!(
            "--csv -c 64 -r {range} -n {} {command}",
            seconds * REQUESTS_PER_SECOND
        );
        let csv = self.run(
            resp::batch_command("redis-benchmark"),
            &line.split(' ').collect::<Vec<_>>(),
        );
        let rate = csv.lines().last().and_then(|row| row.split("\",\"").nth(1));
        rate.unwrap().parse().unwrap()
    }

    /// Adds [`LARGE`] elements, and returns the growth of resident memory per element.
    fn fill(self, addition: &str) -> u64 {
        const BATCH: u64 = 1000;
        /// Coprime to `LARGE`, so that every number occurs once, out of order.
        const STRIDE: u64 = 618_031;
        let (name, element) = addition.split_once(" c ").unwrap();
        let before = resident_bytes(self.pid);
        for first in (0..LARGE).step_by(BATCH as usize) {
            let element = |n: u64| element.replace("__rand_int__", &format!("{:012}", n * STRIDE % LARGE));
            let elements: Vec<String> = (first..first + BATCH).map(element).collect();
            let arguments = elements.iter().flat_map(|element| element.split(' '));
            self.call(&[name, "c"].into_iter().chain(arguments).collect::<Vec<_>>());
        }
        resident_bytes(self.pid).saturating_sub(before) / LARGE
    }
}
