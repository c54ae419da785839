//! The failover matrix: stock clients with default settings, all at once, through each kind of fault.
//!
//! Each language has one program, `matrix.*`. Its arguments are a library, a mode and the key of a queue, and its
//! environment is that of every script. It repeats three activities, each on its own connection:
//!
//! | Activity | What it does |
//! | --- | --- |
//! | `request` | Sends `INCRBY round 0` ten times a second |
//! | `message` | Subscribes to `rounds` |
//! | `pop` | Waits in `BLPOP` on its queue, without a timeout |
//!
//! It prints `ACTIVITY ok NUMBER` for each number that it receives, `ACTIVITY lost TEXT` for a connection error, and
//! `ACTIVITY rejected TEXT` for an error reply. An error reply does not make it reconnect.
//!
//! After a fault, the test sends a new number in all three ways until every activity has received it. Programs
//! that survive a restart of Redis handle connection errors but not error replies, so a test fails on any error
//! reply that it does not list. The same programs run against Redis. `--nocapture` shows the recovery times.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::time::Instant;
use std::{env, fs};

use crate::faults::{Fault, cluster_in, keep_loading, lose_quorum};
use crate::fleet::{Fleet, PAUSE, SERVICE, print_times};
use support::client::Client;
use support::cluster::{Cluster, Host};
use support::process::KillOnDrop;
use support::scripts::Installation;
use support::tools::{require_tool, skip};
use support::wait::{SOON, let_pass, wait_for, wait_until};
use tempfile::TempDir;

const ACTIVITIES: [&str; 3] = ["request", "message", "pop"];
/// Part of the error of a server that is starting. Libraries reword its code.
const LOADING: &str = "is loading";
/// A new connection without a library name gets `CLUSTERDOWN` before the node closes it. A write in flight is unknown.
const NO_LEADER: [&str; 3] = ["CLUSTERDOWN", "ClusterDown", "UNKNOWNRESULT"];
/// It asks no other sentinel after one has named no master. A close would move it on, but for good, so it would not
/// survive a lost quorum. The manual sends it to the proxy.
const STAYS_WITH_ISOLATED_SENTINEL: &str = "predis/sentinel";

/// Each library, its program, and the mode in which it finds another node. All run in the mode `single` too, with
/// one address.
const LIBRARIES: [(&str, &str, &str); 9] = [
    ("redis-py", "matrix.py", "sentinel"),
    ("glide", "matrix.py", "cluster"),
    ("ioredis", "matrix.cjs", "sentinel"),
    ("node-redis", "matrix.cjs", "sentinel"),
    ("redis-rs", "matrix.rs", "cluster"),
    ("redis-rb", "matrix.rb", "sentinel"),
    ("phpredis", "matrix.php", "sentinel"),
    ("predis", "matrix_predis.php", "sentinel"),
    ("redigo", "matrix.go", "sentinel"),
];

/// The installed clients.
struct Programs {
    installation: Installation,
    rust: String,
}

impl Programs {
    fn find() -> Option<Programs> {
        let installation = Installation::find()?;
        let Ok(clients) = env::var("RAFTLINE_CLIENTS") else {
            skip("RAFTLINE_CLIENTS does not name the directory of the client libraries");
            return None;
        };
        let rust = format!("{clients}/redis-rs/debug/matrix");
        (require_tool("php") && require_tool("ruby")).then_some(Programs { installation, rust })
    }

    fn command(&self, program: &str) -> Command {
        match program {
            "matrix.rs" => Command::new(&self.rust),
            "matrix.go" => Command::new(self.installation.path("matrix-go")),
            script => self.installation.command(script),
        }
    }

    /// Starts every client with the addresses for its mode, unless there are none.
    fn start(&self, addresses: impl Fn(&str) -> Vec<SocketAddr>) -> Matrix {
        let mut fleet = Fleet::new();
        for (library, program, failover) in LIBRARIES {
            let parts = match program {
                "matrix.php" | "matrix_predis.php" => ACTIVITIES.map(Some).to_vec(),
                _ => vec![None],
            };
            for (mode, activity) in parts.iter().flat_map(|part| [("single", part), (failover, part)]) {
                let (client, nodes) = (format!("{library}/{mode}"), addresses(mode));
                if !nodes.is_empty() {
                    let mut command = self.command(program);
                    command.args([library, mode, client.as_str()]).args(activity);
                    fleet.spawn(&client, &mut command, &nodes);
                }
            }
        }
        Matrix { fleet, round: 0 }
    }

    /// Starts the clients that this `redis.mode` serves. Those with one address connect to node 2.
    fn start_in(&self, redis_mode: &str, cluster: &Cluster) -> Matrix {
        self.start(|mode| match (mode, redis_mode) {
            ("single", "standalone") => vec![cluster.client_address(2)],
            _ if mode == redis_mode => cluster.addresses(),
            _ => Vec::new(),
        })
    }
}

