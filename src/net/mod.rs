//! Listeners, socket options and TLS, for both peers and clients.
//!
//! [`listen`] binds an address, and names it in the error. [`Acceptor`] accepts connections and never fails: if file
//! descriptors run out, it waits briefly and retries. It counts open connections, so that its owner can reject excess
//! ones with an error in its own protocol. [`SocketOptions`] disables send delays (TCP_NODELAY) and detects dead peers
//! (SO_KEEPALIVE, TCP_USER_TIMEOUT). [`LogLimit`] keeps one bad peer from filling the log. [`Stream`] is a connection
//! with or without TLS.
//!
//! Memory: an [`Acceptor`] holds only a semaphore. The kernel holds the backlog.

mod dns;
pub(crate) mod send_queue;
mod tls;
pub(crate) mod unix;

use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::base::words::nonzero;
use crate::base::{lock, platform};

pub(crate) use dns::{Endpoint, Resolver, slow_lookup};
pub(crate) use send_queue::SendQueue;
pub(crate) use tls::{Stream, Tls, TlsClient, TlsError, TlsFiles};

/// How many connections may wait to be accepted.
const BACKLOG: u32 = 1024;

/// How long to wait after a failed accept, which mostly means that file descriptors are used up.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// This many unanswered keepalive probes close a connection.
pub(crate) const KEEPALIVE_PROBES: u32 = 3;

/// Stands for the address of a Unix socket.
pub(crate) const LOCAL: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// A failure to listen on an address.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address}: {error}")]
pub(crate) struct ListenError {
    /// The address as it was given.
    pub address: String,
    /// The operating system's error.
    pub error: io::Error,
}

/// Listens on `host:port`, where port 0 picks a free port. If the name has several addresses, the first IPv4 address is
/// preferred. The port can be reused while connections of an earlier process linger (SO_REUSEADDR).
pub(crate) async fn listen(address: &str) -> Result<TcpListener, ListenError> {
    let failed = |error| ListenError {
        address: address.to_owned(),
        error,
    };
    let found = Resolver::default().resolve(address).await.map_err(failed)?;
    preferred(found.addresses.into_iter())
        .ok_or_else(dns::no_address)
        .and_then(|address| listen_on(address, false))
        .map_err(failed)
}

/// Prefers IPv4: `localhost` often resolves to ::1 first, and clients of 127.0.0.1 could then not connect. Only one
/// address is tried, so that a node's address does not depend on which ports are in use.
pub(crate) fn preferred(found: impl Iterator<Item = SocketAddr>) -> Option<SocketAddr> {
    found.min_by_key(SocketAddr::is_ipv6)
}

/// With `is_exact`, `[::]` does not include the IPv4 addresses.
pub(crate) fn listen_on(address: SocketAddr, is_exact: bool) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };
    if is_exact && address.is_ipv6() {
        SockRef::from(&socket).set_only_v6(true)?;
    }
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// The TCP options of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SocketOptions {
    /// The idle time before the first keepalive probe (SO_KEEPALIVE), and the interval between probes. Three failed
    /// probes close the connection. At least 1 s.
    pub keepalive: Duration,
    /// How long written bytes may stay unacknowledged before the connection ends (TCP_USER_TIMEOUT); also
    /// how long the other side may keep its window closed.
    pub user_timeout: Option<Duration>,
    /// How many unsent bytes the kernel may buffer (TCP_NOTSENT_LOWAT). Urgent data cannot overtake bytes in the
    /// kernel, so this should be small. `None` keeps the kernel's default.
    pub unsent_max_bytes: Option<u32>,
}

impl SocketOptions {
    /// Sets the options, and TCP_NODELAY.
    pub(crate) fn apply(&self, stream: &TcpStream) -> io::Result<()> {
        self.apply_with_interval(stream, self.keepalive)
    }

