//! What the threads of a following import share: the queues, the requests to stop, and the terminal.

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use indicatif::ProgressBar;
use rustix::process::Signal;
use tokio::sync::watch;

use super::failover::Witnesses;
use super::queue::Queue;
use crate::base::lock;
use crate::base::platform::is_ignored;
use crate::cmd::transfer::masters::Master;
use crate::cmd::transfer::record::quoted;
use crate::cmd::transfer::redis::Url;
use crate::cmd::transfer::sentinel::Sentinel;
use crate::cmd::transfer::slots::Slots;
use crate::cmd::{progress, runtime, warn};
use crate::server::Signals;

/// How often the status is printed if standard error is not a terminal.
const STATUS_INTERVAL: Duration = Duration::from_secs(10);

/// What the replica of one server shares with the main thread.
pub(super) struct Feed {
    /// Changes if another master takes over.
    pub url: Mutex<Url>,
    /// `None` if the server has all keys.
    pub slots: Option<Slots>,
    pub sentinel: Option<Sentinel>,
    pub witnesses: Mutex<Witnesses>,
    pub queue: Queue,
    /// The number of the copy that the cluster has, and the offset up to which it has committed the changes.
    pub applied: watch::Sender<(u64, u64)>,
    /// How far the source's clock is ahead of this machine's.
    pub clock_offset_ms: AtomicI64,
}

impl Feed {
    /// For one of `count` servers.
    pub(super) fn new(master: Master, count: usize) -> Result<Feed> {
        let sentinels = master.sentinel.as_ref().map_or(0, Sentinel::count);
        Ok(Feed {
            url: Mutex::new(master.url),
            slots: master.slots,
            sentinel: master.sentinel,
            witnesses: Mutex::new(Witnesses::with_sentinels(sentinels)),
            queue: Queue::new(count)?,
            applied: watch::Sender::new((0, 0)),
            clock_offset_ms: AtomicI64::new(0),
        })
    }

    pub(super) fn url(&self) -> Url {
        lock(&self.url).clone()
    }

    /// The server, for a message.
    pub(super) fn name(&self) -> String {
        match self.slots {
            Some(_) => format!("Redis at {}", self.url().address()),
            None => "Redis".into(),
        }
    }

    pub(super) fn has_key(&self, key: &[u8]) -> bool {
        self.slots.as_ref().is_none_or(|slots| slots.has_key(key))
    }

    /// The changes of two masters have no common order, so each key must come from one.
    pub(super) fn check_key(&self, key: &[u8]) -> Result<()> {
        ensure!(
            self.has_key(key),
            "{} has {}, which is outside its slots, as during a resharding",
            self.name(),
            quoted(key)
        );
        Ok(())
    }
}

pub(super) struct Shared {
    /// Parks while all queues are empty.
    pub main: Thread,
    started: Instant,
    stop_requested: OnceLock<Duration>,
    is_aborted: AtomicBool,
    status: ProgressBar,
    status_printed: Mutex<Instant>,
}

impl Shared {
    pub(super) fn new() -> Arc<Shared> {
        Arc::new(Shared {
            main: thread::current(),
            started: Instant::now(),
            stop_requested: OnceLock::new(),
            is_aborted: AtomicBool::new(false),
            status: progress::spinner("connecting to Redis"),
            status_printed: Mutex::new(Instant::now()),
        })
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// The first signal requests a stop, the second aborts the import, and the third ends the process. SIGHUP always
    /// aborts, because it does not mean that the operator has stopped the writers.
    pub(super) fn handle_signals(self: Arc<Self>) -> Result<()> {
        let mut handled = vec![Signal::INT, Signal::TERM];
        // A handler would undo `nohup`.
        handled.extend((!is_ignored(Signal::HUP)).then_some(Signal::HUP));
        let runtime = runtime()?;
        let mut signals = runtime.block_on(async { Signals::listen(&handled) })?;
        thread::Builder::new().name("signals".into()).spawn(move || {
            loop {
                self.on_signal(runtime.block_on(signals.next()));
            }
        })?;
        Ok(())
    }

    fn on_signal(&self, signal: Signal) {
        if signal == Signal::HUP {
            self.say("received SIGHUP; stopping without a switch");
            self.is_aborted.store(true, Ordering::Relaxed);
        } else if self.is_aborted() {
            self.say("the import is unfinished; see raftline status");
            std::process::exit(130)
        } else if self.stop_requested.set(self.elapsed()).is_err() {
            self.is_aborted.store(true, Ordering::Relaxed);
        }
    }

    /// When the first signal arrived.
    pub(super) fn stop_requested(&self) -> Option<Duration> {
        self.stop_requested.get().copied()
    }

    pub(super) fn is_aborted(&self) -> bool {
        self.is_aborted.load(Ordering::Relaxed)
    }

    /// Prints a line to standard error.
    pub(super) fn say(&self, line: impl Display) {
        self.without_status(|| warn(line));
    }

    /// Hides the status while `print` runs.
    pub(super) fn without_status<T>(&self, print: impl FnOnce() -> T) -> T {
        self.status.suspend(print)
    }

    pub(super) fn show_status(&self, status: String) {
        let mut printed = lock(&self.status_printed);
        if !self.status.is_hidden() {
            self.status.set_message(status);
        } else if printed.elapsed() >= STATUS_INTERVAL {
            *printed = Instant::now();
            warn(status);
        }
    }

    pub(super) fn clear_status(&self) {
        self.status.finish_and_clear();
    }
}
