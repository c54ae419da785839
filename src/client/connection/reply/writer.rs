//! Encodes replies into the output buffer, and flushes it. Large replies are streamed in chunks.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::poll;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep};
use tokio_util::codec::Encoder;

use super::outcomes::{complete, complete_received};
use super::pinning::Pinning;
use super::unshared::share_topics;
use crate::base::limits::{LARGE_BYTES, READ_AHEAD_MAX_BYTES};
use crate::client::connection::state::{Context, Output, Phase, Socket, WRITE_BYTES, timed_out};
use crate::client::protocol::reply::{CHUNK_BYTES, Encoding, Response};
use crate::client::protocol::resp::Scalars;
use crate::client::service::pins::{Held, PinGuard};
use crate::kv::Reply;
use crate::node::HeldView;

/// Nothing tells a blocked stream that the budget lets it read ahead again.
const READ_AHEAD_RETRY: Duration = Duration::from_millis(500);

/// A client that is reading makes room in its socket within this time.
const PROMPT: Duration = Duration::from_millis(50);

pub(crate) struct Writer<'a, S> {
    pub(crate) socket: Socket<'a, S>,
    pub(super) pinning: Pinning<'a>,
    /// Whether it holds a part of the memory for large replies.
    pub(super) sends_large_read: bool,
    /// Whether the next output starts with a segment of its own. Linux acknowledges two small segments when the client
    /// reads them, and so before any reset. It delays the acknowledgement of one.
    pub(super) splits_write: bool,
}

