//! Admission: whether the leader appends a client's write, holds it back or rejects it.
//!
//! | Resource | Effect | Module |
//! | --- | --- | --- |
//! | Time in the queues | `BUSY` on arrival | `load` |
//! | Disk | `READONLY` | `disk` |
//! | Memory that a cache holds | The write and later ones wait | `eviction` |
//! | `maxmemory` that the entries in flight may use up | The write and later ones wait | `memory` |
//! | `maxmemory` that the write alone would exceed | `OOM` | `room` |
//! | Memory that other requests hold | The write and later ones wait; then `BUSY` | `memory` |
//! | Memory that the entries in flight have reserved | Later writes wait | `memory` |
//! | Memory | `OOM`, or `ERR` for a request that is too large | `memory` |
//! | Memory that overwrites have yet to free | Later writes wait | `snapshot::log_budget` |
//! | Log | Later writes wait while a snapshot is written; `BUSY` once it is full | `snapshot::log_budget` |
//!
//! Writes wait in the sequencer, before their scripts run. [`Admission::append`] then checks everything that depends on
//! the write's content.

mod disk;
mod eviction;
mod load;
mod memory;
#[cfg(test)]
mod peaks;
mod room;

use std::sync::Arc;

use bytes::Bytes;

use super::writes::Proposal;
use crate::kv::{BEYOND_MAX_MEMORY, Code, Cost, Reply, Store, Write};
use crate::node::cluster::{Space, check_level, check_size, unassigned_error};
use crate::node::context::{Context, OpenLog};
use crate::node::memory::{Ledger, Recency};
use crate::raft::{EntryId, Index, ProposeError, Ticks};
use crate::wire::member::WriteDelay;
use disk::check_space;
pub(crate) use disk::disk_error;
use eviction::Eviction;
pub(crate) use load::{capacity_error, overload_error};
pub(crate) use memory::awaits_memory;
use memory::{ReservedMemory, awaits_earlier_terms, builds_result, limited_cost, with_limits};
use room::{exceeds_room, room_bytes};

/// The leader's account of the writes that it has admitted. Only it pauses writes.
#[derive(Debug)]
pub(crate) struct Admission {
    memory: ReservedMemory,
    eviction: Eviction,
    pause_reason: WriteDelay,
    /// What the scripts that run next may store, if their request is larger than that.
    script_room: Option<u64>,
}

impl Admission {
    pub(crate) fn new(ledger: &Arc<Ledger>) -> Self {
        Admission {
            memory: ReservedMemory::new(ledger),
            eviction: Eviction::default(),
            pause_reason: WriteDelay::Memory,
            script_room: None,
        }
    }

    /// Why writes are paused, if they are.
    #[inline]
    pub(crate) fn pause_reason(&self) -> WriteDelay {
        self.pause_reason
    }

    /// Whether the write should wait until the leader has evicted keys for it.
    #[inline]
    pub(crate) fn awaits_eviction<C>(&self, cx: &Context, proposal: &Proposal<C>) -> bool {
        let reserved = self.memory.growth_bytes();
        awaits_earlier_terms(cx, &proposal.write)
            || cx.store.has_cache() && self.eviction.awaited_growth(cx, reserved, proposal).is_some()
    }

    /// Whether the write should wait until the size and the outcome of the writes in flight are known.
    #[inline]
    pub(crate) fn awaits_growth(&self, cx: &Context, write: &Write) -> bool {
        self.memory.awaits_growth(cx, &self.eviction, write)
            || self.memory.awaits_earlier_attempt(cx, &self.eviction, write)
    }

