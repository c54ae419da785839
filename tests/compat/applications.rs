//! Go and Java applications through faults: behind the proxy, and directly in each `redis.mode`.
//!
//! Unlike the programs of `matrix`, those in `go/` and `java/` make their own load and check their own data. Their
//! arguments are a mode and the libraries to run, and their environment is that of every script.
//!
//! | Mode | Connects to |
//! | --- | --- |
//! | `single` | The first address, with default settings |
//! | `sentinel` | All addresses as sentinels, with default settings |
//! | `manual` | The same, with the settings that the manual prints |
//! | `cluster` | All addresses as the seeds of a Cluster client, with default settings |
//! | `replicas` | The replicas that the sentinels name, and only reads |
//!
//! Each library repeats several activities ten times a second, such as `request`, `message`, `pop` and `lock`. The
//! program never retries an operation. It prints:
//!
//! | Line | When |
//! | --- | --- |
//! | `LIBRARY ACTIVITY started`, then one `ready` | At its start |
//! | `LIBRARY ACTIVITY ok` | A round is complete |
//! | `LIBRARY ACTIVITY error TEXT` | An error has reached the application |
//! | `LIBRARY ACTIVITY damaged TEXT` | It finds a repeated, lost or torn write, a held lock or a stale cache |
//! | `LIBRARY ACTIVITY missed TEXT` | A message or an element never arrived |
//! | `done` | Its input has ended, and it has checked its data |
//!
//! `--nocapture` shows the longest pause of each activity in each fault.

use std::collections::BTreeMap;
use std::mem;
use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::faults::{Fault, cluster_in, keep_loading, lose_quorum};
use crate::fleet::{Fleet, PAUSE, print_times};
use crate::upgraded;
use support::cluster::Cluster;
use support::datasets::{Product, Server};
use support::scripts::Installation;
use support::sidecar::Sidecar;
use support::tools::require_tool;
use support::wait::{SOON, let_pass, wait_until};

const GO: [&str; 2] = ["go-redis", "rueidis"];
const JAVA: [&str; 4] = ["lettuce", "jedis", "redisson", "spring"];
/// Spring runs the Cluster client of Lettuce.
const JAVA_CLUSTER: [&str; 3] = ["jedis", "redisson", "spring"];
/// These read from a socket without a timeout, so they stay on a frozen node.
const WITHOUT_TIMEOUT: [(&str, &str); 5] = [
    ("go-redis", "message"),
    ("lettuce", "message"),
    ("spring", "message"),
    ("jedis", "message"),
    ("jedis", "pop"),
];
/// An activity works if it completes this many rounds in a row.
const ROUNDS: usize = 5;

#[derive(Debug, Default)]
struct Progress {
    /// Since the last error, or the start of the wait.
    rounds: usize,
    last_round: Option<Instant>,
    longest_pause: Duration,
    last_error: String,
}

/// The running programs.
struct Applications {
    fleet: Fleet,
    /// By library and activity.
    activities: BTreeMap<(String, String), Progress>,
    /// The texts of `error`, `damaged` and `missed`, by library, activity and outcome.
    problems: BTreeMap<[String; 3], Vec<String>>,
    /// Each `ready` and `done`.
    milestones: Vec<String>,
}

impl Applications {
    /// Returns when every activity works, or `None` if the test is skipped.
    fn start(mode: &str, nodes: &[SocketAddr]) -> Option<Applications> {
        Applications::start_only(mode, nodes, &GO, &JAVA)
    }

