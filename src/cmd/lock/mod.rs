//! `raftline lock`: runs a command while holding a lock.
//!
//! There are two processes, so that the command is stopped even if one of them gets SIGKILL. The *guard* is the one
//! that the user starts. Its child, the *holder*, renews the lease and runs the command. The holder then moves to
//! its own session, so that a signal for the whole process group, such as Ctrl-Z, cannot reach both.

mod job;
mod lease;
mod renewal;
mod signals;
mod validity;

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, anyhow};
use clap::Args;
use rustix::process::{Signal, setsid};
use tokio::time::sleep;

use super::{DatabaseArgument, Failure, NodeArguments, duration, positive_duration, runtime, warn};
use crate::base::platform;
use job::{Exit, Job};
use lease::Lock;

const EXIT_NOT_ACQUIRED: u8 = 75;
const EXIT_LOST: u8 = 76;
const EXIT_NOT_EXECUTABLE: u8 = 126;
const EXIT_NOT_FOUND: u8 = 127;

const REQUEST_LIMIT: Duration = Duration::from_secs(10);
/// How often the holder checks its deadline and its guard.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Arguments of `raftline lock`.
#[derive(Debug, Args)]
#[command(after_help = "\
Waits for the lock, then runs COMMAND with the fencing token in RAFTLINE_LOCK_TOKEN. If the lease cannot be renewed,
COMMAND and its descendants get SIGTERM and then SIGKILL, before the lease can expire.

Examples:
  raftline lock lock/migrate -- ./migrate --all
  raftline lock --wait 0s lock/report -- sh -c 'report --fence $RAFTLINE_LOCK_TOKEN'

Exit codes: that of COMMAND, or 128 plus its signal; 75 --wait ran out; 76 the lock was lost; 126 or 127 COMMAND
cannot be started; 1 other failure; 2 invalid arguments.")]
pub(super) struct Arguments {
    #[command(flatten)]
    nodes: NodeArguments,
    #[command(flatten)]
    database: DatabaseArgument,
    /// How long the lock outlives a holder that has crashed; 1s to 24h
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = ttl)]
    ttl: Duration,
    /// Give up if the lock is still held after this time; 0s tries once [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    wait: Option<Duration>,
    /// Run as the holder for the guard with this process ID
    #[arg(long, hide = true)]
    guard: Option<u32>,
    /// The lock's key
    name: OsString,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

fn ttl(text: &str) -> Result<Duration, String> {
    let ttl = positive_duration(text)?;
    let is_valid = (1..=24 * 3600).contains(&ttl.as_secs());
    is_valid.then_some(ttl).ok_or_else(|| "expected 1s to 24h".into())
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let code = runtime()?.block_on(async {
        let Some(guard) = arguments.guard else {
            return run_guard().await.map_err(Failure::Work);
        };
        let database = arguments.database.or_zero();
        let caller = arguments.nodes.connect("lock", database, REQUEST_LIMIT).await?;
        let lock = Lock::new(caller, arguments.name.clone().into_vec().into(), arguments.ttl);
        run_holder(arguments, lock, guard).await.map_err(Failure::Work)
    })?;
    (code == 0).then_some(()).ok_or(Failure::Exit(code))
}

async fn run_guard() -> anyhow::Result<u8> {
    let mut signals = signals::listen()?;
    let mut holder = Command::new(platform::own_executable().context("cannot find this program")?);
    holder
        .arg0("raftline")
        .args(["lock", "--guard", &std::process::id().to_string()]);
    let mut job =
        Job::start(holder.args(std::env::args_os().skip(2))).context("cannot start the lock holder")?;
    job.resume_when_stopped();
    let exit = job.wait(&mut signals).await;
    if matches!(exit, Exit::Signal(_)) {
        job.stop(|| true).await?;
    }
    Ok(exit.code())
}

async fn run_holder(arguments: &Arguments, mut lock: Lock, guard: u32) -> anyhow::Result<u8> {
    let mut signals = signals::listen()?;
    let is_orphaned = || std::os::unix::process::parent_id() != guard;
    let acquired = tokio::select! {
        biased;
        signal = signals.next() => Err(Exit::Signal(signal.as_raw()).code()),
        () = until(is_orphaned) => Err(Exit::Signal(Signal::KILL.as_raw()).code()),
        acquired = lock.acquire(arguments.wait) => match acquired {
            Ok(acquired) => acquired.ok_or(EXIT_NOT_ACQUIRED),
            Err(error) => {
                warn(format_args!("cannot take the lock: {error:#}"));
                Err(1)
            }
        },
    };
    let started = acquired.and_then(|(token, validity)| Ok((start(arguments, token)?, validity)));
    let (mut job, validity) = match started {
        Ok(started) => started,
        Err(code) => {
            lock.release().await;
            return Ok(code);
        }
    };
    // This fails only for a process group leader, which the holder never is.
    setsid().ok();
    let outcome = tokio::select! {
        biased;
        () = until(|| validity.must_terminate()) => Err(anyhow!("the lease could not be renewed in time")),
        exit = job.wait(&mut signals) => Ok(exit.code()),
        error = lock.keep(&validity) => Err(error),
        () = until(is_orphaned) => Err(anyhow!("the parent process was killed")),
    };
    // Nothing is printed before this, because a full pipe would delay it.
    job.stop(validity.grace_period()).await?;
    let code = outcome.unwrap_or_else(|error| {
        warn(format_args!("lost the lock and stopped the command: {error:#}"));
        EXIT_LOST
    });
    lock.release().await;
    Ok(code)
}

/// Starts the command, or returns the exit code that a shell would.
fn start(arguments: &Arguments, token: i64) -> Result<Job, u8> {
    let (program, rest) = arguments.command.split_first().ok_or(EXIT_NOT_FOUND)?;
    let mut command = Command::new(program);
    command
        .args(rest)
        .env("RAFTLINE_LOCK_KEY", &arguments.name)
        .env("RAFTLINE_LOCK_TOKEN", token.to_string());
    Job::start(&mut command).map_err(|error| {
        warn(format_args!("cannot run {program:?}: {error}"));
        match error.kind() {
            io::ErrorKind::NotFound => EXIT_NOT_FOUND,
            _ => EXIT_NOT_EXECUTABLE,
        }
    })
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(CHECK_INTERVAL).await;
    }
}
