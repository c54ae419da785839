//! Checks that the simulation catches every bug in `tests/mutants/`.
//!
//! ```sh
//! cargo run --features mutants --example mutants    # updates tests/mutants/mutation-table.md
//! cargo run --features mutants --example mutants -- --resume --seconds 60
//! cargo run --features mutants --example mutants -- --only ReadWithoutQuorum --baseline 0
//! ```
//!
//! The program injects the bugs into a copy of the source tree and runs itself from there. For each bug it runs the
//! scenarios, starting with the one recorded in the table, unless it has `--seeds-only`. If none fails, it tries the
//! recorded seed, then alternates between other seeds and other schedules of that one: any change to the product alters
//! the schedule, but the settings that exposed a rare bug are still the likeliest to do so. The table is saved after
//! each bug.
//!
//! It fails if a bug is missed, which means that the simulation is too gentle or that the bug is harmless.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod patcher;
mod simulator;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use clap::Parser;
use raftline::unstable::base::mutant;

use patcher::Bug;
use simulator::world::{self, scenario};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Parser)]
struct Arguments {
    /// Maximum number of other seeds, and of other schedules, to search per bug.
    #[arg(long, default_value_t = 5000)]
    seeds: u64,
    /// Number of bugs to search for in parallel.
    #[arg(long, default_value_t = std::thread::available_parallelism().map_or(1, usize::from))]
    jobs: usize,
    /// Time limit per bug.
    #[arg(long, default_value_t = 3600)]
    seconds: u64,
    /// Number of seeds that must first pass without any bug.
    #[arg(long, default_value_t = 300)]
    baseline: u64,
    /// Skip the bugs that the table lists as caught.
    #[arg(long)]
    resume: bool,
    /// Comma-separated parts of bug names to search for. The table is then updated only with `--resume`.
    #[arg(long)]
    only: Option<String>,
    /// Skip the scenarios, to learn how soon random faults expose a bug. The table is then not updated.
    #[arg(long, conflicts_with = "resume")]
    seeds_only: bool,
}

/// The rows of the table, by bug.
type Rows = BTreeMap<String, String>;

/// The scenarios, by name.
type Scripts = BTreeMap<String, String>;

/// Runs a seed, with or without a trace.
type Simulation = fn(u64, bool) -> Result<world::Report, String>;

const TABLE: &str = "tests/mutants/mutation-table.md";

/// With some delays of packets and disks, a scenario does not expose its bug.
const SCENARIO_SEEDS: u64 = 3;

