//! The leader's part in expiry: it proposes the removal of what is due, and first extends leases by the time in which
//! their holders could not renew them. An outage stops only the leases: keys expire whenever the log can take an entry.

use super::backlog::Backlog;
use super::outage::{APPLY_MAX_MS, Outages};
use crate::kv::{Control, ExpireDue};
use crate::node::context::{Context, OpenLog};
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

/// After a restart of the whole cluster, all time since the last entry counts as an outage. So an idle leader records
/// the time while there are leases: at growing intervals between these bounds after it has extended them.
const CHECKPOINT_MIN_MS: u64 = 250;
const CHECKPOINT_MAX_MS: u64 = 60_000;

/// The progress of expiry.
#[derive(Debug, Default)]
pub(crate) struct Expiry {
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
    /// The same for the script that is running. Its time counts as served unless it causes a stall, so that a series
    /// of short scripts does not keep a lease alive.
    script_ms: u64,
}

impl Expiry {
    /// A removal was applied.
    pub(crate) fn applied(&mut self, id: EntryId) {
        self.in_flight.take_if(|in_flight| *in_flight == id);
    }

    /// A leader was serving at this log time.
    pub(crate) fn served_at(&mut self, time_ms: u64) {
        self.served_ms = self.served_ms.max(time_ms);
    }

    /// Call it instead of [`Expiry::advance`] while a script runs that has not caused a stall.
    pub(crate) fn on_script_running(&mut self, cx: &Context, outages: &Outages) {
        self.script_ms = self.serving_ms(cx, outages);
    }

    /// The same for a script that has. Its whole time is an outage.
    pub(crate) fn on_script_stalling(&mut self) {
        (self.script_ms, self.extended_in) = (0, None);
    }

    pub(crate) fn advance(&mut self, cx: &mut OpenLog, outages: &Outages, backlog: &Backlog) {
        let script_ms = std::mem::take(&mut self.script_ms);
        if !cx.is_stalled() {
            self.served_at(script_ms);
        }
        if !cx.raft.has_committed_in_term() {
            self.in_flight = None;
        } else if let Some(grace_ms) = outages.grace_ms() {
            // An extension covers every write that is still held, because those have arrived during the outage.
            let is_covered = !self.has_extended_leases(cx);
            self.extend_leases(cx, grace_ms);
            let may_end_leases =
                self.has_extended_leases(cx) && (is_covered || !outages.may_hold_renewal(cx));
            self.expire_due(cx, backlog, may_end_leases);
        } else {
            self.extended_in = None;
            self.expire_due(cx, backlog, false);
        }
        self.served_at(self.serving_ms(cx, outages));
    }

    /// The log time up to which the holders of leases could renew them; 0 if they cannot, or there are none.
    #[inline]
    fn serving_ms(&self, cx: &Context, outages: &Outages) -> u64 {
        let is_serving =
            outages.grace_ms().is_some() && (!cx.raft.is_leader() || self.has_extended_leases(cx));
        if cx.store.leases_len() > 0
            && is_serving
            && let (Some(time_ms), Some(contact)) = (cx.established_time_ms(), cx.raft.last_contact())
        {
            return time_ms.saturating_sub(cx.now.ticks.since(contact));
        }
        0
    }

    fn has_extended_leases(&self, cx: &Context) -> bool {
        self.extended_in == Some(cx.raft.term())
    }

    /// Runs after each outage, when the state holds every lease that earlier leaders granted.
    fn extend_leases(&mut self, cx: &mut OpenLog, grace_ms: u64) {
        if self.has_extended_leases(cx) {
            return;
        }
        let is_done = if cx.store.leases_len() == 0 {
            true
        } else {
            self.extended_ms = cx.time_ms();
            let extend = Control::ExtendLeases {
                outage_ms: cx.time_ms().saturating_sub(self.served_ms),
                grace_ms,
            };
            cx.propose_control(&extend).is_ok()
        };
        self.extended_in = is_done.then_some(cx.raft.term());
        if is_done {
            // The next outage may begin before there is another chance to end leases.
            (self.in_flight, self.not_before) = (None, cx.now.ticks);
        }
    }

    /// When the leader next proposes [`ExpireDue`].
    pub(crate) fn deadline(&self, cx: &Context) -> Option<Ticks> {
        let is_current = cx.raft.has_committed_in_term() && cx.has_applied_in_term();
        // An entry would wait behind the request that causes a stall.
        if !is_current || self.in_flight.is_some() || cx.is_stalled() {
            return None;
        }
        // The TTLs of keys keep running during an outage.
        let due_ms = match self.has_extended_leases(cx) {
            true => cx.store.next_expiry(),
            false => cx.store.next_key_expiry(),
        };
        // A fenced shard renews no leases, and keeps them for its backup.
        let mut due_ms = due_ms.filter(|_| !cx.store.is_fenced())?;
        if cx.store.leases_len() > 0 && self.has_extended_leases(cx) {
            let last_ms = cx.store.time_ms().max(self.extended_ms);
            let interval_ms = (last_ms - self.extended_ms).clamp(CHECKPOINT_MIN_MS, CHECKPOINT_MAX_MS);
            due_ms = due_ms.min(last_ms.saturating_add(interval_ms));
        }
        let at = cx.now.ticks.after(due_ms.saturating_sub(cx.time_ms()));
        Some(at.max(self.not_before))
    }

    /// Expiry is a log entry, so a deposed leader cannot remove anything.
    fn expire_due(&mut self, cx: &mut OpenLog, backlog: &Backlog, may_end_leases: bool) {
        if self.deadline(cx).is_none_or(|at| at > cx.now.ticks) {
            return;
        }
        let due_since = cx.store.next_expiry().unwrap_or(u64::MAX);
        let more = EXPIRE_MORE_PER_MS.saturating_mul(cx.time_ms().saturating_sub(due_since));
        // An entry that is not applied yet may grant a lease, which could be due by now.
        let ends_no_lease = !cx.store.has_lease_due(0..=cx.time_ms()) && backlog.age_ms(cx) < APPLY_MAX_MS;
        let limit = match may_end_leases || ends_no_lease {
            true => more.saturating_add(EXPIRE_LIMIT).min(EXPIRE_LIMIT_MAX),
            // This only advances the time, which hides the keys that are due.
            false => 0,
        };
        self.in_flight = cx.propose(ExpireDue { limit: limit as u32 }).ok();
        let pause_ms = self.in_flight.map_or(EXPIRE_RETRY_MS, |_| EXPIRE_INTERVAL_MS);
        self.not_before = cx.now.ticks.after(pause_ms);
    }
}
