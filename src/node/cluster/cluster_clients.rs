//! The programs that have loaded the slots from a node of this deployment, and so follow `MOVED`.
//!
//! Most Cluster clients load the slots on one connection, to any node, and send their commands on others. So a node
//! needs the other nodes' knowledge to recognize them. A program is a hash that the client layer chooses. Entries have
//! no TTL, because some libraries load the slots only when they start. A lost entry costs only a redirection.
//!
//! The client layer also enters the programs that have asked a sentinel, under other hashes.

use std::collections::BTreeMap;
use std::sync::Mutex;

use crate::base::limits::CLUSTER_CLIENTS_MAX;
use crate::base::lock;

/// Each program, with the Unix time in seconds at which it last loaded the slots.
#[derive(Debug, Default)]
pub(crate) struct ClusterClients(Mutex<BTreeMap<u64, u64>>);

impl ClusterClients {
    pub(crate) fn contains(&self, program: u64) -> bool {
        lock(&self.0).contains_key(&program)
    }

    pub(crate) fn list(&self) -> Vec<u64> {
        lock(&self.0).keys().copied().collect()
    }

    /// Adds programs with their times. Beyond the limit, the oldest are forgotten.
    pub(crate) fn extend(&self, programs: impl Iterator<Item = (u64, u64)>) {
        let mut known = lock(&self.0);
        for (program, time) in programs.take(CLUSTER_CLIENTS_MAX) {
            let latest = known.entry(program).or_default();
            *latest = time.max(*latest);
        }
        if let excess @ 1.. = known.len().saturating_sub(CLUSTER_CLIENTS_MAX) {
            let mut by_age = Vec::from_iter(known.iter().map(|(program, time)| (*time, *program)));
            for (_, program) in by_age.select_nth_unstable(excess).0 {
                known.remove(program);
            }
        }
    }

    /// Each program and its time, as two big-endian numbers of 8 bytes.
    pub(in crate::node) fn encode(&self) -> Vec<u8> {
        let known = lock(&self.0);
        let numbers = known.iter().flat_map(|(program, time)| [*program, *time]);
        numbers.flat_map(u64::to_be_bytes).collect()
    }

    /// [`ClusterClients::extend`] with what another node has encoded.
    pub(in crate::node) fn merge(&self, encoded: &[u8]) {
        let pairs = encoded
            .as_chunks()
            .0
            .iter()
            .map(|pair| u128::from_be_bytes(*pair));
        self.extend(pairs.map(|pair| ((pair >> 64) as u64, pair as u64)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_merge_keeps_the_programs_that_loaded_the_slots_last() {
        let (ours, theirs) = (ClusterClients::default(), ClusterClients::default());
        ours.extend((0..CLUSTER_CLIENTS_MAX as u64).map(|program| (program, program + 1)));
        theirs.extend([(0, 9), (5, 0), (u64::MAX, 9)].into_iter());
        ours.merge(&[theirs.encode(), vec![7]].concat());
        assert_eq!(
            [0, 1, 2, 5, u64::MAX].map(|program| ours.contains(program)),
            [true, false, true, true, true]
        );
    }
}
