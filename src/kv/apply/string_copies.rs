//! The part of the estimate in `copying` for strings that a write edits or returns.
//!
//! An entry keeps each version of a string until its end, for the change feed. A version of a rope shares all but one
//! block with the previous one. Bit commands keep only their last version.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::base::rope::WRITE_OVERHEAD_BYTES;
use crate::kv::commands::strings::Append;
use crate::kv::ops::flags::{EDITS_STRING, RETURNS_OLD_VALUE};
use crate::kv::state::db::FLAT_MAX_BYTES;
use crate::kv::types::value::Text;
use crate::kv::{Db, DbIndex, Mutation, SizeLimits};

/// Adds up the commands of one write.
#[derive(Default)]
pub(super) struct StringCopies<'a> {
    /// The length of each edited string, and how much of it bit commands have copied.
    edited: BTreeMap<(DbIndex, &'a Bytes), (usize, usize)>,
    version_bytes: usize,
    reply_bytes: usize,
}

impl<'a> StringCopies<'a> {
    pub(super) fn add(&mut self, db: Db<'_>, command: &'a Mutation) {
        let Some(key) = command.scope().keys().next() else {
            return;
        };
        self.reply_bytes += match self.edited.get(&(db.index(), key)) {
            // The edit has made it a rope.
            Some(&(len, _)) if len > FLAT_MAX_BYTES && command.has(RETURNS_OLD_VALUE) => len,
            _ => db.flattened_bytes(command),
        };
        let (Mutation::Op(op), true) = (command, command.has(EDITS_STRING)) else {
            return;
        };
        let cost = op.cost(db, false);
        let (len, copied) = self
            .edited
            .entry((db.index(), key))
            .or_insert((db.length(key), 0));
        *len = match command.is::<Append>() {
            true => *len + cost.growth,
            false => cost.growth.max(*len),
        };
        if cost.is_estimate() {
            *copied = (*copied + op.items().max(1) * WRITE_OVERHEAD_BYTES).min(*len);
        } else if *len <= FLAT_MAX_BYTES {
            self.version_bytes += *len;
        } else {
            self.version_bytes += command.size_hint() + WRITE_OVERHEAD_BYTES;
        }
    }

    /// A transaction skips the steps beyond its limits.
    pub(super) fn bytes(&self) -> u64 {
        let limits = SizeLimits::LATEST;
        let copied: usize = self.edited.values().map(|(_, copied)| copied).sum();
        (copied
            + self.version_bytes.min(limits.processed_bytes)
            + self.reply_bytes.min(limits.returned_bytes)) as u64
    }
}

impl Db<'_> {
    /// The length of the rope that the command returns, and so copies. A reply shares any other long string.
    #[inline]
    pub(super) fn flattened_bytes(self, command: &Mutation) -> usize {
        let is_rope = |key: &Bytes| {
            matches!(
                self.get(key).and_then(|record| record.string()),
                Some(Text::Rope(_))
            )
        };
        match command.has(RETURNS_OLD_VALUE) && command.scope().keys().any(is_rope) {
            true => command.reply_bytes(self),
            false => 0,
        }
    }
}
