//! The clients of this node that wait in a blocking command.
//!
//! Waiting is local and writes nothing. When the applied state shows an element, the longest-waiting client *claims* it
//! and the node submits an ordinary pop for that client. The log decides: if another node's pop came first, this one
//! finds nothing, and the client waits on in its old position. Claims keep one element from waking several clients.
//! A command that only reads claims nothing, and its attempt is an ordinary read.
//!
//! The local state may lag, so a client starts or resumes waiting only after a *sync*: a linearizable read. A timeout
//! or an interruption takes effect only while no pop is in flight, so it never drops an element.
//! If a command's arguments refer to the state at its arrival, its first sync is the read that resolves them.

mod queues;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::kv::{Code, DbIndex, Error, Query, Read, Reply, Shape, Statement, Store, User, Write};
use crate::node::api::{Answer, Answers, Outcome, ReadMode, Task};
use crate::node::context::Local;
use crate::node::feeds::Feeds;
use crate::raft::Ticks;
pub use queues::Command;
use queues::Queues;

/// The pause after a temporary error.
const RETRY_MS: u64 = 100;

/// How often the waiters of connections that ended abruptly are freed.
const SWEEP_MS: u64 = 1000;

/// The blocked clients. A connection has at most one blocking command at a time.
#[derive(Debug)]
pub struct Blocked {
    /// By order of arrival. That number is also the ticket of the waiter's sync or pop.
    waiters: BTreeMap<u64, Waiter>,
    last_id: u64,
    by_client: BTreeMap<u64, u64>,
    queues: Queues,
    timeouts: BTreeSet<(Ticks, u64)>,
    retries: BTreeSet<(Ticks, u64)>,
    sweep_at: Ticks,
    outgoing: Vec<(u64, Task)>,
    sender: Answers,
    /// Holds at most one reply per waiter.
    inbox: mpsc::UnboundedReceiver<Answer>,
}

#[derive(Debug)]
struct Waiter {
    client: u64,
    local: Local,
    command: Command,
    phase: Phase,
    /// Whether the next sync has to resolve the command's arguments. See [`crate::kv::Blocking::anchor`].
    needs_anchor: bool,
    /// Whether the local state is known to include all that was committed when the request arrived.
    has_synced: bool,
    /// Whether the keys were found empty, and of the right type, after the request arrived.
    has_blocked: bool,
    deadline: Option<Ticks>,
    /// The reply to send unless the operation in flight yields an element.
    interruption: Option<Reply>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Syncing,
    Waiting,
    Popping,
}

impl Blocked {
    pub fn new() -> Blocked {
        // Bounded by the number of waiters: each has at most one sync or pop in flight.
        let (sender, inbox) = mpsc::unbounded_channel();
        Blocked {
            waiters: BTreeMap::new(),
            last_id: 0,
            by_client: BTreeMap::new(),
            queues: Queues::default(),
            timeouts: BTreeSet::new(),
            retries: BTreeSet::new(),
            sweep_at: Ticks(0),
            outgoing: Vec::new(),
            sender,
            inbox,
        }
    }

    /// Whether [`Self::advance`] has nothing to do.
    pub fn is_idle(&self) -> bool {
        self.queues.is_empty() && self.outgoing.is_empty()
    }

    /// The number of keys that have waiters, and of those for which consumers of a group wait.
    pub fn key_counts(&self) -> (usize, usize) {
        self.queues.key_counts()
    }

    pub fn deadline(&self) -> Option<Ticks> {
        let timers = self.timeouts.first().into_iter().chain(self.retries.first());
        timers.map(|(at, _)| *at).min().filter(|_| !self.is_idle())
    }

    /// Where the replies to the tasks from [`Self::take_tasks`] must go.
    pub fn answers(&self) -> Answers {
        self.sender.clone()
    }

