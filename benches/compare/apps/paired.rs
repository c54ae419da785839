//! The same workloads on two builds of raftline, or on one build with and without a setting.

use std::net::SocketAddr;
use std::path::Path;

use clap::ValueEnum;
use support::client::Reply;
use support::cluster::Cluster;
use support::process::cpu_time;
use support::scripts::Installation;
use support::sidecar::Sidecar;
use support::wait::{SOON, wait_until};

use super::delays::{Delays, kill_tracer};
use super::script::Script;
use super::workloads;
use crate::{Arguments, median};

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub enum Through {
    Leader,
    Follower,
    Proxy,
}

#[derive(Clone, Copy, ValueEnum)]
pub enum Failure {
    Dead,
    /// Its disk hangs; needs strace
    Stalled,
}

/// A cluster that node 1 leads.
struct Build {
    cluster: Cluster,
    running: Vec<u64>,
    proxy: Option<Sidecar>,
}

impl Build {
    fn start(arguments: &Arguments, delays: &Delays, program: &Path, commits_in_memory: bool) -> Build {
        let mut cluster = delays.raftline(program, commits_in_memory);
        cluster.whole();
        cluster.make_leader(1);
        let running = match arguments.apps.third_node {
            None => cluster.ids(),
            Some(Failure::Dead) => {
                cluster.kill_9(3);
                cluster.ids_without(3)
            }
            Some(Failure::Stalled) => {
                cluster.kill_9(3);
                cluster.restart_as(3, &delays.stalling(program));
                cluster.ids()
            }
        };
        let has_proxy = arguments.apps.through.contains(&Through::Proxy);
        Build {
            proxy: has_proxy.then(|| Sidecar::start_from(program, &cluster.addresses(), &[]).ready()),
            cluster,
            running,
        }
    }

    fn address(&self, through: Through) -> SocketAddr {
        match through {
            Through::Leader => self.cluster.client_address(1),
            Through::Follower => self.cluster.client_address(2),
            Through::Proxy => self.proxy.as_ref().unwrap().address,
        }
    }

    fn cpu_seconds(&self) -> f64 {
        let of_node = |id: &u64| cpu_time(self.cluster.pid(*id)).as_secs_f64();
        self.running.iter().map(of_node).sum()
    }
}

impl Drop for Build {
    /// A node does not end while strace holds one of its threads.
    fn drop(&mut self) {
        self.running
            .iter()
            .for_each(|id| kill_tracer(self.cluster.pid(*id)));
    }
}

pub fn run(arguments: &Arguments, baseline: &Path) {
    let Some(installation) = Installation::find() else {
        return;
    };
    println!(
        "Each ratio is the median of the rounds' ratios to the baseline. The CPU time is that of all nodes."
    );
    println!(
        "{:<24}{:<9}{:>9}{:>7}{:>8}{:>9}{:>11}",
        "", "through", "jobs/s", "ratio", "lowest", "highest", "CPU ratio"
    );
    let delays = Delays::new(arguments);
    for (name, file, jobs, backlog) in workloads(arguments) {
        let builds = [(&*arguments.program, arguments.apps.in_memory), (baseline, false)]
            .map(|(program, commits_in_memory)| Build::start(arguments, &delays, program, commits_in_memory));
        if let [name, value] = &arguments.set[..] {
            wait_until("the setting", SOON, || {
                match builds[0].cluster.call(1, &format!("CONFIG SET {name} {value}")) {
                    reply if reply == Reply::ok() => Ok(()),
                    reply => Err(reply),
                }
            });
        }
        let mut script = Script::start(&installation, file);
        for build in &builds {
            script.prepare(build.address(Through::Leader), jobs, backlog);
        }
        for through in &arguments.apps.through {
            // The seconds, and the CPU seconds.
            let mut measure = |build: usize| {
                let (build, before) = (&builds[build], builds[build].cpu_seconds());
                let seconds = script.run(build.address(*through), jobs).seconds;
                (seconds, build.cpu_seconds() - before)
            };
            // The builds alternate in going first.
            let round = |n: usize| {
                let mut pair = [n % 2, 1 - n % 2].map(&mut measure);
                pair.rotate_left(n % 2);
                pair
            };
            let rounds = Vec::from_iter((0..arguments.rounds as usize).map(round));
            let ratios = || rounds.iter().map(|[new, old]| old.0 / new.0);
            print_figures!(
                "{name:<24}{:<9}{:>9.0}{:>7.2}{:>8.2}{:>9.2}{:>11.2}",
                format!("{through:?}").to_lowercase(),
                median(rounds.iter().map(|[new, _]| jobs as f64 / new.0)),
                median(ratios()),
                ratios().fold(f64::INFINITY, f64::min),
                ratios().fold(0.0, f64::max),
                median(rounds.iter().map(|[new, old]| new.1 / old.1)),
            );
        }
    }
}
