//! Builds and connects the parts of a node, and stops them in order.

mod founding;

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::FutureExt;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::metrics::metrics;
use super::{Health, Parts, Running, Saver, ServerError, departure, files, memory, resources, startup};
use crate::base::address::is_unspecified;
use crate::base::limits;
use crate::client::{self, Service};
use crate::config::{Config, Member};
use crate::kv::SizeLimits;
use crate::net::{Sockets, Tls};
use crate::node::{self, MachineOptions, Node, NodeError, Pulse, ReadMode};
use crate::raft::{self, Addresses, Membership, Window};
use crate::storage;
use crate::systemd::Watchdog;
use crate::transport::{self, Transport};

/// How long clients may take to read their last replies when the node exits by itself.
const LAST_REPLIES_TIMEOUT: Duration = Duration::from_secs(1);

/// How long clients may take to read their last replies during a graceful stop.
const CLIENT_DRAIN_TIMEOUT: Duration = Duration::from_millis(1500);
/// The capacity of the driver's queue; a connection has at most a few submissions in flight.
const SUBMISSIONS_MAX: usize = 65_536;
/// The minimum timeout of RAFT SNAPSHOT.
const SNAPSHOT_TIMEOUT_MS: u64 = 600_000;
/// A generous bound on what the log encoding adds to a request: names, lengths and time.
const ENTRY_OVERHEAD_BYTES: usize = 64 * 1024;
/// The maximum size of an entry, and of the reply to a forwarded write (an old value, or a transaction's reads). It is
/// independent of this node's `limits.max_request`: a leader may accept larger requests, and its entries must reach
/// this node, or no later entry would ever commit.
const ENTRY_MAX_BYTES: usize = limits::EXECUTION_MAX_BYTES + ENTRY_OVERHEAD_BYTES;
const _: () = assert!(SizeLimits::LATEST.entry_bytes <= ENTRY_MAX_BYTES);
const FRAME_MAX_BYTES: u32 = transport::frame_max_bytes(ENTRY_MAX_BYTES);
const _: () = assert!(
    FRAME_MAX_BYTES as usize > ENTRY_MAX_BYTES,
    "the largest entry fits into a frame"
);
/// Entries accepted and not yet committed, in bytes. Several nodes may each have the largest write in flight.
const UNCOMMITTED_MAX_BYTES: usize = 4 * limits::VALUE_MAX_BYTES;
/// The limit on the committed log if `storage.snapshot_log_bytes` is small.
const LOG_LIMIT_MIN_BYTES: usize = 64 * 1024 * 1024;
/// Entries in flight to one follower, in bytes.
const INFLIGHT_MAX_BYTES: usize = 8 * 1024 * 1024;
/// While other requests to a follower are in flight, the next one waits for this many bytes of entries. At this size,
/// the per-request cost is small compared to that of the payload.
const APPEND_BATCH_BYTES: usize = 64 * 1024;
/// Committed entries applied per event loop iteration, in bytes: about a millisecond's work.
const APPLY_MAX_BYTES: usize = 256 * 1024;
/// A lower `storage.min_free_space` counts as this. Without a reserve, the deletes that could free a full disk would
/// queue behind a write that is waiting for space.
const RESERVE_MIN_BYTES: u64 = 2 * 1024 * 1024;

