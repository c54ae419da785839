//! The units and the Debian package under a real systemd, and the notifications that a node sends.
//!
//! The containers need root and systemd-nspawn.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod cgroup;
mod machine;
mod package;
mod queue_and_cache;
mod unit;

use std::fs;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use raftline::kv::Store;
use raftline::raft::Index;
use raftline::storage::{seed, seed_header};
use raftline::unstable::node::write_snapshot;
use rustix::process::{Pid, Signal, kill_process};
use support::cluster::Host;
use support::process::KillOnDrop;
use support::tools::require_tool;
use tempfile::TempDir;

support::isolate_environment!();

const SOON: Duration = Duration::from_secs(120);

/// Of three nodes that are started one after the other the first must not wait for the next, also where they begin with
/// a backup. The service manager's socket has an abstract name.
#[test]
fn a_node_of_a_new_cluster_is_ready_without_the_others() {
    for is_restored in [false, true] {
        let folder = TempDir::new().unwrap();
        let data = folder.path().join("data");
        if is_restored {
            let store = Store::new().for_new_cluster(1);
            let header = seed_header(Index(store.applied()));
            let _ = write_snapshot(&seed(&data).unwrap(), &header, &store.view(), || true).unwrap();
        }
        let config = folder.path().join("raftline.toml");
        fs::write(&config, one_that_is_alone(&data)).unwrap();
        let name = format!("raftline-{}-{is_restored}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).unwrap();
        let manager = UnixDatagram::bind_addr(&address).unwrap();
        manager.set_read_timeout(Some(SOON)).unwrap();
        let mut node = Command::new(support::tools::raftline())
            .args([
                "serve",
                "--exit-with-parent",
                &std::process::id().to_string(),
                "--config",
            ])
            .arg(&config)
            .env("NOTIFY_SOCKET", format!("@{name}"))
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let deadline = Instant::now() + SOON;
        let mut said = String::new();
        while !said.starts_with("READY=1\n") && Instant::now() < deadline {
            let mut datagram = [0; 1000];
            let length = manager.recv(&mut datagram).unwrap();
            said = String::from_utf8_lossy(&datagram[..length]).into();
        }
        node.kill().unwrap();
        node.wait().unwrap();
        assert!(said.starts_with("READY=1\nSTATUS=listening;"), "{said}");
    }
}

#[test]
fn a_node_extends_the_stop_timeout_by_its_stop_delay() {
    let (directory, host) = (TempDir::new().unwrap(), Host::reserve());
    let socket = directory.path().join("notify");
    let manager = UnixDatagram::bind(&socket).unwrap();
    manager.set_read_timeout(Some(SOON)).unwrap();
    let await_message = |start: &str| {
        let mut datagram = [0; 1000];
        while !datagram.starts_with(start.as_bytes()) {
            manager.recv(&mut datagram).unwrap();
        }
    };
    let node = Command::new(support::tools::raftline())
        .args(["serve", "--data-dir"])
        .arg(directory.path().join("data"))
        .env("RAFTLINE_LISTEN__CLIENT", host.address(0).to_string())
        .env("RAFTLINE_LISTEN__PEER", host.address(1).to_string())
        .env("RAFTLINE_LISTEN__ADMIN", host.address(2).to_string())
        .env("RAFTLINE_NODE__STOP_DELAY", "10m")
        .env("NOTIFY_SOCKET", &socket)
        .stderr(Stdio::null())
        .spawn();
    let node = KillOnDrop(node.unwrap());
    await_message("READY=1\n");
    kill_process(Pid::from_child(&node.0), Signal::TERM).unwrap();
    await_message("STOPPING=1\n");
    await_message("EXTEND_TIMEOUT_USEC=610000000\n");
}

/// The configuration of one of three nodes, on whatever ports are free.
fn one_that_is_alone(data: &Path) -> String {
    let member = |id: u16| {
        let (peer, client) = (2 * id, 2 * id + 1);
        format!("{{ id = {id}, peer = \"127.0.0.1:{peer}\", client = \"127.0.0.1:{client}\" }}")
    };
    let members: Vec<String> = (1..=3).map(member).collect();
    format!(
        "[node]\nid = 1\ndata_dir = {data:?}\n[listen]\nclient = \"127.0.0.1:0\"\npeer = \"127.0.0.1:0\"\n\
         [cluster]\nmembers = [{}]\n",
        members.join(", ")
    )
}

#[test]
fn the_sandbox_is_tight() {
    let unit = source("systemd/raftline.service");
    if !require_tool("systemd-analyze") {
        return;
    }
    let output = Command::new("systemd-analyze")
        .args(["security", "--offline=true"])
        .arg(&unit)
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let level = text.split("Overall exposure level for raftline.service: ").nth(1);
    let level: f64 = level
        .and_then(|rest| rest.split(' ').next())
        .expect(&text)
        .parse()
        .unwrap();
    assert!(level < 2.0, "exposure level {level}:\n{text}");
}

fn source(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(name)
}
