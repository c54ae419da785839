//! Keeps this node's waiters in the cluster's table (`kv::state::waiters`), and accepts the offers that they get.
//!
//! Calls to the leader may be lost, late or repeated. That can disturb the order, but nothing else: only an acceptance
//! delivers an element, and the node reconciles the applied table with its own waiters.
//!
//! A timeout first withdraws the waiter, and accepts an offer that was made before. It also needs one linearizable read
//! since the wait began, which waiters share. A move repeats both until the leader responds with the end of its log,
//! so on a node that is cut off it ends with an error instead of a null. It then waits until that index is applied,
//! unless the leader changes. A repetition would only get a later index, which slow disks take as long to reach.

use std::collections::{BTreeMap, BTreeSet};

use super::queues::CALL_BYTES;
use super::{Blocked, Phase, RETRY_MS, SWEEP_MS};
use crate::kv::{self, Arrival, Pool, Reply, Store, WAITER_BYTES, WaiterChanges, WaiterId};
use crate::node::api::{ReadMode, Task};
use crate::node::context::Local;
use crate::raft::{NodeId, Term, Ticks};

/// How long a new waiter may stay out of the log and without a sync. On a busy queue, an element comes first.
const SETTLE_MS: u64 = 20;

/// How long a timeout waits for the leader to confirm that no offer is in flight. Each repetition waits this much
/// longer, so that it succeeds on a slow link too.
const WITHDRAW_MS: u64 = 250;

/// The pause before a withdrawal is sent again, within that time, if the leader could give no index for it.
const RESEND_MS: u64 = 20;

/// The long timeouts of polling clients are rounded up to this, the resolution of an idle Redis, so that they share
/// their calls.
const POLL_RESOLUTION_MS: u64 = 100;

/// The communication with the leader. Waiters are named by their local numbers.
#[derive(Debug, Default)]
pub(super) struct Registrations {
    /// The node and the process of all IDs.
    own: WaiterId,
    /// The changes to send. Each arrival has its [`Arrival::max_delay_ms`].
    arrived: BTreeMap<u64, Option<u64>>,
    withdrawn: Vec<u64>,
    cancelled: BTreeSet<WaiterId>,
    /// The calls without a response, and the shared syncs with their waiters, by ticket.
    calls: BTreeSet<u64>,
    syncs: BTreeMap<u64, Vec<u64>>,
    /// By the ticket of their call.
    withdrawals: BTreeMap<u64, Withdrawal>,
    /// The moves that have outlasted their withdrawal, each with the index that the current leader gave it.
    awaited: BTreeMap<u64, u64>,
    unsynced: BTreeSet<u64>,
    sync_at: Option<Ticks>,
    reconcile_at: Option<Ticks>,
    leader: Option<(Term, NodeId)>,
    /// The number of evictions at the last reconciliation.
    reconciled: u64,
    offers_seen: Option<u64>,
    rejections_seen: u64,
    /// The clients whose last wait has just timed out. If they wait again, they are *polling*.
    timed_out: BTreeMap<u64, Ticks>,
}

/// Waiters that are leaving their queues.
#[derive(Debug)]
struct Withdrawal {
    waiters: Vec<u64>,
    /// The last entry that can make an offer to them, once the leader has responded.
    index: Option<u64>,
    leader: Option<(Term, NodeId)>,
    deadline: Ticks,
    resend_at: Option<Ticks>,
}

