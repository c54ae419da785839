//! Real producers and workers of job libraries go through faults, on raftline and on Valkey with Sentinel.
//!
//! Each kind of server has its own network, and all run at the same time. There, the applications share one cluster,
//! and go through one fault after another. A library can postpone a job for minutes, so jobs are counted at the end.

mod application;
mod counts;
mod fault;
mod hosts;
mod network;

use std::net::SocketAddr;
use std::ops::Range;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use support::scripts::Installation;
use support::sidecar::Sidecar;
use support::wait::{SOON, let_pass};

use self::application::{Application, Library, Settings};
use self::counts::{Counts, HEADER, must_lose_nothing};
use self::fault::Fault;
use self::hosts::{Hosts, Server};
use self::network::Network;
use crate::Arguments;

/// An application that does no job for this long on healthy servers is restarted.
const STUCK: Duration = Duration::from_secs(30);
/// Exceeds the time after which BullMQ, Laravel and the recipes run a job whose reply was lost.
const DRAIN: Duration = Duration::from_secs(120);
/// A fault begins up to this long after a burst of jobs.
const BURST_LEAD_MS: u64 = 60;

#[derive(Args)]
#[command(next_help_heading = "The faults suite")]
pub struct Options {
    /// Only these faults
    #[arg(long, value_delimiter = ',')]
    faults: Vec<Fault>,
    /// Only these servers
    #[arg(long, value_delimiter = ',')]
    servers: Vec<Server>,
    /// Only these libraries
    #[arg(long, value_delimiter = ',')]
    libraries: Vec<Library>,
    /// Only these settings of the libraries
    #[arg(long, value_delimiter = ',')]
    settings: Vec<Settings>,
    /// Run only `sentinel` and `proxy`, and fail if their counts break a promise
    #[arg(long)]
    check: bool,
    /// Keep the files and logs
    #[arg(long)]
    keep: bool,
}

impl Options {
    fn kinds(&self) -> impl Iterator<Item = (Library, Settings)> {
        let with = |&library| {
            selected(&self.settings)
                .iter()
                .map(move |&settings| (library, settings))
        };
        // The guide sends Laravel to the proxy.
        let all = selected(&self.libraries).iter().flat_map(with);
        all.filter(|kind| *kind != (Library::Laravel, Settings::Recipe))
    }
}

/// The values of an option, which are all by default.
fn selected<T: ValueEnum>(values: &[T]) -> &[T] {
    if values.is_empty() {
        T::value_variants()
    } else {
        values
    }
}

/// A value as an option spells it.
fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().unwrap().get_name().into()
}

pub fn run(arguments: &Arguments) {
    let options = &arguments.faults;
    let Some(installation) = &Installation::find() else {
        return assert!(!options.check, "nothing was checked");
    };
    let mut servers = selected(&options.servers).to_vec();
    servers.retain(|server| !options.check || matches!(server, Server::Sentinel | Server::Proxy));
    assert!(
        !servers.is_empty(),
        "--check needs sentinel or proxy among --servers"
    );
    let records = thread::scope(|scope| {
        let start = |&server| scope.spawn(move || Record::measure(arguments, installation, server));
        let threads = Vec::from_iter(servers.iter().map(start));
        Vec::from_iter(threads.into_iter().map(|thread| thread.join().unwrap()))
    });
    println!(
        "{:<18}{:<9}{:<10}{:<14}{HEADER}",
        "fault", "library", "settings", "server"
    );
    let mut violations = Vec::new();
    for &fault in selected(&options.faults) {
        for kind in options.kinds() {
            for (server, record) in servers.iter().zip(&records) {
                let Some(application) = record
                    .applications
                    .iter()
                    .find(|own| (own.library, own.settings) == kind)
                else {
                    continue;
                };
                let [library, settings] = [name(&application.library), name(&application.settings)];
                let row = format!(
                    "{:<18}{library:<9}{settings:<10}{:<14}",
                    name(&fault),
                    name(server)
                );
                let counts = Counts::of(application, &record.rounds_of(fault));
                print_figures!("{row}{counts}");
                let broken = match server {
                    Server::Proxy => counts.violations_of_proxy(fault),
                    _ => counts.violations(application, fault),
                };
                violations.extend(broken.iter().map(|text| format!("{row}{text}")));
            }
        }
    }
    assert!(
        !options.check || violations.is_empty(),
        "\n{}",
        violations.join("\n")
    );
}

/// What happened on one kind of server.
struct Record {
    applications: Vec<Application>,
    /// Each lasts from a second before its fault until all applications work again.
    rounds: Vec<(Fault, Range<Instant>)>,
}

