//! The one queue in front of the leader's log.
//!
//! The first write is checked against every reason to wait (`checks`), and is appended in the same step in which none
//! applies, so no decision is stale. Each wait has a name and a bound (`hold`). A write that times out here gets
//! `BUSY`, whereas in the log its outcome would be unknown.
//!
//! No write overtakes another, because retries and pipelined reads depend on the order of a node's writes. A wait that
//! should delay only one connection therefore does not belong here.
//!
//! A write waits only before its scripts run. Their effects are valid only at the current end of the log, so the leader
//! appends or discards them at once.
//!
//! The leader's own entries, such as expiry and evictions, bypass the queue, because its first write may be waiting for
//! them.

mod checks;
mod hold;
mod renames;
mod watches;

use crate::kv::{Code, Reply, Write};
use crate::node::cluster::check_level;
use crate::node::context::{Context, Host};
use crate::node::feeds::Feeds;
use crate::node::requests::{Admission, ParkedWrites, Proposal};
use crate::node::scripts::{Run, Scripts, Services};
use crate::raft::{EntryId, Ticks};
use crate::wire::member::WriteDelay;
use checks::Checks;
use hold::{Holds, Totals, last_chance};

/// The writes that have reached the leader and are not in its log yet.
#[derive(Debug)]
pub(crate) struct Sequencer<C> {
    queue: ParkedWrites<Queued<C>>,
    holds: Holds,
    checks: Checks,
}

#[derive(Debug)]
struct Queued<C> {
    proposal: Proposal<C>,
    /// [`Holds::totals`] when it arrived.
    arrival: Totals,
}

impl<C> AsRef<Write> for Queued<C> {
    fn as_ref(&self) -> &Write {
        &self.proposal.write
    }
}

/// What the replica lends to the sequencer.
pub(crate) struct Parts<'a> {
    pub cx: &'a Context,
    pub admission: &'a mut Admission,
    pub feeds: &'a Feeds,
    pub scripts: &'a mut Scripts,
    pub services: &'a Services,
}

/// What the leader must do with a write, before anything else changes the log.
#[derive(Debug)]
pub(crate) enum Decision {
    /// It has no script.
    Append,
    /// The result of its scripts takes its place.
    Replace(Run),
    /// It takes no entry.
    Reply(Reply),
}

