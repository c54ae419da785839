//! Replies that are built from the node's status, such as STATUS, RAFT MEMBERS and ROLE.

use std::fmt::Write;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::base::words::{counted, nonzero};
use crate::kv::{Error, Reply, integer};
use crate::node::{LastBackup, Member, MemberProgress, Protection, RedisMode, Role, Status};
use crate::raft::Index;
use crate::storage::HistoryExtent;

use super::info::{Memory, info};
use super::memory::{delay_line, doctor};
use crate::base::address::split_address;
use crate::base::units::timestamp;
use crate::client::commands::discovery::Discovery;
use crate::client::commands::{Page, err};
use crate::client::discovery::{self, Layout, Topology};
use crate::client::protocol::reply::{Response, map, strings, value};
use crate::client::service::{Service, registry::Client};

pub(crate) fn render(page: &Page, status: &Status, service: &Service, client: &Client) -> Response {
    match page {
        Page::Info(sections) => Response::Page(info(sections, status, service, client)),
        Page::Status => strings(overview(status, service, client)).into(),
        Page::Json => value(status.to_json()).into(),
        Page::Members => {
            let members = status.members.iter().map(|member| entry(status, member));
            Response::Reply(Reply::List(members.collect()))
        }
        Page::Role => role(status, service, client).into(),
        Page::Discovery(query) => {
            if let Some(error) = rejection(query, service, client) {
                log_rejection(query, &error, service, client);
                return error.into();
            }
            let topology = Topology::new(status, &client.local_address);
            let layout = |_| Layout::sharded(&service.node.directory().map(), status.node);
            discovery::render(query, &topology, service.node.shard().map(layout))
        }
        Page::Wait { is_synced: true, .. } => synced_reply(presumed_synced(status, service), status, service),
        Page::Wait { .. } => Reply::Integer(replicas(status)).into(),
        Page::LastSave => Reply::Integer(last_save(status, service) as i64).into(),
        Page::MemoryStats => memory_stats(status, service),
        Page::MemoryDoctor => Response::Lines(doctor(status, service)),
    }
}

/// The error for a kind of discovery that the mode does not offer. It begins with the text of a plain Redis, on which
/// libraries match. The tools find the members with CLUSTER in every mode.
pub(super) fn rejection(query: &Discovery, service: &Service, client: &Client) -> Option<Error> {
    let (needed, text, kind) = match query.is_sentinel() {
        true => (RedisMode::Sentinel, "unknown command 'SENTINEL'", "Sentinel"),
        false => (
            RedisMode::Cluster,
            "This instance has cluster support disabled",
            "Cluster",
        ),
    };
    if service.redis_mode_for(client) == needed || !query.is_sentinel() && is_direct_tool(client) {
        return None;
    }
    Some(err(if client.is_linked {
        format!("{text}; behind the proxy, use a plain client")
    } else if service.node.shard().is_some() {
        format!("{text}; a shard serves only Cluster clients")
    } else {
        let mode = kind.to_lowercase();
        format!(
            "{text}; for {kind} clients, set redis.mode to \"{mode}\", or use a plain client with the proxy"
        )
    }))
}

/// Some libraries hide the error. Others only probe, and go on as plain clients, so this is rare.
fn log_rejection(query: &Discovery, error: &Error, service: &Service, client: &Client) {
    let [sentinel, cluster] = &service.discovery_logs;
    let limit = if query.is_sentinel() { sentinel } else { cluster };
    if let Some(suppressed) = limit.allow_per(1, Duration::from_secs(600)) {
        let (client, suppressed) = (&client.address, nonzero(suppressed));
        tracing::info!(%client, suppressed, reply = %error, "a client has asked for the members");
    }
}

fn is_direct_tool(client: &Client) -> bool {
    !client.is_linked && client.details().is_tool
}

/// One member of RAFT MEMBERS: id, role, peer address, client address, match index or nothing.
fn entry(status: &Status, member: &Member) -> Reply {
    let matched = member
        .progress
        .map(|progress| Reply::Integer(progress.match_index.0 as i64));
    let id = i64::try_from(member.id.0).map_or_else(|_| value(member.id.to_string()), Reply::Integer);
    Reply::List(vec![
        id,
        Reply::Text(status.member_role(member).into()),
        value(member.peer.clone()),
        value(member.client.clone()),
        matched.unwrap_or(Reply::Nil),
    ])
}

