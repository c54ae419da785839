//! Admission: whether the leader appends a client's write, holds it back or rejects it.
//!
//! | Resource | Effect | Module |
//! | --- | --- | --- |
//! | Time in the queues | `BUSY` on arrival | `load` |
//! | Disk | `READONLY` | `disk` |
//! | Memory that a cache holds | The write and later ones wait | `eviction` |
//! | Memory | `OOM` | `memory` |
//! | Memory for results that do not exist yet | Later writes wait | `copies` |
//! | Memory that overwrites have yet to free | Later writes wait | `snapshot::log_budget` |
//! | Log | Later writes wait while a snapshot is written; `BUSY` once it is full | `snapshot::log_budget` |
//!
//! A write waits in [`Admission::pace`] or in the queue of scripts, but only before its scripts run, because their
//! effects are valid only at the current end of the log. [`Admission::append`] then checks everything that depends on
//! the write's content.

mod copies;
mod disk;
mod eviction;
mod load;
mod memory;

use bytes::Bytes;

use super::errors::too_many_parked;
use super::writes::{ParkedWrites, Proposal};
use crate::kv::{Code, Cost, Error, OriginTag, Reply, Write};
use crate::node::cluster::{Space, check_size, lower, unassigned_error};
use crate::node::context::Context;
use crate::raft::{EntryId, Index, ProposeError, Ticks};
use copies::CopiesInFlight;
use disk::check_space;
pub use disk::disk_error;
use eviction::{Eviction, awaited_growth};
pub use load::{capacity_error, overload_error};
pub use memory::needs_full_followers;
use memory::{ReservedMemory, builds_result, limited_cost, with_limits};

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
    copies: CopiesInFlight,
    eviction: Eviction,
}

impl<C> Admission<C> {
    pub fn new() -> Self {
        Admission {
            waiting: ParkedWrites::new(),
            memory: ReservedMemory::default(),
            copies: CopiesInFlight::default(),
            eviction: Eviction::default(),
        }
    }

    /// Decides whether the next write of a stream proceeds now, or joins the waiting ones.
    #[inline]
    pub fn pace(&self, cx: &Context, proposal: &Proposal<C>) -> Verdict<()> {
        if self.waiting.is_empty() && !cx.pauses_writes() && !self.awaits_eviction(cx, proposal) {
            Verdict::Append(())
        } else if self.waiting.has_capacity() {
            Verdict::Wait
        } else {
            Verdict::Reject(too_many_parked())
        }
    }

    /// The oldest waiting write, once the pause is over.
    #[inline]
    pub fn resume(&mut self, cx: &Context) -> Option<Proposal<C>> {
        match cx.pauses_writes() || self.awaits_eviction(cx, self.waiting.front()?) {
            true => None,
            false => self.waiting.pop_front(),
        }
    }

    pub fn deadline(&self, cx: &Context) -> Option<Ticks> {
        Some(match self.awaits_eviction(cx, self.waiting.front()?) {
            true => cx.now.ticks.after(1),
            false => cx.writes_paused_until,
        })
    }

    #[inline]
    fn awaits_eviction(&self, cx: &Context, proposal: &Proposal<C>) -> bool {
        cx.store.has_cache() && awaited_growth(cx, self.memory.bytes(), proposal).is_some()
    }

    /// Proposes an eviction if memory is short. Call it in each iteration in which the log may grow.
    #[inline]
    pub fn evict(&mut self, cx: &mut Context) {
        if cx.store.has_cache() {
            self.eviction
                .advance(cx, self.memory.bytes(), self.waiting.front());
        }
    }

    /// Appends a write if every limit permits it. If this node has stopped leading, it has to wait for the next leader.
    /// `encoded` is the entry, if a worker has made it already.
    #[inline]
    pub fn append(
        &mut self,
        cx: &mut Context,
        space: &Space,
        write: &Write,
        encoded: Option<Bytes>,
        time_ms: u64,
        tag: Option<OriginTag>,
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
        let growth = cost.map_or(0, |cost| cost.growth as u64);
        if let Some(error) = self.memory.error(cx, write, growth) {
            return Verdict::Reject(
                self.eviction
                    .on_rejected(cx, write, growth, self.memory.bytes(), error),
            );
        }
        let mutation = write.mutation();
        let estimate = (!mutation.is_base())
            .then(|| cost.unwrap_or_else(|| write.kind_of_cost(&cx.store)))
            .filter(|cost| cost.is_estimate());
        let builds_result = builds_result(mutation, estimate.or(cost));
        let limited = with_limits(cx, write, cost, builds_result);
        let entry =
            encoded.unwrap_or_else(|| cx.encode_write(limited.as_ref().unwrap_or(write), time_ms, tag));
        if let Err(error) =
            check_size(cx, entry.len(), None).and_then(|()| check_space(cx, space, entry.len()))
        {
            return Verdict::Reject(error);
        }
        let text = match cx.raft.propose(entry) {
            Ok(id) => {
                self.memory.proposed(id.index, growth, write.retry_id());
                cx.record_renames(id, write);
                if estimate.is_some_and(Cost::copies) || builds_result && mutation.has_amplifying_step() {
                    self.copies.proposed(cx, id.index, write);
                    let until = self.copies.review(cx);
                    pause(cx, until);
                }
                return Verdict::Append(id);
            }
            Err(ProposeError::NotLeader | ProposeError::Transferring) => return Verdict::Wait,
            Err(ProposeError::TooMuchUncommitted) => {
                "the leader has too many uncommitted bytes; nothing was written, try again later"
            }
            Err(ProposeError::LogFull) => {
                "the leader's log is full until its next snapshot; nothing was written, try again later"
            }
        };
        Verdict::Reject(Reply::error(Code::Busy, text))
    }

    /// Makes room for the retry of a script that has failed for lack of memory.
    pub fn on_script_failed(&mut self, cx: &Context, error: &Error) {
        self.eviction.on_failed(cx, error);
    }

    /// Releases what was reserved for the entries up to this index.
    #[inline]
    pub fn on_applied(&mut self, index: Index) {
        self.memory.applied(index);
    }

    /// Releases all reservations, because a former leader's entries may have been truncated.
    pub fn on_following(&mut self) {
        self.memory = ReservedMemory::default();
    }

    /// Sets the pause for the next iteration to the longest that a resource needs. `log_until` is that of the log.
    pub fn end_iteration(&mut self, cx: &mut Context, log_until: Ticks) {
        cx.writes_paused_until = log_until.max(self.copies.review(cx));
    }
}

/// Extends the pause for the rest of this iteration.
fn pause(cx: &mut Context, until: Ticks) {
    cx.writes_paused_until = cx.writes_paused_until.max(until);
}
