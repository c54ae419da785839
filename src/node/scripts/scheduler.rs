//! Decides when and on which thread a script runs, and keeps later writes behind it.
//!
//! A script gets a short slice of the event loop. If it needs more, it starts again on the worker thread, while
//! heartbeats and reads continue. Its result is valid only if the log has not grown, so other writes wait here. A
//! script that exceeds its slice every time usually starts on the worker.
//!
//! They also wait until a long entry is applied, or a rename that their memory estimate depends on, and while the
//! leader paces writes or replies, or gives [`Precedence`] to waiters. One that times out here gets `BUSY`, whereas in
//! the log its outcome is unknown.

use std::sync::Arc;

use bytes::Bytes;

use super::evaluate::{Services, evaluate, not_busy};
use super::job::{Job, count_rerun, killed};
use super::precedence::{Precedence, Reserved};
use super::speculation::Speculation;
use super::timer::{Timer, Usage};
use crate::base::backoff::Backoff;
use crate::base::limits::{LARGE_BYTES, TRANSACTION_MAX_BYTES};
use crate::kv::{
    Code, EntryEncoder, Error, Evaluation, Prepared, Reply, ReservationId, ScriptRequest, Store, Target,
    Write,
};
use crate::node::context::{Context, Host, ReplyRate};
use crate::node::requests::{ParkedWrites, Proposal, Proposer, Registrar};
use crate::raft::{EntryId, Ticks};

const SLOW_SCRIPTS: &str = "the leader is busy with slow scripts";

#[derive(Debug)]
pub struct Scripts<C> {
    queue: ParkedWrites<Proposal<C>>,
    /// The progress of the first write in the queue.
    phase: Phase,
    /// The end of the log before the entry of a long script, until that entry is applied.
    before_long_entry: Option<EntryId>,
    /// The last entry from the worker and its result, until that entry is applied.
    prepared: Option<(EntryId, Box<Prepared>)>,
    speculation: Speculation,
    precedence: Precedence,
    usage: Usage,
    slices: Backoff,
    /// Of the scripts that change nothing, whose replies the pacing of the log does not see.
    replies: ReplyRate,
}

#[derive(Debug)]
enum Phase {
    New,
    /// It has exceeded its slice, or is expected to.
    Slow,
    /// With the end of the log that the script sees.
    Running(Job<Verdict>, EntryId),
    Killed,
}

/// What becomes of a queued write.
#[derive(Debug)]
pub enum Verdict {
    /// It has no script.
    Append,
    /// This result takes its place, with the log time at which the script ran.
    Replace(Evaluation, u64),
    /// The same for effects from the worker, which has made their entry and may have its result.
    Encoded(Write, Bytes, u64, Option<Box<Prepared>>),
    Reject(Error),
}

impl<C> Scripts<C> {
    pub fn new() -> Self {
        Scripts {
            queue: ParkedWrites::new(),
            phase: Phase::New,
            before_long_entry: None,
            prepared: None,
            speculation: Speculation::default(),
            precedence: Precedence::default(),
            usage: Usage::default(),
            slices: Backoff::default(),
            replies: ReplyRate::default(),
        }
    }

    pub fn len(&self) -> usize {
        self.queue.len()
    }

    /// The size of the writes in the queue.
    pub fn bytes(&self) -> usize {
        self.queue.bytes()
    }

    /// Drops the speculative state, which the next script builds again.
    pub fn drop_speculation(&mut self, host: &mut impl Host) {
        self.speculation.discard(host);
    }

    /// Replaces the result that is kept for an entry in the log.
    pub fn keep_prepared(&mut self, prepared: Option<(EntryId, Box<Prepared>)>, host: &mut impl Host) {
        if let Some((_, old)) = std::mem::replace(&mut self.prepared, prepared) {
            host.discard(old.into_parts().0.into());
        }
    }

