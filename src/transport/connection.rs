//! An established connection: a reader, a writer, the deadlines of its calls and, on the dialing side, pings. They run
//! in one task, so they end together.
//!
//! Other tasks hold a [`Link`], through which they queue frames and close the connection. Requests flow from the
//! dialing side and responses flow back. Anything else is a protocol violation and closes the connection.
//!
//! Memory: the outbox's bounds, one write of about 256 KiB and one frame, the reader's buffer, and one frame in
//! reassembly.

use std::convert::Infallible;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes, BytesMut};
use futures::StreamExt;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::task::coop::consume_budget;
use tokio::time::{sleep, sleep_until};
use tokio_util::codec::{Encoder, FramedRead};
use tokio_util::io::InspectReader;
use tokio_util::sync::CancellationToken;

use super::calls::Failed;
use super::codec::{CodecError, FrameDecoder, FrameEncoder, Outgoing};
use super::event::{CallError, CallId, EVENT_BYTES, Event, Permit};
use super::handshake::PeerInfo;
use super::outbox::{BATCH_BYTES, Outbox};
use super::parts::{Fragments, is_long};
use super::shortcut::BUFFER_KEPT_BYTES;
use super::slow_frames::SlowFrames;
use super::yielding::Yielding;
use super::{Counters, Shared};
use crate::base::limits::REPLY_MAX_BYTES;
use crate::base::lock;
use crate::base::words::nonzero;
use crate::net::{Stream, is_closed_by_peer};
use crate::raft::{Envelope, LeaseEnvelope, Message, Term};
use crate::wire::checksum::Mismatch;
use crate::wire::packet::Packet;
use crate::wire::peer::{ClusterId, Frame};
use crate::wire::split::Split;

/// How long to keep reading the peer's last frames after a write has failed.
const FINAL_READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Which side of a connection this node is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    /// This node dialed: it sends requests and receives responses.
    Dialed,
    /// The peer dialed: this node receives requests and sends responses.
    Accepted,
}

/// The handle through which other tasks use a connection.
#[derive(Debug)]
pub(super) struct Link {
    /// Unique within this process.
    pub(super) number: u64,
    pub(super) side: Side,
    pub(super) peer: PeerInfo,
    /// The peer's cluster id, if it arrived after the handshake.
    announced_id: OnceLock<ClusterId>,
    /// Request ids below it belong to earlier connections.
    first_request_id: u64,
    began: Instant,
    /// How many consecutive connections of this peer were replaced soon after they started.
    pub(super) replacements: AtomicU32,
    outbox: Mutex<Outbox>,
    /// Wakes the writer when there is something to write.
    ready: Notify,
    /// Signals that the earliest deadline has moved earlier.
    deadline: Notify,
    /// Closes the connection without writing what is queued.
    pub(super) close: CancellationToken,
    /// Whether closing also discards what the kernel has not delivered.
    is_aborted: AtomicBool,
}

impl Link {
    pub(super) fn new(shared: &Shared, side: Side, peer: PeerInfo, close: CancellationToken) -> Arc<Link> {
        Arc::new(Link {
            number: shared.next_connection.fetch_add(1, Ordering::Relaxed),
            side,
            announced_id: OnceLock::new(),
            peer,
            first_request_id: shared.next_request_id.load(Ordering::Relaxed),
            began: Instant::now(),
            replacements: AtomicU32::new(0),
            outbox: Mutex::new(Outbox::new(&shared.options)),
            ready: Notify::new(),
            deadline: Notify::new(),
            close,
            is_aborted: AtomicBool::new(false),
        })
    }

    pub(super) fn abort(&self) {
        self.is_aborted.store(true, Ordering::Relaxed);
        self.close.cancel();
    }

    pub(super) fn age(&self) -> Duration {
        self.began.elapsed()
    }

    /// Closes an older connection of the same peer that is still open, and counts it if it started recently.
    pub(super) fn replaces(&self, older: &Link) {
        const SOON: Duration = Duration::from_secs(5);
        if older.age() < SOON {
            let replacements = older.replacements.load(Ordering::Relaxed).saturating_add(1);
            self.replacements.store(replacements, Ordering::Relaxed);
        }
        older.close.cancel();
    }

