//! Decides whether the replies to pops have reached the client. The elements of the others are returned.
//!
//! The evidence is what the client's TCP stack has acknowledged. The kernel does not signal that, so the connection
//! polls its send queue. The two kinds of pop differ in what a doubt means:
//!
//! - **With a receipt,** a repeat is better than a loss. The reply is delivered only once its last byte is
//!   acknowledged.
//! - **Without one,** a loss is better. The reply is lost if the connection ends before any of it is written. A client
//!   that gives up waiting usually closes its socket, however, which looks as if it had closed only its sending half.
//!   Its host then resets the connection instead of acknowledging the reply. That is no proof, because a reset can
//!   overtake a delayed acknowledgement, so it counts only for a pop that has kept its client waiting. Any other reply
//!   that is written counts as delivered.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::unsent_pops::Pop;
use crate::client::service::{Service, receipts::Receipts};
use crate::kv::{REDELIVER_AFTER_MS, Reply};
use crate::net::SendQueue;
use crate::node::Task;

/// The bounds of the interval between two polls. It grows while nothing is acknowledged.
const POLL_MIN: Duration = Duration::from_millis(10);
const POLL_MAX: Duration = Duration::from_millis(250);

/// The replies to a client whose host acknowledges nothing for this long count as lost, unless its buffer is full.
const SILENCE_MAX: Duration = Duration::from_millis(REDELIVER_AFTER_MS);

/// The capacity that an empty queue keeps.
const KEPT_CAPACITY: usize = 4;

/// The pops of one connection whose fate is open. Dropping it returns the elements of those with a receipt.
pub(crate) struct Deliveries<'a> {
    receipts: &'a Arc<Receipts>,
    /// Those whose replies have not been flushed, sorted by ticket. Bounded by the pipeline.
    unsent: VecDeque<Claim>,
    /// Bounded by the socket's buffer.
    in_transit: Option<Box<InTransit>>,
    /// The connection's total output.
    written_bytes: u64,
}

/// The means to return a pop's elements.
enum Claim {
    Receipt { ticket: u64, receipt: u64 },
    Pop(Pop),
}

/// The replies that have left the pipeline, and what is known about the client's host.
struct InTransit {
    /// Each with the value of `flushed_bytes` after its flush.
    receipts: VecDeque<(u64, u64)>,
    pops: Vec<Pop>,
    /// The connection's total output at its latest complete flush.
    flushed_bytes: u64,
    /// How much of that is known to be acknowledged, and when that last grew or the wait for it began.
    acknowledged: (u64, Instant),
    /// When the client's receive buffer was last found full.
    paused_at: Instant,
    poll_at: Instant,
}

impl Claim {
    fn ticket(&self) -> u64 {
        match self {
            Claim::Receipt { ticket, .. } | Claim::Pop(Pop { ticket, .. }) => *ticket,
        }
    }

    fn receipt(&self) -> Option<u64> {
        match self {
            Claim::Receipt { receipt, .. } => Some(*receipt),
            Claim::Pop(_) => None,
        }
    }
}

