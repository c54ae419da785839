//! Binds the proxy's sockets.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr};

use anyhow::{Context, anyhow};
use rustix::io::Errno;
use tokio::net::TcpListener;

use super::Arguments;
use crate::base::address::is_socket_path;
use crate::cmd::Failure;
use crate::net::unix::SocketFile;
use crate::net::{self, ListenError, Sockets};

const SOCKET_MODE_DEFAULT: u32 = 0o660;

pub(super) async fn for_clients(arguments: &Arguments) -> Result<Sockets, Failure> {
    let address = &arguments.listen;
    if is_socket_path(address) {
        let file = SocketFile {
            path: address.into(),
            mode: arguments.unix_socket_mode.or(Some(SOCKET_MODE_DEFAULT)),
            group: arguments.unix_socket_group,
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
    if arguments
        .unix_socket_mode
        .or(arguments.unix_socket_group)
        .is_some()
    {
        return Err(Failure::Usage(anyhow!(
            "--unix-socket-mode and --unix-socket-group need a path in --listen, not {address}"
        )));
    }
    let listener = tcp(address).await?;
    if !listener.local_addr()?.ip().to_canonical().is_loopback() && !arguments.allow_remote_clients {
        return Err(Failure::Usage(anyhow!(
            "--listen: other hosts could reach the cluster through {address}, without TLS; use 127.0.0.1, or add \
             --allow-remote-clients"
        )));
    }
    Ok(with_ipv6_loopback(listener))
}

/// `[::]` stands for all addresses, also on a kernel without IPv6.
pub(super) async fn tcp(address: &str) -> Result<TcpListener, ListenError> {
    match (net::listen(address).await, address.strip_prefix("[::]:")) {
        (Err(failed), Some(port)) if Errno::from_io_error(&failed.error) == Some(Errno::AFNOSUPPORT) => {
            net::listen(&format!("0.0.0.0:{port}")).await
        }
        (bound, _) => bound,
    }
}

/// Adds `::1` to 127.0.0.1 if the machine has it, because some clients try only one address of `localhost`.
pub(in crate::cmd) fn with_ipv6_loopback(listener: TcpListener) -> Sockets {
    let mut sockets = Sockets::from(listener);
    if let Some(first) = sockets
        .address()
        .filter(|first| first.ip() == Ipv4Addr::LOCALHOST)
    {
        let port = first.port();
        match net::listen_on((Ipv6Addr::LOCALHOST, port).into(), true) {
            Ok(second) => sockets.tcp.push(second),
            Err(error) if error.kind() == ErrorKind::AddrInUse => {
                tracing::warn!(
                    "another program listens on [::1]:{port}, and clients of localhost may reach it"
                );
            }
            Err(error) => tracing::debug!(%error, "not listening on [::1]:{port}"),
        }
    }
    sockets
}
