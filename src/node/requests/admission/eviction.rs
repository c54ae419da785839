//! Keeps a cache within `max_memory`, and the state at the size that the fullest voter's lasting memory allows.
//!
//! The leader evicts whatever exceeds these targets, which leave a margin. Writes wait once the margin is used up.
//! `maxmemory` goes by the applied state alone, so the eviction follows the write that causes it. Under the other
//! limits, a write first waits until the leader has evicted what it is known to store. That eviction spares its
//! sources, and a request that could never fit evicts nothing.
//!
//! Other data can squeeze the cache until it is smaller than that margin. The leader then evicts only at the limits
//! themselves, as Redis does. It would otherwise evict each new key at once, such as a lock.
//!
//! A lower `maxmemory` leaves an excess that no write has caused. Until that is evicted, writes go by an *interim
//! limit*, so each waits only for its own size. That limit starts at the size of the state and falls by the growth of
//! every write, so the state shrinks under any load.

use super::memory::{check_allocation, counted_growth, expected_growth, threatens_resident_limit};
use crate::kv::{EvictKeys, Excess, MaxMemory, Sources, Write};
use crate::node::context::{Context, OpenLog};
use crate::node::memory::{Recency, eviction_margin, eviction_target, waiting_bound};
use crate::node::requests::writes::Proposal;
use crate::raft::{EntryId, Ticks};

/// More than the time between two reports.
const RECOVERY_MS: u64 = 1500;

/// The last eviction that this leader knows of.
#[derive(Debug, Default)]
pub(crate) struct Eviction {
    /// A term begins as if with an eviction, because the leader before may just have proposed one.
    entry: EntryId,
    is_squeezed: bool,
    /// Until then, a node that is full may only need to close its gaps, and to report that.
    recovery_end: Ticks,
    /// The setting that `interim_bytes` belongs to.
    max: MaxMemory,
    /// The interim limit, or 0.
    interim_bytes: u64,
}

impl Eviction {
    /// Proposes an eviction if one is needed and none is in flight. `reserved` is the growth from the writes in flight,
    /// and `next` the first write that waits.
    pub(crate) fn advance<C>(
        &mut self,
        cx: &mut OpenLog,
        recency: &Recency,
        reserved: u64,
        next: Option<&mut Proposal<C>>,
    ) {
        let is_in_flight = self.entry.term == cx.raft.term() && self.entry.index.0 > cx.store.applied();
        if is_in_flight {
            // No node can recover before the eviction is applied, however long its commit takes.
            self.recovery_end = cx.now.ticks.after(RECOVERY_MS);
        }
        if is_in_flight || !cx.raft.is_leader() || !cx.has_applied_in_term() {
            return;
        }
        if self.entry.term != cx.raft.term() {
            self.entry = EntryId {
                term: cx.raft.term(),
                ..EntryId::default()
            };
            (self.recovery_end, self.max) = (cx.now.ticks.after(RECOVERY_MS), MaxMemory::default());
        }
        self.review_interim_limit(cx);
        let targets = targets(cx);
        self.is_squeezed = excess(cx, 0, reserved, targets) != Excess::default()
            && is_small_cache(cx, cx.store.cache_size().counted_bytes);
        let awaited = next.and_then(|next| {
            let growth = self.awaited_growth(cx, reserved, next)?;
            next.evicted_bytes = self.evicted_for(cx, next, growth);
            Some((growth, next.write.sources()))
        });
        let targets = if self.is_squeezed { limits(cx) } else { targets };
        let victims = |growth, sources: &Sources| {
            let excess = excess(cx, growth, reserved, targets);
            let is_due = excess != Excess::default() && cx.store.has_victims();
            is_due.then(|| recency.victims(&cx.store, excess, sources))
        };
        // If only the sources remain, they may still have to go for what earlier writes have stored.
        let keys = awaited
            .and_then(|(growth, sources)| victims(growth, &sources))
            .filter(|keys| !keys.is_empty())
            .or_else(|| victims(0, &Sources::default()))
            .unwrap_or_default();
        let chosen_at = cx.store.applied();
        if !keys.is_empty()
            && let Ok(entry) = cx.propose(EvictKeys { chosen_at, keys })
        {
            (self.entry, self.recovery_end) = (entry, cx.now.ticks.after(RECOVERY_MS));
        }
    }

