//! raftline and etcd with a delay between their nodes. Clients connect without a delay.

use std::path::Path;
use std::time::{Duration, Instant};

use ::raftline::unstable::cmd::chart::{self, Chart, Scale};
use support::client::Reply;

use crate::{Arguments, Load, Round, etcd, load, median, medians, print_header, print_row, raftline};

const LOADS: [Load; 3] = [load(1, 1, false), load(64, 1, false), load(16, 1, true)];

/// The median latencies in µs at one round-trip time, by load and then by series.
type Latencies = [Vec<f64>; LOADS.len()];

const SERIES: [&str; 4] = [
    "raftline, leader",
    "etcd, leader",
    "raftline, follower",
    "etcd, follower",
];

pub fn run(arguments: &Arguments) {
    let results: Vec<Latencies> = arguments
        .rtt
        .iter()
        .map(|ms| measure(arguments, Duration::from_millis(*ms)))
        .collect();
    if let Some(file) = &arguments.plot {
        plot(file, &arguments.rtt, &results);
    }
}

fn measure(arguments: &Arguments, rtt: Duration) -> Latencies {
    println!("\nround trip between nodes: {} ms", rtt.as_millis());
    mixed_pipelines(rtt);
    let directory = tempfile::tempdir().unwrap();
    let etcd = etcd::start(directory.path(), rtt).expect("etcd is on the PATH");
    let subjects = [raftline::start(rtt), etcd];
    print_header(&subjects);
    LOADS.map(|load| {
        let at = |at_follower: bool| {
            let load = Load { at_follower, ..load };
            let rounds = Round::run_all(arguments, &subjects, load, directory.path());
            print_row(load, &rounds);
            medians(&rounds, |run| run.p50_us)
        };
        [at(false), at(true)].concat()
    })
}

/// Times one pipeline that alternates between writes and reads. etcd has no ordered pipelines to compare with.
fn mixed_pipelines(rtt: Duration) {
    const PAIRS: usize = 50;
    let cluster = raftline::with_round_trip(raftline::builder(), rtt);
    let pipeline: Vec<String> = (0..PAIRS).map(|n| format!("SET a {n}\nGET a")).collect();
    for (role, id) in [("leader", cluster.leader()), ("follower", cluster.follower())] {
        let mut client = cluster.client(id);
        let times = (0..21).map(|_| {
            let start = Instant::now();
            client.send(&pipeline.join("\n")).unwrap();
            for n in 0..PAIRS {
                assert_eq!(client.receive().unwrap(), Reply::ok());
                assert_eq!(client.receive().unwrap(), Reply::text(n.to_string()));
            }
            start.elapsed().as_secs_f64() * 1e6
        });
        print_figures!(
            "pipeline of {PAIRS} × (SET, GET), {role}: p50 {:.0} µs",
            median(times)
        );
    }
}

fn plot(file: &Path, rtts: &[u64], results: &[Latencies]) {
    chart::draw(
        file,
        (1150, 380),
        "Median latency by round-trip time between nodes",
        |area| {
            for (n, (panel, load)) in area.split_evenly((1, LOADS.len())).iter().zip(LOADS).enumerate() {
                let row = |series: usize| results.iter().map(|result| result[n][series] / 1e3).collect();
                let chart = Chart {
                    places: &|n| rtts.get(n).map_or(String::new(), |ms| format!("{ms} ms")),
                    places_are: &load.name(),
                    values: &|ms| format!("{ms:.0}"),
                    values_are: "ms",
                    scale: Scale::Linear,
                    rows: SERIES
                        .iter()
                        .enumerate()
                        .map(|(series, name)| (*name, row(series)))
                        .collect(),
                };
                chart.bars(panel, 0.0)?;
            }
            Ok(())
        },
    )
    .unwrap();
}
