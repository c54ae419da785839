//! One measurement of the memory that readers pin.
//!
//! Data that has left the store does not return to it. So each pinned byte is counted exactly once if every view is
//! compared with the next newer one, and the newest with the current state. A single value counts once however many
//! replies share it, even if it is still in the store: all such values fit into the one copy that the limit allows.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use super::{Entry, Held};
use crate::kv::View;

/// A unit of memory that several replies can share.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Item {
    View { applied: u64 },
    Value { address: usize },
}

struct Usage {
    bytes: usize,
    references: usize,
}

/// Which reader holds how much.
#[derive(Default)]
pub(super) struct Audit {
    items: HashMap<Item, Usage>,
    by_reader: HashMap<u64, Vec<Item>>,
    bytes: usize,
    largest_bytes: usize,
}

impl Audit {
    /// Takes time in proportion to the pinned memory.
    pub(super) fn new(entries: &[Arc<Entry>], current: Option<&View>) -> Audit {
        let held = entries.iter().filter_map(|entry| match &entry.held {
            Held::View(view) => Some(&**view),
            Held::Values(_) => None,
        });
        let views: BTreeMap<u64, &View> = held.chain(current).map(|view| (view.applied(), view)).collect();
        let mut audit = Audit::default();
        for entry in entries {
            let before = audit.bytes;
            match &entry.held {
                Held::View(view) => {
                    let applied = view.applied();
                    let newer = views.range(applied..).nth(1);
                    let measure = || newer.map_or(0, |(_, newer)| view.unshared_bytes(newer));
                    audit.add(entry.reader.id, Item::View { applied }, measure);
                }
                Held::Values(values) => {
                    for &(address, length) in values {
                        audit.add(entry.reader.id, Item::Value { address }, || length);
                    }
                }
            }
            audit.largest_bytes = audit.largest_bytes.max(audit.bytes - before);
        }
        audit
    }

    fn add(&mut self, reader: u64, item: Item, measure: impl FnOnce() -> usize) {
        let usage = self.items.entry(item).or_insert_with(|| {
            let bytes = measure();
            self.bytes += bytes;
            Usage { bytes, references: 0 }
        });
        usage.references += 1;
        self.by_reader.entry(reader).or_default().push(item);
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The most that a single view or reply pins.
    pub(super) fn largest_bytes(&self) -> usize {
        self.largest_bytes
    }

    /// Subtracts what only this reader holds. Returns `false` if the reader was released before. An older view may keep
    /// part of a released one alive, which the next audit finds.
    pub(super) fn release(&mut self, reader: u64) -> bool {
        let Some(items) = self.by_reader.remove(&reader) else {
            return false;
        };
        for item in items {
            if let Some(usage) = self.items.get_mut(&item) {
                usage.references -= 1;
                if usage.references == 0 {
                    self.bytes -= usage.bytes;
                }
            }
        }
        true
    }
}
