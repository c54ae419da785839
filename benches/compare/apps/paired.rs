//! The same workloads on two builds of raftline, or on one build with and without a setting.

use std::path::Path;

use support::client::Reply;
use support::process::cpu_time;
use support::scripts::Installation;
use support::wait::{SOON, wait_until};

use super::delays::Delays;
use super::script::Script;
use super::workloads;
use crate::{Arguments, median};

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
        let clusters = [&arguments.program, baseline].map(|program| delays.raftline(program));
        if let [name, value] = &arguments.set[..] {
            wait_until("the setting", SOON, || {
                match clusters[0].call(1, &format!("CONFIG SET {name} {value}")) {
                    reply if reply == Reply::ok() => Ok(()),
                    reply => Err(reply),
                }
            });
        }
        let mut script = Script::start(&installation, file);
        for cluster in &clusters {
            cluster.whole();
            cluster.make_leader(1);
            script.prepare(cluster.client_address(1), jobs, backlog);
        }
        for (id, role) in [(1, "leader"), (2, "follower")] {
            // The seconds, and the CPU seconds.
            let mut measure = |build: usize| {
                let cluster = &clusters[build];
                let cpu = || {
                    cluster
                        .ids()
                        .iter()
                        .map(|id| cpu_time(cluster.pid(*id)).as_secs_f64())
                        .sum::<f64>()
                };
                let before = cpu();
                (
                    script.run(cluster.client_address(id), jobs).seconds,
                    cpu() - before,
                )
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
                "{name:<24}{role:<9}{:>9.0}{:>7.2}{:>8.2}{:>9.2}{:>11.2}",
                median(rounds.iter().map(|[new, _]| jobs as f64 / new.0)),
                median(ratios()),
                ratios().fold(f64::INFINITY, f64::min),
                ratios().fold(0.0, f64::max),
                median(rounds.iter().map(|[new, old]| new.1 / old.1)),
            );
        }
    }
}