impl<'a> Deliveries<'a> {
    pub(crate) fn new(receipts: &'a Arc<Receipts>) -> Deliveries<'a> {
        Deliveries {
            receipts,
            unsent: VecDeque::new(),
            in_transit: None,
            written_bytes: 0,
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.unsent.is_empty() && self.in_transit.is_none()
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

    pub(crate) fn on_task(&mut self, ticket: u64, task: &Task, now: Instant) {
        if let Some(pop) = Pop::of(ticket, task, now) {
            self.unsent.push_back(Claim::Pop(pop));
        }
    }

    /// Takes the receipt out of the reply, if it has one.
    pub(crate) fn on_reply(&mut self, ticket: u64, reply: &mut Reply, now: Instant) {
        let at = self.unsent.partition_point(|claim| claim.ticket() < ticket);
        let known = self.unsent.get_mut(at).filter(|claim| claim.ticket() == ticket);
        let Some(receipt) = reply.take_receipt() else {
            if let Some(Claim::Pop(pop)) = known {
                pop.on_reply(reply, now, self.written_bytes);
            }
            return;
        };
        self.receipts.hold(receipt);
        match known {
            Some(claim) => *claim = Claim::Receipt { ticket, receipt },
            None => self.unsent.insert(at, Claim::Receipt { ticket, receipt }),
        }
    }

    #[inline]
    pub(crate) fn on_written(&mut self, bytes: usize) {
        self.written_bytes += bytes as u64;
    }

    /// The replies before the ticket `unwritten` are in the socket.
    pub(crate) fn on_flushed(&mut self, unwritten: u64, is_half_closed: bool) {
        let end = self.written_bytes;
        while self
            .unsent
            .front()
            .is_some_and(|claim| claim.ticket() < unwritten)
            && let Some(claim) = self.unsent.pop_front()
        {
            match claim {
                Claim::Receipt { receipt, .. } => self.in_transit().receipts.push_back((end, receipt)),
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
    }

    fn send_pop(&mut self, mut pop: Pop, is_half_closed: bool) {
        pop.is_late &= is_half_closed;
        if pop.is_late || pop.offset >= self.written_bytes {
            self.in_transit().pops.push(pop);
        }
    }

    fn in_transit(&mut self) -> &mut InTransit {
        self.in_transit.get_or_insert_with(|| {
            let now = Instant::now();
            Box::new(InTransit {
                receipts: VecDeque::new(),
                pops: Vec::new(),
                flushed_bytes: 0,
                acknowledged: (0, now),
                paused_at: now,
                poll_at: now + POLL_MIN,
            })
        })
    }

    /// The queue may also hold the overhead of TLS and the output of an incomplete flush. Both only delay a
    /// confirmation.
    pub(crate) fn poll(&mut self, queue: SendQueue, service: &Service, now: Instant) {
        let Some(sent) = &mut self.in_transit else { return };
        let acknowledged = sent.flushed_bytes.saturating_sub(queue.unacknowledged_bytes);
        if acknowledged > sent.acknowledged.0 {
            sent.acknowledged = (acknowledged, now);
        }
        let delivered = sent.receipts.partition_point(|(end, _)| *end <= acknowledged);
        sent.settle(delivered, true, self.receipts);
        if queue.is_paused {
            sent.paused_at = now;
        }
        let silence = now - sent.acknowledged.1;
        if queue.is_closed || (silence >= SILENCE_MAX && sent.is_host_gone(service, now)) {
            sent.settle(sent.receipts.len(), false, self.receipts);
        }
        sent.poll_at = now + (silence / 2).clamp(POLL_MIN, POLL_MAX);
        self.forget_pops(queue.unacknowledged_bytes);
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

    /// Stops waiting for evidence. Returns the elements of all receipts, and keeps only the pops that are lost.
    pub(crate) fn give_up(&mut self, is_reset: bool) {
        self.return_receipts();
        if !is_reset {
            self.forget_pops(0);
        }
    }

    /// Returns nothing, because the client's next link may deliver the replies. The leader ends the receipts that are
    /// not confirmed there.
    pub(crate) fn leave_to_successor(&mut self) {
        let sent = self.in_transit.take().into_iter().flat_map(|sent| sent.receipts);
        let unsent = self.unsent.drain(..).filter_map(|claim| claim.receipt());
        self.receipts
            .release(sent.map(|(_, receipt)| receipt).chain(unsent));
    }

    fn return_receipts(&mut self) {
        if self.has_receipts() {
            let sent = self
                .in_transit
                .iter_mut()
                .flat_map(|sent| sent.receipts.drain(..));
            let unsent = self.unsent.iter().filter_map(Claim::receipt);
            self.receipts
                .settle(sent.map(|(_, receipt)| receipt).chain(unsent), false);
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

impl InTransit {
    /// A client that is merely not reading has `stall_timeout` to continue.
    fn is_host_gone(&self, service: &Service, now: Instant) -> bool {
        let since = |start: Instant| (now - start).saturating_sub(service.pauses.since(start));
        let silence = since(self.acknowledged.1);
        silence >= SILENCE_MAX
            && (since(self.paused_at) >= SILENCE_MAX || silence >= service.options.stall_timeout)
    }

    /// Settles the oldest receipts.
    fn settle(&mut self, count: usize, is_delivered: bool, receipts: &Receipts) {
        if count > 0 {
            let oldest = self.receipts.drain(..count).map(|(_, receipt)| receipt);
            receipts.settle(oldest, is_delivered);
        }
    }
}

#[cfg(test)]
mod tests;
