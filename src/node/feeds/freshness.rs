//! Detects that a node is out of date, which ends its feeds and its readiness.
//!
//! Heartbeats do not prove that a node is current: it may be unable to store entries or a snapshot, or its responses
//! may not reach the leader. So the node periodically probes itself with a linearizable read of nothing: it requests a
//! read index (Diss. 6.4) and waits until it has applied that index. The probe therefore fails under the same
//! conditions as GET. Raft retries the request across elections.

use crate::raft::{Index, Raft, ReadReady, Ticks};

/// The probe's read ticket. Tickets of client reads count up from 1, and Raft reserves `u64::MAX`.
const TICKET: u64 = u64::MAX - 1;

/// The interval between probes is the timeout divided by this.
const PROBES_PER_TIMEOUT: u64 = 8;

/// Schedules the probes, at most one at a time.
#[derive(Debug)]
pub(crate) struct Freshness {
    timeout_ms: u64,
    probe: Probe,
    /// When the pending probe started, or the next one starts.
    start: Ticks,
    /// How long the last completed probe took.
    last_ms: Option<u64>,
    /// When the open feeds end unless the pending probe completes.
    feeds_deadline: Option<Ticks>,
    /// During a stall, the time that was left until that deadline.
    left_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Probe {
    Idle,
    AwaitingQuorum,
    /// With the arrival of the read index.
    AwaitingApply(Index, Ticks),
}

impl Freshness {
    pub(crate) const NO_QUORUM: &str = "this node cannot reach a leader with a quorum";

    /// Probes time out like requests, but never before an ordinary election can finish.
    pub(crate) fn new(request_timeout_ms: u64, election_timeout_ms: u64) -> Freshness {
        // An election starts within two election timeouts. The rest is for the vote and the first commit.
        let election_ms = election_timeout_ms.saturating_mul(5) / 2;
        Freshness {
            timeout_ms: request_timeout_ms.max(election_ms),
            probe: Probe::Idle,
            start: Ticks(0),
            last_ms: None,
            feeds_deadline: None,
            left_ms: None,
        }
    }

    /// When [`Freshness::check`] must be called next, given the same `gaps_ms`.
    pub(crate) fn deadline(&self, gaps_ms: u64) -> Option<Ticks> {
        match self.probe {
            Probe::Idle => Some(self.start),
            Probe::AwaitingQuorum | Probe::AwaitingApply(..) => {
                self.feeds_deadline.map(|at| at.after(gaps_ms))
            }
        }
    }

    /// Records a read index, if it is the probe's.
    pub(crate) fn confirmed(&mut self, ready: ReadReady, now: Ticks) {
        if ready.ticket == TICKET {
            self.probe = Probe::AwaitingApply(ready.read_index, now);
        }
    }

    /// Completes the probe if its read index is applied.
    #[inline]
    pub(crate) fn on_applied(&mut self, applied: Index, now: Ticks) {
        if matches!(self.probe, Probe::AwaitingApply(index, _) if index <= applied) {
            self.last_ms = Some(now.since(self.start));
            self.start = now.max(self.start.after(self.timeout_ms.div_ceil(PROBES_PER_TIMEOUT)));
            (self.probe, self.feeds_deadline, self.left_ms) = (Probe::Idle, None, None);
        }
    }

    /// Whether no probe has completed since the node started.
    pub(crate) fn is_first(&self) -> bool {
        self.last_ms.is_none()
    }

    /// Whether both the last probe and the pending one have taken less than `limit_ms`.
    pub(crate) fn is_timely(&self, now: Ticks, limit_ms: u64) -> bool {
        self.last_ms
            .is_some_and(|ms| ms.max(now.since(self.start)) < limit_ms)
    }

    /// For how long the probe has waited for its read index to be applied.
    pub(crate) fn unapplied_ms(&self, now: Ticks) -> u64 {
        match self.probe {
            Probe::AwaitingApply(_, since) => now.since(since),
            Probe::Idle | Probe::AwaitingQuorum => 0,
        }
    }

    /// Starts a probe if one is due. Returns the reason if the open feeds must end. The time of a stall does not count,
    /// because no other node is more current then. Nor do the `gaps_ms` in which this node did not run.
    pub(crate) fn check(
        &mut self,
        raft: &mut Raft,
        now: Ticks,
        has_feeds: bool,
        is_stalled: bool,
        gaps_ms: u64,
    ) -> Option<&'static str> {
        if self.probe == Probe::Idle && self.start <= now {
            raft.read(TICKET);
            (self.probe, self.start) = (Probe::AwaitingQuorum, now);
        }
        let reason = match self.probe {
            Probe::AwaitingApply(..) if has_feeds => "this node has fallen behind the cluster",
            Probe::AwaitingQuorum if has_feeds => Freshness::NO_QUORUM,
            _ => {
                (self.feeds_deadline, self.left_ms) = (None, None);
                return None;
            }
        };
        if is_stalled {
            self.left_ms = self
                .feeds_deadline
                .take()
                .map(|at| at.since(now))
                .or(self.left_ms);
            return None;
        }
        let left_ms = self.left_ms.take().unwrap_or(self.timeout_ms);
        if self
            .feeds_deadline
            .get_or_insert(now.after(left_ms))
            .after(gaps_ms)
            > now
        {
            return None;
        }
        // The probe stays pending. Feeds opened later can read the local history until it times out again.
        self.feeds_deadline = Some(now.after(self.timeout_ms));
        Some(reason)
    }
}
