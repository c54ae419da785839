//! INFO: this node's statistics under Redis's names. Unknown values are omitted, and a counter of something that
//! raftline never does is 0, because monitors fail without it.

use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use crate::base::discard::pending_discards;
use crate::kv::{DatabaseSize, DbIndex};
use crate::node::{Status, TopicKind};

use super::memory::{info_fields, max_memory, part_bytes};
use super::pages::{last_save, leader_address, replicas_shown};
use crate::base::address::split_address;
use crate::base::platform::{ProcessStats, machine_memory_bytes};
use crate::base::words::printable;
use crate::client::Service;
use crate::client::commands::login::IDENTITY;
use crate::client::protocol::REDIS_VERSION;
use crate::client::service::registry::Client;

/// The sections of INFO, in their order: name, title, lines.
type Section = (&'static str, &'static str, Lines);

#[derive(Clone, Copy)]
enum Lines {
    Common(fn(&Status, &Service) -> Vec<String>),
    /// They depend on how the node presents itself to the client.
    Personal(fn(&Status, &Service, &Client) -> Vec<String>),
    /// They depend on the client's database.
    InDatabase(fn(&Status, &Service, DbIndex) -> Vec<String>),
}

const SECTIONS: [Section; 13] = [
    ("server", "Server", Lines::Personal(server)),
    ("clients", "Clients", Lines::Common(clients)),
    ("memory", "Memory", Lines::InDatabase(memory)),
    ("persistence", "Persistence", Lines::Common(persistence)),
    ("stats", "Stats", Lines::Common(stats)),
    ("replication", "Replication", Lines::Personal(replication)),
    ("cpu", "CPU", Lines::Common(cpu)),
    ("raft", "Raft", Lines::Common(raft)),
    ("commandstats", "Commandstats", Lines::Common(commandstats)),
    ("errorstats", "Errorstats", Lines::Common(errorstats)),
    (STAGES, "Stages", Lines::Common(stages)),
    ("cluster", "Cluster", Lines::Personal(cluster)),
    ("keyspace", "Keyspace", Lines::Common(keyspace)),
];

/// Sections that may be long, and are shown only on request.
const NOT_BY_DEFAULT: [&str; 2] = ["commandstats", STAGES];

/// Omitted even from `INFO all`, whose callers expect Redis's sections.
const STAGES: &str = "stages";

/// As in Redis, it is read only once.
static MACHINE_BYTES: LazyLock<Option<u64>> = LazyLock::new(machine_memory_bytes);

/// Renders the default sections, all of them, or those requested by lowercase name.
pub(crate) fn info(requested: &[String], status: &Status, service: &Service, client: &Client) -> Vec<String> {
    if requested == [IDENTITY] {
        let fields = ["master_replid:", "raft_cluster:", "raft_slots:"];
        let mut lines = [replication(status, service, client), raft(status, service)].concat();
        lines.retain(|line| fields.iter().any(|field| line.starts_with(field)));
        return lines;
    }
    let is_requested = |name: &str| {
        let by_default = !NOT_BY_DEFAULT.contains(&name);
        requested.is_empty() && by_default
            || requested.iter().any(|section| match section.as_str() {
                "all" => name != STAGES,
                "everything" => true,
                "default" => by_default,
                section => section == name,
            })
    };
    let (mut page, db) = (Vec::new(), client.details().db);
    for (name, title, fields) in SECTIONS {
        if is_requested(name) {
            if !page.is_empty() {
                page.push(String::new());
            }
            page.push(format!("# {title}"));
            page.extend(match fields {
                Lines::Common(lines) => lines(status, service),
                Lines::Personal(lines) => lines(status, service, client),
                Lines::InDatabase(lines) => lines(status, service, db),
            });
        }
    }
    page
}

/// INFO while the node loads its data directory. Redis clients wait for as long as they see this.
pub(crate) fn info_while_loading() -> Vec<String> {
    vec!["# Persistence".into(), "loading:1".into()]
}

