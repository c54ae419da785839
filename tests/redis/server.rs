//! The reference Redis servers.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use support::process::KillOnDrop;
use support::resp::Connection;
use support::tools::skip;
use support::wait::{SOON, wait_until};
use tempfile::TempDir;

/// The Redis to compare with.
#[derive(Clone, Copy, Debug)]
pub enum Version {
    /// Redis 7.4, the version that raftline reports.
    Redis7,
    /// For the commands and options that Redis 7.4 lacks.
    Redis8,
}

impl Version {
    /// The server that `tests/compat/install.sh` has installed.
    fn program(self) -> Option<PathBuf> {
        let directory = match self {
            Version::Redis7 => "redis7",
            Version::Redis8 => "redis8",
        };
        let program = Path::new(&env::var_os("RAFTLINE_COMPAT")?)
            .join(directory)
            .join("bin/redis-server");
        program.is_file().then_some(program)
    }
}

/// A Redis without persistence, on a private Unix socket. Killed on drop.
pub struct Redis {
    _process: KillOnDrop,
    directory: TempDir,
}

impl Redis {
    /// Reports the test as skipped, and returns `None`, if this version is not installed.
    pub fn start(version: Version) -> Option<Redis> {
        let Some(program) = version.program() else {
            skip("RAFTLINE_COMPAT does not name a directory that tests/compat/install.sh has filled");
            return None;
        };
        let directory = TempDir::with_prefix("raftline-redis-").unwrap();
        let process = Command::new(program)
            .args(["--port", "0", "--save", "", "--appendonly", "no", "--unixsocket"])
            .arg(directory.path().join("socket"))
            .arg("--dir")
            .arg(directory.path())
            .stdout(Stdio::null())
            .spawn();
        Some(Redis {
            _process: KillOnDrop(process.unwrap()),
            directory,
        })
    }

    pub fn connect(&self) -> Connection {
        wait_until("a connection to Redis", SOON, || {
            Connection::unix(&self.directory.path().join("socket"))
        })
    }
}
