//! Decides whether the leader has the memory for a write, and reserves it until the entry is applied.
//!
//! No estimate rejects a write under `maxmemory`. While the applied state is within it, only `room` rejects one, by
//! what it carries. A write waits while those in flight may take the state beyond it. Once the applied state is beyond
//! it, the state at the end of the log decides. So a pipeline stops and continues where it would in Redis.
//!
//! A write whose size shows only when it runs gets an *allocation limit* in its entry, beyond which it fails with
//! `OOM`. These are scripts, commands that store a result or edit a bitmap or a HyperLogLog, `COPY`, `RESTORE`, `LREM`
//! of several elements, and transactions with such a command or with `MOVE`,
//! `SETRANGE`, `XREADGROUP` or `XAUTOCLAIM`. The limit is half of the free memory, or 1/64 of the memory limit if that
//! is more. The growth from writes in flight can lower it to 32 KiB. `kv::apply::copying` estimates all other writes.

use std::collections::VecDeque;
use std::sync::Arc;

use super::eviction::{Bound, Eviction, outgrown_limit};
use super::room::may_lack_room;
use crate::base::limits::{EXECUTION_MIN_BYTES, LARGE_BYTES, NEW_NAMES_MAX_BYTES, RECORDS_MAX_BYTES};
use crate::kv::{
    BEYOND_MAX_MEMORY, Code, Cost, ExecutionBudget, Impact, MaxMemory, Mutation, Reply, Store, Write,
};
use crate::node::context::Context;
use crate::node::memory::{Account, Ledger, MemoryState, Reservation, cached_reply_share};
use crate::node::requests::writes::Proposal;
use crate::raft::{EntryId, Index, Ticks};

/// The most memory that a result takes per byte of its size, including what is needed to build it.
const RESULT_FACTOR: u64 = 8;

/// The least that a result counts, because its sources may be in flight too.
const RESULT_MIN_BYTES: u64 = 64 << 10;

/// Longer than the time between two measurements.
const MEASURE_MS: u64 = 20;

/// What a write needs until it is applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Demand {
    /// What it may add to the data; 0 if no limit applies to it.
    pub growth_bytes: u64,
    /// See [`unchecked_growth`].
    pub unchecked_bytes: u64,
    /// The memory for replicating and applying it; 0 for a short write that copies little.
    pub peak_bytes: u64,
}

/// The demands of the writes in flight. Bounded by the number of those writes.
#[derive(Debug)]
pub(crate) struct ReservedMemory {
    /// With the index and the retry id.
    writes: VecDeque<(Index, Demand, Option<u64>)>,
    growth_bytes: u64,
    unchecked_bytes: u64,
    /// A bound on the largest term of that sum.
    largest_unchecked_bytes: u64,
    /// The sum of the peaks.
    entries: Reservation,
    /// The largest result in flight, which a later write may copy.
    largest_result_bytes: u64,
    paused_until: Ticks,
    full: Option<Full>,
    /// An entry after which the data is known to be within `maxmemory`.
    fits_after: Option<EntryId>,
    /// The work of checking replies since the event loop last yielded for it.
    read_work: u64,
}

/// What has happened since the state was found full.
#[derive(Clone, Copy, Debug)]
struct Full {
    /// The least size of the data, with the writes in flight.
    data_bytes: u64,
    /// The least footprint, and the least memory of the state in its packed form.
    footprint: u64,
    memory_bytes: u64,
    /// The size of the new names that were admitted.
    name_bytes: u64,
}

impl Full {
    const NEW: Full = Full {
        data_bytes: u64::MAX,
        footprint: u64::MAX,
        memory_bytes: u64::MAX,
        name_bytes: 0,
    };

    /// Whether the writes have taken much memory by changing the form of small collections. That adds no data, but can
    /// multiply their memory.
    fn has_unpacked_much(&mut self, cx: &Context) -> bool {
        let (footprint, memory) = (cx.store.footprint(), cx.store.memory_bytes());
        (self.footprint, self.memory_bytes) = (self.footprint.min(footprint), self.memory_bytes.min(memory));
        let unpacked_bytes = (memory - self.memory_bytes).saturating_sub(footprint - self.footprint);
        cx.memory.is_tight() && cx.memory.is_significant(unpacked_bytes)
    }
}