    fn review_interim_limit(&mut self, cx: &Context) {
        let max = cx.max_memory();
        let (is_new, used_bytes) = (
            std::mem::replace(&mut self.max, max) != max,
            max.used_bytes(&cx.store),
        );
        if max.bytes == 0 || used_bytes <= waiting_bound(max.bytes) || !cx.store.has_victims() {
            self.interim_bytes = 0;
        } else if is_new {
            self.interim_bytes = used_bytes;
            tracing::warn!(
                used_bytes,
                limit_bytes = max.bytes,
                "the data has reached maxmemory; evicting keys"
            );
        } else if used_bytes <= max.bytes {
            self.interim_bytes = self.interim_bytes.min(max.bytes);
        }
    }

    #[inline]
    fn interim_bytes(&self, cx: &Context) -> u64 {
        match self.interim_bytes {
            bytes @ 1.. if self.max == cx.max_memory() && cx.store.has_victims() => bytes,
            _ => 0,
        }
    }

    /// The `max_memory` that the next write must stay within.
    #[inline]
    pub(crate) fn limit(&self, cx: &Context) -> MaxMemory {
        let max = cx.max_memory();
        MaxMemory {
            bytes: max.bytes.max(self.interim_bytes(cx)),
            ..max
        }
    }

    #[inline]
    pub(crate) fn on_admitted(&mut self, growth: u64) {
        self.interim_bytes = self.interim_bytes.saturating_sub(growth);
    }

    /// If a write should wait for an eviction, returns its growth. It does not if it would be rejected anyway.
    pub(crate) fn awaited_growth<C>(
        &self,
        cx: &Context,
        reserved: u64,
        proposal: &Proposal<C>,
    ) -> Option<u64> {
        let write = &proposal.write;
        if write.mutation().is_oversized() {
            // Its cost takes too long to compute. Its effects are admitted like those of a script.
            return None;
        }
        let max_bytes = cx.max_memory().bytes;
        let growth = match write.cost(&cx.store, false) {
            _ if write.mutation().has_script() => write.mutation().size_hint() as u64,
            // The estimate for a result can be far too high, so it counts only if it could reject the write.
            cost if cost.copies() && !threatens_resident_limit(cx, write) => {
                cost.growth.min(write.mutation().size_hint()) as u64
            }
            cost => expected_growth(cx, write, cost).saturating_add(cost.padding as u64),
        };
        // A request that needs the evicted memory for its copies gets no margin.
        let has_margin = cx.spare_bytes() >= Some(write.mutation().request_bytes());
        let margin = |bytes: u64| if has_margin { eviction_margin(bytes) } else { 0 };
        let bounds = match self.is_squeezed || !cx.store.has_victims() {
            true => limits(cx),
            false => (
                waiting_bound(max_bytes),
                cx.cache_target_bytes().map(|bytes| bytes + margin(bytes)),
            ),
        };
        let bounds = (bounds.0.max(self.interim_bytes(cx)), bounds.1);
        let fits = |spare: u64| {
            let free_bytes = spare.saturating_add(self.evicted_for(cx, proposal, growth));
            write
                .db(&cx.store)
                .peak_bytes(write.mutation(), free_bytes)
                .is_ok()
                && check_allocation(cx, write).is_ok()
        };
        let is_short = || {
            let expected = cx
                .store
                .footprint()
                .saturating_add(reserved)
                .saturating_add(growth);
            is_any_full(cx)
                || excess(cx, growth, reserved, bounds) != Excess::default()
                || threatens_resident_limit(cx, write) && !cx.memory.fits(expected)
        };
        let waits = growth > 0
            && is_short()
            && self.can_make_space(cx, write, growth, reserved)
            && outgrown_limit(cx, write).is_none()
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
    pub(crate) fn can_make_space(&self, cx: &Context, write: &Write, growth: u64, reserved: u64) -> bool {
        let stays_full = is_any_full(cx)
            && self.entry.term == cx.raft.term()
            && self.recovery_end <= cx.now.ticks
            && Some(cx.store.footprint()) <= cx.cache_target_bytes();
        if !cx.store.has_cache() || stays_full {
            return false;
        }
        let limits = (cx.max_memory().bytes, cx.memory.capacity_bytes());
        let mut cache = cx.store.cache_size();
        if excess(cx, 0, 0, limits) == Excess::default() {
            cache = cache.less(cx.store.cached_size_of(&write.sources()));
        }
        let (excess, is_filling) = (excess(cx, growth, 0, limits), u64::from(reserved > 0));
        excess.counted_bytes < cache.counted_bytes + is_filling
            && excess.memory_bytes < cache.memory_bytes + is_filling
    }
}

/// A limit on the state.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Bound {
    MaxMemory,
    Resident,
}

