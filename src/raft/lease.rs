//! Lease reads (Diss. 6.4.1): while a quorum has promised not to vote for another server, the leader reads locally.
//! This is the only place where safety depends on clocks, so it is off unless every voter is configured for it.
//!
//! **The promise.** A voter grants no vote to another server for an election timeout after hearing from its leader,
//! even in a later term. It also grants none for an election timeout after starting, since it may have forgotten a
//! promise. Heartbeat responses carry the promise, and only those extend the lease.
//!
//! **The lease** starts when a quorum-confirmed round was *sent*, and is `max_clock_drift_percent` shorter than the
//! promise. TimeoutNow revokes it for the rest of the term, because that message overrides promises however late it
//! arrives. A change of voters restarts it, because a new quorum may not include those that promised.

use std::collections::VecDeque;

use super::node::{Raft, Role};
use super::quorum;
use super::types::{Index, NodeId, Ticks};

/// What a voter has promised to its leader.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Promise {
    /// The leader; `None` after a restart, when it is unknown.
    pub to: Option<NodeId>,
    /// When the promise expires.
    pub until: Ticks,
}

/// A leader's lease. It tracks only rounds started within the promised duration, since older ones cannot extend it.
/// With leases disabled, that is a single round.
#[derive(Debug)]
pub(super) struct Lease {
    promised_ms: u64,
    /// Rounds that a quorum has not confirmed, and when each began.
    started: VecDeque<(u64, Ticks)>,
    /// The start of the latest round that a quorum confirmed with promises.
    held_from: Option<Ticks>,
    /// A TimeoutNow was sent.
    is_revoked: bool,
}

impl Lease {
    /// Creates a lease that is not yet held.
    pub fn new(promised_ms: u64) -> Lease {
        Lease {
            promised_ms,
            started: VecDeque::new(),
            held_from: None,
            is_revoked: false,
        }
    }

    /// Records the start of a round.
    pub fn round_started(&mut self, round: u64, now: Ticks) {
        while let Some((_, began)) = self.started.front()
            && now.since(*began) >= self.promised_ms
        {
            self.started.pop_front();
        }
        self.started.push_back((round, now));
    }

    /// Discards all confirmations.
    pub fn restart(&mut self) {
        self.started.clear();
        self.held_from = None;
    }

    /// Disables the lease for the rest of the term.
    pub fn revoke(&mut self) {
        self.is_revoked = true;
    }

    fn confirmed(&mut self, round: u64) {
        while let Some((started, began)) = self.started.front().copied()
            && started <= round
        {
            self.started.pop_front();
            self.held_from = Some(began);
        }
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
        let kept_percent = 100_u64.saturating_sub(self.options.max_clock_drift_percent);
        // Rounding to whole milliseconds can put two clocks almost 2 ms apart.
        let length_ms = (self.options.election_timeout_ms * kept_percent / 100).saturating_sub(2);
        let is_suspended = leader.lease.is_revoked || leader.transfer.is_some();
        let held_from = leader
            .lease
            .held_from
            .filter(|_| !is_suspended && self.has_committed_in_term());
        held_from.map(|from| from.after(length_ms))
    }

    /// Renews the promise on a message from the leader.
    pub(super) fn renew_promise(&mut self, leader: NodeId) {
        self.promise = Promise {
            to: Some(leader),
            until: self.now.after(self.options.election_timeout_ms),
        };
    }

    /// How long this server withholds its vote after hearing from its leader.
    pub(super) fn promised_ms(&self) -> u64 {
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

    /// Extends the lease to the latest round that a quorum confirmed with promises.
    pub(super) fn extend_lease(&mut self) {
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        if !self.options.promises_lease {
            return;
        }
        let own = (self.options.id, leader.rounds.latest());
        let promised_in = |peer| {
            if peer == own.0 {
                return own.1;
            }
            let progress = leader.quorum_progress(peer);
            progress
                .filter(|progress| progress.promises_lease)
                .map_or(0, |progress| progress.read_round)
        };
        let round = quorum::majority_value(self.memberships.latest(), promised_in).unwrap_or(0);
        leader.lease.confirmed(round);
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
        lease.confirmed(1);
        assert_eq!(lease.held_from, None, "too long ago");
        lease.confirmed(99_950);
        assert_eq!(lease.held_from, Some(Ticks(999_500)));
    }
}
