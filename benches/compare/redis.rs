//! Valkey, or else Redis.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

use support::resp::{Connection, Reply};
use support::tools::which;
use support::wait::{SOON, wait_until};
use tempfile::TempDir;

use crate::Subject;
use crate::processes::{Process, free_ports, wait_for_listener};
use crate::resp;
use crate::servers::call;

/// Valkey's `server` or `benchmark` if it is on the PATH, and otherwise that of Redis.
pub fn program(name: &str) -> String {
    let valkey = format!("valkey-{name}");
    which(&valkey).map_or_else(|| format!("redis-{name}"), |_| valkey)
}

/// Starts a server that syncs every write. `None` where there is no server.
pub fn spawn(folder: &Path) -> Option<(Process, SocketAddr)> {
    spawn_program(program("server").as_ref(), "always", folder)
}

fn spawn_program(program: &Path, appendfsync: &str, folder: &Path) -> Option<(Process, SocketAddr)> {
    let folder = folder.join("redis");
    std::fs::create_dir(&folder).unwrap();
    let port = free_ports();
    let child = Command::new(program)
        .args(["--port", &port.to_string(), "--save", ""])
        .args(["--appendonly", "yes", "--appendfsync", appendfsync, "--dir"])
        .arg(&folder)
        .stdout(Stdio::null())
        .spawn();
    let process = Process(child.ok()?);
    wait_for_listener(port);
    Some((process, ([127, 0, 0, 1], port).into()))
}

/// A primary and two replicas. The primary does not wait for them.
pub struct Replicated {
    /// The primary is first.
    nodes: [(Process, SocketAddr, TempDir); 3],
}

impl Replicated {
    pub fn start(program: &Path, appendfsync: &str) -> Replicated {
        let nodes = [(); 3].map(|()| {
            let directory = tempfile::tempdir().unwrap();
            let (process, address) =
                spawn_program(program, appendfsync, directory.path()).expect("the server is on the PATH");
            (process, address, directory)
        });
        let ([primary, replicas @ ..], port) = (
            &mut nodes.each_ref().map(|node| Connection::tcp(node.1).unwrap()),
            nodes[0].1.port().to_string(),
        );
        call(primary, &["CONFIG", "SET", "repl-diskless-sync-delay", "0"]);
        for replica in replicas {
            call(replica, &["REPLICAOF", "127.0.0.1", &port]);
        }
        wait_until("two replicas", SOON, || {
            match call(primary, &["WAIT", "2", "100"]) {
                Reply::Line(b':', count) if *count == *b"2" => Ok(()),
                other => Err(other),
            }
        });
        Replicated { nodes }
    }

    /// The address and the process ID of the primary.
    pub fn primary(&self) -> (SocketAddr, u32) {
        let (process, address, _) = &self.nodes[0];
        (*address, process.0.id())
    }
}

pub fn start(folder: &Path) -> Option<Subject> {
    let (process, address) = spawn(folder)?;
    Some(Subject {
        name: if which("valkey-server").is_some() {
            "valkey, 1 node"
        } else {
            "redis, 1 node"
        },
        run: Box::new(move |load, duration| {
            let _runs = &process;
            resp::run(&address.to_string(), load, duration)
        }),
    })
}
