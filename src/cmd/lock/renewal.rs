//! Renews the lease, also when the cluster is slow or a node is silent.
//!
//! The *primary* connection sends a renewal every quarter of the TTL, without waiting for earlier replies. The lock is
//! therefore kept as long as a renewal takes less than half of the TTL. While a renewal is overdue, further connections
//! to the next addresses send one each. The connection that confirms the newest renewal becomes the primary. No
//! connection is closed while its reply could still extend the lock.
//!
//! A connection lasts at most one TTL for its handshake and one after its last renewal, which bounds their number.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use anyhow::bail;
use bytes::Bytes;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::time::{sleep, timeout};

use super::validity::{RENEW_AT, TERMINATE_AT, Validity, now};
use crate::cmd::remote::{Caller, Link, Reply, Request, request};

/// The fraction of the TTL after which the next address is tried too. Leaves time for several before `TERMINATE_AT`.
const OVERDUE_AFTER: f64 = 0.125;
/// How long a round of all addresses takes at least, if each fails at once.
const ROUND_MIN: Duration = Duration::from_millis(100);

/// The connections that renew one lease.
pub(super) struct Renewer {
    token: i64,
    shared: Rc<Shared>,
    connections: FuturesUnordered<LocalBoxFuture<'static, (u64, io::Result<Option<Renewal>>)>>,
    /// The number of the newest connection.
    opened: u64,
    /// The index of the address that was tried or confirmed last.
    at: usize,
    /// No connection is opened before this time.
    next_dial: Duration,
}

struct Shared {
    ttl: Duration,
    /// One renewal. It is sent in one write, because its commands would do no harm outside the transaction.
    transaction: [Request; 4],
    /// The number of the primary connection.
    primary: Cell<Option<u64>>,
}

struct Connection {
    number: u64,
    /// The index of its address.
    at: usize,
    link: Link,
    /// When each renewal in flight was sent, oldest first.
    in_flight: VecDeque<Duration>,
    /// When to send the next renewal, as the primary.
    due: Duration,
}

/// A renewal that has a reply.
struct Renewal {
    connection: Connection,
    sent: Duration,
    reply: Reply,
}

impl Renewer {
    /// Takes over the caller's connection as the primary.
    pub(super) fn new(
        caller: &mut Caller,
        lease: i64,
        key: Bytes,
        token: i64,
        validity: &Validity,
    ) -> Renewer {
        let (at, link) = caller.take_link();
        let shared = Shared {
            ttl: validity.ttl,
            transaction: [
                request!["MULTI"],
                request!["LEASE", "KEEPALIVE", lease.to_string()],
                request!["REV", key],
                request!["EXEC"],
            ],
            primary: Cell::new(link.is_some().then_some(0)),
        };
        let renewer = Renewer {
            token,
            shared: Rc::new(shared),
            connections: FuturesUnordered::new(),
            opened: 0,
            at,
            next_dial: Duration::ZERO,
        };
        if let Some(link) = link {
            let due = now() + validity.time_until(RENEW_AT);
            renewer.resume(Connection::new(0, at, link, due));
        }
        renewer
    }

    /// Waits until a renewal extends `validity`. Cancel safe.
    ///
    /// # Errors
    /// The cluster confirms that the lock is lost.
    pub(super) async fn renew(&mut self, caller: &mut Caller, validity: &Validity) -> anyhow::Result<()> {
        loop {
            let overdue_after = self.shared.primary.get().map_or(0.0, |_| OVERDUE_AFTER);
            let pause = self.next_dial.saturating_sub(now());
            let (number, result) = tokio::select! {
                biased;
                Some(ended) = self.connections.next() => ended,
                () = sleep(validity.time_until(RENEW_AT + overdue_after).max(pause)) => {
                    self.dial(caller);
                    continue;
                }
            };
            let Renewal {
                connection,
                sent,
                reply,
            } = match result {
                Ok(Some(renewal)) => renewal,
                Ok(None) => continue,
                Err(_) => {
                    self.on_failure(number, caller);
                    continue;
                }
            };
            let at = connection.at;
            self.resume(connection);
            match reply.into_array() {
                Ok([Reply::Integer(_), revision]) if revision == Reply::Integer(self.token) => {}
                Ok([Reply::Integer(_), _]) => bail!("its key was deleted or overwritten"),
                Ok(_) => bail!("its lease expired or was revoked"),
                Err(_) => {
                    self.on_failure(number, caller);
                    continue;
                }
            }
            if sent > validity.renewed.get() {
                validity.renewed.set(sent);
                self.shared.primary.set(Some(number));
                self.at = at;
                caller.prefer(at);
                return Ok(());
            }
        }
    }

