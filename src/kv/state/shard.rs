//! The hash slots that a shard owns, and the check of a request against them. Needs feature level 4.
//!
//! A cluster gets its range once, and can only give it up, so even a stale state is right that a slot is foreign.
//!
//! The ID of a lease or a session is congruent to a slot. No two shards therefore issue the same one, and the commands
//! of a lease can be redirected although they name no key.

use std::collections::BTreeMap;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::databases::weight;
use super::store::state_hash;
use crate::base::slot::{SLOTS, SlotRange};
use crate::kv::codec::fields::{Malformed, Reader};
use crate::kv::codec::{Field, struct_field};
use crate::kv::keyspace::hash_words;
use crate::kv::{Code, DbIndex, Error, Store};

/// The ownership of a cluster that has a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shard {
    pub(crate) slots: SlotRange,
    /// Whether it has given them up.
    pub(crate) is_fenced: bool,
}

struct_field!(Shard: slots, is_fenced);

impl Field for SlotRange {
    fn encode(&self, out: &mut Vec<u8>) {
        (u64::from(self.first), u64::from(self.last)).encode(out);
    }

    fn decode(reader: &mut Reader) -> Result<SlotRange, Malformed> {
        SlotRange::new(reader.number()?, reader.number()?)
            .ok_or_else(|| reader.malformed("invalid range of slots"))
    }
}

impl Shard {
    /// Why a fenced shard serves nothing.
    pub(crate) const FENCED: &str = "this shard is fenced and owns no slots";

    pub(crate) fn owning(slots: SlotRange) -> Shard {
        Shard {
            slots,
            is_fenced: false,
        }
    }

    /// Fails unless these are all one slot of this shard. Returns that slot, if there is any.
    #[inline]
    pub(crate) fn check_slots(self, mut slots: impl Iterator<Item = u16>) -> Result<Option<u16>, Error> {
        match slots.next() {
            Some(first) if slots.any(|slot| slot != first) => Err(Error::custom(
                "CROSSSLOT Keys in request don't hash to the same slot",
            )),
            // The connection adds the owner's address.
            Some(slot) if self.is_fenced || !self.slots.contains(slot) => {
                Err(Error::custom(format!("MOVED {slot}")))
            }
            slot => Ok(slot),
        }
    }

    /// The error for a request without keys.
    pub(crate) fn fenced() -> Error {
        Error::new(Code::ClusterDown, format!("{}; nothing was done", Shard::FENCED))
    }

    /// A number above 0 that identifies it.
    pub(crate) fn to_bits(self) -> u64 {
        1 << 33
            | u64::from(self.is_fenced) << 32
            | u64::from(self.slots.first) << 16
            | u64::from(self.slots.last)
    }

    #[inline]
    pub(crate) fn from_bits(bits: u64) -> Option<Shard> {
        let slots = SlotRange {
            first: (bits >> 16) as u16,
            last: bits as u16,
        };
        (bits > 0).then_some(Shard {
            slots,
            is_fenced: bits >> 32 & 1 == 1,
        })
    }
}

impl Error {
    /// The slot of a `MOVED` that has no address yet.
    pub(crate) fn moved_slot(&self) -> Option<u16> {
        let (_, slot) = self
            .text
            .split_once(' ')
            .filter(|_| self.custom_code() == Some("MOVED"))?;
        slot.parse().ok().filter(|slot| *slot < SLOTS)
    }
}

pub(in crate::kv) fn id_slot(id: u64) -> u16 {
    (id % u64::from(SLOTS)) as u16
}

/// The contribution of a roster to the state hash.
pub(in crate::kv) fn roster_weight(roster: &[u8]) -> u64 {
    match roster {
        [] => 0,
        _ => hash_words([u64::from_le_bytes(*b"a roster"), xxh3_64(roster)]),
    }
}

impl Store {
    /// The other shards of the deployment, as the node has encoded them. Empty until it has, which needs level 5.
    pub(crate) fn roster(&self) -> &Bytes {
        &self.roster
    }

    /// `None` unless the cluster has a range.
    #[inline]
    pub(crate) fn shard(&self) -> Option<Shard> {
        self.settings.shard
    }

    #[inline]
    pub(crate) fn is_fenced(&self) -> bool {
        self.shard().is_some_and(|shard| shard.is_fenced)
    }

    /// Whether this state can become a shard with these slots. A lease's keys could be in any of them.
    pub(crate) fn may_own(&self, slots: SlotRange) -> bool {
        let has_no_keys = self.is_empty() && self.revocable_pops() == 0;
        self.shard().is_none() && self.leases.len() == 0 && (slots == SlotRange::ALL || has_no_keys)
    }

    /// Removes a key of database 0 from a scratch state. Returns its weight and its part of [`Store::bytes`].
    pub(in crate::kv) fn drop_key(&mut self, key: &[u8]) -> Option<(u64, u64)> {
        let record = self.db_mut(DbIndex::ZERO).keys().remove(key)?;
        self.journal.begin_entry(self.settings.events);
        Some((record.weight(key), (key.len() + record.bytes()) as u64))
    }

    /// What [`Store::hash`] would be if each database also had keys whose weights have this sum.
    pub(in crate::kv) fn hash_with(&self, omitted: &BTreeMap<DbIndex, u64>) -> u64 {
        let sum = omitted.iter().fold(self.sum(), |sum, (db, omitted)| {
            let keys = self.databases.get(*db);
            let with = |more: u64| weight(*db, keys.sum().wrapping_add(more), keys.swapped_at);
            sum.wrapping_sub(with(0)).wrapping_add(with(*omitted))
        });
        state_hash(sum, self.time_ms, self.cluster_id)
    }

    /// The highest ID that a lease or a session can have.
    pub(in crate::kv) fn last_id(&self) -> u64 {
        self.applied.saturating_add(self.settings.id_offset)
    }

    /// Moves the IDs of a restored shard, whose index follows the clock, above those of the shards before it.
    pub(crate) fn skip_ids(&mut self) {
        /// IDs then stay exact in a double until 2048, and lead a shard that issues 780 a second.
        const FACTOR: u64 = 64;
        if self.shard().is_some() {
            self.settings.id_offset = self
                .settings
                .id_offset
                .max(self.applied.saturating_mul(FACTOR - 1));
        }
    }

    /// The ID of the lease or the session that this entry creates: its index, unless this is a shard.
    pub(in crate::kv) fn new_id(&mut self, slot: Option<u16>) -> u64 {
        if let Some(shard) = self.shard() {
            let wanted = u64::from(slot.unwrap_or(shard.slots.first));
            let skipped = id_slot(wanted.wrapping_sub(self.last_id()));
            self.settings.id_offset = self.settings.id_offset.saturating_add(skipped.into());
        }
        self.last_id()
    }
}
