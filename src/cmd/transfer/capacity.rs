//! Estimates the memory and disk for the data of an import, and compares it with the limits of a cluster or shard.

use std::borrow::Cow;
use std::ops::AddAssign;

use anyhow::{Result, ensure};
use indicatif::HumanBytes;

use super::record::Record;
use super::server::{Cluster, Server, info_field, info_number};
use super::stream::Part;
use crate::cmd::remote::{Reply, request};
use crate::cmd::{say, warn};
use crate::kv::{Item, MemoryEstimate, Score, ValueType, key_overhead_bytes};
use crate::node::{Limit, eviction_target};

/// The resident memory of a node besides its keys: the program, the least log, and the allocator's free blocks.
const PROCESS_BYTES: u64 = 40_000_000;
/// The log, its spare segments and `storage.min_free_space` with the default settings, rounded up.
const DISK_FIXED_BYTES: u64 = 3 << 30;
/// What `limits.max_memory` counts for an element besides its bytes.
const ELEMENT_BYTES: usize = 8;
/// The field of `INFO` for the limit on the data.
const SETTING_FIELD: &str = "maxmemory_setting";

/// A lower bound on what `limits.max_memory` counts for the content of a record.
fn data_bytes(record: &Record) -> u64 {
    let lengths = record.items.iter().map(|item| item.len());
    let bytes: usize = match record.kind {
        ValueType::String => lengths.sum(),
        ValueType::List | ValueType::Set => lengths.map(|length| length + ELEMENT_BYTES).sum(),
        ValueType::Hash => lengths.map(|length| length + ELEMENT_BYTES / 2).sum(),
        ValueType::SortedSet => lengths.step_by(2).map(|length| length + 2 * ELEMENT_BYTES).sum(),
        ValueType::Stream => record.parts.iter().map(Part::value_bytes).sum(),
    };
    bytes as u64
}

/// The resident memory for the content of a record.
fn resident_bytes(record: &Record) -> u64 {
    let mut estimate = MemoryEstimate::default();
    for element in record.items.chunks(record.width()) {
        estimate.add(&match (record.kind, element) {
            (ValueType::String, [string]) => Item::String(borrowed(string)),
            (ValueType::List, [element]) => Item::ListElement(borrowed(element)),
            (ValueType::Set, [member]) => Item::SetMember(borrowed(member)),
            (ValueType::SortedSet, [member, score]) => {
                Item::ScoredMember(borrowed(member), Score::parse(score).unwrap_or_default())
            }
            (ValueType::Hash, [name, value]) => {
                let expiry = record.field_expiries.get(name).map(|time| time.cast_signed());
                Item::Field(borrowed(name), borrowed(value), expiry)
            }
            _ => continue,
        });
    }
    for part in &record.parts {
        estimate.add(&match part {
            Part::Entry(entry) => {
                let fields = entry.fields.iter();
                let fields = fields.map(|(name, value)| (borrowed(&name.0), borrowed(&value.0)));
                Item::Entry(entry.id, fields.collect())
            }
            Part::Group(group) => Item::Group(borrowed(&group.name.0), group.last_delivered_id, None),
            Part::Consumer(it) => Item::Consumer(borrowed(&it.group.0), borrowed(&it.name.0), 0, None),
            Part::Pending(it) => {
                Item::Pending(borrowed(&it.group.0), borrowed(&it.consumer.0), it.id, (0, 0))
            }
            Part::Counters(_) => continue,
        });
    }
    estimate.bytes()
}

fn evicts(info: &Reply) -> bool {
    info_field(info, "maxmemory_policy").is_some_and(|policy| policy != "noeviction")
}

fn borrowed(bytes: &[u8]) -> Cow<'_, [u8]> {
    Cow::Borrowed(bytes)
}

/// The error for keys that do not fit.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(in crate::cmd) struct NoCapacity(String);

/// The memory for keys, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Need {
    /// A lower bound on the data. Small collections can take less memory than that.
    least: u64,
    /// Estimates, for each limit.
    data: u64,
    counted: u64,
    resident: u64,
}

impl AddAssign for Need {
    fn add_assign(&mut self, other: Need) {
        self.least += other.least;
        self.data += other.data;
        self.counted += other.counted;
        self.resident += other.resident;
    }
}

impl Need {
    /// For keys that take this much in Redis. Its encodings differ, so that gives no lower bound.
    pub(super) fn like_redis(bytes: u64) -> Need {
        Need {
            least: 0,
            data: bytes,
            counted: bytes,
            resident: bytes.saturating_add(bytes / 2),
        }
    }

