//! A low limit on open files: connections are rejected, and the log keeps its descriptors.

use std::net::TcpStream;

use support::cluster::Cluster;
use support::process::raise_file_limit;
use support::workload::put;

#[test]
fn idle_connections_on_every_port_do_not_starve_the_log() {
    raise_file_limit();
    let mut cluster = Cluster::builder(3)
        .steady()
        .set("limits", "client_threads = 2")
        .start();
    cluster.whole();
    cluster.terminate(1);
    cluster.restart_with_file_limit(1, 128);
    cluster.whole();
    let mut client = cluster.client(1);
    let value = "v".repeat(500_000);
    for _ in 0..4 {
        let ports = [
            cluster.admin_address(1),
            cluster.peer_address(1),
            cluster.client_address(1),
        ];
        let _idle: Vec<_> = (0..600)
            .map(|n| TcpStream::connect(ports[n % 3]).unwrap())
            .collect();
        (0..5).for_each(|n| put(&mut client, &format!("SET key:{n} {value}")));
        put(&mut client, "RAFT SNAPSHOT");
    }
    cluster.whole();
    assert_eq!(cluster.logged(1, &["Too many open files"]), [""; 0]);
}

#[test]
fn too_low_a_limit_is_an_error_at_start_up() {
    let mut cluster = Cluster::start(1);
    cluster.terminate(1);
    cluster.restart_with_file_limit(1, 64);
    assert_eq!(cluster.ended(1).code(), Some(1));
    cluster.told(1, &["the open file limit is 64", "needs at least", "LimitNOFILE"]);
}
