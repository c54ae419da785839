//! A child process and all its descendants.
//!
//! A separate process group would not cover daemons, and would cut the command off from the terminal.

use std::io;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::ensure;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::sleep;

use super::signals::is_from_keyboard;
use crate::base::platform::Descendants;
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
    descendants: Descendants,
    exit: Option<Exit>,
    exits: unix::Signal,
    wait_options: WaitOptions,
}

impl Job {
    pub(super) fn start(command: &mut Command) -> io::Result<Job> {
        let descendants = Descendants::track()?;
        let exits = unix::signal(SignalKind::child())?;
        let child = Pid::from_child(&command.spawn()?);
        Ok(Job {
            child,
            descendants,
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
            self.signal_descendants(Signal::TERM);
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
            self.signal_descendants(Signal::KILL);
            sleep(STOP_INTERVAL).await;
        }
        Ok(())
    }

    /// Signals parents before their children, so that a shell does not go on to its next command.
    fn signal_descendants(&mut self, signal: Signal) {
        for pid in self.descendants.list() {
            kill_process(pid, signal).ok();
        }
    }

    /// Collects the children that have exited, and returns whether any descendant is left.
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
                Err(Errno::CHILD) => return self.descendants.has_orphans(),
                Ok(None) | Err(_) => return true,
            }
        }
    }
}