/// The reply to ROLE, in Redis's format.
fn role(status: &Status, service: &Service, client: &Client) -> Reply {
    let offset = Reply::Integer(status.commit.0 as i64);
    let Some(replicas) = replicas_shown(status, service, client) else {
        let (host, port) = leader_address(status);
        let is_known = status.leader.is_some();
        return Reply::List(vec![
            value("slave"),
            value(host),
            Reply::Integer(port.into()),
            value(if is_known { "connected" } else { "connect" }),
            offset,
        ]);
    };
    let others = replicas.into_iter().map(|(member, progress)| {
        let (host, port) = split_address(&member.client);
        let matched = progress.match_index;
        Reply::List(vec![value(host), value(port), value(matched.to_string())])
    });
    Reply::List(vec![value("master"), offset, Reply::List(others.collect())])
}

/// The responsive members that this node presents as its replicas, or `None` if it presents itself as a replica.
pub(super) fn replicas_shown<'a>(
    status: &'a Status,
    service: &Service,
    client: &Client,
) -> Option<Vec<(&'a Member, MemberProgress)>> {
    /// Followers respond to many heartbeats per second.
    const SILENT_MAX_MS: u64 = 2000;
    let others = status.members.iter().filter(|member| member.id != status.node);
    if service.redis_mode_for(client) == RedisMode::Standalone && !is_direct_tool(client) {
        Some(vec![])
    } else if status.role == Role::Leader {
        let with_progress = others.filter_map(|member| Some((member, member.progress?)));
        Some(
            with_progress
                .filter(|(_, progress)| progress.silent_ms <= SILENT_MAX_MS)
                .collect(),
        )
    } else {
        None
    }
}

/// The Unix time of the newest snapshot or, as in Redis, of process start if there is none.
pub(super) fn last_save(status: &Status, service: &Service) -> u64 {
    if let Some(seconds) = service.saves.written_at_s() {
        return seconds;
    }
    if status.snapshot_ms > 0 {
        return status.snapshot_ms / 1000;
    }
    let began = SystemTime::now().checked_sub(service.uptime());
    let since_epoch = began.and_then(|began| began.duration_since(UNIX_EPOCH).ok());
    since_epoch.unwrap_or_default().as_secs()
}

/// Host and port of the leader for clients; empty and 0 while none is known.
pub(super) fn leader_address(status: &Status) -> (&str, u16) {
    let leader = status
        .members
        .iter()
        .find(|member| Some(member.id) == status.leader);
    let (host, port) = leader.map_or(("", "0"), |leader| split_address(&leader.client));
    (host, port.parse().unwrap_or(0))
}

/// How many followers are known to hold all acknowledged writes. Only the leader can vouch for more than a majority.
fn replicas(status: &Status) -> i64 {
    if status.role != Role::Leader {
        return rest_of_majority(status);
    }
    let others = status.members.iter().filter(|member| member.id != status.node);
    let has_all = |member: &&Member| {
        member
            .progress
            .is_some_and(|progress| progress.match_index >= status.commit)
    };
    rest_of_majority(status).max(others.filter(has_all).count() as i64)
}

/// How many voters form a majority with one more.
pub(super) fn rest_of_majority(status: &Status) -> i64 {
    (status.members.iter().filter(|member| member.voter).count() / 2) as i64
}

/// How many members besides the first have synced all acknowledged writes, without asking the leader.
pub(super) fn presumed_synced(status: &Status, service: &Service) -> i64 {
    match service.options.commits_in_memory {
        true => 0,
        false => rest_of_majority(status),
    }
}

/// The reply to WAITAOF, whose two numbers add up to the members that have synced the writes. Fewer than a majority
/// count as none.
pub(super) fn synced_reply(replicas: i64, status: &Status, service: &Service) -> Response {
    let is_durable = service.syncs() && replicas >= rest_of_majority(status);
    let copies = if is_durable { [1, replicas] } else { [0, 0] };
    Reply::List(copies.map(Reply::Integer).into()).into()
}

/// MEMORY STATS: those of Redis's figures that are known here. The resident size stands for the allocated memory.
fn memory_stats(status: &Status, service: &Service) -> Response {
    let per_key = status.bytes.checked_div(status.keys).unwrap_or(0);
    let mut stats = vec![
        ("keys.count", integer(status.keys)),
        ("keys.bytes-per-key", integer(per_key)),
        ("dataset.bytes", integer(status.bytes)),
        ("clients.normal", integer(service.budgeted_bytes())),
        // No Redis replica can connect.
        ("clients.slaves", integer(0)),
        ("replication.backlog", integer(0)),
    ];
    if let Some(memory) = Memory::of_this_process() {
        let (resident, peak) = (memory.resident_bytes, memory.peak_bytes);
        let percentage = |part: u64, whole: u64| Reply::double(100.0 * part as f64 / whole.max(1) as f64);
        stats.extend([
            ("resident.bytes", integer(resident)),
            ("peak.resident.bytes", integer(peak)),
            ("total.allocated", integer(resident)),
            ("peak.allocated", integer(peak)),
            ("overhead.total", integer(resident.saturating_sub(status.bytes))),
            ("dataset.percentage", percentage(status.bytes, resident)),
            ("peak.percentage", percentage(resident, peak)),
        ]);
    }
    map(stats).into()
}