    /// Like [`Self::apply`], with another interval between keepalive probes. Zero disables them.
    pub(crate) fn apply_with_interval(&self, stream: &TcpStream, interval: Duration) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let socket = SockRef::from(stream);
        if !interval.is_zero() {
            let keepalive = TcpKeepalive::new()
                .with_time(self.keepalive)
                .with_interval(interval)
                .with_retries(KEEPALIVE_PROBES);
            socket.set_tcp_keepalive(&keepalive)?;
        }
        platform::limit_tcp_output(stream, self.user_timeout, self.unsent_max_bytes)
    }
}

/// Whether the error means that the peer's kernel closed the connection, as it does when the peer's process exits. A
/// timeout, by contrast, says nothing about that process.
pub(crate) fn is_closed_by_peer(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    matches!(
        error.kind(),
        BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof
    )
}

/// The sockets on which one service listens.
#[derive(Debug, Default)]
pub(crate) struct Sockets {
    pub tcp: Vec<TcpListener>,
    pub unix: Option<unix::UnixSocket>,
    /// A port without TLS, even if the service has it.
    pub plain_port: Option<u16>,
}

impl From<TcpListener> for Sockets {
    fn from(listener: TcpListener) -> Sockets {
        Sockets {
            tcp: vec![listener],
            ..Sockets::default()
        }
    }
}

impl Sockets {
    /// The first TCP address.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.tcp.first()?.local_addr().ok()
    }

    /// A client of the Unix socket comes from [`LOCAL`].
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<(TcpStream, SocketAddr)>> {
        let tcp = self
            .tcp
            .iter()
            .map(|listener| listener.poll_accept(cx))
            .find(Poll::is_ready);
        tcp.or_else(|| {
            Some(
                self.unix
                    .as_ref()?
                    .poll_accept(cx)
                    .map_ok(|stream| (stream, LOCAL)),
            )
        })
        .unwrap_or(Poll::Pending)
    }
}

/// A listener that counts its open connections.
#[derive(Debug)]
pub(crate) struct Acceptor {
    sockets: Sockets,
    slots: Arc<Semaphore>,
    connections_max: usize,
    limit: LogLimit,
}

/// An accepted connection.
#[derive(Debug)]
pub(crate) struct Accepted {
    /// The connection.
    pub stream: TcpStream,
    /// The remote address.
    pub from: SocketAddr,
    /// Must be held while the connection is open. `None` if the connection limit is reached, in which case the caller
    /// should reject the connection.
    pub slot: Option<Slot>,
}

/// Counts one connection against an [`Acceptor`]'s limit until it is dropped.
#[derive(Debug)]
pub(crate) struct Slot {
    _permit: OwnedSemaphorePermit,
}

impl Acceptor {
    /// Accepts from `listener`, with at most `connections_max` open at a time.
    pub(crate) fn new(listener: TcpListener, connections_max: usize) -> Acceptor {
        Acceptor::over(listener.into(), connections_max)
    }

    /// Accepts from all `sockets`, under one limit.
    pub(crate) fn over(sockets: Sockets, connections_max: usize) -> Acceptor {
        let connections_max = connections_max.min(Semaphore::MAX_PERMITS);
        let slots = Arc::new(Semaphore::new(connections_max));
        Acceptor {
            sockets,
            slots,
            connections_max,
            limit: LogLimit::default(),
        }
    }

    /// How many connections are open.
    pub(crate) fn open(&self) -> usize {
        self.connections_max - self.slots.available_permits()
    }

