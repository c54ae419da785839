//! Admission: whether the leader appends a client's write, holds it back or rejects it.
//!
//! | Resource | Effect | Module |
//! | --- | --- | --- |
//! | Time in the queues | `BUSY` on arrival | `load` |
//! | Disk | `READONLY` | `disk` |
//! | Memory that a cache holds | The write and later ones wait | `eviction` |
//! | Memory that other requests hold | The write and later ones wait; then `BUSY` | `memory` |
//! | Memory that the entries in flight have reserved | Later writes wait | `memory` |
//! | Memory | `OOM`, or `ERR` for a request that is too large | `memory` |
//! | Memory that overwrites have yet to free | Later writes wait | `snapshot::log_budget` |
//! | Log | Later writes wait while a snapshot is written; `BUSY` once it is full | `snapshot::log_budget` |
//!
//! A write waits in [`Admission::pace`] or in the queue of scripts, but only before its scripts run, because their
//! effects are valid only at the current end of the log. [`Admission::append`] then checks everything that depends on
//! the write's content.

mod disk;
mod eviction;
mod load;
mod memory;
#[cfg(test)]
mod peaks;

use std::sync::Arc;

use bytes::Bytes;

use super::errors::too_many_parked;
use super::writes::{ParkedWrites, Proposal};
use crate::kv::{Code, Cost, Reply, Write};
use crate::node::cluster::{Space, check_size, lower, unassigned_error};
use crate::node::context::Context;
use crate::node::memory::{Ledger, Recency};
use crate::raft::{EntryId, Index, ProposeError, Ticks};
use crate::wire::member::WriteDelay;
use disk::check_space;
pub use disk::disk_error;
use eviction::Eviction;
pub use load::{capacity_error, overload_error};
use memory::{ReservedMemory, awaits_memory, builds_result, limited_cost, with_limits};

/// `STATUS` mentions a wait of this length, for this long afterwards.
const NOTICEABLE_MS: u64 = 10;
const REPORTED_MS: u64 = 10_000;

/// What becomes of a write.
#[derive(Debug)]
pub enum Verdict<T> {
    Append(T),
    /// It is tried again later, and later writes must not overtake it.
    Wait,
    Reject(Reply),
}

/// The leader's account of the writes that it has admitted or holds back. Only it pauses writes.
#[derive(Debug)]
pub struct Admission<C> {
    /// The writes of all streams wait in one queue, so that none starves.
    pub waiting: ParkedWrites<Proposal<C>>,
    memory: ReservedMemory,
    eviction: Eviction,
    /// The cause of the last noticeable wait, and its time.
    delay: Option<(WriteDelay, Ticks)>,
}

impl<C> Admission<C> {
    pub fn new(ledger: &Arc<Ledger>) -> Self {
        Admission {
            waiting: ParkedWrites::new(),
            memory: ReservedMemory::new(ledger),
            eviction: Eviction::default(),
            delay: None,
        }
    }

    /// Decides whether the next write of a stream proceeds now, or joins the waiting ones.
    #[inline]
    pub fn pace(&self, cx: &Context, proposal: &Proposal<C>) -> Verdict<()> {
        if self.waiting.is_empty() && !cx.pauses_writes() && self.awaited(cx, proposal).is_none() {
            Verdict::Append(())
        } else if self.waiting.has_capacity(cx) {
            Verdict::Wait
        } else {
            Verdict::Reject(too_many_parked())
        }
    }

    /// The oldest waiting write, once the pause is over.
    #[inline]
    pub fn resume(&mut self, cx: &Context) -> Option<Proposal<C>> {
        match cx.pauses_writes() || self.awaited(cx, self.waiting.front()?).is_some() {
            true => None,
            false => self.waiting.pop_front(),
        }
    }

    pub fn deadline(&self, cx: &Context) -> Option<Ticks> {
        Some(match self.awaited(cx, self.waiting.front()?) {
            Some(_) => cx.now.ticks.after(1),
            None => cx.writes_paused_until,
        })
    }

    /// What this write waits for, apart from a pause of all writes.
    #[inline]
    fn awaited(&self, cx: &Context, proposal: &Proposal<C>) -> Option<WriteDelay> {
        if cx.store.has_cache()
            && self
                .eviction
                .awaited_growth(cx, self.memory.growth_bytes(), proposal)
                .is_some()
        {
            return Some(WriteDelay::Eviction);
        }
        awaits_memory(cx, proposal).then_some(WriteDelay::Memory)
    }

    /// Why writes have recently waited.
    pub fn delay(&self, cx: &Context) -> Option<WriteDelay> {
        let (cause, at) = self.delay?;
        (cx.raft.is_leader() && cx.now.ticks.since(at) < REPORTED_MS).then_some(cause)
    }

