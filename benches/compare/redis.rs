//! One Valkey, or else one Redis, that replies when a write is on the disk.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

use support::tools::which;

use crate::Subject;
use crate::processes::{Process, free_ports, wait_for_listener};
use crate::resp;

/// Valkey's `server` or `benchmark` if it is on the PATH, and otherwise that of Redis.
pub fn program(name: &str) -> String {
    let valkey = format!("valkey-{name}");
    which(&valkey).map_or_else(|| format!("redis-{name}"), |_| valkey)
}

/// `None` where there is no server.
pub fn spawn(folder: &Path) -> Option<(Process, SocketAddr)> {
    let folder = folder.join("redis");
    std::fs::create_dir(&folder).unwrap();
    let port = free_ports();
    let child = Command::new(program("server"))
        .args(["--port", &port.to_string(), "--save", ""])
        .args(["--appendonly", "yes", "--appendfsync", "always", "--dir"])
        .arg(&folder)
        .stdout(Stdio::null())
        .spawn();
    let process = Process(child.ok()?);
    wait_for_listener(port);
    Some((process, ([127, 0, 0, 1], port).into()))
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
