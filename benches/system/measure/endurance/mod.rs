//! Queues back up and drain on nearly full nodes, beside a lock and a cache, while nodes fail.
//!
//! `benches/README.md` describes the cycle, the options and the checks.

mod apps;
mod usage;

use std::env;
use std::time::{Duration, Instant};

use raftline::unstable::base::units::parse_duration;
use support::client::{Client, Reply, http_get};
use support::cluster::Cluster;
use support::scripts::Installation;
use support::wait::{let_pass, wait_until};
use support::workload::{put_eventually, write_all};

use self::apps::{App, Order};
use self::usage::{CYCLES_MIN, Usage};
use crate::{VALUE_BYTES, builder, key, value};

const CAP_BYTES: u64 = 1 << 30;
const BACKLOG: u64 = 200_000;

/// The length of a permanent value, and the resident memory of it and its key.
const RECORD_BYTES: usize = 480;
const RECORD_RESIDENT_BYTES: u64 = 592;

/// For each step. The run checks progress, not speed.
const DEADLINE: Duration = Duration::from_secs(600);

/// This node is never stopped, because a restart would hide a leak.
const SURVIVOR: u64 = 1;

const WORKING: Order = Order {
    rate: 50,
    backlog: BACKLOG / 2,
    work: true,
};
const BACKING_UP: Order = Order {
    rate: 2500,
    work: false,
    ..WORKING
};
const FINISHING: Order = Order { rate: 0, ..WORKING };

pub fn endurance() {
    let option = |name, default: &str| env::var(name).unwrap_or(default.into());
    let duration = parse_duration(&option("DURATION", "30m")).expect("DURATION is such as 30m or 90s");
    let percent: u64 = option("FULL", "70")
        .parse()
        .expect("FULL is a percentage, such as 70");
    let records = CAP_BYTES / 5 * 4 * percent / 100 / RECORD_RESIDENT_BYTES;
    let installation = Installation::find().expect("the client libraries are needed");
    let cluster = start_filled(records);
    let mut run = Run {
        apps: App::start_all(&installation, &cluster, records),
        cluster,
        order: WORKING,
        start: Instant::now(),
        cycles: Vec::new(),
        peak_bytes: 0,
    };
    println!("Sizes are in MiB, on node {SURVIVOR}. The peak is that of any node so far.");
    println!("second     jobs resident  peak  data cache  disk");
    while run.cycles.is_empty() || run.start.elapsed() < duration {
        run.cycle();
    }
    run.finish(records);
}

fn start_filled(records: u64) -> Cluster {
    // By default, the history would grow for an hour.
    let cluster = builder(3)
        .in_mode("sentinel")
        .set("storage", "history = \"1m\"")
        .memory_cap(CAP_BYTES)
        .auto_join()
        .start();
    println!(
        "three nodes below {}, with {records} permanent keys",
        cluster.folder().display()
    );
    let mut client = cluster.client(cluster.leader());
    put_eventually(&mut client, "CONFIG SET redeliver-keys queue:* cache-databases 1");
    put_eventually(&mut client, "SELECT 2");
    // Values repeat only beyond the window of the snapshots' compression.
    let text: String = (0..(1000 * RECORD_BYTES / VALUE_BYTES) as u64)
        .map(value)
        .collect();
    let value = |n: u64| &text[n as usize % 1000 * RECORD_BYTES..][..RECORD_BYTES];
    write_all(
        &mut client,
        (0..records).map(|n| format!("SET {} {}", key(n), value(n))),
    );
    cluster.whole();
    cluster
}

struct Run {
    apps: Vec<App>,
    cluster: Cluster,
    order: Order,
    start: Instant,
    /// The survivor's usage, about once a second.
    cycles: Vec<Vec<Usage>>,
    peak_bytes: u64,
}

