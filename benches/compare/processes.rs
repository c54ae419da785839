//! Processes and their ports.

use std::net::{TcpListener, TcpStream};
use std::process::Child;

use rustix::process::{Pid, Signal, kill_process};
use support::wait::{SOON, wait_until};

/// A process that ends with its owner.
pub struct Process(pub Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.0), Signal::INT);
        let _ = self.0.wait();
    }
}

/// The first of 30 ports, all of which were free a moment ago.
pub fn free_ports() -> u16 {
    let is_free = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok();
    let all_free = |port: &u16| (0..30).all(|n| is_free(port + n));
    (21_000..29_000).step_by(30).find(all_free).expect("free ports")
}

/// Waits until a local port accepts connections.
pub fn wait_for_listener(port: u16) {
    wait_until(&format!("a listener on port {port}"), SOON, || {
        TcpStream::connect(("127.0.0.1", port))
    });
}