impl Record {
    /// Moves this thread to a new network.
    fn measure(arguments: &Arguments, installation: &Installation, server: Server) -> Record {
        let options = &arguments.faults;
        let mut directory = tempfile::TempDir::with_prefix(format!("{}-", name(&server))).unwrap();
        if options.keep {
            directory.disable_cleanup(true);
            println!(
                "the files of {} are in {}",
                name(&server),
                directory.path().display()
            );
        }
        let network = Network::enter();
        let mut hosts = Hosts::start(server, &arguments.program, &network, directory.path());
        let proxy = (server == Server::Proxy)
            .then(|| Sidecar::start_from(&arguments.program, &hosts.sentinels(), &[]).ready());
        let addresses = (hosts.sentinels(), proxy.as_ref().map(|proxy| proxy.address));
        let mut record = Record::start(options, installation, addresses, directory.path());
        for round in 1..=arguments.rounds {
            for &fault in selected(&options.faults) {
                eprintln!("{}: {}, round {round}", name(&server), name(&fault));
                record.go_through(fault, &mut hosts, &network);
            }
        }
        record.drain(|application| !options.check || proxy.is_some() || must_lose_nothing(application));
        for application in &mut record.applications {
            application.read_counts(&mut hosts.connect());
            application.stop();
        }
        record
    }

    fn start(
        options: &Options,
        installation: &Installation,
        addresses: ([SocketAddr; 3], Option<SocketAddr>),
        logs: &Path,
    ) -> Record {
        // The recipes are for direct connections.
        let kinds = options.kinds().filter(|(library, settings)| match addresses.1 {
            Some(_) => *settings == Settings::Defaults,
            None => *library != Library::Cache,
        });
        let mut record = Record {
            applications: kinds
                .map(|kind| Application::start(kind, installation, addresses, logs))
                .collect(),
            rounds: Vec::new(),
        };
        record.expect_work();
        record
    }

    fn go_through(&mut self, fault: Fault, hosts: &mut Hosts<'_>, network: &Network) {
        let start = Instant::now();
        let leader = self.produce_during(|| {
            let_pass(Duration::from_secs(1));
            hosts.await_health()
        });
        self.applications.iter_mut().for_each(Application::burst);
        self.produce_during(|| {
            let_pass(Duration::from_millis(fastrand::u64(..BURST_LEAD_MS)));
            fault.inject(leader, hosts, network);
            hosts.await_health();
        });
        let stuck = Vec::from_iter(self.await_work(STUCK));
        if !stuck.is_empty() {
            stuck.into_iter().for_each(Application::restart);
            self.expect_work();
        }
        self.rounds.push((fault, start..Instant::now()));
    }

    /// Runs `action` on another thread, which inherits the network.
    fn produce_during<T: Send>(&mut self, action: impl FnOnce() -> T + Send) -> T {
        thread::scope(|scope| {
            let action = scope.spawn(action);
            while !action.is_finished() {
                self.step(Application::produce);
            }
            action.join().unwrap()
        })
    }

    /// Waits until each application has done a new job. Returns those that have instead done none at all for `limit`.
    fn await_work(&mut self, limit: Duration) -> impl Iterator<Item = &mut Application> {
        let start = Instant::now();
        let is_idle = move |application: &Application| !application.has_worked_since(start);
        let is_awaited = |application: &Application| {
            let last_done = application.jobs.iter().filter_map(|job| job.done);
            is_idle(application) && last_done.fold(start, Instant::max).elapsed() < limit
        };
        while self.applications.iter().any(is_awaited) {
            self.step(Application::produce);
        }
        self.applications
            .iter_mut()
            .filter(move |application| is_idle(application))
    }

    /// Panics unless each application does a new job. Their processes may have just started.
    fn expect_work(&mut self) {
        let idle = self
            .await_work(2 * SOON)
            .map(|application| (application.library, application.settings));
        let idle = Vec::from_iter(idle);
        assert!(idle.is_empty(), "{idle:?} did no job; --keep keeps the logs");
    }

    /// Adds no more jobs, and waits until these applications have done theirs.
    fn drain(&mut self, is_awaited: impl Fn(&Application) -> bool) {
        let start = Instant::now();
        let is_busy = |application: &Application| is_awaited(application) && !application.is_drained();
        while start.elapsed() < DRAIN && self.applications.iter().any(is_busy) {
            self.step(|_| {});
        }
    }

    fn step(&mut self, action: impl Fn(&mut Application)) {
        let_pass(Duration::from_millis(10));
        for application in &mut self.applications {
            application.poll();
            action(application);
        }
    }

    fn rounds_of(&self, fault: Fault) -> Vec<Range<Instant>> {
        let rounds = self.rounds.iter().filter(|(kind, _)| *kind == fault);
        rounds.map(|(_, times)| times.clone()).collect()
    }
}
