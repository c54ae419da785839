//! Records which counters have started again since their deletion, and which numbered fields clients have written
//! again, for `raftline undo`. No node runs this.
//!
//! The history does not show whether a counter numbers any records. [`namesakes`](super::namesakes) finds what the
//! operator must therefore decide.

use std::collections::{BTreeMap, BTreeSet};

use super::since::Outcome;
use crate::kv::DbIndex;
use crate::kv::commands::generic::intent::Intent;
use crate::kv::keyspace::Record;

pub(super) type Name = (DbIndex, Vec<u8>);

/// A key and its field, which is empty for a string.
type Counter = (Name, Vec<u8>);

/// The facts about counters and IDs in the entries after a deletion.
#[derive(Default)]
pub(super) struct IdTrace {
    counters: BTreeSet<Counter>,
    /// How far any of them has counted before an undo has merged it.
    highest: u64,
    /// The deleted fields of each hash that have such a number, and that clients have written again.
    added: BTreeMap<Name, BTreeSet<Vec<u8>>>,
}

impl IdTrace {
    /// Records a command with which a client has changed a key. It must not increment what an undo has restored.
    pub(super) fn add(&mut self, (db, key): (DbIndex, &[u8]), intent: &Intent<'_>, outcome: &Outcome<'_>) {
        let Some((old, current)) = outcome.deleted.zip(outcome.current) else {
            return;
        };
        match intent {
            Intent::Increment { element, .. } => {
                if let Some((_, value)) = count(old, element).zip(count(current, element)) {
                    self.counters.insert(((db, key.into()), element.to_vec()));
                    self.highest = self.highest.max(value);
                }
            }
            Intent::Add(fields) => {
                for field in fields {
                    if self.has_reached(field) && old.hash().is_some_and(|table| table.get(field).is_some()) {
                        self.added
                            .entry((db, key.into()))
                            .or_default()
                            .insert(field.to_vec());
                    }
                }
            }
            _ => {}
        }
    }

    /// The counters that have started again, as keys and fields.
    pub(super) fn counters(&self) -> impl Iterator<Item = &Counter> {
        self.counters.iter()
    }

    /// Whether any of them has counted up to the number that ends this text.
    pub(super) fn has_reached(&self, text: &[u8]) -> bool {
        let digits = text
            .rsplit(|byte| !byte.is_ascii_digit())
            .next()
            .unwrap_or_default();
        parse(digits).is_some_and(|id| (1..=self.highest).contains(&id))
    }

    /// Whether a client has written this deleted field again. It may have left since.
    pub(super) fn has_added(&self, db: DbIndex, key: &[u8], field: &[u8]) -> bool {
        self.added
            .get(&(db, key.into()))
            .is_some_and(|added| added.contains(field))
    }
}

/// The value of a string, or of a field of a hash, if that is a positive number.
fn count(record: &Record, field: &[u8]) -> Option<u64> {
    let value = match record.hash() {
        Some(table) => parse(&table.get(field)?.to_cow()),
        None => parse(record.string()?.flat()?),
    };
    value.filter(|value| *value > 0)
}

fn parse(text: &[u8]) -> Option<u64> {
    str::from_utf8(text).ok()?.parse().ok()
}
