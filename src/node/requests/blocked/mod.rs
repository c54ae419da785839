//! The clients of this node that wait in a blocking command.
//!
//! A command that takes elements waits in the replicated state, which has one order for all nodes (`ordered`, and
//! `registrar` on the leader). A wait has these steps:
//!
//! 1. The node tells the leader, which ranks the waiter by its time of arrival, and logs it before the next write.
//! 2. The entry that brings an element runs the first waiter's command, and keeps the reply as an offer.
//! 3. The waiter's node accepts, if the client still waits and may still run the command (`acceptances`).
//! 4. The leader logs that the offer is settled (`takings`), and the node passes the reply of that entry to the client.
//!
//! A wait that ends before step 3 is undone, and no timer affects safety. The leader *evicts* the waiters of a
//! node that does not accept in time, which passes their elements to the next waiters. After an eviction, a failed call
//! or a change of leader, a node registers its waiters again, with the time that they have waited.
//!
//! The node also watches the keys in its applied state (`queues`). If one shows an element, the longest-waiting client
//! *claims* it and the node submits an ordinary pop; claims keep one element from waking several clients. This serves
//! a command that need not wait, and a waiter for which the state machine had no capacity.
//! A command that only reads claims nothing, and reads the state right after the entry that makes it ready.
//!
//! The local state may lag, so a client can time out only after a *sync*: a linearizable read. A timeout
//! or an interruption takes effect only while no pop is in flight, so it never drops an element.
//! If a command's arguments refer to the state at its arrival, such as the `$` of `XREAD`, its first sync is the read
//! that resolves them.

mod acceptances;
mod held;
mod ordered;
mod queues;
mod registrar;
mod slow_nodes;
mod takings;
#[cfg(test)]
mod tests;
mod verify;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::kv::{Code, Error, Reply, Shape, Statement, Store, User, Write};
use crate::node::api::{Answer, Answers, Outcome, ReadMode, Task};
use crate::node::context::Local;
use crate::node::feeds::Feeds;
use crate::node::links::link_closed;
use crate::node::requests::errors::not_master;
use crate::raft::{NodeId, Ticks};
use acceptances::{Acceptances, unconfirmed_acceptance};
use held::Held;
use ordered::Registrations;
pub(crate) use queues::Command;
use queues::Queues;
pub(crate) use registrar::Registrar;

/// The pause after a temporary error.
const RETRY_MS: u64 = 100;

/// How often the waiters of connections that ended abruptly are freed.
const SWEEP_MS: u64 = 1000;

const NOTHING_POPPED: &str = "nothing was popped";

/// The blocked clients. A connection has at most one blocking command at a time.
#[derive(Debug)]
pub(crate) struct Blocked {
    /// By order of arrival. That number is also the ticket of the waiter's sync or pop.
    waiters: BTreeMap<u64, Waiter>,
    last_id: u64,
    by_client: BTreeMap<u64, u64>,
    /// By the serial of their link. The links of one client share its ID.
    by_link: BTreeMap<u64, u64>,
    queues: Queues,
    registrations: Registrations,
    acceptances: Acceptances,
    held: Held,
    /// The number of waiters that only read.
    readers: usize,
    timeouts: BTreeSet<(Ticks, u64)>,
    retries: BTreeSet<(Ticks, u64)>,
    sweep_at: Ticks,
    outgoing: Vec<(u64, Task)>,
    sender: Answers,
    /// Holds at most one reply per pending request.
    inbox: mpsc::UnboundedReceiver<Answer>,
}

#[derive(Debug)]
struct Waiter {
    client: u64,
    local: Local,
    command: Command,
    phase: Phase,
    arrived_at: Ticks,
    /// The applied index when it was last held or started a pop.
    attempted_at: u64,
    /// Whether the cluster's table may hold it.
    is_registered: bool,
    /// The withdrawals since its timeout for which the leader has given no index in time.
    late_withdrawals: u64,
    /// Whether the next sync has to resolve the command's arguments. See [`crate::kv::Blocking::anchor`].
    needs_anchor: bool,
    /// Whether the local state is known to include all that was committed when the request arrived.
    has_synced: bool,
    /// Whether the keys were found of the right type, and without an element that it could take at once, after the
    /// request arrived.
    has_blocked: bool,
    /// Whether they were also found empty, which justifies a null reply at any later time.
    has_found_empty: bool,
    deadline: Option<Ticks>,
    /// The reply to send unless the operation in flight yields an element.
    interruption: Option<Reply>,
}