    fn start_only(mode: &str, nodes: &[SocketAddr], go: &[&str], java: &[&str]) -> Option<Applications> {
        let installation = Installation::find().filter(|_| require_tool("java"))?;
        let classes = format!("{0}/classes:{0}/lib/*", installation.path("java").display());
        let mut jvm = Command::new("java");
        jvm.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]);
        jvm.args(["-cp", &classes, "applications.Main"]);
        let binary = Command::new(installation.path("go/applications"));
        let mut fleet = Fleet::new();
        for (name, mut command, libraries) in [("go", binary, go), ("java", jvm, java)] {
            if !libraries.is_empty() {
                fleet.spawn(name, command.arg(mode).args(libraries), nodes);
            }
        }
        let mut applications = Applications {
            fleet,
            activities: BTreeMap::new(),
            problems: BTreeMap::new(),
            milestones: Vec::new(),
        };
        applications.await_milestone("ready");
        for library in go.iter().chain(java) {
            let has_started = applications.activities.keys().any(|(name, _)| name == library);
            assert!(has_started, "{library} has no activity");
        }
        applications.await_rounds();
        Some(applications)
    }

    fn read(&mut self) {
        for (program, line, time) in self.fleet.lines() {
            match line.splitn(4, ' ').collect::<Vec<_>>()[..] {
                [milestone @ ("ready" | "done")] => self.milestones.push(milestone.into()),
                [library, activity, "started"] => *self.progress(library, activity) = Progress::default(),
                [library, activity, "ok"] => {
                    let progress = self.progress(library, activity);
                    let previous = progress.last_round.replace(time).unwrap_or(time);
                    progress.longest_pause = progress.longest_pause.max(time - previous);
                    progress.rounds += 1;
                }
                [
                    library,
                    activity,
                    outcome @ ("error" | "damaged" | "missed"),
                    text,
                ] => {
                    let progress = self.progress(library, activity);
                    (progress.rounds, progress.last_error) = (0, text.into());
                    let key = [library, activity, outcome].map(String::from);
                    self.problems.entry(key).or_default().push(text.into());
                }
                _ => panic!("{program} printed {line:?}"),
            }
        }
    }

    fn progress(&mut self, library: &str, activity: &str) -> &mut Progress {
        self.activities
            .entry((library.into(), activity.into()))
            .or_default()
    }

    fn await_milestone(&mut self, line: &str) {
        wait_until(&format!("every program to be {line}"), 2 * SOON, || {
            let_pass(PAUSE);
            self.read();
            let count = self.milestones.iter().filter(|seen| *seen == line).count();
            (count == self.fleet.names().count())
                .then_some(())
                .ok_or_else(|| self.summary(|_| true))
        });
    }

    /// Waits until every activity works, and returns its longest pause since the last call.
    fn await_rounds(&mut self) -> Vec<((String, String), Duration)> {
        self.await_rounds_except(&[])
    }

    fn await_rounds_except(&mut self, exempt: &[(&str, &str)]) -> Vec<((String, String), Duration)> {
        let is_awaited = |(library, activity): &(String, String)| !exempt.contains(&(library, activity));
        self.read();
        self.activities
            .values_mut()
            .for_each(|progress| progress.rounds = 0);
        wait_until("every activity to work", SOON, || {
            let_pass(PAUSE);
            self.read();
            let stalled = self
                .activities
                .iter()
                .filter(|(key, progress)| is_awaited(key) && progress.rounds < ROUNDS);
            let stalled =
                Vec::from_iter(stalled.map(|(key, progress)| format!("{key:?} {}", progress.last_error)));
            stalled.is_empty().then_some(()).ok_or(stalled)
        });
        let activities = self.activities.iter_mut().filter(|(key, _)| is_awaited(key));
        activities
            .map(|(key, progress)| (key.clone(), mem::take(&mut progress.longest_pause)))
            .collect()
    }

    fn recover(&mut self, fault: &str) {
        print_times(fault, self.await_rounds().into_iter());
    }

    /// Every activity must work while node 1 has the fault, and afterwards.
    fn survive(&mut self, cluster: &mut Cluster, fault: Fault, leader: u64) {
        cluster.make_leader(leader);
        self.await_rounds();
        fault.inject(cluster, 1);
        let role = if leader == 1 { "leader" } else { "follower" };
        self.recover(&format!("{role} {fault:?}"));
        fault.heal(cluster, 1);
        self.await_rounds();
    }

    /// Changes the leader 20 times, by `RAFT TRANSFER` and `SIGTERM` in turn.
    fn survive_planned_changes(&mut self, cluster: &mut Cluster) {
        // With slower commits, each change meets writes in flight.
        cluster.proxy().set_round_trip(Duration::from_millis(20));
        for _ in 0..10 {
            let leader = cluster.leader() % 3 + 1;
            cluster.make_leader(leader);
            self.recover("transfer");
            Fault::Stopped.inject(cluster, leader);
            self.recover("stop");
            Fault::Stopped.heal(cluster, leader);
        }
    }

    /// One line for each selected kind of problem.
    fn summary(&self, is_selected: impl Fn([&str; 3]) -> bool) -> Vec<String> {
        let selected = self
            .problems
            .iter()
            .filter(|(key, _)| is_selected(key.each_ref().map(String::as_str)));
        selected
            .map(|(key, texts)| format!("{} {} times, first: {}", key.join(" "), texts.len(), texts[0]))
            .collect()
    }

    /// Lets the programs check their data. Fails on a problem whose library, activity and outcome are forbidden.
    fn finish(mut self, is_forbidden: impl Fn([&str; 3]) -> bool) {
        self.fleet.close_inputs();
        self.await_milestone("done");
        println!("tolerated: {:#?}", self.summary(|key| !is_forbidden(key)));
        let forbidden = self.summary(is_forbidden);
        assert!(forbidden.is_empty(), "{forbidden:#?}");
    }
}

