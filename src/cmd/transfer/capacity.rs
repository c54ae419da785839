//! Compares the data of an import with the memory limits of a cluster or shard.

use anyhow::{Result, ensure};
use indicatif::HumanBytes;

use super::record::Record;
use super::server::{Cluster, Server, info_number};
use super::stream::Part;
use crate::cmd::remote::request;
use crate::cmd::warn;
use crate::kv::ValueType;

/// The resident memory of a key besides its data.
const KEY_BYTES: u64 = 90;
/// What `limits.max_memory` counts for an element besides its bytes.
const ELEMENT_BYTES: usize = 8;

/// A lower bound on what `limits.max_memory` counts for the content of a record.
pub(super) fn data_bytes(record: &Record) -> u64 {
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

/// The memory for new keys, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Need {
    /// A lower bound, for both limits.
    least: u64,
    /// Estimates, for each limit.
    data: u64,
    resident: u64,
}

impl Need {
    /// For keys that take this much in Redis. Its encodings differ, so that gives no lower bound.
    pub(super) fn like_redis(bytes: u64) -> Need {
        Need {
            least: 0,
            data: bytes,
            resident: bytes.saturating_add(bytes / 2),
        }
    }

    pub(super) fn add_key(&mut self, bytes: u64) {
        self.least += bytes;
        self.data += bytes;
        self.resident += bytes + bytes / 2 + KEY_BYTES;
    }

    /// Fails if the keys cannot fit, and warns if they may not.
    pub(super) fn check(self, cluster: &mut Cluster) -> Result<()> {
        let (info, shard) = (cluster.read(request!["INFO", "memory"])?, cluster.location());
        for (name, limit, used, estimate) in [
            ("max_memory", "maxmemory", "used_memory_dataset", self.data),
            (
                "max_resident_memory",
                "max_resident_memory",
                "used_memory_rss",
                self.resident,
            ),
        ] {
            // Without a limit on the data, `maxmemory` repeats the one on resident memory.
            let is_repeated = limit == "maxmemory"
                && info_number(&info, limit) == info_number(&info, "max_resident_memory");
            let Some(limit @ 1..) = info_number(&info, limit).filter(|_| !is_repeated) else {
                continue;
            };
            let free = |used| HumanBytes(limit.saturating_sub(info_number(&info, used).unwrap_or(0)));
            // A node near its limit gives up a part of the memory that is not data.
            let (at_most, now) = (free("used_memory_dataset"), free(used));
            ensure!(
                self.least <= at_most.0,
                "the new keys need over {}, and limits.{name} leaves {at_most}{shard}",
                HumanBytes(self.least)
            );
            if estimate > now.0 {
                warn(format_args!(
                    "the keys may not fit: they need about {}, and limits.{name} leaves {now}{shard}",
                    HumanBytes(estimate)
                ));
            }
        }
        Ok(())
    }
}
