//! The programs that have loaded the slots from this node, for the check before a split.
//!
//! Entries have no TTL, because some libraries load the slots only when they start.

use std::collections::BTreeMap;
use std::sync::Mutex;

use crate::base::limits::CLUSTER_CLIENTS_MAX;
use crate::base::lock;

/// Each program, with the Unix time in seconds at which it last loaded the slots.
#[derive(Debug, Default)]
pub(crate) struct SlotLoaders(Mutex<BTreeMap<u64, u64>>);

impl SlotLoaders {
    pub(crate) fn list(&self) -> Vec<u64> {
        lock(&self.0).keys().copied().collect()
    }

    /// Beyond the limit, the oldest is forgotten.
    pub(super) fn add(&self, program: u64, time: u64) {
        let mut known = lock(&self.0);
        known.insert(program, time);
        if known.len() > CLUSTER_CLIENTS_MAX
            && let Some((&oldest, _)) = known.iter().min_by_key(|(_, time)| **time)
        {
            known.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_program_that_has_not_asked_for_longest_is_forgotten() {
        let (loaders, max) = (SlotLoaders::default(), CLUSTER_CLIENTS_MAX as u64);
        (0..max).for_each(|program| loaders.add(program, program));
        [0, max].into_iter().for_each(|program| loaders.add(program, max));
        assert_eq!(loaders.list(), Vec::from_iter([0].into_iter().chain(2..=max)));
    }
}