impl Waiter {
    fn waited_ms(&self, now: Ticks) -> u64 {
        now.since(self.arrived_at)
            .saturating_add(self.command.waited_before_ms())
    }

    /// Begins the wait in a state that was current after the request arrived.
    fn block(&mut self, is_empty: bool) {
        self.has_blocked = true;
        self.has_found_empty |= is_empty;
    }

    /// Whether the leader may have run a move for it that this node has not seen. Unlike a pop, that may not be undone,
    /// because a client can take the element from the destination.
    fn may_be_moved_for(&self) -> bool {
        self.is_registered && self.command.op.destination().is_some()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Syncing,
    /// Only in this node's queues.
    Waiting,
    /// It has found an element behind an open offer.
    Held,
    Popping,
    /// In the cluster's queues, or on its way there.
    Registered,
    Withdrawing,
    /// It has accepted an offer, and waits for the outcome.
    Accepting,
}

impl Blocked {
    /// `process` must differ between the starts of the node.
    pub(crate) fn new(node: NodeId, process: u64) -> Blocked {
        // Bounded by the requests in flight: at most one for each waiter, and the calls that `max_pending` admits.
        let (sender, inbox) = mpsc::unbounded_channel();
        Blocked {
            waiters: BTreeMap::new(),
            last_id: 0,
            by_client: BTreeMap::new(),
            by_link: BTreeMap::new(),
            queues: Queues::default(),
            registrations: Registrations::new(node, process),
            acceptances: Acceptances::default(),
            held: Held::default(),
            readers: 0,
            timeouts: BTreeSet::new(),
            retries: BTreeSet::new(),
            sweep_at: Ticks(0),
            outgoing: Vec::new(),
            sender,
            inbox,
        }
    }

    /// Whether no client waits, and nothing is left to do for one that did.
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        !self.follows_entries()
            && self.queues.is_empty()
            && self.outgoing.is_empty()
            && self.registrations.is_idle()
    }

    /// Whether [`Self::wake_readers`] must follow each entry.
    #[inline]
    pub(crate) fn has_readers(&self) -> bool {
        self.readers > 0
    }

    /// Whether it must see the entries that add waiters and settle offers.
    #[inline]
    pub(crate) fn follows_entries(&self) -> bool {
        !self.waiters.is_empty() || self.acceptances.has_abandoned()
    }

    /// The number of keys that have waiters, and of those for which consumers of a group wait.
    pub(crate) fn key_counts(&self) -> (usize, usize) {
        self.queues.key_counts()
    }

    pub(crate) fn deadline(&self) -> Option<Ticks> {
        if self.is_idle() {
            return None;
        }
        let timers = self.timeouts.first().into_iter().chain(self.retries.first());
        timers
            .map(|(at, _)| *at)
            .chain(self.registrations.deadline())
            .min()
    }

    /// Where the replies to the tasks from [`Self::take_tasks`] must go.
    pub(crate) fn answers(&self) -> Answers {
        self.sender.clone()
    }

    pub(crate) fn admit(&mut self, store: &Store, now: Ticks, client: u64, command: Command, local: Local) {
        self.last_id += 1;
        let id = self.last_id;
        let (is_polling, deadline) = self.registrations.start_wait(client, now, command.timeout_ms());
        self.readers += usize::from(command.op.consumes().is_none());
        self.timeouts.extend(deadline.map(|at| (at, id)));
        self.by_client.insert(client, id);
        self.by_link
            .extend(command.note().map(|note| (note.link.serial, id)));
        let needs_anchor = command.op.anchor().is_some();
        let waiter = Waiter {
            client,
            local,
            command,
            phase: Phase::Syncing,
            arrived_at: now,
            attempted_at: 0,
            is_registered: false,
            late_withdrawals: 0,
            needs_anchor,
            has_synced: false,
            has_blocked: false,
            has_found_empty: false,
            deadline,
            interruption: None,
        };
        self.waiters.insert(id, waiter);
        if !self.try_hold(store, id) {
            self.start(store, now, id, is_polling);
        }
    }