impl<'a, S: AsyncRead + AsyncWrite + Unpin> Writer<'a, S> {
    pub(crate) fn new(cx: &Context<'a>, socket: Socket<'a, S>) -> Writer<'a, S> {
        Writer {
            socket,
            pinning: Pinning::new(&cx.service.pins, Arc::clone(cx.session.client())),
            sends_large_read: false,
            splits_write: false,
        }
    }

    pub(super) async fn put(
        &mut self,
        cx: &mut Context<'_>,
        encoding: Encoding,
        response: &Response,
    ) -> io::Result<()> {
        let _pin;
        match response {
            // A long list of large values is never buffered in full.
            Response::Reply(list @ Reply::List(replies)) => {
                _pin = self.pinning.pin_list(replies);
                let mut scalars = Scalars::new(list, encoding == Encoding::Resp3);
                while let Some(reply) = scalars.next(cx.output.buffer()) {
                    match reply {
                        Reply::Value(value) if value.len() > CHUNK_BYTES => {
                            self.put_value(cx, encoding, value).await?
                        }
                        Reply::Value(value) => encoding.put_value(value, cx.output.buffer()),
                        reply => encoding.put(reply, cx.output.buffer()),
                    }
                    // The test saves creating a future for each element.
                    if cx.output.is_full(&cx.service.budget) {
                        self.flush_if_full(cx).await?;
                    }
                }
            }
            Response::Reply(Reply::Value(value)) if value.len() > CHUNK_BYTES => {
                _pin = Some(self.pinning.pin_value(value));
                self.put_value(cx, encoding, value).await?;
            }
            Response::Constant(constant) => {
                for chunk in constant.encoded(encoding).chunks(CHUNK_BYTES) {
                    self.flush_if_full(cx).await?;
                    cx.output.buffer().extend_from_slice(chunk);
                }
            }
            other => {
                let codec = cx.input.codec();
                codec.encode((encoding, other), cx.output.buffer())?;
            }
        }
        self.flush_if_full(cx).await
    }

    /// Encodes a value in chunks, so that a large one is never copied in full.
    pub(super) async fn put_value(
        &mut self,
        cx: &mut Context<'_>,
        encoding: Encoding,
        value: &[u8],
    ) -> io::Result<()> {
        let mut from = Some(0);
        while let Some(at) = from {
            self.flush_if_full(cx).await?;
            from = encoding.put_chunk(value, at, cx.output.buffer());
        }
        Ok(())
    }

    pub(super) async fn flush_if_full(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if cx.output.is_full(&cx.service.budget) {
            self.flush(cx).await?;
            cx.quantum.yield_if_spent().await;
        }
        Ok(())
    }

    pub(super) async fn flush(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if cx.output.unsent().is_empty() {
            return Ok(());
        }
        if std::mem::take(&mut cx.has_unshared_topics) {
            Box::pin(share_topics(cx.service)).await;
        }
        cx.update_budget();
        let is_oversized = cx.output.allocated_bytes() > 2 * WRITE_BYTES;
        while !cx.output.unsent().is_empty() {
            let unsent = cx.output.unsent();
            let first = unsent.get(..1).filter(|_| std::mem::take(&mut self.splits_write));
            let written = match poll!(pin!(self.socket.stream.write(first.unwrap_or(unsent)))) {
                Poll::Ready(written) => written?,
                Poll::Pending => match Box::pin(self.write_stalled(cx)).await? {
                    Some(written) => written,
                    None => return Ok(()),
                },
            };
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            cx.quantum.on_output(written);
            cx.service.counters.on_written(written);
            cx.session.client().on_written(written);
            cx.deliveries.on_written(written);
            cx.output.consume(written, &cx.service.node);
        }
        if is_oversized {
            cx.output = Output::default();
        }
        // TLS may have buffered some of the output.
        match poll!(pin!(self.socket.stream.flush())) {
            Poll::Ready(flushed) => flushed,
            Poll::Pending => Box::pin(self.write_stalled(cx)).await.map(drop),
        }
    }

    /// Waits until the stream accepts some of the output, or until it is flushed if there is none. Accounts for the
    /// replies that queue up meanwhile.
    ///
    /// Returns `None` if more of a large transaction has arrived instead. Its client may read nothing before EXEC, and
    /// the replies take less memory than the input would.
    async fn write_stalled(&mut self, cx: &mut Context<'_>) -> io::Result<Option<usize>> {
        let (service, since) = (cx.service, Instant::now());
        let (mut spared_at, limit) = (since, service.options.stall_timeout);
        let prefers_input = cx.transaction.open_bytes() > Some(LARGE_BYTES)
            && cx.input.phase() == Phase::Open
            && cx.output.unsent().len() < READ_AHEAD_MAX_BYTES;
        loop {
            self.pin_queued(cx);
            let (has_copies, stalled) = (self.pinning.has_copies(), service.pauses.elapsed(since));
            if has_copies && stalled >= PROMPT {
                cx.service.pins.on_stalled(cx.session.client());
            }
            if stalled >= service.options.request_timeout {
                self.socket.stream.permit_discarding();
            }
            let write = poll_fn(|context| {
                let written = match (Pin::new(&mut self.socket.stream), cx.output.unsent()) {
                    (stream, []) => stream.poll_flush(context).map_ok(|()| 0),
                    (stream, unsent) => stream.poll_write(context, unsent),
                };
                match written {
                    Poll::Pending if prefers_input && self.socket.stream.has_input() => Poll::Ready(Ok(None)),
                    written => written.map_ok(Some),
                }
            });
            tokio::select! {
                biased;
                written = service.pauses.timeout_from(spared_at, limit, write) => match written {
                    Some(written) => return written,
                    None if self.may_pause(cx) => spared_at = Instant::now(),
                    None => break,
                },
                1.. = cx.pipeline.receive_many() => complete_received(cx),
                () = sleep(if has_copies { PROMPT } else { READ_AHEAD_RETRY }) => {}
            }
        }
        cx.service.counters.on_stalled();
        let client = &cx.session.client().address;
        let (seconds, is_subscriber) = (since.elapsed().as_secs(), cx.subscriber.is_some());
        tracing::warn!(%client, seconds, is_subscriber, "disconnecting a client that does not read its output");
        Err(timed_out("the client is not reading its replies"))
    }

    /// Whether `stall_timeout` spares the client. A subscriber or monitor cannot ask again for what it would miss, and
    /// its backlog has a limit of its own. It must hold nothing else that other clients may be waiting for.
    fn may_pause(&self, cx: &Context<'_>) -> bool {
        let is_listening = match &cx.subscriber {
            Some(subscriber) => subscriber.subscription().may_pause(),
            None => cx.session.is_monitor(),
        };
        let delays_others = self.sends_large_read
            || cx.memory.delays_others()
            || cx.service.budget.is_over()
            || cx.deliveries.has_receipts();
        is_listening && !delays_others && !cx.service.node.is_stopped()
    }

    /// Registers a view that is about to be read, and the replies that wait for it.
    pub(super) fn pin_view(&mut self, cx: &mut Context<'_>, view: &HeldView) -> PinGuard {
        let guard = self.pinning.pin(Held::View(view.share()));
        self.pin_queued(cx);
        guard
    }

    /// Accounts for all replies that have arrived from the node.
    fn pin_queued(&mut self, cx: &mut Context<'_>) {
        while let Some(answer) = cx.pipeline.try_receive() {
            complete(cx, answer);
        }
        cx.update_budget();
        self.pinning.pin_queued(&cx.pipeline);
    }
}
