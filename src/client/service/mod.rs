//! The state that all connections of a node share.
//!
//! Two services share nothing, and every clock that decides something is Tokio's. With a seed, and on a paused runtime
//! with one thread, a service therefore repeats its behaviour, except where it uses a background thread.

pub(super) mod audit;
pub(super) mod budget;
pub(super) mod counters;
pub(super) mod denials;
mod handshakes;
mod history;
mod monitors;
pub(super) mod options;
pub(super) mod pauses;
pub(super) mod pins;
pub(super) mod proxies;
pub(super) mod quantum;
pub(super) mod receipts;
pub(super) mod registry;
mod replicas;
pub(super) mod saves;
pub(super) mod settings;
pub(super) mod sharing;
pub(super) mod slowlog;
pub(super) mod stats;
mod stored_users;
pub(super) mod traffic;

use std::hash::{BuildHasher, Hasher, RandomState};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use tokio::sync::{Notify, Semaphore, SemaphorePermit};
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use crate::base::lock;
use crate::base::rng::Rng;
use crate::client::acl::auth::{User, Users};
use crate::client::scan;
use crate::kv::RedeliveryCounts;
use crate::net::LogLimit;
use crate::node::{Node, RedisMode};
use counters::Counters;
use options::Options;

/// The total size of the large writes that a node has in flight, unless a single one is larger.
const LARGE_WRITES_MAX_BYTES: u32 = 16 << 20;

/// The threads that large reads may use, and likewise those that measure compressed payloads.
const BACKGROUND_THREADS_MAX: usize = 2;

/// The state that all connections of a node share.
#[derive(Debug)]
pub struct Service {
    pub(super) node: Node,
    pub(super) options: Options,
    pub(super) counters: Counters,
    pub(super) settings: settings::Settings,
    pub(super) commands: Arc<stats::CommandStats>,
    pub(super) clients: Arc<registry::Registry>,
    pub(super) monitors: monitors::Monitors,
    slowlog: Mutex<slowlog::Slowlog>,
    pub(crate) saves: saves::Saves,
    pub(crate) replicas: replicas::Replicas,
    pub(crate) proxies: proxies::ConnectedProxies,
    pub(super) history: history::HistoryServer,
    pub(super) budget: budget::Budget,
    /// What connections hold beyond [`LARGE_BYTES`](crate::base::limits::LARGE_BYTES).
    pub(super) large_requests: budget::Budget,
    large_writes: Semaphore,
    /// Paces large reads. `pins` bounds and reports their replies.
    pub(super) large_replies: budget::Budget,
    /// Bounds the threads and the memory of the large replies that are being built.
    pub(super) large_reads: Arc<Semaphore>,
    /// Bounds the threads that measure compressed payloads, each of which holds one decompressed string.
    pub(super) measurements: Arc<Semaphore>,
    /// Bounds the threads that encode the replies to SYNC.
    pub(super) dumps: Arc<Semaphore>,
    pub(super) sharing: sharing::Sharing,
    /// What pipelines have reserved for the replies to their requests in flight.
    pub(super) reserved_replies: budget::Budget,
    pub(super) contenders: quantum::Contenders,
    pub(super) handshakes: handshakes::Handshakes,
    pub(super) users: Arc<Users>,
    failed_logins: audit::FailedLogins,
    pub(super) denials: denials::Denials,
    login_timeout: Mutex<Duration>,
    redis_mode: OnceLock<RedisMode>,
    pub(super) cursors: Mutex<scan::Cursors>,
    pub(super) slot_counts: scan::slots::SlotCounts,
    pub(super) pins: Arc<pins::Pins>,
    pub(super) receipts: Arc<receipts::Receipts>,
    /// The tasks that pass the unsent pops of ended connections to the node.
    pub(super) unsent_pops: TaskTracker,
    /// A proxy watches without a login, so watches get at most half of the connections.
    pub(super) watches: Semaphore,
    pub(super) link_log: LogLimit,
    pub(super) misdirected_log: LogLimit,
    /// For the rejections of SENTINEL and of CLUSTER.
    pub(super) discovery_logs: [LogLimit; 2],
    pub(super) started: Instant,
    pub(super) pauses: pauses::Pauses,
    /// Replaces the system's random numbers in a simulation.
    seeded: OnceLock<Mutex<Rng>>,
    is_loading: AtomicBool,
    loaded: Notify,
}

