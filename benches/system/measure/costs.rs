//! What a write costs the leader and a follower.

use std::fs;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use support::bench::bench;
use support::cluster::Cluster;
use support::process::{cpu_time, wakeups, written_bytes};
use support::wait::{SOON, let_pass, wait_for};

use crate::cluster;

/// Writes for a second. After its first writes a node fills the file of its next segment with zeroes: waits until that
/// is done, for it would be counted, and keeps the disk busy.
pub fn warm_up(cluster: &Cluster) {
    bench(
        cluster.client_address(cluster.leader()),
        "-c 64 --warmup 0s -d 1s",
    );
    for id in cluster.ids() {
        let written = || Used::by(cluster.pid(id)).disk_bytes;
        wait_for("a node that writes nothing", SOON, || {
            let before = written();
            let_pass(Duration::from_millis(200));
            (written() == before).then_some(())
        });
    }
}

/// What a process has used since its start.
struct Used {
    cpu_us: f64,
    wakeups: u64,
    disk_bytes: u64,
}

impl Used {
    fn by(pid: u32) -> Used {
        Used {
            cpu_us: cpu_time(pid).as_secs_f64() * 1e6,
            wakeups: wakeups(pid),
            disk_bytes: written_bytes(pid),
        }
    }
}

/// Under three loads: processor time, system calls, how often a thread was woken, and bytes written to the disk. System
/// calls are counted by `perf`, which has to be there.
pub fn costs() {
    let cluster = cluster();
    warm_up(&cluster);
    println!(
        "{:>22} {:>9} {:>10} {:>8} {:>13} {:>9} {:>11}",
        "for each write", "", "writes/s", "CPU µs", "system calls", "wake-ups", "disk bytes"
    );
    for (name, load) in [
        ("1 client", "-c 1"),
        ("64 clients", "-c 64"),
        ("64 clients × 16 deep", "-c 64 -p 16"),
    ] {
        print_costs(&cluster, name, load);
    }
}

fn print_costs(cluster: &Cluster, name: &str, load: &str) {
    let leader = cluster.leader();
    let address = cluster.client_address(leader);
    let nodes = [leader, cluster.ids_without(leader)[0]];
    let counting = nodes.map(|id| SystemCalls::count(cluster.pid(id)));
    let (before, first) = (
        nodes.map(|id| Used::by(cluster.pid(id))),
        applied(cluster, leader),
    );
    let measured = bench(address, &format!("{load} --warmup 0s -d 5s"));
    let (after, last) = (
        nodes.map(|id| Used::by(cluster.pid(id))),
        applied(cluster, leader),
    );
    let each = |total: f64| total / (last - first) as f64;
    for (n, (role, calls)) in ["leader", "follower"].into_iter().zip(counting).enumerate() {
        let (before, after) = (&before[n], &after[n]);
        println!(
            "{name:>22} {role:>9} {:>10.0} {:>8.1} {:>13.2} {:>9.3} {:>11.0}",
            measured.rate(),
            each(after.cpu_us - before.cpu_us),
            each(calls.end()),
            each((after.wakeups - before.wakeups) as f64),
            each((after.disk_bytes - before.disk_bytes) as f64),
        );
    }
}

fn applied(cluster: &Cluster, id: u64) -> u64 {
    cluster.status(id).unwrap().applied
}

/// `perf`, counting those of a process.
struct SystemCalls(Child);

impl SystemCalls {
    fn count(pid: u32) -> SystemCalls {
        let child = Command::new("perf")
            .args([
                "stat",
                "-x",
                ";",
                "-e",
                "raw_syscalls:sys_enter",
                "-p",
                &pid.to_string(),
            ])
            .stderr(Stdio::piped())
            .spawn();
        let child = child.expect("perf counts system calls, and must be there");
        // It says nothing when it has begun, but opens a descriptor for each thread.
        let folder = format!("/proc/{}/fd", child.id());
        wait_for("perf", SOON, || {
            let is_event = |entry: fs::DirEntry| {
                let target = fs::read_link(entry.path()).unwrap_or_default();
                target.to_string_lossy().contains("perf_event")
            };
            let mut entries = fs::read_dir(&folder).ok()?.flatten();
            entries.any(is_event).then_some(())
        });
        let_pass(Duration::from_millis(100));
        SystemCalls(child)
    }

    /// Ends it; how many there were.
    fn end(self) -> f64 {
        kill_process(Pid::from_child(&self.0), Signal::INT).unwrap();
        let output = self.0.wait_with_output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        let count = said.split(';').next().and_then(|count| count.trim().parse().ok());
        count.unwrap_or_else(|| panic!("perf has not counted: {said}"))
    }
}