impl ReservedMemory {
    pub(crate) fn new(ledger: &Arc<Ledger>) -> ReservedMemory {
        ReservedMemory {
            writes: VecDeque::new(),
            growth_bytes: 0,
            unchecked_bytes: 0,
            largest_unchecked_bytes: 0,
            entries: ledger.open(Account::Entries),
            largest_result_bytes: 0,
            paused_until: Ticks(0),
            full: None,
            fits_after: None,
            read_work: 0,
        }
    }

    pub(crate) fn growth_bytes(&self) -> u64 {
        self.growth_bytes
    }

    #[inline]
    pub(crate) fn proposed(&mut self, index: Index, demand: Demand, retry_id: Option<u64>) {
        if demand != Demand::default() || retry_id.is_some() {
            self.writes.push_back((index, demand, retry_id));
            self.growth_bytes += demand.growth_bytes;
            self.largest_unchecked_bytes = demand.unchecked_bytes.max(self.largest_in_flight());
            self.unchecked_bytes += demand.unchecked_bytes;
            self.entries.set(self.entries.bytes() + demand.peak_bytes);
        }
    }

    /// Releases the reservations up to this index, whichever entries were applied there.
    #[inline]
    pub(crate) fn applied(&mut self, index: Index) {
        while let Some(&(proposed, demand, _)) = self.writes.front()
            && proposed <= index
        {
            self.writes.pop_front();
            self.growth_bytes -= demand.growth_bytes;
            self.unchecked_bytes -= demand.unchecked_bytes;
            self.entries.set(self.entries.bytes() - demand.peak_bytes);
        }
    }

    pub(crate) fn clear(&mut self) {
        self.applied(Index(u64::MAX));
        self.full = None;
    }

    fn largest_in_flight(&self) -> u64 {
        self.largest_unchecked_bytes.min(self.unchecked_bytes)
    }

    /// Whether only applying the writes in flight shows if the data is within `max`, and this write may add to it.
    #[inline]
    pub(crate) fn awaits_growth(&self, cx: &Context, eviction: &Eviction, write: &Write) -> bool {
        if self.unchecked_bytes == 0 {
            return false;
        }
        let max = eviction.limit(cx);
        let free_bytes = max.bytes.checked_sub(max.used_bytes(&cx.store));
        free_bytes.is_some_and(|bytes| bytes < self.unchecked_bytes) && may_add_data(cx, write)
    }

    /// Whether the write may find no memory, and only applying the entries in flight shows if it is a retry.
    #[inline]
    pub(crate) fn awaits_earlier_attempt(&self, cx: &Context, eviction: &Eviction, write: &Write) -> bool {
        let may_exceed = |cost| {
            let growth = expected_growth(cx, write, cost);
            let total = self.growth_bytes.saturating_add(growth);
            (growth > 0 || write.mutation().needs_evaluation())
                && reached_limit(cx, eviction.limit(cx), write, total).is_some()
        };
        write.retry_id().is_some()
            && limited_cost(cx, write).is_some_and(may_exceed)
            && self.may_be_in_flight(cx, write)
    }

    /// Whether `maxmemory` may reject this write, unless the entries in flight free enough.
    #[inline]
    pub(crate) fn depends_on_log(&self, cx: &Context, eviction: &Eviction, write: &Write) -> bool {
        let max = cx.store.eviction().max_memory;
        max.bytes > 0
            && max.used_bytes(&cx.store) > max.bytes
            && !is_next(cx)
            && !eviction.can_make_space(cx, write, 0, self.growth_bytes)
            && may_add_data(cx, write)
    }

    /// See [`may_lack_room`].
    #[inline]
    pub(crate) fn may_lack_room(&self, cx: &Context, write: &Write) -> bool {
        may_lack_room(&cx.store, write, self.unchecked_bytes) && may_add_data(cx, write)
    }

    /// `store` is the state after the last entry.
    pub(crate) fn measure_end_of_log(&mut self, cx: &Context, store: &Store) {
        let max = store.eviction().max_memory;
        let fits = max.bytes > 0 && max.used_bytes(store) <= max.bytes;
        self.fits_after = fits.then(|| cx.raft.log().last());
    }

