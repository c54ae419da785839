//! The leader's read lease (Diss. 6.4.1), with which it reads locally. Safety then depends on clocks, so leases are off
//! unless the voters are configured for them.
//!
//! A lease starts when a quorum-confirmed round was *sent*. It rests on one of two facts, and is
//! `max_clock_drift_percent` shorter than the time for which that fact holds.
//!
//! **The hold.** A new leader commits nothing for the hold time (`grants`). This is short, so it covers the time
//! between two heartbeats only if the quorum is near.
//!
//! **The promise.** A voter grants no vote to another server for an election timeout after hearing from its leader,
//! even in a later term. It also grants none for an election timeout after starting, since it may have forgotten a
//! promise. Heartbeat responses carry the promise, and only those extend this lease. TimeoutNow revokes it for the rest
//! of the term, because that message overrides promises however late it arrives. A change of voters restarts it,
//! because a new quorum may not include those that promised. Promises delay every failover, so voters stop making them
//! while the hold is enough.
//!
//! The promise is used until the log has a hold time, or with a distant quorum. It outlasts term changes, reconnections
//! and restarts, in all of which the usual rule against deposing a leader is forgotten.

use std::collections::VecDeque;

use super::node::{Raft, Role};
use super::progress::Progress;
use super::quorum;
use super::types::{Index, NodeId, Ticks};

/// What a voter has promised to its leader.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Promise {
    /// The leader; `None` after a restart, when it is unknown.
    pub to: Option<NodeId>,
    /// When the promise expires.
    pub until: Ticks,
    /// See [`Raft::waive_promises`].
    is_waived: bool,
}

impl Promise {
    /// What a server that has just started may have promised.
    pub(crate) fn forgotten(until: Ticks) -> Promise {
        Promise {
            until,
            ..Promise::default()
        }
    }
}

/// A leader's lease. It tracks only rounds started within the promised duration, since older ones cannot extend it.
/// With leases disabled, that is a single round.
#[derive(Debug)]
pub(super) struct Lease {
    promised_ms: u64,
    /// The recent rounds, and when each began.
    started: VecDeque<(u64, Ticks)>,
    /// The start of the latest round that a quorum confirmed with promises.
    held_from: Option<Ticks>,
    /// The same, with or without promises.
    confirmed_from: Option<Ticks>,
    /// The moving average of the time until a quorum confirms a round.
    round_trip_us: Option<u64>,
    /// A TimeoutNow was sent.
    is_revoked: bool,
}

impl Lease {
    /// Creates a lease that is not yet held.
    pub(crate) fn new(promised_ms: u64) -> Lease {
        Lease {
            promised_ms,
            started: VecDeque::new(),
            held_from: None,
            confirmed_from: None,
            round_trip_us: None,
            is_revoked: false,
        }
    }

    /// Records the start of a round.
    pub(crate) fn round_started(&mut self, round: u64, now: Ticks) {
        while let Some((_, began)) = self.started.front()
            && now.since(*began) >= self.promised_ms
        {
            self.started.pop_front();
        }
        self.started.push_back((round, now));
    }

    /// Discards all promises.
    pub(crate) fn restart(&mut self) {
        self.started.clear();
        self.held_from = None;
    }

    /// Disables the promised lease for the rest of the term.
    pub(crate) fn revoke(&mut self) {
        self.is_revoked = true;
    }

    /// When the latest tracked round up to this one began.
    pub(crate) fn start_of(&self, round: u64) -> Option<Ticks> {
        let count = self.started.partition_point(|(started, _)| *started <= round);
        self.started.get(count.checked_sub(1)?).map(|(_, began)| *began)
    }
}

impl Raft {
    /// Returns the read index if this server holds a lease as of the latest time it was given. Otherwise use
    /// [`Raft::read`].
    pub fn lease_read(&self) -> Option<Index> {
        let is_held = self.lease_until().is_some_and(|until| self.now < until);
        is_held.then_some(self.commit_index)
    }

    /// When this leader's lease expires, which may be in the past. No other leader can be elected before then. Returns
    /// `None` without a lease.
    pub fn lease_until(&self) -> Option<Ticks> {
        let Role::Leader(leader) = &self.role else {
            return None;
        };
        let length_ms = self.lease_length_ms(self.options.election_timeout_ms);
        let is_suspended = leader.lease.is_revoked || leader.transfer.is_some();
        let held_from = leader
            .lease
            .held_from
            .filter(|_| !is_suspended && self.has_committed_in_term());
        held_from.map(|from| from.after(length_ms))
    }

