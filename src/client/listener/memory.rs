//! Reserves what a connection takes while it is open, however idle. Its buffers have an account of their own.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::client::service::Service;
use crate::client::service::budget::TURN;
use crate::net::LogLimit;
use crate::node::{Account, Reservation};

/// The task, and the registrations with the runtime and for `CLIENT LIST`.
const CONNECTION_BYTES: u64 = 5 << 10;

/// The keys of a TLS session, and the read buffer of 4 KiB that rustls keeps.
const TLS_BYTES: u64 = 8 << 10;

/// What Linux charges a container for a socket, its inode, its file and its place in epoll.
const SOCKET_BYTES: u64 = 4 << 10;

/// The time for closed connections to release their memory.
const RELEASE_TIME: Duration = Duration::from_millis(50);

/// What a connection takes in the process.
fn own_bytes(has_tls: bool) -> u64 {
    CONNECTION_BYTES + if has_tls { TLS_BYTES } else { 0 }
}

/// Closes the connections that have been idle longest, whenever the data needs their memory. Runs until it is dropped.
pub(super) async fn close_surplus(service: Arc<Service>) {
    let log_limit = LogLimit::default();
    // If some are smaller, the next round closes more.
    let each_bytes = own_bytes(service.options().tls.is_some()) + SOCKET_BYTES;
    loop {
        let count = service.node.ledger().surplus_connection_bytes().await / each_bytes;
        if count > 0 && log_limit.allow().is_some() {
            tracing::warn!(
                count,
                "closing idle connections, because the data needs their memory"
            );
        }
        service
            .clients
            .disconnect_idlest(usize::try_from(count).unwrap_or(usize::MAX));
        sleep(RELEASE_TIME).await;
    }
}

#[derive(Default)]
pub(super) struct Admission {
    /// Since when no connection has fitted.
    short_since: Option<Instant>,
    log_limit: LogLimit,
}

impl Admission {
    /// Waits for memory as long as a request would, because a cache evicts for it. Once that has failed, it waits no
    /// more until a connection has fitted.
    pub(super) async fn reserve(&mut self, service: &Service, has_tls: bool) -> Option<[Reservation; 2]> {
        let ledger = service.node.ledger();
        while !ledger.admits_connection() {
            let since = *self.short_since.get_or_insert_with(Instant::now);
            if service.pauses.elapsed(since) >= service.options.request_timeout {
                if self.log_limit.allow().is_some() {
                    tracing::warn!("rejecting a connection that would exceed limits.max_resident_memory");
                }
                return None;
            }
            sleep(TURN).await;
        }
        self.short_since = None;
        let [mut own, mut socket] =
            [Account::Connections, Account::Sockets].map(|account| ledger.open(account));
        own.set(own_bytes(has_tls));
        socket.set(SOCKET_BYTES);
        Some([own, socket])
    }
}
