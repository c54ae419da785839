//! Finds how many failures the cluster tolerates, and which settings differ between its members.
//!
//! Each member reports the settings that all should share, so every node can name the same differences.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::commit_mode::commit_warning;
use crate::base::units;
use crate::kv::{DbIndex, Policy};
use crate::node::api::{LastBackup, Protection, RedisMode};
use crate::node::context::{Context, list};
use crate::node::memory::Limit;
use crate::raft::NodeId;
use crate::storage::HISTORY_DEFAULT;
use crate::wire::member::CommonSettings;

/// Machines of one type report slightly different amounts of memory. Limits agree within this part of the largest.
const MEMORY_TOLERANCE: u64 = 10;

/// A key, its value in a report, and how to show that.
type Row = (&'static str, fn(&CommonSettings) -> u64, fn(u64) -> String);

const RESIDENT_MEMORY: &str = "limits.max_resident_memory";
const ROWS: [Row; 8] = [
    (
        "raft.commit_mode",
        |all| all.commits_in_memory.into(),
        |value| if value > 0 { "memory" } else { "disk" }.into(),
    ),
    (
        "raft.read_mode",
        |all| all.lease_reads.into(),
        |value| read_mode(value > 0).into(),
    ),
    (
        "redis.mode",
        |all| all.redis_mode.into(),
        |value| RedisMode::name_of(value).into(),
    ),
    ("storage.history", |all| all.history_ms, duration),
    (RESIDENT_MEMORY, |all| all.max_resident_bytes, limit),
    ("limits.max_memory", |all| all.max_memory_bytes, limit),
    ("limits.max_execution_time", |all| all.max_execution_ms, duration),
    // The new names are secrets, and the admin port needs no login.
    ("rename-command", |all| all.renames_digest, |_| "one list".into()),
];

pub(crate) fn common_settings(cx: &Context) -> CommonSettings {
    let settings = &cx.options;
    CommonSettings {
        lease_reads: settings.lease_reads,
        commits_in_memory: settings.commits_in_memory,
        redis_mode: cx.redis_mode() as u32,
        history_ms: settings.history.unwrap_or(HISTORY_DEFAULT).as_millis() as u64,
        max_resident_bytes: cx.memory.limit().map_or(0, Limit::shown_bytes),
        max_memory_bytes: cx.options.max_memory_bytes,
        max_execution_ms: settings.execution_limits.map_or(0, |(_, ms)| ms),
        renames_digest: settings.renames_digest,
    }
}

pub(crate) fn protection(cx: &Context) -> Protection {
    let caches = Vec::from_iter(cx.store.cache_databases());
    let policy = cx
        .store
        .policy_of(caches.first().copied().unwrap_or(DbIndex::ZERO));
    let others = cx.member_reports();
    let mut members = BTreeMap::from_iter(others.filter_map(|(id, last)| Some((id, last.report.settings?))));
    members.insert(cx.raft.id(), common_settings(cx));
    let differences = Vec::from_iter(ROWS.iter().filter_map(|row| difference(row, &members)));
    Protection {
        failures_tolerated: failures_tolerated(cx),
        delivery: cx.store.delivery_mode().name().into(),
        eviction_policy: (policy != Policy::NoEviction).then(|| policy.name().into()),
        cache_databases: caches.into_iter().map(DbIndex::get).collect(),
        read_mode: read_mode(cx.options.lease_reads).into(),
        commits_in_memory: cx.options.commits_in_memory,
        last_backup: (cx.store.last_backup_ms().filter(|_| !cx.store.is_fenced())).map(|at_ms| LastBackup {
            at_ms,
            age_ms: cx.now.wall_ms.saturating_sub(at_ms),
        }),
        differing_settings: differences.len(),
        warnings: differences.into_iter().chain(commit_warning(cx)).collect(),
    }
}

/// Asks for `redis.mode` while this node has only the default, and a member serves clients that the default rejects.
/// Those clients would otherwise fail only once the last node is upgraded.
pub(crate) fn mode_problem(cx: &Context) -> Option<String> {
    if cx.options.redis_mode.is_some() || cx.store.shard().is_some() {
        return None;
    }
    let mut modes = cx
        .member_reports()
        .filter_map(|(id, last)| Some((id, last.report.settings?.redis_mode)));
    let (id, mode) = modes.find(|(_, mode)| *mode != RedisMode::Standalone as u32)?;
    Some(format!(
        "redis.mode is not set here, so this node rejects Sentinel and Cluster clients, but node {id} runs in mode \
         {}: set redis.mode to \"standalone\", \"sentinel\" or \"cluster\" on all nodes; see \
         docs/operations/upgrade.md",
        RedisMode::name_of(mode.into())
    ))
}

/// A voter counts while it reports, and can store entries.
fn failures_tolerated(cx: &Context) -> u64 {
    let works = |id: &&NodeId| match cx.peers.report(**id) {
        _ if **id == cx.raft.id() => !cx.raft.is_disk_stalled(),
        Some(report) => !(report.disk_stalled || report.diverged || report.stopping),
        None => !cx.peers.is_silent(**id),
    };
    let spare = |voters: &BTreeSet<NodeId>| {
        voters
            .iter()
            .filter(works)
            .count()
            .saturating_sub(voters.len() / 2 + 1)
    };
    let membership = cx.raft.membership();
    let halves = [&membership.voters, &membership.outgoing].into_iter();
    halves
        .filter(|voters| !voters.is_empty())
        .map(spare)
        .min()
        .unwrap_or(0) as u64
}

fn difference((key, get, show): &Row, members: &BTreeMap<NodeId, CommonSettings>) -> Option<String> {
    let mut groups = BTreeMap::<u64, Vec<NodeId>>::new();
    for (id, settings) in members {
        groups.entry(get(settings)).or_default().push(*id);
    }
    let (least, most) = (*groups.first_key_value()?.0, *groups.last_key_value()?.0);
    let tolerance = if *key == RESIDENT_MEMORY {
        most / MEMORY_TOLERANCE
    } else {
        0
    };
    let parts = groups
        .iter()
        .map(|(value, ids)| format!("{} on {}", show(*value), list(ids.iter())));
    (most - least > tolerance).then(|| {
        let parts = Vec::from_iter(parts).join("; ");
        format!("{key} differs between the members ({parts}): give all nodes the same value")
    })
}

fn read_mode(lease_reads: bool) -> &'static str {
    if lease_reads { "lease" } else { "quorum" }
}

fn duration(ms: u64) -> String {
    units::duration(Duration::from_millis(ms))
}

fn limit(bytes: u64) -> String {
    match bytes {
        0 => "none".into(),
        _ if bytes < 1 << 30 => units::size(bytes),
        _ => format!("{:.1}GiB", bytes as f64 / f64::from(1 << 30)),
    }
}
