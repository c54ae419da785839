//! Decides whether the leader has the memory for a write.
//!
//! A write whose size shows only when it runs gets an *allocation limit* in its entry, beyond which it fails with
//! `OOM`. These are scripts, commands that store a result or edit a bitmap or a HyperLogLog, `COPY`, `RESTORE`, `LREM`
//! of several elements, requests of over 256 KiB on collections, and transactions with such a command or with `MOVE`,
//! `SETRANGE`, `XREADGROUP` or `XAUTOCLAIM`. The limit is half of the free memory, or 1/64 of the memory limit if that
//! is more. The growth from writes in flight can lower it to 32 KiB. `kv::apply::copying` estimates all other writes.

use std::collections::VecDeque;

use crate::base::limits::{LARGE_BYTES, NEW_NAMES_MAX_BYTES, RECORDS_MAX_BYTES};
use crate::kv::{Code, Cost, FeatureLevel, Impact, Mutation, Reply, Write};
use crate::node::context::Context;
use crate::raft::Index;

/// The memory that proposed writes may need when they are applied. Bounded by the number of those writes.
#[derive(Debug, Default)]
pub struct ReservedMemory {
    /// Index, bytes and retry id.
    writes: VecDeque<(Index, u64, Option<u64>)>,
    bytes: u64,
    /// The smallest size of the state since it was found full.
    full_at_bytes: Option<u64>,
    /// The size of the new names that were admitted since then.
    name_bytes: u64,
    /// The work of checking replies since the event loop last yielded for it.
    read_work: u64,
}

impl ReservedMemory {
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn proposed(&mut self, index: Index, bytes: u64, retry_id: Option<u64>) {
        if bytes > 0 || retry_id.is_some() {
            self.writes.push_back((index, bytes, retry_id));
            self.bytes += bytes;
        }
    }

    /// Releases the reservations up to this index, whichever entries were applied there.
    pub fn applied(&mut self, index: Index) {
        while let Some((proposed, bytes, _)) = self.writes.front()
            && *proposed <= index
        {
            self.bytes -= bytes;
            self.writes.pop_front();
        }
    }

    /// The error that rejects a write that may add up to `growth` bytes.
    #[inline]
    pub fn error(&mut self, cx: &Context, write: &Write, growth: u64) -> Option<Reply> {
        let (error, why) = match cx.store.revocation_error(write) {
            Some(error) if !cx.store.is_retry(write, cx.time_ms()) => {
                (error, "this write revokes too many keys at once")
            }
            _ => (
                self.capacity_error(cx, write, growth)?,
                "there is no capacity for this write",
            ),
        };
        if !self.may_be_in_flight(cx, write) {
            return Some(error);
        }
        let text = format!("{why}, but an earlier attempt may be in flight: retry it");
        Some(Reply::error(Code::UnknownResult, text))
    }

    /// The error if there is no memory for the write or for its cached reply. A retry needs none.
    #[inline]
    fn capacity_error(&mut self, cx: &Context, write: &Write, growth: u64) -> Option<Reply> {
        let exceeded = (growth > 0)
            .then(|| self.exceeded_limit(cx, write, growth))
            .flatten();
        let too_long = cx
            .store
            .caching_error(write, &mut self.read_work)
            .or_else(|| applying_error(cx, write));
        if exceeded.is_none() && too_long.is_none() || cx.store.is_retry(write, cx.time_ms()) {
            return None;
        }
        exceeded.map(|text| Reply::error(Code::Oom, text)).or(too_long)
    }

    /// Whether to leave further writes to the next iteration: the checks have done as much work as applying may, or
    /// memory is scarce and the write is large, so that the next is paced behind it.
    #[inline]
    pub fn should_yield(&mut self, cx: &Context, write: &Write) -> bool {
        let is_due = self.read_work > cx.options.apply_written_bytes;
        if is_due {
            self.read_work = 0;
        }
        is_due || cx.memory.is_scarce() && write.mutation().size_hint() > LARGE_BYTES
    }

