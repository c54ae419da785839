//! `raftline serve`: one node in the foreground.

use std::path::PathBuf;

use anyhow::{Context, bail};
use clap::Args;
use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal};

use super::Failure;
use crate::config::Settings;
use crate::logging::Logging;
use crate::node::NodeError;
use crate::server::{self, ServerError};
use crate::storage::OpenError;

/// Arguments of `raftline serve`.
#[derive(Debug, Args)]
#[command(after_help = "\
Signals:
  SIGTERM, SIGINT   transfer leadership, finish in-flight requests, sync and exit (a second SIGINT exits at once)
  SIGHUP            reload the log level, users and TLS files

Example:
  RAFTLINE_LOG__LEVEL=debug raftline serve --config /etc/raftline/raftline.toml")]
pub(super) struct Arguments {
    /// The configuration file; RAFTLINE_SECTION__KEY environment variables override it
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Exit when the parent process with this PID exits (used by dev)
    #[arg(long, hide = true, value_name = "PID")]
    exit_with_parent: Option<i32>,
    /// Read simulated network faults from standard input (used by dev)
    #[arg(long, hide = true, requires = "exit_with_parent")]
    faults_from_stdin: bool,
}

pub(super) fn run(arguments: Arguments) -> Result<(), Failure> {
    if let Some(parent) = arguments.exit_with_parent {
        exit_with_parent(parent).map_err(Failure::Work)?;
    }
    let mut settings = Settings::load(&arguments.config).map_err(|error| Failure::Usage(error.into()))?;
    settings.extensions.faults_from_stdin = arguments.faults_from_stdin;
    let logging = Logging::start(&settings.config.log).map_err(|error| Failure::Usage(error.into()))?;
    server::run_with(&arguments.config, &settings, &logging).map_err(|error| match error {
        ServerError::Interrupted => Failure::Interrupted,
        // It does not get better by itself.
        ServerError::Node(NodeError::Open(OpenError::WrongNode { .. })) => {
            let file = arguments.config.display().to_string();
            Failure::Usage(anyhow::Error::new(error).context(file))
        }
        error => Failure::Work(error.into()),
    })
}

/// Has the kernel kill this process when its parent ends, however that ends: even after kill -9 no node
/// stays behind.
fn exit_with_parent(parent: i32) -> anyhow::Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL)).context("cannot set the parent-death signal")?;
    // The parent may have ended before the line above.
    if getppid().map(Pid::as_raw_pid) != Some(parent) {
        bail!("parent process {parent} has exited");
    }
    Ok(())
}
