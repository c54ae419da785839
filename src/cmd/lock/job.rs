//! A child process and all its descendants.
//!
//! This process becomes a subreaper, so even a daemon remains its descendant. A separate process group would not cover
//! daemons, and would cut the command off from the terminal.

use std::collections::HashMap;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, io};

use anyhow::ensure;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, wait};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::sleep;

use super::signals::is_from_keyboard;
use crate::server::Signals;

const STOP_INTERVAL: Duration = Duration::from_millis(10);
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
pub(super) enum Exit {
    Code(i32),
    Signal(i32),
}

impl Exit {
    /// The exit code as a shell reports it.
    pub(super) fn code(self) -> u8 {
        match self {
            Exit::Code(code) => code as u8,
            Exit::Signal(signal) => (128 + signal) as u8,
        }
    }
}

pub(super) struct Job {
    child: Pid,
    exit: Option<Exit>,
    exits: unix::Signal,
    wait_options: WaitOptions,
}

impl Job {
    pub(super) fn start(command: &mut Command) -> io::Result<Job> {
        set_child_subreaper(Some(getpid()))?;
        let exits = unix::signal(SignalKind::child())?;
        let child = Pid::from_child(&command.spawn()?);
        Ok(Job {
            child,
            exit: None,
            exits,
            wait_options: WaitOptions::NOHANG,
        })
    }

    /// Undoes any SIGSTOP. A stopped holder would let its lease expire while the command runs.
    pub(super) fn resume_when_stopped(&mut self) {
        self.wait_options |= WaitOptions::UNTRACED;
    }

    /// Forwards signals to the child until it exits.
    pub(super) async fn wait(&mut self, signals: &mut Signals) -> Exit {
        loop {
            self.reap();
            if let Some(exit) = self.exit {
                return exit;
            }
            tokio::select! {
                _ = self.exits.recv() => {}
                signal = signals.next() => if !is_from_keyboard(signal) {
                    kill_process(self.child, signal).ok();
                }
            }
        }
    }

    /// Sends SIGTERM to all descendants, then SIGKILL once `must_kill` holds. Returns when none is left.
    pub(super) async fn stop(&mut self, must_kill: impl Fn() -> bool) -> anyhow::Result<()> {
        if self.reap() {
            signal_descendants(Signal::TERM);
        }
        while self.reap() && !must_kill() {
            sleep(STOP_INTERVAL).await;
        }
        let start = Instant::now();
        while self.reap() {
            ensure!(
                start.elapsed() < KILL_TIMEOUT,
                "cannot kill the command; it may keep running without the lock"
            );
            signal_descendants(Signal::KILL);
            sleep(STOP_INTERVAL).await;
        }
        Ok(())
    }

    /// Collects the children that have exited, and returns whether any is left.
    fn reap(&mut self) -> bool {
        loop {
            match wait(self.wait_options) {
                Ok(Some((pid, status))) if status.stopped() => {
                    kill_process(pid, Signal::CONT).ok();
                }
                Ok(Some((pid, status))) if pid == self.child => {
                    let signal = status.terminating_signal().map(Exit::Signal);
                    self.exit = status.exit_status().map(Exit::Code).or(signal);
                }
                Ok(Some(_)) => {}
                Err(Errno::CHILD) => return false,
                Ok(None) | Err(_) => return true,
            }
        }
    }
}

/// Signals parents before their children, so that a shell does not go on to its next command.
fn signal_descendants(signal: Signal) {
    let mut children: HashMap<Pid, Vec<Pid>> = HashMap::new();
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    for (pid, parent) in entries.filter_map(|entry| process_and_parent(&entry)) {
        children.entry(parent).or_default().push(pid);
    }
    let mut parents = vec![getpid()];
    while let Some(parent) = parents.pop() {
        for pid in children.remove(&parent).unwrap_or_default() {
            kill_process(pid, signal).ok();
            parents.push(pid);
        }
    }
}

fn process_and_parent(entry: &fs::DirEntry) -> Option<(Pid, Pid)> {
    let parse = |text: &str| Pid::from_raw(text.parse().ok()?);
    let pid = parse(entry.file_name().to_str()?)?;
    let stat = fs::read(entry.path().join("stat")).ok()?;
    // The format is `pid (name) state parent …`, and the name can contain any bytes.
    let fields = str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?;
    Some((pid, parse(fields.split_whitespace().nth(1)?)?))
}