fn server(status: &Status, service: &Service, client: &Client) -> Vec<String> {
    static EXECUTABLE: LazyLock<String> = LazyLock::new(|| shown(std::env::current_exe().ok().as_ref()));
    let mode = service.mode_name(client);
    let uptime = service.uptime().as_secs();
    vec![
        format!("redis_version:{REDIS_VERSION}"),
        // As in a Redis that was built from a release archive.
        "redis_git_sha1:00000000".into(),
        "redis_git_dirty:0".into(),
        format!("raftline_version:{}", env!("CARGO_PKG_VERSION")),
        format!("redis_mode:{mode}"),
        format!("os:{} {}", std::env::consts::OS, std::env::consts::ARCH),
        format!("arch_bits:{}", usize::BITS),
        format!("process_id:{}", std::process::id()),
        format!("run_id:{:024x}{:016x}", status.node.0, status.incarnation),
        format!("tcp_port:{}", service.options().tcp_port),
        format!("uptime_in_seconds:{uptime}"),
        format!("uptime_in_days:{}", uptime / 86400),
        format!("server_time_usec:{}", service.node.unix_time().as_micros()),
        format!("executable:{}", *EXECUTABLE),
        format!("config_file:{}", shown(service.settings.file.get())),
    ]
}

fn shown(path: Option<&PathBuf>) -> String {
    path.map_or_else(String::new, |path| printable(&path.to_string_lossy()))
}

/// A line with 0 for each name.
fn zeros(names: &str) -> impl Iterator<Item = String> {
    names.split_whitespace().map(|name| format!("{name}:0"))
}

fn cluster(_: &Status, service: &Service, client: &Client) -> Vec<String> {
    vec![format!(
        "cluster_enabled:{}",
        u8::from(service.is_cluster_for(client))
    )]
}

fn clients(status: &Status, service: &Service) -> Vec<String> {
    let (blocking_keys, group_keys) = service.node.blocking_keys();
    vec![
        format!("connected_clients:{}", service.counters().connections()),
        format!("change_feeds:{}", status.feeds),
        format!("maxclients:{}", service.settings.max_connections()),
        format!("blocked_clients:{}", service.clients.blocked()),
        format!("tracking_clients:{}", service.node.tracker().stats().clients),
        format!("pubsub_clients:{}", service.node.broker().subscribers()),
        format!("total_blocking_keys:{blocking_keys}"),
        format!("total_blocking_keys_on_nokey:{group_keys}"),
    ]
}

fn memory(status: &Status, service: &Service, db: DbIndex) -> Vec<String> {
    let resources = service.node.resources();
    let resident_limit = resources.memory_limit_bytes.unwrap_or(0);
    let max = max_memory(service);
    // Programs divide `used_memory` by `maxmemory`, so both have the same unit.
    let (used, unit) = match max.bytes > 0 && !max.counts_memory {
        true => (status.bytes, "data"),
        false => (service.node.cache_counts().memory_bytes, "memory"),
    };
    // They expect `OOM` at 100%, so it is at most what the data can reach within the resident limits.
    let limit = match (max.bytes, resources.headroom_bytes) {
        (0, Some(headroom_bytes)) => used.saturating_add(headroom_bytes).max(1),
        (bytes, Some(headroom_bytes)) if max.counts_memory => {
            used.saturating_add(headroom_bytes).clamp(1, bytes)
        }
        (bytes, _) => bytes,
    };
    let mut section = vec![
        format!("used_memory:{used}"),
        format!("used_memory_human:{}", human(used)),
        format!("used_memory_dataset:{}", status.bytes),
        format!("mem_clients_normal:{}", service.budgeted_bytes()),
        format!("maxmemory:{limit}"),
        format!("maxmemory_human:{}", human(limit)),
        format!(
            "maxmemory_policy:{}",
            service.node.cache_counts().policy_of(db).name()
        ),
        format!("maxmemory_counts:{unit}"),
        format!("maxmemory_setting:{}", max.bytes),
        format!("max_resident_memory:{resident_limit}"),
        format!("lazyfree_pending_objects:{}", pending_discards()),
        format!("used_memory_lua:{}", part_bytes(&resources, "code")),
    ];
    section.extend(info_fields(&resources));
    if let Some(counts) = service.node.script_counts() {
        section.push(format!("number_of_cached_scripts:{}", counts.scripts));
        section.push(format!("number_of_functions:{}", counts.functions));
        section.push(format!("number_of_libraries:{}", counts.libraries));
    }
    if let Some(memory) = Memory::of_this_process() {
        section.extend(resident(&memory, used, part_bytes(&resources, "gaps")));
    }
    if let Some(bytes) = *MACHINE_BYTES {
        section.push(format!("total_system_memory:{bytes}"));
        section.push(format!("total_system_memory_human:{}", human(bytes)));
    }
    section
}

