//! The fast path to a socket: if nothing is queued, the sender writes its frame directly. Waking the connection's task
//! would delay the frame behind all runnable client tasks.
//!
//! Memory: one frame, as far as the socket did not take it.

use std::io::{self, Write};
use std::net;
use std::os::fd::AsFd;
use std::sync::{Arc, Weak};

use bytes::{Buf, BytesMut};
use tokio::net::TcpStream;

/// Above this a buffer is given back when it has been written.
pub(super) const BUFFER_KEPT_BYTES: usize = 64 * 1024;

/// Who may write to the socket beside its task, and when.
#[derive(Debug, Default)]
pub(super) struct Shortcut {
    /// The same socket, which the task holds; none with TLS.
    socket: Weak<net::TcpStream>,
    /// The task has nothing to write.
    is_free: bool,
    /// What is left of the last frame: the task's, before all else.
    unsent: BytesMut,
    /// Why it is left. The system says so once.
    error: Option<io::Error>,
}

impl Shortcut {
    /// Opens it with a second descriptor of the socket, for as long as that is held.
    pub(super) fn open(&mut self, stream: &TcpStream) -> io::Result<Arc<net::TcpStream>> {
        let socket = Arc::new(stream.as_fd().try_clone_to_owned()?.into());
        self.socket = Arc::downgrade(&socket);
        Ok(socket)
    }

    /// Where to put a frame that is to be written now; `None` if others come first.
    pub(super) fn buffer(&mut self) -> Option<&mut BytesMut> {
        let is_free = self.is_free && self.socket.strong_count() > 0 && self.unsent.is_empty();
        is_free.then_some(&mut self.unsent)
    }

    /// Writes what was put there. How many bytes the socket took; if that is not all, the task has to be woken.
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

    /// Whether all was written.
    pub(super) fn is_done(&self) -> bool {
        self.unsent.is_empty()
    }

    /// For the task: moves what is unsent into its empty buffer.
    ///
    /// # Errors
    /// What the socket has said.
    pub(super) fn take_unsent(&mut self, buffer: &mut BytesMut) -> io::Result<()> {
        if !self.unsent.is_empty() {
            std::mem::swap(&mut self.unsent, buffer);
        }
        self.error.take().map_or(Ok(()), Err)
    }

    /// The task has something to write, or has not.
    pub(super) fn set_free(&mut self, is_free: bool) {
        self.is_free = is_free;
    }
}
