//! Binds a node's ports, so that one in use is detected before the disk is touched.

use std::net::SocketAddr;

use tokio::net::TcpListener;

use super::ServerError;
use crate::config::Config;
use crate::net::unix::{SocketFile, UnixSocket};
use crate::net::{self, ListenError, Sockets};

pub(super) struct Listeners {
    pub clients: Sockets,
    pub peer: TcpListener,
    pub admin: Option<TcpListener>,
}

impl Listeners {
    pub(super) async fn bind(config: &Config) -> Result<Listeners, ServerError> {
        let listen = &config.listen;
        let clients = Sockets {
            tcp: match config.launch.persistence {
                Some(_) => config
                    .launch
                    .client_addresses
                    .iter()
                    .map(bind_exactly)
                    .collect::<Result<_, _>>()?,
                None => vec![announce("listen.client", net::listen(&listen.client).await)?],
            },
            unix: config.listen.unix_socket.as_ref().map(bind_unix).transpose()?,
            plain_port: config.launch.plain_port,
        };
        let (key, peer) = ("listen.peer", net::listen(&listen.peer).await);
        let peer = match config.launch.rejects_peers {
            true => peer.map_err(|error| ServerError::Listen { key, error })?,
            false => announce(key, peer)?,
        };
        let admin = match &listen.admin {
            Some(address) => Some(announce("listen.admin", net::listen(address).await)?),
            None => None,
        };
        Ok(Listeners { clients, peer, admin })
    }
}

fn bind_exactly(address: &SocketAddr) -> Result<TcpListener, ServerError> {
    let bound = net::listen_on(*address, true).map_err(|error| ListenError {
        address: address.to_string(),
        error,
    });
    announce("listen.client", bound)
}

fn bind_unix(file: &SocketFile) -> Result<UnixSocket, ServerError> {
    let (key, address) = ("listen.unix_socket", file.path.display().to_string());
    let bound = file.listen().inspect(|_| tracing::info!(path = address, "{key}"));
    bound.map_err(|error| ServerError::Listen {
        key,
        error: ListenError { address, error },
    })
}

fn announce(key: &'static str, bound: Result<TcpListener, ListenError>) -> Result<TcpListener, ServerError> {
    let listener = bound.map_err(|error| ServerError::Listen { key, error })?;
    if let Ok(address) = listener.local_addr() {
        tracing::info!(%address, "{key}");
    }
    Ok(listener)
}