fn resident(memory: &Memory, used_bytes: u64, gap_bytes: u64) -> [String; 8] {
    let percent = 100.0 * used_bytes as f64 / memory.peak_bytes.max(1) as f64;
    // `used_memory` lacks the log and the buffers, which are no fragmentation.
    let allocated_bytes = memory
        .resident_bytes
        .saturating_sub(gap_bytes)
        .max(used_bytes)
        .max(1);
    [
        format!("used_memory_rss:{}", memory.resident_bytes),
        format!("used_memory_rss_human:{}", human(memory.resident_bytes)),
        format!("used_memory_rss_peak:{}", memory.peak_bytes),
        // The peak resident size; Redis reports peak allocation.
        format!("used_memory_peak:{}", memory.peak_bytes),
        format!("used_memory_peak_human:{}", human(memory.peak_bytes)),
        format!("used_memory_peak_perc:{percent:.2}%"),
        format!(
            "mem_fragmentation_ratio:{:.2}",
            memory.resident_bytes as f64 / allocated_bytes as f64
        ),
        format!("mem_fragmentation_bytes:{gap_bytes}"),
    ]
}

fn topics(service: &Service, kind: TopicKind) -> usize {
    service
        .node
        .broker()
        .with_topics(|topics| topics.names(kind).len())
}

/// Formats a size as Redis does: `1.50M`.
fn human(bytes: u64) -> String {
    let mut size = bytes as f64;
    for unit in ["B", "K", "M", "G"] {
        if size < 1024.0 {
            return if unit == "B" {
                format!("{bytes}B")
            } else {
                format!("{size:.2}{unit}")
            };
        }
        size /= 1024.0;
    }
    format!("{size:.2}T")
}

/// The memory usage of this process.
pub(crate) struct Memory {
    pub(crate) resident_bytes: u64,
    /// The peak resident size.
    pub(crate) peak_bytes: u64,
}

impl Memory {
    /// `None` if the operating system does not report it.
    pub(crate) fn of_this_process() -> Option<Memory> {
        let stats = ProcessStats::read();
        Some(Memory {
            resident_bytes: stats.resident_bytes?,
            peak_bytes: stats.peak_resident_bytes?,
        })
    }
}

fn persistence(status: &Status, service: &Service) -> Vec<String> {
    let saves = &service.saves;
    let entries = status.applied.0.saturating_sub(status.snapshot_index.0);
    let result = if saves.last_succeeded() { "ok" } else { "err" };
    let seconds = |time: Option<Duration>| time.map_or(-1, |time| time.as_secs().cast_signed());
    let [current, last] = saves.durations().map(seconds);
    let mut section = vec![
        "loading:0".into(),
        format!(
            "rdb_changes_since_last_save:{}",
            saves.changes(service.node.data_version()).unwrap_or(entries)
        ),
        format!("rdb_bgsave_in_progress:{}", u8::from(saves.in_progress())),
        format!("rdb_last_save_time:{}", last_save(status, service)),
        format!("rdb_last_bgsave_status:{result}"),
        // Redisson then confirms each lock with WAITAOF instead of WAIT.
        format!("aof_enabled:{}", u8::from(service.syncs())),
        format!("aof_rewrite_in_progress:{}", u8::from(saves.in_progress())),
        "aof_rewrite_scheduled:0".into(),
        format!("aof_last_bgrewrite_status:{result}"),
        // A write to the disk that fails ends the process.
        "aof_last_write_status:ok".into(),
        format!("rdb_last_bgsave_time_sec:{last}"),
        format!("rdb_current_bgsave_time_sec:{current}"),
        format!("aof_last_rewrite_time_sec:{last}"),
        format!("aof_current_rewrite_time_sec:{current}"),
        format!("aof_current_size:{}", service.node.resources().log_bytes),
    ];
    section.extend(zeros("async_loading rdb_last_cow_size aof_last_cow_size"));
    section
}

/// The CPU time of this process in seconds; empty if unavailable.
fn cpu(_: &Status, _: &Service) -> Vec<String> {
    let stats = ProcessStats::read_cpu();
    let (Some(user), Some(system)) = (stats.user_cpu, stats.system_cpu) else {
        return vec![];
    };
    vec![
        format!("used_cpu_sys:{:.6}", system.as_secs_f64()),
        format!("used_cpu_user:{:.6}", user.as_secs_f64()),
        "used_cpu_sys_children:0.000000".into(),
        "used_cpu_user_children:0.000000".into(),
    ]
}