    pub fn admit(&mut self, store: &Store, now: Ticks, client: u64, command: Command, local: Local) {
        self.last_id += 1;
        let id = self.last_id;
        // The current millisecond has partly passed.
        let deadline = (command.op.timeout_ms() > 0).then(|| now.after(command.op.timeout_ms() + 1));
        self.timeouts.extend(deadline.map(|at| (at, id)));
        self.by_client.insert(client, id);
        self.queues.join(id, &command);
        let needs_anchor = command.op.anchor().is_some();
        let ready = self
            .queues
            .ready_key(store, id, &command)
            .filter(|_| !needs_anchor);
        let waiter = Waiter {
            client,
            local,
            command,
            phase: Phase::Syncing,
            needs_anchor,
            has_synced: false,
            has_blocked: false,
            deadline,
            interruption: None,
        };
        self.waiters.insert(id, waiter);
        match ready {
            Some(key) => self.start_pop(store, id, key),
            None => self.start_sync(id),
        }
    }

    /// Ends a client's wait with an error, or like a timeout. Returns whether the client was waiting.
    pub fn unblock(&mut self, client: u64, error: Option<Error>) -> bool {
        let id = self.by_client.get(&client).copied();
        id.is_some_and(|id| self.interrupt(id, error.map_or_else(Reply::null_array, Reply::Error)))
    }

    /// Ends all waits, because this node would not see an element arrive.
    pub fn fail_all(&mut self, error: &Reply) {
        for id in self.waiters.keys().copied().collect::<Vec<_>>() {
            self.interrupt(id, error.clone());
        }
    }

    /// Replies to all clients, for shutdown. All submitted tasks must have their replies.
    pub fn stop(&mut self, store: &Store, now: Ticks) {
        let error = Reply::error(Code::ReadOnly, "the node is shutting down; nothing was popped");
        self.fail_all(&error);
        self.receive(store, now);
        while let Some(&id) = self.waiters.keys().next() {
            self.finish(id, error.clone());
        }
    }

    /// Handles replies, changed keys and timers.
    pub fn advance(&mut self, store: &Store, feeds: &Feeds, now: Ticks) {
        feeds.with_history(|history| self.queues.notice_changes(history));
        self.receive(store, now);
        self.serve(store);
        while let Some(id) = take_due(&mut self.timeouts, now) {
            self.interrupt(id, Reply::null_array());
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
        }
        // A client that left may have held up those behind it.
        self.serve(store);
    }

    /// The tasks to submit, with their tickets.
    pub fn take_tasks(&mut self) -> Vec<(u64, Task)> {
        std::mem::take(&mut self.outgoing)
    }

    fn receive(&mut self, store: &Store, now: Ticks) {
        while let Ok(Answer { ticket, outcome, .. }) = self.inbox.try_recv() {
            if let Outcome::Reply(reply) = outcome {
                self.on_reply(store, now, ticket, reply);
            } else {
                // The attempt has found too much to read on the event loop, so the connection runs it on this view.
                self.remove(ticket, outcome);
                self.queues.release(ticket);
            }
        }
    }

