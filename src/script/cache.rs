//! A bounded cache of compiled code.

use std::collections::{BTreeMap, VecDeque};

/// Twice what Redis keeps of the scripts from `EVAL`. An application with more generates them.
const ITEMS_MAX: usize = 1000;

/// Evicts the oldest item that was not used again since it was last examined, so generated scripts displace each other.
pub(super) struct Cache<K, V> {
    /// Each with whether it was used.
    items: BTreeMap<K, (V, bool)>,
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

    pub(super) fn get(&mut self, key: K) -> Option<&V> {
        let (item, is_used) = self.items.get_mut(&key)?;
        *is_used = true;
        Some(item)
    }

    /// An item that replaces another takes over its age and size. One that exceeds the bound stays until the next.
    pub(super) fn insert(&mut self, key: K, item: V, bytes: usize) {
        if self.items.insert(key, (item, false)).is_none() {
            self.bytes += bytes;
            self.evict(0);
            self.sizes.push_back((key, bytes));
        }
    }

    pub(super) fn set_max_bytes(&mut self, max_bytes: usize) {
        self.max_bytes = max_bytes;
        self.evict(1);
    }

    pub(super) fn clear(&mut self) {
        *self = Cache::new(self.max_bytes);
    }

    /// Leaves at least `kept` of the items in `sizes`.
    fn evict(&mut self, kept: usize) {
        while (self.items.len() > ITEMS_MAX || self.bytes > self.max_bytes)
            && self.sizes.len() > kept
            && let Some((oldest, bytes)) = self.sizes.pop_front()
        {
            if (self.items.get_mut(&oldest)).is_some_and(|(_, is_used)| std::mem::take(is_used)) {
                self.sizes.push_back((oldest, bytes));
            } else {
                self.items.remove(&oldest);
                self.bytes -= bytes;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_item_in_use_outlasts_any_number_of_others() {
        let mut cache = Cache::new(100);
        for key in 0..5000 {
            cache.insert(key, (), 10);
            assert!(cache.get(0).is_some() && cache.bytes() <= 100);
        }
        cache.set_max_bytes(0);
        assert!(cache.get(0).is_some() && cache.bytes() == 10);
    }
}
