//! `raftline proxy`: the command line and the signals.

mod admin;
mod listen;
mod tls;

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::anyhow;
use clap::{Args, value_parser};
use rustix::process::Signal;

use super::{Failure, address_or_path, runtime};
use crate::base::address::{is_address, is_socket_path};
use crate::base::platform::available_memory_bytes;
use crate::base::units::parse_size;
use crate::config::{Log, LogFormat};
use crate::logging::Logging;
use crate::net::unix::SocketFile;
use crate::proxy::{self, GRACE_MAX, Options, Proxy, Stop};
use crate::server::{Signals, raise_file_limit};
use crate::systemd::Systemd;
pub(super) use listen::with_ipv6_loopback;

/// The files for the watches, the admin port and the runtime. Each client takes two more.
const RESERVED_FILES: usize = 128;

const CLIENTS_DEFAULT: u32 = 10_000;
const BUFFERED_DEFAULT_MAX_BYTES: u64 = 256 << 20;

/// Arguments of `raftline proxy`.
#[derive(Debug, Args)]
#[command(after_help = "\
Run it beside an application, which connects to it as to one plain Redis. When the leader fails, the proxy continues
each connection on the next one, and no write runs twice. It has no password: each client logs in as it would on a node.

SIGHUP reloads the TLS files. After SIGTERM, it serves on until it has had no client for 2 s, or for 30 s. A second
signal ends that wait.

Example:
  raftline proxy --listen 127.0.0.1:6379 --addr node1,node2,node3")]
pub(super) struct Arguments {
    /// Where applications connect; 127.0.0.1 includes ::1, and a path names a Unix socket
    #[arg(long, value_name = "HOST:PORT", env = "RAFTLINE_PROXY_LISTEN", value_parser = listen_address)]
    listen: String,
    /// Permissions of that Unix socket, in octal [default: 660]
    #[arg(long, value_name = "MODE", value_parser = socket_mode)]
    unix_socket_mode: Option<u32>,
    /// Group of that Unix socket, by name or number [default: the proxy's]
    #[arg(long, value_name = "GROUP", value_parser = SocketFile::parse_group)]
    unix_socket_group: Option<u32>,
    /// The cluster's nodes, or a load balancer; the default port is 7238, and a path names a Unix socket
    #[arg(
        long,
        env = "RAFTLINE_ADDR",
        value_name = "HOST:PORT,…",
        value_delimiter = ','
    )]
    #[arg(default_value = "127.0.0.1:7238", value_parser = address_or_path)]
    addr: Vec<String>,
    /// Use TLS, and verify nodes against these CA certificates (PEM)
    #[arg(long, value_name = "FILE", env = "RAFTLINE_CA")]
    ca: Option<PathBuf>,
    /// Client certificate, which every client of the proxy then uses (PEM); RAFTLINE_CERT does not set it
    #[arg(long, value_name = "FILE", requires_all = ["ca", "key"])]
    cert: Option<PathBuf>,
    /// Private key of the client certificate (PEM)
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// Let --listen name an address other than loopback; clients connect without TLS
    #[arg(long)]
    allow_remote_clients: bool,
    /// Serve /healthz, /readyz and /metrics over HTTP at this address
    #[arg(long, value_name = "HOST:PORT", env = "RAFTLINE_PROXY_ADMIN")]
    admin: Option<String>,
    /// Maximum number of clients
    #[arg(long, value_name = "N", default_value_t = CLIENTS_DEFAULT, value_parser = value_parser!(u32).range(1..))]
    max_clients: u32,
    /// Memory for the requests and replies of all clients; near it, large ones take turns [default: 256MiB, or half
    /// of the container's memory if that is less]
    #[arg(long, value_name = "SIZE", value_parser = size)]
    max_buffered: Option<usize>,
    /// A level such as debug, or a filter
    #[arg(
        long,
        value_name = "LEVEL",
        env = "RAFTLINE_LOG__LEVEL",
        default_value = "info"
    )]
    log_level: String,
}

