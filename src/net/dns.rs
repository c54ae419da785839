//! Resolves host names, as a step of its own before connecting.
//!
//! A lookup takes 5 s by default when the first name server is down, so it must not count toward the timeout of a
//! connection. The system's resolver has its own time limit, and a lookup cannot be cancelled anyway.
//!
//! If a lookup fails or is slow, a resolver returns the last addresses that it has found for the name. Members can then
//! reconnect while DNS is down. Their handshake rejects another node that has taken over such an address.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, io};

use tokio::net::TcpStream;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::base::{address::is_socket_path, lock};

/// How long a lookup may take before the last addresses are tried. Its result then serves the next attempt.
const KNOWN_WAIT: Duration = Duration::from_secs(1);

/// The most names whose addresses are kept.
const KNOWN_MAX: usize = 4096;

type Lookup = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// A blocking function from `host:port` to addresses. The default is the system's resolver.
#[derive(Clone)]
pub(crate) struct Resolver {
    lookup: Arc<Lookup>,
    known: Arc<Mutex<BTreeMap<String, Known>>>,
}

/// The last addresses of a name.
struct Known {
    addresses: Vec<SocketAddr>,
    /// Whether a lookup is running. Each occupies a thread, so no second one starts.
    is_refreshing: bool,
}

impl Default for Resolver {
    fn default() -> Resolver {
        Resolver::new(Arc::new(|name| Ok(name.to_socket_addrs()?.collect())))
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Resolver")
    }
}

impl Resolver {
    pub(crate) fn new(lookup: Arc<Lookup>) -> Resolver {
        Resolver {
            lookup,
            known: Arc::default(),
        }
    }

    /// Resolves `host:port`. Without earlier addresses, it waits however long that takes.
    pub(crate) async fn resolve(self, name: &str) -> io::Result<Endpoint<'_>> {
        let endpoint = |addresses, lookup_error| Endpoint {
            name,
            addresses,
            lookup_error,
        };
        if is_socket_path(name) {
            return Ok(endpoint(Vec::new(), None));
        }
        if let Ok(address) = name.parse() {
            return Ok(endpoint(vec![address], None));
        }
        let known = lock(&self.known).get_mut(name).map(|known| {
            (
                known.addresses.clone(),
                std::mem::replace(&mut known.is_refreshing, true),
            )
        });
        let owned = name.to_owned();
        let start = || spawn_blocking(move || self.refresh(owned));
        Ok(match known {
            None => endpoint(start().await??, None),
            Some((last, true)) => endpoint(last, Some(slow_lookup(KNOWN_WAIT))),
            Some((last, false)) => match timeout(KNOWN_WAIT, start()).await {
                Ok(found) => match found? {
                    Ok(addresses) => endpoint(addresses, None),
                    Err(error) => endpoint(last, Some(error)),
                },
                Err(_) => endpoint(last, Some(slow_lookup(KNOWN_WAIT))),
            },
        })
    }

    /// Blocks for a lookup, and keeps its addresses.
    fn refresh(&self, name: String) -> io::Result<Vec<SocketAddr>> {
        let found = match (self.lookup)(&name) {
            Ok(addresses) if addresses.is_empty() => Err(no_address()),
            found => {
                found.map_err(|error| io::Error::new(error.kind(), format!("the DNS lookup failed: {error}")))
            }
        };
        let mut known = lock(&self.known);
        let last = known.remove(&name).map(|last| last.addresses);
        if let Some(addresses) = found.as_ref().ok().cloned().or(last)
            && known.len() < KNOWN_MAX
        {
            known.insert(
                name,
                Known {
                    addresses,
                    is_refreshing: false,
                },
            );
        }
        found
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

/// A `host:port` and its addresses, or the path of a Unix socket.
#[derive(Debug)]
pub(crate) struct Endpoint<'a> {
    pub(crate) name: &'a str,
    pub(crate) addresses: Vec<SocketAddr>,
    /// Why these are the addresses of an earlier lookup.
    lookup_error: Option<io::Error>,
}

impl Endpoint<'_> {
    /// Connects to the first address that accepts. Each gets a share of `limit`, because one may silently drop packets.
    pub(crate) async fn connect(&self, limit: Duration) -> io::Result<TcpStream> {
        if is_socket_path(self.name) {
            return super::unix::connect(self.name.as_ref()).await;
        }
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
        Err(match &self.lookup_error {
            Some(error) => io::Error::new(failure.kind(), format!("{error}; at its last address: {failure}")),
            None => failure,
        })
    }
}