fn any_problem(_: [&str; 3]) -> bool {
    true
}

/// A client that changes its connections can see errors, and misses what is published meanwhile.
fn damage([_, _, outcome]: [&str; 3]) -> bool {
    outcome == "damaged"
}

/// As in Redis Cluster, a former leader still takes `PUBLISH`, which a library can resend when it leaves that node.
fn damage_to_keys(problem @ [_, activity, _]: [&str; 3]) -> bool {
    damage(problem) && activity != "message"
}

/// After a crash, a library that resends can repeat a write. rueidis never resends one.
fn damage_without_resending([library, _, outcome]: [&str; 3]) -> bool {
    outcome == "damaged" && library == "rueidis"
}

/// One transfer, on a cluster that a busy machine does not disturb. It can still exceed a library's timeout.
fn transfer_once(cluster: &Cluster, mode: &str, nodes: &[SocketAddr]) {
    if let Some(mut applications) = Applications::start(mode, nodes) {
        cluster.make_leader(cluster.follower());
        applications.recover("transfer");
        applications.finish(damage);
    }
}

#[test]
fn all_libraries_work_through_the_proxy() {
    let cluster = upgraded(Cluster::builder(3).steady().alone().start());
    let proxy = Sidecar::start(&cluster.addresses(), &[]).ready();
    transfer_once(&cluster, "single", &[proxy.address]);
}

#[test]
fn the_settings_of_the_manual_work_in_sentinel_mode() {
    let builder = Cluster::builder(3).in_mode("sentinel");
    let cluster = upgraded(builder.steady().alone().start());
    transfer_once(&cluster, "manual", &cluster.addresses());
}

#[test]
fn all_libraries_work_with_one_address_by_default() {
    let cluster = upgraded(Cluster::builder(3).steady().alone().start());
    transfer_once(&cluster, "single", &[cluster.client_address(cluster.leader())]);
}

#[test]
fn cluster_clients_work_in_cluster_mode() {
    let cluster = upgraded(Cluster::builder(3).in_mode("cluster").steady().alone().start());
    if let Some(mut applications) =
        Applications::start_only("cluster", &cluster.addresses(), &GO, &JAVA_CLUSTER)
    {
        cluster.make_leader(cluster.follower());
        applications.recover("transfer");
        applications.finish(damage_to_keys);
    }
}

#[test]
#[ignore = "slow"]
fn twenty_transfers_damage_nothing_by_default_or_in_cluster_mode() {
    let transfer = |cluster: &Cluster, mode, java: &[&str]| {
        // With slower commits, each transfer meets writes in flight.
        cluster.proxy().set_round_trip(Duration::from_millis(20));
        if let Some(mut applications) = Applications::start_only(mode, &cluster.addresses(), &GO, java) {
            for _ in 0..20 {
                cluster.make_leader(cluster.leader() % 3 + 1);
                applications.recover("transfer");
            }
            applications.finish(if mode == "cluster" { damage_to_keys } else { damage });
        }
    };
    transfer(&cluster_in("standalone"), "single", &JAVA);
    transfer(&cluster_in("cluster"), "cluster", &JAVA_CLUSTER);
    transfer(
        &Cluster::builder(3).proxied().alone().start_shards(1)[0],
        "cluster",
        &JAVA_CLUSTER,
    );
}

/// The baseline: the programs report nothing on a healthy Redis.
#[test]
#[ignore = "slow"]
fn all_libraries_work_on_redis() {
    if let Some(redis) = Server::start(Product::Redis7, &[])
        && let Some(applications) = Applications::start("single", &[redis.address()])
    {
        applications.finish(any_problem);
    }
}

fn through_the_proxy(faults: impl FnOnce(&mut Applications, &mut Cluster)) {
    let mut cluster = cluster_in("standalone");
    let proxy = Sidecar::start(&cluster.addresses(), &[]).ready();
    if let Some(mut applications) = Applications::start("single", &[proxy.address]) {
        faults(&mut applications, &mut cluster);
        applications.finish(any_problem);
    }
}