    /// The peak of a write that builds a result. A short command such as `SUNIONSTORE` can allocate hundreds of
    /// megabytes. Estimates are too rough to reject it by, so they only make later writes wait.
    pub(crate) fn result_bytes(&mut self, cx: &Context, write: &Write) -> u64 {
        let Some(allocation_bytes) = cx.allocation_bytes() else {
            return 0;
        };
        let earlier = if self.entries.bytes() > 0 {
            self.largest_result_bytes
        } else {
            0
        };
        // What a result overwrites is freed only after the result is built.
        let estimate = write.cost(&cx.store, false).growth as u64;
        self.largest_result_bytes = estimate.max(earlier).max(RESULT_MIN_BYTES);
        self.largest_result_bytes
            .saturating_mul(RESULT_FACTOR)
            .min(allocation_bytes.saturating_mul(2))
    }

    /// Once the entries in flight exceed their share, later writes wait until those are applied and measured.
    #[inline]
    pub(crate) fn pause(&mut self, cx: &Context) -> Option<Ticks> {
        if self.entries.bytes() > 0 && Some(self.entries.bytes()) > cx.allocation_bytes() {
            self.paused_until = cx.now.ticks.after(MEASURE_MS);
        }
        Some(self.paused_until).filter(|until| *until > cx.now.ticks)
    }

    /// Returns what the write needs, or the error that rejects it. `cost` is from [`limited_cost`], and
    /// `evicted_bytes` were evicted for it.
    #[inline]
    pub(crate) fn admit(
        &mut self,
        cx: &Context,
        write: &Write,
        cost: Option<Cost>,
        eviction: &Eviction,
        evicted_bytes: u64,
    ) -> Result<Demand, Reply> {
        let growth_bytes = cost.map_or(0, |cost| expected_growth(cx, write, cost));
        // Without its eviction, the entry would fail.
        let padded_bytes = cost
            .filter(|cost| cost.padding > 0)
            .map(|cost| growth_bytes.saturating_add(cost.padding as u64))
            .filter(|bytes| eviction.can_make_space(cx, write, *bytes, self.growth_bytes));
        let (checked, why) = match cx.store.revocation_error(write) {
            Some(error) => (Err(error), "this write revokes too many keys at once"),
            None => (
                self.check_capacity(
                    cx,
                    write,
                    padded_bytes.unwrap_or(growth_bytes),
                    eviction,
                    evicted_bytes,
                ),
                "there is no capacity for this write",
            ),
        };
        let peak_bytes = match checked {
            Ok(bytes) => bytes,
            // A retry changes nothing.
            Err(_) if cx.store.is_retry(write, cx.time_ms()) => 0,
            Err(_) if self.may_be_in_flight(cx, write) => {
                let text = format!("{why}, but an earlier attempt may be in flight: retry it");
                return Err(Reply::error(Code::UnknownResult, text));
            }
            Err(error) => return Err(error),
        };
        Ok(Demand {
            growth_bytes,
            unchecked_bytes: cost.map_or(0, |cost| {
                unchecked_growth(cx, write, cost, self.largest_in_flight())
            }),
            peak_bytes,
        })
    }