impl Registrations {
    pub(super) fn new(node: NodeId, process: u64) -> Registrations {
        let own = WaiterId {
            process,
            ..WaiterId::first_of(node.0)
        };
        Registrations {
            own,
            ..Registrations::default()
        }
    }

    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.cancelled.is_empty() && self.calls.is_empty() && self.syncs.is_empty()
    }

    pub(super) fn deadline(&self) -> Option<Ticks> {
        let withdrawal = self
            .withdrawals
            .values()
            .flat_map(|one| one.resend_at.into_iter().chain([one.deadline]))
            .min();
        [self.sync_at, self.reconcile_at, withdrawal]
            .into_iter()
            .flatten()
            .min()
    }

    /// Returns whether the client is polling, and the end of a wait that starts now.
    pub(super) fn start_wait(&mut self, client: u64, now: Ticks, timeout_ms: u64) -> (bool, Option<Ticks>) {
        let is_polling = self.timed_out.remove(&client).is_some() && timeout_ms > 0;
        let is_coarse = is_polling && timeout_ms >= 10 * POLL_RESOLUTION_MS;
        // The current millisecond has partly passed.
        let end = now.after(timeout_ms + 1);
        let rounded = end
            .0
            .checked_next_multiple_of(POLL_RESOLUTION_MS)
            .filter(|_| is_coarse);
        (is_polling, (timeout_ms > 0).then_some(rounded.map_or(end, Ticks)))
    }

    pub(super) fn reconcile_by(&mut self, at: Ticks) {
        self.reconcile_at = Some(self.reconcile_at.map_or(at, |due| due.min(at)));
    }

    pub(super) fn sync_by(&mut self, at: Ticks) {
        self.sync_at = Some(self.sync_at.map_or(at, |due| due.min(at)));
    }

    /// Forgets a waiter that has its reply. If the table may still hold it, any offer to it is undone.
    pub(super) fn remove(&mut self, number: u64, is_registered: bool) {
        self.arrived.remove(&number);
        self.awaited.remove(&number);
        self.unsynced.remove(&number);
        self.cancelled.extend(is_registered.then_some(self.id(number)));
    }

    /// Makes the node examine its offers again, because a waiter may now want one.
    pub(super) fn review_offers(&mut self) {
        self.offers_seen = None;
    }

    /// The number of calls and shared syncs without a reply.
    pub(super) fn requests(&self) -> usize {
        self.calls.len() + self.syncs.len()
    }

    pub(super) fn is_withdrawing(&self, number: u64) -> bool {
        self.withdrawn.contains(&number)
            || self.awaited.contains_key(&number)
            || self.withdrawals.values().any(|one| one.waiters.contains(&number))
    }

    /// Whether a shared sync for this waiter is scheduled or in flight.
    pub(super) fn awaits_sync(&self, number: u64) -> bool {
        self.sync_at.is_some() && self.unsynced.contains(&number)
            || self.syncs.values().any(|waiters| waiters.contains(&number))
    }

    fn id(&self, number: u64) -> WaiterId {
        WaiterId { number, ..self.own }
    }
}

impl Blocked {
    /// A new leader does not know the waiters that its predecessor had deferred, and may lack its withdrawals.
    pub(crate) fn follow(&mut self, leader: Option<(Term, NodeId)>) {
        let own = &mut self.registrations;
        if std::mem::replace(&mut own.leader, leader) != leader {
            own.withdrawn.extend(std::mem::take(&mut own.awaited).into_keys());
            if leader.is_some_and(|(_, id)| id.0 != own.own.node) {
                self.fail_pinned();
            }
            self.reconcile_soon();
        }
    }

    pub(super) fn reconcile_soon(&mut self) {
        self.registrations.reconcile_at = Some(Ticks(0));
    }

    /// The next call to the leader, and where its response must go.
    pub(crate) fn take_changes(&mut self, now: Ticks) -> Option<(WaiterChanges, Local)> {
        let own = &mut self.registrations;
        let is_unchanged = own.arrived.is_empty() && own.withdrawn.is_empty() && own.cancelled.is_empty();
        if is_unchanged && !self.acceptances.has_unsent() {
            return self.take_resent_withdrawal(now);
        }
        let accepted = self.acceptances.take_unsent(CALL_BYTES / WAITER_BYTES);
        self.last_id += 1;
        let (ticket, waiters) = (self.last_id, std::mem::take(&mut own.withdrawn));
        let withdrawn = waiters.iter().map(|number| own.id(*number)).collect();
        if !waiters.is_empty() {
            let late = waiters
                .iter()
                .filter_map(|number| Some(self.waiters.get(number)?.late_withdrawals));
            let wait_ms = WITHDRAW_MS * (1 + late.min().unwrap_or(0));
            let deadline = own.leader.map_or(now, |_| now.after(wait_ms));
            own.withdrawals.insert(
                ticket,
                Withdrawal {
                    waiters,
                    index: None,
                    leader: own.leader,
                    deadline,
                    resend_at: None,
                },
            );
        }
        if own.leader.is_none() {
            // The reconciliation for the next leader finds them again, except a waiter that a pending call still adds.
            own.arrived.clear();
            if own.calls.is_empty() {
                own.cancelled.clear();
            }
            own.withdrawals.values_mut().for_each(|one| one.resend_at = None);
            return None;
        }
        let cancelled = std::iter::from_fn(|| own.cancelled.pop_first());
        let cancelled = cancelled.take(CALL_BYTES / WAITER_BYTES).collect();
        let (mut arrived, mut bytes) = (Vec::new(), 0);
        while bytes < CALL_BYTES
            && let Some((number, max_delay_ms)) = own.arrived.pop_first()
            && let Some(local) = self.waiters.get(&number)
        {
            let waiter = kv::Waiter::new(own.id(number), local.command.db, &*local.command.op);
            bytes += waiter.bytes();
            arrived.push(Arrival {
                waiter,
                waited_ms: local.waited_ms(now),
                max_delay_ms,
            });
        }
        let changes = WaiterChanges {
            cancelled,
            withdrawn,
            arrived,
            accepted,
        };
        Some((changes, self.start_call(ticket)))
    }