#[test]
#[ignore = "slow"]
fn the_proxy_hides_the_failure_of_any_node() {
    through_the_proxy(|applications, cluster| {
        for leader in [1, 2] {
            for fault in [Fault::Killed, Fault::Stopped, Fault::CutOff, Fault::Frozen] {
                applications.survive(cluster, fault, leader);
            }
        }
    });
}

#[test]
#[ignore = "slow"]
fn the_proxy_hides_planned_changes() {
    through_the_proxy(Applications::survive_planned_changes);
}

fn in_sentinel_mode(
    mode: &str,
    is_forbidden: fn([&str; 3]) -> bool,
    faults: impl FnOnce(&mut Applications, &mut Cluster),
) {
    let mut cluster = cluster_in("sentinel");
    if let Some(mut applications) = Applications::start(mode, &cluster.addresses()) {
        faults(&mut applications, &mut cluster);
        applications.finish(is_forbidden);
    }
}

#[test]
#[ignore = "slow"]
fn planned_changes_damage_nothing_in_sentinel_mode() {
    in_sentinel_mode("sentinel", damage, Applications::survive_planned_changes);
}

fn leave_the_leader(fault: Fault) {
    in_sentinel_mode("sentinel", damage_without_resending, |applications, cluster| {
        applications.survive(cluster, fault, 1);
    });
}

#[test]
#[ignore = "slow"]
fn sentinel_clients_leave_a_killed_leader() {
    leave_the_leader(Fault::Killed);
}

#[test]
#[ignore = "slow"]
fn sentinel_clients_leave_an_isolated_leader() {
    leave_the_leader(Fault::CutOff);
}

#[test]
#[ignore = "slow"]
fn the_settings_of_the_manual_leave_a_frozen_leader() {
    in_sentinel_mode("manual", damage_without_resending, |applications, cluster| {
        Fault::Frozen.inject(cluster, 1);
        print_times(
            "leader Frozen",
            applications.await_rounds_except(&WITHOUT_TIMEOUT).into_iter(),
        );
        Fault::Frozen.heal(cluster, 1);
        applications.await_rounds();
    });
}

#[test]
#[ignore = "slow"]
fn sentinel_clients_survive_a_lost_quorum() {
    in_sentinel_mode("sentinel", damage_without_resending, |applications, cluster| {
        lose_quorum(cluster);
        applications.recover("quorum lost");
    });
}

#[test]
#[ignore = "slow"]
fn sentinel_clients_follow_a_transfer_while_their_first_sentinel_is_isolated() {
    in_sentinel_mode("sentinel", damage, |applications, cluster| {
        cluster.make_leader(2);
        applications.await_rounds();
        Fault::CutOff.inject(cluster, 1);
        applications.recover("first sentinel isolated");
        cluster.make_leader(3);
        applications.recover("transfer without the first sentinel");
    });
}

#[test]
#[ignore = "slow"]
fn sentinel_clients_start_while_their_first_sentinel_is_isolated() {
    let mut cluster = cluster_in("sentinel");
    cluster.make_leader(3);
    Fault::CutOff.inject(&mut cluster, 1);
    if let Some(applications) = Applications::start("sentinel", &cluster.addresses()) {
        applications.finish(damage);
    }
}

#[test]
#[ignore = "slow"]
fn sentinel_clients_start_while_their_first_sentinel_is_loading() {
    let mut cluster = cluster_in("sentinel");
    cluster.make_leader(3);
    if let Some(_disk) = keep_loading(&mut cluster, 1)
        && let Some(applications) = Applications::start("sentinel", &cluster.addresses())
    {
        applications.finish(damage);
    }
}

fn leave_a_follower(fault: Fault, go: &[&str], java: &[&str]) {
    let mut cluster = cluster_in("sentinel");
    let Some(mut readers) = Applications::start_only("replicas", &cluster.addresses(), go, java) else {
        return;
    };
    // Whichever follower a reader has picked, it is one of these.
    for id in [2, 3] {
        fault.inject(&mut cluster, id);
        readers.recover(&format!("follower {fault:?}"));
        fault.heal(&mut cluster, id);
    }
}

#[test]
#[ignore = "slow"]
fn go_readers_leave_a_dead_follower() {
    leave_a_follower(Fault::Killed, &GO, &[]);
}

#[test]
#[ignore = "slow"]
fn java_readers_leave_a_frozen_follower() {
    leave_a_follower(Fault::Frozen, &[], &["lettuce", "redisson", "spring"]);
}
