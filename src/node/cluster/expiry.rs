//! The leader's part in expiry: it proposes the removal of what is due, and first extends leases by the time in which
//! their holders could not renew them.

use crate::kv::{Command, Control, FeatureLevel};
use crate::node::replica::Machine;
use crate::raft::{EntryId, Term, Ticks};

/// Keys removed by one entry, and the minimum time between two such entries. All nodes apply an entry at about the same
/// time, so a mass expiry is spread out to keep writes from waiting. Readers no longer see expired keys anyway; keys on
/// an overdue lease stay visible, and are removed last.
const EXPIRE_LIMIT: u64 = 500;
const EXPIRE_INTERVAL_MS: u64 = 5;
/// Additional keys for each millisecond that the first one is overdue, so that the backlog cannot grow without bound.
const EXPIRE_MORE_PER_MS: u64 = 5;
/// About 10 ms of work.
const EXPIRE_LIMIT_MAX: u64 = 16_000;
const EXPIRE_RETRY_MS: u64 = 20;

/// The time that a holder gets to find the new leader, at most once between two renewals.
const LEASE_GRACE_MS: u64 = 2000;

/// After a restart of the whole cluster, all time since the last entry counts as an outage. So an idle leader records
/// the time while there are leases: at growing intervals between these bounds after it has extended them.
const CHECKPOINT_MIN_MS: u64 = 250;
const CHECKPOINT_MAX_MS: u64 = 60_000;

/// The progress of expiry.
#[derive(Debug, Default)]
pub(in crate::node) struct Expiry {
    /// The removal that is proposed and not yet applied.
    in_flight: Option<EntryId>,
    /// When the next removal may be proposed.
    not_before: Ticks,
    /// The term in which this node, as leader, has dealt with the leases of earlier terms.
    extended_in: Option<Term>,
    /// The log time at which it last extended any.
    extended_ms: u64,
    /// The latest log time at which a leader is known to have been serving.
    served_ms: u64,
}

impl Expiry {
    /// A removal was applied.
    pub(in crate::node) fn applied(&mut self, id: EntryId) {
        self.in_flight.take_if(|in_flight| *in_flight == id);
    }

    /// A leader was serving at this log time.
    pub(in crate::node) fn served_at(&mut self, time_ms: u64) {
        self.served_ms = self.served_ms.max(time_ms);
    }
}

impl<C> Machine<C> {
    pub(in crate::node) fn drive_expiry(&mut self) {
        if !self.raft.has_committed_in_term() {
            self.expiry.in_flight = None;
        } else if self.raft.is_log_blocked() {
            // This leader cannot commit renewals, so the holders see an outage.
            self.expiry.extended_in = None;
        } else {
            self.extend_leases();
            self.expire_due();
        }
        let is_serving = self.has_applied_in_term() && (!self.raft.is_leader() || self.has_extended_leases());
        if self.store.leases_len() > 0
            && is_serving
            && let (Some(time_ms), Some(contact)) = (self.established_time_ms(), self.raft.last_contact())
        {
            self.expiry
                .served_at(time_ms.saturating_sub(self.now.ticks.since(contact)));
        }
    }

    fn has_extended_leases(&self) -> bool {
        self.expiry.extended_in == Some(self.raft.term())
    }

    /// Runs after each outage, when the state holds every lease that earlier leaders granted.
    fn extend_leases(&mut self) {
        if self.has_extended_leases() || !self.has_applied_in_term() {
            return;
        }
        let is_done = if self.store.leases_len() == 0 {
            true
        } else if self.log_level() < FeatureLevel::V2 {
            self.propose(&Command::RenewLeases).is_ok()
        } else {
            self.expiry.extended_ms = self.time_ms();
            let extend = Control::ExtendLeases {
                outage_ms: self.time_ms().saturating_sub(self.expiry.served_ms),
                grace_ms: LEASE_GRACE_MS,
            };
            self.propose_control(&extend).is_ok()
        };
        self.expiry.extended_in = is_done.then_some(self.raft.term());
    }

    /// When the leader next proposes [`Command::ExpireDue`].
    pub(in crate::node) fn next_expiry_at(&self) -> Option<Ticks> {
        if !self.raft.has_committed_in_term()
            || !self.has_extended_leases()
            || self.expiry.in_flight.is_some()
        {
            return None;
        }
        let mut due_ms = self.store.next_expiry()?;
        if self.store.leases_len() > 0 && self.store.level() >= FeatureLevel::V2 {
            let last_ms = self.store.time_ms().max(self.expiry.extended_ms);
            let interval_ms = (last_ms - self.expiry.extended_ms).clamp(CHECKPOINT_MIN_MS, CHECKPOINT_MAX_MS);
            due_ms = due_ms.min(last_ms.saturating_add(interval_ms));
        }
        let at = self.now.ticks.after(due_ms.saturating_sub(self.time_ms()));
        Some(at.max(self.expiry.not_before))
    }

    /// Expiry is a log entry, so a deposed leader cannot remove anything.
    fn expire_due(&mut self) {
        if self.next_expiry_at().is_none_or(|at| at > self.now.ticks) {
            return;
        }
        let due_since = self.store.next_expiry().unwrap_or(u64::MAX);
        let more = EXPIRE_MORE_PER_MS.saturating_mul(self.time_ms().saturating_sub(due_since));
        let limit = more.saturating_add(EXPIRE_LIMIT).min(EXPIRE_LIMIT_MAX);
        self.expiry.in_flight = self.propose(&Command::ExpireDue { limit: limit as u32 }).ok();
        let pause_ms = self
            .expiry
            .in_flight
            .map_or(EXPIRE_RETRY_MS, |_| EXPIRE_INTERVAL_MS);
        self.expiry.not_before = self.now.ticks.after(pause_ms);
    }
}