/// The running clients, each named `LIBRARY/MODE`, which is also the key of its queue.
struct Matrix {
    fleet: Fleet,
    round: u64,
}

impl Matrix {
    /// Sends a new number through these servers until every activity has received it, and returns when each did.
    /// Fails on an error reply that contains none of the `tolerated` texts.
    fn round(&mut self, servers: &[SocketAddr], tolerated: &[&str]) -> BTreeMap<(String, String), Instant> {
        self.round += 1;
        let round = self.round.to_string();
        let mut pending = BTreeMap::new();
        for client in self.fleet.names() {
            pending.extend(ACTIVITIES.map(|activity| ((client.clone(), activity.to_owned()), String::new())));
        }
        let mut received = BTreeMap::new();
        let mut rejected = BTreeMap::new();
        wait_until("every client to receive a new number", SOON, || {
            let queues = pending.keys().filter(|(_, activity)| activity == "pop");
            let mut requests = vec![format!("SET round {round}"), format!("PUBLISH rounds {round}")];
            requests.extend(queues.map(|(client, _)| format!("RPUSH {client} {round}")));
            servers.iter().for_each(|server| send(*server, &requests));
            let_pass(PAUSE);
            for (client, line, time) in self.fleet.lines() {
                let [activity, outcome, detail] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else {
                    panic!("{client} printed {line:?}");
                };
                let key = (client, activity.to_owned());
                if outcome == "rejected" && !tolerated.iter().any(|text| detail.contains(text)) {
                    rejected.insert(key, line);
                } else if outcome == "ok" && detail == round && pending.remove(&key).is_some() {
                    received.insert(key, time);
                } else if let Some(last) = pending.get_mut(&key) {
                    *last = line;
                }
            }
            pending
                .is_empty()
                .then_some(())
                .ok_or_else(|| (pending.clone(), rejected.clone()))
        });
        assert!(rejected.is_empty(), "error replies: {rejected:#?}");
        // The next fault should find the pops blocked.
        let empty = self.fleet.names().map(|client| format!("DEL {client}"));
        let empty: Vec<String> = empty.collect();
        servers.iter().for_each(|server| send(*server, &empty));
        let_pass(2 * PAUSE);
        received
    }

    /// Like [`round`](Self::round), and prints the seconds from `start` until each activity had recovered.
    fn recover(&mut self, fault: &str, start: Instant, servers: &[SocketAddr], tolerated: &[&str]) {
        let times = self.round(servers, tolerated).into_iter();
        print_times(fault, times.map(|(key, time)| (key, time - start)));
    }
}

/// Sends requests in one pipeline and ignores the outcome: the caller repeats them until they take effect.
fn send(server: SocketAddr, requests: &[String]) {
    let _ = Client::connect(server, SOON).and_then(|mut client| {
        client.send(&requests.join("\n"))?;
        requests.iter().try_for_each(|_| client.receive().map(drop))
    });
}

/// Starts a cluster with this `redis.mode`, and the clients that it serves.
fn start(redis_mode: &str) -> Option<(Cluster, Matrix)> {
    let programs = Programs::find()?;
    let cluster = cluster_in(redis_mode);
    let mut matrix = programs.start_in(redis_mode, &cluster);
    matrix.round(&[cluster.client_address(3)], &[]);
    cluster.make_leader(1);
    Some((cluster, matrix))
}

fn rolling_restart(redis_mode: &str) -> Option<()> {
    let (mut cluster, mut matrix) = start(redis_mode)?;
    for id in [3, 2, 1] {
        let start = Instant::now();
        assert!(cluster.terminate(id).0.success());
        cluster.restart(id);
        let server = cluster.client_address(cluster.ids_without(id)[0]);
        matrix.recover(&format!("node {id} restarted"), start, &[server], &[LOADING]);
        cluster.caught_up(id);
    }
    Some(())
}

fn transfers(redis_mode: &str) -> Option<()> {
    let (cluster, mut matrix) = start(redis_mode)?;
    // Each node loses the lead once, so a library that drops a sentinel each time is left with none.
    for id in [2, 3, 1, 2] {
        let start = Instant::now();
        cluster.make_leader(id);
        matrix.recover(
            &format!("transfer to {id}"),
            start,
            &[cluster.client_address(id)],
            &[],
        );
    }
    Some(())
}

fn killed_leader(redis_mode: &str) -> Option<()> {
    let (mut cluster, mut matrix) = start(redis_mode)?;
    let start = Instant::now();
    cluster.kill_9(1);
    matrix.recover("leader killed", start, &[cluster.client_address(3)], &[]);
    Some(())
}

fn isolated_leader(redis_mode: &str) -> Option<()> {
    let (cluster, mut matrix) = start(redis_mode)?;
    matrix.fleet.remove(STAYS_WITH_ISOLATED_SENTINEL);
    let start = Instant::now();
    cluster.proxy().set_cut(1, [2, 3], true);
    matrix.recover("leader isolated", start, &[cluster.client_address(3)], &NO_LEADER);
    Some(())
}

