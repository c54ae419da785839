//! `daemonize`, `logfile` and `pidfile`, and hiding passwords from the command line, which every local user can read.
//!
//! Except for `pidfile`, these take a new process image, which finds its arguments in its environment.

use std::env;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{self, Command, Stdio};

use anyhow::{Context, Result};
use base64::prelude::{BASE64_STANDARD, Engine};
use rustix::fs::{FlockOperation, flock};

use super::flags::Flags;
use crate::base::platform::set_process_name;
use crate::cmd::warn;
use crate::systemd::Systemd;

const ARGUMENTS_VARIABLE: &str = "RAFTLINE_SERVER_ARGUMENTS";

/// The arguments that [`restart`] has passed to this process, or else `given`.
pub(super) fn arguments(given: &[OsString]) -> Result<Vec<OsString>> {
    let Some(encoded) = env::var(ARGUMENTS_VARIABLE).ok().filter(|_| given.is_empty()) else {
        return Ok(given.into());
    };
    let decode = |one| BASE64_STANDARD.decode(one).map(OsString::from_vec);
    let arguments: Result<_, _> = encoded.split(',').map(decode).collect();
    arguments.context(ARGUMENTS_VARIABLE)
}

/// A container ends with its first process, and systemd expects the process that it has started.
fn detaches(flags: &Flags) -> bool {
    let is_supervised = flags.process.supervisor.is_some() && Systemd::from_environment().is_present();
    flags.process.daemonize && !is_supervised && process::id() != 1
}

pub(super) fn needs_restart(flags: &Flags) -> bool {
    flags.process.has_secret || detaches(flags) || flags.locate(&flags.process.log_file).is_some()
}

/// Replaces this process, or returns when it has started a daemon.
pub(super) fn restart(name: &str, arguments: &[OsString], flags: &Flags) -> Result<()> {
    let encoded = arguments
        .iter()
        .map(|one| BASE64_STANDARD.encode(one.as_encoded_bytes()));
    let mut command = Command::new(env::current_exe()?);
    command
        .arg0(name)
        .env(ARGUMENTS_VARIABLE, Vec::from_iter(encoded).join(","));
    if detaches(flags) {
        command.stdout(Stdio::null()).stderr(Stdio::null());
    }
    if let Some(path) = flags.locate(&flags.process.log_file) {
        match File::options().create(true).append(true).open(&path) {
            Ok(file) => _ = command.stderr(file),
            Err(error) => warn(format_args!(
                "no effect: logfile. Cannot open {}: {error}",
                path.display()
            )),
        }
    }
    let started = if detaches(flags) {
        command.spawn()
    } else {
        Err(command.exec())
    };
    started.map(drop).context("cannot restart")
}

/// Dropping it removes the file.
pub(super) struct PidFile {
    path: PathBuf,
    /// Keeps a second server with the same configuration from replacing the file.
    _lock: File,
}

/// Makes this process the server. As in Redis, a PID file that cannot be written is no error.
pub(super) fn settle(name: &str, flags: &Flags) -> Option<PidFile> {
    // A restart has run the target of the link.
    set_process_name(name);
    if detaches(flags) {
        // It fails only for the leader of a process group, which a spawned daemon is not.
        let _ = rustix::process::setsid();
    }
    let path = flags.locate(&flags.process.pid_file)?;
    let write = || -> io::Result<File> {
        let mut file = File::options().create(true).append(true).open(&path)?;
        flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        file.set_len(0)?;
        file.write_all(format!("{}\n", process::id()).as_bytes())?;
        Ok(file)
    };
    let report = |error| {
        warn(format_args!(
            "no effect: pidfile. Cannot write {}: {error}",
            path.display()
        ))
    };
    let _lock = write().map_err(report).ok()?;
    Some(PidFile { path, _lock })
}

impl Drop for PidFile {
    fn drop(&mut self) {
        // The next start overwrites a file that remains.
        let _ = fs::remove_file(&self.path);
    }
}
