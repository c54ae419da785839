//! Writes the replies at the front of the pipeline. Small ones are batched into one write.

use std::io;

use tokio::io::{AsyncRead, AsyncWrite};

use super::checkpoint::needs_checkpoint;
use super::hangup::{try_hang_up, withholds};
use super::invalidations::put_invalidations;
use super::moved;
use super::unshared::holds_confirmations;
use super::writer::Writer;
use crate::client::acl::auth::Access;
use crate::client::commands::err;
use crate::client::connection::state::{Context, Slice, Slot, State, timed_out};
use crate::client::protocol::reply::{CHUNK_BYTES, Encoding, Response};
use crate::client::service::sharing;
use crate::kv::{Code, Reply};
use crate::node::{Feed, Stamp};

const SECOND_FEED: &str =
    "a change feed is active; nothing was done: send UNFEED first, or use another connection";

const RETURNED: &str =
    "the reply was delayed for so long that its elements return; nothing was popped, try again";

impl<S: AsyncRead + AsyncWrite + Unpin> Writer<'_, S> {
    /// Writes the replies at the front of the pipeline, and returns their number.
    pub(crate) async fn write_ready(&mut self, cx: &mut Context<'_>) -> io::Result<usize> {
        // Only a request that is alone in the pipeline turns tracking on, so this holds for all of the replies.
        let is_tracking = cx.tracking.is_some();
        if !cx.output.unsent().is_empty() && !holds_confirmations(cx, 0) {
            // Messages or telnet negotiation. The caller must not wait for replies that become ready during a flush.
            self.flush(cx).await?;
        }
        let mut count = 0;
        while (count == 0 || !needs_checkpoint(cx))
            && let Some(mut slot) = cx.pipeline.pop_ready()
        {
            let (encoding, ticket) = (slot.encoding, cx.pipeline.first_ticket() - 1);
            count += 1;
            if cx.deliveries.has_unsent() || slot.trace.pinned.is_some() {
                self.revise(cx, &mut slot, ticket).await?;
            }
            self.begin_reply(cx, &slot, ticket);
            match slot.state {
                State::Waiting(_) => {}
                State::Feed(feed, access) if !cx.push.is_active() => {
                    Box::pin(self.start_feed(cx, encoding, feed, access, slot.is_silent)).await?
                }
                // Boxed, so that it does not enlarge the task of every connection.
                State::Deferred(deferred) => {
                    Box::pin(self.put_deferred(cx, encoding, *deferred, slot.is_silent)).await?
                }
                State::Ready(ref response) if withholds(cx, &slot, response) => {
                    if !try_hang_up(cx, slot) {
                        count -= 1;
                        break;
                    }
                }
                _ if slot.is_silent => {}
                State::Feed(..) => self.put(cx, encoding, &err(SECOND_FEED).into()).await?,
                // Unlike a read, a transaction or script returns copies.
                State::Ready(Response::Reply(mut reply))
                    if slot.is_copy() && sharing::has_large_value(&reply) =>
                {
                    Box::pin(cx.service.sharing.share_values(&mut reply)).await;
                    self.put(cx, encoding, &reply.into()).await?;
                }
                State::Ready(Response::Reply(Reply::Value(value))) if value.len() <= CHUNK_BYTES => {
                    encoding.put_value(&value, cx.output.buffer());
                    self.flush_if_full(cx).await?;
                }
                State::Ready(response) => self.put(cx, encoding, &response).await?,
                State::Slice(slice) => self.put_slice(cx, encoding, &slice).await?,
                State::LargeRead(view, read) => {
                    Box::pin(self.put_large_read(cx, encoding, view, *read)).await?
                }
                State::View(view, read) => Box::pin(self.put_view(cx, encoding, view, read)).await?,
            }
            self.pinning.release(ticket);
            if is_tracking {
                put_invalidations(cx);
            }
        }
        if !holds_confirmations(cx, count) {
            self.flush(cx).await?;
        }
        Ok(count)
    }

    /// Checks whether the reply to a pop or to a Cluster client still holds.
    async fn revise(&mut self, cx: &mut Context<'_>, slot: &mut Slot, ticket: u64) -> io::Result<()> {
        if let Some(receipt) = cx.deliveries.doubtful_receipt(ticket) {
            Box::pin(self.reclaim(cx, slot, receipt)).await?;
        }
        self.splits_write |= cx.deliveries.wants_acknowledgement(ticket);
        if let Some(hash_slot) = moved::due_slot(cx, slot) {
            // The client may leave this node meanwhile, and would resend the writes without a reply.
            Box::pin(self.flush(cx)).await?;
            Box::pin(moved::redirect(cx, slot, hash_slot)).await;
        }
        Ok(())
    }

    #[inline]
    fn begin_reply(&mut self, cx: &mut Context<'_>, slot: &Slot, ticket: u64) {
        if slot.ends_feed {
            cx.push.stop();
        }
        if !slot.is_silent {
            cx.output.track_latency(slot.done_at);
        }
        self.pinning.pin_current(ticket, slot.bytes);
    }

    /// Replaces the reply to a pop with an error, unless the log shows that its elements have not returned.
    async fn reclaim(&mut self, cx: &mut Context<'_>, slot: &mut Slot, receipt: u64) -> io::Result<()> {
        // Otherwise each pop of a pipeline would wait for a timeout of its own.
        let is_held = match cx.service.node.availability().is_cut_off() {
            true => None,
            false => cx.service.receipts.reclaim(receipt).await,
        };
        if let (None, Some(link)) = (is_held, &cx.link) {
            // The next link asks again.
            link.pipe.lock().is_lost = true;
            return Err(timed_out("the cluster has not renewed a pop"));
        }
        if is_held != Some(true) {
            cx.deliveries.withhold(cx.pipeline.first_ticket() - 1);
            (slot.state, slot.done_at) = (
                State::Ready(Reply::error(Code::TryAgain, RETURNED).into()),
                Stamp::default(),
            );
        }
        Ok(())
    }

    async fn start_feed(
        &mut self,
        cx: &mut Context<'_>,
        encoding: Encoding,
        feed: Feed,
        access: Box<Access>,
        is_silent: bool,
    ) -> io::Result<()> {
        let interval = cx.service.options.mark_interval;
        cx.push.start(feed, encoding, access, interval);
        // CLIENT REPLY silences the `+OK` but not the events, as with SUBSCRIBE in Redis.
        if !is_silent {
            self.put(cx, encoding, &Reply::Ok.into()).await?;
        }
        Ok(())
    }

    async fn put_slice(&mut self, cx: &mut Context<'_>, encoding: Encoding, slice: &Slice) -> io::Result<()> {
        let _pin = (slice.value.len() > CHUNK_BYTES).then(|| self.pinning.pin_value(&slice.value));
        self.put_value(cx, encoding, &slice.part).await
    }
}
