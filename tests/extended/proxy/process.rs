//! A proxy's sockets, files and signals.

use std::ffi::OsStr;
use std::fs;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Signal, getegid, geteuid};
use support::client::{Reply, http_get};
use support::cluster::{Cluster, Host};
use support::process::KillOnDrop;
use support::resp;
use support::sidecar::Sidecar;
use support::tools::{raftline, skip};
use support::wait::{SOON, wait_for, wait_until};
use tempfile::NamedTempFile;

use super::{await_waiter, exchange, expect, proxy_of};
use crate::backup::tool;
use crate::tls::Authority;

fn command(cluster: &Cluster, listen: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(raftline());
    command.args([
        "proxy",
        "--addr",
        &cluster.client_address(1).to_string(),
        "--listen",
    ]);
    command.arg(listen).stderr(Stdio::null());
    command
}

#[test]
fn a_client_that_half_closes_is_served_as_soon_as_the_proxy_listens() {
    let (cluster, host) = (Cluster::builder(1).alone().start(), Host::reserve());
    for address in (0..10).map(|n| host.address(n)) {
        let _proxy = KillOnDrop(command(&cluster, address.to_string()).spawn().unwrap());
        // Any pause would give the proxy the time to find the leader.
        let start = Instant::now();
        while TcpStream::connect(address).is_err() {
            assert!(start.elapsed() < SOON);
        }
        assert_eq!(
            String::from_utf8_lossy(&exchange(address, b"PING\n")),
            "+PONG\r\n"
        );
    }
}

#[test]
fn both_addresses_of_localhost_are_served_and_the_admin_port_takes_both_families() {
    let Ok(free) = TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).and_then(|taken| taken.local_addr()) else {
        return skip("this machine has no ::1");
    };
    let cluster = Cluster::start(1);
    let both = |port| {
        [
            SocketAddr::from((Ipv4Addr::LOCALHOST, port)),
            (Ipv6Addr::LOCALHOST, port).into(),
        ]
    };
    for listen in ["127.0.0.1:0", "localhost:0"] {
        let (log, mut command) = (NamedTempFile::new().unwrap(), command(&cluster, listen));
        command.args(["--admin", &format!("[::]:{}", free.port())]);
        let _proxy = KillOnDrop(command.stderr(log.reopen().unwrap()).spawn().unwrap());
        let port = wait_for("the port", SOON, || {
            let log = fs::read_to_string(&log).unwrap();
            log.split_once("listening on 127.0.0.1:")?
                .1
                .split_once('"')?
                .0
                .parse()
                .ok()
        });
        for (client, admin) in both(port).into_iter().zip(both(free.port())) {
            wait_for("readiness", SOON, || {
                http_get(admin, "/readyz", "HTTP/1.0")
                    .unwrap()
                    .contains("200 OK")
                    .then_some(())
            });
            assert_eq!(exchange(client, b"PING\n"), b"+PONG\r\n");
        }
    }
}

#[test]
fn a_stale_unix_socket_is_replaced_with_the_chosen_mode_and_group() {
    let cluster = Cluster::start(1);
    let (path, own) = (cluster.folder().join("proxy.sock"), getegid().as_raw());
    let other = if geteuid().is_root() { 12345 } else { own };
    let chosen = [
        "--unix-socket-mode",
        "666",
        "--unix-socket-group",
        &other.to_string(),
    ];
    for (count, options, access) in [("1", &[][..], (0o660, own)), ("2", &chosen, (0o666, other))] {
        let _proxy = KillOnDrop(command(&cluster, &path).args(options).spawn().unwrap());
        let mut client = wait_until("the socket", SOON, || resp::Connection::unix(&path));
        client.send(b"INCR n\n").unwrap();
        assert_eq!(client.receive().unwrap(), resp::Reply::Line(b':', count.into()));
        let file = fs::metadata(&path).unwrap();
        assert_eq!((file.mode() & 0o777, file.gid()), access);
    }
    let (node, path) = (cluster.client_address(1).to_string(), path.to_str().unwrap());
    for (listen, option, error) in [
        (path, "--unix-socket-mode=888", "octal"),
        (path, "--unix-socket-group=no such group", "/etc/group"),
        ("127.0.0.1:0", "--unix-socket-mode=666", "need a path"),
    ] {
        let (code, output) = tool(&["proxy", "--addr", &node, "--listen", listen, option]);
        assert!(code == Some(2) && output.contains(error), "{output}");
    }
}

