//! The thresholds and fractions of `limits.max_resident_memory` and of `maxmemory`. The rule for sharing the free
//! memory is in `ledger`, and `context::memory` extends it to a quorum.

use std::fmt;

use crate::base::limits::{EXECUTION_MIN_BYTES, SCRIPT_COPIES};
use crate::base::units;

// The thresholds, in thousandths of the limit.
/// Where the rule `RaftlineMemoryNearLimit` fires.
const ALERT: u64 = 800;
const TIGHT: u64 = 900;
const FULL: u64 = 1000;
const CRITICAL: u64 = 1100;
/// Free memory is what remains below this.
const CEILING: u64 = 1125;

/// The default limit is four fifths of the container. The rest is for requests in flight, snapshots and the kernel.
const CONTAINER: u64 = 1250;

/// The most for the applied log and the feed history together.
const BUFFERS_ONE_IN: u64 = 6;
/// The history's part of that.
const HISTORY_ONE_IN: u64 = 4;
/// The least for those buffers, and the least that counts as free, so that a full node can still be drained.
const FLOOR_ONE_IN: u64 = 32;
/// What a leader at the critical threshold may log per request timeout while it writes a snapshot: lease renewals.
const TRICKLE_ONE_IN: u64 = 1024;
/// The smallest execution budget.
const EXECUTION_ONE_IN: u64 = 24;
/// The leader holds the requests of every node, and their entries.
const REQUEST_COPIES: u64 = 4;

/// The most overhead that new data brings. The allocator gives a value of 129 KiB a block of 192.
pub(super) const OVERHEAD_ONE_IN: u64 = 2;

/// The least for compiled scripts, which holds those of a large library, and the most.
const CODE_MIN_BYTES: u64 = 6 << 20;
pub(super) const CODE_MAX_BYTES: u64 = 32 << 20;

/// Eviction keeps this part of `maxmemory` free. A cache may exceed its resident target by as much before writes wait.
const MARGIN_ONE_IN: u64 = 16;
/// Writes wait once less than this part of `maxmemory` is free. It covers scripts, whose growth is not known yet.
const WAITING_ONE_IN: u64 = 64;
/// See [`blind_eviction_bytes`].
const BLIND_EVICTION_ONE_IN: u64 = 128;

const _: () = {
    // See `Limit::within`.
    assert!(CONTAINER / 5 * 4 == FULL);
    // A full node has its buffers and the smallest script.
    assert!(FULL + FULL / FLOOR_ONE_IN + SCRIPT_COPIES as u64 * FULL / EXECUTION_ONE_IN <= CONTAINER);
    // At the ceiling, requests, replies and entries each still get the floor.
    assert!(CEILING + 3 * FULL / FLOOR_ONE_IN <= CONTAINER);
};

/// How short of memory a node is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MemoryState {
    #[default]
    Normal,
    /// The node keeps the least log and history, closes gaps, and paces writes. A cache grows no further.
    Tight,
    /// The lasting memory has reached the limit, so writes that add data get `OOM`.
    Full,
    /// The node also serves one large request at a time, and disconnects slow readers.
    Critical,
}

impl MemoryState {
    pub(crate) const ALL: [MemoryState; 4] = [Self::Normal, Self::Tight, Self::Full, Self::Critical];

    pub(crate) fn name(self) -> &'static str {
        match self {
            MemoryState::Normal => "normal",
            MemoryState::Tight => "tight",
            MemoryState::Full => "full",
            MemoryState::Critical => "critical",
        }
    }
}

/// `limits.max_resident_memory`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Limit(u64);

impl Limit {
    pub(crate) fn new(bytes: u64) -> Limit {
        Limit(bytes)
    }

    /// The default for a process that has this much memory.
    pub(crate) fn within(container_bytes: u64) -> Limit {
        Limit(container_bytes / 5 * 4)
    }

    /// The limit for a setting, where `None` is `"auto"` and 0 is no limit.
    pub(crate) fn resolve(configured: Option<u64>, container_bytes: Option<u64>) -> Option<Limit> {
        configured
            .map(Limit::new)
            .or(container_bytes.map(Limit::within))
            .filter(|limit| limit.0 > 0)
    }

    /// Gives files in memory up to `bytes`, and at most half of the container. Returns the limit that remains for the
    /// process, and their share.
    pub(crate) fn share_with_files(self, bytes: u64) -> (u64, u64) {
        let files = bytes.min(self.at(CONTAINER / 2));
        (self.0 - Limit::within(files).0, files)
    }

    /// The smallest container whose default limit raises no alert at this use.
    pub(crate) fn container_for(used_bytes: u64) -> u64 {
        used_bytes.div_ceil(ALERT).saturating_mul(CONTAINER)
    }

