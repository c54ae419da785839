//! What users speak: two dialects on one port, one command table, one connection after the other.
//!
//! A request goes down and its reply comes up:
//!
//! 1. `connection` reads bytes; `codec` picks the dialect by the first byte of each request, `line` or `resp`
//!    give the words.
//! 2. `table` finds the command's row and makes an `Action` of the words, or an error that says what is wrong.
//! 3. What the node must answer is submitted to [`Node`], all that arrived together in one message; what
//!    concerns the connection alone is answered by `session`.
//! 4. Answers come back in any order and leave in the order of the requests; what is ready leaves in one
//!    write. Reads of many keys are walked here, piece by piece, by `walk`; `pages` makes INFO and STATUS.
//!
//! **Order.** A connection sees the effects of its own requests in their order, on any node: while writes are
//! under way, more writes may follow, but a read waits for their answers, and the other way round. Writes of
//! one connection are applied in their order because they travel to the leader in it.
//!
//! Between MULTI and EXEC nothing goes to the node: `transaction` gathers the commands, and EXEC is one write.
//!
//! **Feeds.** FEED makes the connection one on which events leave between the replies, for as long as its client
//! likes: other requests go on, but in RESP2, where a client could not tell their lists from events. A feed ends with
//! UNFEED or RESET; one that can't go on ends with an error, and the connection with it.
//!
//! **Bounds.** A connection has at most 1024 requests under way, and some MiB of them; past it no more are taken. What
//! comes while its client does not read replies waits, see `ahead`. A transaction may have 16 MiB, or
//! `limits.max_request` where that is more. All connections together have a bound of their own, see `budget`. Nothing
//! that comes from a socket ends in a panic.
//!
//! **For operators.** `registry` knows all connections, `settings` what can change while the node runs, `stats` and
//! `slowlog` how long commands took; `administration` answers for them, `info` puts it on one page.
//!
//! **Users.** `auth` knows them and who a connection is, `permissions` what each may do. Nothing of a request is read
//! further, and no large one is taken in, before its client has logged in.
//!
//! This layer knows nothing of Raft, the log, or other nodes beyond what [`Node`] tells.

mod acl;
mod commands;
mod connection;
mod introspection;
mod listener;
mod protocol;
mod scan;
mod service;
mod testing;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::net::Tls;
use crate::node::{Node, ReadMode};

pub use acl::auth::User;
pub use acl::permissions::Rule;
pub use commands::login::PasswordHash;
pub use connection::{Ends, serve_connection};
pub use listener::serve;
pub(crate) use listener::serve_bounded;
pub(crate) use protocol::{line, resp};
pub use service::counters::Counters;
#[cfg(any(test, feature = "fuzzing"))]
pub use testing::fuzzing;
#[cfg(feature = "measuring")]
pub use testing::measuring;

use acl::auth;
use introspection::administration;
use service::{budget, pins, registry, settings, slowlog, stats};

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

/// What all connections of a node share.
#[derive(Debug)]
pub struct Service {
    node: Node,
    options: Options,
    counters: Counters,
    settings: settings::Settings,
    commands: stats::CommandStats,
    clients: Arc<registry::Registry>,
    slowlog: Mutex<slowlog::Slowlog>,
    snapshots: administration::Snapshots,
    budget: budget::Budget,
    users: Arc<auth::Users>,
    cursors: Mutex<scan::Cursors>,
    pins: Arc<pins::Pins>,
    started: Instant,
}

impl Service {
    /// The service of this node.
    pub fn new(node: Node, mut options: Options) -> Arc<Service> {
        Arc::new(Service {
            users: Arc::new(auth::Users::new(options.users.take())),
            pins: pins::Pins::new(node.clone(), options.buffered_max_bytes / 2),
            node,
            settings: settings::Settings::new(&options),
            budget: budget::Budget::new(options.buffered_max_bytes),
            options,
            counters: Counters::default(),
            commands: stats::CommandStats::new(),
            clients: Arc::default(),
            slowlog: Mutex::new(slowlog::Slowlog::new()),
            snapshots: administration::Snapshots::default(),
            cursors: Mutex::default(),
            started: Instant::now(),
        })
    }

    /// What has happened so far, for INFO and metrics.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// The options it was made with.
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// What all connections together hold of requests and replies, beyond a small allowance for each, in bytes.
    /// Includes the memory that unread replies pin.
    pub fn buffered_bytes(&self) -> u64 {
        self.budget.used() as u64 + self.pinned_bytes()
    }

    /// The bytes of old views and shared values that unread replies keep alive.
    pub(crate) fn pinned_bytes(&self) -> u64 {
        self.pins.bytes() as u64
    }

    /// The number of connections that were closed to release pinned memory.
    pub(crate) fn evicted_readers(&self) -> u64 {
        self.pins.evictions()
    }

    /// `[auth]` was read again: these are the users from now on, also for the connections that are there.
    pub fn set_users(&self, users: Option<Vec<User>>) {
        self.users.replace(users);
    }

    fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    fn slowlog(&self) -> MutexGuard<'_, slowlog::Slowlog> {
        lock(&self.slowlog)
    }
}

/// Nothing panics while it holds one of these locks; if it did, what is inside would still be whole.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
