//! Accepts the offers of this node's waiters, and learns from the log what became of them.
//!
//! An acceptance goes to the leader in a call, not as a write: the writes of a node keep their order, and none may wait
//! for another node. It names its offer, so it can be repeated. The outcome is in the applied log:
//! either the entry that settles the offer, whose reply goes to the client, or the end of the offer without
//! such an entry. A wait that has to end before then gets `UNKNOWNRESULT`, and if its pop is then settled, the node
//! returns the elements.
//!
//! An acceptance can wait at the leader behind that of a failed node. If the client leaves meanwhile, the node cancels
//! the waiter, and the log still decides which of the two comes first.
//!
//! Even the leader accepts an offer only after the push is committed, although settling it in the same batch would save
//! a commit. The first commit shows that the disks and the quorum work, so a fault endangers only the jobs that are
//! being settled when it begins. Otherwise it would endanger every job that is offered while it lasts. A leader that
//! gets no responses would settle jobs that its successor commits and that it cannot deliver, and a worker that gives
//! up during a disk stall would still take one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Blocked, Phase, RETRY_MS, take_due};
use crate::kv::{Code, Note, OfferId, Reply, Statement, Store, Write};
use crate::node::context::{Context, Local};
use crate::node::requests::errors::covered_by_snapshot;
use crate::raft::Ticks;

/// The acceptances whose outcome is not known yet. Waiters are named by their local numbers.
#[derive(Debug, Default)]
pub(super) struct Acceptances {
    open: BTreeMap<u64, Acceptance>,
    /// The leader has not been told of these.
    unsent: BTreeSet<u64>,
    /// These have no deadline yet.
    new: Vec<u64>,
    deadlines: BTreeSet<(Ticks, u64)>,
    /// The accepted offers whose waits have ended, with their commands. Each stays only while it is open.
    abandoned: BTreeMap<u64, (OfferId, Write)>,
}

#[derive(Debug)]
struct Acceptance {
    offer: OfferId,
    deadline: Ticks,
}

impl Acceptances {
    #[inline]
    pub(super) fn has_abandoned(&self) -> bool {
        !self.abandoned.is_empty()
    }

    /// The write that returns the elements of a reply that has no waiter, if any.
    pub(super) fn undo_abandoned(&mut self, number: u64, reply: &Reply) -> Option<Write> {
        let (_, pop) = self.abandoned.remove(&number)?;
        pop.undo_pop(reply)
    }

    /// The replies to the entries of this state must have been handled.
    pub(super) fn forget_ended(&mut self, store: &Store) {
        self.abandoned
            .retain(|_, (offer, _)| store.waiters().is_open(*offer));
    }

    /// Whether the waiter has an open acceptance that a timer watches.
    pub(super) fn has_deadline(&self, number: u64) -> bool {
        let is_watched = |open: &Acceptance| self.deadlines.contains(&(open.deadline, number));
        self.open
            .get(&number)
            .is_some_and(|open| is_watched(open) || self.new.contains(&number))
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    pub(super) fn take_unsent(&mut self, limit: usize) -> Vec<OfferId> {
        let numbers = std::iter::from_fn(|| self.unsent.pop_first()).take(limit);
        numbers
            .filter_map(|number| Some(self.open.get(&number)?.offer))
            .collect()
    }

    /// Returns whether the waiter had an open acceptance.
    fn remove(&mut self, number: u64) -> bool {
        self.unsent.remove(&number);
        let removed = self.open.remove(&number);
        removed
            .inspect(|old| _ = self.deadlines.remove(&(old.deadline, number)))
            .is_some()
    }

    pub(super) fn insert(&mut self, offer: OfferId) {
        let (number, deadline) = (offer.waiter.number, Ticks(0));
        let acceptance = Acceptance { offer, deadline };
        self.open.insert(number, acceptance);
        self.new.push(number);
        self.unsent.insert(number);
    }

    fn set_deadline(&mut self, number: u64, deadline: Ticks) {
        if let Some(acceptance) = self.open.get_mut(&number) {
            self.deadlines.remove(&(acceptance.deadline, number));
            acceptance.deadline = deadline;
            self.deadlines.insert((deadline, number));
        }
    }
}

pub(super) fn unconfirmed_acceptance() -> Reply {
    let text = "this node had accepted an element for the command, but could not learn whether it was popped";
    Reply::error(Code::UnknownResult, text)
}

impl Blocked {
    /// The number of commands that may take effect at any moment. A node that shuts down waits for them.
    pub(crate) fn accepting(&self) -> usize {
        self.acceptances.open.len()
    }

