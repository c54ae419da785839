//! Runs a fixed set of seeds through the simulator: 18 by default, and 190 with `RAFTLINE_ALL_SEEDS=1`.
//!
//! `SEED=… NODES=…` replays one run, `TRACE=1` prints its events, and `SEEDS=n` runs the first n seeds.

use std::ops::Range;
use std::sync::Mutex;
use std::thread;

use crate::simulator::world::{self, Report};

fn number(name: &str) -> Option<u64> {
    std::env::var(name)
        .ok()
        .map(|value| value.parse().expect("a number"))
}

/// Whether `SEED` or `SEEDS` overrides the default seeds.
fn is_asked_for_others() -> bool {
    number("SEED").or(number("SEEDS")).is_some()
}

fn run(seed: u64, nodes: u64) -> Report {
    let trace = number("TRACE").is_some_and(|trace| trace > 0);
    world::run_named(seed, nodes, trace).unwrap_or_else(|again| panic!("{again}"))
}

/// Without optimization, a seed takes ten times as long. The `few` are therefore some with light workloads.
pub(super) fn few_or_all(few: &[u64], all: Range<u64>) -> Vec<u64> {
    match number("RAFTLINE_ALL_SEEDS") {
        Some(1..) => all.collect(),
        _ => few.into(),
    }
}

/// The reports are in no particular order.
fn run_on_all_cores(nodes: u64, seeds: Vec<u64>) -> Vec<Report> {
    let seeds = Mutex::new(seeds.into_iter());
    let work =
        || Vec::from_iter(std::iter::from_fn(|| seeds.lock().unwrap().next()).map(|seed| run(seed, nodes)));
    thread::scope(|scope| {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let workers = Vec::from_iter((0..cores).map(|_| scope.spawn(work)));
        Vec::from_iter(
            workers
                .into_iter()
                .flat_map(|worker| worker.join().expect("a seed has failed")),
        )
    })
}

fn run_seeds(nodes: u64, seeds: impl IntoIterator<Item = u64>) {
    if number("NODES").is_some_and(|wanted| wanted != nodes) {
        return;
    }
    let seeds = match number("SEED") {
        Some(seed) => vec![seed],
        None => number("SEEDS").map_or(Vec::from_iter(seeds), |count| (0..count).collect()),
    };
    let count = seeds.len() as u64;
    let (mut done, mut all, mut undecided, mut jobs, mut deliveries) = (0, 0, 0, 0, 0);
    let reports = run_on_all_cores(nodes, seeds);
    let has = |wanted: fn(&Report) -> usize| count < 150 || reports.iter().any(|report| wanted(report) > 0);
    assert!(has(|report| report.expired_fields), "no hash field expired");
    assert!(has(|report| report.replays), "no start replayed its log");
    assert!(has(|report| report.probes), "no ready node was probed");
    assert!(has(|report| report.takeovers), "no preferred voter took over");
    assert!(
        has(|report| report.checked_waits),
        "no served wait was checked for linearizability"
    );
    assert!(has(|report| report.due_reads), "no key was read after its TTL");
    assert!(has(|report| report.returns), "no element returned");
    assert!(
        has(|report| report.local_reads as usize),
        "no follower read locally"
    );
    assert!(
        has(|report| report.lost_entries as usize),
        "no entry was committed in memory and lost"
    );
    let share = |wanted: fn(&Report) -> bool| {
        reports.iter().filter(|report| wanted(report)).count() * 100 / reports.len()
    };
    assert!(
        count < 150 || share(|report| report.is_latest) >= 70,
        "few runs had the latest level"
    );
    assert!(
        count < 150 || share(|report| report.is_at_least_once) >= 40,
        "few runs had at-least-once delivery"
    );
    assert!(
        count < 150 || share(|report| report.evicted_keys > 0) >= 15,
        "few runs filled a cache"
    );
    assert!(
        count < 30 || share(|report| report.healthy_requests > 100) >= 35,
        "few runs had a healthy phase"
    );
    assert!(
        count < 30 || share(|report| report.single_fault_requests > 100) >= 45,
        "few runs had a single fault"
    );
    assert!(
        count < 150 || share(|report| report.is_cut_short) <= 5,
        "many runs with commits in memory ended early"
    );
    for report in &reports {
        done += report.done;
        jobs += report.jobs;
        deliveries += report.deliveries;
        all += report.done + report.failed + report.unknown;
        undecided += report.undecided;
    }
    // Runs in which no request succeeds would prove nothing.
    assert!(
        count < 30 || jobs as u64 > count,
        "consumers received only {jobs} jobs"
    );
    assert!(
        count < 100 || deliveries as u64 > count,
        "consumer groups received only {deliveries} entries"
    );
    assert!(
        count < 10 || 2 * done > all,
        "{done} of {all} requests were carried out"
    );
    assert!(
        count < 10 || (undecided as u64) < count / 10,
        "{undecided} histories of {count} worlds were not judged"
    );
}

