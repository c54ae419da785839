//! Stock job queues, a lock and a rate limiter, through raftline's leader, through a follower, on Valkey with two
//! replicas, and on one Valkey.
//!
//! Each workload is a script in this directory. It reads lines, and prints one line of JSON for each:
//!
//! | Line | Action | Output |
//! | --- | --- | --- |
//! | `run HOST PORT N` | Adds N jobs of 200 bytes, then runs N jobs | `seconds`, `latencies`, and the IDs in `done` |
//! | `fill HOST PORT N` | Stores a backlog of N jobs, mostly by copying one that the library has added | Ignored |
//!
//! A latency is that of adding a job, acquiring a lock or checking a limit. With a backlog, the oldest jobs run.

mod idle;
pub mod paired;
mod script;

use std::net::SocketAddr;

use support::process::cpu_time;
use support::scripts::Installation;

use self::script::Script;
use crate::redis::Replicated;
use crate::servers::Pair;
use crate::{Arguments, median, raftline, redis};

const BACKLOG: usize = 100_000;

/// The name, the script and the jobs of a round, which takes a second or two.
const APPS: [(&str, &str, usize); 7] = [
    ("BullMQ", "bullmq_jobs.cjs", 3000),
    ("Sidekiq", "sidekiq_jobs.rb", 2000),
    ("Celery", "celery_jobs.py", 300),
    ("RQ", "rq_jobs.py", 150),
    ("Laravel", "laravel_jobs.php", 500),
    ("lock", "lock.py", 1000),
    ("rate limiter", "rate_limiter.cjs", 10_000),
];

/// The name, the script, the jobs of a round and the backlog of each selected workload.
fn workloads(arguments: &Arguments) -> impl Iterator<Item = (String, &'static str, usize, usize)> {
    let with =
        |(variant, backlog)| APPS.map(|(app, file, jobs)| (format!("{app}, {variant}"), file, jobs, backlog));
    let all = [("empty", 0), ("backlog", BACKLOG)].into_iter().flat_map(with);
    all.filter(|(name, ..)| name.contains(&arguments.only))
}

/// What the clients observed in one round, in seconds. Each job has a latency.
struct Timing {
    seconds: f64,
    latencies: Vec<f64>,
}

/// The result of one round at one address.
struct Sample {
    rate: f64,
    p99_ms: f64,
    /// Per job, for each of the [`Servers`].
    cpu_us: [f64; 4],
}

const LEADER: usize = 0;
const FOLLOWER: usize = 1;
const OTHER: usize = 2;
const SINGLE: usize = 3;

/// The leader, a follower, the primary of the other server, and one without replicas, all newly started.
struct Servers {
    pair: Pair,
    term: u64,
    addresses: [SocketAddr; 4],
    pids: [u32; 4],
    _replicated: Replicated,
}

impl Servers {
    fn start(arguments: &Arguments) -> Servers {
        let pair = Pair::start(raftline::builder().program(&arguments.program));
        let ([leader, single], cluster) = (pair.servers(), &pair.cluster);
        let (follower, replicated) = (cluster.follower(), Replicated::start());
        let (primary, primary_pid) = replicated.primary();
        Servers {
            term: cluster.whole().term,
            addresses: [
                leader.address,
                cluster.client_address(follower),
                primary,
                single.address,
            ],
            pids: [leader.pid, cluster.pid(follower), primary_pid, single.pid],
            pair,
            _replicated: replicated,
        }
    }

    fn measure(&self, round: impl FnOnce() -> Timing) -> Sample {
        let before = self.pids.map(cpu_time);
        let mut timing = round();
        let after = self.pids.map(cpu_time);
        let jobs = timing.latencies.len();
        timing.latencies.sort_by(f64::total_cmp);
        Sample {
            rate: jobs as f64 / timing.seconds,
            p99_ms: timing.latencies[jobs * 99 / 100] * 1e3,
            cpu_us: std::array::from_fn(|n| {
                after[n].saturating_sub(before[n]).as_secs_f64() * 1e6 / jobs as f64
            }),
        }
    }

    /// Runs the rounds, in each of which the addresses take turns. A ratio is the median of the rounds' ratios.
    fn compare(&self, name: &str, rounds: u32, mut sample: impl FnMut(SocketAddr) -> Sample) {
        let rounds: Vec<[Sample; 4]> = (0..rounds).map(|_| self.addresses.map(&mut sample)).collect();
        for (node, role) in [(LEADER, "leader"), (FOLLOWER, "follower")] {
            let of = |value: fn(&Sample, &Sample) -> f64| {
                median(rounds.iter().map(|round| value(&round[node], &round[OTHER])))
            };
            println!(
                "{name:<24}{role:<9}{:>15}{:>7.2}{:>16}{:>16.0}{:>10.0}{:>8.0}{:>7.2}{:>12.2}",
                format!(
                    "{:.0} ({:.0})",
                    of(|ours, _| ours.rate),
                    of(|_, other| other.rate)
                ),
                of(|ours, other| ours.rate / other.rate),
                format!(
                    "{:.1} ({:.1})",
                    of(|ours, _| ours.p99_ms),
                    of(|_, other| other.p99_ms)
                ),
                of(|ours, _| ours.cpu_us[LEADER]),
                of(|ours, _| ours.cpu_us[FOLLOWER]),
                of(|_, other| other.cpu_us[OTHER]),
                of(|ours, other| ours.cpu_us[LEADER].max(ours.cpu_us[FOLLOWER]) / other.cpu_us[OTHER]),
                median(rounds.iter().map(|round| round[node].rate / round[SINGLE].rate)),
            );
        }
        if self.pair.cluster.whole().term != self.term {
            println!("{name}: these rows are invalid, because the cluster held an election");
        }
    }
}

pub fn run(arguments: &Arguments) {
    let Some(installation) = Installation::find() else {
        return;
    };
    println!(
        "The other server is {} with two replicas. The CPU ratio is that of the busier node to the primary. The last \
         column is the ratio of the rate to that of a server without replicas.",
        redis::program("server")
    );
    println!(
        "{:<24}{:<9}{:>15}{:>7}{:>16}{:>16}{:>10}{:>8}{:>7}{:>12}",
        "raftline (other server)",
        "through",
        "jobs/s",
        "ratio",
        "p99 ms",
        "CPU µs: leader",
        "follower",
        "other",
        "ratio",
        "to single"
    );
    for (name, file, jobs, backlog) in workloads(arguments) {
        let servers = Servers::start(arguments);
        let mut script = Script::start(&installation, file);
        for server in [LEADER, OTHER, SINGLE] {
            script.prepare(servers.addresses[server], jobs, backlog);
        }
        servers.compare(&name, arguments.rounds, |address| {
            servers.measure(|| script.run(address, jobs))
        });
    }
    let name = format!("{} idle workers", idle::WORKERS);
    if name.contains(&arguments.only) {
        let servers = Servers::start(arguments);
        servers.compare(&name, arguments.rounds, |address| {
            let mut workers = idle::Workers::start(address);
            // A client's first wait is logged, unlike those that follow a timeout.
            workers.poll();
            servers.measure(|| workers.poll())
        });
    }
}