    fn take_resent_withdrawal(&mut self, now: Ticks) -> Option<(WaiterChanges, Local)> {
        let own = &mut self.registrations;
        let is_withdrawing = |number: &u64| {
            self.waiters
                .get(number)
                .is_some_and(|waiter| waiter.phase == Phase::Withdrawing)
        };
        let (ticket, waiters) = own.withdrawals.iter_mut().find_map(|(ticket, withdrawal)| {
            withdrawal.resend_at.take_if(|at| *at <= now)?;
            withdrawal.waiters.retain(is_withdrawing);
            (withdrawal.leader == own.leader && !withdrawal.waiters.is_empty())
                .then(|| (*ticket, withdrawal.waiters.clone()))
        })?;
        let changes = WaiterChanges {
            withdrawn: waiters.into_iter().map(|number| own.id(number)).collect(),
            ..WaiterChanges::default()
        };
        Some((changes, self.start_call(ticket)))
    }

    fn start_call(&mut self, ticket: u64) -> Local {
        self.registrations.calls.insert(ticket);
        Local {
            answers: self.answers(),
            ticket,
        }
    }

    /// Puts a waiter into the cluster's queues, in the position that its time of arrival gives it.
    pub(super) fn register(&mut self, now: Ticks, number: u64, is_polling: bool) {
        let (Some(waiter), own) = (self.waiters.get_mut(&number), &mut self.registrations) else {
            return;
        };
        if std::mem::replace(&mut waiter.is_registered, true) {
            own.offers_seen = None;
        }
        (waiter.phase, waiter.has_synced, waiter.late_withdrawals) = (Phase::Registered, false, 0);
        // A logged waiter keeps its exact position under a new leader. A consumer's entry also resets its idle time.
        let max_delay_ms = match waiter.command.op.consumes().map(|taken| taken.pool) {
            Some(Pool::Group(_)) => Some(0),
            _ => (!is_polling).then_some(SETTLE_MS),
        };
        own.arrived.insert(number, max_delay_ms);
        own.unsynced.insert(number);
        own.sync_by(now.after(if is_polling { SWEEP_MS / 2 } else { SETTLE_MS }));
    }

    /// Continues the wait if the table has kept the waiter after its accepted offer was undone. Returns whether it has.
    pub(super) fn resume_recalled(&mut self, store: &Store, now: Ticks, number: u64) -> bool {
        let is_kept = store.waiters().contains(self.registrations.id(number));
        let Some(waiter) = self
            .waiters
            .get(&number)
            .filter(|waiter| is_kept && waiter.phase == Phase::Accepting)
        else {
            return false;
        };
        if let Some(error @ Reply::Error(_)) = waiter.interruption.clone() {
            self.finish(number, error);
            return true;
        }
        self.queues.join(number, &waiter.command);
        self.register(now, number, false);
        self.registrations.arrived.remove(&number);
        true
    }

    /// Takes a waiter out of the cluster's queues. It then times out, or runs its command as an ordinary write.
    pub(super) fn withdraw(&mut self, number: u64) {
        if let Some(waiter) = self.waiters.get_mut(&number) {
            waiter.phase = Phase::Withdrawing;
            self.registrations.arrived.remove(&number);
            self.registrations.withdrawn.push(number);
        }
    }