#[test]
fn worlds_of_three_nodes() {
    // An even seed has all three phases, and takes as long as ten of the others.
    let few = [10, 3, 7, 15, 19, 27, 31, 35, 45, 47, 51, 59, 61, 63, 69];
    run_seeds(3, few_or_all(&few, 0..150));
}

#[test]
#[ignore = "slow"]
fn more_worlds_of_three_nodes() {
    if !is_asked_for_others() {
        // In the last seed, a follower is always at its memory limit, which overloads the log.
        run_seeds(3, (150..350).chain([1_100_027_316]));
    }
}

#[test]
#[ignore = "slow"]
fn more_worlds_of_five_and_seven_nodes() {
    if !is_asked_for_others() {
        run_seeds(5, 20..120);
        run_seeds(7, 10..30);
    }
}

#[test]
fn worlds_of_five_nodes() {
    run_seeds(5, few_or_all(&[3, 13], 0..30));
}

#[test]
fn worlds_of_seven_nodes() {
    run_seeds(7, few_or_all(&[5], 0..10));
}

#[test]
fn automatic_joining_never_forms_two_clusters() {
    let trace = number("TRACE").is_some_and(|trace| trace > 0);
    let run = |seed| world::run_joining(seed, trace).unwrap_or_else(|again| panic!("{again}"));
    if let Some(seed) = number("SEED") {
        run(seed);
        return;
    }
    let seeds = number("SEEDS").map_or(few_or_all(&[1, 2, 3, 4], 0..60), |count| (0..count).collect());
    let count = seeds.len() as u64;
    let changes: usize = seeds.into_iter().map(|seed| run(seed).changes).sum();
    assert!(
        count < 30 || changes as u64 > 2 * count,
        "only {changes} membership changes"
    );
    for seed in few_or_all(&[0], 0..3) {
        assert_eq!(run(seed), run(seed), "seed {seed}");
    }
}

#[test]
fn a_seed_reproduces_the_same_run() {
    if is_asked_for_others() {
        return;
    }
    for seed in few_or_all(&[7], 0..10) {
        assert_eq!(run(seed, 3), run(seed, 3), "seed {seed}");
    }
}

#[test]
fn a_redirected_request_has_no_effect() {
    let seeds = few_or_all(&[0, 1, 2, 3, 4], 0..20).into_iter();
    let reports = seeds.map(|seed| world::run_shard(seed, false).unwrap());
    let (done, moved) = reports.fold((0, 0), |sum, report| (sum.0 + report.done, sum.1 + report.failed));
    assert!(done > 100 && moved > 100, "{done} served, {moved} redirected");
}

#[test]
fn clients_of_a_proxy_notice_no_failover() {
    let seeds = few_or_all(&[0, 1], 0..60).into_iter();
    let reports = seeds.map(|seed| world::run_proxied(seed, false).unwrap());
    let (done, resumed) = reports.fold((0, 0), |sum, report| {
        (sum.0 + report.done, sum.1 + report.resumptions)
    });
    assert!(
        done > 200 && resumed > 20,
        "{done} replies, {resumed} resumptions"
    );
}
