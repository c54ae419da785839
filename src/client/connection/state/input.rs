//! The receiving side of a connection: its read buffer, its decoder, and whether it still accepts requests.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout};
use tokio_util::codec::Decoder;
use tokio_util::io::poll_read_buf;

use super::read_ahead::ReadAhead;
use super::request::Request;
use crate::base::limits::{ARGUMENTS_MAX, LARGE_BYTES, LOGIN_MAX_BYTES};
use crate::client::Options;
use crate::client::acl::auth::Access;
use crate::client::protocol::codec::{Codec, Frame, Limits, Oversized, Protocol, ProtocolError};
use crate::wire::link::GREETING;

/// The bounds of one socket read. The size adapts to the traffic, so that ten thousand quiet clients cost little.
const READ_MIN_BYTES: usize = 1 << 10;
const READ_MAX_BYTES: usize = 64 << 10;

/// The buffer grows to at most this multiple of what has arrived, whatever length a request announces.
const ALLOCATION_FACTOR: usize = 16;

/// How long a closing connection discards input, normally and during shutdown, and how much of it.
const LINGER: Duration = Duration::from_secs(1);
const LINGER_DRAINED: Duration = Duration::from_millis(100);
const LINGER_MAX_BYTES: usize = 16 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Open,
    /// The client has closed its sending half. Buffered requests are still served.
    HalfClosed,
    /// The node is shutting down. Requests in flight complete; new ones that need the node are rejected.
    Draining,
    /// After QUIT or a protocol error. No further request is decoded.
    Closing,
}

pub(crate) struct Input {
    phase: Phase,
    /// Whether the client had closed its sending half when draining began.
    was_half_closed: bool,
    codec: Codec,
    buffer: BytesMut,
    read_bytes: usize,
    last_read_bytes: usize,
    total_bytes: u64,
    /// Whether it has no buffer until input arrives.
    is_shrunk: bool,
    /// A parsed request that waits for earlier ones to complete.
    deferred: Option<Box<Request>>,
    starved_since: Option<Instant>,
}

impl Input {
    pub(crate) fn new(options: &Options, access: &Access) -> Input {
        Input {
            phase: Phase::Open,
            was_half_closed: false,
            codec: Codec::new(limits(options, access)),
            buffer: BytesMut::new(),
            read_bytes: READ_MIN_BYTES,
            last_read_bytes: 0,
            total_bytes: 0,
            is_shrunk: true,
            deferred: None,
            starved_since: None,
        }
    }

    pub(crate) fn set_limits(&mut self, options: &Options, access: &Access) {
        self.codec.set_limits(limits(options, access));
    }

    pub(crate) fn phase(&self) -> Phase {
        self.phase
    }

    /// Unlike the phase, this stays true while the connection drains.
    pub(crate) fn is_half_closed(&self) -> bool {
        self.phase == Phase::HalfClosed || self.was_half_closed
    }

    pub(crate) fn drain(&mut self) {
        self.was_half_closed = self.is_half_closed();
        self.phase = Phase::Draining;
    }

    pub(crate) fn stop(&mut self) {
        self.phase = Phase::Closing;
    }

    /// Drops the requests that have not started, and reads no more.
    pub(crate) fn discard(&mut self) {
        self.buffer.clear();
        self.deferred = None;
        if self.phase != Phase::Draining {
            self.stop();
        }
    }

    /// The number of bytes that have not been decoded.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Whether the buffered input ends with these bytes.
    pub(crate) fn ends_with(&self, bytes: &[u8]) -> bool {
        self.buffer.ends_with(bytes)
    }

    /// Where the request that was decoded last ends, until the next is decoded.
    pub(crate) fn decoded_bytes(&self) -> u64 {
        self.total_bytes - self.buffer.len() as u64
    }

    /// If the first read has returned the greeting of a proxy, returns what follows that.
    #[inline]
    pub(crate) fn take_greeting(&mut self) -> Option<BytesMut> {
        let is_first = self.total_bytes == self.last_read_bytes as u64;
        (is_first && self.buffer.starts_with(GREETING)).then(|| self.buffer.split_off(GREETING.len()))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.buffer.is_empty() && !self.has_deferred()
    }

    /// The same as [`Self::buffered_bytes`], with the positions of the arguments that have arrived.
    pub(crate) fn arriving_bytes(&self) -> usize {
        self.buffer.len() + self.codec.table_bytes()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.arriving_bytes() + self.deferred.as_deref().map_or(0, Request::memory_bytes)
    }

    /// Excludes requests that were split off the buffer, although they may still share its allocation.
    pub(crate) fn allocated_bytes(&self) -> usize {
        self.buffer.capacity()
    }

    /// Frees the buffer, which must be empty.
    pub(crate) fn shrink(&mut self) {
        (self.buffer, self.read_bytes, self.is_shrunk) = (BytesMut::new(), READ_MIN_BYTES, true);
        self.codec.shrink();
    }

    /// Frees the spare capacity behind the start of a request, because thousands of connections may wait with one.
    pub(crate) fn compact(&mut self) {
        if self.buffer.len() <= READ_MAX_BYTES {
            self.buffer = BytesMut::from(self.buffer.as_ref());
        }
    }

    pub(crate) fn defer(&mut self, request: Request) {
        self.deferred = Some(Box::new(request));
    }

    pub(crate) fn has_deferred(&self) -> bool {
        self.deferred.is_some()
    }

    pub(crate) fn deferred_mut(&mut self) -> Option<&mut Request> {
        self.deferred.as_deref_mut()
    }

