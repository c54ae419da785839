//! The record of a split by `raftline split`. Needs feature level 5.
//!
//! The entry that fences a shard also names the new shards, so a second run cannot give the same slots to other nodes.
//! The copies keep the record, which tells a later run that they come from this shard.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::base::slot::SlotRange;
use crate::kv::Store;
use crate::kv::codec::fields::{Malformed, Reader};
use crate::kv::codec::{Field, struct_field};
use crate::kv::keyspace::hash_words;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Split {
    /// The ID of the cluster that is split.
    pub(crate) source: [u8; 16],
    /// Each new shard's slots and the client address of the member that receives its copy, in the order of the slots.
    pub(crate) parts: Vec<(SlotRange, Bytes)>,
    /// Whether every part has served its copy.
    pub(crate) is_complete: bool,
}

struct_field!(Split: source, parts, is_complete);

impl Split {
    /// The start of the problem that the old nodes report. `raftline status` matches on it.
    pub(crate) const COMPLETE: &str = "the split of this shard is complete";

    /// The range that these ranges form in this order. The error names the first gap or overlap.
    pub(crate) fn join(mut ranges: impl Iterator<Item = SlotRange>) -> Result<SlotRange, String> {
        let first = ranges.next().ok_or("a split needs parts")?;
        ranges.try_fold(first, |whole, next| match next.first.checked_sub(whole.last) {
            Some(1) => Ok(SlotRange {
                last: next.last,
                ..whole
            }),
            Some(0) | None => Err(format!("two parts have slot {}", next.first)),
            Some(_) => Err(format!("no part has slots {}-{}", whole.last + 1, next.first - 1)),
        })
    }

    /// The parts, for messages.
    pub(crate) fn describe(&self) -> String {
        let part = |(slots, address): &(SlotRange, Bytes)| format!("{slots} at {}", address.escape_ascii());
        self.parts.iter().map(part).collect::<Vec<_>>().join(", ")
    }
}

/// The contribution of the encoded record to the state hash.
pub(in crate::kv) fn split_weight(encoded: &[u8]) -> u64 {
    match encoded {
        [] => 0,
        _ => hash_words([u64::from_le_bytes(*b"a split\0"), xxh3_64(encoded)]),
    }
}

impl Store {
    /// The split of this cluster or, without one, the split that this cluster comes from.
    pub(crate) fn last_split(&self) -> Option<Split> {
        Reader::new(self.split.clone()).field().ok()
    }

    /// The split of this cluster.
    pub(crate) fn own_split(&self) -> Option<Split> {
        self.last_split()
            .filter(|split| Some(split.source) == self.cluster_id)
    }

    pub(in crate::kv) fn set_split(&mut self, split: &Split) {
        let mut encoded = Vec::new();
        split.encode(&mut encoded);
        self.split = encoded.into();
    }
}
