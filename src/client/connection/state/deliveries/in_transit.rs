//! Settles the receipts of replies that are in the socket.
//!
//! The evidence is the socket's send queue. The kernel signals no change of it, so the connection polls.
//!
//! | Evidence | Consequence |
//! | --- | --- |
//! | The whole reply has left this host | It is *sent*, and a failure of this node no longer returns it |
//! | The client's host has acknowledged it | It is delivered |
//! | That host acknowledges nothing, although its buffer is not full | It returns |
//! | That host resets the connection | It returns if it was not sent, or if the client may have been gone |
//!
//! The connection stays open after a return, although TCP may still deliver the reply. A reset would be lost like the
//! reply, and leave the client waiting for good.
//!
//! On a link, the proxy reports its client's queue. No reply counts as sent there, because the next link settles it.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::base::limits::LINKED_POP_MS;
use crate::client::connection::state::unsent_pops::Pop;
use crate::client::service::Service;
use crate::kv::{Confirmation, REDELIVER_AFTER_MS};
use crate::net::SendQueue;

/// The bounds of the interval between two polls. It grows while nothing is acknowledged.
const POLL_MIN: Duration = Duration::from_millis(10);
const POLL_MAX: Duration = Duration::from_millis(250);

/// No host delays an acknowledgement for longer (RFC 9293, 3.8.6.3).
const DELAYED_ACK_MAX: Duration = Duration::from_millis(500);

/// How long a client's host may acknowledge nothing, on a direct connection and on a link.
pub(super) const SILENCE_MAX: Duration = Duration::from_millis(REDELIVER_AFTER_MS);
const LINKED_SILENCE_MAX: Duration = Duration::from_millis(LINKED_POP_MS);

pub(super) struct Flushed {
    /// The connection's total output after its flush.
    pub(super) end: u64,
    pub(super) receipt: u64,
    /// Whether the client may have closed, or lost its socket, before the reply.
    pub(super) may_be_gone: bool,
}

/// The replies that have left the pipeline, and what is known about the client's host.
pub(super) struct InTransit {
    pub(super) receipts: VecDeque<Flushed>,
    pub(super) pops: Vec<Pop>,
    is_linked: bool,
    /// The connection's total output at its latest complete flush.
    pub(super) flushed_bytes: u64,
    /// How much of that the node has been told is sent.
    sent_bytes: u64,
    /// How much is known to be acknowledged, and when that last grew or the wait for it began.
    acknowledged: (u64, Instant),
    /// When the client's receive buffer was last found full.
    paused_at: Instant,
    pub(super) poll_at: Instant,
}

impl InTransit {
    pub(super) fn new(is_linked: bool) -> InTransit {
        let now = Instant::now();
        InTransit {
            receipts: VecDeque::new(),
            pops: Vec::new(),
            is_linked,
            flushed_bytes: 0,
            sent_bytes: 0,
            acknowledged: (0, now),
            paused_at: now,
            poll_at: now + POLL_MIN,
        }
    }

    pub(super) fn push(&mut self, flushed: Flushed) {
        if !self.is_linked {
            // That time has passed, so the poll follows this flush.
            self.poll_at = self.acknowledged.1;
        }
        self.receipts.push_back(flushed);
    }

    /// The queue may also hold the overhead of TLS and the output of an incomplete flush. Both only delay a
    /// confirmation.
    pub(super) fn poll(&mut self, queue: SendQueue, service: &Service, now: Instant) {
        let acknowledged = self.flushed_bytes.saturating_sub(queue.unacknowledged_bytes);
        if acknowledged > self.acknowledged.0 {
            self.acknowledged = (acknowledged, now);
        }
        if queue.is_paused {
            self.paused_at = now;
        }
        let count = self.count_within(acknowledged);
        let delivered = Vec::from_iter(self.receipts.drain(..count).map(|flushed| flushed.receipt));
        let sent = self.take_sent(queue);
        service.receipts.confirm(Confirmation { sent, delivered });
        if !queue.is_closed && now - self.acknowledged.1.max(self.paused_at) >= DELAYED_ACK_MAX {
            self.doubt_client();
        }
        if self.is_host_gone(service, now) {
            service
                .receipts
                .give_back(self.receipts.drain(..).map(|flushed| flushed.receipt));
        }
        self.poll_at = now + ((now - self.acknowledged.1) / 2).clamp(POLL_MIN, POLL_MAX);
    }

    /// A reset no longer shows that the client has read any of the replies.
    pub(super) fn doubt_client(&mut self) {
        self.receipts
            .iter_mut()
            .for_each(|flushed| flushed.may_be_gone = true);
    }

    /// The number of receipts whose replies end within this much output.
    fn count_within(&self, bytes: u64) -> usize {
        self.receipts.partition_point(|flushed| flushed.end <= bytes)
    }

    /// The receipts whose replies have left this host since the last poll.
    fn take_sent(&mut self, queue: SendQueue) -> Vec<u64> {
        let sent_bytes = self.flushed_bytes.saturating_sub(queue.unsent_bytes);
        if self.is_linked || queue.is_closed || sent_bytes <= self.sent_bytes {
            return Vec::new();
        }
        let known_bytes = std::mem::replace(&mut self.sent_bytes, sent_bytes);
        let new = self
            .receipts
            .range(self.count_within(known_bytes)..self.count_within(sent_bytes));
        new.map(|flushed| flushed.receipt).collect()
    }

    /// Confirms the replies that the client has probably read before its reset, and leaves the others.
    pub(super) fn on_reset(&mut self, queue: SendQueue, service: &Service) {
        let sent_bytes = self.flushed_bytes.saturating_sub(queue.unsent_bytes);
        let mut confirmation = Confirmation::default();
        self.receipts.retain(|flushed| {
            let is_read = flushed.end <= sent_bytes && !flushed.may_be_gone;
            confirmation.delivered.extend(is_read.then_some(flushed.receipt));
            !is_read
        });
        service.receipts.confirm(confirmation);
    }

    /// A client that is merely not reading has `stall_timeout` to continue.
    fn is_host_gone(&self, service: &Service, now: Instant) -> bool {
        let limit = if self.is_linked {
            LINKED_SILENCE_MAX
        } else {
            SILENCE_MAX
        };
        let since = |start: Instant| (now - start).saturating_sub(service.pauses.since(start));
        now - self.acknowledged.1 >= limit && {
            let silence = since(self.acknowledged.1);
            silence >= limit && (since(self.paused_at) >= limit || silence >= service.options.stall_timeout)
        }
    }
}