    /// Queues a frame. Returns `false` if its lane is full or the connection has ended.
    pub(super) fn push(&self, request_id: u64, packet: impl Into<Packet>) -> bool {
        let taken = self.outbox().push(Outgoing::new(request_id, packet));
        if taken {
            self.ready.notify_one();
        }
        taken
    }

    /// Like [`Link::push`], but writes the frame immediately if nothing is queued before it.
    pub(super) fn send(&self, request_id: u64, frame: impl Into<Packet>, counters: &Counters) -> bool {
        let mut outbox = self.outbox();
        let outgoing = Outgoing::new(request_id, frame);
        let may_bypass = !is_long(&outgoing.packet) && !self.close.is_cancelled();
        let buffer = outbox.shortcut().filter(|_| may_bypass);
        // An oversized frame goes through the queue, where the error is logged.
        if buffer.is_none_or(|buffer| self.encoder().encode(&outgoing, buffer).is_err()) {
            drop(outbox);
            return self.push(request_id, outgoing.packet);
        }
        let written = outbox.shortcut.write();
        if !outbox.shortcut.is_done() {
            self.ready.notify_one();
        }
        counters.bytes_out.add(written as u64);
        counters.frames_out.add(1);
        true
    }

    /// Queues a call. Returns `false` if its lane or the call table is full, or the connection has ended.
    pub(super) fn push_call(&self, request_id: u64, frame: Frame, token: u64, deadline: Instant) -> bool {
        let outgoing = Outgoing::new(request_id, frame);
        let Some(earliest) = self.outbox().push_call(outgoing, token, deadline) else {
            return false;
        };
        if earliest {
            self.deadline.notify_one();
        }
        self.ready.notify_one();
        true
    }

    /// Cancels a call. Returns `false` if it is not pending on this connection.
    pub(super) fn cancel(&self, token: u64) -> bool {
        self.outbox().calls.cancel(token)
    }

    pub(super) fn peer_cluster_id(&self) -> Option<ClusterId> {
        self.peer.cluster_id.or(self.announced_id.get().copied())
    }

    /// Tells the peer our cluster's id unless the handshake did. If the queue is full, a new handshake has to.
    pub(super) fn announce(&self, id: ClusterId) {
        if !self.peer.has_our_id && !self.push(0, Packet::Founded(id)) {
            self.close.cancel();
        }
    }

    fn encoder(&self) -> FrameEncoder {
        FrameEncoder::new(self.peer.frame_max_bytes as usize)
    }

    fn outbox(&self) -> MutexGuard<'_, Outbox> {
        lock(&self.outbox)
    }
}

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum End {
    /// The peer's kernel closed it.
    #[error("closed by the peer")]
    ByPeer,
    /// This node closed it: on shutdown, for a newer connection, or because the peer is no longer a member.
    #[error("closed by this node")]
    ByUs,
    /// The peer did not respond to a ping in time.
    #[error("no response to a ping; check that the host is reachable and the process is running")]
    Silent,
    /// The peer violated the protocol.
    #[error("{0}")]
    Malformed(String),
    /// A frame was altered in transit.
    #[error("{Mismatch}")]
    Corrupt,
    /// The socket failed.
    #[error("{0}")]
    Io(io::Error),
}

impl From<io::Error> for End {
    fn from(error: io::Error) -> End {
        if is_closed_by_peer(&error) {
            End::ByPeer
        } else {
            End::Io(error)
        }
    }
}

impl From<CodecError> for End {
    fn from(error: CodecError) -> End {
        match error {
            CodecError::Io(error) => error.into(),
            CodecError::Corrupt(_) => End::Corrupt,
            error => End::Malformed(error.to_string()),
        }
    }
}