fn commandstats(_: &Status, service: &Service) -> Vec<String> {
    let seen = service.commands.seen();
    seen.map(|(name, stat)| format!("cmdstat_{name}:{}", stat.line()))
        .collect()
}

fn errorstats(_: &Status, service: &Service) -> Vec<String> {
    let counts = service.counters().errors_by_name().into_iter();
    counts
        .map(|(code, count)| format!("errorstat_{code}:count={count}"))
        .collect()
}

/// The latency of each write stage in nanoseconds, as a histogram from which programs can compute differences.
fn stages(_: &Status, service: &Service) -> Vec<String> {
    let stages = service
        .node
        .stages()
        .read()
        .map(|(stage, times)| (stage.name(), times));
    stages
        .map(|(stage, times)| format!("stage_{stage}:{times}"))
        .collect()
}

fn stats(status: &Status, service: &Service) -> Vec<String> {
    let (counters, tracking) = (service.counters(), service.node.tracker().stats());
    let redelivery = service.redelivery_counts();
    let [input, output] = counters.bytes_per_second(service.uptime());
    let mut section = vec![
        format!("total_connections_received:{}", counters.connections_received()),
        format!("total_commands_processed:{}", counters.commands()),
        format!(
            "instantaneous_ops_per_sec:{}",
            counters.commands_per_second(service.uptime())
        ),
        format!("rejected_connections:{}", counters.connections_rejected()),
        format!("total_net_input_bytes:{}", counters.bytes_in()),
        format!("total_net_output_bytes:{}", counters.bytes_out()),
        format!("total_error_replies:{}", counters.errors()),
        format!("keyspace_hits:{}", counters.hits()),
        format!("keyspace_misses:{}", counters.misses()),
        format!("pubsub_channels:{}", topics(service, TopicKind::Channel)),
        format!("pubsub_patterns:{}", topics(service, TopicKind::Pattern)),
        format!("pubsubshard_channels:{}", topics(service, TopicKind::Shard)),
        format!("tracking_total_keys:{}", tracking.keys),
        format!("tracking_total_items:{}", tracking.items),
        format!("tracking_total_prefixes:{}", tracking.prefixes),
        format!("expired_keys:{}", status.expired_keys),
        format!("unconfirmed_pops:{}", redelivery.unconfirmed_pops),
        format!("unconfirmed_pop_bytes:{}", redelivery.unconfirmed_bytes),
        format!("redelivered_elements:{}", redelivery.redelivered),
        format!("abandoned_writes:{}", service.node.abandoned_writes().load()),
        format!("evicted_keys:{}", service.node.cache_counts().evicted),
        format!(
            "client_output_buffer_limit_disconnections:{}",
            service.evicted_subscribers()
        ),
        format!("slowlog_len:{}", service.slowlog().len()),
        format!("instantaneous_input_kbps:{:.2}", input / 1024.0),
        format!("instantaneous_output_kbps:{:.2}", output / 1024.0),
        format!("evicted_clients:{}", service.evicted_readers()),
    ];
    section.extend(zeros(
        "sync_full sync_partial_ok sync_partial_err latest_fork_usec total_forks migrate_cached_sockets \
         slave_expires_tracked_keys unexpected_error_replies",
    ));
    section
}

fn replication(status: &Status, service: &Service, client: &Client) -> Vec<String> {
    let replicas = replicas_shown(status, service, client);
    let mut section = vec![format!(
        "role:{}",
        if replicas.is_some() { "master" } else { "slave" }
    )];
    if let Some(replicas) = replicas {
        section.push(format!("connected_slaves:{}", replicas.len()));
        section.extend(replicas.iter().enumerate().map(|(at, (member, progress))| {
            let (host, port) = split_address(&member.client);
            let (offset, lag) = (progress.match_index, progress.silent_ms / 1000);
            format!("slave{at}:ip={host},port={port},state=online,offset={offset},lag={lag}")
        }));
    } else {
        let (host, port) = leader_address(status);
        let link = if status.leader.is_some() { "up" } else { "down" };
        section.push(format!("master_host:{host}"));
        section.push(format!("master_port:{port}"));
        section.push(format!("master_link_status:{link}"));
        // A known leader sends many heartbeats per second.
        let last_io = if status.leader.is_some() { 0 } else { -1 };
        section.push(format!("master_last_io_seconds_ago:{last_io}"));
        section.push("master_sync_in_progress:0".into());
        section.push(format!("slave_repl_offset:{}", status.applied));
        if status.leader.is_none() {
            let seconds = service.node.availability().leaderless().as_secs();
            section.push(format!("master_link_down_since_seconds:{seconds}"));
        }
        section.push("slave_read_only:0".into());
        section.push("connected_slaves:0".into());
    }
    let cluster_id = u128::from_be_bytes(status.cluster_id.unwrap_or_default());
    section.push(format!("master_replid:{cluster_id:040x}"));
    section.push(format!("master_repl_offset:{}", status.commit));
    section.extend(zeros(
        "repl_backlog_active repl_backlog_size repl_backlog_first_byte_offset repl_backlog_histlen",
    ));
    section
}

