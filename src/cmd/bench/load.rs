//! The event loop of the load generator: one thread and one poller for all connections.

use std::collections::VecDeque;
use std::io::IsTerminal;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context;
use indicatif::{ProgressBar, ProgressStyle};
use rustix::process::Signal;
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::Runtime;

use super::connection::Connection;
use super::record::Outcome;
use super::requests::Requests;
use super::socket::{Server, Socket};
use super::stages::Watch;
use super::{IN_FLIGHT_MAX, Pace, Plan, keys};
use crate::base::platform::{Poller, Ready, Watched};
use crate::cmd::warn;
use crate::server::Signals;

const SECOND: Duration = Duration::from_secs(1);

/// The delay before a lost connection is reopened.
const RECONNECT: Duration = Duration::from_millis(100);
/// How long the replies to the last requests are awaited.
const DRAIN: Duration = Duration::from_secs(5);

struct Load<'a> {
    plan: &'a Plan,
    poller: Poller,
    connections: Vec<Option<Connection>>,
    /// The connections to reopen and when, earliest first.
    broken: VecDeque<(Instant, usize)>,
    requests: &'a mut Requests,
    /// Whether the load has ended, so that no reply causes another request.
    is_draining: bool,
    outcome: Outcome,
    /// When the open loop began, and how many requests it has sent.
    begin: Instant,
    sent: u64,
    /// The number of attempts to reopen a connection.
    reopened: usize,
    /// The most recent connection error.
    last_error: Option<anyhow::Error>,
    interrupted: Arc<AtomicBool>,
}

/// Runs the load until it ends or a signal arrives. `runtime` waits for that.
///
/// # Errors
/// A connection cannot be opened at the start, or all connections are lost.
pub(super) fn run(plan: &Plan, requests: &mut Requests, runtime: Runtime) -> anyhow::Result<Outcome> {
    let mut load = Load::open(plan, requests, watch_for_interrupt(runtime)?)?;
    let (is_temporary, only_reads) = (plan.workload.is_temporary, plan.workload.reads_percent == 100);
    if is_temporary
        && only_reads
        && let Err(error) = keys::create(plan, load.requests, &|| !load.interrupted.load(Ordering::Relaxed))
    {
        warn(format_args!(
            "cannot create the keys, so reads can miss: {error:#}"
        ));
    }
    let outcome = measure(&mut load);
    // A write that is still in flight could create its key after the deletion.
    if is_temporary {
        load.drain()?;
    }
    outcome
}

fn measure(load: &mut Load<'_>) -> anyhow::Result<Outcome> {
    let plan = load.plan;
    let bar = progress(plan);
    let begin = Instant::now();
    load.start(begin);
    load.run_until(begin + plan.warmup, &bar)?;
    load.outcome = Outcome::default();
    let watch = plan.watched.as_deref().map(Watch::begin);
    let (measured, cpu) = (Instant::now(), cpu_time());
    let end = measured + plan.duration;
    let mut next = measured;
    while next < end && !load.is_interrupted() {
        next = (next + SECOND).min(end);
        load.run_until(next, &bar)?;
        load.outcome.end_second();
        if plan.affinity.is_pending() {
            plan.servers.iter().flatten().try_for_each(Server::identify)?;
        }
        let last = load.outcome.seconds.last();
        let (done, p50) = last.map_or((0, 0), |second| (second.done, second.p50_us));
        bar.set_message(format!("{done} requests/s, p50 {p50} µs"));
    }
    load.outcome.elapsed = measured.elapsed();
    load.outcome.is_interrupted = load.is_interrupted();
    load.record_pending(Instant::now());
    load.outcome.cpu = cpu_time().saturating_sub(cpu);
    bar.finish_and_clear();
    load.outcome.stages = watch.map(Watch::end).transpose()?;
    Ok(std::mem::take(&mut load.outcome))
}

/// Returns a flag that the first Ctrl-C or SIGTERM sets, which ends the load. The second exits the program.
fn watch_for_interrupt(runtime: Runtime) -> anyhow::Result<Arc<AtomicBool>> {
    let mut signals = {
        let _entered = runtime.enter();
        Signals::listen(&[Signal::INT, Signal::TERM])?
    };
    let interrupted = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&interrupted);
    thread::spawn(move || {
        runtime.block_on(signals.next());
        flag.store(true, Ordering::Relaxed);
        runtime.block_on(signals.next());
        std::process::exit(130);
    });
    Ok(interrupted)
}