/// The state of a connection's own task.
pub(super) struct Connection {
    shared: Arc<Shared>,
    link: Arc<Link>,
    started: Instant,
    /// The time of the last sign of life, in milliseconds after `started`.
    heard_ms: AtomicU64,
    /// Set while the reader waits for the driver, so silence does not mean that the peer is down.
    is_backpressured: AtomicBool,
    /// Bytes decoded since the last event. The next event may keep their buffer alive, so it counts for them.
    uncounted_bytes: AtomicUsize,
    slow_frames: SlowFrames,
}

impl Connection {
    pub(super) fn new(shared: &Arc<Shared>, link: &Arc<Link>) -> Connection {
        Connection {
            shared: Arc::clone(shared),
            link: Arc::clone(link),
            started: Instant::now(),
            heard_ms: AtomicU64::new(0),
            is_backpressured: AtomicBool::new(false),
            uncounted_bytes: AtomicUsize::new(0),
            slow_frames: SlowFrames::default(),
        }
    }

    /// Serves the connection until it ends, then fails its pending calls and reports the disconnect, for which `permit`
    /// reserves queue capacity. `unread` holds the bytes that the handshake read beyond its own frame.
    pub(super) async fn run(self, mut stream: Stream, unread: Bytes, permit: Permit) -> End {
        if let Some(id) = self.shared.cluster_id() {
            self.link.announce(id);
        }
        let end = match &mut stream {
            Stream::Plain(stream) => {
                // If the descriptor cannot be duplicated, all frames go through the queue.
                let _held = self.link.outbox().shortcut.open(stream);
                let (mut read, mut write) = stream.split();
                self.exchange(&mut read, &mut write, &unread).await
            }
            Stream::Tls(stream) => {
                let (mut read, mut write) = tokio::io::split(stream);
                self.exchange(&mut read, &mut write, &unread).await
            }
        };
        if self.link.is_aborted.load(Ordering::Relaxed) {
            // It fails only for a socket that has already ended.
            let _ = SockRef::from(stream.socket()).set_linger(Some(Duration::ZERO));
        }
        drop(stream);
        for failed in self.link.outbox().end() {
            let error = if failed.written {
                CallError::Lost
            } else {
                CallError::NotSent
            };
            self.shared.fail_call(failed.token, error);
        }
        let (peer, by_peer) = (self.link.peer.claim.node_id, matches!(end, End::ByPeer));
        let event = Event::Disconnected { peer, by_peer };
        self.shared.events.push(event, Some(permit));
        end
    }

    async fn exchange(
        &self,
        read: &mut (impl AsyncRead + Unpin),
        write: &mut (impl AsyncWrite + Unpin),
        unread: &[u8],
    ) -> End {
        // The reader is polled after the writer and the deadlines: under a flood it exhausts the task's budget, which
        // would starve them.
        tokio::select! {
            biased;
            () = self.link.close.cancelled() => End::ByUs,
            end = self.write(write) => end,
            end = self.expire_calls() => end,
            end = self.read(AsyncReadExt::chain(unread, read)) => end,
            end = self.ping_when_idle(), if self.link.side == Side::Dialed => end,
        }
    }

    // ---- Writing

    async fn write(&self, stream: &mut (impl AsyncWrite + Unpin)) -> End {
        let Err(error) = self.write_loop(&mut Yielding::new(stream)).await;
        // The reader may not yet have seen the peer's last frames, or the end of the stream.
        sleep(FINAL_READ_TIMEOUT).await;
        error.into()
    }

