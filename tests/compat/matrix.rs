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
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use crate::upgraded;
use support::client::Client;
use support::cluster::{Cluster, Host};
use support::process::KillOnDrop;
use support::scripts::Installation;
use support::tools::{require_tool, skip};
use support::wait::{SOON, let_pass, wait_for, wait_until};
use tempfile::TempDir;

const ACTIVITIES: [&str; 3] = ["request", "message", "pop"];
const PAUSE: Duration = Duration::from_millis(100);
/// Part of the error of a server that is starting. Libraries reword its code.
const LOADING: &str = "is loading";
/// The name of the test clusters, and so their Sentinel service name.
const SERVICE: &str = "test";

/// Each library, its program, and the mode in which it finds another node. All run in the mode `single` too, with
/// one address.
const LIBRARIES: [(&str, &str, &str); 8] = [
    ("redis-py", "matrix.py", "sentinel"),
    ("glide", "matrix.py", "cluster"),
    ("ioredis", "matrix.cjs", "sentinel"),
    ("node-redis", "matrix.cjs", "sentinel"),
    ("redis-rs", "matrix.rs", "cluster"),
    ("redis-rb", "matrix.rb", "sentinel"),
    ("phpredis", "matrix.php", "sentinel"),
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

    /// Starts every client with the addresses for its mode.
    fn start(&self, addresses: impl Fn(&str) -> Vec<SocketAddr>) -> Matrix {
        let (sender, lines) = mpsc::channel();
        let mut processes = Vec::new();
        for (library, program, failover) in LIBRARIES {
            let parts = match program {
                "matrix.php" => ACTIVITIES.map(Some).to_vec(),
                _ => vec![None],
            };
            for (mode, activity) in parts.iter().flat_map(|part| [("single", part), (failover, part)]) {
                let client = format!("{library}/{mode}");
                let nodes: Vec<String> = addresses(mode).iter().map(ToString::to_string).collect();
                let mut command = self.command(program);
                command.args([library, mode, client.as_str()]).args(activity);
                command.env("NODES", nodes.join(",")).env("SERVICE", SERVICE);
                let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
                let output = BufReader::new(child.stdout.take().unwrap());
                processes.push((client.clone(), KillOnDrop(child)));
                let sender = sender.clone();
                thread::spawn(move || {
                    let mut lines = output.lines().map_while(Result::ok);
                    lines.try_for_each(|line| sender.send((client.clone(), line, Instant::now())))
                });
            }
        }
        Matrix {
            processes,
            lines,
            round: 0,
        }
    }
}

/// The running clients, each named `LIBRARY/MODE`, which is also the key of its queue.
struct Matrix {
    processes: Vec<(String, KillOnDrop)>,
    /// The client, the line that it printed, and when.
    lines: Receiver<(String, String, Instant)>,
    round: u64,
}

impl Matrix {
    /// Sends a new number through these servers until every activity has received it, and returns when each did.
    /// Fails on an error reply that contains none of the `tolerated` texts.
    fn round(&mut self, servers: &[SocketAddr], tolerated: &[&str]) -> BTreeMap<(String, String), Instant> {
        self.round += 1;
        let round = self.round.to_string();
        let mut pending = BTreeMap::new();
        for (client, _) in &self.processes {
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
            for (client, line, time) in self.lines.try_iter() {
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
            for (client, process) in &mut self.processes {
                assert_eq!(process.0.try_wait().unwrap(), None, "{client} exited");
            }
            pending.is_empty().then_some(()).ok_or_else(|| pending.clone())
        });
        assert!(rejected.is_empty(), "error replies: {rejected:#?}");
        // The next fault should find the pops blocked.
        let empty = self.processes.iter().map(|(client, _)| format!("DEL {client}"));
        let empty: Vec<String> = empty.collect();
        servers.iter().for_each(|server| send(*server, &empty));
        let_pass(2 * PAUSE);
        received
    }

    /// Like [`round`](Self::round), and prints the seconds from `start` until each activity had recovered.
    fn recover(&mut self, fault: &str, start: Instant, servers: &[SocketAddr], tolerated: &[&str]) {
        let mut rows: BTreeMap<String, String> = BTreeMap::new();
        for ((client, activity), time) in self.round(servers, tolerated) {
            let seconds = time.duration_since(start).as_secs_f64();
            let cell = format!("  {activity} {seconds:4.1}");
            rows.entry(client).or_default().push_str(&cell);
        }
        for (client, cells) in rows {
            println!("{fault}: {client:20}{cells}");
        }
    }
}

/// Sends requests in one pipeline and ignores the outcome: the caller repeats them until they take effect.
fn send(server: SocketAddr, requests: &[String]) {
    let _ = Client::connect(server, SOON).and_then(|mut client| {
        client.send(&requests.join("\n"))?;
        requests.iter().try_for_each(|_| client.receive().map(drop))
    });
}

/// Starts a cluster and the clients. Node 1 leads and is the first address of the clients that fail over, which is
/// their worst case. The others connect to node 2.
fn start() -> Option<(Cluster, Matrix)> {
    let programs = Programs::find()?;
    let cluster = upgraded(Cluster::builder(3).proxied().alone().start());
    cluster.make_leader(1);
    let mut matrix = programs.start(|mode| match mode {
        "single" => vec![cluster.client_address(2)],
        _ => cluster.addresses(),
    });
    matrix.round(&[cluster.client_address(3)], &[]);
    cluster.make_leader(1);
    Some((cluster, matrix))
}

#[test]
#[ignore = "slow"]
fn clients_survive_a_rolling_restart() {
    let Some((mut cluster, mut matrix)) = start() else {
        return;
    };
    for id in [3, 2, 1] {
        let start = Instant::now();
        assert!(cluster.terminate(id).0.success());
        cluster.restart(id);
        let server = cluster.client_address(cluster.ids_without(id)[0]);
        matrix.recover(&format!("node {id} restarted"), start, &[server], &[LOADING]);
        cluster.caught_up(id);
    }
}

#[test]
fn clients_survive_a_killed_leader() {
    let Some((mut cluster, mut matrix)) = start() else {
        return;
    };
    let start = Instant::now();
    cluster.kill_9(1);
    matrix.recover("leader killed", start, &[cluster.client_address(3)], &[]);
}

#[test]
#[ignore = "slow"]
fn clients_survive_an_isolated_leader() {
    let Some((cluster, mut matrix)) = start() else {
        return;
    };
    let start = Instant::now();
    cluster.proxy().set_cut(1, [2, 3], true);
    // A new connection without a library name gets CLUSTERDOWN before the node closes it. A write in flight is unknown.
    let tolerated = ["CLUSTERDOWN", "ClusterDown", "UNKNOWNRESULT"];
    matrix.recover("leader isolated", start, &[cluster.client_address(3)], &tolerated);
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
