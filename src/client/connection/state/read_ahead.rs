//! Buffers a client's input while writes to it are blocked, or its requests make no progress.
//!
//! Many clients, such as redis-py, send a whole pipeline before they read a reply. Once the socket is full in both
//! directions, they would deadlock with the server.
//!
//! Buffers up to [`READ_AHEAD_MAX_BYTES`] and all free memory, but nothing before AUTH or while half of the shared
//! budget is in use. Further input waits in the socket. If the client still reads nothing, that input is discarded, so
//! that the client gets to read its replies and an error.
//!
//! A socket does not tell how long its input has waited, and most of a long pipeline waits on the client's side. Only
//! reading it distinguishes the rest of a failing pipeline from a later request, which must get its whole timeout. No
//! request needs that to succeed, so it stops at a quarter of the memory at which connections are paced, and discards
//! nothing. The timeout of further input starts when it is read.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::coop::{has_budget_remaining, poll_proceed};
use tokio::time::{Instant, sleep_until};
use tokio_util::io::poll_read_buf;

use crate::base::limits::READ_AHEAD_MAX_BYTES;
use crate::client::service::budget::{Budget, Share};
use crate::node::{Account, Reservation};

/// The unit in which memory is allocated and freed.
const CHUNK_BYTES: usize = 64 << 10;

/// An arrival is recorded late by at most the request timeout divided by this. A pipeline that progresses within that
/// time is not read ahead.
const STEPS_PER_TIMEOUT: u32 = 16;

#[derive(Debug)]
pub(crate) struct ReadAhead<'a, S> {
    stream: S,
    budget: &'a Budget,
    share: Share<'a>,
    memory: Reservation,
    chunks: VecDeque<BytesMut>,
    /// Consecutive parts of the chunks: the length of each, and when it had arrived. At most two are added per step.
    arrivals: VecDeque<(usize, Instant)>,
    /// The length of the input behind those parts.
    undated_bytes: usize,
    last_arrival: Option<Instant>,
    /// Whether the input ends after the last chunk.
    has_ended: bool,
    /// Whether a read has found no input since the last write.
    was_empty: bool,
    /// Whether input that does not fit is discarded, until the client reads again.
    may_discard: bool,
    /// Whether any has been. All later input is then discarded too.
    has_overflowed: bool,
    is_enabled: bool,
}