    /// For a chunk of a value. The last one also counts the key.
    pub(super) fn of(chunk: &Record) -> Need {
        let (mut data, mut resident) = (data_bytes(chunk), resident_bytes(chunk));
        let mut counted = if chunk.kind == ValueType::String {
            data
        } else {
            resident
        };
        if !chunk.more {
            counted += chunk.key.len() as u64 + key_overhead_bytes(1, chunk.expires_at_ms.is_some().into());
            data += chunk.key.len() as u64;
            resident += MemoryEstimate::of_key(&chunk.key, chunk.kind);
        }
        Need {
            least: data,
            data,
            counted,
            resident,
        }
    }

    /// What remains once this much has been freed.
    pub(super) fn less(self, bytes: u64) -> Need {
        Need {
            least: self.least.saturating_sub(bytes),
            data: self.data.saturating_sub(bytes),
            counted: self.counted.saturating_sub(bytes),
            resident: self.resident.saturating_sub(bytes),
        }
    }

    /// Prints what a node needs that holds only these keys.
    pub(super) fn report(self, cluster: &Cluster) {
        let memory = PROCESS_BYTES + self.resident;
        // The old snapshot stays until the new one is complete.
        let disk = DISK_FIXED_BYTES + 2 * self.data;
        say(format_args!(
            "each node{} needs about {} of memory for this data, a container of {}, and {} of disk",
            cluster.location(),
            HumanBytes(memory),
            HumanBytes(Limit::container_for(memory)),
            HumanBytes(disk)
        ));
    }

    /// Fails if, by the estimate, the cluster would evict other keys for these.
    pub(super) fn check_no_eviction(self, cluster: &mut Cluster) -> Result<()> {
        let info = cluster.read(request!["INFO", "memory"])?;
        let Some(limit @ 1..) = info_number(&info, "maxmemory").filter(|_| evicts(&info)) else {
            return Ok(());
        };
        let estimate = match info_field(&info, "maxmemory_counts") {
            Some("memory") if info_number(&info, SETTING_FIELD) == Some(limit) => self.counted,
            Some("memory") => self.resident,
            _ => self.data,
        };
        let free = eviction_target(limit).saturating_sub(info_number(&info, "used_memory").unwrap_or(0));
        ensure!(
            estimate <= free,
            NoCapacity(format!(
                "the keys would evict newer ones: they need about {}, and maxmemory leaves {}{}; raise it, or choose \
                 fewer keys with --prefix",
                HumanBytes(estimate),
                HumanBytes(free),
                cluster.location()
            ))
        );
        Ok(())
    }

    /// Fails if the keys cannot fit, and warns if they may not.
    pub(super) fn check(self, cluster: &mut Cluster) -> Result<()> {
        let (info, shard) = (cluster.read(request!["INFO", "memory"])?, cluster.location());
        let stored = match info_field(&info, "maxmemory_counts") {
            Some("memory") => ("maxmemory", SETTING_FIELD, "used_memory", self.counted),
            _ => (
                "limits.max_memory",
                SETTING_FIELD,
                "used_memory_dataset",
                self.data,
            ),
        };
        let resident = (
            "limits.max_resident_memory",
            "max_resident_memory",
            "used_memory_rss",
            self.resident,
        );
        for (name, limit, used, estimate) in [stored, resident] {
            let Some(limit @ 1..) = info_number(&info, limit) else {
                continue;
            };
            let free = |used| HumanBytes(limit.saturating_sub(info_number(&info, used).unwrap_or(0)));
            // A node near its limit gives up a part of the memory that is not data.
            let (at_most, now) = (free("used_memory"), free(used));
            let least = self.least.min(estimate);
            ensure!(
                least <= at_most.0,
                NoCapacity(format!(
                    "the new keys need over {}, and {name} leaves {at_most}{shard}",
                    HumanBytes(least)
                ))
            );
            if estimate > now.0 {
                warn(format_args!(
                    "the keys may not fit: they need about {}, and {name} leaves {now}{shard}",
                    HumanBytes(estimate)
                ));
            } else if evicts(&info) && limit - now.0 + estimate > eviction_target(limit) {
                warn(format_args!(
                    "keys may be evicted: the new ones nearly reach {name}{shard}"
                ));
            }
        }
        Ok(())
    }
}
