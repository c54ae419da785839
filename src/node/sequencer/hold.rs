//! Measures and bounds the time for which each reason holds the queue.
//!
//! | Reason | Longest wait | Afterwards |
//! | --- | --- | --- |
//! | `Eviction` | The write's timeout, less half of the request timeout | `BUSY` unless the write fits |
//! | `LargeWrite` | A quarter of the request timeout | `BUSY` unless the write fits |
//! | `Replies` | A quarter of the request timeout | The script runs; `BUSY` if its reply is large |
//! | Any | Until the write's deadline | `BUSY` |
//!
//! A bound counts the time for which its reason has held the queue since the write arrived, whichever write was first.
//! So a write that has waited behind a script still gets its eviction, and the bounds of several writes do not add up.

use crate::node::context::Context;
use crate::node::requests::Proposal;
use crate::raft::Ticks;
use crate::wire::member::WriteDelay;

/// `STATUS` mentions a wait of more than this length, for this long afterwards.
const NOTICEABLE_MS: u64 = 10;
const REPORTED_MS: u64 = 10_000;

/// The part of the request timeout that is left for the round trip between a follower and the leader.
const ROUND_TRIP_ONE_IN: u64 = 80;

/// When a write that still waits is rejected. At its deadline, a follower would have replied `UNKNOWNRESULT` already.
pub(crate) fn last_chance(cx: &Context, deadline: Ticks) -> Ticks {
    Ticks(
        deadline
            .0
            .saturating_sub(cx.options.request_timeout_ms / ROUND_TRIP_ONE_IN),
    )
}

/// For how many milliseconds each reason has held the queue since the node started.
#[derive(Clone, Debug, Default)]
pub(crate) struct Totals([u64; WriteDelay::ALL.len()]);

impl Totals {
    pub(crate) fn of(&self, reason: WriteDelay) -> u64 {
        self.0.get(reason.index()).copied().unwrap_or(0)
    }
}

#[derive(Debug)]
pub(crate) struct Holds {
    /// What holds the queue, or has held it last.
    reason: WriteDelay,
    totals: Totals,
    counted_at: Ticks,
    /// The reason for the last noticeable wait, and its time.
    noticed: Option<(WriteDelay, Ticks)>,
    /// The end of the last wait that is in the totals.
    waited_until: Ticks,
}

impl Default for Holds {
    fn default() -> Holds {
        Holds {
            reason: WriteDelay::Script,
            totals: Totals::default(),
            counted_at: Ticks(0),
            noticed: None,
            waited_until: Ticks(0),
        }
    }
}

impl Holds {
    #[inline]
    pub(crate) fn reason(&self) -> WriteDelay {
        self.reason
    }

    #[inline]
    pub(crate) fn totals(&self) -> &Totals {
        &self.totals
    }

    pub(crate) fn recent(&self, cx: &Context) -> Option<WriteDelay> {
        let (reason, at) = self.noticed?;
        (cx.now.ticks.since(at) < REPORTED_MS).then_some(reason)
    }

    pub(crate) fn begin(&mut self, cx: &Context, reason: WriteDelay) {
        self.counted_at = cx.now.ticks;
        self.reason = match reason {
            // These end with a commit, so slow disks must not use up their bounds.
            WriteDelay::Eviction | WriteDelay::LargeWrite | WriteDelay::Rename if cx.waits_for_disk() => {
                WriteDelay::Disk
            }
            _ => reason,
        };
    }

    /// Brings the totals up to date. `arrival` is that of the first write, if any write has been waiting.
    pub(crate) fn count(&mut self, cx: &Context, arrival: Option<&Totals>) {
        let now = cx.now.ticks;
        let elapsed_ms = now
            .since(std::mem::replace(&mut self.counted_at, now))
            .min(cx.step_max_ms());
        if let Some((arrival, total)) = arrival.zip(self.totals.0.get_mut(self.reason.index())) {
            *total += elapsed_ms;
            self.waited_until = now;
            if *total > arrival.of(self.reason) + NOTICEABLE_MS {
                self.noticed = Some((self.reason, now));
            }
        }
    }

    /// Adds a wait in a connection that has just ended, as far as no other wait covers it.
    pub(crate) fn count_paced(&mut self, now: Ticks, reason: WriteDelay, ms: u64) {
        if let Some(total) = self.totals.0.get_mut(reason.index()) {
            *total += ms.min(now.since(std::mem::replace(&mut self.waited_until, now)));
        }
        if ms > NOTICEABLE_MS {
            self.noticed = Some((reason, now));
        }
    }

    #[inline]
    pub(crate) fn candidate<'a, C>(
        &'a self,
        proposal: &'a Proposal<C>,
        arrival: &'a Totals,
        is_alone: bool,
    ) -> Candidate<'a, C> {
        Candidate {
            proposal,
            is_alone,
            arrival,
            totals: &self.totals,
        }
    }
}

/// The write that is next for the log, and how long it has waited.
pub(crate) struct Candidate<'a, C> {
    pub proposal: &'a Proposal<C>,
    /// Whether no write waits behind it.
    pub is_alone: bool,
    arrival: &'a Totals,
    totals: &'a Totals,
}

impl<C> Candidate<'_, C> {
    pub(crate) fn waited_ms(&self, reason: WriteDelay) -> u64 {
        self.totals.of(reason) - self.arrival.of(reason)
    }

    /// Whether it is within the bound of this reason.
    pub(crate) fn may_wait(&self, cx: &Context, reason: WriteDelay) -> bool {
        let (proposal, timeout_ms) = (self.proposal, cx.options.request_timeout_ms);
        let bound_ms = match reason {
            WriteDelay::Eviction => proposal
                .deadline
                .since(proposal.received_at)
                .saturating_sub(timeout_ms / 2),
            WriteDelay::LargeWrite | WriteDelay::Replies => cx.timely_ms(),
            _ => u64::MAX,
        };
        self.waited_ms(reason) < bound_ms
    }

    /// Fails with the reason if it applies, and its bound permits.
    #[inline]
    pub(crate) fn wait_if(&self, cx: &Context, reason: WriteDelay, applies: bool) -> Result<(), WriteDelay> {
        match applies && self.may_wait(cx, reason) {
            true => Err(reason),
            false => Ok(()),
        }
    }
}
