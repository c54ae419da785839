//! Notifies the service manager: READY, STATUS, RELOADING, STOPPING and watchdog pings.
//!
//! Outside systemd (no NOTIFY_SOCKET) every function here does nothing and no timer runs. A notification is one
//! datagram to a socket that the service manager drains; it is sent from the runtime's thread.

use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use sd_notify::NotifyState;
use tokio::time::sleep;

use crate::admin;
use crate::base::escape::excerpt;
use crate::base::platform;
use crate::node::{Node, Outcome, Status, Task};

/// How long a cluster that has never had a leader may take to elect one before its nodes report READY anyway.
const FORMING_GRACE: Duration = Duration::from_secs(2);
/// How long a node waits for a leader before it completes its start without one, so that the machine can boot.
const LEADERLESS_GRACE: Duration = Duration::from_secs(10);
/// How long a node that has a leader may take to catch up before it completes its start anyway.
const CATCH_UP_GRACE: Duration = Duration::from_secs(600);
/// The start timeout that a node requests, in microseconds, each time it finds that it is not ready.
const EXTENSION_US: u32 = 60_000_000;
/// The stop timeout that a node requests beyond `node.stop_delay`. It equals the unit's `TimeoutStopSec`.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The time between two updates of the status line.
const STATUS_INTERVAL: Duration = Duration::from_secs(2);
/// systemd discards notifications above 4096 bytes.
const PROBLEM_MAX_BYTES: usize = 400;
/// The time limit for one readiness probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest pause between two probes.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The connection to the service manager.
#[derive(Debug)]
pub(crate) struct Systemd {
    is_present: bool,
    /// Whether READY was sent. RELOADING ends with another READY, which must not be the first.
    is_ready: AtomicBool,
}

/// Sends the pings that keep `WatchdogSec=` from killing this process.
///
/// The driver calls [`ping`](Watchdog::ping) on every event loop iteration, and runs one at least every
/// [`interval`](Watchdog::interval). If the driver hangs, systemd restarts the node.
#[derive(Debug)]
pub(crate) struct Watchdog {
    interval: Option<Duration>,
    pinged: Option<Instant>,
}

impl Systemd {
    /// The service manager that started this process, if one did.
    pub(crate) fn from_environment() -> Systemd {
        Systemd {
            is_present: std::env::var_os("NOTIFY_SOCKET").is_some(),
            is_ready: AtomicBool::new(false),
        }
    }

    /// Sends READY when the node first passes the check of `/readyz`. If it cannot, READY follows after a grace
    /// period, with a STATUS that gives the reason. Returns when the node is ready.
    pub(crate) async fn announce(&self, node: &Node) {
        const PAUSE_MIN: Duration = Duration::from_millis(20);
        if !self.is_present {
            return;
        }
        let (mut loaded, mut led) = (Instant::now(), Instant::now());
        let mut pause = PAUSE_MIN;
        loop {
            let probed = admin::probe(node, PROBE_TIMEOUT).await;
            let (text, is_overdue) = match (probed, fetch_status(node).await) {
                (Ok(()), Some(status)) if status.why_not_ready.is_some() => {
                    led = Instant::now();
                    (summary(&status), loaded.elapsed() >= CATCH_UP_GRACE)
                }
                (Ok(()), status) => return self.ready(&status.as_deref().map_or("serving".into(), summary)),
                (Err(why), None) => {
                    (loaded, led) = (Instant::now(), Instant::now());
                    (format!("not ready: {why}"), false)
                }
                (Err(why), Some(status)) if status.is_forming => {
                    let text = format!(
                        "listening; the cluster is still forming: {why}{}",
                        problems(&status)
                    );
                    (text, loaded.elapsed() >= FORMING_GRACE)
                }
                (Err(_), Some(status)) if status.leader.is_none() => {
                    (summary(&status), led.elapsed() >= LEADERLESS_GRACE)
                }
                (Err(why), Some(status)) => {
                    led = Instant::now();
                    (
                        format!("not ready: {why}{}", problems(&status)),
                        loaded.elapsed() >= CATCH_UP_GRACE,
                    )
                }
            };
            if self.is_ready.load(Ordering::Relaxed) {
                self.status(&text);
            } else if is_overdue {
                self.ready(&text);
            } else {
                self.notify(&[
                    NotifyState::Status(&text),
                    NotifyState::ExtendTimeoutUsec(EXTENSION_US),
                ]);
            }
            sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 2);
        }
    }

    /// Announces the node, then keeps STATUS up to date until the node stops.
    pub(crate) async fn report(&self, node: &Node) {
        self.announce(node).await;
        let mut shown = String::new();
        while self.is_present && !node.is_stopped() {
            sleep(STATUS_INTERVAL).await;
            let text = fetch_status(node)
                .await
                .as_deref()
                .map_or("not responding".into(), summary);
            if text != shown {
                self.status(&text);
                shown = text;
            }
        }
    }

    /// Whether a service manager started this process.
    pub(crate) fn is_present(&self) -> bool {
        self.is_present
    }

    /// STATUS: one line for `systemctl status`.
    pub(crate) fn status(&self, text: &str) {
        self.notify(&[NotifyState::Status(text)]);
    }

    /// Sends RELOADING, after SIGHUP.
    pub(crate) fn reloading(&self) {
        if self.is_ready.load(Ordering::Relaxed)
            && let Ok(now) = NotifyState::monotonic_usec_now()
        {
            self.notify(&[NotifyState::Reloading, now]);
        }
    }

    /// READY again, after [`reloading`](Systemd::reloading).
    pub(crate) fn reloaded(&self) {
        if self.is_ready.load(Ordering::Relaxed) {
            self.notify(&[NotifyState::Ready]);
        }
    }

    /// Sends STOPPING with the reason.
    pub(crate) fn stopping(&self, why: &str) {
        self.notify(&[NotifyState::Stopping, NotifyState::Status(why)]);
    }

    /// Extends the stop timeout by the time for which the process serves on, so that the unit suits every value.
    pub(crate) fn delay_stop(&self, delay: Duration) {
        if !delay.is_zero() {
            let timeout_us = u32::try_from((delay + STOP_TIMEOUT).as_micros()).unwrap_or(u32::MAX);
            self.notify(&[NotifyState::ExtendTimeoutUsec(timeout_us)]);
        }
    }

    pub(crate) fn ready(&self, status: &str) {
        if !self.is_ready.swap(true, Ordering::Relaxed) {
            tracing::info!(status, "ready");
        }
        self.notify(&[NotifyState::Ready, NotifyState::Status(status)]);
    }

    fn notify(&self, states: &[NotifyState<'_>]) {
        if let Err(error) = send(states) {
            tracing::warn!(%error, "failed to notify the service manager");
        }
    }
}

