//! Evicts keys of `cache-databases` near either limit on memory.
//!
//! The leader keeps a margin free. A write that outruns it waits for the eviction, or else gets `BUSY`.

use super::memory::threatens_resident_limit;
use crate::kv::{Code, Error, EvictKeys, Reply, Write};
use crate::node::context::Context;
use crate::node::requests::writes::Proposal;
use crate::raft::{EntryId, Ticks};

/// Eviction keeps a sixteenth of a limit free.
const TARGET_MARGIN: u64 = 16;

/// Writes wait once less than this fraction is free. It covers scripts, whose growth is not known before they run.
const WAITING_MARGIN: u64 = 64;
const NO_MARGIN: u64 = u64::MAX;

/// A full follower does not report how much it lacks, so the cache shrinks by a sixty-fourth at this interval.
const FOLLOWER_INTERVAL_MS: u64 = 100;
const FOLLOWER_SHARE: u64 = 64;

/// How long the cache stays small for a script. The process takes time to shrink, and workers pause after an error.
const SCRIPT_RETRY_MS: u64 = 60_000;

/// The last eviction that this node has proposed.
#[derive(Debug, Default)]
pub struct Eviction {
    entry: EntryId,
    proposed_at: Ticks,
    /// The largest growth that has got `BUSY` since the last time at which nothing had to be evicted.
    rejected_bytes: u64,
    /// After this, no retry is expected.
    retry_deadline: Ticks,
    /// The size that the cache may have, and until when.
    cap: (u64, Ticks),
}

impl Eviction {
    /// Replaces an `OOM` with `BUSY` if a retry can succeed, and then evicts for that retry.
    #[cold]
    pub fn on_rejected(
        &mut self,
        cx: &Context,
        write: &Write,
        growth: u64,
        reserved: u64,
        error: Reply,
    ) -> Reply {
        let needed_bytes = || {
            write
                .mutation()
                .request_bytes()
                .saturating_sub(cx.store.cache_bytes())
        };
        if let Reply::Error(error @ Error { code: Code::Err, .. }) = &error
            && cx.allocation_bytes() >= Some(needed_bytes() / 2)
        {
            self.on_failed(cx, error);
        }
        let is_oom = matches!(&error, Reply::Error(error) if error.code == Code::Oom);
        if !is_oom || !cx.store.has_cache() || !fits_after_eviction(cx, growth, reserved) {
            return error;
        }
        self.rejected_bytes = self.rejected_bytes.max(growth);
        self.retry_deadline = cx.request_deadline();
        Reply::error(
            Code::Busy,
            "the leader is still evicting keys of cache-databases; nothing was written, try again",
        )
    }

    /// Halves the cache if a request has lacked an unknown amount of memory, and that raises the budget noticeably.
    #[cold]
    pub fn on_failed(&mut self, cx: &Context, error: &Error) {
        let (Some(budget), Some((max_bytes, _))) = (cx.execution_budget(), cx.settings.execution_limits)
        else {
            return;
        };
        let (budget_bytes, cache_bytes) = (budget.bytes() as u64, cx.store.cache_bytes());
        if error.lacks_resident_memory() && budget_bytes < max_bytes && cache_bytes > budget_bytes / 2 {
            self.cap = (cache_bytes / 2, cx.now.ticks.after(SCRIPT_RETRY_MS));
        }
    }

    /// Proposes an eviction if one is needed and none is in flight. `reserved` is the growth from the writes in flight,
    /// and `next` the first write that waits.
    pub fn advance<C>(&mut self, cx: &mut Context, reserved: u64, next: Option<&Proposal<C>>) {
        if self.retry_deadline <= cx.now.ticks {
            self.rejected_bytes = 0;
        }
        let is_in_flight = self.entry.term == cx.raft.term() && self.entry.index.0 > cx.store.applied();
        if is_in_flight || !cx.raft.is_leader() || !cx.has_applied_in_term() {
            return;
        }
        let needed = next.and_then(|next| awaited_growth(cx, reserved, next));
        let growth = needed.unwrap_or(0).max(self.rejected_bytes);
        let mut bytes = shortfall(cx, growth, reserved, TARGET_MARGIN).max(cx.memory.cache_excess(&cx.store));
        if cx.memory.are_followers_full() && cx.now.ticks.since(self.proposed_at) >= FOLLOWER_INTERVAL_MS {
            bytes = bytes.max(cx.store.cache_bytes().div_ceil(FOLLOWER_SHARE));
        }
        let (cap_bytes, until) = self.cap;
        if cx.now.ticks < until {
            bytes = bytes.max(cx.store.cache_bytes().saturating_sub(cap_bytes));
        }
        if bytes == 0 || cx.store.cache_bytes() == 0 {
            self.rejected_bytes = 0;
            return;
        }
        let (chosen_at, keys) = (cx.store.applied(), cx.store.victims(bytes));
        if let Ok(entry) = cx.propose(EvictKeys { chosen_at, keys }) {
            (self.entry, self.proposed_at) = (entry, cx.now.ticks);
        }
    }
}

/// If a write should wait for an eviction, returns its growth. It waits for half of its timeout at
/// most, and not at all if the whole cache would not suffice.
pub fn awaited_growth<C>(cx: &Context, reserved: u64, proposal: &Proposal<C>) -> Option<u64> {
    let write = &proposal.write;
    if write.mutation().is_oversized() {
        // Its cost takes too long to compute. If its effects do not fit, `Eviction::on_rejected` evicts for a retry.
        return None;
    }
    let growth = match write.cost(&cx.store, false) {
        _ if write.mutation().has_script() => write.mutation().size_hint(),
        // The estimate for a result can be far too high, so it counts only if it could reject the write.
        cost if cost.copies()
            && !threatens_resident_limit(cx, write.mutation())
            && data_shortfall(cx, reserved.saturating_add(cost.growth as u64), NO_MARGIN) == 0 =>
        {
            0
        }
        cost => cost.growth,
    } as u64;
    let margin = if cx.store.cache_bytes() > 0 {
        WAITING_MARGIN
    } else {
        NO_MARGIN
    };
    let waits = growth > 0
        && shortfall(cx, growth, reserved, margin) > 0
        && fits_after_eviction(cx, growth, reserved)
        && cx.raft.is_leader()
        && proposal.deadline > cx.now.ticks.after(cx.options.request_timeout_ms / 2);
    waits.then_some(growth)
}

/// An empty cache counts while writes are in flight, because a pipeline can fill it before its first write is applied.
fn fits_after_eviction(cx: &Context, growth: u64, reserved: u64) -> bool {
    shortfall(cx, growth, 0, NO_MARGIN) < cx.store.cache_bytes() + u64::from(reserved > 0)
}

/// What must be freed for this growth to leave the fraction 1/`margin` of both limits.
fn shortfall(cx: &Context, growth: u64, reserved: u64, margin: u64) -> u64 {
    let total = growth.saturating_add(reserved);
    // Reservations include rough estimates, which reject few writes far from the resident limit.
    let resident = if cx.memory.is_scarce() { total } else { growth };
    let resident = resident.saturating_add(cx.memory.limit_bytes().unwrap_or(0) / margin);
    data_shortfall(cx, total, margin).max(cx.memory.shortfall(&cx.store, resident))
}

/// The same for `max_memory` alone.
fn data_shortfall(cx: &Context, growth: u64, margin: u64) -> u64 {
    let expected = cx.store.bytes().saturating_add(growth);
    match cx.options.max_memory_bytes {
        0 => 0,
        limit => expected.saturating_sub(limit - limit / margin),
    }
}
