//! One node as a process: listeners, wiring, signals, and the graceful stop.
//!
//! Everything runs on one current-thread runtime, except for the work of these threads:
//!
//! | Thread | Work |
//! | --- | --- |
//! | Disk | Writes the log, so that a stalled disk cannot block the event loop |
//! | Marks | Syncs the log's end mark, which no write waits for |
//! | Preallocation | Prepares the next log segment |
//! | Snapshots (two, at nice 10) | One transfers chunks; the other writes snapshots and deletes old files |
//! | Scripts (two) | Run scripts that are too slow for the event loop; one takes the `_RO` forms |
//! | Entries | Applies an entry that is too slow for the event loop |
//! | Logging | Writes log lines, because standard error can block |
//! | Cleanup (two) | One frees replaced states and large collections; the other returns memory to the system |
//! | Clients (optional) | Serve client connections if `limits.client_threads` is set |
//! | Password hashing (on demand) | Verifies one Argon2id hash at a time |
//! | Large reads (up to two, on demand) | Build and encode large replies from collections |
//! | Measuring (up to two, on demand) | Find the size of a large `RESTORE` before it is submitted |
//! | Memory audit (on demand) | Measures the old data that slow readers keep alive |
//! | Save (on demand, at nice 10) | Writes Redis's files, under the name `redis-server` |
//! | Metrics (on demand) | Renders `/metrics`, which counts the open files |
//! | Reloading (on demand) | Polls and reads the configuration, TLS and user files |
//! | Name lookups (on demand) | Resolve host names, because the system's resolver blocks |

mod assemble;
mod departure;
mod files;
mod health;
mod listeners;
mod memory;
mod metrics;
mod ports;
pub(crate) mod redis_files;
mod reload;
mod resources;
mod signals;
mod startup;
mod users_digest;
mod watch;

use std::future::Future;
use std::io;
use std::path::Path;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::OptionFuture;
use rustix::process::Signal;
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::admin::{self, Metrics};
use crate::client::Service;
use crate::config::Config;
use crate::logging::Logging;
use crate::net::{ListenError, Sockets, TlsError};
use crate::node::{Node, NodeError};
use crate::systemd::{Systemd, Watchdog};

use self::assemble::assemble;
use self::files::Budget;
pub(crate) use self::files::raise_limit as raise_file_limit;
use self::health::Health;
use self::listeners::Listeners;
pub use self::memory::wait_for_memory_pressure;
use self::ports::Ports;
pub(crate) use self::ports::check_certificates;
use self::redis_files::Saver;
use self::reload::Reloader;
pub(crate) use self::signals::Signals;
pub(crate) use self::startup::{Change, Prepared, Startup};
pub(crate) use self::watch::{POLL_INTERVAL, Watch};

/// The longest graceful stop, beyond a configured `node.stop_delay`. With the exit, that is less than 5 s.
const STOP_MAX: Duration = Duration::from_millis(4500);

/// Why a server exited, other than by a requested stop.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServerError {
    /// The runtime or the signal handlers could not be created, or the open file limit is too low.
    #[error("cannot start: {0}")]
    Start(io::Error),
    /// A listener could not be bound.
    #[error("{key}: {error}")]
    Listen {
        /// The configuration key.
        key: &'static str,
        /// The address and the I/O error.
        error: ListenError,
    },
    /// A file in `[tls]` is no longer usable.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The node could not start, or ended by itself.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The graceful stop timed out. All acknowledged writes are still on disk.
    #[error("graceful shutdown timed out after {} ms", STOP_MAX.as_millis())]
    StopLate,
    /// Another SIGINT arrived while stopping.
    #[error("interrupted while stopping")]
    Interrupted,
}

/// The inputs from which a node is assembled.
struct Parts {
    config: Arc<Config>,
    clients: Sockets,
    peer: TcpListener,
    /// Cancelled to stop the node: transfer leadership, finish the requests in flight, sync and close.
    stop: CancellationToken,
    /// To be pinged by the driver.
    watchdog: Watchdog,
    tls: Ports,
    budget: Budget,
    startup: Option<Startup>,
}

/// A running node.
struct Running {
    node: Node,
    service: Arc<Service>,
    metrics: Metrics,
    health: Arc<Health>,
    saver: Option<Arc<Saver>>,
    /// Cancelled when a stopping node closes its client port. Health checks get a reply until then.
    closing: CancellationToken,
    /// Completes when all parts have stopped: after `stop` was cancelled, or with the error that stopped them.
    ended: Pin<Box<dyn Future<Output = Result<(), ServerError>>>>,
}

/// Runs a node until SIGTERM or SIGINT. SIGHUP reads `config_file` again, or without one only the files of `[auth]` and
/// `[tls]`.
///
/// # Errors
/// The node could not start, ended by itself, or did not stop in time.
pub(crate) fn run(
    config_file: Option<&Path>,
    config: &Config,
    startup: Option<Startup>,
    logging: &Logging,
) -> Result<(), ServerError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(ServerError::Start)?;
    let result = runtime.block_on(serve(config_file, config, startup, logging));
    // A blocking task that hangs must not delay the exit.
    runtime.shutdown_background();
    result
}

