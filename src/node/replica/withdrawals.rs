//! Drops the writes of clients that have given up, wherever they wait on this node.

use std::ops::Range;

use super::Replica;
use super::resends::Client;
use crate::kv::{Error, Reply};
use crate::node::api::{Answers, Presence, Silence, Tasks, Withdrawal, abandoned_write};
use crate::node::context::{Host, Local};
use crate::node::requests::never_sent;
use crate::raft::Ticks;

/// A closed connection that waits until this node knows whether it was absent. `max_pending` bounds their number.
#[derive(Debug)]
pub(super) struct Closed {
    silence: Range<Ticks>,
    deadline: Ticks,
    local: Local,
    /// Otherwise it withdraws its writes.
    wants_reply: bool,
}

impl<C> Replica<C> {
    #[cold]
    pub(super) fn withdraw(&mut self, withdrawal: Withdrawal, local: Local) {
        let (connection, error) = (&local.answers, never_sent(&self.cx));
        let is_its = |local: &Local| self.tracked.caller_of(local).same_channel(connection);
        match withdrawal {
            Withdrawal::Unseen(silence) => return self.await_absence(silence, local, false),
            Withdrawal::Waiting => {
                reject_all(self.noops.withdraw(connection), &error);
                self.own_writes.withdraw(is_its, &error);
            }
            Withdrawal::Resends => {}
        }
        self.on_given_up(Client::connection(connection), withdrawal == Withdrawal::Resends);
    }

    /// Ends a client's wait with an error, or like a timeout. Returns whether the client was waiting.
    pub(super) fn unblock(&mut self, client: u64, error: Option<Error>) -> bool {
        let pop = self.blocked.pop_of(client).filter(|_| error.is_some());
        let was_waiting = self.blocked.unblock(client, error);
        if let Some((ticket, arrived_at)) = pop
            && self.cx.now.ticks.since(arrived_at) > Silence::MIN_MS
        {
            let (answers, ticket) = (&self.blocked.answers(), Some(ticket));
            self.on_given_up(Client { answers, ticket }, false);
        }
        was_waiting
    }

    fn on_given_up(&mut self, client: Client<'_>, is_partial: bool) {
        if self.cx.waits_for_disk() {
            let sent = self
                .own_writes
                .sent_by(|local| client.is(self.tracked.caller_of(local), local.ticket))
                .map(|sent| (sent.position, &*sent.write));
            reject_all(
                self.resends.on_given_up(client, is_partial, sent),
                &never_sent(&self.cx),
            );
        }
    }

    pub(super) fn await_absence(&mut self, silence: Silence, local: Local, wants_reply: bool) {
        let has_capacity = self.closed.len() < self.cx.options.max_pending;
        self.closed.push(Closed {
            silence: silence.at(self.cx.now.ticks),
            deadline: if has_capacity {
                self.cx.request_deadline()
            } else {
                Ticks(0)
            },
            local,
            wants_reply,
        });
    }

    /// Call it in each iteration, after the peers' messages and before writes are sent again.
    #[inline]
    pub(super) fn watch_absence(&mut self, host: &mut impl Host<CallId = C>) {
        self.absences.advance(&mut self.cx, host);
        self.own_writes.is_held = self.absences.holds_writes(&self.cx);
        if !self.closed.is_empty() {
            self.decide_on_closed();
        }
    }

    #[cold]
    fn decide_on_closed(&mut self) {
        for closed in std::mem::take(&mut self.closed) {
            let is_overdue = closed.deadline <= self.cx.overdue();
            match self
                .absences
                .was_absent(&self.cx, &closed.silence)
                .or(is_overdue.then_some(true))
            {
                None => self.closed.push(closed),
                Some(was_absent) if closed.wants_reply => {
                    closed.local.reply(Reply::Integer(was_absent.into()))
                }
                Some(true) => self.abandon_writes(&closed.local.answers),
                Some(false) => {}
            }
        }
    }

    /// A write in the stream may be in the log already, so it fails only when it would be sent again.
    fn abandon_writes(&mut self, connection: &Answers) {
        let error = abandoned_write().into();
        let is_its = |local: &Local| self.tracked.caller_of(local).same_channel(connection);
        self.own_writes
            .sent_by(is_its)
            .for_each(|sent| sent.is_abandoned = true);
        self.own_writes.abandoned += self.own_writes.withdraw(is_its, &error)
            + reject_all(self.noops.withdraw(connection), &error)
            + reject_all(self.resends.remove(connection), &error);
    }

    pub(in crate::node) fn presence(&self) -> Presence {
        self.absences.presence(&self.cx)
    }

    /// The number of abandoned writes that were rejected since the last call.
    pub(in crate::node) fn take_abandoned(&mut self) -> usize {
        std::mem::take(&mut self.own_writes.abandoned)
    }
}

/// Fails batches that have not started. Returns the number of their writes.
pub(super) fn reject_all(batches: impl IntoIterator<Item = Tasks>, error: &Reply) -> usize {
    let mut writes = 0;
    for tasks in batches {
        for (ticket, task) in tasks.requests {
            writes += usize::from(task.is_write());
            let answers = tasks.answers.clone();
            Local { answers, ticket }.reply(error.clone());
        }
    }
    writes
}
