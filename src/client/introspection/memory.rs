//! The node's memory accounts, for `INFO memory`, `MEMORY DOCTOR` and `STATUS`.

use indicatif::HumanBytes;

use crate::client::Service;
use crate::kv::MaxMemory;
use crate::node::{Resources, Status};

pub(super) fn max_memory(service: &Service) -> MaxMemory {
    let eviction = service.node.cache_counts().eviction;
    eviction.max_memory.or(service.options.max_memory_bytes)
}

/// The fields of `INFO memory` for the state and the accounts.
pub(super) fn info_fields(resources: &Resources) -> impl Iterator<Item = String> {
    resources.memory.iter().flat_map(|report| {
        let parts = report
            .parts
            .iter()
            .map(|(name, bytes)| format!("mem_{name}:{bytes}"));
        std::iter::once(format!("memory_state:{}", report.state)).chain(parts)
    })
}

/// The value of the field `mem_NAME`.
pub(super) fn part_bytes(resources: &Resources, name: &str) -> u64 {
    let mut parts = resources.memory.iter().flat_map(|report| &report.parts);
    parts.find(|(own, _)| own == name).map_or(0, |(_, bytes)| *bytes)
}

/// The line of `STATUS` that says why the leader has recently delayed writes.
pub(super) fn delay_line(resources: &Resources) -> Option<String> {
    let reason = resources.memory.as_ref()?.write_delay.as_ref()?;
    Some(format!("writes are delayed: {reason}"))
}

pub(super) fn doctor(status: &Status, service: &Service) -> Vec<String> {
    let (resources, data) = (service.node.resources(), HumanBytes(status.bytes));
    let mut lines = vec![match resources.memory_bytes.zip(resources.memory_limit_bytes) {
        Some((used, limit)) => format!(
            "This process uses {} of the {} that limits.max_resident_memory allows.",
            HumanBytes(used),
            HumanBytes(limit)
        ),
        None => "This process has no limits.max_resident_memory.".into(),
    }];
    lines.push(match max_memory(service).bytes {
        0 => format!("Keys and values take {data}."),
        limit => format!(
            "Keys and values take {} of the {} that maxmemory allows.",
            HumanBytes(resources.data_bytes),
            HumanBytes(limit)
        ),
    });
    if let Some(report) = &resources.memory {
        let mut parts = Vec::from_iter(report.parts.iter().filter(|(_, bytes)| *bytes > 0));
        parts.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
        let parts = Vec::from_iter(
            parts
                .iter()
                .map(|(name, bytes)| format!("{name} {}", HumanBytes(*bytes))),
        );
        lines.push(format!(
            "Its memory state is {}. The parts are: {}.",
            report.state,
            parts.join(", ")
        ));
    }
    lines.extend(delay_line(&resources));
    lines
}