    /// Sends a renewal on a new connection to the next address.
    fn dial(&mut self, caller: &Caller) {
        self.opened += 1;
        self.at = (self.at + 1) % caller.address_count();
        self.next_dial = now() + self.shared.ttl.mul_f64(OVERDUE_AFTER);
        let (number, at, shared) = (self.opened, self.at, Rc::clone(&self.shared));
        let link = caller.open_link(at, shared.ttl);
        let renewal = async move {
            let mut connection = Connection::new(number, at, link.await?, Duration::ZERO);
            connection.send(&shared).await?;
            connection.next_renewal(shared).await
        };
        self.connections
            .push(renewal.map(move |result| (number, result)).boxed_local());
    }

    fn resume(&self, connection: Connection) {
        let number = connection.number;
        let renewal = connection.next_renewal(Rc::clone(&self.shared));
        self.connections
            .push(renewal.map(move |result| (number, result)).boxed_local());
    }

    fn on_failure(&mut self, number: u64, caller: &Caller) {
        if self.shared.primary.get() == Some(number) {
            self.shared.primary.set(None);
        }
        let pause = ROUND_MIN.div_f64(caller.address_count() as f64);
        self.next_dial = self.next_dial.min(now() + pause);
    }
}

impl Connection {
    fn new(number: u64, at: usize, link: Link, due: Duration) -> Connection {
        Connection {
            number,
            at,
            link,
            in_flight: VecDeque::new(),
            due,
        }
    }

    async fn send(&mut self, shared: &Shared) -> io::Result<()> {
        let sent = now();
        self.in_flight.push_back(sent);
        self.due = sent + shared.ttl.mul_f64(RENEW_AT);
        self.link.send(&shared.transaction).await
    }

    /// Sends the renewals that are due until one has a reply. Returns `None` if no reply could extend the lock.
    async fn next_renewal(mut self, shared: Rc<Shared>) -> io::Result<Option<Renewal>> {
        let mut replies = 0;
        loop {
            let is_primary = shared.primary.get() == Some(self.number);
            if is_primary && now() >= self.due {
                self.send(&shared).await?;
            }
            let expiry = self
                .in_flight
                .back()
                .map(|sent| *sent + shared.ttl.mul_f64(TERMINATE_AT));
            let wake = match expiry {
                _ if is_primary => self.due,
                Some(expiry) if now() < expiry => expiry,
                _ => return Ok(None),
            };
            let Ok(reply) = timeout(wake.saturating_sub(now()), self.link.receive(None)).await else {
                continue;
            };
            let reply = reply?;
            replies += 1;
            if replies == shared.transaction.len() {
                let sent = self.in_flight.pop_front().ok_or(io::ErrorKind::InvalidData)?;
                let connection = self;
                return Ok(Some(Renewal {
                    connection,
                    sent,
                    reply,
                }));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// The server serves only its first connection, and replies to a renewal only after the next one has arrived.
    #[tokio::test]
    async fn renewals_overlap_and_outlast_attempts_on_other_connections() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = vec![listener.local_addr().unwrap().to_string()];
        let server = async {
            let (mut first, _) = listener.accept().await.unwrap();
            first.write_all(b"%0\r\n*0\r\n+no cluster\r\n").await.unwrap();
            let mut received = Vec::new();
            while String::from_utf8_lossy(&received).matches("EXEC").count() < 2 {
                assert_ne!(first.read_buf(&mut received).await.unwrap(), 0);
            }
            let second = listener.accept().await.unwrap();
            let reply = b"+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:200\r\n:7\r\n";
            first.write_all(reply).await.unwrap();
            (first, second, now())
        };
        let validity = Validity {
            ttl: Duration::from_millis(200),
            renewed: Cell::new(now()),
        };
        let holder = async {
            let limit = Duration::from_secs(20);
            let mut caller = Caller::connect(addresses, None, None, 0, limit, false)
                .await
                .unwrap();
            let mut renewer = Renewer::new(&mut caller, 1, "job".into(), 7, &validity);
            renewer.renew(&mut caller, &validity).await
        };
        let both = timeout(Duration::from_secs(60), async { tokio::join!(server, holder) });
        let ((.., replied), renewed) = both.await.unwrap();
        renewed.unwrap();
        // The lease counts from when the first renewal was sent.
        assert!(validity.renewed.get() + validity.ttl.mul_f64(RENEW_AT) <= replied);
    }
}