impl Service {
    /// Creates the service for a node.
    pub fn new(node: Node, mut options: Options) -> Arc<Service> {
        node.tracker().set_max_bytes(options.buffered_max_bytes / 4);
        let commands = Arc::new(stats::CommandStats::new());
        node.commands().register(commands.clone());
        Arc::new(Service {
            users: Arc::new(Users::new(options.users.take())),
            pins: pins::Pins::new(node.clone(), options.buffered_max_bytes / 2),
            receipts: receipts::Receipts::new(node.clone()),
            unsent_pops: TaskTracker::new(),
            watches: Semaphore::new(options.max_connections.div_ceil(2).min(Semaphore::MAX_PERMITS)),
            link_log: LogLimit::default(),
            misdirected_log: LogLimit::default(),
            discovery_logs: Default::default(),
            settings: settings::Settings::new(&options),
            budget: budget::Budget::new(options.buffered_max_bytes, node.ledger()),
            large_requests: budget::Budget::new(options.buffered_max_bytes / 2, node.ledger()),
            large_writes: Semaphore::new(LARGE_WRITES_MAX_BYTES as usize),
            reserved_replies: budget::Budget::new(usize::MAX, node.ledger()),
            large_replies: budget::Budget::new(usize::MAX, node.ledger()),
            large_reads: Arc::new(Semaphore::new(BACKGROUND_THREADS_MAX)),
            measurements: Arc::new(Semaphore::new(BACKGROUND_THREADS_MAX)),
            dumps: Arc::new(Semaphore::new(BACKGROUND_THREADS_MAX)),
            sharing: sharing::Sharing::default(),
            counters: Counters::new(node.commands().lookups().clone()),
            node,
            contenders: quantum::Contenders::default(),
            handshakes: handshakes::Handshakes::new(),
            options,
            commands,
            clients: Arc::default(),
            monitors: monitors::Monitors::default(),
            slowlog: Mutex::new(slowlog::Slowlog::new()),
            saves: saves::Saves::default(),
            replicas: replicas::Replicas::default(),
            proxies: proxies::ConnectedProxies::default(),
            history: history::HistoryServer::new(),
            cursors: Mutex::default(),
            slot_counts: scan::slots::SlotCounts::default(),
            failed_logins: audit::FailedLogins::default(),
            denials: denials::Denials::default(),
            login_timeout: Mutex::default(),
            redis_mode: OnceLock::new(),
            started: Instant::now(),
            pauses: pauses::Pauses::default(),
            seeded: OnceLock::new(),
            is_loading: AtomicBool::new(false),
            loaded: Notify::new(),
        })
    }