impl<'a> Load<'a> {
    fn open(
        plan: &'a Plan,
        requests: &'a mut Requests,
        interrupted: Arc<AtomicBool>,
    ) -> anyhow::Result<Load<'a>> {
        let mut load = Load {
            plan,
            poller: Poller::new()?,
            connections: Vec::new(),
            broken: VecDeque::new(),
            requests,
            is_draining: false,
            outcome: Outcome::default(),
            begin: Instant::now(),
            sent: 0,
            reopened: 0,
            last_error: None,
            interrupted,
        };
        for n in 0..plan.connections {
            let connection = load
                .connect(n, n / plan.servers.len().max(1), Server::connect)
                .with_context(|| format!("opened only {n} of {} connections", plan.connections))?;
            load.connections.push(Some(connection));
        }
        Ok(load)
    }

    /// Requests in flight at the end have no latency yet, but they are the only evidence of a server that hangs.
    fn record_pending(&mut self, now: Instant) {
        let connections = || self.connections.iter().flatten();
        let oldest = connections().filter_map(Connection::oldest).min();
        self.outcome.pending = connections().map(Connection::in_flight).sum();
        self.outcome.pending_for =
            oldest.map_or(Duration::ZERO, |oldest| now.saturating_duration_since(oldest));
    }

    /// Sends no more requests, and waits for the replies to those in flight.
    fn drain(&mut self) -> anyhow::Result<()> {
        self.is_draining = true;
        let (end, mut events) = (Instant::now() + DRAIN, Vec::with_capacity(1024));
        while self
            .connections
            .iter()
            .flatten()
            .any(|connection| connection.in_flight() > 0)
        {
            let Some(left) = end.checked_duration_since(Instant::now()) else {
                let prefix = &self.plan.workload.prefix;
                warn(format_args!(
                    "requests are still pending, and can leave keys whose names contain {prefix}"
                ));
                break;
            };
            self.wait(&mut events, left)?;
        }
        Ok(())
    }

    fn is_interrupted(&self) -> bool {
        self.interrupted.load(Ordering::Relaxed)
    }

    /// Opens connection `n`. `server` is an index into the servers of the connection's shard, and wraps around.
    fn connect(
        &self,
        n: usize,
        server: usize,
        dial: fn(&Server) -> anyhow::Result<Socket>,
    ) -> anyhow::Result<Connection> {
        let shards = &self.plan.servers;
        let servers = shards.get(n % shards.len().max(1)).context("no server given")?;
        let server = servers
            .get(server % servers.len().max(1))
            .context("no server given")?;
        let mut socket = dial(server)?;
        server.select(&mut socket, self.plan.database)?;
        let connection = Connection::open(server, socket, self.plan.read_mode.as_ref())?;
        self.poller.add(watched(n, &connection))?;
        Ok(connection)
    }

    fn start(&mut self, now: Instant) {
        self.begin = now;
        for n in 0..self.connections.len() {
            self.fill(n, now);
        }
    }

    /// Fills the connection's pipeline in a closed loop, and writes its pending output.
    fn fill(&mut self, n: usize, now: Instant) {
        let Some(Some(connection)) = self.connections.get_mut(n) else {
            return;
        };
        if let (Pace::Closed(depth), false) = (self.plan.pace, self.is_draining) {
            while connection.in_flight() < depth {
                connection.enqueue(now, self.requests);
            }
        }
        let had_output = connection.is_write_blocked;
        let written = connection.write().and_then(|()| {
            if connection.is_write_blocked == had_output {
                return Ok(());
            }
            // Wait for writability only while output is pending.
            self.poller.update(watched(n, connection))
        });
        if let Err(error) = written {
            self.lose(n, error.into());
        }
    }

    fn run_until(&mut self, end: Instant, bar: &ProgressBar) -> anyhow::Result<()> {
        let mut events = Vec::with_capacity(1024);
        loop {
            let now = Instant::now();
            if now >= end || self.is_interrupted() {
                bar.set_position(self.begin.elapsed().as_millis() as u64);
                return Ok(());
            }
            self.reopen(now)?;
            let due = self.send_due(now);
            let wake = due
                .into_iter()
                .chain(self.broken.front().map(|(at, _)| *at))
                .fold(end, Ord::min);
            self.wait(&mut events, wake.saturating_duration_since(Instant::now()))?;
        }
    }

    fn wait(&mut self, events: &mut Vec<Ready>, timeout: Duration) -> anyhow::Result<()> {
        let connections = self.connections.iter().enumerate();
        let open = connections.filter_map(|(n, connection)| Some(watched(n, connection.as_ref()?)));
        self.poller.wait(open, timeout, events)?;
        for event in events.drain(..) {
            self.on_event(event.token, event.is_readable);
        }
        Ok(())
    }

    fn on_event(&mut self, n: usize, is_readable: bool) {
        let Some(Some(connection)) = self.connections.get_mut(n) else {
            return;
        };
        if is_readable && let Err(error) = connection.read(&mut self.outcome) {
            return self.lose(n, error);
        }
        self.fill(n, Instant::now());
    }

    /// Sends the requests that are due in an open loop, and returns when the next one is due.
    fn send_due(&mut self, now: Instant) -> Option<Instant> {
        let Pace::Open(rate) = self.plan.pace else {
            return None;
        };
        let mut touched = Vec::new();
        let next = loop {
            let due = self.begin
                + Duration::from_nanos((u128::from(self.sent) * 1_000_000_000 / u128::from(rate)) as u64);
            if due > now {
                break due;
            }
            let Some(n) = self.next_open() else {
                // All connections are full or broken. Latency keeps accruing, and the next reply frees capacity.
                break now + Duration::from_millis(1);
            };
            if let Some(Some(connection)) = self.connections.get_mut(n) {
                connection.enqueue(due, self.requests);
                self.sent += 1;
                touched.push(n);
            }
        };
        touched.sort_unstable();
        touched.dedup();
        touched.into_iter().for_each(|n| self.fill(n, now));
        Some(next)
    }

    /// The next connection in round-robin order that has capacity.
    fn next_open(&self) -> Option<usize> {
        let count = self.connections.len();
        let first = (self.sent % count.max(1) as u64) as usize;
        (0..count).map(|n| (first + n) % count).find(|n| {
            let connection = self.connections.get(*n).and_then(Option::as_ref);
            connection.is_some_and(|connection| connection.in_flight() < IN_FLIGHT_MAX)
        })
    }

    /// Drops a failed connection, and counts its requests in flight as lost.
    fn lose(&mut self, n: usize, error: anyhow::Error) {
        if let Some(connection) = self.connections.get_mut(n).and_then(Option::take) {
            self.outcome.lost += connection.in_flight() as u64;
            self.last_error = Some(error.context(connection.server));
            self.broken.push_back((Instant::now() + RECONNECT, n));
        }
    }

    fn reopen(&mut self, now: Instant) -> anyhow::Result<()> {
        while let Some((_, n)) = self.broken.front().copied().filter(|(at, _)| *at <= now) {
            self.broken.pop_front();
            // Try another server, if there is one: this one may be down.
            self.reopened += 1;
            match self.connect(n, n + self.reopened, Server::reconnect) {
                Ok(connection) => {
                    if let Some(slot) = self.connections.get_mut(n) {
                        *slot = Some(connection);
                    }
                    self.fill(n, now);
                }
                Err(error) => {
                    self.last_error = Some(error);
                    self.broken.push_back((Instant::now() + RECONNECT, n));
                }
            }
        }
        if self.broken.len() == self.connections.len() {
            let last_error = self
                .last_error
                .take()
                .unwrap_or_else(|| anyhow::anyhow!("no connection"));
            return Err(last_error.context("all connections were lost"));
        }
        Ok(())
    }
}

fn watched(token: usize, connection: &Connection) -> Watched<'_> {
    Watched {
        socket: connection.stream.tcp().as_fd(),
        token,
        has_output: connection.is_write_blocked,
    }
}

fn progress(plan: &Plan) -> ProgressBar {
    if !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::new((plan.warmup + plan.duration).as_millis() as u64);
    let style = ProgressStyle::with_template("{bar:40} {percent:>3} % {msg}");
    if let Ok(style) = style {
        bar.set_style(style);
    }
    bar.set_message("warming up");
    bar
}

/// Processor time of this process so far.
fn cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::try_from(time).unwrap_or_default()
}