async fn serve(
    config_file: Option<&Path>,
    config: &Config,
    startup: Option<Startup>,
    logging: &Logging,
) -> Result<(), ServerError> {
    let mut signals =
        Signals::listen(&[Signal::TERM, Signal::INT, Signal::HUP]).map_err(ServerError::Start)?;
    let version = env!("CARGO_PKG_VERSION");
    tracing::info!(version, "starting {}", config.summary());
    let budget = Budget::acquire(config, config.shard.slots.is_some()).map_err(ServerError::Start)?;
    let tls = Ports::open(config)?;
    let listeners = Listeners::bind(config).await?;
    for warning in config.warnings() {
        tracing::warn!("{warning}");
    }
    let systemd = Arc::new(Systemd::from_environment());
    systemd.status("reading the data directory");
    let stop = CancellationToken::new();
    let mut own = config.clone();
    own.launch.directives.file = own.launch.directives.file.or(config_file.map(Into::into));
    let running = assemble(Parts {
        config: Arc::new(own),
        clients: listeners.clients,
        peer: listeners.peer,
        stop: stop.clone(),
        watchdog: Watchdog::from_environment(),
        tls: tls.clone(),
        budget,
        startup,
    });
    memory::limit(&running, config.limits.max_resident_memory);
    let (node, saver) = (running.node.clone(), running.saver.clone());
    let (announcer, reported) = (Arc::clone(&systemd), node.clone());
    let reporter = tokio::spawn(async move { announcer.report(&reported).await });
    let reloader = Reloader::new(config_file, config, tls, &running);
    let hangups = Notify::new();
    let mut reloads = pin!(reloader.run(&hangups, logging, &systemd));
    let mut ended = start_admin(running, listeners.admin, budget.admin, config);
    let reason = tokio::select! {
        ended = ended.as_mut() => return ended,
        never = reloads.as_mut() => match never {},
        reason = stop_request(&mut signals, saver.as_deref(), &hangups) => reason,
    };
    tracing::info!("{reason}: shutting down");
    reporter.abort();
    systemd.stopping(reason);
    let delay = config.node.stop_delay.unwrap_or_default();
    systemd.delay_stop(delay);
    stop.cancel();
    let overdue = overdue(STOP_MAX + delay, &node, saver.as_deref(), &systemd);
    stopped(ended, signals, overdue, &node).await
}

/// Waits for a signal or a command that stops the node, and returns its name. Passes on each SIGHUP meanwhile.
async fn stop_request(signals: &mut Signals, saver: Option<&Saver>, hangups: &Notify) -> &'static str {
    loop {
        tokio::select! {
            Some(()) = OptionFuture::from(saver.map(Saver::until_shutdown)) => return "SHUTDOWN",
            signal = signals.next() => match signal {
                Signal::TERM => return "SIGTERM",
                Signal::INT => return "SIGINT",
                _ => hangups.notify_one(),
            },
        }
    }
}

/// Completes when a stop has taken too long. As in Redis, a last save has no time limit, and neither have lost files.
async fn overdue(limit: Duration, node: &Node, saver: Option<&Saver>, systemd: &Systemd) {
    let saves = saver.is_some_and(Saver::saves_at_stop);
    sleep(limit).await;
    while saves || node.has_delayed_stop() {
        systemd.delay_stop(STOP_MAX);
        sleep(STOP_MAX).await;
    }
}

/// Waits for the graceful stop, until it is `overdue` or another SIGINT arrives.
async fn stopped(
    ended: impl Future<Output = Result<(), ServerError>>,
    mut signals: Signals,
    overdue: impl Future<Output = ()>,
    node: &Node,
) -> Result<(), ServerError> {
    let start = Instant::now();
    let interrupted = async { while signals.next().await != Signal::INT {} };
    tokio::select! {
        result = ended => {
            tracing::info!(elapsed_ms = start.elapsed().as_millis(), "stopped");
            result
        }
        () = overdue => {
            // The node's own limit for this wait does not count the time that the earlier steps took.
            if node.awaits_only_threads() {
                tracing::error!("pending disk writes did not finish in time; stopping without them");
                return Ok(());
            }
            tracing::error!("{}; exiting anyway", ServerError::StopLate);
            Err(ServerError::StopLate)
        }
        () = interrupted => Err(ServerError::Interrupted),
    }
}

/// Starts the admin HTTP server, if configured. The future completes when both it and the node have stopped, or at once
/// with the node's error.
fn start_admin(
    running: Running,
    listener: Option<TcpListener>,
    connections_max: usize,
    config: &Config,
) -> Pin<Box<dyn Future<Output = Result<(), ServerError>>>> {
    let options = admin::Options {
        connections_max,
        ..admin::Options::default()
    };
    let (is_dev, stop) = (config.launch.faults_from_stdin, running.closing);
    let serve = |listener| admin::serve_node(listener, running.node, running.metrics, options, is_dev, stop);
    let admin = listener.map(serve).map(tokio::spawn);
    let ended = running.ended;
    Box::pin(async move {
        ended.await?;
        if let Some(admin) = admin
            && let Err(error) = admin.await
        {
            tracing::error!(%error, "the admin HTTP server failed");
        }
        Ok(())
    })
}
