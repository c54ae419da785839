//! Decides whether the replies to pops on `redeliver-keys` have reached the client.
//!
//! A reply is delivered once the client's TCP stack has acknowledged its last byte. The kernel does not signal that, so
//! the connection polls its send queue. The elements of all other replies are returned.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep_until};

use super::{Connection, Phase};
use crate::client::service::receipts::Receipts;
use crate::kv::REDELIVER_AFTER_MS;
use crate::net::SendQueue;

/// The bounds of the interval between two polls. It grows while nothing is acknowledged.
pub(super) const POLL_MIN: Duration = Duration::from_millis(10);
const POLL_MAX: Duration = Duration::from_millis(250);

/// The replies to a client whose host acknowledges nothing for this long count as lost, unless its buffer is full.
const SILENCE_MAX: Duration = Duration::from_millis(REDELIVER_AFTER_MS);

/// How long a connection that has failed, or whose node is stopping, waits for its last acknowledgements.
pub(super) const CLOSING_MAX: Duration = Duration::from_millis(500);

/// The unsettled receipts of one connection. Dropping it returns their elements.
pub(super) struct HeldReceipts {
    receipts: Arc<Receipts>,
    /// The receipts of the replies in the pipeline, with their tickets.
    unsent: Vec<(u64, u64)>,
    /// The receipts of flushed replies, each with the value of `flushed_bytes` after its flush.
    sent: VecDeque<(u64, u64)>,
    /// The connection's total output at its latest complete flush.
    flushed_bytes: u64,
    /// How much of that is known to be acknowledged, and when that last grew or the wait for it began.
    acknowledged: (u64, Instant),
    /// When the client's receive buffer was last found full.
    paused_at: Instant,
    poll_at: Instant,
}

impl HeldReceipts {
    pub(super) fn new(receipts: &Arc<Receipts>) -> Box<HeldReceipts> {
        Box::new(HeldReceipts {
            receipts: Arc::clone(receipts),
            unsent: Vec::new(),
            sent: VecDeque::new(),
            flushed_bytes: 0,
            acknowledged: (0, Instant::now()),
            paused_at: Instant::now(),
            poll_at: Instant::now(),
        })
    }

    pub(super) fn hold(&mut self, ticket: u64, receipt: u64) {
        self.receipts.hold(receipt);
        self.unsent.push((ticket, receipt));
    }

    /// When the send queue must be polled next.
    pub(super) fn poll_at(&self) -> Option<Instant> {
        (!self.sent.is_empty()).then_some(self.poll_at)
    }

    /// The replies before this ticket are in the socket, which has taken this many bytes in all.
    fn on_flushed(&mut self, ticket: u64, bytes: u64, now: Instant) {
        if self.sent.is_empty() {
            (self.acknowledged.1, self.poll_at) = (now, now + POLL_MIN);
        }
        self.flushed_bytes = bytes;
        let flushed = self.unsent.extract_if(.., |(own, _)| *own < ticket);
        self.sent.extend(flushed.map(|(_, receipt)| (bytes, receipt)));
    }

    /// The queue may also hold the overhead of TLS and the output of an incomplete flush. Both only delay a
    /// confirmation. A client that is merely not reading has `stall_timeout` to continue.
    fn poll(&mut self, queue: SendQueue, stall_timeout: Duration, now: Instant) {
        let acknowledged = self.flushed_bytes.saturating_sub(queue.unacknowledged_bytes);
        if acknowledged > self.acknowledged.0 {
            self.acknowledged = (acknowledged, now);
        }
        let delivered = self.sent.partition_point(|(end, _)| *end <= acknowledged);
        self.settle_sent(delivered, true);
        if queue.is_paused {
            self.paused_at = now;
        }
        let silence = now - self.acknowledged.1;
        let is_gone = now - self.paused_at >= SILENCE_MAX || silence >= stall_timeout;
        if queue.is_closed || (silence >= SILENCE_MAX && is_gone) {
            self.settle_sent(self.sent.len(), false);
        }
        self.poll_at = now + (silence / 2).clamp(POLL_MIN, POLL_MAX);
    }

    fn settle_sent(&mut self, count: usize, is_delivered: bool) {
        if count > 0 {
            let receipts = self.sent.drain(..count).map(|(_, receipt)| receipt);
            self.receipts.settle(receipts, is_delivered);
        }
    }
}

impl Drop for HeldReceipts {
    fn drop(&mut self) {
        let all = self.sent.iter().chain(&self.unsent);
        self.receipts.settle(all.map(|(_, receipt)| *receipt), false);
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<'_, S> {
    /// Call it after each complete flush of the replies that have left the pipeline.
    #[inline]
    pub(super) fn supervise_receipts(&mut self) {
        if self.dispatcher.receipts().is_some() {
            self.advance_receipts();
        }
    }

    fn advance_receipts(&mut self) {
        let (now, bytes) = (
            Instant::now(),
            self.dispatcher.session().client().details().bytes_out,
        );
        let slot = self.dispatcher.receipts();
        let Some(held) = slot else { return };
        held.on_flushed(self.pipeline.first_ticket(), bytes, now);
        if held.poll_at().is_some_and(|at| at <= now) {
            let queue = (self.send_queue)(self.stream.get_ref());
            held.poll(queue, self.service.options.stall_timeout, now);
        }
        slot.take_if(|held| held.sent.is_empty() && held.unsent.is_empty());
    }

    /// Settles all receipts. Call it before the stream is shut down, which adds to the send queue.
    ///
    /// The kernel keeps sending after an orderly close, so giving up early would repeat the elements.
    pub(super) async fn settle_receipts(&mut self, is_orderly: bool) {
        let is_hurried = !is_orderly || self.input.phase() == Phase::Draining;
        let end = is_hurried.then(|| Instant::now() + CLOSING_MAX);
        while let Some(held) = self.dispatcher.receipts() {
            let (queue, now) = ((self.send_queue)(self.stream.get_ref()), Instant::now());
            held.poll(queue, self.service.options.stall_timeout, now);
            if held.sent.is_empty() || end.is_some_and(|end| end <= now) {
                *self.dispatcher.receipts() = None;
            } else {
                sleep_until(held.poll_at.min(end.unwrap_or(held.poll_at))).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::Node;

    /// Polls once a second, and returns when an unacknowledged reply counts as lost.
    fn seconds_until_lost(paused_for_s: u64) -> Option<u64> {
        let (node, _queue) = Node::channel(1);
        let (mut held, start) = (HeldReceipts::new(&Receipts::new(node)), Instant::now());
        held.hold(0, 7);
        held.on_flushed(1, 10, start);
        (1..100).find(|second| {
            let queue = SendQueue {
                unacknowledged_bytes: 10,
                is_closed: false,
                is_paused: *second <= paused_for_s,
            };
            held.poll(
                queue,
                Duration::from_secs(30),
                start + Duration::from_secs(*second),
            );
            held.poll_at().is_none()
        })
    }

    #[tokio::test]
    async fn a_client_that_is_not_reading_has_longer_than_a_silent_host() {
        assert_eq!([0, 20, 100].map(seconds_until_lost), [5, 25, 30].map(Some));
    }
}