impl<'a, S: AsyncRead + Unpin> ReadAhead<'a, S> {
    pub(crate) fn new(stream: S, budget: &'a Budget) -> ReadAhead<'a, S> {
        ReadAhead {
            stream,
            budget,
            share: budget.share(),
            memory: budget.ledger().open(Account::Requests),
            chunks: VecDeque::new(),
            arrivals: VecDeque::new(),
            undated_bytes: 0,
            last_arrival: None,
            may_discard: false,
            has_overflowed: false,
            has_ended: false,
            was_empty: false,
            is_enabled: false,
        }
    }

    pub(crate) fn get_ref(&self) -> &S {
        &self.stream
    }

    pub(crate) fn has_input(&self) -> bool {
        !self.chunks.is_empty()
    }

    pub(crate) fn set_enabled(&mut self, is_enabled: bool) {
        self.is_enabled = is_enabled;
    }

    pub(crate) fn discard(&mut self) {
        self.chunks.clear();
        self.arrivals.clear();
        self.undated_bytes = 0;
        self.update_budget();
    }

    fn update_budget(&mut self) {
        self.share.set(self.chunks.len() * CHUNK_BYTES);
        self.memory.set((self.chunks.len() * CHUNK_BYTES) as u64);
    }

    /// Call it once a write has been blocked for long. If input is then discarded, reading fails after the last chunk.
    pub(crate) fn permit_discarding(&mut self) {
        self.may_discard = self.has_input() && self.is_enabled;
    }

    /// Whether a read has failed for that reason. Later ones do not.
    pub(crate) fn take_overflow(&mut self) -> bool {
        std::mem::take(&mut self.has_overflowed)
    }

    /// Whether it holds the most that any connection may, or all free memory.
    fn is_full(&self) -> bool {
        // The writer has to see that input is waiting.
        self.chunks.len() * CHUNK_BYTES >= READ_AHEAD_MAX_BYTES
            || self.has_input() && self.budget.ledger().is_exhausted()
    }

    /// Buffers input and records its arrival, from one step after the connection's last progress. Cancel safe.
    ///
    /// Completes when the input ends, with the earliest time at which its last bytes may have arrived.
    pub(crate) async fn watch(&mut self, last_progress: Instant, request_timeout: Duration) -> Instant {
        let step = request_timeout / STEPS_PER_TIMEOUT;
        sleep_until(last_progress + step).await;
        poll_fn(|context| {
            self.fill_within(context, self.budget.unpaced_bytes() / 4);
            self.record_arrival(step);
            if self.has_ended {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
        let last = self.arrivals.back().and_then(|(_, at)| at.checked_sub(step));
        last.unwrap_or(last_progress)
    }

    /// Buffers input until it ends, which it returns, or until it has another chunk. Cancel safe.
    pub(crate) async fn look_for_end(&mut self) -> bool {
        let wanted = self.undated_bytes + CHUNK_BYTES;
        poll_fn(|context| {
            self.fill_within(context, self.budget.max_bytes() / 2);
            match self.has_ended || self.undated_bytes >= wanted {
                true => Poll::Ready(self.has_ended),
                false => Poll::Pending,
            }
        })
        .await
    }

    /// Whether the input of the last read has arrived after all earlier input and output.
    #[inline]
    pub(crate) fn take_was_empty(&mut self) -> bool {
        std::mem::take(&mut self.was_empty)
    }

    fn record_arrival(&mut self, step: Duration) {
        let (bytes, now) = (std::mem::take(&mut self.undated_bytes), Instant::now());
        let mut latest = self.arrivals.iter_mut().rev();
        match (latest.next(), latest.next()) {
            _ if bytes == 0 => {}
            (Some(last), Some((_, before))) if now - *before <= step => *last = (last.0 + bytes, now),
            _ => self.arrivals.push_back((bytes, now)),
        }
    }

    /// When the input of the last read had arrived, if that was recorded.
    #[inline]
    pub(crate) fn take_arrival(&mut self) -> Option<Instant> {
        self.last_arrival.take()
    }

    fn may_fill(&self, budget_bytes: usize) -> bool {
        let is_open = !self.has_ended && !self.has_overflowed;
        self.is_enabled && is_open && self.budget.used() < budget_bytes && !self.is_full()
    }

    /// Buffers the available input, and wakes the task when more arrives.
    fn fill(&mut self, context: &mut Context<'_>) {
        while !self.has_ended && (self.has_overflowed || self.may_discard && self.is_full()) {
            let mut discarded = BytesMut::with_capacity(CHUNK_BYTES);
            match poll_read_buf(Pin::new(&mut self.stream), context, &mut discarded) {
                Poll::Ready(Ok(1..)) => self.has_overflowed = true,
                Poll::Ready(_) => self.has_ended = true,
                Poll::Pending => return,
            }
        }
        self.fill_within(context, self.budget.max_bytes() / 2);
    }

    /// The same without discarding, until this much of the shared budget is in use.
    fn fill_within(&mut self, context: &mut Context<'_>, budget_bytes: usize) {
        while self.may_fill(budget_bytes) {
            let mut chunk = match self.chunks.pop_back() {
                Some(last) if last.len() < last.capacity() => last,
                last => {
                    self.chunks.extend(last);
                    BytesMut::with_capacity(CHUNK_BYTES)
                }
            };
            let spare = chunk.capacity() - chunk.len();
            let mut rest = (&mut chunk).limit(spare);
            let read = poll_read_buf(Pin::new(&mut self.stream), context, &mut rest);
            if !chunk.is_empty() {
                self.chunks.push_back(chunk);
                self.update_budget();
            }
            match read {
                Poll::Ready(Ok(bytes @ 1..)) => self.undated_bytes += bytes,
                // The next write reports any error.
                Poll::Ready(_) => self.has_ended = true,
                Poll::Pending => return,
            }
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ReadAhead<'_, S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let ahead = &mut *self;
        let Some(chunk) = ahead.chunks.front_mut() else {
            return match ahead.has_ended {
                _ if ahead.has_overflowed => Poll::Ready(Err(io::ErrorKind::OutOfMemory.into())),
                true => Poll::Ready(Ok(())),
                false => {
                    let read = Pin::new(&mut ahead.stream).poll_read(context, buffer);
                    // A socket also makes a task wait that has run for too long.
                    ahead.was_empty |= read.is_pending() && has_budget_remaining();
                    read
                }
            };
        };
        // Yield as a socket does, so that a long backlog does not hog the thread.
        ready!(poll_proceed(context)).made_progress();
        let (left, arrival) = match ahead.arrivals.front_mut() {
            Some((left, arrival)) => (left, Some(*arrival)),
            None => (&mut ahead.undated_bytes, None),
        };
        let bytes = chunk.len().min(buffer.remaining()).min(*left);
        buffer.put_slice(&chunk.split_to(bytes));
        (*left, ahead.last_arrival) = (*left - bytes, arrival);
        if *left == 0 {
            ahead.arrivals.pop_front();
        }
        if chunk.is_empty() {
            ahead.chunks.pop_front();
            ahead.update_budget();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for ReadAhead<'_, S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        match written {
            Poll::Pending => self.fill(context),
            Poll::Ready(_) => (self.may_discard, self.was_empty) = (false, false),
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        if flushed.is_pending() {
            self.fill(context);
        }
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::time::timeout;

    use super::*;

    /// How much of 100,000 bytes a client can send without reading, over a stream that buffers 1000 each way.
    async fn sent(budget: &Budget, is_enabled: bool) -> usize {
        let (mut client, server) = duplex(1000);
        let mut server = ReadAhead::new(server, budget);
        server.set_enabled(is_enabled);
        let bytes: Vec<u8> = (0..100_000_u32).map(|n| n as u8).collect();
        let writing = server.write_all(&bytes);
        let sending = async {
            let mut sent = 0;
            while sent < bytes.len()
                && let Ok(update_budget) =
                    timeout(Duration::from_millis(50), client.write(&bytes[sent..])).await
            {
                sent += update_budget.unwrap();
            }
            sent
        };
        let sent = tokio::select! {
            sent = sending => sent,
            written = writing => panic!("{written:?} though nobody reads"),
        };
        drop(client);
        let mut read = Vec::new();
        server.read_to_end(&mut read).await.unwrap();
        assert_eq!(read, bytes[..sent]);
        assert_eq!(budget.used(), 0);
        sent
    }

    #[tokio::test(start_paused = true)]
    async fn watching_leaves_most_of_the_budget_and_keeps_all_input() {
        let (budget, limit) = (Budget::new(1 << 20, &Default::default()), Duration::from_secs(4));
        let (mut client, server) = duplex(1 << 20);
        let bytes: Vec<u8> = (0..1_000_000_u32).map(|n| (n % 251) as u8).collect();
        client.write_all(&bytes).await.unwrap();
        drop(client);
        let mut server = ReadAhead::new(server, &budget);
        server.set_enabled(true);
        for (wait, used) in [(limit / 20, 0..1), (limit, 256 << 10..320 << 10)] {
            _ = timeout(wait, server.watch(Instant::now(), limit)).await;
            assert!(used.contains(&budget.used()), "{}", budget.used());
        }
        let mut read = Vec::new();
        server.read_to_end(&mut read).await.unwrap();
        assert!(read == bytes && budget.used() == 0);
    }

    #[tokio::test]
    async fn input_is_read_ahead_within_the_budget_while_output_is_blocked() {
        assert_eq!(
            sent(&Budget::new(1 << 20, &Default::default()), true).await,
            100_000
        );
        assert_eq!(
            sent(&Budget::new(1 << 20, &Default::default()), false).await,
            1000
        );
        assert!(
            sent(&Budget::new(100_000, &Default::default()), true).await < 100_000,
            "half of it is left to others"
        );
    }
}