    /// Pops if the local state shows an element for the command, and otherwise begins the wait.
    fn start(&mut self, store: &Store, now: Ticks, id: u64, is_polling: bool) {
        let Some(waiter) = self.waiters.get_mut(&id) else {
            return;
        };
        waiter.phase = Phase::Syncing;
        let command = &waiter.command;
        self.queues.join(id, command);
        let ready = self
            .queues
            .ready_key(store, id, command)
            .filter(|_| !waiter.needs_anchor);
        let is_ordered = command.is_ordered;
        let runs_at_once = is_ordered && ready.is_none() && command.op.runs_at_once(store.db(command.db));
        match ready {
            Some(key) => self.start_pop(store, id, key),
            None if runs_at_once => self.pop_now(store, id),
            None if is_ordered => self.register(now, id, is_polling),
            None => self.start_sync(id),
        }
    }

    /// Ends a client's wait with an error, or like a timeout. Returns whether the client was waiting.
    pub(crate) fn unblock(&mut self, client: u64, error: Option<Error>) -> bool {
        let id = self.by_client.get(&client).copied();
        id.is_some_and(|id| self.interrupt(id, error.map_or_else(Reply::null_array, Reply::Error)))
    }

    pub(crate) fn on_link_closed(&mut self, serial: u64) {
        if let Some(&id) = self.by_link.get(&serial) {
            self.interrupt(id, link_closed());
        }
    }

    /// Ends the pinned waits, because another node leads.
    fn fail_pinned(&mut self) {
        let pinned = self.waiters.iter().filter(|(_, waiter)| waiter.command.is_pinned);
        for id in Vec::from_iter(pinned.map(|(id, _)| *id)) {
            self.interrupt(id, not_master());
        }
    }

    /// The ticket of the client's pop in flight, and when its command arrived.
    pub(crate) fn pop_of(&self, client: u64) -> Option<(u64, Ticks)> {
        let (id, waiter) = self.waiters.get_key_value(self.by_client.get(&client)?)?;
        (waiter.phase == Phase::Popping).then_some((*id, waiter.arrived_at))
    }

    /// Ends all waits, because this node would not see an element arrive.
    pub(crate) fn fail_all(&mut self, error: &Reply) {
        for id in self.waiters.keys().copied().collect::<Vec<_>>() {
            self.interrupt(id, error.clone());
        }
    }

    /// The same on a node that is out of date.
    pub(crate) fn fail_stale(&mut self, reason: &str) {
        self.fail_each(|outcome| {
            Reply::error(
                Code::ClusterDown,
                format!("{reason}; {outcome}, use another node"),
            )
        });
    }

    /// Ends all waits with an error that states what is certain about each.
    fn fail_each(&mut self, error: impl Fn(&str) -> Reply) {
        let outcome = |(id, waiter): (&u64, &Waiter)| match waiter.may_be_moved_for() {
            true => (
                *id,
                "any element that was moved returns if it is still in the destination",
            ),
            false => (*id, NOTHING_POPPED),
        };
        for (id, outcome) in Vec::from_iter(self.waiters.iter().map(outcome)) {
            self.interrupt(id, error(outcome));
        }
    }

    /// Replies to all clients, for shutdown. All submitted tasks must have their replies.
    pub(crate) fn stop(&mut self, store: &Store, now: Ticks) {
        let error = |outcome: &str| Reply::error(Code::ReadOnly, format!("{}; {outcome}", Error::STOPPING));
        self.fail_each(error);
        self.receive(store, now);
        while let Some(&id) = self.waiters.keys().next() {
            self.finish(id, error(NOTHING_POPPED));
        }
    }

