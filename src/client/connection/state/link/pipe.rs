//! The stream of a client behind a proxy: the buffers between its connection and the frames of its link.
//!
//! One task runs both, and polls the connection whenever frames have moved. So the pipe needs no wakers.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::base::lock;
use crate::client::connection::state::socket::StreamHooks;
use crate::net::SendQueue;
use crate::wire::link::{Frame, Report, ToNode, ToProxy, WINDOW_BYTES};

/// Writes wait while this much has yet to reach the socket.
const OUTGOING_MAX_BYTES: usize = 64 << 10;

/// Clones are handles to the same buffers.
#[derive(Clone, Default)]
pub(crate) struct Pipe(Arc<Mutex<Buffers>>);

#[derive(Default)]
pub(crate) struct Buffers {
    input: BytesMut,
    /// What the proxy may still send.
    window: usize,
    /// Encoded frames.
    pub(crate) outgoing: BytesMut,
    written_bytes: u64,
    /// The output that has followed the last checkpoint.
    pub(crate) held_bytes: usize,
    pub(crate) acknowledged: u64,
    /// The number that follows the last request that may have a record.
    pub(crate) recorded_end: u64,
    report: Report,
    is_asking: bool,
    /// Whether the input has ended, so that no other link follows.
    pub(crate) is_last: bool,
    /// Whether the node has told the proxy to close the client's connection.
    pub(crate) is_closing: bool,
    /// Whether no more frames move.
    pub(crate) is_lost: bool,
}

impl Pipe {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Buffers> {
        lock(&self.0)
    }

    /// Waits for a condition that frames change.
    pub(crate) async fn until(&self, condition: impl Fn(&Buffers) -> bool) {
        let poll = |_: &mut Context<'_>| {
            if condition(&self.lock()) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        };
        std::future::poll_fn(poll).await;
    }
}

impl Buffers {
    pub(crate) fn memory_bytes(&self) -> usize {
        self.input.len() + self.outgoing.len()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.outgoing.len() >= OUTGOING_MAX_BYTES
    }

    pub(crate) fn send(&mut self, frame: &ToProxy) {
        frame.put(&mut self.outgoing);
    }

    pub(crate) fn receive(&mut self, frame: &ToNode) -> io::Result<()> {
        let window = self.window.checked_sub(frame.input.len());
        self.window = window.ok_or_else(|| io::Error::other("the proxy has exceeded its window"))?;
        self.input.extend_from_slice(&frame.input);
        self.acknowledged = self.acknowledged.max(frame.acknowledged);
        self.is_last |= frame.ends;
        if let Some(report) = frame.report {
            (self.report, self.is_asking) = (report, false);
        }
        Ok(())
    }

    /// Lets the proxy replace the input that was read. A proxy that reads nothing thereby causes no further frames.
    pub(crate) fn grant_window(&mut self) {
        let free = WINDOW_BYTES - self.window - self.input.len();
        if free >= WINDOW_BYTES / 2 && !self.is_full() {
            self.window += free;
            self.send(&ToProxy {
                window: free as u32,
                ..ToProxy::default()
            });
        }
    }

    /// Asks for an acknowledgement and a report, unless they are on their way.
    pub(crate) fn ask(&mut self) {
        if !self.is_asking && !self.is_full() {
            self.is_asking = true;
            self.send(&ToProxy {
                asks: true,
                ..ToProxy::default()
            });
        }
    }

    pub(crate) fn close(&mut self) {
        if !std::mem::replace(&mut self.is_closing, true) {
            self.send(&ToProxy {
                closes: true,
                ..ToProxy::default()
            });
        }
    }

    /// The client's send queue as of the last report. Asks for another if that is not final.
    fn send_queue(&mut self) -> SendQueue {
        let unacknowledged_bytes = self.written_bytes.saturating_sub(self.report.delivered_bytes);
        if unacknowledged_bytes > 0 && !self.report.is_closed {
            self.ask();
        }
        SendQueue {
            unacknowledged_bytes,
            unsent_bytes: unacknowledged_bytes.min(self.written_bytes.saturating_sub(self.report.sent_bytes)),
            is_closed: self.report.is_closed,
            is_paused: self.report.is_paused,
        }
    }

    fn read(&mut self, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.input.is_empty() && !self.is_last {
            return Poll::Pending;
        }
        let bytes = self.input.len().min(buffer.remaining());
        buffer.put_slice(self.input.split_at(bytes).0);
        self.input.advance(bytes);
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }

    fn write(&mut self, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.report.is_closed || self.is_lost || self.is_closing {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if self.is_full() {
            return Poll::Pending;
        }
        let bytes = bytes.get(..OUTGOING_MAX_BYTES).unwrap_or(bytes);
        self.send(&ToProxy {
            output: Bytes::copy_from_slice(bytes),
            ..ToProxy::default()
        });
        self.written_bytes += bytes.len() as u64;
        self.held_bytes = self.held_bytes.saturating_add(bytes.len());
        Poll::Ready(Ok(bytes.len()))
    }
}

/// The stream of any client. One type for both kinds keeps a single copy of a connection's machine code.
pub(crate) enum Transport<'a, S> {
    Direct {
        stream: &'a mut S,
        hooks: &'a StreamHooks<S>,
    },
    Linked(Pipe),
}

impl<S> Transport<'_, S> {
    pub(crate) fn hooks(&self) -> StreamHooks<Self> {
        let set_waiting = |transport: &Self, is_waiting| {
            if let Transport::Direct { stream, hooks } = transport
                && let Some(set) = hooks.set_waiting
            {
                set(stream, is_waiting);
            }
        };
        StreamHooks {
            send_queue: |transport| match transport {
                Transport::Direct { stream, hooks } => (hooks.send_queue)(stream),
                Transport::Linked(pipe) => pipe.lock().send_queue(),
            },
            set_waiting: matches!(self, Transport::Direct { hooks, .. } if hooks.set_waiting.is_some())
                .then_some(set_waiting),
            input: |transport| match transport {
                Transport::Direct { stream, hooks } => (hooks.input)(stream),
                Transport::Linked(_) => None,
            },
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Transport<'_, S> {
    #[inline]
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Transport::Direct { stream, .. } => Pin::new(stream).poll_read(cx, buffer),
            Transport::Linked(pipe) => pipe.lock().read(buffer),
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Transport<'_, S> {
    #[inline]
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Transport::Direct { stream, .. } => Pin::new(stream).poll_write(cx, bytes),
            Transport::Linked(pipe) => pipe.lock().write(bytes),
        }
    }

    /// A link's output leaves when the connection next waits, together with its checkpoint.
    #[inline]
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Transport::Direct { stream, .. } => Pin::new(stream).poll_flush(cx),
            Transport::Linked(_) => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Transport::Direct { stream, .. } => Pin::new(stream).poll_shutdown(cx),
            Transport::Linked(pipe) => {
                pipe.lock().close();
                Poll::Ready(Ok(()))
            }
        }
    }
}
