//! The way out: replies leave in the order of their requests, everything that is ready in one write.

use std::io;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use futures::poll;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::codec::Encoder;

use crate::client::acl::auth::Access;
use crate::client::commands::{ScanStep, err};
use crate::client::protocol::reply::{Encoding, PIECE_BYTES, Response};
use crate::client::scan::walk::{Draw, Walker, random};
use crate::client::scan::{self, Cursor};
use crate::client::service::pins::Held;
use crate::kv::Reply;
use crate::node::{Feed, HeldView, Stage, Stamp};

use super::feed::Following;
use super::{Connection, Phase, READ_MIN_BYTES, State, timed_out};

/// Output is written when it has so many bytes, even if more is ready.
const WRITE_BYTES: usize = 128 << 10;

/// The same while all connections together hold too much.
const WRITE_SHORT_BYTES: usize = 8 << 10;

/// How long a closing connection is read on, so that the last reply is not lost with what was unread.
const LINGER: Duration = Duration::from_secs(1);

/// How much of it is read on.
const LINGER_MAX_BYTES: usize = 16 << 20;

/// The same when the node shuts down and the client has done nothing wrong.
const LINGER_DRAINED: Duration = Duration::from_millis(100);

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<'_, S> {
    /// Writes the replies of the oldest requests as far as they are there; how many it was.
    pub(super) async fn write_ready(&mut self) -> io::Result<usize> {
        if !self.output.is_empty() {
            // Telnet negotiation. Replies can become ready during a flush, and the caller must not wait for those.
            self.flush().await?;
        }
        let mut answered = 0;
        while self
            .slots
            .front()
            .is_some_and(|slot| !matches!(slot.state, State::Waiting(_)))
        {
            let Some(slot) = self.slots.pop_front() else { break };
            self.first_ticket += 1;
            self.slots_bytes -= slot.bytes;
            answered += 1;
            self.begins_feed &= !slot.begins_feed;
            if slot.ends_feed {
                self.feed = None;
            }
            if !slot.is_silent {
                self.note_reply(slot.done_at);
            }
            match slot.state {
                State::Waiting(_) => {}
                State::Feed(feed, access) => {
                    self.begin_feed(slot.encoding, feed, access, slot.is_silent)
                        .await?;
                }
                _ if slot.is_silent => {}
                State::Ready(response) => self.put(slot.encoding, &response).await?,
                State::Slice(slice) => {
                    let _pin =
                        (slice.value.len() > PIECE_BYTES).then(|| self.pin(Held::values([&slice.value])));
                    self.put_value(slot.encoding, &slice.part).await?;
                }
                State::Walk(view, walk) => {
                    let _pin = self.pin_view(&view);
                    self.put_walk(slot.encoding, Walker::new(view, &walk)).await?;
                }
                State::Scan(view, step) => self.put_scan(slot.encoding, view, step.0, step.1).await?,
                State::Draw(view) => self.put_draw(slot.encoding, view).await?,
                State::Backup(view) => self.put_backup(slot.encoding, view).await?,
            }
            self.pinning.release(self.first_ticket - 1);
        }
        self.flush().await?;
        Ok(answered)
    }

    /// The answer that is put next is one to a write that was carried out, unless that was never.
    fn note_reply(&mut self, done_at: Stamp) {
        match self.replied.last_mut() {
            Some((at, count)) if *at == done_at => *count += 1,
            _ if done_at == Stamp::default() => {}
            _ => self.replied.push((done_at, 1)),
        }
    }

    /// Everything that was put is written.
    fn measure_replies(&mut self) {
        if self.replied.is_empty() {
            return;
        }
        let (now, stages) = (Stamp::now(), self.service.node.stages());
        for (done_at, count) in self.replied.drain(..) {
            stages.record_n(Stage::Reply, done_at, now, count);
        }
    }

    /// Events are no replies: CLIENT REPLY silences the `+OK`, and not the feed, as Redis does it with SUBSCRIBE.
    async fn begin_feed(
        &mut self,
        encoding: Encoding,
        feed: Feed,
        access: Box<Access>,
        is_silent: bool,
    ) -> io::Result<()> {
        let reply = if self.feed.is_some() {
            err("a change feed is active; nothing was done: send UNFEED first, or use another connection")
                .into()
        } else {
            let mark_interval = self.service.options.mark_interval;
            self.feed = Some(Following::new(feed, encoding, access, mark_interval));
            Reply::Ok.into()
        };
        if is_silent {
            return Ok(());
        }
        self.put(encoding, &reply).await
    }

    async fn put(&mut self, encoding: Encoding, response: &Response) -> io::Result<()> {
        let _pin;
        match response {
            // A long list of large values is never in memory as a whole.
            Response::Reply(Reply::List(replies)) => {
                _pin = self.pin_list(replies);
                encoding.put_list_head(replies.len() as u64, &mut self.output);
                for reply in replies {
                    match reply {
                        Reply::Value(value) => self.put_value(encoding, value).await?,
                        reply => encoding.put(reply, &mut self.output),
                    }
                    self.flush_if_full().await?;
                }
            }
            Response::Reply(Reply::Value(value)) if value.len() > PIECE_BYTES => {
                _pin = Some(self.pin(Held::values([value])));
                self.put_value(encoding, value).await?;
            }
            other => self.codec.encode((encoding, other), &mut self.output)?,
        }
        self.flush_if_full().await
    }

    /// A large value is never copied as a whole.
    pub(super) async fn put_value(&mut self, encoding: Encoding, value: &[u8]) -> io::Result<()> {
        let mut from = Some(0);
        while let Some(at) = from {
            self.flush_if_full().await?;
            from = encoding.put_piece(value, at, &mut self.output);
        }
        Ok(())
    }

    async fn put_walk(&mut self, encoding: Encoding, mut walker: Walker) -> io::Result<()> {
        // Many short walks may follow one another.
        yield_now().await;
        let mut body = BytesMut::new();
        let mut count = walker.first(encoding, &mut body);
        if walker.is_done() {
            encoding.put_list_head(count, &mut self.output);
            self.output.extend_from_slice(&body);
            return self.flush_if_full().await;
        }
        drop(body);
        while let Some(more) = walker.count() {
            count += more;
            yield_now().await;
        }
        encoding.put_list_head(count, &mut self.output);
        walker.restart();
        while let Some(encoded) = walker.piece(encoding, WRITE_BYTES, &mut self.output) {
            if let Some(value) = walker.take_large_value() {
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

    async fn put_scan(
        &mut self,
        encoding: Encoding,
        view: HeldView,
        cursor: Option<Cursor>,
        step: ScanStep,
    ) -> io::Result<()> {
        let _pin = self.pin_view(&view);
        let (cursor, walk) = scan::plan(&self.service.cursors, &view, cursor, step).await;
        encoding.put_list_head(2, &mut self.output);
        encoding.put_value(cursor.to_string().as_bytes(), &mut self.output);
        self.put_walk(encoding, Walker::new(view, &walk)).await
    }

    async fn put_draw(&mut self, encoding: Encoding, view: HeldView) -> io::Result<()> {
        let _pin = self.pin_view(&view);
        let mut draw = Draw::new(view, random());
        while draw.walk() {
            yield_now().await;
        }
        let reply = draw.key().map_or(Reply::Nil, Reply::Value);
        self.put(encoding, &reply.into()).await
    }

    /// The state in chunks. A list begins with its length, so they are made twice.
    async fn put_backup(&mut self, encoding: Encoding, view: HeldView) -> io::Result<()> {
        let _pin = self.pin_view(&view);
        let mut count = 2;
        for _ in view.chunks() {
            count += 1;
            yield_now().await;
        }
        encoding.put_list_head(count, &mut self.output);
        for number in [view.applied(), view.len() as u64] {
            encoding.put(&Reply::Integer(number as i64), &mut self.output);
        }
        for chunk in view.chunks() {
            let _pin = self.pin(Held::values([&chunk]));
            self.put_value(encoding, &chunk).await?;
            yield_now().await;
        }
        self.flush_if_full().await
    }

    pub(super) async fn flush_if_full(&mut self) -> io::Result<()> {
        if self.is_full() {
            self.flush().await
        } else {
            Ok(())
        }
    }

    fn is_full(&self) -> bool {
        self.output.len() >= WRITE_SHORT_BYTES
            && (self.output.len() >= WRITE_BYTES || self.service.budget.is_over())
    }

    pub(super) async fn flush(&mut self) -> io::Result<()> {
        if self.output.is_empty() {
            return Ok(());
        }
        self.settle();
        let is_oversized = self.output.capacity() > 2 * WRITE_BYTES;
        // `output` holds exactly what is unsent, because an eviction can cancel this at any await.
        loop {
            let written = match poll!(pin!(self.stream.write(&self.output))) {
                Poll::Ready(written) => written?,
                Poll::Pending => self.write_stalled().await?,
            };
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            self.service.counters.on_written(written);
            self.session.client().on_written(written);
            if written == self.output.len() {
                break;
            }
            self.output.advance(written);
        }
        self.measure_replies();
        self.output.clear();
        if is_oversized {
            self.output = BytesMut::new();
        }
        // TLS has kept some of it.
        match poll!(pin!(self.stream.flush())) {
            Poll::Ready(flushed) => flushed,
            Poll::Pending => self.write_stalled().await.map(drop),
        }
    }

    /// Waits until the stream accepts some of the output, or until it is flushed if there is none. Accounts for the
    /// replies that queue up meanwhile.
    async fn write_stalled(&mut self) -> io::Result<usize> {
        let deadline = Instant::now() + self.service.options.stall_timeout;
        loop {
            self.pin_queued();
            let write = async {
                if self.output.is_empty() {
                    self.stream.flush().await.map(|()| 0)
                } else {
                    self.stream.write(&self.output).await
                }
            };
            let answer = tokio::select! {
                Some(answer) = self.inbox.recv() => answer,
                written = timeout_at(deadline, write) => match written {
                    Ok(written) => return written,
                    Err(_) => break,
                },
            };
            self.on_answer(answer);
        }
        self.service.counters.on_stalled();
        Err(timed_out("the client is not reading its replies"))
    }

    /// Ends the connection so that the client gets the last reply: closing a socket with unread input would
    /// throw away what is on its way to the client.
    pub(super) async fn close(&mut self) -> io::Result<()> {
        timeout(LINGER, self.stream.shutdown()).await??;
        if self.phase == Phase::HalfClosed {
            return Ok(());
        }
        self.stream.forget();
        let mut left = LINGER_MAX_BYTES;
        let read_on = async {
            while left > 0 {
                self.input.clear();
                self.input.reserve(READ_MIN_BYTES);
                match self.stream.read_buf(&mut self.input).await? {
                    0 => break,
                    read => left = left.saturating_sub(read),
                }
            }
            Ok(())
        };
        let linger = if self.phase == Phase::Draining {
            LINGER_DRAINED
        } else {
            LINGER
        };
        timeout(linger, read_on).await.unwrap_or(Ok(()))
    }
}
