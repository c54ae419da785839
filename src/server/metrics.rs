//! Registers the counters of the client and peer ports, and the node's resources, as metrics.

use std::sync::{Arc, OnceLock};

use super::ports::Ports;
use crate::admin::Metrics;
use crate::base::platform::ProcessStats;
use crate::client::Service;
use crate::kv::Code;
use crate::net::Tls;
use crate::node::{MemoryState, Node, Protection, script_reruns};
use crate::script;
use crate::transport::{Counters, Transport};

/// Registers metrics that each read a clone of `$source`. The doc comment is the help text.
macro_rules! register {
    ($metrics:ident, $source:ident; $(#[doc = $help:literal] $kind:ident $name:ident = $value:expr;)*) => {$({
        let $source = $source.clone();
        $metrics.$kind(stringify!($name), $help.trim(), move || $value);
    })*};
}

pub(super) fn metrics(
    node: &Node,
    service: &Arc<Service>,
    transport: &Arc<OnceLock<Arc<Transport>>>,
    tls: &Ports,
) -> Metrics {
    let mut metrics = client_metrics(service);
    register! { metrics, transport;
        /// Peer connections that completed the handshake
        counter peer_connections_opened = peers(&transport, |c| c.connections_opened.load());
        /// Frames received from other nodes
        counter peer_received_frames = peers(&transport, |c| c.frames_in.load());
        /// Frames sent to other nodes
        counter peer_sent_frames = peers(&transport, |c| c.frames_out.load());
        /// Bytes received from other nodes
        counter peer_received_bytes = peers(&transport, |c| c.bytes_in.load());
        /// Bytes sent to other nodes
        counter peer_sent_bytes = peers(&transport, |c| c.bytes_out.load());
        /// Peer messages dropped because there was no connection or the queue was full
        counter peer_sends_dropped = peers(&transport, |c| c.sends_dropped.load());
        /// Rejected handshakes and malformed frames on the peer port
        counter peer_refused = peers(&transport, |c| c.handshakes_refused.load() + c.malformed_frames.load());
        /// Frames from other nodes that failed their checksum
        counter peer_corrupt_frames = transport.get().map_or(0, |transport| transport.corrupt_frames());
    }
    register! { metrics, node;
        /// The cluster feature level that this node has applied
        gauge feature_level = node.published().level().map_or(0, |level| level.0.into());
        /// Writes rejected because their client closed while this node was paused or unreachable
        counter client_abandoned_writes = node.abandoned_writes().load();
        /// Bytes of polls between shards and of their responses, sent and received
        counter shard_directory_bytes = node.directory().bytes.load();
        /// Published messages that another shard has not confirmed, counted once for each such shard
        counter shard_relay_dropped = node.broker().relay().dropped.load();
    }
    let help = "Scripts and function libraries compiled from source";
    metrics.counter("script_compilations", help, script::compilations);
    let help = "Runs of scripts that were discarded and started again";
    metrics.counter("script_reruns", help, script_reruns);
    register! { metrics, tls;
        /// Unix time at which the first certificate in the client port's chain expires; 0 without TLS
        gauge tls_client_expiry_timestamp_seconds = expiry(tls.client.as_ref());
        /// Unix time at which the first certificate in the peer port's chain expires; 0 without TLS
        gauge tls_peer_expiry_timestamp_seconds = expiry(tls.peer.as_ref());
    }
    metrics.stages(Arc::clone(node.stages()));
    let (help, source) = ("Time for which writes have waited on this node", node.clone());
    metrics.durations("write_delay_seconds", help, "reason", move || {
        source.resources().write_delay_ms
    });
    let help = "Reads in lease mode: `local`, or the reason why they needed a round trip";
    let source = node.clone();
    metrics.counters("lease_reads", help, "outcome", move || {
        source.resources().lease_reads
    });
    register_usage(&mut metrics, node, service);
    register_protection(&mut metrics, node);
    register_resources(&mut metrics, node, service);
    metrics
}

