//! Runs `raftline proxy`.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, ExitStatus};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::NamedTempFile;

use crate::client::{Client, http_get};
use crate::cluster::Host;
use crate::environment::product_variables;
use crate::process::KillOnDrop;
use crate::tools::raftline;
use crate::wait::{SOON, wait_for, wait_until};

/// A proxy's process, which is killed on drop.
pub struct Sidecar {
    /// Where clients connect.
    pub address: SocketAddr,
    /// For signals, and for its use of resources.
    pub process: KillOnDrop,
    /// Where it serves its pages.
    pub admin: SocketAddr,
    log: NamedTempFile,
}

impl Sidecar {
    /// Starts a proxy with further arguments, and waits until it listens.
    pub fn start(nodes: &[SocketAddr], arguments: &[&str]) -> Sidecar {
        Sidecar::start_from(&raftline(), nodes, arguments)
    }

    /// The same for another binary.
    pub fn start_from(program: &Path, nodes: &[SocketAddr], arguments: &[&str]) -> Sidecar {
        let (host, log) = (Host::reserve(), NamedTempFile::new().unwrap());
        let (address, admin, mut command) = (host.address(0), host.address(1), Command::new(program));
        for key in product_variables() {
            command.env_remove(key);
        }
        command.env(
            "RAFTLINE_ADDR",
            Vec::from_iter(nodes.iter().map(ToString::to_string)).join(","),
        );
        command.args([
            "proxy",
            "--listen",
            &address.to_string(),
            "--admin",
            &admin.to_string(),
        ]);
        let process = KillOnDrop(
            command
                .args(arguments)
                .stderr(log.reopen().unwrap())
                .spawn()
                .unwrap(),
        );
        let sidecar = Sidecar {
            address,
            process,
            admin,
            log,
        };
        sidecar.await_page("/healthz", "ok");
        sidecar
    }

    /// Waits until a leader accepts its links.
    pub fn ready(self) -> Sidecar {
        self.await_page("/readyz", "200 OK");
        self
    }

    /// A new connection.
    pub fn client(&self) -> Client {
        Client::connect(self.address, SOON).unwrap()
    }

    /// Waits until a page of its admin port contains the text.
    pub fn await_page(&self, path: &str, text: &str) {
        wait_until(text, SOON, || match http_get(self.admin, path, "HTTP/1.0") {
            Ok(page) if page.contains(text) => Ok(()),
            other => Err(other),
        });
    }

    /// Sends it a signal.
    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process.0), signal).unwrap();
    }

    /// Makes it stop without waiting for its clients to leave. Two equal signals could arrive as one.
    pub fn stop_now(&self) {
        self.signal(Signal::TERM);
        self.signal(Signal::INT);
    }

    /// Waits for its exit.
    pub fn ended(&mut self) -> ExitStatus {
        wait_for("the proxy's exit", SOON, || self.process.0.try_wait().unwrap())
    }

    /// Waits until its log contains the text.
    pub fn await_log(&self, text: &str) {
        wait_for(text, SOON, || self.log().contains(text).then_some(()));
    }

    /// What it has logged so far.
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }
}

impl Drop for Sidecar {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the proxy's log:\n{}", self.log());
        }
    }
}