impl<C> Sequencer<C> {
    pub(crate) fn new() -> Self {
        Sequencer {
            queue: ParkedWrites::new(),
            holds: Holds::default(),
            checks: Checks::default(),
        }
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// The size of the writes in the queue.
    pub(crate) fn bytes(&self) -> usize {
        self.queue.bytes()
    }

    /// The arrival of the first write.
    #[inline]
    pub(crate) fn held_since(&self) -> Option<Ticks> {
        self.queue.front().map(|first| first.proposal.received_at)
    }

    /// Why writes have recently waited.
    pub(crate) fn delay(&self, cx: &Context) -> Option<WriteDelay> {
        self.holds.recent(cx)
    }

    /// Counts the large writes that have waited for the log's rate before they reached the queue.
    #[inline]
    pub(crate) fn count_paced(&mut self, cx: &Context, reason: WriteDelay) {
        if let Some(ms) = cx.memory.ledger().take_paced_ms() {
            self.holds.count_paced(cx.now.ticks, reason, ms);
        }
    }

    /// For how many milliseconds each reason has held the queue, by its label.
    pub(crate) fn delay_totals(&self) -> Vec<(&'static str, u64)> {
        Vec::from(WriteDelay::ALL.map(|reason| (reason.label(), self.holds.totals().of(reason))))
    }

    /// Checks the absent keys of a new transaction that no write precedes, so that it need not join the queue.
    pub(crate) fn check_new_watches(&mut self, cx: &Context, feeds: &Feeds, proposal: &mut Proposal<C>) {
        if self.queue.is_empty() {
            self.checks.watches.try_check(cx, feeds, &mut proposal.write);
        }
    }

    /// Decides on a new write at once if it can. Otherwise the caller must [`push`](Self::push) it.
    #[inline]
    pub(crate) fn try_new(
        &mut self,
        proposal: &Proposal<C>,
        parts: &mut Parts,
        host: &mut impl Host,
    ) -> Option<Decision> {
        if proposal.write.mutation().needs_evaluation() {
            let first = self.queue.front().map(AsRef::as_ref);
            let error = check_level(parts.cx, &proposal.write, parts.cx.log_level()).err();
            if let Some(reply) = error.or_else(|| parts.scripts.control(parts.cx, &proposal.write, first)) {
                return Some(Decision::Reply(reply));
            }
        }
        if !self.queue.is_empty() {
            return (!self.queue.has_capacity(parts.cx)).then(|| self.busy(parts.cx));
        }
        let candidate = self.holds.candidate(proposal, self.holds.totals(), true);
        let result = self.checks.decide(&candidate, parts, host);
        result.map_err(|reason| self.holds.begin(parts.cx, reason)).ok()
    }

    pub(crate) fn push(&mut self, mut proposal: Proposal<C>, parts: &Parts) {
        let cx = parts.cx;
        if cx.is_stalled() || parts.scripts.has_started() && !self.queue.is_empty() {
            // It may have inherited the deadline of a large write, long before which its client would resend it.
            proposal.deadline = proposal.deadline.min(cx.request_deadline());
        }
        self.count_wait(cx);
        let arrival = self.holds.totals().clone();
        self.queue.push_back(Queued { proposal, arrival });
    }

    /// Removes the first write if it is ready, or else a write that has timed out.
    pub(crate) fn next(
        &mut self,
        parts: &mut Parts,
        host: &mut impl Host,
    ) -> Option<(Proposal<C>, Decision)> {
        let cx = parts.cx;
        self.count_wait(cx);
        let write = &mut self.queue.front_mut()?.proposal.write;
        self.checks.watches.try_check(cx, parts.feeds, write);
        let first = self.queue.front()?;
        if first.proposal.deadline <= cx.overdue() {
            return Some((self.pop(parts.scripts)?, self.busy(cx)));
        }
        let candidate = self
            .holds
            .candidate(&first.proposal, &first.arrival, self.queue.len() == 1);
        match self.checks.decide(&candidate, parts, host) {
            Ok(decision) => Some((self.pop(parts.scripts)?, decision)),
            Err(reason) => {
                self.holds.begin(cx, reason);
                Some((self.pop_late(parts)?, self.busy(cx)))
            }
        }
    }

    /// Removes the first write, and interrupts its script.
    pub(crate) fn pop(&mut self, scripts: &mut Scripts) -> Option<Proposal<C>> {
        scripts.reset();
        self.queue.pop_front().map(|first| first.proposal)
    }

    /// Removes a write that cannot wait any longer. A stall extends only the deadline of the script that may cause it.
    fn pop_late(&mut self, parts: &mut Parts) -> Option<Proposal<C>> {
        let cx = parts.cx;
        let now = if cx.was_stalled() && !cx.waits_for_disk() {
            cx.without_gaps()
        } else {
            cx.overdue()
        };
        let is_late = |queued: &Queued<C>| last_chance(cx, queued.proposal.deadline) <= now;
        let is_starting = parts.scripts.has_started() || self.holds.reason() == WriteDelay::Speculation;
        match !is_starting && is_late(self.queue.front()?) {
            true => self.pop(parts.scripts),
            false => self.queue.remove_if(1, is_late).map(|late| late.proposal),
        }
    }

    fn busy(&self, cx: &Context) -> Decision {
        busy(cx, self.holds.reason())
    }

    fn count_wait(&mut self, cx: &Context) {
        // A script that runs is not waiting.
        let is_alone = self.holds.reason() == WriteDelay::Script && self.queue.len() == 1;
        let first = self.queue.front().filter(|_| !is_alone);
        self.holds.count(cx, first.map(|first| &first.arrival));
    }

    #[inline]
    pub(crate) fn on_appended(&mut self, cx: &Context, entry: EntryId, write: &Write) {
        self.checks.renames.record(cx, entry, write);
    }

    /// The first write, if it would still wait for an eviction.
    #[inline]
    pub(crate) fn first_to_evict_for(&mut self, cx: &Context) -> Option<&mut Proposal<C>> {
        let Queued { proposal, arrival } = self.queue.front_mut()?;
        let may_wait = self
            .holds
            .candidate(proposal, arrival, false)
            .may_wait(cx, WriteDelay::Eviction);
        may_wait.then_some(proposal)
    }

    /// Whether the first write needs only the next iteration's slice.
    #[inline]
    pub(crate) fn awaits_slice(&self, cx: &Context, scripts: &Scripts) -> bool {
        !self.queue.is_empty()
            && matches!(self.holds.reason(), WriteDelay::Script | WriteDelay::Speculation)
            && scripts.can_continue(cx)
    }

    /// Only a pause has a known end. The replica polls for the others.
    #[inline]
    pub(crate) fn deadline(&self, cx: &Context) -> Option<Ticks> {
        let (first, soon) = (self.queue.front()?, cx.now.ticks.after(1));
        Some(match self.holds.reason() {
            WriteDelay::Memory | WriteDelay::Snapshot | WriteDelay::CatchUp | WriteDelay::Log
                if cx.pauses_writes() =>
            {
                last_chance(cx, first.proposal.deadline)
                    .max(soon)
                    .min(cx.writes_paused_until)
            }
            _ => soon,
        })
    }
}

/// A stall outlasts the default timeouts of some libraries, which then resend the request that causes it.
#[cold]
fn busy(cx: &Context, reason: WriteDelay) -> Decision {
    let effect = match cx.was_stalled() {
        true => {
            "this attempt wrote nothing, but an earlier one that timed out in the client can still take effect"
        }
        false => "nothing was written, try again later",
    };
    Decision::Reply(Reply::error(Code::Busy, format!("{}; {effect}", reason.reason())))
}