/// The limit whose target a write to a cache exceeds alone. The leader would evict every key, and then the new one.
pub(crate) fn outgrown_limit(cx: &Context, write: &Write) -> Option<Bound> {
    if !cx.store.may_evict_from(write.database()) {
        return None;
    }
    let outgrown = |is_next| {
        let cost = write.cost(&cx.store, is_next);
        let growth = cost.growth.saturating_add(cost.padding) as u64;
        let (max_bytes, resident_bytes) = targets(cx);
        let of_max = match cx.max_memory() {
            MaxMemory { bytes: 0, .. } => 0,
            max if cx.has_strict_limit() => max
                .used_bytes(&cx.store)
                .saturating_add(growth)
                .saturating_sub(max_bytes),
            // `maxmemory` admits anything else. Only the growth of a string is what it will count.
            _ if growth > max_bytes && (write.mutation().carries_all() || write.edits_string()) => u64::MAX,
            _ => 0,
        };
        let bound = match (of_max, excess(cx, growth, 0, (0, resident_bytes)).memory_bytes) {
            (bytes @ 1.., _) if bytes > cx.store.cache_size().counted_bytes => Bound::MaxMemory,
            (_, bytes @ 1..) if bytes > cx.store.cache_footprint() => Bound::Resident,
            _ => return None,
        };
        (growth > 0 && !cost.copies() && !is_small_cache(cx, growth)).then_some(bound)
    };
    // Only the second needs lookups.
    outgrown(false).and_then(|_| outgrown(true))
}

/// Whether a cache of this size would be smaller than the margin, beside the data that is never evicted.
fn is_small_cache(cx: &Context, bytes: u64) -> bool {
    let kept_bytes = cx
        .max_memory()
        .used_bytes(&cx.store)
        .saturating_sub(cx.store.cache_size().counted_bytes);
    bytes < eviction_margin(kept_bytes.saturating_add(bytes))
}

/// Where eviction keeps the state, by `max_memory` and by the resident limits.
fn targets(cx: &Context) -> (u64, Option<u64>) {
    (eviction_target(cx.max_memory().bytes), cx.cache_target_bytes())
}

/// Whether this node or its quorum rejects all growth, whatever the size of the state.
fn is_any_full(cx: &Context) -> bool {
    cx.are_followers_full() || !cx.memory.fits(0)
}

/// The most that the data and the whole state may take. A follower reports only its target.
fn limits(cx: &Context) -> (u64, Option<u64>) {
    match cx.are_followers_full() {
        true => (cx.max_memory().bytes, cx.cache_target_bytes()),
        false => (cx.max_memory().bytes, cx.memory.capacity_bytes()),
    }
}

/// By how much the state would exceed a bound in the unit of `max_memory`, where 0 is none, and one on its footprint.
fn excess(cx: &Context, growth: u64, reserved: u64, (max_bytes, memory): (u64, Option<u64>)) -> Excess {
    let total = growth.saturating_add(reserved);
    // Reservations include rough estimates, which reject few writes far from the resident limit.
    let resident = if cx.is_memory_scarce() { total } else { growth };
    let beyond = |bytes: u64, growth, bound: Option<u64>| {
        bound.map_or(0, |bound| bytes.saturating_add(growth).saturating_sub(bound))
    };
    Excess {
        counted_bytes: beyond(
            cx.max_memory().used_bytes(&cx.store),
            counted_growth(cx, total),
            Some(max_bytes).filter(|bytes| *bytes > 0),
        ),
        memory_bytes: beyond(cx.store.footprint(), resident, memory),
    }
}
