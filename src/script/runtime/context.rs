//! The state of the running script: its remaining budget, and the reason to abort it.
//!
//! Every function that catches errors passes them through `Call::catch`. That is what makes an abort uncatchable: once
//! a reason is recorded, `catch` fails too.

use std::cell::{Cell, RefCell};
use std::ffi::c_int;
use std::rc::Rc;

use super::bridge::Bridge;
use super::fault::{Fallible, Fault, Limit};
use super::heap::{Heap, LARGE_BLOCK_BYTES};
use crate::kv::Error;
use crate::script::api::Budget;

/// The chunk name of `sandbox.lua`.
pub(crate) const SANDBOX_NAME: &str = "[sandbox]";
/// The cost of passing one value between Lua and Rust.
pub(crate) const VALUE_STEPS: usize = 4;
const BYTES_PER_STEP: usize = 8;
/// The host is polled after this much work.
const POLL_STEPS: usize = 8192;
/// What an instruction counts towards that without large blocks. It may still compare two strings of kilobytes.
const INSTRUCTION_POLL_STEPS: usize = 16;

#[derive(Default)]
pub(crate) struct Context {
    pub heap: Heap,
    bridge: Bridge,
    budget: Cell<Budget>,
    steps_left: Cell<u64>,
    steps_to_poll: Cell<usize>,
    collect_at: Cell<usize>,
    pub(super) callback_depth: Cell<usize>,
    /// The total length of the strings that library functions are building.
    pub(super) buffered_bytes: Cell<usize>,
    /// The keys of Lua's registry that are no longer needed.
    pub(super) dropped: Rc<RefCell<Vec<c_int>>>,
    abort: RefCell<Option<Error>>,
}

impl Context {
    pub(crate) fn bridge(&self) -> &Bridge {
        &self.bridge
    }

    #[inline]
    pub(crate) fn budget(&self) -> Budget {
        self.budget.get()
    }

    pub(super) fn start(&self, budget: Budget) {
        self.budget.set(budget);
        self.steps_left.set(budget.steps);
        self.steps_to_poll.set(POLL_STEPS);
        self.heap
            .set_limit(self.heap.bytes().saturating_add(budget.memory_bytes));
        self.schedule_collection();
    }

    /// Ends an invocation. Returns the first reason to abort, if there was one.
    #[inline]
    pub(crate) fn finish<T>(&self, result: Fallible<T>) -> Result<T, Error> {
        match self.abort.take() {
            Some(error) => Err(error),
            None => result.map_err(Fault::into_error),
        }
    }

    #[cold]
    pub(super) fn abort(&self, fault: Fault) {
        self.abort.borrow_mut().get_or_insert_with(|| fault.into_error());
    }

    /// Fails if the script is being aborted.
    pub(super) fn check_abort(&self) -> Fallible<()> {
        self.abort
            .borrow()
            .clone()
            .map_or(Ok(()), |error| Err(Fault::Abort(error)))
    }

    #[inline]
    pub(crate) fn charge(&self, steps: usize) -> Fallible<()> {
        self.spend(steps)?;
        self.approach_poll(steps)
    }

    #[inline]
    pub(crate) fn charge_bytes(&self, bytes: usize) -> Fallible<()> {
        self.charge(1 + bytes / BYTES_PER_STEP)
    }

    #[inline]
    fn spend(&self, steps: usize) -> Fallible<()> {
        let left = self.steps_left.get().checked_sub(steps as u64);
        self.steps_left.set(left.ok_or(Limit::Steps)?);
        Ok(())
    }

    /// Checks the size of data that is about to be built outside the Lua heap.
    #[inline]
    pub(crate) fn ensure_fits(&self, bytes: usize) -> Fallible<()> {
        if bytes.saturating_add(self.buffered_bytes.get()) > self.budget().buffer_bytes {
            return Err(Limit::Memory.into());
        }
        Ok(())
    }

    #[inline]
    fn approach_poll(&self, steps: usize) -> Fallible<()> {
        let Some(left) = self.steps_to_poll.get().checked_sub(steps) else {
            return self.poll();
        };
        self.steps_to_poll.set(left);
        Ok(())
    }

    #[cold]
    fn poll(&self) -> Fallible<()> {
        self.steps_to_poll.set(POLL_STEPS);
        self.bridge.poll()
    }

    /// Accounts for a few instructions of unknown cost. One may process any block in the heap, so large blocks bring
    /// the next poll forward.
    #[inline]
    pub(super) fn tick(&self, collect_garbage: impl FnOnce()) -> Fallible<()> {
        if self.heap.bytes() > self.collect_at.get() {
            collect_garbage();
            self.on_collected()?;
        }
        let instructions = self.budget().check_interval as usize;
        self.spend(instructions)?;
        self.approach_poll(
            (INSTRUCTION_POLL_STEPS + self.heap.large_blocks_bytes() / LARGE_BLOCK_BYTES) * instructions,
        )
    }

    #[cold]
    pub(crate) fn on_collected(&self) -> Fallible<()> {
        self.schedule_collection();
        self.bridge.poll()
    }

    /// Lua 5.1 does not collect garbage when an allocation fails, so the engine does it well before the limit.
    fn schedule_collection(&self) {
        let growth = (self.heap.headroom() / 3).max(self.budget().memory_bytes / 8);
        self.collect_at.set(self.heap.bytes() + growth);
    }
}