/// Builds and connects the parts. The listeners are bound, but have accepted nothing yet. Every task spawned here ends
/// when `parts.stop` is cancelled.
pub(super) fn assemble(parts: Parts) -> Running {
    let (config, tls, budget) = (parts.config, parts.tls, parts.budget);
    let (clients, peer, stop) = (parts.clients, parts.peer, parts.stop);
    let (node, queue) = Node::channel(SUBMISSIONS_MAX);
    let service = service(&node, &config, &clients, budget.clients, tls.client.clone());
    files::grow_table(&peer, budget.clients);
    configure(&service, &config);
    let transport = Arc::new(OnceLock::new());
    resources::install(&node, &service, tls.clone());
    let metrics = metrics(&node, &service, &transport, &tls);
    let health = Health::install(&node, &config, tls.clone(), &service, &transport);
    let withdrawal = withdrawal(&config, &service, &transport, config.node.stop_delay);

    let (stop_clients, stop_node) = (CancellationToken::new(), CancellationToken::new());
    let census = client::serve_census(Arc::clone(&service), config.node.id, stop_node.clone());
    tokio::spawn(census);
    let (shared, shutdown) = (Arc::clone(&service), stop_clients.clone());
    let serving = client::serve_bounded(clients, shared, budget.rejected, shutdown);
    let opening = startup::begin(parts.startup.as_ref(), &service, stop_clients.clone());
    let clients = tokio::spawn(opening.then(|_| serving));
    let options = node_options(&config, parts.watchdog, tls.peer);
    let loading = founding::announce_data(&peer, &options);
    let (dir, stopping) = (config.node.data_dir.clone(), stop_node.clone());
    let link_shards = shard_linker(&node, &config, stop_node.clone());
    let saver = Saver::new(&config, &node, &service);
    let saving = saver.clone();
    let started = move |made: Arc<Transport>| {
        saving.into_iter().for_each(Saver::start);
        drop(loading);
        founding::remember_cluster(&made, dir, stopping);
        made.limit_descriptors(budget.peers);
        link_shards(Arc::clone(transport.get_or_init(|| made)));
    };
    let run_node = node_runner(&config, &service, options, peer, started);
    let run = startup::run(parts.startup, service.clone(), queue, stop_node.clone(), run_node);
    // A separate task, because waking the future that the runtime blocks on costs an eventfd write and an epoll call,
    // even from its own thread.
    let run = tokio::spawn(run);
    let clients_end = end_clients(clients, stop_clients.clone());
    let ended = until_ended(run, withdrawal, clients_end, saver.clone(), stop, stop_node);
    Running {
        node,
        service,
        metrics,
        health,
        saver,
        closing: stop_clients,
        ended: Box::pin(ended),
    }
}

/// Returns the function that opens the data directory and runs the node.
fn node_runner(
    config: &Config,
    service: &Arc<Service>,
    mut options: node::Options,
    peer: TcpListener,
    started: impl FnOnce(Arc<Transport>) + Send + 'static,
) -> startup::NodeRunner {
    let watch = memory::watch_start(
        Arc::clone(service),
        config.node.data_dir.clone(),
        config.limits.max_resident_memory,
    );
    Box::new(move |queue, state, stop| {
        if state.is_none() {
            tokio::spawn(stop.clone().run_until_cancelled_owned(watch));
        }
        options.machine.snapshot_state = state;
        node::run(options, peer, queue, stop, started).boxed()
    })
}

/// Returns the function that starts the contact with other shards.
fn shard_linker(
    node: &Node,
    config: &Config,
    stop: CancellationToken,
) -> impl FnOnce(Arc<Transport>) + use<> {
    // On `redis-server`, the passwords can be all that protects the peer port.
    let derived = (config.launch.peer_secret.clone()).filter(|_| !config.listen.allow_plaintext_peers);
    let secret = config.cluster.secret_file.clone().or(derived);
    let (node, seeds) = (node.clone(), config.shard.seeds.clone());
    move |transport| {
        tokio::spawn(stop.run_until_cancelled_owned(node::link_shards(node, transport, seeds, secret)));
    }
}

/// Applies the settings that [`client::Options`] does not hold.
fn configure(service: &Service, config: &Config) {
    service.set_login_timeout(config.auth.login_timeout);
    service.set_keepalive(config.limits.tcp_keepalive);
    service.set_redis_mode(config.redis.mode.unwrap_or_default());
    config.launch.directives.apply(service);
}

async fn end_clients<T>(listener: JoinHandle<T>, stop: CancellationToken) {
    stop.cancel();
    if let Err(error) = listener.await {
        tracing::error!(%error, "the client listener failed");
    }
}

/// The first part of a graceful stop, in which the node is not ready, but still serves or redirects its clients.
fn withdrawal(
    config: &Config,
    service: &Arc<Service>,
    transport: &Arc<OnceLock<Arc<Transport>>>,
    stop_delay: Option<Duration>,
) -> impl Future<Output = ()> + use<> {
    let node = service.node().clone();
    let departure = departure::start(config.node.id, service, transport, stop_delay);
    async move {
        node.begin_to_stop();
        node.transfer_leadership().await;
        departure.await;
        // The node may have been elected meanwhile. The default delay leaves no time for this within `STOP_MAX`.
        if stop_delay.is_some_and(|delay| !delay.is_zero()) {
            node.transfer_leadership().await;
        }
    }
}