fn listen_address(text: &str) -> Result<String, &'static str> {
    let is_valid = is_socket_path(text) || is_address(text, 0);
    is_valid
        .then(|| text.into())
        .ok_or("expected HOST:PORT, or the path of a Unix socket")
}

fn socket_mode(text: &str) -> Result<u32, &'static str> {
    SocketFile::parse_mode(text).ok_or("expected permissions in octal, such as 660")
}

fn size(text: &str) -> Result<usize, &'static str> {
    parse_size(text)
        .and_then(|bytes| bytes.try_into().ok())
        .ok_or("expected a size such as 256MiB")
}

/// The default options, for a cluster without TLS.
pub(super) fn default_options(nodes: Vec<String>) -> Options {
    Options {
        nodes,
        tls: None,
        max_clients: client_limit(CLIENTS_DEFAULT),
        max_buffered_bytes: default_max_buffered(),
    }
}

/// The other half of the memory is for the connections themselves, and for their buffers in the kernel.
fn default_max_buffered() -> usize {
    let half = available_memory_bytes().map_or(u64::MAX, |bytes| bytes / 2);
    half.min(BUFFERED_DEFAULT_MAX_BYTES) as usize
}

/// Raises the limit on open files, and returns how many of the `wanted` clients it allows.
fn client_limit(wanted: u32) -> usize {
    let files = raise_file_limit(2 * wanted as usize + RESERVED_FILES);
    let clients = (files.saturating_sub(RESERVED_FILES) / 2).clamp(1, wanted as usize);
    if clients < wanted as usize {
        tracing::warn!(clients, files, "the limit on open files lowers --max-clients");
    }
    clients
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let listen = &arguments.listen;
    if arguments.addr.iter().any(|node| node == listen) {
        return Err(Failure::Usage(anyhow!(
            "--listen: {listen} is a node's address in --addr; choose another"
        )));
    }
    let tls = tls::Files::of(arguments).map(tls::Files::load);
    let log = Log {
        level: arguments.log_level.clone(),
        format: LogFormat::Text,
    };
    let _logging = Logging::start(&log).map_err(Failure::usage)?;
    let proxy = Proxy::new(Options {
        nodes: arguments.addr.clone(),
        tls: tls.transpose().map_err(Failure::usage)?,
        max_clients: client_limit(arguments.max_clients),
        max_buffered_bytes: arguments.max_buffered.unwrap_or_else(default_max_buffered),
    });
    let runtime = runtime()?;
    let served = runtime.block_on(serve(arguments, Arc::new(proxy)));
    // A name lookup that hangs must not delay the exit.
    runtime.shutdown_background();
    served
}

async fn serve(arguments: &Arguments, proxy: Arc<Proxy>) -> Result<(), Failure> {
    let (signals, stop) = (Signals::listen(&[Signal::TERM, Signal::INT])?, Stop::default());
    let hangups = Signals::listen(&[Signal::HUP])?;
    tokio::spawn(tls::reload(
        tls::Files::of(arguments),
        Arc::clone(&proxy),
        hangups,
    ));
    let sockets = listen::for_clients(arguments).await?;
    if let Some(address) = &arguments.admin {
        tokio::spawn(admin::serve(
            listen::tcp(address).await?,
            Arc::clone(&proxy),
            stop.soon.clone(),
        ));
    }
    let address = sockets
        .address()
        .map_or_else(|| arguments.listen.clone(), |address| address.to_string());
    // The applications may start now. Their requests wait for a leader.
    let systemd = Systemd::from_environment();
    systemd.ready(&format!("listening on {address}"));
    tokio::spawn(stop_on(signals, stop.clone(), systemd));
    proxy::serve(proxy, sockets, stop).await;
    Ok(())
}

async fn stop_on(mut signals: Signals, stop: Stop, systemd: Systemd) {
    signals.next().await;
    tracing::info!("stopping once the clients have left, or after {GRACE_MAX:?}; signal again to stop now");
    systemd.stopping("serving until the clients have left");
    systemd.delay_stop(GRACE_MAX);
    stop.soon.cancel();
    signals.next().await;
    stop.now.cancel();
}
