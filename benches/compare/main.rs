//! Compares raftline with Valkey and etcd in one run, on the same disk and cores.
//!
//! ```sh
//! alias compare='cargo bench --features benchmarks --bench compare --'
//! compare                                    # all suites
//! compare strings --only 16KiB --rounds 7    # some of the loads
//! compare apps --only BullMQ                 # needs RAFTLINE_COMPAT: see tests/compat/install.sh
//! compare apps --delay 1                     # 1 ms between the nodes and for each sync; needs strace
//! compare apps --sync-delay 2                # 2 ms for each sync, as on a network disk; needs strace
//! compare breadth --only 'lists|ZADD'        # the CPU time of every command; not among all suites
//! compare apps --sync-delay 2 --in-memory    # the same with raft.commit_mode = "memory"
//! compare faults                             # job libraries through faults; needs root; not among all suites
//! compare memory                             # small containers and full caches; not among all suites
//! compare proxy                              # the proxy against HAProxy; not among all suites
//! compare reads                              # the gains and costs of lease reads; not among all suites
//! compare --dir /mnt/ext4                    # the servers' files on another file system
//! compare --rtt 0,2,20 --plot network.svg    # a delay between the nodes
//! compare --baseline old/raftline            # another build of raftline
//! ```
//!
//! The servers are three raftline nodes, one `valkey-server` (or else `redis-server`) with `appendfsync always`, three
//! `etcd` nodes, and a minimal replicated log (`floor`). They take each load in turn, and the output shows medians.
//! The apps suite gives that server two replicas, and adds a second such set with `appendfsync everysec`.
//!
//! `raftline bench` generates the string loads, except for etcd, which this process drives over gRPC. Both use one
//! thread and keep the same number of requests in flight.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

/// Prints a line of results, followed by the file system that they were measured on.
macro_rules! print_figures {
    ($($line:tt)*) => {
        println!("{}  [{}]", format_args!($($line)*), *crate::file_system::NAME)
    };
}

mod apps;
mod breadth;
mod commands;
mod etcd;
mod faults;
mod file_system;
mod floor;
mod grpc;
mod memory;
mod network;
mod processes;
mod raftline;
mod reads;
mod redis;
mod resp;
mod servers;
mod sizes;
mod small;

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ::raftline::unstable::base::units::size;
use ::raftline::unstable::cmd::chart::{self, Chart, Scale};
use clap::{Parser, ValueEnum};
use support::tools::which;

#[derive(Parser)]
struct Arguments {
    /// The suites to run
    #[arg(value_enum, default_values = ["apps", "strings", "commands", "keys", "collections"])]
    suites: Vec<Suite>,
    /// Run only the loads whose name contains this text
    #[arg(long, default_value = "")]
    only: String,
    /// Where the servers keep their files [default: the temporary directory]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Instead of the suites, compare with etcd at these round-trip times between nodes
    #[arg(long, value_name = "MS", value_delimiter = ',')]
    rtt: Vec<u64>,
    /// In the apps suite, add this time to each round trip between nodes, and to each sync
    #[arg(long, value_name = "MS", default_value_t = 0, conflicts_with = "rtt")]
    delay: u64,
    /// In the apps suite, add this time to each sync [default: that of --delay]
    #[arg(long, value_name = "MS", conflicts_with = "rtt")]
    sync_delay: Option<u64>,
    /// Compare the apps, strings, commands and memory suites with this raftline binary instead of the other servers
    #[arg(long, value_name = "FILE", conflicts_with_all = ["rtt", "plot"])]
    baseline: Option<PathBuf>,
    /// In the apps suite with --baseline, run `CONFIG SET NAME VALUE` on the measured build only
    #[arg(long, num_args = 2, value_names = ["NAME", "VALUE"], requires = "baseline")]
    set: Vec<String>,
    /// The raftline binary that the apps, breadth, faults, memory, proxy and reads suites measure
    #[arg(long, value_name = "FILE", default_value = env!("CARGO_BIN_EXE_raftline"))]
    program: PathBuf,
    /// How often each app, fault and string load runs; the other suites run three times as many short rounds
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// How long each run of a string load is
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Plot the string rates, or with --rtt the latencies, in this SVG file
    #[arg(long)]
    plot: Option<PathBuf>,
    /// Cargo passes this to every benchmark
    #[arg(long, hide = true)]
    bench: bool,
    #[command(flatten)]
    faults: faults::Options,
    #[command(flatten)]
    apps: apps::Options,
}