fn raft(status: &Status, service: &Service) -> Vec<String> {
    let mut lines = vec![
        format!("raft_cluster:{}", status.cluster),
        format!("raft_node:{}", status.node),
        format!("raft_role:{}", status.role.as_str()),
        format!("raft_term:{}", status.term),
        format!("raft_leader:{}", status.leader.unwrap_or_default()),
        format!("raft_commit_index:{}", status.commit),
        format!("raft_last_applied:{}", status.applied),
        format!("raft_first_index:{}", status.first_index),
        format!("raft_last_index:{}", status.last_index),
        format!("raft_snapshot_index:{}", status.snapshot_index),
        format!("raft_members:{}", status.members.len()),
        format!("raft_pending:{}", status.pending),
        format!("raft_leases:{}", status.leases),
        format!("raft_sessions:{}", status.sessions),
        format!("raft_once_tokens:{}", status.tokens),
        format!("raft_state_hash:{:016x}", status.state_hash),
        // STATUS lists them.
        format!("raft_problems:{}", status.problems.len()),
    ];
    lines.extend(
        service
            .node
            .shard()
            .map(|shard| format!("raft_slots:{}", shard.slots)),
    );
    lines.extend(lease_reads(&service.node.resources().lease_reads));
    lines
}

/// The reads in lease mode by their outcome, and the share of the local ones. Nothing before the first such read.
fn lease_reads(counts: &[(String, u64)]) -> Vec<String> {
    let total: u64 = counts.iter().map(|(_, count)| count).sum();
    if total == 0 {
        return vec![];
    }
    let local = counts.iter().find(|(outcome, _)| outcome == "local");
    let percent = 100.0 * local.map_or(0, |(_, count)| *count) as f64 / total as f64;
    let fields = Vec::from_iter(counts.iter().map(|(outcome, count)| format!("{outcome}={count}")));
    vec![
        format!("raft_lease_reads:{}", fields.join(",")),
        format!("raft_local_reads_percent:{percent:.2}"),
    ]
}

fn keyspace(status: &Status, service: &Service) -> Vec<String> {
    let total = DatabaseSize {
        db: DbIndex::ZERO,
        keys: status.keys,
        expiring_keys: status.expiring_keys,
    };
    let sizes = service.node.database_sizes().unwrap_or_else(|| vec![total]);
    // Redis also reports an unknown average as 0.
    let line = |size: &DatabaseSize| {
        format!(
            "db{}:keys={},expires={},avg_ttl=0",
            size.db, size.keys, size.expiring_keys
        )
    };
    sizes.iter().filter(|size| size.keys > 0).map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_human_readable() {
        assert_eq!(human(1023), "1023B");
        assert_eq!(human(1536), "1.50K");
        assert_eq!(human(3 << 40), "3.00T");
    }

    #[test]
    fn lease_reads_are_shown_once_there_are_any() {
        let lines = |local, conflict| lease_reads(&[("local".into(), local), ("conflict".into(), conflict)]);
        assert_eq!(lines(0, 0), [""; 0]);
        assert_eq!(
            lines(2, 1),
            [
                "raft_lease_reads:local=2,conflict=1",
                "raft_local_reads_percent:66.67"
            ]
        );
    }

    #[test]
    fn process_memory_and_cpu_usage_are_reported() {
        let memory = Memory::of_this_process().unwrap();
        assert!(memory.resident_bytes > 0 && memory.peak_bytes >= memory.resident_bytes);
        let status = Status::default();
        let (node, _queue) = crate::node::Node::channel(1);
        let service = Service::new(node, crate::client::Options::default());
        let lines = cpu(&status, &service);
        assert!(lines[0].starts_with("used_cpu_sys:") && lines[1].starts_with("used_cpu_user:"));
    }
}
