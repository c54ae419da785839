//! The fast path to a socket: if nothing is queued, the sender writes its frame directly. Waking the connection's task
//! would delay the frame behind all runnable client tasks.
//!
//! Memory: the part of one frame that the socket did not accept.

use std::io::{self, Write};
use std::net;
use std::os::fd::AsFd;
use std::sync::{Arc, Weak};

use bytes::{Buf, BytesMut};
use tokio::net::TcpStream;

/// A buffer with more capacity than this is freed after it has been written.
pub(super) const BUFFER_KEPT_BYTES: usize = 64 * 1024;

/// Lets senders write directly to the socket while the connection's task is idle.
#[derive(Debug, Default)]
pub(super) struct Shortcut {
    /// A duplicate of the socket, kept alive by the task. Never set with TLS.
    socket: Weak<net::TcpStream>,
    /// Whether the task has nothing to write.
    is_free: bool,
    /// The unsent rest of the last frame, which the task must write first.
    unsent: BytesMut,
    /// The error that stopped the last write. It is kept for the task, because the kernel reports it only once.
    error: Option<io::Error>,
}

impl Shortcut {
    /// Duplicates the socket's descriptor. Direct writes are possible while the caller holds the result.
    pub(super) fn open(&mut self, stream: &TcpStream) -> io::Result<Arc<net::TcpStream>> {
        let socket = Arc::new(stream.as_fd().try_clone_to_owned()?.into());
        self.socket = Arc::downgrade(&socket);
        Ok(socket)
    }

    /// Returns the buffer for a direct write, or `None` if the frame must be queued.
    pub(super) fn buffer(&mut self) -> Option<&mut BytesMut> {
        let is_free = self.is_free && self.socket.strong_count() > 0 && self.unsent.is_empty();
        is_free.then_some(&mut self.unsent)
    }

    /// Writes the buffered frame, and returns how many bytes the socket accepted. If any remain, the caller must wake
    /// the task.
    pub(super) fn write(&mut self) -> usize {
        let written = match self.socket.upgrade().map(|socket| (&*socket).write(&self.unsent)) {
            Some(Ok(written)) => written,
            Some(Err(error)) if error.kind() != io::ErrorKind::WouldBlock => {
                self.error = Some(error);
                0
            }
            _ => 0,
        };
        if written < self.unsent.len() {
            self.unsent.advance(written);
        } else if self.unsent.capacity() > BUFFER_KEPT_BYTES {
            self.unsent = BytesMut::new();
        } else {
            self.unsent.clear();
        }
        written
    }

    /// Whether the whole frame was written.
    pub(super) fn is_done(&self) -> bool {
        self.unsent.is_empty()
    }

    /// Moves the unsent bytes into the task's empty buffer.
    ///
    /// # Errors
    /// The socket error of the last direct write.
    pub(super) fn take_unsent(&mut self, buffer: &mut BytesMut) -> io::Result<()> {
        if !self.unsent.is_empty() {
            std::mem::swap(&mut self.unsent, buffer);
        }
        self.error.take().map_or(Ok(()), Err)
    }

    /// Records whether the task has nothing to write.
    pub(super) fn set_free(&mut self, is_free: bool) {
        self.is_free = is_free;
    }
}
