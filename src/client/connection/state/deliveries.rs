//! Follows the pops of one connection from their start, and decides which of their elements must return.
//!
//! | The reply | With a receipt | Without one |
//! | --- | --- | --- |
//! | Is never written | Returns | Returns |
//! | May have expired before it is written | Is renewed first, or replaced by an error | |
//! | Is in the socket | See `in_transit` | Counts as delivered, unless its client had given up |
//!
//! A client that gives up waiting usually closes its socket, which looks as if it had closed only its sending half. Its
//! host then resets the connection instead of acknowledging the reply. That is no proof, because a reset can overtake a
//! delayed acknowledgement. So without a receipt, it counts only for a pop that has kept its client waiting.

mod in_transit;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::unsent_pops::Pop;
use crate::client::service::Service;
use crate::kv::{Confirmation, REDELIVER_AFTER_MS, Reply};
use crate::net::SendQueue;
use crate::node::Task;
use in_transit::{Flushed, InTransit};

/// A pause of the process that is shorter cannot have let a record expire.
const PAUSE_MIN: Duration = Duration::from_millis(500);

/// No record expires this soon after its pop has started.
const FRESH_MAX: Duration = Duration::from_millis(REDELIVER_AFTER_MS).saturating_sub(PAUSE_MIN);

/// A link starts no pop while this many replies with a receipt are on their way. The proxy's buffers could otherwise
/// hold more than the cluster records. It exceeds what fits into a socket, so the proxy keeps reading from its client.
const LINKED_RECEIPTS_MAX: usize = 32 << 10;

/// The capacity that an empty queue keeps.
const KEPT_CAPACITY: usize = 4;

/// The pops of one connection whose fate is open. Dropping it returns the elements of those with a receipt.
pub(crate) struct Deliveries<'a> {
    service: &'a Arc<Service>,
    /// Those whose replies have not been flushed, sorted by ticket. Bounded by the pipeline.
    unsent: VecDeque<Claim>,
    /// Bounded by the socket's buffer.
    in_transit: Option<Box<InTransit>>,
    /// The connection's total output.
    written_bytes: u64,
    is_linked: bool,
}

/// The means to return a pop's elements.
enum Claim {
    Receipt(Receipt),
    /// An earlier link has run the request. The elements return unless this one recovers the reply.
    Inherited {
        ticket: u64,
        receipt: u64,
    },
    Pop(Pop),
}

struct Receipt {
    ticket: u64,
    number: u64,
    /// See [`Pop::is_late`].
    is_late: bool,
    age: Age,
}

/// Whether a record can have expired before its reply is written.
#[derive(Clone, Copy)]
enum Age {
    /// Only if the process has been paused since then, or if the record has depended on renewals.
    FreshAt(Instant),
    Doubtful,
    /// The reply is written in any case, because its transaction or script has had other effects.
    Irrelevant,
}

impl Claim {
    fn ticket(&self) -> u64 {
        match self {
            Claim::Receipt(Receipt { ticket, .. })
            | Claim::Inherited { ticket, .. }
            | Claim::Pop(Pop { ticket, .. }) => *ticket,
        }
    }

    fn receipt(&self) -> Option<u64> {
        match self {
            Claim::Receipt(Receipt { number: receipt, .. }) | Claim::Inherited { receipt, .. } => {
                Some(*receipt)
            }
            Claim::Pop(_) => None,
        }
    }
}

