//! The same workloads through `raftline proxy`, and through HAProxy in TCP mode, to one leader.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Instant;
use std::{fs, thread};

use support::client::Client;
use support::cluster::{Cluster, Host};
use support::process::{KillOnDrop, raise_file_limit, resident_bytes};
use support::resp::{Connection, Reply};
use support::scripts::Installation;
use support::sidecar::Sidecar;
use support::wait::{SOON, wait_until};

use super::delays::Delays;
use super::script::Script;
use super::workloads;
use crate::servers::{call, encode};
use crate::{Arguments, median};

/// The callers that share one connection, and the requests of a round.
const CALLERS: usize = 32;
const MIXED_REQUESTS: usize = 20_000;
const CONNECTIONS: usize = 1000;

pub fn run(arguments: &Arguments) {
    let Some(installation) = Installation::find() else {
        return;
    };
    raise_file_limit();
    let delays = Delays::new(arguments);
    let mut cluster = delays.raftline(&arguments.program, arguments.apps.in_memory);
    let proxy = Sidecar::start_from(&arguments.program, &cluster.addresses(), &[]).ready();
    let (_haproxy, other) = start_haproxy(cluster.client_address(cluster.leader()));
    let (term, idle) = (
        cluster.whole().term,
        Vec::from_iter((0..CONNECTIONS).map(|_| connect_and_read(proxy.address))),
    );
    let mebibytes = resident_bytes(proxy.process.0.id()) as f64 / f64::from(1 << 20);
    print_figures!("the proxy with {CONNECTIONS} idle connections: {mebibytes:.1} MiB");
    drop(idle);
    println!(
        "{:<28}{:>9}{:>12}{:>8}{:>9}",
        "", "per s", "÷ HAProxy", "lowest", "highest"
    );
    let compare = |name: &str, count: usize, seconds: &mut dyn FnMut(SocketAddr) -> f64| {
        let rounds = Vec::from_iter((0..arguments.rounds).map(|_| [proxy.address, other].map(&mut *seconds)));
        let ratios = || rounds.iter().map(|[own, other]| other / own);
        print_figures!(
            "{name:<28}{:>9.0}{:>12.2}{:>8.2}{:>9.2}",
            median(rounds.iter().map(|[own, _]| count as f64 / own)),
            median(ratios()),
            ratios().fold(f64::INFINITY, f64::min),
            ratios().fold(0.0, f64::max),
        );
    };
    compare("mixed, on one connection", MIXED_REQUESTS, &mut mixed);
    compare("a connection per request", CONNECTIONS, &mut |address| {
        let start = Instant::now();
        (0..CONNECTIONS).for_each(|_| drop(connect_and_read(address)));
        start.elapsed().as_secs_f64()
    });
    for (name, file, jobs, backlog) in workloads(arguments) {
        cluster.call(1, "FLUSHALL");
        let mut script = Script::start(&installation, file);
        script.prepare(proxy.address, jobs, backlog);
        compare(&name, jobs, &mut |address| script.run(address, jobs).seconds);
    }
    if cluster.whole().term != term {
        println!("these rows are invalid, because the cluster held an election");
    }
    cluster.call(1, "FLUSHALL");
    print_pauses(&mut cluster, &proxy, arguments.rounds);
}

/// Compares the time of a write that follows a fault of the leader: through the proxy, and on the faster survivor.
fn print_pauses(cluster: &mut Cluster, proxy: &Sidecar, rounds: u32) {
    type Action = fn(&mut Cluster, u64);
    let faults: [(&str, Action, Action); 2] = [
        ("killed", Cluster::kill_9, Cluster::restart),
        ("frozen", Cluster::stop, Cluster::cont),
    ];
    for (name, strike, repair) in faults {
        let rounds = Vec::from_iter((0..rounds).map(|_| {
            cluster.whole();
            let leader = cluster.leader();
            let survivor = |n: usize| cluster.client(cluster.ids_without(leader)[n]);
            let mut clients = [proxy.client(), survivor(0), survivor(1)];
            let write = |client: &mut Client| assert_eq!(client.call("INCR n").unwrap().code(), None);
            clients.iter_mut().for_each(write);
            let start = Instant::now();
            strike(cluster, leader);
            let time = move |mut client| {
                write(&mut client);
                start.elapsed().as_secs_f64() * 1e3
            };
            let threads = clients.map(|client| thread::spawn(move || time(client)));
            let [own, first, second] = threads.map(|thread| thread.join().unwrap());
            repair(cluster, leader);
            (own, own - first.min(second))
        }));
        let excess = || rounds.iter().map(|round| round.1);
        print_figures!(
            "the leader is {name}: a write takes {:.0} ms, {:.0} ms more than on a survivor, and at most {:.0} ms more",
            median(rounds.iter().map(|round| round.0)),
            median(excess()),
            excess().fold(f64::MIN, f64::max),
        );
    }
}

fn start_haproxy(leader: SocketAddr) -> (KillOnDrop, SocketAddr) {
    let (address, config) = (
        Host::reserve().address(0),
        tempfile::NamedTempFile::new().unwrap(),
    );
    let text = format!(
        "listen redis\nmode tcp\ntimeout connect 5s\ntimeout client 1h\ntimeout server 1h\nbind {address}\n\
         server leader {leader}\n"
    );
    fs::write(&config, text).unwrap();
    let process = Command::new("haproxy")
        .args(["-db", "-n", "1000", "-f"])
        .arg(config.path())
        .spawn();
    let process = KillOnDrop(process.expect("haproxy is on the PATH"));
    wait_until("HAProxy", SOON, || Connection::tcp(address));
    (process, address)
}

fn connect_and_read(address: SocketAddr) -> Connection {
    let mut connection = Connection::tcp(address).unwrap();
    assert_eq!(call(&mut connection, &["GET", "absent"]), Reply::Null(b'$'));
    connection
}

/// Sends a `GET` or an `INCR`, at random, for each reply. Returns the seconds.
fn mixed(address: SocketAddr) -> f64 {
    let (mut connection, start) = (Connection::tcp(address).unwrap(), Instant::now());
    for n in 0..MIXED_REQUESTS + CALLERS {
        if n >= CALLERS {
            let reply = connection.receive().unwrap();
            assert!(!matches!(reply, Reply::Line(b'-', _)), "{reply:?}");
        }
        if n < MIXED_REQUESTS {
            let request = [
                ["GET", "INCR"][fastrand::usize(..2)],
                &format!("key:{}", n % 1000),
            ];
            connection.send(encode(&request).as_bytes()).unwrap();
        }
    }
    start.elapsed().as_secs_f64()
}