/// What clients run and store. No label has a client's text.
fn register_usage(metrics: &mut Metrics, node: &Node, service: &Arc<Service>) {
    register! { metrics, service;
        /// Reads on this node that found their key
        counter keyspace_hits = service.counters().hits();
        /// Reads on this node that did not find their key
        counter keyspace_misses = service.counters().misses();
    }
    let (node, service) = (node.clone(), Arc::clone(service));
    let help = "Executions of each command that has run on this node, also in transactions and scripts";
    metrics.counters("command_calls", help, "command", move || {
        let called = service.traffic().busiest(usize::MAX).into_iter();
        called.map(|called| (called.command, called.calls)).collect()
    });
    metrics.gauges(
        "database_keys",
        "Keys in each database that has any",
        "database",
        move || {
            let sizes = node.database_sizes().into_iter().flatten();
            sizes.map(|size| (size.db.to_string(), size.keys)).collect()
        },
    );
}

fn register_protection(metrics: &mut Metrics, node: &Node) {
    register! { metrics, node;
        /// How many more voters can fail before the quorum is lost
        gauge failures_tolerated = node.protection().failures_tolerated;
        /// Unix time at which the last backup was complete; 0 before the first
        gauge last_backup_timestamp_seconds = node.protection().last_backup.map_or(0, |backup| backup.at_ms / 1000);
        /// Settings that all members should share, and that differ
        gauge differing_settings = node.protection().differing_settings as u64;
    }
    let mut register = |name, help, label, values: fn(Protection) -> Vec<String>| {
        let node = node.clone();
        let read = move || Vec::from_iter(values(node.protection()).into_iter().map(|value| (value, 1)));
        metrics.gauges(name, help, label, read);
    };
    register("delivery", "1 for the delivery in effect", "mode", |all| {
        vec![all.delivery]
    });
    register("read_mode", "1 for this node's raft.read_mode", "mode", |all| {
        vec![all.read_mode]
    });
    let help = "1 for each database whose keys may be evicted; the label can also be `all` or `none`";
    register("evicting", help, "database", |all| match all.eviction_policy {
        None => vec!["none".into()],
        Some(_) if all.cache_databases.is_empty() => vec!["all".into()],
        Some(_) => all.cache_databases.iter().map(u16::to_string).collect(),
    });
}

/// Alerts divide `raftline_bytes` by this, so a limit on memory is converted to that unit.
fn allowed_data_bytes(node: &Node) -> u64 {
    let (limit, counts) = (
        node.resources().data_limit_bytes.unwrap_or(0),
        node.cache_counts(),
    );
    match counts.eviction.max_memory.counts_memory && counts.data_bytes > 0 {
        true => (limit as f64 * counts.data_bytes as f64 / counts.memory_bytes as f64) as u64,
        false => limit,
    }
}

fn register_resources(metrics: &mut Metrics, node: &Node, service: &Arc<Service>) {
    register! { metrics, node;
        /// Memory that counts against limits.max_resident_memory
        gauge memory_bytes = node.resources().memory_bytes.or_else(resident_bytes).unwrap_or(0);
        /// limits.max_resident_memory; 0 without a limit
        gauge memory_limit_bytes = node.resources().memory_limit_bytes.unwrap_or(0);
        /// The raftline_bytes that maxmemory or limits.max_memory allows at the current overhead; 0 without a limit
        gauge data_limit_bytes = allowed_data_bytes(&node);
        /// The part of raftline_bytes that may be evicted
        gauge cache_bytes = node.cache_counts().bytes;
        /// Keys that were evicted
        counter evicted_keys = node.cache_counts().evicted;
        /// Free space on the disk of the data directory
        gauge disk_free_bytes = node.resources().disk_free_bytes.unwrap_or(0);
        /// The size of that disk
        gauge disk_total_bytes = node.resources().disk_total_bytes.unwrap_or(0);
        /// storage.min_free_space: with less free space, the node is low on space
        gauge disk_reserve_bytes = node.resources().disk_reserve_bytes;
    }
    let (for_parts, for_state) = (node.clone(), node.clone());
    let parts = move || for_parts.resources().memory.unwrap_or_default().parts;
    metrics.gauges(
        "memory_part_bytes",
        "Memory by what it is used for",
        "part",
        parts,
    );
    metrics.gauges(
        "memory_state",
        "1 for the memory state that the node is in",
        "state",
        move || {
            let current = for_state.resources().memory.unwrap_or_default().state;
            Vec::from(MemoryState::ALL.map(|state| (state.name().into(), u64::from(state.name() == current))))
        },
    );
    register! { metrics, service;
        /// The limit on client connections that is in effect
        gauge client_connections_limit = service.max_connections() as u64;
    }
    let service = Arc::clone(service);
    metrics.reads(move || service.traffic().reads().clone());
    metrics.process();
}