impl<'a> Deliveries<'a> {
    pub(crate) fn new(service: &'a Arc<Service>) -> Deliveries<'a> {
        Deliveries {
            service,
            unsent: VecDeque::new(),
            in_transit: None,
            written_bytes: 0,
            is_linked: false,
        }
    }

    /// Takes over the numbers and receipts of the earlier links' pops. The proxy has the replies before `answered`.
    pub(crate) fn on_linked(&mut self, pops: Vec<(u64, u64)>, answered: u64) {
        self.is_linked = true;
        let mut confirmation = Confirmation::default();
        for (ticket, receipt) in pops {
            self.service.receipts.hold(receipt);
            match ticket < answered {
                true => confirmation.delivered.push(receipt),
                false => self.unsent.push_back(Claim::Inherited { ticket, receipt }),
            }
        }
        self.service.receipts.confirm(confirmation);
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.unsent.is_empty() && self.in_transit.is_none()
    }

    /// Whether some pop has no reply in the socket yet.
    #[inline]
    pub(crate) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    pub(crate) fn has_receipts(&self) -> bool {
        self.awaits_receipts() || self.unsent.iter().any(|claim| claim.receipt().is_some())
    }

    /// Whether a flushed reply with a receipt is still undecided.
    pub(crate) fn awaits_receipts(&self) -> bool {
        self.in_transit
            .as_ref()
            .is_some_and(|sent| !sent.receipts.is_empty())
    }

    /// Whether a link must start no further pop.
    pub(crate) fn is_full(&self) -> bool {
        self.in_transit
            .as_ref()
            .is_some_and(|sent| sent.receipts.len() >= LINKED_RECEIPTS_MAX)
    }

    /// Whether a reset would show that a reply without a receipt is lost.
    pub(crate) fn awaits_reset(&self) -> bool {
        self.in_transit
            .as_ref()
            .is_some_and(|sent| sent.pops.iter().any(|pop| pop.is_late))
    }

    /// When the send queue must be polled next.
    #[inline]
    pub(crate) fn poll_at(&self) -> Option<Instant> {
        self.in_transit.as_ref().map(|sent| sent.poll_at)
    }

    fn position(&self, ticket: u64) -> Result<usize, usize> {
        self.unsent.binary_search_by_key(&ticket, Claim::ticket)
    }

    fn claim(&self, ticket: u64) -> Option<&Claim> {
        self.unsent.get(self.position(ticket).ok()?)
    }

    /// Returns the claim that it replaces.
    fn put(&mut self, claim: Claim) -> Option<Claim> {
        match self.position(claim.ticket()) {
            Ok(at) => Some(std::mem::replace(self.unsent.get_mut(at)?, claim)),
            Err(at) => {
                self.unsent.insert(at, claim);
                None
            }
        }
    }

    /// Whether the request is a pop whose elements return unless its reply is written, whatever happens to this node.
    pub(crate) fn is_recorded(&self, ticket: u64) -> bool {
        match self.claim(ticket) {
            Some(Claim::Pop(pop)) => pop.is_covered_by(&self.service.node.published().recorded_keys()),
            Some(Claim::Receipt(receipt)) => !matches!(receipt.age, Age::Irrelevant),
            Some(Claim::Inherited { .. }) | None => false,
        }
    }

    pub(crate) fn on_task(&mut self, ticket: u64, task: &Task, now: Instant) {
        if let Some(old) = Pop::of(ticket, task, now).and_then(|pop| self.put(Claim::Pop(pop))) {
            self.service.receipts.give_back(old.receipt().into_iter());
        }
    }

    /// Takes the receipt out of the reply, if it has one.
    pub(crate) fn on_reply(&mut self, ticket: u64, reply: &mut Reply, now: Instant) {
        let (number, at) = (reply.take_receipt(), self.position(ticket).ok());
        let pop = match at.and_then(|at| self.unsent.get_mut(at)) {
            Some(Claim::Pop(pop)) => Some(pop),
            _ => None,
        };
        let Some(number) = number else {
            return pop.map_or((), |pop| pop.on_reply(reply, now, self.written_bytes));
        };
        let (is_late, age) = pop.map_or((true, Age::Irrelevant), |pop| {
            // A wait does not show when it has taken its element.
            let is_old = now - pop.started >= FRESH_MAX
                && (!pop.may_block() || self.service.pauses.since(pop.started) >= PAUSE_MIN);
            (
                pop.has_waited(now),
                if is_old { Age::Doubtful } else { Age::FreshAt(now) },
            )
        });
        self.add_receipt(Receipt {
            ticket,
            number,
            is_late,
            age,
        });
    }

    /// The same for a reply from the journal.
    pub(crate) fn on_recovered(&mut self, ticket: u64, task: &Task, reply: &mut Reply) {
        if let Some(number) = reply.take_receipt() {
            let age = Pop::of(ticket, task, Instant::now()).map_or(Age::Irrelevant, |_| Age::Doubtful);
            self.add_receipt(Receipt {
                ticket,
                number,
                is_late: true,
                age,
            });
        }
    }

    fn add_receipt(&mut self, receipt: Receipt) {
        self.service.receipts.hold(receipt.number);
        let inherited = self.put(Claim::Receipt(receipt)).and_then(|old| old.receipt());
        inherited.inspect(|number| self.service.receipts.release([*number].into_iter()));
    }

    /// The receipt of a reply that is about to be written, if its record may have expired.
    pub(crate) fn doubtful_receipt(&self, ticket: u64) -> Option<u64> {
        let Claim::Receipt(receipt) = self.claim(ticket)? else {
            return None;
        };
        let is_doubtful = match receipt.age {
            Age::FreshAt(at) => {
                at.elapsed() >= FRESH_MAX
                    || at.elapsed() >= PAUSE_MIN && self.service.pauses.since(at) >= PAUSE_MIN
            }
            Age::Doubtful => true,
            Age::Irrelevant => false,
        };
        is_doubtful.then_some(receipt.number)
    }

    /// Whether the reply is one whose elements a reset would return, although its client may have read it.
    pub(crate) fn wants_acknowledgement(&self, ticket: u64) -> bool {
        !self.is_linked && matches!(self.claim(ticket), Some(Claim::Receipt(receipt)) if receipt.is_late)
    }

    /// The client gets an error or a close in place of this reply.
    pub(crate) fn withhold(&mut self, ticket: u64) {
        let claim = self.position(ticket).ok().and_then(|at| self.unsent.remove(at));
        self.service
            .receipts
            .give_back(claim.and_then(|claim| claim.receipt()).into_iter());
    }

    #[inline]
    pub(crate) fn on_written(&mut self, bytes: usize) {
        self.written_bytes += bytes as u64;
    }

    /// The replies before the ticket `unwritten` are in the socket.
    pub(crate) fn on_flushed(&mut self, unwritten: u64, is_half_closed: bool) {
        let (end, is_linked) = (self.written_bytes, self.is_linked);
        while self
            .unsent
            .front()
            .is_some_and(|claim| claim.ticket() < unwritten)
            && let Some(claim) = self.unsent.pop_front()
        {
            match claim {
                Claim::Receipt(Receipt {
                    number, is_late, age, ..
                }) => {
                    // A proxy shares its client's host, and reports which replies have preceded a close.
                    let may_be_gone =
                        is_half_closed || is_late && !is_linked || matches!(age, Age::Irrelevant);
                    self.in_transit().push(Flushed {
                        end,
                        receipt: number,
                        may_be_gone,
                    });
                }
                Claim::Inherited { receipt, .. } => self.service.receipts.give_back([receipt].into_iter()),
                Claim::Pop(pop) => self.send_pop(pop, is_half_closed),
            }
        }
        if let Some(sent) = &mut self.in_transit {
            sent.flushed_bytes = end;
        }
        if self.unsent.is_empty() {
            self.unsent.shrink_to(KEPT_CAPACITY);
        }
    }

    /// Nothing more is written. Some part of the replies before the ticket `unwritten` may be in the socket.
    pub(crate) fn on_ended(&mut self, unwritten: u64, is_half_closed: bool) {
        for claim in std::mem::take(&mut self.unsent) {
            match claim {
                Claim::Pop(pop) if pop.ticket < unwritten => self.send_pop(pop, is_half_closed),
                claim => self.unsent.push_back(claim),
            }
        }
        // A close that follows a reply would have acknowledged it. A proxy ends its link after a reset too.
        if let Some(sent) = self
            .in_transit
            .as_mut()
            .filter(|_| is_half_closed && !self.is_linked)
        {
            sent.doubt_client();
        }
    }

    fn send_pop(&mut self, mut pop: Pop, is_half_closed: bool) {
        pop.is_late &= is_half_closed;
        if pop.is_late || pop.offset >= self.written_bytes {
            self.in_transit().pops.push(pop);
        }
    }

    fn in_transit(&mut self) -> &mut InTransit {
        self.in_transit
            .get_or_insert_with(|| Box::new(InTransit::new(self.is_linked)))
    }

    pub(crate) fn poll(&mut self, queue: SendQueue, now: Instant) {
        if let Some(sent) = &mut self.in_transit {
            sent.poll(queue, self.service, now);
            self.forget_pops(queue.unacknowledged_bytes);
        }
    }

    /// Forgets the pops without a receipt whose replies count as delivered, given the size of the send queue.
    fn forget_pops(&mut self, unacknowledged_bytes: u64) {
        let written = self.written_bytes;
        let arrived = |pop: &Pop| written.saturating_sub(if pop.is_late { unacknowledged_bytes } else { 0 });
        self.in_transit.take_if(|sent| {
            sent.pops.retain(|pop| pop.offset >= arrived(pop));
            sent.pops.is_empty() && sent.receipts.is_empty()
        });
    }

    /// Stops waiting for evidence. Settles all receipts, and keeps only the pops that are lost.
    pub(crate) fn give_up(&mut self, queue: SendQueue) {
        match &mut self.in_transit {
            Some(sent) if queue.is_closed => sent.on_reset(queue, self.service),
            _ => self.forget_pops(0),
        }
        self.return_receipts();
    }

    /// Returns nothing, because the client's next link may deliver the replies. The leader ends the receipts that are
    /// not confirmed there.
    pub(crate) fn leave_to_successor(&mut self) {
        let sent = self.in_transit.take().into_iter().flat_map(|sent| sent.receipts);
        let unsent = self.unsent.drain(..).filter_map(|claim| claim.receipt());
        self.service
            .receipts
            .release(sent.map(|flushed| flushed.receipt).chain(unsent));
    }

    fn return_receipts(&mut self) {
        if self.has_receipts() {
            let sent = self
                .in_transit
                .iter_mut()
                .flat_map(|sent| sent.receipts.drain(..));
            let unsent = self.unsent.iter().filter_map(Claim::receipt);
            self.service
                .receipts
                .give_back(sent.map(|flushed| flushed.receipt).chain(unsent));
            self.unsent.retain(|claim| claim.receipt().is_none());
        }
    }

    /// Removes all pops without a receipt, and returns them sorted by ticket.
    pub(crate) fn take_pops(&mut self) -> Vec<Pop> {
        let mut pops = Vec::from_iter(self.in_transit.iter_mut().flat_map(|sent| sent.pops.drain(..)));
        for claim in std::mem::take(&mut self.unsent) {
            match claim {
                Claim::Pop(pop) => pops.push(pop),
                receipt => self.unsent.push_back(receipt),
            }
        }
        pops
    }
}

impl Drop for Deliveries<'_> {
    fn drop(&mut self) {
        self.return_receipts();
    }
}

#[cfg(test)]
mod tests;