    fn on_reply(&mut self, store: &Store, now: Ticks, id: u64, reply: Reply) {
        let Some(waiter) = self.waiters.get_mut(&id) else {
            return self.queues.release(id);
        };
        let was_popping = std::mem::replace(&mut waiter.phase, Phase::Syncing) == Phase::Popping;
        let is_temporary =
            |error: &Error| matches!(error.code, Code::TryAgain | Code::ClusterDown | Code::Busy);
        match reply.shape() {
            Shape::Error(error) if is_temporary(error) && waiter.interruption.is_none() => {
                self.retries.insert((now.after(RETRY_MS), id));
            }
            Shape::Error(_) => self.finish(id, reply),
            _ if !was_popping => self.on_synced(store, id, &reply),
            Shape::Null | Shape::NullArray => {
                waiter.has_blocked = true;
                match waiter.interruption.take() {
                    Some(reply) => self.finish(id, reply),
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

    fn on_synced(&mut self, store: &Store, id: u64, reply: &Reply) {
        let Some(waiter) = self.waiters.get_mut(&id) else {
            return;
        };
        waiter.has_synced = true;
        if std::mem::take(&mut waiter.needs_anchor)
            && let Some(op) = waiter.command.op.anchored(reply)
        {
            waiter.command.op = op;
        }
        self.queues.release(id);
        self.queues.join(id, &waiter.command);
        if !waiter.has_blocked {
            // The pop itself reports a wrong type or a feature level that is too low.
            let runs_at_once = waiter.command.op.runs_at_once(store.db(waiter.command.db));
            let first_key = || {
                waiter
                    .command
                    .op
                    .sources()
                    .first()
                    .filter(|_| runs_at_once)
                    .cloned()
            };
            if let Some(key) = self
                .queues
                .ready_key(store, id, &waiter.command)
                .or_else(first_key)
            {
                return self.start_pop(store, id, key);
            }
        }
        (waiter.phase, waiter.has_blocked) = (Phase::Waiting, true);
        // A timeout during the sync takes effect after the available elements are handed out.
        if waiter.interruption.take().is_some() {
            self.timeouts.insert((Ticks(0), id));
        }
    }

    /// Starts a pop for each unclaimed element of the keys that may have changed.
    fn serve(&mut self, store: &Store) {
        while let Some(source) = self.queues.take_changed() {
            while let Some(id) = self.queues.next_in_line(store, &source)
                && self
                    .waiters
                    .get(&id)
                    .is_some_and(|waiter| waiter.phase == Phase::Waiting)
            {
                self.start_pop(store, id, source.key.clone());
            }
        }
    }

    fn start_sync(&mut self, id: u64) {
        let waiter = self.waiters.get(&id).filter(|waiter| waiter.needs_anchor);
        let anchor = waiter.and_then(|waiter| Some((waiter.command.op.anchor()?, waiter.command.db)));
        let (read, db) = anchor.unwrap_or((Read::Base(Query::Size), DbIndex::ZERO));
        let task = Task::Read(read, db, User::ANONYMOUS, ReadMode::Quorum);
        self.outgoing.push((id, task));
    }

    fn start_pop(&mut self, store: &Store, id: u64, key: Bytes) {
        let Some(waiter) = self.waiters.get_mut(&id) else {
            return;
        };
        if waiter.local.answers.is_closed() {
            return self.finish(id, Reply::Nil);
        }
        // The entry that brought the element may also have revoked the right to it.
        if let Some(error) = waiter
            .command
            .permit
            .as_ref()
            .and_then(|permit| permit.denial(store))
        {
            return self.finish(id, Reply::Error(error));
        }
        waiter.phase = Phase::Popping;
        // As in Redis, a new request tries its keys in order, and a blocked one is served by the key that woke it.
        let attempt = waiter.command.op.attempt(waiter.has_blocked.then_some(&key));
        self.queues.claim(store, id, &waiter.command, key);
        let db = waiter.command.db;
        let task = match attempt {
            Statement::Write(pop) => Write::new(pop, None).in_database(db).into(),
            // After a sync, each later local state was the current one at some time during the request.
            Statement::Read(read) if waiter.has_synced => {
                Task::Read(read, db, User::ANONYMOUS, ReadMode::Stale)
            }
            Statement::Read(read) => Task::Read(read, db, User::ANONYMOUS, ReadMode::Quorum),
        };
        self.outgoing.push((id, task));
    }

    /// Ends a wait as soon as that is safe. Returns `false` if the client is gone or is already being served.
    fn interrupt(&mut self, id: u64, reply: Reply) -> bool {
        let Some(waiter) = self.waiters.get_mut(&id) else {
            return false;
        };
        let (is_popping, is_gone) = (waiter.phase == Phase::Popping, waiter.local.answers.is_closed());
        // A null reply says that the keys were empty, which is known only after the first sync.
        if is_popping || !(waiter.has_blocked || is_gone || matches!(reply, Reply::Error(_))) {
            waiter.interruption.get_or_insert(reply);
        } else {
            self.finish(id, reply);
        }
        !is_popping && !is_gone
    }

    fn finish(&mut self, id: u64, reply: Reply) {
        self.remove(id, Outcome::Reply(reply));
        self.queues.release(id);
    }

    /// Replies to the client, but keeps its claim.
    fn remove(&mut self, id: u64, outcome: Outcome) {
        let Some(waiter) = self.waiters.remove(&id) else {
            return;
        };
        self.by_client.remove(&waiter.client);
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
