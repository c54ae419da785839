//! Lease reads (Diss. 6.4.1): a leader that a quorum has promised not to vote for anybody else reads its own state,
//! without asking. The one place where safety rests on clocks, so it is off unless every voter is configured for it.
//!
//! **The promise.** A voter that promises votes for nobody else within an election timeout of hearing its leader,
//! whatever term it learns of meanwhile, and for nobody within an election timeout of its own start, because it may
//! have promised before (trap 3.4). It says so in its answers to heartbeats; only such answers count.
//!
//! **The lease** runs from the moment when a round was *sent* that a quorum has confirmed, and is shorter than the
//! promise by `max_clock_drift_percent` (trap 3.12). From the first TimeoutNow of a term on there is none in that
//! term: it tells voters to break their promise, however late it arrives (trap 3.9). With other voters it begins anew:
//! those who promised may soon not be needed to elect another leader.

use std::collections::VecDeque;

use super::node::{Raft, Role};
use super::quorum;
use super::types::{Index, NodeId, Ticks};

/// What a voter has promised to its leader.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Promise {
    /// The leader; nobody after a start, when whom it was is forgotten.
    pub to: Option<NodeId>,
    /// Until when.
    pub until: Ticks,
}

/// A leader's lease. As many rounds are remembered as begin within the time that voters promise: an older one could not
/// extend the lease any more. Where this server promises nothing that is one: there may be no lease to speak of, and
/// nobody to confirm the others.
#[derive(Debug)]
pub(super) struct Lease {
    promised_ms: u64,
    /// Rounds that a quorum has not confirmed, and when each began.
    started: VecDeque<(u64, Ticks)>,
    /// When the latest round began that a quorum with promises has confirmed.
    held_from: Option<Ticks>,
    /// A TimeoutNow was sent.
    is_revoked: bool,
}

impl Lease {
    /// None yet.
    pub fn new(promised_ms: u64) -> Lease {
        Lease {
            promised_ms,
            started: VecDeque::new(),
            held_from: None,
            is_revoked: false,
        }
    }

    /// A round begins.
    pub fn round_started(&mut self, round: u64, now: Ticks) {
        while let Some((_, began)) = self.started.front()
            && now.since(*began) >= self.promised_ms
        {
            self.started.pop_front();
        }
        self.started.push_back((round, now));
    }

    /// Nobody has confirmed anything.
    pub fn restart(&mut self) {
        self.started.clear();
        self.held_from = None;
    }

    /// No lease in this term any more.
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
    /// From which index on this server may answer a read at once: where it leads and holds a lease at the time that it
    /// was last told. Otherwise [`Raft::read`] is the way.
    pub fn lease_read(&self) -> Option<Index> {
        let is_held = self.lease_until().is_some_and(|until| self.now < until);
        is_held.then_some(self.commit_index)
    }

    /// Until when this server, which leads, may read without asking: nobody else is elected before. `None` without a
    /// lease; one that has run out is still told.
    pub fn lease_until(&self) -> Option<Ticks> {
        let Role::Leader(leader) = &self.role else {
            return None;
        };
        let kept_percent = 100_u64.saturating_sub(self.options.max_clock_drift_percent);
        // Two clocks that count whole milliseconds may be nearly two apart at the end.
        let length_ms = (self.options.election_timeout_ms * kept_percent / 100).saturating_sub(2);
        let is_left = leader.lease.is_revoked || leader.transfer.is_some();
        let held_from = leader
            .lease
            .held_from
            .filter(|_| !is_left && self.has_committed_in_term());
        held_from.map(|from| from.after(length_ms))
    }

    /// A voter hears its leader.
    pub(super) fn renew_promise(&mut self, leader: NodeId) {
        self.promise = Promise {
            to: Some(leader),
            until: self.now.after(self.options.election_timeout_ms),
        };
    }

    /// For how long after hearing its leader this server votes for nobody else.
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

    /// Which round a quorum has confirmed, of voters that promise.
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
            let progress = leader.counting(peer);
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
    fn rounds_that_nobody_confirms_with_a_promise_are_forgotten() {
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