    /// When the leader's lease from the hold expires, which may be in the past. No other leader commits before then.
    pub(crate) fn leader_hold_until(&self) -> Option<Ticks> {
        let Role::Leader(leader) = &self.role else {
            return None;
        };
        let length_ms = self.lease_length_ms(leader.grants.hold_ms);
        let from = leader
            .lease
            .confirmed_from
            .filter(|_| self.has_committed_in_term());
        from.map(|from| from.after(length_ms))
    }

    /// Like [`Raft::lease_read`], with either kind of lease.
    pub(crate) fn leader_read_index(&self) -> Option<Index> {
        match self.leader_hold_until() {
            Some(until) if self.now < until => Some(self.commit_index),
            _ => self.lease_read(),
        }
    }

    /// How long this server may rely on what lasts for `ms` on another server's clock.
    pub(super) fn lease_length_ms(&self, ms: u64) -> u64 {
        let kept_percent = 100_u64.saturating_sub(self.options.max_clock_drift_percent);
        // Rounding to whole milliseconds can put two clocks almost 2 ms apart.
        (ms.saturating_mul(kept_percent) / 100).saturating_sub(2)
    }

    /// Whether this leader's rounds are too slow for the lease from the hold.
    pub(crate) fn needs_promises(&self) -> bool {
        // The next round must be confirmed before the lease ends. Half of the time for that is a margin.
        let length_ms = self.lease_length_ms(self.configured_hold_ms());
        let slow_us = length_ms.saturating_sub(self.options.heartbeat_interval_ms) * 1000 / 2;
        matches!(&self.role, Role::Leader(leader) if leader.lease.round_trip_us >= Some(slow_us))
    }

    /// While this is set, the server makes no new promises. It keeps those that it has made.
    pub(crate) fn waive_promises(&mut self, are_waived: bool) {
        self.promise.is_waived = are_waived;
    }

    /// Renews the promise on a message from the leader.
    pub(super) fn renew_promise(&mut self, leader: NodeId) {
        if !self.promise.is_waived {
            self.promise.to = Some(leader);
            self.promise.until = self.now.after(self.options.election_timeout_ms);
        }
    }

    /// How long this server withholds its vote after hearing from its leader.
    pub(super) fn promised_ms(&self) -> u64 {
        if self.promise.is_waived {
            0
        } else {
            self.configured_promise_ms()
        }
    }

    pub(super) fn configured_promise_ms(&self) -> u64 {
        if self.options.promises_lease {
            self.options.election_timeout_ms
        } else {
            0
        }
    }

    /// Whether a vote for this server would break a promise to another one.
    pub(super) fn has_promised_other(&self, than: NodeId) -> bool {
        self.options.promises_lease && self.promise.to != Some(than) && self.now < self.promise.until
    }

    /// Extends the lease to the latest rounds that a quorum has confirmed.
    #[inline]
    pub(super) fn extend_lease(&mut self) {
        if self.options.promises_lease {
            self.record_confirmed_rounds();
        }
    }

    fn record_confirmed_rounds(&mut self) {
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        let start_of = |round_of: fn(&Progress) -> u64| {
            let round_of = |peer| match peer == self.options.id {
                true => leader.rounds.latest(),
                false => leader.quorum_progress(peer).map_or(0, round_of),
            };
            let round = quorum::majority_value(self.memberships.latest(), round_of)?;
            leader.lease.start_of(round)
        };
        let promised = start_of(|progress| progress.promised_round);
        let confirmed = start_of(|progress| progress.read_round);
        let lease = &mut leader.lease;
        if let Some(began) = confirmed.filter(|_| confirmed > lease.confirmed_from) {
            let took_us = self.now.since(began) * 1000;
            lease.round_trip_us = Some((7 * lease.round_trip_us.unwrap_or(took_us) + took_us) / 8);
            lease.confirmed_from = confirmed;
        }
        lease.held_from = lease.held_from.max(promised);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_never_confirmed_with_a_promise_are_forgotten() {
        let mut lease = Lease::new(1000);
        for round in 1..=100_000 {
            lease.round_started(round, Ticks(round * 10));
            assert!(lease.started.len() <= 100);
        }
        let mut none = Lease::new(0);
        (1..=100).for_each(|round| none.round_started(round, Ticks(7)));
        assert_eq!(none.started.len(), 1);
        assert_eq!(lease.start_of(1), None, "too long ago");
        assert_eq!(lease.start_of(99_950), Some(Ticks(999_500)));
    }
}
