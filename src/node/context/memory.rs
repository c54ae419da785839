//! The process's resident memory against `limits.max_resident_memory`.
//!
//! Deleting keys seldom shrinks the process at once: the allocator keeps the gaps, and fills them with later writes. So
//! at the limit, the data may still grow back to the largest size that this memory has held. If the process grows all
//! the same, that allowance shrinks, and it is gone an eighth above the limit.
//!
//! A copy shares memory with its source until either changes or the state is loaded again. The process therefore counts
//! as at least as large as its state.
//!
//! **Free memory** is what remains below the *ceiling*, 112.5% of the limit, and counts as at least 1/32 of the limit.
//!
//! | Resident memory | Effect |
//! | --- | --- |
//! | 80% of the limit | A cache stops growing. |
//! | 90% | The log and large replies grow by at most twice the free memory per second. A snapshot slows writes. |
//! | 100% | Writes that add data get `OOM`. |
//! | 106.25% | Readers that take half a second are disconnected while they hold over 1/12 of the limit and 8 MiB. |
//! | 109.4% | So is a client that reads nothing of a copied reply for 50 ms. |
//! | 112.5% | A follower stops appending until its snapshot is written. |
//!
//! The applied log and the feed history share a sixth of the limit, of which the log gets three quarters, or 8 MiB if
//! that is more. Both shrink to a quarter as the state grows from 50% to 62.5% of the limit, or when the process
//! reaches 90%.

use crate::base::limits::ALLOCATION_MIN_ONE_IN;
use crate::base::units;
use crate::kv::Store;

/// The share of the limit that the buffers have at most.
const BUFFERS_ONE_IN: u64 = 6;

/// Near the limit, new entries or replies may take half of the free memory in this time.
pub const TURNOVER_MS: u64 = 250;

/// The memory for what a node could do without: the applied log and the feed history.
#[derive(Clone, Copy, Debug)]
pub struct BufferBudget {
    pub log_bytes: usize,
    pub history_bytes: usize,
}

impl BufferBudget {
    /// The full budget: a sixth of the limit.
    pub fn new(limit_bytes: u64) -> BufferBudget {
        BufferBudget::beside(0, limit_bytes)
    }

    /// The budget shrinks to a quarter as the state grows, and gets there before a cache has to give way.
    fn beside(state_bytes: u64, limit_bytes: u64) -> BufferBudget {
        let spare = (limit_bytes / 3 * 2).saturating_sub(state_bytes);
        let total = usize::try_from(spare.clamp(limit_bytes / 24, limit_bytes / BUFFERS_ONE_IN))
            .unwrap_or(usize::MAX);
        BufferBudget {
            log_bytes: total - total / 4,
            history_bytes: total / 4,
        }
    }
}

/// The latest measurement. Without one there is no limit.
#[derive(Debug, Default)]
pub struct ResidentMemory {
    limit_bytes: Option<u64>,
    resident_bytes: u64,
    state_bytes: u64,
    /// Set from the warning until the process is below [`cache_threshold`], so that hovering does not repeat it.
    has_warned: bool,
    /// Set while the process is near its limit.
    peak: Option<Peak>,
    /// The size of the state when the process passed [`cache_threshold`], while it is above it.
    state_at_threshold: Option<u64>,
    /// Whether this node leads, and every quorum includes a follower that has reached its own limit.
    are_followers_full: bool,
    /// Whether the process is near its limit or the followers are full. Every write checks it.
    is_scarce: bool,
}

/// The largest state since the process came near its limit, and the resident memory at that time.
#[derive(Clone, Copy, Debug)]
struct Peak {
    state_bytes: u64,
    resident_bytes: u64,
}

impl ResidentMemory {
    pub fn record(&mut self, resident_bytes: u64, limit_bytes: u64, store: &Store) {
        let state_bytes = store.footprint();
        let resident_bytes = resident_bytes.max(state_bytes);
        (self.resident_bytes, self.limit_bytes) = (resident_bytes, Some(limit_bytes));
        self.state_bytes = state_bytes;
        let is_above = resident_bytes > cache_threshold(limit_bytes);
        self.state_at_threshold = is_above.then_some(self.state_at_threshold.unwrap_or(state_bytes));
        if resident_bytes < limit_bytes - limit_bytes / 10 {
            self.peak = None;
        } else if self.peak.is_none_or(|peak| {
            // A state that did not fit below the ceiling proves nothing.
            state_bytes > peak.state_bytes || peak.resident_bytes >= ceiling(limit_bytes)
        }) {
            self.peak = Some(Peak {
                state_bytes,
                resident_bytes,
            });
        }
        self.is_scarce = self.is_near_limit() || self.are_followers_full;
        self.has_warned &= is_above;
        if self.is_near_limit() && !self.has_warned {
            self.has_warned = true;
            tracing::warn!(
                resident_bytes,
                limit_bytes,
                "memory use is near limits.max_resident_memory"
            );
        }
    }

    /// Forgets the size of a state that a snapshot has replaced.
    pub fn on_replaced(&mut self) {
        self.state_at_threshold = None;
    }

    pub fn limit_bytes(&self) -> Option<u64> {
        self.limit_bytes
    }

    /// What counts against the limit; `None` without one.
    pub fn used_bytes(&self) -> Option<u64> {
        self.limit_bytes.map(|_| self.resident_bytes)
    }

    /// The memory that remains below the limit.
    pub fn free_bytes(&self) -> u64 {
        self.limit_bytes
            .map_or(u64::MAX, |limit| limit.saturating_sub(self.resident_bytes))
    }