    /// Handles the reply to a call or to a shared sync. Returns `false` if the ticket is a waiter's.
    pub(super) fn on_shared_reply(&mut self, store: &Store, now: Ticks, ticket: u64, reply: &Reply) -> bool {
        let own = &mut self.registrations;
        if let Some(waiters) = own.syncs.remove(&ticket) {
            waiters
                .into_iter()
                .for_each(|number| self.on_shared_sync(store, now, number, reply));
            return true;
        }
        if !own.calls.remove(&ticket) {
            return false;
        }
        match (reply, own.withdrawals.get_mut(&ticket)) {
            (Reply::Integer(index), Some(withdrawal)) => withdrawal.index = Some(index.cast_unsigned()),
            (Reply::Nil, Some(withdrawal)) => withdrawal.resend_at = Some(now.after(RESEND_MS)),
            (Reply::Integer(_) | Reply::Nil, _) => {}
            _ => _ = own.reconcile_at.get_or_insert(now.after(RETRY_MS)),
        }
        true
    }

    fn on_shared_sync(&mut self, store: &Store, now: Ticks, number: u64, reply: &Reply) {
        let Some(waiter) = self
            .waiters
            .get_mut(&number)
            .filter(|waiter| waiter.phase == Phase::Registered)
        else {
            return;
        };
        let (op, db) = (&waiter.command.op, store.db(waiter.command.db));
        match reply {
            Reply::Error(_) if waiter.interruption.is_some() => self.finish(number, reply.clone()),
            Reply::Error(_) => {
                self.registrations.unsynced.insert(number);
                self.registrations.sync_by(now.after(RETRY_MS));
            }
            _ if !waiter.has_blocked && op.runs_at_once(db) => self.withdraw(number),
            _ => {
                let is_ready = waiter.command.is_ready(store);
                waiter.has_synced = true;
                waiter.block(!is_ready);
                if waiter.interruption.is_some() {
                    self.withdraw(number);
                } else if is_ready {
                    self.queues.join(number, &waiter.command);
                }
            }
        }
    }

    /// Call it right after the entry that has added these waiters. Their waits began in this state, so a key that gets
    /// another type later is no error.
    pub(crate) fn on_added(&mut self, store: &Store, added: &[kv::Waiter]) {
        for id in added.iter().map(|waiter| waiter.id) {
            if id == self.registrations.id(id.number)
                && let Some(waiter) = self.waiters.get_mut(&id.number)
                && waiter.phase == Phase::Registered
                && !waiter.has_blocked
                && !store.waiters().has_offer(id)
            {
                match waiter.command.op.runs_at_once(store.db(waiter.command.db)) {
                    true => self.withdraw(id.number),
                    false if waiter.command.is_ready(store) => {}
                    false => waiter.block(true),
                }
            }
        }
    }

    /// Starts to accept the new offers.
    pub(super) fn accept_offers(&mut self, store: &Store) {
        let (own, count) = (self.registrations.own, store.waiters().counts().offers);
        if self.registrations.offers_seen.replace(count) == Some(count) {
            return;
        }
        for (_, id) in store.waiters().offers_to(own.node) {
            if !self.start_accepting(store, id) {
                // Other waiters may be behind it, so it does not wait for the sweep.
                let has_client = id.process == own.process && self.waiters.contains_key(&id.number);
                self.registrations.cancelled.extend((!has_client).then_some(id));
                continue;
            }
            if let Some(offer) = store.waiters().offer_of(id) {
                self.acceptances.insert(offer);
            }
        }
    }

    /// Returns `false` if no client of this process wants an offer to this waiter.
    fn start_accepting(&mut self, store: &Store, id: WaiterId) -> bool {
        let phase = self.waiters.get(&id.number).map(|waiter| waiter.phase);
        if id == self.registrations.id(id.number)
            && matches!(phase, Some(Phase::Registered | Phase::Withdrawing | Phase::Held))
            && self.may_take(store, id.number)
            && let Some(waiter) = self.waiters.get_mut(&id.number)
        {
            (waiter.phase, waiter.is_registered) = (Phase::Accepting, true);
            self.queues.leave(id.number, &waiter.command);
            self.queues.release(id.number);
            self.registrations.remove(id.number, false);
            return true;
        }
        false
    }

