//! Runs scripts that do not write on this node's applied state.
//!
//! The read path decides which state a script must see. The script runs on a copy of that state, so later entries do
//! not wait for it. One that exceeds its slice starts again on a worker thread, without delaying quicker ones. So does
//! one whose large reply must wait for memory.
//!
//! Waiting scripts keep old data alive, so they get `BUSY` if memory is full and the state has changed since.

use std::collections::VecDeque;
use std::sync::Arc;

use super::evaluate::{Services, evaluate};
use super::job::{Job, count_rerun, killed};
use super::timer::{Timer, Usage};
use crate::base::backoff::Backoff;
use crate::kv::{Code, Error, Evaluation, Reply, Store, Write};
use crate::node::context::{Context, Host, ReplyRate};
use crate::node::memory::MemoryState;
use crate::node::requests::ScriptRead;
use crate::raft::Ticks;

/// The time in one iteration for scripts whose replies a failed leader did not send, or that run while a key is
/// overdue. It is longer than a slice, because they cannot wait for the next iteration.
const RECOVERY_SLICES: u64 = 10;

#[derive(Debug, Default)]
pub(crate) struct LocalScripts {
    /// Both queues are bounded by `max_pending`, and sorted by deadline.
    new: VecDeque<ScriptRead>,
    slow: VecDeque<ScriptRead>,
    /// The run of the first slow script.
    job: Option<Job<Reply>>,
    usage: Usage,
    slices: Backoff,
    replies: ReplyRate,
}

impl LocalScripts {
    pub(crate) fn len(&self) -> usize {
        self.new.len() + self.slow.len()
    }

    /// The replica polls for the worker's result, and for the end of a pause.
    pub(crate) fn deadline(&self, cx: &Context) -> Option<Ticks> {
        (self.len() > 0).then(|| cx.now.ticks.after(1))
    }

    /// Adds the scripts that are ready, and runs as many as fit in this iteration. Returns whether more can run.
    #[inline]
    pub(crate) fn advance(
        &mut self,
        ready: &mut Vec<ScriptRead>,
        cx: &Context,
        services: &Services,
        host: &mut impl Host,
    ) -> bool {
        if ready.len() + self.len() > 0 {
            self.new.extend(ready.drain(..));
            if self.job.is_none() {
                // Otherwise quick scripts could take the whole rate.
                self.advance_slow(cx, services, host);
            }
            self.advance_new(cx, services, host);
            self.advance_slow(cx, services, host);
        }
        self.usage = Usage::default();
        !self.new.is_empty()
    }

    fn advance_new(&mut self, cx: &Context, services: &Services, host: &mut impl Host) {
        while self.usage.is_below(1)
            && let Some(script) = self.new.pop_front()
        {
            if script.deadline <= cx.without_gaps() {
                self.finish(script, Err(busy()), cx, host);
                continue;
            }
            // Behind a long queue, a call that would have been quick could time out.
            let is_recent = |first: &ScriptRead| script.deadline.since(first.deadline) < cx.timely_ms() / 4;
            let code = script.write.mutation().code_hash();
            if self.slow.front().is_none_or(is_recent) && self.slices.skips(code) {
                self.slow.push_back(script);
                continue;
            }
            let timer = services.read_timer(cx, &script.store, script.time_ms, host);
            let result = self.run_slice(&script.store, &script.write, services, timer);
            self.slices.record(code, result.is_some());
            match result.map(Evaluation::into_reply) {
                Some(reply) if self.replies.admits(cx, &reply) => self.finish(script, Ok(reply), cx, host),
                _ => {
                    count_rerun();
                    self.slow.push_back(script);
                }
            }
        }
    }

    fn advance_slow(&mut self, cx: &Context, services: &Services, host: &mut impl Host) {
        while self.slow.get(1).is_some_and(|next| cannot_wait(next, cx))
            && let Some(script) = self.slow.remove(1)
        {
            self.finish(script, Err(busy()), cx, host);
        }
        while let Some(first) = self.slow.front() {
            let result = match &mut self.job {
                Some(job) if first.deadline.after(cx.stall_max_ms()) > cx.without_gaps() => job.poll(cx),
                _ if first.deadline <= cx.without_gaps() => Some(Err(busy())),
                _ if self.replies.is_paused(cx) => None,
                _ => {
                    let (store, write) = (Store::clone(&first.store), Arc::clone(&first.write));
                    let timer = services.read_timer(cx, &store, first.time_ms, host);
                    let (job, work) = Job::new(cx, store, write, services.clone(), timer, |result, _, _| {
                        result.into_reply()
                    });
                    self.job = Some(job);
                    host.run_read_only_script(work);
                    None
                }
            };
            let Some(result) = result else { return };
            self.end_first_slow(result, cx, host);
        }
    }

