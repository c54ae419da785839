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
    Copy { entry: usize },
}

/// Bytes by the kind of item.
#[derive(Default)]
struct Totals {
    views: usize,
    values: usize,
    copies: usize,
}

impl Totals {
    fn of(&mut self, item: Item) -> &mut usize {
        match item {
            Item::View { .. } => &mut self.views,
            Item::Value { .. } => &mut self.values,
            Item::Copy { .. } => &mut self.copies,
        }
    }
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
    totals: Totals,
    largest_bytes: usize,
}

impl Audit {
    /// Takes time in proportion to the pinned memory.
    pub(super) fn new(entries: &[Arc<Entry>], current: Option<&View>) -> Audit {
        let held = entries.iter().filter_map(|entry| match &entry.held {
            Held::View(view) => Some(&**view),
            Held::Values(_) | Held::Copy(_) => None,
        });
        let views: BTreeMap<u64, &View> = held.chain(current).map(|view| (view.applied(), view)).collect();
        let mut audit = Audit::default();
        for (n, entry) in entries.iter().enumerate() {
            let before = audit.bytes();
            match &entry.held {
                Held::View(view) => {
                    let applied = view.applied();
                    let newer = views.range(applied..).nth(1);
                    let measure = || newer.map_or(0, |(_, newer)| view.unshared_bytes(newer));
                    audit.add(entry.reader.id, Item::View { applied }, measure);
                }
                Held::Copy(bytes) => audit.add(entry.reader.id, Item::Copy { entry: n }, || *bytes),
                Held::Values(values) => {
                    for &(address, length) in values {
                        audit.add(entry.reader.id, Item::Value { address }, || length);
                    }
                }
            }
            audit.largest_bytes = audit.largest_bytes.max(audit.bytes() - before);
        }
        audit
    }

    fn add(&mut self, reader: u64, item: Item, measure: impl FnOnce() -> usize) {
        let usage = self.items.entry(item).or_insert_with(|| {
            let bytes = measure();
            *self.totals.of(item) += bytes;
            Usage { bytes, references: 0 }
        });
        usage.references += 1;
        self.by_reader.entry(reader).or_default().push(item);
    }

    pub(super) fn bytes(&self) -> usize {
        self.totals.views + self.totals.values
    }

    /// The total of this kind.
    pub(super) fn bytes_like(&self, held: &Held) -> usize {
        match held {
            Held::View(_) => self.totals.views,
            Held::Values(_) => self.totals.values,
            Held::Copy(_) => self.totals.copies,
        }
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
                    *self.totals.of(item) -= usage.bytes;
                }
            }
        }
        true
    }
}