impl Run {
    fn cycle(&mut self) {
        self.cycles.push(Vec::new());
        let (first, second) = [(2, 3), (3, 2)][self.cycles.len() % 2];
        self.cluster.make_leader(SURVIVOR);
        self.wait_for_clients();

        // The follower misses more than the leader's log holds, and so gets a snapshot on top of its own state.
        self.order = BACKING_UP;
        self.cluster.kill_9(first);
        self.wait("the backlog is complete", |run| run.pending() >= BACKLOG);
        self.recover(first, "a long outage");
        self.cluster.kill_9(second);
        self.cluster.wipe(second);
        self.recover(second, "losing its data");

        self.cluster.make_leader(first);
        self.order = WORKING;
        self.wait("a tenth has drained", |run| run.pending() < BACKLOG / 10 * 9);
        self.cluster.kill_9(first);
        self.recover(first, "SIGKILL as the leader");
        self.cluster.make_leader(second);
        self.wait_for_clients();
        let (status, _) = self.cluster.terminate(second);
        assert!(status.success(), "node {second} shut down with {status}");
        self.recover(second, "SIGTERM as the leader");
        self.wait("the backlog has drained", |run| run.pending() < 200);
    }

    fn finish(mut self, records: u64) {
        self.wait_for_clients();
        self.order = FINISHING;
        self.wait("every accepted job has run", |run| run.pending() == 0);
        self.wait("the queues are empty", |run| {
            let lists = "EXISTS queue:default bull:jobs:wait bull:jobs:active";
            run.pending() == 0 && run.cluster.call(SURVIVOR, lists) == Reply::Integer(0)
        });
        self.apps.clear();
        self.cluster.whole();
        let mut client = self.cluster.client(SURVIVOR);
        put_eventually(&mut client, "SELECT 2");
        assert_eq!(
            client.call("DBSIZE").unwrap(),
            Reply::Integer(records as i64),
            "permanent keys"
        );
        usage::assert_bounded(&self.cycles);
        match self.cycles.len() {
            CYCLES_MIN.. => println!("passed"),
            _ => println!("passed, but growth was not checked: that needs {CYCLES_MIN} cycles"),
        }
    }

    /// Restarts a node, and waits until the cluster can lose another.
    fn recover(&mut self, id: u64, fault: &str) {
        self.cluster.restart(id);
        self.wait(&format!("node {id} is back after {fault}"), |run| {
            run.is_ready(id)
        });
    }

    /// Whether the node serves linearizable reads and votes.
    fn is_ready(&self, id: u64) -> bool {
        let reads = || Client::connect(self.cluster.client_address(id), DEADLINE)?.call("EXISTS lock");
        let readyz = http_get(self.cluster.admin_address(id), "/readyz", "HTTP/1.1");
        readyz.is_ok_and(|response| response.starts_with("HTTP/1.1 200"))
            && matches!(reads(), Ok(Reply::Integer(_)))
            && self.cluster.voters(id).len() == 3
    }

    fn wait_for_clients(&mut self) {
        self.poll();
        let before: Vec<u64> = self.apps.iter().map(|app| app.report.accepted).collect();
        self.wait("all clients make progress", |run| {
            run.apps
                .iter()
                .zip(&before)
                .all(|(app, before)| app.report.accepted > *before)
        });
    }

    /// Watches the nodes and the clients until the condition holds, and prints a row.
    fn wait(&mut self, what: &str, holds: impl Fn(&Run) -> bool) {
        let Usage {
            resident,
            disk,
            data,
            cache,
        } = wait_until(&format!("\"{what}\""), DEADLINE, || {
            let_pass(Duration::from_secs(1));
            let usage = self.poll();
            holds(self).then_some(usage).ok_or(usage)
        });
        let (second, jobs, peak) = (
            self.start.elapsed().as_secs(),
            self.pending(),
            self.peak_bytes >> 20,
        );
        println!("{second:>6} {jobs:>8} {resident:>8} {peak:>5} {data:>5} {cache:>5} {disk:>5}  {what}");
    }

    fn poll(&mut self) -> Usage {
        self.peak_bytes = self.peak_bytes.max(self.cluster.assert_within_memory_cap());
        self.apps.iter_mut().for_each(|app| app.poll(self.order));
        let usage = Usage::of(&self.cluster, SURVIVOR);
        self.cycles.last_mut().unwrap().push(usage);
        usage
    }

    fn pending(&self) -> u64 {
        self.apps.iter().map(|app| app.report.pending).sum()
    }
}
