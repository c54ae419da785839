//! How slow the slowest writes are, at half of what the cluster can do, and while it has more to do than that.

use std::thread;
use std::time::{Duration, Instant, SystemTime};

use raftline::unstable::base::units::{duration, parse_duration};
use support::bench::{Load, Measured, bench};
use support::cluster::Cluster;
use support::wait::let_pass;
use support::workload::write_all;

use crate::disk::floor;
use crate::{VALUE_BYTES, cluster, median, percentile, take_snapshot};

const EXPIRING: usize = 100_000;
const WARM_UP: Duration = Duration::from_secs(2);
/// The time when it is not in the environment.
const TIME: Duration = Duration::from_secs(600);
/// No write should take longer, whatever happens.
const STALL_MS: f64 = 100.0;

/// Writes at half the rate that a closed loop of the same writes gets, for the time in the variable `DURATION` (10m if
/// there is none); after a third of it a snapshot is taken on the leader, and shortly before two thirds 100,000 keys
/// expire at once.
pub fn tails() {
    let time = std::env::var("DURATION").map_or(TIME, |text| {
        parse_duration(&text).expect("DURATION is such as 10m or 90s")
    });
    let cluster = cluster();
    let id = cluster.leader();
    let leader = cluster.client_address(id);
    let best = median(&[(); 3].map(|()| bench(leader, "-c 256 --warmup 1s -d 3s").rate()));
    let rate = (best / 2.0) as u64;
    println!(
        "{rate} writes/s, 256 connections, open loop for {}; in a closed loop just before it was {best:.0}",
        duration(time)
    );
    let expiry = Instant::now() + WARM_UP + time * 2 / 3;
    write_expiring(&cluster, id, WARM_UP + time * 2 / 3);
    let begin = Instant::now() + WARM_UP;
    let arguments = format!(
        "-c 256 --rate {rate} --warmup {} -d {}",
        duration(WARM_UP),
        duration(time)
    );
    let load = Load::start(leader, &arguments);
    let (snapshot, syncs, wake_ups) = thread::scope(|scope| {
        let syncs = scope.spawn(|| floor(cluster.folder(), 4096, WARM_UP + time, Duration::from_millis(20)));
        let wake_ups = scope.spawn(|| late_wake_ups(WARM_UP + time));
        let_pass(WARM_UP + time / 3);
        let start = Instant::now();
        take_snapshot(&cluster, id);
        (
            [start, Instant::now()],
            syncs.join().unwrap(),
            wake_ups.join().unwrap(),
        )
    });
    let measured = load.end();
    print_tails(&measured, syncs, wake_ups);
    for (what, [from, to]) in [("a snapshot", snapshot), ("expiry", [expiry, expiry])] {
        print_around(what, &measured, from - begin, to - begin);
    }
    let left = cluster.status(id).unwrap().keys;
    assert!(left < EXPIRING as u64, "{left} keys are left");
    assert_eq!(cluster.leader(), id, "the leader changed meanwhile");
}

/// Keys that all expire at the same moment.
fn write_expiring(cluster: &Cluster, id: u64, after: Duration) {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
    let at = (now + after).as_millis();
    let value = "v".repeat(VALUE_BYTES);
    let lines = (0..EXPIRING).map(|n| format!("SET expiring:{n} {value} PXAT {at}"));
    write_all(&mut cluster.client(id), lines);
}

/// How late a thread is that only sleeps until moments that are fixed beforehand, as those of an open loop are. A host
/// that stops a virtual machine shows here as it does in the writes.
fn late_wake_ups(time: Duration) -> Vec<Duration> {
    // No divisor of the 100 ms in which hosts measure out processor time.
    const EVERY: Duration = Duration::from_millis(7);
    let begin = Instant::now();
    let moments = (1..).map(|n| EVERY * n).take_while(|due| *due < time);
    let late = |due: Duration| {
        let_pass(due.saturating_sub(begin.elapsed()));
        begin.elapsed().saturating_sub(due)
    };
    moments.map(late).collect()
}

/// p50, p99, p99.9 and the longest, in ms.
fn tail_ms(mut times: Vec<Duration>) -> [f64; 4] {
    times.sort();
    let at = |per_mille: usize| times[(times.len() * per_mille / 1000).min(times.len() - 1)];
    [500, 990, 999, 1000].map(|per_mille| at(per_mille).as_secs_f64() * 1e3)
}

fn print_tails(measured: &Measured, syncs: Vec<Duration>, wake_ups: Vec<Duration>) {
    println!(
        "{:>25} {:>9} {:>9} {:>9} {:>9} {:>11} {:>13}",
        "ms", "p50", "p99", "p99.9", "max", "p99 ÷ p50", "p99.9 ÷ p50"
    );
    let row = |name: &str, [p50, p99, p999, max]: [f64; 4]| {
        println!(
            "{name:>25} {p50:>9.2} {p99:>9.2} {p999:>9.2} {max:>9.2} {:>11.1} {:>13.1}",
            p99 / p50,
            p999 / p50
        );
    };
    row(
        "writes",
        ["p50", "p99", "p99.9", "max"].map(|name| measured.latency_ms(name)),
    );
    row("write+fdatasync meanwhile", tail_ms(syncs));
    row("a sleeper is late by", tail_ms(wake_ups));
    println!("goals: p99 below 5 times p50, p99.9 below 20 times, no write above {STALL_MS} ms");
    println!(
        "{} seconds of {} with a write above {STALL_MS} ms, {} writes failed",
        measured
            .longest_ms()
            .iter()
            .filter(|longest| **longest > STALL_MS)
            .count(),
        measured.longest_ms().len(),
        measured.failed()
    );
}

/// The slowest write of the seconds around something that happened.
fn print_around(what: &str, measured: &Measured, from: Duration, to: Duration) {
    let seconds = from.as_secs() as usize..=to.as_secs() as usize + 1;
    let longest: Vec<f64> = measured
        .longest_ms()
        .into_iter()
        .enumerate()
        .filter_map(|(second, longest)| seconds.contains(&second).then_some(longest))
        .collect();
    println!(
        "{what} in second {}: the slowest write then took {:.1} ms",
        seconds.start(),
        percentile(&longest, 100)
    );
}
