//! Checks the first write against every reason to wait, and then runs its scripts. An `Err` is such a reason.

use super::hold::Candidate;
use super::renames::Renames;
use super::watches::Watches;
use super::{Decision, Parts, busy};
use crate::kv::{Evaluation, Reply, Write};
use crate::node::api::RedisMode;
use crate::node::context::{Context, Host, ReplyRate};
use crate::node::feeds::Audience;
use crate::node::requests::awaits_memory;
use crate::node::scripts::Run;
use crate::wire::member::WriteDelay;

#[derive(Debug, Default)]
pub(crate) struct Checks {
    pub renames: Renames,
    pub watches: Watches,
    /// Of the scripts that change nothing, whose replies the pacing of the log does not see.
    replies: ReplyRate,
}

impl Checks {
    #[inline]
    pub(crate) fn decide<C>(
        &mut self,
        first: &Candidate<C>,
        parts: &mut Parts,
        host: &mut impl Host,
    ) -> Result<Decision, WriteDelay> {
        let write = &first.proposal.write;
        if write.mutation().needs_evaluation() {
            return self.evaluate(first, parts, host);
        }
        if let Some(error) = self.check(first, parts, host)? {
            return Ok(Decision::Reply(error));
        }
        count_freed_memory(write, parts, host)?;
        Ok(Decision::Append)
    }

    /// The reasons that all writes share. Returns the error for a write that no eviction could make room for.
    #[inline]
    fn check<C>(
        &self,
        first: &Candidate<C>,
        parts: &mut Parts,
        host: &mut impl Host,
    ) -> Result<Option<Reply>, WriteDelay> {
        let (cx, admission, proposal) = (parts.cx, &mut *parts.admission, first.proposal);
        if proposal.write.mutation().has_unchecked_watch() {
            // The queue checks it once the leader has caught up with applying.
            return Err(WriteDelay::LongEntry);
        }
        first.wait_if(
            cx,
            WriteDelay::LongEntry,
            cx.is_stalled() || parts.scripts.has_long_entry(),
        )?;
        first.wait_if(cx, admission.pause_reason(), cx.pauses_writes())?;
        first.wait_if(
            cx,
            WriteDelay::Rename,
            self.renames.hide_size(cx, &proposal.write),
        )?;
        first.wait_if(
            cx,
            WriteDelay::Memory,
            admission.awaits_growth(cx, &proposal.write),
        )?;
        let error = admission.room_error(cx, &proposal.write, || {
            let store = parts.scripts.end_of_log(cx, parts.services, host);
            store.ok_or(WriteDelay::Speculation)
        })?;
        if error.is_some() {
            return Ok(error);
        }
        first.wait_if(cx, WriteDelay::Eviction, admission.awaits_eviction(cx, proposal))?;
        first.wait_if(cx, WriteDelay::LargeWrite, awaits_memory(cx, proposal))?;
        Ok(None)
    }

    fn evaluate<C>(
        &mut self,
        first: &Candidate<C>,
        parts: &mut Parts,
        host: &mut impl Host,
    ) -> Result<Decision, WriteDelay> {
        let cx = parts.cx;
        let run = match parts.scripts.poll(cx, &first.proposal.write) {
            Some(Ok(run)) => run,
            Some(Err(error)) => return Ok(Decision::Reply(Reply::Error(error))),
            None if parts.scripts.is_running() => return Err(WriteDelay::Script),
            None => {
                if let Some(error) = self.check(first, parts, host)? {
                    return Ok(Decision::Reply(error));
                }
                first.wait_if(cx, WriteDelay::Replies, self.replies.is_paused(cx))?;
                if is_too_late(cx, first, parts.scripts.has_started()) {
                    return Ok(busy(cx, WriteDelay::Script));
                }
                count_freed_memory(&first.proposal.write, parts, host)?;
                self.start(first, parts, host)?
            }
        };
        if let Run::Evaluated(Evaluation::Read(reply), _) = &run {
            if !self.replies.admits(cx, reply) {
                return Ok(busy(cx, WriteDelay::Replies));
            }
            self.replies.charge(cx, reply);
        }
        Ok(Decision::Replace(run))
    }

    /// Runs the write on the event loop, or starts it on the worker.
    fn start<C>(
        &mut self,
        first: &Candidate<C>,
        parts: &mut Parts,
        host: &mut impl Host,
    ) -> Result<Run, WriteDelay> {
        let (cx, services, scripts) = (parts.cx, parts.services, &mut *parts.scripts);
        let mut timer = scripts
            .prepare(cx, services, host)
            .ok_or(WriteDelay::Speculation)?;
        timer.audience = match first.proposal.proposer.tag() {
            _ if cx.redis_mode() != RedisMode::Cluster => Audience::All,
            Some(tag) => Audience::Sender(tag.sender),
            None => Audience::Own,
        };
        if scripts.has_started() {
            scripts.start_job(cx, first.proposal, timer, services, host);
            return Err(WriteDelay::Script);
        }
        let may_skip = has_time(cx, first, cx.timely_ms());
        let run = scripts.run_slice(cx, &first.proposal.write, may_skip, timer, services, host);
        run.ok_or(WriteDelay::Script)
    }
}

/// Gives a write the benefit of what the entries in flight free. Waiting for their commit instead would hold up the
/// workers that drain a full queue.
#[inline]
fn count_freed_memory(write: &Write, parts: &mut Parts, host: &mut impl Host) -> Result<(), WriteDelay> {
    let cx = parts.cx;
    if parts.admission.depends_on_log(cx, write) {
        let store = parts.scripts.end_of_log(cx, parts.services, host);
        let store = store.ok_or(WriteDelay::Speculation)?;
        parts.admission.measure_end_of_log(cx, store);
    }
    Ok(())
}

/// However many scripts are queued, the writes behind them must have time to commit. A short script still runs if it is
/// alone, or late for another reason, such as an election.
fn is_too_late<C>(cx: &Context, first: &Candidate<C>, is_slow: bool) -> bool {
    if is_slow {
        return !has_time(cx, first, cx.timely_ms());
    }
    let for_scripts_ms = first.waited_ms(WriteDelay::Script) + first.waited_ms(WriteDelay::Speculation);
    !first.is_alone && for_scripts_ms > 0 && !has_time(cx, first, 0)
}

fn has_time<C>(cx: &Context, first: &Candidate<C>, run_ms: u64) -> bool {
    first.proposal.deadline >= cx.overdue().after(cx.options.request_timeout_ms / 3 + run_ms)
}