    /// Returns the peak of the write, if there is memory for that, for its growth and for its cached reply.
    #[inline]
    fn check_capacity(
        &mut self,
        cx: &Context,
        write: &Write,
        growth: u64,
        eviction: &Eviction,
        evicted_bytes: u64,
    ) -> Result<u64, Reply> {
        let max = match self.fits_after {
            Some(entry) if entry == cx.raft.log().last() => MaxMemory::default(),
            _ => eviction.limit(cx),
        };
        let exceeded = (growth > 0)
            .then(|| self.exceeded_limit(cx, max, write, growth))
            .flatten();
        let too_long = cx.store.caching_error(write, &mut self.read_work);
        let peak = too_long.map_or_else(|| check_peak(cx, write, evicted_bytes), Err);
        if cx.store.has_cache()
            && let Some(bound) = outgrown_limit(cx, write)
        {
            let text = match bound {
                Bound::MaxMemory => max_memory_text(cx),
                Bound::Resident => {
                    "this write exceeds what limits.max_resident_memory leaves for the cache; nothing was written"
                }
            };
            return peak.and(Err(Reply::error(Code::Oom, text)));
        }
        // The applied state fits. The other entries take memory on every node, and may turn eviction on.
        let is_undecided = exceeded.is_some()
            && !cx.has_applied_in_term()
            && reached_own_limit(cx, max, write, growth).is_none();
        match exceeded {
            _ if is_undecided || awaits_earlier_terms(cx, write) => {
                let text = "the new leader is still applying its log; nothing was written, try again";
                Err(Reply::error(Code::Busy, text))
            }
            Some(text) if !eviction.can_make_space(cx, write, growth, self.growth_bytes) => {
                Err(Reply::error(Code::Oom, text))
            }
            // A script cannot wait once it has run. As in Redis, the eviction follows it.
            Some(_)
                if !write.mutation().is_effects()
                    || reached_limit(cx, max, write, self.growth_bytes).is_some() =>
            {
                let text = "the leader is still evicting keys; nothing was written, try again";
                peak.and(Err(Reply::error(Code::Busy, text)))
            }
            _ => check_cached_replies(cx, write).and(peak),
        }
    }

    /// Whether to leave further writes to the next iteration: the checks have done as much work as applying may, or
    /// memory is scarce and the write is large, so that the next is paced behind it.
    #[inline]
    pub(crate) fn should_yield(&mut self, cx: &Context, write: &Write) -> bool {
        let is_due = self.read_work > cx.options.apply_written_bytes;
        if is_due {
            self.read_work = 0;
        }
        is_due || cx.is_memory_scarce() && write.mutation().size_hint() > LARGE_BYTES
    }

    /// The error text for the limit that rejects a write that may add up to `growth` bytes, if any does.
    fn exceeded_limit(
        &mut self,
        cx: &Context,
        max: MaxMemory,
        write: &Write,
        growth: u64,
    ) -> Option<&'static str> {
        let Some(text) = reached_limit(cx, max, write, self.growth_bytes.saturating_add(growth)) else {
            self.full = None;
            return None;
        };
        self.adds_to_full_state(cx, write).then_some(text)
    }

    fn adds_to_full_state(&mut self, cx: &Context, write: &Write) -> bool {
        let mutation = write.mutation();
        let expected = cx.store.bytes() + self.growth_bytes;
        let full = self.full.get_or_insert(Full::NEW);
        let full_at = full.data_bytes.min(expected);
        // Until then, the entries of earlier leaders may still add to the state.
        full.data_bytes = if cx.has_applied_in_term() {
            full_at
        } else {
            u64::MAX
        };
        // Writes in flight could shrink what it overwrites, but the limit is then exceeded by at most their bytes.
        if mutation.has_known_growth() {
            return mutation.growth(write.db(&cx.store), true) > 0;
        }
        if full.has_unpacked_much(cx) && (mutation.adds_records() || !mutation.only_removes()) {
            return true;
        }
        match write.db(&cx.store).impact(mutation, is_next(cx), &cx.trials) {
            Impact::Rearranges { .. }
                if expected > full_at + RECORDS_MAX_BYTES && mutation.adds_records() =>
            {
                true
            }
            Impact::Rearranges { name_bytes: 0 } | Impact::Replaces => false,
            Impact::Rearranges { name_bytes } => {
                // Either bounds the names: the growth also counts pending entries, and the sum also deleted names.
                let used = cx.store.bytes().saturating_sub(full_at).min(full.name_bytes);
                let is_rejected = used + name_bytes > NEW_NAMES_MAX_BYTES;
                full.name_bytes += if is_rejected { 0 } else { name_bytes };
                is_rejected
            }
            Impact::TakesJob => expected > full_at + RECORDS_MAX_BYTES,
            Impact::Adds => true,
        }
    }

    /// Whether an earlier attempt of this write may be in the log and not applied yet.
    fn may_be_in_flight(&self, cx: &Context, write: &Write) -> bool {
        let retry_id = write.retry_id();
        let is_proposed = || self.writes.iter().any(|(_, _, proposed)| *proposed == retry_id);
        retry_id.is_some() && (!cx.has_applied_in_term() || is_proposed())
    }
}

