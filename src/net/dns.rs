//! Resolves host names, as a step of its own before connecting.
//!
//! A lookup takes 5 s by default when the first name server is down, so it must not count toward the timeout of a
//! connection. The system's resolver has its own time limit, and a lookup cannot be cancelled anyway.

use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use tokio::net::TcpStream;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

type Lookup = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// A blocking function from `host:port` to addresses. The default is the system's resolver.
#[derive(Clone)]
pub(crate) struct Resolver(pub(crate) Arc<Lookup>);

impl Default for Resolver {
    fn default() -> Resolver {
        Resolver(Arc::new(|name| Ok(name.to_socket_addrs()?.collect())))
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Resolver")
    }
}

impl Resolver {
    /// Resolves `host:port`, however long that takes.
    pub(crate) async fn resolve(self, name: &str) -> io::Result<Endpoint<'_>> {
        let found = if let Ok(address) = name.parse() {
            Ok(vec![address])
        } else {
            let name = name.to_owned();
            spawn_blocking(move || (self.0)(&name)).await?
        };
        let addresses =
            found.map_err(|error| io::Error::new(error.kind(), format!("the DNS lookup failed: {error}")))?;
        Ok(Endpoint { name, addresses })
    }

    /// Like [`Resolver::resolve`], within a limit that the user has chosen.
    pub(crate) async fn resolve_within(self, name: &str, limit: Duration) -> io::Result<Endpoint<'_>> {
        let resolved = timeout(limit, self.resolve(name)).await;
        resolved.unwrap_or_else(|_| Err(slow_lookup(limit)))
    }
}

/// Describes a lookup that has not returned after this time.
pub(crate) fn slow_lookup(waited: Duration) -> io::Error {
    let text = format!("the DNS lookup takes more than {waited:?}; check the name servers");
    io::Error::new(io::ErrorKind::TimedOut, text)
}

pub(super) fn no_address() -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, "the DNS lookup found no address")
}

/// A `host:port` and its addresses.
#[derive(Debug)]
pub(crate) struct Endpoint<'a> {
    pub(crate) name: &'a str,
    pub(super) addresses: Vec<SocketAddr>,
}

impl Endpoint<'_> {
    /// Connects to the first address that accepts. Each gets a share of `limit`, because one may silently drop packets.
    pub(crate) async fn connect(&self, limit: Duration) -> io::Result<TcpStream> {
        let share = limit / u32::try_from(self.addresses.len().max(1)).unwrap_or(1);
        let mut failure = no_address();
        for address in &self.addresses {
            failure = match timeout(share, TcpStream::connect(address)).await {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(error)) => error,
                Err(_) => io::Error::new(
                    io::ErrorKind::TimedOut,
                    format!("connection timed out after {share:?}"),
                ),
            };
        }
        Err(failure)
    }
}