/// Waits until the node exits by itself, or stops it gracefully once `stop` is cancelled. `clients_end` closes the
/// client connections.
async fn until_ended(
    mut run: JoinHandle<Result<(), NodeError>>,
    withdrawal: impl Future<Output = ()>,
    clients_end: impl Future<Output = ()>,
    saver: Option<Arc<Saver>>,
    stop: CancellationToken,
    stop_node: CancellationToken,
) -> Result<(), ServerError> {
    // Awaited twice if the node is marked for a rebuild while it is stopping.
    let clients_end = clients_end.shared();
    let mut saved = Ok(());
    let graceful = async {
        stop.cancelled().await;
        withdrawal.await;
        // Do not wait for a client that does not read its replies.
        let _ = timeout(CLIENT_DRAIN_TIMEOUT, clients_end.clone()).await;
        if let Some(saver) = saver {
            saved = saver.finish().await;
        }
        stop_node.cancel();
        std::future::pending::<()>().await;
    };
    let result = tokio::select! {
        result = &mut run => result.unwrap_or_else(|failed| std::panic::resume_unwind(failed.into_panic())),
        () = graceful => Ok(()),
    };
    if let Err(NodeError::Rebuild) = &result {
        // Let the client that requested the rebuild receive its reply.
        let _ = timeout(LAST_REPLIES_TIMEOUT, clients_end).await;
    }
    result.and(saved).map_err(ServerError::from)
}

/// Builds the service of the client port. `max_connections` is what the open file limit allows.
fn service(
    node: &Node,
    config: &Config,
    clients: &Sockets,
    max_connections: usize,
    tls: Option<Tls>,
) -> Arc<Service> {
    let options = client::Options {
        max_connections,
        tls,
        threads: config.limits.client_threads,
        max_request_bytes: to_usize(config.limits.max_request),
        idle_timeout: config.limits.idle_timeout.unwrap_or_default(),
        once_window: config.limits.once_window,
        read_mode: if config.raft.lease_reads {
            ReadMode::Lease
        } else {
            ReadMode::Quorum
        },
        tcp_port: clients.address().map_or(0, |address| address.port()),
        max_pending: config.limits.max_pending,
        max_memory_bytes: config.limits.max_memory.unwrap_or(0),
        request_timeout: config.limits.request_timeout(),
        fsync: config.storage.fsync,
        commits_in_memory: commits_in_memory(config),
        users: config.auth.users.clone(),
        ..client::Options::default()
    };
    Service::new(node.clone(), options)
}

fn node_options(config: &Config, mut watchdog: Watchdog, tls: Option<Tls>) -> node::Options {
    node::Options {
        machine: machine_options(config),
        raft: raft_options(config),
        storage: storage::Options {
            dir: config.node.data_dir.clone(),
            node_id: config.node.id,
            segment_size_bytes: config.storage.segment_size,
            fsync: config.storage.fsync,
        },
        transport: transport::Options {
            frame_max_bytes: FRAME_MAX_BYTES,
            tls,
            ..transport::Options::new(&config.cluster.name, config.node.id)
        },
        membership: first_membership(config),
        pulse: watchdog.interval().map(|interval| Pulse {
            interval: interval / 2,
            beat: Box::new(move || watchdog.ping(Instant::now())),
        }),
    }
}

fn machine_options(config: &Config) -> MachineOptions {
    let execution_time = config.limits.max_execution_time();
    MachineOptions {
        cluster_name: config.cluster.name.clone(),
        cluster_id: None,
        incarnation: 0,
        addresses: own_addresses(config),
        request_timeout_ms: to_ms(config.limits.request_timeout()),
        snapshot_timeout_ms: SNAPSHOT_TIMEOUT_MS.max(to_ms(config.limits.request_timeout())),
        max_pending: config.limits.max_pending,
        max_memory_bytes: config.limits.max_memory.unwrap_or(0),
        min_free_space_bytes: config.storage.min_free_space.max(RESERVE_MIN_BYTES),
        fsync: config.storage.fsync,
        snapshot_log_bytes: config.storage.snapshot_log_bytes(),
        apply_written_bytes: node::APPLY_WRITTEN_BYTES,
        max_feature_level: config.cluster.max_feature_level,
        delivery: config.cluster.delivery.clone(),
        faults_from_stdin: config.launch.faults_from_stdin,
        fixed_snapshot_interval: config.storage.fixed_snapshot_interval,
        scales_log: config.storage.snapshot_log_bytes.is_none() && !config.storage.fixed_snapshot_interval,
        bounds_cache_history: config.launch.bounds_cache_history,
        history: config.storage.history,
        redis_mode: config.redis.mode,
        lease_reads: config.raft.lease_reads,
        commits_in_memory: commits_in_memory(config),
        renames_digest: config.launch.directives.renames.digest(),
        cache_databases: config.cluster.cache_databases,
        delays_stop: config.node.stop_delay.is_some_and(|delay| !delay.is_zero()),
        auto_join: config.cluster.auto_join,
        founds_unanimously: config.cluster.found_unanimously && !config.cluster.auto_join,
        join_secret: config.cluster.secret_file.clone(),
        rejects_peers: config.launch.rejects_peers,
        is_volatile: config.launch.is_volatile,
        skips_feed_history: config.launch.skips_feed_history,
        peer_secret: config.launch.peer_secret.clone(),
        stores_peer_secret: config.launch.stores_peer_secret,
        has_redis_password: config.launch.has_redis_password,
        admits_unproven_peers: config.listen.allow_plaintext_peers,
        priority: config.node.priority,
        slots: config.shard.slots,
        awaits_split: config.shard.await_split,
        runs_abandoned_writes: config.limits.run_abandoned_writes,
        lease_distance_ms: Some(to_ms(config.raft.max_lease_distance)),
        snapshot_state: None,
        disk_wait_ms: to_ms(config.limits.disk_wait()),
        execution_limits: Some((limits::EXECUTION_MAX_BYTES as u64, to_ms(execution_time))),
    }
}

