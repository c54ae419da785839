//! As many clients as a node takes.

use std::io::Read;
use std::net::TcpStream;
use std::time::Instant;

use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::process::{raise_file_limit, resident_bytes};
use support::wait::{SOON, wait_for};

const CONNECTIONS: usize = 10_000;

/// Ten thousand clients that have each asked once, and what one of them takes of the leader's memory; one more is
/// refused, and those that are there are served.
pub fn connections() {
    assert!(
        raise_file_limit() as usize > CONNECTIONS + 100,
        "the system allows no {CONNECTIONS} files for this program"
    );
    let cluster = Cluster::start(3);
    let leader = cluster.leader();
    let (address, pid) = (cluster.client_address(leader), cluster.pid(leader));
    let before = resident_bytes(pid);
    let start = Instant::now();
    let mut clients: Vec<Client> = (0..CONNECTIONS)
        .map(|n| {
            let mut client = Client::connect(address, SOON).unwrap();
            let reply = client.call(&format!("SET client:{} {n}", n % 100)).unwrap();
            assert_eq!(reply, Reply::ok(), "client {n}");
            client
        })
        .collect();
    println!(
        "{CONNECTIONS} clients of one node, each with a write: {:.1} s",
        start.elapsed().as_secs_f64()
    );
    let per_client = resident_bytes(pid).saturating_sub(before) / CONNECTIONS as u64;
    println!("memory of the node for an idle one: {per_client} bytes");
    refused(address);
    let start = Instant::now();
    for client in &mut clients {
        assert_eq!(client.call("PING").unwrap(), Reply::text("PONG"));
    }
    println!("PING on each: {:.1} s", start.elapsed().as_secs_f64());
    drop(clients.pop());
    wait_for("a place for a new client", SOON, || {
        let reply = Client::connect(address, SOON).ok()?.call("PING").ok()?;
        (reply == Reply::text("PONG")).then_some(())
    });
    println!("one has left, and another one is served");
    cluster.assert_all_run();
}

fn refused(address: std::net::SocketAddr) {
    let mut stream = TcpStream::connect(address).unwrap();
    let mut told = String::new();
    stream.read_to_string(&mut told).unwrap();
    println!("one more is told: {}", told.trim_end());
    assert!(told.starts_with("-ERR max number of clients reached"), "{told}");
}