    /// Waits until a large write of this size may be submitted. Callers are served in order. They wait in their
    /// connections, so that they do not queue ahead of small writes in the log or fill the leader's limit on
    /// uncommitted entries. For the same reason, they wait here while the log is ahead of its rate.
    pub(super) async fn admit_large_write(&self, bytes: usize) -> Option<SemaphorePermit<'_>> {
        // With little free memory, each byte takes several permits.
        let weight = (LARGE_WRITES_MAX_BYTES as usize).div_ceil(self.large_requests.unpaced_bytes().max(1));
        let permits = u32::try_from(bytes.saturating_mul(weight)).unwrap_or(u32::MAX);
        let permit = self
            .large_writes
            .acquire_many(permits.min(LARGE_WRITES_MAX_BYTES))
            .await;
        if let ahead_ms @ 1.. = self.node.ledger().log_ahead_ms() {
            tokio::time::sleep(std::time::Duration::from_millis(ahead_ms)).await;
            self.node.ledger().on_paced(ahead_ms);
        }
        permit.ok()
    }

    pub(crate) fn node(&self) -> &Node {
        &self.node
    }

    /// Makes the random replies and the cursors of SCAN repeatable. Only the first call has an effect.
    pub(crate) fn set_seed(&self, seed: u64) {
        self.seeded.get_or_init(|| Mutex::new(Rng::new(seed)));
    }

    /// A number that is unpredictable, unless the service has a seed.
    pub(super) fn random(&self) -> u64 {
        match self.seeded.get() {
            Some(rng) => lock(rng).next_u64(),
            None => RandomState::new().build_hasher().finish(),
        }
    }

    /// While this is set, the commands that Redis rejects during a load get `LOADING`, including `PING`.
    pub(crate) fn set_loading(&self, is_loading: bool) {
        self.is_loading.store(is_loading, Ordering::Release);
        self.loaded.notify_waiters();
    }

    #[inline]
    pub(crate) fn is_loading(&self) -> bool {
        self.is_loading.load(Ordering::Acquire)
    }

    pub(crate) async fn until_loaded(&self) {
        let loaded = self.loaded.notified();
        if self.is_loading() {
            loaded.await;
        }
    }

    /// The counters for INFO and metrics.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// The options that the service was created with.
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// The bytes of requests and replies that connections hold beyond their allowances, including pinned memory
    /// and tracked keys.
    pub fn buffered_bytes(&self) -> u64 {
        self.budgeted_bytes() + self.pinned_bytes()
    }

    /// Like [`Service::buffered_bytes`], without pinned memory.
    pub(super) fn budgeted_bytes(&self) -> u64 {
        (self.budget.used() + self.large_requests.used() + self.node.tracker().stats().bytes) as u64
    }

    /// The bytes of old views and shared values that unread replies keep alive.
    pub(crate) fn pinned_bytes(&self) -> u64 {
        self.pins.bytes() as u64
    }

    /// The number of connections that were closed to release pinned memory.
    pub(crate) fn evicted_readers(&self) -> u64 {
        self.pins.evictions()
    }

    pub(crate) fn traffic(&self) -> traffic::Traffic {
        traffic::Traffic::of(&self.commands)
    }

    /// As of the node's latest status.
    pub(crate) fn redelivery_counts(&self) -> RedeliveryCounts {
        self.node.redelivery_counts()
    }

    pub(crate) fn evicted_subscribers(&self) -> u64 {
        self.node.broker().evicted()
    }

    /// Replaces the users after a reload of `[auth]`. Also applies to existing connections.
    pub fn set_users(&self, users: Option<Vec<User>>) {
        self.users.replace(users);
        self.clients.wake_blocked();
    }

    /// Sets how long new connections have to log in. Zero, the initial value, means no limit.
    pub(crate) fn set_login_timeout(&self, timeout: Duration) {
        *lock(&self.login_timeout) = timeout;
    }

    /// Sets `limits.tcp_keepalive`, rounded up to the kernel's whole seconds.
    pub(crate) fn set_keepalive(&self, idle: Duration) {
        self.settings
            .set_keepalive_s(idle.as_secs() + u64::from(idle.subsec_nanos() > 0));
    }

    pub(super) fn login_timeout(&self) -> Option<Duration> {
        Some(*lock(&self.login_timeout)).filter(|timeout| !timeout.is_zero())
    }

    /// Sets `redis.mode`, before the first connection. Later calls have no effect.
    pub(crate) fn set_redis_mode(&self, mode: RedisMode) {
        self.redis_mode.get_or_init(|| mode);
    }

    /// A shard needs Cluster clients.
    #[inline]
    pub(crate) fn redis_mode(&self) -> RedisMode {
        match self.node.shard() {
            Some(_) => RedisMode::Cluster,
            None => self.redis_mode.get().copied().unwrap_or_default(),
        }
    }

    /// Behind a proxy, the cluster looks like one server.
    #[inline]
    pub(super) fn redis_mode_for(&self, client: &registry::Client) -> RedisMode {
        if client.is_linked {
            RedisMode::Standalone
        } else {
            self.redis_mode()
        }
    }

    /// Whether INFO and HELLO report a member of a Redis Cluster. The tools take that to mean a shard.
    pub(super) fn is_cluster_for(&self, client: &registry::Client) -> bool {
        self.node.shard().is_some()
            || self.redis_mode_for(client) == RedisMode::Cluster && !client.details().is_tool
    }

    /// The mode that INFO and HELLO report.
    pub(super) fn mode_name(&self, client: &registry::Client) -> &'static str {
        if self.is_cluster_for(client) {
            "cluster"
        } else {
            "standalone"
        }
    }

    /// Whether PUBLISH and PUBSUB cover all members. A Cluster client adds up the replies of the nodes itself.
    #[inline]
    pub(super) fn counts_all_subscribers(&self, client: &registry::Client) -> bool {
        self.redis_mode_for(client) != RedisMode::Cluster
    }

    pub(crate) fn failed_logins(&self) -> &audit::FailedLogins {
        &self.failed_logins
    }

    /// The current limit on connections, which CONFIG SET may have lowered.
    pub(crate) fn max_connections(&self) -> usize {
        self.settings.max_connections()
    }

    /// Whether each write is synced before it is acknowledged.
    pub(super) fn syncs(&self) -> bool {
        self.options.fsync || self.node.sync_switch().is_on()
    }

    pub(super) fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    pub(super) fn slowlog(&self) -> MutexGuard<'_, slowlog::Slowlog> {
        lock(&self.slowlog)
    }
}

// Both are part of the released API. Tokio's channels lack them, but stay consistent after a panic.
impl UnwindSafe for Service {}
impl RefUnwindSafe for Service {}
