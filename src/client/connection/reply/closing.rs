//! Ends a connection, and finds out before that which replies to pops have arrived.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep_until, timeout};

use super::hangup::return_pops_from;
use super::messages::put_subscriber_error;
use super::writer::Writer;
use crate::client::connection::state::{Context, Phase};
use crate::kv::{Code, Reply};
use crate::net::SendQueue;

/// How long a connection that has failed, or whose node is stopping, waits for its last acknowledgements.
const CLOSING_MAX: Duration = Duration::from_millis(500);

impl<S: AsyncRead + AsyncWrite + Unpin> Writer<'_, S> {
    /// Closes a connection that has sent all its replies.
    pub(crate) async fn close(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if cx.subscriber.is_some() {
            Box::pin(self.move_shard_channels(cx)).await?;
        }
        put_subscriber_error(cx);
        self.write_feed_error(cx).await?;
        // Closing waits for the client, and an invalidation that was redirected here meanwhile would be lost.
        cx.service.clients.remove(cx.session.client());
        self.settle_deliveries(cx, true).await;
        cx.input.close(&mut self.socket.stream).await
    }

    /// Releases all replies at once. Then sends the reason, where the protocol has a place for it.
    pub(crate) async fn close_evicted(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        const REASON: &str = "slow readers pin too much memory on this node and this is the oldest one; the reply is \
                              incomplete and the connection closes: read faster or request fewer keys";
        // The replies that have left the pipeline may still be sent, and another link may deliver the rest.
        if cx.link.is_none() {
            return_pops_from(cx, cx.pipeline.first_ticket());
        }
        cx.pipeline.abort();
        cx.memory.reservation.set(0);
        cx.push.stop();
        cx.update_budget();
        if let Some(encoding) = self.pinning.on_evicted() {
            encoding.put(&Reply::error(Code::Busy, REASON), cx.output.buffer());
            timeout(cx.service.options.stall_timeout, self.flush(cx)).await??;
            cx.input.close(&mut self.socket.stream).await?;
        }
        Err(io::Error::new(io::ErrorKind::ConnectionAborted, REASON))
    }

    /// Call it after each complete flush of the replies that have left the pipeline.
    #[inline]
    pub(crate) fn supervise_deliveries(&self, cx: &mut Context<'_>) {
        if cx.deliveries.is_empty() {
            return;
        }
        cx.deliveries
            .on_flushed(cx.pipeline.first_ticket(), cx.input.is_half_closed());
        if cx.deliveries.poll_at().is_some_and(|at| at <= Instant::now()) {
            self.poll_deliveries(cx);
        }
    }

    fn poll_deliveries(&self, cx: &mut Context<'_>) -> SendQueue {
        let queue = self.socket.send_queue();
        cx.deliveries.poll(queue, Instant::now());
        queue
    }

    /// Settles all receipts, and keeps only those other pops whose replies are lost. Call it before the stream is shut
    /// down, which adds to the send queue.
    ///
    /// The kernel keeps sending after an orderly close, so giving up early would repeat the elements of receipts.
    pub(crate) async fn settle_deliveries(&mut self, cx: &mut Context<'_>, is_orderly: bool) {
        if cx.deliveries.is_empty() {
            return;
        }
        cx.deliveries
            .on_ended(cx.pipeline.first_ticket(), cx.input.is_half_closed());
        let is_patient = is_orderly && cx.input.phase() != Phase::Draining;
        let end = Instant::now() + CLOSING_MAX;
        loop {
            let (queue, has_time) = (self.poll_deliveries(cx), Instant::now() < end);
            let waits = cx.deliveries.awaits_receipts() && (has_time || is_patient)
                || cx.deliveries.awaits_reset() && has_time;
            match cx.deliveries.poll_at().filter(|_| waits && !queue.is_closed) {
                Some(at) => sleep_until(if has_time { at.min(end) } else { at }).await,
                None => return cx.deliveries.give_up(queue),
            }
        }
    }
}

/// Returns the lost pops of a connection that has ended, including those that the node has yet to complete.
pub(crate) fn return_pops(cx: &mut Context<'_>) {
    return_pops_from(cx, 0);
}