impl Watchdog {
    /// The watchdog that the service manager set on this process, if it did.
    pub(crate) fn from_environment() -> Watchdog {
        Watchdog {
            interval: sd_notify::watchdog_enabled().map(|limit| limit / 2),
            pinged: None,
        }
    }

    /// The maximum time between calls of [`ping`](Watchdog::ping): half of `WatchdogSec=`. `None` without a watchdog.
    pub(crate) fn interval(&self) -> Option<Duration> {
        self.interval
    }

    /// Reports that the driver is alive. Cheap: a datagram is sent only if half of the interval has passed since the
    /// last one.
    pub(crate) fn ping(&mut self, now: Instant) {
        let Some(interval) = self.interval else {
            return;
        };
        let is_due = self
            .pinged
            .is_none_or(|pinged| now.saturating_duration_since(pinged) >= interval / 2);
        if is_due {
            self.pinged = Some(now);
            if let Err(error) = send(&[NotifyState::Watchdog]) {
                tracing::warn!(%error, "failed to notify the systemd watchdog");
            }
        }
    }
}

/// Like `sd_notify::notify`, but also supports abstract socket names (`@…`), which some container managers use.
fn send(states: &[NotifyState<'_>]) -> io::Result<()> {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else {
        return Ok(());
    };
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => platform::abstract_socket_address(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    let lines: String = states.iter().map(|state| format!("{state}\n")).collect();
    UnixDatagram::unbound()?.send_to_addr(lines.as_bytes(), &address)?;
    Ok(())
}

async fn fetch_status(node: &Node) -> Option<Box<Status>> {
    match tokio::time::timeout(PROBE_TIMEOUT, node.ask(Task::Status)).await {
        Ok(Some(Outcome::Status(status))) => Some(status),
        _ => None,
    }
}

fn summary(status: &Status) -> String {
    let state = match status.leader {
        None => "no quorum for",
        Some(_) if status.problems.is_empty() => "serving as",
        Some(_) => "degraded:",
    };
    format!(
        "{state} node {} of cluster {}{}",
        status.node,
        status.cluster,
        problems(status)
    )
}

/// The number of problems and the first of them, as a suffix for the status line.
fn problems(status: &Status) -> String {
    status.problems.first().map_or(String::new(), |first| {
        let (count, first) = (
            status.problems.len(),
            excerpt(first.as_bytes(), PROBLEM_MAX_BYTES),
        );
        format!("; PROBLEM (1 of {count}): {first}")
    })
}
