//! Lets a restore keep only the keys of some slots, and still verify the hash of the whole state.
//!
//! Each other key is built in a scratch state, weighed and dropped, so the memory is that of the kept keys.

use std::collections::BTreeMap;

use crate::base::slot::{SlotRange, key_slot};
use crate::kv::{DbIndex, DbMut, Store};

#[derive(Debug)]
pub(super) struct Part {
    slots: SlotRange,
    /// Whether the current key is in another slot.
    is_foreign: bool,
    scratch: Store,
    pub(super) omitted_keys: u64,
    pub(super) omitted_bytes: u64,
    /// The sum of the omitted keys' weights in each database.
    pub(super) omitted_weights: BTreeMap<DbIndex, u64>,
}

impl Part {
    pub(super) fn new(slots: SlotRange) -> Part {
        Part {
            slots,
            is_foreign: false,
            scratch: Store::new(),
            omitted_keys: 0,
            omitted_bytes: 0,
            omitted_weights: BTreeMap::new(),
        }
    }

    pub(super) fn begin_key(&mut self, key: &[u8]) {
        self.is_foreign = !self.slots.contains(key_slot(key));
    }

    /// Call it once the current key is in its [`destination`].
    pub(super) fn end_key(&mut self, db: DbIndex, key: &[u8]) {
        if self.is_foreign
            && let Some((weight, bytes)) = self.scratch.drop_key(key)
        {
            self.omitted_keys += 1;
            self.omitted_bytes += bytes;
            let sum = self.omitted_weights.entry(db).or_default();
            *sum = sum.wrapping_add(weight);
        }
    }
}

/// Where the current key of database `db` goes.
#[inline]
pub(super) fn destination<'a>(part: Option<&'a mut Part>, store: &'a mut Store, db: DbIndex) -> DbMut<'a> {
    match part {
        Some(part) if part.is_foreign => part.scratch.db_mut(DbIndex::ZERO),
        _ => store.db_mut(db),
    }
}