    /// Handles replies, changed keys and timers.
    pub(crate) fn advance(&mut self, store: &Store, feeds: &Feeds, now: Ticks) {
        feeds.with_history(|history| self.queues.notice_changes(history));
        self.receive(store, now);
        self.serve(store);
        self.release_held(store, now);
        while let Some(id) = take_due(&mut self.timeouts, now) {
            self.time_out(store, id);
        }
        while let Some(id) = take_due(&mut self.retries, now) {
            self.start_sync(id);
        }
        if self.sweep_at <= now {
            self.sweep_at = now.after(SWEEP_MS);
            let gone = self
                .waiters
                .iter()
                .filter(|(_, waiter)| waiter.local.answers.is_closed());
            for id in gone.map(|(id, _)| *id).collect::<Vec<_>>() {
                self.interrupt(id, Reply::Nil);
            }
            self.sweep_registrations(store, now);
            self.acceptances.forget_ended(store);
        }
        self.advance_registrations(store, now);
        // A client that left may have held up those behind it.
        self.serve(store);
    }

    /// Returns the reads that the last entry has made ready. They must run before the next entry is applied.
    pub(crate) fn wake_readers(&mut self, store: &Store, feeds: &Feeds) -> Vec<(u64, Task)> {
        let earlier = self.outgoing.len();
        feeds.with_history(|history| self.queues.notice_changes(history));
        self.serve(store);
        self.outgoing
            .extract_if(earlier.., |(_, task)| !task.is_write())
            .collect()
    }

    /// The tasks to submit, with their tickets.
    pub(crate) fn take_tasks(&mut self) -> Vec<(u64, Task)> {
        std::mem::take(&mut self.outgoing)
    }

    fn receive(&mut self, store: &Store, now: Ticks) {
        while let Ok(Answer { ticket, outcome, .. }) = self.inbox.try_recv() {
            if let Outcome::Reply(reply) = outcome {
                if !self.on_shared_reply(store, now, ticket, &reply) {
                    self.on_reply(store, now, ticket, reply);
                }
            } else {
                // The attempt has found too much to read on the event loop, so the connection runs it on this view.
                self.remove(ticket, outcome);
                self.queues.release(ticket);
            }
        }
    }

    fn on_reply(&mut self, store: &Store, now: Ticks, id: u64, reply: Reply) {
        if matches!(reply.shape(), Shape::NullArray) && self.resume_recalled(store, now, id) {
            return;
        }
        let Some(waiter) = self.waiters.get_mut(&id) else {
            if let Some(undo) = self.acceptances.undo_abandoned(id, &reply) {
                self.outgoing.push((id, Task::Return(vec![undo])));
            }
            return self.queues.release(id);
        };
        let phase = std::mem::replace(&mut waiter.phase, Phase::Syncing);
        waiter.is_registered &= phase != Phase::Accepting || matches!(reply, Reply::Error(_));
        let is_temporary =
            |error: &Error| matches!(error.code, Code::TryAgain | Code::ClusterDown | Code::Busy);
        match reply.shape() {
            Shape::Error(error) if is_temporary(error) && waiter.interruption.is_none() => {
                self.retries.insert((now.after(RETRY_MS), id));
            }
            Shape::Error(_) => self.finish(id, reply),
            _ if phase == Phase::Syncing => self.start_waiting(store, now, id, &reply),
            Shape::Integer(pushed_at) => self.on_offer_ahead(now, id, pushed_at.cast_unsigned()),
            // The state machine has not run the command. `OK` says that it never will.
            Shape::Null | Shape::NullArray | Shape::Status(_) if phase == Phase::Accepting => {
                let is_empty = reply != Reply::Ok && !waiter.command.is_ready(store);
                match waiter.interruption.clone() {
                    Some(error @ Reply::Error(_)) => self.finish(id, error),
                    None if is_empty && waiter.has_blocked => self.start_waiting(store, now, id, &reply),
                    _ => self.pop_now(store, id),
                }
            }
            Shape::Null | Shape::NullArray => {
                waiter.block(true);
                match waiter.interruption.take() {
                    Some(reply) => self.finish(id, reply),
                    None if waiter.command.is_ordered => self.start_waiting(store, now, id, &reply),
                    None => self.start_sync(id),
                }
            }
            _ if waiter.command.op.consumes().is_none() || self.queues.is_claim_outdated(store, id) => {
                self.finish(id, reply)
            }
            // The local state still shows the element, so it stays claimed until a sync.
            _ => {
                self.remove(id, Outcome::Reply(reply));
                self.start_sync(id);
            }
        }
    }

