//! A producer and a worker of one library, and the record of their jobs.
//!
//! Each library has a script in `scripts/`. Its arguments are `producer` or `worker`, and `defaults` or `recipe`.
//! `RAFTLINE_ADDR` lists the sentinels. The recipe uses database 0, and the defaults use database 1.
//! If `PROXY_URL` is set, the defaults connect there instead.
//!
//! | Process | Input | Output |
//! | --- | --- | --- |
//! | Producer | The number of a job, on each line | `added NUMBER`, or `failed NUMBER` after an error |
//! | Worker | None | `ran NUMBER` |

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use support::process::KillOnDrop;
use support::resp::Connection;
use support::scripts::Installation;

use super::hosts::words;
use super::name;
use crate::servers::call;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Library {
    Bullmq,
    Sidekiq,
    Celery,
    Rq,
    Laravel,
    /// `HINCRBY` in redis-py, without a worker
    Counter,
    /// The same among large values and with a full cache, only behind the proxy
    Cache,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Settings {
    /// Only the addresses of the sentinels, or that of the proxy
    Defaults,
    /// Those of the manual's recipes
    Recipe,
}

impl Library {
    fn script(self) -> &'static str {
        match self {
            Library::Bullmq => "bullmq_jobs.cjs",
            Library::Sidekiq => "sidekiq_jobs.rb",
            Library::Celery => "celery_jobs.py",
            Library::Rq => "rq_jobs.py",
            Library::Laravel => "laravel_jobs.php",
            Library::Counter => "counter.py",
            Library::Cache => "cache.py",
        }
    }

    /// The hash in which it counts its jobs, if it has no worker.
    fn counts_key(self) -> Option<&'static str> {
        match self {
            Library::Counter => Some("counts"),
            Library::Cache => Some("cache-counts"),
            _ => None,
        }
    }

    /// Jobs per second. RQ forks for each, which costs as much as several jobs of another library. So do
    /// the large replies of the cache.
    fn rate(self) -> u32 {
        if matches!(self, Library::Rq | Library::Cache) {
            2
        } else {
            10
        }
    }
}

/// What became of a job.
pub struct Job {
    pub ordered: Instant,
    /// Whether the producer's call succeeded, once it has returned.
    pub added: Option<bool>,
    pub runs: usize,
    /// When it first ran. For the counter, when its call succeeded.
    pub done: Option<Instant>,
}

pub struct Application {
    pub library: Library,
    pub settings: Settings,
    /// Numbered from 1.
    pub jobs: Vec<Job>,
    /// When a worker was found to have exited.
    pub exits: Vec<Instant>,
    producer: Program,
    worker: Option<Program>,
    lines: Receiver<(String, Instant)>,
}

impl Application {
    pub fn start(
        (library, settings): (Library, Settings),
        installation: &Installation,
        (sentinels, proxy): ([SocketAddr; 3], Option<SocketAddr>),
        logs: &Path,
    ) -> Application {
        let (sender, lines) = mpsc::channel();
        let start = |role: &str| {
            let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/compare/faults/scripts");
            let mut command = installation.command(&format!("{directory}/{}", library.script()));
            let log = logs.join(format!("{}-{}-{role}.log", name(&library), name(&settings)));
            command.args([role, &name(&settings)]);
            command.envs(proxy.map(|address| ("PROXY_URL", format!("redis://{address}/1"))));
            command.env(
                "RAFTLINE_ADDR",
                sentinels.map(|address| address.to_string()).join(","),
            );
            command
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .stderr(File::create(log).unwrap());
            Program::start(command, sender.clone())
        };
        Application {
            library,
            settings,
            jobs: Vec::new(),
            exits: Vec::new(),
            producer: start("producer"),
            worker: library.counts_key().is_none().then(|| start("worker")),
            lines,
        }
    }

    /// Records the output, and restarts a worker that has exited, as its service manager would.
    pub fn poll(&mut self) {
        for (line, time) in self.lines.try_iter() {
            let parsed = line
                .split_once(' ')
                .and_then(|(event, n)| Some((event, n.parse::<usize>().ok()?)));
            let Some((event @ ("added" | "failed" | "ran"), number)) = parsed else {
                continue;
            };
            let job = &mut self.jobs[number - 1];
            match event {
                "ran" => job.runs += 1,
                _ => job.added = Some(event == "added"),
            }
            if event == "ran" || event == "added" && self.worker.is_none() {
                job.done.get_or_insert(time);
            }
        }
        assert!(
            !self.producer.has_exited(),
            "the producer of {:?} exited",
            self.library
        );
        if let Some(worker) = &mut self.worker
            && worker.has_exited()
        {
            self.exits.push(Instant::now());
            worker.restart();
        }
    }

