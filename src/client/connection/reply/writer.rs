//! The writing half of the event loop. Small replies are batched into one write; large ones are streamed in chunks.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::poll;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::task::{spawn_blocking, yield_now};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::codec::Encoder;

use super::output::{Output, WRITE_BYTES};
use super::request::{Slice, State};
use super::{Connection, Phase, large_read, timed_out};
use crate::base::limits::{LARGE_BYTES, READ_AHEAD_MAX_BYTES};
use crate::client::acl::auth::Access;
use crate::client::commands::{ScanStep, ViewRead, err};
use crate::client::protocol::codec::Protocol;
use crate::client::protocol::reply::{CHUNK_BYTES, Encoding, Response};
use crate::client::protocol::resp::{Scalars, encode_error};
use crate::client::scan::range::{RangeEncoder, random_key};
use crate::client::scan::{self, Cursor};
use crate::client::service::pins::{Held, PinGuard};
use crate::client::service::sharing;
use crate::kv::{Code, Error, Event, Read, Reply, Shard};
use crate::node::{Feed, HeldView};

/// Nothing tells a blocked stream that the budget lets it read ahead again.
const READ_AHEAD_RETRY: Duration = Duration::from_millis(500);

/// A client that is reading makes room in its socket within this time.
const PROMPT: Duration = Duration::from_millis(50);

