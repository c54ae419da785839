//! Moves the frames between a link's socket and its pipe, whatever the connection is waiting for.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio_util::io::{poll_read_buf, poll_write_buf};
use tokio_util::sync::CancellationToken;

use crate::client::connection::state::link::Pipe;
use crate::node::{Account, Ledger, OpenLink, Reservation};
use crate::wire::link::{Frame, ToNode};

/// The size of one read.
const READ_BYTES: usize = 16 << 10;

/// The frames that one poll receives. Empty ones cost a sender little, and must not keep the node from running.
const FRAMES_MAX: usize = 1024;

/// What a link takes beyond a direct connection: its task and its state.
const LINK_BYTES: usize = 7 << 10;

pub(super) struct Pump<'a, S> {
    stream: &'a mut S,
    incoming: BytesMut,
    pipe: Pipe,
    buffers: Reservation,
    _own: Reservation,
}

impl<'a, S: AsyncRead + AsyncWrite + Unpin> Pump<'a, S> {
    pub(super) fn new(stream: &'a mut S, incoming: BytesMut, pipe: Pipe, ledger: &Arc<Ledger>) -> Self {
        let mut _own = ledger.open(Account::Connections);
        _own.set(LINK_BYTES as u64);
        Pump {
            stream,
            incoming,
            pipe,
            buffers: ledger.open(Account::Requests),
            _own,
        }
    }

    pub(super) async fn next_frame(&mut self) -> io::Result<ToNode> {
        poll_fn(|cx| self.poll_frame(cx)).await
    }

    /// Runs the connection to its end. An error means that the link was lost before that, and nothing more is sent.
    pub(super) async fn run(
        &mut self,
        mut served: Pin<&mut impl Future>,
        link: &OpenLink,
        shutdown: &CancellationToken,
    ) -> io::Result<()> {
        let (mut closed, mut stopped) = (pin!(link.closed.cancelled()), pin!(shutdown.cancelled()));
        let pumped = poll_fn(|cx| {
            let mut check = |pipe: &Pipe, cx: &mut Context<'_>| {
                let is_closed = !pipe.lock().is_closing && closed.as_mut().poll(cx).is_ready();
                match is_closed || pipe.lock().is_lost {
                    true => Err(io::Error::other("the node has dropped the link")),
                    false => Ok(()),
                }
            };
            if stopped.as_mut().poll(cx).is_ready() {
                link.closed.cancel();
            }
            check(&self.pipe, cx)?;
            self.receive(cx, link)?;
            if served.as_mut().poll(cx).is_ready() {
                return Poll::Ready(Ok(()));
            }
            // On another thread, the node may have closed the link and then failed its requests.
            check(&self.pipe, cx)?;
            let _ = self.poll_send(cx)?;
            Poll::Pending
        });
        let pumped = pumped.await;
        self.pipe.lock().is_lost |= pumped.is_err();
        pumped
    }

    /// Sends the last frames of a connection that has ended, and waits for the proxy to close. Closing first could
    /// reset the connection, and lose them.
    pub(super) async fn finish(&mut self) -> io::Result<()> {
        if !self.pipe.lock().is_lost {
            poll_fn(|cx| self.poll_send(cx)).await?;
            self.stream.shutdown().await?;
            tokio::io::copy(self.stream, &mut tokio::io::sink()).await?;
        }
        Ok(())
    }

    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<ToNode>> {
        loop {
            if let Some(frame) = ToNode::take(&mut self.incoming).map_err(io::Error::other)? {
                return Poll::Ready(Ok(frame));
            }
            if self.incoming.capacity() == self.incoming.len() {
                self.incoming.reserve(READ_BYTES);
            }
            let read = poll_read_buf(Pin::new(&mut *self.stream), cx, &mut self.incoming);
            if self.incoming.is_empty() {
                self.incoming = BytesMut::new();
            }
            self.buffers
                .set(self.buffers.bytes().max(self.incoming.len() as u64));
            if ready!(read)? == 0 {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
        }
    }

    fn receive(&mut self, cx: &mut Context<'_>, link: &OpenLink) -> io::Result<()> {
        for _ in 0..FRAMES_MAX {
            let Poll::Ready(frame) = self.poll_frame(cx)? else {
                return Ok(());
            };
            let mut pipe = self.pipe.lock();
            let frees_records = pipe.acknowledged < frame.acknowledged.min(pipe.recorded_end);
            pipe.receive(&frame)?;
            drop(pipe);
            if frees_records {
                link.on_acknowledged(frame.acknowledged);
            }
            if frame.ends {
                link.set_last();
            }
        }
        cx.waker().wake_by_ref();
        Ok(())
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut pipe = self.pipe.lock();
        pipe.grant_window();
        let was_full = pipe.is_full();
        while !pipe.outgoing.is_empty() {
            match poll_write_buf(Pin::new(&mut *self.stream), cx, &mut pipe.outgoing)? {
                Poll::Ready(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(_) => {}
                Poll::Pending => break,
            }
        }
        if was_full && !pipe.is_full() {
            cx.waker().wake_by_ref();
        }
        self.buffers
            .set((pipe.memory_bytes() + self.incoming.len()) as u64);
        if !pipe.outgoing.is_empty() {
            return Poll::Pending;
        }
        // Otherwise the connection writes again at once, and a new buffer would not be in the CPU's cache.
        if !was_full {
            pipe.outgoing = BytesMut::new();
        }
        Pin::new(&mut *self.stream).poll_flush(cx)
    }
}