    fn end_first_slow(&mut self, result: Result<Reply, Error>, cx: &Context, host: &mut impl Host) -> bool {
        self.job = None;
        let first = self.slow.pop_front();
        first.map(|first| self.finish(first, result, cx, host)).is_some()
    }

    fn run_slice(
        &mut self,
        store: &Store,
        write: &Write,
        services: &Services,
        mut timer: Timer,
    ) -> Option<Evaluation> {
        let result = evaluate(&mut store.clone(), write, services, &mut timer);
        self.usage.add(&timer);
        result.ok()
    }

    /// Runs a script on this state at once. Returns its reply if it was quick, changed nothing, and read no key that is
    /// due at `due_ms`. A write without scripts, whose reply was lost, runs at the time of the state.
    pub(crate) fn try_now(
        &mut self,
        write: &Write,
        store: &Store,
        due_ms: u64,
        cx: &Context,
        services: &Services,
        host: &mut impl Host,
    ) -> Option<Reply> {
        if !write.mutation().has_script() {
            return store
                .noop_reply(write, store.time_ms(), &mut 0)
                .map(|(reply, _)| reply);
        }
        if !self.usage.is_below(RECOVERY_SLICES) {
            return None;
        }
        let mut timer = services.read_timer(cx, store, cx.time_ms(), host);
        timer.due_ms = due_ms;
        match self.run_slice(store, write, services, timer)? {
            Evaluation::Read(reply) => Some(reply),
            Evaluation::Entry(_) => None,
        }
    }

    /// The same on the applied state, unless the script is known to be slow or its reply exceeds the rate of replies.
    pub(crate) fn try_held(
        &mut self,
        write: &Write,
        due_ms: u64,
        cx: &Context,
        services: &Services,
        host: &mut impl Host,
    ) -> Option<Reply> {
        if self.slices.skips(write.mutation().code_hash()) {
            return None;
        }
        let reply = self.try_now(write, &cx.store, due_ms, cx, services, host)?;
        self.replies.admits(cx, &reply).then(|| {
            self.replies.charge(cx, &reply);
            reply
        })
    }

    /// Interrupts the script on the worker. Returns whether there was one.
    pub(crate) fn kill(&mut self, cx: &Context, host: &mut impl Host) -> bool {
        let error = self
            .slow
            .front()
            .filter(|_| self.job.is_some())
            .map(|first| killed(&first.write));
        error.is_some_and(|error| self.end_first_slow(Err(error), cx, host))
    }

    pub(crate) fn stop(&mut self, error: &Reply) {
        self.job = None;
        for script in self.new.drain(..).chain(self.slow.drain(..)) {
            script.local.reply(error.clone());
        }
    }

    /// The only possible effect of a read-only script is to cache its source again after an eviction. That is dropped.
    fn finish(
        &mut self,
        script: ScriptRead,
        result: Result<Reply, Error>,
        cx: &Context,
        host: &mut impl Host,
    ) {
        let reply = result.unwrap_or_else(Reply::Error);
        self.replies.charge(cx, &reply);
        script.local.reply(reply);
        // An old state may be the last owner of deleted data.
        if let Some(store) =
            Arc::into_inner(script.store).filter(|store| store.applied() != cx.store.applied())
        {
            host.discard(store.into());
        }
    }
}

/// Each script that waits may keep a different old state alive.
fn cannot_wait(script: &ScriptRead, cx: &Context) -> bool {
    script.deadline <= cx.without_gaps()
        || cx.memory.state() >= MemoryState::Full && script.store.applied() != cx.store.applied()
}

fn busy() -> Error {
    Error::new(
        Code::Busy,
        "this node is busy with slow scripts; nothing was written, try again later",
    )
}
