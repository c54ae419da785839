//! Stock job queues, a lock, a rate limiter and web requests, through raftline's leader, through a follower, and on
//! Valkey with two replicas, which syncs either every write or every second.
//!
//! Each workload is a script in this directory. It reads lines, and prints one line of JSON for each:
//!
//! | Line | Action | Output |
//! | --- | --- | --- |
//! | `run HOST PORT N` | Adds N jobs of 200 bytes, then runs N jobs | `seconds`, `latencies`, and the IDs in `done` |
//! | `run_stale HOST PORT N` | The same after `READ stale`; only in `web.py` | The same |
//! | `fill HOST PORT N` | Stores a backlog of N jobs, mostly by copying one that the library has added | Ignored |
//!
//! A latency is that of adding a job, acquiring a lock, checking a limit or serving a request. With a backlog, the
//! oldest jobs run.

mod delays;
mod idle;
pub mod paired;
pub mod proxied;
pub mod script;

use std::net::SocketAddr;

use support::cluster::Cluster;
use support::process::cpu_time;
use support::scripts::Installation;

use self::delays::Delays;
use self::script::Script;
use crate::redis::Replicated;
use crate::{Arguments, median, redis};

#[derive(clap::Args)]
#[group(skip)]
pub struct Options {
    /// In the apps and proxy suites, give the measured build raft.commit_mode = "memory"
    #[arg(long)]
    in_memory: bool,
    /// In the same suites, give all builds raft.read_mode = "lease"
    #[arg(long)]
    lease_reads: bool,
    /// In the apps suite with --baseline, where the clients connect
    #[arg(long, value_enum, value_delimiter = ',', default_values = ["leader", "follower"])]
    through: Vec<paired::Through>,
    /// In the apps suite with --baseline, make the third node of both builds fail
    #[arg(long, value_enum, requires = "baseline")]
    third_node: Option<paired::Failure>,
}

const BACKLOG: usize = 100_000;

/// The name, the script and the jobs of a round, which takes a second or two.
const APPS: [(&str, &str, usize); 8] = [
    ("BullMQ", "bullmq_jobs.cjs", 3000),
    ("Sidekiq", "sidekiq_jobs.rb", 2000),
    ("Celery", "celery_jobs.py", 300),
    ("RQ", "rq_jobs.py", 150),
    ("Laravel", "laravel_jobs.php", 500),
    ("lock", "lock.py", 1000),
    ("rate limiter", "rate_limiter.cjs", 10_000),
    ("web", "web.py", 100),
];

/// The name, the script, the jobs of a round and the backlog of each selected workload.
fn workloads(arguments: &Arguments) -> impl Iterator<Item = (String, &'static str, usize, usize)> {
    let with =
        |(variant, backlog)| APPS.map(|(app, file, jobs)| (format!("{app}, {variant}"), file, jobs, backlog));
    let all = [("empty", 0), ("backlog", BACKLOG)].into_iter().flat_map(with);
    all.filter(|(name, ..)| name.contains(&arguments.only))
}

/// What the clients observed in one round, in seconds. Each job has a latency.
pub struct Timing {
    pub seconds: f64,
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
const ALWAYS: usize = 2;
const EVERYSEC: usize = 3;

/// The leader, a follower and two primaries of the other server, all newly started.
struct Servers {
    cluster: Cluster,
    term: u64,
    addresses: [SocketAddr; 4],
    pids: [u32; 4],
    _replicated: [Replicated; 2],
}

impl Servers {
    fn start(arguments: &Arguments, delays: &Delays) -> Servers {
        let cluster = delays.raftline(&arguments.program, arguments.apps.in_memory);
        let replicated = ["always", "everysec"].map(|appendfsync| delays.valkey(appendfsync));
        let node = |id| (cluster.client_address(id), cluster.pid(id));
        let [always, everysec] = replicated.each_ref().map(Replicated::primary);
        let all = [node(cluster.leader()), node(cluster.follower()), always, everysec];
        Servers {
            term: cluster.whole().term,
            addresses: all.map(|(address, _)| address),
            pids: all.map(|(_, pid)| pid),
            cluster,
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

    /// Runs the rounds, in each of which the addresses take turns. Prints medians, and their ratios.
    fn compare(&self, name: &str, rounds: u32, mut sample: impl FnMut(SocketAddr) -> Sample) {
        let rounds: Vec<[Sample; 4]> = (0..rounds).map(|_| self.addresses.map(&mut sample)).collect();
        let rate = |at: usize| median(rounds.iter().map(|round| round[at].rate));
        let p99 = |at: usize| median(rounds.iter().map(|round| round[at].p99_ms));
        let cpu = |at: usize, of: usize| median(rounds.iter().map(|round| round[at].cpu_us[of]));
        for (node, role) in [(LEADER, "leader"), (FOLLOWER, "follower")] {
            print_figures!(
                "{name:<24}{role:<9}{:>15}{:>7.2}{:>16}{:>16.0}{:>10.0}{:>8.0}{:>7.2}{:>10.0}{:>7.2}",
                format!("{:.0} ({:.0})", rate(node), rate(ALWAYS)),
                rate(node) / rate(ALWAYS),
                format!("{:.1} ({:.1})", p99(node), p99(ALWAYS)),
                cpu(node, LEADER),
                cpu(node, FOLLOWER),
                cpu(ALWAYS, ALWAYS),
                cpu(node, LEADER).max(cpu(node, FOLLOWER)) / cpu(ALWAYS, ALWAYS),
                rate(EVERYSEC),
                rate(node) / rate(EVERYSEC),
            );
        }
        if self.cluster.whole().term != self.term {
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
         two columns compare the rate with `appendfsync everysec`, and the others with `always`.",
        redis::program("server")
    );
    println!(
        "{:<24}{:<9}{:>15}{:>7}{:>16}{:>16}{:>10}{:>8}{:>7}{:>10}{:>7}",
        "raftline (other server)",
        "through",
        "jobs/s",
        "ratio",
        "p99 ms",
        "CPU µs: leader",
        "follower",
        "other",
        "ratio",
        "everysec",
        "ratio"
    );
    let delays = Delays::new(arguments);
    for (name, file, jobs, backlog) in workloads(arguments) {
        let servers = Servers::start(arguments, &delays);
        let mut script = Script::start(&installation, file);
        for server in [LEADER, ALWAYS, EVERYSEC] {
            script.prepare(servers.addresses[server], jobs, backlog);
        }
        servers.compare(&name, arguments.rounds, |address| {
            servers.measure(|| script.run(address, jobs))
        });
    }
    let name = format!("{} idle workers", idle::WORKERS);
    if name.contains(&arguments.only) {
        let servers = Servers::start(arguments, &delays);
        servers.compare(&name, arguments.rounds, |address| {
            let mut workers = idle::Workers::start(address);
            // A client's first wait is logged, unlike those that follow a timeout.
            workers.poll();
            servers.measure(|| workers.poll())
        });
    }
}
