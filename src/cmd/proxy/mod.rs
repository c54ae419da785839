//! `raftline proxy`: the command line, the listeners and the signals.

mod admin;

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, anyhow};
use clap::{Args, value_parser};
use rustix::process::Signal;
use tokio_util::sync::CancellationToken;

use super::{Failure, address_or_path, runtime};
use crate::base::address::{is_address, is_socket_path};
use crate::base::platform::available_memory_bytes;
use crate::base::units::parse_size;
use crate::config::{Log, LogFormat};
use crate::logging::Logging;
use crate::net::unix::SocketFile;
use crate::net::{self, Sockets, TlsClient};
use crate::proxy::{self, Options, Proxy};
use crate::server::{Signals, raise_file_limit};
use crate::systemd::Systemd;

/// The files for the watches, the admin port and the runtime. Each client takes two more.
const RESERVED_FILES: usize = 128;

const CLIENTS_DEFAULT: u32 = 10_000;
const BUFFERED_DEFAULT_MAX_BYTES: u64 = 256 << 20;

/// Arguments of `raftline proxy`.
#[derive(Debug, Args)]
#[command(after_help = "\
Run it beside an application, which connects to it as to one plain Redis. When the leader fails, the proxy continues
each connection on the next one, and no write runs twice. It has no password: each client logs in as it would on a node.

Example:
  raftline proxy --listen 127.0.0.1:6379 --addr node1,node2,node3")]
pub(super) struct Arguments {
    /// Where applications connect; a path names a Unix socket for the proxy's user and group
    #[arg(long, value_name = "HOST:PORT", env = "RAFTLINE_PROXY_LISTEN", value_parser = listen_address)]
    listen: String,
    /// All nodes of the cluster; the default port is 7238, and a path names a Unix socket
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
    let identity = arguments.cert.as_deref().zip(arguments.key.as_deref());
    let tls = arguments.ca.as_deref().map(|ca| TlsClient::load(ca, identity));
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
    let (mut signals, stop) = (
        Signals::listen(&[Signal::TERM, Signal::INT])?,
        CancellationToken::new(),
    );
    let sockets = listen(arguments).await?;
    if let Some(address) = &arguments.admin {
        tokio::spawn(admin::serve(
            net::listen(address).await?,
            Arc::clone(&proxy),
            stop.clone(),
        ));
    }
    let address = sockets
        .address()
        .map_or_else(|| arguments.listen.clone(), |address| address.to_string());
    // The applications may start now. Their requests wait for a leader.
    let systemd = Systemd::from_environment();
    systemd.ready(&format!("listening on {address}"));
    let stopped = async {
        signals.next().await;
        systemd.stopping("finishing the requests in flight");
        stop.cancel();
    };
    tokio::join!(proxy::serve(proxy, sockets, stop.clone()), stopped);
    Ok(())
}

async fn listen(arguments: &Arguments) -> Result<Sockets, Failure> {
    let address = &arguments.listen;
    if is_socket_path(address) {
        let file = SocketFile {
            path: address.into(),
            mode: Some(0o660),
            group: None,
        };
        let unix = Some(
            file.listen()
                .with_context(|| format!("cannot listen on {address}"))?,
        );
        return Ok(Sockets {
            unix,
            ..Sockets::default()
        });
    }
    let listener = net::listen(address).await?;
    if !listener.local_addr()?.ip().to_canonical().is_loopback() && !arguments.allow_remote_clients {
        return Err(Failure::Usage(anyhow!(
            "--listen: other hosts could reach the cluster through {address}, without TLS; use 127.0.0.1, or add \
             --allow-remote-clients"
        )));
    }
    Ok(listener.into())
}
