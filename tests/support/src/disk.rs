//! Pauses the disk of a real process: strace holds its threads in their system calls.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::process::KillOnDrop;
use crate::tools::skip;
use crate::wait::{SOON, wait_for};

/// The disk continues when this is dropped. Without a usable strace, the constructors report a skipped test.
pub struct PausedDisk {
    _strace: KillOnDrop,
}

impl PausedDisk {
    /// Holds all syncs, and the positioned writes, which can be synchronous.
    pub fn of(pid: u32) -> Option<PausedDisk> {
        PausedDisk::attach(pid, "pwrite64,pwritev,pwritev2,fdatasync,fsync", &[])
    }

    /// Holds only the syncs of one file.
    pub fn for_file(pid: u32, path: &Path) -> Option<PausedDisk> {
        PausedDisk::attach(pid, "fdatasync,fsync", &["-P", path.to_str().unwrap()])
    }

    fn attach(pid: u32, calls: &str, filter: &[&str]) -> Option<PausedDisk> {
        inject(pid, calls, "delay_enter=600s", filter).map(|_strace| PausedDisk { _strace })
    }
}

/// Kills the process when one of its threads is about to make its rename of this number, counted from 1.
pub fn kill_at_rename(pid: u32, number: u32) -> Option<KillOnDrop> {
    inject(pid, "/^rename", &format!("signal=KILL:when={number}"), &[])
}

/// Fails the syncs of one file, until the result is dropped.
pub fn fail_syncs(pid: u32, path: &Path) -> Option<KillOnDrop> {
    inject(
        pid,
        "fdatasync,fsync",
        "error=EIO",
        &["-P", path.to_str().unwrap()],
    )
}

fn inject(pid: u32, calls: &str, fault: &str, filter: &[&str]) -> Option<KillOnDrop> {
    let strace = Command::new("strace")
        .args(["-qq", "-o", "/dev/null", "-f", "-p", &pid.to_string()])
        .args(["-e", &format!("trace={calls}")])
        .args(["-e", &format!("inject={calls}:{fault}")])
        .args(filter)
        .stderr(Stdio::null())
        .spawn();
    if let Ok(mut strace) = strace.map(KillOnDrop)
        && wait_for("strace", SOON, || match strace.0.try_wait().unwrap() {
            Some(_) => Some(false),
            None => is_traced(pid).then_some(true),
        })
    {
        return Some(strace);
    }
    skip("strace is not installed, or may not attach to a process");
    None
}

fn is_traced(pid: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    let mut statuses = threads.flat_map(|thread| fs::read_to_string(thread.path().join("status")));
    statuses.all(|status| !status.contains("TracerPid:\t0\n"))
}
