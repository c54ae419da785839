//! One Redis that answers when a write is on the disk.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::Subject;
use crate::processes::{Process, free_ports, wait_for_listener};
use crate::resp;

/// `None` where there is no `redis-server`.
pub fn spawn(folder: &Path) -> Option<(Process, SocketAddr)> {
    let folder = folder.join("redis");
    std::fs::create_dir(&folder).unwrap();
    let port = free_ports();
    let child = Command::new("redis-server")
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
        name: "redis, 1 node",
        run: Box::new(move |load, duration| {
            let _runs = &process;
            resp::run(&address.to_string(), load, duration)
        }),
    })
}
