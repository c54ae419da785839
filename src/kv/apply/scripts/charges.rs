//! Counts a script's entry against its limits. Only the leader does, so releases may differ in it.
//!
//! The execution budget assumes five copies of what a script stores: in Lua's heap, the write commands, the entry, the
//! state and the feed. The reply, and a command that only removes or moves data, are in at most two buffers at a time,
//! so they count two fifths. The record of each changed key counts too, because it is longer than a short command.

use crate::base::limits::{EXECUTION_MAX_BYTES, EXECUTION_MIN_BYTES, SCRIPT_COPIES};
use crate::kv::apply::encoding::FIXED_FIELDS_BYTES;
use crate::kv::ops::flags::ADDS_NO_DATA;
use crate::kv::{Error, ExecutionBudget, FeatureLevel, Mutation, STEPS_MAX, SizeLimits, err};

const PASSING_COPIES: usize = 2;

/// The record of a change, in the journal and in the feed history. A message takes about as much.
const EVENT_BYTES: usize = 120;

/// The maximum number of keys in all write commands, without an execution budget.
const WRITTEN_KEYS_MAX: usize = 2 * STEPS_MAX;

const ENTRY_UNIT: &str = "bytes of write commands and reply";

pub(super) struct Charges {
    level: FeatureLevel,
    is_slice: bool,
    /// Replaces the fixed limits.
    pub(super) execution: Option<ExecutionBudget>,
    commands: usize,
    keys: usize,
    /// The length of the commands, and what they count.
    length: usize,
    counted_bytes: usize,
}

impl Charges {
    pub(super) fn new(level: FeatureLevel, is_slice: bool) -> Charges {
        Charges {
            level,
            is_slice,
            execution: None,
            commands: 0,
            keys: 0,
            length: 0,
            counted_bytes: 0,
        }
    }

    /// Adds a command that names `keys` keys, and has left `events` changes and messages.
    #[inline]
    pub(super) fn add(&mut self, write: &Mutation, keys: usize, events: usize) -> Result<(), Error> {
        let length = write.size_hint();
        (self.commands, self.keys, self.length) = (self.commands + 1, self.keys + keys, self.length + length);
        if self.execution.is_none() {
            check(self.commands, STEPS_MAX, "write commands")?;
            check(self.keys, WRITTEN_KEYS_MAX, "keys in write commands")?;
        }
        self.counted_bytes += if self.execution.is_some() {
            let copies = if write.has(ADDS_NO_DATA) {
                PASSING_COPIES
            } else {
                SCRIPT_COPIES
            };
            // The allowance for fixed fields would double a short command.
            1 + (copies * (length - FIXED_FIELDS_BYTES) + events * EVENT_BYTES) / SCRIPT_COPIES
        } else {
            length
        };
        Ok(())
    }

    /// Fails if the commands so far and a reply of this length are too large.
    #[inline]
    pub(super) fn check_entry(&self, reply_bytes: usize) -> Result<(), Error> {
        if self.execution.is_none() {
            return self.check_length(self.counted_bytes + reply_bytes);
        }
        self.check_length(self.counted_bytes + reply_bytes / SCRIPT_COPIES * PASSING_COPIES)?;
        check(self.length + reply_bytes, EXECUTION_MAX_BYTES, ENTRY_UNIT)
    }

    /// Fails if an entry of this length, which counts in full, is too large.
    #[inline]
    pub(super) fn check_length(&self, bytes: usize) -> Result<(), Error> {
        self.check_bytes(bytes, SizeLimits::at(self.level).reply_bytes(), ENTRY_UNIT)
    }

    /// `fixed` is the limit without an execution budget.
    #[inline]
    pub(super) fn check_bytes(&self, bytes: usize, fixed: usize, unit: &str) -> Result<(), Error> {
        match self.execution {
            None if self.is_slice => check(bytes, EXECUTION_MIN_BYTES, unit),
            None => check(bytes, fixed, unit),
            Some(budget) if bytes <= budget.bytes() => Ok(()),
            Some(budget) => Err(budget.exceeded(&format!("too many {unit}"))),
        }
    }
}

#[inline]
pub(super) fn check(amount: usize, limit: usize, unit: &str) -> Result<(), Error> {
    if amount <= limit {
        Ok(())
    } else {
        Err(exceeded(limit, unit))
    }
}

#[cold]
pub(super) fn exceeded(limit: usize, unit: &str) -> Error {
    err(format!(
        "the script exceeded the limit of {limit} {unit}; nothing was written"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_stored_counts_less_and_no_entry_exceeds_the_maximum() {
        let text = "x".repeat(10_000);
        for (name, mebibytes, most) in [("DEL", 4, 1041), ("SET k", 4, 418), ("DEL", 1024, 107_085)] {
            let (mut charges, write) = (
                Charges::new(FeatureLevel::LATEST, false),
                Mutation::parse(&format!("{name} {text}")),
            );
            charges.execution = Some(ExecutionBudget::new(mebibytes << 20, 1000));
            let fits = |_: &usize| {
                charges
                    .add(&write, 1, 1)
                    .and_then(|()| charges.check_entry(0))
                    .is_ok()
            };
            assert_eq!((0..1 << 20).take_while(fits).count(), most, "{name}");
        }
    }
}