    /// The error text for the limit that rejects a write that may add up to `growth` bytes, if any does.
    fn exceeded_limit(&mut self, cx: &Context, write: &Write, growth: u64) -> Option<&'static str> {
        let mutation = write.mutation();
        let (needed, limit) = (self.bytes.saturating_add(growth), cx.options.max_memory_bytes);
        let text = if limit > 0 && cx.store.bytes().saturating_add(needed) > limit {
            "keys and values have reached limits.max_memory; nothing was written; delete keys first"
        } else if threatens_resident_limit(cx, mutation) && !cx.memory.has_capacity(&cx.store, needed) {
            "the leader has reached limits.max_resident_memory; nothing was written; delete keys first"
        } else if cx.memory.are_followers_full() {
            "a follower that the quorum needs has reached limits.max_resident_memory; nothing was written; delete \
             keys first"
        } else {
            (self.full_at_bytes, self.name_bytes) = (None, 0);
            return None;
        };
        self.adds_to_full_state(cx, write).then_some(text)
    }

    fn adds_to_full_state(&mut self, cx: &Context, write: &Write) -> bool {
        let mutation = write.mutation();
        let expected = cx.store.bytes() + self.bytes;
        let full_at = self.full_at_bytes.map_or(expected, |bytes| bytes.min(expected));
        // Until then, the entries of earlier leaders may still add to the state.
        self.full_at_bytes = cx.has_applied_in_term().then_some(full_at);
        // Writes in flight could shrink what it overwrites, but the limit is then exceeded by at most their bytes.
        if mutation.carries_all() {
            return mutation.growth(write.db(&cx.store), true) > 0;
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
                let used = cx.store.bytes().saturating_sub(full_at).min(self.name_bytes);
                let is_rejected = used + name_bytes > NEW_NAMES_MAX_BYTES;
                self.name_bytes += if is_rejected { 0 } else { name_bytes };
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

#[inline]
fn applying_error(cx: &Context, write: &Write) -> Option<Reply> {
    let allocation_bytes = cx.allocation_bytes()?;
    // The followers have received the same requests, but smaller ones have kept less of them.
    let advantage = cx
        .memory
        .allocation_bytes()
        .map_or(0, |own| 2 * (own - allocation_bytes));
    let reusable_bytes = cx.memory.transient_bytes().saturating_sub(advantage);
    let checked = write
        .db(&cx.store)
        .check_applying(write.mutation(), allocation_bytes, reusable_bytes);
    checked.err().map(Reply::Error)
}

/// Whether only applying the write shows how much memory it takes. A script's effects were checked when it ran.
#[inline]
pub fn builds_result(mutation: &Mutation, cost: Option<Cost>) -> bool {
    /// Short elements take many times their length.
    const UNLIMITED_MAX_BYTES: usize = 256 << 10;
    let is_estimate = cost.is_some_and(Cost::is_estimate);
    match mutation {
        Mutation::Set(_) => false,
        _ if mutation.has_amplifying_step() => true,
        _ if mutation.is_base() => is_estimate && mutation.amplifies(),
        _ => {
            !mutation.is_effects()
                && (is_estimate || mutation.amplifies() || mutation.size_hint() > UNLIMITED_MAX_BYTES)
        }
    }
}

/// What a write costs, or `None` if no limit on memory applies to it.
#[inline]
pub fn limited_cost(cx: &Context, write: &Write) -> Option<Cost> {
    let has_limit = cx.options.max_memory_bytes > 0;
    (has_limit || threatens_resident_limit(cx, write.mutation()))
        .then(|| write.cost(&cx.store, !has_limit || is_next(cx)))
}

/// The write with the limits that every node checks when it applies it, or `None` if it needs none. `cost` is from
/// [`limited_cost`], and `builds_result` says that only applying the write shows how much it stores.
#[inline]
pub fn with_limits(cx: &Context, write: &Write, cost: Option<Cost>, builds_result: bool) -> Option<Write> {
    let max_bytes = cx.options.max_memory_bytes;
    let limited = cost.and_then(|cost| write.with_memory_limit(max_bytes, cost, cx.log_level()));
    if (builds_result || !write.mutation().is_base())
        && cx.log_level() >= FeatureLevel::V4
        && let Some(bytes) = cx.allocation_bytes()
        && (builds_result || write.db(&cx.store).may_exceed(write.mutation(), bytes))
    {
        return Some(
            limited
                .unwrap_or_else(|| write.clone())
                .with_allocation_limit(&cx.store, bytes),
        );
    }
    limited
}

/// Whether this node leads, and has a quorum only with followers that have reached their limit on resident memory.
pub fn needs_full_followers(cx: &Context) -> bool {
    let is_active = |id| id == cx.raft.id() || cx.raft.is_active(id);
    let is_full = |id| cx.peers.report(id).is_some_and(|report| report.memory_full);
    cx.raft.is_leader()
        && !cx.raft.has_quorum(|id| is_active(id) && !is_full(id))
        && cx.raft.has_quorum(is_active)
}

/// Whether a write is checked against the limit on resident memory. Far from that limit, most are not: what a command
/// carries is in memory already, and the estimate for a stored result can be many times its real size.
#[inline]
pub fn threatens_resident_limit(cx: &Context, mutation: &Mutation) -> bool {
    cx.memory.is_scarce() || mutation.amplifies()
}

/// Whether an entry that is proposed now is applied next.
#[inline]
fn is_next(cx: &Context) -> bool {
    cx.raft.log().last().index.0 == cx.store.applied()
}
