//! Keeps a cache within `max_memory`, and the state at the size that the fullest voter's lasting memory allows.
//!
//! The leader evicts whatever exceeds these targets, which leave a margin. A write that would use up the margin first
//! waits until the leader has evicted what it will store. A request that could never fit evicts nothing.
//!
//! Other data can squeeze the cache until it is smaller than that margin. The leader then evicts only at the limits
//! themselves, as Redis does. It would otherwise evict each new key at once, such as a lock.

use super::memory::threatens_resident_limit;
use crate::kv::{EvictKeys, Excess};
use crate::node::context::{Context, OpenLog};
use crate::node::memory::Recency;
use crate::node::requests::writes::Proposal;
use crate::raft::{EntryId, Ticks};

/// Eviction keeps this part of `max_memory` free. The state may exceed its target by as much before writes wait.
const MARGIN_ONE_IN: u64 = 16;

/// Writes wait once less than this part of `max_memory` is free. It covers scripts, whose growth is not known yet.
const WAITING_ONE_IN: u64 = 64;

/// More than the time between two reports.
const RECOVERY_MS: u64 = 1500;

/// The size beyond which a cache with this `max_memory` evicts.
pub fn eviction_target(max_bytes: u64) -> u64 {
    max_bytes - max_bytes / MARGIN_ONE_IN
}

/// The last eviction that this leader knows of.
#[derive(Debug, Default)]
pub struct Eviction {
    /// A term begins as if with an eviction, because the leader before may just have proposed one.
    entry: EntryId,
    is_squeezed: bool,
    /// Until then, a node that is full may only need to close its gaps, and to report that.
    recovery_end: Ticks,
}

impl Eviction {
    /// Proposes an eviction if one is needed and none is in flight. `reserved` is the growth from the writes in flight,
    /// and `next` the first write that waits.
    pub fn advance<C>(
        &mut self,
        cx: &mut OpenLog,
        recency: &Recency,
        reserved: u64,
        next: Option<&mut Proposal<C>>,
    ) {
        let is_in_flight = self.entry.term == cx.raft.term() && self.entry.index.0 > cx.store.applied();
        if is_in_flight || !cx.raft.is_leader() || !cx.has_applied_in_term() {
            return;
        }
        if self.entry.term != cx.raft.term() {
            self.entry = EntryId {
                term: cx.raft.term(),
                ..EntryId::default()
            };
            self.recovery_end = cx.now.ticks.after(RECOVERY_MS);
        }
        let max_bytes = cx.max_memory_bytes();
        let targets = (eviction_target(max_bytes), cx.cache_target_bytes());
        self.is_squeezed = excess(cx, 0, reserved, targets) != Excess::default()
            && cx.store.cache_bytes() < cx.store.bytes() / MARGIN_ONE_IN;
        let growth = next.and_then(|next| {
            let growth = self.awaited_growth(cx, reserved, next)?;
            next.evicted_bytes = self.evicted_for(cx, next, growth);
            Some(growth)
        });
        let targets = if self.is_squeezed { limits(cx) } else { targets };
        let excess = excess(cx, growth.unwrap_or(0), reserved, targets);
        if excess == Excess::default() || !cx.store.has_victims() {
            return;
        }
        let chosen_at = cx.store.applied();
        let keys = recency.victims(&cx.store, excess);
        if !keys.is_empty()
            && let Ok(entry) = cx.propose(EvictKeys { chosen_at, keys })
        {
            (self.entry, self.recovery_end) = (entry, cx.now.ticks.after(RECOVERY_MS));
        }
    }