fn may_add_data(cx: &Context, write: &Write) -> bool {
    let (mutation, may_add) = (write.mutation(), |cost: Cost| cost.growth > 0 || cost.copies());
    mutation.needs_evaluation() || may_add(write.cost(&cx.store, mutation.carries_all()))
}

/// The error text for the first limit that the state would exceed with `growth` more bytes.
fn reached_limit(cx: &Context, max: MaxMemory, write: &Write, growth: u64) -> Option<&'static str> {
    let text = "a follower that the quorum needs has reached limits.max_resident_memory; nothing was written; \
         delete keys first";
    reached_own_limit(cx, max, write, growth).or_else(|| cx.are_followers_full().then_some(text))
}

/// The same without the followers.
fn reached_own_limit(cx: &Context, max: MaxMemory, write: &Write, growth: u64) -> Option<&'static str> {
    if max.bytes > 0
        && max
            .used_bytes(&cx.store)
            .saturating_add(counted_growth(cx, growth))
            > max.bytes
    {
        return Some(max_memory_text(cx));
    }
    let is_full =
        threatens_resident_limit(cx, write) && !cx.memory.fits(cx.store.footprint().saturating_add(growth));
    is_full.then_some(
        "the leader has reached limits.max_resident_memory; nothing was written; delete keys first",
    )
}

fn max_memory_text(cx: &Context) -> &'static str {
    match cx.store.eviction().max_memory.bytes {
        0 => "keys and values have reached limits.max_memory; nothing was written; delete keys first",
        _ => BEYOND_MAX_MEMORY,
    }
}

/// What the leader reserves for a write, and evicts before it.
#[inline]
pub(crate) fn expected_growth(cx: &Context, write: &Write, cost: Cost) -> u64 {
    let (growth, mutation) = (cost.growth as u64, write.mutation());
    if may_exceed_strict_limit(cx, cost) {
        return growth.min(mutation.size_hint() as u64);
    }
    // A result may yet exceed its allocation limit, so its eviction follows it.
    if growth > RESULT_MIN_BYTES
        && !cx.has_strict_limit()
        && builds_result(mutation, Some(cost))
        && !pads(write, cost)
        && cx
            .allocation_bytes()
            .is_some_and(|bytes| bytes.min(growth) < cx.store.cache_footprint())
    {
        return growth.min(RESULT_MIN_BYTES.max(mutation.size_hint() as u64));
    }
    growth
}

/// The part of a growth that counts against the limit on the data before it is applied.
#[inline]
pub(crate) fn counted_growth(cx: &Context, growth: u64) -> u64 {
    if cx.has_strict_limit() { growth } else { 0 }
}

/// Whether the write stores a result that may exceed `limits.max_memory` by what an eviction can then free.
#[inline]
fn may_exceed_strict_limit(cx: &Context, cost: Cost) -> bool {
    cost.copies() && cx.has_strict_limit() && cx.store.has_victims()
}

/// An estimate of the growth that the limit on the data has not counted in advance. It only makes later writes wait.
/// A result may be a copy of what a write in flight stores, which is up to `in_flight_bytes`.
#[inline]
fn unchecked_growth(cx: &Context, write: &Write, cost: Cost, in_flight_bytes: u64) -> u64 {
    let (max, growth) = (cx.max_memory(), cost.growth.saturating_add(cost.padding) as u64);
    let growth = growth.max(if cost.copies() { in_flight_bytes } else { 0 });
    if max.bytes == 0 || growth == 0 || cx.has_strict_limit() && !may_exceed_strict_limit(cx, cost) {
        return 0;
    }
    if write.stores_unnamed_values() {
        // Beyond any memory, and small enough for the sum of all writes in flight.
        return max.bytes.saturating_mul(2).min(1 << 44);
    }
    let overhead = if max.counts_memory {
        write.key_overhead_bytes()
    } else {
        0
    };
    growth.saturating_add(overhead).min(max.bytes.saturating_mul(2))
}

/// Whether what the write stores beyond its arguments is zeros.
fn pads(write: &Write, cost: Cost) -> bool {
    !cost.copies() && write.edits_string()
}

