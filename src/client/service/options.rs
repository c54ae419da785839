//! The configuration of the client layer.

use std::time::Duration;

use crate::client::acl::auth::User;
use crate::net::Tls;
use crate::node::ReadMode;

/// After how much silence the kernel asks whether a client is still there; Redis's 300 s would keep the
/// place of a dead one for long.
pub(crate) const KEEPALIVE: Duration = Duration::from_secs(60);

/// What the client layer is told by the configuration.
#[derive(Clone, Debug)]
pub struct Options {
    /// `limits.max_connections`: one more is told so and closed.
    pub max_connections: usize,
    /// `limits.client_threads`: how many threads serve nothing but clients; 0: they are served where they are accepted.
    pub threads: usize,
    /// `limits.max_request`: bytes of one line, or of one RESP request with its framing.
    pub max_request_bytes: usize,
    /// `limits.idle_timeout`: a connection that asks nothing for so long is closed; zero is never.
    pub idle_timeout: Duration,
    /// How long a client may take to read a piece of its replies before it is cut.
    pub stall_timeout: Duration,
    /// `limits.once_window`: how long tokens of ONCE are remembered.
    pub once_window: Duration,
    /// A change feed that has shown nothing for so long says how far it has read.
    pub mark_interval: Duration,
    /// `raft.read_mode`: how connections read that did not say READ.
    pub read_mode: ReadMode,
    /// The port of `listen.client`, for INFO.
    pub tcp_port: u16,
    /// `limits.max_pending`, for CONFIG GET; the node itself heeds it.
    pub max_pending: usize,
    /// `limits.max_memory` in bytes, 0 without a bound; for INFO and CONFIG GET, as the next two.
    pub max_memory_bytes: u64,
    /// `limits.request_timeout`.
    pub request_timeout: Duration,
    /// `storage.fsync`.
    pub fsync: bool,
    /// What all connections together may hold of requests and replies, beyond a small allowance for each.
    /// Slow readers may also pin half as much old data, plus one copy of the data set.
    pub buffered_max_bytes: usize,
    /// `[auth]`: who may do what; `None`: everybody may do everything.
    pub users: Option<Vec<User>>,
    /// `tls.client`; `None` without TLS.
    pub tls: Option<Tls>,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            max_connections: 10_000,
            threads: 0,
            max_request_bytes: 1 << 20,
            idle_timeout: Duration::ZERO,
            stall_timeout: Duration::from_secs(30),
            once_window: Duration::from_secs(3600),
            mark_interval: Duration::from_secs(5),
            read_mode: ReadMode::Quorum,
            tcp_port: 7238,
            max_pending: 65_536,
            max_memory_bytes: 0,
            request_timeout: Duration::from_secs(4),
            fsync: true,
            buffered_max_bytes: 256 << 20,
            users: None,
            tls: None,
        }
    }
}