    /// Returns the error for a write whose data cannot fit into `maxmemory`. For one with scripts, [`Self::append`]
    /// does. `end_of_log` is called only near the limit, for the state after the last entry.
    #[inline]
    pub(crate) fn room_error<'a>(
        &mut self,
        cx: &Context,
        write: &Write,
        end_of_log: impl FnOnce() -> Result<&'a Store, WriteDelay>,
    ) -> Result<Option<Reply>, WriteDelay> {
        self.script_room = None;
        if !self.memory.may_lack_room(cx, write) {
            return Ok(None);
        }
        let (store, mutation) = (end_of_log()?, write.mutation());
        let room = room_bytes(store, write).filter(|room| *room < mutation.size_hint() as u64);
        if mutation.needs_evaluation() {
            self.script_room = room;
            return Ok(None);
        }
        let is_exceeded = room.is_some_and(|room| exceeds_room(cx, store, write, room));
        Ok(is_exceeded.then(|| Reply::error(Code::Oom, BEYOND_MAX_MEMORY)))
    }

    /// Whether the caller should call [`Self::measure_end_of_log`] before it appends the write or runs its scripts.
    #[inline]
    pub(crate) fn depends_on_log(&self, cx: &Context, write: &Write) -> bool {
        self.memory.depends_on_log(cx, &self.eviction, write)
    }

    /// Lets the next entry pass `maxmemory` if `store`, the state after the last one, is within it.
    pub(crate) fn measure_end_of_log(&mut self, cx: &Context, store: &Store) {
        self.memory.measure_end_of_log(cx, store);
    }

    /// Proposes an eviction if memory is short, also for the `next` write.
    #[inline]
    pub(crate) fn evict<C>(&mut self, cx: &mut OpenLog, recency: &Recency, next: Option<&mut Proposal<C>>) {
        if cx.store.has_cache() {
            self.eviction
                .advance(cx, recency, self.memory.growth_bytes(), next);
        }
    }

    /// Whether the disk and the memory permit a small write. It reserves nothing.
    pub(crate) fn admits(&mut self, cx: &Context, space: &Space, write: &Write) -> bool {
        let (error, cost) = (
            disk_error(cx, space, write).or_else(|| unassigned_error(cx)),
            limited_cost(cx, write),
        );
        error.is_none() && self.memory.admit(cx, write, cost, &self.eviction, 0).is_ok()
    }

    /// Appends a write if every limit permits it. Returns `None` if it has to wait for the next leader.
    /// `write` is that of the proposal, or its effects. `encoded` is the entry, if a worker has made it already.
    #[inline]
    pub(crate) fn append<C>(
        &mut self,
        cx: &mut OpenLog,
        space: &Space,
        write: &Write,
        encoded: Option<Bytes>,
        time_ms: u64,
        proposal: &Proposal<C>,
    ) -> Result<Option<EntryId>, Reply> {
        check_level(cx, write, cx.log_level())?;
        if let Some(error) = disk_error(cx, space, write).or_else(|| unassigned_error(cx)) {
            return Err(error);
        }
        if let Some(room) = self.script_room.take_if(|_| write.mutation().is_effects())
            && exceeds_room(cx, &cx.store, write, room)
        {
            return Err(Reply::error(Code::Oom, BEYOND_MAX_MEMORY));
        }
        if self.memory.should_yield(cx, write) {
            let until = cx.now.ticks.after(1);
            self.pause(cx, until);
        }
        let cost = limited_cost(cx, write);
        let mut demand = self
            .memory
            .admit(cx, write, cost, &self.eviction, proposal.evicted_bytes)?;
        let mutation = write.mutation();
        let estimate = (!mutation.is_base())
            .then(|| cost.unwrap_or_else(|| write.kind_of_cost(&cx.store)))
            .filter(|cost| cost.is_estimate());
        let builds_result = builds_result(mutation, estimate.or(cost));
        let limited = with_limits(
            cx,
            write,
            cost,
            builds_result,
            &self.eviction,
            self.memory.growth_bytes(),
        );
        let tag = proposal.proposer.tag();
        let entry =
            encoded.unwrap_or_else(|| cx.encode_write(limited.as_ref().unwrap_or(write), time_ms, tag));
        check_size(entry.len())?;
        check_space(cx, space, entry.len())?;
        match cx.propose_write(entry, write) {
            Ok(id) => {
                if estimate.is_some_and(Cost::copies) || builds_result && mutation.has_amplifying_step() {
                    demand.peak_bytes += self.memory.result_bytes(cx, write);
                }
                self.eviction.on_admitted(demand.growth_bytes);
                self.memory.proposed(id.index, demand, write.retry_id());
                if let Some(until) = self.memory.pause(cx) {
                    self.pause(cx, until);
                }
                Ok(Some(id))
            }
            Err(error) => not_proposed(error),
        }
    }

    /// Releases what was reserved for the entries up to this index.
    #[inline]
    pub(crate) fn on_applied(&mut self, index: Index) {
        self.memory.applied(index);
    }

    /// Releases all reservations, because a former leader's entries may have been truncated.
    pub(crate) fn on_following(&mut self) {
        self.memory.clear();
    }

    /// Sets the pause for the next iteration to the longest that a resource needs. `of_log` is that of the log.
    pub(crate) fn end_iteration(&mut self, cx: &mut Context, of_log: Option<(Ticks, WriteDelay)>) {
        let of_entries = self.memory.pause(cx).zip(Some(WriteDelay::Memory));
        let pause = of_log
            .into_iter()
            .chain(of_entries)
            .max_by_key(|(until, _)| *until);
        (cx.writes_paused_until, self.pause_reason) = pause.unwrap_or((Ticks(0), WriteDelay::Memory));
    }

    /// Extends the pause for the rest of this iteration.
    fn pause(&mut self, cx: &mut Context, until: Ticks) {
        if until > cx.writes_paused_until {
            (cx.writes_paused_until, self.pause_reason) = (until, WriteDelay::Memory);
        }
    }
}

#[cold]
fn not_proposed(error: ProposeError) -> Result<Option<EntryId>, Reply> {
    let text = match error {
        ProposeError::NotLeader | ProposeError::Transferring => return Ok(None),
        ProposeError::TooMuchUncommitted => {
            "the leader has too many uncommitted bytes; nothing was written, try again later"
        }
        ProposeError::LogFull => {
            "the leader's log is full until its next snapshot; nothing was written, try again later"
        }
    };
    Err(Reply::error(Code::Busy, text))
}