/// What a write to a cluster with a cache may store beyond the allocation limit. The leader has evicted for its zeros,
/// and they take no memory to build.
fn granted_bytes(cx: &Context, write: &Write, reserved: u64) -> u64 {
    let cost = cx.store.has_cache().then(|| write.cost(&cx.store, true));
    let Some(cost) = cost.filter(|cost| pads(write, *cost)) else {
        return 0;
    };
    // The entry subtracts the growth from the writes in flight.
    let bytes = reserved.saturating_add(cost.growth.saturating_add(cost.padding) as u64);
    if cx.memory.fits(cx.store.footprint().saturating_add(bytes)) {
        bytes
    } else {
        0
    }
}

/// A cache admits a transaction with `SETRANGE` by its growth, as it does the command alone.
#[inline]
fn is_padded_transaction(cx: &Context, write: &Write) -> bool {
    // The entries that a new leader has yet to apply may turn eviction on.
    (cx.store.has_cache() || !cx.has_applied_in_term())
        && write.mutation().has_amplifying_step()
        && pads(write, write.kind_of_cost(&cx.store))
}

/// Whether the entries of earlier leaders, whose growth is unknown, could use up what the write is granted.
#[inline]
pub(crate) fn awaits_earlier_terms(cx: &Context, write: &Write) -> bool {
    is_padded_transaction(cx, write) && !cx.has_applied_in_term() && cx.allocation_bytes().is_some()
}

/// Fails if the write would cache its reply, and the cached replies have taken their share. A write that adds no data
/// is exempt until the node is critical, because the tools delete keys under `ONCE`.
#[inline]
fn check_cached_replies(cx: &Context, write: &Write) -> Result<(), Reply> {
    if write.retry_id().is_none() {
        return Ok(());
    }
    // A cache can exceed the capacity until the next eviction.
    let kept_bytes = cx.store.footprint().saturating_sub(cx.store.cache_footprint());
    let (reply_bytes, max) = (cx.store.cached_reply_bytes(), cx.max_memory());
    let limit = if !cx.memory.may_cache_reply(kept_bytes, reply_bytes) {
        "limits.max_resident_memory"
    } else if max.counts_memory && reply_bytes > cached_reply_share(max.bytes) {
        "maxmemory"
    } else {
        return Ok(());
    };
    if cx.memory.state() < MemoryState::Critical && write.cost(&cx.store, false).growth == 0 {
        return Ok(());
    }
    let text = format!(
        "the replies remembered for ONCE and SEQ have reached their share of {limit}; nothing was written; try again \
         when older ones have expired"
    );
    Err(Reply::error(Code::Oom, text))
}

/// Returns the peak of the write. Fails with `BUSY` if that would fit without other work, and with `ERR` otherwise.
#[inline]
fn check_peak(cx: &Context, write: &Write, evicted_bytes: u64) -> Result<u64, Reply> {
    let Some(available) = cx.available_bytes(write.mutation().held_bytes()) else {
        return Ok(0);
    };
    check_allocation(cx, write)?;
    let peak = |free: u64| {
        write
            .db(&cx.store)
            .peak_bytes(write.mutation(), free.saturating_add(evicted_bytes))
    };
    peak(available).map_err(|error| {
        let text = "other requests or a snapshot hold what is free of limits.max_resident_memory; nothing was \
                    written, try again";
        match cx.spare_bytes().is_some_and(|spare| spare > available && peak(spare).is_ok()) {
            true => Reply::error(Code::Busy, text),
            false => Reply::Error(error),
        }
    })
}

/// Fails if a transaction needs an allocation limit that its own elements exceed.
#[inline]
pub(crate) fn check_allocation(cx: &Context, write: &Write) -> Result<(), Reply> {
    let mutation = write.mutation();
    if !mutation.steps().is_empty()
        && let Some(bytes) = cx.allocation_bytes()
        && let Err(error) = mutation.check_allocation(bytes)
        && (builds_result(mutation, Some(write.kind_of_cost(&cx.store)))
            || write.db(&cx.store).may_exceed(mutation, bytes))
    {
        return Err(Reply::Error(error));
    }
    Ok(())
}

