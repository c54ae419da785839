//! Starts servers with a delay between their nodes, and on each of their syncs. Clients connect without a delay.
//!
//! strace delays the syncs. It also delays every positioned write, because raftline's log syncs through `O_DSYNC`.
//! Valkey's replicas connect directly, because their primary does not wait for them.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use support::cluster::Cluster;
use tempfile::TempDir;

use crate::redis::Replicated;
use crate::{Arguments, raftline, redis};

const SYNCS: &str = "pwrite64,fdatasync,fsync";

pub struct Delays {
    round_trip: Duration,
    sync: Duration,
    wrappers: TempDir,
}

impl Delays {
    pub fn new(arguments: &Arguments) -> Delays {
        Delays {
            round_trip: Duration::from_millis(arguments.delay),
            sync: Duration::from_millis(arguments.sync_delay.unwrap_or(arguments.delay)),
            wrappers: tempfile::tempdir().unwrap(),
        }
    }

    pub fn raftline(&self, program: &Path) -> Cluster {
        raftline::with_round_trip(raftline::builder().program(&self.wrap(program)), self.round_trip).flushed()
    }

    pub fn valkey(&self, appendfsync: &str) -> Replicated {
        Replicated::start(&self.wrap(redis::program("server").as_ref()), appendfsync)
    }

    fn wrap(&self, program: &Path) -> PathBuf {
        if self.sync.is_zero() {
            return program.into();
        }
        // strace stops a new thread at every system call until the first traced one, hence set_robust_list.
        let script = format!(
            "#!/bin/sh\nexec strace -D -f -qq -o /dev/null --seccomp-bpf -e trace=set_robust_list,{SYNCS} \
             -e inject={SYNCS}:delay_exit={}us {program:?} \"$@\"\n",
            self.sync.as_micros()
        );
        let wrapper = TempDir::new_in(&self.wrappers).unwrap().keep().join("delayed");
        fs::write(&wrapper, script).unwrap();
        fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755)).unwrap();
        wrapper
    }
}
