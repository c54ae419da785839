//! Runs the scripts of one write at a time, and decides on which thread.
//!
//! A script gets a short slice of the event loop. If it needs more, it starts again on the worker thread, while
//! heartbeats and reads continue. Its result is valid only if the log has not grown, so other writes wait in the
//! sequencer. A script that exceeds its slice every time usually starts on the worker.

use std::sync::Arc;

use bytes::Bytes;

use super::evaluate::{Services, evaluate, not_busy};
use super::job::{Job, count_rerun, killed};
use super::speculation::Speculation;
use super::timer::{Timer, Usage};
use crate::base::backoff::Backoff;
use crate::base::limits::{LARGE_BYTES, TRANSACTION_MAX_BYTES};
use crate::kv::{EntryEncoder, Error, Evaluation, Prepared, Reply, Store, Write};
use crate::node::context::{Context, Host, OpenLog};
use crate::node::requests::Proposal;
use crate::raft::{EntryId, Index, Ticks};
use crate::script;

#[derive(Debug, Default)]
pub(crate) struct Scripts {
    /// The progress of the sequencer's first write.
    phase: Phase,
    /// The end of the log before the entry of a long script, until that entry is applied.
    before_long_entry: Option<EntryId>,
    /// The last entry from the worker and its result, until that entry is applied.
    prepared: Option<(EntryId, Box<Prepared>)>,
    speculation: Speculation,
    usage: Usage,
    slices: Backoff,
    /// The bound on compiled code that is in effect, and the flushes that it has followed.
    code_max_bytes: usize,
    flushes: u64,
}

#[derive(Debug, Default)]
enum Phase {
    #[default]
    New,
    /// It has exceeded its slice, or is expected to.
    Slow,
    /// With the end of the log that the script sees.
    Running(Job<Run>, EntryId),
    Killed,
}

/// The result of a write's scripts.
#[derive(Debug)]
pub(crate) enum Run {
    /// With the log time at which they ran.
    Evaluated(Evaluation, u64),
    /// The same for effects from the worker, which has made their entry and may have its result.
    Encoded(Write, Bytes, u64, Option<Box<Prepared>>),
}

impl Scripts {
    /// Drops the speculative state, which the next script builds again.
    pub(crate) fn drop_speculation(&mut self, host: &mut impl Host) {
        self.speculation.discard(host);
    }

    /// The same, if it would have to apply the entry at this index.
    pub(crate) fn drop_speculation_before(&mut self, index: Index, host: &mut impl Host) {
        if self.speculation.is_before(index) {
            self.speculation.discard(host);
        }
    }

    /// Replaces the result that is kept for an entry in the log.
    pub(crate) fn keep_prepared(&mut self, prepared: Option<(EntryId, Box<Prepared>)>, host: &mut impl Host) {
        if let Some((_, old)) = std::mem::replace(&mut self.prepared, prepared) {
            host.discard(old.into_parts().0.into());
        }
    }

    /// The state after the next entry to apply and its reply, if the worker has left them.
    #[inline]
    pub(crate) fn take_prepared(
        &mut self,
        entry: EntryId,
        cx: &Context,
        host: &mut impl Host,
    ) -> Option<Box<(Store, Reply)>> {
        let (id, prepared) = self.prepared.take_if(|(id, _)| id.index <= entry.index)?;
        if id == entry && prepared.follows(&cx.store) {
            return Some(Box::new(prepared.into_parts()));
        }
        host.discard(prepared.into_parts().0.into());
        None
    }

    /// Whether the entry of a long script has yet to be applied.
    #[inline]
    pub(crate) fn has_long_entry(&self) -> bool {
        self.before_long_entry.is_some()
    }

    /// Whether a script takes longer to run or to commit than request timeouts allow for.
    #[inline]
    pub(crate) fn stalls(&self, cx: &Context) -> bool {
        self.before_long_entry.is_some()
            || matches!(&self.phase, Phase::Running(job, _) if job.elapsed_ms(cx) >= cx.timely_ms())
    }

    /// Whether the current write has had its slice, and needs the worker.
    pub(crate) fn has_started(&self) -> bool {
        !matches!(self.phase, Phase::New)
    }

    /// Whether a new log entry would force the worker to start its script again.
    #[inline]
    pub(crate) fn is_running(&self) -> bool {
        matches!(self.phase, Phase::Running(..))
    }