const SECOND_FEED: &str =
    "a change feed is active; nothing was done: send UNFEED first, or use another connection";

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<'_, S> {
    /// Writes the replies at the front of the pipeline, and returns their number.
    pub(super) async fn write_ready(&mut self) -> io::Result<usize> {
        // Only a request that is alone in the pipeline turns tracking on, so this holds for all of the replies.
        let is_tracking = self.dispatcher.tracking().is_some();
        if is_tracking || self.dispatcher.session().client().redirected.is_signalled() {
            self.on_signal()?;
        }
        if !self.output.unsent().is_empty() {
            // Messages or telnet negotiation. The caller must not wait for replies that become ready during a flush.
            self.flush().await?;
        }
        let mut count = 0;
        while let Some(slot) = self.pipeline.pop_ready() {
            let (encoding, ticket) = (slot.encoding, self.pipeline.first_ticket() - 1);
            count += 1;
            if slot.ends_feed {
                self.push.stop();
            }
            if !slot.is_silent {
                self.output.track_latency(slot.done_at);
            }
            self.pinning.pin_current(ticket, slot.bytes);
            match slot.state {
                State::Waiting(_) => {}
                State::Feed(feed, access) if !self.push.is_active() => {
                    Box::pin(self.start_feed(encoding, feed, access, slot.is_silent)).await?
                }
                // Boxed, so that it does not enlarge the task of every connection.
                State::Deferred(deferred) => {
                    Box::pin(self.put_deferred(encoding, *deferred, slot.is_silent)).await?
                }
                _ if slot.is_silent => {}
                State::Feed(..) => self.put(encoding, &err(SECOND_FEED).into()).await?,
                State::Ready(ref response) if self.withholds(encoding, response, &slot.trace) => {
                    if !self.try_hang_up(slot) {
                        count -= 1;
                        break;
                    }
                }
                // Unlike a read, a transaction or script returns copies.
                State::Ready(Response::Reply(mut reply))
                    if slot.is_copy() && sharing::has_large_value(&reply) =>
                {
                    Box::pin(self.service.sharing.share_values(&mut reply)).await;
                    self.put(encoding, &reply.into()).await?;
                }
                State::Ready(Response::Reply(Reply::Value(value))) if value.len() <= CHUNK_BYTES => {
                    encoding.put_value(&value, self.output.buffer());
                    self.flush_if_full().await?;
                }
                State::Ready(response) => self.put(encoding, &response).await?,
                State::Slice(slice) => self.put_slice(encoding, &slice).await?,
                State::LargeRead(view, read) => Box::pin(self.put_large_read(encoding, view, *read)).await?,
                State::View(view, read) => Box::pin(self.put_view(encoding, view, read)).await?,
            }
            self.pinning.release(ticket);
            if is_tracking {
                self.put_invalidations();
            }
        }
        self.flush().await.map(|()| count)
    }

    async fn start_feed(
        &mut self,
        encoding: Encoding,
        feed: Feed,
        access: Box<Access>,
        is_silent: bool,
    ) -> io::Result<()> {
        let interval = self.service.options.mark_interval;
        self.push.start(feed, encoding, access, interval);
        // CLIENT REPLY silences the `+OK` but not the events, as with SUBSCRIBE in Redis.
        if !is_silent {
            self.put(encoding, &Reply::Ok.into()).await?;
        }
        Ok(())
    }

    pub(super) async fn put(&mut self, encoding: Encoding, response: &Response) -> io::Result<()> {
        let _pin;
        match response {
            // A long list of large values is never buffered in full.
            Response::Reply(list @ Reply::List(replies)) => {
                _pin = self.pinning.pin_list(replies);
                let mut scalars = Scalars::new(list, encoding == Encoding::Resp3);
                while let Some(reply) = scalars.next(self.output.buffer()) {
                    match reply {
                        Reply::Value(value) => self.put_value(encoding, value).await?,
                        reply => encoding.put(reply, self.output.buffer()),
                    }
                    self.flush_if_full().await?;
                }
            }
            Response::Reply(Reply::Value(value)) if value.len() > CHUNK_BYTES => {
                _pin = Some(self.pinning.pin_value(value));
                self.put_value(encoding, value).await?;
            }
            other => {
                let codec = self.input.codec();
                codec.encode((encoding, other), self.output.buffer())?;
            }
        }
        self.flush_if_full().await
    }

    /// Buffers lines of MONITOR, or closes the connection.
    pub(super) fn put_monitored(&mut self, lines: Result<BytesMut, Error>) {
        match lines {
            Ok(lines) => self.output.buffer().unsplit(lines),
            Err(error) => {
                let protocol = self
                    .dispatcher
                    .monitor()
                    .map_or(Protocol::Line, |own| own.protocol);
                match self.gets_reasons(Encoding::of(protocol, false)) {
                    true => encode_error(&error, self.output.buffer()),
                    false => self.log_withheld(&error),
                }
                self.input.stop();
            }
        }
    }

    /// Encodes a value in chunks, so that a large one is never copied in full.
    pub(super) async fn put_value(&mut self, encoding: Encoding, value: &[u8]) -> io::Result<()> {
        let mut from = Some(0);
        while let Some(at) = from {
            self.flush_if_full().await?;
            from = encoding.put_chunk(value, at, self.output.buffer());
        }
        Ok(())
    }

    async fn put_slice(&mut self, encoding: Encoding, slice: &Slice) -> io::Result<()> {
        let _pin = (slice.value.len() > CHUNK_BYTES).then(|| self.pinning.pin_value(&slice.value));
        self.put_value(encoding, &slice.part).await
    }

    async fn put_view(&mut self, encoding: Encoding, view: HeldView, read: Box<ViewRead>) -> io::Result<()> {
        match *read {
            ViewRead::Backup { .. } => self.put_backup(encoding, view).await,
            _ if view.shard().is_some_and(|shard| shard.is_fenced) => {
                self.put(encoding, &Shard::fenced().into()).await
            }
            ViewRead::Range(ref range) => {
                let _pin = self.pin_view(&view);
                self.put_range(encoding, RangeEncoder::new(view, range)).await
            }
            ViewRead::Scan(step) => self.put_scan(encoding, view, step).await,
            ViewRead::RandomKey => self.put_random_key(encoding, view).await,
            ViewRead::Slot { slot, listed } => self.put_slot(encoding, view, slot, listed).await,
        }
    }

    async fn put_slot(
        &mut self,
        encoding: Encoding,
        view: HeldView,
        slot: u16,
        listed: Option<u64>,
    ) -> io::Result<()> {
        let _pin = self.pin_view(&view);
        if let Some(count) = listed {
            let range = scan::slots::range_of(&view, slot, count).await;
            return self
                .put_range(encoding, RangeEncoder::new(view, &range).in_slot(slot))
                .await;
        }
        let count = self.service.slot_counts.count(&view, slot).await;
        drop(view);
        self.put(encoding, &Reply::Integer(count as i64).into()).await
    }

    async fn put_scan(&mut self, encoding: Encoding, view: HeldView, step: ScanStep) -> io::Result<()> {
        let _pin = self.pin_view(&view);
        let (cursors, random) = (&self.service.cursors, self.service.random());
        let (cursor, range) = scan::plan(cursors, &view, Cursor::parse(step.cursor), step, random).await;
        encoding.put_list_head(2, self.output.buffer());
        encoding.put_value(cursor.to_string().as_bytes(), self.output.buffer());
        self.put_range(encoding, RangeEncoder::new(view, &range)).await
    }

    async fn put_range(&mut self, encoding: Encoding, mut encoder: RangeEncoder) -> io::Result<()> {
        // Many short scans may follow one another.
        yield_now().await;
        let mut body = BytesMut::new();
        let mut count = encoder.first(encoding, &mut body);
        if encoder.is_done() {
            encoding.put_list_head(count, self.output.buffer());
            self.output.buffer().extend_from_slice(&body);
            return self.flush_if_full().await;
        }
        drop(body);
        while let Some(more) = encoder.count() {
            count += more;
            yield_now().await;
        }
        encoding.put_list_head(count, self.output.buffer());
        encoder.restart();
        while let Some(encoded) = encoder.chunk(encoding, WRITE_BYTES, self.output.buffer()) {
            if let Some(value) = encoder.take_large_value() {
                self.pinning.set_missing_elements(encoding, 0);
                self.put_value(encoding, &value).await?;
            }
            count = count.saturating_sub(encoded);
            self.pinning.set_missing_elements(encoding, count);
            self.flush_if_full().await?;
            yield_now().await;
        }
        Ok(())
    }

    async fn put_large_read(&mut self, encoding: Encoding, view: HeldView, read: Read) -> io::Result<()> {
        let view_pin = self.pin_view(&view);
        let (encoded, _share) = large_read::run(self.service, view, read, encoding).await?;
        drop(view_pin);
        let _pin = self.pinning.pin_value(&encoded);
        self.sends_large_read = true;
        for chunk in encoded.chunks(WRITE_BYTES) {
            self.output.buffer().extend_from_slice(chunk);
            self.flush_if_full().await?;
            yield_now().await;
        }
        self.sends_large_read = false;
        Ok(())
    }

    async fn put_random_key(&mut self, encoding: Encoding, view: HeldView) -> io::Result<()> {
        let _pin = self.pin_view(&view);
        let reply = random_key(&view, self.service.random())
            .await
            .map_or(Reply::Nil, Reply::Value);
        drop(view);
        self.put(encoding, &reply.into()).await
    }

    /// Encodes the state as a list of chunks. They are generated twice, because the length comes first.
    async fn put_backup(&mut self, encoding: Encoding, view: HeldView) -> io::Result<()> {
        let view = match view.has_tail() {
            true => spawn_blocking(|| view.after_tail()).await?,
            false => Ok(view),
        };
        let view = match view {
            Ok(view) => view,
            Err(error) => {
                encoding.put(&Reply::Error(error), self.output.buffer());
                return Ok(());
            }
        };
        let _pin = self.pin_view(&view);
        let mut count = 2;
        for _ in view.chunks() {
            count += 1;
            yield_now().await;
        }
        encoding.put_list_head(count, self.output.buffer());
        for number in [view.applied(), view.len() as u64] {
            encoding.put(&Reply::Integer(number as i64), self.output.buffer());
        }
        for chunk in view.chunks() {
            let _pin = self.pinning.pin_value(&chunk);
            self.put_value(encoding, &chunk).await?;
            yield_now().await;
        }
        self.flush_if_full().await
    }

    /// Writes the next events of the feed. If the feed fails, the connection closes.
    pub(super) async fn write_events(&mut self) -> io::Result<()> {
        let now = self.dispatcher.tick();
        let (encoding, events) = match self.push.read(now) {
            Ok(Some(batch)) => batch,
            Ok(None) => return Ok(()),
            Err(error) => {
                self.push.fail(error, &self.service.counters);
                if self.input.phase() != Phase::Draining {
                    self.input.stop();
                }
                return Ok(());
            }
        };
        let encoding = encoding.at_version(self.dispatcher.session().resp3());
        let mut bytes = 0;
        let large = events.iter().find_map(large_value);
        let _pin = large.map(|value| self.pinning.pin_value(value));
        for event in &events {
            if let Some(value) = large_value(event) {
                encoding.put_event_head(event, self.output.buffer());
                self.put_value(encoding, value).await?;
                bytes += value.len();
            } else {
                let before = self.output.unsent().len();
                encoding.put_event(event, self.output.buffer());
                bytes += self.output.unsent().len() - before;
            }
            self.flush_if_full().await?;
        }
        self.push.throttle(now, bytes);
        self.flush().await?;
        self.dispatcher.on_written();
        Ok(())
    }

    /// Tells the client why its feed ended, if it failed or the node is shutting down.
    pub(super) async fn write_feed_error(&mut self) -> io::Result<()> {
        if self.input.phase() == Phase::Draining {
            let text = format!("{}: the feed ends; resume it on another node", Error::STOPPING);
            self.push
                .fail(Error::new(Code::ReadOnly, text), &self.service.counters);
        }
        if let Some((encoding, error)) = self.push.take_error() {
            let encoding = encoding.at_version(self.dispatcher.session().resp3());
            encoding.put(&Reply::Error(error), self.output.buffer());
        }
        self.flush().await
    }

    pub(super) async fn flush_if_full(&mut self) -> io::Result<()> {
        if self.output.is_full(&self.service.budget) {
            self.flush().await?;
            self.dispatcher.quantum().yield_if_spent().await;
        }
        Ok(())
    }

    pub(super) async fn flush(&mut self) -> io::Result<()> {
        if self.output.unsent().is_empty() {
            return Ok(());
        }
        self.update_budget();
        let is_oversized = self.output.allocated_bytes() > 2 * WRITE_BYTES;
        while !self.output.unsent().is_empty() {
            let written = match poll!(pin!(self.stream.write(self.output.unsent()))) {
                Poll::Ready(written) => written?,
                Poll::Pending => match Box::pin(self.write_stalled()).await? {
                    Some(written) => written,
                    None => return Ok(()),
                },
            };
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            self.dispatcher.quantum().on_output(written);
            self.service.counters.on_written(written);
            self.dispatcher.session().client().on_written(written);
            self.output.consume(written, &self.service.node);
        }
        if is_oversized {
            self.output = Output::default();
        }
        // TLS may have buffered some of the output.
        match poll!(pin!(self.stream.flush())) {
            Poll::Ready(flushed) => flushed,
            Poll::Pending => Box::pin(self.write_stalled()).await.map(drop),
        }
    }

    /// Waits until the stream accepts some of the output, or until it is flushed if there is none. Accounts for the
    /// replies that queue up meanwhile.
    ///
    /// Returns `None` if more of a large transaction has arrived instead. Its client may read nothing before EXEC, and
    /// the replies take less memory than the input would.
    async fn write_stalled(&mut self) -> io::Result<Option<usize>> {
        let since = Instant::now();
        let mut deadline = since + self.service.options.stall_timeout;
        let prefers_input = self.dispatcher.open_transaction_bytes() > Some(LARGE_BYTES)
            && self.input.phase() == Phase::Open
            && self.output.unsent().len() < READ_AHEAD_MAX_BYTES;
        loop {
            self.pin_queued();
            let has_copies = self.pinning.has_copies();
            if has_copies && since.elapsed() >= PROMPT {
                self.service.pins.on_stalled(self.dispatcher.session().client());
            }
            if since.elapsed() >= self.service.options.request_timeout {
                self.stream.permit_discarding();
            }
            let write = poll_fn(|context| {
                let written = match (Pin::new(&mut self.stream), self.output.unsent()) {
                    (stream, []) => stream.poll_flush(context).map_ok(|()| 0),
                    (stream, unsent) => stream.poll_write(context, unsent),
                };
                match written {
                    Poll::Pending if prefers_input && self.stream.has_input() => Poll::Ready(Ok(None)),
                    written => written.map_ok(Some),
                }
            });
            tokio::select! {
                biased;
                written = timeout_at(deadline, write) => match written {
                    Ok(written) => return written,
                    Err(_) if self.may_pause() => deadline = Instant::now() + self.service.options.stall_timeout,
                    Err(_) => break,
                },
                1.. = self.pipeline.receive_many() => {
                    self.pipeline.drain_received(|pipeline, answer| self.dispatcher.complete(pipeline, answer));
                }
                () = sleep(if has_copies { PROMPT } else { READ_AHEAD_RETRY }) => {}
            }
        }
        self.service.counters.on_stalled();
        let client = &self.dispatcher.session().client().address;
        let (seconds, is_subscriber) = (since.elapsed().as_secs(), self.subscriber.is_some());
        tracing::warn!(%client, seconds, is_subscriber, "disconnecting a client that does not read its output");
        Err(timed_out("the client is not reading its replies"))
    }

    /// Whether `stall_timeout` spares the client. A subscriber or monitor cannot ask again for what it would miss, and
    /// its backlog has a limit of its own. It must hold nothing else that other clients may be waiting for.
    fn may_pause(&mut self) -> bool {
        let is_listening = match &self.subscriber {
            Some(subscriber) => subscriber.subscription().may_pause(),
            None => self.dispatcher.monitor().is_some(),
        };
        let delays_others = self.sends_large_read
            || self.large.is_some()
            || self.share.overdraft.is_some()
            || self.service.budget.is_over()
            || self.dispatcher.receipts().is_some();
        is_listening && !delays_others && !self.service.node.is_stopped()
    }

    /// Registers a view that is about to be read, and the replies that wait for it.
    fn pin_view(&mut self, view: &HeldView) -> PinGuard {
        let guard = self.pinning.pin(Held::View(view.share()));
        self.pin_queued();
        guard
    }

    /// Accounts for all replies that have arrived from the node.
    fn pin_queued(&mut self) {
        while let Some(answer) = self.pipeline.try_receive() {
            self.dispatcher.complete(&mut self.pipeline, answer);
        }
        self.update_budget();
        self.pinning.pin_queued(&self.pipeline);
    }

    /// Releases all replies at once. Then sends the reason, where the protocol has a place for it.
    pub(super) async fn close_evicted(&mut self) -> io::Result<()> {
        const REASON: &str = "slow readers pin too much memory on this node and this is the oldest one; the reply is \
                              incomplete and the connection closes: read faster or request fewer keys";
        // The replies that have left the pipeline may still be sent.
        self.forget_pops(u64::MAX);
        self.return_pops().await;
        self.pipeline.abort();
        self.reservation.set(0);
        self.push.stop();
        self.update_budget();
        if let Some(encoding) = self.pinning.on_evicted() {
            encoding.put(&Reply::error(Code::Busy, REASON), self.output.buffer());
            timeout(self.service.options.stall_timeout, self.flush()).await??;
            self.input.close(&mut self.stream).await?;
        }
        Err(io::Error::new(io::ErrorKind::ConnectionAborted, REASON))
    }
}

/// The event's value, if it must be streamed. Such a value ends its batch, so a batch has at most one.
fn large_value(event: &Event) -> Option<&Bytes> {
    event.value().filter(|value| value.len() > CHUNK_BYTES)
}