/// A node that runs as `redis-server` may have turned syncing off after the configuration was checked.
fn commits_in_memory(config: &Config) -> bool {
    config.raft.commits_in_memory && config.storage.fsync
}

fn raft_options(config: &Config) -> raft::Options {
    let max_batch_bytes = to_usize(config.raft.max_batch_bytes);
    raft::Options {
        id: config.node.id,
        election_timeout_ms: to_ms(config.raft.election_timeout),
        heartbeat_interval_ms: to_ms(config.raft.heartbeat_interval),
        max_append_bytes: max_batch_bytes.min(transport::FRAME_TARGET_BYTES),
        max_batch_bytes,
        window: Window {
            max_requests: config.raft.max_inflight,
            max_bytes: INFLIGHT_MAX_BYTES,
            gather_bytes: APPEND_BATCH_BYTES,
        },
        max_uncommitted_bytes: UNCOMMITTED_MAX_BYTES,
        max_apply_bytes: APPLY_MAX_BYTES,
        seed: 0,
        promises_lease: config.raft.lease_reads,
        // Rounded up: the lease may be shorter than it must be, not longer.
        max_clock_drift_percent: (config.raft.max_clock_drift * 100.0).ceil() as u64,
        disk_stall_timeout_ms: to_ms(config.raft.disk_stall_timeout),
        max_log_bytes: to_usize(config.storage.snapshot_log_bytes())
            .saturating_mul(4)
            .max(LOG_LIMIT_MIN_BYTES.min(config.launch.log_share_bytes.map_or(usize::MAX, to_usize))),
    }
}

/// This node's addresses as far as the configuration knows them, for the suggested RAFT ADD command.
fn own_addresses(config: &Config) -> Addresses {
    if let Some(member) = config.advertised_member() {
        return addresses(member);
    }
    let reached = |listen: &str| match listen.rsplit_once(':') {
        Some((_, port)) if is_unspecified(listen) => format!("THIS-HOST:{port}"),
        _ => listen.to_owned(),
    };
    Addresses {
        peer: reached(&config.listen.peer),
        client: reached(&config.listen.client),
    }
}

fn first_membership(config: &Config) -> Membership {
    if config.cluster.join {
        return Membership::default();
    }
    let members = &config.cluster.members;
    Membership {
        voters: members.iter().map(|member| member.id).collect(),
        addresses: members
            .iter()
            .map(|member| (member.id, addresses(member)))
            .collect(),
        ..Membership::default()
    }
}

fn addresses(member: &Member) -> Addresses {
    Addresses {
        peer: member.peer.clone(),
        client: member.client.clone(),
    }
}

fn to_usize(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

fn to_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_node_may_be_stopped_while_it_is_marked_to_be_rebuilt() {
        let (stop, stop_node) = (CancellationToken::new(), CancellationToken::new());
        let stopped = stop_node.clone();
        let run = tokio::spawn(async move {
            stopped.cancelled().await;
            Err(NodeError::Rebuild)
        });
        stop.cancel();
        let ended = until_ended(run, async {}, async {}, None, stop, stop_node).await;
        assert!(matches!(ended, Err(ServerError::Node(NodeError::Rebuild))));
    }
}