#[test]
fn a_proxy_is_not_ready_while_it_distrusts_the_leader_and_loads_a_new_ca() {
    let (old, new) = (Authority::new(), Authority::new());
    let (files, ca) = (old.files(), NamedTempFile::new().unwrap());
    let cluster = Cluster::builder(1)
        .set("tls", &format!("client = {{ {files} }}"))
        .start();
    fs::copy(old.path("ca.pem"), &ca).unwrap();
    let proxy = Sidecar::start(&cluster.addresses(), &["--ca", ca.path().to_str().unwrap()]).ready();
    let mut linked = proxy.client();
    expect(&mut linked, "INCR n", Reply::Integer(1));

    fs::write(&ca, "half a file").unwrap();
    proxy.signal(Signal::HUP);
    proxy.await_log("cannot reload the TLS files; keeping the previous ones");
    proxy.await_log("cannot load the changed TLS files");
    expect(&mut proxy.client(), "INCR n", Reply::Integer(2));

    cluster.reconfigure(1, &files, &new.files());
    cluster.reload(1);
    proxy.await_page("/readyz", "the leader accepts no link from the proxy: TLS");
    proxy.await_page("/metrics", "raftline_proxy_has_leader 0\n");
    fs::copy(new.path("ca.pem"), &ca).unwrap();
    expect(&mut proxy.client(), "INCR n", Reply::Integer(3));
    proxy.await_page("/metrics", "raftline_proxy_has_leader 1\n");
    proxy.await_log("loaded the changed TLS files");

    proxy.signal(Signal::HUP);
    proxy.await_log("reloaded the TLS files");
    expect(&mut linked, "INCR n", Reply::Integer(4));
    proxy.await_page("/metrics", "resumptions_total 0\n");
}

#[test]
fn a_proxy_is_not_ready_while_the_leader_is_full() {
    let cluster = Cluster::builder(1).set("limits", "max_connections = 8").start();
    let proxy = proxy_of(&cluster);
    let clients = [(); 8].map(|()| proxy.client());
    proxy.await_page("/readyz", "max number of clients");
    drop(clients);
    proxy.ready();
}

#[test]
fn a_proxy_that_stops_serves_until_it_has_had_no_client_for_a_while() {
    let cluster = Cluster::start(1);
    let mut proxy = proxy_of(&cluster);
    let mut worker = proxy.client();
    worker.send("BLPOP nothing 3").unwrap();
    await_waiter(&mut cluster.client(1));
    proxy.signal(Signal::HUP);
    proxy.await_log("nothing to reload");
    proxy.signal(Signal::TERM);
    proxy.await_page("/readyz", "not ready: the proxy is stopping");
    assert_eq!(worker.receive().unwrap().code(), None);
    expect(&mut worker, "RPUSH jobs first", Reply::Integer(1));
    drop(worker);

    proxy.await_page("/metrics", "raftline_proxy_clients 0\n");
    let start = Instant::now();
    expect(&mut proxy.client(), "RPUSH jobs second", Reply::Integer(2));
    assert!(proxy.ended().success());
    assert!(
        (2..20).contains(&start.elapsed().as_secs()),
        "{:?}",
        start.elapsed()
    );
}

#[test]
#[ignore = "slow"]
fn a_client_that_stays_delays_the_stop_for_30_seconds() {
    let cluster = Cluster::start(1);
    let mut proxy = proxy_of(&cluster);
    let (mut client, start) = (proxy.client(), Instant::now());
    proxy.signal(Signal::TERM);
    let end = Duration::from_secs(40);
    wait_for("a close", end, || client.call("PING").err());
    assert!(start.elapsed().as_secs() >= 30 && proxy.ended().success());
}