    /// `reply` is that of a sync, or of a pop that found nothing.
    fn start_waiting(&mut self, store: &Store, now: Ticks, id: u64, reply: &Reply) {
        let Some(waiter) = self.waiters.get_mut(&id) else {
            return;
        };
        waiter.has_synced = true;
        if std::mem::take(&mut waiter.needs_anchor)
            && let Some(op) = waiter.command.op.anchored(reply)
        {
            waiter.command.op = op;
            if let Some(wait) = &waiter.command.link {
                wait.anchor.get_or_init(|| reply.clone());
            }
        }
        self.queues.release(id);
        self.queues.join(id, &waiter.command);
        if !waiter.has_blocked && !waiter.is_registered {
            if let Some(key) = self.queues.ready_key(store, id, &waiter.command) {
                return self.start_pop(store, id, key);
            }
            // The pop itself reports a wrong type.
            if waiter.command.op.runs_at_once(store.db(waiter.command.db)) {
                return self.pop_now(store, id);
            }
        }
        waiter.phase = Phase::Waiting;
        waiter.block(!waiter.command.is_ready(store));
        // A timeout during the sync takes effect after the available elements are handed out.
        if waiter.interruption.take().is_some() {
            self.timeouts.insert((Ticks(0), id));
        }
        if waiter.command.is_ordered {
            self.register(now, id, false);
        }
    }

    /// Accepts the new offers, and starts a pop for each unclaimed element of the keys that may have changed.
    fn serve(&mut self, store: &Store) {
        self.accept_offers(store);
        while let Some(source) = self.queues.take_changed() {
            while let Some(id) = self.queues.next_in_line(store, &source)
                && let Some(waiter) = self.waiters.get(&id)
                && (waiter.phase == Phase::Waiting || waiter.phase == Phase::Registered && waiter.has_synced)
                && let Some(key) = self.queues.ready_key(store, id, &waiter.command)
            {
                if waiter.phase == Phase::Waiting {
                    self.start_pop(store, id, key);
                } else {
                    // The state machine has not served it, for lack of capacity or because it is not logged yet.
                    self.queues.claim(store, id, &waiter.command, key);
                    self.withdraw(id);
                }
            }
        }
    }

    fn start_sync(&mut self, id: u64) {
        let waiter = self.waiters.get(&id).filter(|waiter| waiter.needs_anchor);
        let anchor = waiter.and_then(|waiter| Some((waiter.command.op.anchor()?, waiter.command.db)));
        let task = anchor.map_or(Task::barrier(ReadMode::Quorum), |(read, db)| {
            Task::Read(read, db, User::ANONYMOUS, ReadMode::Quorum)
        });
        self.outgoing.push((id, task));
    }

    /// Ends the wait, and returns `false`, if the client is gone or has lost the right to its command.
    fn may_take(&mut self, store: &Store, id: u64) -> bool {
        let Some(waiter) = self.waiters.get(&id) else {
            return false;
        };
        // The entry that brought the element may also have revoked the right to it.
        let denial = || waiter.command.permit.as_ref()?.denial(store).map(Reply::Error);
        let Some(reply) = waiter
            .local
            .answers
            .is_closed()
            .then_some(Reply::Nil)
            .or_else(denial)
        else {
            return true;
        };
        self.finish(id, reply);
        false
    }

    /// Starts a pop whether or not the local state shows an element for it.
    fn pop_now(&mut self, store: &Store, id: u64) {
        let Some(Command { db, op, .. }) = self.waiters.get(&id).map(|waiter| &waiter.command) else {
            return;
        };
        let key = op.first_ready(store.db(*db)).or(op.sources().first()).cloned();
        self.queues.release(id);
        self.start_pop(store, id, key.unwrap_or_default());
    }