    /// Completes the withdrawals, and runs the timers. The offers in this state must have been handled.
    pub(super) fn advance_registrations(&mut self, store: &Store, now: Ticks) {
        let own = &mut self.registrations;
        let reached = own.awaited.iter().filter(|(_, index)| **index <= store.applied());
        let mut ended = Vec::from_iter(reached.map(|(number, index)| (*number, Some(*index))));
        own.withdrawals.retain(|_, withdrawal| {
            let is_confirmed = withdrawal.index.is_some_and(|index| index <= store.applied());
            let has_ended = is_confirmed || withdrawal.deadline <= now;
            if has_ended {
                let is_valid = is_confirmed || withdrawal.leader == own.leader;
                let index = withdrawal.index.filter(|_| is_valid);
                ended.extend(withdrawal.waiters.iter().map(|number| (*number, index)));
            }
            !has_ended
        });
        for (number, index) in ended {
            self.on_withdrawn(store, now, number, index);
        }
        let (own, evictions) = (&mut self.registrations, store.waiters().counts().evictions);
        if own.sync_at.take_if(|at| *at <= now).is_some() && !own.unsynced.is_empty() {
            self.last_id += 1;
            own.syncs.insert(
                self.last_id,
                std::mem::take(&mut own.unsynced).into_iter().collect(),
            );
            self.outgoing
                .push((self.last_id, Task::barrier(ReadMode::Quorum)));
        }
        if own.reconcile_at.is_some_and(|at| at <= now) || own.reconciled != evictions {
            (own.reconcile_at, own.reconciled) = (None, evictions);
            self.reconcile(store, now);
        }
    }

    /// `index` is the last entry that can make an offer to the waiter, if that is known.
    fn on_withdrawn(&mut self, store: &Store, now: Ticks, number: u64, index: Option<u64>) {
        self.registrations.awaited.remove(&number);
        let Some(waiter) = self
            .waiters
            .get_mut(&number)
            .filter(|waiter| waiter.phase == Phase::Withdrawing)
        else {
            return;
        };
        waiter.is_registered = index.is_none_or(|index| index > store.applied());
        let is_empty = waiter.has_blocked && !waiter.command.is_ready(store);
        let own = &mut self.registrations;
        if is_empty && waiter.interruption.is_some() && waiter.may_be_moved_for() {
            if let Some(index) = index {
                own.awaited.insert(number, index);
                return;
            }
            waiter.phase = Phase::Registered;
            waiter.late_withdrawals += 1;
            own.unsynced.insert(number);
            return own.sync_by(now);
        }
        match waiter.interruption.take_if(|_| is_empty) {
            Some(reply) => {
                self.registrations.timed_out.insert(waiter.client, now);
                self.finish(number, reply);
            }
            None => self.pop_now(store, number),
        }
    }

    /// Registers the waiters that the table lacks, and cancels those that only the table has.
    fn reconcile(&mut self, store: &Store, now: Ticks) {
        self.reconcile_acceptances(store, now);
        let (own, mut local) = (&mut self.registrations, Vec::new());
        for (number, waiter) in &self.waiters {
            match waiter.phase {
                Phase::Registered
                    if waiter.late_withdrawals == 0 && !store.waiters().contains(own.id(*number)) =>
                {
                    own.arrived.entry(*number).or_insert(Some(0));
                }
                Phase::Waiting if waiter.command.is_ordered => local.push(*number),
                _ => {}
            }
        }
        own.offers_seen = None;
        local
            .into_iter()
            .for_each(|number| self.register(now, number, false));
        for number in self.registrations.arrived.keys().copied().collect::<Vec<_>>() {
            self.may_take(store, number);
        }
        self.accept_offers(store);
        self.sweep_registrations(store, now);
    }

    /// Cancels the rows of this node that have no client: those of an earlier process, or of a call that was late.
    pub(super) fn sweep_registrations(&mut self, store: &Store, now: Ticks) {
        let own = &mut self.registrations;
        let WaiterId { node, process, .. } = own.own;
        let has_client = |id: &WaiterId| id.process == process && self.waiters.contains_key(&id.number);
        own.cancelled
            .extend(store.waiters().of_node(node).filter(|id| !has_client(id)));
        let rejections = store.waiters().counts().rejections;
        if std::mem::replace(&mut own.rejections_seen, rejections) != rejections {
            own.reconcile_at.get_or_insert(now);
        }
        own.timed_out.retain(|_, at| now.since(*at) < SWEEP_MS);
    }
}