    /// Proposes an eviction if memory is short. Call it in each iteration in which the log may grow.
    #[inline]
    pub fn evict(&mut self, cx: &mut Context, recency: &Recency) {
        if cx.store.has_cache() {
            self.eviction
                .advance(cx, recency, self.memory.growth_bytes(), self.waiting.front_mut());
        }
    }

    /// Appends a write if every limit permits it. If this node has stopped leading, it has to wait for the next leader.
    /// `write` is that of the proposal, or its effects. `encoded` is the entry, if a worker has made it already.
    #[inline]
    pub fn append(
        &mut self,
        cx: &mut Context,
        space: &Space,
        write: &Write,
        encoded: Option<Bytes>,
        time_ms: u64,
        proposal: &Proposal<C>,
    ) -> Verdict<EntryId> {
        let lowered = match lower(cx, write, cx.log_level()) {
            Ok(lowered) => lowered,
            Err(error) => return Verdict::Reject(error),
        };
        let write = lowered.as_ref().unwrap_or(write);
        if let Some(error) = disk_error(cx, space, write).or_else(|| unassigned_error(cx)) {
            return Verdict::Reject(error);
        }
        if self.memory.should_yield(cx, write) {
            pause(cx, cx.now.ticks.after(1));
        }
        let cost = limited_cost(cx, write);
        let mut demand = match self
            .memory
            .admit(cx, write, cost, &self.eviction, proposal.evicted_bytes)
        {
            Ok(demand) => demand,
            Err(error) => return Verdict::Reject(error),
        };
        let mutation = write.mutation();
        let estimate = (!mutation.is_base())
            .then(|| cost.unwrap_or_else(|| write.kind_of_cost(&cx.store)))
            .filter(|cost| cost.is_estimate());
        let builds_result = builds_result(mutation, estimate.or(cost));
        let limited = with_limits(cx, write, cost, builds_result);
        let tag = proposal.proposer.tag();
        let entry =
            encoded.unwrap_or_else(|| cx.encode_write(limited.as_ref().unwrap_or(write), time_ms, tag));
        if let Err(error) =
            check_size(cx, entry.len(), None).and_then(|()| check_space(cx, space, entry.len()))
        {
            return Verdict::Reject(error);
        }
        match cx.raft.propose(entry) {
            Ok(id) => {
                cx.record_renames(id, write);
                if estimate.is_some_and(Cost::copies) || builds_result && mutation.has_amplifying_step() {
                    demand.peak_bytes += self.memory.result_bytes(cx, write);
                }
                self.memory.proposed(id.index, demand, write.retry_id());
                if let Some(until) = self.memory.pause(cx) {
                    pause(cx, until);
                }
                Verdict::Append(id)
            }
            Err(error) => not_proposed(error),
        }
    }

    /// Releases what was reserved for the entries up to this index.
    #[inline]
    pub fn on_applied(&mut self, index: Index) {
        self.memory.applied(index);
    }

    /// Releases all reservations, because a former leader's entries may have been truncated.
    pub fn on_following(&mut self) {
        self.memory.clear();
    }

    /// Sets the pause for the next iteration to the longest that a resource needs. `of_log` is that of the log, and
    /// `scheduled` the first write in the queue of scripts.
    pub fn end_iteration(
        &mut self,
        cx: &mut Context,
        of_log: Option<(Ticks, WriteDelay)>,
        scheduled: Option<&Proposal<C>>,
    ) {
        let of_entries = self.memory.pause(cx).zip(Some(WriteDelay::Memory));
        let pause = of_log
            .into_iter()
            .chain(of_entries)
            .max_by_key(|(until, _)| *until);
        cx.writes_paused_until = pause.map_or(Ticks(0), |(until, _)| until);
        let Some(first) = self.waiting.front().or(scheduled.filter(|_| cx.pauses_writes())) else {
            return;
        };
        let (waits_until, cause) = match pause.filter(|_| cx.pauses_writes()) {
            Some((until, cause)) => (until, Some(cause)),
            None => (cx.now.ticks, self.awaited(cx, first)),
        };
        if let Some(cause) = cause.filter(|_| waits_until.since(first.received_at) >= NOTICEABLE_MS) {
            self.delay = Some((cause, cx.now.ticks));
        }
    }
}

#[cold]
fn not_proposed(error: ProposeError) -> Verdict<EntryId> {
    let text = match error {
        ProposeError::NotLeader | ProposeError::Transferring => return Verdict::Wait,
        ProposeError::TooMuchUncommitted => {
            "the leader has too many uncommitted bytes; nothing was written, try again later"
        }
        ProposeError::LogFull => {
            "the leader's log is full until its next snapshot; nothing was written, try again later"
        }
    };
    Verdict::Reject(Reply::error(Code::Busy, text))
}

/// Extends the pause for the rest of this iteration.
fn pause(cx: &mut Context, until: Ticks) {
    cx.writes_paused_until = cx.writes_paused_until.max(until);
}
