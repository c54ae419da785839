//! Runs the cluster simulation for a range of seeds:
//!
//! ```sh
//! cargo simulate --seeds 100000                # of 3, 5 and 7 nodes in turn
//! cargo simulate --minutes 60                  # from a random first seed
//! cargo simulate --seeds 1000 --nodes 5 --first 4711
//! cargo simulate --seeds 5000 --leases         # lease reads and drifting clocks
//! cargo simulate --seeds 10000 --joining       # short runs with cluster.auto_join
//! cargo simulate --seeds 10000 --shard         # a shard that is fenced under faults
//! cargo simulate --seeds 5000 --proxy          # clients that never retry, behind a proxy
//! cargo simulate --seeds 1000 --single-fault   # only the last phase of each seed
//! cargo simulate --seeds 5000 --blackout       # only the crashes of all voters that commit in memory
//! cargo simulate --scenario deposed_leader     # a script, with other random delays
//! ```
//!
//! Stops at the first failing seed, and prints the command that replays it and the path of its trace. With
//! `--keep-going` it runs every seed and lists the failures at the end.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

#[cfg(test)]
#[allow(dead_code)] // The tests only apply the replacements; the `mutants` example also builds the result.
mod patcher;
mod simulator;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use clap::Parser;

use simulator::world;

// The server's allocator. Small allocations take half of the simulation's time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Parser)]
struct Arguments {
    /// Number of seeds to run.
    #[arg(long, default_value_t = 1000)]
    seeds: u64,
    /// Start seeds for this long instead.
    #[arg(long, conflicts_with = "seeds")]
    minutes: Option<u64>,
    /// The first seed: 0 by default, or a random one with --minutes.
    #[arg(long)]
    first: Option<u64>,
    /// Number of nodes. By default, 3, 5 and 7 alternate.
    #[arg(long, value_parser = nodes)]
    nodes: Option<u64>,
    /// Run the short scenario in which nodes found and join a cluster automatically.
    #[arg(long, conflicts_with = "nodes")]
    joining: bool,
    /// Run the scenario in which a shard redirects foreign keys and is fenced.
    #[arg(long, conflicts_with_all = ["nodes", "joining"])]
    shard: bool,
    /// Run the scenario in which all clients use a proxy.
    #[arg(long, conflicts_with_all = ["nodes", "joining", "shard", "single_fault", "scenario", "leases"])]
    proxy: bool,
    /// Run only the last phase of each seed, which has a single fault.
    #[arg(long, conflicts_with_all = ["joining", "shard", "scenario", "leases"])]
    single_fault: bool,
    /// Run only the phase in which all voters crash while they commit in memory.
    #[arg(long, conflicts_with_all = ["joining", "shard", "proxy", "single_fault", "scenario", "leases"])]
    blackout: bool,
    /// Run the script with this name from tests/simulation/scenarios.
    #[arg(long, value_parser = script, conflicts_with_all = ["nodes", "joining", "shard", "twice"])]
    scenario: Option<String>,
    /// Count the seeds from the first one in which all nodes use lease reads and their clocks drift.
    #[arg(long, conflicts_with_all = ["joining", "shard", "scenario"])]
    leases: bool,
    /// Print every event.
    #[arg(long)]
    trace: bool,
    /// Run each seed twice, and fail unless both runs have the same events.
    #[arg(long)]
    twice: bool,
    /// Continue after a failing seed.
    #[arg(long)]
    keep_going: bool,
    /// Number of seeds to run in parallel.
    #[arg(long, default_value_t = std::thread::available_parallelism().map_or(1, usize::from))]
    jobs: usize,
}

impl Arguments {
    fn first_seed(&self) -> u64 {
        let random = || fastrand::u64(..world::FIRST_LEASE_SEED);
        let first = self.first.or(self.minutes.map(|_| random())).unwrap_or(0);
        first + if self.leases { world::FIRST_LEASE_SEED } else { 0 }
    }

    /// Whether another seed is due after this many, and after this long.
    fn has_more(&self, started: u64, elapsed: Duration) -> bool {
        self.minutes
            .map_or(started < self.seeds, |minutes| elapsed.as_secs() / 60 < minutes)
    }

    fn run(&self, seed: u64) -> Result<world::Report, String> {
        if let Some(script) = &self.scenario {
            let result = world::scenario::run(script, seed, self.trace).map(|()| world::Report::default());
            return result.map_err(|problem| format!("add --trace --seeds 1 --first {seed}\n{problem}"));
        }
        let nodes = self.nodes.unwrap_or([3, 5, 7][(seed % 3) as usize]);
        let once = || match self.joining {
            true => world::run_joining(seed, self.trace),
            false if self.shard => world::run_shard(seed, self.trace),
            false if self.proxy => world::run_proxied(seed, self.trace),
            false if self.single_fault => world::run_single_fault(seed, nodes, self.trace),
            false if self.blackout => world::run_blackout(seed, nodes, self.trace),
            false => run(seed, nodes, self.trace),
        };
        let report = once()?;
        if self.twice && once()? != report {
            return Err(format!(
                "seed {seed} with {nodes} nodes does not repeat its events"
            ));
        }
        Ok(report)
    }
}

fn script(name: &str) -> Result<String, &'static str> {
    world::scenario::scripts()
        .remove(name)
        .ok_or("no scenario has this name")
}

/// Accepts the cluster sizes that the seed tests can replay.
fn nodes(text: &str) -> Result<u64, &'static str> {
    let nodes = text.parse().ok().filter(|nodes| [3, 5, 7].contains(nodes));
    nodes.ok_or("3, 5 or 7")
}

