//! Starts servers with a delay between their nodes, and on each of their syncs. Clients connect without a delay.
//!
//! strace delays the syncs. It also delays every positioned write, because raftline's log syncs through `O_DSYNC`.
//! Valkey's replicas connect directly, because their primary does not wait for them.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use support::cluster::Cluster;
use tempfile::TempDir;

use crate::redis::Replicated;
use crate::{Arguments, raftline, redis};

const SYNCS: &str = "pwrite64,fdatasync,fsync";

pub struct Delays {
    round_trip: Duration,
    sync: Duration,
    lease_reads: bool,
    wrappers: TempDir,
}

impl Delays {
    pub fn new(arguments: &Arguments) -> Delays {
        Delays {
            round_trip: Duration::from_millis(arguments.delay),
            sync: Duration::from_millis(arguments.sync_delay.unwrap_or(arguments.delay)),
            lease_reads: arguments.apps.lease_reads,
            wrappers: tempfile::tempdir().unwrap(),
        }
    }

    pub fn raftline(&self, program: &Path, commits_in_memory: bool) -> Cluster {
        let mut builder = raftline::builder().program(&self.wrap(program));
        if commits_in_memory {
            builder = builder.set("raft", "commit_mode = \"memory\"");
        }
        if self.lease_reads {
            builder = builder.set("raft", "read_mode = \"lease\"");
        }
        raftline::with_round_trip(builder, self.round_trip).flushed()
    }

    /// A program whose disk hangs once it has started and written a few batches.
    pub fn stalling(&self, program: &Path) -> PathBuf {
        self.inject(program, "delay_enter=600s:when=40+")
    }

    pub fn valkey(&self, appendfsync: &str) -> Replicated {
        Replicated::start(&self.wrap(redis::program("server").as_ref()), appendfsync)
    }

    fn wrap(&self, program: &Path) -> PathBuf {
        if self.sync.is_zero() {
            return program.into();
        }
        self.inject(program, &format!("delay_exit={}us", self.sync.as_micros()))
    }

    fn inject(&self, program: &Path, delay: &str) -> PathBuf {
        // strace stops a new thread at every system call until the first traced one, hence set_robust_list.
        let script = format!(
            "#!/bin/sh\nexec strace -D -f -qq -o /dev/null --seccomp-bpf -e trace=set_robust_list,{SYNCS} \
             -e inject={SYNCS}:{delay} {program:?} \"$@\"\n"
        );
        let wrapper = TempDir::new_in(&self.wrappers).unwrap().keep().join("delayed");
        fs::write(&wrapper, script).unwrap();
        fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755)).unwrap();
        wrapper
    }
}

/// Ends the delays of a server, if it has any.
pub fn kill_tracer(pid: u32) {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let tracer = status.lines().find_map(|line| line.strip_prefix("TracerPid:"));
    if let Some(tracer) = tracer.and_then(|pid| Pid::from_raw(pid.trim().parse().ok()?)) {
        let _ = kill_process(tracer, Signal::KILL);
    }
}