/// STATUS: a summary of this node and its cluster.
fn overview(status: &Status, service: &Service, client: &Client) -> Vec<String> {
    let leader = match status.leader {
        Some(leader) if leader == status.node => "this node leads".into(),
        Some(leader) => format!("node {leader} leads"),
        None => "no leader is known".into(),
    };
    let counters = service.counters();
    let mut page = vec![
        format!(
            "raftline {} · cluster {} · node {} ({})",
            env!("CARGO_PKG_VERSION"),
            status.cluster,
            status.node,
            status.role.as_str()
        ),
        format!("term {}, {leader}", status.term),
        format!(
            "log: {} to {}, committed {}, applied {}, snapshot {}",
            status.first_index, status.last_index, status.commit, status.applied, status.snapshot_index
        ),
        state_line(status),
        history_line(service.node.history()),
        format!(
            "remembered: {}, {}, {}",
            counted(status.leases, "lease"),
            counted(status.sessions, "session"),
            counted(status.tokens, "token")
        ),
        format!(
            "clients: {} connected, {}, {} waiting for a reply",
            counters.connections(),
            counted(counters.commands(), "command"),
            status.pending
        ),
    ];
    page.extend(deletion_line(service, client));
    page.extend(status.members.iter().map(|member| member_line(status, member)));
    page.push(versions_line(status));
    page.extend(protection_lines(&service.node.protection()));
    let resources = service.node.resources();
    page.extend(delay_line(&resources));
    page.extend(resources.slow_to_accept.iter().map(|node| {
        format!(
            "blocking commands are delayed: node {node} is slow to accept elements; check its link and disk"
        )
    }));
    page.extend(status.problems.is_empty().then(|| "all is well".into()));
    page.extend(
        status
            .problems
            .iter()
            .map(|problem| format!("PROBLEM: {problem}")),
    );
    page
}

fn protection_lines(protection: &Protection) -> Vec<String> {
    let mut lines = vec![format!("protection: {protection}")];
    lines.extend(protection.last_backup.map(|backup| backup.to_string()));
    let overdue = protection.last_backup.and_then(LastBackup::warning);
    let warnings = protection.warnings.iter().chain(&overdue);
    lines.extend(warnings.map(|text| format!("WARNING: {text}")));
    lines
}

fn versions_line(status: &Status) -> String {
    let versions = &status.versions;
    let releases = status
        .members
        .iter()
        .map(|Member { id, .. }| match versions.members.get(id) {
            Some(release) => format!(
                "; node {id} runs {} (up to level {})",
                release.version, release.max_level
            ),
            None => format!("; node {id} has not reported its version"),
        });
    format!(
        "feature level: {}{}",
        versions.level,
        releases.collect::<String>()
    )
}

/// The latest bulk deletion, for a user who may undo it.
fn deletion_line(service: &Service, client: &Client) -> Option<String> {
    let (deletion, user) = (service.node.deletions().latest()?, client.details().user.clone());
    let line = deletion.notice(service.node.unix_time().as_millis() as u64, true);
    line.filter(|_| service.users.may_read_history(&user))
}

fn history_line(extent: Option<HistoryExtent>) -> String {
    let Some(HistoryExtent { earliest, size_bytes }) = extent else {
        return "history: none".into();
    };
    let time = match earliest.time_ms {
        0 => String::new(),
        time_ms => format!(" ({})", timestamp(time_ms)),
    };
    let revision = earliest.last.index.0.max(1);
    format!("history: from revision {revision}{time}, {size_bytes} bytes")
}

fn state_line(status: &Status) -> String {
    if status.applied == Index(0) && status.last_index > Index(0) {
        return "state: in the log; it is applied once a majority confirms what is committed".into();
    }
    format!(
        "state: {} ({} with expiry), {}, hash {:016x}",
        counted(status.keys, "key"),
        status.expiring_keys,
        counted(status.bytes, "byte"),
        status.state_hash
    )
}

fn member_line(status: &Status, member: &Member) -> String {
    let mut line = format!(
        "member {}: {}, clients {}, peers {}",
        member.id,
        status.member_role(member),
        member.client,
        member.peer
    );
    if let Some(progress) = member.progress {
        let behind = status.last_index.0.saturating_sub(progress.match_index.0);
        // Writing to a string cannot fail.
        let _ = write!(
            line,
            ", has {} ({behind} behind), {} in flight",
            progress.match_index, progress.inflight
        );
    }
    line
}