#[derive(Default)]
struct Sum {
    seeds: u64,
    simulated_us: u64,
    done: usize,
    failed: usize,
    unknown: usize,
    entries: u64,
    terms: u64,
    changes: usize,
    undecided: usize,
    installed: u64,
    recoveries: u64,
    replays: usize,
    checked_waits: usize,
    due_reads: usize,
    expired_fields: usize,
    evicted_keys: usize,
    latest: usize,
    at_least_once: usize,
    returns: usize,
    probes: usize,
    takeovers: usize,
    local_reads: u64,
    resumptions: usize,
    healthy_requests: usize,
    single_fault_requests: usize,
    unsynced_commits: u64,
    lost_entries: u64,
    cut_short: usize,
}

fn main() -> ExitCode {
    const TELL_EVERY: Duration = Duration::from_secs(10);
    let arguments = Arguments::parse();
    let begin = Instant::now();
    let (mut sum, mut told) = (Sum::default(), begin);
    let first = arguments.first_seed();
    println!("the first seed is {first}");
    let next = AtomicU64::new(first);
    let (results, ended) = mpsc::channel();
    let mut failures = Vec::new();
    std::thread::scope(|scope| {
        for _ in 0..arguments.jobs {
            let results = results.clone();
            let (next, arguments) = (&next, &arguments);
            scope.spawn(move || {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    let is_due = arguments.has_more(seed - first, begin.elapsed());
                    if !is_due || results.send(arguments.run(seed)).is_err() {
                        return;
                    }
                }
            });
        }
        drop(results);
        for result in ended {
            match result {
                Ok(report) => sum.add(&report),
                Err(again) => {
                    println!("to replay it: {again}");
                    if !arguments.keep_going {
                        std::process::exit(1);
                    }
                    failures.push(again);
                }
            }
            if told.elapsed() >= TELL_EVERY {
                told = Instant::now();
                sum.tell(begin, failures.len());
            }
        }
    });
    sum.tell(begin, failures.len());
    if failures.is_empty() {
        return ExitCode::SUCCESS;
    }
    println!("{} failed:\n{}", failures.len(), failures.join("\n"));
    ExitCode::FAILURE
}

fn run(seed: u64, nodes: u64, trace: bool) -> Result<world::Report, String> {
    let result = world::run_named(seed, nodes, trace);
    result.map_err(|again| match trace {
        true => again,
        false => format!("{again}\n{}", write_trace(seed, nodes)),
    })
}

/// Replays a seed in a child process and saves its trace. Returns a message that names the file.
fn write_trace(seed: u64, nodes: u64) -> String {
    let path = std::env::temp_dir().join(format!("raftline-trace-{seed}-{nodes}.txt"));
    let run = |path: &PathBuf| {
        let file = File::create(path)?;
        let mut again = Command::new(std::env::current_exe()?);
        again.args(["--trace", "--seeds=1", "--jobs=1"]);
        again.args([format!("--first={seed}"), format!("--nodes={nodes}")]);
        again.stdout(file.try_clone()?).stderr(file).status()
    };
    match run(&path) {
        Ok(_) => format!("the trace is in {}", path.display()),
        Err(error) => format!("failed to write the trace to {}: {error}", path.display()),
    }
}

impl Sum {
    fn add(&mut self, report: &world::Report) {
        self.seeds += 1;
        self.simulated_us += report.simulated_us;
        self.done += report.done;
        self.failed += report.failed;
        self.unknown += report.unknown;
        self.entries += report.entries;
        self.terms += report.terms;
        self.changes += report.changes;
        self.undecided += report.undecided;
        self.installed += report.installed;
        self.recoveries += report.recoveries;
        self.replays += report.replays;
        self.checked_waits += report.checked_waits;
        self.due_reads += report.due_reads;
        self.expired_fields += report.expired_fields;
        self.evicted_keys += report.evicted_keys;
        self.latest += usize::from(report.is_latest);
        self.at_least_once += usize::from(report.is_at_least_once);
        self.returns += report.returns;
        self.probes += report.probes;
        self.takeovers += report.takeovers;
        self.local_reads += report.local_reads;
        self.resumptions += report.resumptions;
        self.healthy_requests += report.healthy_requests;
        self.single_fault_requests += report.single_fault_requests;
        self.unsynced_commits += report.unsynced_commits;
        self.lost_entries += report.lost_entries;
        self.cut_short += usize::from(report.is_cut_short);
    }

    fn tell(&self, begin: Instant, violations: usize) {
        let (real, simulated) = (begin.elapsed().as_secs_f64(), self.simulated_us as f64 / 1e6);
        println!(
            "{} seeds in {real:.0} s, {violations} violations; {} at the latest level, {} with at-least-once delivery; \
             {:.0} simulated seconds per second; {} returns, {} requests done, \
             {} failed, {} of unknown outcome; {} entries, {} terms, {} changes of the membership, {} snapshots \
             installed, {} recoveries, {} replays, {} expired fields, {} evicted keys, {} probes of ready nodes, \
             {} takeovers by priority, {} checked waits, {} reads of due keys, {} local reads on followers; \
             {} requests to healthy clusters, {} through single faults; {} resumptions; \
             {} commits in memory, {} of them lost, {} runs cut short by that mode; {} histories not judged",
            self.seeds + violations as u64,
            self.latest,
            self.at_least_once,
            simulated / real,
            self.returns,
            self.done,
            self.failed,
            self.unknown,
            self.entries,
            self.terms,
            self.changes,
            self.installed,
            self.recoveries,
            self.replays,
            self.expired_fields,
            self.evicted_keys,
            self.probes,
            self.takeovers,
            self.checked_waits,
            self.due_reads,
            self.local_reads,
            self.healthy_requests,
            self.single_fault_requests,
            self.resumptions,
            self.unsynced_commits,
            self.lost_entries,
            self.cut_short,
            self.undecided
        );
    }
}