    /// The state after the next entry to apply and its reply, if the worker has left them.
    #[inline]
    pub fn take_prepared(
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

    /// The oldest write, which may be running.
    pub fn first(&self) -> Option<&Proposal<C>> {
        self.queue.front()
    }

    /// Whether a new write must wait behind earlier ones.
    #[inline]
    pub fn has_backlog(&self) -> bool {
        !self.queue.is_empty() || self.before_long_entry.is_some()
    }

    /// Whether a script takes longer to run or to commit than request timeouts allow for.
    #[inline]
    pub fn stalls(&self, cx: &Context) -> bool {
        self.before_long_entry.is_some()
            || matches!(&self.phase, Phase::Running(job, _) if job.elapsed_ms(cx) >= cx.timely_ms())
    }

    /// Whether no further write may start.
    fn is_held(&self, cx: &Context) -> bool {
        self.before_long_entry.is_some()
            || !self.queue.is_empty() && (cx.is_stalled() || self.awaits_memory(cx))
    }

    fn awaits_memory(&self, cx: &Context) -> bool {
        self.queue.front().is_some_and(|first| {
            cx.pauses_writes() || cx.awaits_renames(&first.write) || self.awaits_rate(cx, first)
        })
    }

    /// The writes behind a script wait too, so it soon runs regardless, and is rejected if its reply is large.
    fn awaits_rate(&self, cx: &Context, first: &Proposal<C>) -> bool {
        self.replies.is_paused(cx)
            && first.write.mutation().needs_evaluation()
            && cx.now.ticks.since(first.received_at) < cx.timely_ms()
    }

    /// Whether a new log entry would force the worker to start its script again.
    pub fn is_running(&self) -> bool {
        matches!(self.phase, Phase::Running(..))
    }

    /// The replica polls for the worker's result.
    pub fn deadline(&self, cx: &Context) -> Option<Ticks> {
        (self.is_running() || self.is_held(cx) || self.precedence.holds(cx)).then(|| cx.now.ticks.after(1))
    }

    /// Queues a write, or returns its proposer with an immediate reply.
    #[must_use]
    pub fn push(&mut self, mut queued: Proposal<C>, cx: &Context) -> Option<(Proposer<C>, Reply)> {
        if queued.write.mutation().kills_script() {
            return Some((queued.proposer, self.kill()));
        }
        if queued.write.mutation().asks_for_function_stats()
            && let Some(running) = self.running_function(cx)
        {
            return Some((queued.proposer, cx.store.function_stats(Some(running))));
        }
        if !self.queue.has_capacity(cx) {
            return Some((queued.proposer, Reply::Error(rejection(cx, SLOW_SCRIPTS))));
        }
        if cx.is_stalled() || !matches!(self.phase, Phase::New) {
            // It may have inherited the deadline of a large write, long before which its client would resend it.
            queued.deadline = queued.deadline.min(cx.request_deadline());
        }
        self.queue.push_back(queued);
        None
    }

    /// The `FCALL` on the worker, and for how many milliseconds it has run.
    fn running_function(&self, cx: &Context) -> Option<(&ScriptRequest, u64)> {
        let Phase::Running(job, _) = &self.phase else {
            return None;
        };
        let script = self.queue.front()?.write.mutation().first_script()?;
        script.function.is_some().then(|| (script, job.elapsed_ms(cx)))
    }

    fn kill(&mut self) -> Reply {
        if matches!(self.phase, Phase::New) {
            return Reply::Error(not_busy());
        }
        self.phase = Phase::Killed;
        Reply::Ok
    }

    /// Removes the first write, and interrupts it if it is running.
    pub fn pop(&mut self) -> Option<Proposal<C>> {
        self.phase = Phase::New;
        self.precedence.clear();
        self.queue.pop_front()
    }

    /// See [`Precedence::take_own`].
    pub fn take_own_reservations(&mut self, cx: &Context) -> Vec<ReservationId> {
        self.precedence.take_own(cx)
    }

    /// Removes the first write if it is ready. The leader must append or reject it at once, call
    /// [`Self::discard_unlogged`], and repeat until this returns `None`.
    pub fn next(
        &mut self,
        cx: &Context,
        services: &Services,
        registrar: &Registrar,
        host: &mut impl Host,
    ) -> Option<(Proposal<C>, Verdict)> {
        let (is_held, has_started) = (self.is_held(cx), !matches!(self.phase, Phase::New));
        if is_held {
            let is_late = |waiting: &Proposal<C>| waiting.deadline <= cx.now.ticks;
            if let Some(late) = self.queue.remove_if(usize::from(has_started), is_late) {
                let cause = match cx.is_stalled() {
                    true => "the leader is busy with a long script or transaction",
                    false => "the leader is still holding back earlier writes",
                };
                return Some((late, Verdict::Reject(rejection(cx, cause))));
            }
        }
        let first = self.queue.front().filter(|_| has_started || !is_held)?;
        let verdict = match self.phase {
            _ if first.deadline <= cx.overdue() => Verdict::Reject(rejection(cx, SLOW_SCRIPTS)),
            Phase::New | Phase::Slow if self.precedence.holds(cx) => return None,
            Phase::New if !first.write.mutation().needs_evaluation() => {
                match registrar.concerns(cx, &first.write) {
                    true => self.follow_waiters(cx, services, host)?,
                    false => Verdict::Append,
                }
            }
            Phase::New | Phase::Slow => self.start(cx, services, host)?,
            Phase::Running(..) => self.poll_job(cx)?,
            Phase::Killed => Verdict::Reject(killed(&first.write)),
        };
        if let Verdict::Replace(Evaluation::Read(reply), _) = &verdict {
            if !self.replies.admits(cx, reply) {
                let cause = "too many large replies for the leader's free memory";
                return Some((self.pop()?, Verdict::Reject(rejection(cx, cause))));
            }
            self.replies.charge(cx, reply);
        }
        Some((self.pop()?, verdict))
    }

    /// Discards the speculative state if it holds the effects of a script that did not get into the log.
    pub fn discard_unlogged(&mut self, cx: &Context, host: &mut impl Host) {
        self.speculation.discard_if_ahead(cx, host);
    }

    /// Returns `None` while the first write, which has no script, would overtake a waiter.
    fn follow_waiters(&mut self, cx: &Context, services: &Services, host: &mut impl Host) -> Option<Verdict> {
        let first = self.queue.front()?;
        let store = match cx.store.applied() == cx.raft.log().last().index.0 {
            true => &cx.store,
            false => {
                let mut timer = services.timer(cx, cx.time_ms(), host);
                &*self.speculation.catch_up(cx, &mut timer, host)?
            }
        };
        let (reserved, targets) = (Reserved::of(store, cx), first.write.targets());
        (!self.precedence.must_wait(cx, &reserved, targets, first)).then_some(Verdict::Append)
    }

    /// Runs the first write here, or starts it on the worker. Returns `None` if it has not finished.
    fn start(&mut self, cx: &Context, services: &Services, host: &mut impl Host) -> Option<Verdict> {
        let first = self.queue.front().filter(|_| self.usage.is_below(1))?;
        let is_slow = matches!(self.phase, Phase::Slow);
        // However many slow scripts are queued, the writes behind them must have time to commit.
        let has_time =
            |run_ms| first.deadline >= cx.overdue().after(cx.options.request_timeout_ms / 3 + run_ms);
        let has_worker_time = has_time(cx.timely_ms());
        // Alone in the queue, a short script delays nothing. It may be late because it waited for an election.
        if (is_slow && !has_worker_time) || (self.queue.len() > 1 && !has_time(0)) {
            return Some(Verdict::Reject(rejection(cx, SLOW_SCRIPTS)));
        }
        let mut timer = services.timer(cx, cx.time_ms(), host);
        let store = self.speculation.catch_up(cx, &mut timer, host);
        // Applying entries does not count towards the script's slice. Usually there are none.
        if timer.was_polled() {
            self.usage.add(&timer);
            timer = services.timer(cx, cx.time_ms(), host);
        }
        let store = store?;
        let reserved = Reserved::of(store, cx);
        if is_slow {
            let store = store.clone();
            self.start_job(cx, store, &reserved, timer, services, host);
            return None;
        }
        let code = first.write.mutation().code_hash();
        if !(first.write.mutation().is_oversized() || has_worker_time && self.slices.skips(code)) {
            let result = evaluate(store, &first.write, services, &mut timer);
            self.slices.record(code, result.is_ok());
            if let Ok(evaluation) = result {
                self.usage.add(&timer);
                if let Evaluation::Entry(effects) = &evaluation
                    && self.precedence.must_wait(cx, &reserved, effects.targets(), first)
                {
                    self.speculation.discard_if_ahead(cx, host);
                    return None;
                }
                return Some(Verdict::Replace(evaluation, timer.time_ms()));
            }
            self.speculation.discard_if_ahead(cx, host);
            count_rerun();
        }
        // The job starts in the next iteration, so that expiry gets its turn between two slow scripts.
        self.phase = Phase::Slow;
        self.usage.add_slice();
        None
    }

    /// Starts the first write on the worker. Its keys are unknown, so it waits for the waiters of all.
    fn start_job(
        &mut self,
        cx: &Context,
        store: Store,
        reserved: &Reserved,
        timer: Timer,
        services: &Services,
        host: &mut impl Host,
    ) {
        if let Some(first) = self.queue.front()
            && !self.precedence.must_wait(cx, reserved, [Target::All], first)
        {
            let (time_ms, tag, write) = (timer.time_ms(), first.proposer.tag(), Arc::clone(&first.write));
            let verdict = move |evaluation, before: &Store, after| match evaluation {
                Evaluation::Entry(effects) => {
                    let entry = EntryEncoder::default().encode_proposal(time_ms, tag, &effects, None);
                    let prepared = Prepared::new(before, after, &effects, &entry).map(Box::new);
                    Verdict::Encoded(effects, entry, time_ms, prepared)
                }
                evaluation => Verdict::Replace(evaluation, time_ms),
            };
            let (job, work) = Job::new(cx, store, write, services.clone(), timer, verdict);
            self.phase = Phase::Running(job, cx.raft.log().last());
            host.run_script(work);
        }
    }

    fn poll_job(&mut self, cx: &Context) -> Option<Verdict> {
        let Phase::Running(job, after) = &mut self.phase else {
            return None;
        };
        if *after != cx.raft.log().last() {
            // The leader has appended an entry of its own, such as a membership.
            count_rerun();
            self.phase = Phase::Slow;
            return None;
        }
        let verdict = job.poll(cx)?.unwrap_or_else(Verdict::Reject);
        if let Verdict::Encoded(_, entry, ..) = &verdict
            && entry.len() > LARGE_BYTES
            && cx.stall_max_ms() > 0
            && (cx.is_stalled() || entry.len() > TRANSACTION_MAX_BYTES)
        {
            self.before_long_entry = Some(*after);
        }
        Some(verdict)
    }

    /// Renews the slice. Returns whether a script waits for it.
    #[inline]
    pub fn end_iteration(&mut self, cx: &Context, host: &mut impl Host) -> bool {
        self.usage = Usage::default();
        if self.is_running() || self.is_held(cx) || self.speculation.is_waiting(cx) {
            self.precedence.postpone(cx.now.ticks);
        }
        self.speculation.discard_if_old(cx, host);
        self.before_long_entry.take_if(|before| {
            let is_rejected = cx.raft.log().last() == *before;
            is_rejected || cx.store.applied() > before.index.0 || !cx.raft.is_leader()
        });
        self.has_backlog() && self.deadline(cx).is_none() && !self.speculation.is_waiting(cx)
    }
}

/// A stall outlasts the default timeouts of some libraries, which then resend the request that causes it.
fn rejection(cx: &Context, cause: &str) -> Error {
    let effect = match cx.was_stalled() {
        true => {
            "this attempt wrote nothing, but an earlier one that timed out in the client can still take effect"
        }
        false => "nothing was written, try again later",
    };
    Error::new(Code::Busy, format!("{cause}; {effect}"))
}