/// Whether a large write should wait for memory that is about to be freed. Later writes wait too, so it does not wait
/// for other requests, which may be behind it.
#[inline]
pub(crate) fn awaits_memory<C>(cx: &Context, proposal: &Proposal<C>) -> bool {
    if cx.memory.is_unsettled() && needs_unsettled_memory(cx, proposal) {
        return true;
    }
    let (needed, evicted_bytes) = (proposal.write.mutation().request_bytes(), proposal.evicted_bytes);
    let lacks =
        |available: Option<u64>, credit| available.is_some_and(|bytes| needed > bytes.saturating_add(credit));
    // This node sees when the evicted memory is free. The followers report that only later.
    needed > EXECUTION_MIN_BYTES as u64
        && (lacks(cx.memory.available_bytes(u64::MAX), 0)
            || lacks(cx.available_bytes(u64::MAX), evicted_bytes))
        && !lacks(cx.spare_bytes(), evicted_bytes)
}

/// Whether the write does not fit now, but may once the overhead of this node is known.
fn needs_unsettled_memory<C>(cx: &Context, proposal: &Proposal<C>) -> bool {
    let (db, mutation) = (proposal.write.db(&cx.store), proposal.write.mutation());
    let fits = |free: Option<u64>, budget: Option<ExecutionBudget>| {
        let free = free.unwrap_or(u64::MAX).saturating_add(proposal.evicted_bytes);
        budget.is_none_or(|budget| db.may_rewrite(mutation, budget)) && db.peak_bytes(mutation, free).is_ok()
    };
    !mutation.needs_evaluation()
        && !fits(cx.available_bytes(u64::MAX), cx.transaction_budget())
        && fits(cx.spare_bytes(), cx.execution_budget())
}

/// Whether only applying the write shows how much memory it takes. A script's effects were checked when it ran.
#[inline]
pub(crate) fn builds_result(mutation: &Mutation, cost: Option<Cost>) -> bool {
    let is_estimate = cost.is_some_and(Cost::is_estimate);
    match mutation {
        Mutation::Set(_) => false,
        _ if mutation.has_amplifying_step() => true,
        _ if mutation.is_base() => is_estimate && mutation.amplifies(),
        _ => !mutation.is_effects() && (is_estimate || mutation.amplifies()),
    }
}

/// What a write costs, or `None` if no limit on memory applies to it.
#[inline]
pub(crate) fn limited_cost(cx: &Context, write: &Write) -> Option<Cost> {
    let has_limit = cx.max_memory().bytes > 0;
    (has_limit || threatens_resident_limit(cx, write))
        .then(|| write.cost(&cx.store, !has_limit || is_next(cx)))
}

/// The write with the limits that every node checks when it applies it, or `None` if it needs none. `cost` is from
/// [`limited_cost`], and `builds_result` says that only applying the write shows how much it stores.
#[inline]
pub(crate) fn with_limits(
    cx: &Context,
    write: &Write,
    cost: Option<Cost>,
    builds_result: bool,
    eviction: &Eviction,
    reserved: u64,
) -> Option<Write> {
    let limited = cost
        .filter(|cost| cost.is_estimate() && cx.has_strict_limit())
        .and_then(|cost| {
            let evictable_bytes = if cost.copies() { cx.store.cache_bytes() } else { 0 };
            write.with_memory_limit(eviction.limit(cx).bytes.saturating_add(evictable_bytes), cost)
        });
    if (builds_result || !write.mutation().is_base())
        && let Some(bytes) = cx.allocation_bytes()
        && (builds_result || write.db(&cx.store).may_exceed(write.mutation(), bytes))
    {
        return Some(limited.unwrap_or_else(|| write.clone()).with_allocation_limit(
            &cx.store,
            bytes.saturating_add(granted_bytes(cx, write, reserved)),
        ));
    }
    limited
}

/// Whether a write is checked against the limit on resident memory. Far from that limit, most are not: what a command
/// carries is in memory already, and the estimate for a stored result can be many times its real size.
#[inline]
pub(crate) fn threatens_resident_limit(cx: &Context, write: &Write) -> bool {
    cx.is_memory_scarce() || write.mutation().amplifies() || is_padded_transaction(cx, write)
}

/// Whether an entry that is proposed now is applied next.
#[inline]
fn is_next(cx: &Context) -> bool {
    cx.raft.log().last().index.0 == cx.store.applied()
}