    /// Orders the next job if it is due, unless the producer is still busy with the last. A backlog lowers the rate, so
    /// that a worker on a busy machine catches up.
    pub fn produce(&mut self) {
        let waiting = self.jobs.iter().rev().take_while(|job| job.done.is_none());
        let has_backlog =
            waiting.filter(|job| job.added == Some(true)).count() > 2 * self.library.rate() as usize;
        let interval = Duration::from_secs(if has_backlog { 10 } else { 1 }) / self.library.rate();
        let is_due = |last: &Job| last.added.is_some() && last.ordered.elapsed() >= interval;
        if self.jobs.last().is_none_or(is_due) {
            self.order();
        }
    }

    /// Orders jobs for a second at once, so that some are in flight in the next moments.
    pub fn burst(&mut self) {
        (0..self.library.rate()).for_each(|_| self.order());
    }

    fn order(&mut self) {
        self.jobs.push(Job {
            ordered: Instant::now(),
            added: None,
            runs: 0,
            done: None,
        });
        writeln!(
            self.producer.process.0.stdin.as_ref().unwrap(),
            "{}",
            self.jobs.len()
        )
        .unwrap();
    }

    /// Whether a job that was ordered after this time is done.
    pub fn has_worked_since(&self, time: Instant) -> bool {
        let mut later = self.jobs.iter().rev().take_while(|job| job.ordered > time);
        later.any(|job| job.done.is_some())
    }

    /// Whether every job that was added is done.
    pub fn is_drained(&self) -> bool {
        self.jobs
            .iter()
            .all(|job| job.added == Some(false) || job.done.is_some())
    }

    /// Replaces both processes, as an operator would when they are stuck. This counts as an exit.
    pub fn restart(&mut self) {
        self.producer.restart();
        self.worker.iter_mut().for_each(Program::restart);
        self.poll();
        self.exits.push(Instant::now());
        self.jobs
            .iter_mut()
            .for_each(|job| job.added = job.added.or(Some(false)));
    }

    /// Kills both processes, and keeps the record.
    pub fn stop(&mut self) {
        for program in self.worker.iter_mut().chain([&mut self.producer]) {
            let _ = program.process.0.kill();
        }
    }

    /// Takes a counter's runs from the server.
    pub fn read_counts(&mut self, server: &mut Connection) {
        let Some(key) = self.library.counts_key() else {
            return;
        };
        call(
            server,
            &[
                "SELECT",
                if self.settings == Settings::Recipe {
                    "0"
                } else {
                    "1"
                },
            ],
        );
        let counts = words(&call(server, &["HGETALL", key]));
        let numbers = Vec::from_iter(
            counts
                .split_whitespace()
                .map(|word| word.parse::<usize>().unwrap()),
        );
        for pair in numbers.chunks(2) {
            self.jobs[pair[0] - 1].runs = pair[1];
        }
    }
}

/// A process whose lines of output go to a channel, with their times.
struct Program {
    command: Command,
    lines: Sender<(String, Instant)>,
    process: KillOnDrop,
}

impl Program {
    fn start(mut command: Command, lines: Sender<(String, Instant)>) -> Program {
        let process = Program::spawn(&mut command, lines.clone());
        Program {
            command,
            lines,
            process,
        }
    }

    fn spawn(command: &mut Command, sender: Sender<(String, Instant)>) -> KillOnDrop {
        let mut child = command
            .spawn()
            .unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let mut lines = BufReader::new(child.stdout.take().unwrap())
            .lines()
            .map_while(Result::ok);
        thread::spawn(move || lines.try_for_each(|line| sender.send((line, Instant::now()))));
        KillOnDrop(child)
    }

    fn has_exited(&mut self) -> bool {
        self.process.0.try_wait().unwrap().is_some()
    }

    fn restart(&mut self) {
        self.process = Program::spawn(&mut self.command, self.lines.clone());
    }
}