fn resident_bytes() -> Option<u64> {
    ProcessStats::read().resident_bytes
}

fn expiry(port: Option<&Tls>) -> u64 {
    let expiry = port.and_then(|tls| tls.certificates().expiry());
    expiry.map_or(0, |expiry| expiry.unix_time().unsigned_abs())
}

/// The transport starts after the data directory is loaded. Its counters are 0 until then.
fn peers(transport: &OnceLock<Arc<Transport>>, read: fn(&Counters) -> u64) -> u64 {
    transport.get().map_or(0, |transport| read(transport.counters()))
}

fn client_metrics(service: &Arc<Service>) -> Metrics {
    let mut metrics = Metrics::new();
    register! { metrics, service;
        /// Client connections accepted
        counter client_connections_received = service.counters().connections_received();
        /// Client connections rejected because of limits.max_connections or memory
        counter client_connections_rejected = service.counters().connections_rejected();
        /// Requests read from clients
        counter client_commands = service.counters().commands();
        /// Error replies sent to clients
        counter client_errors = service.counters().errors();
        /// Bytes read from clients
        counter client_received_bytes = service.counters().bytes_in();
        /// Bytes written to clients
        counter client_sent_bytes = service.counters().bytes_out();
        /// Connections closed because of a malformed request or an oversized one that cannot be skipped
        counter client_protocol_errors = service.counters().protocol_errors();
        /// Connections closed after limits.idle_timeout
        counter client_idle_closed = service.counters().idle_closed();
        /// Connections closed because the client did not read its replies
        counter client_stalled = service.counters().stalled();
        /// Connections closed by CLIENT KILL
        counter client_killed = service.counters().killed();
        /// Requests rejected because the shared client buffer limit was reached
        counter client_over_budget = service.counters().over_budget();
        /// BUSY replies: limits.max_pending was reached, or the node was overloaded
        counter client_errors_busy = service.counters().errors_of(Code::Busy);
        /// OOM replies: over maxmemory, limits.max_memory or limits.max_resident_memory
        counter client_errors_oom = service.counters().errors_of(Code::Oom);
        /// UNKNOWNRESULT replies: the outcome did not arrive within limits.request_timeout, or the quorum was lost
        counter client_errors_unknown_result = service.counters().errors_of(Code::UnknownResult);
        /// Logins rejected because of a wrong user name or password
        counter client_auth_failures = service.failed_logins().rejected();
        /// Connections closed after auth.login_timeout
        counter client_login_timeouts = service.failed_logins().timed_out();
        /// Open client connections
        gauge client_connections = service.counters().connections();
        /// Proxies that watch this node
        gauge proxies = service.proxies.list().count();
        /// Bytes of requests and replies buffered by all connections, beyond a small allowance for each
        gauge client_buffered_bytes = service.buffered_bytes();
        /// Old views and shared values that unread replies keep alive; part of client_buffered_bytes
        gauge client_pinned_bytes = service.pinned_bytes();
        /// Connections closed because unread replies pinned too much memory
        counter client_evicted = service.evicted_readers();
        /// Subscribers disconnected because their unread messages took too much memory
        counter client_subscribers_evicted = service.evicted_subscribers();
        /// Recorded pops whose delivery is not confirmed yet
        gauge unconfirmed_pops = service.redelivery_counts().unconfirmed_pops;
        /// The memory of those pops
        gauge unconfirmed_pop_bytes = service.redelivery_counts().unconfirmed_bytes;
        /// Popped elements that were returned to their keys
        counter redelivered_elements = service.redelivery_counts().redelivered;
    }
    metrics
}