    /// For display only.
    pub(crate) fn shown_bytes(self) -> u64 {
        self.0
    }

    fn at(self, threshold: u64) -> u64 {
        u64::try_from(u128::from(self.0) * u128::from(threshold) / u128::from(FULL)).unwrap_or(u64::MAX)
    }

    /// The use from which a node is in this state.
    pub(crate) fn start_of(self, state: MemoryState) -> u64 {
        self.at(match state {
            MemoryState::Normal => 0,
            MemoryState::Tight => TIGHT,
            MemoryState::Full => FULL,
            MemoryState::Critical => CRITICAL,
        })
    }

    /// The free memory beside this use. It is negative above the ceiling.
    pub(crate) fn free_beside(self, used_bytes: u64) -> i64 {
        let signed = |bytes| i64::try_from(bytes).unwrap_or(i64::MAX);
        signed(self.at(CEILING)) - signed(used_bytes)
    }

    pub(super) fn floor_bytes(self) -> u64 {
        self.0 / FLOOR_ONE_IN
    }

    pub(super) fn trickle_bytes(self) -> u64 {
        self.0 / TRICKLE_ONE_IN
    }

    /// What the log and the history may take beside this use of all else. They leave half of the distance to the first
    /// threshold, so they never make a node tight.
    pub(super) fn buffer_bytes(self, other_bytes: u64) -> u64 {
        (self.at(TIGHT).saturating_sub(other_bytes) / 2).clamp(self.floor_bytes(), self.0 / BUFFERS_ONE_IN)
    }

    /// What compiled scripts may take beside this lasting use of all else: a quarter of the distance to the first
    /// threshold.
    pub(super) fn code_bytes(self, other_bytes: u64) -> u64 {
        (self.at(TIGHT).saturating_sub(other_bytes) / 4).clamp(CODE_MIN_BYTES, CODE_MAX_BYTES)
    }

    /// The most for the feed history.
    pub(crate) fn history_max_bytes(self) -> usize {
        split_buffers(self.buffer_bytes(0)).1
    }

    /// The execution budget that this much free memory allows.
    pub(super) fn execution_bytes(self, free_bytes: u64) -> u64 {
        (free_bytes / SCRIPT_COPIES as u64).max(self.0 / EXECUTION_ONE_IN)
    }

    /// What one request, reply or message may take even on a full node: twice the smallest execution budget.
    pub(super) fn request_min_bytes(self) -> u64 {
        2 * self.execution_bytes(0).max(EXECUTION_MIN_BYTES as u64)
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&units::size(self.0 >> 20 << 20))
    }
}

pub(crate) fn eviction_margin(bytes: u64) -> u64 {
    bytes / MARGIN_ONE_IN
}

/// The size beyond which a cache with this `maxmemory` evicts.
pub(crate) fn eviction_target(max_bytes: u64) -> u64 {
    max_bytes - eviction_margin(max_bytes)
}

/// The `maxmemory` that has this target.
pub(crate) fn max_memory_for(target_bytes: u64) -> u64 {
    target_bytes + target_bytes / (MARGIN_ONE_IN - 1)
}

/// The size beyond which writes wait for an eviction.
pub(crate) fn waiting_bound(max_bytes: u64) -> u64 {
    max_bytes - max_bytes / WAITING_ONE_IN
}

/// What cached replies may take of this `maxmemory`, as of the resident limit. No eviction or deletion frees them.
pub(crate) fn cached_reply_share(max_bytes: u64) -> u64 {
    max_bytes / 2
}

/// What is evicted after each review while the quorum needs a full follower that reports no target.
pub(crate) fn blind_eviction_bytes(cache_bytes: u64) -> u64 {
    cache_bytes.div_ceil(BLIND_EVICTION_ONE_IN)
}

/// What the log and the history may take beside a state with this `maxmemory`.
pub(super) fn buffers_beside(max_bytes: u64) -> u64 {
    (max_bytes / BUFFERS_ONE_IN).max(EXECUTION_MIN_BYTES as u64)
}

/// The parts of the log and of the history.
pub(super) fn split_buffers(bytes: u64) -> (usize, usize) {
    let history = bytes / HISTORY_ONE_IN;
    let [log, history] = [bytes - history, history].map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
    (log, history)
}

/// The most that one request may take of the spare memory. The rest is for its first copy.
pub(super) fn arriving_bytes(spare_bytes: u64) -> u64 {
    spare_bytes / 5 * 3
}

/// The part of a share that requests or replies may hold before they take turns.
pub(super) fn unpaced(share_bytes: u64) -> u64 {
    share_bytes / REQUEST_COPIES
}
