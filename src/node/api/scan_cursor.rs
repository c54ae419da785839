//! The format of SCAN cursors, and a node's cache of those that it issued.
//!
//! ```text
//! | 1 | restarts, 2 bits | tag, 6 bits | fingerprint of the anchor, 44 bits |
//! ```
//!
//! The leading 1 distinguishes a cursor from a mistyped number and from the node-local cursors of release 0.1.0.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::base::rng::Rng;
use crate::kv::View;

const FINGERPRINT_BITS: u32 = 44;
const RESTARTS_SHIFT: u32 = 50;
const MARKER_SHIFT: u32 = 52;
const TAGS: u64 = 1 << (RESTARTS_SHIFT - FINGERPRINT_BITS);

/// The factor applied to COUNT, by number of restarts. After one more restart, the step is unlimited.
const COUNT_FACTORS: [u64; 4] = [1, 8, 64, 512];

/// The cache's limits: the number of cursors and the total size of their anchors.
const CACHE_MAX: usize = 65536;
const CACHE_MAX_BYTES: usize = 8 << 20;

/// A cursor other than 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Cursor(u64);

/// What a scan carries from one cursor to the next.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    /// Distinguishes concurrent scans. Scans with the same tag are correct, but search longer.
    tag: u64,
    restarts: usize,
}

impl Progress {
    pub(crate) fn restarted(mut self) -> Progress {
        self.restarts += 1;
        self
    }

    /// The number of keys that a step with this COUNT covers.
    pub(crate) fn step_keys(self, count: u64) -> u64 {
        COUNT_FACTORS
            .get(self.restarts)
            .map_or(u64::MAX, |factor| count.saturating_mul(*factor))
    }
}

impl Cursor {
    pub(crate) fn new(progress: Progress, view: &View, anchor: &[u8]) -> Cursor {
        let Progress { tag, restarts } = progress;
        // The seed keeps two keys from colliding in every scan and in every cluster.
        let seed = view.cluster_id().map_or(0, u128::from_le_bytes) as u64 ^ tag;
        let fingerprint = xxh3_64_with_seed(anchor, seed) >> (u64::BITS - FINGERPRINT_BITS);
        Cursor(
            (1 << MARKER_SHIFT)
                | ((restarts.min(COUNT_FACTORS.len() - 1) as u64) << RESTARTS_SHIFT)
                | (tag << FINGERPRINT_BITS)
                | fingerprint,
        )
    }

    /// Returns `None` for 0, and for other numbers that no node issues. They start a scan.
    pub(crate) fn parse(number: u64) -> Option<Cursor> {
        (number >> MARKER_SHIFT == 1).then_some(Cursor(number))
    }

    pub(crate) fn progress(self) -> Progress {
        Progress {
            tag: (self.0 >> FINGERPRINT_BITS) % TAGS,
            restarts: (self.0 >> RESTARTS_SHIFT) as usize % COUNT_FACTORS.len(),
        }
    }

    pub(crate) fn points_to(self, view: &View, key: &[u8]) -> bool {
        Cursor::new(self.progress(), view, key) == self
    }
}

/// The cursors that this node issued most recently. Its connections share one cache, and its scripts another.
#[derive(Debug, Default)]
pub(crate) struct Cursors {
    anchors: HashMap<Cursor, Bytes>,
    /// The keys of `anchors`, oldest first.
    order: VecDeque<Cursor>,
    bytes: usize,
    /// For each tag, the value of `issued` at its last use, and the anchor then.
    latest: HashMap<u64, (u64, Bytes)>,
    issued: u64,
}

impl Cursors {
    /// Starts a scan with the least recently used of a few random tags. Without the randomness, nodes that have seen
    /// the same scans would all choose the same tag.
    pub(crate) fn start(&self, seed: u64) -> Progress {
        let candidates = Rng::new(seed ^ self.issued)
            .next_u64()
            .to_le_bytes()
            .map(|byte| u64::from(byte) % TAGS);
        let last_use = |tag: &u64| self.latest.get(tag).map(|(issued, _)| *issued);
        Progress {
            tag: candidates.into_iter().min_by_key(last_use).unwrap_or_default(),
            restarts: 0,
        }
    }

    /// Caches a cursor and returns its number.
    pub(crate) fn issue(&mut self, cursor: Cursor, anchor: Bytes) -> u64 {
        self.issued += 1;
        self.latest
            .insert(cursor.progress().tag, (self.issued, anchor.clone()));
        self.bytes += anchor.len();
        match self.anchors.insert(cursor, anchor) {
            Some(replaced) => self.bytes -= replaced.len(),
            None => self.order.push_back(cursor),
        }
        while (self.order.len() > CACHE_MAX || self.bytes > CACHE_MAX_BYTES)
            && let Some(oldest) = self.order.pop_front()
        {
            self.bytes -= self.anchors.remove(&oldest).map_or(0, |anchor| anchor.len());
        }
        cursor.0
    }

    pub(crate) fn anchor(&self, cursor: Cursor) -> Option<Bytes> {
        self.anchors.get(&cursor).cloned()
    }

    /// Returns a key that probably comes shortly before the cursor's anchor.
    pub(crate) fn hint(&self, cursor: Cursor) -> Option<Bytes> {
        self.latest
            .get(&cursor.progress().tag)
            .map(|(_, anchor)| anchor.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_drops_the_oldest_cursors_at_either_limit() {
        for (key_bytes, capacity) in [(1, CACHE_MAX), (4096, CACHE_MAX_BYTES / 4096)] {
            let (mut cursors, anchor) = (Cursors::default(), Bytes::from(vec![b'k'; key_bytes]));
            for number in (0..=capacity as u64).chain([7, 7]) {
                cursors.issue(Cursor(number), anchor.clone());
            }
            assert_eq!(
                (cursors.anchors.len(), cursors.bytes),
                (capacity, capacity * key_bytes)
            );
            assert_eq!(
                [0, 1].map(|number| cursors.anchor(Cursor(number))),
                [None, Some(anchor)]
            );
        }
    }
}
