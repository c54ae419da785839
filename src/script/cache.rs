//! A bounded cache of compiled code.

use std::collections::{BTreeMap, VecDeque};

/// As many as the replicated cache of sources holds.
const ITEMS_MAX: usize = 10_000;

/// Evicts the oldest item first, and never the newest.
pub(super) struct Cache<K, V> {
    items: BTreeMap<K, V>,
    sizes: VecDeque<(K, usize)>,
    bytes: usize,
    max_bytes: usize,
}

impl<K: Ord + Copy, V> Cache<K, V> {
    pub(super) const fn new(max_bytes: usize) -> Self {
        Cache {
            items: BTreeMap::new(),
            sizes: VecDeque::new(),
            bytes: 0,
            max_bytes,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn get(&self, key: K) -> Option<&V> {
        self.items.get(&key)
    }

    /// An item that replaces another takes over its age and size.
    pub(super) fn insert(&mut self, key: K, item: V, bytes: usize) {
        if self.items.insert(key, item).is_some() {
            return;
        }
        self.bytes += bytes;
        while (self.items.len() > ITEMS_MAX || self.bytes > self.max_bytes)
            && let Some((oldest, bytes)) = self.sizes.pop_front()
        {
            self.items.remove(&oldest);
            self.bytes -= bytes;
        }
        self.sizes.push_back((key, bytes));
    }
}