    fn start_pop(&mut self, store: &Store, id: u64, key: Bytes) {
        let may_take = self.may_take(store, id) && !self.try_hold(store, id);
        let Some(waiter) = self.waiters.get_mut(&id).filter(|_| may_take) else {
            return;
        };
        waiter.phase = Phase::Popping;
        // A key of higher priority may have an element by then. But a blocked request ignores a key that has changed
        // its type, for which an attempt on all keys would fail.
        let Command { db, op, .. } = &waiter.command;
        let tries_all = !waiter.has_blocked || op.consumes().is_some() && !op.runs_at_once(store.db(*db));
        let attempt = op.attempt((!tries_all).then_some(&key));
        self.queues.claim(store, id, &waiter.command, key);
        let db = waiter.command.db;
        let mut task = match attempt {
            Statement::Write(pop) => Write::new(pop, None)
                .in_database(db)
                .with_note(waiter.command.note())
                .into(),
            // After a sync, each later local state was the current one at some time during the request.
            Statement::Read(read) if waiter.has_synced => {
                Task::Read(read, db, User::ANONYMOUS, ReadMode::Stale)
            }
            Statement::Read(read) => Task::Read(read, db, User::ANONYMOUS, ReadMode::Quorum),
        };
        if waiter.command.is_pinned {
            task.pin(false);
        }
        self.outgoing.push((id, task));
    }

    /// A null reply says that the keys were empty. If one has an element that others have claimed, only a pop can tell.
    fn time_out(&mut self, store: &Store, id: u64) {
        if let Some(waiter) = self.waiters.get_mut(&id)
            && waiter.phase == Phase::Waiting
            && waiter.command.op.consumes().is_some()
            && waiter.command.is_ready(store)
        {
            waiter.interruption = Some(Reply::null_array());
            return self.pop_now(store, id);
        }
        self.interrupt(id, Reply::null_array());
    }

    /// Ends a wait as soon as that is safe. Returns `false` if the client is gone or is already being served.
    fn interrupt(&mut self, id: u64, reply: Reply) -> bool {
        let Some(waiter) = self.waiters.get_mut(&id) else {
            return false;
        };
        let is_popping = matches!(waiter.phase, Phase::Popping | Phase::Accepting);
        let is_gone = waiter.local.answers.is_closed();
        let is_timeout = !is_gone && !matches!(reply, Reply::Error(_));
        // A null reply says that the keys were empty, which is known only after a sync. It also waits for the
        // withdrawal, so that the client's next push is not offered to it.
        let is_queued = matches!(waiter.phase, Phase::Registered | Phase::Withdrawing | Phase::Held);
        let needs_sync = !waiter.has_blocked || waiter.phase == Phase::Syncing && !waiter.has_found_empty;
        if is_popping || is_timeout && (needs_sync || is_queued) {
            let is_error = |reply: &Reply| matches!(reply, Reply::Error(_));
            let is_new_error = is_error(&reply) && !waiter.interruption.as_ref().is_some_and(is_error);
            // Only an error ends the wait for an acceptance.
            waiter
                .interruption
                .take_if(|_| is_new_error && waiter.phase == Phase::Accepting);
            waiter.interruption.get_or_insert(reply);
            match waiter.phase {
                Phase::Accepting if is_new_error => self.reconcile_soon(),
                Phase::Registered if waiter.has_blocked => self.withdraw(id),
                Phase::Registered => self.registrations.sync_by(Ticks(0)),
                _ => {}
            }
        } else {
            self.finish(id, reply);
        }
        !is_popping && !is_gone
    }

    fn finish(&mut self, id: u64, reply: Reply) {
        let reply = if self.abandon_acceptance(id) {
            unconfirmed_acceptance()
        } else {
            reply
        };
        self.remove(id, Outcome::Reply(reply));
        self.queues.release(id);
    }

    /// Replies to the client, but keeps its claim.
    fn remove(&mut self, id: u64, outcome: Outcome) {
        let Some(waiter) = self.waiters.remove(&id) else {
            return;
        };
        if self.by_client.get(&waiter.client) == Some(&id) {
            self.by_client.remove(&waiter.client);
        }
        if let Some(note) = waiter.command.note() {
            self.by_link.remove(&note.link.serial);
        }
        self.held.waiters.remove(&id);
        self.readers -= usize::from(waiter.command.op.consumes().is_none());
        self.registrations.remove(id, waiter.is_registered);
        self.queues.leave(id, &waiter.command);
        if let Some(at) = waiter.deadline {
            self.timeouts.remove(&(at, id));
        }
        waiter.local.reply_with(outcome);
    }
}

fn take_due(timers: &mut BTreeSet<(Ticks, u64)>, now: Ticks) -> Option<u64> {
    timers.first().filter(|(at, _)| *at <= now)?;
    timers.pop_first().map(|(_, id)| id)
}