fn lost_quorum(redis_mode: &str) -> Option<()> {
    let (programs, cluster) = (Programs::find()?, cluster_in(redis_mode));
    let (mut matrix, servers) = (
        programs.start_in(redis_mode, &cluster),
        [cluster.client_address(3)],
    );
    matrix.round(&servers, &[]);
    lose_quorum(&cluster);
    matrix.recover("quorum restored", Instant::now(), &servers, &NO_LEADER);
    Some(())
}

#[test]
#[ignore = "slow"]
fn clients_start_while_their_first_sentinel_is_isolated() {
    let Some(programs) = Programs::find() else {
        return;
    };
    let mut cluster = cluster_in("sentinel");
    cluster.make_leader(3);
    Fault::CutOff.inject(&mut cluster, 1);
    let (start, mut matrix) = (Instant::now(), programs.start_in("sentinel", &cluster));
    matrix.fleet.remove(STAYS_WITH_ISOLATED_SENTINEL);
    matrix.recover(
        "first sentinel isolated",
        start,
        &[cluster.client_address(3)],
        &[],
    );
}

#[test]
#[ignore = "slow"]
fn clients_start_while_their_first_node_loads_in_sentinel_mode() {
    let Some(programs) = Programs::find() else {
        return;
    };
    let mut cluster = cluster_in("sentinel");
    cluster.make_leader(3);
    if let Some(_disk) = keep_loading(&mut cluster, 1) {
        let (start, mut matrix) = (Instant::now(), programs.start_in("sentinel", &cluster));
        matrix.recover("first sentinel loading", start, &[cluster.client_address(3)], &[]);
    }
}

/// Runs each scenario in each `redis.mode`.
macro_rules! in_each_mode {
    ($($(#[$attribute:meta])? $scenario:ident,)*) => {$(
        mod $scenario {
            #[test]
            $(#[$attribute])?
            fn by_default() {
                super::$scenario("standalone");
            }

            #[test]
            $(#[$attribute])?
            fn in_sentinel_mode() {
                super::$scenario("sentinel");
            }

            #[test]
            $(#[$attribute])?
            fn in_cluster_mode() {
                super::$scenario("cluster");
            }
        }
    )*};
}

in_each_mode! {
    killed_leader,
    #[ignore = "slow"] rolling_restart,
    #[ignore = "slow"] transfers,
    #[ignore = "slow"] isolated_leader,
    #[ignore = "slow"] lost_quorum,
}

/// The baseline: a plain Redis with a Sentinel, and a Redis Cluster of one node.
#[test]
#[ignore = "slow"]
fn the_same_clients_survive_a_restart_of_redis() {
    let Some(programs) = Programs::find() else {
        return;
    };
    let (host, directory) = (Host::reserve(), TempDir::new().unwrap());
    let [plain, clustered, sentinel] = [0, 1, 2].map(|n| host.address(n));
    let redis = |address: SocketAddr, settings: &str, flags: &[&str]| {
        let (ip, port) = (address.ip(), address.port());
        let config = format!("bind {ip}\nport {port}\nsave \"\"\nprotected-mode no\n{settings}\n");
        fs::write(directory.path().join(port.to_string()), config).unwrap();
        let mut command = Command::new(programs.installation.path("redis7/bin/redis-server"));
        command.arg(port.to_string()).args(flags).current_dir(&directory);
        let process = KillOnDrop(command.stdout(Stdio::null()).spawn().unwrap());
        wait_for("Redis to listen", SOON, || Client::connect(address, SOON).ok());
        process
    };
    let (ip, bus) = (plain.ip(), host.address(3).port());
    let cluster = format!("cluster-enabled yes\ncluster-port {bus}\ncluster-announce-ip {ip}");
    let start_servers = || [redis(plain, "", &[]), redis(clustered, &cluster, &[])];
    let servers = start_servers();
    send(
        clustered,
        &[
            "CLUSTER ADDSLOTSRANGE 0 16383".into(),
            "CLUSTER SAVECONFIG".into(),
        ],
    );
    let monitor = format!("sentinel monitor {SERVICE} {ip} {} 1", plain.port());
    let _sentinel = redis(sentinel, &monitor, &["--sentinel"]);
    let mut matrix = programs.start(|mode| match mode {
        "single" => vec![plain],
        "cluster" => vec![clustered],
        _ => vec![sentinel],
    });
    // A node of Redis Cluster rejects requests for its first two seconds.
    let tolerated = [LOADING, "ClusterDown"];
    matrix.round(&[plain, clustered], &tolerated);

    let start = Instant::now();
    for (address, mut server) in [plain, clustered].into_iter().zip(servers) {
        send(address, &["SHUTDOWN".into()]);
        wait_for("Redis to exit", SOON, || server.0.try_wait().unwrap());
    }
    let _servers = start_servers();
    matrix.recover("Redis restarted", start, &[plain, clustered], &tolerated);
}
