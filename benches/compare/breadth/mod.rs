//! The server's CPU time and log bytes for one operation of every command, on one node and on one Valkey.
//!
//! Both write a log and do not sync it. They take turns in short rounds, and a case's figures are their medians.

mod cases;
mod report;
mod target;
mod tools;

use std::net::TcpStream;
use std::time::Duration;

use support::cluster::Cluster;
use support::process::raise_file_limit;
use support::resp::Reply;
use support::sidecar::Sidecar;
use tempfile::TempDir;

use self::cases::{CROWD, Case, SIZES, Size};
use self::report::Row;
use self::target::{Cost, Session, Target};
use crate::processes::Process;
use crate::{Arguments, redis};

/// A round takes about this much of the slower server's CPU time, unless the case allows fewer copies.
const ROUND_US: f64 = 10_000.0;
/// A round that takes this much CPU time on both servers, with the stages that are not measured, does not grow.
const LONG_ROUND: Duration = Duration::from_millis(40);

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
        let cpu_time = || ours.settled_cpu_time() + self.valkey.settled_cpu_time();
        let mut run = |copies, counts_log| {
            let (before, serials) = (cpu_time(), serial..serial + copies);
            serial += copies;
            let costs = (sessions.each_mut()).map(|session| session.run(serials.clone(), counts_log));
            (costs, cpu_time().saturating_sub(before))
        };
        // The rounds grow until they are long enough, which also warms up the servers.
        let (mut copies, (mut trial, mut time)) = (1, run(1, true));
        loop {
            let fitting = (ROUND_US / trial[0].cpu_us.max(trial[1].cpu_us)) as u64;
            let next = fitting.min(10 * copies).min(case.copies_max(size));
            if next < 2 * copies || time > LONG_ROUND {
                break;
            }
            (copies, (trial, time)) = (next, run(next, true));
        }
        let with_log = |costs: [Cost; 2]| {
            [0, 1].map(|at| Cost {
                log_bytes: trial[at].log_bytes,
                ..costs[at]
            })
        };
        let rounds: Vec<_> = (0..rounds).map(|_| with_log(run(copies, false).0)).collect();
        Some(Row::new(case.family, case.line, amount, &rounds))
    }
}

pub fn run(arguments: &Arguments) {
    raise_file_limit();
    let is_chosen = |label: String| arguments.only.split('|').any(|text| label.contains(text));
    let mut rows = tools::measure(arguments, is_chosen);
    for size in SIZES {
        let label = |case: &Case| Some(format!("{} {}: {}", case.amount(size)?, case.family, case.line));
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
                Session::open(target, case, size).run(0..1, false);
            }
        }
        let measure = |case| servers.measure(case, size, arguments.rounds);
        rows.extend(chosen.into_iter().filter_map(measure));
    }
    assert!(!rows.is_empty(), "--only matches no case");
    report::print(rows);
}
