//! The configuration of the client layer.

use std::time::Duration;

use crate::base::limits::{BUFFERED_MAX_BYTES, REQUEST_MAX_BYTES};
use crate::client::acl::auth::User;
use crate::net::Tls;
use crate::node::ReadMode;

/// The default of `limits.tcp_keepalive`. With Redis's 300 s, a dead client would take jobs for ten minutes.
pub(crate) const KEEPALIVE: Duration = Duration::from_secs(12);

/// The maximum that Linux accepts.
pub(crate) const KEEPALIVE_MAX: Duration = Duration::from_secs(32_767);

/// The configuration of the client layer.
#[derive(Clone, Debug)]
pub struct Options {
    /// `limits.max_connections`: further connections get an error and are closed.
    pub max_connections: usize,
    /// `limits.client_threads`: the number of dedicated threads. With 0, the accepting thread serves clients.
    pub threads: usize,
    /// `limits.max_request`: bytes of one line, or of one RESP request with its framing.
    pub max_request_bytes: usize,
    /// `limits.idle_timeout`: closes connections that send no request for this long; zero disables it.
    pub idle_timeout: Duration,
    /// How long a client may take to read a chunk of its replies before it is disconnected.
    pub stall_timeout: Duration,
    /// `limits.once_window`: how long tokens of ONCE are remembered.
    pub once_window: Duration,
    /// How long a change feed is silent before it sends a bookmark.
    pub mark_interval: Duration,
    /// `raft.read_mode`: the default until a connection sends READ.
    pub read_mode: ReadMode,
    /// The port of `listen.client`, for INFO.
    pub tcp_port: u16,
    /// `limits.max_pending`, for CONFIG GET; the node enforces it.
    pub max_pending: usize,
    /// `limits.max_memory` in bytes, or 0 for no limit; for INFO and CONFIG GET.
    pub max_memory_bytes: u64,
    /// `limits.request_timeout`.
    pub request_timeout: Duration,
    /// `storage.fsync`.
    pub fsync: bool,
    /// `raft.commit_mode` is `memory`.
    pub commits_in_memory: bool,
    /// The limit on requests and replies that all connections hold, beyond a small allowance for each. Requests over
    /// 1 MiB may take half as much again, plus one request. Slow readers may also pin half as much old data, plus one
    /// copy of the data set.
    pub buffered_max_bytes: usize,
    /// `[auth]`: the users; `None` disables access control.
    pub users: Option<Vec<User>>,
    /// `tls.client`; `None` without TLS.
    pub tls: Option<Tls>,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            max_connections: 10_000,
            threads: 0,
            max_request_bytes: REQUEST_MAX_BYTES,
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
            commits_in_memory: false,
            buffered_max_bytes: BUFFERED_MAX_BYTES,
            users: None,
            tls: None,
        }
    }
}