    /// Waits for the next connection. Logs errors and retries after a pause. Cancel safe.
    pub(crate) async fn accept(&self) -> Accepted {
        loop {
            match poll_fn(|cx| self.sockets.poll_accept(cx)).await {
                Ok((stream, from)) => {
                    let slot = Arc::clone(&self.slots).try_acquire_owned().ok();
                    return Accepted {
                        stream,
                        from,
                        slot: slot.map(|_permit| Slot { _permit }),
                    };
                }
                // The client disconnected before it was accepted. The listener is unaffected.
                Err(error) if is_closed_by_peer(&error) => {}
                Err(error) => {
                    if let Some(suppressed) = self.limit.allow() {
                        let suppressed = nonzero(suppressed);
                        tracing::warn!(%error, suppressed, "cannot accept connections; trying again");
                    }
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }
}

/// A rate limit that allows ten log lines per five seconds and counts the suppressed ones.
#[derive(Debug, Default)]
pub(crate) struct LogLimit {
    state: Mutex<LogCounts>,
}

/// The lines logged in the current interval, and those suppressed since the last logged line.
#[derive(Debug, Default)]
struct LogCounts {
    began: Option<Instant>,
    lines: u32,
    suppressed: u64,
}

impl LogLimit {
    const INTERVAL: Duration = Duration::from_secs(5);
    const LINES: u32 = 10;

    /// Returns `Some` if the line may be logged, with the number of lines suppressed since the last one.
    pub(crate) fn allow(&self) -> Option<u64> {
        self.allow_per(LogLimit::LINES, LogLimit::INTERVAL)
    }

    /// The same with another rate.
    pub(crate) fn allow_per(&self, lines: u32, interval: Duration) -> Option<u64> {
        let mut state = lock(&self.state);
        let now = Instant::now();
        if state
            .began
            .is_none_or(|began| now.duration_since(began) >= interval)
        {
            (state.began, state.lines) = (Some(now), 0);
        }
        if state.lines == lines {
            state.suppressed += 1;
            return None;
        }
        state.lines += 1;
        Some(std::mem::take(&mut state.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run<F: Future>(future: F) -> F::Output {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async {
            tokio::time::timeout(Duration::from_secs(20), future)
                .await
                .unwrap()
        })
    }

    #[test]
    fn an_address_in_use_is_named_in_the_error() {
        run(async {
            let first = listen("127.0.0.1:0").await.unwrap();
            let address = first.local_addr().unwrap().to_string();
            let error = listen(&address).await.unwrap_err().to_string();
            assert!(error.contains(&format!("cannot listen on {address}")), "{error}");
            assert!(
                listen("no port")
                    .await
                    .unwrap_err()
                    .to_string()
                    .contains("no port")
            );
        });
    }

    #[test]
    fn a_dual_stack_name_is_bound_on_ipv4() {
        let preferred = |found: &[&str]| {
            let found = found.iter().map(|address| address.parse().unwrap());
            preferred(found).map(|address: SocketAddr| address.to_string())
        };
        let both = preferred(&["[::1]:7", "127.0.0.1:7", "127.0.0.2:7"]);
        assert_eq!(both.as_deref(), Some("127.0.0.1:7"));
        assert_eq!(preferred(&["[::1]:7", "[::2]:7"]).as_deref(), Some("[::1]:7"));
        assert_eq!(preferred(&[]), None);
    }

    #[test]
    fn one_connection_too_many_gets_no_slot() {
        run(async {
            let listener = listen("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let acceptor = Acceptor::new(listener, 1);
            let _clients = [
                TcpStream::connect(address).await.unwrap(),
                TcpStream::connect(address).await.unwrap(),
            ];
            let first = acceptor.accept().await;
            assert!(first.slot.is_some());
            assert!(acceptor.accept().await.slot.is_none());
            drop(first);
            let _third = TcpStream::connect(address).await.unwrap();
            assert!(acceptor.accept().await.slot.is_some());
        });
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn options_are_set() {
        run(async {
            let listener = listen("127.0.0.1:0").await.unwrap();
            let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let options = SocketOptions {
                keepalive: Duration::from_secs(5),
                user_timeout: Some(Duration::from_secs(9)),
                unsent_max_bytes: Some(100_000),
            };
            options.apply(&stream).unwrap();
            let socket = SockRef::from(&stream);
            assert!(stream.nodelay().unwrap() && socket.keepalive().unwrap());
            assert_eq!(socket.tcp_user_timeout().unwrap(), options.user_timeout);
            assert_eq!(socket.tcp_notsent_lowat().unwrap(), 100_000);
        });
    }

    #[test]
    fn log_lines_are_rate_limited() {
        let limit = LogLimit::default();
        assert!((0..LogLimit::LINES).all(|_| limit.allow() == Some(0)));
        assert!((0..1000).all(|_| limit.allow().is_none()));
    }
}
