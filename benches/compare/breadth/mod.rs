//! The server's CPU time and log bytes for one operation of every command, on one node and on one Valkey.
//!
//! Both write a log and do not sync it. They take turns in short rounds, and a case's figures are their medians.

mod cases;
mod report;
mod target;

use std::net::TcpStream;
use std::time::{Duration, Instant};

use support::cluster::Cluster;
use support::process::raise_file_limit;
use support::resp::Reply;
use support::sidecar::Sidecar;
use tempfile::TempDir;

use self::cases::{CROWD, Case, SIZES, Size};
use self::report::Row;
use self::target::{Session, Target};
use crate::processes::Process;
use crate::{Arguments, redis};

const DEPTH_MAX: u64 = 100;
/// A pipeline takes about this much of the slower server's CPU time, unless it has reached its depth.
const PIPELINE_US: f64 = 5000.0;
/// A round of both servers takes about this long, with the stages that are not measured.
const ROUND: Duration = Duration::from_millis(25);

/// A newly started node with its proxy, and Valkey.
struct Servers {
    ours: Target,
    proxied: Target,
    valkey: Target,
    _processes: (Sidecar, Cluster, Process, TempDir),
}

impl Servers {
    fn start(arguments: &Arguments) -> Servers {
        let builder = Cluster::builder(1).program(&arguments.program);
        let cluster = builder.set("storage", "fsync = false").start().flushed();
        let proxy = Sidecar::start_from(&arguments.program, &cluster.addresses(), &[]).ready();
        let directory = tempfile::tempdir().unwrap();
        let (valkey, address) = redis::spawn(directory.path()).expect("the server is on the PATH");
        let target = |is_raftline, address, pids: &[u32]| Target {
            is_raftline,
            address,
            pids: pids.into(),
        };
        let servers = Servers {
            ours: target(true, cluster.client_address(1), &[cluster.pid(1)]),
            proxied: target(true, proxy.address, &[cluster.pid(1), proxy.process.0.id()]),
            valkey: target(false, address, &[valkey.0.id()]),
            _processes: (proxy, cluster, valkey, directory),
        };
        // The CPU time of a rewrite would be that of a child process.
        let settings = "CONFIG SET appendfsync no auto-aof-rewrite-percentage 0";
        servers.valkey.call(&Vec::from_iter(settings.split(' ')));
        servers
    }

    fn assert_all_commands_are_covered(&self) {
        let Reply::List(_, names) = self.ours.call(&["COMMAND", "LIST"]) else {
            panic!("COMMAND LIST returned no list");
        };
        let text = |name| match name {
            Reply::Bulk(_, name) => String::from_utf8(name).unwrap(),
            other => panic!("{other:?} is no name"),
        };
        let names: Vec<_> = names.into_iter().map(text).collect();
        let uncovered = cases::uncovered(&names);
        assert!(
            uncovered.is_empty(),
            "cases.txt has no case and no reason for {uncovered:?}"
        );
    }

    fn measure(&self, case: Case, size: Size, rounds: u32) -> Option<Row> {
        let amount = case.amount(size)?;
        let ours = if case.interface == "proxy" {
            &self.proxied
        } else {
            &self.ours
        };
        let crowd =
            (0..if case.scale == "connections" { CROWD } else { 0 }).flat_map(|_| [ours, &self.valkey]);
        let _crowd: Vec<_> = crowd
            .map(|target| TcpStream::connect(target.address).unwrap())
            .collect();
        let mut sessions = [ours, &self.valkey].map(|target| Session::open(target, case, size));
        let mut serial = 0;
        let mut run = |pipelines, depth| {
            let (start, first) = (Instant::now(), serial);
            serial += pipelines * depth;
            let costs = sessions
                .each_mut()
                .map(|session| session.run(first, pipelines, depth));
            (costs, start.elapsed())
        };
        // The pipelines grow until they are long enough, which also warms up the servers.
        let (mut depth, (mut costs, mut time)) = (1, run(1, 1));
        while depth < DEPTH_MAX && time < 4 * ROUND {
            let fitting = (PIPELINE_US / costs[0].cpu_us.max(costs[1].cpu_us)) as u64;
            if fitting < 2 * depth {
                break;
            }
            depth = fitting.min(10 * depth).min(DEPTH_MAX);
            (costs, time) = run(1, depth);
        }
        let pipelines = ROUND.div_duration_f64(time).ceil() as u64;
        let rounds: Vec<_> = (0..rounds).map(|_| run(pipelines, depth).0).collect();
        Some(Row::new(case.family, case.line, amount, &rounds))
    }
}

pub fn run(arguments: &Arguments) {
    raise_file_limit();
    let mut rows = vec![];
    for size in SIZES {
        let label = |case: &Case| Some(format!("{} {}: {}", case.amount(size)?, case.family, case.line));
        let is_chosen = |label: String| arguments.only.split('|').any(|text| label.contains(text));
        let chosen: Vec<_> = cases::all()
            .filter(|case| label(case).is_some_and(is_chosen))
            .collect();
        if chosen.is_empty() {
            continue;
        }
        let servers = Servers::start(arguments);
        servers.assert_all_commands_are_covered();
        for case in cases::data() {
            for target in [&servers.ours, &servers.valkey] {
                Session::open(target, case, size).run(0, 1, 1);
            }
        }
        let measure = |case| servers.measure(case, size, arguments.rounds);
        rows.extend(chosen.into_iter().filter_map(measure));
    }
    assert!(!rows.is_empty(), "--only matches no case");
    report::print(rows);
}