    /// Removes the new acceptances of the clients of proxies. No call may carry them to another leader.
    pub(crate) fn take_linked_acceptances(&mut self) -> Vec<(OfferId, Arc<Note>)> {
        let (own, mut linked) = (&mut self.acceptances, Vec::new());
        own.unsent.retain(|number| {
            let Some(note) = self.waiters.get(number).and_then(|waiter| waiter.command.note()) else {
                return true;
            };
            linked.extend(own.open.get(number).map(|acceptance| (acceptance.offer, note)));
            false
        });
        linked
    }

    /// Where the reply to the entry that settles this offer must go, if this node has accepted it.
    pub(crate) fn on_taken(&mut self, store: &Store, offer: OfferId) -> Option<Local> {
        let ticket = offer.waiter.number;
        let own = &mut self.acceptances;
        let open = own.open.get(&ticket).map(|acceptance| acceptance.offer);
        let awaited = open.or_else(|| Some(own.abandoned.get(&ticket)?.0));
        if awaited != Some(offer) || store.waiters().is_open(offer) {
            return None;
        }
        own.remove(ticket);
        Some(Local {
            answers: self.answers(),
            ticket,
        })
    }

    /// Call it when a wait ends. Returns whether it had an open acceptance.
    pub(super) fn abandon_acceptance(&mut self, number: u64) -> bool {
        let own = &mut self.acceptances;
        if let Some(acceptance) = own.open.get(&number)
            && let Some(waiter) = self.waiters.get(&number)
            // Another link may deliver the element.
            && waiter.command.link.is_none()
            && let Statement::Write(pop) = waiter.command.op.attempt(None)
        {
            let pop = Write::new(pop, None).in_database(waiter.command.db);
            own.abandoned.insert(number, (acceptance.offer, pop));
        }
        own.remove(number)
    }

    /// Call it before the first entry of a term is applied. No entry of an earlier term can follow.
    pub(crate) fn on_applied_term(&mut self) {
        self.reconcile_soon();
    }

    /// Call it when a snapshot has replaced the state. It may contain the entries that settled the offers.
    pub(crate) fn on_replaced(&mut self, store: &Store) {
        let open = self.acceptances.open.iter();
        let gone = open.filter(|(_, acceptance)| !store.waiters().is_open(acceptance.offer));
        for number in gone.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.acceptances.remove(number);
            self.finish(number, covered_by_snapshot());
        }
        self.reconcile_soon();
    }

    pub(crate) fn acceptance_deadline(&self, cx: &Context) -> Option<Ticks> {
        let (at, _) = self.acceptances.deadlines.first()?;
        Some(cx.postponed(*at))
    }

    /// Ends the waits that have failed, and whose acceptance has had no outcome for a request timeout. The command's
    /// own timeout ends none, because the client would miss an element that is on its way.
    pub(crate) fn time_out_acceptances(&mut self, cx: &Context) {
        while let Some(number) = self.acceptances.new.pop() {
            self.acceptances.set_deadline(number, cx.request_deadline());
        }
        while let Some(number) = take_due(&mut self.acceptances.deadlines, cx.overdue()) {
            match self.waiters.get_mut(&number) {
                Some(waiter) if matches!(waiter.interruption, Some(Reply::Error(_))) => {
                    let link = &mut waiter.command.link;
                    if let Some(last) = link.take_if(|wait| !cx.links.leave_to_successor(wait.note.link)) {
                        self.by_link.remove(&last.note.link.serial);
                    }
                    self.finish(number, unconfirmed_acceptance())
                }
                _ => self
                    .acceptances
                    .set_deadline(number, cx.overdue().after(RETRY_MS)),
            }
        }
    }

    /// Repeats the acceptances of the offers that still exist. The waiters of the others have taken nothing.
    pub(super) fn reconcile_acceptances(&mut self, store: &Store, now: Ticks) {
        let (own, mut gone) = (&mut self.acceptances, Vec::new());
        for (number, acceptance) in &own.open {
            let is_open = store.waiters().is_open(acceptance.offer);
            let interruption = self
                .waiters
                .get(number)
                .and_then(|waiter| waiter.interruption.as_ref());
            if is_open && matches!(interruption, Some(Reply::Error(_))) {
                own.unsent.remove(number);
                self.registrations.remove(*number, true);
                self.registrations.reconcile_by(now.after(RETRY_MS));
            } else if is_open {
                own.unsent.insert(*number);
            } else {
                gone.push(*number);
            }
        }
        for number in gone {
            debug_assert!(
                self.waiters
                    .get(&number)
                    .is_some_and(|waiter| waiter.phase == Phase::Accepting)
            );
            self.acceptances.remove(number);
            self.on_reply(store, now, number, Reply::null_array());
        }
    }
}