    async fn write_loop(&self, stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<Infallible> {
        let (mut batch, mut buffer) = (Vec::new(), BytesMut::new());
        loop {
            if !self.link.outbox().next_write(&mut batch, &mut buffer)? {
                if buffer.capacity() > BUFFER_KEPT_BYTES {
                    buffer = BytesMut::new();
                }
                self.wait_for_work(stream).await;
                continue;
            }
            let long = batch.pop_if(|last| is_long(&last.packet));
            self.encode(&mut batch, &mut buffer);
            self.write_whole(stream, &buffer).await?;
            buffer.clear();
            if let Some(long) = long {
                self.write_fragmented(stream, long).await?;
            }
        }
    }

    /// Progress on a long write counts as a sign of life: the peer's kernel is accepting data.
    async fn write_whole(&self, stream: &mut (impl AsyncWrite + Unpin), mut rest: &[u8]) -> io::Result<()> {
        while !rest.is_empty() {
            let written = stream.write(rest).await?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            rest.advance(written);
            self.shared.counters.bytes_out.add(written as u64);
            if !rest.is_empty() {
                self.heard(0);
            }
        }
        stream.flush().await
    }

    /// Writes a long frame in fragments, with any urgent frames between them.
    async fn write_fragmented(
        &self,
        stream: &mut (impl AsyncWrite + Unpin),
        long: Outgoing,
    ) -> io::Result<()> {
        let (mut batch, mut buffer) = (Vec::new(), BytesMut::new());
        let (split, long) = self.split(stream, long).await?;
        let mut fragments = if let Some(split) = split {
            self.shared.counters.frames_out.add(1);
            Fragments::of_split(split)
        } else {
            batch.push(long);
            self.encode(&mut batch, &mut buffer);
            Fragments::new(std::mem::take(&mut buffer).freeze())
        };
        while fragments.put_next(&mut buffer) {
            self.write_whole(stream, &buffer).await?;
            buffer.clear();
            self.link.outbox().take_urgent_share(&mut batch);
            self.encode(&mut batch, &mut buffer);
        }
        self.write_whole(stream, &buffer).await
    }

    /// Encodes a long frame's head. The checksum of an oversized one takes another thread, while urgent frames pass.
    async fn split(
        &self,
        stream: &mut (impl AsyncWrite + Unpin),
        long: Outgoing,
    ) -> io::Result<(Option<Split>, Outgoing)> {
        let encoder = self.link.encoder();
        if long.packet.size_bytes() <= REPLY_MAX_BYTES {
            return Ok((encoder.split(&long), long));
        }
        let mut job = tokio::task::spawn_blocking(move || (encoder.split(&long), long));
        loop {
            let (mut batch, mut buffer) = (Vec::new(), BytesMut::new());
            self.link.outbox().take_urgent_share(&mut batch);
            self.encode(&mut batch, &mut buffer);
            self.write_whole(stream, &buffer).await?;
            if let Ok(done) = tokio::time::timeout(Duration::from_millis(1), &mut job).await {
                return Ok(done?);
            }
        }
    }

    /// Waits for something to write. During shutdown, closes the write half instead. The peer then closes its side,
    /// which ends the reader.
    async fn wait_for_work(&self, stream: &mut (impl AsyncWrite + Unpin)) {
        if !self.shared.drain.is_cancelled() {
            tokio::select! {
                () = self.link.ready.notified() => {}
                () = self.shared.drain.cancelled() => {}
            }
            return;
        }
        self.link.outbox().close();
        let _ = stream.shutdown().await;
        std::future::pending().await
    }

    fn encode(&self, batch: &mut Vec<Outgoing>, buffer: &mut BytesMut) {
        buffer.reserve(BATCH_BYTES.min(batch.iter().map(|outgoing| outgoing.packet.size_bytes()).sum()));
        let mut encoder = self.link.encoder();
        for outgoing in batch.drain(..) {
            match encoder.encode(&outgoing, buffer) {
                Ok(()) => {
                    self.shared.counters.frames_out.add(1);
                }
                Err(error) => self.on_too_large(outgoing, &error),
            }
        }
    }

    fn on_too_large(&self, Outgoing { request_id, packet }: Outgoing, error: &CodecError) {
        self.shared.counters.sends_dropped.add(1);
        if let Some(suppressed) = self.shared.log_too_large.allow() {
            let (peer, frame) = (self.link.peer.claim.node_id, packet.name());
            let suppressed = nonzero(suppressed);
            tracing::error!(%peer, frame, %error, suppressed, "frame not sent; configure the same limits on all nodes");
        }
        let call = packet
            .is_call()
            .then(|| self.link.outbox().calls.take(request_id));
        if let Some(token) = call.flatten() {
            self.shared.fail_call(token, CallError::NotSent);
        }
    }

    // ---- Reading

    async fn read(&self, stream: impl AsyncRead + Unpin) -> End {
        // Any bytes count as a sign of life, because a long frame may take longer than the ping timeout.
        let stream = InspectReader::new(Yielding::new(stream), |bytes| self.on_bytes(bytes.len()));
        let mut decoder = FrameDecoder::new(self.shared.options.frame_max_bytes as usize);
        if !self
            .shared
            .state()
            .members
            .contains_key(&self.link.peer.claim.node_id)
        {
            decoder.limit_long_frames(Arc::clone(&self.shared.long_frames));
        }
        let mut frames = FramedRead::new(stream, decoder);
        while let Some(frame) = frames.next().await {
            self.slow_frames.on_frame();
            let consumed = frames.decoder_mut().take_consumed_bytes();
            self.uncounted_bytes.fetch_add(consumed, Ordering::Relaxed);
            let handled = match frame {
                Ok((request_id, packet)) => self.on_packet(request_id, packet).await,
                Err(error) => Err(error.into()),
            };
            if let Err(end) = handled {
                return end;
            }
        }
        End::ByPeer
    }

    fn on_bytes(&self, count: usize) {
        self.heard(count);
        let now_ms = self.heard_ms.load(Ordering::Relaxed);
        if count > 0 && self.link.side == Side::Accepted && self.slow_frames.on_bytes(now_ms) {
            // The peer's pings wait behind the frame too.
            self.link.push(0, Frame::Pong);
            if let Some(heartbeat) = self.slow_frames.heartbeat() {
                self.shared.events.offer(Event::Raft(heartbeat));
            }
        }
    }

    fn heard(&self, count: usize) {
        self.shared.counters.bytes_in.add(count as u64);
        self.heard_ms
            .store(self.started.elapsed().as_millis() as u64, Ordering::Relaxed);
    }

    async fn on_packet(&self, request_id: u64, packet: Packet) -> Result<(), End> {
        self.shared.counters.frames_in.add(1);
        match (packet, self.link.side) {
            (Packet::Frame(frame), Side::Dialed) => self.on_response(request_id, frame).await,
            (Packet::Frame(frame), Side::Accepted) => self.on_request(request_id, frame).await,
            (Packet::Greeting(frame, _), _) => Err(self.unexpected_frame(&frame)),
            (Packet::Join(_), _) => Err(End::Malformed("Join after the handshake".into())),
            (Packet::Founded(id), _) => {
                self.link.announced_id.get_or_init(|| id);
                self.shared.notice_data(&self.link);
                self.shared.close_if_unfit(&self.link);
                consume_budget().await;
                if self.link.close.is_cancelled() {
                    Err(End::ByUs)
                } else {
                    Ok(())
                }
            }
            (Packet::Report(report), _) => {
                let from = self.link.peer.claim.node_id;
                self.notify(Event::Report { from, report }).await
            }
            (Packet::Lease(term, message), _) => {
                let (from, to) = (self.link.peer.claim.node_id, self.shared.options.node_id);
                self.notify(Event::Lease(LeaseEnvelope {
                    from,
                    to,
                    term,
                    message,
                }))
                .await
            }
        }
    }

    async fn notify(&self, event: Event) -> Result<(), End> {
        let permit = self.reserve(EVENT_BYTES).await?;
        self.shared.events.push(event, Some(permit));
        Ok(())
    }

    async fn on_request(&self, request_id: u64, frame: Frame) -> Result<(), End> {
        let from = self.link.peer.claim.node_id;
        let event = match frame {
            Frame::Raft { term, message } if message.is_request() => self.raft(request_id, term, message),
            Frame::Forward { term, command } => {
                let id = CallId {
                    peer: from,
                    connection: self.link.number,
                    request_id,
                };
                Event::Call { id, term, command }
            }
            Frame::StateHash { index, hash } => Event::StateHash { from, index, hash },
            Frame::Ping => {
                self.link.push(request_id, Frame::Pong);
                // Pings do not wait for queue capacity, so a flood of them must yield here.
                consume_budget().await;
                return Ok(());
            }
            frame => return Err(self.unexpected_frame(&frame)),
        };
        self.deliver(event).await
    }

    async fn on_response(&self, request_id: u64, frame: Frame) -> Result<(), End> {
        match frame {
            Frame::Raft { term, message } if !message.is_request() => {
                if !self.is_ours(request_id) {
                    self.shared.counters.answers_unmatched.add(1);
                }
                self.deliver(self.raft(request_id, term, message)).await
            }
            Frame::ForwardResponse { reply } => self.on_reply(request_id, reply).await,
            Frame::Pong => {
                consume_budget().await;
                Ok(())
            }
            frame => Err(self.unexpected_frame(&frame)),
        }
    }

    /// Whether this request id was issued since the connection started.
    fn is_ours(&self, request_id: u64) -> bool {
        (self.link.first_request_id..self.shared.next_request_id.load(Ordering::Relaxed))
            .contains(&request_id)
    }

    async fn on_reply(&self, request_id: u64, reply: Bytes) -> Result<(), End> {
        let event = |token| Event::Answer {
            token,
            result: Ok(reply.clone()),
        };
        let permit = self.reserve(event(0).size_bytes()).await?;
        // Look up the call only now, because it may have ended during the wait for queue capacity.
        match self.link.outbox().calls.take(request_id) {
            Some(token) => self.shared.events.push(event(token), Some(permit)),
            None => {
                self.shared.counters.answers_unmatched.add(1);
            }
        }
        Ok(())
    }

    fn raft(&self, request_id: u64, term: Term, message: Message) -> Event {
        let (from, to) = (self.link.peer.claim.node_id, self.shared.options.node_id);
        let envelope = Envelope {
            from,
            to,
            term,
            request_id,
            message,
        };
        self.slow_frames.on_message(&envelope);
        Event::Raft(envelope)
    }

    fn unexpected_frame(&self, frame: &Frame) -> End {
        let whose = if self.link.side == Side::Dialed {
            "this node"
        } else {
            "the peer"
        };
        End::Malformed(format!("{} on a connection that {whose} dialed", frame.name()))
    }

    async fn deliver(&self, event: Event) -> Result<(), End> {
        let permit = self.reserve(event.size_bytes()).await?;
        self.shared.events.push(event, Some(permit));
        Ok(())
    }

    async fn reserve(&self, size_bytes: usize) -> Result<Permit, End> {
        let size_bytes = size_bytes.max(self.uncounted_bytes.swap(0, Ordering::Relaxed));
        self.is_backpressured.store(true, Ordering::Relaxed);
        let permit = self.shared.events.reserve(size_bytes).await;
        self.is_backpressured.store(false, Ordering::Relaxed);
        permit.ok_or(End::ByUs)
    }

    // ---- Time

    async fn expire_calls(&self) -> End {
        loop {
            let Some(deadline) = self.link.outbox().calls.next_deadline() else {
                self.link.deadline.notified().await;
                continue;
            };
            tokio::select! {
                () = self.link.deadline.notified() => {}
                () = sleep_until(deadline.into()) => {
                    let expired = self.link.outbox().calls.expire(Instant::now());
                    for Failed { token, written } in expired {
                        self.shared.fail_call(token, CallError::DeadlineExceeded { written });
                    }
                }
            }
        }
    }

    /// Pings the peer after `ping_interval` without input, and waits `ping_timeout` for a response. The timer is reset
    /// only when it fires, so a busy connection pays nothing.
    async fn ping_when_idle(&self) -> End {
        let options = &self.shared.options;
        loop {
            let heard = self.last_heard();
            sleep_until((heard + options.ping_interval).into()).await;
            if self.last_heard() > heard {
                continue;
            }
            let pinged = Instant::now();
            self.link.push(0, Frame::Ping);
            sleep(options.ping_timeout).await;
            if self.is_backpressured.load(Ordering::Relaxed) {
                self.heard(0);
            } else if self.last_heard() + Duration::from_millis(1) < pinged {
                return End::Silent;
            }
        }
    }

    fn last_heard(&self) -> Instant {
        self.started + Duration::from_millis(self.heard_ms.load(Ordering::Relaxed))
    }
}