    /// If a write should wait for an eviction, returns its growth. It does not if it would be rejected anyway.
    pub fn awaited_growth<C>(&self, cx: &Context, reserved: u64, proposal: &Proposal<C>) -> Option<u64> {
        let write = &proposal.write;
        if write.mutation().is_oversized() {
            // Its cost takes too long to compute. Its effects are admitted like those of a script.
            return None;
        }
        let max_bytes = cx.max_memory_bytes();
        let growth = match write.cost(&cx.store, false) {
            _ if write.mutation().has_script() => write.mutation().size_hint(),
            // The estimate for a result can be far too high, so it counts only if it could reject the write.
            cost if cost.copies()
                && !threatens_resident_limit(cx, write.mutation())
                && excess(cx, cost.growth as u64, reserved, (max_bytes, None)).data_bytes == 0 =>
            {
                0
            }
            cost => cost.growth,
        } as u64;
        // A request that needs the evicted memory for its copies gets no margin.
        let has_margin = cx.spare_bytes() >= Some(write.mutation().request_bytes());
        let margin = |bytes: u64| if has_margin { bytes / MARGIN_ONE_IN } else { 0 };
        let bounds = match self.is_squeezed || !cx.store.has_victims() {
            true => limits(cx),
            false => (
                max_bytes - max_bytes / WAITING_ONE_IN,
                cx.cache_target_bytes().map(|bytes| bytes + margin(bytes)),
            ),
        };
        let fits = |spare: u64| {
            let free_bytes = spare.saturating_add(self.evicted_for(cx, proposal, growth));
            write
                .db(&cx.store)
                .peak_bytes(write.mutation(), free_bytes)
                .is_ok()
        };
        let waits = growth > 0
            && (is_any_full(cx) || excess(cx, growth, reserved, bounds) != Excess::default())
            && self.can_make_space(cx, growth, reserved)
            && cx.spare_bytes().is_none_or(fits);
        waits.then_some(growth)
    }

    /// The part of a write's growth that is evicted for it, now or earlier.
    fn evicted_for<C>(&self, cx: &Context, proposal: &Proposal<C>, growth: u64) -> u64 {
        let bound = if self.is_squeezed {
            limits(cx).1
        } else {
            cx.cache_target_bytes()
        };
        excess(cx, growth, 0, (0, bound))
            .memory_bytes
            .min(growth)
            .max(proposal.evicted_bytes)
    }

    /// Whether the growth would fit after an eviction. An empty cache counts while writes are in flight, because a
    /// pipeline can fill it before its first write is applied.
    pub fn can_make_space(&self, cx: &Context, growth: u64, reserved: u64) -> bool {
        let stays_full = is_any_full(cx)
            && self.entry.term == cx.raft.term()
            && self.recovery_end <= cx.now.ticks
            && Some(cx.store.footprint()) <= cx.cache_target_bytes();
        let excess = excess(cx, growth, 0, (cx.max_memory_bytes(), cx.memory.capacity_bytes()));
        let is_filling = u64::from(reserved > 0);
        cx.store.has_cache()
            && !stays_full
            && excess.data_bytes < cx.store.cache_bytes() + is_filling
            && excess.memory_bytes < cx.store.cache_footprint() + is_filling
    }
}

/// Whether this node or its quorum rejects all growth, whatever the size of the state.
fn is_any_full(cx: &Context) -> bool {
    cx.are_followers_full() || !cx.memory.fits(0)
}

/// The most that the data and the whole state may take. A follower reports only its target.
fn limits(cx: &Context) -> (u64, Option<u64>) {
    match cx.are_followers_full() {
        true => (cx.max_memory_bytes(), cx.cache_target_bytes()),
        false => (cx.max_memory_bytes(), cx.memory.capacity_bytes()),
    }
}

/// By how much the data and the whole state would exceed these bounds. 0 is no bound on the data.
fn excess(cx: &Context, growth: u64, reserved: u64, (data, memory): (u64, Option<u64>)) -> Excess {
    let total = growth.saturating_add(reserved);
    // Reservations include rough estimates, which reject few writes far from the resident limit.
    let resident = if cx.is_memory_scarce() { total } else { growth };
    let beyond = |bytes: u64, growth, bound: Option<u64>| {
        bound.map_or(0, |bound| bytes.saturating_add(growth).saturating_sub(bound))
    };
    Excess {
        data_bytes: beyond(cx.store.bytes(), total, Some(data).filter(|bytes| *bytes > 0)),
        memory_bytes: beyond(cx.store.footprint(), resident, memory),
    }
}
