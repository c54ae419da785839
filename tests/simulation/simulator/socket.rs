//! A TCP connection between a client and a node, with the send queue that the node can examine.
//!
//! The client's bytes arrive at once. So do the node's, unless the wire is *slow*: they then stay unacknowledged until
//! [`Wire::transmit`]. Bytes that reach a client that has closed reset the connection, and are never acknowledged.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use bytes::BytesMut;
use raftline::unstable::SendQueue;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The program at the client's end.
pub trait Program {
    /// Takes the node's bytes, and may append its own to `output`. Returns `false` to close the connection.
    fn on_bytes(&mut self, bytes: &[u8], output: &mut BytesMut) -> bool;

    /// Nothing more will arrive.
    fn on_end(&mut self, end: End);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The node has shut down its sending half.
    Orderly,
    /// Its process has ended, it has dropped the socket after an error, or the client has closed.
    Abrupt,
}

/// How a wire behaves.
#[derive(Clone, Copy, Debug, Default)]
pub struct Style {
    pub is_slow: bool,
    /// Whether the unacknowledged bytes have yet to leave the node's host, so that an abrupt end loses them.
    pub loses_output: bool,
    /// Whether it splits requests and replies, and makes the node wait between two writes.
    pub is_narrow: bool,
}

const NARROW_BYTES: usize = 100;

pub struct Wire<P> {
    pub program: P,
    pub style: Style,
    /// What the node has yet to read, and its task if that waits.
    input: BytesMut,
    reader: Option<Waker>,
    unacknowledged: BytesMut,
    has_written: bool,
    /// How the node has ended the connection.
    end: Option<End>,
    is_client_closed: bool,
    is_reset: bool,
}

/// A wire that both ends hold.
pub struct Shared<P>(Arc<Mutex<Wire<P>>>);

/// The node's end.
pub struct Socket<P: Program>(Shared<P>);

impl<P> Clone for Shared<P> {
    fn clone(&self) -> Shared<P> {
        Shared(Arc::clone(&self.0))
    }
}

impl<P> Shared<P> {
    /// A failed check may have poisoned the lock, and must not panic again when the sockets are dropped.
    pub fn lock(&self) -> MutexGuard<'_, Wire<P>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub fn pair<P: Program>(program: P, style: Style) -> (Shared<P>, Socket<P>) {
    let wire = Shared(Arc::new(Mutex::new(Wire {
        program,
        style,
        input: BytesMut::new(),
        reader: None,
        unacknowledged: BytesMut::new(),
        has_written: false,
        end: None,
        is_client_closed: false,
        is_reset: false,
    })));
    (wire.clone(), Socket(wire))
}

impl<P: Program> Wire<P> {
    /// Lets the program send.
    pub fn send<T>(&mut self, write: impl FnOnce(&mut P, &mut BytesMut) -> T) -> T {
        let result = write(&mut self.program, &mut self.input);
        self.wake();
        result
    }

    /// Closes the client's end.
    pub fn close(&mut self) {
        if !std::mem::replace(&mut self.is_client_closed, true) {
            self.program.on_end(End::Abrupt);
            self.wake();
        }
    }

    /// Delivers what the node has written.
    pub fn transmit(&mut self) {
        if !self.unacknowledged.is_empty() {
            self.is_reset = self.is_client_closed;
            if !self.is_reset
                && !self
                    .program
                    .on_bytes(&self.unacknowledged.split(), &mut self.input)
            {
                self.close();
            }
            if self.is_reset || !self.input.is_empty() {
                self.wake();
            }
        }
        if let Some(end) = self.end.filter(|_| !self.is_client_closed) {
            self.program.on_end(end);
            self.close();
        }
    }

    pub fn unacknowledged(&self) -> &[u8] {
        &self.unacknowledged
    }

    fn wake(&mut self) {
        self.reader.take().into_iter().for_each(Waker::wake);
    }

    fn finish(&mut self, end: End) {
        if *self.end.get_or_insert(end) == End::Abrupt && self.style.loses_output {
            self.unacknowledged.clear();
        }
        if !self.style.is_slow {
            self.transmit();
        }
    }

    fn bytes_max(&self) -> usize {
        if self.style.is_narrow {
            NARROW_BYTES
        } else {
            usize::MAX
        }
    }
}

impl<P: Program> Socket<P> {
    pub fn send_queue(&self) -> SendQueue {
        let wire = self.0.lock();
        SendQueue {
            unacknowledged_bytes: wire.unacknowledged.len() as u64,
            unsent_bytes: if wire.style.loses_output {
                wire.unacknowledged.len() as u64
            } else {
                0
            },
            is_closed: wire.is_reset,
            is_paused: false,
        }
    }
}

impl<P: Program> AsyncRead for Socket<P> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut wire = self.0.lock();
        if wire.input.is_empty() && !wire.is_client_closed {
            wire.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let bytes = wire.input.len().min(buffer.remaining()).min(wire.bytes_max());
        buffer.put_slice(&wire.input.split_to(bytes));
        Poll::Ready(Ok(()))
    }
}

impl<P: Program> AsyncWrite for Socket<P> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut wire = self.0.lock();
        if wire.is_reset {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if std::mem::take(&mut wire.has_written) && wire.style.is_narrow {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let bytes = &bytes[..bytes.len().min(wire.bytes_max())];
        wire.unacknowledged.extend_from_slice(bytes);
        wire.has_written = true;
        if !wire.style.is_slow {
            wire.transmit();
        }
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.lock().finish(End::Orderly);
        Poll::Ready(Ok(()))
    }
}

impl<P: Program> Drop for Socket<P> {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.0.lock().finish(End::Abrupt);
        }
    }
}