    pub fn buffers(&self) -> BufferBudget {
        let limit = self.limit_bytes.unwrap_or(u64::MAX);
        BufferBudget::beside(
            if self.is_near_limit() {
                limit
            } else {
                self.state_bytes
            },
            limit,
        )
    }

    /// What one entry may store: half of the memory below the ceiling, because building a result can take twice its
    /// size. The minimum lets small writes drain a full store.
    pub fn allocation_bytes(&self) -> Option<u64> {
        let limit = self.limit_bytes?;
        Some(
            (ceiling(limit).saturating_sub(self.resident_bytes) / 2)
                .max(limit / ALLOCATION_MIN_ONE_IN as u64),
        )
    }

    /// What the state and the buffer budget do not explain: requests in flight, and the memory that they have freed.
    pub fn transient_bytes(&self) -> u64 {
        let lasting =
            self.state_bytes + self.state_bytes / 4 + self.limit_bytes.unwrap_or(0) / BUFFERS_ONE_IN;
        self.resident_bytes.saturating_sub(lasting)
    }

    /// Near the limit, what a leader may still use while it writes a snapshot: up to half way to the ceiling, so that a
    /// full store can drain meanwhile. The minimum is for lease renewals.
    pub fn snapshot_headroom(&self) -> Option<u64> {
        let limit = self.limit_bytes.filter(|_| self.is_near_limit())?;
        Some(
            limit
                .midpoint(ceiling(limit))
                .saturating_sub(self.resident_bytes)
                .max(limit / 1024),
        )
    }

    /// Whether the process is an eighth above its limit.
    pub fn is_at_ceiling(&self) -> bool {
        self.limit_bytes
            .is_some_and(|limit| self.resident_bytes >= ceiling(limit))
    }

    /// Whether the process has reached nine tenths of its limit.
    pub fn is_near_limit(&self) -> bool {
        self.peak.is_some()
    }

    /// Whether the state has to be freed before another is built. Freeing a small one would gain nothing.
    pub fn fits_only_one(&self, store: &Store) -> bool {
        self.is_near_limit()
            && self
                .limit_bytes
                .is_some_and(|limit| store.footprint() > limit / 16)
    }

    pub fn set_followers_full(&mut self, are_full: bool) {
        self.are_followers_full = are_full;
        self.is_scarce = self.is_near_limit() || are_full;
    }

    pub fn are_followers_full(&self) -> bool {
        self.are_followers_full
    }

    /// Whether the process is near its limit, or the followers are full.
    pub fn is_scarce(&self) -> bool {
        self.is_scarce
    }

    /// Whether the state may grow by this much.
    pub fn has_capacity(&self, store: &Store, bytes: u64) -> bool {
        self.shortfall(store, bytes) == 0
    }

    /// By how much the state would have to shrink in order to grow by `bytes`.
    pub fn shortfall(&self, store: &Store, bytes: u64) -> u64 {
        let Some(limit) = self.limit_bytes else { return 0 };
        let beyond = |used: u64, most: u64| used.saturating_add(bytes).saturating_sub(most);
        match beyond(self.resident_bytes.max(store.footprint()), limit) {
            0 => 0,
            lacking => lacking.min(beyond(store.footprint(), self.reusable_bytes(ceiling(limit)))),
        }
    }

    /// How much a cache should shrink. Eviction seldom lowers resident memory at once, so the target is a size of the
    /// state: the one that reached the threshold, less what the process has grown since.
    pub fn cache_excess(&self, store: &Store) -> u64 {
        self.state_at_threshold
            .zip(self.limit_bytes)
            .map_or(0, |(state_bytes, limit)| {
                (store.footprint() + self.resident_bytes - cache_threshold(limit)).saturating_sub(state_bytes)
            })
    }

    /// The size of a state that is expected to fit in the memory that the process already has.
    fn reusable_bytes(&self, ceiling: u64) -> u64 {
        let Some(peak) = self.peak else { return 0 };
        let left_then = ceiling.saturating_sub(peak.resident_bytes);
        let left_now = ceiling.saturating_sub(self.resident_bytes).min(left_then);
        (u128::from(peak.state_bytes) * u128::from(left_now) / u128::from(left_then.max(1))) as u64
    }

    pub fn problem(&self) -> Option<String> {
        let limit = self.limit_bytes.filter(|_| self.is_near_limit())?;
        let [resident, limit] = [self.resident_bytes, limit].map(|bytes| units::size(bytes >> 20 << 20));
        Some(format!(
            "this process needs {resident} of memory, and limits.max_resident_memory allows {limit}: at the \
             limit, writes that add data can fail with OOM; delete keys, or give all nodes more memory"
        ))
    }
}

fn ceiling(limit_bytes: u64) -> u64 {
    limit_bytes + limit_bytes / 8
}

/// The resident memory from which a cache stops growing. A full cache is normal, so this is below the warning.
fn cache_threshold(limit_bytes: u64) -> u64 {
    limit_bytes / 5 * 4
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{LogEntry, Mutation, Write};

    #[test]
    fn buffers_shrink_before_a_cache_does() {
        let (mut memory, mut store) = (ResidentMemory::default(), Store::at_latest_level());
        for (index, state_bytes, buffer_bytes) in [(1, 110_000, 40_000), (2, 170_000, 10_000)] {
            let write = Write::new(Mutation::parse(&format!("SETRANGE k {state_bytes} v")), None);
            store.apply_entry(index, 1000, &LogEntry::Write(write));
            memory.record((state_bytes + buffer_bytes) as u64, 240_000, &store);
            let buffers = memory.buffers();
            assert_eq!(buffers.log_bytes + buffers.history_bytes, buffer_bytes);
            assert_eq!(memory.cache_excess(&store), 0);
        }
    }
}