impl Arguments {
    fn paired_rounds(&self) -> u32 {
        3 * self.rounds
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Suite {
    Apps,
    Strings,
    Commands,
    Keys,
    Collections,
    Memory,
    Faults,
    Reads,
    Proxy,
    Breadth,
}

/// Before each run, and not measured.
const WARM_UP: Duration = Duration::from_millis(500);

/// A closed-loop load. Reads are linearizable on servers that offer a choice.
#[derive(Clone, Copy)]
struct Load {
    connections: usize,
    /// Requests in flight on each connection.
    depth: usize,
    reads: bool,
    at_follower: bool,
    value_bytes: u64,
    keys: u64,
}

impl Load {
    fn name(self) -> String {
        let clients = match (self.reads, self.connections) {
            (true, n) => format!("{n} readers"),
            (false, 1) => "1 client".into(),
            (false, n) => format!("{n} clients"),
        };
        match (self.depth, self.value_bytes) {
            _ if self.at_follower => format!("{clients}, follower"),
            (1, VALUE_BYTES) => clients,
            (1, bytes) => format!("{clients}, {}", size(bytes)),
            (depth, _) => format!("{clients} × {depth} deep"),
        }
    }
}

/// The value size of most loads.
const VALUE_BYTES: u64 = 128;

const fn load(connections: usize, depth: usize, reads: bool) -> Load {
    Load {
        connections,
        depth,
        reads,
        at_follower: false,
        value_bytes: VALUE_BYTES,
        keys: 10_000,
    }
}

const fn large(value_bytes: u64) -> Load {
    Load {
        value_bytes,
        keys: 64,
        ..load(16, 1, false)
    }
}

// Reads follow the writes that create their keys and precede the large values.
const LOADS: [Load; 9] = [
    load(1, 1, false),
    load(64, 1, false),
    load(256, 1, false),
    load(64, 16, false),
    load(64, 1, true),
    load(64, 16, true),
    large(16 << 10),
    large(1000 << 10),
    Load {
        value_bytes: 16 << 10,
        ..load(64, 1, false)
    },
];

/// The result of one load on one server.
struct Run {
    /// Requests per second.
    rate: f64,
    p50_us: f64,
    /// The load generator's share of one core.
    client_percent: f64,
}

/// A server or cluster, which stops when this is dropped.
struct Subject {
    name: &'static str,
    /// Runs a load for the given duration.
    run: Box<dyn Fn(Load, Duration) -> Run>,
}

fn main() {
    let arguments = Arguments::parse();
    if let Some(dir) = &arguments.dir {
        let dir = dir.canonicalize().expect("--dir names a directory");
        tempfile::env::override_temp_dir(&dir).unwrap();
    }
    if !arguments.rtt.is_empty() {
        return network::run(&arguments);
    }
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let server = redis::program("server");
    for suite in &arguments.suites {
        match (suite, &arguments.baseline) {
            (Suite::Strings, None) => strings(&arguments, &start_all(directory), directory),
            (Suite::Strings, Some(program)) => {
                let subjects = [raftline::start(Duration::ZERO), raftline::start_baseline(program)];
                strings(&arguments, &subjects, directory);
            }
            (Suite::Apps, Some(program)) => apps::paired::run(&arguments, program),
            (Suite::Faults, _) => faults::run(&arguments),
            (Suite::Proxy, _) => apps::proxied::run(&arguments),
            _ if which(&server).is_none() => println!("{suite:?} skipped: {server} is not on the PATH"),
            (Suite::Apps, None) => apps::run(&arguments),
            (Suite::Breadth, _) => breadth::run(&arguments),
            (Suite::Commands, _) => commands::run(&arguments),
            (Suite::Memory, _) => memory::run(&arguments),
            (Suite::Reads, None) => reads::run(&arguments),
            (Suite::Keys, None) => sizes::keys(&arguments),
            (Suite::Collections, None) => sizes::collections(&arguments),
            (Suite::Keys | Suite::Collections | Suite::Reads, Some(_)) => {}
        }
    }
}

fn start_all(directory: &Path) -> Vec<Subject> {
    let others = [
        ("redis-server", redis::start(directory)),
        ("etcd", etcd::start(directory, Duration::ZERO)),
    ];
    let mut subjects = vec![raftline::start(Duration::ZERO)];
    for (program, subject) in others {
        match subject {
            Some(subject) => subjects.push(subject),
            None => println!("{program} is not on the PATH, so it is left out"),
        }
    }
    subjects.push(floor::start(directory));
    subjects
}

fn strings(arguments: &Arguments, subjects: &[Subject], directory: &Path) {
    print_header(subjects);
    let mut client_percent = vec![0.0; subjects.len()];
    let mut rates = vec![];
    let loads: Vec<Load> = LOADS
        .into_iter()
        .filter(|load| load.name().contains(&arguments.only))
        .collect();
    let names = LOADS.map(Load::name);
    if loads.is_empty() {
        return println!("--only matches none of {names:?}");
    }
    for &load in &loads {
        let rounds = Round::run_all(arguments, subjects, load, directory);
        print_row(load, &rounds);
        rates.push(medians(&rounds, |run| run.rate));
        for round in &rounds {
            for (most, run) in client_percent.iter_mut().zip(&round.runs) {
                *most = run.client_percent.max(*most);
            }
        }
    }
    for (subject, percent) in subjects.iter().zip(client_percent) {
        println!(
            "the load on {} took up to {percent:.0} % of one core",
            first_word(subject.name)
        );
    }
    if let Some(file) = &arguments.plot {
        let names: Vec<&str> = subjects.iter().map(|subject| subject.name).collect();
        plot(file, &loads, &names, &rates);
    }
}

/// Draws the rates under each load, in the order of the subjects, as parts of that of Redis.
fn plot(file: &Path, loads: &[Load], names: &[&str], rates: &[Vec<f64>]) {
    let Some(redis) = names
        .iter()
        .position(|name| matches!(first_word(name), "valkey" | "redis"))
    else {
        println!("without Redis there is nothing to draw the rates beside");
        return;
    };
    let row = |n: usize| rates.iter().map(|of_load| of_load[n] / of_load[redis]).collect();
    let chart = Chart {
        places: &|n| loads.get(n).map_or(String::new(), |load| load.name()),
        places_are: "",
        values: &|part| format!("{part:.1}"),
        values_are: "requests per second; Valkey or Redis = 1",
        scale: Scale::Linear,
        rows: names
            .iter()
            .enumerate()
            .map(|(n, name)| (*name, row(n)))
            .collect(),
    };
    let title =
        "values of 128 bytes where nothing else is said, on two cores and one disk, the load included";
    chart::draw(file, (1150, 380), title, |area| chart.bars(area, 1.0)).unwrap();
}

/// Each server once, and the disk.
struct Round {
    /// In the order of the subjects.
    runs: Vec<Run>,
    sync_us: f64,
}

impl Round {
    fn run_all(arguments: &Arguments, subjects: &[Subject], load: Load, directory: &Path) -> Vec<Round> {
        let duration = Duration::from_secs(arguments.seconds);
        (0..arguments.rounds)
            .map(|_| Round::run(subjects, load, duration, directory))
            .collect()
    }

    fn run(subjects: &[Subject], load: Load, duration: Duration, directory: &Path) -> Round {
        Round {
            runs: subjects
                .iter()
                .map(|subject| (subject.run)(load, duration))
                .collect(),
            sync_us: sync_us(directory),
        }
    }
}

/// In the order of the subjects.
fn medians(rounds: &[Round], value: fn(&Run) -> f64) -> Vec<f64> {
    let of = |n: usize| median(rounds.iter().map(|round| value(&round.runs[n])));
    (0..rounds[0].runs.len()).map(of).collect()
}

fn print_header(subjects: &[Subject]) {
    print!("{:<22}", "");
    for subject in subjects {
        print!(" {:>28}", subject.name);
    }
    for subject in &subjects[1..] {
        print!(" {:>9}", format!("÷ {}", first_word(subject.name)));
    }
    println!(" {:>16}", "write+fdatasync");
}

fn print_row(load: Load, rounds: &[Round]) {
    let rates = medians(rounds, |run| run.rate);
    print!("{:<22}", load.name());
    for (rate, p50) in rates.iter().zip(medians(rounds, |run| run.p50_us)) {
        print!(" {:>28}", format!("{rate:.0}/s, p50 {p50:.0} µs"));
    }
    for other in &rates[1..] {
        print!(" {:>9.2}", rates[0] / other);
    }
    print_figures!(
        " {:>16}",
        format!("p50 {:.0} µs", median(rounds.iter().map(|round| round.sync_us)))
    );
}

fn first_word(name: &str) -> &str {
    name.split(',').next().unwrap()
}

/// The median time of a synced 4 KiB write on the servers' disk.
fn sync_us(directory: &Path) -> f64 {
    const WRITES: u64 = 500;
    let file = File::create(directory.join("sync")).unwrap();
    let page = [7; 4096];
    (0..WRITES).for_each(|n| file.write_all_at(&page, n * 4096).unwrap());
    file.sync_all().unwrap();
    let time = |n: u64| {
        let begin = Instant::now();
        file.write_all_at(&page, n * 4096).unwrap();
        file.sync_data().unwrap();
        begin.elapsed().as_micros() as f64
    };
    median((0..WRITES).map(time))
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut sorted: Vec<f64> = values.collect();
    sorted.sort_by(f64::total_cmp);
    sorted[sorted.len() / 2]
}