    /// Permits new entries, unless a script is running.
    #[inline]
    pub(crate) fn open_log<'a>(&self, cx: &'a mut Context) -> Option<OpenLog<'a>> {
        OpenLog::new(cx, self.is_running())
    }

    /// Whether the current write waits neither for the worker nor for a slow entry.
    pub(crate) fn can_continue(&self, cx: &Context) -> bool {
        !self.is_running() && !self.speculation.is_waiting(cx)
    }

    /// The replica polls for the worker's result, and for the end of a long entry.
    pub(crate) fn deadline(&self, cx: &Context) -> Option<Ticks> {
        (self.is_running() || self.has_long_entry()).then(|| cx.now.ticks.after(1))
    }

    /// The reply to a request that is about the `current` write, and must not wait for it.
    pub(crate) fn control(
        &mut self,
        cx: &Context,
        request: &Write,
        current: Option<&Write>,
    ) -> Option<Reply> {
        match &self.phase {
            Phase::New if request.mutation().kills_script() => Some(Reply::Error(not_busy())),
            _ if request.mutation().kills_script() => {
                self.phase = Phase::Killed;
                Some(Reply::Ok)
            }
            Phase::Running(job, _) if request.mutation().asks_for_function_stats() => {
                let script = current?.mutation().first_script()?;
                let stats = || cx.store.function_stats(Some((script, job.elapsed_ms(cx))));
                script.function.is_some().then(stats)
            }
            _ => None,
        }
    }

    /// Forgets the current write, and interrupts it if it is running.
    pub(crate) fn reset(&mut self) {
        self.phase = Phase::New;
    }

    /// Discards the speculative state if it holds the effects of a script that did not get into the log.
    pub(crate) fn discard_unlogged(&mut self, cx: &Context, host: &mut impl Host) {
        self.speculation.discard_if_ahead(cx, host);
    }

    /// The state after the last entry, or `None` if it is not built yet.
    pub(crate) fn end_of_log<'a>(
        &'a mut self,
        cx: &'a Context,
        services: &Services,
        host: &mut impl Host,
    ) -> Option<&'a Store> {
        if cx.store.applied() == cx.raft.log().last().index.0 {
            return Some(&cx.store);
        }
        let mut timer = services.timer(cx, cx.time_ms(), host);
        self.speculation
            .catch_up(cx, &mut timer, host)
            .map(|store| &*store)
    }

    /// Returns the state that a script would see, and the timer for [`Self::run_slice`] or [`Self::start_job`]. Returns
    /// `None` if that state is not built yet, or this iteration's slice is used.
    pub(crate) fn prepare(
        &mut self,
        cx: &Context,
        services: &Services,
        host: &mut impl Host,
    ) -> Option<Timer> {
        if !self.usage.is_below(1) {
            return None;
        }
        let mut timer = services.timer(cx, cx.time_ms(), host);
        let store = self.speculation.catch_up(cx, &mut timer, host);
        // Applying entries does not count towards the script's slice. Usually there are none.
        if timer.was_polled() {
            self.usage.add(&timer);
            timer = services.timer(cx, cx.time_ms(), host);
        }
        store.map(|_| timer)
    }

    /// Runs a write on the event loop. Returns `None` if it needs the worker. With `may_skip`, a script that is
    /// expected to need it is not tried.
    pub(crate) fn run_slice(
        &mut self,
        cx: &Context,
        write: &Write,
        may_skip: bool,
        mut timer: Timer,
        services: &Services,
        host: &mut impl Host,
    ) -> Option<Run> {
        let code = write.mutation().code_hash();
        if !(write.mutation().is_oversized() || may_skip && self.slices.skips(code)) {
            let result = evaluate(self.speculation.current()?, write, services, &mut timer);
            self.slices.record(code, result.is_ok());
            if let Ok(evaluation) = result {
                self.usage.add(&timer);
                return Some(Run::Evaluated(evaluation, timer.time_ms()));
            }
            self.speculation.discard_if_ahead(cx, host);
            count_rerun();
        }
        self.await_worker();
        None
    }

    /// The job starts in the next iteration, so that expiry gets its turn between two slow scripts.
    fn await_worker(&mut self) {
        self.phase = Phase::Slow;
        self.usage.add_slice();
    }

    pub(crate) fn start_job<C>(
        &mut self,
        cx: &Context,
        proposal: &Proposal<C>,
        timer: Timer,
        services: &Services,
        host: &mut impl Host,
    ) {
        let Some(store) = self.speculation.current().cloned() else {
            return;
        };
        let (time_ms, tag, write) = (
            timer.time_ms(),
            proposal.proposer.tag(),
            Arc::clone(&proposal.write),
        );
        let finish = move |evaluation, before: &Store, after| match evaluation {
            Evaluation::Entry(effects) => {
                let entry = EntryEncoder::default().encode_proposal(time_ms, tag, &effects, None);
                let prepared = Prepared::new(before, after, &effects, &entry).map(Box::new);
                Run::Encoded(effects, entry, time_ms, prepared)
            }
            evaluation => Run::Evaluated(evaluation, time_ms),
        };
        let (job, work) = Job::new(cx, store, write, services.clone(), timer, finish);
        self.phase = Phase::Running(job, cx.raft.log().last());
        host.run_script(work);
    }

    /// The outcome of the current write, if the worker has finished it or a client has killed it.
    pub(crate) fn poll(&mut self, cx: &Context, write: &Write) -> Option<Result<Run, Error>> {
        let (job, after) = match &mut self.phase {
            Phase::New | Phase::Slow => return None,
            Phase::Killed => return Some(Err(killed(write))),
            Phase::Running(job, after) => (job, *after),
        };
        if after != cx.raft.log().last() {
            // The leader has appended an entry of its own, such as a membership.
            count_rerun();
            self.await_worker();
            return None;
        }
        let outcome = job.poll(cx)?;
        if let Ok(Run::Encoded(_, entry, ..)) = &outcome
            && entry.len() > LARGE_BYTES
            && cx.stall_max_ms() > 0
            && (cx.is_stalled() || entry.len() > TRANSACTION_MAX_BYTES)
        {
            self.before_long_entry = Some(after);
        }
        Some(outcome)
    }

    /// Renews the slice.
    #[inline]
    pub(crate) fn end_iteration(&mut self, cx: &Context, host: &mut impl Host) {
        self.usage = Usage::default();
        self.speculation.discard_if_old(cx, host);
        self.before_long_entry.take_if(|before| {
            let is_rejected = cx.raft.log().last() == *before;
            is_rejected || cx.store.applied() > before.index.0 || !cx.raft.is_leader()
        });
        let (flushes, max_bytes) = (cx.store.script_flushes(), cx.memory.code_max_bytes());
        if std::mem::replace(&mut self.flushes, flushes) != flushes {
            script::flush_code();
        }
        if std::mem::replace(&mut self.code_max_bytes, max_bytes) != max_bytes {
            script::limit_code(max_bytes);
        }
    }
}