    pub(crate) fn take_deferred(&mut self) -> Option<Box<Request>> {
        self.deferred.take()
    }

    pub(crate) fn read_size(&self, limit: Option<usize>) -> usize {
        self.read_bytes.min(limit.unwrap_or(READ_MAX_BYTES))
    }

    /// Requests in flight share the buffer, so growing it would allocate a new one. That is put off: most clients send
    /// nothing until they have their replies, and then the old buffer can be reused.
    pub(crate) fn reserve(&mut self, bytes: usize, is_idle: bool) {
        let spare_bytes = self.buffer.capacity() - self.buffer.len();
        if spare_bytes < bytes && !self.is_shrunk && (is_idle || spare_bytes <= bytes / 4) {
            self.grow(bytes);
        }
    }

    /// Doubling would copy a large request several times, so most of its buffer is allocated at once. The part that it
    /// does not fill takes no memory.
    fn grow(&mut self, bytes: usize) {
        let len = self.buffer.len();
        if len <= LARGE_BYTES {
            return self.buffer.reserve(bytes);
        }
        // An argument that ends soon may be one of many.
        let announced = self
            .codec
            .announced_len()
            .filter(|announced| *announced > len + LARGE_BYTES);
        let capacity = announced.unwrap_or(usize::MAX).min(ALLOCATION_FACTOR * len);
        let mut buffer = BytesMut::with_capacity(capacity.max(2 * len) + READ_MAX_BYTES);
        buffer.extend_from_slice(&self.buffer);
        self.buffer = buffer;
    }

    /// Records whether the shared budget prevents reading, and returns since when it has.
    pub(crate) fn set_starved(&mut self, is_starved: bool) -> Option<Instant> {
        self.starved_since = is_starved.then(|| self.starved_since.unwrap_or_else(Instant::now));
        self.starved_since
    }

    pub(crate) async fn read(&mut self, stream: &mut (impl AsyncRead + Unpin)) -> io::Result<usize> {
        poll_fn(|context| {
            if self.is_shrunk {
                self.buffer.reserve(READ_MIN_BYTES);
            }
            let read = poll_read_buf(Pin::new(&mut *stream), context, &mut self.buffer);
            self.is_shrunk &= self.buffer.is_empty();
            if self.is_shrunk {
                self.buffer = BytesMut::new();
            }
            read
        })
        .await
    }

    pub(crate) fn on_read(&mut self, bytes: usize) {
        self.last_read_bytes = bytes;
        self.total_bytes += bytes as u64;
        if bytes == 0 {
            self.phase = Phase::HalfClosed;
        } else if bytes >= self.read_bytes {
            self.read_bytes = (self.read_bytes * 2).min(READ_MAX_BYTES);
        } else if bytes < self.read_bytes / 4 {
            self.read_bytes = (self.read_bytes / 2).max(READ_MIN_BYTES);
        }
    }

    #[inline]
    pub(crate) fn decode(&mut self) -> Result<Option<Frame>, ProtocolError> {
        match self.phase {
            Phase::Open | Phase::Draining => self.codec.decode(&mut self.buffer),
            Phase::HalfClosed => self.codec.decode_eof(&mut self.buffer),
            Phase::Closing => Ok(None),
        }
    }

    pub(crate) fn codec(&mut self) -> &mut Codec {
        &mut self.codec
    }

    /// Copies the input that follows a large request, so that it does not keep that request's buffer alive.
    #[inline]
    pub(crate) fn on_decoded(&mut self, request_bytes: usize) {
        if request_bytes > READ_MAX_BYTES {
            self.buffer = BytesMut::from(self.buffer.as_ref());
        }
    }

    /// Discards an incomplete request, and the rest of it as it arrives.
    pub(crate) fn skip_incomplete(&mut self) -> Option<Box<Oversized>> {
        let before = self.buffer.len();
        let skipped = self.codec.skip_incomplete(&mut self.buffer);
        self.on_decoded(before);
        skipped
    }

    /// Discards an incomplete request and returns its protocol. Input stops: the start of the next request is unknown.
    pub(crate) fn abandon(&mut self) -> Protocol {
        self.stop();
        match std::mem::take(&mut self.buffer).first() {
            Some(b'*') => Protocol::Resp,
            _ => Protocol::Line,
        }
    }

    /// Shuts the stream down and discards input for a while: closing with unread input could lose the last reply.
    pub(crate) async fn close<S>(&mut self, stream: &mut ReadAhead<'_, S>) -> io::Result<()>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        timeout(LINGER, stream.shutdown()).await??;
        let linger = match self.phase {
            Phase::HalfClosed => return Ok(()),
            Phase::Draining => LINGER_DRAINED,
            Phase::Open | Phase::Closing => LINGER,
        };
        stream.discard();
        let mut left = LINGER_MAX_BYTES;
        let discard = async {
            while left > 0 {
                self.buffer.clear();
                self.buffer.reserve(READ_MIN_BYTES);
                match stream.read_buf(&mut self.buffer).await? {
                    0 => break,
                    read => left = left.saturating_sub(read),
                }
            }
            Ok(())
        };
        timeout(linger, discard).await.unwrap_or(Ok(()))
    }
}

fn limits(options: &Options, access: &Access) -> Limits {
    let (max_bytes, set_by) = match access.needs_auth() {
        true => (LOGIN_MAX_BYTES, "the limit before AUTH"),
        false => (usize::MAX, "limits.max_request"),
    };
    Limits {
        request_max_bytes: options.max_request_bytes.min(max_bytes),
        set_by,
        arguments_max: ARGUMENTS_MAX,
        skips_oversized: !access.needs_auth(),
    }
}
