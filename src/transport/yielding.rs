//! Limits how long one connection occupies the thread that also sends heartbeats.
//!
//! Tokio makes a task yield after 128 operations of any size. On a fast link, that lets a long frame hold the thread
//! for most of an election timeout.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::yield_now;

/// A few milliseconds of copying and checksumming.
const TURN_BYTES: usize = 2 << 20;

/// One half of a stream, which yields to other tasks after every [`TURN_BYTES`].
pub(super) struct Yielding<S> {
    stream: S,
    bytes: usize,
}

impl<S> Yielding<S> {
    pub(super) fn new(stream: S) -> Yielding<S> {
        Yielding { stream, bytes: 0 }
    }

    fn poll_turn(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.bytes < TURN_BYTES {
            return Poll::Ready(());
        }
        self.bytes = 0;
        // Unlike a plain wake-up, this lets timers and sockets be polled first.
        pin!(yield_now()).poll(context)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Yielding<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_turn(context));
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        self.bytes += buffer.filled().len() - before;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Yielding<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_turn(context));
        let written = ready!(Pin::new(&mut self.stream).poll_write(context, bytes))?;
        self.bytes += written;
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures::poll;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, repeat, sink};

    use super::*;

    #[tokio::test]
    async fn a_stream_that_is_always_ready_yields_once_after_each_turn() {
        let (mut reader, mut writer) = (Yielding::new(repeat(1)), Yielding::new(sink()));
        let mut buffer = vec![0; TURN_BYTES / 2];
        for is_ready in [true, true, false, true, true, false] {
            assert_eq!(poll!(pin!(reader.read(&mut buffer))).is_ready(), is_ready);
            assert_eq!(poll!(pin!(writer.write(&buffer))).is_ready(), is_ready);
        }
    }
}
