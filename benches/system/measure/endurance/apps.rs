//! The client programs of the endurance run.
//!
//! Each reads an [`Order`] as a line of JSON, replies with a [`Report`], and keeps running in between. It keeps its
//! records in its own memory, where no fault can lose them, and exits if it sees a wrong result.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;
use std::sync::mpsc::{self, Receiver};
use std::thread;

use serde::{Deserialize, Serialize};
use support::cluster::Cluster;
use support::process::KillOnDrop;
use support::scripts::Installation;

use super::{DEADLINE, RECORD_BYTES};

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/system/measure/endurance");
const PROGRAMS: [(&str, &str); 5] = [
    ("BullMQ", "bullmq_jobs.cjs"),
    ("Sidekiq", "sidekiq_jobs.rb"),
    ("lock", "clients.py"),
    ("cache", "clients.py"),
    ("records", "clients.py"),
];

/// What each queue is to do. The other programs ignore it.
#[derive(Clone, Copy, Serialize)]
pub struct Order {
    /// The most jobs to add per second.
    pub rate: u64,
    /// No job is added while this many are pending.
    pub backlog: u64,
    /// Whether the workers run.
    pub work: bool,
}

/// Totals since the start.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Report {
    /// Acknowledged jobs, locks or writes.
    pub accepted: u64,
    /// Accepted jobs that have not run.
    pub pending: u64,
    pub repeated: u64,
    pub errors: BTreeMap<String, u64>,
}

pub struct App {
    pub name: &'static str,
    pub report: Report,
    process: KillOnDrop,
    lines: Receiver<String>,
}

impl App {
    pub fn start_all(installation: &Installation, cluster: &Cluster, records: u64) -> Vec<App> {
        let start = |(name, file)| {
            let mut command =
                installation.command_for(&format!("{DIRECTORY}/{file}"), cluster, &cluster.ids());
            command
                .arg(name)
                .env("RECORDS", records.to_string())
                .env("RECORD_BYTES", RECORD_BYTES.to_string())
                .stdin(Stdio::piped())
                .stdout(Stdio::piped());
            let mut child = command.spawn().unwrap_or_else(|error| panic!("{file}: {error}"));
            let output = BufReader::new(child.stdout.take().unwrap());
            let (sender, lines) = mpsc::channel();
            thread::spawn(move || output.lines().try_for_each(|line| sender.send(line.unwrap())));
            App {
                name,
                report: Report::default(),
                process: KillOnDrop(child),
                lines,
            }
        };
        PROGRAMS.map(start).into()
    }

    /// Sends the order, and updates the report.
    pub fn poll(&mut self, order: Order) {
        let order = serde_json::to_string(&order).unwrap();
        let sent = writeln!(self.process.0.stdin.as_ref().unwrap(), "{order}");
        let line = sent.ok().and_then(|()| self.lines.recv_timeout(DEADLINE).ok());
        let line = line.unwrap_or_else(|| panic!("the {} client has failed", self.name));
        self.report = serde_json::from_str(&line).unwrap_or_else(|_| panic!("{} printed: {line}", self.name));
    }
}

/// Prints the totals, also after a failure.
impl Drop for App {
    fn drop(&mut self) {
        let Report {
            accepted,
            pending,
            repeated,
            errors,
        } = &self.report;
        println!(
            "{}: {accepted} accepted, {pending} pending, {repeated} repeated",
            self.name
        );
        for (error, count) in errors {
            println!("{count:>9} × {error}");
        }
    }
}