thread_local! {
    static LAST_PANIC: RefCell<String> = const { RefCell::new(String::new()) };
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let passed = if option_env!("RAFTLINE_PATCHED").is_some() {
        check(&arguments)
    } else {
        // Both profiles optimize the copy, however this launcher was built.
        let profile = if cfg!(debug_assertions) { "test" } else { "fast" };
        let status = patcher::cargo("run")
            .args(["--config", ".ci/optimized.toml", "--profile", profile, "--"])
            .args(std::env::args_os().skip(1))
            .status();
        status.expect("failed to start cargo").success()
    };
    if passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn check(arguments: &Arguments) -> bool {
    let scripts = scenario::scripts();
    std::panic::set_hook(Box::new(|info| LAST_PANIC.set(text_of(info.payload()))));
    for seed in 0..arguments.baseline {
        for simulation in [
            run_mixed,
            run_single_fault,
            run_blackout,
            world::run_joining,
            world::run_shard,
            world::run_proxied,
        ] {
            require_pass_without_bug(&format!("seed {seed}"), || run(seed, simulation));
        }
    }
    let rows = read_rows();
    let is_wanted = |mutant: &Bug| {
        let only = arguments.only.as_deref().unwrap_or("");
        let is_done = arguments.resume && recorded(&rows, *mutant).is_some();
        !is_done && only.split(',').any(|part| mutant.name.contains(part))
    };
    let wanted: Vec<Bug> = patcher::bugs().into_iter().filter(is_wanted).collect();
    let start = Instant::now();
    let rows = search(&wanted, &scripts, rows, arguments);
    let found = wanted
        .iter()
        .filter_map(|mutant| recorded(&rows, *mutant))
        .count();
    let seconds = start.elapsed().as_secs_f64();
    println!("{found} of {} bugs found in {seconds:.0} s", wanted.len());
    found == wanted.len()
}

/// A run that fails on its own proves nothing about a mutant.
fn require_pass_without_bug(name: &str, run: impl FnOnce() -> Option<String>) {
    mutant::choose(None);
    if let Some(property) = run() {
        eprintln!("{name} fails without a bug: {property}");
        std::process::exit(1);
    }
}

fn read_rows() -> Rows {
    let text = std::fs::read_to_string(TABLE).unwrap_or_default();
    let row = |line: &str| Some((line.split('|').nth(1)?.trim().to_string(), line.to_string()));
    text.lines().filter_map(row).collect()
}

/// The scenario or the seed that has caught the bug.
fn recorded(rows: &Rows, mutant: Bug) -> Option<String> {
    let cell = rows.get(mutant.name)?.rsplit('|').nth(1)?.trim();
    (!cell.starts_with("missed in ")).then(|| cell.into())
}

/// Searches for the bugs in parallel and returns the updated rows.
fn search(wanted: &[Bug], scripts: &Scripts, rows: Rows, arguments: &Arguments) -> Rows {
    let next = AtomicUsize::new(0);
    let rows = Mutex::new(rows);
    let work = || {
        while let Some(&mutant) = wanted.get(next.fetch_add(1, Ordering::Relaxed)) {
            let start = Instant::now();
            let Bug {
                name,
                area,
                description,
            } = mutant;
            let recorded = recorded(&rows.lock().unwrap(), mutant).unwrap_or_default();
            mutant::choose(Some(name));
            let scripted = (!arguments.seeds_only)
                .then(|| find_scenario(scripts, &recorded))
                .flatten();
            let (property, run) =
                scripted.unwrap_or_else(|| find_seed(mutant, recorded.parse().ok(), arguments));
            println!(
                "{name}: {run}, {:.1} s: {property}",
                start.elapsed().as_secs_f64()
            );
            let row = format!("| {name} | `{area}` | {description} | {property} | {run} |");
            let mut rows = rows.lock().unwrap();
            rows.insert(name.into(), row);
            if arguments.resume || arguments.only.is_none() && !arguments.seeds_only {
                std::fs::write(TABLE, table(&rows)).expect("failed to write the table");
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..arguments.jobs.max(1) {
            scope.spawn(work);
        }
    });
    rows.into_inner().unwrap()
}

/// Returns the check that catches the selected bug and the name of the scenario, if any does.
fn find_scenario(scripts: &Scripts, recorded: &str) -> Option<(String, String)> {
    let mut scripts = Vec::from_iter(scripts);
    scripts.sort_by_key(|(name, _)| *name != recorded);
    scripts.into_iter().find_map(|(name, script)| {
        let property = run_script(script)?;
        require_pass_without_bug(name, || run_script(script));
        Some((property, name.clone()))
    })
}

/// Returns the check that catches the selected bug and the seed, or else no check and the number of runs tried.
fn find_seed(mutant: Bug, recorded: Option<u64>, arguments: &Arguments) -> (String, String) {
    let start = Instant::now();
    let rescheduled = |n: u64| recorded.map(|seed| seed % world::SCHEDULE_STEP + n * world::SCHEDULE_STEP);
    let others = (0..arguments.seeds)
        .flat_map(|n| rescheduled(n).into_iter().chain([n]))
        .filter(|seed| Some(*seed) != recorded)
        .take_while(|_| start.elapsed().as_secs() < arguments.seconds);
    let simulation = match mutant.area {
        "node/membership/joining" => world::run_joining,
        _ if mutant.name.starts_with("Shard") => world::run_shard,
        _ if mutant.name.starts_with("Link") => world::run_proxied,
        _ if mutant.name.ends_with("Overruns") => run_single_fault,
        _ => run_mixed,
    };
    let mut runs = 0;
    for seed in recorded.into_iter().chain(others) {
        if let Some(property) = run(seed, simulation) {
            if seed >= arguments.baseline {
                require_pass_without_bug(&format!("seed {seed}"), || run(seed, simulation));
            }
            return (property, seed.to_string());
        }
        runs += 1;
    }
    (String::new(), format!("missed in {runs}"))
}

/// Runs one simulation and returns the check that failed, if any.
fn run(seed: u64, simulation: Simulation) -> Option<String> {
    simulation(seed, false)
        .is_err()
        .then(|| property(&LAST_PANIC.take()))
}

/// Runs a scenario and returns the check or else the line that failed, if any.
fn run_script(script: &str) -> Option<String> {
    let problem = (0..SCENARIO_SEEDS).find_map(|seed| scenario::run(script, seed, false).err())?;
    let message = LAST_PANIC.take();
    Some(match problem.split('`').nth(1) {
        Some(line) if message.is_empty() => format!("`{line}`"),
        _ => property(&message),
    })
}

fn run_mixed(seed: u64, trace: bool) -> Result<world::Report, String> {
    world::run_named(seed, [3, 5, 7][(seed % 3) as usize], trace)
}

fn run_single_fault(seed: u64, trace: bool) -> Result<world::Report, String> {
    world::run_single_fault(seed, [3, 5, 7][(seed % 3) as usize], trace)
}

fn run_blackout(seed: u64, trace: bool) -> Result<world::Report, String> {
    world::run_blackout(seed, [3, 5, 7][(seed % 3) as usize], trace)
}

/// Extracts the name of the failed check, or the text of a node's own assertion, from a panic message.
fn property(message: &str) -> String {
    const CHARS_MAX: usize = 80;
    let line = message.lines().next().unwrap_or_default();
    let name = line.split_once(':').map_or(line, |(name, _)| name);
    name.chars().take(CHARS_MAX).collect()
}

fn table(rows: &Rows) -> String {
    let version = env!("CARGO_PKG_VERSION");
    let mut text = format!(
        "# Mutation table\n\n\
         Each row is a deliberate bug from `tests/mutants/`, the check that caught it, and the scenario\n\
         or the seed of that run, which the next search tries first. Generated on {version} by:\n\n\
         ```sh\n\
         cargo run --features mutants --example mutants\n\
         ```\n\n\
         `--resume --seconds 60` searches only for the missing bugs, for a minute each.\n\n\
         | Bug | Module | Description | Failed check | Scenario or seed |\n\
         | --- | --- | --- | --- | --- |\n"
    );
    for row in patcher::bugs().iter().filter_map(|mutant| rows.get(mutant.name)) {
        text.push_str(row);
        text.push('\n');
    }
    text
}

fn text_of(payload: &dyn std::any::Any) -> String {
    let text = payload.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| payload.downcast_ref::<String>().cloned())
        .unwrap_or_default()
}
